//! Connects the pseudo-terminal of a foreground process to this program's standard streams.

use std::io::{self, Stdin, stdin, stdout};
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, read, write};
use rustix::termios::{
    OptionalActions, OutputModes, Termios, isatty, tcgetattr, tcgetwinsize, tcsetattr, tcsetwinsize,
};

use crate::limits::TERMINAL_DRAIN_READS_MAX;

/// Copies in both directions. The caller's terminal, if there is one, is in raw mode until this is dropped.
#[derive(Debug)]
pub(super) struct Relay {
    master: OwnedFd,
    stdin: Stdin,
    /// The mode to restore on the caller's terminal, or `None` if standard input is not a terminal.
    saved_mode: Option<Termios>,
    /// Input that the pseudo-terminal has not accepted yet. No more is read meanwhile.
    pending: Vec<u8>,
    /// Standard input has not ended or failed.
    has_input: bool,
    /// The last read of the master found the terminal still open, so more output may come.
    has_output: bool,
}

impl Relay {
    pub(super) fn new(master: OwnedFd) -> io::Result<Self> {
        // Make the master non-blocking. A blocking write would deadlock with a process that is blocked on its output.
        rustix::io::ioctl_fionbio(&master, true)?;
        // Only a terminal needs a carriage return at the end of each line.
        if !isatty(stdout()) {
            let mut mode = tcgetattr(&master)?;
            mode.output_modes.remove(OutputModes::ONLCR);
            tcsetattr(&master, OptionalActions::Now, &mode)?;
        }
        let saved_mode = tcgetattr(stdin()).ok();
        if let Some(mut mode) = saved_mode.clone() {
            mode.make_raw();
            tcsetattr(stdin(), OptionalActions::Now, &mode)?;
        }
        let relay = Self {
            master,
            stdin: stdin(),
            saved_mode,
            pending: Vec::new(),
            has_input: true,
            has_output: true,
        };
        relay.resize();
        Ok(relay)
    }

    /// Copies the size of the caller's terminal, if it has one.
    pub(super) fn resize(&self) {
        let size = tcgetwinsize(stdin()).or_else(|_| tcgetwinsize(stdout()));
        let _no_terminal = size.and_then(|size| tcsetwinsize(&self.master, size));
    }

    /// Returns the events after which `transfer` has work.
    pub(super) fn watched(&self) -> impl Iterator<Item = PollFd<'_>> {
        let events = if self.pending.is_empty() {
            PollFlags::IN
        } else {
            PollFlags::IN | PollFlags::OUT
        };
        let master = self.has_output.then(|| PollFd::new(&self.master, events));
        master.into_iter().chain(self.input())
    }

    /// Returns the event of standard input becoming readable, unless it has ended or earlier input is still pending.
    fn input(&self) -> Option<PollFd<'_>> {
        if self.has_input && self.pending.is_empty() {
            Some(PollFd::new(&self.stdin, PollFlags::IN))
        } else {
            None
        }
    }

    /// Copies what is available, without waiting for more.
    pub(super) fn transfer(&mut self) {
        self.copy_output();
        // Standard input is shared with the caller, so it cannot be made non-blocking. Poll it before reading.
        let is_readable = |input| poll(&mut [input], Some(&Timespec::default())) == Ok(1);
        if self.input().is_some_and(is_readable) {
            let mut buffer = [0; BUFFER_BYTES];
            match read(stdin(), &mut buffer) {
                Ok(count @ 1..) => self.pending.extend(&buffer[..count]),
                Err(Errno::AGAIN) => {}
                _ => self.has_input = false,
            }
        }
        if !self.pending.is_empty() {
            let written = write(&self.master, &self.pending).unwrap_or(0);
            self.pending.drain(..written);
        }
    }

    /// Copies the output that an exited process has left.
    pub(super) fn drain(&mut self) {
        for _ in 0..TERMINAL_DRAIN_READS_MAX {
            let had_output = self.copy_output();
            if !had_output {
                break;
            }
        }
    }

    /// Copies one read of the process's output. Returns whether there was any.
    fn copy_output(&mut self) -> bool {
        let mut buffer = [0; BUFFER_BYTES];
        let outcome = read(&self.master, &mut buffer);
        // Any other outcome ends the output. The usual one is EIO, once no process has the terminal open.
        self.has_output = matches!(outcome, Ok(1..) | Err(Errno::AGAIN));
        let Ok(count @ 1..) = outcome else { return false };
        let mut rest = &buffer[..count];
        while !rest.is_empty() {
            match write(stdout(), rest) {
                Ok(written) => rest = &rest[written..],
                Err(Errno::AGAIN) => {
                    let _writable = poll(&mut [PollFd::new(&stdout(), PollFlags::OUT)], None);
                }
                // Without a reader the output is discarded, so that the process is not blocked.
                Err(_) => break,
            }
        }
        true
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some(mode) = &self.saved_mode {
            let _hung_up = tcsetattr(stdin(), OptionalActions::Now, mode);
        }
    }
}

const BUFFER_BYTES: usize = 4096;
