//! Stack revisions, the requests that create them, and the order among services.
//!
//! A *release* is a request to change a stack, and a *revision* is its stored record. A revision stores only the
//! services that it changes, each as a [`RevisionEntry`] with the spec before and after. A release that fails may be
//! *reverted*, which returns the services to their earlier specs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_syntax::label::{self, DEPENDS_ON, LabelError, ONE_OFF_OF};

use super::{
    HomeView, LoggedError, Meta, NetworkSpec, RevisionEntryId, RevisionId, SecretOrConfigKind, SecretOrConfigSpec,
    ServiceId, ServiceSpec, TaskId, Timestamp,
};

/// Names the stack that an object belongs to.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// One change of a stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackRevision {
    pub id: RevisionId,
    pub meta: Meta,
    pub stack: String,
    /// Counts from 1 in each stack.
    pub number: u64,
    pub origin: RevisionOrigin,
    /// Empty if it is not known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
    pub policy: ReleasePolicy,
    pub state: RevisionState,
    /// When `state` began.
    pub since: Timestamp,
    pub failure: Option<ReleaseFailure>,
    /// The URLs of the routes whose probes must pass for the release to succeed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub judged_routes: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionOrigin {
    Deploy,
    /// A rollback to the revision with this number.
    Rollback(u64),
    /// Requests for single services, as from `docker stack deploy` or `service update`.
    Direct,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasePolicy {
    /// A service that does not become stable fails the release, and a failed release is reverted.
    pub is_atomic: bool,
    /// How long the services are watched once all are ready.
    pub monitor: Duration,
    /// The release fails unless all services are ready in this time.
    pub timeout: Option<Duration>,
    /// A rollback or a revert restores the earlier specs, but with the secrets that the services have now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_secrets: bool,
    /// If the stack's first release fails, it is not reverted. In a stored revision, this is set only for a first
    /// release.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_failed: bool,
    /// As in `docker compose up --detach`, the release succeeds once the containers have started. It is not atomic, and
    /// has no monitoring period.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_compose: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionState {
    Applying,
    Monitoring,
    Reverting,
    Succeeded,
    Reverted,
    /// The release has failed, and some of its changes remain.
    Failed,
    /// A newer revision began before this one had finished.
    Superseded,
    /// The managers only recorded the revision, and did not watch its result.
    Recorded,
}

impl RevisionState {
    #[must_use]
    pub fn is_active(self) -> bool {
        matches!(self, Self::Applying | Self::Monitoring | Self::Reverting)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseFailure {
    pub service: String,
    /// The task whose log may explain the failure.
    pub task: Option<TaskId>,
    pub reason: String,
    /// The known error in that log. A revert may remove the task. Added in format version 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logged_error: Option<LoggedError>,
}

/// What a revision does to one service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevisionEntry {
    pub id: RevisionEntryId,
    pub meta: Meta,
    pub revision: RevisionId,
    pub name: String,
    /// `None` if the revision creates the service.
    pub before: Option<Arc<ServiceSpec>>,
    /// `None` if the revision removes the service.
    pub after: Option<Arc<ServiceSpec>>,
    /// The service's `pre_start` steps.
    pub hooks: Vec<OneOff>,
    pub stage: EntryStage,
    /// The user has explicitly chosen the failure action `pause`, so the first exit of a task fails the release.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fails_fast: bool,
    /// The revert has left the service on its new spec, to protect data that the newer image has written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_kept: bool,
}

impl RevisionEntry {
    #[must_use]
    pub fn is_applied(&self) -> bool {
        matches!(self.stage, EntryStage::Applied(_))
    }

    /// Returns the spec before the revision and the spec after it, as far as they exist.
    pub fn specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.before.iter().chain(&self.after).map(AsRef::as_ref)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryStage {
    Waiting,
    /// The `pre_start` step with this index runs as `job`. The job is created in the same log entry as this stage, and
    /// so only once.
    Hook {
        index: usize,
        job: ServiceId,
    },
    /// The service has had its new spec since this time.
    Applied(Timestamp),
    /// Its `pre_start` step or a dependency failed, so the service keeps its spec.
    Blocked,
}

/// How a one-off task differs from the tasks of its service. An empty field changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneOff {
    pub image: String,
    /// Replaces the entrypoint, and drops the service's arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    pub args: Vec<String>,
    pub user: String,
    pub dir: String,
    pub env: Vec<String>,
    pub privileged: bool,
    pub tty: bool,
    pub open_stdin: bool,
    /// The task gets new anonymous volumes in place of the service's volumes that have the label `shoal.anonymous`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fresh_volumes: bool,
}

/// A request for a new revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Release {
    /// Chosen by the sender, so that a repeated request has no effect.
    pub id: RevisionId,
    pub stack: String,
    pub policy: ReleasePolicy,
    pub target: ReleaseTarget,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ReleaseTarget {
    Specs(StackSpecs),
    /// An earlier revision. The default is the last good one before the current one.
    Revision(Option<u64>),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StackSpecs {
    /// The stack's networks. Those that are missing are created.
    pub networks: Vec<NetworkSpec>,
    pub secrets_and_configs: Vec<(SecretOrConfigKind, SecretOrConfigSpec)>,
    /// Each with its `pre_start` steps. Secrets and configs are found by name.
    pub services: Vec<(ServiceSpec, Vec<OneOff>)>,
    /// If set, the stack's services that are in neither `services` nor this list are removed.
    pub prune: Option<Vec<String>>,
    /// The volumes that must exist on some node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub external_volumes: Vec<String>,
    /// The services whose tasks are replaced even if they are unchanged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recreate: Vec<String>,
    /// Runs an unchanged job again if a service that awaits it changes, and retries what a failed release left behind.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reruns: bool,
    /// The services for which the user has explicitly chosen the failure action `pause`, which is also the default. See
    /// [`RevisionEntry::fails_fast`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fail_fast: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevisionView {
    pub revision: StackRevision,
    /// In the order of their dependencies, each with a line on its progress while the revision is active.
    pub entries: Vec<(RevisionEntry, String)>,
    /// In the reply to a release: what it does to networks, secrets and configs.
    pub actions: Vec<String>,
    /// The names of the networks in the specs, by ID.
    pub networks: BTreeMap<String, String>,
    pub warnings: Vec<String>,
    /// In the reply to a release: the homes of the stack's services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<HomeView>,
}

/// What a service waits for in another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

impl ServiceSpec {
    #[must_use]
    pub fn is_one_off(&self) -> bool {
        self.mode.is_job() && self.labels.contains_key(ONE_OFF_OF)
    }

    #[must_use]
    pub fn stack(&self) -> Option<&str> {
        self.labels.get(STACK_LABEL).map(String::as_str)
    }

    /// Parses `shoal.depends-on`. In a stack, a name gets the stack's prefix unless it has it.
    pub fn dependencies(&self) -> Result<Vec<(String, Condition)>, LabelError> {
        label::entries(&self.labels, DEPENDS_ON)
            .into_iter()
            .filter(|entry| !entry.is_empty())
            .map(|entry| self.parse_dependency(entry))
            .collect()
    }

    /// Parses `NAME[:CONDITION]`. Compose's names of the conditions, such as `service_healthy`, are accepted too.
    fn parse_dependency(&self, entry: &str) -> Result<(String, Condition), LabelError> {
        let (name, condition) = entry.split_once(':').unwrap_or((entry, "started"));
        if name.is_empty() || name.contains(' ') {
            return Err(LabelError::malformed(DEPENDS_ON, entry));
        }
        let condition = match condition.strip_prefix("service_").unwrap_or(condition) {
            "started" => Condition::Started,
            "healthy" => Condition::Healthy,
            "completed" | "completed_successfully" => Condition::Completed,
            _ => return Err(LabelError::malformed(DEPENDS_ON, entry)),
        };
        let prefix = self.stack().map(|stack| format!("{stack}_")).unwrap_or_default();
        let short_name = name.strip_prefix(&prefix).unwrap_or(name);
        Ok((format!("{prefix}{short_name}"), condition))
    }
}
