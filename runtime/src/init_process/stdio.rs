//! stdin, stdout and stderr of the command.

use std::os::fd::{AsFd, OwnedFd};

use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};
use rustix::fs::{CWD, Gid, Mode, OFlags, Uid, fchown, openat};

use crate::failure::{Stage, StartFailure};
use crate::init_process::console::Terminal;
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::user::ResolvedUser;

/// The streams from the keeper, in order. Missing ones use the host's `/dev/null`.
#[derive(Debug)]
pub(super) struct Streams {
    given: [Option<OwnedFd>; 3],
    null: OwnedFd,
}

impl Streams {
    /// Takes the received descriptors. Must run before pivot_root.
    pub(super) fn take(
        present: [bool; 3],
        descriptors: &mut impl Iterator<Item = OwnedFd>,
    ) -> Result<Self, StartFailure> {
        let mut given = [None, None, None];
        for (slot, present) in given.iter_mut().zip(present) {
            if present {
                *slot = Some(
                    descriptors
                        .next()
                        .ok_or_else(|| stage_failure(Stage::Protocol, "the task is missing a stream descriptor"))?,
                );
            }
        }
        let null = openat(CWD, "/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())
            .at(Stage::Terminal, || "the host's /dev/null".to_owned())?;
        Ok(Self { given, null })
    }

    /// Installs the streams as descriptors 0 to 2. A terminal replaces all three and becomes the controlling terminal.
    pub(super) fn install(&self, terminal: Option<Terminal>, identity: &ResolvedUser) -> Result<(), StartFailure> {
        let detail = || "installing stdin, stdout and stderr".to_owned();
        if let Some(terminal) = terminal {
            let peer = terminal.into_peer();
            chown_stream(&peer, identity)?;
            rustix::process::ioctl_tiocsctty(&peer)
                .at(Stage::Terminal, || "setting the controlling terminal".to_owned())?;
            return dup_to_stdio(&peer, &peer, &peer).at(Stage::Terminal, detail);
        }
        for stream in self.given.iter().flatten() {
            chown_stream(stream, identity)?;
        }
        let [stdin, stdout, stderr] = self.given.each_ref().map(|stream| stream.as_ref().unwrap_or(&self.null));
        dup_to_stdio(stdin, stdout, stderr).at(Stage::Terminal, detail)
    }
}

/// Changes a stream's owner to the user, so that the process can reopen it (`/dev/stdout`).
fn chown_stream(stream: &OwnedFd, identity: &ResolvedUser) -> Result<(), StartFailure> {
    match fchown(stream.as_fd(), Some(Uid::from_raw(identity.uid)), None::<Gid>) {
        // The stream's filesystem does not support or allow changing the owner.
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::ROFS | rustix::io::Errno::PERM) => Ok(()),
        outcome => outcome.at(Stage::Terminal, || "changing the owner of the streams".to_owned()),
    }
}

fn dup_to_stdio(stdin: &OwnedFd, stdout: &OwnedFd, stderr: &OwnedFd) -> std::io::Result<()> {
    dup2_stdin(stdin)?;
    dup2_stdout(stdout)?;
    dup2_stderr(stderr)?;
    Ok(())
}
