//! stdin, stdout and stderr of the command.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};
use rustix::fs::{CWD, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, openat};
use rustix::io::Errno;

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::{AtStage, stage_failure};

/// Installs the streams from the keeper as descriptors 0 to 2. Missing ones use the host's `/dev/null`.
pub(super) fn install(present: [bool; 3], descriptors: &mut impl Iterator<Item = OwnedFd>) -> Result<(), StartFailure> {
    let [stdin, stdout, stderr] = present.map(|present| {
        if present {
            return descriptors.next().ok_or_else(|| stage_failure(Stage::Protocol, "the task is missing a stream"));
        }
        openat(CWD, "/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())
            .at(Stage::Terminal, || "the host's /dev/null".to_owned())
    });
    replace(&stdin?, &stdout?, &stderr?)
}

/// Makes a terminal's peer all three streams, and the controlling terminal.
pub(super) fn install_terminal(peer: &OwnedFd, uid: u32) -> Result<(), StartFailure> {
    chown(peer.as_fd(), uid, None)?;
    rustix::process::ioctl_tiocsctty(peer).at(Stage::Terminal, || "setting the controlling terminal".to_owned())?;
    replace(peer, peer, peer)
}

/// Changes the owner of the streams that are pipes, so that the process can reopen them (`/dev/stdout`). Other kinds
/// are the host's files.
pub(super) fn chown_pipes(uid: u32, gid: Option<u32>) -> Result<(), StartFailure> {
    let (stdin, stdout, stderr) = (std::io::stdin(), std::io::stdout(), std::io::stderr());
    let is_pipe =
        |stream: &BorrowedFd<'_>| fstat(stream).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_fifo());
    let streams = [stdin.as_fd(), stdout.as_fd(), stderr.as_fd()];
    streams.into_iter().filter(is_pipe).try_for_each(|pipe| chown(pipe, uid, gid))
}

fn chown(stream: BorrowedFd<'_>, uid: u32, gid: Option<u32>) -> Result<(), StartFailure> {
    match fchown(stream, Some(Uid::from_raw(uid)), gid.map(Gid::from_raw)) {
        // The stream's filesystem does not support or allow changing the owner.
        Err(Errno::INVAL | Errno::ROFS | Errno::PERM) => Ok(()),
        outcome => outcome.at(Stage::Terminal, || "changing the owner of the streams".to_owned()),
    }
}

fn replace(stdin: &OwnedFd, stdout: &OwnedFd, stderr: &OwnedFd) -> Result<(), StartFailure> {
    let outcome = dup2_stdin(stdin).and_then(|()| dup2_stdout(stdout)).and_then(|()| dup2_stderr(stderr));
    outcome.map_err(std::io::Error::from).at(Stage::Terminal, || "installing stdin, stdout and stderr".to_owned())
}
