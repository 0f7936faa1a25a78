//! Checks a project for a swarm in which some node predates homes. Such a swarm gets the mounts as they are written.

use std::path::Path;

use shoal_api::types::{MountType, ServiceSpec};
use shoal_compose::{Stack, StackService};
use shoal_syntax::label;
use shoal_values::refusal::Refusal;

use crate::facts::{HOMES_VERSION, SwarmFacts};
use crate::mounts::set_creation;
use crate::spec::{binds, mounts, node_constraints};

/// Returns the warnings to print.
///
/// # Errors
/// Fails if a service would lose its data, or mounts a path that its node may not have.
pub fn check_old_swarm(stack: &Stack, swarm: &SwarmFacts) -> Result<Vec<String>, Vec<Refusal>> {
    let nodes = swarm.nodes_before(HOMES_VERSION).join(", ");
    let fix = format!("upgrade Shoal on {nodes}, or remove what is no longer in use with `shoal node rm`");
    let mut refusals = Vec::new();
    for StackService { spec, .. } in &stack.services {
        // A service that has these features would lose its data without them.
        if let Some(feature) = new_feature(spec).or_else(|| new_feature(swarm.deployed(&spec.name)?)) {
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
    set_creation(spec, &|_, _| false);
}

/// Names something in the spec that an older node would ignore.
fn new_feature(spec: &ServiceSpec) -> Option<String> {
    let of_container = spec
        .task_template
        .container_spec
        .iter()
        .map(|container| &container.labels);
    let of_volumes = mounts(spec).filter_map(|mount| Some(&mount.volume_options.as_ref()?.labels));
    let keys = [&spec.labels]
        .into_iter()
        .chain(of_container)
        .chain(of_volumes)
        .flat_map(|labels| labels.keys());
    // Static addresses are dropped with a warning instead.
    let mut rows = keys
        .filter(|key| *key != label::VIRTUAL_IPS)
        .filter_map(|key| label::find(key));
    if let Some(row) = rows.find(|row| row.manager_format.max(row.worker_format) >= HOMES_VERSION) {
        let is_namespace = row.key == label::NAMESPACES;
        return Some(format!(
            "{}the label {}",
            if is_namespace { "a shared namespace, by " } else { "" },
            row.key
        ));
    }
    let mount = mounts(spec).find(|mount| mount.kind == Some(MountType::Image))?;
    Some(format!("an image mount at {}", mount.target))
}

/// The project's files are only on this machine. Mounting them is refused unless the task may well run here.
fn check_bind_mounts(stack: &Stack, swarm: &SwarmFacts) -> Result<Vec<String>, Vec<Refusal>> {
    const ADVICE: &str = "copy code into the image, and use configs for files and a named volume for data";
    let mut warnings = Vec::new();
    if stack.directory.parent().is_none() {
        // Every path is below a project in the root directory.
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
