//! Secrets and configs: user data that tasks see as files. Both are represented by [`SecretOrConfig`].
//!
//! The data is immutable. New content is a new object, which may take over the name. The data is never printed, and its
//! memory is zeroed on drop. The data of a driver-backed secret is not stored at all; it is requested from the driver
//! for each task.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use zeroize::Zeroizing;

use super::{Id, Labels, Meta, SecretOrConfigId, TaskId};

/// A secret or a config in the state store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretOrConfig {
    pub id: SecretOrConfigId,
    pub meta: Meta,
    pub kind: SecretOrConfigKind,
    pub spec: SecretOrConfigSpec,
    /// The content was replaced outside a release, and no release has confirmed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_manual: bool,
}

/// Distinguishes secrets from configs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SecretOrConfigKind {
    /// The managers release the data only to tasks.
    Secret,
    /// The API returns the data to any client.
    Config,
}

/// The user's specification of a secret or config.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretOrConfigSpec {
    /// Unique among objects of the same kind, ignoring case.
    pub name: String,
    pub labels: Labels,
    /// The content, or its template. Empty for a driver-backed secret.
    pub data: SensitiveBytes,
    /// The template driver that renders `data`. `None` means that `data` is the content.
    pub template: Option<TemplateDriver>,
    /// The driver that provides a secret's data. `None` means that the managers store it.
    pub driver: Option<SecretDriver>,
}

/// A plugin on the manager nodes that provides a secret's data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretDriver {
    pub name: String,
    /// Stored and returned, but not sent to the plugin, whose protocol has no field for them.
    pub options: BTreeMap<String, String>,
}

/// How the data of a secret or config is rendered into its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TemplateDriver {
    /// Go templates, expanded by [`crate::template`].
    Golang,
}

/// A task's reference to a secret or config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretOrConfigRef {
    pub kind: SecretOrConfigKind,
    pub id: SecretOrConfigId,
    /// For display only.
    pub name: String,
    pub target: SecretOrConfigTarget,
}

/// How a secret or config is exposed to a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretOrConfigTarget {
    File(FileTarget),
    /// Passed to the runtime and not visible in the container.
    Runtime,
}

/// A file in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTarget {
    /// An absolute path, or a path relative to /run/secrets (secrets) or / (configs).
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

impl SecretOrConfigRef {
    /// Returns the file's path in the container, or `None` if the target is not a file. `.` and `..` are resolved without
    /// following links, and cannot lead above the container's root.
    #[must_use]
    pub fn path(&self) -> Option<String> {
        let SecretOrConfigTarget::File(file) = &self.target else {
            return None;
        };
        let is_in_secrets = self.kind == SecretOrConfigKind::Secret && !file.name.starts_with('/');
        let mut segments = if is_in_secrets {
            vec!["run", "secrets"]
        } else {
            Vec::new()
        };
        for segment in file.name.split('/') {
            match segment {
                "" | "." => {}
                ".." => segments.truncate(segments.len().saturating_sub(1)),
                name => segments.push(name),
            }
        }
        Some(format!("/{}", segments.join("/")))
    }
}

impl SecretOrConfigId {
    /// Derives the ID under which a worker receives a driver's value for one task, so that no other task can use that
    /// value.
    #[must_use]
    pub fn for_task(self, task: TaskId) -> Self {
        Self::from_random(self.bits().rotate_left(64) ^ task.bits())
    }
}

impl SecretOrConfigKind {
    /// Returns "secret" or "config".
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }
}

impl fmt::Display for SecretOrConfigKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

/// Bytes that must not be logged. `Debug` prints only their length. Clones share one buffer, which is zeroed when the
/// last clone is dropped.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SensitiveBytes(Arc<Zeroizing<Vec<u8>>>);

impl SensitiveBytes {
    /// Returns the raw bytes. The caller must not log them.
    #[must_use]
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Vec<u8>> for SensitiveBytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Zeroizing::new(bytes)))
    }
}

impl fmt::Debug for SensitiveBytes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "<{} hidden bytes>", self.0.len())
    }
}

impl Serialize for SensitiveBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for SensitiveBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_byte_buf(BytesVisitor)
    }
}

struct BytesVisitor;

impl de::Visitor<'_> for BytesVisitor {
    type Value = SensitiveBytes;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("bytes")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<SensitiveBytes, E> {
        Ok(bytes.to_vec().into())
    }

    fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<SensitiveBytes, E> {
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::model::Id;

    #[test]
    fn data_is_encoded_and_never_printed() {
        let data = SensitiveBytes::from(vec![0, 200, b'p', b'w']);
        let spec = SecretOrConfigSpec {
            name: "s".to_owned(),
            data,
            ..SecretOrConfigSpec::default()
        };
        let bytes = codec::encode(&spec).unwrap();
        assert_eq!(codec::decode::<SecretOrConfigSpec>(&bytes).unwrap(), spec);
        let debug = format!("{spec:?}");
        assert!(debug.contains("<4 hidden bytes>") && !debug.contains("112"), "{debug}");
    }

    #[test]
    fn relative_targets_resolve_by_kind() {
        let reference = |kind, name: &str| SecretOrConfigRef {
            kind,
            id: SecretOrConfigId::from_random(1),
            name: "n".to_owned(),
            target: SecretOrConfigTarget::File(FileTarget {
                name: name.to_owned(),
                uid: 0,
                gid: 0,
                mode: 0o444,
            }),
        };
        let path = |kind, name| reference(kind, name).path().unwrap();
        assert_eq!(path(SecretOrConfigKind::Secret, "db"), "/run/secrets/db");
        assert_eq!(path(SecretOrConfigKind::Secret, "/etc/db"), "/etc/db");
        assert_eq!(path(SecretOrConfigKind::Config, "etc/web.conf"), "/etc/web.conf");
        assert_eq!(path(SecretOrConfigKind::Secret, "../keys/./db"), "/run/keys/db");
        assert_eq!(path(SecretOrConfigKind::Secret, "../../../../etc//db"), "/etc/db");
        let runtime = SecretOrConfigRef {
            target: SecretOrConfigTarget::Runtime,
            ..reference(SecretOrConfigKind::Config, "x")
        };
        assert_eq!(runtime.path(), None);
    }
}
