//! Cluster volumes: storage that a plugin of the Container Storage Interface (CSI) makes and brings to the nodes whose
//! tasks use it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Availability, Labels, Meta, NodeId, SensitiveBytes, TaskId, Version, VolumeId};

/// A cluster volume in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Identity.
    pub id: VolumeId,
    /// Version and times.
    pub meta: Meta,
    /// The wish.
    pub spec: VolumeSpec,
    /// What its plugin has made.
    pub info: Option<VolumeInfo>,
    /// Its plugin has made it, or was asked to with an unknown outcome.
    pub may_exist: bool,
    /// Tasks that have it, from their placement to their end.
    pub users: BTreeMap<TaskId, VolumeUse>,
    /// Nodes that have it, or are on the way to or from that.
    pub publications: BTreeMap<NodeId, Publication>,
    /// It is forgotten once its plugin has deleted it.
    pub removed: bool,
    /// Why the last call of its plugin failed; empty: it did not.
    pub error: String,
}

impl Volume {
    /// One that is wished for and no more.
    #[must_use]
    pub fn new(id: VolumeId, spec: VolumeSpec) -> Self {
        let (meta, users, publications, error) = Default::default();
        Self { id, meta, spec, info: None, may_exist: false, users, publications, removed: false, error }
    }
}

/// What a user asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeSpec {
    /// Unique in the swarm, letter case aside.
    pub name: String,
    /// The volume's labels.
    pub labels: Labels,
    /// Mounts of `group:NAME` take any volume of this group.
    pub group: String,
    /// The plugin, as daemons were told its name.
    pub driver: String,
    /// For the plugin.
    pub options: Labels,
    /// Who may use it at once, and as what.
    pub access: VolumeAccess,
    /// Names of the swarm's secrets, by the keys that the plugin wants them under.
    pub secrets: Labels,
    /// It must be reached from one of these; none: from anywhere.
    pub requisite: Vec<Topology>,
    /// It had better be reached from these, the first first.
    pub preferred: Vec<Topology>,
    /// Bytes at least; zero: as the plugin likes.
    pub required_bytes: i64,
    /// Bytes at most; zero: no limit.
    pub limit_bytes: i64,
    /// Paused, no further task gets it; drained, those that have it end.
    pub availability: Availability,
}

/// A place, as a plugin tells them apart: `zone=a`, `rack=2`.
pub type Topology = Labels;

/// Who may use a volume at once, and as what.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeAccess {
    /// Which nodes.
    pub scope: VolumeScope,
    /// Which tasks.
    pub sharing: VolumeSharing,
    /// `None`: it is a block device.
    pub file_system: Option<VolumeFileSystem>,
}

/// How many nodes may have a volume at once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are swarm mode's")]
pub enum VolumeScope {
    #[default]
    Single,
    Multi,
}

/// Which tasks may have a volume at once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are swarm mode's")]
pub enum VolumeSharing {
    #[default]
    None,
    ReadOnly,
    OneWriter,
    All,
}

/// How a volume is mounted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeFileSystem {
    /// Empty: as the plugin likes.
    pub kind: String,
    /// As of mount(8).
    pub flags: Vec<String>,
}

/// What a plugin has made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeInfo {
    /// What the plugin calls it.
    pub handle: String,
    /// Zero: not known.
    pub capacity_bytes: i64,
    /// Said again in later calls.
    pub context: Labels,
    /// Where it is reached from; none: anywhere.
    pub topologies: Vec<Topology>,
}

/// How a task has a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    /// The task's.
    pub node: NodeId,
    /// Places among the mounts of its spec.
    pub mounts: BTreeSet<usize>,
    /// One of them is not read-only.
    pub writes: bool,
}

/// How a node has a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// How far.
    pub state: PublicationState,
    /// Tells it from earlier ones of the same node: the volume's version before it.
    pub since: Version,
    /// What the plugin calls the node.
    pub node_handle: String,
    /// From the plugin's controller to its part on the node.
    pub context: Labels,
}

/// The way of a volume to a node and back, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublicationState {
    /// The controller is to attach it.
    PendingPublish,
    /// The node may mount it.
    Published,
    /// The node is to unmount it.
    PendingNodeUnpublish,
    /// The controller is to detach it.
    PendingUnpublish,
}

/// What a plugin says of the node that it runs on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiNode {
    /// What it calls the node.
    pub handle: String,
    /// Zero: no limit.
    pub volumes_max: u64,
    /// Where the node is.
    pub topology: Topology,
}

/// All that a plugin is told of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeBrief {
    /// Which.
    pub id: VolumeId,
    /// The wish.
    pub spec: VolumeSpec,
    /// Empty until it is made.
    pub info: VolumeInfo,
    /// What its secrets hold, by their keys.
    pub secrets: BTreeMap<String, SensitiveBytes>,
}

/// A volume that a worker is to mount or to unmount, by the state of the publication.
pub type VolumeAssignment = (VolumeBrief, Publication);

/// Volumes that a worker has unmounted, each with [`Publication::since`].
pub type ReleasedVolumes = BTreeMap<VolumeId, Version>;

/// What the controller of a volume's plugin is to do. Each may be done twice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are CSI's")]
pub enum VolumeOrder {
    Create,
    Publish { node: NodeId, handle: String },
    Unpublish { node: NodeId, handle: String },
    Delete,
}

/// What came of a [`VolumeOrder`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are CSI's")]
pub enum VolumeOutcome {
    Created(VolumeInfo),
    Published {
        node: NodeId,
        context: Labels,
    },
    Unpublished {
        node: NodeId,
    },
    Deleted,
    /// Nothing was done.
    Refused(String),
    /// It may have been done, or a part of it.
    Failed(String),
}
