//! What a replica wants done, in order.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use crate::store::{Command, Image};
use crate::{Output, RestoreError};

/// One thing to do. Those that are [`Output`]s go out as they are.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all are outputs")]
pub(crate) enum Effect {
    /// For the shell.
    Output(Output),
    /// The tables begin anew from this image.
    Install {
        /// Which entry it reflects.
        index: u64,
        /// The image.
        image: Image,
    },
    /// An entry is committed: the tables follow.
    Committed(Committed),
    /// A majority said that this replica leads, after it was asked.
    StillLeads {
        /// Which question.
        question: u64,
    },
    /// Followers need an image of the tables: [`super::Replica::offer_image`].
    ImageWanted,
}

impl Effect {
    /// A message on its way; the image that a snapshot names travels beside it. `None`: one that can't be encoded, which
    /// there is not.
    pub(super) fn send(message: Message, offered: Option<&Image>) -> Option<Self> {
        let snapshot = offered.filter(|_| message.get_msg_type() == MessageType::MsgSnapshot).cloned();
        let bytes = message.write_to_bytes().ok()?;
        Some(Self::Output(Output::Send { to: message.to, message: bytes.into(), snapshot }))
    }
}

/// A committed entry.
#[derive(Debug)]
pub(crate) struct Committed {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// What it does to the tables; `None`: nothing.
    pub(crate) command: Option<Bytes>,
}

impl Committed {
    /// Extracts the command from a log entry. A membership change carries its command in the entry's context.
    pub(crate) fn of(entry: Entry) -> Self {
        let command = match entry.get_entry_type() {
            EntryType::EntryNormal => entry.data,
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => entry.context,
        };
        Self { index: entry.index, term: entry.term, command: (!command.is_empty()).then_some(command) }
    }

    /// Decodes the command, if the entry has one. An entry that fails to decode must never be skipped.
    pub(crate) fn decode(&self) -> Result<Option<Command>, RestoreError> {
        let decoded = self.command.as_ref().map(|bytes| shoal_proto::codec::decode(bytes));
        decoded.transpose().map_err(|source| RestoreError::Entry { index: self.index, source })
    }
}
