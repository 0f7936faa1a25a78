//! cgroup v1 and v2 support. `hierarchy` detects the host's layout, `plan` converts a container's limits to a printable
//! list of steps without I/O, `apply` executes them, and `usage` reads statistics.

mod apply;
mod devices;
mod hierarchy;
mod plan;
mod usage;

pub(crate) use apply::{CgroupError, apply, enter, kill, remove, remove_empty, rename};
pub(crate) use hierarchy::{Controllers, Hierarchy};
pub(crate) use plan::{CgroupLocation, CgroupPlan, Step, milli_cpus};
pub(crate) use usage::{member_pids, oom_kills, stats};
