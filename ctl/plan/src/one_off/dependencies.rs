//! Refuses a `run` whose dependencies would not be those that the files define.
//!
//! Compose recreates a dependency whose definition has changed. A service that `shoal up` has deployed has no record of its
//! definition, and is left as it is. A test could then reach the real data through it, so any visible difference is refused.
//!
//! The *wanted* spec of a service is the one in the Compose files. An *immutable copy* is the image, config or secret
//! that `up` has put in place of a read-only bind mount.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_api::types::{Mount, MountType, NetworkResource, ReleaseRequest, ServiceSpec};
use shoal_compose::{IMAGE_LABEL, STACK_LABEL};
use shoal_values::refusal::Refusal;

use super::mounts::{has_same_target, is_anonymous, is_below, stands_for_anonymous};
use super::settings::{network_names, process_settings};
use crate::directory::normalize;
use crate::facts::Input;
use crate::life_cycle::keeps_definition;
use crate::paths::{Decisions, Storage};
use crate::spec::{container, is_bind, mounts, source_path, subpath, target_path, targets, volume_label};
use crate::uses::Uses;

const RELEASE_FIRST: &str = "run `shoal compose up --detach` with the same files first, or use another --project-name";

/// Refuses a run whose dependency is left as it is deployed, but uses other data than the files name.
pub(crate) fn check_dependencies(input: Input<'_>, uses: &Uses<'_>, decisions: &Decisions) -> Vec<Refusal> {
    let mut refusals = Vec::new();
    for service in &input.stack.services {
        let name = &service.spec.name;
        let Some(deployed) = dependency_left_as_deployed(input, name) else {
            continue;
        };
        if let Some(target) = target_with_other_data(&service.spec, deployed, uses, decisions) {
            refusals.push(Refusal::new(
                format!(
                    "service {} has other data at {target} than these files name",
                    service.key
                ),
                RELEASE_FIRST,
            ));
        }
    }
    refusals
}

/// Refuses a run whose dependency is left as it is deployed, although the files define it differently. Any difference may
/// be meant to point it at other data, or at another service. `request` has the services with their variables, and
/// `networks` are the stack's.
///
/// # Errors
/// Fails for the first such dependency.
pub fn check_dependency_settings(
    input: Input<'_>,
    request: &ReleaseRequest,
    networks: &[NetworkResource],
) -> Result<(), Refusal> {
    for wanted in request.services.iter().map(|service| &service.spec) {
        let Some(deployed) = dependency_left_as_deployed(input, &wanted.name) else {
            continue;
        };
        if let Some(difference) = describe_difference(wanted, deployed, networks) {
            return Err(Refusal::new(
                format!("service {} has {difference} than these files give it", wanted.name),
                format!("{RELEASE_FIRST}; to use it as it is, add --no-deps"),
            ));
        }
    }
    Ok(())
}

/// Returns the deployed spec of a service that the `run` depends on, but does not redefine.
fn dependency_left_as_deployed<'a>(input: Input<'a>, name: &str) -> Option<&'a ServiceSpec> {
    let is_left = input.intent.one_off.is_some() && input.is_selected(name) && keeps_definition(input, name);
    if is_left { input.swarm.deployed(name) } else { None }
}

/// Names a setting in which a deployed service differs from its definition in the files.
fn describe_difference(
    wanted: &ServiceSpec,
    deployed: &ServiceSpec,
    networks: &[NetworkResource],
) -> Option<&'static str> {
    let wanted_container = container(wanted)?;
    let deployed_container = container(deployed)?;
    if wanted.labels.get(IMAGE_LABEL) != deployed.labels.get(IMAGE_LABEL) {
        return Some("another image");
    }
    if BTreeSet::from_iter(&wanted_container.env) != BTreeSet::from_iter(&deployed_container.env) {
        return Some("other variables");
    }
    if wanted_container.command != deployed_container.command || wanted_container.args != deployed_container.args {
        return Some("another command");
    }
    if wanted_container.user != deployed_container.user || wanted_container.dir != deployed_container.dir {
        return Some("another user or working directory");
    }
    if network_names(wanted, networks) != network_names(deployed, networks) || aliases(wanted) != aliases(deployed) {
        return Some("other networks or aliases");
    }
    if process_settings(wanted) != process_settings(deployed) {
        return Some("other settings");
    }
    if !has_same_targets_and_secrets(wanted, deployed) {
        return Some("other mounts, secrets or configs");
    }
    None
}

fn aliases(spec: &ServiceSpec) -> BTreeSet<&String> {
    let networks = spec.task_template.networks.iter();
    networks.flat_map(|network| &network.aliases).collect()
}

/// Compares the targets of a service's mounts, and its secrets and configs. [`check_dependencies`] compares the data of
/// the mounts.
fn has_same_targets_and_secrets(wanted: &ServiceSpec, deployed: &ServiceSpec) -> bool {
    let wanted_targets = targets(wanted);
    let deployed_targets = targets(deployed);
    let adds_target = wanted_targets.iter().any(|target| !deployed_targets.contains(target));

    // `up` adds mounts for an image's volumes, and for the parts of a bind mount that live apart from it.
    let is_writable = |target: &Path| mounts(deployed).any(|mount| !mount.read_only && target_path(mount) == target);
    let is_wanted = |target: &Path| wanted_targets.iter().any(|outer| target.starts_with(outer));
    let drops_target = deployed_targets
        .iter()
        .any(|target| !is_writable(target) && !is_wanted(target));

    let changes_secret = !secret_names(wanted).is_subset(&secret_names(deployed));
    !adds_target && !drops_target && !changes_secret
}

/// Returns the names of a service's secrets and configs.
fn secret_names(spec: &ServiceSpec) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    if let Some(container) = container(spec) {
        names.extend(container.secrets.iter().map(|secret| secret.secret_name.as_str()));
        names.extend(container.configs.iter().map(|config| config.config_name.as_str()));
    }
    names
}

/// Returns a target at which the deployed service has data that the files do not name there.
fn target_with_other_data<'a>(
    wanted: &'a ServiceSpec,
    deployed: &'a ServiceSpec,
    uses: &Uses<'_>,
    decisions: &Decisions,
) -> Option<&'a str> {
    if let Some(wanted_mount) = mounts(wanted).find(|wanted_mount| replaces_fixed_content(wanted_mount, deployed)) {
        return Some(&wanted_mount.target);
    }
    // A read-only mount is compared only if the files have a mount at the same target.
    for deployed_mount in mounts(deployed).filter(|mount| has_live_data(mount) && mount.read_only) {
        if let Some(wanted_mount) = mount_at_same_target(wanted, deployed_mount)
            && !names_same_data(wanted_mount, deployed_mount, uses, decisions)
        {
            return Some(&deployed_mount.target);
        }
    }
    // A writable mount must be in the files, unless `up` has added it.
    for deployed_mount in mounts(deployed).filter(|mount| has_live_data(mount) && !mount.read_only) {
        let is_wanted = match mount_at_same_target(wanted, deployed_mount) {
            Some(wanted_mount) => {
                !wanted_mount.read_only && names_same_data(wanted_mount, deployed_mount, uses, decisions)
            }
            None => is_added_by_up(deployed_mount, wanted, decisions),
        };
        if !is_wanted {
            return Some(&deployed_mount.target);
        }
        if let Some(new_mount) = new_writable_mount_below(deployed_mount, wanted, deployed) {
            return Some(&new_mount.target);
        }
    }
    None
}

fn mount_at_same_target<'a>(spec: &'a ServiceSpec, other: &Mount) -> Option<&'a Mount> {
    mounts(spec).find(|mount| has_same_target(mount, other))
}

/// Finds a writable mount that the files add below the deployed mount `outer`. It would hide a part of that one's data.
fn new_writable_mount_below<'a>(outer: &Mount, wanted: &'a ServiceSpec, deployed: &ServiceSpec) -> Option<&'a Mount> {
    mounts(wanted).find(|mount| {
        let is_new = mount_at_same_target(deployed, mount).is_none();
        is_new && !mount.read_only && is_below(mount, outer)
    })
}

/// Returns whether a mount that the files lack is one that `up` adds by itself: for an image's volume, or for a part of
/// a bind mount that is stored apart from it.
fn is_added_by_up(deployed_mount: &Mount, wanted: &ServiceSpec, decisions: &Decisions) -> bool {
    let is_part_of_bind = mounts(wanted).any(|outer| is_bind(outer) && is_below(deployed_mount, outer));
    let is_declared_volume =
        volume_label(deployed_mount, STACK_LABEL).is_some() && !is_volume_for_project_paths(deployed_mount, decisions);
    stands_for_anonymous(deployed_mount) || (is_part_of_bind && !is_declared_volume)
}

/// Returns whether the mount has data that outlives a task, and that can change without a release.
fn has_live_data(mount: &Mount) -> bool {
    !mount.source.is_empty() && mount.kind != Some(MountType::Image)
}

/// Returns whether the wanted mount would replace fixed content of the deployed service with something else. Fixed
/// content is an immutable copy, a config, an image or scratch space.
fn replaces_fixed_content(wanted_mount: &Mount, deployed: &ServiceSpec) -> bool {
    let Some(deployed_mount) = mount_at_same_target(deployed, wanted_mount) else {
        // A config or a secret may be at the target. It can be the immutable copy of a bind mount, but of nothing else.
        return !is_bind(wanted_mount) && targets(deployed).contains(&target_path(wanted_mount));
    };
    if has_live_data(deployed_mount) {
        return false;
    }
    if is_bind(wanted_mount) {
        // An image is the immutable copy of the bind mount, and is replaced with the files' path anyway.
        return deployed_mount.kind != Some(MountType::Image);
    }
    deployed_mount.kind != wanted_mount.kind
        || without_digest(&deployed_mount.source) != without_digest(&wanted_mount.source)
}

fn without_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _digest)| name)
}

/// Returns whether the mount's volume takes the place of bind mounts of the project's paths.
fn is_volume_for_project_paths(mount: &Mount, decisions: &Decisions) -> bool {
    decisions
        .values()
        .any(|storage| matches!(storage, Storage::Copy(volume) if volume.name == mount.source))
}

fn names_same_data(wanted_mount: &Mount, deployed_mount: &Mount, uses: &Uses<'_>, decisions: &Decisions) -> bool {
    if !is_bind(wanted_mount) {
        let is_same_volume =
            wanted_mount.source == deployed_mount.source && subpath(wanted_mount) == subpath(deployed_mount);
        return is_same_volume || (is_anonymous(wanted_mount) && stands_for_anonymous(deployed_mount));
    }
    match uses
        .path_of(wanted_mount)
        .and_then(|path| decisions.get_key_value(path))
    {
        Some((path, Storage::Copy(volume))) => {
            volume.name == deployed_mount.source && volume.mounted_path(deployed_mount) == *path
        }
        Some((_, Storage::Bind { source, .. })) => normalize(Path::new(source)) == source_path(deployed_mount),
        Some((_, Storage::Immutable { .. })) | None => source_path(wanted_mount) == source_path(deployed_mount),
    }
}
