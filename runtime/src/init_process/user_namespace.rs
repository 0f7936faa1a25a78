//! Creates user namespaces. A short-lived helper process enters each one, because only a process outside it can map its
//! IDs.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rustix::process::{WaitId, WaitIdOptions, waitid};

use crate::init_process::credentials::raise_effective;
use crate::init_process::detached::{attach, clone_mount, has_magic};
use crate::plan::id_map;
use crate::spec::{IdMappings, UserNamespace};
use crate::sys::{self, Cloned, FileSystemIds, SingleThread};

/// The user namespace through which a container sees the IDs of its layers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Remap<'a> {
    pub(super) namespace: BorrowedFd<'a>,
    /// The host's UID and GID of its root.
    pub(super) root: (u32, u32),
}

impl Remap<'_> {
    /// Runs `work` with the host's privileges, but creating files as the namespace's root. The host's root has no ID
    /// on an ID-mapped mount, and overlayfs keeps the credentials that it was mounted with.
    pub(super) fn as_root<T>(self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let (uid, gid) = self.root;
        let previous = FileSystemIds { uid, gid }.assume();
        let outcome = raise_effective().map_err(io::Error::from).and_then(|()| work());
        previous.assume();
        outcome
    }
}

/// Creates a user namespace, which exists as long as the descriptor is open or something is in it.
pub(super) fn create(single: &SingleThread, mappings: &IdMappings) -> io::Result<OwnedFd> {
    with_helper(
        single,
        || sys::unshare_namespaces(single, libc::CLONE_NEWUSER),
        |process| {
            fs::write(process.join("uid_map"), id_map(&mappings.uids))?;
            fs::write(process.join("gid_map"), id_map(&mappings.gids))?;
            Ok(File::open(process.join("ns/user"))?.into())
        },
    )
}

/// Creates a network namespace that `user` owns. Creates and mounts `user` first if it does not exist.
pub(crate) fn create_network_namespace(single: &SingleThread, user: &UserNamespace) -> io::Result<OwnedFd> {
    if !user.path.exists() {
        File::create(&user.path)?;
    }
    let mut namespace = OwnedFd::from(File::open(&user.path)?);
    if !has_magic(&namespace, NSFS_MAGIC)? {
        // The path is still an ordinary file, so create the namespace and mount it there.
        let mountpoint = namespace;
        namespace = create(single, &user.mappings)?;
        attach(clone_mount(&namespace, false)?, mountpoint)?;
    }
    let enter = || {
        sys::join_namespaces(single, &namespace, libc::CLONE_NEWUSER)?;
        sys::unshare_namespaces(single, libc::CLONE_NEWNET)
    };
    with_helper(single, enter, |process| {
        for (name, ranges) in [("uid_map", &user.mappings.uids), ("gid_map", &user.mappings.gids)] {
            let actual = fs::read_to_string(process.join(name))?;
            let expected = id_map(ranges);
            if ranges_in(&actual) != ranges_in(&expected) {
                return Err(io::Error::other("the existing user namespace has other mappings"));
            }
        }
        Ok(File::open(process.join("ns/net"))?.into())
    })
}

/// Parses an ID map for comparison. The text can differ, because the kernel pads the numbers and sorts long maps.
fn ranges_in(map: &str) -> std::collections::BTreeSet<Vec<&str>> {
    map.lines().map(|line| line.split_whitespace().collect()).collect()
}

/// Forks a helper process that calls `enter`. This process then calls `inspect` with the helper's directory in /proc,
/// and ends the helper afterwards. The helper reports the outcome of `enter` as an errno, which is 0 for success.
pub(super) fn with_helper<T>(
    single: &SingleThread,
    enter: impl FnOnce() -> io::Result<()>,
    inspect: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let (mut ours, mut theirs) = UnixStream::pair()?;
    let Cloned::Parent { pidfd, .. } = sys::clone_process(single, 0, None)? else {
        // This is the helper.
        drop(ours);
        let errno = match enter() {
            Ok(()) => 0,
            Err(error) => error.raw_os_error().unwrap_or(libc::EIO),
        };
        // The read returns when the parent closes its end.
        let _closed = theirs
            .write_all(&errno.to_ne_bytes())
            .and_then(|()| theirs.read_exact(&mut [0]));
        sys::exit_now(0)
    };
    drop(theirs);
    let outcome = wait_for_helper(&mut ours, pidfd.as_fd()).and_then(|directory| inspect(&directory));
    drop(ours);
    waitid(WaitId::PidFd(pidfd.as_fd()), WaitIdOptions::EXITED)?;
    outcome
}

/// Waits until the helper has entered its namespaces, and returns its directory in /proc.
fn wait_for_helper(socket: &mut UnixStream, pidfd: BorrowedFd<'_>) -> io::Result<PathBuf> {
    let mut bytes = [0; 4];
    socket.read_exact(&mut bytes)?;
    let errno = i32::from_ne_bytes(bytes);
    if errno != 0 {
        return Err(io::Error::from_raw_os_error(errno));
    }
    // This process may be in another PID namespace than /proc, so ask /proc under which PID it knows the helper.
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", pidfd.as_raw_fd()))?;
    let pid = info
        .lines()
        .find_map(|line| line.strip_prefix("Pid:"))
        .ok_or(io::ErrorKind::NotFound)?;
    Ok(Path::new("/proc").join(pid.trim()))
}

const NSFS_MAGIC: i64 = 0x6e73_6673;
