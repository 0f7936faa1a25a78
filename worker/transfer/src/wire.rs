//! The messages with which a directory tree is copied. A *pass* is one round of them, from `Begin` to `End`, which
//! sends what has changed since the previous round.
//!
//! Each message is a 32-bit length and a MessagePack body. Their names are part of the protocol between nodes. Paths
//! are bytes, because they need not be UTF-8.

use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::limits::{BLOCK_BYTES_MAX, MESSAGE_BYTES_MAX};
use crate::{Progress, Summary, TransferError};

/// The first 128 bits of a BLAKE3 hash.
pub(crate) type Hash = (u64, u64);

/// Seconds and nanoseconds since the Unix epoch.
pub(crate) type Time = (i64, i64);

pub(crate) fn hash(data: &[u8]) -> Hash {
    let hash = blake3::hash(data);
    let (words, _) = hash.as_bytes().as_chunks();
    (u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1]))
}

/// The kind of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pass {
    /// The tree may be changing.
    Live,
    /// Nothing writes to the tree. The copy is verified.
    Final,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Directory,
    File,
    Symlink {
        target: Vec<u8>,
    },
    /// Another name of an earlier entry.
    HardLink {
        target: Vec<u8>,
    },
    /// A device, FIFO or socket. `file_type` is the `S_IFMT` part of its mode.
    Special {
        file_type: u32,
        device: u64,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) mode: u32,
    pub(crate) accessed: Time,
    pub(crate) modified: Time,
    /// Names and values, sorted by name.
    pub(crate) extended: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Starts a pass that reads `bytes` of files.
    Begin {
        pass: Pass,
        bytes: u64,
        entries: u64,
    },
    /// Removes a file or an empty directory.
    Remove {
        path: Vec<u8>,
    },
    Create {
        path: Vec<u8>,
        kind: Kind,
    },
    /// Selects the file for the following `Data` and `Hole` messages, and sets its size.
    Open {
        path: Vec<u8>,
        size: u64,
    },
    /// Followed by `length` bytes.
    Data {
        offset: u64,
        length: u64,
        hash: Hash,
    },
    /// Punches a hole into the open file.
    Hole {
        offset: u64,
        length: u64,
    },
    SetAttributes {
        path: Vec<u8>,
        attributes: Attributes,
    },
    /// Ends a pass. A final pass includes the fingerprint of the sender's listing.
    End {
        fingerprint: Option<Hash>,
    },
    /// From the receiver, before any pass: starts the description of a tree that it already has. Each entry follows as
    /// a `Create`, each of its blocks as a `Data` without the bytes, and then `End`. Nodes before format version 9 do
    /// not know this message.
    Index {
        block_size: u64,
    },
    /// From the receiver: the pass is on its disk.
    Synced {
        is_identical: bool,
    },
}

impl Message {
    pub(crate) fn write(&self, stream: &mut impl Write) -> Result<(), TransferError> {
        let body =
            shoal_proto::codec::encode(self).map_err(|error| TransferError::Connection(io::Error::other(error)))?;
        let written = stream
            .write_all(&(body.len() as u32).to_be_bytes())
            .and_then(|()| stream.write_all(&body));
        written.map_err(TransferError::Connection)
    }

    pub(crate) fn read(stream: &mut impl Read) -> Result<Self, TransferError> {
        let mut length = [0; 4];
        stream.read_exact(&mut length).map_err(TransferError::Connection)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(TransferError::Protocol("a message is too large"));
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).map_err(TransferError::Connection)?;
        shoal_proto::codec::decode(&body).map_err(|_| TransferError::Protocol("a message cannot be decoded"))
    }
}

pub(crate) fn path_bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

/// Reads one pass, checks its blocks, and gives each message with its data to `consume`.
pub(crate) fn read_pass(
    input: &mut impl Read,
    progress: &Progress,
    mut consume: impl FnMut(Message, &[u8]) -> Result<(), TransferError>,
) -> Result<Summary, TransferError> {
    let begin @ Message::Begin { pass, bytes, entries } = Message::read(input)? else {
        return Err(TransferError::Protocol("expected the start of a pass"));
    };
    consume(begin, &[])?;
    progress.begin(bytes);
    let mut summary = Summary {
        pass,
        entries,
        bytes_sent: 0,
    };
    let mut data = Vec::new();
    loop {
        progress.check()?;
        let message = Message::read(input)?;
        match message {
            Message::Data {
                length, hash: expected, ..
            } if length <= BLOCK_BYTES_MAX => {
                data.resize(length as usize, 0);
                input.read_exact(&mut data).map_err(TransferError::Connection)?;
                if hash(&data) != expected {
                    return Err(TransferError::Protocol("a block does not match its hash"));
                }
                consume(message, &data)?;
                summary.bytes_sent += length;
                progress.add_sent(length);
            }
            // A final pass must end with a fingerprint, and a live pass without one.
            Message::End { fingerprint } if fingerprint.is_some() == (pass == Pass::Final) => {
                return consume(message, &[]).map(|()| summary);
            }
            Message::Remove { .. }
            | Message::Create { .. }
            | Message::Open { .. }
            | Message::Hole { .. }
            | Message::SetAttributes { .. } => consume(message, &[])?,
            Message::Begin { .. }
            | Message::Data { .. }
            | Message::End { .. }
            | Message::Index { .. }
            | Message::Synced { .. } => {
                return Err(TransferError::Protocol("unexpected message"));
            }
        }
    }
}
