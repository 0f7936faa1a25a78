//! Detects the host's cgroup hierarchies. A hybrid host (v1 controllers plus an empty v2 hierarchy) counts as v1.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use shoal_fs::mount_table::{self, MountEntry};

/// The host's hierarchies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Hierarchy {
    /// One hierarchy per controller or group of controllers.
    V1(Vec<Controllers>),
    /// The unified hierarchy and the controllers available at its root.
    V2 {
        mount: PathBuf,
        controllers: BTreeSet<String>,
    },
}

/// One v1 hierarchy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Controllers {
    pub(crate) mount: PathBuf,
    /// Controller names such as `memory`, or `name=systemd` for a named hierarchy without controllers.
    pub(crate) names: Vec<String>,
}

/// Error for a host with no cgroup hierarchy mounted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no cgroup hierarchy is mounted: mount one at /sys/fs/cgroup")]
pub(crate) struct NoHierarchy;

impl Hierarchy {
    /// Detects this host's hierarchies.
    pub(crate) fn of_host() -> io::Result<Self> {
        // Try the usual place of cgroup v2 first, because the mount table is slow to read with many containers.
        if let Ok(names) = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers") {
            let controllers = names.split_whitespace().map(str::to_owned).collect();
            return Ok(Self::V2 {
                mount: PathBuf::from("/sys/fs/cgroup"),
                controllers,
            });
        }
        let controllers = |mount: &Path| fs::read_to_string(mount.join("cgroup.controllers")).unwrap_or_default();
        Self::detect(mount_table::read()?, controllers).map_err(io::Error::other)
    }

    /// Detects the hierarchies in the mount table. `read_controllers` returns a v2 mount's `cgroup.controllers`.
    fn detect(mounts: Vec<MountEntry>, read_controllers: impl Fn(&Path) -> String) -> Result<Self, NoHierarchy> {
        let mut v1: Vec<Controllers> = Vec::new();
        let mut v2 = None;
        // The table lists the latest mount first. Reverse it, so that a hierarchy's original mount is chosen.
        for mount in mounts.into_iter().rev() {
            match mount.file_system.as_str() {
                "cgroup" if mount.root == Path::new("/") => {
                    let names: Vec<String> = mount
                        .super_options
                        .split(',')
                        .filter(|option| is_controller(option))
                        .map(str::to_owned)
                        .collect();
                    if !names.is_empty() && !v1.iter().any(|known| known.names == names) {
                        v1.push(Controllers {
                            mount: mount.point,
                            names,
                        });
                    }
                }
                "cgroup2" if v2.is_none() => v2 = Some(mount.point),
                _ => {}
            }
        }
        v1.sort_by(|a, b| a.names.cmp(&b.names));
        let mut v1_controllers = v1.iter().flat_map(|tree| &tree.names);
        let limits_with_v1 = v1_controllers.any(|name| name == "memory" || name == "pids" || name == "cpu");
        if limits_with_v1 {
            return Ok(Self::V1(v1));
        }
        let mount = v2.ok_or(NoHierarchy)?;
        let controllers = read_controllers(&mount).split_whitespace().map(str::to_owned).collect();
        Ok(Self::V2 { mount, controllers })
    }

    /// Returns whether the controller is available.
    pub(crate) fn has(&self, controller: &str) -> bool {
        match self {
            Self::V1(trees) => trees
                .iter()
                .any(|tree| tree.names.iter().any(|name| name == controller)),
            Self::V2 { controllers, .. } => controllers.contains(controller),
        }
    }

    /// Returns whether the root of a hierarchy has this file, which shows that the kernel has an optional feature.
    pub(crate) fn has_file(&self, name: &str) -> bool {
        match self {
            Self::V1(trees) => trees.iter().any(|tree| tree.mount.join(name).exists()),
            Self::V2 { mount, .. } => mount.join(name).exists(),
        }
    }

    /// Returns whether the memory controller can also limit swap.
    pub(crate) fn accounts_swap(&self) -> bool {
        match self {
            Self::V1(_) => self.has_file("memory.memsw.limit_in_bytes"),
            Self::V2 { mount, .. } => {
                // The root has no limit files, so look for the swap limit in a child that has a memory limit. Without
                // such a child, assume that swap is accounted if the kernel supports swap at all.
                let evidence = match child_with_memory_controller(mount) {
                    Some(child) => child.join("memory.swap.max"),
                    None => PathBuf::from("/proc/swaps"),
                };
                self.has("memory") && evidence.exists()
            }
        }
    }
}

/// Returns any child of a v2 cgroup in which the memory controller is enabled.
fn child_with_memory_controller(cgroup: &Path) -> Option<PathBuf> {
    let entries = fs::read_dir(cgroup).ok()?;
    let mut children = entries.flatten().map(|entry| entry.path());
    children.find(|child| child.join("memory.max").exists())
}

/// Returns whether a cgroup mount option names a controller.
fn is_controller(option: &str) -> bool {
    const OTHERS: &[&str] = &[
        "rw",
        "ro",
        "xattr",
        "clone_children",
        "noprefix",
        "cpuset_v2_mode",
        "relatime",
        "favordynmods",
        "seclabel",
    ];
    !OTHERS.contains(&option) && !option.starts_with("release_agent=") && !option.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "\
27 1 254:0 / / rw,relatime - ext4 /dev/vda rw
31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755
32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct
34 31 0:31 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
35 31 0:32 / /sys/fs/cgroup/systemd rw,relatime shared:9 - cgroup systemd rw,xattr,release_agent=/x,name=systemd
36 31 0:33 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw
37 31 0:31 /sub /mnt/memory rw,relatime - cgroup cgroup rw,memory
";

    #[test]
    fn a_hybrid_host_is_v1() {
        let found = Hierarchy::detect(mount_table::parse(HYBRID), |_| "hugetlb".to_owned()).unwrap();
        let Hierarchy::V1(trees) = &found else {
            panic!("{found:?}")
        };
        let seen: Vec<_> = trees
            .iter()
            .map(|tree| (tree.mount.to_str().unwrap(), tree.names.join(",")))
            .collect();
        assert_eq!(
            seen,
            [
                ("/sys/fs/cgroup/cpu,cpuacct", "cpu,cpuacct".to_owned()),
                ("/sys/fs/cgroup/memory", "memory".to_owned()),
                ("/sys/fs/cgroup/systemd", "name=systemd".to_owned()),
            ]
        );
        assert!(found.has("memory") && !found.has("pids"));
    }

    #[test]
    fn swap_accounting_is_read_from_a_child_of_the_root() {
        let root = tempfile::tempdir().unwrap();
        let host = Hierarchy::V2 {
            mount: root.path().to_owned(),
            controllers: ["memory".to_owned()].into(),
        };
        fs::create_dir(root.path().join("init.scope")).unwrap();
        fs::write(root.path().join("init.scope/memory.max"), "max").unwrap();
        assert!(!host.accounts_swap());
        fs::write(root.path().join("init.scope/memory.swap.max"), "max").unwrap();
        assert!(host.accounts_swap());
    }

    #[test]
    fn unified_hierarchy_is_v2() {
        let text = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
        let found = Hierarchy::detect(mount_table::parse(text), |_| "cpuset cpu io memory pids\n".to_owned()).unwrap();
        assert!(found.has("memory") && !found.has("devices"));
        assert_eq!(Hierarchy::detect(Vec::new(), |_| String::new()), Err(NoHierarchy));
    }
}
