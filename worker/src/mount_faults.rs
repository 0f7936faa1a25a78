//! Checks the mounts of a task whose site fails: whether each has room, answers, and still is what the host has at its
//! path, and whether another process keeps a file in it locked.
//!
//! A network share can block a system call for ever, so each check has its own thread, which nothing waits for.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use rustix::fs::{AtFlags, CWD, StatVfs, StatVfsMountFlags, StatxAttributes, StatxFlags, statvfs, statx};
use shoal_engine::{ContainerRecord, MountPoint};
use shoal_proto::model::{MountFault, MountFaultKind};
use tokio::sync::Semaphore;

use crate::file_locks::awaited_file;
use crate::limits::{MOUNT_CHECK_PERIOD, MOUNT_CHECKS_MAX, MOUNT_FULL_BYTES, MOUNTED_FILE_BYTES};

/// The daemon may mount something else in place of these paths of the host, or their contents differ between
/// namespaces.
const SPECIAL_SOURCES: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/var/lib/docker", "/var/run"];

static CHECKS: Semaphore = Semaphore::const_new(MOUNT_CHECKS_MAX);

/// Repeats the check of one container's mounts.
#[derive(Default)]
pub(crate) struct MountWatch {
    check: Option<Check>,
    fault: Option<MountFault>,
}

struct Check {
    began: Instant,
    thread: JoinHandle<()>,
    /// The result once the thread has finished. Until then, it blames the mount that is being checked.
    result: Arc<Mutex<Option<MountFault>>>,
}

impl MountWatch {
    pub(crate) fn fault(&self) -> Option<&MountFault> {
        self.fault.as_ref()
    }

    /// Takes the result of the last check, and starts another if one is due. `pid` is the container's main process.
    pub(crate) fn poll(&mut self, record: &Arc<ContainerRecord>, pid: i32) {
        if let Some(check) = &self.check {
            let is_finished = check.thread.is_finished();
            let is_due = check.began.elapsed() >= MOUNT_CHECK_PERIOD;
            if is_finished || is_due {
                self.fault
                    .clone_from(&check.result.lock().unwrap_or_else(PoisonError::into_inner));
            }
            if !is_finished || !is_due {
                return;
            }
        }
        if !record.mounts.is_empty() {
            self.check = Check::start(Arc::clone(record), pid);
        }
    }
}

impl Check {
    /// Returns `None` if too many checks hang, or no thread can be started. The result only adds to a diagnosis.
    fn start(record: Arc<ContainerRecord>, pid: i32) -> Option<Self> {
        let root = PathBuf::from(format!("/proc/{pid}/root"));
        let permit = CHECKS.try_acquire().ok()?;
        let result = Arc::new(Mutex::new(None));
        let shared = Arc::clone(&result);
        let run = move || {
            let _permit = permit;
            let publish = |fault| *shared.lock().unwrap_or_else(PoisonError::into_inner) = fault;
            for mount in &record.mounts {
                let with_target = |kind| MountFault {
                    target: mount.target.clone(),
                    kind,
                };
                publish(Some(with_target(MountFaultKind::Unavailable)));
                if let Some(kind) = fault_of(mount, &root) {
                    return publish(Some(with_target(kind)));
                }
            }
            // Neither of these need be a fault, so they come last.
            let outdated = outdated_mount(&record.mounts, &root);
            publish(outdated.clone());
            publish(locked_mount(&record.mounts, pid).or(outdated));
        };
        let thread = thread::Builder::new().name("mount-check".to_owned()).spawn(run).ok()?;
        Some(Self {
            began: Instant::now(),
            thread,
            result,
        })
    }
}

/// Returns the mount whose source was replaced last, if several were. Blocks.
fn outdated_mount(mounts: &[MountPoint], root: &Path) -> Option<MountFault> {
    let changed_at = |mount: &&MountPoint| fs::metadata(&mount.source).ok().map(|file| file.ctime());
    let mount = mounts
        .iter()
        .filter(|mount| is_comparable_with_host(mount))
        .filter(|mount| is_outdated_file(&in_container(mount, root), &mount.source))
        .max_by_key(changed_at)?;
    Some(MountFault {
        target: mount.target.clone(),
        kind: MountFaultKind::Outdated,
    })
}

/// Most editors replace a file instead of writing to it, and a mount keeps the old one.
fn is_outdated_file(mounted: &Path, source: &Path) -> bool {
    let content = |path: &Path| {
        let file = fs::metadata(path).ok()?;
        if !file.is_file() || file.len() > MOUNTED_FILE_BYTES {
            return None;
        }
        fs::read(path).ok()
    };
    let is_unlinked = fs::metadata(mounted).is_ok_and(|file| file.nlink() == 0);
    is_unlinked
        && content(mounted)
            .zip(content(source))
            .is_some_and(|(old, new)| old != new)
}

fn in_container(mount: &MountPoint, root: &Path) -> PathBuf {
    root.join(mount.target.trim_start_matches('/'))
}

fn is_comparable_with_host(mount: &MountPoint) -> bool {
    let is_special = SPECIAL_SOURCES.iter().any(|path| mount.source.starts_with(path));
    mount.kind == "bind" && !is_special
}

/// Blocks.
fn locked_mount(mounts: &[MountPoint], pid: i32) -> Option<MountFault> {
    let file = awaited_file(pid)?;
    let containing = mounts.iter().filter(|mount| file.starts_with(&mount.target));
    let innermost = containing.max_by_key(|mount| mount.target.len())?;
    Some(MountFault {
        target: innermost.target.clone(),
        kind: MountFaultKind::Locked,
    })
}

/// `root` is the container's root directory. Blocks.
fn fault_of(mount: &MountPoint, root: &Path) -> Option<MountFaultKind> {
    let mounted = in_container(mount, root);
    let space = match statvfs(&mounted) {
        Ok(space) => space,
        Err(
            rustix::io::Errno::IO | rustix::io::Errno::STALE | rustix::io::Errno::NOTCONN | rustix::io::Errno::HOSTDOWN,
        ) => {
            return Some(MountFaultKind::Unavailable);
        }
        // The container may have exited.
        Err(_) => return None,
    };
    if mount.writable
        && let Some(fault) = obstacle_to_writes(&space)
    {
        return Some(fault);
    }
    if mount.writable && is_immutable(&mounted) {
        return Some(MountFaultKind::Immutable);
    }
    if is_deleted_socket(&mounted) {
        return Some(MountFaultKind::DeletedSocket);
    }
    if !is_comparable_with_host(mount) {
        return None;
    }
    compare_with_host(&mounted, &mount.source)
}

fn is_immutable(mounted: &Path) -> bool {
    let file = statx(CWD, mounted, AtFlags::empty(), StatxFlags::empty());
    file.is_ok_and(|file| file.stx_attributes.contains(StatxAttributes::IMMUTABLE))
}

fn is_deleted_socket(mounted: &Path) -> bool {
    fs::metadata(mounted).is_ok_and(|file| file.file_type().is_socket() && file.nlink() == 0)
}

fn obstacle_to_writes(space: &StatVfs) -> Option<MountFaultKind> {
    let total = space.f_blocks.saturating_mul(space.f_frsize);
    let available = space.f_bavail.saturating_mul(space.f_frsize);
    if space.f_flag.contains(StatVfsMountFlags::RDONLY) {
        Some(MountFaultKind::ReadOnly)
    } else if available < MOUNT_FULL_BYTES.min(total / 100) {
        Some(MountFaultKind::Full)
    } else if space.f_files > 0 && space.f_favail == 0 {
        Some(MountFaultKind::NoInodes)
    } else {
        None
    }
}

/// Ignores a single file, whose old version remains usable.
fn compare_with_host(mounted: &Path, source: &Path) -> Option<MountFaultKind> {
    let mounted = fs::metadata(mounted).ok().filter(fs::Metadata::is_dir)?;
    match fs::metadata(source) {
        Ok(current) if (current.dev(), current.ino()) == (mounted.dev(), mounted.ino()) => None,
        // A link may have been switched on purpose.
        Ok(_) if source.is_symlink() && mounted.nlink() > 0 => None,
        Ok(current) if current.dev() != mounted.dev() => Some(MountFaultKind::Unmounted),
        Ok(_) => Some(MountFaultKind::Replaced),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let parent = source.ancestors().find_map(|path| fs::metadata(path).ok())?;
            if parent.dev() == mounted.dev() {
                Some(MountFaultKind::Removed)
            } else {
                Some(MountFaultKind::Unmounted)
            }
        }
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixListener;

    use rustix::fs::{Mode, OFlags};

    use super::*;

    #[test]
    fn a_socket_is_faulty_once_it_is_deleted() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("socket");
        let _listener = UnixListener::bind(&path).unwrap();
        // Like a mount, the descriptor keeps the file after its deletion.
        let file = rustix::fs::open(&path, OFlags::PATH, Mode::empty()).unwrap();
        let mounted = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        assert!(!is_deleted_socket(&mounted));
        fs::remove_file(&path).unwrap();
        assert!(is_deleted_socket(&mounted));
    }

    #[test]
    fn a_file_is_outdated_once_it_is_replaced_with_other_content() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("token");
        fs::write(&path, "old").unwrap();
        let file = fs::File::open(&path).unwrap();
        let mounted = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        assert!(!is_outdated_file(&mounted, &path));
        for (content, is_outdated) in [("old", false), ("new", true)] {
            fs::remove_file(&path).unwrap();
            fs::write(&path, content).unwrap();
            assert_eq!(is_outdated_file(&mounted, &path), is_outdated);
        }
    }

    #[test]
    fn a_directory_is_compared_with_the_host_but_a_file_is_not() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for directory in ["old", "new"] {
            fs::create_dir(path(directory)).unwrap();
            fs::write(path(directory).join("file"), "").unwrap();
        }
        std::os::unix::fs::symlink("new", path("current")).unwrap();
        for (mounted, source, expected) in [
            ("old", "current", None),
            ("/proc", "old", Some(MountFaultKind::Unmounted)),
            ("/proc", "old/uploads", Some(MountFaultKind::Unmounted)),
            ("old", "old", None),
            ("old", "new", Some(MountFaultKind::Replaced)),
            ("old", "gone", Some(MountFaultKind::Removed)),
            ("old/file", "new/file", None),
        ] {
            assert_eq!(compare_with_host(&path(mounted), &path(source)), expected, "{source}");
        }
    }

    #[test]
    fn a_file_system_needs_blocks_and_inodes() {
        for (blocks, free_blocks, files, free_files, expected) in [
            (1000, 500, 10, 5, None),
            (1000, 1, 10, 5, Some(MountFaultKind::Full)),
            (1000, 500, 10, 0, Some(MountFaultKind::NoInodes)),
            // Some file systems count neither.
            (0, 0, 0, 0, None),
        ] {
            let mut space = statvfs("/proc").unwrap();
            space.f_frsize = 4096;
            space.f_blocks = blocks;
            space.f_bavail = free_blocks;
            space.f_files = files;
            space.f_favail = free_files;
            assert_eq!(obstacle_to_writes(&space), expected);
        }
    }
}
