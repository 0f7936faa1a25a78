//! Docker plugins: the client of their protocol, and the registry that finds them by name.
//!
//! A socket plugin is a program that the operator runs, and a managed plugin is one that the daemon installs and runs.
//! The users of a plugin see no difference. Invariant: no call to a plugin lacks a time limit.

mod capability;
mod client;
mod discovery;
mod error;
mod limits;
mod registry;

pub use capability::Capability;
pub use client::Plugin;
pub use discovery::Directories;
pub use error::PluginError;
pub use registry::{Drivers, Plugins, Reference, Registration, short_name};
