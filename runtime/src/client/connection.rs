//! One connection to the keeper. Requests are written under a lock, responses are matched by sequence number, and
//! events go to the subscribers. A dedicated thread reads until the connection closes.

use std::collections::HashMap;
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::client::KeeperError;
use crate::client::events::Subscribers;
use crate::client::fd_store::FdStore;
use crate::limits::CALL_TIMEOUT;
use crate::state::Event;
use crate::wire::{Decoder, Frame, FrameError, KeeperRequest, Kind, Response, receive, send_all};

/// An open connection. The locks guard the socket and the callers' channels, and are not held while waiting.
#[derive(Debug)]
pub(super) struct Connection {
    socket: UnixStream,
    /// Held while a request is sent, so that the frames of concurrent calls do not interleave.
    writing: Mutex<()>,
    pending: Mutex<PendingCalls>,
    sequence: AtomicU32,
    /// The keeper's format version, from the handshake. Only a takeover changes it, and that ends the connection.
    format_version: OnceLock<u32>,
    /// The keeper's protocol version, if a mismatch ended the connection.
    unsupported_version: OnceLock<u8>,
}

/// Receivers for unsolicited messages: events and file descriptors.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pub(super) subscribers: Subscribers,
    pub(super) fd_store: FdStore,
}

/// Calls that await a response, by sequence number. `None` once the connection is lost.
type PendingCalls = Option<HashMap<u32, SyncSender<Reply>>>;

/// A response and its attached file descriptors.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) response: Response,
    pub(super) descriptors: Vec<OwnedFd>,
}

impl Connection {
    /// Connects without sending anything.
    pub(super) fn open(path: &Path) -> Result<Self, KeeperError> {
        let socket = UnixStream::connect(path).map_err(|source| KeeperError::Connect {
            socket: path.to_owned(),
            source,
        })?;
        Ok(Self {
            socket,
            writing: Mutex::new(()),
            pending: Mutex::new(Some(HashMap::new())),
            sequence: AtomicU32::new(1),
            format_version: OnceLock::new(),
            unsupported_version: OnceLock::new(),
        })
    }

    /// Performs the `Hello` handshake once, and returns the keeper's format version. The reader thread must already be
    /// running.
    pub(super) fn handshake(&self) -> Result<u32, KeeperError> {
        if let Some(version) = self.format_version.get() {
            return Ok(*version);
        }
        match self.call(&KeeperRequest::Hello)?.response {
            Response::Welcome(welcome) => Ok(*self.format_version.get_or_init(|| welcome.format_version)),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends a request and waits for the response.
    pub(super) fn call(&self, request: &KeeperRequest) -> Result<Reply, KeeperError> {
        self.call_with(request, Vec::new())
    }

    /// Sends a request with file descriptors and waits for the response.
    pub(super) fn call_with(&self, request: &KeeperRequest, descriptors: Vec<OwnedFd>) -> Result<Reply, KeeperError> {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let body = serde_json::to_vec(request).map_err(|error| KeeperError::Protocol(error.to_string()))?;
        let frame = Frame {
            kind: Kind::Request,
            sequence,
            body,
            descriptors,
        };
        let bytes = frame
            .encode()
            .map_err(|error| KeeperError::Protocol(error.to_string()))?;
        let (sender, receiver) = sync_channel(1);
        match self.pending.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            Some(pending) => pending.insert(sequence, sender),
            None => return Err(self.disconnected()),
        };
        {
            let _write_guard = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
            let descriptors: Vec<_> = frame.descriptors.iter().map(AsFd::as_fd).collect();
            if send_all(self.socket.as_fd(), &bytes, &descriptors).is_err() {
                self.forget(sequence);
                return Err(self.disconnected());
            }
        }
        match receiver.recv_timeout(CALL_TIMEOUT) {
            Ok(Reply {
                response: Response::Failed(failure),
                ..
            }) => Err(KeeperError::Rejected(failure)),
            Ok(reply) => Ok(reply),
            Err(RecvTimeoutError::Disconnected) => Err(self.disconnected()),
            Err(RecvTimeoutError::Timeout) => {
                self.forget(sequence);
                Err(KeeperError::Timeout {
                    seconds: CALL_TIMEOUT.as_secs(),
                })
            }
        }
    }

    /// Reads until the connection closes, then fails all pending calls.
    pub(super) fn read(&self, inbox: &Inbox) {
        // The connection is unusable whether the keeper exited or sent invalid data.
        if let Err(error) = self.read_frames(inbox)
            && let Ok(FrameError::Version(version)) = error.downcast()
        {
            self.unsupported_version.get_or_init(|| version);
        }
        self.close();
        // Dropping the senders wakes every waiting call with a disconnection.
        self.pending.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Closes the connection.
    pub(super) fn close(&self) {
        // This fails only if the connection is already closed.
        let _gone = self.socket.shutdown(Shutdown::Both);
    }

    fn read_frames(&self, inbox: &Inbox) -> io::Result<()> {
        let mut decoder = Decoder::default();
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let received = receive(self.socket.as_fd(), &mut buffer)?;
            if received.bytes == 0 {
                return Ok(());
            }
            decoder
                .push(&buffer[..received.bytes], received.descriptors)
                .map_err(io::Error::other)?;
            while let Some(frame) = decoder.next().map_err(io::Error::other)? {
                self.handle_frame(frame, inbox)?;
            }
        }
    }

    fn handle_frame(&self, frame: Frame, inbox: &Inbox) -> io::Result<()> {
        match frame.kind {
            Kind::Event => {
                let event = serde_json::from_slice::<Event>(&frame.body)?;
                inbox.fd_store.handle_event(&event);
                inbox.subscribers.publish(&event);
            }
            Kind::StoredFd => {
                if let Some(descriptor) = frame.descriptors.into_iter().next() {
                    inbox.fd_store.insert(serde_json::from_slice(&frame.body)?, descriptor);
                }
            }
            Kind::Response => {
                let response = serde_json::from_slice::<Response>(&frame.body)?;
                let waiter = {
                    let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
                    pending.as_mut().and_then(|pending| pending.remove(&frame.sequence))
                };
                if let Some(waiter) = waiter {
                    // The caller may have just timed out. Dropping the reply then closes its descriptors.
                    let _given_up = waiter.try_send(Reply {
                        response,
                        descriptors: frame.descriptors,
                    });
                }
            }
            Kind::Request => return Err(io::Error::other("the keeper sent a request")),
        }
        Ok(())
    }

    /// Returns the error for a call on a lost connection, with the cause if that was a version mismatch.
    fn disconnected(&self) -> KeeperError {
        match self.unsupported_version.get() {
            Some(&version) => KeeperError::UnsupportedVersion { version },
            None => KeeperError::Disconnected,
        }
    }

    fn forget(&self, sequence: u32) {
        if let Some(pending) = self.pending.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            pending.remove(&sequence);
        }
    }
}

/// Returns the error for a response whose type does not match the request.
pub(super) fn unexpected(response: &Response) -> KeeperError {
    let text = format!("{response:?}");
    KeeperError::Protocol(format!(
        "unexpected response type: {}",
        text.chars().take(64).collect::<String>()
    ))
}

const READ_BYTES: usize = 64 << 10;
