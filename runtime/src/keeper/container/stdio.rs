//! Gives clients access to a container's stdio: attaches them, resizes the terminal, and exchanges the duplicates that
//! keep the terminal and stdin open while no keeper runs.

use std::os::fd::OwnedFd;

use super::Container;
use crate::failure::Failure;
use crate::keeper::attach::Attachments;
use crate::keeper::base::Base;
use crate::keeper::error::system_failure;
use crate::keeper::poll::Stream;
use crate::keeper::{fifo, terminal};
use crate::limits::ATTACHED_MAX;
use crate::wire::{StoredFd, StoredFdKind, Streams};

impl Container {
    /// Returns the terminal master, if the container has a terminal.
    fn terminal(&self) -> Option<&OwnedFd> {
        if self.record.terminal {
            self.streams.stdout()
        } else {
            None
        }
    }

    /// Attaches a client. Returns which streams the client gets, and its ends of them in the order stdin, stdout, stderr.
    pub(in crate::keeper) fn attach(
        &mut self,
        base: &mut Base,
        attachments: &mut Attachments,
        wants_stdin: bool,
    ) -> Result<(Streams, Vec<OwnedFd>), Failure> {
        if !self.is_live() {
            return Err(self.wrong_status("attached to"));
        }
        if !self.streams.has_room_to_attach() {
            return Err(Failure::Full {
                what: "attached clients".to_owned(),
                held: ATTACHED_MAX,
            });
        }
        let mut descriptors = Vec::new();
        if wants_stdin && let Some(input) = self.terminal().or(self.streams.stdin()) {
            descriptors.push(input.try_clone().map_err(system_failure("duplicate stdin"))?);
        }
        let streams = Streams {
            terminal: self.record.terminal,
            stdin: !descriptors.is_empty(),
            stdout: true,
            stderr: !self.record.terminal,
        };
        let mut create_pipe = |stream| {
            let reader = self.streams.attach(&mut base.poller, attachments, stream);
            reader.map_err(system_failure("create a pipe"))
        };
        descriptors.push(create_pipe(Stream::Stdout)?);
        if streams.stderr {
            descriptors.push(create_pipe(Stream::Stderr)?);
        }
        Ok((streams, descriptors))
    }

    pub(in crate::keeper) fn resize(&self, rows: u16, columns: u16) -> Result<(), Failure> {
        let master = self
            .terminal()
            .ok_or_else(|| self.wrong_status("resized without a terminal"))?;
        terminal::resize(master, rows, columns)
    }

    /// Sends a client duplicates of the terminal and of stdin, which would otherwise close if the keeper exits.
    pub(in crate::keeper) fn send_backup_fds(&self, base: &mut Base, client: u64) {
        let backups = [
            (StoredFdKind::Terminal, self.terminal()),
            (StoredFdKind::Stdin, self.streams.stdin()),
        ];
        for (what, descriptor) in backups {
            let Some(descriptor) = descriptor else { continue };
            let stored = StoredFd {
                id: self.record.id.clone(),
                what,
            };
            base.clients
                .send_stored_fd(&mut base.poller, client, &stored, descriptor);
        }
    }

    /// Restores the terminal master from a client's duplicate.
    pub(in crate::keeper) fn restore_terminal(
        &mut self,
        base: &mut Base,
        master: Option<OwnedFd>,
    ) -> Result<(), Failure> {
        let has_lost_terminal = self.record.terminal && self.is_live() && self.terminal().is_none();
        if has_lost_terminal && let Some(master) = master {
            let watched = self.streams.watch_output(&mut base.poller, Stream::Stdout, master);
            return watched.map_err(system_failure("watch the terminal"));
        }
        Err(self.wrong_status("reattached to its terminal"))
    }

    /// Reopens the named pipes that an earlier keeper created for a container without a terminal.
    pub(in crate::keeper) fn reopen_pipes(&mut self, base: &mut Base) {
        let id = &self.record.id;
        for (name, stream) in [("stdout", Stream::Stdout), ("stderr", Stream::Stderr)] {
            let opened = fifo::reopen_output(&base.records.path(id, name));
            let watched = opened.and_then(|pipe| self.streams.watch_output(&mut base.poller, stream, pipe));
            if let Err(error) = watched {
                eprintln!("failed to reopen {name} of {id}: {error}");
            }
        }
        // Most containers have no stdin.
        let stdin = fifo::reopen_input(&base.records.path(id, "stdin")).ok();
        self.streams.set_stdin(stdin);
    }
}
