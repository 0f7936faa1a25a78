//! Converts what isolates a standalone container from its host: namespaces, security options and access to devices.
//!
//! These settings fail closed: a value that Shoal does not understand, or cannot enforce, is refused.

use shoal_api::types::{self, HostConfig};
use shoal_engine::{ContainerSpec, DeviceMapping, DeviceRequest, IpcMode};

use super::container_checks::reject_control_characters;
use super::validation::{ValidationError, non_empty};

/// Sets the namespace modes other than the network's. The spec must already have its domain name.
pub(super) fn set_namespaces(spec: &mut ContainerSpec, host: &HostConfig) -> Result<(), ValidationError> {
    let invalid = |what: &str, mode: &str, expected: &str| {
        Err(ValidationError::text(format!(
            "invalid {what} mode: {}: expected {expected}",
            mode.escape_debug()
        )))
    };
    let target_container = |mode: &str| mode.strip_prefix("container:").map(str::to_owned).and_then(non_empty);
    match (host.ipc_mode.as_str(), target_container(&host.ipc_mode)) {
        ("private", _) => {}
        ("host", _) => spec.host_namespaces.ipc = true,
        ("shareable", _) => spec.ipc_mode = IpcMode::Shareable,
        ("none", _) => spec.ipc_mode = IpcMode::None,
        (_, Some(other)) => spec.ipc_mode = IpcMode::Container(other),
        (mode, None) => return invalid("IPC", mode, "private, shareable, none, host or container:NAME"),
    }
    // In the other modes, the container has no /dev/shm of its own to size.
    if !matches!(host.ipc_mode.as_str(), "private" | "shareable") {
        spec.shm_size = None;
    }
    match (host.pid_mode.as_str(), target_container(&host.pid_mode)) {
        ("", _) => {}
        ("host", _) => spec.host_namespaces.pid = true,
        (_, Some(other)) => spec.pid_container = Some(other),
        (mode, None) => return invalid("PID", mode, "host or container:NAME"),
    }
    match (host.uts_mode.as_str(), &spec.domainname) {
        ("", _) => {}
        ("host", None) => spec.host_namespaces.uts = true,
        ("host", Some(name)) => {
            let remedy = "it conflicts with HostConfig.UTSMode host; set only one of them";
            return Err(ValidationError::new("Domainname", name, remedy));
        }
        (mode, _) => return invalid("UTS", mode, "host"),
    }
    spec.host_namespaces.user = host.userns_mode == "host";
    match host.cgroup_ns_mode.as_str() {
        "private" => {}
        "host" => spec.host_namespaces.cgroup = true,
        mode => return invalid("cgroup namespace", mode, "private or host"),
    }
    Ok(())
}

/// Sets the privileges, the capabilities and the protected paths.
pub(super) fn set_security(spec: &mut ContainerSpec, host: &HostConfig) -> Result<(), ValidationError> {
    check_paths("HostConfig.MaskedPaths", host.masked_paths.iter().flatten())?;
    check_paths("HostConfig.ReadonlyPaths", host.readonly_paths.iter().flatten())?;
    spec.masked_paths.clone_from(&host.masked_paths);
    spec.readonly_paths.clone_from(&host.readonly_paths);
    spec.privileged = host.privileged;
    spec.capability_add = host.cap_add.clone().unwrap_or_default();
    spec.capability_drop = host.cap_drop.clone().unwrap_or_default();
    spec.sysctls.clone_from(&host.sysctls);
    for option in host.security_opt.iter().flatten() {
        set_security_option(spec, option)?;
    }
    reject_control_characters("HostConfig.SecurityOpt", &spec.apparmor_profile)
}

/// Applies one entry of `SecurityOpt`. It overrides an earlier entry with the same name.
fn set_security_option(spec: &mut ContainerSpec, option: &str) -> Result<(), ValidationError> {
    let (name, value) = match option.split_once(['=', ':']) {
        Some((name, value)) => (name, Some(value)),
        None => (option, None),
    };
    let invalid = |remedy: &str| {
        // The number in Docker's message depends on whether the option has a value.
        let number = if value.is_some() { 2 } else { 1 };
        ValidationError::text(format!("invalid --security-opt {number}: {option:?}: {remedy}"))
    };
    let boolean_value = || match value {
        None => Ok(true),
        Some(text) => shoal_syntax::boolean::parse(text).ok_or_else(|| invalid("the value must be true or false")),
    };
    let custom_profile = |profile: &str| non_empty(profile.to_owned()).filter(|profile| profile != "unconfined");
    match (name, value) {
        ("no-new-privileges", _) => {
            spec.privileges.no_new_privileges = boolean_value()?;
            // An explicit `false` overrides the daemon's default.
            spec.allow_new_privileges = !spec.privileges.no_new_privileges;
        }
        ("writable-cgroups", _) => spec.writable_cgroups = Some(boolean_value()?),
        ("seccomp", Some(profile)) => {
            spec.privileges.seccomp_unconfined = profile == "unconfined";
            spec.privileges.seccomp_profile = custom_profile(profile);
        }
        ("apparmor", Some(profile)) => {
            spec.privileges.apparmor_unconfined = profile == "unconfined";
            spec.apparmor_profile = custom_profile(profile);
        }
        ("systempaths", Some("unconfined")) => {
            spec.masked_paths = Some(Vec::new());
            spec.readonly_paths = Some(Vec::new());
        }
        // These turn SELinux labels off, and Shoal applies none.
        ("label", Some("disable")) | ("disable", None) => {}
        ("label", Some(_)) => {
            return Err(invalid(
                "Shoal applies no SELinux labels; leave it out, or use label=disable",
            ));
        }
        _ => {
            let remedy = "expected no-new-privileges, writable-cgroups, seccomp=PROFILE, apparmor=PROFILE, \
                          systempaths=unconfined or label=disable";
            return Err(invalid(remedy));
        }
    }
    Ok(())
}

fn check_paths<'a>(field: &str, paths: impl IntoIterator<Item = &'a String>) -> Result<(), ValidationError> {
    let is_clean = |path: &str| {
        path.starts_with('/')
            && !path.contains(char::is_control)
            && !path.split('/').any(|part| matches!(part, "." | ".."))
    };
    match paths.into_iter().find(|path| !is_clean(path)) {
        Some(path) => Err(ValidationError::new(
            field,
            path.escape_debug(),
            "use an absolute path without . or .. components",
        )),
        None => Ok(()),
    }
}

pub(super) fn set_devices(spec: &mut ContainerSpec, host: &HostConfig) {
    let mapping = |device: types::DeviceMapping| DeviceMapping {
        host_path: device.path_on_host,
        container_path: device.path_in_container,
        permissions: device.cgroup_permissions,
    };
    let request = |request: types::DeviceRequest| DeviceRequest {
        driver: request.driver,
        count: request.count,
        device_ids: request.device_ids.unwrap_or_default(),
        capabilities: request.capabilities.unwrap_or_default(),
        options: request.options.unwrap_or_default(),
    };
    spec.devices = host.devices.iter().flatten().cloned().map(mapping).collect();
    spec.device_cgroup_rules = host.device_cgroup_rules.clone().unwrap_or_default();
    spec.device_requests = host.device_requests.iter().flatten().cloned().map(request).collect();
}

pub(super) fn api_device(device: DeviceMapping) -> types::DeviceMapping {
    types::DeviceMapping {
        path_on_host: device.host_path,
        path_in_container: device.container_path,
        cgroup_permissions: device.permissions,
    }
}

pub(super) fn api_device_request(request: DeviceRequest) -> types::DeviceRequest {
    types::DeviceRequest {
        driver: request.driver,
        count: request.count,
        device_ids: (!request.device_ids.is_empty()).then_some(request.device_ids),
        capabilities: (!request.capabilities.is_empty()).then_some(request.capabilities),
        options: (!request.options.is_empty()).then_some(request.options),
    }
}
