//! Requests and responses of the endpoints for stack revisions and one-off tasks.
//!
//! A release applies a new version of a whole stack, and a revision is its record. A revert is the automatic undoing of
//! a failed release, and a rollback is a release that a user requests to return to an earlier revision.

use serde::{Deserialize, Serialize};

use super::{AuthConfig, NetworkCreateRequest, SecretSpec, ServiceSpec, Timestamp};

/// The stack that a release should apply. Its services refer to secrets and configs by name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReleaseRequest {
    pub options: ReleaseOptions,
    pub services: Vec<ReleaseService>,
    pub networks: Vec<NetworkCreateRequest>,
    pub secrets: Vec<SecretSpec>,
    pub configs: Vec<SecretSpec>,
    /// Removes the stack's other services, except for those in `keep`.
    pub prune: bool,
    pub keep: Vec<String>,
    /// The release is refused if a service mounts one of these volumes and no node has it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub external_volumes: Vec<String>,
    /// Runs an unchanged job again if a service that depends on it changes. Also retries the work that a failed release
    /// left undone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rerun: bool,
    /// The services for which the user has explicitly chosen the failure action `pause`, which is also the default. For
    /// these, the first exit of a task fails the release.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fail_fast: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RollbackRequest {
    pub options: ReleaseOptions,
    /// The default is the last good revision before the current one.
    pub revision: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReleaseOptions {
    pub dry_run: bool,
    /// A service that does not become stable fails the release, and a failed release is reverted.
    pub atomic: bool,
    /// Nanoseconds for which the services are watched once all are ready.
    pub monitor: u64,
    /// Nanoseconds within which all services must be ready. Zero means no limit.
    pub timeout: u64,
    /// A rollback or a revert keeps the secrets that the services have now, instead of restoring the earlier ones,
    /// which may have leaked or no longer work.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_secrets: bool,
    /// A first release that fails is not reverted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_failed: bool,
    /// The services whose tasks are replaced even if they are unchanged. A rollback cannot have any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recreate: Vec<String>,
    /// Releases as `docker compose up --detach` does: removes the orphans first, succeeds once the changed services'
    /// containers have started, and never reverts. It cannot be combined with `atomic`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compose: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReleaseService {
    pub spec: ServiceSpec,
    /// The one-off tasks to run before the service starts.
    pub pre_start: Vec<OneOffSpec>,
    /// If absent, the service keeps its credentials.
    pub registry_auth: Option<AuthConfig>,
}

/// How a one-off task differs from the tasks of its service. An empty field changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct OneOffSpec {
    pub image: String,
    /// Replaces the entrypoint, and drops the service's arguments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    pub args: Vec<String>,
    pub user: String,
    pub dir: String,
    pub env: Vec<String>,
    pub privileged: bool,
    #[serde(rename = "TTY")]
    pub tty: bool,
    pub open_stdin: bool,
    /// The task gets new anonymous volumes in place of those with the label `shoal.anonymous`. They are deleted with
    /// it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fresh_volumes: bool,
}

/// The record of one change of a stack. It never has the value of a secret, a config or an environment variable.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Revision {
    pub stack: String,
    pub number: u64,
    pub created_at: Timestamp,
    /// `deploy`, `rollback to N`, or `direct` for requests for single services.
    pub origin: String,
    /// Empty if it is not known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    pub state: RevisionState,
    /// When it got that state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_since: Option<Timestamp>,
    pub failure: Option<ReleaseFailure>,
    /// A job or a `pre_start` step was started, so data may have changed.
    pub job_ran: bool,
    /// The services that the revision changes, in the order of their dependencies.
    pub services: Vec<RevisionService>,
    /// In the response to a release: what it does to networks, secrets and configs.
    pub actions: Vec<String>,
    pub warnings: Vec<String>,
    /// In the response to a release: the homes of the stack's services.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<Home>,
}

/// An entry of `GET /shoal/stacks/{name}/homes`: the node on which a service runs with its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Home {
    /// The service may have been removed.
    pub service: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
    pub node_removed: bool,
    /// The host paths on that node in which the service keeps data, followed by those of earlier specs, newest first.
    pub paths: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RevisionState {
    #[default]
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

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReleaseFailure {
    pub service: String,
    #[serde(rename = "TaskID")]
    pub task_id: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RevisionService {
    pub name: String,
    /// `create`, `update` or `remove`.
    pub action: String,
    pub applied: bool,
    /// The revert did not restore the service's earlier spec, because the newer image has written data that the older
    /// one may be unable to read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub kept: bool,
    /// The service's progress, while the revision is active.
    pub status: String,
    /// The value of its label `shoal.depends-on`.
    pub depends_on: String,
    /// The commands of the `pre_start` steps that this revision runs.
    pub pre_start: Vec<String>,
    pub changes: Vec<FieldChange>,
}

/// A change of one field of a service's spec. `before` or `after` is `None` if the field is not set in that spec.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FieldChange {
    pub field: String,
    pub before: Option<String>,
    pub after: Option<String>,
}
