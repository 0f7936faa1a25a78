//! Reads the parts of a service's spec that decide where it can run, and sets its update order.

use std::path::{Path, PathBuf};

use shoal_api::types::{ContainerSpec, Mount, MountType, PublishMode, ServiceSpec, UpdateOrder};
use shoal_compose::StackService;
use shoal_syntax::label::{AUTOSCALE, HOME, HOST_PATHS};

use crate::directory::normalize;

pub(crate) fn container(spec: &ServiceSpec) -> Option<&ContainerSpec> {
    spec.task_template.container_spec.as_ref()
}

pub(crate) fn container_mut(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    spec.task_template.container_spec.get_or_insert_default()
}

pub(crate) fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template
        .container_spec
        .iter()
        .flat_map(|container| &container.mounts)
}

pub(crate) fn binds(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    mounts(spec).filter(|mount| is_bind(mount))
}

/// Returns the paths in the container that have a mount, a config or a secret.
pub(crate) fn targets(spec: &ServiceSpec) -> Vec<PathBuf> {
    let mut targets: Vec<PathBuf> = mounts(spec).map(|mount| PathBuf::from(&mount.target)).collect();
    if let Some(container) = &spec.task_template.container_spec {
        let configs = container.configs.iter().flat_map(|config| &config.file);
        targets.extend(configs.map(|file| Path::new("/").join(&file.name)));
        let secrets = container.secrets.iter().flat_map(|secret| &secret.file);
        targets.extend(secrets.map(|file| Path::new("/run/secrets").join(&file.name)));
    }
    targets.iter().map(|target| normalize(target)).collect()
}

/// Returns the value of a volume's label.
pub(crate) fn volume_label<'a>(mount: &'a Mount, key: &str) -> Option<&'a String> {
    mount.volume_options.as_ref()?.labels.get(key)
}

pub(crate) fn is_bind(mount: &Mount) -> bool {
    mount.kind == Some(MountType::Bind)
}

/// Returns whether a bind mount lets its node create a missing source.
pub(crate) fn creates_source(mount: &Mount) -> bool {
    mount
        .bind_options
        .as_ref()
        .is_some_and(|options| options.create_mountpoint)
}

/// Returns the normalized source of a bind mount.
pub(crate) fn source_path(mount: &Mount) -> PathBuf {
    normalize(Path::new(&mount.source))
}

/// Returns the normalized target of a mount.
pub(crate) fn target_path(mount: &Mount) -> PathBuf {
    normalize(Path::new(&mount.target))
}

/// Returns the part of a volume that is mounted, which is empty for all of it.
pub(crate) fn subpath(mount: &Mount) -> &str {
    mount.volume_options.as_ref().map_or("", |options| &options.subpath)
}

/// Returns the option `device` of a volume, such as the directory of the host that it binds.
pub(crate) fn volume_device(mount: &Mount) -> Option<&String> {
    let volume = mount.volume_options.as_ref()?;
    let driver = volume.driver_config.as_ref()?;
    driver.options.get("device")
}

/// Returns the path of the host that a mount shows, directly or as the `device` of a volume.
pub(crate) fn host_source(mount: &Mount) -> Option<PathBuf> {
    if is_bind(mount) {
        return Some(source_path(mount));
    }
    let driver = mount.volume_options.as_ref()?.driver_config.as_ref()?;
    let mut flags = driver.options.get("o")?.split(',');
    let device = Path::new(volume_device(mount)?);
    let binds_device = flags.any(|flag| matches!(flag, "bind" | "rbind"));
    (binds_device && device.is_absolute()).then(|| normalize(device))
}

/// Returns whether the managers keep the service on one node, its home.
pub(crate) fn has_home(spec: &ServiceSpec) -> bool {
    spec.labels.get(HOME).is_some_and(|value| value == "true")
}

/// Returns whether the file says that the service needs no home, as when the nodes share a file system.
pub(crate) fn refuses_home(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(HOME) && !has_home(spec)
}

/// Returns the most tasks that run at once, or `None` for a global service. An autoscaled service counts as unbounded,
/// with `u64::MAX`.
pub(crate) fn most_tasks(spec: &ServiceSpec) -> Option<u64> {
    match (&spec.mode.replicated, &spec.mode.replicated_job) {
        (Some(_), _) if spec.labels.contains_key(AUTOSCALE) => Some(u64::MAX),
        (Some(service), _) => Some(service.replicas.unwrap_or(1)),
        (None, Some(job)) => Some(job.max_concurrent.unwrap_or(1)),
        (None, None) => None,
    }
}

/// Returns whether the service needs several nodes: it is global, or its replicas do not fit on one node and it has no
/// home.
pub(crate) fn is_spread(spec: &ServiceSpec) -> bool {
    let Some(replicas) = most_tasks(spec) else { return true };
    let per_node = spec
        .task_template
        .placement
        .as_ref()
        .map_or(0, |placement| placement.max_replicas);
    let mut ports = spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
    let has_host_port = ports.any(|port| port.publish_mode == PublishMode::Host && port.published_port != 0);
    let has_node_limit = per_node != 0;
    let exceeds_node_limit = has_node_limit && replicas > per_node;
    let ports_would_collide = replicas > 1 && has_host_port;
    !has_home(spec) && (exceeds_node_limit || ports_would_collide)
}

/// Returns the constraints that limit the service to certain nodes. One on the platform does not count.
pub(crate) fn node_constraints(spec: &ServiceSpec) -> Vec<&String> {
    let constraints = spec
        .task_template
        .placement
        .iter()
        .flat_map(|placement| &placement.constraints);
    constraints
        .filter(|constraint| !constraint.starts_with("node.platform"))
        .collect()
}

/// Returns the host paths for which an earlier release has chosen the service's node, as its label records them.
pub(crate) fn found_paths(spec: &ServiceSpec) -> Vec<PathBuf> {
    spec.labels
        .get(HOST_PATHS)
        .and_then(|label| serde_json::from_str(label).ok())
        .unwrap_or_default()
}

/// Makes updates and rollbacks stop a task before they start its successor, so that the two never write to a volume at
/// once. An order that the file sets stays.
pub(crate) fn stop_first(spec: &mut ServiceSpec, written: &StackService) {
    if written.has_order {
        return;
    }
    if let Some(update) = &mut spec.update_config {
        update.order = UpdateOrder::StopFirst;
    }
    if !written.has_rollback_order
        && let Some(rollback) = &mut spec.rollback_config
    {
        rollback.order = UpdateOrder::StopFirst;
    }
}
