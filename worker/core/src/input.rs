//! The core's inputs: assignments from the leader, results of its actions, and container events.
//!
//! The state machines decide how to react. Any input may arrive late, twice or never, and the core ignores results that
//! it is not waiting for. A result identifies the same task or pull as its action.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AssignmentDiff, AttachmentId, AttachmentSpec, DataJobId, HeldImage, ImageDigest, ImagePlan, Listening, NetworkId,
    PathFaults, PortConfig, TaskExit, TaskId, TaskTraffic, Timestamp,
};

use crate::PullId;

/// One input to the core.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Input {
    /// A session with a leader was established. Revisions restart, and all statuses are reported again.
    SessionUp,
    /// The newest format version that this session's leader supports. Sent right after `SessionUp`.
    LeaderVersion(FormatVersion),
    /// No leader is reachable. The last assignments stay in force.
    SessionDown,
    /// Assignments from this session's leader, in the order in which it sent them.
    Assignments(AssignmentDiff),
    /// The leader has received all reports up to this one.
    ReportsAcknowledged {
        /// The sequence number of a `Report`.
        sequence: u64,
    },
    /// The leader renewed the lease.
    LeaseRenewed {
        /// The number from `RenewLease`.
        number: u64,
    },
    /// The networks that a previous process left in the kernel. Unwanted ones are removed. Sent before `Adopted`.
    NetworksFound(Vec<NetworkId>),
    /// The floating addresses that a previous process left in the kernel. Sent before `Adopted` and any assignments.
    FloatingFound(BTreeSet<IpAddr>),
    /// Another host has announced a floating address that this one has.
    FloatingHeard(IpAddr),
    /// All of this worker's containers that were found at startup. Sent once; no task is touched before it.
    Adopted(Vec<AdoptedContainer>),
    /// A pull has made progress.
    #[serde(rename = "ImageComes")]
    ImageProgress {
        pull: PullId,
        /// Human-readable progress.
        progress: String,
    },
    /// A pull has finished and the image is on this host.
    ImageReady {
        pull: PullId,
        /// Identifies the local image for `CreateContainer`.
        image: String,
    },
    /// A pull failed and there is no usable local image.
    ImageFailed { pull: PullId, failure: Failure },
    /// `FetchImage` could not connect to the peer.
    PeerUnreachable { pull: PullId, failure: Failure },
    /// All images that this host can serve to others, newest first. Sent before `Adopted` and whenever they change. A
    /// core that has never received it uses only registries.
    ImagesHeld(Vec<(ImageDigest, HeldImage)>),
    /// All images that this host can run but not serve, because an earlier release stored them without their archives.
    /// Sent after `ImagesHeld`, whenever they change.
    ImagesUnservable(BTreeSet<ImageDigest>),
    /// This session's leader has sent new instructions about images.
    ImagePlan(ImagePlan),
    /// `EnsureNetwork` is done.
    NetworkReady { network: NetworkId },
    /// `RemoveNetwork` is done.
    NetworkRemoved { network: NetworkId },
    /// `EnsureNetwork`, `RemoveNetwork` or `SetPeers` failed.
    NetworkFailed { network: NetworkId, failure: Failure },
    /// `SetPeers` is done.
    PeersSet { network: NetworkId },
    /// `SetServices` is done.
    ServicesSet,
    /// `SetServices` failed, and the previous services are still in effect.
    ServicesFailed { failure: Failure },
    /// All current data path faults for the hosts in the last `Probe`. Sent whenever they change.
    PathFaults(PathFaults),
    /// All overlay attachments that this host's standalone containers request. Sent before `Adopted` and whenever they
    /// change.
    #[serde(rename = "Guests")]
    AttachmentRequests(BTreeMap<AttachmentId, AttachmentSpec>),
    /// `Verify` is done.
    Verified {
        /// The number from `Verify`.
        number: u64,
        /// One line for each difference that was repaired, or the reason why verification failed.
        outcome: Result<Vec<String>, Failure>,
        /// The traffic counters of each task that has its own network namespace.
        traffic: BTreeMap<TaskId, TaskTraffic>,
    },
    /// `CreateEndpoint` is done.
    EndpointReady { task: TaskId, endpoint: EndpointInfo },
    /// `RemoveEndpoint` is done.
    EndpointRemoved { task: TaskId },
    /// `CreateContainer` is done.
    ContainerCreated {
        task: TaskId,
        /// The container ID, which is derived from the task ID.
        container: String,
    },
    /// `StartContainer` is done.
    ContainerStarted {
        task: TaskId,
        /// The PID of its init process in the host's PID namespace.
        pid: i32,
        /// Whether it has a health check, in which case the task is running only after `Healthy`.
        awaits_health: bool,
    },
    /// A container exited, whether or not it was asked to stop.
    ContainerExited { task: TaskId, exit: ContainerExit },
    /// `StopContainer` is done. It follows `ContainerExited`; on its own it means that the container did not exist.
    StopDone { task: TaskId },
    /// `RemoveContainer` is done.
    ContainerRemoved { task: TaskId },
    /// An operation on a task failed.
    OperationFailed {
        task: TaskId,
        operation: Operation,
        failure: Failure,
    },
    /// `RunPostStart` is done.
    PostStartDone {
        task: TaskId,
        /// Describes the command that failed or ran out of time.
        failure: Option<String>,
    },
    /// `AwaitPorts` is done.
    PortsAwaited {
        task: TaskId,
        /// The ports that had no listener at the timeout.
        #[serde(rename = "silent")]
        closed: BTreeSet<u16>,
        /// The IP families on which the other ports are open.
        #[serde(default)]
        listening: Listening,
    },
    /// A container passed its health check.
    Healthy { task: TaskId },
    /// A container failed its health checks too often.
    Unhealthy {
        task: TaskId,
        /// The output of the last check.
        reason: String,
    },
    /// The host is shutting down. All tasks are drained and stopped, and this core starts nothing afterwards. Tasks that
    /// are still wanted do not end: the next core starts them again.
    HostShutdown,
    /// The host's name has changed. It applies to the templates of containers that are created from now on.
    HostRenamed { hostname: String },
    /// An event of a move.
    Move(crate::MoveInput),
    /// The progress or the result of a data job.
    DataJob(DataJobId, crate::DataJobInput),
    /// The time from `ArmTimer` has arrived. Extra ticks are harmless.
    Tick,
}

impl From<PathFaults> for Input {
    fn from(faults: PathFaults) -> Self {
        Self::PathFaults(faults)
    }
}

impl Input {
    /// Returns the task, if the input concerns exactly one.
    pub(crate) fn task(&self) -> Option<TaskId> {
        match self {
            Self::EndpointReady { task, .. }
            | Self::EndpointRemoved { task }
            | Self::ContainerCreated { task, .. }
            | Self::ContainerStarted { task, .. }
            | Self::ContainerExited { task, .. }
            | Self::StopDone { task }
            | Self::ContainerRemoved { task }
            | Self::OperationFailed { task, .. }
            | Self::PostStartDone { task, .. }
            | Self::PortsAwaited { task, .. }
            | Self::Healthy { task }
            | Self::Unhealthy { task, .. } => Some(*task),
            _ => None,
        }
    }
}

/// An operation on one task, named after its [`Action`](crate::Action). A task has at most one in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    CreateEndpoint,
    CreateContainer,
    StartContainer,
    StopContainer,
    RemoveEndpoint,
    RemoveContainer,
}

/// The reason why an action failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The human-readable chain of causes, outermost first.
    pub message: String,
    pub kind: FailureKind,
}

/// Whether a retry can succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// The cause is external and may go away.
    Temporary,
    /// A prerequisite is still in progress. These attempts do not count against the retry limit.
    Early,
    /// Another container uses the data, and must stop first. Like [`Self::Early`], but the container stays usable.
    DataInUse,
    /// The request cannot succeed on this node.
    Fatal,
}

impl FailureKind {
    /// Returns whether the task only waits, so that the attempt does not count against the retry limit.
    #[must_use]
    pub fn is_wait(self) -> bool {
        matches!(self, Self::Early | Self::DataInUse)
    }
}

/// A container that was found at startup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedContainer {
    pub task: TaskId,
    /// The container ID.
    pub container: String,
    pub state: AdoptedState,
    /// Its endpoint, if that still exists.
    pub endpoint: Option<EndpointInfo>,
    /// The tasks whose namespaces the container has joined.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub joined: crate::JoinedTasks,
}

/// The state in which a container was found at startup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptedState {
    /// Created but never started.
    Created,
    /// Still running.
    Running {
        /// The PID of its init process.
        pid: i32,
        started_at: Timestamp,
        /// Its last known health; true if it has no health check.
        healthy: bool,
    },
    /// It exited, and the keeper (the container supervisor) recorded its status.
    Exited(ContainerExit),
    /// It is gone without a recorded exit, because the host rebooted. Its task is started again.
    Lost,
}

/// How a container exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerExit {
    /// The exit code (128 + the signal number if it was killed), and whether it was OOM-killed.
    pub exit: TaskExit,
    /// The signal that killed it, if any.
    pub signal: Option<i32>,
    /// Zero if it never started.
    pub started_at: Timestamp,
    pub finished_at: Timestamp,
}

/// The part of a task's endpoint that the core needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointInfo {
    /// The host-mode ports, with all port numbers resolved.
    pub ports: Vec<PortConfig>,
}
