//! Detects a new service that would run beside the old one that it replaces, as after a rename or a change of profiles.
//!
//! - If both have the same `container_name`, the release fails, as in Compose. Services of separate stacks with
//!   separate data only get a warning, since one swarm may run a project twice.
//! - If both run the same program on the same data, they get a warning, since they may be meant to share it.
//!
//! Throughout, `new` is a service of the release, and `other` is any other service that exists after the release:
//! either one that stays as it is deployed, or another one of the same release.

use shoal_api::types::{Mount, MountType, ReleaseRequest, Service, ServiceSpec};
use shoal_compose::{IMAGE_LABEL, STACK_LABEL, default_image_name};
use shoal_syntax::label::{HOME_PATHS_ON, ONE_OFF_OF, STOPPED};
use shoal_syntax::reference::Parts;
use shoal_values::refusal::Refusal;

use crate::container_names;
use crate::disk::Found;
use crate::facts::Input;
use crate::intent::Meaning;
use crate::life_cycle::ContainerIdentity;
use crate::spec::{container, is_bind, mounts, source_path, subpath, target_path, volume_device};

/// Returns whether [`check_predecessors`] needs the swarm's services.
#[must_use]
pub fn may_have_predecessors(input: Input<'_>, request: &ReleaseRequest) -> bool {
    requested_specs(request).any(|spec| is_new_writer(input, spec) || container_names::new_name(input, spec).is_some())
}

/// Compares the request's services with the `deployed` ones and with each other. Returns warnings to print.
/// [`crate::Plan::adapt`] must already have given the request its final mounts and labels.
///
/// # Errors
/// Fails if two containers would have one `container_name`.
pub fn check_predecessors(
    input: Input<'_>,
    request: &ReleaseRequest,
    deployed: &[Service],
) -> Result<Vec<String>, Refusal> {
    let untouched = deployed
        .iter()
        .map(|service| &service.spec)
        .filter(|spec| stays_untouched(input, request, spec));
    let after_release: Vec<&ServiceSpec> = untouched.chain(requested_specs(request)).collect();
    let mut warnings = Vec::new();
    for new in requested_specs(request) {
        container_names::check_replicas(input, new)?;
        for &other in after_release.iter().filter(|other| other.name != new.name) {
            warnings.extend(check_name(input, new, other)?);
            warnings.extend(warn_of_second_writer(input, new, other));
        }
    }
    Ok(warnings)
}

fn requested_specs(request: &ReleaseRequest) -> impl Iterator<Item = &ServiceSpec> {
    request.services.iter().map(|service| &service.spec)
}

/// Returns whether the release neither changes nor removes a deployed service.
fn stays_untouched(input: Input<'_>, request: &ReleaseRequest, spec: &ServiceSpec) -> bool {
    let is_requested = requested_specs(request).any(|requested| requested.name == spec.name);
    let is_pruned = request.prune && stack_of(spec) == Some(&input.stack.name) && !is_in_compose_files(input, spec);
    !is_requested && !is_pruned && !spec.labels.contains_key(ONE_OFF_OF)
}

fn is_in_compose_files(input: Input<'_>, spec: &ServiceSpec) -> bool {
    let is_active = input.stack.services.iter().any(|active| active.spec.name == spec.name);
    is_active || input.stack.inactive_services.contains(&spec.name)
}

/// Refuses a container name that `other` has, or returns a warning if the two are unrelated.
fn check_name(input: Input<'_>, new: &ServiceSpec, other: &ServiceSpec) -> Result<Option<String>, Refusal> {
    let Some(name) = container_names::new_name(input, new) else {
        return Ok(None);
    };
    if !holds_container_name(input, new, other, name) {
        return Ok(None);
    }
    let problem = format!("the container name {name} is in use by service {}", other.name);
    if input.is_selected(&other.name) {
        return Err(Refusal::new(
            problem,
            "give each service its own container_name, or select only one",
        ));
    }
    let fix = removal_advice(input, new, other);
    if stack_of(new) == stack_of(other) || may_share_data(input, new, other) {
        return Err(Refusal::new(
            problem,
            format!("{fix}; otherwise choose another container_name"),
        ));
    }
    Ok(Some(format!(
        "WARNING: {problem}, and each stack has its own volumes; {fix}"
    )))
}

/// Returns whether `other` has the container name that `new` asks for, or must be assumed to have it.
fn holds_container_name(input: Input<'_>, new: &ServiceSpec, other: &ServiceSpec, name: &String) -> bool {
    if container_names::has_name(other, name) {
        return true;
    }
    // `shoal up` records a container name only as a network alias, and the service's key in its file is an alias too.
    // So a container name that equals the key leaves no trace. Assume that there is one if both write the same data.
    let has_swarm_life_cycle = ContainerIdentity::of(other).is_none();
    let key_equals_name = key_of(other) == Some(name.as_str());
    has_swarm_life_cycle && key_equals_name && shared_mount(input, new, other).is_some()
}

/// Warns if `other` keeps running although the Compose files lack it, and `new` would run the same program on the same
/// data.
fn warn_of_second_writer(input: Input<'_>, new: &ServiceSpec, other: &ServiceSpec) -> Option<String> {
    let is_left_running = !is_in_compose_files(input, other) && !other.labels.contains_key(STOPPED);
    if !is_new_writer(input, new) || !is_left_running || !runs_same_program(new, other) {
        return None;
    }
    let target = &shared_mount(input, new, other)?.target;
    let fix = removal_advice(input, new, other);
    Some(format!(
        "WARNING: {} and {} both write the data at {target}, which can corrupt a database; if each should have its own \
         data, rename the volume or the path; {fix}",
        new.name, other.name
    ))
}

/// Returns whether the release creates the service, and it writes data. The template of a one-off task does not count.
fn is_new_writer(input: Input<'_>, spec: &ServiceSpec) -> bool {
    let is_template = input.intent.one_off.as_ref() == Some(&spec.name);
    !is_template && input.swarm.deployed(&spec.name).is_none() && writable_data_mounts(spec).next().is_some()
}

fn writable_data_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    mounts(spec).filter(|mount| {
        let has_data = matches!(mount.kind, Some(MountType::Bind | MountType::Volume)) && !mount.source.is_empty();
        has_data && !mount.read_only && !mount.source.ends_with(".sock")
    })
}

/// Returns whether services of two stacks may write the same data. Two paths or devices can be the same under many
/// names, so only separate nodes rule that out.
fn may_share_data(input: Input<'_>, new: &ServiceSpec, other: &ServiceSpec) -> bool {
    let both_write_paths_or_devices = writes_path_or_device(new) && writes_path_or_device(other);
    let nodes = node_of_binds(new).zip(node_of_binds(other));
    let has_separate_nodes = nodes.is_some_and(|(new_node, other_node)| new_node != other_node);
    shared_mount(input, new, other).is_some() || (both_write_paths_or_devices && !has_separate_nodes)
}

/// Returns whether the service writes to a bind mount, or to a volume with the option `device`.
fn writes_path_or_device(spec: &ServiceSpec) -> bool {
    writable_data_mounts(spec).any(|mount| is_bind(mount) || volume_device(mount).is_some())
}

/// Returns a mount through which the new service writes the other one's data.
fn shared_mount<'a>(input: Input<'_>, new: &'a ServiceSpec, other: &ServiceSpec) -> Option<&'a Mount> {
    // A host path is the same data only on the same node. Services of one stack that share it run on one node.
    let node = node_of_binds(new);
    let is_same_node = stack_of(new) == stack_of(other) || (node.is_some() && node == node_of_binds(other));
    let is_client_node = node.is_some() && node == input.swarm.client_node.as_ref();
    for new_mount in writable_data_mounts(new) {
        for other_mount in writable_data_mounts(other) {
            let is_same_data = if is_bind(new_mount) {
                // Renames and symlinks can be seen only on the client's own disk.
                let can_inspect_paths = is_client_node && is_bind(other_mount);
                let is_same_on_disk = can_inspect_paths
                    && (may_be_renamed(input, new_mount, other_mount)
                        || resolve_to_same_path(input, new_mount, other_mount));
                is_same_node && (new_mount.source == other_mount.source || is_same_on_disk)
            } else {
                is_same_volume_data(new_mount, other_mount)
            };
            if is_same_data {
                return Some(new_mount);
            }
        }
    }
    None
}

/// Returns whether two mounts have the same subpath of the same volume or device.
fn is_same_volume_data(new: &Mount, other: &Mount) -> bool {
    let has_same_device = volume_device(new).is_some() && volume_device(new) == volume_device(other);
    (new.source == other.source || has_same_device) && subpath(new) == subpath(other)
}

/// Returns whether the source of the bind mount `other` may have been renamed to that of `new`: it is gone, and both
/// have the same target. A running container keeps its mount across a rename.
fn may_be_renamed(input: Input<'_>, new: &Mount, other: &Mount) -> bool {
    target_path(other) == target_path(new) && input.disk.find(&source_path(other)) == Found::Nothing
}

/// Returns whether two bind mounts have the same source after following symlinks.
fn resolve_to_same_path(input: Input<'_>, new: &Mount, other: &Mount) -> bool {
    input.disk.resolve(&source_path(other)) == input.disk.resolve(&source_path(new))
}

/// Returns the node that has the sources of the service's bind mounts, if that is recorded.
fn node_of_binds(spec: &ServiceSpec) -> Option<&String> {
    spec.labels.get(HOME_PATHS_ON)
}

fn stack_of(spec: &ServiceSpec) -> Option<&String> {
    spec.labels.get(STACK_LABEL)
}

/// Compares the commands, and the images apart from their tags.
fn runs_same_program(new: &ServiceSpec, other: &ServiceSpec) -> bool {
    let Some((new_container, other_container)) = container(new).zip(container(other)) else {
        return false;
    };
    let has_same_command =
        new_container.command == other_container.command && new_container.args == other_container.args;
    // The default name of a built image changes with the service's.
    let are_both_built = has_default_image(new) && has_default_image(other);
    has_same_command && (repository(new) == repository(other) || are_both_built)
}

fn repository(spec: &ServiceSpec) -> Option<&str> {
    spec.labels.get(IMAGE_LABEL).map(|image| Parts::split(image).path)
}

fn has_default_image(spec: &ServiceSpec) -> bool {
    let Some((stack, key)) = stack_of(spec).zip(key_of(spec)) else {
        return false;
    };
    repository(spec) == Some(&default_image_name(stack, key))
}

/// Returns the service's name in its file.
fn key_of(spec: &ServiceSpec) -> Option<&str> {
    let stack = stack_of(spec)?;
    let after_stack = spec.name.strip_prefix(stack)?;
    after_stack.strip_prefix('_')
}

/// Says how to remove the other service.
fn removal_advice(input: Input<'_>, new: &ServiceSpec, other: &ServiceSpec) -> String {
    let command = match stack_of(other).zip(key_of(other)) {
        Some((stack, _)) if *stack != input.stack.name => format!("`shoal compose -p {stack} down`"),
        Some((_, key)) if is_in_compose_files(input, other) => format!("`shoal compose down {key}`"),
        Some(_) if input.intent.meaning == Meaning::Compose => "`up` with --remove-orphans".to_owned(),
        Some(_) => "`up` with --prune".to_owned(),
        None => format!("`shoal service rm {}`", other.name),
    };
    format!("if {} replaces {}, run {command}", new.name, other.name)
}
