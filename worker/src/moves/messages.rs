//! The messages of the peer service `move`.
//!
//! The caller sends a [`MoveServiceRequest`]. For a move, the source answers with an [`Offer`]. The target then sends
//! [`Command`]s, and the source acknowledges each with `()` before it sends the data. After the final pass, it also
//! sends the container's final state. Every answer is wrapped in a `Reply`. Serialized names are part of the wire
//! format.

use serde::{Deserialize, Serialize};
use shoal_engine::MoveManifest;
use shoal_proto::model::MoveId;

pub(super) const SERVICE: &str = "move";

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum MoveServiceRequest {
    /// From the move's target. If it has connected before, the answer says why that connection failed.
    Move(MoveId),
    /// From a manager: a container's name, ID or ID prefix.
    FindContainer(String),
}

/// The source's description of what it will send.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) manifest: MoveManifest,
    /// One for each directory tree, in the order in which a pass sends them.
    pub(super) sizes: Vec<TreeSize>,
    /// Whether the source understands [`Command::Resume`], which earlier releases do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) can_resume: bool,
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
    /// The target has filled its trees from a standby copy. It sends an index of each after this command, so that the
    /// source sends only the differences.
    Resume,
    /// Send the changes since the previous pass, while the subject still runs.
    LivePass,
    /// Send the remaining changes. The source answers once the subject has stopped.
    FinalPass,
}

#[cfg(test)]
mod formats {
    use shoal_format_tests::MessagePack;

    use super::*;
    use crate::FoundContainer;
    use crate::connection::Reply;

    #[test]
    fn messages() {
        MessagePack.check_samples::<MoveServiceRequest>("move-request");
        MessagePack.check_samples::<Reply<Offer>>("move-offer");
        MessagePack.check_samples::<Command>("move-command");
        MessagePack.check_samples::<Reply<shoal_engine::FinalState>>("move-final-state");
        MessagePack.check_samples::<Reply<Option<FoundContainer>>>("move-found-container");
    }
}
