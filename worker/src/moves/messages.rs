//! The messages of the peer service `move`.
//!
//! The caller sends a [`MoveServiceRequest`]. For a move, the source answers with an [`Offer`], and then with `()` to
//! each [`Command`] before its data. It ends the final pass with the container's final state. Every answer is a
//! `Reply`. Serialized names are part of the wire format.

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

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) manifest: MoveManifest,
    /// One for each directory tree, in the order in which a pass sends them.
    pub(super) sizes: Vec<TreeSize>,
    /// The source knows [`Command::Resume`].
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
    /// The index of each tree follows, because the target has begun with a standby copy.
    Resume,
    LivePass,
    /// Answered once the subject has stopped.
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
