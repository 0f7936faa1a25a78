//! The default capabilities, paths and limits of a container. They are Docker's unless noted.

use std::path::PathBuf;

use crate::capability::CapabilitySet;
use crate::signal::Signal;

/// CHOWN, DAC_OVERRIDE, FOWNER, FSETID, KILL, SETGID, SETUID, SETPCAP, NET_BIND_SERVICE, NET_RAW, SYS_CHROOT, MKNOD,
/// AUDIT_WRITE, SETFCAP.
pub const CAPABILITIES: CapabilitySet = CapabilitySet::from_bits(0xa804_25fb);

/// Paths that are masked because they expose host information or could disturb the host.
pub const MASKED_PATHS: &[&str] = &[
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// Paths that are mounted read-only.
pub const READONLY_PATHS: &[&str] = &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Size of `/dev/shm`, bytes.
pub const SHM_SIZE: u64 = 64 << 20;

pub const STOP_SIGNAL: Signal = Signal::TERM;

/// Seconds between the stop signal and SIGKILL.
pub const STOP_TIMEOUT_S: u64 = 10;

/// The soft open-file limit. Docker's depends on its version and the host. This one is enough for databases and
/// proxies, and small enough for programs that loop over every possible descriptor.
pub const OPEN_FILES_SOFT: u64 = 65_536;

/// The hard open-file limit, unless the keeper's own is lower. It is the kernel's default for `fs.nr_open`.
pub const OPEN_FILES_HARD: u64 = 1_048_576;

/// The cgroup that contains the keeper and the containers, in place of Docker's `/docker`.
pub const CGROUP_PARENT: &str = "/shoal";

/// The containers' parent where Shoal has Docker's socket. Monitoring tools look for `docker` before a container's ID.
pub const DOCKER_CGROUP_PARENT: &str = "/shoal/docker";

/// The `PATH` of a process whose environment has none.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

// These functions exist because `#[serde(default = "...")]` takes a function, and not a constant.

pub(crate) fn masked_paths() -> Vec<PathBuf> {
    MASKED_PATHS.iter().map(PathBuf::from).collect()
}

pub(crate) fn readonly_paths() -> Vec<PathBuf> {
    READONLY_PATHS.iter().map(PathBuf::from).collect()
}

pub(crate) fn shm_size() -> u64 {
    SHM_SIZE
}

pub(crate) fn stop_signal() -> Signal {
    STOP_SIGNAL
}
