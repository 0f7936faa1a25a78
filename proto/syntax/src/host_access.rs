//! The container labels through which a service asks for privileged mode, devices, the API and the size of `/dev/shm`.
//!
//! Docker's service spec has no fields for these. Labels survive a round trip through Docker's clients, and changing
//! one replaces the service's tasks. This module checks only the syntax; a node checks that its devices exist.

use std::collections::BTreeMap;
use std::str::FromStr;

use crate::label::{self, API, DEVICES, LabelError, PRIVILEGED, SHM_SIZE};
use crate::size;

/// What a service's container labels ask of the host. The default asks for nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostAccess {
    pub privileged: bool,
    pub devices: Vec<Device>,
    /// In bytes.
    pub shm_size: Option<u64>,
    pub has_api: bool,
}

/// A device in the syntax of `docker run --device`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Device {
    /// `HOST[:CONTAINER][:PERMISSIONS]`. The defaults are the host's path and `rwm`.
    Path {
        host: String,
        container: String,
        permissions: String,
    },
    /// A qualified CDI name: `VENDOR/CLASS=NAME`.
    Cdi(String),
}

/// A value is malformed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostAccessError {
    #[error(
        "invalid device specification: {0:?}: write HOST_PATH[:CONTAINER_PATH][:rwm] with absolute paths and no comma, \
         or a CDI name such as nvidia.com/gpu=0"
    )]
    Device(String),
    #[error("two devices have the path {0:?} in the container: give each a path of its own")]
    DuplicateDevice(String),
    #[error("invalid size: {0:?}: write a whole number and b, k, m, g or t, for example 256m")]
    Size(String),
}

impl HostAccess {
    /// Parses the labels of a service's container spec. Never pass an image's labels, because an image must not be
    /// able to grant itself access to the host.
    ///
    /// # Errors
    /// Fails if a label has a malformed value.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Result<Self, LabelError> {
        let label_error = |key, cause: HostAccessError| LabelError::new(key, &cause.to_string());
        let privileged = label::trimmed(labels, PRIVILEGED, |text| text.parse::<bool>().ok())?.unwrap_or(false);
        let devices = match labels.get(DEVICES) {
            Some(text) => devices(text.trim()).map_err(|cause| label_error(DEVICES, cause))?,
            None => Vec::new(),
        };
        let shm_size = match labels.get(SHM_SIZE) {
            Some(text) => size(text.trim()).map_err(|cause| label_error(SHM_SIZE, cause))?,
            None => None,
        };
        // `read-only` is the only valid value, so a label that parses asks for the API.
        let has_api = label::trimmed(labels, API, |text| (text == "read-only").then_some(()))?.is_some();
        Ok(Self {
            privileged,
            devices,
            shm_size,
            has_api,
        })
    }

    /// Returns whether the labels ask for anything. A malformed label counts, so that no node ignores it.
    #[must_use]
    pub fn is_requested(labels: &BTreeMap<String, String>) -> bool {
        Self::from_labels(labels) != Ok(Self::default())
    }
}

impl Device {
    /// Returns what identifies the device within a container: its path there, or its CDI name.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Self::Path { container, .. } => container,
            Self::Cdi(name) => name,
        }
    }
}

impl FromStr for Device {
    type Err = HostAccessError;

    fn from_str(text: &str) -> Result<Self, HostAccessError> {
        if is_cdi_name(text) {
            return Ok(Self::Cdi(text.to_owned()));
        }
        let invalid = || HostAccessError::Device(text.to_owned());
        let (host, container, permissions) = match text.split(':').collect::<Vec<_>>()[..] {
            [host] => (host, host, "rwm"),
            [host, permissions] if are_permissions(permissions) => (host, host, permissions),
            [host, container] => (host, container, "rwm"),
            [host, container, permissions] if are_permissions(permissions) => (host, container, permissions),
            _ => return Err(invalid()),
        };
        let is_path = |path: &str| {
            path.len() > 1 && path.starts_with('/') && !path.contains(|c: char| c == ',' || c.is_control())
        };
        if !is_path(host) || !is_path(container) {
            return Err(invalid());
        }
        Ok(Self::Path {
            host: host.to_owned(),
            container: container.to_owned(),
            permissions: permissions.to_owned(),
        })
    }
}

/// Writes the shortest form that parses to the same device.
impl std::fmt::Display for Device {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cdi(name) => out.write_str(name),
            Self::Path {
                host,
                container,
                permissions,
            } => {
                out.write_str(host)?;
                if container != host {
                    write!(out, ":{container}")?;
                }
                if permissions != "rwm" {
                    write!(out, ":{permissions}")?;
                }
                Ok(())
            }
        }
    }
}

/// Returns whether the text has each of `r`, `w` and `m` at most once, at least one of them, and nothing else.
fn are_permissions(text: &str) -> bool {
    let distinct_letters = ['r', 'w', 'm']
        .into_iter()
        .filter(|letter| text.contains(*letter))
        .count();
    !text.is_empty() && distinct_letters == text.len()
}

/// Returns whether the text has the form `VENDOR/CLASS=NAME`.
fn is_cdi_name(text: &str) -> bool {
    let Some((kind, name)) = text.split_once('=') else {
        return false;
    };
    let Some((vendor, class)) = kind.split_once('/') else {
        return false;
    };
    is_cdi_word(vendor, "_-.") && is_cdi_word(class, "_-.") && is_cdi_word(name, "_-.:")
}

/// Returns whether `word` starts with a letter or digit, and has only letters, digits and `punctuation`.
fn is_cdi_word(word: &str, punctuation: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_alphanumeric())
        && word
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Parses the value of [`DEVICES`].
///
/// # Errors
/// Fails if a device is malformed, or two have the same [`Device::key`].
pub fn devices(text: &str) -> Result<Vec<Device>, HostAccessError> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    let devices = entries.map(str::parse).collect::<Result<Vec<Device>, _>>()?;
    let mut keys = std::collections::BTreeSet::new();
    for device in &devices {
        if !keys.insert(device.key()) {
            return Err(HostAccessError::DuplicateDevice(device.key().to_owned()));
        }
    }
    Ok(devices)
}

/// Parses a size in powers of 1024. As in Docker, zero selects the default size, which is returned as `None`.
///
/// # Errors
/// Fails if the text is not a number with an optional unit, or the size does not fit.
pub fn size(text: &str) -> Result<Option<u64>, HostAccessError> {
    match size::parse(text) {
        Ok(0) => Ok(None),
        // Docker's API reports the size as a signed number.
        Ok(bytes) if i64::try_from(bytes).is_ok() => Ok(Some(bytes)),
        _ => Err(HostAccessError::Size(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn parses_all_labels() {
        let given = [
            (PRIVILEGED, "true"),
            (DEVICES, "/dev/a:/dev/b:r, nvidia.com/gpu=0:1"),
            (SHM_SIZE, "256M"),
        ];
        let path = Device::Path {
            host: "/dev/a".into(),
            container: "/dev/b".into(),
            permissions: "r".into(),
        };
        let devices = vec![path, Device::Cdi("nvidia.com/gpu=0:1".into())];
        let expected = HostAccess {
            privileged: true,
            devices,
            shm_size: Some(256 << 20),
            has_api: false,
        };
        assert_eq!(HostAccess::from_labels(&labels(&given)), Ok(expected));
        assert!(given.iter().all(|pair| HostAccess::is_requested(&labels(&[*pair]))));
        assert!(!HostAccess::is_requested(&labels(&[
            (PRIVILEGED, "false"),
            (DEVICES, ""),
            (SHM_SIZE, "0")
        ])));
    }

    #[test]
    fn devices_print_in_their_shortest_form() {
        for (given, shown) in [
            ("/dev/a:/dev/a:rwm", "/dev/a"),
            ("/dev/a:rw", "/dev/a:rw"),
            ("/dev/a:/dev/b", "/dev/a:/dev/b"),
            ("/dev/a:/dev/b:m", "/dev/a:/dev/b:m"),
            ("example.com/tty=all", "example.com/tty=all"),
        ] {
            assert_eq!(given.parse::<Device>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn malformed_values_are_refused_by_label() {
        let devices = [
            "fuse",
            "/",
            "/dev/a:b",
            "/dev/a:rr",
            "/dev/a:/dev/b:x",
            "/dev/a\nb",
            "gpu=0",
            "/dev/a,/dev/b:/dev/a",
        ];
        let sizes = ["", "m", "-1", "1.5.0g", "1x", "9999999999t"];
        let cases = devices
            .map(|value| (DEVICES, value))
            .into_iter()
            .chain(sizes.map(|value| (SHM_SIZE, value)));
        for (label, value) in cases.chain([(PRIVILEGED, "yes")]) {
            let labels = labels(&[(label, value)]);
            let message = HostAccess::from_labels(&labels).unwrap_err().to_string();
            assert!(message.starts_with(&format!("container label {label}: ")), "{message}");
            assert!(HostAccess::is_requested(&labels));
        }
    }
}
