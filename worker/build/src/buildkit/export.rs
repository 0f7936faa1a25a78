//! Sends the files of a finished build to the client, as a directory (`--output type=local`) or as a tar archive.

use std::ffi::OsStr;
use std::fmt::Display;
use std::io::{self, BufWriter, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use prost::Message;
use shoal_image::LayerChain;
use shoal_image::archive::{Found, Root, TarWriter};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::metadata::MetadataMap;

use super::client::Client;
use super::limits::{CHUNK_BYTES, QUEUE_LENGTH};
use super::listing::to_stat;
use super::wire::session::packet::Kind;
use super::wire::session::{Chunk, Packet};
use crate::resources::blocking;
use crate::{BuildError, ErrorKind};

/// Sends the files as a tar archive. `output` is the position among the client's outputs.
pub(super) async fn send_tar(client: &Client, output: usize, chain: &LayerChain) -> Result<(), BuildError> {
    let root = mount(chain).await?;
    let (chunks, queue) = mpsc::channel(QUEUE_LENGTH);
    let write = blocking(move || {
        let sink = Sink {
            queue: &chunks,
            wrap: |data| Chunk { data },
        };
        let mut archive = TarWriter::new(BufWriter::with_capacity(CHUNK_BYTES, sink));
        for_each_entry(&root, |found| archive.append_found(found).map_err(failed))?;
        archive.finish().map(drop).map_err(failed)
    });
    let call = async { wait_for_end(start_call(client, output, queue).await?).await };
    // If the client fails, writing fails too, but only with a broken pipe. The call's error therefore comes first.
    let (called, written) = tokio::join!(call, write);
    called.and(written)
}

/// Sends the files as a directory. `output` is the position among the client's outputs.
///
/// The daemon first lists all entries. The client then requests the content of files by their position in that list,
/// and ends with a `Finish` packet, which the daemon echoes.
pub(super) async fn send_directory(client: &Client, output: usize, chain: &LayerChain) -> Result<(), BuildError> {
    let root = mount(chain).await?;
    let (packets, queue) = mpsc::channel(QUEUE_LENGTH);
    let call = start_call(client, output, queue);
    let listed_root = Arc::clone(&root);
    let listing_packets = packets.clone();
    let listing = blocking(move || send_listing(&listed_root, &listing_packets));
    let (mut requests, paths) = tokio::try_join!(call, listing)?;
    while let Some(request) = requests.message().await.map_err(|status| failed(status.message()))? {
        match (request.kind(), paths.get(request.id as usize)) {
            (Kind::Request, Some(path)) => {
                let root = Arc::clone(&root);
                let path = path.clone();
                let packets = packets.clone();
                blocking(move || send_file(&root, &path, request.id, &packets).map_err(failed)).await?;
            }
            (Kind::Finish, _) => {
                packets.send(request).await.map_err(failed)?;
                drop(packets);
                return wait_for_end(requests).await;
            }
            (Kind::Error, _) => return Err(failed(String::from_utf8_lossy(&request.data))),
            (kind, _) => return Err(failed(format!("unexpected packet {kind:?} for entry {}", request.id))),
        }
    }
    Err(failed("the transfer ended early"))
}

async fn mount(chain: &LayerChain) -> Result<Arc<Root>, BuildError> {
    let layers = chain.lower_dirs();
    blocking(move || Root::overlay(&layers, None).map(Arc::new).map_err(failed)).await
}

async fn start_call<M: Message + Default + 'static>(
    client: &Client,
    output: usize,
    queue: mpsc::Receiver<M>,
) -> Result<Streaming<M>, BuildError> {
    let mut metadata = MetadataMap::new();
    metadata.insert("buildkit-attachable-exporter-id", output.into());
    let call = client.call(
        "/moby.filesync.v1.FileSend/DiffCopy",
        metadata,
        ReceiverStream::new(queue).boxed(),
    );
    call.await.map_err(|status| failed(status.message()))
}

/// Waits until the client has written everything.
async fn wait_for_end<M>(mut responses: Streaming<M>) -> Result<(), BuildError> {
    loop {
        let response = responses.message().await.map_err(|status| failed(status.message()))?;
        if response.is_none() {
            return Ok(());
        }
    }
}

/// Visits everything below the root, with each directory before its contents. The root itself, whose path is empty, is
/// skipped.
fn for_each_entry(root: &Root, mut visit: impl FnMut(Found) -> Result<(), BuildError>) -> Result<(), BuildError> {
    let mut walk = root.walk(Path::new("/")).map_err(failed)?;
    while let Some(found) = walk.next_entry().map_err(failed)? {
        if !found.entry.path.is_empty() {
            visit(found)?;
        }
    }
    Ok(())
}

/// Sends a `Stat` packet for each entry, and an empty one that ends the listing. Returns the paths in the same order,
/// because the client requests a file by its position.
fn send_listing(root: &Root, packets: &mpsc::Sender<Packet>) -> Result<Vec<PathBuf>, BuildError> {
    let send = |stat| {
        packets
            .blocking_send(Packet {
                kind: Kind::Stat.into(),
                stat,
                ..Packet::default()
            })
            .map_err(failed)
    };
    let mut paths = Vec::new();
    for_each_entry(root, |found| {
        paths.push(OsStr::from_bytes(&found.entry.path).into());
        send(Some(to_stat(found.entry)))
    })?;
    send(None)?;
    Ok(paths)
}

/// Sends a file's content as `Data` packets, followed by an empty one that marks its end.
fn send_file(root: &Root, path: &Path, id: u32, packets: &mpsc::Sender<Packet>) -> io::Result<()> {
    let wrap = |data| Packet {
        kind: Kind::Data.into(),
        stat: None,
        id,
        data,
    };
    io::copy(
        &mut io::BufReader::with_capacity(CHUNK_BYTES, root.open_file(path)?),
        &mut Sink { queue: packets, wrap },
    )?;
    packets
        .blocking_send(wrap(Bytes::new()))
        .map_err(|_| io::ErrorKind::BrokenPipe.into())
}

/// Queues each write as a message.
struct Sink<'a, M, F> {
    queue: &'a mpsc::Sender<M>,
    wrap: F,
}

impl<M, F: Fn(Bytes) -> M> Write for Sink<'_, M, F> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(CHUNK_BYTES)];
        if !data.is_empty() {
            let message = (self.wrap)(Bytes::copy_from_slice(data));
            self.queue
                .blocking_send(message)
                .map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn failed(reason: impl Display) -> BuildError {
    BuildError::new(ErrorKind::System, format!("failed to export the files: {reason}"))
}
