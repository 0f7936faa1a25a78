//! Waits for a process in the foreground: forwards signals to it, relays its terminal and reaps orphans. Its exit is
//! seen on its pidfd, so a SIGCHLD that arrives early cannot be lost.

use std::io;
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, poll};

use crate::init_process::Launched;
use crate::oci::error::{Context, Result};
use crate::oci::terminal::Relay;
use crate::signal::Signal;
use crate::sys::{self, SignalFd, WaitStatus};

#[derive(Debug)]
pub(super) struct Foreground {
    signals: SignalFd,
    terminal: Option<Relay>,
}

impl Foreground {
    /// Blocks all signals for the rest of this program. Call it before the process starts, so that every signal from
    /// then on is forwarded. `master` is the master of the process's terminal, if this program must relay it.
    pub(super) fn new(master: Option<OwnedFd>) -> Result<Self> {
        sys::block_signals().context("block signals")?;
        let signals = SignalFd::new();
        let terminal = master.map(Relay::new).transpose().context("set up the terminal")?;
        Ok(Self {
            signals: signals.context("create a signalfd")?,
            terminal,
        })
    }

    /// Returns the exit code of the process, or 128 plus the signal that killed it.
    pub(super) fn wait(mut self, process: &Launched) -> Result<u8> {
        let status = self.relay_until_exit(process).context("wait for the process")?;
        if let Some(terminal) = &mut self.terminal {
            terminal.drain();
        }
        Ok(match status {
            WaitStatus::Exited(code) => code as u8,
            WaitStatus::Killed(signal) => 128 + signal as u8,
        })
    }

    fn relay_until_exit(&mut self, process: &Launched) -> io::Result<WaitStatus> {
        loop {
            let mut watched = vec![
                PollFd::new(&process.pidfd, PollFlags::IN),
                PollFd::new(&self.signals, PollFlags::IN),
            ];
            if let Some(terminal) = &self.terminal {
                watched.extend(terminal.watched());
            }
            rustix::io::retry_on_intr(|| poll(&mut watched, None))?;
            while let Some(number) = self.signals.take_pending()? {
                self.forward(process, number);
            }
            while let Some((pid, status)) = sys::reap_any() {
                if pid == process.pid {
                    return Ok(status);
                }
            }
            if let Some(terminal) = &mut self.terminal {
                terminal.transfer();
            }
        }
    }

    /// Forwards a signal to the process. SIGCHLD and SIGPIPE concern only this program, and SIGWINCH resizes a relayed
    /// terminal instead.
    fn forward(&self, process: &Launched, number: i32) {
        match (number, &self.terminal) {
            (libc::SIGCHLD | libc::SIGPIPE, _) => {}
            (libc::SIGWINCH, Some(terminal)) => terminal.resize(),
            _ => {
                if let Ok(signal) = Signal::from_number(number) {
                    // The process may just have exited.
                    let _sent = sys::send_signal(&process.pidfd, signal);
                }
            }
        }
    }
}
