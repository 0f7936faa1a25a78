//! This node's swarm membership: init, join, leave and role changes.
//!
//! This module owns the node's credentials (on disk and in memory), its persisted swarm state, and the manager while
//! the node is one. It tells the worker which managers to connect to. Other modules send requests through
//! [`SwarmHandle`] and read [`SwarmView`].
//!
//! Invariants: the node is in a swarm exactly when its state file exists, and that file is written last and removed
//! first. A manager runs exactly while the certificate has the manager role.

mod actor;
pub mod address;
mod address_change;
mod autolock;
mod dial;
mod discovery;
mod enter;
mod error;
mod handle;
mod init;
mod member;
mod peer_port;
mod recover;
mod renewal;
mod restore;
pub mod state;
mod view;
mod watch;

pub use shoal_manager::tls::wall_clock as now;

pub use actor::{SwarmNode, SwarmNodeConfig};
pub use error::{LOCKED, SwarmError};
pub use handle::{InitParameters, JoinParameters, SwarmHandle};
pub use restore::RestoreParameters;
pub use view::{Membership, SwarmView};

#[cfg(test)]
mod formats;
