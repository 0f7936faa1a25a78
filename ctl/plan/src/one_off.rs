//! Plans `shoal compose run`, whose task must have the mounts that the given files name.
//!
//! A one-off task takes its settings from a service. The project therefore gets a *template*: a stopped service with a
//! name of its own and the files' definition. If the deployed service turns out to have the same mounts and settings, the
//! task uses that one, and the template is not released.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};
use shoal_api::types::{
    ContainerSpec, Mount, MountType, NetworkResource, OneOffSpec, ReleaseRequest, ReplicatedService, ServiceMode,
    ServiceSpec,
};
use shoal_compose::{IMAGE_LABEL, STACK_LABEL, Stack, variable_name};
use shoal_syntax::label::{ANONYMOUS, DEPENDS_ON, HOME, PREFIX, STOPPED};
use shoal_values::refusal::Refusal;

use crate::directory::normalize;
use crate::facts::{Input, SwarmFacts};
use crate::life_cycle::{ContainerIdentity, keeps_definition};
use crate::paths::{Decisions, Storage};
use crate::spec::{container, is_bind, mounts, source_path, target_path, targets, volume_label};
use crate::uses::Uses;

/// The longest name of a service.
const NAME_LENGTH_MAX: usize = 63;

const RELEASE_FIRST: &str = "run `shoal compose up --detach` with the same files first, or use another --project-name";

/// Adds the template for a service, and returns its name. `suffix` makes that name unique.
pub fn add_template(stack: &mut Stack, service: &str, suffix: &str) -> Option<String> {
    let mut template = stack.services.iter().find(|it| it.spec.name == service)?.clone();
    template.pre_start.clear();
    template.is_implied_job = false;
    let spec = &mut template.spec;
    let ending = format!("-run-{suffix}");
    spec.name = service
        .chars()
        .take(NAME_LENGTH_MAX - ending.len())
        .chain(ending.chars())
        .collect();
    spec.mode = ServiceMode {
        replicated: Some(ReplicatedService { replicas: Some(1) }),
        ..ServiceMode::default()
    };
    // It must not take the service's ports, names, routes or backups.
    spec.endpoint_spec = None;
    spec.task_template
        .networks
        .iter_mut()
        .for_each(|network| network.aliases.clear());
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
    let released = |name: &str| {
        request
            .services
            .iter()
            .map(|it| &it.spec)
            .find(|spec| spec.name == name)
    };
    let wanted = released(template).cloned().unwrap_or_default();
    let deployed = released(service).or(swarm.deployed(service));
    // Only the template's `depends_on` makes the release wait for the conditions.
    let starts_dependency = request
        .services
        .iter()
        .any(|it| it.spec.name != template && is_started(&it.spec, request, swarm));
    let is_usable = |deployed: &&ServiceSpec| {
        // Older managers would give the task the service's own anonymous volumes.
        let has_fresh_volumes = swarm.is_current() || !mounts(deployed).any(stands_for_anonymous);
        let has_same_settings = Settings::of(deployed, networks) == Settings::of(&wanted, networks);
        // A service that is not released may still have earlier versions.
        let may_have_old_files = swarm.is_current() && has_secrets_or_configs(deployed) && released(service).is_none();
        has_fresh_volumes
            && has_same_settings
            && !drops_setting(deployed, &wanted)
            && !may_have_old_files
            && !starts_dependency
    };
    let Some(deployed) = deployed.filter(is_usable) else {
        return Parent {
            service: template.to_owned(),
            differences: OneOffSpec::default(),
        };
    };
    let mut differences = differences(container(deployed), container(&wanted).cloned().unwrap_or_default());
    differences.fresh_volumes = mounts(deployed).any(stands_for_anonymous);
    request.services.retain(|it| it.spec.name != template);
    Parent {
        service: service.to_owned(),
        differences,
    }
}

/// A task can add and override these settings, but not remove one.
fn drops_setting(deployed: &ServiceSpec, wanted: &ServiceSpec) -> bool {
    let drops_variable = variable_names(deployed).any(|name| !variable_names(wanted).any(|it| it == name));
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

fn is_started(spec: &ServiceSpec, request: &ReleaseRequest, swarm: &SwarmFacts) -> bool {
    let Some(deployed) = swarm.deployed(&spec.name) else {
        return true;
    };
    let is_recreated = ContainerIdentity::of(spec) != ContainerIdentity::of(deployed);
    let was_stopped = deployed.labels.contains_key(STOPPED) && !spec.labels.contains_key(STOPPED);
    is_recreated || was_stopped || request.options.recreate.contains(&spec.name)
}

/// What a one-off task cannot change about its service, in a form that survives the swarm's normalization.
#[derive(Debug, PartialEq, Eq)]
struct Settings {
    mounts: BTreeSet<String>,
    files: BTreeSet<String>,
    networks: BTreeSet<String>,
    others: Value,
}

impl Settings {
    fn of(spec: &ServiceSpec, known: &[NetworkResource]) -> Self {
        // Every field is named, so that a new one does not compile until it is compared or listed here as irrelevant.
        let ContainerSpec {
            // The task has its own.
            image: _,
            command: _,
            args: _,
            env: _,
            dir: _,
            user: _,
            tty: _,
            open_stdin: _,
            // They do not affect the command.
            healthcheck: _,
            isolation: _,
            stop_grace_period: _,
            mut labels,
            hostname,
            groups,
            privileges,
            init,
            stop_signal,
            read_only,
            mounts,
            hosts,
            dns_config,
            secrets,
            configs,
            sysctls,
            capability_add,
            capability_drop,
            ulimits,
            oom_score_adj,
        } = container(spec).cloned().unwrap_or_default();
        labels.retain(|key, _| key.starts_with(PREFIX) && !key.starts_with("shoal.compose."));
        let secrets = secrets
            .iter()
            .map(|it| (&it.secret_name, it.file.as_ref().map(|file| &file.name)));
        let configs = configs
            .iter()
            .map(|it| (&it.config_name, it.file.as_ref().map(|file| &file.name)));
        // The swarm has a network's ID in place of its name.
        let find_network = |target: &String| known.iter().find(|it| it.id == *target || it.name == *target);
        let networks = &spec.task_template.networks;
        let limits = spec.task_template.resources.clone().unwrap_or_default().limits;
        Self {
            mounts: describe_mounts(&mounts, read_only),
            files: secrets.chain(configs).map(|file| format!("{file:?}")).collect(),
            networks: networks
                .iter()
                .filter_map(|it| find_network(&it.target))
                .map(|it| it.name.clone())
                .collect(),
            others: json!([
                networks.len(),
                labels,
                hostname,
                groups,
                privileges.unwrap_or_default(),
                init.unwrap_or_default(),
                stop_signal,
                read_only,
                hosts,
                dns_config.unwrap_or_default(),
                sysctls,
                capability_add,
                capability_drop,
                ulimits,
                oom_score_adj,
                limits.unwrap_or_default(),
            ]),
        }
    }
}

/// A task gets new anonymous volumes, so one matters only if it hides a part of another mount, or makes a path writable.
fn describe_mounts(mounts: &[Mount], has_read_only_root: bool) -> BTreeSet<String> {
    let mut described = BTreeSet::new();
    for mount in mounts {
        let target = target_path(mount);
        if !is_anonymous(mount) {
            let subpath = subpath(mount);
            described.insert(format!(
                "{:?} {} {subpath} {target:?} {}",
                mount.kind, mount.source, mount.read_only
            ));
        } else if has_read_only_root
            || mounts
                .iter()
                .any(|outer| !is_anonymous(outer) && is_below(mount, outer))
        {
            described.insert(format!("anonymous {target:?}"));
        }
    }
    described
}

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
    // Another image also drops the service's entrypoint.
    if deployed.is_some_and(|deployed| spec.image == deployed.image && spec.command == deployed.command) {
        spec.image.clear();
        spec.command.clear();
    }
    spec
}

fn stands_for_anonymous(mount: &Mount) -> bool {
    volume_label(mount, ANONYMOUS).is_some()
}

fn is_anonymous(mount: &Mount) -> bool {
    stands_for_anonymous(mount) || (mount.kind == Some(MountType::Volume) && mount.source.is_empty())
}

fn subpath(mount: &Mount) -> &str {
    mount.volume_options.as_ref().map_or("", |options| &options.subpath)
}

fn has_same_target(one: &Mount, other: &Mount) -> bool {
    target_path(one) == target_path(other)
}

fn is_below(inner: &Mount, outer: &Mount) -> bool {
    !has_same_target(inner, outer) && target_path(inner).starts_with(target_path(outer))
}

/// Refuses a run whose dependency is left as it is deployed, but writes to other data than the files name.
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
/// be meant to point it at other data, or at another service. `request` has the services with their variables.
///
/// # Errors
/// Fails for the first such dependency.
pub fn check_dependency_settings(input: Input<'_>, request: &ReleaseRequest) -> Result<(), Refusal> {
    for wanted in request.services.iter().map(|service| &service.spec) {
        let Some(deployed) = dependency_left_as_deployed(input, &wanted.name) else {
            continue;
        };
        if let Some(difference) = describe_difference(wanted, deployed) {
            return Err(Refusal::new(
                format!("service {} has {difference} than these files give it", wanted.name),
                format!("{RELEASE_FIRST}; to use it as it is, add --no-deps"),
            ));
        }
    }
    Ok(())
}

fn dependency_left_as_deployed<'a>(input: Input<'a>, name: &str) -> Option<&'a ServiceSpec> {
    let is_left = input.intent.one_off.is_some() && input.is_selected(name) && keeps_definition(input, name);
    if is_left { input.swarm.deployed(name) } else { None }
}

/// Names a setting in which a deployed service differs from its definition in the files.
fn describe_difference(wanted: &ServiceSpec, deployed: &ServiceSpec) -> Option<&'static str> {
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
    if BTreeSet::from_iter(&wanted_container.hosts) != BTreeSet::from_iter(&deployed_container.hosts) {
        return Some("other extra_hosts");
    }
    if !has_same_files(wanted, deployed) {
        return Some("other mounts, secrets or configs");
    }
    None
}

/// Compares what a service only reads, and where. [`check_dependencies`] compares the data that it writes.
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

    let deployed_sources = read_sources(deployed);
    let changes_source = !read_sources(wanted).is_subset(&deployed_sources);
    !adds_target && !drops_target && !changes_source
}

/// Returns the names of a service's secrets, configs and read-only volumes.
fn read_sources(spec: &ServiceSpec) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    if let Some(container) = container(spec) {
        names.extend(container.secrets.iter().map(|secret| secret.secret_name.as_str()));
        names.extend(container.configs.iter().map(|config| config.config_name.as_str()));
    }
    for mount in mounts(spec) {
        if mount.read_only && mount.kind == Some(MountType::Volume) && !is_anonymous(mount) {
            names.insert(mount.source.as_str());
        }
    }
    names
}

/// Returns a target at which the deployed service writes to data that the files do not name there.
fn target_with_other_data<'a>(
    written: &'a ServiceSpec,
    deployed: &'a ServiceSpec,
    uses: &Uses<'_>,
    decisions: &Decisions,
) -> Option<&'a str> {
    for used in mounts(deployed).filter(|mount| !mount.read_only && !mount.source.is_empty()) {
        let is_named = match mounts(written).find(|named| has_same_target(named, used)) {
            Some(named) => !named.read_only && names_same_data(named, used, uses, decisions),
            // `up` adds mounts for an image's volumes, and for the parts of a bind mount that live apart from it.
            None => {
                let is_part_of_bind = mounts(written).any(|outer| is_bind(outer) && is_below(used, outer));
                let is_declared = volume_label(used, STACK_LABEL).is_some() && !is_copy(used, decisions);
                stands_for_anonymous(used) || (is_part_of_bind && !is_declared)
            }
        };
        if !is_named {
            return Some(&used.target);
        }
        let is_new = |named: &&Mount| !mounts(deployed).any(|other| has_same_target(named, other));
        let mut hiding = mounts(written)
            .filter(|named| !named.read_only && is_below(named, used))
            .filter(is_new);
        if let Some(named) = hiding.next() {
            return Some(&named.target);
        }
    }
    None
}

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
        Some((_, Storage::Immutable { .. })) => false,
        None => source_path(named) == source_path(used),
    }
}
