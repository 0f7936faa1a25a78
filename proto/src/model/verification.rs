//! Results of comparing each node's kernel network state with the desired state.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use super::{
    NetworkId, NetworkService, NodeId, PeerEndpoints, Revision, ServiceEndpoints, ServiceId, TaskId, TaskTraffic,
};

/// One node's report after comparing its kernel state with its assignments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// The request number from [`AssignmentDiff::verify`](super::AssignmentDiff::verify).
    pub number: u64,
    /// The revision of the assignment set that the node had.
    pub revision: Revision,
    /// The [`EndpointDigest`] of that set.
    pub digest: u64,
    /// One line for each difference that was found and reapplied, or the reason why the comparison failed.
    pub outcome: Result<Vec<String>, String>,
    /// Traffic counters for each task that has its own network namespace.
    #[serde(default)]
    pub traffic: BTreeMap<TaskId, TaskTraffic>,
}

/// The verification result for one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostVerification {
    pub node: NodeId,
    pub hostname: String,
    pub state: HostState,
}

/// The outcome of verifying one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostState {
    /// The node completed the comparison.
    Compared {
        /// One line per difference. Empty if the kernel matches the desired state.
        differences: Vec<String>,
    },
    /// The node could not complete the comparison.
    Failed { reason: String },
    /// The node did not respond in time.
    #[serde(rename = "Silent")]
    TimedOut,
    /// The node is down, so it is assumed to serve no traffic.
    Down,
}

/// A digest of a node's load-balancing, discovery and peer state. Equal sets have the same digest on every node. It is
/// 64-bit FNV-1a over the entries in key order.
#[derive(Debug, Clone, Copy)]
pub struct EndpointDigest(u64);

impl Default for EndpointDigest {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl EndpointDigest {
    /// Computes the digest of a complete set.
    #[must_use]
    pub fn compute<'a>(
        services: impl Iterator<Item = (ServiceId, &'a ServiceEndpoints)>,
        discovery: impl Iterator<Item = ((NetworkId, ServiceId), &'a NetworkService)>,
        peers: impl Iterator<Item = ((NetworkId, NodeId), &'a PeerEndpoints)>,
    ) -> u64 {
        let mut digest = Self::default();
        for entry in services {
            entry.hash(&mut digest);
        }
        for entry in discovery {
            entry.hash(&mut digest);
        }
        for entry in peers {
            entry.hash(&mut digest);
        }
        digest.finish()
    }
}

impl Hasher for EndpointDigest {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
