//! Applies Compose's rule that a `container_name` names one container.
//!
//! In a swarm, that key is only a DNS alias. But Compose's refusal of a name that is in use is what keeps a second
//! database from starting on the same data, so `shoal compose` checks it too. [`crate::successors`] decides what follows
//! from a name that is in use.

use shoal_api::types::ServiceSpec;
use shoal_values::refusal::Refusal;

use crate::facts::Input;
use crate::intent::Meaning;
use crate::spec::most_tasks;

/// The label in which a service with Compose's life cycle has its `container_name`.
pub(crate) const CONTAINER_NAME_LABEL: &str = "shoal-container-name";

/// Returns the `container_name` that the Compose files give a service, if the command enforces it.
fn wanted_name<'a>(input: Input<'a>, spec: &ServiceSpec) -> Option<&'a String> {
    let is_for_one_off_task = input.intent.one_off.as_ref() == Some(&spec.name);
    if input.intent.meaning != Meaning::Compose || is_for_one_off_task || !input.is_selected(&spec.name) {
        return None;
    }
    let mut services = input.stack.services.iter();
    let service = services.find(|service| service.spec.name == spec.name)?;
    service.container_name.as_ref()
}

/// Returns the container name that the service gets from this release, unless it has that name already.
pub(crate) fn new_name<'a>(input: Input<'a>, spec: &ServiceSpec) -> Option<&'a String> {
    let name = wanted_name(input, spec)?;
    let deployed = input.swarm.deployed(&spec.name);
    let had_name = deployed.is_some_and(|deployed| has_name(deployed, name));
    if had_name { None } else { Some(name) }
}

/// Returns whether a service has this container name.
pub(crate) fn has_name(spec: &ServiceSpec, name: &String) -> bool {
    if let Some(labelled_name) = spec.labels.get(CONTAINER_NAME_LABEL) {
        return labelled_name == name;
    }
    // A service deployed by `shoal up` lacks the label, and has its container name only as a network alias. The
    // service's key in the Compose file is an alias too, and does not count.
    let is_alias = spec
        .task_template
        .networks
        .iter()
        .any(|network| network.aliases.contains(name));
    is_alias && !spec.name.ends_with(&format!("_{name}"))
}

/// Refuses several replicas of a service that has a container name.
pub(crate) fn check_replicas(input: Input<'_>, spec: &ServiceSpec) -> Result<(), Refusal> {
    let Some(name) = wanted_name(input, spec) else {
        return Ok(());
    };
    if most_tasks(spec).is_none_or(|replicas| replicas <= 1) {
        return Ok(());
    }
    Err(Refusal::new(
        format!(
            "service {} has the container name {name}, so it cannot have several replicas",
            spec.name
        ),
        format!("remove container_name; to keep {name} as a DNS name, list it in the network's aliases"),
    ))
}
