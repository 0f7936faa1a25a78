//! Gathers facts about this host: its identity, platform and resources.

use std::fs;
use std::path::Path;

use nix::sys::statfs::{self, statfs};
use nix::sys::utsname::uname;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    GenericResources, LOG_DRIVERS, NodeCertificate, NodeDescription, Platform, Plugin, ResourceReservations,
};

/// Facts about this host at the time they were gathered. The hostname may change later.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFacts {
    pub hostname: String,
    /// `uname -r`.
    pub kernel: String,
    /// `uname -m`: x86_64, aarch64.
    pub machine: String,
    /// From os-release.
    pub operating_system: String,
    /// `VERSION_ID` of os-release.
    pub os_version: String,
    /// Number of CPUs that this process may use.
    pub cpus: u64,
    /// Total memory in bytes.
    pub memory: u64,
}

impl HostFacts {
    /// Gathers the facts. Any that the kernel does not provide stay empty or zero.
    #[must_use]
    pub fn gather() -> Self {
        let names = uname().ok();
        let release = os_release();
        let text =
            |field: Option<&std::ffi::OsStr>| field.map(|f| f.to_string_lossy().into_owned()).unwrap_or_default();
        Self {
            hostname: text(names.as_ref().map(nix::sys::utsname::UtsName::nodename)),
            kernel: text(names.as_ref().map(nix::sys::utsname::UtsName::release)),
            machine: text(names.as_ref().map(nix::sys::utsname::UtsName::machine)),
            operating_system: release_field(&release, "PRETTY_NAME=").unwrap_or_else(|| "Linux".to_owned()),
            os_version: release_field(&release, "VERSION_ID=").unwrap_or_default(),
            cpus: std::thread::available_parallelism().map_or(1, |count| count.get() as u64),
            memory: memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default()),
        }
    }

    /// Builds the description that the node reports to the managers.
    #[must_use]
    pub fn description(&self, engine_labels: &[(String, String)]) -> NodeDescription {
        let plugin = |kind: &str, name: &str| Plugin {
            kind: kind.to_owned(),
            name: name.to_owned(),
        };
        let logs = LOG_DRIVERS.map(|name| plugin("Log", name));
        let networks = ["bridge", "host", "ipvlan", "macvlan", "overlay"].map(|name| plugin("Network", name));
        NodeDescription {
            hostname: self.hostname.clone(),
            platform: Platform {
                architecture: self.machine.clone(),
                os: "linux".to_owned(),
            },
            resources: ResourceReservations {
                nano_cpus: i64::try_from(self.cpus.saturating_mul(1_000_000_000)).unwrap_or(i64::MAX),
                memory_bytes: i64::try_from(self.memory).unwrap_or(i64::MAX),
            },
            // The caller fills these in from the operator's settings.
            generic: GenericResources::new(),
            engine_version: env!("CARGO_PKG_VERSION").to_owned(),
            format_version: FormatVersion::CURRENT,
            engine_labels: engine_labels.iter().cloned().collect(),
            plugins: logs
                .into_iter()
                .chain(networks)
                .chain([plugin("Volume", "local")])
                .collect(),
            // The worker's session fills these in.
            tunnel_keys: Vec::new(),
            certificate: NodeCertificate::default(),
            routes: Vec::new(),
            csi: Default::default(),
            peer_address: None,
            bridge_capacity: Some(shoal_network::BRIDGE_CAPACITY),
        }
    }
}

/// Returns Docker's name for the type of the file system that holds `path`.
#[must_use]
pub fn file_system_name(path: &Path) -> &'static str {
    match statfs(path).map(|found| found.filesystem_type()) {
        // ext2, ext3 and ext4 have the same number.
        Ok(statfs::EXT4_SUPER_MAGIC) => "extfs",
        Ok(statfs::BTRFS_SUPER_MAGIC) => "btrfs",
        Ok(statfs::F2FS_SUPER_MAGIC) => "f2fs",
        Ok(statfs::FUSE_SUPER_MAGIC) => "fuse",
        Ok(statfs::NFS_SUPER_MAGIC) => "nfs",
        Ok(statfs::OVERLAYFS_SUPER_MAGIC) => "overlayfs",
        Ok(statfs::TMPFS_MAGIC) => "tmpfs",
        // The nix crate has no constant for ZFS, and none for XFS when it is built for musl.
        Ok(statfs::FsType(0x5846_5342)) => "xfs",
        Ok(statfs::FsType(0x2fc1_2fc1)) => "zfs",
        _ => "<unknown>",
    }
}

fn os_release() -> String {
    let found = ["/etc/os-release", "/usr/lib/os-release"]
        .into_iter()
        .find(|path| Path::new(path).exists());
    found.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
}

fn release_field(os_release: &str, prefix: &str) -> Option<String> {
    let line = os_release.lines().find_map(|line| line.strip_prefix(prefix))?;
    Some(line.trim_matches(['"', '\'']).to_owned())
}

/// Returns the total memory in bytes from the text of `/proc/meminfo`, or zero if it is missing.
fn memory(meminfo: &str) -> u64 {
    let line = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .unwrap_or_default();
    let kibibytes: u64 = line
        .split_whitespace()
        .next()
        .and_then(|number| number.parse().ok())
        .unwrap_or(0);
    kibibytes.saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_meminfo_and_os_release() {
        assert_eq!(
            memory("MemTotal:       24684096 kB\nMemFree: 1 kB\n"),
            24_684_096 * 1024
        );
        assert_eq!(memory(""), 0);
        assert_eq!(
            release_field("NAME=x\nPRETTY_NAME=\"Debian 12\"\n", "PRETTY_NAME=").as_deref(),
            Some("Debian 12")
        );
        let facts = HostFacts::gather();
        assert!(facts.cpus > 0 && facts.memory > 0 && !facts.kernel.is_empty());
    }

    #[test]
    fn names_the_file_system_of_a_path() {
        assert_eq!(
            ["/dev/shm", "/proc"].map(|path| file_system_name(Path::new(path))),
            ["tmpfs", "<unknown>"]
        );
    }
}
