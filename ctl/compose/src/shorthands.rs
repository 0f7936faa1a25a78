//! Rewrites the service keys that Compose has for a single host as the keys that mean the same in a swarm.

use std::str::FromStr;

use serde_json::Value;
use shoal_values::quantity::{Bytes, NanoCpus};

use super::project::{take, texts};
use crate::error::StackError;

/// The kernel's default for `cpu_period`.
const CPU_PERIOD_MICROSECONDS: f64 = 100_000.0;

/// `service` is normalized, and `path` is its location.
pub(super) fn rewrite(path: &str, service: &mut Value) -> Result<(), StackError> {
    copy_to_deploy(path, service, "mem_limit", "resources.limits.memory", |size: Bytes| {
        size.0
    })?;
    copy_to_deploy(
        path,
        service,
        "mem_reservation",
        "resources.reservations.memory",
        |size: Bytes| size.0,
    )?;
    copy_to_deploy(path, service, "cpus", "resources.limits.cpus", |cpus: NanoCpus| cpus.0)?;
    let positive = |key: &str| {
        service[key]
            .as_str()?
            .parse::<f64>()
            .ok()
            .filter(|number| *number > 0.0)
    };
    if let Some(quota) = positive("cpu_quota") {
        let cpus = quota / positive("cpu_period").unwrap_or(CPU_PERIOD_MICROSECONDS);
        service["cpu_quota"] = format!("{cpus:.9}").into();
        copy_to_deploy(path, service, "cpu_quota", "resources.limits.cpus", |cpus: NanoCpus| {
            cpus.0
        })?;
    }
    for pointer in ["/pids_limit", "/deploy/resources/limits/pids"] {
        // Both mean no limit, but a service accepts only 0.
        if let Some(limit) = service.pointer_mut(pointer).filter(|limit| **limit == "-1") {
            *limit = "0".into();
        }
    }
    copy_to_deploy(path, service, "pids_limit", "resources.limits.pids", |count: i64| count)?;
    copy_to_deploy(path, service, "scale", "replicas", |count: i64| count)?;
    if let Some(platform) = service["platform"].as_str().filter(|platform| !platform.is_empty()) {
        let constraints =
            platform_constraints(platform).map_err(|reason| StackError::at(format!("{path}.platform"), reason))?;
        append(&mut service["deploy"]["placement"]["constraints"], constraints);
    }
    let reserved = service
        .pointer_mut("/deploy/resources/reservations")
        .map(|it| take(it, "devices"));
    for gpus in [service["gpus"].clone(), reserved.unwrap_or_default()]
        .iter()
        .filter(|gpus| !gpus.is_null())
    {
        let devices = gpu_devices(gpus).map_err(|reason| StackError::at(format!("{path}.gpus"), reason))?;
        append(&mut service["devices"], devices);
    }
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
    let other = target
        .split('.')
        .fold(&mut service["deploy"], |parent, key| &mut parent[key]);
    let parse = |value: &Value| value.as_str()?.parse().ok().map(amount);
    if !other.is_null() && parse(other) != parse(&value) {
        let reason = format!("{value} differs from {other} in deploy.{target}: remove one of them");
        return Err(StackError::at(format!("{path}.{key}"), reason));
    }
    *other = value;
    Ok(())
}

pub(super) fn append(list: &mut Value, texts: Vec<String>) {
    let earlier = list.as_array().cloned().unwrap_or_default();
    *list = earlier.into_iter().chain(texts.into_iter().map(Value::from)).collect();
}

/// A node runs only images of its own platform, and names its architecture as `uname` does.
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

/// Returns the CDI names of the requested GPUs.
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
