//! Attached clients. Each gets its own pipes, which receive all of the container's output. While a client's queue is
//! full, the keeper does not read that output, so the container waits. The keeper itself never waits for a client.
//!
//! What is queued when the container exits is delivered afterwards, even if the container is deleted.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::failure::Failure;
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::Container;
use crate::keeper::lifecycle::would_block;
use crate::keeper::poll::{Poller, Serial, Source, Stream, Token};
use crate::keeper::run::Keeper;
use crate::keeper::start::system_failure;
use crate::limits::{ATTACH_QUEUE_BYTES_MAX, ATTACHED_MAX};
use crate::spec::ContainerId;
use crate::wire::{Response, Streams};

/// The keeper's end of one client's stdout or stderr.
#[derive(Debug)]
pub(super) struct AttachedPipe {
    key: u64,
    stream: Stream,
    writer: OwnedFd,
    token: Token,
    queue: VecDeque<u8>,
}

impl Keeper {
    /// Attaches a client to a container's streams.
    pub(super) fn attach(&mut self, reply: ReplyTo, id: &ContainerId, stdin: bool) {
        let outcome = self.find(id).and_then(|serial| {
            self.with_container(serial, |keeper, container| keeper.attach_to(serial, container, stdin))
                .unwrap_or_else(|| Err(Failure::NotFound { id: id.clone() }))
        });
        match outcome {
            Ok((streams, descriptors)) => self.send_response(reply, &Response::Attached { streams }, descriptors),
            Err(failure) => self.send_failure(reply, failure),
        }
    }

    fn attach_to(
        &mut self,
        serial: Serial,
        container: &mut Container,
        stdin: bool,
    ) -> Result<(Streams, Vec<OwnedFd>), Failure> {
        if container.process.is_none() {
            return Err(container.wrong_status("attached to"));
        }
        if container.streams.attached.len() >= 2 * ATTACHED_MAX {
            return Err(Failure::Full {
                what: "attached clients".to_owned(),
                held: ATTACHED_MAX,
            });
        }
        let duplicate = |descriptor: &OwnedFd| descriptor.try_clone().map_err(system_failure("duplicate stdin"));
        let input = match (stdin, container.terminal()) {
            (false, _) => None,
            (true, Some(master)) => Some(duplicate(master)?),
            (true, None) => container.streams.stdin.as_ref().map(duplicate).transpose()?,
        };
        let terminal = container.record.terminal;
        let streams = Streams {
            terminal,
            stdin: input.is_some(),
            stdout: true,
            stderr: !terminal,
        };
        let mut descriptors: Vec<OwnedFd> = input.into_iter().collect();
        descriptors.push(
            self.attach_pipe(serial, container, Stream::Stdout)
                .map_err(system_failure("create a pipe"))?,
        );
        if !terminal {
            descriptors.push(
                self.attach_pipe(serial, container, Stream::Stderr)
                    .map_err(system_failure("create a pipe"))?,
            );
        }
        Ok((streams, descriptors))
    }

    fn attach_pipe(&mut self, serial: Serial, container: &mut Container, stream: Stream) -> io::Result<OwnedFd> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        rustix::io::ioctl_fionbio(&writer, true)?;
        self.next_client += 1;
        let key = self.next_client;
        let token = self.poller.watch_hangup(&writer, Source::Attached(serial, key))?;
        container.streams.attached.push(AttachedPipe {
            key,
            stream,
            writer,
            token,
            queue: VecDeque::new(),
        });
        Ok(reader)
    }

    /// Forwards container output to the attached clients.
    pub(super) fn forward_to_attached(&mut self, container: &mut Container, stream: Stream, bytes: &[u8]) {
        for at in (0..container.streams.attached.len()).rev() {
            let pipe = &mut container.streams.attached[at];
            if pipe.stream != stream {
                continue;
            }
            pipe.queue.extend(bytes);
            self.flush_pipe(container, at);
        }
    }

    /// Handles an attached client's pipe becoming writable or closing.
    pub(super) fn attached_ready(&mut self, serial: Serial, key: u64, hung_up: bool) {
        if let Some(pipe) = self.draining.remove(&key) {
            return self.drain_pipe(pipe);
        }
        self.with_container(serial, |keeper, container| {
            let Some(at) = container.streams.attached.iter().position(|pipe| pipe.key == key) else {
                return;
            };
            let was_full = container.streams.attached[at].is_full();
            if hung_up {
                keeper.detach(container, at)
            } else {
                keeper.flush_pipe(container, at)
            }
            if was_full {
                keeper.poll_outputs(container);
            }
        });
    }

    /// Closes the attached pipes of an exited container once their queues are drained.
    pub(super) fn close_attached(&mut self, container: &mut Container) {
        for pipe in std::mem::take(&mut container.streams.attached) {
            self.drain_pipe(pipe);
        }
    }

    fn drain_pipe(&mut self, mut pipe: AttachedPipe) {
        if pipe.send(&self.poller).is_ok() && !pipe.queue.is_empty() {
            self.draining.insert(pipe.key, pipe);
        } else {
            self.poller.unwatch(&pipe.writer, pipe.token);
        }
    }

    fn flush_pipe(&mut self, container: &mut Container, at: usize) {
        if container.streams.attached[at].send(&self.poller).is_err() {
            self.detach(container, at);
        }
    }

    fn detach(&mut self, container: &mut Container, at: usize) {
        let pipe = container.streams.attached.swap_remove(at);
        self.poller.unwatch(&pipe.writer, pipe.token);
    }

    /// Closes the keeper's end of a container's stdin.
    pub(super) fn close_stdin(&mut self, id: &ContainerId) -> Result<(), Failure> {
        let serial = self.find(id)?;
        if let Some(container) = self.containers.get_mut(&serial) {
            container.streams.stdin = None;
        }
        Ok(())
    }

    /// Sets the size of a container's terminal.
    pub(super) fn resize(&mut self, id: &ContainerId, rows: u16, columns: u16) -> Result<(), Failure> {
        let serial = self.find(id)?;
        let Some(container) = self.containers.get(&serial) else {
            return Ok(());
        };
        let master = container
            .terminal()
            .ok_or_else(|| container.wrong_status("resized without a terminal"))?;
        set_size(master, rows, columns).map_err(system_failure("resize the terminal"))
    }
}

/// Sets the size of a terminal by its master.
pub(super) fn set_size(master: &OwnedFd, rows: u16, columns: u16) -> io::Result<()> {
    Ok(tcsetwinsize(
        master,
        Winsize {
            ws_row: rows,
            ws_col: columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        },
    )?)
}

impl AttachedPipe {
    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= ATTACH_QUEUE_BYTES_MAX
    }

    /// Writes as much of the queue as the pipe takes, and watches for room for the rest. Fails if the client is gone.
    fn send(&mut self, poller: &Poller) -> io::Result<()> {
        match self.flush() {
            Err(error) if !would_block(&error) => Err(error),
            _ => poller.set_interest(&self.writer, self.token, false, !self.queue.is_empty()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.queue.is_empty() {
            let (front, _) = self.queue.as_slices();
            let written = rustix::io::retry_on_intr(|| rustix::io::write(&self.writer, front))?;
            self.queue.drain(..written);
        }
        Ok(())
    }
}
