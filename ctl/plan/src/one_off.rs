//! Plans `shoal compose run`, whose task must have the mounts that the given files name.
//!
//! A one-off task takes its settings from a service. The project therefore gets a *template*: a stopped service with a
//! name of its own and the files' definition. If the deployed service turns out to have the same mounts and settings, the
//! task uses that one, and the template is not released.

mod dependencies;
mod mounts;
mod settings;

use shoal_api::types::{
    ContainerSpec, NetworkResource, OneOffSpec, ReleaseRequest, ReplicatedService, ServiceMode, ServiceSpec,
};
use shoal_compose::{IMAGE_LABEL, STACK_LABEL, Stack, variable_name};
use shoal_syntax::label::{DEPENDS_ON, FILL_FROM, HOME, STOPPED};
use shoal_syntax::template_name;

use self::mounts::stands_for_anonymous;
use self::settings::Settings;
use crate::facts::SwarmFacts;
use crate::life_cycle::ContainerIdentity;
use crate::spec::{container, mounts, volume_label};

pub(crate) use dependencies::check_dependencies;
pub use dependencies::check_dependency_settings;

/// The longest name of a service.
const NAME_LENGTH_MAX: usize = 63;

/// Adds the template for a service, and returns its name. `suffix` is a hexadecimal number that makes that name unique.
pub fn add_template(stack: &mut Stack, service: &str, suffix: &str) -> Option<String> {
    let mut template = stack.services.iter().find(|other| other.spec.name == service)?.clone();
    template.pre_start.clear();
    template.is_implied_job = false;
    let spec = &mut template.spec;
    let ending = template_name::ending(suffix);
    let prefix: String = service.chars().take(NAME_LENGTH_MAX - ending.len()).collect();
    spec.name = format!("{prefix}{ending}");
    spec.mode = ServiceMode {
        replicated: Some(ReplicatedService { replicas: Some(1) }),
        ..ServiceMode::default()
    };
    // It must not take the service's ports, names, routes or backups.
    spec.endpoint_spec = None;
    for network in &mut spec.task_template.networks {
        network.aliases.clear();
    }
    spec.labels
        .retain(|key, _| [STACK_LABEL, IMAGE_LABEL, DEPENDS_ON, HOME].contains(&key.as_str()));
    spec.labels.insert(STOPPED.to_owned(), "true".to_owned());
    let name = spec.name.clone();
    stack.services.push(template);
    Some(name)
}

/// The service whose settings a one-off task takes, and how the task differs from it.
#[derive(Debug)]
pub struct Parent {
    pub service: String,
    pub differences: OneOffSpec,
}

/// Chooses between the template and the deployed `service`, and removes from the request what need not be released.
/// `networks` are those of the swarm.
pub fn choose_parent(
    request: &mut ReleaseRequest,
    template: &str,
    service: &str,
    swarm: &SwarmFacts,
    networks: &[NetworkResource],
) -> Parent {
    let wanted = released_spec(request, template).cloned().unwrap_or_default();
    let released_service = released_spec(request, service);
    let deployed = released_service.or(swarm.deployed(service));
    // If the release starts a dependency, the template is needed: only its `depends_on` makes the release wait.
    let starts_dependency = request
        .services
        .iter()
        .any(|released| released.spec.name != template && is_started(&released.spec, request, swarm));
    // Only a release removes orphans, and it must have a service. Older managers take no template.
    let needs_release = starts_dependency || (swarm.is_current() && removes_orphans(request, swarm));
    let is_usable = |deployed: &&ServiceSpec| {
        // A service that is not released may still have earlier versions of its secrets and configs.
        let may_have_old_files = swarm.is_current() && has_secrets_or_configs(deployed) && released_service.is_none();
        can_stand_in(deployed, &wanted, swarm, networks) && !may_have_old_files && !needs_release
    };
    let Some(deployed) = deployed.filter(is_usable) else {
        return Parent {
            service: template.to_owned(),
            differences: OneOffSpec::default(),
        };
    };
    let wanted_container = container(&wanted).cloned().unwrap_or_default();
    let mut differences = differences(container(deployed), wanted_container);
    differences.fresh_volumes = mounts(deployed).any(stands_for_anonymous);
    request.services.retain(|released| released.spec.name != template);
    Parent {
        service: service.to_owned(),
        differences,
    }
}

fn removes_orphans(request: &ReleaseRequest, swarm: &SwarmFacts) -> bool {
    let mut names = swarm.deployed_services().map(|service| &service.spec.name);
    request.prune && names.any(|name| !request.keep.contains(name) && released_spec(request, name).is_none())
}

fn released_spec<'a>(request: &'a ReleaseRequest, name: &str) -> Option<&'a ServiceSpec> {
    let mut specs = request.services.iter().map(|service| &service.spec);
    specs.find(|spec| spec.name == name)
}

/// Returns whether a one-off task of the deployed service can get the wanted mounts and settings.
fn can_stand_in(
    deployed: &ServiceSpec,
    wanted: &ServiceSpec,
    swarm: &SwarmFacts,
    networks: &[NetworkResource],
) -> bool {
    // Older managers would give the task the service's own anonymous volumes.
    let has_fresh_volumes = swarm.is_current() || !mounts(deployed).any(stands_for_anonymous);
    let has_same_settings = Settings::of(deployed, networks) == Settings::of(wanted, networks);
    has_fresh_volumes
        && has_same_settings
        && !drops_setting(deployed, wanted)
        && !has_stale_fill(deployed, wanted, swarm)
}

/// Returns whether a task of the deployed service would fill a new copy with earlier files than the wanted ones.
fn has_stale_fill(deployed: &ServiceSpec, wanted: &ServiceSpec, swarm: &SwarmFacts) -> bool {
    // Older nodes are not asked for their copies.
    if !swarm.is_current() {
        return false;
    }
    mounts(wanted).any(|new| {
        let is_on_no_node = swarm.copies.iter().all(|copy| copy.volume != new.source);
        let mut earlier = mounts(deployed).filter(|old| old.source == new.source);
        is_on_no_node && earlier.any(|old| volume_label(old, FILL_FROM) != volume_label(new, FILL_FROM))
    })
}

/// Returns whether the files lack a setting of the deployed service. A task can add or override one, but not remove it.
fn drops_setting(deployed: &ServiceSpec, wanted: &ServiceSpec) -> bool {
    let drops_variable = variable_names(deployed).any(|name| !variable_names(wanted).any(|kept| kept == name));
    let Some((deployed, wanted)) = container(deployed).zip(container(wanted)) else {
        return drops_variable;
    };
    let drops_entrypoint = !deployed.command.is_empty() && wanted.command.is_empty();
    let drops_command = !deployed.args.is_empty() && wanted.args.is_empty();
    let drops_user = !deployed.user.is_empty() && wanted.user.is_empty();
    let drops_directory = !deployed.dir.is_empty() && wanted.dir.is_empty();
    drops_variable || drops_entrypoint || drops_command || drops_user || drops_directory
}

fn has_secrets_or_configs(spec: &ServiceSpec) -> bool {
    container(spec).is_some_and(|container| !container.secrets.is_empty() || !container.configs.is_empty())
}

fn variable_names(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    container(spec)
        .into_iter()
        .flat_map(|container| &container.env)
        .map(|entry| variable_name(entry))
}

/// Returns whether the release creates, recreates or starts the service.
fn is_started(spec: &ServiceSpec, request: &ReleaseRequest, swarm: &SwarmFacts) -> bool {
    let Some(deployed) = swarm.deployed(&spec.name) else {
        return true;
    };
    let is_recreated = ContainerIdentity::of(spec) != ContainerIdentity::of(deployed);
    let was_stopped = deployed.labels.contains_key(STOPPED) && !spec.labels.contains_key(STOPPED);
    is_recreated || was_stopped || request.options.recreate.contains(&spec.name)
}

/// Returns what the task must override in the deployed service's container to have the wanted one.
fn differences(deployed: Option<&ContainerSpec>, wanted: ContainerSpec) -> OneOffSpec {
    let ContainerSpec {
        image,
        command,
        args,
        user,
        dir,
        mut env,
        ..
    } = wanted;
    env.retain(|entry| deployed.is_none_or(|deployed| !deployed.env.contains(entry)));
    let mut spec = OneOffSpec {
        image,
        command,
        args,
        user,
        dir,
        env,
        ..OneOffSpec::default()
    };
    // Overriding the image also drops the service's entrypoint, so the task overrides both or neither.
    if deployed.is_some_and(|deployed| spec.image == deployed.image && spec.command == deployed.command) {
        spec.image.clear();
        spec.command.clear();
    }
    spec
}
