//! The effects around a manager's control plane: log on disk, transport between managers, gRPC services, CA keys.
//!
//! What a manager decides is in `shoal-manager-core`; this crate performs it. A [`Manager`] is made, joined or started
//! from a [`ManagerConfig`]; a [`ManagerHandle`] asks it. Inside, the `driver` owns plane, log, peers and sessions;
//! `grpc` is the door, `logs` gathers what containers wrote, `transport` the way to the other managers, `leader` the way of a carried call. [`ca`] makes and
//! checks certificates and tokens, [`backup`] writes and reads backups, [`log`] is the log on disk, [`keys`] what
//! opens it, [`tls`] makes
//! connections to managers; these serve the node as well. `plugins` asks the drivers of secrets, `signing` authorities outside.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod backup;
pub mod ca;
mod config;
mod driver;
mod error;
mod grpc;
mod handle;
mod http;
pub mod keys;
mod leader;
pub mod limits;
pub mod log;
mod logs;
mod magic;
mod manager;
mod member;
mod plugins;
mod priority;
mod seal;
pub mod signing;
pub mod tls;
mod transport;

pub use config::{InitParameters, ManagerConfig, RestoreParameters};
pub use error::ManagerError;
pub use handle::{LocalStatus, ManagerHandle, MemberStatus};
pub use logs::{LogLine, LogLines, LogStream};
pub use manager::{Manager, ManagerEnd};
pub use member::MemberFileError;
pub use shoal_manager_core::{Change, ChangeSet, Difference, Leadership, Member, version_skew, watch_interval};

#[cfg(test)]
mod formats;
