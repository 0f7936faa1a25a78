//! What the doors (Docker's API, the command line) ask of the leader, and what it answers.
//!
//! Requests are whole: they name the version that they change, and everything random in what they make is drawn by the
//! shell that proposes them. A refusal has a kind, which the doors map onto their own status, and one message that names
//! the field, the value and the remedy.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Availability, Cluster, ClusterSpec, Forecast, HostVerification, Network, NetworkId, NetworkSpec, Node, NodeId,
    NodeSpec, Payload, PayloadId, PayloadKind, PayloadSpec, Reachability, Rotation, ScheduleOutlook, Service,
    ServiceExplanation, ServiceId, ServiceSpec, Survival, Task, TaskEndpoint, TaskExplanation, TaskState, Version,
    Volume, VolumeBrief, VolumeId, VolumeOrder, VolumeOutcome, VolumeSpec, WhatIf,
};

/// What people write for an object: its id, its name, or an unambiguous prefix of its id.
pub type Reference = String;

/// Asked of the leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "fields are the objects' own")]
pub enum ControlRequest {
    /// The swarm itself. Answer: `Cluster`.
    GetCluster,
    /// Replaces the settings. Answer: `Done`.
    UpdateCluster { version: Version, spec: Box<ClusterSpec>, rotation: Rotation },
    /// Answer: `Nodes`.
    ListNodes,
    /// Answer: `Node`.
    GetNode { reference: Reference },
    /// Answer: `Done`.
    UpdateNode { node: NodeId, version: Version, spec: NodeSpec },
    /// Answer: `Done`.
    RemoveNode { reference: Reference, force: bool },
    /// Answer: `ServiceCreated`.
    CreateService { spec: Box<ServiceSpec> },
    /// Answer: `Done`.
    UpdateService { service: ServiceId, version: Version, spec: Box<ServiceSpec>, rollback: Rollback },
    /// Answered when no host leads connections to it any more, or not soon. Answer: `ServiceRemoved`.
    RemoveService { reference: Reference },
    /// Answer: `Services`.
    ListServices,
    /// Answer: `Service`.
    GetService { reference: Reference },
    /// Answer: `Tasks`.
    ListTasks { filter: TaskFilter },
    /// Answer: `Task`.
    GetTask { reference: Reference },
    /// Where a task stands, and why it does not run. Answer: `TaskExplained`.
    ExplainTask { reference: Reference },
    /// The same of all tasks of a service. Answer: `ServiceExplained`.
    ExplainService { reference: Reference },
    /// Whether the service of this name, or a new one, could be so. Answer: `Done`.
    CheckService { spec: Box<ServiceSpec> },
    /// How the tasks of a service stand in balancing, and what came to them; answered when their hosts have said so, or
    /// some not soon. Answer: `Endpoints`.
    ListEndpoints { reference: Reference },
    /// Answer: `NetworkCreated`.
    CreateNetwork { spec: Box<NetworkSpec> },
    /// Answer: `Done`.
    RemoveNetwork { reference: Reference },
    /// Answer: `Networks`.
    ListNetworks,
    /// Answer: `Network`.
    GetNetwork { reference: Reference },
    /// Has every host compare its kernel with what it was told; answered when all have, or some not soon. Answer:
    /// `NetworksVerified`.
    VerifyNetworks,
    /// What would come of a change; nothing is changed. Answer: `Planned`.
    Plan { what_if: Box<WhatIf> },
    /// What can be lost without a service losing tasks for good. `by`: the label by which hosts fail together, as in
    /// placement preferences; empty: each host for itself. Answer: `Surveyed`.
    Survive { by: String },
    /// Answer: `PayloadCreated`.
    CreatePayload { kind: PayloadKind, spec: Box<PayloadSpec> },
    /// Replaces the labels; the data must be absent or the same. Answer: `Done`.
    UpdatePayload { kind: PayloadKind, reference: Reference, version: Version, spec: Box<PayloadSpec> },
    /// Answer: `Done`.
    RemovePayload { kind: PayloadKind, reference: Reference },
    /// Secrets come without their data. Answer: `Payloads`.
    ListPayloads { kind: PayloadKind },
    /// A secret comes without its data. Answer: `Payload`.
    GetPayload { kind: PayloadKind, reference: Reference },
    /// Answer: `Volume`.
    CreateVolume { spec: Box<VolumeSpec> },
    /// Answer: `Done`.
    UpdateVolume { reference: Reference, version: Version, availability: Availability },
    /// By force it is forgotten, and its plugin is not told. Answer: `Done`.
    RemoveVolume { reference: Reference, force: bool },
    /// Answer: `Volumes`.
    ListVolumes,
    /// What the controllers of plugins are to do. Answer: `VolumeOrders`.
    ListVolumeOrders,
    /// What came of one of them. Answer: `Done`.
    ReportVolume { volume: VolumeId, outcome: Box<VolumeOutcome> },
}

/// Which spec an update brings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rollback {
    /// The one given.
    #[default]
    No,
    /// The service's previous one.
    Previous,
}

/// Which tasks: all that match every list that is not empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskFilter {
    /// Of these services.
    pub services: Vec<Reference>,
    /// On these nodes.
    pub nodes: Vec<Reference>,
    /// With these ids or prefixes of ids.
    pub ids: Vec<Reference>,
    /// Whose names begin so.
    pub names: Vec<String>,
    /// With these desired states.
    pub desired: Vec<TaskState>,
    /// That are as their service wants tasks now, or are not.
    #[serde(default)]
    pub up_to_date: Option<bool>,
}

/// The leader's answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "variants are the objects' own names")]
pub enum ControlReply {
    Done,
    Cluster(Box<Cluster>),
    Nodes(Vec<NodeView>),
    Node(Box<NodeView>),
    /// With warnings for people.
    ServiceCreated {
        service: ServiceId,
        warnings: Vec<String>,
    },
    /// With warnings for people: which hosts may still lead connections to it.
    ServiceRemoved {
        warnings: Vec<String>,
    },
    /// As `Done`, but some hosts did not show the new ports in time.
    Lagging {
        warning: String,
    },
    Services(Vec<ServiceView>),
    Service(Box<ServiceView>),
    Tasks(Vec<Arc<Task>>),
    Task(Box<Task>),
    TaskExplained(Box<TaskExplanation>),
    ServiceExplained(Box<ServiceExplanation>),
    Endpoints(Vec<TaskEndpoint>),
    NetworkCreated {
        network: NetworkId,
    },
    Networks(Vec<Network>),
    Network(Box<Network>),
    /// Of every node.
    NetworksVerified(Vec<HostVerification>),
    Planned(Box<Forecast>),
    Surveyed(Box<Survival>),
    PayloadCreated {
        payload: PayloadId,
    },
    Payloads(Vec<Payload>),
    Payload(Box<Payload>),
    Volumes(Vec<Volume>),
    Volume(Box<Volume>),
    VolumeOrders(Vec<(VolumeBrief, VolumeOrder)>),
}

/// A node with what only the leader knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    /// As stored.
    pub node: Node,
    /// Whether this manager leads.
    pub leader: bool,
    /// Whether the leader hears of this manager.
    pub reachability: Reachability,
}

/// A service with counts of its tasks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceView {
    /// As stored.
    pub service: Service,
    /// Counted now.
    pub status: ServiceStatus,
    /// Of a job that has a schedule.
    #[serde(default)]
    pub schedule: Option<ScheduleOutlook>,
}

/// Counts of a service's tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    /// In state running.
    pub running: u64,
    /// Wanted.
    pub desired: u64,
    /// Of a job, ended well in its current iteration.
    pub completed: u64,
}

/// A request was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct ControlError {
    /// Who is at fault.
    pub kind: ControlErrorKind,
    /// Names the field, the value and the remedy.
    pub message: String,
}

/// Who is at fault for a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlErrorKind {
    /// The request breaks a rule, whatever the state.
    Invalid,
    /// No such object.
    NotFound,
    /// A reference fits several objects.
    Ambiguous,
    /// The name is taken.
    Conflict,
    /// Not in this state of the swarm.
    FailedPrecondition,
    /// Whoever asks.
    Forbidden,
    /// No manager does that.
    Unimplemented,
    /// The object changed since it was read.
    OutOfSequence,
    /// There is no leader, or it changed meanwhile: the request may be made again.
    Unavailable,
    /// Shoal's own fault.
    Internal,
}

impl ControlError {
    /// A refusal of the given kind.
    #[must_use]
    pub fn new(kind: ControlErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}
