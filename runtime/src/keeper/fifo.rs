//! Named pipes for a container's streams. The name lets a new keeper reopen the same pipe. The container opens its
//! outputs read-write, so it never gets SIGPIPE when the keeper exits.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat, open};

/// Both ends of a stream.
#[derive(Debug)]
pub(super) struct Fifo {
    pub(super) keeper: OwnedFd,
    pub(super) container: OwnedFd,
}

/// Creates an output pipe, which the keeper reads.
pub(super) fn create_output(path: &Path) -> io::Result<Fifo> {
    create_fifo(path)?;
    let keeper = reopen_output(path)?;
    let container = open(path, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    Ok(Fifo { keeper, container })
}

/// Creates the stdin pipe, which the keeper writes. The container sees EOF once all writers have closed it.
pub(super) fn create_input(path: &Path) -> io::Result<Fifo> {
    create_fifo(path)?;
    // Open the reader first so that neither open blocks or fails.
    let container = open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    let keeper = reopen_input(path)?;
    let flags = rustix::fs::fcntl_getfl(&container)?;
    rustix::fs::fcntl_setfl(&container, flags - OFlags::NONBLOCK)?;
    Ok(Fifo { keeper, container })
}

/// Opens the keeper's end of an existing output pipe.
pub(super) fn reopen_output(path: &Path) -> io::Result<OwnedFd> {
    Ok(open(
        path,
        OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOFOLLOW,
        Mode::empty(),
    )?)
}

/// Opens the keeper's end of an existing stdin pipe.
pub(super) fn reopen_input(path: &Path) -> io::Result<OwnedFd> {
    Ok(open(
        path,
        OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOFOLLOW,
        Mode::empty(),
    )?)
}

fn create_fifo(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    Ok(mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o600), 0)?)
}
