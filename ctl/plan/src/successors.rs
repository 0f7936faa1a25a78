//! Detects a new service that would run beside the old one that it replaces, as after a rename or a change of profiles.
//!
//! - If both have the same `container_name`, the release fails, as in Compose. Services of separate stacks with
//!   separate data only get a warning, since one swarm may run a project twice.
//! - If both run the same program on the same data, they get a warning, since they may be meant to share it.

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
    released(request).any(|spec| is_new_writer(input, spec) || container_names::new_name(input, spec).is_some())
}

/// Looks for the predecessors of the request's services among the `deployed` ones. Returns warnings to print.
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
    let all: Vec<&ServiceSpec> = untouched.chain(released(request)).collect();
    let mut warnings = Vec::new();
    for new in released(request) {
        container_names::check_replicas(input, new)?;
        for &old in all.iter().filter(|old| old.name != new.name) {
            warnings.extend(check_name(input, new, old)?);
            warnings.extend(warn_of_second_writer(input, new, old));
        }
    }
    Ok(warnings)
}

fn released(request: &ReleaseRequest) -> impl Iterator<Item = &ServiceSpec> {
    request.services.iter().map(|service| &service.spec)
}

/// Returns whether the release neither changes nor removes a deployed service.
fn stays_untouched(input: Input<'_>, request: &ReleaseRequest, spec: &ServiceSpec) -> bool {
    let is_released = released(request).any(|released| released.name == spec.name);
    let is_pruned = request.prune && stack_of(spec) == Some(&input.stack.name) && !is_in_files(input, spec);
    !is_released && !is_pruned && !spec.labels.contains_key(ONE_OFF_OF)
}

fn is_in_files(input: Input<'_>, spec: &ServiceSpec) -> bool {
    let is_active = input.stack.services.iter().any(|active| active.spec.name == spec.name);
    is_active || input.stack.inactive_services.contains(&spec.name)
}

/// Refuses a container name that `old` has, or returns a warning if the two are unrelated.
fn check_name(input: Input<'_>, new: &ServiceSpec, old: &ServiceSpec) -> Result<Option<String>, Refusal> {
    let Some(name) = container_names::new_name(input, new) else {
        return Ok(None);
    };
    // For a service of `shoal up`, its name in the file may be a container name too.
    let may_have_name = ContainerIdentity::of(old).is_none() && key_of(old) == Some(name);
    let has_name = container_names::has_name(old, name) || (may_have_name && shared_mount(input, new, old).is_some());
    if !has_name {
        return Ok(None);
    }
    let problem = format!("the container name {name} is in use by service {}", old.name);
    if input.is_selected(&old.name) {
        return Err(Refusal::new(
            problem,
            "give each service its own container_name, or select only one",
        ));
    }
    let fix = removal_advice(input, new, old);
    if stack_of(new) == stack_of(old) || may_share_data(input, new, old) {
        return Err(Refusal::new(
            problem,
            format!("{fix}; otherwise choose another container_name"),
        ));
    }
    Ok(Some(format!(
        "WARNING: {problem}, and each stack has its own volumes; {fix}"
    )))
}

/// Warns if `old` keeps running although the files lack it, and `new` would run the same program on the same data.
fn warn_of_second_writer(input: Input<'_>, new: &ServiceSpec, old: &ServiceSpec) -> Option<String> {
    let is_left_running = !is_in_files(input, old) && !old.labels.contains_key(STOPPED);
    if !is_new_writer(input, new) || !is_left_running || !runs_same_program(new, old) {
        return None;
    }
    let target = &shared_mount(input, new, old)?.target;
    let fix = removal_advice(input, new, old);
    Some(format!(
        "WARNING: {} and {} both write the data at {target}; {fix}",
        new.name, old.name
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
fn may_share_data(input: Input<'_>, new: &ServiceSpec, old: &ServiceSpec) -> bool {
    let has_outside_data =
        |spec: &ServiceSpec| writable_data_mounts(spec).any(|mount| is_bind(mount) || volume_device(mount).is_some());
    let nodes = node_of_binds(new).zip(node_of_binds(old));
    let has_separate_nodes = nodes.is_some_and(|(new_node, old_node)| new_node != old_node);
    shared_mount(input, new, old).is_some() || (has_outside_data(new) && has_outside_data(old) && !has_separate_nodes)
}

/// Returns a mount through which the new service writes the old one's data.
fn shared_mount<'a>(input: Input<'_>, new: &'a ServiceSpec, old: &ServiceSpec) -> Option<&'a Mount> {
    // A host path is the same data only on the same node. Services of one stack that share it run on one node.
    let node = node_of_binds(new);
    let is_same_node = stack_of(new) == stack_of(old) || (node.is_some() && node == node_of_binds(old));
    let is_client_node = node.is_some() && node == input.swarm.client_node.as_ref();
    for new_mount in writable_data_mounts(new) {
        for old_mount in writable_data_mounts(old) {
            let is_same_data = if is_bind(new_mount) {
                // A rename can be seen only on the client's own disk.
                let is_renamed = is_client_node && may_be_renamed(input, old_mount, new_mount);
                is_same_node && (new_mount.source == old_mount.source || is_renamed)
            } else {
                is_same_volume_data(new_mount, old_mount)
            };
            if is_same_data {
                return Some(new_mount);
            }
        }
    }
    None
}

/// Returns whether two mounts have the same subpath of the same volume or device.
fn is_same_volume_data(new: &Mount, old: &Mount) -> bool {
    let has_same_device = volume_device(new).is_some() && volume_device(new) == volume_device(old);
    (new.source == old.source || has_same_device) && subpath(new) == subpath(old)
}

/// Returns whether a directory above the `old` mount's source may have been renamed, so that the `new` one has its data.
/// A running container keeps such a mount.
fn may_be_renamed(input: Input<'_>, old: &Mount, new: &Mount) -> bool {
    if !is_bind(old) {
        return false;
    }
    let old_source = source_path(old);
    let is_gone = target_path(old) == target_path(new) && input.disk.find(&old_source) == Found::Nothing;
    is_gone || input.disk.resolve(&old_source) == input.disk.resolve(&source_path(new))
}

/// Returns the node that has the sources of the service's bind mounts, if that is recorded.
fn node_of_binds(spec: &ServiceSpec) -> Option<&String> {
    spec.labels.get(HOME_PATHS_ON)
}

fn stack_of(spec: &ServiceSpec) -> Option<&String> {
    spec.labels.get(STACK_LABEL)
}

/// Compares the commands, and the images apart from their tags.
fn runs_same_program(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    let Some((new_container, old_container)) = container(new).zip(container(old)) else {
        return false;
    };
    let has_same_command = new_container.command == old_container.command && new_container.args == old_container.args;
    // The default name of a built image changes with the service's.
    let are_both_built = has_default_image(new) && has_default_image(old);
    has_same_command && (repository(new) == repository(old) || are_both_built)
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

/// Says how to remove the old service.
fn removal_advice(input: Input<'_>, new: &ServiceSpec, old: &ServiceSpec) -> String {
    let command = match stack_of(old).zip(key_of(old)) {
        Some((stack, _)) if *stack != input.stack.name => format!("`shoal compose -p {stack} down`"),
        Some((_, key)) if is_in_files(input, old) => format!("`shoal compose down {key}`"),
        Some(_) if input.intent.meaning == Meaning::Compose => "`up` with --remove-orphans".to_owned(),
        Some(_) => "`up` with --prune".to_owned(),
        None => format!("`shoal service rm {}`", old.name),
    };
    format!("if {} replaces {}, run {command}", new.name, old.name)
}
