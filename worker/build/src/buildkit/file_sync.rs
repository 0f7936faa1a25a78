//! Receives a directory from a client. The content goes into one pack file, so no path that the client sends is ever
//! created on the host.
//!
//! A transfer has two phases. The client first lists the directory's entries. The daemon then requests the files that
//! it lacks, by their position in the listing, and the client sends each as `Data` packets that end with an empty one.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Instant;

use futures_util::stream::{self, ReadyChunks, StreamExt as _};
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};

use super::client::{Client, append_metadata, call_error};
use super::limits::{PACKET_BATCH_MAX, REPORT_INTERVAL};
use super::listing::{Listed, Listing};
use super::progress::Vertex;
use super::wire::session::Packet;
use super::wire::session::packet::Kind;
use crate::context::{Context, ContextEntry};
use crate::error::BuildError;
use crate::resources::blocking;
use crate::spool::SpoolFile;

const ACTION: &str = "transfer files from the client";
pub(super) const STORE: &str = "store the build context";

/// A transfer whose listing is complete.
pub(super) struct Transfer {
    pub(super) entries: Vec<Listed>,
    requests: mpsc::Sender<Vec<Packet>>,
    packets: ReadyChunks<Streaming<Packet>>,
}

impl Transfer {
    /// Lists the client's directory `name`: all of it, or only `paths` and what their symbolic links lead to. The
    /// client leaves out what matches the `.dockerignore` patterns in `excludes`.
    pub(super) async fn list(
        client: &Client,
        name: &str,
        paths: &[String],
        excludes: &[String],
    ) -> Result<Self, BuildError> {
        let mut metadata = MetadataMap::new();
        append_metadata(&mut metadata, ["dir-name", "dir-name-encoded"], &[name]);
        append_metadata(&mut metadata, ["followpaths", "followpaths-encoded"], paths);
        append_metadata(
            &mut metadata,
            ["exclude-patterns", "exclude-patterns-encoded"],
            excludes,
        );
        // Sending must never hold up reading, because a client whose data is not read stops reading requests. The
        // channel therefore has room for both batches that are ever sent: all file requests, and the `Finish` packet.
        let (requests, batches) = mpsc::channel::<Vec<Packet>>(2);
        let batches = ReceiverStream::new(batches).flat_map(stream::iter).boxed();
        let mut packets: Streaming<Packet> = client
            .call("/moby.filesync.v1.FileSync/DiffCopy", metadata, batches)
            .await
            .map_err(|status| call_error(ACTION, &status))?;
        let mut listing = Listing::default();
        // A packet without an entry ends the listing.
        while let Some(stat) = expect(Kind::Stat, packets.next().await)?.stat {
            listing.push(&stat)?;
        }
        Ok(Self {
            entries: listing.entries,
            requests,
            packets: packets.ready_chunks(PACKET_BATCH_MAX),
        })
    }

    /// Writes the files that have no digest yet to their places in `pack`. Reports the bytes under `label`.
    pub(super) async fn receive(mut self, pack: File, vertex: &Vertex, label: &str) -> Result<Received, BuildError> {
        let mut writer = Writer::new(pack, self.entries);
        let mut ids: Vec<u32> = writer.pending.keys().copied().collect();
        ids.sort();
        let request = |id| Packet {
            kind: Kind::Request.into(),
            id,
            ..Packet::default()
        };
        // Sending fails only if the call has ended, and the next read then reports why.
        drop(self.requests.try_send(ids.into_iter().map(request).collect()));
        let mut reported = Instant::now();
        while !writer.pending.is_empty() {
            let batch = self
                .packets
                .next()
                .await
                .ok_or_else(|| protocol_error("the transfer ended early"))?;
            writer = blocking(move || {
                for packet in batch {
                    writer.write(&expect(Kind::Data, Some(packet))?)?;
                }
                Ok(writer)
            })
            .await?;
            if reported.elapsed() >= REPORT_INTERVAL {
                vertex.report(label, writer.bytes, 0, false).await;
                reported = Instant::now();
            }
        }

        // The client confirms the end of the transfer by echoing this packet.
        let finish = Packet {
            kind: Kind::Finish.into(),
            ..Packet::default()
        };
        drop(self.requests.try_send(vec![finish]));
        let reply = self.packets.next().await.and_then(|batch| batch.into_iter().next());
        expect(Kind::Finish, reply)?;
        vertex.report(label, writer.bytes, 0, true).await;
        Ok(writer.received)
    }
}

/// Returns the next packet of a transfer if it is of the expected kind.
fn expect(kind: Kind, next: Option<Result<Packet, Status>>) -> Result<Packet, BuildError> {
    match next {
        Some(Ok(packet)) if packet.kind == i32::from(kind) => Ok(packet),
        Some(Ok(packet)) if packet.kind() == Kind::Error => Err(protocol_error(&String::from_utf8_lossy(&packet.data))),
        Some(Ok(packet)) => Err(protocol_error(&format!(
            "expected {kind:?}, but got a packet of type {}",
            packet.kind
        ))),
        Some(Err(status)) => Err(call_error(ACTION, &status)),
        None => Err(protocol_error("the transfer ended early")),
    }
}

fn protocol_error(reason: &str) -> BuildError {
    BuildError::invalid(format!("failed to {ACTION}: {reason}"))
}

/// A directory whose files are all in the pack.
pub(super) struct Received {
    pub(super) entries: Vec<Listed>,
    pack: File,
}

impl Received {
    pub(super) fn into_context(self) -> Result<Context, BuildError> {
        let entry = |Listed { entry, offset, digest }| ContextEntry {
            entry,
            id: offset,
            digest: digest.unwrap_or_default(),
        };
        Context::new(
            self.entries.into_iter().map(entry).collect(),
            Box::new(SpoolFile(self.pack)),
        )
    }
}

/// Writes the `Data` packets of the requested files into the pack, and hashes them.
struct Writer {
    received: Received,
    /// The files that are not complete yet, by their position in the listing.
    pending: HashMap<u32, PartialFile>,
    /// The bytes written so far, over all files.
    bytes: u64,
}

/// The length and the hash of what has arrived of one file.
#[derive(Default)]
struct PartialFile {
    written: u64,
    hash: Sha256,
}

impl Writer {
    fn new(pack: File, entries: Vec<Listed>) -> Self {
        let needed = (0..).zip(&entries).filter(|(_, listed)| listed.needs_content());
        let pending = needed.map(|(id, _)| (id, PartialFile::default())).collect();
        Self {
            received: Received { entries, pack },
            pending,
            bytes: 0,
        }
    }

    fn write(&mut self, packet: &Packet) -> Result<(), BuildError> {
        let not_requested = || protocol_error(&format!("entry {} was not requested", packet.id));
        let PartialFile { written, hash } = self.pending.get_mut(&packet.id).ok_or_else(not_requested)?;
        let listed = self
            .received
            .entries
            .get_mut(packet.id as usize)
            .ok_or_else(not_requested)?;
        let missing = listed.entry.size - *written;
        if !packet.data.is_empty() {
            // A file that has grown since it was listed, such as a log, is cut at its listed size.
            let length = missing.min(packet.data.len() as u64) as usize;
            let data = &packet.data[..length];
            self.received
                .pack
                .write_all_at(data, listed.offset + *written)
                .map_err(BuildError::io(STORE))?;
            hash.update(data);
            *written += data.len() as u64;
            self.bytes += data.len() as u64;
        } else if missing == 0 {
            // An empty packet ends the file.
            listed.digest = Some(std::mem::take(hash).finalize().into());
            self.pending.remove(&packet.id);
        } else {
            // The file has ended before its listed size. It has shrunk, or the client could not open it and sent it as
            // empty.
            let path = String::from_utf8_lossy(&listed.entry.path);
            return Err(protocol_error(&format!(
                "{path:?} is unreadable, or changed during the transfer: check its permissions, or list it in \
                 .dockerignore"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::mirror::reserve;
    use super::super::wire::session::Stat;
    use super::*;

    /// Writes packets for a listing of a directory and two files of four bytes.
    fn write(packets: &[(u32, &'static str)]) -> Result<Writer, BuildError> {
        let mut listing = Listing::default();
        for (path, mode) in [("d", 1 << 31), ("d/a", 0o644), ("d/b", 0o644)] {
            listing.push(&Stat {
                path: path.into(),
                mode,
                size: 4,
                ..Stat::default()
            })?;
        }
        reserve(0, &mut listing.entries);
        let mut writer = Writer::new(tempfile::tempfile().unwrap(), listing.entries);
        for &(id, data) in packets {
            writer.write(&Packet {
                id,
                data: data.into(),
                ..Packet::default()
            })?;
        }
        Ok(writer)
    }

    #[test]
    fn interleaved_files_stay_within_their_places() {
        let writer = write(&[(2, "ef"), (1, "ab"), (2, "gh"), (2, ""), (1, "cd grown"), (1, "")]).unwrap();
        assert!(writer.pending.is_empty());
        assert_eq!(std::io::read_to_string(&writer.received.pack).unwrap(), "abcdefgh");
        assert_eq!(writer.received.entries[1].digest, Some(Sha256::digest(b"abcd").into()));
    }

    #[test]
    fn short_and_unrequested_files_are_refused() {
        for (packets, expected) in [
            (&[(1, "")][..], "\"d/a\" is unreadable"),
            (&[(0, "x")], "entry 0 was not requested"),
            (&[(3, "x")], "entry 3 was not requested"),
            (&[(1, "abcd"), (1, ""), (1, "x")], "entry 1 was not requested"),
        ] {
            let message = write(packets).err().unwrap().message;
            assert!(message.contains(expected), "{message}");
        }
    }
}
