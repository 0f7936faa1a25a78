//! Tells what ties a service to one node: the host's paths, devices, addresses and namespaces, local volumes, and the
//! namespaces of other services. A service with such a tie needs a *home*: a node on which the managers keep it.

use std::path::Path;

use shoal_api::types::{Mount, MountType, ServiceSpec};
use shoal_compose::Stack;
use shoal_syntax::label::DEVICES;
use shoal_syntax::namespaces::{Namespaces, Owner};

use crate::directory::{normalize, overlap};
use crate::facts::{Input, SwarmFacts};
use crate::held_binds::HeldBinds;
use crate::path_kinds::{is_docker_directory, is_socket_or_device, is_system_path};
use crate::ports::bound_ports;
use crate::spec::{binds, container, has_home, most_tasks, mounts, source_path, volume_device};

/// Returns whether the service depends on something that only one host has.
pub(super) fn uses_host(spec: &ServiceSpec, input: Input<'_>) -> bool {
    let is_single = most_tasks(spec).is_some_and(|count| count <= 1);
    let binds_state = binds(spec).any(|mount| binds_host_state(mount, input));
    // A system path is one that every host has. Any other ties a single task to a host even if it is only read, once it
    // is known which host is meant.
    let binds_non_system_path = binds(spec).any(|mount| !suits_any_host(&source_path(mount)));
    let reads_known_host = binds_non_system_path && is_single && knows_host(spec, input.swarm);
    let binds_through_volume =
        mounts(spec).any(|mount| is_shared_local_volume(mount) && volume_device(mount).is_some());
    let has_devices = container(spec).is_some_and(|container| container.labels.contains_key(DEVICES));
    let has_port_on_address = bound_ports(spec).next().is_some();
    // A host namespace ties only a single task to its host. Several replicas in host namespaces are meant to run on
    // several hosts.
    let is_single_in_host = is_single && joins_host_namespace(spec);
    binds_state || reads_known_host || binds_through_volume || has_devices || has_port_on_address || is_single_in_host
}

/// Every host has Docker's directories too, but a service that backs them up must keep seeing the same node's.
fn suits_any_host(path: &Path) -> bool {
    is_system_path(path) && !is_docker_directory(path)
}

/// Returns whether a bind mount's source is a socket, a device, or a path that some service writes to.
fn binds_host_state(mount: &Mount, input: Input<'_>) -> bool {
    let path = source_path(mount);
    if suits_any_host(&path) {
        return false;
    }
    !mount.read_only || is_socket_or_device(&path, input.disk) || is_written(&path, input.stack)
}

/// Returns whether it is known on which node the service's host paths are meant to be: its home, or the client's node.
fn knows_host(spec: &ServiceSpec, swarm: &SwarmFacts) -> bool {
    let had_home = swarm.deployed(&spec.name).is_some_and(has_home) || swarm.home_of(&spec.name).is_some();
    had_home || swarm.usable_client_node().is_some()
}

/// Returns whether the service runs in its host's PID, IPC or network namespace.
fn joins_host_namespace(spec: &ServiceSpec) -> bool {
    let Namespaces { pid, ipc, .. } = namespaces(spec);
    let joins_network = spec
        .task_template
        .networks
        .iter()
        .any(|network| network.target == "host");
    pid == Some(Owner::Host) || ipc == Some(Owner::Host) || joins_network
}

/// Returns whether the service mounts a host path that the stack has written to, even if no service does any more.
pub(super) fn mounts_earlier_data(spec: &ServiceSpec, held: &HeldBinds) -> bool {
    let was_written = |path: &Path| {
        held.iter().any(|bind| {
            let has_data = bind.is_writable && bind.node.is_some() && !is_system_path(&bind.path);
            has_data && overlap(path, &bind.path)
        })
    };
    binds(spec)
        .map(source_path)
        .any(|path| !is_system_path(&path) && was_written(&path))
}

/// Returns whether a service of any profile writes to the host path, or to a part of it.
pub(super) fn is_written(path: &Path, stack: &Stack) -> bool {
    let mut written_paths = Vec::new();
    for service in &stack.services {
        written_paths.extend(binds(&service.spec).filter(|mount| !mount.read_only).map(source_path));
    }
    // `stack.binds` also has the mounts of inactive profiles.
    for bind in stack.binds.iter().filter(|bind| bind.is_writable) {
        written_paths.push(normalize(&bind.source));
    }
    written_paths
        .iter()
        .any(|written| !is_system_path(written) && overlap(path, written))
}

/// Returns whether all tasks name the same volume, and its data is on one node.
pub(super) fn is_shared_local_volume(mount: &Mount) -> bool {
    let is_anonymous = mount.source.is_empty();
    let is_per_task_or_node = mount.source.contains(".Task.") || mount.source.contains(".Node.");
    mount.kind == Some(MountType::Volume) && !is_anonymous && !is_per_task_or_node && is_stored_on_node(mount)
}

/// Returns whether a volume's data is on the node itself, and not with a plugin or on a network file system.
fn is_stored_on_node(mount: &Mount) -> bool {
    let Some(driver) = mount
        .volume_options
        .as_ref()
        .and_then(|options| options.driver_config.as_ref())
    else {
        return true;
    };
    let option = |key: &str| driver.options.get(key).map_or("", String::as_str);
    let is_local_driver = matches!(driver.name.as_str(), "" | "local");
    let is_plain_directory = option("type").is_empty();
    let is_block_device = option("device").starts_with("/dev/");
    let is_bind = option("o").split(',').any(|flag| matches!(flag, "bind" | "rbind"));
    is_local_driver && (is_plain_directory || is_block_device || is_bind)
}

/// Returns whether the service joins a namespace of another service, or another service joins one of this service's.
pub(super) fn shares_namespace(spec: &ServiceSpec, stack: &Stack) -> bool {
    let joins_other_service = namespaces(spec).services().next().is_some();
    let mut joined_services = stack
        .services
        .iter()
        .flat_map(|service| namespaces(&service.spec).services());
    joins_other_service || joined_services.any(|joined| joined == spec.name)
}

/// Returns the namespaces that the service joins. A malformed label counts as none, because the managers refuse it.
fn namespaces(spec: &ServiceSpec) -> Namespaces<'_> {
    container(spec)
        .and_then(|container| Namespaces::from_labels(&container.labels).ok())
        .unwrap_or_default()
}
