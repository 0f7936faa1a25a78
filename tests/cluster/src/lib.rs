//! The cluster test harness. Each host is a network namespace on a shared bridge that runs a real `shoald`, driven by
//! the Docker CLI or by `shoal`.
//!
//! The harness creates and removes everything a test uses: namespaces, interfaces, directories and processes. It
//! imports no Shoal crate and runs the binaries as a user would. Resources are released on drop, even if the test
//! fails. Leftovers of a killed run are found by name and removed by the next run.

mod api;
mod backups;
mod cleanup;
pub mod clients;
pub mod follow;
pub mod host;
pub mod lan;
pub mod packets;
pub mod postgres;
pub mod registry;
pub mod run;
pub mod storage;
pub mod swarm;
mod users;

pub use api::{Api, Response};
pub use clients::{EchoConnection, HttpPoller, PollResult, http_get, http_get_host, resolve, resolve_server};
pub use follow::Follower;
pub use host::{Client, Engine, Host, binary};
pub use lan::Lan;
pub use packets::{CaptureStats, PacketCapture, forged_vxlan, in_netns, send_from};
pub use postgres::{Postgres, postgresql_programs};
pub use registry::Registry;
pub use run::{CommandOutput, hold_for, poll_closely, run, run_ok, sized, wait_for, wait_until_eq};
pub use storage::Storage;
pub use swarm::Swarm;
pub use users::UserShell;
