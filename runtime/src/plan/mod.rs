//! Turns a spec into a plan: runs every check that needs no system call, fills in defaults and fixes the order of
//! steps.
//!
//! Planning is pure, and the code that executes a plan makes no decisions.

mod hooks;
mod mounts;
mod path;
mod process;
mod seccomp_cache;
mod start;
mod sysctl;

pub(crate) use hooks::HookPlan;
pub(crate) use mounts::{PlannedKind, PlannedMount};
pub(crate) use process::{ExecPlan, ProcessPlan};
pub(crate) use seccomp_cache::SeccompCache;
pub(crate) use start::{HostFacts, StartPlan};
