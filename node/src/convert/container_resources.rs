//! Converts a container's resource limits: for a new container, for an update, and back for inspect.
//!
//! This module refuses only what the spec cannot express. The engine checks the ranges and what the host supports.

use shoal_api::types::{HostConfig, RestartPolicyConfig, ThrottleDevice, WeightDevice};
use shoal_engine::{BlkioOptions, ContainerSpec, CpuOptions, RestartPolicy, resource_warnings};
use shoal_proto::model::{ResourceLimits, ResourceReservations, Resources, Ulimit};

use super::validation::{ValidationError, non_empty};

/// Docker's value for a swap limit, a CPU quota or a PID limit that is explicitly unlimited.
const UNLIMITED: i64 = -1;

/// Docker's value for a `MemorySwappiness` that is not set.
const SWAPPINESS_UNSET: i64 = -1;

/// Why a container cannot be updated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UpdateError {
    /// The request is valid, but not together with the container's other settings.
    #[error("{0}")]
    Conflict(&'static str),
    #[error(transparent)]
    Invalid(#[from] ValidationError),
}

impl UpdateError {
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict(_))
    }
}

/// Returns a spec that has only the limits of `host`: those of cgroups, the ulimits and the size of `/dev/shm`.
///
/// # Errors
/// Fails if a value is negative where it cannot be, or if the swap limit does not fit the memory limit.
pub fn resource_spec(host: &HostConfig) -> Result<ContainerSpec, ValidationError> {
    let ulimits = host.ulimits.iter().flatten();
    Ok(ContainerSpec {
        resources: resources(host)?,
        cpu: cpu_options(host)?,
        blkio: blkio_options(host),
        oom_kill_disable: host.oom_kill_disable == Some(true),
        ulimits: ulimits
            .map(|limit| Ulimit {
                name: limit.name.clone(),
                soft: limit.soft,
                hard: limit.hard,
            })
            .collect(),
        cgroup_parent: non_empty(host.cgroup_parent.clone()),
        shm_size: unsigned(host.shm_size, |size| {
            format!("SHM size can not be less than 0: ShmSize is {size}")
        })?,
        ..ContainerSpec::default()
    })
}

fn resources(host: &HostConfig) -> Result<Resources, ValidationError> {
    let swap_bytes = swap_bytes(host.memory_swap, host.memory)?;
    let pids = host.pids_limit.unwrap_or_default().max(0);
    Ok(Resources {
        limits: ResourceLimits {
            nano_cpus: host.nano_cpus,
            memory_bytes: host.memory,
            pids,
        },
        reservations: ResourceReservations {
            nano_cpus: 0,
            memory_bytes: host.memory_reservation,
        },
        swap_bytes,
        memory_swappiness: host
            .memory_swappiness
            .filter(|swappiness| *swappiness != SWAPPINESS_UNSET),
        ..Resources::default()
    })
}

/// Converts `MemorySwap`, which includes the memory limit, to the swap alone. Zero means that it is not set, and a
/// negative value means unlimited.
fn swap_bytes(swap: i64, memory: i64) -> Result<Option<i64>, ValidationError> {
    if swap == 0 {
        return Ok(None);
    }
    if swap < 0 {
        return Ok(Some(UNLIMITED));
    }
    if memory == 0 {
        let message = "You should always set the Memory limit when using Memoryswap limit, see usage";
        return Err(ValidationError::text(message));
    }
    if swap < memory {
        return Err(ValidationError::text(format!(
            "Minimum memoryswap limit should be larger than memory limit, see usage: MemorySwap ({swap}) includes \
             Memory ({memory})"
        )));
    }
    Ok(Some(swap.saturating_sub(memory)))
}

fn cpu_options(host: &HostConfig) -> Result<CpuOptions, ValidationError> {
    let shares_error = |shares| format!("invalid CPU shares ({shares}): value must be a positive integer");
    let period_error = |period| {
        format!("CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000): it is {period}")
    };
    let realtime_period_error =
        |period| format!("invalid CPU real-time period ({period}): value must be a positive integer");
    Ok(CpuOptions {
        shares: unsigned(host.cpu_shares, shares_error)?,
        quota: match host.cpu_quota {
            1.. => Some(host.cpu_quota),
            // A negative quota means unlimited. It is dropped if `NanoCpus` is set, because in the runtime any quota
            // overrides `NanoCpus`.
            ..=-1 if host.nano_cpus == 0 => Some(UNLIMITED),
            _ => None,
        },
        period: unsigned(host.cpu_period, period_error)?,
        realtime_runtime: (host.cpu_realtime_runtime != 0).then_some(host.cpu_realtime_runtime),
        realtime_period: unsigned(host.cpu_realtime_period, realtime_period_error)?,
        cpuset_cpus: non_empty(host.cpuset_cpus.clone()),
        cpuset_mems: non_empty(host.cpuset_mems.clone()),
    })
}

/// Converts a number that must not be negative. Zero means that the field is not set, and gives `None`. `if_negative`
/// builds the error's message.
fn unsigned(value: i64, if_negative: impl Fn(i64) -> String) -> Result<Option<u64>, ValidationError> {
    let value = u64::try_from(value).map_err(|_| ValidationError::text(if_negative(value)))?;
    Ok((value != 0).then_some(value))
}

fn blkio_options(host: &HostConfig) -> BlkioOptions {
    let rates = |devices: &Option<Vec<ThrottleDevice>>| {
        devices
            .iter()
            .flatten()
            .map(|device| (device.path.clone(), device.rate))
            .collect()
    };
    let weights = host.blkio_weight_device.iter().flatten();
    BlkioOptions {
        weight: (host.blkio_weight != 0).then_some(host.blkio_weight),
        weight_devices: weights
            .map(|WeightDevice { path, weight }| (path.clone(), *weight))
            .collect(),
        read_bps: rates(&host.blkio_device_read_bps),
        write_bps: rates(&host.blkio_device_write_bps),
        read_iops: rates(&host.blkio_device_read_iops),
        write_iops: rates(&host.blkio_device_write_iops),
    }
}

pub(super) fn restart_policy(policy: &RestartPolicyConfig) -> Result<RestartPolicy, ValidationError> {
    let invalid = |problem: String| ValidationError::text(format!("invalid restart policy: {problem}"));
    let name = policy.name.as_str();
    let count = policy.maximum_retry_count;
    match name {
        "on-failure" if count < 0 => Err(invalid(format!(
            "maximum retry count cannot be negative: it is {count}"
        ))),
        "on-failure" => Ok(RestartPolicy::OnFailure(u32::try_from(count).unwrap_or(u32::MAX))),
        "" | "no" | "always" | "unless-stopped" if count != 0 => Err(invalid(format!(
            "maximum retry count can only be used with 'on-failure': it is {count}"
        ))),
        "" | "no" => Ok(RestartPolicy::No),
        "always" => Ok(RestartPolicy::Always),
        "unless-stopped" => Ok(RestartPolicy::UnlessStopped),
        _ => Err(invalid(format!(
            "unknown policy '{}'; use one of 'no', 'always', 'on-failure', or 'unless-stopped'",
            name.escape_debug()
        ))),
    }
}

/// Sets the fields of `host` that describe `resources`.
pub(super) fn show_resources(host: &mut HostConfig, resources: &Resources) {
    let limits = resources.limits;
    host.nano_cpus = limits.nano_cpus;
    host.memory = limits.memory_bytes;
    host.memory_reservation = resources.reservations.memory_bytes;
    host.memory_swap = match resources.swap_bytes {
        Some(UNLIMITED) => UNLIMITED,
        // The default is as much swap as memory.
        swap => limits.memory_bytes.saturating_add(swap.unwrap_or(limits.memory_bytes)),
    };
    host.memory_swappiness = resources
        .memory_swappiness
        .filter(|swappiness| *swappiness != SWAPPINESS_UNSET);
    // A limit that was never set is stored as 0 and shown as null. One that an update has removed is stored as
    // `UNLIMITED` and shown as 0.
    host.pids_limit = (limits.pids != 0).then_some(limits.pids.max(0));
}

/// Sets the fields of `host` that an update can change to their current values.
pub(super) fn show_updatable(host: &mut HostConfig, spec: &ContainerSpec) {
    let signed = |value: Option<u64>| value.map_or(0, |value| i64::try_from(value).unwrap_or(i64::MAX));
    show_resources(host, &spec.resources);
    host.cpu_shares = signed(spec.cpu.shares);
    host.cpu_quota = spec.cpu.quota.unwrap_or(0);
    host.cpu_period = signed(spec.cpu.period);
    host.cpu_realtime_runtime = spec.cpu.realtime_runtime.unwrap_or(0);
    host.cpu_realtime_period = signed(spec.cpu.realtime_period);
    host.cpuset_cpus = spec.cpu.cpuset_cpus.clone().unwrap_or_default();
    host.cpuset_mems = spec.cpu.cpuset_mems.clone().unwrap_or_default();
    host.blkio_weight = spec.blkio.weight.unwrap_or(0);
    let (name, maximum_retry_count) = match spec.restart_policy {
        RestartPolicy::No => ("no", 0),
        RestartPolicy::Always => ("always", 0),
        RestartPolicy::UnlessStopped => ("unless-stopped", 0),
        RestartPolicy::OnFailure(count) => ("on-failure", i64::from(count)),
    };
    host.restart_policy = RestartPolicyConfig {
        name: name.to_owned(),
        maximum_retry_count,
    };
}

/// Applies the body of an update request, in which a zero value means "unchanged". Returns the new spec and warnings.
///
/// # Errors
/// Fails if a value is invalid, or conflicts with a setting that the request leaves unchanged.
pub fn updated_spec(spec: &ContainerSpec, update: &HostConfig) -> Result<(ContainerSpec, Vec<String>), UpdateError> {
    // Convert the current settings to the API's form, apply the update there, and convert the result back.
    let mut host = HostConfig::default();
    show_updatable(&mut host, spec);
    if let Some(conflict) = conflict(&host, update, spec.auto_remove) {
        return Err(UpdateError::Conflict(conflict));
    }
    replace_if_set(&mut host.memory, &update.memory);
    replace_if_set(&mut host.memory_swap, &update.memory_swap);
    replace_if_set(&mut host.memory_reservation, &update.memory_reservation);
    replace_if_set(&mut host.nano_cpus, &update.nano_cpus);
    replace_if_set(&mut host.cpu_shares, &update.cpu_shares);
    replace_if_set(&mut host.cpu_quota, &update.cpu_quota);
    replace_if_set(&mut host.cpu_period, &update.cpu_period);
    replace_if_set(&mut host.cpu_realtime_runtime, &update.cpu_realtime_runtime);
    replace_if_set(&mut host.cpu_realtime_period, &update.cpu_realtime_period);
    replace_if_set(&mut host.cpuset_cpus, &update.cpuset_cpus);
    replace_if_set(&mut host.cpuset_mems, &update.cpuset_mems);
    replace_if_set(&mut host.blkio_weight, &update.blkio_weight);
    replace_if_set(&mut host.pids_limit, &update.pids_limit);
    replace_if_set(&mut host.restart_policy, &update.restart_policy);
    let mut resources = resources(&host)?;
    if host.pids_limit.is_some_and(|limit| limit <= 0) {
        // Docker shows a limit that an update has removed as 0, and one that was never set as null.
        resources.limits.pids = UNLIMITED;
    }
    let updated = ContainerSpec {
        resources,
        cpu: cpu_options(&host)?,
        blkio: BlkioOptions {
            weight: blkio_options(&host).weight,
            ..spec.blkio.clone()
        },
        restart_policy: restart_policy(&host.restart_policy)?,
        ..spec.clone()
    };
    let mut warnings = resource_warnings(&updated);
    for field in fixed_fields(update) {
        warnings.push(format!(
            "{field} cannot be updated; recreate the container to change it"
        ));
    }
    if let Some(warning) = kernel_memory_warning(update) {
        warnings.push(warning);
    }
    Ok((updated, warnings))
}

fn replace_if_set<T: Clone + Default + PartialEq>(current: &mut T, new: &T) {
    if *new != T::default() {
        current.clone_from(new);
    }
}

/// Returns Docker's message if the update conflicts with a setting that the container already has.
fn conflict(current: &HostConfig, update: &HostConfig, auto_remove: bool) -> Option<&'static str> {
    // `MemorySwap` includes the memory limit, so the memory limit may not exceed it. A negative one is unlimited.
    let outgrows_swap_limit = current.memory_swap >= 0 && update.memory > current.memory_swap;
    let message = if update.nano_cpus > 0 && current.cpu_period > 0 {
        "Conflicting options: Nano CPUs cannot be updated as CPU Period has already been set"
    } else if update.nano_cpus > 0 && current.cpu_quota > 0 {
        "Conflicting options: Nano CPUs cannot be updated as CPU Quota has already been set"
    } else if update.cpu_period > 0 && current.nano_cpus > 0 {
        "Conflicting options: CPU Period cannot be updated as NanoCPUs has already been set"
    } else if update.cpu_quota > 0 && current.nano_cpus > 0 {
        "Conflicting options: CPU Quota cannot be updated as NanoCPUs has already been set"
    } else if update.memory_swap == 0 && outgrows_swap_limit {
        "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the same time"
    } else if auto_remove && !matches!(update.restart_policy.name.as_str(), "" | "no") {
        "Restart policy cannot be updated because AutoRemove is enabled for the container"
    } else {
        return None;
    };
    Some(message)
}

/// Returns the fields that an update request sets although they cannot change. Docker ignores them.
fn fixed_fields(update: &HostConfig) -> impl Iterator<Item = &'static str> {
    fn is_set<T>(list: Option<&Vec<T>>) -> bool {
        list.is_some_and(|list| !list.is_empty())
    }
    let fields = [
        ("CgroupParent", !update.cgroup_parent.is_empty()),
        ("BlkioWeightDevice", is_set(update.blkio_weight_device.as_ref())),
        ("BlkioDeviceReadBps", is_set(update.blkio_device_read_bps.as_ref())),
        ("BlkioDeviceWriteBps", is_set(update.blkio_device_write_bps.as_ref())),
        ("BlkioDeviceReadIOps", is_set(update.blkio_device_read_iops.as_ref())),
        ("BlkioDeviceWriteIOps", is_set(update.blkio_device_write_iops.as_ref())),
        ("Devices", is_set(update.devices.as_ref())),
        ("DeviceCgroupRules", is_set(update.device_cgroup_rules.as_ref())),
        ("DeviceRequests", is_set(update.device_requests.as_ref())),
        (
            "MemorySwappiness",
            update
                .memory_swappiness
                .is_some_and(|swappiness| swappiness != SWAPPINESS_UNSET),
        ),
        ("OomKillDisable", update.oom_kill_disable == Some(true)),
        ("Ulimits", is_set(update.ulimits.as_ref())),
    ];
    fields.into_iter().filter_map(|(field, is_set)| is_set.then_some(field))
}

pub(super) fn kernel_memory_warning(host: &HostConfig) -> Option<String> {
    (host.kernel_memory > 0 || host.kernel_memory_tcp > 0)
        .then(|| "KernelMemory and KernelMemoryTCP have no effect, because Linux has deprecated them".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn host(fields: Value) -> HostConfig {
        serde_json::from_value(fields).unwrap()
    }

    fn update(before: Value, change: Value) -> Result<HostConfig, UpdateError> {
        let (spec, _) = updated_spec(&resource_spec(&host(before)).unwrap(), &host(change))?;
        let mut shown = HostConfig::default();
        show_updatable(&mut shown, &spec);
        Ok(shown)
    }

    #[test]
    fn an_update_changes_only_the_fields_that_it_sets() {
        let before = json!({ "Memory": 400, "CpuShares": 2, "CpusetCpus": "0", "PidsLimit": 9 });
        let policy = json!({ "Name": "on-failure", "MaximumRetryCount": 3 });
        let after = update(
            before,
            json!({ "Memory": 300, "BlkioWeight": 50, "PidsLimit": 0, "RestartPolicy": policy }),
        );
        let expected = json!({
            "Memory": 300, "MemorySwap": 800, "CpuShares": 2, "CpusetCpus": "0", "BlkioWeight": 50, "RestartPolicy": policy,
            "PidsLimit": 0,
        });
        assert_eq!(after, Ok(host(expected)));
    }

    #[test]
    fn an_update_that_contradicts_the_container_is_a_conflict() {
        for (before, change, expected) in [
            (
                json!({ "Memory": 400 }),
                json!({ "Memory": 801 }),
                "update the memoryswap at the same time",
            ),
            (
                json!({ "CpuQuota": 5000 }),
                json!({ "NanoCpus": 1 }),
                "Nano CPUs cannot be updated",
            ),
            (
                json!({ "NanoCpus": 1 }),
                json!({ "CpuPeriod": 5000 }),
                "CPU Period cannot be updated",
            ),
        ] {
            let error = update(before, change).unwrap_err();
            assert!(error.is_conflict() && error.to_string().contains(expected), "{error}");
        }
        assert!(
            !update(json!({ "Memory": 400 }), json!({ "MemorySwap": 1 }))
                .unwrap_err()
                .is_conflict()
        );
        assert_eq!(
            update(json!({ "Memory": 400, "MemorySwap": -1 }), json!({ "Memory": 900 }))
                .unwrap()
                .memory,
            900
        );
    }

    #[test]
    fn a_field_that_cannot_be_updated_causes_a_warning() {
        let change = host(json!({ "Ulimits": [{ "Name": "nofile" }], "Devices": [], "OomKillDisable": false }));
        let (spec, warnings) = updated_spec(&ContainerSpec::default(), &change).unwrap();
        assert_eq!(spec, ContainerSpec::default());
        assert_eq!(
            warnings,
            ["Ulimits cannot be updated; recreate the container to change it"]
        );
    }
}
