//! The swarm agent: runs the tasks that the managers assign to this host.
//!
//! [`Worker::start`] opens what every host has, in a swarm or not: the image store, volumes, networks and the container
//! engine. After [`WorkerHandle::join_swarm`], `session` receives assignments, the core (`shoal-worker-core`) decides
//! what to do, `executor` does it, and `state` persists the assignments. Certificates, the manager and the API belong to
//! the node.
//!
//! Invariants: the core makes every decision about tasks. Restarting the daemon disturbs no container. While no manager
//! is reachable, the last assignments stay in force.

mod activity;
pub mod config;
mod confinement;
mod connection;
pub mod csi;
mod data_jobs;
mod error;
mod executor;
mod file_locks;
mod helper_container;
mod history;
mod image_collection;
mod limits;
mod load;
mod log_archive;
mod logged_errors;
mod mount_faults;
mod moves;
mod peer_images;
mod proxy;
mod route_probes;
mod session;
mod state;
mod swarm;
#[cfg(test)]
mod testing;
mod tunnel;
mod worker;

pub use config::WorkerConfig;
pub use confinement::{check_container, task_socket};
pub use data_jobs::{BackupEntry, ExportedState, StateDownload, SwarmState, list_backups_on};
pub use error::WorkerError;
pub use executor::process_problems;
pub use history::History;
pub use log_archive::LogRetention;
pub use moves::{FoundContainer, find_container, find_local_container};
pub use proxy::{LogVisitor, LogWalk, PROXY_DIRECTORY, ProxyHandle};
pub use shoal_transfer::{LocalCopy, Pass};
pub use swarm::{Authority, Connect, SwarmSession, WorkerEvent};
pub use tunnel::{TUNNEL_DIRECTORY, TUNNEL_PROGRAM, run_tunnel};
pub use worker::{Worker, WorkerHandle, has_containers};
