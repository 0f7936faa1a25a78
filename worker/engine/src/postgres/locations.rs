//! Compares the directories of containers by the kernel's mount tables. That sees through links and bind mounts, and
//! does not touch another container's file systems, which may hang.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use shoal_fs::mount_table::{self, MountEntry};

use crate::MountPoint;
use crate::host_paths::writes_to_host;

/// A directory of a file system, wherever that is mounted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    device: String,
    path: PathBuf,
}

impl Location {
    /// `path` is absolute, and has no links.
    pub(super) fn of(path: &Path, table: &[MountEntry]) -> Option<Self> {
        // Of the mounts at one point, the table has the topmost first.
        let above = table.iter().rev().filter(|mount| path.starts_with(&mount.point));
        let mount = above.max_by_key(|mount| mount.point.components().count())?;
        Some(Self {
            device: mount.device.clone(),
            path: mount.root.join(path.strip_prefix(&mount.point).ok()?),
        })
    }

    /// The path may have links, and need not exist yet. Blocks on its file system.
    pub(super) fn of_host_path(path: &Path, host: &[MountEntry]) -> Option<Self> {
        let resolve = |ancestor: &Path| Some(fs::canonicalize(ancestor).ok()?.join(path.strip_prefix(ancestor).ok()?));
        Self::of(&path.ancestors().find_map(resolve)?, host)
    }

    fn of_mount(mount: &MountEntry) -> Self {
        Self {
            device: mount.device.clone(),
            path: mount.root.clone(),
        }
    }

    fn contains(&self, other: &Self) -> bool {
        self.device == other.device && other.path.starts_with(&self.path)
    }
}

/// The directories that a container can write to.
#[derive(Debug, Default)]
pub(super) struct WritableDirectories(BTreeSet<Location>);

impl WritableDirectories {
    /// For a container that has no process yet. `host` is the host's table. Blocks on the container's own mounts.
    pub(super) fn of_planned(mounts: &[MountPoint], host: &[MountEntry]) -> Self {
        let mut locations = BTreeSet::new();
        for mount in mounts.iter().filter(|mount| writes_to_host(mount)) {
            let Some(source) = fs::canonicalize(&mount.source).ok().filter(|source| source.is_dir()) else {
                continue;
            };
            locations.extend(Location::of(&source, host));
            let submounts = host.iter().filter(|entry| entry.point.starts_with(&source));
            locations.extend(submounts.map(Location::of_mount));
        }
        Self(locations)
    }

    /// `table` is the container's own.
    pub(super) fn of_running(table: &[MountEntry]) -> Self {
        let writable = table
            .iter()
            .filter(|mount| mount.is_writable && mount.point != Path::new("/"));
        Self(writable.map(Location::of_mount).collect())
    }

    pub(super) fn contain(&self, location: &Location) -> bool {
        self.0.iter().any(|own| own.contains(location))
    }

    /// Counts these directories of which the other container can write to the whole or a part.
    pub(super) fn shared_with(&self, other: &Self) -> usize {
        let is_shared = |own: &&Location| other.contain(own) || other.0.iter().any(|inner| own.contains(inner));
        self.0.iter().filter(is_shared).count()
    }
}

/// Returns an empty table if the process has exited.
pub(super) fn mount_table_of(pid: i32) -> Vec<MountEntry> {
    mount_table::parse(fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::host_paths::tests::bind;

    #[test]
    fn a_directory_is_recognized_by_any_path() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("db")).unwrap();
        symlink("db", root.path().join("link")).unwrap();
        let host = mount_table::read().unwrap();
        let locate = |path: &str| Location::of_host_path(&root.path().join(path), &host).unwrap();

        assert_eq!(locate("db"), locate("link"));
        assert_eq!(locate("db/new"), locate("link/new"));
        assert_ne!(locate("db"), locate("link/new"));
        assert_ne!(locate("db/1"), locate("db/2"));
    }

    #[test]
    fn a_directory_is_shared_whichever_part_is_mounted() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        for directory in ["db/main", "db/other"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        symlink("db/main", root.join("link")).unwrap();
        fs::write(root.join("localtime"), "").unwrap();
        let host = mount_table::parse(format!("1 0 8:1 /srv {} rw - ext4 /dev/sda1 rw", root.display()));

        for (planned, running, is_shared) in [
            ("link", "8:1 /srv/db/main /data rw", true),
            ("link", "8:1 /srv/db /data rw", true),
            ("db", "8:1 /srv/db/main /data rw", true),
            ("db/other", "8:1 /srv/db/main /data rw", false),
            ("db", "8:2 /srv/db /data rw", false),
            ("db", "8:1 /srv/db /data ro", false),
            ("localtime", "8:1 /srv/localtime /etc/localtime rw", false),
        ] {
            let own = WritableDirectories::of_planned(&[bind(&root.join(planned), "/data")], &host);
            let table = mount_table::parse(format!("2 1 {running} - ext4 /dev/sda1 rw"));
            let other = WritableDirectories::of_running(&table);
            assert_eq!(own.shared_with(&other) > 0, is_shared, "{planned} and {running}");
        }
    }
}
