//! Runs a closure in another mount namespace. It runs on a thread of its own, so the rest of the process is unaffected.

use std::os::fd::AsFd;
use std::panic::resume_unwind;
use std::{io, thread};

use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

/// Runs `work` in a private copy of this mount namespace. Its mounts are invisible to others and cannot outlive it.
pub fn in_private_namespace<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_thread(|| {
        unshare(UnshareFlags::NEWNS)?;
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        work()
    })
}

/// Runs `work` in the mount namespace that a descriptor of `/proc/<pid>/ns/mnt` refers to, at that namespace's root.
pub fn in_namespace<T: Send>(
    namespace: impl AsFd + Send,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    on_thread(move || {
        // A thread cannot change its mount namespace while it shares its root and working directory with others.
        unshare(UnshareFlags::FS)?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
        work()
    })
}

#[expect(
    deprecated,
    reason = "the replacement is unsafe because of `CLONE_FILES`, which is not passed here"
)]
fn unshare(flags: UnshareFlags) -> rustix::io::Result<()> {
    rustix::thread::unshare(flags)
}

fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new()
            .name("mounts".to_owned())
            .spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}
