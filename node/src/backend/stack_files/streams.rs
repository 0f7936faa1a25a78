//! Connects code that blocks to a client's streams. A client that stalls loses its thread after a timeout.

use std::io::{self, BufWriter, Read, Write};

use bytes::{Buf as _, Bytes};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, future};
use shoal_api::ApiError;
use shoal_spawn::spawn_blocking;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::limits::{ARCHIVE_CHUNK_BYTES, ARCHIVE_CHUNKS, FILE_TRANSFER_STALL_TIMEOUT};

/// Runs `write` on a thread that may block, and returns its output as a stream. If `write` fails, the last item is its
/// error. If the stream is dropped, the next write on that thread fails.
pub(super) fn send_to_client(
    write: impl FnOnce(&mut dyn Write) -> Result<(), ApiError> + Send + 'static,
) -> BoxStream<'static, Result<Bytes, ApiError>> {
    let (chunks, mut received) = mpsc::channel(ARCHIVE_CHUNKS);
    let client = ToClient {
        runtime: Handle::current(),
        chunks,
    };
    let work = spawn_blocking(move || write(&mut BufWriter::with_capacity(ARCHIVE_CHUNK_BYTES, client)));
    let failure = stream::once(work).filter_map(|outcome| {
        let outcome = outcome.unwrap_or_else(|error| Err(ApiError::from_source(&error)));
        future::ready(outcome.err().map(Err))
    });
    stream::poll_fn(move |context| received.poll_recv(context))
        .map(Ok)
        .chain(failure)
        .boxed()
}

/// Writes a download.
struct ToClient {
    runtime: Handle,
    chunks: mpsc::Sender<Bytes>,
}

impl Write for ToClient {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match wait(&self.runtime, self.chunks.send(Bytes::copy_from_slice(bytes)))? {
            Ok(()) => Ok(bytes.len()),
            Err(_) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads an upload.
pub(super) struct FromClient {
    runtime: Handle,
    chunks: stream::Fuse<BoxStream<'static, io::Result<Bytes>>>,
    /// The part of the last chunk that has not been read yet.
    rest: Bytes,
}

impl FromClient {
    /// Must be called inside the runtime.
    pub(super) fn new(chunks: BoxStream<'static, io::Result<Bytes>>) -> Self {
        Self {
            runtime: Handle::current(),
            chunks: chunks.fuse(),
            rest: Bytes::new(),
        }
    }
}

impl Read for FromClient {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let Some(chunk) = wait(&self.runtime, self.chunks.next())? else {
                return Ok(0);
            };
            self.rest = chunk?;
        }
        let count = self.rest.len().min(buffer.len());
        self.rest.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// Blocks this thread until `work` is done, or until the client counts as stalled.
fn wait<T>(runtime: &Handle, work: impl Future<Output = T>) -> io::Result<T> {
    let outcome = runtime.block_on(async { timeout(FILE_TRANSFER_STALL_TIMEOUT, work).await });
    outcome.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the client has stalled"))
}
