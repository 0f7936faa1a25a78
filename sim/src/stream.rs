//! Streams between workers and managers. Frames arrive in order and without loss until the stream breaks.
//!
//! This module owns the frames in transit and tracks which ends are open. Across a partition frames wait, as with TCP
//! retransmission, until it heals or one end gives up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_manager_core::CloseReason;
use shoal_proto::model::{
    AssignmentDiff, AttachmentId, AttachmentSpec, DataJobReports, Departure, ImagePlan, ImageReport, MoveReports,
    NodeId, PathFaults, Revision, TaskId, TaskReport, Timestamp, Verification, VolumeReport,
};

use crate::host::SwarmInfo;
use crate::network::HostId;

/// One stream between a worker and a manager.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) agent: HostId,
    pub(crate) node: NodeId,
    /// The generation of the worker's daemon.
    pub(crate) agent_generation: u64,
    pub(crate) manager: HostId,
    /// From the worker.
    pub(crate) up: Channel<Up>,
    /// To the worker.
    pub(crate) down: Channel<Down>,
    pub(crate) agent_open: bool,
    pub(crate) manager_open: bool,
    /// When the manager last received anything from the worker's host, including keep-alives.
    pub(crate) manager_last_received: Timestamp,
}

/// The direction of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Up,
    Down,
}

/// A frame from a worker.
#[derive(Debug)]
pub(crate) enum Up {
    Heartbeat,
    /// A heartbeat that also requests a lease renewal.
    Renew(u64),
    /// A heartbeat that also announces that the node is about to go away.
    Departure(Departure),
    Reports(Vec<TaskReport>),
    /// The revision of the assignments that the worker has applied, and the tasks that have left their routes but to
    /// which its proxy still has requests open.
    Applied(Revision, BTreeSet<TaskId>),
    PathFaults(PathFaults),
    Verified(Verification),
    Images(ImageReport),
    Attachments(BTreeMap<AttachmentId, AttachmentSpec>),
    Moves(MoveReports),
    DataJobs(DataJobReports),
    LocalVolumes(VolumeReport),
    #[cfg(test)]
    Load(shoal_proto::model::LoadReport),
    Closed,
}

/// A frame from a manager.
#[derive(Debug)]
pub(crate) enum Down {
    Welcome,
    Assign(Box<AssignmentDiff>),
    SwarmInfo(SwarmInfo),
    HeartbeatReply,
    Renewed(u64),
    ImagePlan(ImagePlan),
    Closed {
        reason: Option<CloseReason>,
        /// The leader's host:port, if the reason is that another manager leads.
        leader: Option<String>,
    },
}

/// The frames in transit in one direction.
#[derive(Debug)]
pub(crate) struct Channel<F> {
    frames: VecDeque<(Timestamp, F)>,
    /// The arrival time of the last frame sent.
    last: Timestamp,
}

impl<F> Channel<F> {
    pub(crate) fn new() -> Self {
        Self {
            frames: VecDeque::new(),
            last: Timestamp(0),
        }
    }

    /// Sends a frame that arrives at `at`, but not before earlier frames. Returns its arrival time.
    pub(crate) fn send(&mut self, at: Timestamp, frame: F) -> Timestamp {
        self.last = self.last.max(at);
        self.frames.push_back((self.last, frame));
        self.last
    }

    /// Takes the next frame that has arrived.
    pub(crate) fn take(&mut self, now: Timestamp) -> Option<F> {
        self.frames.pop_front_if(|(at, _)| *at <= now).map(|(_, frame)| frame)
    }

    /// Returns whether no frames are in transit.
    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }
}

impl Stream {
    /// Returns whether both ends are closed.
    pub(crate) fn is_over(&self) -> bool {
        !self.agent_open && !self.manager_open
    }
}
