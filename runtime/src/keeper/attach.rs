//! Attached clients. Each gets its own pipes, which receive all of the container's output. While a client's queue is
//! full, the keeper does not read that output, so the container waits. The keeper itself never waits for a client.
//!
//! A container's streams own its pipes while it runs. When it exits, they pass to [`Attachments`], which delivers what
//! is still queued, even if the container is deleted.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;

use rustix::pipe::{PipeFlags, pipe_with};

use crate::keeper::poll::{Interest, Poller, Serial, Source, Stream, WatchedFd, would_block};
use crate::limits::ATTACH_QUEUE_BYTES_MAX;

/// Creates the pipes of attached clients, and owns those that have outlived their container.
#[derive(Debug, Default)]
pub(super) struct Attachments {
    last_key: u64,
    /// The pipes of exited containers whose clients have yet to read the rest, by key.
    draining: HashMap<u64, AttachedPipe>,
}

impl Attachments {
    /// Creates a pipe for one output of a container. Returns the keeper's end and the client's end.
    pub(super) fn open(
        &mut self,
        poller: &mut Poller,
        serial: Serial,
        stream: Stream,
    ) -> io::Result<(AttachedPipe, OwnedFd)> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        rustix::io::ioctl_fionbio(&writer, true)?;
        self.last_key += 1;
        let key = self.last_key;
        let token = poller.watch_hangup(&writer, Source::Attached(serial, key))?;
        let pipe = AttachedPipe {
            key,
            stream,
            writer: WatchedFd {
                descriptor: writer,
                token,
            },
            queue: VecDeque::new(),
        };
        Ok((pipe, reader))
    }

    /// Closes a pipe of an exited container, or keeps it until its client has read the rest of the queue.
    pub(super) fn drain(&mut self, poller: &mut Poller, mut pipe: AttachedPipe) {
        let is_connected = pipe.flush(poller).is_ok();
        if is_connected && !pipe.queue.is_empty() {
            self.draining.insert(pipe.key, pipe);
        } else {
            pipe.close(poller);
        }
    }

    /// Removes and returns the pipe with this key, if it is being drained.
    pub(super) fn take_draining(&mut self, key: u64) -> Option<AttachedPipe> {
        self.draining.remove(&key)
    }
}

/// The keeper's end of one client's stdout or stderr.
#[derive(Debug)]
pub(super) struct AttachedPipe {
    key: u64,
    stream: Stream,
    writer: WatchedFd,
    queue: VecDeque<u8>,
}

impl AttachedPipe {
    pub(super) fn key(&self) -> u64 {
        self.key
    }

    pub(super) fn stream(&self) -> Stream {
        self.stream
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= ATTACH_QUEUE_BYTES_MAX
    }

    pub(super) fn enqueue(&mut self, bytes: &[u8]) {
        self.queue.extend(bytes);
    }

    /// Writes as much of the queue as the pipe takes, and watches for room for the rest. Fails if the client is gone.
    pub(super) fn flush(&mut self, poller: &Poller) -> io::Result<()> {
        if let Err(error) = self.write_queue()
            && !would_block(&error)
        {
            return Err(error);
        }
        let interest = if self.queue.is_empty() {
            Interest::HangupOnly
        } else {
            Interest::Write
        };
        poller.set_interest(&self.writer.descriptor, self.writer.token, interest)
    }

    fn write_queue(&mut self) -> io::Result<()> {
        while !self.queue.is_empty() {
            let (front, _) = self.queue.as_slices();
            let written = rustix::io::retry_on_intr(|| rustix::io::write(&self.writer.descriptor, front))?;
            self.queue.drain(..written);
        }
        Ok(())
    }

    pub(super) fn close(self, poller: &mut Poller) {
        self.writer.close(poller);
    }
}
