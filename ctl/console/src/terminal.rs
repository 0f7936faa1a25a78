//! Controls the terminal's mode and reads its size, for `exec` and for hidden prompts.
//!
//! Invariant: dropping a `TerminalMode` always restores the previous mode.

use std::io::{self, IsTerminal};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr};

use crate::error::Error;

/// Ctrl-C.
pub const INTERRUPT: u8 = 3;

/// A guard that holds the standard input terminal in a changed mode.
#[derive(Debug)]
pub struct TerminalMode {
    original: Termios,
}

impl TerminalMode {
    /// Enters raw mode, in which every key goes to the container and none is interpreted locally.
    pub fn raw() -> Result<Self, Error> {
        Self::enter(Termios::make_raw)
    }

    /// Disables echo except for the newline. [`INTERRUPT`] ends the line instead of killing the process, which would
    /// leave echo disabled.
    pub fn hidden() -> Result<Self, Error> {
        Self::enter(|mode| {
            mode.local_modes = (mode.local_modes - LocalModes::ECHO - LocalModes::ISIG) | LocalModes::ECHONL;
            mode.special_codes[SpecialCodeIndex::VEOL] = INTERRUPT;
        })
    }

    fn enter(change: impl FnOnce(&mut Termios)) -> Result<Self, Error> {
        let failed = |source: rustix::io::Errno| Error::Terminal { source: source.into() };
        let original = tcgetattr(io::stdin()).map_err(failed)?;
        let mut mode = original.clone();
        change(&mut mode);
        tcsetattr(io::stdin(), OptionalActions::Now, &mode).map_err(failed)?;
        Ok(Self { original })
    }
}

impl Drop for TerminalMode {
    fn drop(&mut self) {
        // If the terminal has been closed, there is nothing to restore.
        let _ignored = tcsetattr(io::stdin(), OptionalActions::Now, &self.original);
    }
}

/// Returns the rows and columns of the terminal on standard output, if known.
pub fn size() -> Option<(u16, u16)> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    (size.ws_row > 0 && size.ws_col > 0).then_some((size.ws_row, size.ws_col))
}

/// Returns whether standard input is a terminal.
pub fn stdin_is_terminal() -> bool {
    io::stdin().is_terminal()
}
