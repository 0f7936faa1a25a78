//! Sets the labels by which the managers keep a service on one node, with its state. The managers choose the node.

mod socket;

use std::path::{Path, PathBuf};

use shoal_api::types::{Mount, MountType, ServiceSpec};
use shoal_compose::Stack;
use shoal_syntax::label::{
    BACKUP_TO, DEVICES, HOME, HOME_PATHS_ON, HOME_PREFER, HOST_PATHS, SNAPSHOT_BINDS, SNAPSHOT_SKIP, STANDBY,
};
use shoal_syntax::namespaces::{Namespaces, Owner};

pub(crate) use self::socket::SocketGroup;
use crate::directory::{normalize, overlap};
use crate::facts::{Input, SwarmFacts};
use crate::held_binds::{HeldBind, HeldBinds};
use crate::host_paths::Location;
use crate::path_kinds::{is_socket_or_device, is_system_path, may_hold_data};
use crate::ports::{bound_ports, node_with_address};
use crate::spec::{
    binds, container, found_paths, has_home, is_spread, most_tasks, mounts, refuses_home, source_path, volume_device,
};

/// Returns whether all of the service's tasks can see the client's files.
pub(crate) fn can_run_on_client_node(spec: &ServiceSpec, swarm: &SwarmFacts) -> bool {
    if refuses_home(spec) {
        // The nodes share a file system.
        return swarm.client_node.is_some();
    }
    let Some(node) = swarm.usable_client_node() else {
        return false;
    };
    let has_no_other_home = swarm.home_of(&spec.name).is_none_or(|home| home == node);
    let fits_one_node = !is_spread(spec) || swarm.nodes.len() == 1;
    has_no_other_home && fits_one_node
}

/// The nodes that a service's bind mounts are known to be on.
#[derive(Debug)]
pub(crate) struct BoundPaths<'a> {
    /// The node that has the project's paths.
    pub(crate) project_node: Option<String>,
    /// Where its new host paths were found.
    pub(crate) host_paths: Option<&'a Location>,
    /// No node has one of them, so its home must create it.
    pub(crate) lacks_host_path: bool,
    /// The binds of earlier releases.
    pub(crate) held: &'a HeldBinds,
}

/// Gives the service a home if it needs one. `spec` has its final mounts. Returns a warning if it cannot have one.
pub(crate) fn set_labels(spec: &mut ServiceSpec, input: Input<'_>, bound: BoundPaths<'_>) -> Option<String> {
    let node_of_paths = bound
        .project_node
        .or_else(|| record_host_paths(spec, input, bound.host_paths));
    let needs_host = node_of_paths.is_some()
        || bound.lacks_host_path
        || uses_host(spec, input)
        || mounts_earlier_data(spec, bound.held);
    let needs_home = needs_host || mounts(spec).any(is_shared_volume) || shares_namespace(spec, input.stack);
    let is_undecided = !spec.labels.contains_key(HOME);
    if needs_home && is_undecided {
        if is_spread(spec) {
            return warn_of_spread(spec);
        }
        spec.labels.insert(HOME.to_owned(), "true".to_owned());
    }
    if !has_home(spec) {
        return None;
    }
    let preferred = preferred_node(spec, input, needs_host);
    for (key, node) in [(HOME_PREFER, preferred), (HOME_PATHS_ON, node_of_paths)] {
        if let Some(node) = node {
            spec.labels.entry(key.to_owned()).or_insert(node);
        }
    }
    None
}

/// Warns of each read-only path of a service that is tied to a node's paths, if it can be recovered on another node. The
/// managers apply the same rule when that happens, and report the writable paths.
pub(crate) fn warn_of_uncopied(spec: &ServiceSpec, input: Input<'_>) -> Vec<String> {
    let stack = input.stack;
    let mut labels = stack.services.iter().map(|service| &service.spec.labels);
    let can_be_recovered = labels.any(|labels| labels.contains_key(STANDBY) || labels.contains_key(BACKUP_TO));
    if !can_be_recovered || !spec.labels.contains_key(HOME_PATHS_ON) {
        return Vec::new();
    }
    let lists = [SNAPSHOT_BINDS, SNAPSHOT_SKIP]
        .into_iter()
        .filter_map(|label| spec.labels.get(label));
    let listed: Vec<&Path> = lists
        .flat_map(|list| list.split(','))
        .map(|path| Path::new(path.trim()))
        .collect();
    let mut warnings = Vec::new();
    for mount in binds(spec).filter(|mount| mount.read_only) {
        let path = source_path(mount);
        let is_listed = listed.contains(&path.as_path()) || listed.contains(&Path::new(&mount.target));
        if may_hold_data(&path, input.disk) && !is_listed && !is_written(&path, stack) {
            warnings.push(format!(
                "WARNING: after a failover or a restore on another node, {} would read that node's {}: list {} in its \
                 label {SNAPSHOT_SKIP} if every node has it or another project writes to it, or else in {SNAPSHOT_BINDS}, \
                 with which a restore also replaces it",
                spec.name,
                path.display(),
                mount.target
            ));
        }
    }
    warnings
}

/// A global service is meant to have separate state on each node.
fn warn_of_spread(spec: &ServiceSpec) -> Option<String> {
    most_tasks(spec)?;
    Some(format!(
        "WARNING: the replicas of {} must run on several nodes, so it has no home, and each node has its own volumes and \
         host paths; the label {HOME}=false accepts that",
        spec.name
    ))
}

/// Labels the host paths that this or an earlier release has found on a node, and returns that node.
fn record_host_paths(spec: &mut ServiceSpec, input: Input<'_>, new: Option<&Location>) -> Option<String> {
    let earlier = || {
        let deployed = input.swarm.deployed(&spec.name)?;
        let mut paths = found_paths(deployed);
        paths.retain(|path| binds(spec).any(|mount| source_path(mount) == *path));
        Some(Location {
            node: deployed.labels.get(HOME_PATHS_ON)?.clone(),
            paths,
        })
    };
    let Location { node, paths } = new
        .cloned()
        .or_else(earlier)
        .filter(|location| !location.paths.is_empty())?;
    spec.labels
        .insert(HOST_PATHS.to_owned(), serde_json::to_string(&paths).ok()?);
    Some(node)
}

/// Returns the node that becomes the home if no node has the service's data.
fn preferred_node(spec: &ServiceSpec, input: Input<'_>, needs_host: bool) -> Option<String> {
    let swarm = input.swarm;
    match swarm.deployed(&spec.name) {
        // A service that has a home keeps it wherever the client runs.
        Some(deployed) if has_home(deployed) => deployed.labels.get(HOME_PREFER).cloned(),
        // One that an earlier release has placed stays on the host that it uses.
        Some(deployed) if uses_host(deployed, input) => None,
        _ if needs_host => node_with_address(spec, swarm)
            .or(swarm.usable_client_node())
            .map(str::to_owned),
        _ => None,
    }
}

/// Returns whether the service depends on something that only one host has.
fn uses_host(spec: &ServiceSpec, input: Input<'_>) -> bool {
    let is_single = most_tasks(spec).is_some_and(|count| count <= 1);
    let Namespaces { pid, ipc, .. } = namespaces(spec);
    let joins_host_namespace = [pid, ipc].contains(&Some(Owner::Host));
    let joins_host_network = spec
        .task_template
        .networks
        .iter()
        .any(|network| network.target == "host");
    let binds_through_volume = mounts(spec).any(|mount| is_shared_volume(mount) && volume_device(mount).is_some());
    let has_devices = container(spec).is_some_and(|container| container.labels.contains_key(DEVICES));
    let has_port_on_address = bound_ports(spec).next().is_some();
    // Several replicas in the host's namespaces are meant to run on several hosts.
    let is_single_in_host = is_single && (joins_host_namespace || joins_host_network);
    let needs_path = binds(spec).any(|mount| needs_host_path(mount, is_single && knows_host(spec, input.swarm), input));
    needs_path || binds_through_volume || has_devices || has_port_on_address || is_single_in_host
}

/// Returns whether the service mounts a host path that the stack has written to, even if no service does any more.
fn mounts_earlier_data(spec: &ServiceSpec, held: &HeldBinds) -> bool {
    let has_data = |bind: &&HeldBind| bind.is_writable && bind.node.is_some() && !is_system_path(&bind.path);
    let was_written = |path: &PathBuf| held.iter().filter(has_data).any(|bind| overlap(path, &bind.path));
    binds(spec)
        .map(source_path)
        .any(|path| !is_system_path(&path) && was_written(&path))
}

/// Returns whether "the host" means a certain node: the client's, or the service's home.
fn knows_host(spec: &ServiceSpec, swarm: &SwarmFacts) -> bool {
    let had_home = swarm.deployed(&spec.name).is_some_and(has_home) || swarm.home_of(&spec.name).is_some();
    had_home || swarm.usable_client_node().is_some()
}

/// `reads_one_host` says that the service needs its host even for the paths that it only reads.
fn needs_host_path(mount: &Mount, reads_one_host: bool, input: Input<'_>) -> bool {
    let path = source_path(mount);
    let has_state = !mount.read_only || is_socket_or_device(&path, input.disk) || is_written(&path, input.stack);
    !is_system_path(&path) && (has_state || reads_one_host)
}

/// Returns whether a service of any profile writes to the host path, or to a part of it.
fn is_written(path: &Path, stack: &Stack) -> bool {
    let active = stack
        .services
        .iter()
        .flat_map(|service| binds(&service.spec))
        .filter(|mount| !mount.read_only);
    let declared = stack
        .binds
        .iter()
        .filter(|bind| bind.is_writable)
        .map(|bind| normalize(&bind.source));
    active
        .map(source_path)
        .chain(declared)
        .any(|written| !is_system_path(&written) && overlap(path, &written))
}

/// Returns whether all tasks name the same volume, and its data is on one node.
fn is_shared_volume(mount: &Mount) -> bool {
    let driver = mount
        .volume_options
        .as_ref()
        .and_then(|options| options.driver_config.clone())
        .unwrap_or_default();
    let option = |key: &str| driver.options.get(key).map_or("", String::as_str);
    let is_on_host = option("type").is_empty()
        || option("device").starts_with("/dev/")
        || option("o").split(',').any(|flag| matches!(flag, "bind" | "rbind"));
    let is_shared = !mount.source.is_empty() && !mount.source.contains(".Task.") && !mount.source.contains(".Node.");
    mount.kind == Some(MountType::Volume) && is_shared && matches!(driver.name.as_str(), "" | "local") && is_on_host
}

/// The managers refuse a malformed label.
fn namespaces(spec: &ServiceSpec) -> Namespaces<'_> {
    let container = spec.task_template.container_spec.as_ref();
    container
        .and_then(|container| Namespaces::from_labels(&container.labels).ok())
        .unwrap_or_default()
}

fn shares_namespace(spec: &ServiceSpec, stack: &Stack) -> bool {
    let mut owners = stack
        .services
        .iter()
        .flat_map(|service| namespaces(&service.spec).services());
    namespaces(spec).services().next().is_some() || owners.any(|owner| owner == spec.name)
}
