//! Client connections: reads requests and queues responses. A client that does not read is disconnected, so the keeper
//! never blocks on it.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::sockopt::socket_peercred;

use crate::failure::Failure;
use crate::keeper::container::Container;
use crate::keeper::poll::{Source, Token};
use crate::keeper::run::Keeper;
use crate::limits::{CLIENT_QUEUE_BYTES_MAX, CLIENTS_MAX};
use crate::state::Event;
use crate::wire::{Decoder, Frame, FrameError, Kind, Request, Response, StoredFd, StoredFdKind, receive, send};

/// Identifies the client and request that a response belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplyTo {
    client: u64,
    sequence: u32,
}

impl ReplyTo {
    /// Discards the response, because client keys start at 1.
    pub(super) const DISCARD: Self = Self { client: 0, sequence: 0 };
}

/// One connection.
#[derive(Debug)]
pub(super) struct Client {
    socket: UnixStream,
    token: Token,
    decoder: Decoder,
    out: VecDeque<Message>,
    out_bytes: usize,
    waiting_to_write: bool,
}

#[derive(Debug)]
struct Message {
    bytes: Vec<u8>,
    sent: usize,
    descriptors: Vec<OwnedFd>,
}

impl Keeper {
    /// Accepts new connections.
    pub(super) fn accept(&mut self) {
        loop {
            match self.listener.as_ref().map(|listener| listener.accept()) {
                Some(Ok((socket, _))) => {
                    if let Err(error) = self.admit(socket) {
                        eprintln!("failed to accept a client: {error}");
                    }
                }
                Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => return,
                Some(Err(error)) => {
                    eprintln!("accept failed: {error}");
                    return;
                }
                None => return,
            }
        }
    }

    fn admit(&mut self, socket: UnixStream) -> io::Result<()> {
        if !socket_peercred(&socket)?.uid.is_root() || self.clients.len() >= CLIENTS_MAX {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        socket.set_nonblocking(true)?;
        self.next_client += 1;
        let key = self.next_client;
        let token = self.poller.watch(&socket, Source::Client(key))?;
        let client = Client {
            socket,
            token,
            decoder: Decoder::default(),
            out: VecDeque::new(),
            out_bytes: 0,
            waiting_to_write: false,
        };
        self.clients.insert(key, client);
        Ok(())
    }

    /// Handles a client socket becoming readable or writable.
    pub(super) fn client_ready(&mut self, key: u64, writable: bool) {
        if writable {
            self.flush(key);
        }
        let Some(client) = self.clients.get_mut(&key) else {
            return;
        };
        match receive(&client.socket, &mut self.buffer) {
            Ok(received) if received.bytes > 0 => {
                if client
                    .decoder
                    .push(&self.buffer[..received.bytes], received.descriptors)
                    .is_err()
                {
                    return self.disconnect(key);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            _ => return self.disconnect(key),
        }
        while let Some(client) = self.clients.get_mut(&key) {
            match client.decoder.next() {
                Ok(Some(frame)) if frame.kind == Kind::Request => {
                    let reply = ReplyTo {
                        client: key,
                        sequence: frame.sequence,
                    };
                    match serde_json::from_slice::<Request>(&frame.body) {
                        Ok(request) => self.handle_request(reply, request, frame.descriptors),
                        Err(error) => self.send_failure(
                            reply,
                            Failure::Invalid {
                                field: "request".to_owned(),
                                value: String::from_utf8_lossy(&frame.body).chars().take(64).collect(),
                                remedy: error.to_string(),
                            },
                        ),
                    }
                }
                Ok(None) => return,
                Err(FrameError::Version(_)) => {
                    // Any frame's header carries this keeper's protocol version, so reply once before disconnecting.
                    self.send_done(ReplyTo {
                        client: key,
                        sequence: 0,
                    });
                    return self.disconnect(key);
                }
                _ => return self.disconnect(key),
            }
        }
    }

    /// Sends a response.
    pub(super) fn send_response(&mut self, reply: ReplyTo, response: &Response, descriptors: Vec<OwnedFd>) {
        match serde_json::to_vec(response) {
            Ok(body) => self.queue(
                reply.client,
                Frame {
                    kind: Kind::Response,
                    sequence: reply.sequence,
                    body,
                    descriptors,
                },
            ),
            Err(error) => eprintln!("failed to encode a response: {error}"),
        }
    }

    /// Sends a failure response.
    pub(super) fn send_failure(&mut self, reply: ReplyTo, failure: Failure) {
        self.send_response(reply, &Response::Failed(failure), Vec::new());
    }

    /// Sends a success response.
    pub(super) fn send_done(&mut self, reply: ReplyTo) {
        self.send_response(reply, &Response::Done, Vec::new());
    }

    /// Sends an event to all clients.
    pub(super) fn broadcast(&mut self, event: &Event) {
        match serde_json::to_vec(event) {
            Ok(body) => {
                for key in self.clients.keys().copied().collect::<Vec<_>>() {
                    let (body, descriptors) = (body.clone(), Vec::new());
                    self.queue(
                        key,
                        Frame {
                            kind: Kind::Event,
                            sequence: 0,
                            body,
                            descriptors,
                        },
                    );
                }
            }
            Err(error) => eprintln!("failed to encode an event: {error}"),
        }
    }

    /// Sends all clients duplicates of the container's terminal and stdin, which would otherwise close if the keeper
    /// exits.
    pub(super) fn broadcast_backup_fds(&mut self, container: &Container) {
        for key in self.clients.keys().copied().collect::<Vec<_>>() {
            self.send_backup_fds(key, container);
        }
    }

    /// Sends a new client those duplicates for every container.
    pub(super) fn send_all_backup_fds(&mut self, reply: ReplyTo) {
        for serial in self.containers.keys().copied().collect::<Vec<_>>() {
            self.with_container(serial, |keeper, container| {
                keeper.send_backup_fds(reply.client, container)
            });
        }
    }

    fn send_backup_fds(&mut self, key: u64, container: &Container) {
        let held = [
            (StoredFdKind::Terminal, container.terminal()),
            (StoredFdKind::Stdin, container.streams.stdin.as_ref()),
        ];
        for (what, descriptor) in held {
            let Some(descriptor) = descriptor else { continue };
            let stored = StoredFd {
                id: container.record.id.clone(),
                what,
            };
            match (serde_json::to_vec(&stored), descriptor.try_clone()) {
                (Ok(body), Ok(copy)) => {
                    self.queue(
                        key,
                        Frame {
                            kind: Kind::StoredFd,
                            sequence: 0,
                            body,
                            descriptors: vec![copy],
                        },
                    );
                }
                _ => eprintln!(
                    "failed to send a duplicate of the terminal or stdin of {}",
                    container.record.id
                ),
            }
        }
    }

    fn queue(&mut self, key: u64, frame: Frame) {
        let Some(client) = self.clients.get_mut(&key) else {
            return;
        };
        match frame.encode() {
            Ok(bytes) => {
                client.out_bytes += bytes.len();
                client.out.push_back(Message {
                    bytes,
                    sent: 0,
                    descriptors: frame.descriptors,
                });
                if client.out_bytes > CLIENT_QUEUE_BYTES_MAX {
                    eprintln!("disconnecting a client that is not reading");
                    return self.disconnect(key);
                }
                self.flush(key);
            }
            Err(error) => {
                eprintln!("disconnecting a client: {error}");
                self.disconnect(key);
            }
        }
    }

    fn flush(&mut self, key: u64) {
        let Some(client) = self.clients.get_mut(&key) else {
            return;
        };
        let outcome = client.flush();
        let blocked = matches!(&outcome, Err(error) if error.kind() == io::ErrorKind::WouldBlock);
        if outcome.is_err() && !blocked {
            return self.disconnect(key);
        }
        if blocked != client.waiting_to_write {
            client.waiting_to_write = blocked;
            if self
                .poller
                .set_interest(&client.socket, client.token, true, blocked)
                .is_err()
            {
                self.disconnect(key);
            }
        }
    }

    fn disconnect(&mut self, key: u64) {
        if let Some(client) = self.clients.remove(&key) {
            self.poller.unwatch(&client.socket, client.token);
        }
    }
}

impl Client {
    fn flush(&mut self) -> io::Result<()> {
        while let Some(message) = self.out.front_mut() {
            while message.sent < message.bytes.len() {
                let with: Vec<_> = if message.sent == 0 {
                    message.descriptors.iter().map(AsFd::as_fd).collect()
                } else {
                    Vec::new()
                };
                let sent = send(&self.socket, &message.bytes[message.sent..], &with)?;
                message.sent += sent;
                self.out_bytes = self.out_bytes.saturating_sub(sent);
            }
            self.out.pop_front();
        }
        Ok(())
    }
}
