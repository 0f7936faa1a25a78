//! What a replica wants done, in order.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::Output;
use crate::store::{Command, Image};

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
    /// What it does to the tables; `None`: nothing, or it is not of this version's words.
    pub(crate) command: Option<Bytes>,
}

impl Committed {
    /// The command, decoded.
    pub(crate) fn decode(&self) -> Option<Command> {
        self.command.as_ref().and_then(|bytes| shoal_proto::codec::decode(bytes).ok())
    }
}
