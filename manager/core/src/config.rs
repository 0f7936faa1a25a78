//! The control plane's startup inputs: its Raft identity, its timing, and the state restored from the log.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_proto::codec::CodecError;
use shoal_proto::model::NodeId;

use crate::{LogEntry, SnapshotRecord};

/// The identity and timing of a control plane.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PlaneConfig {
    /// The Raft member ID. It is random for the first node of a swarm; other nodes receive it in
    /// [`crate::Answer::Joined`]. It is never zero and never reused.
    pub raft_id: u64,
    pub node: NodeId,
    /// 256 random bits, fresh at each start. They seed object IDs and election timeouts.
    pub seed: [u64; 4],
    /// The interval between [`crate::Input::Tick`]s.
    pub tick: Duration,
    /// The minimum number of ticks without a leader before an election. The maximum is 1.5 times this.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
}

impl PlaneConfig {
    /// Creates a configuration that elects a new leader in well under a second: 50 ms ticks, and elections after 9 to
    /// 14 ticks.
    #[must_use]
    pub fn new(raft_id: u64, node: NodeId, seed: [u64; 4]) -> Self {
        Self {
            raft_id,
            node,
            seed,
            tick: Duration::from_millis(50),
            election_ticks: 9,
            heartbeat_ticks: 2,
        }
    }
}

/// The contents of the write-ahead log at startup. If it is empty, the control plane waits to be bootstrapped or joined
/// to a swarm.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The last hard state.
    pub hard_state: Option<Bytes>,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotRecord>,
    /// Consecutive entries. Those covered by the snapshot are skipped.
    pub entries: Vec<LogEntry>,
}

const UNREADABLE: &str = "which is damaged or from a newer release (this manager needs an upgrade)";

/// The restored log is invalid or unreadable.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The snapshot is damaged or has an unsupported format version.
    #[error("failed to read the Raft snapshot at index {index}, {UNREADABLE}")]
    Snapshot {
        index: u64,
        #[source]
        source: CodecError,
    },
    /// The command in a log entry cannot be decoded.
    #[error("failed to read Raft entry {index}, {UNREADABLE}")]
    Entry {
        index: u64,
        #[source]
        source: CodecError,
    },
    /// An entry or the hard state is damaged or has an unsupported format version.
    #[error("failed to read the {what}")]
    Record {
        /// The kind of record.
        what: &'static str,
        #[source]
        source: protobuf::ProtobufError,
    },
    /// Entries are missing between the snapshot and the first entry, or between entries.
    #[error("failed to read entry {found} of the log: entry {expected} is missing before it")]
    Gap {
        /// The index of the missing entry.
        expected: u64,
        /// The index of the entry found in its place.
        found: u64,
    },
    /// The Raft library rejected the configuration.
    #[error("failed to start Raft")]
    Consensus(#[from] raft::Error),
}
