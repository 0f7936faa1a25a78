//! Resizes the terminal of a container or of an exec process.

use std::os::fd::OwnedFd;

use rustix::termios::{Winsize, tcsetwinsize};

use crate::failure::Failure;
use crate::keeper::error::system_failure;

/// Sets the size of a terminal through its master.
pub(super) fn resize(master: &OwnedFd, rows: u16, columns: u16) -> Result<(), Failure> {
    let size = Winsize {
        ws_row: rows,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    tcsetwinsize(master, size).map_err(|errno| system_failure("resize the terminal")(errno.into()))
}
