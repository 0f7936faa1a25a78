//! Installs the command's stdin, stdout and stderr, and gives them to the command's user.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, makedev, mknodat, openat};
use rustix::io::Errno;
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};

use crate::failure::{Stage, StartFailure};
use crate::init_process::detached::new_mount;
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::root::Root;

/// Installs the streams from the keeper as descriptors 0 to 2. Missing ones use the host's `/dev/null`.
pub(super) fn install(present: [bool; 3], descriptors: &mut impl Iterator<Item = OwnedFd>) -> Result<(), StartFailure> {
    let [stdin, stdout, stderr] = present.map(|present| {
        if present {
            return descriptors
                .next()
                .ok_or_else(|| stage_failure(Stage::Protocol, "the task is missing a stream"));
        }
        openat(CWD, "/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())
            .at(Stage::Terminal, || "the host's /dev/null".to_owned())
    });
    replace(&stdin?, &stdout?, &stderr?)
}

/// Replaces the streams that are the host's `/dev/null`. Through them, the container's root user could change the mode
/// and owner of the host's device. The root of a user namespace cannot, so this is not needed there.
pub(super) fn reopen_null(root: &Root) -> Result<(), StartFailure> {
    replace_null_streams(root).at(Stage::Terminal, || "reopening /dev/null".to_owned())
}

fn replace_null_streams(root: &Root) -> io::Result<()> {
    let stdin_is_null = is_null(io::stdin());
    let stdout_is_null = is_null(io::stdout());
    let stderr_is_null = is_null(io::stderr());
    if !(stdin_is_null || stdout_is_null || stderr_is_null) {
        return Ok(());
    }
    let in_container = root.open_no_symlinks(Path::new("/dev/null"), OFlags::RDWR | OFlags::NONBLOCK | OFlags::NOCTTY);
    let null = match in_container.ok().filter(|file| is_null(file)) {
        Some(null) => null,
        None => new_null()?,
    };
    // Clear `NONBLOCK`, which was needed only in case the untrusted path was a FIFO.
    rustix::fs::fcntl_setfl(&null, OFlags::empty())?;
    if stdin_is_null {
        dup2_stdin(&null)?;
    }
    if stdout_is_null {
        dup2_stdout(&null)?;
    }
    if stderr_is_null {
        dup2_stderr(&null)?;
    }
    Ok(())
}

/// Opens a null device that has no path, for a container whose own is missing or has been replaced.
fn new_null() -> io::Result<OwnedFd> {
    let mount = new_mount("tmpfs", &[], 0)?;
    mknodat(
        &mount,
        "null",
        FileType::CharacterDevice,
        Mode::from_raw_mode(0o666),
        makedev(1, 3),
    )?;
    Ok(openat(&mount, "null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?)
}

pub(super) fn is_null(file: impl AsFd) -> bool {
    fstat(file)
        .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_char_device() && stat.st_rdev == makedev(1, 3))
}

/// Makes a terminal's peer all three streams, and the controlling terminal.
pub(super) fn install_terminal(peer: &OwnedFd, uid: u32) -> Result<(), StartFailure> {
    chown(peer.as_fd(), uid, None)?;
    rustix::process::ioctl_tiocsctty(peer).at(Stage::Terminal, || "setting the controlling terminal".to_owned())?;
    replace(peer, peer, peer)
}

/// Changes the owner of the streams that are pipes, so that the process can reopen them (`/dev/stdout`). Streams of
/// other kinds are the host's files, which must keep their owner.
pub(super) fn chown_pipes(uid: u32, gid: Option<u32>) -> Result<(), StartFailure> {
    let stdin = io::stdin();
    let stdout = io::stdout();
    let stderr = io::stderr();
    for stream in [stdin.as_fd(), stdout.as_fd(), stderr.as_fd()] {
        let is_pipe = fstat(stream).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_fifo());
        if is_pipe {
            chown(stream, uid, gid)?;
        }
    }
    Ok(())
}

fn chown(stream: BorrowedFd<'_>, uid: u32, gid: Option<u32>) -> Result<(), StartFailure> {
    match fchown(stream, Some(Uid::from_raw(uid)), gid.map(Gid::from_raw)) {
        // The stream's filesystem does not support or allow changing the owner.
        Err(Errno::INVAL | Errno::ROFS | Errno::PERM) => Ok(()),
        outcome => outcome.at(Stage::Terminal, || "changing the owner of the streams".to_owned()),
    }
}

fn replace(stdin: &OwnedFd, stdout: &OwnedFd, stderr: &OwnedFd) -> Result<(), StartFailure> {
    dup2_stdin(stdin)
        .and_then(|()| dup2_stdout(stdout))
        .and_then(|()| dup2_stderr(stderr))
        .at(Stage::Terminal, || "installing stdin, stdout and stderr".to_owned())
}
