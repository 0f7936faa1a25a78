//! Cluster volumes: storage that a Container Storage Interface (CSI) plugin creates and attaches to the nodes whose
//! tasks use it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Availability, Labels, Meta, NodeId, SensitiveBytes, TaskId, Version, VolumeId};

/// A cluster volume in the state store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub id: VolumeId,
    pub meta: Meta,
    pub spec: VolumeSpec,
    /// Set once the plugin has created the volume.
    pub info: Option<VolumeInfo>,
    /// The plugin has created the volume, or a create call had an unknown outcome.
    pub may_exist: bool,
    /// The tasks that use the volume, from when they are scheduled until they terminate.
    pub users: BTreeMap<TaskId, VolumeUse>,
    /// The nodes on which the volume is published, or is being published or unpublished.
    pub publications: BTreeMap<NodeId, Publication>,
    /// Removal was requested. The object is deleted once the plugin has deleted the volume.
    pub removed: bool,
    /// The error from the last plugin call. Empty if it succeeded.
    pub error: String,
}

impl Volume {
    /// Creates the object for a volume that the plugin has not created yet.
    #[must_use]
    pub fn new(id: VolumeId, spec: VolumeSpec) -> Self {
        Self {
            id,
            meta: Meta::default(),
            spec,
            info: None,
            may_exist: false,
            users: BTreeMap::new(),
            publications: BTreeMap::new(),
            removed: false,
            error: String::new(),
        }
    }
}

/// The user's specification of a cluster volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeSpec {
    /// Unique in the swarm, ignoring case.
    pub name: String,
    pub labels: Labels,
    /// A mount of `group:NAME` may use any volume in this group.
    pub group: String,
    /// The plugin's name, as configured on the daemons.
    pub driver: String,
    /// Parameters passed to the plugin.
    pub options: Labels,
    pub access: VolumeAccess,
    /// Maps each key that the plugin expects to the name of a swarm secret.
    pub secrets: Labels,
    /// The volume must be accessible from one of these topologies. Empty means no constraint.
    pub requisite: Vec<Topology>,
    /// Preferred topologies, in order of preference.
    pub preferred: Vec<Topology>,
    /// Minimum capacity. Zero lets the plugin choose.
    pub required_bytes: i64,
    /// Maximum capacity. Zero means no limit.
    pub limit_bytes: i64,
    /// A paused volume is not given to new tasks. Draining it also stops the tasks that use it.
    pub availability: Availability,
}

/// CSI topology segments, such as `zone=a` and `rack=2`.
pub type Topology = Labels;

/// A volume's access mode and access type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeAccess {
    pub scope: VolumeScope,
    pub sharing: VolumeSharing,
    /// `None` for a block device.
    pub file_system: Option<VolumeFileSystem>,
}

/// How many nodes may use a volume at once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeScope {
    #[default]
    Single,
    Multi,
}

/// Which tasks may use a volume at once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The file system type. Empty lets the plugin choose.
    pub kind: String,
    /// Mount options, as in mount(8).
    pub flags: Vec<String>,
}

/// The plugin's description of a volume that it created.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeInfo {
    /// The CSI volume ID.
    pub handle: String,
    /// Zero if unknown.
    pub capacity_bytes: i64,
    /// The CSI volume context, which is passed back in later calls.
    pub context: Labels,
    /// The topologies from which the volume is accessible. Empty means all.
    pub topologies: Vec<Topology>,
}

/// One task's use of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUse {
    /// The task's node.
    pub node: NodeId,
    /// Indexes into the mounts of the task's spec.
    pub mounts: BTreeSet<usize>,
    /// At least one of those mounts is writable.
    pub writes: bool,
}

/// The publication of a volume on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    pub state: PublicationState,
    /// The volume's version before this publication. Distinguishes it from earlier publications on the same node.
    pub since: Version,
    /// The CSI node ID.
    pub node_handle: String,
    /// The CSI publish context, which the controller plugin passes to the node plugin.
    pub context: Labels,
}

/// The stages of publishing a volume on a node and unpublishing it, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublicationState {
    /// Waiting for the controller to attach the volume.
    PendingPublish,
    /// The node may mount the volume.
    Published,
    /// Waiting for the node to unmount the volume.
    PendingNodeUnpublish,
    /// Waiting for the controller to detach the volume.
    PendingUnpublish,
}

/// What a CSI plugin reports about its node (`NodeGetInfo`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiNode {
    /// The CSI node ID.
    pub handle: String,
    /// Maximum number of volumes on the node. Zero means no limit.
    pub volumes_max: u64,
    pub topology: Topology,
}

/// Everything about a volume that is passed to its plugin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiVolume {
    pub id: VolumeId,
    pub spec: VolumeSpec,
    /// Empty until the volume has been created.
    pub info: VolumeInfo,
    /// The data of the volume's secrets, by key.
    pub secrets: BTreeMap<String, SensitiveBytes>,
}

/// A volume that a worker must mount or unmount, depending on the publication's state.
pub type VolumeAssignment = (CsiVolume, Publication);

/// Volumes that a worker has unmounted, each with [`Publication::since`].
pub type ReleasedVolumes = BTreeMap<VolumeId, Version>;

/// A pending call to the volume's CSI controller. All operations are idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeOperation {
    Create,
    Publish { node: NodeId, handle: String },
    Unpublish { node: NodeId, handle: String },
    Delete,
}

/// The result of a [`VolumeOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The call was rejected and had no effect.
    #[serde(rename = "Refused")]
    Rejected(String),
    /// The call failed, but may have taken effect fully or in part.
    Failed(String),
}
