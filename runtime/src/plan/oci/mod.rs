//! Plans a container from an OCI configuration (runtime-spec 1.2), without any of Docker's defaults.
//!
//! A field that the runtime cannot honour is an error. `linux.resources` and `linux.cgroupsPath` are left to the caller.

mod container;
mod mount_options;
mod mounts;
mod namespaces;
mod options;
mod parse;
mod process;
mod seccomp;
#[cfg(test)]
mod tests;

pub(crate) use container::{exec_plan, hook_plan, start_plan};
pub(crate) use mount_options::mount_options;
pub(crate) use options::{ExecTarget, Options};
pub(crate) use parse::parse;
