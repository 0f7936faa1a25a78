//! Types for container stats, process lists, disk usage and prune results.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::image::{ImageDeleteItem, ImageSummary};
use super::json::unset;
use super::{ContainerSummary, Empty, Timestamp, Volume};

/// `GET /containers/{id}/stats`: one sample, with the CPU counters of the previous one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerStats {
    pub id: String,
    /// With a leading slash.
    pub name: String,
    #[serde(skip_serializing_if = "unset")]
    pub os_type: String,
    pub read: Timestamp,
    pub preread: Timestamp,
    pub cpu_stats: CpuStats,
    pub precpu_stats: CpuStats,
    pub memory_stats: MemoryStats,
    pub pids_stats: PidsStats,
    pub blkio_stats: BlkioStats,
    /// Keyed by interface. Absent if the container has no interfaces of its own.
    #[serde(skip_serializing_if = "unset")]
    pub networks: BTreeMap<String, InterfaceStats>,
    /// Windows only.
    pub num_procs: u32,
    /// Windows only.
    pub storage_stats: Empty,
}

/// Cumulative CPU time in nanoseconds, for the container and for the whole host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuStats {
    pub cpu_usage: CpuUsage,
    #[serde(skip_serializing_if = "unset")]
    pub system_cpu_usage: u64,
    #[serde(skip_serializing_if = "unset")]
    pub online_cpus: u32,
    pub throttling_data: ThrottlingData,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuUsage {
    pub total_usage: u64,
    /// Only on cgroup v1.
    #[serde(skip_serializing_if = "unset")]
    pub percpu_usage: Vec<u64>,
    pub usage_in_kernelmode: u64,
    pub usage_in_usermode: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ThrottlingData {
    pub periods: u64,
    pub throttled_periods: u64,
    /// Nanoseconds.
    pub throttled_time: u64,
}

/// Memory usage in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryStats {
    #[serde(skip_serializing_if = "unset")]
    pub usage: u64,
    /// Only on cgroup v1.
    #[serde(skip_serializing_if = "unset")]
    pub max_usage: u64,
    /// The cgroup's `memory.stat`. Clients subtract `inactive_file`, the reclaimable page cache, from `usage`.
    #[serde(skip_serializing_if = "unset")]
    pub stats: BTreeMap<String, u64>,
    /// The host's memory when the container has no limit.
    #[serde(skip_serializing_if = "unset")]
    pub limit: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PidsStats {
    #[serde(skip_serializing_if = "unset")]
    pub current: u64,
    #[serde(skip_serializing_if = "unset")]
    pub limit: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlkioStats {
    /// Two entries, `read` and `write`, each summed over all devices.
    pub io_service_bytes_recursive: Vec<BlkioEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlkioEntry {
    pub major: u64,
    pub minor: u64,
    pub op: String,
    /// Bytes.
    pub value: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InterfaceStats {
    pub rx_bytes: u64,
    pub rx_packets: u64,
    pub rx_errors: u64,
    pub rx_dropped: u64,
    pub tx_bytes: u64,
    pub tx_packets: u64,
    pub tx_errors: u64,
    pub tx_dropped: u64,
}

/// `GET /containers/{id}/top`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ProcessList {
    pub titles: Vec<String>,
    /// One row per process, with columns matching `titles`.
    pub processes: Vec<Vec<String>>,
}

/// `GET /system/df`. A list that was not requested is null.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DiskUsage {
    /// Bytes of all unpacked layers. Shared layers count once.
    pub layers_size: i64,
    pub images: Option<Vec<ImageSummary>>,
    pub containers: Option<Vec<ContainerSummary>>,
    pub volumes: Option<Vec<Volume>>,
    pub build_cache: Option<Vec<BuildCacheRecord>>,
    /// A Shoal extension: the size of the log files. It is measured when the containers are requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logs: Option<Vec<LogUsage>>,
}

/// The size of one container's log files. An entry with an empty ID and name stands for the logs that the node keeps of
/// removed tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LogUsage {
    #[serde(rename = "ContainerID")]
    pub container_id: String,
    pub name: String,
    /// The container is running, paused or restarting.
    pub active: bool,
    /// In bytes.
    pub size: i64,
}

/// An entry of the build cache.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BuildCacheRecord {
    #[serde(rename = "ID")]
    pub id: String,
    /// Docker's key starts with a space.
    #[serde(rename = " Parents", skip_serializing_if = "unset")]
    pub parents: Vec<String>,
    /// `regular`, `exec.cachemount` or `source.local`.
    #[serde(rename = "Type")]
    pub kind: String,
    pub description: String,
    pub in_use: bool,
    /// An image has the same layer.
    pub shared: bool,
    /// Bytes.
    pub size: i64,
    pub created_at: Timestamp,
    pub last_used_at: Option<Timestamp>,
    pub usage_count: i64,
}

/// `POST /containers/prune`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainersPruneResponse {
    pub containers_deleted: Option<Vec<String>>,
    /// Bytes.
    pub space_reclaimed: u64,
}

/// `POST /images/prune`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImagesPruneResponse {
    pub images_deleted: Option<Vec<ImageDeleteItem>>,
    /// Bytes.
    pub space_reclaimed: u64,
}

/// `POST /volumes/prune`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumesPruneResponse {
    pub volumes_deleted: Option<Vec<String>>,
    /// Bytes.
    pub space_reclaimed: u64,
}

/// `POST /build/prune`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BuildCachePruneResponse {
    pub caches_deleted: Option<Vec<String>>,
    /// Bytes.
    pub space_reclaimed: u64,
}
