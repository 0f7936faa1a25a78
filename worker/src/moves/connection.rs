//! The messages of the peer service `move`, and a connection whose waits can be cancelled.
//!
//! The caller sends a [`Request`]. For a move, the source answers with an [`Offer`], and then with `()` to each
//! [`Command`] before its data. It ends the final pass with the container's final state. Every answer is a [`Reply`].
//! Serialized names are part of the wire format.

use std::io::{self, Read, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_engine::MoveManifest;
use shoal_peer::Stream;
use shoal_proto::model::MoveId;
use shoal_transfer::TransferError;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::StepError;

pub(super) const SERVICE: &str = "move";

/// An error is a message for the user.
pub(super) type Reply<T> = Result<T, String>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// From the move's target. If it has connected before, the answer says why that connection failed.
    Move(MoveId),
    /// From a manager: a container's name, ID or ID prefix.
    FindContainer(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) manifest: MoveManifest,
    /// One for each directory tree, in the order in which a pass sends them.
    pub(super) sizes: Vec<TreeSize>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct TreeSize {
    pub(super) bytes: u64,
    pub(super) files: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Command {
    /// Send the image with this digest.
    Image(String),
    LivePass,
    /// Answered once the subject has stopped.
    FinalPass,
}

/// A stream to the other node of a move.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stream: Stream,
    pub(super) cancel: CancellationToken,
}

/// Gives a thread blocking access to a connection.
pub(super) struct BlockingStream {
    connection: Connection,
    runtime: Handle,
}

impl Connection {
    pub(super) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        unless_cancelled(&self.cancel, self.stream.send(message)).await?
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        unless_cancelled(&self.cancel, self.stream.receive()).await?
    }

    /// Runs `copy` on a thread, and cancels it if the future is dropped. A failure closes the connection.
    pub(super) async fn copy<T: Send + 'static>(
        self,
        copy: impl FnOnce(&mut BlockingStream) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<(Self, T), TransferError> {
        let guard = self.cancel.clone().drop_guard();
        let mut stream = BlockingStream { connection: self, runtime: Handle::current() };
        let copied =
            tokio::task::spawn_blocking(move || copy(&mut stream).map(|value| (stream.connection, value))).await;
        guard.disarm();
        copied.unwrap_or(Err(TransferError::Cancelled))
    }
}

impl Read for BlockingStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Connection { stream, cancel } = &mut self.connection;
        self.runtime.block_on(unless_cancelled(cancel, stream.read(into)))?
    }
}

impl Write for BlockingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Connection { stream, cancel } = &mut self.connection;
        self.runtime.block_on(unless_cancelled(cancel, stream.write(bytes)))?
    }

    fn flush(&mut self) -> io::Result<()> {
        let Connection { stream, cancel } = &mut self.connection;
        self.runtime.block_on(unless_cancelled(cancel, stream.flush()))?
    }
}

pub(super) async fn unless_cancelled<T>(cancel: &CancellationToken, future: impl Future<Output = T>) -> io::Result<T> {
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(io::Error::other("the move was cancelled")),
        value = future => Ok(value),
    }
}

/// Runs file system work on a thread.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StepError> + Send + 'static,
) -> Result<T, StepError> {
    tokio::task::spawn_blocking(work).await?
}

#[cfg(test)]
mod formats {
    use shoal_format_tests::MessagePack;

    use super::*;
    use crate::FoundContainer;

    #[test]
    fn messages() {
        MessagePack.check_samples::<Request>("move-request");
        MessagePack.check_samples::<Reply<Offer>>("move-offer");
        MessagePack.check_samples::<Command>("move-command");
        MessagePack.check_samples::<Reply<shoal_engine::FinalState>>("move-final-state");
        MessagePack.check_samples::<Reply<Option<FoundContainer>>>("move-found-container");
    }
}
