//! Mounts the file systems of volumes that have options: each when the first container needs it, until the last has ended.
//!
//! A server that is away may keep the kernel waiting for minutes. So each mount is a thread's, whose caller waits for a
//! limited time, and a volume has one thread at a time; one that comes too late unmounts what nobody needs any more.
//! What is mounted the kernel knows, also after a restart of the daemon; who needs it follows from the containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::mount::MsFlags;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::timeout;

use super::file_system::unmount;
use super::store::{DATA, Volumes, is_empty};
use super::{VolumeError, copy};
use crate::limits::VOLUME_MOUNT_TIMEOUT;

/// The containers that need volumes' file systems.
#[derive(Debug, Default)]
pub(super) struct Needs(Mutex<BTreeMap<String, Need>>);

#[derive(Debug, Default)]
struct Need {
    containers: BTreeSet<String>,
    /// Held while the volume is mounted, filled or unmounted.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// A volume that a container needs mounted.
#[derive(Debug)]
pub struct MountWish {
    pub volume: String,
    pub container: String,
    /// What fills it while it is empty: layers of the image, top first, and the path there.
    pub content: Option<(Vec<PathBuf>, String)>,
}

impl Volumes {
    /// Has a volume's file system mounted until the container is [released](Self::release).
    pub async fn mount(&self, wish: MountWish) -> Result<(), VolumeError> {
        self.mount_within(VOLUME_MOUNT_TIMEOUT, wish).await
    }

    async fn mount_within(&self, limit: Duration, wish: MountWish) -> Result<(), VolumeError> {
        let (volume, container) = (wish.volume.clone(), wish.container.clone());
        let turn = {
            let mut needs = self.needs();
            let need = needs.entry(volume.clone()).or_default();
            need.containers.insert(container.clone());
            Arc::clone(&need.turn)
        };
        let mounted = timeout(limit, async { self.mount_aside(wish, turn.lock_owned().await).await });
        let too_late = |_| {
            let reason = format!("it takes longer than {limit:?}; does its server answer?");
            Err(self.failed_mount(&volume, io::Error::new(io::ErrorKind::TimedOut, reason)))
        };
        let outcome = mounted.await.unwrap_or_else(too_late);
        if outcome.is_err() {
            self.release(&container);
        }
        outcome
    }

    /// A container needs no file system any more. Those that nobody else needs are unmounted soon.
    pub fn release(&self, container: &str) {
        let released: Vec<String> = {
            let mut needs = self.needs();
            let used =
                needs.iter_mut().filter_map(|(volume, need)| need.containers.remove(container).then_some(volume));
            used.cloned().collect()
        };
        released.into_iter().for_each(|volume| self.unmount_aside(volume));
    }

    /// Takes over what a former daemon left mounted, for these volumes of containers that live on.
    pub fn adopt(&self, used: impl Iterator<Item = (String, String)>) -> Result<(), VolumeError> {
        let mounted = self.mounted_by_daemon()?;
        for (volume, container) in used.filter(|(volume, _)| mounted.contains(volume)) {
            self.needs().entry(volume).or_default().containers.insert(container);
        }
        // Before anyone uses them: a daemon that was killed may have bound one and not yet made it read-only.
        mounted.iter().for_each(|volume| self.unmount_unneeded(volume));
        Ok(())
    }

    /// Keeps every mounted volume mounted until `container` is released. Call it before [`Self::adopt`].
    pub fn hold_all_mounted(&self, container: &str) -> Result<(), VolumeError> {
        for volume in self.mounted_by_daemon()? {
            self.needs().entry(volume).or_default().containers.insert(container.to_owned());
        }
        Ok(())
    }

    /// Leaves out file systems that the user mounted on a volume without options.
    fn mounted_by_daemon(&self) -> Result<BTreeSet<String>, VolumeError> {
        let mut mounted = self.mounted()?;
        mounted.retain(|volume| self.inspect(volume).is_ok_and(|volume| !volume.options.is_empty()));
        Ok(mounted)
    }

    /// Whether a container needs its file system.
    pub(super) fn is_needed(&self, volume: &str) -> bool {
        self.needs().get(volume).is_some_and(|need| !need.containers.is_empty())
    }

    async fn mount_aside(&self, wish: MountWish, turn: OwnedMutexGuard<()>) -> Result<(), VolumeError> {
        let (reply, outcome) = oneshot::channel();
        let (volumes, volume) = (self.clone(), wish.volume.clone());
        let work = move || {
            let outcome = volumes.mount_now(&wish);
            drop(turn);
            volumes.unmount_unneeded(&wish.volume);
            let _gave_up = reply.send(outcome);
        };
        let started = thread::Builder::new().name("volume".to_owned()).spawn(work);
        started.map_err(|error| self.failed_mount(&volume, error))?;
        outcome.await.unwrap_or_else(|_| Err(self.failed_mount(&volume, io::ErrorKind::Interrupted.into())))
    }

    fn mount_now(&self, wish: &MountWish) -> Result<(), VolumeError> {
        let volume = self.inspect(&wish.volume)?;
        let (data, file_system) = (&volume.mountpoint, volume.options.file_system());
        if !self.mounted()?.contains(&wish.volume) {
            file_system.mount(data).map_err(|error| self.failed_mount(&wish.volume, error))?;
        }
        // Looked at in any case: its server may have gone since it was mounted, and the container would wait for it.
        let empty = is_empty(data).map_err(|error| VolumeError::file("read", data, error))?;
        match &wish.content {
            Some((layers, target)) if empty && !file_system.flags.contains(MsFlags::MS_RDONLY) => {
                let filled = copy::fill_shared(data, layers, target);
                filled.map_err(|error| VolumeError::Fill { name: wish.volume.clone(), source: Box::new(error) })
            }
            _ => Ok(()),
        }
    }

    fn unmount_aside(&self, volume: String) {
        if self.is_needed(&volume) {
            return;
        }
        let volumes = self.clone();
        let started = thread::Builder::new().name("volume".to_owned()).spawn(move || volumes.unmount_unneeded(&volume));
        if let Err(error) = started {
            tracing::warn!(%error, "a volume that nobody uses stays mounted");
        }
    }

    fn unmount_unneeded(&self, volume: &str) {
        let turn = {
            let mut needs = self.needs();
            let need = needs.entry(volume.to_owned()).or_default();
            if !need.containers.is_empty() {
                return;
            }
            // Whoever has the turn sees to it afterwards.
            let Ok(turn) = Arc::clone(&need.turn).try_lock_owned() else { return };
            turn
        };
        let data = self.root().join(volume).join(DATA);
        if let Err(error) = unmount(&data) {
            tracing::warn!(volume, %error, "a volume that nobody uses stays mounted");
        }
        let mut needs = self.needs();
        if needs.get(volume).is_some_and(|need| need.containers.is_empty()) {
            needs.remove(volume);
        }
        drop(turn);
    }

    /// Volumes whose folder has something mounted on it.
    fn mounted(&self) -> Result<BTreeSet<String>, VolumeError> {
        let root = self.root();
        let look = || Ok(volumes_in(&fs::read_to_string("/proc/self/mountinfo")?, &root.canonicalize()?));
        look().map_err(|error| VolumeError::file("look for mounts below", root, error))
    }

    fn failed_mount(&self, volume: &str, source: io::Error) -> VolumeError {
        let options = self.inspect(volume).map(|volume| volume.options).unwrap_or_default();
        VolumeError::Mount { name: volume.to_owned(), options, source }
    }

    fn needs(&self) -> MutexGuard<'_, BTreeMap<String, Need>> {
        self.shared.needs.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Volumes in the kernel's list of mounts.
fn volumes_in(mountinfo: &str, root: &Path) -> BTreeSet<String> {
    // As the kernel writes paths there.
    let escapes = [("\\", "\\134"), (" ", "\\040"), ("\t", "\\011"), ("\n", "\\012")];
    let root = escapes.iter().fold(root.display().to_string(), |path, (from, to)| path.replace(from, to));
    let volume = |line: &str| {
        let folder = line.split(' ').nth(4)?.strip_prefix(&root)?.strip_prefix('/')?;
        folder.strip_suffix(DATA)?.strip_suffix('/').filter(|name| !name.contains('/')).map(str::to_owned)
    };
    mountinfo.lines().filter_map(volume).collect()
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use shoal_proto::model::Labels;
    use tempfile::TempDir;

    use super::*;
    use crate::DriverOptions;

    /// A host with these volumes; what is mounted there goes with it.
    struct Host {
        volumes: Volumes,
        root: TempDir,
    }

    impl Host {
        fn new(options: &[(&str, &[(&str, &str)])]) -> Self {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("layer")).unwrap();
            let volumes = Volumes::open(root.path()).unwrap();
            for (name, options) in options {
                let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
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
            self.volumes.mount(MountWish { volume: volume.to_owned(), container: container.to_owned(), content }).await
        }

        /// Until only these are mounted: unmounting is a thread's.
        fn await_mounted(&self, expected: &[&str]) {
            let begun = std::time::Instant::now();
            while self.volumes.mounted().unwrap().iter().ne(expected) {
                assert!(begun.elapsed() < VOLUME_MOUNT_TIMEOUT, "{:?}", self.volumes.mounted());
                thread::yield_now();
            }
        }
    }

    impl Drop for Host {
        fn drop(&mut self) {
            for volume in self.volumes.mounted().unwrap_or_default() {
                let _unmounted = unmount(&self.volumes.root().join(volume).join(DATA));
            }
        }
    }

    #[tokio::test]
    async fn a_file_system_is_there_from_the_first_container_to_the_last() {
        let host = Host::new(&[("scratch", &[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=1m,noexec")])]);
        fs::create_dir_all(host.root.path().join("layer/srv")).unwrap();
        fs::write(host.root.path().join("layer/srv/seed"), "seed").unwrap();
        host.await_mounted(&[]);
        host.mount("scratch", "one").await.unwrap();
        host.mount("scratch", "two").await.unwrap();
        let data = host.data("scratch");
        assert_eq!(fs::read_to_string(data.join("seed")).unwrap(), "seed");
        assert_eq!(fs::write(data.join("much"), vec![1; 2 << 20]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(matches!(host.volumes.remove("scratch"), Err(VolumeError::InUse(_))));

        // A daemon that comes after one that was killed.
        let next = Volumes::open(host.root.path()).unwrap();
        next.adopt([("scratch".to_owned(), "two".to_owned()), ("other".to_owned(), "one".to_owned())].into_iter())
            .unwrap();
        let host = Host { volumes: next, root: tempfile::tempdir().unwrap() };
        host.volumes.release("one");
        host.mount("scratch", "three").await.unwrap();
        assert!(data.join("seed").exists(), "neither unmounted nor mounted anew");
        host.volumes.release("two");
        host.await_mounted(&["scratch"]);
        host.volumes.release("three");
        host.await_mounted(&[]);
        assert!(is_empty(&data).unwrap());
    }

    #[tokio::test]
    async fn what_a_killed_daemon_left_is_gone_before_anyone_uses_it() {
        let host = Host::new(&[("left", &[("type", "tmpfs"), ("device", "tmpfs")])]);
        host.mount("left", "one").await.unwrap();
        let next = Volumes::open(host.root.path()).unwrap();
        next.hold_all_mounted("unreadable").unwrap();
        next.adopt(std::iter::empty()).unwrap();
        assert_eq!(next.mounted().unwrap().len(), 1, "a container with an unreadable record may use it");
        let next = Volumes::open(host.root.path()).unwrap();
        next.adopt(std::iter::empty()).unwrap();
        assert!(next.mounted().unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_path_of_the_host_is_bound_and_outlives_the_volume() {
        let source = tempfile::tempdir().unwrap();
        fs::write(source.path().join("kept"), "kept").unwrap();
        let device = source.path().to_str().unwrap();
        let host = Host::new(&[
            ("read", &[("type", "none"), ("device", device), ("o", "bind,ro")]),
            ("write", &[("type", "none"), ("device", device), ("o", "bind")]),
            ("lost", &[("type", "none"), ("device", "/no/such/path"), ("o", "bind")]),
        ]);
        host.mount("read", "one").await.unwrap();
        host.mount("write", "one").await.unwrap();
        let refused = fs::write(host.data("read").join("new"), "").unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ReadOnlyFilesystem);
        fs::write(host.data("write").join("new"), "").unwrap();
        let failure = host.mount("lost", "two").await.unwrap_err();
        assert!(!failure.is_temporary());
        let text = "failed to mount volume lost (device=/no/such/path o=bind type=none): No such file or directory (os error 2)";
        assert_eq!(shoal_fs::chain(&failure), text);

        // Removed by one who does not know that it is mounted.
        let other = Volumes::open(host.root.path()).unwrap();
        other.remove("write").unwrap();
        other.remove("lost").unwrap();
        host.await_mounted(&["read"]);
        assert!(source.path().join("kept").exists() && source.path().join("new").exists());
    }

    #[tokio::test]
    async fn a_server_that_is_away_holds_up_nobody_else() {
        let server = fs::File::options().read(true).write(true).open("/dev/fuse");
        let server = server.expect("this test needs /dev/fuse: run 'modprobe fuse'");
        let connection = format!("fd={},rootmode=40000,user_id=0,group_id=0", server.as_raw_fd());
        let host = Host::new(&[
            ("away", &[("type", "fuse"), ("device", "server"), ("o", &connection)]),
            ("fast", &[("type", "tmpfs"), ("device", "tmpfs")]),
        ]);
        for container in ["one", "two"] {
            let wish = MountWish { volume: "away".to_owned(), container: container.to_owned(), content: None };
            let failure = host.volumes.mount_within(Duration::from_millis(100), wish).await.unwrap_err();
            assert!(failure.is_temporary());
            assert!(shoal_fs::chain(&failure).contains("longer than 100ms"), "{failure:?}");
        }
        host.mount("fast", "three").await.unwrap();
        assert_eq!(host.volumes.list().unwrap().len(), 2);
        host.await_mounted(&["away", "fast"]);
        drop(server);
        host.await_mounted(&["fast"]);
    }

    #[test]
    fn the_kernels_list_names_volumes() {
        let list = "36 35 98:0 / /a\\040b/volumes/db/_data rw,noatime shared:1 - ext3 /dev/root rw\n\
                    37 35 98:0 / /a\\040b/volumes/db/_data/deep/_data rw - ext3 /dev/root rw\n\
                    38 35 98:0 / /a\\040b/volumes rw - ext3 /dev/root rw\n";
        assert_eq!(volumes_in(list, Path::new("/a b/volumes")), BTreeSet::from(["db".to_owned()]));
    }
}
