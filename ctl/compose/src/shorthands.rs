//! Rewrites the service keys that Compose has for a single host as the keys that mean the same in a swarm.

use std::str::FromStr;

use serde_json::Value;
use shoal_values::quantity::{Bytes, NanoCpus};

use super::document::{take, texts};
use crate::error::StackError;

/// The kernel's default for `cpu_period`.
const CPU_PERIOD_MICROSECONDS: f64 = 100_000.0;

/// Rewrites a normalized service, whose location is `path`.
pub(super) fn rewrite(path: &str, service: &mut Value) -> Result<(), StackError> {
    copy_resources(path, service)?;
    if let Some(platform) = service["platform"].as_str().filter(|platform| !platform.is_empty()) {
        let constraints =
            platform_constraints(platform).map_err(|reason| StackError::at(format!("{path}.platform"), reason))?;
        append(&mut service["deploy"]["placement"]["constraints"], constraints);
    }
    add_gpu_devices(path, service)?;
    check_runtime(path, service)
}

/// Copies the limits, the reservation and the scale to their places under `deploy`.
fn copy_resources(path: &str, service: &mut Value) -> Result<(), StackError> {
    // These turn each kind of value into a number, by which `copy_to_deploy` compares two spellings.
    let bytes = |Bytes(bytes)| bytes;
    let nano_cpus = |NanoCpus(cpus)| cpus;
    let count = |count: i64| count;
    copy_to_deploy(path, service, "mem_limit", "resources.limits.memory", bytes)?;
    copy_to_deploy(path, service, "mem_reservation", "resources.reservations.memory", bytes)?;
    copy_to_deploy(path, service, "cpus", "resources.limits.cpus", nano_cpus)?;
    if let Some(quota) = positive_number(&service["cpu_quota"]) {
        let period = positive_number(&service["cpu_period"]).unwrap_or(CPU_PERIOD_MICROSECONDS);
        service["cpu_quota"] = format!("{:.9}", quota / period).into();
        copy_to_deploy(path, service, "cpu_quota", "resources.limits.cpus", nano_cpus)?;
    }
    for pointer in ["/pids_limit", "/deploy/resources/limits/pids"] {
        // Both -1 and 0 mean no limit, but a service accepts only 0.
        if let Some(limit) = service.pointer_mut(pointer)
            && *limit == "-1"
        {
            *limit = "0".into();
        }
    }
    copy_to_deploy(path, service, "pids_limit", "resources.limits.pids", count)?;
    copy_to_deploy(path, service, "scale", "replicas", count)
}

fn positive_number(value: &Value) -> Option<f64> {
    value.as_str()?.parse().ok().filter(|number| *number > 0.0)
}

/// Adds the GPUs that `gpus` and the reservations ask for to `devices`.
fn add_gpu_devices(path: &str, service: &mut Value) -> Result<(), StackError> {
    let reserved = match service.pointer_mut("/deploy/resources/reservations") {
        Some(reservations) => take(reservations, "devices"),
        None => Value::Null,
    };
    for gpus in [service["gpus"].clone(), reserved] {
        if !gpus.is_null() {
            let devices = gpu_devices(&gpus).map_err(|reason| StackError::at(format!("{path}.gpus"), reason))?;
            append(&mut service["devices"], devices);
        }
    }
    Ok(())
}

/// Refuses a `runtime`, unless Shoal's own does the same for this service.
fn check_runtime(path: &str, service: &Value) -> Result<(), StackError> {
    let has_gpus = texts(&service["devices"])
        .iter()
        .any(|device| device.starts_with("nvidia.com/"));
    let advice = match service["runtime"].as_str().unwrap_or_default() {
        "" | "runc" | "crun" | "io.containerd.runc.v2" => return Ok(()),
        "nvidia" if has_gpus => return Ok(()),
        "nvidia" => "add `gpus: all`, or list the GPUs there",
        _ => "remove it, if a container's usual isolation is enough",
    };
    Err(StackError::at(
        format!("{path}.runtime"),
        format!("Shoal has no runtime {}: {advice}", service["runtime"]),
    ))
}

/// Copies the value of the service's `key` to the dotted path `target` under `deploy`. Fails if a different value is
/// already there. `amount` converts both values to numbers, so that `1g` equals `1024m`.
fn copy_to_deploy<T: FromStr>(
    path: &str,
    service: &mut Value,
    key: &str,
    target: &str,
    amount: fn(T) -> i64,
) -> Result<(), StackError> {
    let Some(value) = service.get(key).cloned() else {
        return Ok(());
    };
    // Indexing creates the mappings on the way that do not exist yet.
    let mut in_deploy = &mut service["deploy"];
    for component in target.split('.') {
        in_deploy = &mut in_deploy[component];
    }
    let parse = |value: &Value| value.as_str()?.parse().ok().map(amount);
    if !in_deploy.is_null() && parse(in_deploy) != parse(&value) {
        let reason = format!("{value} differs from {in_deploy} in deploy.{target}: remove one of them");
        return Err(StackError::at(format!("{path}.{key}"), reason));
    }
    *in_deploy = value;
    Ok(())
}

/// Appends to a list, which may be null.
pub(super) fn append(list: &mut Value, texts: Vec<String>) {
    let earlier = list.as_array().cloned().unwrap_or_default();
    *list = earlier.into_iter().chain(texts.into_iter().map(Value::from)).collect();
}

/// Converts a service's `platform` to a placement constraint, because a node runs only images of its own platform.
/// Nodes name their architectures as `uname` does.
fn platform_constraints(platform: &str) -> Result<Vec<String>, String> {
    let architecture = match platform.strip_prefix("linux/").unwrap_or(platform) {
        "linux" => return Ok(Vec::new()),
        "amd64" | "x86_64" => "x86_64",
        "arm64" | "arm64/v8" | "aarch64" => "aarch64",
        _ => {
            return Err(format!(
                "unsupported platform {platform:?}: use linux/amd64 or linux/arm64, or a constraint on node.platform.arch"
            ));
        }
    };
    Ok(vec![format!("node.platform.arch=={architecture}")])
}

/// Returns the CDI (Container Device Interface) names of the requested GPUs. `gpus` is a list of requests, or `all`.
fn gpu_devices(gpus: &Value) -> Result<Vec<String>, &'static str> {
    let Value::Array(requests) = gpus else {
        return Ok(vec!["nvidia.com/gpu=all".to_owned()]);
    };
    let mut devices = Vec::new();
    for request in requests {
        let ids: Vec<String> = match (request["device_ids"].as_array(), request["count"].as_str()) {
            (Some(_), Some(_)) => return Err("set either count or device_ids"),
            (Some(ids), None) => ids.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            (None, None | Some("all" | "-1")) => vec!["all".to_owned()],
            (None, Some(count)) => {
                let count: u8 = count.parse().map_err(|_| "count must be all, or a number up to 255")?;
                (0..count).map(|index| index.to_string()).collect()
            }
        };
        let vendor = request["driver"].as_str().unwrap_or("nvidia");
        devices.extend(ids.iter().map(|id| format!("{vendor}.com/gpu={id}")));
    }
    Ok(devices)
}
