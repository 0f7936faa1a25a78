//! Types for `GET /info`, which describes the daemon and its host.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::json::unset;
use super::swarm::SwarmInfo;
use super::{GenericResource, StringMap};

/// `GET /info`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SystemInfo {
    #[serde(rename = "ID")]
    pub id: String,
    pub containers: u64,
    pub containers_running: u64,
    pub containers_paused: u64,
    pub containers_stopped: u64,
    pub images: u64,
    /// Storage driver.
    pub driver: String,
    pub driver_status: Vec<[String; 2]>,
    pub plugins: PluginsInfo,
    pub memory_limit: bool,
    pub swap_limit: bool,
    pub cpu_cfs_period: bool,
    pub cpu_cfs_quota: bool,
    #[serde(rename = "CPUShares")]
    pub cpu_shares: bool,
    #[serde(rename = "CPUSet")]
    pub cpu_set: bool,
    pub pids_limit: bool,
    #[serde(rename = "IPv4Forwarding")]
    pub ipv4_forwarding: bool,
    pub debug: bool,
    pub n_fd: u64,
    pub oom_kill_disable: bool,
    pub n_goroutines: u64,
    /// RFC 3339.
    pub system_time: String,
    pub logging_driver: String,
    pub cgroup_driver: String,
    /// `1` or `2`.
    pub cgroup_version: String,
    pub n_events_listener: u64,
    pub kernel_version: String,
    pub operating_system: String,
    #[serde(rename = "OSVersion")]
    pub os_version: String,
    /// `linux`.
    #[serde(rename = "OSType")]
    pub os_type: String,
    /// The kernel's name for it, such as `x86_64`.
    pub architecture: String,
    pub index_server_address: String,
    pub registry_config: RegistryConfig,
    #[serde(rename = "NCPU")]
    pub n_cpu: u64,
    /// Bytes.
    pub mem_total: i64,
    pub generic_resources: Option<Vec<GenericResource>>,
    pub docker_root_dir: String,
    pub http_proxy: String,
    pub https_proxy: String,
    pub no_proxy: String,
    /// Host name.
    pub name: String,
    pub labels: Vec<String>,
    pub experimental_build: bool,
    /// See [`Self::encode_version`].
    pub server_version: String,
    /// Shoal extension: the newest format version that the daemon supports.
    #[serde(skip_serializing_if = "unset")]
    pub format_version: u32,
    pub runtimes: BTreeMap<String, RuntimeInfo>,
    pub default_runtime: String,
    pub swarm: SwarmInfo,
    pub live_restore_enabled: bool,
    pub isolation: String,
    pub init_binary: String,
    pub containerd_commit: Commit,
    pub runc_commit: Commit,
    pub init_commit: Commit,
    pub security_options: Vec<String>,
    #[serde(rename = "CDISpecDirs")]
    pub cdi_spec_dirs: Vec<String>,
    #[serde(skip_serializing_if = "unset")]
    pub discovered_devices: Vec<DeviceInfo>,
    #[serde(skip_serializing_if = "unset")]
    pub default_address_pools: Vec<AddressPool>,
    /// Printed by the client.
    pub warnings: Option<Vec<String>>,
}

impl SystemInfo {
    /// Returns a `ServerVersion` such as `29.7.0+shoal.0-3-0`. Tools compare it with Docker's releases. Shoal's version
    /// has hyphens, because cAdvisor refuses a text that contains more than one `X.Y.Z`.
    #[must_use]
    pub fn encode_version(docker_release: &str, shoal_version: &str) -> String {
        format!("{docker_release}+shoal.{}", shoal_version.replacen('.', "-", 2))
    }

    /// Returns the daemon's own version from a `ServerVersion`. dockerd and earlier releases send nothing else.
    #[must_use]
    pub fn decode_version(server_version: &str) -> String {
        match server_version.split_once("+shoal.") {
            Some((_, own)) => own.replacen('-', ".", 2),
            None => server_version.to_owned(),
        }
    }
}

/// A device that containers can request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DeviceInfo {
    /// The device driver: `cdi`.
    pub source: String,
    #[serde(rename = "ID")]
    pub id: String,
}

/// A range from which local networks get their subnets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AddressPool {
    pub base: String,
    /// The prefix length of each subnet.
    pub size: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginsInfo {
    pub volume: Vec<String>,
    pub network: Vec<String>,
    pub authorization: Option<Vec<String>>,
    pub log: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RegistryConfig {
    #[serde(rename = "InsecureRegistryCIDRs")]
    pub insecure_registry_cidrs: Vec<String>,
    pub index_configs: BTreeMap<String, IndexConfig>,
    pub mirrors: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IndexConfig {
    pub name: String,
    pub mirrors: Vec<String>,
    pub secure: bool,
    pub official: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuntimeInfo {
    pub path: String,
    #[serde(rename = "runtimeArgs", skip_serializing_if = "unset")]
    pub runtime_args: Vec<String>,
    #[serde(skip_serializing_if = "unset")]
    pub status: StringMap,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Commit {
    #[serde(rename = "ID")]
    pub id: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_version_carries_shoals_version() {
        assert_eq!(SystemInfo::encode_version("29.7.0", "0.3.0"), "29.7.0+shoal.0-3-0");
        for own in ["0.3.0", "1.10.2-rc.1"] {
            let encoded = SystemInfo::encode_version("29.7.0", own);
            assert_eq!(SystemInfo::decode_version(&encoded), own);
            assert_eq!(SystemInfo::decode_version(own), own);
        }
    }
}
