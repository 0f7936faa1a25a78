//! Notices a new service whose predecessor is still deployed, as after a service or a project is renamed.
//!
//! Compose fails if both have the same `container_name`. So does `shoal compose`, unless they are in separate stacks and
//! have separate data, since one swarm may run a project twice. Without that key, two services may be meant to share
//! their data, so there is only a warning.

use shoal_api::types::{Mount, MountType, ReleaseRequest, Service, ServiceSpec};
use shoal_compose::{IMAGE_LABEL, STACK_LABEL};
use shoal_syntax::label::{HOME_PATHS_ON, ONE_OFF_OF, STOPPED};
use shoal_syntax::reference::Parts;
use shoal_values::refusal::Refusal;

use crate::facts::Input;
use crate::intent::Meaning;
use crate::spec::{container, is_bind, mounts};

/// Returns whether the release creates a service that writes data or has a container name. Only then is
/// [`check_predecessors`] needed.
#[must_use]
pub fn may_have_predecessors(input: Input<'_>, request: &ReleaseRequest) -> bool {
    new_services(input, request)
        .any(|spec| written_mounts(spec).next().is_some() || container_name(input, spec).is_some())
}

/// Looks for the predecessors of the request's new services among `all` services of the swarm. The request must be
/// adapted already. Returns warnings to print.
///
/// # Errors
/// Fails if a new service would take its predecessor's `container_name`.
pub fn check_predecessors(input: Input<'_>, request: &ReleaseRequest, all: &[Service]) -> Result<Vec<String>, Refusal> {
    let staying: Vec<&ServiceSpec> = all
        .iter()
        .map(|service| &service.spec)
        .filter(|spec| stays_outside_files(input, request, spec))
        .collect();
    let mut warnings = Vec::new();
    for new in new_services(input, request) {
        for &old in &staying {
            warnings.extend(check_pair(input, new, old)?);
        }
    }
    Ok(warnings)
}

/// Returns a warning if `old` may be the predecessor of `new`.
fn check_pair(input: Input<'_>, new: &ServiceSpec, old: &ServiceSpec) -> Result<Option<String>, Refusal> {
    let shared = shared_mount(new, old);
    let fix = format!("if {} replaces {}, {}", new.name, old.name, removal(input, old));
    if let Some(name) = container_name(input, new)
        && has_alias(old, name)
    {
        let problem = format!("the container name {name} is in use by service {}", old.name);
        if shared.is_some() || is_same_stack(new, old) {
            return Err(Refusal::new(
                problem,
                format!("{fix}; otherwise choose another container_name"),
            ));
        }
        // Every service has its name in the file as an alias, so that one need not be a container name.
        let is_service_name = old.name.ends_with(&format!("_{name}"));
        if !is_service_name {
            return Ok(Some(format!("WARNING: {problem}, whose data is separate; {fix}")));
        }
    }
    match shared {
        Some(mount) if runs_same_program(new, old) && !old.labels.contains_key(STOPPED) => Ok(Some(format!(
            "WARNING: {} and {} both write the data at {}; {fix}",
            new.name, old.name, mount.target
        ))),
        Some(_) | None => Ok(None),
    }
}

/// Returns the services that the release creates, without the template of a one-off task.
fn new_services<'a>(input: Input<'a>, request: &'a ReleaseRequest) -> impl Iterator<Item = &'a ServiceSpec> {
    let specs = request.services.iter().map(|service| &service.spec);
    specs.filter(move |spec| {
        let is_template = input.intent.one_off.as_ref() == Some(&spec.name);
        !is_template && input.swarm.deployed(&spec.name).is_none()
    })
}

/// Returns whether a deployed service is not in the files, and outlasts the release.
fn stays_outside_files(input: Input<'_>, request: &ReleaseRequest, spec: &ServiceSpec) -> bool {
    if spec.labels.contains_key(ONE_OFF_OF) {
        return false;
    }
    if spec.labels.get(STACK_LABEL) != Some(&input.stack.name) {
        return true;
    }
    let is_active = input.stack.services.iter().any(|active| active.spec.name == spec.name);
    !is_active && !input.stack.inactive_services.contains(&spec.name) && !request.prune
}

fn written_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    mounts(spec).filter(|mount| {
        let has_data = matches!(mount.kind, Some(MountType::Bind | MountType::Volume)) && !mount.source.is_empty();
        has_data && !mount.read_only && !mount.source.ends_with(".sock")
    })
}

/// Returns a mount through which both services write the same data.
fn shared_mount<'a>(new: &'a ServiceSpec, old: &ServiceSpec) -> Option<&'a Mount> {
    // A host path is the same data only on the same node. Services of one stack that share it get the same home.
    let node = new.labels.get(HOME_PATHS_ON);
    let is_same_node = is_same_stack(new, old) || (node.is_some() && node == old.labels.get(HOME_PATHS_ON));
    written_mounts(new).find(|mount| {
        let is_shared = written_mounts(old).any(|other| has_same_source(mount, other));
        is_shared && (is_same_node || !is_bind(mount))
    })
}

fn has_same_source(one: &Mount, other: &Mount) -> bool {
    let subpath = |mount: &Mount| mount.volume_options.as_ref().map(|options| options.subpath.clone());
    one.source == other.source && subpath(one) == subpath(other)
}

fn is_same_stack(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one.labels.get(STACK_LABEL) == other.labels.get(STACK_LABEL)
}

/// Returns a service's `container_name` under `shoal compose`. For `shoal up`, that is only an alias.
fn container_name<'a>(input: Input<'a>, spec: &ServiceSpec) -> Option<&'a String> {
    if input.intent.meaning != Meaning::Compose {
        return None;
    }
    let mut services = input.stack.services.iter();
    services
        .find(|written| written.spec.name == spec.name)?
        .container_name
        .as_ref()
}

fn has_alias(spec: &ServiceSpec, name: &String) -> bool {
    let networks = &spec.task_template.networks;
    networks.iter().any(|network| network.aliases.contains(name))
}

/// Compares the commands, and the images apart from their tags. A built image is by default named after its service, so
/// equal digests count too.
fn runs_same_program(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    let Some((new_container, old_container)) = container(new).zip(container(old)) else {
        return false;
    };
    let has_same_command = new_container.command == old_container.command && new_container.args == old_container.args;
    let has_same_repository = repository(new) == repository(old);
    let new_digest = Parts::split(&new_container.image).digest;
    let has_same_digest = new_digest.is_some() && new_digest == Parts::split(&old_container.image).digest;
    has_same_command && (has_same_repository || has_same_digest)
}

fn repository(spec: &ServiceSpec) -> Option<&str> {
    spec.labels.get(IMAGE_LABEL).map(|image| Parts::split(image).path)
}

/// Says how to remove the old service.
fn removal(input: Input<'_>, old: &ServiceSpec) -> String {
    match old.labels.get(STACK_LABEL) {
        Some(stack) if *stack != input.stack.name => format!("run `shoal compose -p {stack} down`"),
        Some(_) if input.intent.meaning == Meaning::Compose => "run `up` with --remove-orphans".to_owned(),
        Some(_) => "run `up` with --prune".to_owned(),
        None => format!("run `shoal service rm {}`", old.name),
    }
}
