//! Connects the blocking archive code to a client's streams. Every wait for the client ends if the request is cancelled.

use std::io::{self, BufWriter, Read, Write};

use bytes::{Buf, Bytes};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, future};
use shoal_image::archive::{ArchiveError, TarWriter, Walk};
use shoal_runtime::spec::IdMappings;
use shoal_spawn::spawn_blocking;
use tokio::sync::mpsc;

use super::access::Access;
use super::remapped::{CAPABILITY, to_container};
use crate::ContainerError;
use crate::limits::{COPY_CHUNK_BYTES, COPY_CHUNKS};

/// The chunks of a tar archive. If it is incomplete, the last item is an error. Dropping the stream stops the work.
pub type ArchiveStream = BoxStream<'static, Result<Bytes, ContainerError>>;

/// Archives the rest of a walk on another thread. `name` gives each entry's name in the archive, or omits the entry.
pub(super) fn send_archive(
    access: Access,
    walk: Walk,
    name: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + 'static,
) -> ArchiveStream {
    let (chunks, mut received) = mpsc::channel(COPY_CHUNKS);
    let work = spawn_blocking(move || {
        let out = BufWriter::with_capacity(
            COPY_CHUNK_BYTES,
            ToClient {
                access: &access,
                chunks,
            },
        );
        write_archive(walk, name, access.mappings(), out).map_err(|error| access.archive_error(error))
    });
    // After the last chunk, the stream yields the error of the work, if it failed.
    let failure = stream::once(work).filter_map(|joined| {
        let outcome = joined.unwrap_or(Err(ContainerError::Stopped));
        future::ready(outcome.err().map(Err))
    });
    stream::poll_fn(move |context| received.poll_recv(context))
        .map(Ok)
        .chain(failure)
        .boxed()
}

fn write_archive(
    mut walk: Walk,
    name: impl Fn(&[u8]) -> Option<Vec<u8>>,
    mappings: Option<&IdMappings>,
    out: impl Write,
) -> Result<(), ArchiveError> {
    let mut writer = TarWriter::new(out);
    while let Some(mut found) = walk.next_entry()? {
        let Some(path) = name(&found.entry.path) else { continue };
        found.entry.path = path;
        // Docker's client fails on an attribute that its file system does not support, so Docker sends only this one.
        found.entry.xattrs.retain(|(key, _)| key == CAPABILITY);
        if let Some(mappings) = mappings {
            to_container(&mut found.entry, mappings);
        }
        writer.append_found(found)?;
    }
    writer.finish().map(drop)
}

struct ToClient<'a> {
    access: &'a Access,
    chunks: mpsc::Sender<Bytes>,
}

impl Write for ToClient<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.access.wait(self.chunks.send(Bytes::copy_from_slice(bytes)))?;
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads an upload.
pub(super) struct FromClient<'a> {
    access: &'a Access,
    chunks: stream::Fuse<BoxStream<'static, io::Result<Bytes>>>,
    rest: Bytes,
}

impl<'a> FromClient<'a> {
    pub(super) fn new(access: &'a Access, chunks: BoxStream<'static, io::Result<Bytes>>) -> Self {
        Self {
            access,
            chunks: chunks.fuse(),
            rest: Bytes::new(),
        }
    }
}

impl Read for FromClient<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let Some(chunk) = self.access.wait(self.chunks.next())? else {
                return Ok(0);
            };
            self.rest = chunk?;
        }
        let count = self.rest.len().min(buffer.len());
        self.rest.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
