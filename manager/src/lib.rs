//! The I/O layer around a manager's control plane: write-ahead log, Raft transport, gRPC services and CA keys.
//!
//! `shoal-manager-core` makes the decisions and this crate carries them out. A [`Manager`] is initialized, joined or
//! started from a [`ManagerConfig`], and a [`ManagerHandle`] sends it requests.
//!
//! - `driver` owns the control plane, the write-ahead log, the peers and the worker sessions.
//! - `grpc` serves incoming calls, `transport` sends Raft messages, and `leader_client` forwards calls to the leader.
//! - `log_broker` collects container logs from workers.
//! - `plugins` calls secret drivers, `signing` calls external CAs, and [`alerts`] sends notifications.
//!
//! The node also uses these modules: [`ca`] creates and verifies certificates and join tokens, [`backup`] writes and
//! reads backups, [`wal`] is the Raft write-ahead log, [`keys`] holds the keys that decrypt it, and [`tls`] connects to
//! managers.

#![forbid(unsafe_code)]

pub mod alerts;
pub mod backup;
pub mod ca;
pub mod certificates;
mod config;
mod dns;
mod driver;
mod encryption;
mod error;
mod grpc;
mod handle;
mod http;
pub mod keys;
mod leader_client;
mod leader_snapshot;
pub mod limits;
mod log_broker;
mod magic;
mod manager;
mod member_file;
mod plugins;
mod priority;
mod refusal;
pub mod signing;
pub mod tls;
mod transport;
pub mod users;
pub mod wal;

pub use config::{InitParameters, ManagerConfig, RestoreParameters};
pub use driver::CommitLatency;
pub use error::ManagerError;
pub use handle::{LocalStatus, ManagerHandle, MemberStatus, OtherManagers};
pub use http::set_outgoing_proxy;
pub use leader_snapshot::LeaderSnapshot;
pub use log_broker::{IncompleteLogs, LogLine, LogLines, LogStream};
pub use manager::{Manager, ManagerExit};
pub use member_file::MemberFileError;
pub use shoal_manager_core::reconcile::unreachable::ignored_delay_warning;
pub use shoal_manager_core::store::Tables;
pub use shoal_manager_core::{
    Change, ChangeSet, Difference, Leadership, Member, access, backups, check_editable, check_request_version,
    guard_warnings, has_run_job, image_chosen_at, may_mount_volume, needs_version_check, problems, rotation,
    route_backends, routes, second_writer_warning, side_effect_warnings, version_skew, watch_interval,
};

mod floating_command;
mod floating_runs;
#[cfg(test)]
mod formats;
