//! The format version: one number that covers everything a node stores or sends to another node.
//!
//! docs/upgrading.md lists the versions and what each one added.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// The newest format version that this build reads and writes. It reads every earlier version too.
pub const FORMAT_VERSION: u32 = 17;

/// A format version that a node supports, or that some data requires of its readers.
///
/// The default is version 1, whose nodes neither report nor store a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FormatVersion(pub u32);

impl FormatVersion {
    /// The first version.
    pub const V1: Self = Self(1);
    /// The first version whose probes tell a stopped daemon from a lost host, whose workers accept a diff that omits
    /// unchanged ports, and whose specs have tmpfs owners and an AppArmor setting.
    pub const V3: Self = Self(3);
    /// The first version whose tasks can have devices, privileged mode, named generic resources and bridge networks
    /// without a configuration network.
    pub const V4: Self = Self(4);
    /// The first version whose nodes fetch images from each other and move containers and volumes.
    pub const V5: Self = Self(5);
    /// The first version whose managers keep records of local volumes, and whose workers report theirs.
    pub const V6: Self = Self(6);
    /// The first version with stack revisions, dependencies among services, one-off tasks and the logs of removed tasks.
    pub const V7: Self = Self(7);
    /// The first version with HTTP routes and their certificates.
    pub const V8: Self = Self(8);
    /// The first version with snapshots, backups and standby copies.
    pub const V9: Self = Self(9);
    /// The first version with users, roles and the read-only socket for tasks.
    pub const V10: Self = Self(10);
    /// The first version with canary releases and autoscaling.
    pub const V11: Self = Self(11);
    /// The first version with volume identities, port checks for routed tasks, and updates of secrets.
    pub const V12: Self = Self(12);
    /// The first version with home nodes, image mounts of services, and namespaces that services share.
    pub const V13: Self = Self(13);
    /// The first version with problems, notifications, the nodes' history and searches of logs.
    pub const V14: Self = Self(14);
    /// The first version with floating addresses, nodes in maintenance, and a tunnel that outlives the daemon.
    pub const V15: Self = Self(15);
    /// The first version with the middleware of routes, paused hosts, DNS providers and access logs on disk.
    pub const V16: Self = Self(16);
    /// The first version with Compose's life cycle and releases, and with edits of the files in a stack's volumes.
    pub const V17: Self = Self(17);
    /// The version of this build.
    pub const CURRENT: Self = Self(FORMAT_VERSION);

    /// Returns whether this is version 1, which is omitted when serializing so that data which uses nothing newer keeps
    /// its encoding.
    pub(crate) fn is_v1(&self) -> bool {
        *self == Self::V1
    }

    /// Deserializes a required version, and fails if this build is too old. Without this check, serde would decode newer
    /// data successfully and drop the fields that it does not know.
    pub(crate) fn deserialize_required<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let required = Self::deserialize(deserializer)?;
        if required > Self::CURRENT {
            return Err(D::Error::custom(format!(
                "the swarm uses format version {required}, but this release supports only up to {FORMAT_VERSION}"
            )));
        }
        Ok(required)
    }
}

impl Default for FormatVersion {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for FormatVersion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}
