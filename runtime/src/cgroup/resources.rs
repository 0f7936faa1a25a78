//! Validates a container's resource limits and converts them to writes to its cgroup's files. No I/O.

use std::fmt;
use std::path::Path;

use crate::cgroup::{Hierarchy, Step};
use crate::failure::Failure;
use crate::spec::{Blkio, DeviceValue, Realtime, Resources};

/// The writes to one cgroup directory, in order. A value of `None` writes nothing.
pub(super) struct Writes<'a> {
    directory: &'a Path,
    pub(super) steps: Vec<Step>,
}

impl<'a> Writes<'a> {
    pub(super) fn new(directory: &'a Path) -> Self {
        Self {
            directory,
            steps: Vec::new(),
        }
    }

    pub(super) fn set(&mut self, file: &str, value: Option<impl fmt::Display>) {
        self.push(file, value, false);
    }

    /// Like [`Self::set`], for a write that may fail.
    fn try_set(&mut self, file: &str, value: Option<impl fmt::Display>) {
        self.push(file, value, true);
    }

    /// Sets a swap limit. A kernel without swap accounting lacks the file, which is an error only if the user has asked
    /// for a swap limit, and not if the limit is the default.
    fn set_swap(&mut self, file: &str, value: Option<impl fmt::Display>, resources: &Resources) {
        if resources.memory_swap.is_some() {
            self.set(file, value);
        } else {
            self.try_set(file, value);
        }
    }

    fn push(&mut self, file: &str, value: Option<impl fmt::Display>, optional: bool) {
        let Some(value) = value else { return };
        self.steps.push(Step::Write {
            file: self.directory.join(file),
            value: text(value),
            optional,
        });
    }

    /// Adds the limits of a v1 controller.
    ///
    /// The kernel refuses a memory limit above the memory+swap limit, and a real-time runtime above its period. In an
    /// `update`, the order that works depends on the current values. So `memory.memsw.limit_in_bytes` is tried before
    /// `memory.limit_in_bytes` and written again after it, and likewise `cpu.rt_runtime_us` around `cpu.rt_period_us`.
    pub(super) fn v1_limits(&mut self, controller: &str, resources: &Resources, update: bool) {
        match controller {
            "memory" => {
                let total_limit = memory_and_swap(resources);
                if update {
                    self.try_set("memory.memsw.limit_in_bytes", total_limit);
                }
                self.set("memory.limit_in_bytes", resources.memory);
                self.set("memory.soft_limit_in_bytes", resources.memory_reservation);
                self.set_swap("memory.memsw.limit_in_bytes", total_limit, resources);
                self.try_set("memory.swappiness", resources.memory_swappiness);
                if resources.oom_kill_disable {
                    self.set("memory.oom_control", Some(1));
                }
            }
            "cpu" => {
                let realtime = &resources.realtime;
                self.set("cpu.shares", resources.cpu_shares);
                if let Some(bandwidth) = cpu_bandwidth(resources) {
                    self.set("cpu.cfs_period_us", Some(bandwidth.period_us));
                    self.set("cpu.cfs_quota_us", Some(bandwidth.quota_us));
                }
                if update {
                    self.try_set("cpu.rt_runtime_us", realtime.runtime);
                }
                self.set("cpu.rt_period_us", realtime.period);
                self.set("cpu.rt_runtime_us", realtime.runtime);
            }
            "cpuset" => {
                self.set("cpuset.cpus", resources.cpuset_cpus.as_ref());
                self.set("cpuset.mems", resources.cpuset_mems.as_ref());
            }
            "blkio" => {
                self.set("blkio.bfq.weight", resources.blkio.weight);
                for device in &resources.blkio.weight_devices {
                    self.set("blkio.bfq.weight_device", Some(for_device(device, device.value)));
                }
                for (name, _, device) in throttles(&resources.blkio) {
                    self.set(
                        &format!("blkio.throttle.{name}_device"),
                        Some(for_device(device, device.value)),
                    );
                }
            }
            "pids" => self.set("pids.max", pids(resources)),
            _ => {}
        }
    }

    /// Adds the limits of a v2 cgroup that has `controllers`.
    pub(super) fn v2_limits(&mut self, controllers: &[&str], resources: &Resources) {
        self.set("memory.max", resources.memory);
        if controllers.contains(&"memory") {
            self.set("memory.low", resources.memory_reservation);
        }
        self.set("cpu.weight", resources.cpu_shares.map(weight));
        self.set("cpu.max", cpu_bandwidth(resources).map(CpuBandwidth::to_cpu_max));
        self.set("cpuset.cpus", resources.cpuset_cpus.as_ref());
        self.set("cpuset.mems", resources.cpuset_mems.as_ref());
        if controllers.contains(&"pids") {
            self.set("pids.max", pids(resources));
        }
        if let (Some(total_limit), Some(memory)) = (memory_and_swap(resources), resources.memory) {
            // Docker's limit counts memory plus swap, but v2 counts only swap.
            let is_unlimited = total_limit < 0;
            let swap = if is_unlimited {
                "max".to_owned()
            } else {
                text(total_limit.cast_unsigned().saturating_sub(memory))
            };
            self.set_swap("memory.swap.max", Some(swap), resources);
        }
        let blkio = &resources.blkio;
        if let Some(weight) = blkio.weight {
            self.v2_io_weight(None, weight.into());
        }
        for device in &blkio.weight_devices {
            self.v2_io_weight(Some(device), device.value);
        }
        for (_, key, device) in throttles(blkio) {
            let limit = if device.value == 0 {
                "max".to_owned()
            } else {
                text(device.value)
            };
            self.set("io.max", Some(for_device(device, format!("{key}={limit}"))));
        }
    }

    /// Sets the I/O weight for one device or, without a device, the default weight.
    ///
    /// A disk obeys either the BFQ scheduler or iocost, so both files are written, and one success is enough. BFQ takes
    /// Docker's range of 10 to 1000 as it is, and iocost needs it scaled to the range of 1 to 10000.
    fn v2_io_weight(&mut self, device: Option<&DeviceValue>, weight: u64) {
        let iocost_weight = 1 + (weight.clamp(10, 1000) - 10) * 9999 / 990;
        let line = |weight: u64| match device {
            Some(device) => for_device(device, weight),
            None => text(weight),
        };
        self.steps.push(Step::WriteAny(vec![
            (self.directory.join("io.bfq.weight"), line(weight)),
            (self.directory.join("io.weight"), line(iocost_weight)),
        ]));
    }
}

/// Returns each block I/O limit with its v1 name and its v2 key.
fn throttles(blkio: &Blkio) -> impl Iterator<Item = (&'static str, &'static str, &DeviceValue)> {
    let lists = [
        ("read_bps", "rbps", &blkio.read_bps),
        ("write_bps", "wbps", &blkio.write_bps),
        ("read_iops", "riops", &blkio.read_iops),
        ("write_iops", "wiops", &blkio.write_iops),
    ];
    lists
        .into_iter()
        .flat_map(|(name, key, devices)| devices.iter().map(move |device| (name, key, device)))
}

fn for_device(device: &DeviceValue, value: impl fmt::Display) -> String {
    format!("{}:{} {value}", device.major, device.minor)
}

/// Returns the memory+swap limit. As in Docker, it defaults to twice the memory limit, and -1 means unlimited.
fn memory_and_swap(resources: &Resources) -> Option<i64> {
    let memory = i64::try_from(resources.memory?).ok()?;
    match resources.memory_swap {
        Some(swap) if swap != 0 => Some(swap),
        _ => Some(memory.saturating_mul(2)),
    }
}

/// A CFS bandwidth limit: the cgroup may run for `quota_us` in every `period_us`.
#[derive(Clone, Copy)]
struct CpuBandwidth {
    /// Negative if there is no limit.
    quota_us: i64,
    period_us: u64,
}

impl CpuBandwidth {
    fn is_unlimited(self) -> bool {
        self.quota_us < 0
    }

    /// Returns the content of v2's `cpu.max`.
    fn to_cpu_max(self) -> String {
        if self.is_unlimited() {
            format!("max {}", self.period_us)
        } else {
            format!("{} {}", self.quota_us, self.period_us)
        }
    }
}

/// Returns the CFS quota and period, or `None` if neither is set. An explicit quota takes precedence over `nano_cpus`.
/// As in Docker, zero means that a field is not set.
fn cpu_bandwidth(resources: &Resources) -> Option<CpuBandwidth> {
    let requested_period = resources.cpu_period.filter(|period| *period != 0);
    let period_us = requested_period.unwrap_or(CPU_PERIOD_US);
    let quota_us = if let Some(quota) = resources.cpu_quota.filter(|quota| *quota != 0) {
        quota
    } else if let Some(nano_cpus) = resources.nano_cpus.filter(|cpus| *cpus != 0) {
        let quota = u128::from(nano_cpus) * u128::from(period_us) / 1_000_000_000;
        i64::try_from(quota).unwrap_or(i64::MAX).max(CPU_QUOTA_MIN_US)
    } else if requested_period.is_some() {
        UNLIMITED_CPU_QUOTA
    } else {
        return None;
    };
    Some(CpuBandwidth { quota_us, period_us })
}

/// Returns the CPU limit in thousandths of a CPU, which is at least 1, or `None` if there is no limit.
pub(crate) fn milli_cpus(resources: &Resources) -> Option<u32> {
    let bandwidth = cpu_bandwidth(resources)?;
    if bandwidth.is_unlimited() {
        return None;
    }
    let milli_cpus = bandwidth.quota_us.cast_unsigned().saturating_mul(1000) / bandwidth.period_us;
    u32::try_from(milli_cpus.max(1)).ok()
}

/// Returns the content of `pids.max`. As in Docker, zero or a negative number means unlimited.
fn pids(resources: &Resources) -> Option<String> {
    resources
        .pids
        .map(|pids| if pids > 0 { text(pids) } else { "max".to_owned() })
}

/// Converts v1 shares (2 to 262144, default 1024) to a v2 weight (1 to 10000, default 100), as runc and crun do. On
/// logarithmic axes, the curve is the parabola through the two minimums, defaults and maximums.
pub(super) fn weight(shares: u64) -> u64 {
    let log = (shares.clamp(2, 262_144) as f64).log2();
    10_f64.powf((log - 1.0) * (log + 126.0) / 612.0).ceil() as u64
}

fn text(value: impl fmt::Display) -> String {
    value.to_string()
}

/// Fails if a limit is invalid or the host lacks its controller.
pub(super) fn check(host: &Hierarchy, resources: &Resources) -> Result<(), Failure> {
    check_host_support(host, resources)?;
    check_memory(resources)?;
    check_cpu(resources)
}

fn check_host_support(host: &Hierarchy, resources: &Resources) -> Result<(), Failure> {
    let is_v2 = matches!(host, Hierarchy::V2 { .. });
    let blkio = &resources.blkio;
    // Each row has a controller, a field that needs it, and the field's value if it is set.
    let wanted = [
        ("memory", "resources.memory", resources.memory.map(text)),
        ("cpu", "resources.nano_cpus", resources.nano_cpus.map(text)),
        ("cpu", "resources.cpu_quota", resources.cpu_quota.map(text)),
        ("cpu", "resources.cpu_shares", resources.cpu_shares.map(text)),
        ("cpuset", "resources.cpuset_cpus", resources.cpuset_cpus.clone()),
        ("cpuset", "resources.cpuset_mems", resources.cpuset_mems.clone()),
        (
            "pids",
            "resources.pids",
            resources.pids.filter(|pids| *pids > 0).map(text),
        ),
        (
            if is_v2 { "io" } else { "blkio" },
            "resources.blkio",
            (*blkio != Blkio::default()).then(|| format!("{blkio:?}")),
        ),
    ];
    if is_v2 && (resources.oom_kill_disable || resources.realtime != Realtime::default()) {
        let field = if resources.oom_kill_disable {
            "resources.oom_kill_disable"
        } else {
            "resources.realtime"
        };
        return Err(invalid(field, "set", "cgroup v2 has no such setting; remove it"));
    }
    for (controller, field, value) in wanted {
        if let Some(value) = value
            && !host.has(controller)
        {
            let remedy =
                format!("this host's kernel has no {controller} controller; remove the limit or enable the controller");
            return Err(invalid(field, &value, &remedy));
        }
    }
    Ok(())
}

fn check_memory(resources: &Resources) -> Result<(), Failure> {
    if let Some(memory) = resources.memory.filter(|memory| *memory < MEMORY_MIN) {
        return Err(invalid(
            "resources.memory",
            &text(memory),
            "use at least 6 MiB (6291456)",
        ));
    }
    let Some(swap) = resources.memory_swap else {
        return Ok(());
    };
    let refuse_swap = |remedy: &str| Err(invalid("resources.memory_swap", &text(swap), remedy));
    if swap != 0 && resources.memory.is_none() {
        return refuse_swap("set resources.memory too");
    }
    if swap > 0 && resources.memory.is_some_and(|memory| swap.cast_unsigned() < memory) {
        return refuse_swap("it includes memory, so use at least resources.memory");
    }
    if swap < -1 {
        return refuse_swap("use a size in bytes, or -1 for no limit");
    }
    Ok(())
}

fn check_cpu(resources: &Resources) -> Result<(), Failure> {
    if let Some(shares) = resources.cpu_shares.filter(|shares| !(2..=262_144).contains(shares)) {
        return Err(invalid(
            "resources.cpu_shares",
            &text(shares),
            "use a value from 2 to 262144",
        ));
    }
    if let Some(period) = resources
        .cpu_period
        .filter(|period| *period != 0 && !(1000..=1_000_000).contains(period))
    {
        return Err(invalid(
            "resources.cpu_period",
            &text(period),
            "use a value from 1000 to 1000000 microseconds",
        ));
    }
    Ok(())
}

pub(super) fn invalid(field: &str, value: &str, remedy: &str) -> Failure {
    Failure::Invalid {
        field: field.to_owned(),
        value: value.to_owned(),
        remedy: remedy.to_owned(),
    }
}

/// The kernel's own default period.
pub(super) const CPU_PERIOD_US: u64 = 100_000;
/// The kernel rejects a smaller quota.
const CPU_QUOTA_MIN_US: i64 = 1000;
/// The quota with which v1 expresses that there is no limit.
pub(super) const UNLIMITED_CPU_QUOTA: i64 = -1;
/// Docker's minimum memory limit. A process cannot run in less.
const MEMORY_MIN: u64 = 6 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_shares_are_the_default_weight() {
        assert_eq!(
            [2, 3, 512, 1024, 2048, 262_144].map(weight),
            [1, 2, 59, 100, 174, 10_000]
        );
    }
}
