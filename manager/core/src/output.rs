//! The outputs of the control plane: the actions that it asks the shell to perform. The control plane does no I/O, and
//! the *shell* is the code around it that does.
//!
//! Order matters: each output is performed after those before it have completed. A message that depends on durable
//! state comes after the [`Persist`] that makes it durable, so a shell that performs outputs one by one cannot send it
//! too early.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_proto::codec::CodecError;
use shoal_proto::model::{
    AssignmentDiff, ClusterId, ControlError, ControlReply, ImagePlan, NodeId, Role, SecretOrConfig, SecretOrConfigId,
    Sensitive, Service, Task, Timestamp,
};

use crate::labels::dns::Provider;
use crate::store::{ChangeSet, Member, StoreSnapshot};
use crate::{RequestId, SessionId};

/// One action for the shell.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the most frequent one")]
pub enum Output {
    /// Write to the log, then feed [`crate::Input::Persisted`] back.
    Persist(Persist),
    /// Write this plane's own snapshot in the background, then feed [`crate::Input::SnapshotSaved`] back. Older
    /// snapshots may then be deleted.
    SaveSnapshot(Snapshot),
    /// Entries up to and including this index may be deleted, because a snapshot covers them.
    Compact { through: u64 },
    /// Send a message to another manager. It may be lost, duplicated or reordered.
    Send {
        /// The recipient's Raft ID.
        to: u64,
        /// An encoded `eraftpb.Message`.
        message: Bytes,
        /// The snapshot that the message refers to, to be sent with it as [`StoreSnapshot::encode`] encodes it. If
        /// there is one, the shell feeds [`crate::Input::SnapshotSent`] back.
        snapshot: Option<StoreSnapshot>,
    },
    /// Reply to a request.
    Reply {
        id: RequestId,
        outcome: Result<Answer, ControlError>,
        /// The log index that the reply reflects.
        index: u64,
    },
    /// Tell a worker that its lease is renewed, counting from when it sent the request.
    Renewed {
        node: NodeId,
        session: SessionId,
        /// As in [`crate::Input::Renew`].
        number: u64,
    },
    /// Send an assignment diff to a worker.
    Assign {
        node: NodeId,
        session: SessionId,
        /// The changes since the last diff.
        diff: AssignmentDiff,
    },
    /// Tell a worker where to fetch images, whom to serve and what to keep.
    ImagePlan {
        node: NodeId,
        session: SessionId,
        plan: ImagePlan,
    },
    /// Close a worker's stream. No [`crate::Input::SessionClosed`] is needed.
    CloseSession {
        node: NodeId,
        session: SessionId,
        reason: CloseReason,
    },
    /// Call a secret driver in the background, then feed [`crate::Input::DriverAnswered`] back within a bounded time,
    /// whatever the result.
    AskDriver(DriverRequest),
    /// Run the command in the background, then feed [`crate::Input::FloatingCommandEnded`] back within a bounded time.
    /// Kill it if leadership ends or another run is requested.
    RunFloatingCommand {
        started: Timestamp,
        command: FloatingCommand,
    },
    /// Like [`Self::RunFloatingCommand`], but update DNS and feed [`crate::Input::PublishingEnded`] back.
    PublishAddresses {
        started: Timestamp,
        records: AddressRecords,
    },
    /// Ask DNS for the addresses of these domains in the background, and feed [`crate::Input::DomainsLookedUp`] back.
    LookUpDomains(Vec<String>),
    /// The leader has changed.
    Leadership(Leadership),
    /// The managers or their addresses have changed. Lists all of them, including this one.
    Members(Vec<Member>),
    /// Objects have changed. These come in log order without gaps, except when a snapshot replaces the log
    /// ([`ChangeSet::resynced`]).
    Changed(ChangeSet),
}

/// Raft state to write durably and atomically.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Persist {
    /// The number to pass back in [`crate::Input::Persisted`].
    pub number: u64,
    /// A snapshot from the leader. The log restarts after it.
    pub snapshot: Option<SnapshotRecord>,
    /// Consecutive entries. They replace all entries from the first one's index onward.
    pub entries: Vec<LogEntry>,
    /// Term, vote and commit index.
    pub hard_state: Option<Bytes>,
    /// Whether it must be synced to disk before later outputs. That is unnecessary if only the commit index changed.
    pub must_sync: bool,
}

/// One entry of the log. Opaque to the shell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// The log index. Indexes start at 1 and have no gaps.
    pub index: u64,
    /// The term of the leader that created it.
    pub term: u64,
    /// An encoded `eraftpb.Entry`.
    pub bytes: Bytes,
}

/// The whole state at a log index, not yet encoded.
#[derive(Debug, Clone, PartialEq)]
pub struct Snapshot {
    /// The last entry that it covers.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// The store and the Raft membership.
    pub state: StoreSnapshot,
}

impl Snapshot {
    /// Encodes the snapshot, which takes seconds for a large swarm.
    pub fn record(&self) -> Result<SnapshotRecord, CodecError> {
        Ok(SnapshotRecord {
            index: self.index,
            term: self.term,
            bytes: self.state.encode()?.into(),
        })
    }
}

/// An encoded snapshot. Opaque to the shell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRecord {
    /// The last entry that it covers.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// The encoded store and Raft membership.
    pub bytes: Bytes,
}

/// The reply to a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// The reply to [`crate::Input::Request`].
    Control(ControlReply),
    /// The reply to [`crate::Input::Bootstrap`].
    Bootstrapped { cluster: ClusterId },
    /// The reply to [`crate::Input::AdmitNode`].
    Admitted {
        node: NodeId,
        /// The node's role. If it was admitted before, this is the stored role.
        role: Role,
    },
    /// The reply to [`crate::Input::JoinMember`].
    Joined {
        raft_id: u64,
        /// All managers, including the new one.
        members: Vec<Member>,
    },
    /// The reply to [`crate::Input::LeaveMember`].
    Left,
}

/// This manager's view of the leadership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Leadership {
    /// This manager is the leader and has caught up with all earlier entries. It accepts requests and sessions.
    Leader,
    /// Another manager leads, or no leader is known. Sessions were closed and pending requests answered before this
    /// output.
    Follower {
        /// The leader, if known.
        leader: Option<Member>,
    },
}

/// A request for the value of a driver-backed secret for one task.
#[derive(Debug, Clone, PartialEq)]
pub struct DriverRequest {
    /// Matches the response to this request.
    pub id: SecretOrConfigId,
    /// The plugin's name.
    pub driver: String,
    pub secret: Arc<SecretOrConfig>,
    pub task: Arc<Task>,
    /// The task's service, or `None` if it was removed.
    pub service: Option<Arc<Service>>,
}

/// The administrator's command line that tells a cloud or a DNS provider which node holds each floating address, and
/// which nodes serve routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FloatingCommand {
    pub command: Sensitive,
    pub environment: Vec<(&'static str, String)>,
}

/// The A and AAAA records that the published hosts must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressRecords {
    /// Each host with its provider, or with the reason why it has none.
    pub hosts: Vec<(String, Result<Provider, String>)>,
    /// Sorted. They replace the records of their own families only.
    pub addresses: Vec<IpAddr>,
}

/// The reason why a worker's stream is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    /// This manager is not the leader, so the worker should look for the leader.
    NotLeader,
    /// The node is not, or no longer, in the swarm.
    UnknownNode,
    /// The node opened another session.
    Replaced,
    /// This is not the node's current session, so it should open a new one.
    UnknownSession,
    /// The node missed its heartbeats.
    HeartbeatTimeout,
}
