//! Where a task stands and why it does not run: what the managers answer when they are asked to explain.

use serde::{Deserialize, Serialize};

use super::{NodeId, ServiceId, TaskId, TaskState, Timestamp};

/// Where one task stands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskExplanation {
    /// Which.
    pub task: TaskId,
    /// `service.slot`, or `service.node` in a global service.
    pub name: String,
    /// Whose.
    pub service: ServiceId,
    /// Where, once it has a node.
    pub node: Option<NodeId>,
    /// What was observed.
    pub state: TaskState,
    /// Since when.
    pub since: Timestamp,
    /// What is wanted.
    pub desired: TaskState,
    /// In one word.
    pub stage: Stage,
    /// In one sentence.
    pub reason: String,
    /// It ended by itself, and its restart policy lets no other take its place.
    #[serde(default)]
    pub is_final: bool,
    /// The nearest thing that helps; empty: nothing need be done, or nothing is known.
    pub remedy: String,
    /// When time alone takes it further, at the latest.
    pub until: Option<Timestamp>,
    /// What every node says of it, while it waits for one.
    pub verdicts: Vec<NodeVerdict>,
    /// How many other tasks of its service stand where it does.
    pub alike: u64,
}

/// Where a task stands, in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Waits for addresses or ports.
    Allocation,
    /// Waits for a node.
    Placement,
    /// Its node is told of it, fetches what it needs, starts it, or waits until it is healthy.
    Start,
    /// Ready, and held back: by the delay before a restart, or until those before it have stopped.
    Held,
    /// Runs.
    Running,
    /// Its node is not heard of.
    Lost,
    /// Is being stopped.
    Stopping,
    /// Has ended.
    Ended,
}

/// A filter of the scheduler, in the order in which they are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PlacementFilter {
    /// Whether the node gets tasks at all.
    Ready,
    /// What is reserved.
    Resources,
    /// Drivers of volumes and logs.
    Plugin,
    /// Constraints.
    Constraint,
    /// The image's operating systems and processors.
    Platform,
    /// Ports in host mode.
    HostPort,
    /// The most replicas on one node.
    MaxReplicas,
    /// Cluster volumes.
    Volumes,
}

/// What the scheduler finds of a node for a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVerdict {
    /// Which.
    pub node: NodeId,
    /// Its name.
    pub hostname: String,
    /// The first filter that refuses it; `None`: it could have the task.
    pub refusal: Option<NodeRefusal>,
}

/// Why a node can't have a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRefusal {
    /// By which filter.
    pub filter: PlacementFilter,
    /// What is in the way.
    pub reason: String,
    /// What the task needs.
    pub needed: String,
    /// What the node has to give.
    pub free: String,
    /// What helps.
    pub remedy: String,
    /// How many filters refuse the node in all: with one, the remedy suffices.
    pub refusals: u64,
}

/// Where the tasks of a service stand that do not run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceExplanation {
    /// Which.
    pub service: ServiceId,
    /// Its name.
    pub name: String,
    /// How many tasks should run now.
    pub wanted: u64,
    /// How many do.
    pub running: u64,
    /// What holds for the service as a whole: an update that is under way or paused, a job's turn.
    pub notes: Vec<String>,
    /// Those that do not run, one for all that stand alike.
    pub tasks: Vec<TaskExplanation>,
    /// How many more groups there are than are told.
    pub left_out: u64,
    /// What every node says, where a global service has none to be on.
    #[serde(default)]
    pub verdicts: Vec<NodeVerdict>,
}
