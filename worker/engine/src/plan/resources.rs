//! Validates a container's resource limits with Docker's messages, and converts them for the runtime.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use shoal_proto::model::Resources;
use shoal_runtime::defaults::CGROUP_PARENT;
use shoal_runtime::host::HostSupport;
use shoal_runtime::spec as runtime;

use crate::limits::MEMORY_BYTES_MIN;
use crate::{ContainerDefaults, ContainerError, ContainerSpec};

/// The major and minor numbers of block devices, by their paths on the host.
pub(super) type DeviceNumbers = BTreeMap<String, (u32, u32)>;

/// Docker's value for swap without a limit.
const UNLIMITED_SWAP: i64 = -1;

/// Returns Docker's warning for each limit of the spec that this host cannot enforce. The container runs without those.
#[must_use]
pub fn resource_warnings(spec: &ContainerSpec) -> Vec<String> {
    let planned = plan_resources(
        spec,
        &ContainerDefaults::default(),
        &DeviceNumbers::new(),
        HostSupport::get(),
    );
    planned.map(|(_, warnings)| warnings).unwrap_or_default()
}

/// Returns the limits that `host` can enforce, and warnings. Devices that are not in `numbers` get the number 0:0, which
/// is enough to validate a spec.
pub(super) fn plan_resources(
    spec: &ContainerSpec,
    defaults: &ContainerDefaults,
    numbers: &DeviceNumbers,
    host: HostSupport,
) -> Result<(runtime::Resources, Vec<String>), ContainerError> {
    let cpu = &spec.cpu;
    let mut realtime = runtime::Realtime {
        period: cpu.realtime_period,
        runtime: cpu.realtime_runtime,
        parent_period: None,
        parent_runtime: None,
    };
    if cpu.realtime_runtime.is_some() {
        realtime.parent_period = defaults.cpu_realtime_period;
        realtime.parent_runtime = defaults.cpu_realtime_runtime;
    }
    let mut resources = runtime::Resources {
        cpu_shares: cpu.shares,
        cpu_quota: cpu.quota,
        cpu_period: cpu.period,
        cpuset_cpus: cpu.cpuset_cpus.clone(),
        cpuset_mems: cpu.cpuset_mems.clone(),
        oom_kill_disable: spec.oom_kill_disable,
        realtime,
        blkio: blkio_limits(spec, numbers),
        ..common_limits(&spec.resources)?
    };
    check_cpu(&resources, host)?;
    check_blkio(&resources.blkio)?;
    let mut warnings = host.discard_unsupported(&mut resources);
    check_memory(&resources)?;
    if resources.oom_kill_disable && resources.memory.is_none() {
        let warning = "OOM killer is disabled for the container, but no memory limit is set, this can result in the \
                       system running out of resources.";
        warnings.push(warning.to_owned());
    }
    Ok((resources, warnings))
}

/// Converts the block I/O limits, which name devices by path, to limits on device numbers.
fn blkio_limits(spec: &ContainerSpec, numbers: &DeviceNumbers) -> runtime::Blkio {
    let blkio = &spec.blkio;
    runtime::Blkio {
        weight: blkio.weight,
        weight_devices: by_device_number(&blkio.weight_devices, numbers),
        read_bps: by_device_number(&blkio.read_bps, numbers),
        write_bps: by_device_number(&blkio.write_bps, numbers),
        read_iops: by_device_number(&blkio.read_iops, numbers),
        write_iops: by_device_number(&blkio.write_iops, numbers),
    }
}

fn by_device_number<T: Copy + Into<u64>>(
    by_path: &[(String, T)],
    numbers: &DeviceNumbers,
) -> Vec<runtime::DeviceValue> {
    let mut values = Vec::new();
    for (path, value) in by_path {
        let (major, minor) = numbers.get(path).copied().unwrap_or_default();
        let value: u64 = (*value).into();
        values.push(runtime::DeviceValue { major, minor, value });
    }
    values
}

/// Converts the limits that services and standalone containers have in common: memory, swap, CPUs and PIDs.
fn common_limits(requested: &Resources) -> Result<runtime::Resources, ContainerError> {
    let memory = positive("memory limit", requested.limits.memory_bytes)?;
    // The runtime takes the sum of memory and swap. Docker's default is as much swap as memory.
    let memory_swap = memory.map(|memory| match requested.swap_bytes {
        None => i64::try_from(memory.saturating_mul(2)).unwrap_or(i64::MAX),
        Some(UNLIMITED_SWAP) => UNLIMITED_SWAP,
        Some(swap) => i64::try_from(memory).unwrap_or(i64::MAX).saturating_add(swap),
    });
    // -1 keeps the host's setting.
    let swappiness = requested.memory_swappiness.filter(|value| *value != -1);
    if let Some(value) = swappiness.filter(|value| !(0..=100).contains(value)) {
        return refuse(format!(
            "Invalid value: {value}, valid memory swappiness range is 0-100"
        ));
    }
    Ok(runtime::Resources {
        memory,
        memory_swap,
        memory_swappiness: swappiness.map(i64::unsigned_abs),
        memory_reservation: positive("memory reservation", requested.reservations.memory_bytes)?,
        nano_cpus: positive("CPU limit", requested.limits.nano_cpus)?,
        pids: (requested.limits.pids > 0).then_some(requested.limits.pids),
        ..runtime::Resources::default()
    })
}

/// Returns `None` for zero, which means no limit. Fails if the value is negative.
fn positive(field: &str, value: i64) -> Result<Option<u64>, ContainerError> {
    match u64::try_from(value) {
        Ok(0) => Ok(None),
        Ok(value) => Ok(Some(value)),
        Err(_) => Err(ContainerError::invalid(
            field,
            value.to_string(),
            "use a positive number, or zero for no limit",
        )),
    }
}

fn check_memory(resources: &runtime::Resources) -> Result<(), ContainerError> {
    match resources.memory {
        Some(bytes @ ..MEMORY_BYTES_MIN) => refuse(format!(
            "Minimum memory limit allowed is 6MB: the limit is {}; raise it",
            shoal_syntax::human::byte_size(bytes)
        )),
        _ => Ok(()),
    }
}

/// Validates the CPU limits. The ranges are those of the kernel's scheduler. A negative quota means no limit.
fn check_cpu(resources: &runtime::Resources, host: HostSupport) -> Result<(), ContainerError> {
    let outside = |value: Option<u64>, range: RangeInclusive<u64>| value.filter(|value| !range.contains(value));
    if resources.nano_cpus.is_some() && resources.cpu_period.is_some() {
        refuse("Conflicting options: Nano CPUs and CPU Period cannot both be set".to_owned())
    } else if resources.nano_cpus.is_some() && resources.cpu_quota.is_some() {
        refuse("Conflicting options: Nano CPUs and CPU Quota cannot both be set".to_owned())
    } else if let Some(period) = outside(resources.cpu_period, 1000..=1_000_000) {
        refuse(format!(
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000): it is {period}"
        ))
    } else if let Some(quota @ 1..1000) = resources.cpu_quota {
        refuse(format!(
            "CPU cfs quota can not be less than 1ms (i.e. 1000): it is {quota}"
        ))
    } else if let Some(shares) = outside(resources.cpu_shares, 2..=262_144) {
        refuse(format!("invalid CPU shares ({shares}): use a number from 2 to 262144"))
    } else {
        check_realtime(&resources.realtime, host)
    }
}

/// Validates the limits of the real-time scheduler. A negative runtime means no limit.
fn check_realtime(realtime: &runtime::Realtime, host: HostSupport) -> Result<(), ContainerError> {
    if !host.cpu_realtime && (realtime.period.is_some() || realtime.runtime.is_some()) {
        refuse(
            "kernel does not support CPU real-time scheduler: it needs cgroup v1 and CONFIG_RT_GROUP_SCHED".to_owned(),
        )
    } else if let Some(runtime) = realtime.runtime
        && let Some(period) = realtime.period
        && runtime > 0
        && runtime.unsigned_abs() > period
    {
        refuse(format!(
            "cpu real-time runtime cannot be higher than cpu real-time period: {runtime} is above {period}"
        ))
    } else {
        Ok(())
    }
}

fn check_blkio(blkio: &runtime::Blkio) -> Result<(), ContainerError> {
    let mut weights = blkio
        .weight_devices
        .iter()
        .map(|device| device.value)
        .chain(blkio.weight.map(u64::from));
    match weights.find(|weight| !(10..=1000).contains(weight)) {
        Some(weight) => refuse(format!("Range of blkio weight is from 10 to 1000: it is {weight}")),
        None => Ok(()),
    }
}

/// Returns the absolute path of the container's parent cgroup, or `None` for the runtime's default.
pub(super) fn cgroup_parent(requested: Option<&str>, default: Option<&str>) -> Result<Option<String>, ContainerError> {
    let Some(parent) = requested else {
        return Ok(default.map(str::to_owned));
    };
    if parent.contains(char::is_control) || parent.split('/').any(|part| matches!(part, "." | "..")) {
        let remedy = "use a cgroup path without . or .. components, or the name of a systemd slice";
        return Err(ContainerError::invalid(
            "HostConfig.CgroupParent",
            parent.escape_debug().to_string(),
            remedy,
        ));
    }
    let path = if !parent.contains('/')
        && let Some(name) = parent.strip_suffix(".slice")
    {
        slice_path(name)
    } else if parent.starts_with('/') {
        parent.to_owned()
    } else {
        format!("{}/{parent}", default.unwrap_or(CGROUP_PARENT).trim_end_matches('/'))
    };
    Ok(Some(path))
}

/// Returns the cgroup of the systemd slice `NAME.slice`. systemd nests `a-b.slice` in `a.slice`, and `-.slice` is the
/// root.
fn slice_path(name: &str) -> String {
    if name == "-" {
        return "/".to_owned();
    }
    let mut path = String::new();
    for (dash, _) in name.match_indices('-') {
        path += &format!("/{}.slice", &name[..dash]);
    }
    format!("{path}/{name}.slice")
}

fn refuse<T>(message: String) -> Result<T, ContainerError> {
    Err(ContainerError::InvalidRequest(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_support() -> HostSupport {
        HostSupport {
            cgroup_version: 1,
            memory: true,
            swap: true,
            memory_swappiness: true,
            oom_kill_disable: true,
            cpu: true,
            cpu_realtime: true,
            cpuset: true,
            pids: true,
            blkio_weight: true,
            blkio_throttle: true,
            apparmor: false,
        }
    }

    fn plan_with(
        change: fn(&mut ContainerSpec),
        host: HostSupport,
    ) -> Result<(runtime::Resources, Vec<String>), String> {
        let mut spec = ContainerSpec::default();
        change(&mut spec);
        let defaults = ContainerDefaults {
            cpu_realtime_runtime: Some(9000),
            ..ContainerDefaults::default()
        };
        let numbers = DeviceNumbers::from([("/dev/sdb".to_owned(), (8, 16))]);
        plan_resources(&spec, &defaults, &numbers, host).map_err(|error| error.to_string())
    }

    #[test]
    fn memory_and_cpu_limits_are_converted_for_the_runtime() {
        let mut requested = Resources::default();
        assert_eq!(common_limits(&requested).unwrap(), runtime::Resources::default());
        requested.limits.memory_bytes = 64 << 20;
        assert_eq!(common_limits(&requested).unwrap().memory_swap, Some(128 << 20));
        requested.swap_bytes = Some(1 << 20);
        assert_eq!(common_limits(&requested).unwrap().memory_swap, Some(65 << 20));
        requested.swap_bytes = Some(-1);
        assert_eq!(common_limits(&requested).unwrap().memory_swap, Some(-1));
        for (swappiness, written) in [(None, None), (Some(-1), None), (Some(0), Some(0))] {
            requested.memory_swappiness = swappiness;
            assert_eq!(common_limits(&requested).unwrap().memory_swappiness, written);
        }
        requested.limits.nano_cpus = -1;
        assert!(
            common_limits(&requested)
                .unwrap_err()
                .to_string()
                .contains("CPU limit '-1'")
        );
    }

    #[test]
    fn devices_and_the_daemons_realtime_budget_are_filled_in() {
        assert_eq!(plan_with(|_| {}, full_support()), Ok(Default::default()));
        let limited: fn(&mut ContainerSpec) = |spec| {
            spec.blkio.write_iops = vec![("/dev/sdb".into(), 7)];
            spec.cpu.realtime_runtime = Some(500);
            spec.oom_kill_disable = true;
        };
        let (resources, warnings) = plan_with(limited, full_support()).unwrap();
        assert_eq!(
            resources.blkio.write_iops,
            [runtime::DeviceValue {
                major: 8,
                minor: 16,
                value: 7
            }]
        );
        assert_eq!(
            (resources.realtime.runtime, resources.realtime.parent_runtime),
            (Some(500), Some(9000))
        );
        assert!(
            matches!(&warnings[..], [only] if only.starts_with("OOM killer is disabled")),
            "{warnings:?}"
        );
        let error = plan_with(
            limited,
            HostSupport {
                cpu_realtime: false,
                ..full_support()
            },
        )
        .unwrap_err();
        assert!(
            error.starts_with("kernel does not support CPU real-time scheduler"),
            "{error}"
        );
    }

    #[test]
    fn invalid_limits_get_dockers_messages() {
        let refused = |change, expected: &str| {
            let error = plan_with(change, full_support()).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        };
        refused(
            |spec| spec.resources.limits.memory_bytes = 4 << 20,
            "Minimum memory limit allowed is 6MB",
        );
        refused(
            |spec| spec.resources.memory_swappiness = Some(101),
            "Invalid value: 101, valid memory swappiness",
        );
        refused(
            |spec| spec.cpu.quota = Some(999),
            "CPU cfs quota can not be less than 1ms",
        );
        refused(
            |spec| spec.cpu.period = Some(999),
            "CPU cfs period can not be less than 1ms",
        );
        refused(|spec| spec.cpu.shares = Some(1), "invalid CPU shares (1)");
        refused(
            |spec| (spec.resources.limits.nano_cpus, spec.cpu.quota) = (1, Some(5000)),
            "Conflicting options",
        );
        refused(
            |spec| (spec.cpu.realtime_runtime, spec.cpu.realtime_period) = (Some(2), Some(1)),
            "cpu real-time runtime",
        );
        refused(
            |spec| spec.blkio.weight = Some(9),
            "Range of blkio weight is from 10 to 1000",
        );
        refused(
            |spec| spec.blkio.weight_devices = vec![("/dev/sdb".into(), 1001)],
            "Range of blkio weight",
        );
    }

    #[test]
    fn a_cgroup_parent_is_a_path_or_a_slice() {
        let parent = |requested| cgroup_parent(Some(requested), Some("/base/")).unwrap().unwrap();
        assert_eq!(["/a/b", "a/b", "-.slice"].map(parent), ["/a/b", "/base/a/b", "/"]);
        assert_eq!(parent("a-b.slice"), "/a.slice/a-b.slice");
        assert_eq!(cgroup_parent(Some("a"), None).unwrap().as_deref(), Some("/shoal/a"));
        assert_eq!(cgroup_parent(None, None).unwrap(), None);
        cgroup_parent(Some("a/../../b"), None).unwrap_err();
    }
}
