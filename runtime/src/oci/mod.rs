//! The OCI runtime command line, which is compatible with runc's. It keeps no process of its own: each command finds
//! its container in the state directory. `plan` and `init_process` create containers, as they do for the keeper.

mod arguments;
mod bundle;
mod cgroups;
mod container;
mod create;
mod dispatch;
mod error;
mod events;
mod exec;
mod features;
mod foreground;
mod handoff;
mod lifecycle;
mod listing;
mod log;
mod record;
mod seal;
mod store;
mod systemd;
mod terminal;
mod update;

pub use dispatch::main;

/// The version of the runtime specification that is implemented.
const SPEC_VERSION: &str = "1.2.0";
