//! cgroup v1 and v2 support. `hierarchy` detects the host's layout, `plan` converts a container's limits to a printable
//! list of steps without I/O, `apply` executes them, `freezer` pauses a cgroup, and `usage` reads statistics.

mod apply;
mod devices;
mod freezer;
mod hierarchy;
mod plan;
mod resources;
mod usage;

pub(crate) use apply::{CgroupError, apply, apply_or_revert, enter, kill, remove, remove_empty, rename};
pub(crate) use freezer::{freeze, is_frozen, thaw};
pub(crate) use hierarchy::{Controllers, Hierarchy};
pub(crate) use plan::{CgroupLocation, CgroupPlan, Step};
pub(crate) use resources::milli_cpus;
pub(crate) use usage::{member_pids, oom_kills, stats};
