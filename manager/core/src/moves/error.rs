//! The reasons for refusing a move, or for abandoning it before its commit.

use shoal_proto::model::{Activity, MoveId};
use shoal_syntax::label::{HOME_PATHS_ON, SNAPSHOT_BINDS, STANDBY};

use crate::limits::GROUP_TREES_MAX;

/// Why a container, a slot or a group cannot move. In the messages, "it" is that subject, which the caller names.
#[derive(Debug, thiserror::Error)]
pub(super) enum MoveError {
    // The data cannot leave its node.
    #[error("a {activity} of it is in progress")]
    SwitchInProgress { activity: Activity },
    #[error("it has more than {GROUP_TREES_MAX} volumes: remove those that it no longer needs")]
    TooManyVolumes,
    #[error(
        "a move does not copy the host path {path} of {service}: list it in that service's label {SNAPSHOT_BINDS}, \
         give it the label {STANDBY}=1m, wait for the copy, and run shoal service failover {service}"
    )]
    WritesHostPath { path: String, service: String },
    #[error(
        "a move does not copy the host path {path} of {service}: copy the paths that it reads to the other node, and \
         run shoal service update --label-rm {HOME_PATHS_ON} {service}"
    )]
    ReadsHostPath { path: String, service: String },
    #[error("a move does not copy its bind mounts: give it a standby copy, and use shoal service failover")]
    BindMounts,
    #[error("it has no volume on {node}")]
    NoVolume { node: String },
    /// A volume has a problem, as `volumes::advice` describes it.
    #[error("{0}")]
    VolumeProblem(String),
    #[error("volume {volume} is {device} on {node}, which a move does not copy: {fix}")]
    DeviceVolume {
        volume: String,
        device: String,
        node: String,
        fix: String,
    },
    #[error("volume {volume} on {node} is also used by task {task}: {fix}")]
    SharedVolume {
        volume: String,
        node: String,
        task: String,
        fix: &'static str,
    },

    // The target cannot take it.
    #[error("volume {volume} would have another name on {node}: remove .Node from its template")]
    NameDependsOnNode { volume: String, node: String },
    #[error("{node} has yet to set its old volume {volume} aside: try again in a moment")]
    RenamePending { volume: String, node: String },
    #[error("task {task} already uses a volume {volume} on {node}: choose another node")]
    NameInUse { task: String, volume: String, node: String },
    #[error("{node} already has a volume {volume}: remove it there, or choose another node")]
    NameTaken { volume: String, node: String },
    /// The scheduler's reason for rejecting the target, or for finding none.
    #[error("{0}")]
    Unschedulable(String),

    // Something has changed since admission.
    #[error("the service's group changed during the move")]
    GroupChanged,
    #[error("the target node was removed")]
    TargetRemoved,
    #[error("the service's volumes changed during the move")]
    VolumesChanged,

    // There is nothing to move.
    #[error("only the tasks of a replicated service can move")]
    NotReplicated,
    #[error("it has no task: scale the service up, or upgrade all managers")]
    NoTask,
    #[error(
        "it has not written to a named local volume on any node; use a constraint or a drain to place it elsewhere"
    )]
    NoData,
    #[error("its volume {volume} is on the removed node {node}")]
    VolumeOnRemovedNode { volume: String, node: String },
    #[error("it has no home yet; use a constraint to choose one")]
    NoHome,
    #[error("its home is the removed node {node}")]
    HomeRemoved { node: String },
    #[error("it is already on node {node}")]
    AlreadyOnTarget { node: String },

    // A node cannot take part.
    #[error("node {node} is not ready")]
    NodeNotReady { node: String },
    #[error("node {node} runs a release that cannot move data: upgrade it")]
    NodeTooOld { node: String },
    #[error("node {node} runs a release that cannot move a group: upgrade it")]
    NodeTooOldForGroups { node: String },
    #[error("node {node} accepts no connections from other nodes: check its log")]
    NoPeerAddress { node: String },

    // Another move is in the way.
    #[error("volume {volume} also moves with {other}: let that move finish first")]
    VolumeInOtherMove { volume: String, other: String },
    #[error("it is already being moved to {target}: wait, or run shoal move cancel {id}")]
    AlreadyMoving { target: String, id: MoveId },
    #[error("node {node} has not cleaned up after move {id}: try again")]
    CleanupPending { node: String, id: MoveId },
}

impl From<MoveError> for String {
    fn from(error: MoveError) -> Self {
        error.to_string()
    }
}
