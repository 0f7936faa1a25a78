//! Converts an OCI configuration's `linux.resources` to cgroup writes. No I/O. Unlike Docker's limits, these have no
//! defaults: a field that is absent or zero writes nothing, and -1 means unlimited.

use std::collections::BTreeMap;
use std::fmt::Display;

use oci_spec::runtime::{LinuxBlockIo, LinuxCpu, LinuxMemory, LinuxResources, LinuxThrottleDevice};
use shoal_syntax::human::byte_size;

use crate::cgroup::resources::{CPU_PERIOD_US, UNLIMITED_CPU_QUOTA, Writes, invalid, weight};
use crate::cgroup::{CgroupLocation, Hierarchy, Step};
use crate::failure::Failure;
use crate::spec::{Blkio, DeviceValue, Resources};

/// A step, and the field of the configuration that requires it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) field: String,
    pub(crate) step: Step,
}

/// The values of an existing cgroup that an update depends on. For example, swap is computed from the memory limit, and
/// the CPU quota is written together with its period, even if the update sets only one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CurrentLimits {
    pub(crate) memory: Option<u64>,
    pub(crate) memory_usage: u64,
    /// -1 if unlimited.
    pub(crate) cpu_quota: i64,
    pub(crate) cpu_period: u64,
}

/// Plans everything in `resources` except its device rules. `current` is given for an update.
///
/// # Errors
/// Fails with the first field that is invalid or that this host cannot apply.
pub(crate) fn oci_limits(
    host: &Hierarchy,
    location: &CgroupLocation,
    resources: &LinuxResources,
    current: Option<CurrentLimits>,
) -> Result<Vec<Setting>, Failure> {
    let mut plan = Planner {
        host,
        location,
        current,
        settings: Vec::new(),
    };
    if let Some(memory) = resources.memory() {
        plan.memory(memory)?;
    }
    if let Some(cpu) = resources.cpu() {
        plan.cpu(cpu)?;
    }
    let pids = nonzero(resources.pids().map(|pids| pids.limit()));
    plan.set("pids.limit", Files::both("pids.max"), pids.map(or_max))?;
    if let Some(block_io) = resources.block_io() {
        plan.block_io(block_io)?;
    }
    plan.huge_pages(resources)?;
    plan.network_and_rdma(resources)?;
    plan.unified(resources)?;
    Ok(plan.settings)
}

struct Planner<'a> {
    host: &'a Hierarchy,
    location: &'a CgroupLocation,
    current: Option<CurrentLimits>,
    settings: Vec<Setting>,
}

/// The name of a setting's file in each cgroup version, or `None` if that version has no such setting.
#[derive(Clone, Copy)]
struct Files<'a> {
    v1: Option<&'a str>,
    v2: Option<&'a str>,
}

impl<'a> Files<'a> {
    fn v1_v2(v1: &'a str, v2: &'a str) -> Self {
        Self {
            v1: Some(v1),
            v2: Some(v2),
        }
    }

    fn both(name: &'a str) -> Self {
        Self::v1_v2(name, name)
    }

    fn v1_only(name: &'a str) -> Self {
        Self {
            v1: Some(name),
            v2: None,
        }
    }

    fn v2_only(name: &'a str) -> Self {
        Self {
            v1: None,
            v2: Some(name),
        }
    }
}

impl Planner<'_> {
    /// Plans a write, if there is a value.
    fn set(&mut self, field: &str, files: Files<'_>, value: Option<impl Display>) -> Result<(), Failure> {
        self.push(field, files, value, false)
    }

    /// Like [`Self::set`], for a write that may fail.
    fn try_set(&mut self, field: &str, files: Files<'_>, value: Option<impl Display>) -> Result<(), Failure> {
        self.push(field, files, value, true)
    }

    fn push(
        &mut self,
        field: &str,
        files: Files<'_>,
        value: Option<impl Display>,
        optional: bool,
    ) -> Result<(), Failure> {
        let Some(value) = value.map(|value| value.to_string()) else {
            return Ok(());
        };
        let name = if self.location.v2 { files.v2 } else { files.v1 };
        let Some(name) = name else {
            let version = if self.location.v2 { 2 } else { 1 };
            return Err(refuse(
                field,
                &value,
                &format!("cgroup v{version} has no such setting; remove it"),
            ));
        };
        let controller = name.split('.').next().unwrap_or(name);
        let file = self.directory(field, &value, controller)?.join(name);
        self.settings.push(Setting {
            field: qualified(field),
            step: Step::Write { file, value, optional },
        });
        Ok(())
    }

    /// Returns the cgroup's directory for `controller`. `field` and `value` are for the error if the host lacks it.
    fn directory(&self, field: &str, value: &str, controller: &str) -> Result<&std::path::Path, Failure> {
        // The files named `cgroup.*` need no controller.
        let is_available = controller == "cgroup" || self.host.has(controller);
        if is_available && let Some(directory) = self.location.directory(controller) {
            return Ok(directory);
        }
        let remedy = format!("this host has no {controller} controller; remove the field or enable it");
        Err(refuse(field, value, &remedy))
    }

    /// Formats a limit for which a negative number means unlimited.
    fn format_limit(&self, value: i64) -> String {
        if self.location.v2 {
            or_max(value)
        } else {
            value.max(-1).to_string()
        }
    }

    fn memory(&mut self, memory: &LinuxMemory) -> Result<(), Failure> {
        let limit = nonzero(memory.limit());
        if memory.check_before_update() == Some(true) {
            self.check_above_usage(limit)?;
        }
        let swap = self.swap(limit, nonzero(memory.swap()))?;
        let swap_files = Files::v1_v2("memory.memsw.limit_in_bytes", "memory.swap.max");
        // v1 keeps memory below memory+swap, so which must be written first depends on the current values. An update
        // therefore tries the swap limit both before and after the memory limit.
        if self.current.is_some() {
            self.try_set("memory.swap", swap_files, swap.as_ref())?;
        }
        self.set(
            "memory.limit",
            Files::v1_v2("memory.limit_in_bytes", "memory.max"),
            limit.map(|limit| self.format_limit(limit)),
        )?;
        // A kernel without swap accounting has no such file, so the write may fail if it asks for unlimited or no swap.
        let optional = matches!(swap.as_deref(), Some("-1" | "max" | "0"));
        self.push("memory.swap", swap_files, swap, optional)?;
        let reservation = nonzero(memory.reservation()).map(|bytes| self.format_limit(bytes));
        self.set(
            "memory.reservation",
            Files::v1_v2("memory.soft_limit_in_bytes", "memory.low"),
            reservation,
        )?;
        // The field is unsigned, so -1, which means unset, arrives as the maximum.
        let swappiness = memory.swappiness().filter(|swappiness| *swappiness != u64::MAX);
        self.set("memory.swappiness", Files::v1_only("memory.swappiness"), swappiness)?;
        let disable = (memory.disable_oom_killer() == Some(true)).then_some(1);
        self.set("memory.disableOOMKiller", Files::v1_only("memory.oom_control"), disable)?;
        let tcp = memory.kernel_tcp().filter(|bytes| *bytes > 0);
        self.set(
            "memory.kernelTCP",
            Files::v1_only("memory.kmem.tcp.limit_in_bytes"),
            tcp,
        )?;
        if let Some(bytes) = memory.kernel().filter(|bytes| *bytes > 0) {
            return Err(refuse(
                "memory.kernel",
                bytes,
                "Linux no longer enforces it; use memory.limit",
            ));
        }
        if memory.use_hierarchy() == Some(false) {
            return Err(refuse(
                "memory.useHierarchy",
                false,
                "memory accounting is always hierarchical; remove it",
            ));
        }
        Ok(())
    }

    /// Fails if an update would set the memory limit to the container's current usage or below.
    fn check_above_usage(&self, limit: Option<i64>) -> Result<(), Failure> {
        let (Some(limit), Some(current)) = (limit, self.current) else {
            return Ok(());
        };
        let is_unlimited = limit < 0;
        if is_unlimited || limit.cast_unsigned() > current.memory_usage {
            return Ok(());
        }
        let remedy = format!("the container uses {}", byte_size(current.memory_usage));
        Err(refuse("memory.limit", limit, &remedy))
    }

    /// Returns the value of the swap file. The field and v1 count memory plus swap, and v2 counts only swap.
    fn swap(&self, limit: Option<i64>, swap: Option<i64>) -> Result<Option<String>, Failure> {
        let swap = match (swap, limit) {
            (Some(swap), _) => swap,
            // Unlimited memory implies unlimited swap.
            (None, Some(limit)) if limit < 0 => limit,
            (None, _) => return Ok(None),
        };
        if swap < 0 {
            return Ok(Some(self.format_limit(swap)));
        }
        let current_limit = self.current.and_then(|current| i64::try_from(current.memory?).ok());
        let Some(memory_limit) = limit.or(current_limit).filter(|limit| (0..=swap).contains(limit)) else {
            return Err(refuse(
                "memory.swap",
                swap,
                "it includes memory, so set a memory.limit that is not larger",
            ));
        };
        let bytes = if self.location.v2 { swap - memory_limit } else { swap };
        Ok(Some(bytes.to_string()))
    }

    fn cpu(&mut self, cpu: &LinuxCpu) -> Result<(), Failure> {
        let is_update = self.current.is_some();
        // The weight of an idle cgroup cannot be changed, so `cpu.idle` is cleared before the weight and set after it.
        self.set(
            "cpu.idle",
            Files::both("cpu.idle"),
            cpu.idle().filter(|idle| *idle == 0 && is_update),
        )?;
        if let Some(shares) = nonzero(cpu.shares()) {
            if !(2..=262_144).contains(&shares) {
                return Err(refuse("cpu.shares", shares, "use a value from 2 to 262144"));
            }
            let value = if self.location.v2 { weight(shares) } else { shares };
            self.set("cpu.shares", Files::v1_v2("cpu.shares", "cpu.weight"), Some(value))?;
        }
        self.set("cpu.idle", Files::both("cpu.idle"), nonzero(cpu.idle()))?;
        self.bandwidth(nonzero(cpu.quota()), nonzero(cpu.period()))?;
        // In an update, a burst of zero removes the current burst.
        let burst = cpu.burst().filter(|burst| *burst != 0 || is_update);
        self.set("cpu.burst", Files::v1_v2("cpu.cfs_burst_us", "cpu.max.burst"), burst)?;
        let runtime = nonzero(cpu.realtime_runtime());
        let files = Files::v1_only("cpu.rt_runtime_us");
        // The runtime must stay below the period, so an update tries it both before and after the period.
        if is_update {
            self.try_set("cpu.realtimeRuntime", files, runtime)?;
        }
        self.set(
            "cpu.realtimePeriod",
            Files::v1_only("cpu.rt_period_us"),
            nonzero(cpu.realtime_period()),
        )?;
        self.set("cpu.realtimeRuntime", files, runtime)?;
        self.set("cpu.cpus", Files::both("cpuset.cpus"), nonzero(cpu.cpus().clone()))?;
        self.set("cpu.mems", Files::both("cpuset.mems"), nonzero(cpu.mems().clone()))
    }

    fn bandwidth(&mut self, quota: Option<i64>, period: Option<u64>) -> Result<(), Failure> {
        if quota.is_none() && period.is_none() {
            return Ok(());
        }
        let current_quota = self.current.map(|current| current.cpu_quota);
        let quota = self.format_limit(quota.or(current_quota).unwrap_or(UNLIMITED_CPU_QUOTA));
        let period = period
            .or(self.current.map(|current| current.cpu_period))
            .unwrap_or(CPU_PERIOD_US);
        if !(1000..=1_000_000).contains(&period) {
            return Err(refuse(
                "cpu.period",
                period,
                "use a value from 1000 to 1000000 microseconds",
            ));
        }
        let files = Files::v1_v2("cpu.cfs_quota_us", "cpu.max");
        if self.location.v2 {
            return self.set("cpu.quota", files, Some(format!("{quota} {period}")));
        }
        // The kernel refuses a new period if the old quota would then exceed the parent's limit. An update therefore
        // tries the quota both before and after the period.
        if self.current.is_some() {
            self.try_set("cpu.quota", files, Some(&quota))?;
        }
        self.set("cpu.period", Files::v1_only("cpu.cfs_period_us"), Some(period))?;
        self.set("cpu.quota", files, Some(quota))
    }

    fn block_io(&mut self, block_io: &LinuxBlockIo) -> Result<(), Failure> {
        let weight_devices = block_io.weight_device().as_deref().unwrap_or_default();
        check_io_weights(block_io)?;
        let throttles = |devices: &Option<Vec<LinuxThrottleDevice>>| -> Result<_, Failure> {
            devices
                .iter()
                .flatten()
                .map(|device| device_value(device.major(), device.minor(), device.rate()))
                .collect()
        };
        let blkio = Blkio {
            weight: nonzero(block_io.weight()),
            weight_devices: weight_devices
                .iter()
                .filter_map(|device| Some(device_value(device.major(), device.minor(), device.weight()?.into())))
                .collect::<Result<_, _>>()?,
            read_bps: throttles(block_io.throttle_read_bps_device())?,
            write_bps: throttles(block_io.throttle_write_bps_device())?,
            read_iops: throttles(block_io.throttle_read_iops_device())?,
            write_iops: throttles(block_io.throttle_write_iops_device())?,
        };
        if blkio == Blkio::default() {
            return Ok(());
        }
        let controller = if self.location.v2 { "io" } else { "blkio" };
        let directory = self.directory("blockIO", "set", controller)?.to_owned();
        // The files and values are the same as for Docker's limits, so reuse their conversion.
        let mut writes = Writes::new(&directory);
        let resources = Resources {
            blkio,
            ..Resources::default()
        };
        if self.location.v2 {
            writes.v2_limits(&[], &resources);
        } else {
            // An update changes the order of writes only for the memory and CPU controllers.
            let is_update = false;
            writes.v1_limits("blkio", &resources, is_update);
        }
        self.settings.extend(writes.steps.into_iter().map(|step| Setting {
            field: qualified("blockIO"),
            step,
        }));
        Ok(())
    }

    fn huge_pages(&mut self, resources: &LinuxResources) -> Result<(), Failure> {
        for pages in resources.hugepage_limits().iter().flatten() {
            let size = pages.page_size();
            if !size.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
                return Err(refuse("hugepageLimits.pageSize", size, "use a size such as 2MB"));
            }
            // Also limit reservations (`.rsvd`) if the kernel can, so that mmap fails instead of a later page fault.
            for (kind, optional) in [("", false), (".rsvd", true)] {
                let [v1, v2] = ["limit_in_bytes", "max"].map(|suffix| format!("hugetlb.{size}{kind}.{suffix}"));
                self.push(
                    "hugepageLimits",
                    Files::v1_v2(&v1, &v2),
                    Some(self.format_limit(pages.limit())),
                    optional,
                )?;
            }
        }
        Ok(())
    }

    fn network_and_rdma(&mut self, resources: &LinuxResources) -> Result<(), Failure> {
        if let Some(network) = resources.network() {
            self.set(
                "network.classID",
                Files::v1_only("net_cls.classid"),
                nonzero(network.class_id()),
            )?;
            for interface in network.priorities().iter().flatten() {
                let line = format!("{} {}", interface.name(), interface.priority());
                self.set("network.priorities", Files::v1_only("net_prio.ifpriomap"), Some(line))?;
            }
        }
        let sorted_devices: BTreeMap<_, _> = resources.rdma().iter().flatten().collect();
        for (device, limits) in sorted_devices {
            let keyed_limits = [
                ("hca_handle", limits.hca_handles()),
                ("hca_object", limits.hca_objects()),
            ];
            for (key, limit) in keyed_limits {
                self.set(
                    "rdma",
                    Files::both("rdma.max"),
                    limit.map(|limit| format!("{device} {key}={limit}")),
                )?;
            }
        }
        Ok(())
    }

    /// Plans the writes of the field `unified`, which names cgroup v2 files directly.
    fn unified(&mut self, resources: &LinuxResources) -> Result<(), Failure> {
        const NOT_SETTINGS: [&str; 4] = ["cgroup.procs", "cgroup.threads", "cgroup.kill", "cgroup.freeze"];
        let sorted_files: BTreeMap<_, _> = resources.unified().iter().flatten().collect();
        for (name, value) in sorted_files {
            let is_controller_file = !name.contains('/') && name.trim_matches('.').contains('.');
            if !is_controller_file || NOT_SETTINGS.contains(&name.as_str()) {
                return Err(refuse(
                    "unified",
                    name,
                    "use the name of a cgroup setting, such as memory.high",
                ));
            }
            // The kernel parses one line per write.
            for line in value.lines().filter(|line| !line.is_empty()) {
                self.set(&format!("unified[{name:?}]"), Files::v2_only(name), Some(line))?;
            }
        }
        Ok(())
    }
}

/// Fails if a leaf weight is set, or if a weight is out of range.
fn check_io_weights(block_io: &LinuxBlockIo) -> Result<(), Failure> {
    let devices = block_io.weight_device().as_deref().unwrap_or_default();
    let mut leaf_weights = devices
        .iter()
        .map(|device| device.leaf_weight())
        .chain([block_io.leaf_weight()]);
    if let Some(weight) = leaf_weights.find_map(nonzero) {
        return Err(refuse(
            "blockIO.leafWeight",
            weight,
            "Linux 5.0 removed it with the CFQ scheduler; remove it",
        ));
    }
    let mut weights = devices
        .iter()
        .map(|device| device.weight())
        .chain([block_io.weight()])
        .filter_map(nonzero);
    if let Some(weight) = weights.find(|weight| !(10..=1000).contains(weight)) {
        return Err(refuse("blockIO.weight", weight, "use a value from 10 to 1000"));
    }
    Ok(())
}

fn device_value(major: i64, minor: i64, value: u64) -> Result<DeviceValue, Failure> {
    match (major.try_into(), minor.try_into()) {
        (Ok(major), Ok(minor)) => Ok(DeviceValue { major, minor, value }),
        _ => Err(refuse(
            "blockIO",
            format!("{major}:{minor}"),
            "use the numbers of a block device",
        )),
    }
}

/// Treats zero and the empty string as absent, because engines send them for a field that the user has not set.
fn nonzero<T: Default + PartialEq>(value: Option<T>) -> Option<T> {
    value.filter(|value| *value != T::default())
}

fn or_max(value: i64) -> String {
    if value < 0 { "max".to_owned() } else { value.to_string() }
}

pub(super) fn qualified(field: &str) -> String {
    format!("linux.resources.{field}")
}

pub(super) fn refuse(field: &str, value: impl Display, remedy: &str) -> Failure {
    invalid(&qualified(field), &value.to_string(), remedy)
}

#[cfg(test)]
mod tests;
