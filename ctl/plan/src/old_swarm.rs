//! Checks a project for a swarm in which some node is too old to keep a service with its data. Such a swarm gets the
//! mounts as they are written.

use std::path::Path;

use shoal_api::types::{MountType, ServiceSpec};
use shoal_compose::{Stack, StackService};
use shoal_syntax::label;
use shoal_values::refusal::Refusal;

use crate::facts::{HOMES_VERSION, SwarmFacts};
use crate::mounts::set_creation;
use crate::spec::{binds, container, mounts, node_constraints};

/// Checks a project against a swarm with nodes older than [`HOMES_VERSION`], and returns the warnings to print.
///
/// # Errors
/// Fails if a service would lose its data, or mounts a path that its node may not have.
pub fn check_old_swarm(stack: &Stack, swarm: &SwarmFacts) -> Result<Vec<String>, Vec<Refusal>> {
    let nodes = swarm.nodes_before(HOMES_VERSION).join(", ");
    let fix = format!("upgrade Shoal on {nodes}, or remove what is no longer in use with `shoal node rm`");
    let mut refusals = Vec::new();
    for StackService { spec, .. } in &stack.services {
        // A service that has these features would lose its data without them.
        let deployed_feature = swarm.deployed(&spec.name).and_then(new_feature);
        if let Some(feature) = new_feature(spec).or(deployed_feature) {
            let problem = format!(
                "service {} has {feature}, which needs format version {HOMES_VERSION}",
                spec.name
            );
            refusals.push(Refusal::new(problem, &fix));
        }
    }
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let mut warnings = vec![format!(
        "WARNING: until all nodes have format version {HOMES_VERSION}, services are not kept with their data, anonymous \
         volumes are lost in updates, and the project's files are not sent: {fix}"
    )];
    warnings.extend(check_bind_mounts(stack, swarm)?);
    Ok(warnings)
}

/// Keeps nodes from creating missing bind sources. Without a home, each would create its own empty directory.
pub fn forbid_creation(spec: &mut ServiceSpec) {
    set_creation(spec, &|_| false);
}

/// Names something in the spec that an older node would ignore.
fn new_feature(spec: &ServiceSpec) -> Option<String> {
    // The label for static addresses does not count: on such a swarm, it is dropped with a warning instead of being
    // refused.
    let keys = label_keys(spec).into_iter().filter(|key| *key != label::VIRTUAL_IPS);
    for row in keys.filter_map(|key| label::find(key)) {
        let needed_version = row.manager_format.max(row.worker_format);
        if needed_version < HOMES_VERSION {
            continue;
        }
        if row.key == label::NAMESPACES {
            return Some(format!("a shared namespace, by the label {}", row.key));
        }
        return Some(format!("the label {}", row.key));
    }
    let mount = mounts(spec).find(|mount| mount.kind == Some(MountType::Image))?;
    Some(format!("an image mount at {}", mount.target))
}

/// Returns the keys of the labels of a service, its container and its volumes.
fn label_keys(spec: &ServiceSpec) -> Vec<&String> {
    let mut keys: Vec<&String> = spec.labels.keys().collect();
    if let Some(container) = container(spec) {
        keys.extend(container.labels.keys());
    }
    for options in mounts(spec).filter_map(|mount| mount.volume_options.as_ref()) {
        keys.extend(options.labels.keys());
    }
    keys
}

/// Checks the bind mounts of the project's files, which only this machine has. Such a mount gets a warning if its task
/// may well run here, because it has a constraint or the swarm has one node. Any other is refused.
fn check_bind_mounts(stack: &Stack, swarm: &SwarmFacts) -> Result<Vec<String>, Vec<Refusal>> {
    const ADVICE: &str = "copy code into the image, and use configs for files and a named volume for data";
    let mut warnings = Vec::new();
    if stack.directory.parent().is_none() {
        // If the project is in the root directory, every host path would look like one of its files, so nothing is
        // checked.
        return Ok(warnings);
    }
    let mut refusals = Vec::new();
    for StackService { spec, .. } in &stack.services {
        for mount in binds(spec).filter(|mount| Path::new(&mount.source).starts_with(&stack.directory)) {
            let problem = format!(
                "service {} has a bind mount of {} from the project directory, which other hosts do not have",
                spec.name, mount.source
            );
            if !node_constraints(spec).is_empty() || swarm.nodes.len() == 1 {
                warnings.push(format!("WARNING: {problem}: {ADVICE}"));
            } else {
                refusals.push(Refusal::new(
                    problem,
                    format!("{ADVICE}; or add a constraint for the nodes that have the path"),
                ));
            }
        }
    }
    if refusals.is_empty() {
        Ok(warnings)
    } else {
        Err(refusals)
    }
}
