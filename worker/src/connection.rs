//! Wraps a stream to another node so that every wait on it can be cancelled. Moves and standby copies use it.

use std::error::Error;
use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_peer::Stream;
use shoal_spawn::spawn_blocking;
use shoal_transfer::TransferError;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// A node's answer to a request. An error is a message for the user.
pub(crate) type Reply<T> = Result<T, String>;

/// Why a step of a move or of a data job failed, as a message for the user.
#[derive(Debug)]
pub(crate) struct StepError(pub(crate) String);

impl<E: Error> From<E> for StepError {
    fn from(error: E) -> Self {
        Self(shoal_fs::chain(&error))
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) cancel: CancellationToken,
}

/// Gives a thread blocking access to a connection.
pub(crate) struct BlockingStream {
    connection: Connection,
    runtime: Handle,
}

impl Connection {
    pub(crate) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        unless_cancelled(&self.cancel, self.stream.send(message)).await?
    }

    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        unless_cancelled(&self.cancel, self.stream.receive()).await?
    }

    /// Runs `copy` on a thread, and returns the connection with the result. Dropping the future cancels the copy. A
    /// failure closes the connection.
    pub(crate) async fn copy<T: Send + 'static>(
        self,
        copy: impl FnOnce(&mut BlockingStream) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<(Self, T), TransferError> {
        let guard = self.cancel.clone().drop_guard();
        let mut stream = BlockingStream::new(self);
        let copied = spawn_blocking(move || copy(&mut stream).map(|value| (stream.connection, value))).await;
        guard.disarm();
        copied.unwrap_or(Err(TransferError::Cancelled))
    }
}

impl BlockingStream {
    pub(crate) fn new(connection: Connection) -> Self {
        Self {
            connection,
            runtime: Handle::current(),
        }
    }

    pub(crate) fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.runtime.block_on(self.connection.send(message))
    }

    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        self.runtime.block_on(self.connection.receive())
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

/// Awaits `future`, or fails as soon as `cancel` is cancelled.
pub(crate) async fn unless_cancelled<T>(cancel: &CancellationToken, future: impl Future<Output = T>) -> io::Result<T> {
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(io::Error::other("it was cancelled")),
        value = future => Ok(value),
    }
}

/// Runs file system work on a thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StepError> + Send + 'static,
) -> Result<T, StepError> {
    spawn_blocking(work).await?
}
