//! Typed request parameters other than the body. The server parses them, and backends read them.

use crate::types::{AuthConfig, Filters, Timestamp};

/// `POST /swarm/update`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SwarmUpdateQuery {
    /// The swarm version that the client last read.
    pub version: u64,
    pub rotate: TokenRotation,
}

/// Which of the swarm's credentials to rotate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenRotation {
    pub worker_token: bool,
    pub manager_token: bool,
    pub unlock_key: bool,
}

/// `GET /services`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceListQuery {
    /// Keys: name, id, label, mode, runtime.
    pub filters: Filters,
    /// Fill `ServiceStatus`.
    pub status: bool,
}

/// `POST /services/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceCreateQuery {
    /// Credentials for the image's registry. Stored with the service, so that every worker can pull.
    pub registry_auth: Option<AuthConfig>,
    /// The client is an old one that expects the daemon to pin the image digest.
    pub resolve_image: bool,
}

/// `POST /services/{id}/update`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceUpdateQuery {
    /// The service version that the client last read.
    pub version: u64,
    /// New credentials. If `None`, those selected by `registry_auth_from` are kept.
    pub registry_auth: Option<AuthConfig>,
    pub registry_auth_from: RegistryAuthFrom,
    /// Roll back to the previous spec. The spec in the request is only validated.
    pub rollback: bool,
    /// In a rollback, keep the secrets that the service has now instead of restoring those of the previous spec, which
    /// may have leaked or no longer work.
    pub keep_secrets: bool,
    /// The client is an old one that expects the daemon to pin the image digest.
    pub resolve_image: bool,
}

/// Where a service's registry credentials come from if an update has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RegistryAuthFrom {
    #[default]
    Spec,
    PreviousSpec,
}

/// Logs of a container, a task or a service. The server adds the timestamp and details prefixes to the lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogsQuery {
    /// Keep streaming new lines.
    pub follow: bool,
    pub streams: LogStreams,
    /// Exclude lines before this time.
    pub since: Option<Timestamp>,
    /// Exclude lines after this time.
    pub until: Option<Timestamp>,
    /// Return only this many of the last lines. `None` returns all.
    pub tail: Option<u64>,
    /// Fill [`LogRecord::details`](crate::LogRecord::details).
    pub details: bool,
    /// Merge the lines of a service's tasks in time order.
    pub ordered: bool,
    /// Include the lines of removed tasks. This is optional because Docker's client fails at a line whose task it
    /// cannot inspect.
    pub archived: bool,
    /// Return only the lines that match this regular expression, which the backend validates.
    pub grep: Option<String>,
}

/// The streams to include. At least one is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStreams {
    pub stdout: bool,
    pub stderr: bool,
}

/// `POST /images/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PullRequest {
    /// Name, with or without a tag or digest.
    pub image: String,
    /// Tag or digest. Overrides one in `image`.
    pub tag: String,
    /// `OS[/ARCHITECTURE[/VARIANT]]`. Empty means this host's platform.
    pub platform: String,
    pub auth: AuthConfig,
}

impl PullRequest {
    /// Combines the name and the tag or digest into one reference.
    #[must_use]
    pub fn reference(&self) -> String {
        if self.tag.is_empty() {
            return self.image.clone();
        }
        // Only a digest, such as `sha256:...`, contains a colon.
        let separator = if self.tag.contains(':') { '@' } else { ':' };
        format!("{}{separator}{}", name_without_tag(&self.image), self.tag)
    }
}

/// Strips `:TAG` and `@DIGEST`. A colon before the last slash is part of the registry's port.
fn name_without_tag(reference: &str) -> &str {
    let name = reference.split_once('@').map_or(reference, |(name, _)| name);
    let last_component_start = name.rfind('/').map_or(0, |slash| slash + 1);
    match name[last_component_start..].find(':') {
        Some(colon) => &name[..last_component_start + colon],
        None => name,
    }
}

/// `GET /images/json`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageListQuery {
    /// Include untagged images.
    pub all: bool,
    /// Keys: before, dangling, label, reference, since, until.
    pub filters: Filters,
    /// The earliest time of the `until` filter.
    pub until: Option<Timestamp>,
    /// Fill `SharedSize`.
    pub shared_size: bool,
}

/// `DELETE /images/{name}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImageRemoveQuery {
    /// Remove the image even if it has several tags or stopped containers use it.
    pub force: bool,
    /// Keep untagged parent images.
    pub keep_parents: bool,
}

/// `POST /containers/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerCreateQuery {
    /// Without a leading slash. If it is empty, the daemon generates a name.
    pub name: String,
    /// If it is not empty, the image must match it.
    pub platform: String,
    pub legacy: LegacyDefaults,
}

/// The defaults of older API versions that apply to a new container, in place of the daemon's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LegacyDefaults {
    /// The IPC mode is `shareable`.
    pub shareable_ipc: bool,
    /// On a host with cgroup v1, the cgroup namespace is the host's.
    pub host_cgroupns_on_v1: bool,
}

/// `GET /containers/json`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerListQuery {
    /// Include containers that are not running.
    pub all: bool,
    /// Return only this many of the newest containers, running or not.
    pub limit: Option<u64>,
    /// Fill `SizeRw` and `SizeRootFs`.
    pub size: bool,
    /// Keys: ancestor, before, exited, expose, health, id, is-task, isolation, label, name, network, publish, since,
    /// status, volume.
    pub filters: Filters,
}

/// Size of a terminal, in characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

/// `GET /networks/{id}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkInspectQuery {
    /// Include services and their tasks.
    pub verbose: bool,
    /// `local`, `swarm` or `global`. Empty matches any scope.
    pub scope: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_reference_from_name_and_tag() {
        let reference = |image: &str, tag: &str| {
            PullRequest {
                image: image.into(),
                tag: tag.into(),
                ..PullRequest::default()
            }
            .reference()
        };
        assert_eq!(
            reference("docker.io/library/alpine", "latest"),
            "docker.io/library/alpine:latest"
        );
        assert_eq!(reference("10.0.0.1:5000/web", "1"), "10.0.0.1:5000/web:1");
        assert_eq!(reference("10.0.0.1:5000/web:1", "2"), "10.0.0.1:5000/web:2");
        assert_eq!(reference("web:1@sha256:ab", "sha256:cd"), "web@sha256:cd");
        assert_eq!(reference("alpine:3", ""), "alpine:3");
    }
}
