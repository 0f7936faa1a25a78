//! The keeper's socket and its client connections: reads requests, and queues responses and events. A client that does
//! not read is disconnected, so the keeper never blocks on it.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};

use rustix::net::sockopt::socket_peercred;

use crate::failure::Failure;
use crate::keeper::poll::{Interest, Poller, Source, Token, would_block};
use crate::limits::{CLIENT_QUEUE_BYTES_MAX, CLIENT_READ_BYTES, CLIENTS_MAX, ECHOED_CHARS_MAX};
use crate::state::Event;
use crate::wire::{Decoder, Frame, FrameError, KeeperRequest, Kind, Response, StoredFd, receive, send};

/// Identifies the client and request that a response belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplyTo {
    client: u64,
    sequence: u32,
}

impl ReplyTo {
    /// For a request whose client is gone. Client keys start at 1, so this matches none and the response is discarded.
    pub(super) const DISCARD: Self = Self { client: 0, sequence: 0 };

    /// Returns the key of the client that sent the request.
    pub(super) fn client(self) -> u64 {
        self.client
    }
}

/// A decoded request, with the descriptors that were attached to it.
#[derive(Debug)]
pub(super) struct IncomingRequest {
    pub(super) reply: ReplyTo,
    pub(super) request: KeeperRequest,
    pub(super) descriptors: Vec<OwnedFd>,
}

/// The listening socket and the connections that it has accepted.
#[derive(Debug)]
pub(super) struct Clients {
    /// `None` until the containers have been recovered.
    listener: Option<UnixListener>,
    connections: HashMap<u64, Connection>,
    last_key: u64,
    read_buffer: Vec<u8>,
}

#[derive(Debug)]
struct Connection {
    socket: UnixStream,
    token: Token,
    decoder: Decoder,
    outgoing: VecDeque<OutgoingFrame>,
    /// The bytes in `outgoing` that have not been sent yet.
    unsent_bytes: usize,
    /// The socket is full, and the poller will report when it has room again.
    waiting_to_write: bool,
}

#[derive(Debug)]
struct OutgoingFrame {
    bytes: Vec<u8>,
    sent: usize,
    descriptors: Vec<OwnedFd>,
}

impl Clients {
    pub(super) fn new() -> Self {
        Self {
            listener: None,
            connections: HashMap::new(),
            last_key: 0,
            read_buffer: vec![0; CLIENT_READ_BYTES],
        }
    }

    /// Starts accepting connections.
    pub(super) fn listen(&mut self, poller: &mut Poller, listener: UnixListener) -> io::Result<()> {
        poller.watch(&listener, Source::Listener)?;
        self.listener = Some(listener);
        Ok(())
    }

    pub(super) fn listener_descriptor(&self) -> Option<RawFd> {
        self.listener.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// Returns the keys of the connected clients. This is a copy, because sending to a client can disconnect it.
    pub(super) fn keys(&self) -> Vec<u64> {
        self.connections.keys().copied().collect()
    }

    /// Accepts all pending connections.
    pub(super) fn accept(&mut self, poller: &mut Poller) {
        while let Some(listener) = &self.listener {
            match listener.accept() {
                Ok((socket, _)) => {
                    if let Err(error) = self.admit(poller, socket) {
                        eprintln!("failed to accept a client: {error}");
                    }
                }
                Err(error) if would_block(&error) => return,
                Err(error) => {
                    eprintln!("accept failed: {error}");
                    return;
                }
            }
        }
    }

    fn admit(&mut self, poller: &mut Poller, socket: UnixStream) -> io::Result<()> {
        let is_root = socket_peercred(&socket)?.uid.is_root();
        if !is_root || self.connections.len() >= CLIENTS_MAX {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        socket.set_nonblocking(true)?;
        self.last_key += 1;
        let key = self.last_key;
        let token = poller.watch(&socket, Source::Client(key))?;
        let connection = Connection {
            socket,
            token,
            decoder: Decoder::default(),
            outgoing: VecDeque::new(),
            unsent_bytes: 0,
            waiting_to_write: false,
        };
        self.connections.insert(key, connection);
        Ok(())
    }

    /// Reads once from a client's socket. Disconnects the client at the end of its stream, or after an error.
    pub(super) fn receive(&mut self, poller: &mut Poller, key: u64) {
        let Some(connection) = self.connections.get_mut(&key) else {
            return;
        };
        let is_usable = match receive(&connection.socket, &mut self.read_buffer) {
            Ok(received) if received.bytes == 0 => false,
            Ok(received) => {
                let bytes = &self.read_buffer[..received.bytes];
                connection.decoder.push(bytes, received.descriptors).is_ok()
            }
            Err(error) => would_block(&error),
        };
        if !is_usable {
            self.disconnect(poller, key);
        }
    }

    /// Returns the next complete request that was received from a client. A request that cannot be parsed is answered
    /// here, and a client that violates the framing is disconnected.
    pub(super) fn next_request(&mut self, poller: &mut Poller, key: u64) -> Option<IncomingRequest> {
        loop {
            let frame = self.next_request_frame(poller, key)?;
            let reply = ReplyTo {
                client: key,
                sequence: frame.sequence,
            };
            match serde_json::from_slice(&frame.body) {
                Ok(request) => {
                    return Some(IncomingRequest {
                        reply,
                        request,
                        descriptors: frame.descriptors,
                    });
                }
                Err(error) => {
                    let body = String::from_utf8_lossy(&frame.body);
                    let failure = Failure::Invalid {
                        field: "request".to_owned(),
                        value: body.chars().take(ECHOED_CHARS_MAX).collect(),
                        remedy: error.to_string(),
                    };
                    self.send_response(poller, reply, &Response::Failed(failure), Vec::new());
                }
            }
        }
    }

    fn next_request_frame(&mut self, poller: &mut Poller, key: u64) -> Option<Frame> {
        match self.connections.get_mut(&key)?.decoder.next() {
            Ok(None) => return None,
            Ok(Some(frame)) if frame.kind == Kind::Request => return Some(frame),
            Err(FrameError::Version(_)) => {
                // Reply once before disconnecting. The frame's header carries this keeper's protocol version, which
                // lets the client report the mismatch.
                let reply = ReplyTo {
                    client: key,
                    sequence: 0,
                };
                self.send_response(poller, reply, &Response::Done, Vec::new());
            }
            Ok(Some(_)) | Err(_) => {}
        }
        self.disconnect(poller, key);
        None
    }

    pub(super) fn send_response(
        &mut self,
        poller: &mut Poller,
        reply: ReplyTo,
        response: &Response,
        descriptors: Vec<OwnedFd>,
    ) {
        let body = match serde_json::to_vec(response) {
            Ok(body) => body,
            Err(error) => return eprintln!("failed to encode a response: {error}"),
        };
        let frame = Frame {
            kind: Kind::Response,
            sequence: reply.sequence,
            body,
            descriptors,
        };
        self.queue(poller, reply.client, frame);
    }

    /// Sends an event to all clients.
    pub(super) fn broadcast(&mut self, poller: &mut Poller, event: &Event) {
        let body = match serde_json::to_vec(event) {
            Ok(body) => body,
            Err(error) => return eprintln!("failed to encode an event: {error}"),
        };
        for key in self.keys() {
            let frame = Frame {
                kind: Kind::Event,
                sequence: 0,
                body: body.clone(),
                descriptors: Vec::new(),
            };
            self.queue(poller, key, frame);
        }
    }

    /// Sends a client a duplicate of `descriptor`, for the client to keep open.
    pub(super) fn send_stored_fd(&mut self, poller: &mut Poller, key: u64, stored: &StoredFd, descriptor: &OwnedFd) {
        let (Ok(body), Ok(duplicate)) = (serde_json::to_vec(stored), descriptor.try_clone()) else {
            eprintln!("failed to send a duplicate of the terminal or stdin of {}", stored.id);
            return;
        };
        let frame = Frame {
            kind: Kind::StoredFd,
            sequence: 0,
            body,
            descriptors: vec![duplicate],
        };
        self.queue(poller, key, frame);
    }

    fn queue(&mut self, poller: &mut Poller, key: u64, frame: Frame) {
        let Some(connection) = self.connections.get_mut(&key) else {
            return;
        };
        let bytes = match frame.encode() {
            Ok(bytes) => bytes,
            Err(error) => {
                eprintln!("disconnecting a client: {error}");
                return self.disconnect(poller, key);
            }
        };
        connection.unsent_bytes += bytes.len();
        connection.outgoing.push_back(OutgoingFrame {
            bytes,
            sent: 0,
            descriptors: frame.descriptors,
        });
        if connection.unsent_bytes > CLIENT_QUEUE_BYTES_MAX {
            eprintln!("disconnecting a client that is not reading");
            return self.disconnect(poller, key);
        }
        self.flush(poller, key);
    }

    /// Sends as much of a client's queue as its socket takes. Disconnects the client after an error.
    pub(super) fn flush(&mut self, poller: &mut Poller, key: u64) {
        let Some(connection) = self.connections.get_mut(&key) else {
            return;
        };
        if connection.flush(poller).is_err() {
            self.disconnect(poller, key);
        }
    }

    fn disconnect(&mut self, poller: &mut Poller, key: u64) {
        if let Some(connection) = self.connections.remove(&key) {
            poller.unwatch(&connection.socket, connection.token);
        }
    }
}

impl Connection {
    /// Sends what the socket takes, and watches for room for the rest.
    fn flush(&mut self, poller: &Poller) -> io::Result<()> {
        let is_blocked = match self.send_queued() {
            Ok(()) => false,
            Err(error) if would_block(&error) => true,
            Err(error) => return Err(error),
        };
        if is_blocked != self.waiting_to_write {
            self.waiting_to_write = is_blocked;
            let interest = if is_blocked {
                Interest::ReadAndWrite
            } else {
                Interest::Read
            };
            poller.set_interest(&self.socket, self.token, interest)?;
        }
        Ok(())
    }

    fn send_queued(&mut self) -> io::Result<()> {
        while let Some(frame) = self.outgoing.front_mut() {
            while frame.sent < frame.bytes.len() {
                // The descriptors travel with the first byte.
                let descriptors: Vec<_> = if frame.sent == 0 {
                    frame.descriptors.iter().map(AsFd::as_fd).collect()
                } else {
                    Vec::new()
                };
                let sent = send(&self.socket, &frame.bytes[frame.sent..], &descriptors)?;
                frame.sent += sent;
                self.unsent_bytes = self.unsent_bytes.saturating_sub(sent);
            }
            self.outgoing.pop_front();
        }
        Ok(())
    }
}
