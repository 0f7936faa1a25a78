//! cgroup v1 and v2 support. `hierarchy` detects the host's layout, `plan` converts a container's limits to a printable
//! list of steps without I/O, `apply` executes them, `freezer` pauses a cgroup, and `usage` reads statistics.
//! `meter` samples them cheaply for the daemon. `oci_limits`, `oci_devices` and `scope` plan the same steps
//! from an OCI configuration.

mod apply;
mod devices;
mod freezer;
mod hierarchy;
pub mod meter;
mod oci_devices;
mod oci_limits;
mod plan;
mod resources;
mod scope;
mod usage;

pub(crate) use apply::{
    CgroupError, all_pids, apply, apply_or_revert, attach, enter, kill, remove, remove_empty, rename, signal_all,
};
pub(crate) use freezer::{freeze, is_frozen, thaw};
pub(crate) use hierarchy::{Controllers, Hierarchy};
pub(crate) use oci_devices::DevicePolicy;
pub(crate) use oci_limits::{CurrentLimits, Setting, oci_limits};
pub(crate) use plan::{CgroupLocation, CgroupPlan, Step};
pub(crate) use resources::milli_cpus;
pub(crate) use scope::{Property, Scope, device_properties, limit_properties, property};
pub(crate) use usage::{current_limits, member_pids, oom_kills, stats};
