//! Sets the labels by which the managers keep a service on one node, with its state. The managers choose the node.

use std::path::{Path, PathBuf};

use shoal_api::types::{Mount, MountType, PublishMode, ServiceSpec};
use shoal_compose::Stack;
use shoal_syntax::label::{AUTOSCALE, DEVICES, HOME, HOME_PATHS_ON, HOME_PREFER};
use shoal_syntax::namespaces::{Namespaces, Owner};

use super::directory::{binds, mounts, normalize, overlap};
use super::host_paths::{is_socket_or_device, is_system_path};
use super::ports::node_with_address;
use super::site::Site;
use crate::output::console::note;

pub(super) fn has_home(spec: &ServiceSpec) -> bool {
    spec.labels.get(HOME).is_some_and(|value| value == "true")
}

/// The most tasks that run at once, or `None` for a global service.
fn replicas(spec: &ServiceSpec) -> Option<u64> {
    match (&spec.mode.replicated, &spec.mode.replicated_job) {
        (Some(_), _) if spec.labels.contains_key(AUTOSCALE) => Some(u64::MAX),
        (Some(service), _) => Some(service.replicas.unwrap_or(1)),
        (None, Some(job)) => Some(job.max_concurrent.unwrap_or(1)),
        (None, None) => None,
    }
}

/// Returns whether the service's tasks cannot all run on one node, and the file does not demand that either.
pub(super) fn is_spread(spec: &ServiceSpec) -> bool {
    let Some(replicas) = replicas(spec) else { return true };
    let per_node = spec.task_template.placement.as_ref().map_or(0, |placement| placement.max_replicas);
    let mut ports = spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
    let has_host_port = ports.any(|port| port.publish_mode == PublishMode::Host && port.published_port != 0);
    !has_home(spec) && ((1..replicas).contains(&per_node) || replicas > 1 && has_host_port)
}

/// Returns whether all of the service's tasks can see the client's files.
pub(super) fn may_run_here(spec: &ServiceSpec, site: &Site) -> bool {
    if spec.labels.contains_key(HOME) && !has_home(spec) {
        // The nodes share a file system.
        return site.node.is_some();
    }
    let Some(node) = site.usable_node() else { return false };
    site.homes.get(&spec.name).is_none_or(|home| home == node) && (!is_spread(spec) || site.nodes.len() == 1)
}

/// `spec` has its final mounts, and `paths_on` is the node that has those from the project's directory.
pub(super) fn set_labels(spec: &mut ServiceSpec, stack: &Stack, site: &Site, paths_on: Option<String>) {
    let known = site.specs.get(&spec.name).filter(|known| has_home(known));
    // Host paths refer to the client's node. A service that has a home keeps it wherever the client runs.
    let has_host = site.usable_node().is_some() || known.is_some() || site.homes.contains_key(&spec.name);
    // One that an earlier release has placed stays on the host that it uses.
    let was_placed = site.specs.get(&spec.name).is_some_and(|earlier| uses_host(earlier, stack, has_host));
    let uses_host = paths_on.is_some() || uses_host(spec, stack, has_host);
    if !spec.labels.contains_key(HOME)
        && (uses_host || mounts(spec).any(is_shared_volume) || shares_namespace(spec, stack))
    {
        if !is_spread(spec) {
            spec.labels.insert(HOME.to_owned(), "true".to_owned());
        } else if replicas(spec).is_some() {
            note(&format!(
                "WARNING: the replicas of {} must run on several nodes, so it has no home, and each node has its own \
                 volumes and host paths; the label {HOME}=false accepts that",
                spec.name
            ));
        }
    }
    if !has_home(spec) {
        return;
    }
    let prefer = match known {
        Some(known) => known.labels.get(HOME_PREFER),
        None if uses_host && !was_placed => node_with_address(spec, site).or(site.usable_node()),
        None => None,
    };
    for (key, node) in [(HOME_PREFER, prefer.cloned()), (HOME_PATHS_ON, paths_on)] {
        if let Some(node) = node {
            spec.labels.entry(key.to_owned()).or_insert(node);
        }
    }
}

fn source(mount: &Mount) -> PathBuf {
    normalize(Path::new(&mount.source))
}

/// With `has_host`, a single replica also needs the host whose paths it only reads.
fn uses_host(spec: &ServiceSpec, stack: &Stack, has_host: bool) -> bool {
    let is_single = replicas(spec).is_some_and(|count| count <= 1);
    let is_written = |path: &Path| {
        let all = stack.services.iter().flat_map(|service| binds(&service.spec));
        all.filter(|it| !it.read_only).map(source).any(|other| !is_system_path(&other) && overlap(path, &other))
    };
    let needs_path = |mount: &Mount| {
        let path = source(mount);
        let is_state = !mount.read_only || is_socket_or_device(&path) || is_written(&path);
        !is_system_path(&path) && (is_state || is_single && has_host)
    };
    let task = &spec.task_template;
    let Namespaces { pid, ipc, .. } = namespaces(spec);
    let joins_host = [pid, ipc].contains(&Some(Owner::Host)) || task.networks.iter().any(|it| it.target == "host");
    binds(spec).any(needs_path)
        || mounts(spec).any(|mount| is_shared_volume(mount) && has_device(mount))
        || is_single && joins_host
        || task.container_spec.iter().any(|container| container.labels.contains_key(DEVICES))
        || spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports).any(|port| !port.host_ip.is_empty())
}

/// Returns whether all tasks name the same volume, and its data is on one node.
fn is_shared_volume(mount: &Mount) -> bool {
    let driver = mount.volume_options.as_ref().and_then(|options| options.driver_config.clone()).unwrap_or_default();
    let option = |key: &str| driver.options.get(key).map_or("", String::as_str);
    let is_on_host = option("type").is_empty()
        || option("device").starts_with("/dev/")
        || option("o").split(',').any(|flag| matches!(flag, "bind" | "rbind"));
    let is_shared = !mount.source.is_empty() && !mount.source.contains(".Task.") && !mount.source.contains(".Node.");
    mount.kind == Some(MountType::Volume) && is_shared && matches!(driver.name.as_str(), "" | "local") && is_on_host
}

/// Returns whether the volume's options name a device, such as a directory of the host.
fn has_device(mount: &Mount) -> bool {
    let driver = mount.volume_options.as_ref().and_then(|options| options.driver_config.as_ref());
    driver.is_some_and(|driver| driver.options.contains_key("device"))
}

/// The managers refuse a malformed label.
fn namespaces(spec: &ServiceSpec) -> Namespaces<'_> {
    let container = spec.task_template.container_spec.as_ref();
    container.and_then(|container| Namespaces::from_labels(&container.labels).ok()).unwrap_or_default()
}

fn shares_namespace(spec: &ServiceSpec, stack: &Stack) -> bool {
    let mut owners = stack.services.iter().flat_map(|service| namespaces(&service.spec).services());
    namespaces(spec).services().next().is_some() || owners.any(|owner| owner == spec.name)
}
