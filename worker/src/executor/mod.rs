//! Performs the actions that the core decides on, and returns their results to it.
//!
//! [`Driver`] owns the core. It handles inputs in batches, records what must survive a restart of the daemon, and lets
//! [`ActionRunner`] perform the other actions concurrently while the state is synced to disk. The runner works through
//! the traits in `traits`. `images` implements them for images, `adapters` for networks, and `containers` for the engine.
//!
//! Invariants: no action runs before the state that precedes it is recorded. A task's final status is not reported
//! before it is on disk. Every operation that the core waits for gets a result.

mod action_runner;
mod adapters;
mod clock;
mod containers;
mod drill_spec;
mod driver;
mod failure;
mod hooks;
pub(crate) mod host_paths;
mod images;
mod local_volumes;
mod mount_content;
mod namespaces;
mod task_spec;
mod traits;

pub(crate) use action_runner::ActionRunner;
pub(crate) use adapters::SwarmEndpoints;
pub(crate) use containers::TaskContainers;
pub(crate) use drill_spec::is_drill;
pub(crate) use driver::{Driver, DriverHandle, DriverParts, TaskShutdown};
pub(crate) use failure::chain;
pub(crate) use images::StoreImages;
#[cfg(test)]
pub(crate) use task_spec::common_fields;
pub use task_spec::process_problems;
pub(crate) use task_spec::{SERVICE_LABEL, host_requirements, key_of, task_of};
pub(crate) use traits::{DataJobs, Images, Moves};

#[cfg(test)]
mod tests;
