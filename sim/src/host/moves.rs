//! The state of moves on a simulated host. The data of a container or of a slot's volumes is one number, its version,
//! and is named after the subject of its moves.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{MoveId, MoveSubject};
use shoal_worker_core::MoveRecord;

use crate::network::HostId;

/// What is on the host's disk. All of it survives a power loss.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostData {
    /// The version of each visible copy.
    pub(crate) copies: BTreeMap<String, u64>,
    /// The standalone containers that run. They restart with their host.
    pub(crate) standalone: BTreeSet<String>,
    pub(crate) records: BTreeMap<MoveId, StoredMove>,
}

/// A move's durable record.
#[derive(Debug, Clone)]
pub(crate) struct StoredMove {
    pub(crate) record: MoveRecord,
    /// The version in the target's staging.
    pub(crate) staged: u64,
}

/// The transfers that a worker process takes part in.
pub(crate) type Transfers = BTreeMap<MoveId, Transfer>;

/// One end of a transfer.
#[derive(Debug, Clone)]
pub(crate) struct Transfer {
    pub(crate) subject: MoveSubject,
    /// On the target: the source, until the transfer is cancelled.
    pub(crate) source: Option<HostId>,
    /// On the source: the version that the final pass has read.
    pub(crate) final_version: Option<u64>,
}
