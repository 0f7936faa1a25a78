//! Managed plugins: stores them, runs them on the keeper, and tells `shoal_plugin`'s registry where they listen.
//!
//! `shoal_image` pulls and pushes a plugin's content. Code that needs a plugin, such as a volume driver, finds it in
//! the registry and calls it directly. A plugin's container runs on the keeper without the engine. It outlives the
//! daemon, and the next daemon adopts it.
//!
//! Invariants: a pulled plugin is installed only if exactly its privileges were granted. A plugin is recorded as
//! enabled only after it has listened on its socket. Neither the daemon's start nor a request that only reads waits for
//! a plugin.

mod backoff;
pub(crate) mod config;
mod error;
#[cfg(test)]
mod formats;
mod manager;
mod process;
mod settings;
mod spec;
mod store;

pub use error::ManagedPluginError;
pub use manager::{LoadedPlugins, ManagedPlugins};
pub(crate) use process::release_mounts;
pub(crate) use store::{EXEC_DIRECTORY, Installed};
