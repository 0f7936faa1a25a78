//! Types for services: the spec, published ports and update status.

use serde::{Deserialize, Serialize};
use shoal_syntax::reason::UpdateReason;

use super::embedded::{Empty, Version};
use super::json::unset;
use super::port::PortConfig;
use super::task::{NetworkAttachmentConfig, TaskSpec};
use super::{StringMap, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: String,
    pub version: Version,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: ServiceSpec,
    /// The spec before the last update, even if that changed nothing. See also [`Self::rollback_spec`].
    #[serde(skip_serializing_if = "unset")]
    pub previous_spec: Option<Box<ServiceSpec>>,
    pub endpoint: Endpoint,
    #[serde(skip_serializing_if = "unset")]
    pub update_status: Option<UpdateStatus>,
    /// Set only if a list request asks for it.
    #[serde(skip_serializing_if = "unset")]
    pub service_status: Option<ServiceStatus>,
    /// Jobs only.
    #[serde(skip_serializing_if = "unset")]
    pub job_status: Option<JobStatus>,
    /// A Shoal extension, set during a canary release. The message in `update_status` says how the versions compare.
    #[serde(skip_serializing_if = "unset")]
    pub canary: Option<CanaryStatus>,
    /// A Shoal extension, set for an autoscaled service. The current number of replicas is in `spec`.
    #[serde(skip_serializing_if = "unset")]
    pub autoscale: Option<AutoscaleStatus>,
    /// A Shoal extension, set after an unchanged update, which replaces `previous_spec` but not a rollback's target.
    #[serde(skip_serializing_if = "unset")]
    pub rollback_target: Option<RollbackTarget>,
}

impl Service {
    /// Returns the spec that a rollback restores.
    #[must_use]
    pub fn rollback_spec(&self) -> Option<&ServiceSpec> {
        match &self.rollback_target {
            Some(target) => target.spec.as_deref(),
            None => self.previous_spec.as_deref(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RollbackTarget {
    /// `None` if there is no earlier spec, so that a rollback changes nothing.
    #[serde(skip_serializing_if = "unset")]
    pub spec: Option<Box<ServiceSpec>>,
}

/// A new version that runs beside the previous spec until it is promoted or rolled back.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CanaryStatus {
    /// The new version's share of the requests. Zero means blue-green.
    pub percent: f64,
    /// `starting`, `ready` or `inconclusive`.
    pub stage: String,
    /// The slots whose tasks run the new version.
    pub slots: Vec<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AutoscaleStatus {
    pub min: u64,
    pub max: u64,
    pub asleep: bool,
    /// Why the service has its current number of replicas.
    pub reason: String,
}

/// The user's specification of a service. The body of create and update.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceSpec {
    #[serde(skip_serializing_if = "unset")]
    pub name: String,
    pub labels: StringMap,
    pub task_template: TaskSpec,
    pub mode: ServiceMode,
    #[serde(skip_serializing_if = "unset")]
    pub update_config: Option<UpdateConfig>,
    #[serde(skip_serializing_if = "unset")]
    pub rollback_config: Option<UpdateConfig>,
    /// Deprecated location of `TaskTemplate.Networks`.
    #[serde(skip_serializing_if = "unset")]
    pub networks: Vec<NetworkAttachmentConfig>,
    #[serde(skip_serializing_if = "unset")]
    pub endpoint_spec: Option<EndpointSpec>,
}

/// The scheduling mode. At most one field is set; none means one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceMode {
    #[serde(skip_serializing_if = "unset")]
    pub replicated: Option<ReplicatedService>,
    #[serde(skip_serializing_if = "unset")]
    pub global: Option<Empty>,
    #[serde(skip_serializing_if = "unset")]
    pub replicated_job: Option<ReplicatedJob>,
    #[serde(skip_serializing_if = "unset")]
    pub global_job: Option<Empty>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReplicatedService {
    #[serde(skip_serializing_if = "unset")]
    pub replicas: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReplicatedJob {
    #[serde(skip_serializing_if = "unset")]
    pub max_concurrent: Option<u64>,
    #[serde(skip_serializing_if = "unset")]
    pub total_completions: Option<u64>,
}

/// How an update or a rollback proceeds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateConfig {
    /// Number of tasks to update at once. Zero means all.
    pub parallelism: u64,
    /// Nanoseconds between batches.
    #[serde(skip_serializing_if = "unset")]
    pub delay: i64,
    pub failure_action: FailureAction,
    /// Nanoseconds for which a new task is monitored for failure.
    #[serde(skip_serializing_if = "unset")]
    pub monitor: i64,
    /// 0 to 1.
    pub max_failure_ratio: f32,
    pub order: UpdateOrder,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailureAction {
    #[default]
    #[serde(alias = "")]
    Pause,
    Continue,
    Rollback,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateOrder {
    #[default]
    #[serde(alias = "")]
    StopFirst,
    StartFirst,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointSpec {
    #[serde(skip_serializing_if = "unset")]
    pub mode: Option<EndpointMode>,
    #[serde(skip_serializing_if = "unset")]
    pub ports: Vec<PortConfig>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EndpointMode {
    /// The name resolves to one virtual IP.
    #[default]
    #[serde(alias = "")]
    Vip,
    /// The name resolves to the addresses of all tasks.
    Dnsrr,
}

/// The ports and virtual IPs allocated to a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Endpoint {
    pub spec: EndpointSpec,
    #[serde(skip_serializing_if = "unset")]
    pub ports: Vec<PortConfig>,
    #[serde(rename = "VirtualIPs", skip_serializing_if = "unset")]
    pub virtual_ips: Vec<EndpointVirtualIp>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointVirtualIp {
    #[serde(rename = "NetworkID", skip_serializing_if = "unset")]
    pub network_id: String,
    /// With prefix length, such as `10.0.0.5/24`.
    #[serde(skip_serializing_if = "unset")]
    pub addr: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateStatus {
    #[serde(skip_serializing_if = "unset")]
    pub state: Option<UpdateState>,
    #[serde(skip_serializing_if = "unset")]
    pub started_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "unset")]
    pub completed_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "unset")]
    pub message: String,
    /// Shoal's addition: why the update was rolled back or promoted.
    #[serde(skip_serializing_if = "unset")]
    pub reason: Option<UpdateReason>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    Updating,
    Paused,
    Completed,
    RollbackStarted,
    RollbackPaused,
    RollbackCompleted,
}

/// Counts for `service ls`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceStatus {
    pub running_tasks: u64,
    pub desired_tasks: u64,
    pub completed_tasks: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct JobStatus {
    pub job_iteration: Version,
    pub last_execution: Timestamp,
    /// Shoal extension: when the next run of a cron job is due.
    #[serde(skip_serializing_if = "unset")]
    pub next_execution: Option<Timestamp>,
}

/// The response to `POST /services/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceCreateResponse {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(skip_serializing_if = "unset")]
    pub warnings: Vec<String>,
}

/// The response to `POST /services/{id}/update`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceUpdateResponse {
    pub warnings: Vec<String>,
}
