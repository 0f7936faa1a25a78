//! Volume options, as in dockerd's local driver. `type`, `device` and `o` specify a filesystem to mount on the volume's
//! directory.
//!
//! `o` may contain a password, so `Display` and `Debug` show only its known-safe parts.

use std::fmt;

use rustix::mount::MountFlags;
use serde::{Deserialize, Serialize};
use shoal_proto::model::Labels;

use super::VolumeError;
use super::file_system::FileSystem;

/// A volume's driver options. Empty for a plain local directory.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DriverOptions(Labels);

impl DriverOptions {
    /// Validates the options.
    ///
    /// # Errors
    /// Fails if an option is unknown, missing or invalid.
    pub fn new(options: Labels) -> Result<Self, VolumeError> {
        let options = Self(options);
        options.check()?;
        Ok(options)
    }

    /// Wraps the options of another driver, so that they are redacted too.
    pub(super) fn unchecked(options: Labels) -> Self {
        Self(options)
    }

    /// Returns whether the volume is a plain local directory.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the options unredacted, including secrets.
    #[must_use]
    pub fn into_labels(self) -> Labels {
        self.0
    }

    fn check(&self) -> Result<(), VolumeError> {
        if self.is_empty() {
            return Ok(());
        }
        if let Some(unknown) = self
            .0
            .keys()
            .find(|name| !["type", "device", "o", "size"].contains(&name.as_str()))
        {
            return Err(VolumeError::option(
                unknown,
                REDACTED,
                "the local driver takes 'type', 'device' and 'o'",
            ));
        }
        if let Some(size) = self.0.get("size") {
            return Err(VolumeError::option(
                "size",
                size,
                "only a tmpfs has a size: type=tmpfs device=tmpfs o=size=...",
            ));
        }
        let FileSystem {
            kind,
            device,
            flags,
            data,
        } = self.file_system();
        if !self.0.contains_key("type") {
            return Err(VolumeError::option(
                "type",
                "",
                "specify a filesystem type such as nfs, or none for a host path",
            ));
        }
        if device.is_empty() {
            return Err(VolumeError::option(
                "device",
                "",
                "specify what to mount, such as :/export, a path or tmpfs",
            ));
        }
        if flags.contains(MountFlags::BIND) {
            if !device.starts_with('/') {
                return Err(VolumeError::option("device", &device, "use an absolute host path"));
            }
        } else if matches!(kind.as_str(), "" | "none" | "bind") {
            return Err(VolumeError::option(
                "type",
                &kind,
                "for a host path add o=bind; otherwise specify a filesystem type",
            ));
        }
        // A CIFS device must not be `//HOST:PORT/SHARE`. Several colons are an IPv6 address, which is allowed.
        let host = device.trim_start_matches('/').split('/').next().unwrap_or_default();
        if kind == "cifs" && host.matches(':').count() == 1 {
            return Err(VolumeError::option(
                "device",
                &device,
                "specify the port in 'o': port=...",
            ));
        }
        if data.len() > DATA_BYTES_MAX {
            return Err(VolumeError::option(
                "o",
                REDACTED,
                "it exceeds the kernel's limit of 4095 bytes",
            ));
        }
        Ok(())
    }

    /// Builds the mount arguments. Parts of `o` that are not mount flags become filesystem data.
    pub(super) fn file_system(&self) -> FileSystem {
        let option = |name: &str| self.0.get(name).cloned().unwrap_or_default();
        let mut flags = MountFlags::empty();
        let mut data = Vec::new();
        let words = option("o");
        for word in words.split(',') {
            match FLAGS.iter().find(|(name, ..)| *name == word) {
                Some((_, flag, is_set)) => flags.set(*flag, *is_set),
                None => data.push(word),
            }
        }
        FileSystem {
            kind: option("type"),
            device: option("device"),
            flags,
            data: data.join(","),
        }
    }
}

impl fmt::Display for DriverOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return formatter.write_str("none");
        }
        for (number, (name, value)) in self.0.iter().enumerate() {
            let space = if number == 0 { "" } else { " " };
            let value = if name == "o" {
                &value.split(',').map(redact).collect::<Vec<_>>().join(",")
            } else {
                value
            };
            write!(formatter, "{space}{name}={value}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for DriverOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "DriverOptions({self})")
    }
}

/// Redacts one part of `o` unless it is known to be safe. This is an allowlist because a password may contain commas.
fn redact(word: &str) -> &str {
    let name = word.split('=').next().unwrap_or_default();
    let is_known = SAFE_OPTIONS.contains(&name) || FLAGS.iter().any(|(flag, ..)| *flag == word);
    if is_known { word } else { REDACTED }
}

const REDACTED: &str = "***";

/// The kernel accepts one page of mount data, including the trailing NUL.
const DATA_BYTES_MAX: usize = 4095;

/// Options in `o` that are safe to display.
const SAFE_OPTIONS: [&str; 18] = [
    "addr", "ip", "port", "proto", "tcp", "udp", "vers", "nfsvers", "sec", "hard", "soft", "nolock", "timeo",
    "retrans", "size", "mode", "uid", "gid",
];

/// mount(8) options that map to flags, and whether each sets or clears its flag. Propagation options have no effect
/// because containers mount volumes without propagation.
const FLAGS: [(&str, MountFlags, bool); 30] = [
    ("defaults", MountFlags::empty(), true),
    ("ro", MountFlags::RDONLY, true),
    ("rw", MountFlags::RDONLY, false),
    ("nosuid", MountFlags::NOSUID, true),
    ("suid", MountFlags::NOSUID, false),
    ("nodev", MountFlags::NODEV, true),
    ("dev", MountFlags::NODEV, false),
    ("noexec", MountFlags::NOEXEC, true),
    ("exec", MountFlags::NOEXEC, false),
    ("sync", MountFlags::SYNCHRONOUS, true),
    ("async", MountFlags::SYNCHRONOUS, false),
    ("dirsync", MountFlags::DIRSYNC, true),
    ("noatime", MountFlags::NOATIME, true),
    ("atime", MountFlags::NOATIME, false),
    ("nodiratime", MountFlags::NODIRATIME, true),
    ("diratime", MountFlags::NODIRATIME, false),
    ("relatime", MountFlags::RELATIME, true),
    ("norelatime", MountFlags::RELATIME, false),
    ("strictatime", MountFlags::STRICTATIME, true),
    ("nostrictatime", MountFlags::STRICTATIME, false),
    ("bind", MountFlags::BIND, true),
    ("rbind", MountFlags::BIND.union(MountFlags::REC), true),
    ("private", MountFlags::empty(), true),
    ("rprivate", MountFlags::empty(), true),
    ("shared", MountFlags::empty(), true),
    ("rshared", MountFlags::empty(), true),
    ("slave", MountFlags::empty(), true),
    ("rslave", MountFlags::empty(), true),
    ("unbindable", MountFlags::empty(), true),
    ("runbindable", MountFlags::empty(), true),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Result<DriverOptions, VolumeError> {
        let pair = |word: &str| {
            word.split_once('=')
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        DriverOptions::new(text.split_whitespace().filter_map(pair).collect())
    }

    #[test]
    fn options_become_a_file_system() {
        let nfs = options("type=nfs device=:/x o=addr=1.1.1.1,ro,noexec,soft,exec")
            .unwrap()
            .file_system();
        assert_eq!(
            (nfs.kind.as_str(), nfs.device.as_str(), nfs.data.as_str()),
            ("nfs", ":/x", "addr=1.1.1.1,soft")
        );
        assert_eq!(nfs.flags, MountFlags::RDONLY);
        let bind = options("type=none device=/srv o=rbind,noatime,rshared")
            .unwrap()
            .file_system();
        assert_eq!(bind.flags, MountFlags::BIND | MountFlags::REC | MountFlags::NOATIME);
        assert_eq!(bind.data, "");
        assert!(options("").unwrap().is_empty());
        options("type=tmpfs device=tmpfs").unwrap();
    }

    #[test]
    fn invalid_options_are_rejected_with_a_remedy() {
        let error_for = |text| options(text).unwrap_err().to_string();
        assert_eq!(
            error_for("password=secret"),
            "invalid volume option 'password=***': the local driver takes 'type', 'device' and 'o'"
        );
        assert!(error_for("size=5g").contains("'size=5g': only a tmpfs"));
        assert!(error_for("type=nfs o=addr=1.1.1.1").contains("'device=': specify what"));
        assert!(error_for("device=/x o=bind").contains("'type=': specify a"));
        assert!(error_for("type=none device=/x").contains("'type=none': for a host path"));
        assert!(error_for("type=none device=x o=bind").contains("'device=x': use an absolute"));
        assert!(error_for("type=cifs device=//host:445/x").contains("'device=//host:445/x': specify the port"));
        assert!(error_for(&format!("type=nfs device=:/x o={}", "x".repeat(4096))).contains("'o=***': it exceeds"));
    }

    #[test]
    fn secrets_are_kept_but_not_displayed() {
        let cifs = options("type=cifs device=//host/share o=addr=host,username=u,password=top,,secret,ro").unwrap();
        assert_eq!(cifs.file_system().data, "addr=host,username=u,password=top,,secret");
        let shown = "device=//host/share o=addr=host,***,***,***,***,ro type=cifs";
        assert_eq!(
            (cifs.to_string().as_str(), format!("{cifs:?}")),
            (shown, format!("DriverOptions({shown})"))
        );
    }
}
