//! Requests and results of the read-only analyses: dry runs of a change (`plan`) and failure analysis (`survive`).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::control_api::Reference;
use super::{NodeId, ServiceId, ServiceSpec, TaskExplanation};

/// A hypothetical change for a dry run. All parts are applied at once.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WhatIf {
    /// Creates a service with this spec, or updates the service that has its name.
    pub spec: Option<Box<ServiceSpec>>,
    /// Nodes to drain.
    pub drain: Vec<Reference>,
    /// Nodes that fail simultaneously.
    pub lose: Vec<Reference>,
    /// Nodes to activate. It must be the only part of the change: an older leader ignores this field, and then refuses
    /// the empty request instead of planning half of it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub activate: Vec<Reference>,
}

/// The predicted result of a change, assuming that nothing else changes and that every scheduled task runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forecast {
    /// The affected services, sorted by name.
    pub services: Vec<ServiceForecast>,
    /// Swarm-wide notes, such as the effect on the managers' quorum.
    pub notes: Vec<String>,
    /// The local volumes whose data the change loses or leaves on a drained node, each as `VOLUME of TASK`.
    #[serde(default)]
    pub volumes: Vec<String>,
    /// The expected duration, counting only update and restart delays.
    #[serde(rename = "lasts")]
    pub duration: Duration,
    /// False if the simulation reached the work limit for one request before it converged.
    #[serde(rename = "is_whole")]
    pub is_complete: bool,
}

/// The predicted effect on one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceForecast {
    pub service: ServiceId,
    pub name: String,
    /// Number of tasks that should be running at the end.
    #[serde(rename = "wanted")]
    pub desired: u64,
    /// Number of tasks running now.
    pub before: u64,
    /// Number of tasks running at the end.
    pub after: u64,
    /// The lowest number of running tasks during the change.
    #[serde(rename = "fewest")]
    pub min_running: u64,
    /// The outcome of the service's update, if there is one.
    pub update: String,
    /// Tasks that change.
    pub tasks: Vec<TaskForecast>,
    /// Number of changed tasks omitted from `tasks`.
    #[serde(rename = "left_out")]
    pub omitted: u64,
    /// Number of unchanged tasks.
    #[serde(rename = "staying")]
    pub unchanged: u64,
    /// Tasks that are not running at the end, with one entry per group that has the same explanation.
    pub waiting: Vec<TaskExplanation>,
}

/// The predicted effect on one task slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskForecast {
    /// `service.slot`, or `service.node` in a global service.
    pub name: String,
    pub change: TaskChange,
    /// The node that the task runs on now.
    pub from: Option<HostName>,
    /// The node that the task runs on at the end.
    pub to: Option<HostName>,
}

/// A node's ID and hostname.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostName {
    pub node: NodeId,
    pub hostname: String,
}

/// What happens to a task slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskChange {
    /// A task starts in a slot that was empty.
    Starts,
    /// A new task replaces it on the same node.
    Replaced,
    /// A new task replaces it on another node.
    Moves,
    /// The task stops and is not replaced.
    Stops,
    /// The slot has no running task, and its new task is pending.
    Waits,
}

/// The result of failure analysis: which failures the swarm can tolerate without permanently losing replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survival {
    /// The label that defines failure domains. If empty, each node is its own domain.
    pub by: String,
    /// All failure domains, sorted by name.
    pub domains: Vec<DomainSurvival>,
    /// Number of voting managers.
    pub managers: u64,
    /// Number of voting managers that are reachable.
    pub managers_reachable: u64,
    /// Number of reachable managers that can fail, one after another, without losing quorum.
    pub managers_expendable: u64,
}

/// The effect of losing one failure domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainSurvival {
    /// The label value, or the hostname.
    pub name: String,
    pub hosts: Vec<HostName>,
    /// Number of managers in the domain.
    pub managers: u64,
    /// The remaining managers would not have a quorum.
    pub loses_quorum: bool,
    /// Services that permanently lose tasks.
    pub losses: Vec<ServiceLoss>,
    /// Number of services omitted from `losses`.
    #[serde(rename = "left_out")]
    pub omitted: u64,
    /// The local volumes whose data exists only in this domain, each as `VOLUME of TASK`.
    pub volumes: Vec<String>,
    /// The volumes that have a backup or a standby copy outside this domain, each with what it would lose.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recoverable: Vec<String>,
    /// Images that are in no registry and exist only in this domain, each as `IMAGE of SERVICE`.
    #[serde(default)]
    pub images: Vec<String>,
    /// Whether the simulation ran to completion.
    #[serde(rename = "is_whole")]
    pub is_complete: bool,
}

/// A service that permanently loses tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceLoss {
    pub service: ServiceId,
    pub name: String,
    /// Number of tasks that are scheduled now.
    pub before: u64,
    /// Number of tasks that are scheduled after the failure.
    pub after: u64,
    pub reason: String,
    /// The most direct fix. Empty if none is known.
    pub remedy: String,
}

impl DomainSurvival {
    /// Returns whether the analysis completed and found no permanent loss of tasks, data, images or quorum.
    #[must_use]
    pub fn survives(&self) -> bool {
        let loses_nothing = self.losses.is_empty() && self.volumes.is_empty() && self.images.is_empty();
        loses_nothing && !self.loses_quorum && self.is_complete
    }
}
