//! Refuses a `run` whose dependencies would not be those that the files define.
//!
//! Compose recreates a dependency whose definition has changed. A service that `shoal up` has deployed has no record of its
//! definition, and is left as it is. A test could then reach the real data through it, so any visible difference is refused.
//!
//! Throughout, `named` is a mount in the Compose files, and `used` is a mount of the deployed service.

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
    if !has_same_files(wanted, deployed) {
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
fn has_same_files(wanted: &ServiceSpec, deployed: &ServiceSpec) -> bool {
    let wanted_targets = targets(wanted);
    let deployed_targets = targets(deployed);
    let adds_target = wanted_targets.iter().any(|target| !deployed_targets.contains(target));

    // `up` adds mounts for an image's volumes, and for the parts of a bind mount that live apart from it.
    let is_writable = |target: &Path| mounts(deployed).any(|mount| !mount.read_only && target_path(mount) == target);
    let is_named = |target: &Path| wanted_targets.iter().any(|named| target.starts_with(named));
    let drops_target = deployed_targets
        .iter()
        .any(|target| !is_writable(target) && !is_named(target));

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
    written: &'a ServiceSpec,
    deployed: &'a ServiceSpec,
    uses: &Uses<'_>,
    decisions: &Decisions,
) -> Option<&'a str> {
    if let Some(named) = mounts(written).find(|named| replaces_fixed_content(named, deployed)) {
        return Some(&named.target);
    }
    for used in mounts(deployed).filter(|mount| is_live(mount) && mount.read_only) {
        let named = mounts(written).find(|named| has_same_target(named, used));
        if named.is_some_and(|named| !names_same_data(named, used, uses, decisions)) {
            return Some(&used.target);
        }
    }
    for used in mounts(deployed).filter(|mount| is_live(mount) && !mount.read_only) {
        let is_named = match mounts(written).find(|named| has_same_target(named, used)) {
            Some(named) => !named.read_only && names_same_data(named, used, uses, decisions),
            None => is_added_by_up(used, written, decisions),
        };
        if !is_named {
            return Some(&used.target);
        }
        // A new writable mount below this one would hide a part of its data.
        for named in mounts(written).filter(|named| !named.read_only && is_below(named, used)) {
            let is_deployed = mounts(deployed).any(|other| has_same_target(named, other));
            if !is_deployed {
                return Some(&named.target);
            }
        }
    }
    None
}

/// Returns whether a mount that the files lack is one that `up` adds by itself: for an image's volume, or for a part of
/// a bind mount that is stored apart from it.
fn is_added_by_up(used: &Mount, written: &ServiceSpec, decisions: &Decisions) -> bool {
    let is_part_of_bind = mounts(written).any(|outer| is_bind(outer) && is_below(used, outer));
    let is_declared_volume = volume_label(used, STACK_LABEL).is_some() && !is_copy(used, decisions);
    stands_for_anonymous(used) || (is_part_of_bind && !is_declared_volume)
}

/// Returns whether the mount has data that outlives a task, and that can change without a release.
fn is_live(mount: &Mount) -> bool {
    !mount.source.is_empty() && mount.kind != Some(MountType::Image)
}

/// Returns whether the files mount something else where the deployed service has no live data, but an immutable copy, a
/// config, an image or scratch space.
fn replaces_fixed_content(named: &Mount, deployed: &ServiceSpec) -> bool {
    let Some(used) = mounts(deployed).find(|used| has_same_target(named, used)) else {
        // A config or a secret may be at the target. It can be the immutable copy of a bind mount, but of nothing else.
        return !is_bind(named) && targets(deployed).contains(&target_path(named));
    };
    if is_live(used) {
        return false;
    }
    if is_bind(named) {
        // An image is the immutable copy of the bind mount, and is replaced with the files' path anyway.
        return used.kind != Some(MountType::Image);
    }
    used.kind != named.kind || without_digest(&used.source) != without_digest(&named.source)
}

fn without_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _digest)| name)
}

/// Returns whether the mount's volume stands in for paths of the project.
fn is_copy(mount: &Mount, decisions: &Decisions) -> bool {
    decisions
        .values()
        .any(|storage| matches!(storage, Storage::Copy(volume) if volume.name == mount.source))
}

fn names_same_data(named: &Mount, used: &Mount, uses: &Uses<'_>, decisions: &Decisions) -> bool {
    if !is_bind(named) {
        let is_same_volume = named.source == used.source && subpath(named) == subpath(used);
        return is_same_volume || (is_anonymous(named) && stands_for_anonymous(used));
    }
    match uses.path_of(named).and_then(|path| decisions.get_key_value(path)) {
        Some((path, Storage::Copy(volume))) => volume.name == used.source && volume.mounted_path(used) == *path,
        Some((_, Storage::Bind { source, .. })) => normalize(Path::new(source)) == source_path(used),
        Some((_, Storage::Immutable { .. })) | None => source_path(named) == source_path(used),
    }
}
