//! Facts about the host, detected once at startup.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use crate::cgroup::{CgroupLocation, CgroupPlan, Hierarchy};
use crate::clock::boot_time;
use crate::failure::Failure;
use crate::keeper::{KeepError, KeepOptions};
use crate::plan::HostFacts;
use crate::seccomp::{Arch, KernelVersion};
use crate::spec::Resources;

/// Host facts and this keeper's identifiers.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) facts: HostFacts,
    /// Changes on every boot. PIDs recorded under another boot ID are invalid.
    pub(super) boot_id: String,
    /// Distinguishes this keeper's cgroups from those of other keepers.
    pub(super) keeper_id: String,
    /// Distinguishes this run of the program from earlier ones, which may have had the same process ID.
    pub(super) instance: String,
}

impl Host {
    pub(super) fn detect(options: &KeepOptions) -> Result<Self, KeepError> {
        let read = |path: &str| fs::read_to_string(path).map_err(KeepError::host(format!("read {path}")));
        let mountinfo = read("/proc/self/mountinfo")?;
        let cgroups = Hierarchy::detect(&mountinfo, |mount| {
            fs::read_to_string(mount.join("cgroup.controllers")).unwrap_or_default()
        })
        .map_err(|error| KeepError::host("detect the cgroup hierarchy")(io::Error::other(error.to_string())))?;
        let kernel = KernelVersion::parse(&read("/proc/sys/kernel/osrelease")?).unwrap_or(KernelVersion(0, 0));
        let mut hasher = DefaultHasher::new();
        options.socket.hash(&mut hasher);
        Ok(Self {
            facts: HostFacts { cgroups, cgroup_parent: options.cgroup_parent.clone(), kernel, arch: Arch::host() },
            boot_id: read("/proc/sys/kernel/random/boot_id")?.trim().to_owned(),
            keeper_id: format!("{:016x}", hasher.finish()),
            instance: format!("{:x}", boot_time().as_micros()),
        })
    }

    /// The keeper's own cgroup.
    pub(super) fn own_cgroup(&self) -> Result<CgroupPlan, Failure> {
        let name = format!("keeper-{}", self.keeper_id);
        CgroupPlan::new(&self.facts.cgroups, &self.facts.cgroup_parent, &name, &Resources::default())
    }

    /// Returns a cgroup's location from its path relative to each hierarchy's root.
    pub(super) fn locate(&self, path: &str) -> CgroupLocation {
        CgroupLocation::new(&self.facts.cgroups, path)
    }
}
