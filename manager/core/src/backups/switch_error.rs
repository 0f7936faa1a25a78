//! The reasons for refusing a restore or a failover, or for abandoning it before its commit.

use shoal_syntax::label::STANDBY_MAX_AGE;

/// Why a slot cannot switch to another copy of its data. In the messages, "it" is the slot, which the caller names. The
/// *home* is the node that has the current data.
#[derive(Debug, thiserror::Error)]
pub(super) enum SwitchError {
    #[error("it has no complete standby copy")]
    NoStandby,
    #[error("the standby copy lacks volume {volume}; {remedies}")]
    StandbyLacksVolume { volume: String, remedies: String },
    #[error("the copy was {age} old when the node was lost, which exceeds {STANDBY_MAX_AGE}")]
    StandbyTooOld { age: String },
    #[error("the service was removed")]
    ServiceRemoved,
    #[error("a move of its volumes has not finished: see shoal move ls")]
    MoveInProgress,
    #[error("the service's mounts have changed")]
    MountsChanged,
    #[error("its data has moved")]
    DataMoved,
    #[error("task {task} also writes to its data")]
    OtherWriter { task: String },
    #[error("{reason}: use --force to fail over without the last writes")]
    WouldLoseWrites { reason: Box<SwitchError> },
    #[error("node {node} has returned")]
    HomeReturned { node: String },
    #[error("{reason}, because only its daemon is away: start shoald there, or power the host off")]
    HomeStillRunning { reason: String },
    #[error("{reason}: make sure that the host is off, and then use --force")]
    HomeNotFenced { reason: String },
    /// The home lacks a part of the data, or has reported a fault of a volume.
    #[error("{0}")]
    DamagedData(String),
    /// Another member of the group is switching, or the switch would not take the whole group.
    #[error("{0}")]
    GroupConflict(String),
    /// A node cannot run the jobs, or cannot take the tasks or their volumes.
    #[error("{0}")]
    UnsuitableNode(String),
}

impl From<SwitchError> for String {
    fn from(error: SwitchError) -> Self {
        error.to_string()
    }
}
