//! A container's cgroup limits and weights. An unset value means unlimited or the kernel's default.

use serde::{Deserialize, Serialize};

use crate::spec::DeviceRule;

/// Limits and weights, in the units of Docker's API.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Block devices that the container may open, in addition to the default devices.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub block_devices: Vec<BlockDevice>,
    /// Other devices that the container may use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_rules: Vec<DeviceRule>,
    /// The hard memory limit in bytes.
    pub memory: Option<u64>,
    /// The hard limit on memory plus swap in bytes; `-1` means unlimited swap. Requires `memory`.
    pub memory_swap: Option<i64>,
    /// Swappiness from 0 to 100. Only cgroup v1 supports it per container.
    pub memory_swappiness: Option<u64>,
    /// The memory, in bytes, that is protected from reclaim when the host is under pressure.
    pub memory_reservation: Option<u64>,
    /// Makes processes wait at the memory limit instead of being killed. Only cgroup v1 supports it.
    pub oom_kill_disable: bool,
    /// The CPU limit in billionths of a CPU: `1_500_000_000` is 1.5 CPUs.
    pub nano_cpus: Option<u64>,
    /// Microseconds of CPU time per period. Overrides `nano_cpus`.
    pub cpu_quota: Option<i64>,
    /// The length of a period in microseconds.
    pub cpu_period: Option<u64>,
    /// The relative CPU weight, from 2 to 262144; 1024 is the default.
    pub cpu_shares: Option<u64>,
    /// CPUs that may be used, as in `0-3,7`.
    pub cpuset_cpus: Option<String>,
    /// Memory nodes that may be used, as in `0-1`.
    pub cpuset_mems: Option<String>,
    /// The maximum number of processes and threads; `-1` and `0` mean unlimited.
    pub pids: Option<i64>,
    pub realtime: Realtime,
    pub blkio: Blkio,
}

/// The CPU time for real-time scheduling: a runtime per period, in microseconds. Only cgroup v1 supports it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Realtime {
    pub period: Option<u64>,
    /// `-1` means unlimited.
    pub runtime: Option<i64>,
    pub parent_period: Option<u64>,
    /// The budget to give each ancestor cgroup. A new cgroup has none, and its children cannot have more.
    pub parent_runtime: Option<u64>,
}

/// Block I/O weights, from 10 to 1000, and limits per second. A limit of zero means unlimited.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Blkio {
    pub weight: Option<u16>,
    pub weight_devices: Vec<DeviceValue>,
    pub read_bps: Vec<DeviceValue>,
    pub write_bps: Vec<DeviceValue>,
    pub read_iops: Vec<DeviceValue>,
    pub write_iops: Vec<DeviceValue>,
}

/// A weight or limit for one block device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceValue {
    pub major: u32,
    pub minor: u32,
    pub value: u64,
}

/// A block device on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockDevice {
    pub major: u32,
    pub minor: u32,
    /// Whether it may also be opened for writing.
    pub writable: bool,
}
