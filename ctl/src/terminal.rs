//! The user's terminal while a command in a container owns it or a key is typed: its mode, and its size.
//!
//! Invariant: dropping a `TerminalMode`, on every path, gives the old mode back.

use std::io::{self, IsTerminal};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr};

use crate::error::Error;

/// Ctrl-C.
pub(crate) const INTERRUPT: u8 = 3;

/// Another mode of the terminal behind standard input.
#[derive(Debug)]
pub(crate) struct TerminalMode {
    before: Termios,
}

impl TerminalMode {
    /// Enters raw mode: every key goes to the container, none is a command to this terminal.
    pub(crate) fn raw() -> Result<Self, Error> {
        Self::enter(Termios::make_raw)
    }

    /// Of what is typed, the end of the line alone is shown. [`INTERRUPT`] ends a line too, and not the process, which
    /// would leave the terminal so.
    pub(crate) fn hidden() -> Result<Self, Error> {
        Self::enter(|mode| {
            mode.local_modes = (mode.local_modes - LocalModes::ECHO - LocalModes::ISIG) | LocalModes::ECHONL;
            mode.special_codes[SpecialCodeIndex::VEOL] = INTERRUPT;
        })
    }

    fn enter(change: impl FnOnce(&mut Termios)) -> Result<Self, Error> {
        let failed = |source: rustix::io::Errno| Error::Terminal { source: source.into() };
        let before = tcgetattr(io::stdin()).map_err(failed)?;
        let mut mode = before.clone();
        change(&mut mode);
        tcsetattr(io::stdin(), OptionalActions::Now, &mode).map_err(failed)?;
        Ok(Self { before })
    }
}

impl Drop for TerminalMode {
    fn drop(&mut self) {
        // A terminal that went away meanwhile needs nothing back.
        let _gone = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Rows and columns of the terminal behind standard output, if it is one and knows.
pub(crate) fn size() -> Option<(u16, u16)> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    (size.ws_row > 0 && size.ws_col > 0).then_some((size.ws_row, size.ws_col))
}

/// Is standard input a terminal?
pub(crate) fn stdin_is_terminal() -> bool {
    io::stdin().is_terminal()
}
