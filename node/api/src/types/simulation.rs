//! The request that `shoal simulate` writes to the stdin of `shoald simulate`, and the result that it reads from its
//! stdout. This is not an API endpoint, and needs no daemon or swarm.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::json::unset;
use super::{NetworkCreateRequest, ServiceSpec, StringMap, TaskExplanation};

/// A stack, the simulated swarm to deploy it on, and the failures to inject.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SimulationRequest {
    /// Random seed. The same seed gives the same result.
    pub seed: u64,
    pub nodes: Vec<SimulatedNode>,
    /// Number of managers, taken from the start of `nodes`.
    pub managers: u64,
    /// Nanoseconds that an image pull takes.
    pub pull: i64,
    /// Nanoseconds from starting a container until it serves requests.
    pub start: i64,
    /// Nanoseconds that a container takes to stop.
    pub stop: i64,
    pub networks: Vec<NetworkCreateRequest>,
    pub services: Vec<ServiceSpec>,
    /// Number of nodes to fail, chosen randomly.
    #[serde(skip_serializing_if = "unset")]
    pub kill: u64,
    /// The label that defines failure domains. The domain whose loss has the most impact is failed.
    #[serde(skip_serializing_if = "unset")]
    pub kill_by: String,
}

/// A node in the simulated swarm.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SimulatedNode {
    pub hostname: String,
    pub labels: StringMap,
    /// Billionths of a CPU.
    #[serde(rename = "NanoCPUs")]
    pub nano_cpus: i64,
    pub memory_bytes: i64,
}

/// The result of a simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Simulation {
    pub deployment: SimulatedPhase,
    /// A simultaneous image update of all services.
    pub update: SimulatedPhase,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<SimulatedLoss>,
}

/// The result of one phase, from one steady state to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SimulatedPhase {
    pub services: Vec<SimulatedService>,
    /// Nanoseconds until the swarm converged.
    pub lasts: i64,
    /// Whether the phase ran to completion.
    pub whole: bool,
}

/// The result of a phase for one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SimulatedService {
    pub name: String,
    /// Number of tasks that should be running at the end.
    pub wanted: u64,
    /// Number of tasks running at the start.
    pub before: u64,
    /// The lowest number of running tasks during the phase.
    pub fewest: u64,
    /// Number of tasks running at the end.
    pub running: u64,
    /// For a job, the number of tasks that completed successfully.
    #[serde(skip_serializing_if = "unset")]
    pub completed: u64,
    /// Nanoseconds until the number of running tasks settled at its final value.
    pub steady_after: i64,
    /// The final state of the service's update. Empty if there was none.
    #[serde(skip_serializing_if = "unset")]
    pub update: String,
    /// Nanoseconds that the update took. Zero if it did not finish.
    #[serde(skip_serializing_if = "unset")]
    pub update_lasts: i64,
    /// Number of running tasks per node.
    pub hosts: BTreeMap<String, u64>,
    /// Tasks that are not running at the end, with one entry per group that has the same explanation.
    pub waiting: Vec<TaskExplanation>,
}

/// The result of the node failure phase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SimulatedLoss {
    /// The label value that the failed nodes share.
    #[serde(skip_serializing_if = "unset")]
    pub domain: String,
    pub hosts: Vec<String>,
    /// Number of managers among the failed nodes.
    pub managers: u64,
    /// The remaining managers have no quorum.
    pub loses_quorum: bool,
    /// Volumes that existed only on the failed nodes, so their tasks restart without their data.
    pub volumes: Vec<String>,
    /// The result of the phase that follows the failure.
    pub act: SimulatedPhase,
}
