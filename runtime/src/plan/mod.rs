//! Turns a spec or an OCI configuration into a plan: runs every check that needs no system call, fills in defaults and
//! fixes the order of steps.
//!
//! Planning is pure, and the code that executes a plan makes no decisions.

mod hooks;
mod mount_steps;
mod mounts;
mod namespaces;
pub(crate) mod oci;
mod path;
mod process;
mod seccomp_cache;
mod start;
mod sysctl;

pub(crate) use hooks::HookPlan;
pub(crate) use mount_steps::{PlannedBind, PlannedDevice, PlannedFilesystem, PlannedKind, PlannedMount};
pub(crate) use namespaces::{JoinSource, NamespacePlan, UserPlan, id_map, namespace_name};
pub(crate) use process::{ExecPlan, PlannedUser, ProcessPlan};
pub(crate) use seccomp_cache::SeccompCache;
pub(crate) use start::{HostFacts, StartPlan};
