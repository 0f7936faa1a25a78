//! Mounts the filesystems of volumes with driver options. A volume is mounted when its first container needs it and
//! unmounted after the last one exits.
//!
//! An unreachable server can block mount(2) for minutes, so each mount runs on its own thread and the caller waits with
//! a timeout. A volume has at most one such thread at a time. A thread that finishes late unmounts the volume if it is
//! no longer needed. After a daemon restart, mounts are read from the kernel and their users are derived from the
//! containers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::mount::MountFlags;
use shoal_fs::descriptor_path;
use shoal_fs::mount_table::{self, MountEntry};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::timeout;

use super::file_system::unmount;
use super::store::{DATA, Volumes, is_empty, open_subdirectory};
use super::{VolumeError, copy};
use crate::limits::VOLUME_MOUNT_TIMEOUT;

/// The containers that use each mounted volume.
#[derive(Debug, Default)]
pub(super) struct MountUsers(Mutex<BTreeMap<String, VolumeUsers>>);

#[derive(Debug, Default)]
struct VolumeUsers {
    containers: BTreeSet<String>,
    /// Held while the volume is being mounted, populated or unmounted.
    lock: Arc<tokio::sync::Mutex<()>>,
}

/// A request to mount a volume for a container.
#[derive(Debug, Default)]
pub struct MountSpec {
    pub volume: String,
    pub container: String,
    /// Source for populating an empty volume: the image's layers, top first, and the path in the image.
    pub content: Option<(Vec<PathBuf>, String)>,
    /// The directory of the volume to populate instead of its root.
    pub subpath: Option<String>,
}

impl Volumes {
    /// Mounts a volume's filesystem and keeps it mounted until the container is [released](Self::release).
    pub async fn mount(&self, spec: MountSpec) -> Result<(), VolumeError> {
        match self.plugin_volume(&spec.volume)? {
            Some(volume) => self.mount_in_plugin(volume, spec).await,
            None => self.mount_within(VOLUME_MOUNT_TIMEOUT, spec).await,
        }
    }

    /// Registers the container as a user of a local volume, and mounts the volume within `limit`. A failure releases
    /// the container.
    async fn mount_within(&self, limit: Duration, spec: MountSpec) -> Result<(), VolumeError> {
        let volume = spec.volume.clone();
        let container = spec.container.clone();
        let lock = {
            let mut users = self.mount_users();
            let usage = users.entry(volume.clone()).or_default();
            usage.containers.insert(container.clone());
            Arc::clone(&usage.lock)
        };
        let mounting = async { self.mount_on_thread(spec, lock.lock_owned().await).await };
        let outcome = timeout(limit, mounting).await.unwrap_or_else(|_elapsed| {
            let reason = format!("timed out after {limit:?}; check that its server is responding");
            Err(self.failed_mount(&volume, io::Error::new(io::ErrorKind::TimedOut, reason)))
        });
        if outcome.is_err() {
            self.release(&container);
        }
        outcome
    }

    /// Releases a container's volumes. Those with no other users are unmounted in the background.
    pub fn release(&self, container: &str) {
        self.release_plugin_mounts(container);
        let mut released = Vec::new();
        for (volume, usage) in self.mount_users().iter_mut() {
            let was_user = usage.containers.remove(container);
            if was_user {
                released.push(volume.clone());
            }
        }
        for volume in released {
            self.unmount_on_thread(volume);
        }
    }

    /// Recovers the mounts of a previous daemon. `used` lists the (volume, container) pairs of surviving containers.
    pub fn adopt(&self, used: impl Iterator<Item = (String, String)>) -> Result<(), VolumeError> {
        let mounted = self.mounted_by_daemon()?;
        let used: BTreeSet<_> = used.collect();
        self.keep_plugin_mounts(|key| used.contains(&(key.volume.clone(), key.container.clone())));
        self.release_unused_plugin_mounts();
        for (volume, container) in used.into_iter().filter(|(volume, _)| mounted.contains(volume)) {
            self.mount_users()
                .entry(volume)
                .or_default()
                .containers
                .insert(container);
        }
        // Unmount the unused volumes now, so that no new container inherits their mounts. A killed daemon may have
        // bind-mounted a volume without making it read-only yet.
        for volume in &mounted {
            self.unmount_unneeded(volume);
        }
        Ok(())
    }

    /// Keeps every mounted volume mounted until `container` is released. Call it before [`Self::adopt`].
    pub fn hold_all_mounted(&self, container: &str) -> Result<(), VolumeError> {
        self.keep_plugin_mounts(|key| key.container == container);
        for volume in self.mounted_by_daemon()? {
            self.mount_users()
                .entry(volume)
                .or_default()
                .containers
                .insert(container.to_owned());
        }
        Ok(())
    }

    /// Returns the mounted volumes, excluding filesystems that the user mounted on a volume without options.
    fn mounted_by_daemon(&self) -> Result<BTreeSet<String>, VolumeError> {
        let mut mounted = self.mounted()?;
        mounted.retain(|volume| self.inspect(volume).is_ok_and(|volume| !volume.options.is_empty()));
        Ok(mounted)
    }

    /// Returns whether any container needs the volume mounted.
    pub(super) fn is_needed(&self, volume: &str) -> bool {
        self.mount_users()
            .get(volume)
            .is_some_and(|usage| !usage.containers.is_empty())
    }

    /// Mounts and populates the volume on a new thread, which holds `lock` until it is done, even if the caller stops
    /// waiting.
    async fn mount_on_thread(&self, spec: MountSpec, lock: OwnedMutexGuard<()>) -> Result<(), VolumeError> {
        let (reply, outcome) = oneshot::channel();
        let volumes = self.clone();
        let volume = spec.volume.clone();
        let work = move || {
            let outcome = volumes.mount_now(&spec);
            drop(lock);
            volumes.unmount_unneeded(&spec.volume);
            let _gave_up = reply.send(outcome);
        };
        let started = thread::Builder::new().name("volume".to_owned()).spawn(work);
        started.map_err(|error| self.failed_mount(&volume, error))?;
        outcome
            .await
            .unwrap_or_else(|_| Err(self.failed_mount(&volume, io::ErrorKind::Interrupted.into())))
    }

    fn mount_now(&self, spec: &MountSpec) -> Result<(), VolumeError> {
        let volume = self.inspect(&spec.volume)?;
        let data = &volume.mountpoint;
        let file_system = volume.options.file_system();
        if !self.mounted()?.contains(&spec.volume) {
            file_system
                .mount(data)
                .map_err(|error| self.failed_mount(&spec.volume, error))?;
        }
        populate_mounted(data, spec, file_system.flags.contains(MountFlags::RDONLY))
    }

    fn unmount_on_thread(&self, volume: String) {
        if self.is_needed(&volume) {
            return;
        }
        let volumes = self.clone();
        let started = thread::Builder::new()
            .name("volume".to_owned())
            .spawn(move || volumes.unmount_unneeded(&volume));
        if let Err(error) = started {
            tracing::warn!(%error, "failed to unmount an unused volume");
        }
    }

    /// Unmounts the volume unless a container uses it. May block.
    fn unmount_unneeded(&self, volume: &str) {
        let lock = {
            let mut users = self.mount_users();
            let usage = users.entry(volume.to_owned()).or_default();
            if !usage.containers.is_empty() {
                return;
            }
            // If the lock is held, its holder unmounts the volume afterwards.
            let Ok(lock) = Arc::clone(&usage.lock).try_lock_owned() else {
                return;
            };
            lock
        };
        let data = self.root().join(volume).join(DATA);
        if let Err(error) = unmount(&data) {
            tracing::warn!(volume, %error, "failed to unmount an unused volume");
        }
        let mut users = self.mount_users();
        if users.get(volume).is_some_and(|usage| usage.containers.is_empty()) {
            users.remove(volume);
        }
        drop(lock);
    }

    /// Returns the volumes whose data directory is a mount point.
    fn mounted(&self) -> Result<BTreeSet<String>, VolumeError> {
        let root = self.root();
        let read_mounts = || Ok(volumes_in(&mount_table::read()?, &root.canonicalize()?));
        read_mounts().map_err(|error| VolumeError::file("list mounts under", root, error))
    }

    fn failed_mount(&self, volume: &str, source: io::Error) -> VolumeError {
        let options = self.inspect(volume).map(|volume| volume.options).unwrap_or_default();
        VolumeError::Mount {
            name: volume.to_owned(),
            options,
            source,
        }
    }

    fn mount_users(&self) -> MutexGuard<'_, BTreeMap<String, VolumeUsers>> {
        self.shared.mount_users.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Populates a mounted volume if it is empty. Blocks for as long as its server does not respond.
pub(super) fn populate_mounted(data: &Path, spec: &MountSpec, read_only: bool) -> Result<(), VolumeError> {
    let check_empty = |path: &Path| is_empty(path).map_err(|error| VolumeError::file("read", data, error));
    // Read the directory even if there is nothing to populate. If the server has gone since the volume was mounted,
    // this fails or times out, whereas the container would hang.
    check_empty(data)?;
    let Some(directory) = open_subdirectory(data, spec.subpath.as_deref().unwrap_or(".")) else {
        return Ok(());
    };
    let destination = descriptor_path(&directory);
    let Some((layers, target)) = &spec.content else {
        return Ok(());
    };
    if read_only || !check_empty(&destination)? {
        return Ok(());
    }
    copy::populate_shared(&destination, layers, target).map_err(|error| VolumeError::Populate {
        name: spec.volume.clone(),
        source: Box::new(error),
    })
}

/// Returns the volumes under `root` that appear in the mount table.
fn volumes_in(mounts: &[MountEntry], root: &Path) -> BTreeSet<String> {
    let volume = |mount: &MountEntry| {
        // A volume is mounted at `ROOT/NAME/_data`.
        let relative = mount.point.strip_prefix(root).ok()?;
        let (name, rest) = relative.to_str()?.split_once('/')?;
        (rest == DATA).then(|| name.to_owned())
    };
    mounts.iter().filter_map(volume).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsRawFd;

    use shoal_proto::model::Labels;
    use tempfile::TempDir;

    use super::*;
    use crate::DriverOptions;

    /// A test volume store that unmounts its volumes on drop.
    struct TestHost {
        volumes: Volumes,
        root: TempDir,
    }

    impl TestHost {
        fn new(options: &[(&str, &[(&str, &str)])]) -> Self {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("layer")).unwrap();
            let volumes = Volumes::open(root.path()).unwrap();
            for (name, options) in options {
                let options = options
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
                let options = DriverOptions::new(options.collect()).unwrap();
                volumes.create(name, &Labels::new(), options).unwrap();
            }
            Self { volumes, root }
        }

        fn data(&self, volume: &str) -> PathBuf {
            self.volumes.inspect(volume).unwrap().mountpoint
        }

        async fn mount(&self, volume: &str, container: &str) -> Result<(), VolumeError> {
            let content = Some((vec![self.root.path().join("layer")], "/srv".to_owned()));
            self.volumes
                .mount(MountSpec {
                    volume: volume.to_owned(),
                    container: container.to_owned(),
                    content,
                    subpath: None,
                })
                .await
        }

        /// Waits until exactly these volumes are mounted. Unmounting happens on another thread.
        fn await_mounted(&self, expected: &[&str]) {
            let start = std::time::Instant::now();
            while self.volumes.mounted().unwrap().iter().ne(expected) {
                assert!(start.elapsed() < VOLUME_MOUNT_TIMEOUT, "{:?}", self.volumes.mounted());
                thread::yield_now();
            }
        }
    }

    impl Drop for TestHost {
        fn drop(&mut self) {
            for volume in self.volumes.mounted().unwrap_or_default() {
                let _unmounted = unmount(&self.volumes.root().join(volume).join(DATA));
            }
        }
    }

    #[tokio::test]
    async fn filesystem_stays_mounted_from_the_first_container_to_the_last() {
        let host = TestHost::new(&[(
            "scratch",
            &[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=1m,noexec")],
        )]);
        fs::create_dir_all(host.root.path().join("layer/srv")).unwrap();
        fs::write(host.root.path().join("layer/srv/seed"), "seed").unwrap();
        host.await_mounted(&[]);
        host.mount("scratch", "one").await.unwrap();
        host.mount("scratch", "two").await.unwrap();
        let data = host.data("scratch");
        assert_eq!(fs::read_to_string(data.join("seed")).unwrap(), "seed");
        assert_eq!(
            fs::write(data.join("much"), vec![1; 2 << 20]).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        assert!(matches!(host.volumes.remove("scratch"), Err(VolumeError::InUse(_))));

        // Simulate a daemon restart after a kill.
        let next = Volumes::open(host.root.path()).unwrap();
        next.adopt(
            [
                ("scratch".to_owned(), "two".to_owned()),
                ("other".to_owned(), "one".to_owned()),
            ]
            .into_iter(),
        )
        .unwrap();
        let host = TestHost {
            volumes: next,
            root: tempfile::tempdir().unwrap(),
        };
        host.volumes.release("one");
        host.mount("scratch", "three").await.unwrap();
        assert!(data.join("seed").exists(), "neither unmounted nor remounted");
        host.volumes.release("two");
        host.await_mounted(&["scratch"]);
        host.volumes.release("three");
        host.await_mounted(&[]);
        assert!(is_empty(&data).unwrap());
    }

    #[tokio::test]
    async fn unused_mounts_of_a_killed_daemon_are_removed_at_startup() {
        let host = TestHost::new(&[("left", &[("type", "tmpfs"), ("device", "tmpfs")])]);
        host.mount("left", "one").await.unwrap();
        let next = Volumes::open(host.root.path()).unwrap();
        next.hold_all_mounted("unreadable").unwrap();
        next.adopt(std::iter::empty()).unwrap();
        assert_eq!(
            next.mounted().unwrap().len(),
            1,
            "a container with an unreadable record may use it"
        );
        let next = Volumes::open(host.root.path()).unwrap();
        next.adopt(std::iter::empty()).unwrap();
        assert!(next.mounted().unwrap().is_empty());
    }

    #[tokio::test]
    async fn bind_mounted_host_path_outlives_the_volume() {
        let source = tempfile::tempdir().unwrap();
        fs::write(source.path().join("kept"), "kept").unwrap();
        let device = source.path().to_str().unwrap();
        let host = TestHost::new(&[
            ("read", &[("type", "none"), ("device", device), ("o", "bind,ro")]),
            ("write", &[("type", "none"), ("device", device), ("o", "bind")]),
            ("lost", &[("type", "none"), ("device", "/no/such/path"), ("o", "bind")]),
        ]);
        host.mount("read", "one").await.unwrap();
        host.mount("write", "one").await.unwrap();
        let error = fs::write(host.data("read").join("new"), "").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ReadOnlyFilesystem);
        fs::write(host.data("write").join("new"), "").unwrap();
        let failure = host.mount("lost", "two").await.unwrap_err();
        assert!(!failure.is_temporary());
        let text = "failed to mount volume lost (device=/no/such/path o=bind type=none): No such file or directory (os error 2)";
        assert_eq!(shoal_fs::chain(&failure), text);

        // Remove through a second store that does not know the volume is mounted.
        let other = Volumes::open(host.root.path()).unwrap();
        other.remove("write").unwrap();
        other.remove("lost").unwrap();
        host.await_mounted(&["read"]);
        assert!(source.path().join("kept").exists() && source.path().join("new").exists());
    }

    #[tokio::test]
    async fn unresponsive_server_does_not_block_other_volumes() {
        let server = fs::File::options().read(true).write(true).open("/dev/fuse");
        let server = server.expect("this test needs /dev/fuse: run 'modprobe fuse'");
        let connection = format!("fd={},rootmode=40000,user_id=0,group_id=0", server.as_raw_fd());
        let host = TestHost::new(&[
            ("away", &[("type", "fuse"), ("device", "server"), ("o", &connection)]),
            ("fast", &[("type", "tmpfs"), ("device", "tmpfs")]),
        ]);
        for container in ["one", "two"] {
            let spec = MountSpec {
                volume: "away".to_owned(),
                container: container.to_owned(),
                ..MountSpec::default()
            };
            let failure = host
                .volumes
                .mount_within(Duration::from_millis(100), spec)
                .await
                .unwrap_err();
            assert!(failure.is_temporary());
            assert!(
                shoal_fs::chain(&failure).contains("timed out after 100ms"),
                "{failure:?}"
            );
        }
        host.mount("fast", "three").await.unwrap();
        assert_eq!(host.volumes.list().unwrap().len(), 2);
        host.await_mounted(&["away", "fast"]);
        drop(server);
        host.await_mounted(&["fast"]);
    }

    #[test]
    fn volumes_are_parsed_from_mountinfo() {
        let list = "36 35 98:0 / /a\\040b/volumes/db/_data rw,noatime shared:1 - ext3 /dev/root rw\n\
                    37 35 98:0 / /a\\040b/volumes/db/_data/deep/_data rw - ext3 /dev/root rw\n\
                    38 35 98:0 / /a\\040b/volumes rw - ext3 /dev/root rw\n";
        assert_eq!(
            volumes_in(&mount_table::parse(list), Path::new("/a b/volumes")),
            BTreeSet::from(["db".to_owned()])
        );
    }
}
