//! The effects that the Raft node asks the control plane to perform, in order.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use crate::store::{Command, StoreSnapshot};
use crate::{Output, RestoreError};

/// One effect. [`Output`]s are passed to the shell unchanged.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all are outputs")]
pub(crate) enum Effect {
    /// For the shell.
    Output(Output),
    /// Replace the store with this snapshot.
    Install {
        /// The last log index that it covers.
        index: u64,
        store_snapshot: StoreSnapshot,
    },
    /// Apply a committed entry to the store.
    Committed(Committed),
    /// A quorum has confirmed this member's leadership (ReadIndex).
    LeadershipConfirmed {
        /// The number of the quorum check.
        check: u64,
    },
    /// A follower needs a snapshot of the store: call [`super::RaftNode::offer_snapshot`].
    SnapshotWanted,
}

impl Effect {
    /// Wraps an outgoing message, attaching the offered snapshot if the message refers to one. Returns `None` if
    /// encoding fails, which does not happen.
    pub(super) fn send(message: Message, offered: Option<&StoreSnapshot>) -> Option<Self> {
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        let snapshot = if is_snapshot { offered.cloned() } else { None };
        let bytes = message.write_to_bytes().ok()?;
        Some(Self::Output(Output::Send {
            to: message.to,
            message: bytes.into(),
            snapshot,
        }))
    }
}

/// A committed entry.
#[derive(Debug)]
pub(crate) struct Committed {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// The encoded command, or `None` if the entry does not change the store.
    pub(crate) command: Option<Bytes>,
}

impl Committed {
    /// Extracts the command from a log entry. A membership change carries its command in the entry's context.
    pub(crate) fn from_entry(entry: Entry) -> Self {
        let command = match entry.get_entry_type() {
            EntryType::EntryNormal => entry.data,
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => entry.context,
        };
        Self {
            index: entry.index,
            term: entry.term,
            command: (!command.is_empty()).then_some(command),
        }
    }

    /// Decodes the command, if the entry has one. An entry that fails to decode must never be skipped.
    pub(crate) fn decode(&self) -> Result<Option<Command>, RestoreError> {
        let decoded = self.command.as_ref().map(|bytes| shoal_proto::codec::decode(bytes));
        decoded.transpose().map_err(|source| RestoreError::Entry {
            index: self.index,
            source,
        })
    }
}
