//! The inputs of an OCI container's plan that are not in its configuration.

use std::path::Path;

use crate::capability::CapabilitySet;
use crate::cgroup::CgroupLocation;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Options<'a> {
    pub(crate) id: &'a str,
    /// An absolute path.
    pub(crate) bundle: &'a Path,
    pub(crate) no_pivot: bool,
    pub(crate) no_new_keyring: bool,
    /// The number of descriptors after stderr that the process inherits.
    pub(crate) preserved_descriptors: u32,
    /// The runtime's own capabilities. It can grant no others, except in a user namespace.
    pub(crate) capabilities: CapabilitySet,
}

/// The container that a process joins.
#[derive(Debug, Clone)]
pub(crate) struct ExecTarget {
    /// The PID of its init process.
    pub(crate) pid: u32,
    pub(crate) cgroup: CgroupLocation,
}
