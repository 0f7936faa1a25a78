//! The options of a volume, as dockerd's local driver takes them: `type`, `device` and `o` name a file system that is
//! mounted on the volume's folder.
//!
//! `o` may hold a password, so neither text nor `Debug` of options show more of it than what is known to be harmless.

use std::fmt;

use nix::mount::MsFlags;
use serde::{Deserialize, Serialize};
use shoal_proto::model::Labels;

use super::VolumeError;
use super::file_system::FileSystem;

/// The options of a volume; none for a folder of the host.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DriverOptions(Labels);

impl DriverOptions {
    /// Takes options that can be mounted.
    ///
    /// # Errors
    /// When one is unknown, missing, or can't be what it says.
    pub fn new(options: Labels) -> Result<Self, VolumeError> {
        let options = Self(options);
        options.check()?;
        Ok(options)
    }

    /// Whether the volume is a folder of the host.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// As they were given, secrets too.
    #[must_use]
    pub fn into_labels(self) -> Labels {
        self.0
    }

    fn check(&self) -> Result<(), VolumeError> {
        if self.is_empty() {
            return Ok(());
        }
        if let Some(unknown) = self.0.keys().find(|name| !["type", "device", "o", "size"].contains(&name.as_str())) {
            return Err(VolumeError::option(unknown, HIDDEN, "the local driver takes 'type', 'device' and 'o'"));
        }
        if let Some(size) = self.0.get("size") {
            return Err(VolumeError::option(
                "size",
                size,
                "only a tmpfs has a size: type=tmpfs device=tmpfs o=size=...",
            ));
        }
        let FileSystem { kind, device, flags, data } = self.file_system();
        if !self.0.contains_key("type") {
            return Err(VolumeError::option("type", "", "name the file system, as nfs; for a path of the host, none"));
        }
        if device.is_empty() {
            return Err(VolumeError::option("device", "", "name what is mounted, as :/export, a path, or tmpfs"));
        }
        if flags.contains(MsFlags::MS_BIND) {
            if !device.starts_with('/') {
                return Err(VolumeError::option("device", &device, "give an absolute path of the host"));
            }
        } else if matches!(kind.as_str(), "" | "none" | "bind") {
            return Err(VolumeError::option(
                "type",
                &kind,
                "for a path of the host add o=bind, else name a file system",
            ));
        }
        let host = device.trim_start_matches('/').split('/').next().unwrap_or_default();
        if kind == "cifs" && host.matches(':').count() == 1 {
            return Err(VolumeError::option("device", &device, "give the port in 'o': port=..."));
        }
        if data.len() > DATA_BYTES_MAX {
            return Err(VolumeError::option("o", HIDDEN, "it is longer than the kernel takes, 4095 bytes"));
        }
        Ok(())
    }

    /// What is mounted; words of `o` that are no flags are the file system's.
    pub(super) fn file_system(&self) -> FileSystem {
        let option = |name: &str| self.0.get(name).cloned().unwrap_or_default();
        let mut flags = MsFlags::empty();
        let mut data = Vec::new();
        let words = option("o");
        for word in words.split(',') {
            match FLAGS.iter().find(|(name, ..)| *name == word) {
                Some((_, flag, true)) => flags.insert(*flag),
                Some((_, flag, false)) => flags.remove(*flag),
                None => data.push(word),
            }
        }
        FileSystem { kind: option("type"), device: option("device"), flags, data: data.join(",") }
    }
}

impl fmt::Display for DriverOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return formatter.write_str("none");
        }
        for (number, (name, value)) in self.0.iter().enumerate() {
            let space = if number == 0 { "" } else { " " };
            let value = if name == "o" { &value.split(',').map(harmless).collect::<Vec<_>>().join(",") } else { value };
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

/// A word of `o`, unless it may hold a secret. A password may have commas, so that its rest looks like a word too.
fn harmless(word: &str) -> &str {
    let name = word.split('=').next().unwrap_or_default();
    let is_known = SHOWN.contains(&name) || FLAGS.iter().any(|(flag, ..)| *flag == word);
    if is_known { word } else { HIDDEN }
}

const HIDDEN: &str = "***";

/// The kernel takes a page of them, with a zero at its end.
const DATA_BYTES_MAX: usize = 4095;

/// Words of `o` that are shown to people.
const SHOWN: [&str; 18] = [
    "addr", "ip", "port", "proto", "tcp", "udp", "vers", "nfsvers", "sec", "hard", "soft", "nolock", "timeo",
    "retrans", "size", "mode", "uid", "gid",
];

/// Words of mount(8) that are flags, and whether they set or clear them. Containers see volumes without propagation, so
/// words for that change nothing.
const FLAGS: [(&str, MsFlags, bool); 30] = [
    ("defaults", MsFlags::empty(), true),
    ("ro", MsFlags::MS_RDONLY, true),
    ("rw", MsFlags::MS_RDONLY, false),
    ("nosuid", MsFlags::MS_NOSUID, true),
    ("suid", MsFlags::MS_NOSUID, false),
    ("nodev", MsFlags::MS_NODEV, true),
    ("dev", MsFlags::MS_NODEV, false),
    ("noexec", MsFlags::MS_NOEXEC, true),
    ("exec", MsFlags::MS_NOEXEC, false),
    ("sync", MsFlags::MS_SYNCHRONOUS, true),
    ("async", MsFlags::MS_SYNCHRONOUS, false),
    ("dirsync", MsFlags::MS_DIRSYNC, true),
    ("noatime", MsFlags::MS_NOATIME, true),
    ("atime", MsFlags::MS_NOATIME, false),
    ("nodiratime", MsFlags::MS_NODIRATIME, true),
    ("diratime", MsFlags::MS_NODIRATIME, false),
    ("relatime", MsFlags::MS_RELATIME, true),
    ("norelatime", MsFlags::MS_RELATIME, false),
    ("strictatime", MsFlags::MS_STRICTATIME, true),
    ("nostrictatime", MsFlags::MS_STRICTATIME, false),
    ("bind", MsFlags::MS_BIND, true),
    ("rbind", MsFlags::MS_BIND.union(MsFlags::MS_REC), true),
    ("private", MsFlags::empty(), true),
    ("rprivate", MsFlags::empty(), true),
    ("shared", MsFlags::empty(), true),
    ("rshared", MsFlags::empty(), true),
    ("slave", MsFlags::empty(), true),
    ("rslave", MsFlags::empty(), true),
    ("unbindable", MsFlags::empty(), true),
    ("runbindable", MsFlags::empty(), true),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Result<DriverOptions, VolumeError> {
        let pair = |word: &str| word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        DriverOptions::new(text.split_whitespace().filter_map(pair).collect())
    }

    #[test]
    fn options_become_a_file_system() {
        let nfs = options("type=nfs device=:/x o=addr=1.1.1.1,ro,noexec,soft,exec").unwrap().file_system();
        assert_eq!((nfs.kind.as_str(), nfs.device.as_str(), nfs.data.as_str()), ("nfs", ":/x", "addr=1.1.1.1,soft"));
        assert_eq!(nfs.flags, MsFlags::MS_RDONLY);
        let bind = options("type=none device=/srv o=rbind,noatime,rshared").unwrap().file_system();
        assert_eq!(bind.flags, MsFlags::MS_BIND | MsFlags::MS_REC | MsFlags::MS_NOATIME);
        assert_eq!(bind.data, "");
        assert!(options("").unwrap().is_empty());
        options("type=tmpfs device=tmpfs").unwrap();
    }

    #[test]
    fn what_can_not_be_mounted_is_refused_with_a_remedy() {
        let refused = |text| options(text).unwrap_err().to_string();
        assert_eq!(
            refused("password=secret"),
            "invalid volume option 'password=***': the local driver takes 'type', 'device' and 'o'"
        );
        assert!(refused("size=5g").contains("'size=5g': only a tmpfs"));
        assert!(refused("type=nfs o=addr=1.1.1.1").contains("'device=': name what"));
        assert!(refused("device=/x o=bind").contains("'type=': name the"));
        assert!(refused("type=none device=/x").contains("'type=none': for a path"));
        assert!(refused("type=none device=x o=bind").contains("'device=x': give an absolute"));
        assert!(refused("type=cifs device=//host:445/x").contains("'device=//host:445/x': give the port"));
        assert!(refused(&format!("type=nfs device=:/x o={}", "x".repeat(4096))).contains("'o=***': it is longer"));
    }

    #[test]
    fn secrets_are_kept_and_not_shown() {
        let cifs = options("type=cifs device=//host/share o=addr=host,username=u,password=top,,secret,ro").unwrap();
        assert_eq!(cifs.file_system().data, "addr=host,username=u,password=top,,secret");
        let shown = "device=//host/share o=addr=host,***,***,***,***,ro type=cifs";
        assert_eq!((cifs.to_string().as_str(), format!("{cifs:?}")), (shown, format!("DriverOptions({shown})")));
    }
}
