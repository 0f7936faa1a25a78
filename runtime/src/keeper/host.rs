//! Facts about the host, detected once at startup.

use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use crate::apparmor;
use crate::cgroup::{self, CgroupLocation, CgroupPlan, Hierarchy};
use crate::clock::boot_time;
use crate::defaults::{CGROUP_PARENT, DOCKER_CGROUP_PARENT};
use crate::failure::Failure;
use crate::keeper::KeepError;
use crate::plan::HostFacts;
use crate::seccomp::{Arch, KernelVersion};
use crate::spec::{ContainerId, Resources};

/// Host facts and this keeper's identifiers.
#[derive(Debug)]
pub(super) struct HostInfo {
    pub(super) facts: HostFacts,
    /// Changes on every boot. PIDs recorded under another boot ID are invalid.
    pub(super) boot_id: String,
    /// A hash of the socket's path, which distinguishes this keeper's cgroups from those of other keepers.
    pub(super) keeper_id: String,
    /// Distinguishes this run of the program from earlier ones, which may have had the same process ID.
    pub(super) instance: String,
}

impl HostInfo {
    pub(super) fn detect(socket: &Path, cgroup_parent: &str) -> Result<Self, KeepError> {
        let read = |path: &str| fs::read_to_string(path).map_err(KeepError::host(format!("read {path}")));
        let cgroups = Hierarchy::of_host().map_err(KeepError::host("detect the cgroup hierarchy"))?;
        let kernel = KernelVersion::parse(&read("/proc/sys/kernel/osrelease")?).unwrap_or(KernelVersion(0, 0));
        let mut hasher = DefaultHasher::new();
        socket.hash(&mut hasher);
        Ok(Self {
            facts: HostFacts {
                cgroups,
                cgroup_parent: cgroup_parent.to_owned(),
                kernel,
                arch: Arch::host(),
                apparmor: apparmor::is_enabled(),
                apparmor_mediates_sockets: apparmor::mediates_sockets(),
            },
            boot_id: read("/proc/sys/kernel/random/boot_id")?.trim().to_owned(),
            keeper_id: format!("{:016x}", hasher.finish()),
            instance: format!("{:x}", boot_time().as_micros()),
        })
    }

    /// The keeper's own cgroup.
    pub(super) fn own_cgroup(&self) -> Result<CgroupPlan, Failure> {
        let name = format!("keeper-{}", self.keeper_id);
        CgroupPlan::new(
            &self.facts.cgroups,
            &self.facts.cgroup_parent,
            &name,
            &Resources::default(),
        )
    }

    /// Moves this process to the root cgroup, and removes the keeper's own cgroup.
    pub(super) fn remove_own_cgroup(&self) {
        if let Ok(own) = self.own_cgroup() {
            let removed = cgroup::enter(&self.locate("/")).and_then(|()| cgroup::remove(&own.location));
            if let Err(error) = removed {
                eprintln!("failed to leave the keeper's cgroup: {error}: {}", error.source);
            }
        }
        self.remove_parents();
    }

    /// Removes the default parents, unless another keeper uses them.
    pub(super) fn remove_parents(&self) {
        for parent in self.default_parents() {
            cgroup::remove_empty(&self.locate(parent));
        }
    }

    /// The parents of the containers for which the user has chosen none, innermost first.
    pub(super) fn default_parents(&self) -> Vec<&str> {
        match self.facts.cgroup_parent.as_str() {
            CGROUP_PARENT => vec![DOCKER_CGROUP_PARENT, CGROUP_PARENT],
            configured => vec![configured],
        }
    }

    /// Returns where a container's cgroup is unless the user has chosen another parent.
    pub(super) fn default_cgroup_of(&self, id: &ContainerId) -> CgroupLocation {
        for parent in self.default_parents() {
            let location = self.locate(&format!("{parent}/{id}"));
            if location.directories.iter().any(|(directory, _)| directory.exists()) {
                return location;
            }
        }
        self.locate(&format!("{}/{id}", self.facts.cgroup_parent))
    }

    /// The name prefix of the cgroups of pre-forked children, for all keepers that have had this socket.
    pub(super) fn prefork_prefix(&self) -> String {
        format!("spare-{}-", self.keeper_id)
    }

    /// Finds the existing cgroups whose names begin with [`Self::prefork_prefix`].
    pub(super) fn prefork_cgroups(&self) -> Vec<CgroupLocation> {
        let parents = self.default_parents().into_iter();
        parents.flat_map(|parent| self.prefork_cgroups_in(parent)).collect()
    }

    fn prefork_cgroups_in(&self, parent: &str) -> Vec<CgroupLocation> {
        let prefix = self.prefork_prefix();
        let mut names = BTreeSet::new();
        for (directory, _) in &self.locate(parent).directories {
            // A hierarchy in which the parent does not exist has no such cgroups.
            let Ok(entries) = fs::read_dir(directory) else { continue };
            names.extend(
                entries
                    .flatten()
                    .filter_map(|entry| entry.file_name().into_string().ok()),
            );
        }
        let prefork_names = names.iter().filter(|name| name.starts_with(&prefix));
        prefork_names
            .map(|name| self.locate(&format!("{parent}/{name}")))
            .collect()
    }

    /// Returns a cgroup's location from its path relative to each hierarchy's root.
    pub(super) fn locate(&self, path: &str) -> CgroupLocation {
        CgroupLocation::new(&self.facts.cgroups, path)
    }
}
