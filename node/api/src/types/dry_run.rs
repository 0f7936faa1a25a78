//! Types for dry runs (`POST /shoal/plan`) and failure analysis (`GET /shoal/survive`).

use serde::{Deserialize, Serialize};

use super::json::unset;
use super::{ServiceSpec, TaskExplanation};

/// The body of `POST /shoal/plan`: a hypothetical change. All parts are applied at once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PlanRequest {
    /// Creates a service with this spec, or updates the service that has its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spec: Option<ServiceSpec>,
    /// Nodes to drain.
    #[serde(skip_serializing_if = "unset")]
    pub drain: Vec<String>,
    /// Nodes that fail simultaneously.
    #[serde(skip_serializing_if = "unset")]
    pub lose: Vec<String>,
    /// Nodes to activate. It cannot be combined with the other parts.
    #[serde(skip_serializing_if = "unset")]
    pub activate: Vec<String>,
}

/// The response to `POST /shoal/plan`: the predicted result, assuming that nothing else changes and that every
/// scheduled task runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Forecast {
    /// The affected services.
    pub services: Vec<ServiceForecast>,
    pub notes: Vec<String>,
    /// The local volumes whose data the change loses or leaves on a drained node, each as `VOLUME of TASK`.
    pub volumes: Vec<String>,
    /// The expected duration in nanoseconds, counting only update and restart delays.
    pub lasts: i64,
    /// Whether the simulation ran to completion.
    pub whole: bool,
}

/// The predicted effect on one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceForecast {
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub name: String,
    /// Number of tasks that should be running at the end.
    pub wanted: u64,
    /// Number of tasks running now.
    pub before: u64,
    /// Number of tasks running at the end.
    pub after: u64,
    /// The lowest number of running tasks during the change.
    pub fewest: u64,
    /// The outcome of the service's update, if there is one.
    #[serde(skip_serializing_if = "unset")]
    pub update: String,
    /// Tasks that change.
    pub tasks: Vec<TaskForecast>,
    /// Number of changed tasks omitted from `tasks`.
    #[serde(skip_serializing_if = "unset")]
    pub left_out: u64,
    /// Number of unchanged tasks.
    pub staying: u64,
    /// Tasks that are not running at the end, with one entry per group that has the same explanation.
    pub waiting: Vec<TaskExplanation>,
}

/// The predicted effect on one task slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskForecast {
    pub name: String,
    /// `starts`, `replaced`, `moves`, `stops` or `waits`.
    pub change: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<HostName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<HostName>,
}

/// A node's ID and hostname.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HostName {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
}

/// The response to `GET /shoal/survive`: which failures the services can survive without permanently losing tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Survival {
    /// The label that defines failure domains. If empty, each node is its own domain.
    pub by: String,
    pub domains: Vec<DomainSurvival>,
    /// Number of voting managers.
    pub managers: u64,
    pub managers_reachable: u64,
    /// Number of reachable managers that can fail, one after another, without losing quorum.
    pub managers_expendable: u64,
}

/// The effect of losing one failure domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DomainSurvival {
    /// The label value, or the hostname.
    pub name: String,
    pub hosts: Vec<HostName>,
    /// True if nothing is permanently lost.
    pub survives: bool,
    /// Number of managers in the domain.
    pub managers: u64,
    pub loses_quorum: bool,
    /// Services that permanently lose tasks.
    pub losses: Vec<ServiceLoss>,
    /// Number of services omitted from `losses`.
    #[serde(skip_serializing_if = "unset")]
    pub left_out: u64,
    /// The local volumes whose data exists only in this domain, each as `VOLUME of TASK`.
    pub volumes: Vec<String>,
    /// Images that are in no registry and exist only in this domain, each as `IMAGE of SERVICE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<String>,
    /// The volumes that have a backup or a standby copy outside the domain, each with what it would lose.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recoverable: Vec<String>,
    /// Whether the simulation ran to completion.
    pub whole: bool,
}

/// A service that permanently loses tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceLoss {
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub name: String,
    /// Number of tasks that are scheduled now.
    pub before: u64,
    /// Number of tasks that are scheduled after the failure.
    pub after: u64,
    pub reason: String,
    pub remedy: String,
}
