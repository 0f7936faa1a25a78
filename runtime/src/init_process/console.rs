//! A process's pseudo-terminal. The master goes to the parent, and the peer becomes stdin, stdout and stderr.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{OFlags, fstat, major};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::failure::{Stage, StartFailure};
use crate::init_process::detached::{attach, clone_mount, has_magic};
use crate::init_process::devices::mount_point;
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::root::Root;
use crate::plan::ProcessPlan;
use crate::sys;

/// Both ends of a pseudo-terminal.
#[derive(Debug)]
pub(super) struct Terminal {
    master: OwnedFd,
    peer: OwnedFd,
}

impl Terminal {
    /// Creates a terminal in the container's own devpts instance. The peer is opened through the master, so no path can
    /// be swapped.
    pub(super) fn open(root: &Root, process: &ProcessPlan) -> Result<Self, StartFailure> {
        let detail = || "/dev/pts/ptmx".to_owned();
        let flags = OFlags::RDWR | OFlags::NOCTTY;
        let master = root
            .open_no_symlinks(Path::new("/dev/pts/ptmx"), flags)
            .at(Stage::Terminal, detail)?;
        if !has_magic(&master, DEVPTS_SUPER_MAGIC).at(Stage::Terminal, detail)? {
            return Err(stage_failure(
                Stage::Terminal,
                "the container's /dev/pts is not a devpts filesystem",
            ));
        }
        sys::unlock_peer(&master).at(Stage::Terminal, detail)?;
        let peer = sys::open_peer(&master).at(Stage::Terminal, detail)?;
        let device = fstat(&peer).at(Stage::Terminal, detail)?.st_rdev;
        if !PTS_MAJORS.contains(&major(device)) {
            return Err(stage_failure(
                Stage::Terminal,
                "the terminal's peer is not a pseudo-terminal",
            ));
        }
        if let Some((rows, columns)) = process.terminal_size {
            let size = Winsize {
                ws_row: rows,
                ws_col: columns,
                ws_xpixel: 0,
                ws_ypixel: 0,
            };
            tcsetwinsize(&master, size).at(Stage::Terminal, detail)?;
        }
        Ok(Self { master, peer })
    }

    /// Returns the end that the parent holds.
    pub(super) fn master(&self) -> &OwnedFd {
        &self.master
    }

    /// Returns the end that the process uses.
    pub(super) fn peer(&self) -> &OwnedFd {
        &self.peer
    }

    /// Bind-mounts the terminal at `/dev/console`.
    pub(super) fn bind_console(&self, dev: &OwnedFd) -> Result<(), StartFailure> {
        let bind = || attach(clone_mount(&self.peer, false)?, mount_point(dev, "console".as_ref())?);
        bind().at(Stage::Terminal, || "/dev/console".to_owned())
    }
}

const DEVPTS_SUPER_MAGIC: i64 = 0x1cd1;
/// UNIX98_PTY_SLAVE_MAJOR and the seven majors after it.
const PTS_MAJORS: std::ops::RangeInclusive<u32> = 136..=143;
