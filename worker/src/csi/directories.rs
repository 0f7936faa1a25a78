//! Owns the mount points of cluster volumes, and the records of which plugin has staged or published them.
//!
//! A CSI plugin mounts a volume in two steps: it *stages* it on the node, and then *publishes* it at the path that
//! containers bind. These mount points are `staged` and `published` in `<exec-root>/csi/ID`.
//!
//! A *record* is a symbolic link, `<data-root>/csi-records/ID`, to `PLUGIN=HANDLE`. The handle is the plugin's ID for the
//! volume. The record is synced before the first plugin call and removed after the last, so even after a reboot a volume
//! is unpublished and unstaged before it is released.
//!
//! A *managed* plugin (`docker plugin install`) does not see the exec root, so its volumes have three pairs of paths.
//! For any other plugin, all three are the same.
//!
//! - `in_plugin`: `/data/staged/ID` and `/data/published/ID` in the plugin's file system, as in Docker.
//! - `on_host`: the same directories as the daemon sees them.
//! - `in_exec_root`: `published` is a symbolic link to `on_host.published`, and `staged` is unused.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, symlink};
use std::path::{Path, PathBuf};

use shoal_fs::{mount_table, sync_directory};
use shoal_plugin::Registration;
use shoal_proto::model::{VolumeAssignment, VolumeId};
use shoal_spawn::spawn_blocking;

use super::plugins::{CsiError, CsiPlugins, MountPaths};

/// The parent directories of all mount points and records.
#[derive(Debug)]
pub(super) struct VolumeDirectories {
    mounts: PathBuf,
    records: PathBuf,
}

/// The mount points and the record of one volume.
#[derive(Debug)]
pub(super) struct VolumeDirectory {
    path: PathBuf,
    record: PathBuf,
}

impl VolumeDirectories {
    pub(super) fn new(data_root: &Path, exec_root: &Path) -> Self {
        // The names differ because both roots may be the same directory.
        Self {
            mounts: exec_root.join("csi"),
            records: data_root.join("csi-records"),
        }
    }

    /// Lists the volumes that a plugin may have staged or published.
    pub(super) fn list(&self) -> io::Result<BTreeSet<VolumeId>> {
        let mut volumes = BTreeSet::new();
        for directory in [&self.mounts, &self.records] {
            let entries = match fs::read_dir(directory) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                let file_name = entry?.file_name();
                if let Some(name) = file_name.to_str()
                    && let Ok(id) = name.parse::<VolumeId>()
                {
                    volumes.insert(id);
                }
            }
        }
        Ok(volumes)
    }

    pub(super) fn of(&self, id: VolumeId) -> VolumeDirectory {
        VolumeDirectory {
            path: self.mounts.join(id.to_string()),
            record: self.records.join(id.to_string()),
        }
    }
}

impl VolumeDirectory {
    /// The directory that holds the mount points.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Stages and publishes the volume, and returns the published path.
    pub(super) async fn mount(&self, plugins: &CsiPlugins, assignment: &VolumeAssignment) -> Result<PathBuf, CsiError> {
        let (volume, _) = assignment;
        let in_exec_root = self.exec_root_paths();
        let record = self.record.clone();
        let managed = plugins.managed(&volume.spec.driver)?;
        let (in_plugin, on_host) = self.plugin_paths(managed.as_ref());
        check_confined(managed.as_ref(), &on_host).await?;
        // In CSI, the plugin creates the target path itself, so only its parent is created here.
        let published_parent = on_host.published.parent().unwrap_or(&self.path);
        for directory in [self.path.as_path(), on_host.staged.as_path(), published_parent] {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let owner = format!("{}={}", volume.spec.driver, volume.info.handle);
        spawn_blocking(move || write_record(&record, &owner))
            .await
            .map_err(io::Error::from)??;
        plugins.mount(assignment, &in_plugin).await?;
        // The check runs on a thread, because it blocks while the server of a network file system does not answer.
        let target = on_host.published.clone();
        let is_visible = spawn_blocking(move || is_published(&target))
            .await
            .map_err(io::Error::from)??;
        if !is_visible {
            return Err(CsiError::Invisible(on_host.published));
        }
        // The plugin may have changed its paths during the call, so check them again before linking to one.
        if managed.is_some() {
            check_confined(managed.as_ref(), &on_host).await?;
            ignore_kind(
                ErrorKind::AlreadyExists,
                symlink(&on_host.published, &in_exec_root.published),
            )?;
        }
        Ok(in_exec_root.published)
    }

    /// Unpublishes and unstages the volume, then removes its mount points and its record.
    pub(super) async fn unmount(&self, plugins: &CsiPlugins) -> Result<(), CsiError> {
        let in_exec_root = self.exec_root_paths();
        // Releases before format version 3 kept the record next to the mount points.
        let old_record = self.path.join("owner");
        let owner = read_record(&self.record)?
            .or(read_record(&old_record)?)
            .unwrap_or_default();
        // Without a record, no plugin has anything to undo.
        if let Some((driver, handle)) = owner.to_string_lossy().split_once('=') {
            let (in_plugin, on_host) = self.plugin_paths(plugins.managed(driver)?.as_ref());
            plugins.unmount(driver, handle, &in_plugin).await?;
            remove_entry(&on_host.published)?;
            remove_entry(&on_host.staged)?;
        }
        let remaining_paths = [
            &in_exec_root.published,
            &in_exec_root.staged,
            &old_record,
            &self.path,
            &self.record,
        ];
        Ok(remaining_paths.into_iter().try_for_each(|path| remove_entry(path))?)
    }

    /// Returns the mount points as the plugin sees them, and as the host does.
    fn plugin_paths(&self, managed: Option<&Registration>) -> (MountPaths, MountPaths) {
        let Some(managed) = managed else {
            return (self.exec_root_paths(), self.exec_root_paths());
        };
        let id = self.path.file_name().unwrap_or_default();
        let [staged, published] = ["/data/staged", "/data/published"].map(|parent| Path::new(parent).join(id));
        let on_host = MountPaths {
            staged: managed.host_path(&staged),
            published: managed.host_path(&published),
        };
        (MountPaths { staged, published }, on_host)
    }

    /// Returns the mount points in the exec root.
    fn exec_root_paths(&self) -> MountPaths {
        MountPaths {
            staged: self.path.join("staged"),
            published: self.path.join("published"),
        }
    }
}

/// Fails if a managed plugin's paths lead to other parts of the host.
async fn check_confined(managed: Option<&Registration>, on_host: &MountPaths) -> io::Result<()> {
    let Some(managed) = managed.cloned() else { return Ok(()) };
    let paths = [on_host.staged.clone(), on_host.published.clone()];
    spawn_blocking(move || paths.iter().try_for_each(|path| managed.check_confined(path))).await?
}

/// Removes a file, a symlink or an empty directory, if it exists. It never recurses, because anything left in a mount
/// point would be the volume's data.
fn remove_entry(path: &Path) -> io::Result<()> {
    let is_directory = fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir());
    let removed = if is_directory {
        fs::remove_dir(path)
    } else {
        fs::remove_file(path)
    };
    ignore_kind(ErrorKind::NotFound, removed)
}

/// Returns a record's `PLUGIN=HANDLE`, or `None` if there is no record. An unreadable record is an error: skipping its
/// plugin's calls would release a volume that is still attached.
fn read_record(record: &Path) -> io::Result<Option<PathBuf>> {
    match fs::read_link(record) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        owner => owner.map(Some),
    }
}

/// Durably records `owner`, which is `PLUGIN=HANDLE`. The record is a symbolic link because that is created atomically.
fn write_record(record: &Path, owner: &str) -> io::Result<()> {
    let directory = record.parent().unwrap_or(record);
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    ignore_kind(ErrorKind::AlreadyExists, symlink(owner, record))?;
    // The directory may be new, so its parent is synced too.
    directory.ancestors().take(2).try_for_each(sync_directory)
}

/// Returns whether the daemon sees a volume at a target path. If the plugin's mount did not propagate, the path is a
/// plain directory or file, and a task would write its data to the exec root.
fn is_published(target: &Path) -> io::Result<bool> {
    let metadata = match fs::metadata(target) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        metadata => metadata?,
    };
    if metadata.file_type().is_block_device() || target.is_symlink() {
        return Ok(true);
    }
    let path = fs::canonicalize(target)?;
    Ok(mount_table::read()?.iter().any(|mount| mount.point == path))
}

fn ignore_kind(harmless: ErrorKind, outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == harmless { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn only_a_visible_mount_counts_as_published() {
        let root = tempfile::tempdir().unwrap();
        assert!(!is_published(root.path()).unwrap());
        assert!(!is_published(&root.path().join("missing")).unwrap());
        assert!(is_published(Path::new("/proc")).unwrap());
    }

    #[test]
    fn a_managed_plugin_gets_paths_in_its_own_file_system() {
        let id = VolumeId::from_random(1);
        let managed = Registration {
            id: "1".to_owned(),
            name: "san:latest".to_owned(),
            enabled: true,
            capabilities: Vec::new(),
            socket: PathBuf::new(),
            rootfs: "/rootfs".into(),
            propagated_mount: Some(("/data/published".into(), "/propagated".into())),
        };
        let volume = VolumeDirectories::new(Path::new("/data"), Path::new("/exec")).of(id);
        let (at, on_host) = volume.plugin_paths(Some(&managed));
        let parents = ["/data/staged", "/data/published", "/rootfs/data/staged", "/propagated"];
        let expected = parents.map(|parent| Path::new(parent).join(id.to_string()));
        assert_eq!([at.staged, at.published, on_host.staged, on_host.published], expected);
    }

    #[test]
    fn a_record_does_not_collide_with_the_mount_points_in_a_shared_root() {
        let root = tempfile::tempdir().unwrap();
        let volume = VolumeDirectories::new(root.path(), root.path()).of(VolumeId::from_random(1));
        fs::create_dir_all(volume.path()).unwrap();
        write_record(&volume.record, "san=disk1").unwrap();
        assert_eq!(fs::read_link(&volume.record).unwrap(), Path::new("san=disk1"));
    }

    #[tokio::test]
    async fn after_a_reboot_a_volume_is_not_released_without_its_plugin() {
        let root = tempfile::tempdir().unwrap();
        let directories = VolumeDirectories::new(&root.path().join("data"), &root.path().join("empty-exec"));
        let id = VolumeId::from_random(1);
        write_record(&directories.of(id).record, "san=disk1").unwrap();
        let error = directories.of(id).unmount(&CsiPlugins::default()).await.unwrap_err();
        assert!(error.to_string().contains("no CSI plugin san"), "{error}");
        assert_eq!(directories.list().unwrap(), BTreeSet::from([id]));
    }

    #[tokio::test]
    async fn an_unreadable_record_is_not_a_missing_one() {
        let root = tempfile::tempdir().unwrap();
        let directories = VolumeDirectories::new(root.path(), root.path());
        fs::write(&directories.records, "not a directory").unwrap();
        directories.list().unwrap_err();
        fs::remove_file(&directories.records).unwrap();
        let volume = directories.of(VolumeId::from_random(1));
        fs::create_dir(&directories.records).unwrap();
        fs::write(&volume.record, "not a link").unwrap();
        volume.unmount(&CsiPlugins::default()).await.unwrap_err();
        assert!(volume.record.exists());
    }
}
