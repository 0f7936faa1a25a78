//! The container that a task runs: image, command and environment.
//!
//! Fields, units and defaults match swarm mode's `ContainerSpec`. `None` means that the image's value applies.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_syntax::label::{self, ANONYMOUS, FILL_FROM};
use shoal_syntax::reference::Parts;

use super::{Labels, SecretOrConfigRef, Sensitive};

/// The user's specification of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// Image reference, including the digest once it has been resolved against a registry.
    pub image: String,
    pub labels: Labels,
    /// Replaces the image's entrypoint.
    pub command: Vec<String>,
    /// Replaces the image's command.
    pub args: Vec<String>,
    pub hostname: Option<String>,
    /// `NAME=value`, or `NAME` to unset one of the image's variables.
    pub env: Vec<String>,
    /// Working directory in the container.
    pub dir: Option<String>,
    /// `USER[:GROUP]`, names or numbers.
    pub user: Option<String>,
    /// Supplementary groups.
    pub groups: Vec<String>,
    /// Security options.
    pub privileges: Privileges,
    /// Run a minimal init as PID 1.
    pub init: Option<bool>,
    /// Defaults to the image's stop signal, or SIGTERM.
    pub stop_signal: Option<String>,
    /// Allocate a pseudo-terminal.
    pub tty: bool,
    /// Keep standard input open.
    pub open_stdin: bool,
    /// Mount the root file system read-only.
    pub read_only: bool,
    pub mounts: Vec<Mount>,
    /// Time between the stop signal and SIGKILL. Defaults to 10 s.
    pub stop_grace_period: Option<Duration>,
    /// Replaces the image's health check.
    pub health_check: Option<HealthCheck>,
    /// Lines of /etc/hosts: `address name...`.
    pub hosts: Vec<String>,
    /// Resolver settings.
    pub dns: DnsConfig,
    /// Namespaced kernel parameters.
    pub sysctls: BTreeMap<String, String>,
    /// Capabilities to add to the default set: `CAP_NAME` or `ALL`.
    pub capability_add: Vec<String>,
    /// Capabilities to drop from the default set.
    pub capability_drop: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    /// OOM killer score adjustment, from -1000 to 1000.
    pub oom_score_adj: i32,
    /// Registry credentials that workers use to pull the image.
    pub pull_credentials: Option<PullCredentials>,
    /// Secrets and configs to mount as files.
    #[serde(rename = "payloads")]
    pub secrets_and_configs: Vec<SecretOrConfigRef>,
}

impl ContainerSpec {
    /// Returns the container's own image, and then those that its mounts need.
    pub fn images(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.image).chain(self.mounts.iter().filter_map(Mount::image))
    }

    /// Returns the credentials for one of [`Self::images`]. They belong to the registry of the container's own image
    /// and must not be sent elsewhere, so an image in another registry gets none.
    #[must_use]
    pub fn credentials_for(&self, image: &str) -> Option<&PullCredentials> {
        let is_same_registry = Parts::split(image).registry == Parts::split(&self.image).registry;
        if is_same_registry {
            self.pull_credentials.as_ref()
        } else {
            None
        }
    }
}

/// An encoded `X-Registry-Auth` header, stored for workers to pull with. The API never returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullCredentials {
    /// base64url JSON as the client sent it.
    pub registry_auth: Sensitive,
}

/// Security options of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Privileges {
    /// Set `no_new_privs`, so that exec cannot gain privileges.
    pub no_new_privileges: bool,
    /// Disable seccomp filtering.
    pub seccomp_unconfined: bool,
    /// A seccomp profile in Docker's JSON format that replaces the default.
    pub seccomp_profile: Option<String>,
    /// Run without an AppArmor profile.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub apparmor_unconfined: bool,
}

/// One resource limit of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    /// As in `ulimit`: nofile, nproc, ...
    pub name: String,
    /// -1 means no limit.
    pub soft: i64,
    /// -1 means no limit.
    pub hard: i64,
}

/// Resolver settings of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsConfig {
    pub nameservers: Vec<String>,
    /// Search domains.
    pub search: Vec<String>,
    /// resolv.conf options.
    pub options: Vec<String>,
}

/// A container health check. Zero durations select the defaults (30 s, 30 s, 0 and 5 s, in field order), and zero
/// retries means 3.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthCheck {
    /// `["NONE"]`, `["CMD", ...]`, `["CMD-SHELL", ...]`; empty inherits the image's.
    pub test: Vec<String>,
    /// Time between checks.
    pub interval: Duration,
    /// Time limit for one check.
    pub timeout: Duration,
    /// Initial period during which failures do not count.
    pub start_period: Duration,
    /// Time between checks during the start period.
    pub start_interval: Duration,
    /// Number of consecutive failures after which the container is unhealthy.
    pub retries: u32,
}

/// A file system mounted into a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub kind: MountKind,
    /// Absolute path in the container.
    pub target: String,
    pub read_only: bool,
    #[serde(default)]
    pub consistency: MountConsistency,
}

impl Mount {
    /// Creates a writable mount with default options.
    #[must_use]
    pub fn new(kind: MountKind, target: impl Into<String>) -> Self {
        Self {
            kind,
            target: target.into(),
            read_only: false,
            consistency: MountConsistency::default(),
        }
    }

    /// Returns whether this mounts a cluster volume.
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        matches!(self.kind, MountKind::Cluster { .. })
    }

    /// Returns the image that is mounted, or that fills the volume when it is created.
    #[must_use]
    pub fn image(&self) -> Option<&String> {
        match &self.kind {
            MountKind::Image { source, .. } => Some(source),
            MountKind::Volume { options, .. } => options.labels.get(FILL_FROM),
            MountKind::Bind { .. } | MountKind::Cluster { .. } | MountKind::Tmpfs { .. } => None,
        }
    }

    /// Returns whether this mounts a named volume that stands for an anonymous one.
    #[must_use]
    pub fn replaces_anonymous(&self) -> bool {
        let MountKind::Volume { options, .. } = &self.kind else {
            return false;
        };
        label::boolean(&options.labels, ANONYMOUS) == Ok(Some(true))
    }
}

/// Docker's mount consistency setting. It matters only where containers run in a VM, and has no effect on Linux.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountConsistency {
    #[default]
    #[serde(rename = "Unsaid")]
    Unspecified,
    /// The platform's default.
    Default,
    /// The host and the container always see the same content.
    Consistent,
    /// The host's view is authoritative.
    Cached,
    /// The container's view is authoritative.
    Delegated,
}

impl MountConsistency {
    const NAMES: [(Self, &str); 5] = [
        (Self::Unspecified, ""),
        (Self::Default, "default"),
        (Self::Consistent, "consistent"),
        (Self::Cached, "cached"),
        (Self::Delegated, "delegated"),
    ];

    /// Returns Docker's name for this value, or an empty string if it is unspecified.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        Self::NAMES
            .iter()
            .find(|(known, _)| *known == self)
            .map_or("", |(_, name)| name)
    }

    /// Parses Docker's name for a value.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMES
            .iter()
            .find(|(_, known)| *known == name)
            .map(|(known, _)| *known)
    }
}

/// The source of a mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountKind {
    /// A host path.
    Bind {
        /// An absolute path. It must exist on the host unless `create_source` is set.
        source: String,
        options: BindOptions,
    },
    /// A named volume, or an anonymous one when the name is empty.
    Volume {
        /// The volume name. If empty, the task gets an anonymous volume that is removed with it.
        source: String,
        options: VolumeOptions,
    },
    /// A cluster volume.
    Cluster {
        /// The volume name, or `group:NAME`. Workers receive the ID of the chosen volume.
        source: String,
    },
    /// An in-memory file system.
    Tmpfs { options: TmpfsOptions },
    /// The files of an image. The mount is always read-only.
    Image {
        /// An image reference, including the digest once it has been resolved.
        source: String,
        /// A directory or a file in the image.
        subpath: Option<String>,
    },
}

/// Options of a bind mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BindOptions {
    pub propagation: MountPropagation,
    /// Exclude mounts below the source.
    pub non_recursive: bool,
    /// Submounts stay writable even if the mount is read-only.
    #[serde(default)]
    #[serde(rename = "writable_below")]
    pub read_only_non_recursive: bool,
    /// Create the source if it does not exist.
    pub create_source: bool,
}

/// Mount propagation mode; see mount_namespaces(7).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountPropagation {
    #[default]
    RPrivate,
    Private,
    RShared,
    Shared,
    RSlave,
    Slave,
}

/// Options of a volume mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeOptions {
    /// Do not populate an empty volume from the image.
    pub no_copy: bool,
    pub labels: Labels,
    /// Volume driver; empty or `local`.
    pub driver: String,
    pub driver_options: Labels,
    /// A directory inside the volume.
    pub subpath: Option<String>,
}

/// Options of a tmpfs mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TmpfsOptions {
    /// Zero selects the kernel's default, which is half of the host's memory.
    pub size_bytes: u64,
    /// Permission bits. Defaults to 0o1777.
    pub mode: Option<u32>,
    /// Allow executing programs from the mount.
    pub exec: bool,
    /// The owner of the mount's root directory. Defaults to root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// Its group. Defaults to root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gid: Option<u32>,
}
