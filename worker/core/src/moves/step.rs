//! The steps of a move that the shell performs, and the inputs that it answers with.
//!
//! A move has at most one step in progress on a node. Every step is idempotent, because the core repeats it after a
//! failure or a restart. The shell keeps one durable record for each move, whose changes are synced before the step
//! that makes them is reported as done.
//!
//! The subject of a move is the standalone container or the volumes that it transfers. The source fences the subject to
//! keep it from being used or changed. The staging is the target's copy until it is published. The final pass copies
//! what changed while the subject was still running.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{MoveAssignment, MoveId, MoveProgress, MoveSubject};

/// One step of a move. Each is answered by one [`MoveInput::Done`], except for `Cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStep {
    /// Source: check that the subject can be moved, and from now on serve it to the target while it runs.
    Offer(Arc<MoveAssignment>),
    /// Source: record `Fenced`, check again that nothing else uses the volumes, and stop a standalone container.
    Fence,
    /// Source: send the final pass. The subject has stopped.
    SendFinal,
    /// Source: stop serving, lift the fence and delete the record.
    Release {
        /// Whether to start a standalone container again if `Fence` stopped it.
        restart: bool,
    },
    /// Source: delete the old copy, and then the record.
    DropOld,
    /// Target: connect to the source, check that the subject fits, record `Staging`, and copy it while it runs.
    Receive(Arc<MoveAssignment>),
    /// Target: receive and verify the final pass, and record `Verified`.
    ReceiveFinal,
    /// Target: turn the staging into the real container and volumes, and record `Published`.
    Publish,
    /// Target: start a standalone container, if it was running on the source.
    Start,
    /// Target: delete the staging and the record. Whatever has been published stays.
    Discard,
    /// Make the step in progress end soon, if it is a transfer. That step is still answered.
    Cancel,
}

/// What the shell tells the core about moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveInput {
    /// The records that were found at startup. Sent before `Adopted`.
    Found(Vec<MoveRecord>),
    /// The step in progress has ended. An error is a message for the user.
    Done { id: MoveId, result: Result<(), String> },
    /// `Receive` or `ReceiveFinal` has made progress.
    Progress { id: MoveId, progress: MoveProgress },
}

/// What the core needs from a move's durable record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRecord {
    pub id: MoveId,
    pub subject: MoveSubject,
    pub stage: MoveStage,
}

/// How far a move has durably come on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStage {
    /// Source: the subject must not be started, used, changed or removed.
    Fenced,
    /// Target: the staging is incomplete.
    Staging,
    /// Target: the staging is complete and synced.
    Verified,
    /// Target: the copy is visible.
    Published,
}

impl fmt::Display for MoveStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Offer(_) => "offer",
            Self::Fence => "fence",
            Self::SendFinal => "send the final pass",
            Self::Release { restart: true } => "release and restart",
            Self::Release { restart: false } => "release",
            Self::DropOld => "drop the old copy",
            Self::Receive(_) => "receive",
            Self::ReceiveFinal => "receive the final pass",
            Self::Publish => "publish",
            Self::Start => "start",
            Self::Discard => "discard the staging",
            Self::Cancel => "cancel",
        })
    }
}
