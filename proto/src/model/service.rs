//! Services: the user's specification of tasks, and how to place, publish, restart and update them.
//!
//! Fields and defaults match swarm mode. The manager core validates specs at admission; these types only make invalid
//! states unrepresentable.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_syntax::label::{self, STOPPED};

use super::{
    AutoscaleSettings, Canary, Cidr, ContainerSpec, CronState, GivenParts, Labels, Meta, NetworkId, Platform, Scale,
    ServiceId, Timestamp, UpdateReason, Version, old_messages,
};

/// A service in the state store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// The version at which the spec last changed. Tasks created from the spec carry it.
    pub spec_version: Version,
    /// The spec before the last update, for rollback.
    pub previous_spec: Option<Box<ServiceSpec>>,
    pub previous_spec_version: Option<Version>,
    /// A client's last update left the spec unchanged. It affects only what the API reports, and whether a rollback
    /// without a target fails, so an older manager may drop it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_spec_repeated: bool,
    /// The allocated ports and virtual IPs.
    pub endpoint: Endpoint,
    /// The current or most recent update.
    pub update_status: Option<UpdateStatus>,
    /// A job's latest iteration. It advances with each update, or with each run of a cron job.
    pub job_iteration: Option<Version>,
    /// Set for a job that has a cron schedule.
    #[serde(default)]
    #[serde(rename = "timetable")]
    pub cron_state: Option<CronState>,
    /// A deploy waits for other services before it starts or replaces tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
    /// The canary release in progress. While it is set, `spec` is the canary and `previous_spec` is the stable version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Box<Canary>>,
    /// Set for an autoscaled service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale: Option<Box<Scale>>,
}

impl Service {
    /// Returns the spec that a slot should run, and its version.
    #[must_use]
    pub fn slot_spec(&self, slot: u64) -> (&ServiceSpec, Version) {
        if self.is_canary_slot(slot) {
            (&self.spec, self.spec_version)
        } else {
            self.stable_spec()
        }
    }

    /// Returns the newest spec that is not a canary, and its version.
    #[must_use]
    pub fn stable_spec(&self) -> (&ServiceSpec, Version) {
        match (&self.canary, &self.previous_spec, self.previous_spec_version) {
            (Some(_), Some(spec), Some(version)) => (spec, version),
            _ => (&self.spec, self.spec_version),
        }
    }

    /// Returns whether the API shows the current spec as `PreviousSpec`, as Docker does after an unchanged update.
    /// During a canary release, it always shows the stable version.
    #[must_use]
    pub fn reports_spec_as_previous(&self) -> bool {
        self.is_spec_repeated && self.canary.is_none()
    }

    #[must_use]
    pub fn is_canary_slot(&self, slot: u64) -> bool {
        self.canary.as_ref().is_some_and(|canary| canary.slots.contains(&slot))
    }

    /// Returns the spec's mode, with the current number of replicas if the service is autoscaled.
    #[must_use]
    pub fn mode(&self) -> ServiceMode {
        match &self.scale {
            Some(scale) => ServiceMode::Replicated {
                replicas: scale.replicas,
            },
            None => self.spec.mode.clone(),
        }
    }

    /// Returns the autoscaling settings, or `None` if the service is not autoscaled or its labels are invalid.
    #[must_use]
    pub fn autoscale(&self) -> Option<AutoscaleSettings> {
        self.scale
            .as_ref()
            .and_then(|_| AutoscaleSettings::from_labels(&self.spec.labels).ok()?)
    }

    /// Returns whether the autoscaler may scale the service to zero until a request arrives.
    #[must_use]
    pub fn can_sleep(&self) -> bool {
        self.autoscale().is_some_and(|settings| settings.min == 0) && !self.spec.is_stopped()
    }

    /// Returns whether the autoscaler has ever stopped the service's last task.
    #[must_use]
    pub fn has_slept(&self) -> bool {
        self.scale.as_ref().is_some_and(|scale| scale.last_slot.is_some())
    }

    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.scale.as_ref().is_some_and(|scale| scale.replicas == 0)
    }

    /// Returns a job's active iterations: the latest one or, for a cron job, those of the unfinished runs.
    pub fn active_iterations(&self) -> impl Iterator<Item = Version> {
        let runs = self
            .cron_state
            .iter()
            .flat_map(|cron_state| &cron_state.runs)
            .filter(|run| run.end.is_none());
        let without_schedule = if self.cron_state.is_none() {
            self.job_iteration
        } else {
            None
        };
        without_schedule.into_iter().chain(runs.map(|run| run.iteration))
    }

    /// Returns whether an update or a rollback is in progress.
    #[must_use]
    pub fn is_updating(&self) -> bool {
        let state = self.update_status.as_ref().map(|status| status.state);
        matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted))
    }

    /// See [`UpdateStatus::skips_tasks`].
    #[must_use]
    pub fn skips_tasks(&self) -> bool {
        self.update_status.as_ref().is_some_and(|status| status.skips_tasks)
    }

    /// Like [`Self::is_updating`], but not while a canary awaits its verdict, which can take weeks on a quiet site.
    #[must_use]
    pub fn is_changing_tasks(&self) -> bool {
        self.is_updating()
            && self
                .canary
                .as_ref()
                .is_none_or(|canary| canary.stage == super::CanaryStage::Starting)
    }
}

/// The user's specification of a service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSpec {
    /// Unique in the swarm, ignoring case.
    pub name: String,
    pub labels: Labels,
    /// The template for each task.
    pub task: TaskSpec,
    pub mode: ServiceMode,
    pub update: UpdateConfig,
    pub rollback: UpdateConfig,
    pub endpoint: EndpointSpec,
    #[serde(skip_serializing_if = "GivenParts::is_unknown")]
    pub given_parts: GivenParts,
}

impl ServiceSpec {
    /// Returns whether the service must have no tasks, whatever its mode.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        label::boolean(&self.labels, STOPPED) == Ok(Some(true))
    }
}

/// How many tasks a service has, and whether they run to completion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceMode {
    /// Keeps a fixed number of tasks running.
    Replicated { replicas: u64 },
    /// Runs one task on every eligible node.
    Global,
    /// Runs a fixed number of tasks to successful completion.
    ReplicatedJob {
        max_concurrent: u64,
        total_completions: u64,
    },
    /// Runs one task on every eligible node to successful completion.
    GlobalJob,
}

impl Default for ServiceMode {
    fn default() -> Self {
        Self::Replicated { replicas: 1 }
    }
}

impl ServiceMode {
    /// Returns `None` unless the mode is `Replicated`.
    #[must_use]
    pub fn replicas(&self) -> Option<u64> {
        if let Self::Replicated { replicas } = self {
            Some(*replicas)
        } else {
            None
        }
    }

    /// Returns whether tasks run to completion.
    #[must_use]
    pub fn is_job(&self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Returns whether tasks are identified by node rather than by slot.
    #[must_use]
    pub fn is_global(&self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }
}

/// The template for a service's tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskSpec {
    pub container: ContainerSpec,
    pub resources: Resources,
    pub restart: RestartPolicy,
    pub placement: Placement,
    /// Networks other than the ingress network.
    pub networks: Vec<NetworkAttachmentSpec>,
    /// Defaults to the node's log driver.
    pub log_driver: Option<LogDriver>,
    /// Incremented to replace tasks whose spec is otherwise unchanged.
    pub force_update: u64,
}

/// A request to attach tasks to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAttachmentSpec {
    /// The network's name or ID, as the user gave it. The node-local networks `host`, `bridge` and `none` keep their
    /// names.
    pub target: String,
    /// Additional DNS names on the network.
    pub aliases: Vec<String>,
    pub driver_options: Labels,
}

/// A log driver and its options.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDriver {
    /// One of [`LOG_DRIVERS`](super::LOG_DRIVERS), or the name of a log plugin.
    pub name: String,
    /// Options, such as max-size.
    pub options: Labels,
}

/// Limits and reservations of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    pub limits: ResourceLimits,
    /// The resources that a node must have free.
    pub reservations: ResourceReservations,
    /// Generic resource reservations, by kind.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub generic: BTreeMap<String, u64>,
    /// Specific units of generic resources, by kind. They are reserved in addition to `generic`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub named_generic: BTreeMap<String, BTreeSet<String>>,
    /// Swap in addition to the memory limit. -1 means no limit.
    pub swap_bytes: Option<i64>,
    /// 0 to 100. -1 selects the kernel's default.
    pub memory_swappiness: Option<i64>,
}

impl Resources {
    /// Returns the number of reserved units of each kind of generic resource, including the named ones.
    pub fn generic_counts(&self) -> impl Iterator<Item = (&String, u64)> {
        let kinds_with_count = self.generic.iter().map(|(kind, count)| (kind, *count));
        let kinds_with_only_names = self
            .named_generic
            .keys()
            .filter(|kind| !self.generic.contains_key(*kind))
            .map(|kind| (kind, 0));
        kinds_with_count.chain(kinds_with_only_names).map(move |(kind, count)| {
            let named_count = self.named_generic.get(kind).map_or(0, |names| names.len() as u64);
            (kind, count.saturating_add(named_count))
        })
    }
}

/// Upper bounds; zero means none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceLimits {
    /// Billionths of a CPU.
    pub nano_cpus: i64,
    pub memory_bytes: i64,
    /// Maximum number of processes and threads.
    pub pids: i64,
}

/// Resources that a task reserves on its node. Also used for a node's capacity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceReservations {
    /// Billionths of a CPU.
    pub nano_cpus: i64,
    pub memory_bytes: i64,
}

/// When and how a terminated task is replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// The delay before a restart. `None` starts at 5 s and backs off while tasks keep exiting early. Omitted from the
    /// encoding when unset, so that releases without backoff read it as 5 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<Duration>,
    /// Maximum number of restarts within `window`. Zero means no limit.
    pub max_attempts: u64,
    /// The period over which attempts are counted. Zero means unbounded.
    pub window: Duration,
}

/// Which task exits cause a restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartCondition {
    None,
    OnFailure,
    #[default]
    Any,
}

/// Where tasks may run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// `KEY==VALUE` or `KEY!=VALUE`, all of which must hold.
    pub constraints: Vec<String>,
    /// Spread preferences, outermost first.
    pub preferences: Vec<Preference>,
    /// Maximum number of the service's tasks per node. Zero means no limit.
    pub max_replicas: u64,
    /// The platforms that the image supports. Empty means any.
    pub platforms: Vec<Platform>,
}

/// Spreads tasks over the values of `node.labels.X` or `engine.labels.X`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preference {
    /// The label's path.
    pub spread: String,
}

/// Settings of a rolling update or rollback.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateConfig {
    /// Number of slots to update at once. Zero means all.
    pub parallelism: u64,
    /// Time to wait between slots.
    pub delay: Duration,
    pub failure_action: FailureAction,
    /// How long to monitor a new task for failure. Defaults to 5 s.
    pub monitor: Duration,
    /// The fraction of tasks that may fail, from 0 to 1.
    pub max_failure_ratio: f32,
    pub order: UpdateOrder,
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Pause,
            monitor: Duration::from_secs(5),
            max_failure_ratio: 0.0,
            order: UpdateOrder::StopFirst,
        }
    }
}

/// What to do when an update fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureAction {
    /// Stop, and wait for the user.
    #[default]
    Pause,
    Continue,
    /// Roll back to the previous spec.
    Rollback,
}

/// The order in which an update stops the old task and starts the new one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateOrder {
    /// The old one stops, then the new one starts.
    #[default]
    StopFirst,
    /// The new one runs before the old one stops.
    StartFirst,
}

/// The status of the current or most recent update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateStatus {
    pub state: UpdateState,
    pub started_at: Timestamp,
    pub completed_at: Option<Timestamp>,
    pub message: String,
    /// The exclusive resource that forced old tasks to stop first in a start-first update. Empty if there was none.
    #[serde(default)]
    pub stopped_first: String,
    /// The image of the spec that was rolled back. Empty if this is not a rollback.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub abandoned_image: String,
    /// Why a new task is pending. Empty if no task is waiting for a node or an address.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[serde(rename = "obstacle")]
    pub pending_reason: String,
    /// Since when the update has been waiting only for nodes to confirm the new routing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lagging_since: Option<Timestamp>,
    /// Why the update was rolled back or promoted. Read it with [`Self::cause`].
    #[serde(default, rename = "cause", skip_serializing_if = "Option::is_none")]
    pub stored_cause: Option<UpdateCause>,
    /// A release has returned the service to an earlier spec whose command has already run to completion. So that the
    /// command does not run again, the service has no task until the next update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_tasks: bool,
}

/// Why an update was rolled back or promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateCause {
    pub reason: UpdateReason,
    /// The clause that the update's later messages repeat.
    pub text: String,
}

impl UpdateCause {
    pub(super) fn new(reason: UpdateReason, message: &str) -> Self {
        let first_clause = message.split(';').next().unwrap_or_default();
        Self {
            reason,
            text: first_clause.to_owned(),
        }
    }
}

impl UpdateStatus {
    /// Creates the status of an update that is unfinished and not blocked.
    #[must_use]
    pub fn new(state: UpdateState, message: impl Into<String>, started_at: Timestamp) -> Self {
        Self {
            state,
            started_at,
            completed_at: None,
            message: message.into(),
            stopped_first: String::new(),
            abandoned_image: String::new(),
            pending_reason: String::new(),
            lagging_since: None,
            stored_cause: None,
            skips_tasks: false,
        }
    }

    /// Records the reason, with the first clause of the message, as the cause.
    #[must_use]
    pub fn caused_by(self, reason: UpdateReason) -> Self {
        Self {
            stored_cause: Some(UpdateCause::new(reason, &self.message)),
            ..self
        }
    }

    /// Returns why the update was rolled back or promoted, also if an older manager wrote the status.
    #[must_use]
    pub fn cause(&self) -> Option<UpdateCause> {
        self.stored_cause
            .clone()
            .or_else(|| old_messages::update_cause(&self.message))
    }

    /// Returns the message, followed by the reason why a new task is pending, if any.
    #[must_use]
    pub fn text(&self) -> String {
        match self.pending_reason.as_str() {
            "" => self.message.clone(),
            pending_reason => format!("{}; a new task is pending: {pending_reason}", self.message),
        }
    }
}

/// The state of an update or rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateState {
    Updating,
    Paused,
    Completed,
    RollbackStarted,
    RollbackPaused,
    RollbackCompleted,
}

/// The requested ports and service discovery mode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointSpec {
    pub mode: EndpointMode,
    /// Published ports.
    pub ports: Vec<PortConfig>,
}

/// What a service's DNS name resolves to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointMode {
    /// A single virtual IP.
    #[default]
    Vip,
    /// The addresses of its tasks.
    DnsRoundRobin,
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PortConfig {
    /// A display name; may be empty.
    pub name: String,
    pub protocol: PortProtocol,
    /// The container's port.
    pub target_port: u16,
    /// The host port. Zero requests automatic allocation.
    pub published_port: u16,
    pub mode: PublishMode,
    /// In host mode, the host addresses to bind. `None` binds all addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_address: Option<HostBinding>,
}

/// Selects the host addresses on which a port is published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HostBinding {
    Address(IpAddr),
    /// The addresses that this interface has when the task starts.
    Interface(String),
}

impl std::fmt::Display for HostBinding {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Address(address) => address.fmt(out),
            Self::Interface(name) => name.fmt(out),
        }
    }
}

/// The transport protocol of a port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PortProtocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

/// Where a port is published.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PublishMode {
    /// On every node, load-balanced across all tasks (the routing mesh).
    #[default]
    Ingress,
    /// On each task's own node, for that task only.
    Host,
}

/// The ports and virtual IPs allocated to a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// The spec for which the allocation was made.
    pub spec: EndpointSpec,
    /// The ports, with all published port numbers allocated.
    pub ports: Vec<PortConfig>,
    /// One per network.
    pub virtual_ips: Vec<VirtualIp>,
}

/// A service's virtual IP on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualIp {
    pub network: NetworkId,
    pub address: Cidr,
}
