//! Reads `depends_on`, `links` and `pre_start`, which decide the order in which a stack's services are deployed. It
//! also sets the defaults for an *atomic* release, which is a deploy by `stack deploy --atomic` or `shoal up`.
//!
//! `convert` takes `depends_on` and `links` out of each service before it checks the file against the schema. They
//! arrive here unchecked, among the service's *late keys*.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use shoal_api::types::{MountType, OneOffSpec, Resources, ServiceSpec, UpdateConfig, UpdateOrder};
use shoal_syntax::label::{self, AT_MOST_ONE, DEVICES};

use super::container::command_args;
use super::container_file::ContainerFile;
use super::document::{elements, entries, texts};
use super::file::parse_bool;
use super::merge::list_to_map;
use super::schema::DEPENDS_ON;
use super::scope::{Dialect, service_name};
use super::{StackService, decode_at, shape};
use crate::error::StackError;

/// `dependencies["web"]["db"]` is the condition that `db` must meet before `web` starts: [`STARTED`], [`HEALTHY`] or
/// [`COMPLETED`]. Services are named by their keys in the file.
pub(super) type Dependencies = BTreeMap<String, BTreeMap<String, &'static str>>;

// Each condition is stored as the suffix that it has in the label `label::DEPENDS_ON`, as in `db:healthy`.
const STARTED: &str = "";
const HEALTHY: &str = ":healthy";
const COMPLETED: &str = ":completed";

/// Reads `depends_on` and `links` from the late keys of all `services`. Earlier versions of Shoal ignored `depends_on`,
/// so an invalid one is an error only in an atomic dialect. Otherwise, its problems are added to `ignored`.
pub(super) fn read(
    services: &Map<String, Value>,
    dialect: Dialect,
    ignored: &mut BTreeSet<String>,
) -> Result<Dependencies, StackError> {
    let mut graph = Dependencies::new();
    let mut problems = Vec::new();
    for (name, keys) in services.iter().filter(|(_, keys)| !keys["depends_on"].is_null()) {
        let path = format!("services.{name}.depends_on");
        let mut value = keys["depends_on"].clone();
        match shape::normalize_at(&path, &mut value, &DEPENDS_ON) {
            // The schema marks `restart` as ignored. In a project, `ctl/plan` applies or reports it, so it is not
            // listed here.
            Ok(unused) => {
                let is_planned = |key: &String| dialect == Dialect::Project && key.ends_with(".restart");
                ignored.extend(unused.into_iter().filter(|key| !is_planned(key)));
            }
            Err(problem) => {
                problems.push(problem);
                continue;
            }
        }
        if value.is_array() {
            value = list_to_map(value);
        }
        for (needed, options) in entries(&value) {
            if let Err(reason) = add_dependency(&mut graph, services, name, needed, options) {
                problems.push(StackError::at(&path, reason));
            }
        }
    }
    add_links(&mut graph, services);
    for problem in problems {
        if dialect.is_atomic() {
            return Err(problem);
        }
        ignored.insert(problem.with_causes());
    }
    Ok(graph)
}

/// Records that the service `name` waits for `needed`, or says why it cannot.
fn add_dependency(
    graph: &mut Dependencies,
    services: &Map<String, Value>,
    name: &str,
    needed: &str,
    options: &Value,
) -> Result<(), String> {
    if !services.contains_key(needed) {
        let is_optional = flag(&options["required"]) == Some(false);
        if is_optional {
            return Ok(());
        }
        return Err(format!(
            "{needed} is not among the active services: add it or its --profile, or set required: false"
        ));
    }
    if let Some(chain) = dependency_chain(graph, needed, name) {
        return Err(format!(
            "the services depend on each other in a cycle: {name} -> {chain}; remove one of these dependencies"
        ));
    }
    let condition = match options["condition"].as_str() {
        Some("service_healthy") => HEALTHY,
        Some("service_completed_successfully") => COMPLETED,
        _ => STARTED,
    };
    graph
        .entry(name.to_owned())
        .or_default()
        .insert(needed.to_owned(), condition);
    Ok(())
}

/// Makes each link a dependency. Earlier versions accepted any link, so one to an unknown service or in a cycle is
/// skipped.
fn add_links(graph: &mut Dependencies, services: &Map<String, Value>) {
    for (name, keys) in services {
        for link in texts(&keys["links"]) {
            let needed = link.split(':').next().unwrap_or_default();
            if services.contains_key(needed) && dependency_chain(graph, needed, name).is_none() {
                let dependencies = graph.entry(name.clone()).or_default();
                dependencies.entry(needed.to_owned()).or_insert(STARTED);
            }
        }
    }
}

/// Returns the full names of the dependencies that have `option: value`, such as `restart: true`.
pub(super) fn with_option(depends_on: &Value, stack: &str, option: &str, value: bool) -> BTreeSet<String> {
    let has_value = |options: &Value| options[option] == value || flag(&options[option]) == Some(value);
    entries(depends_on)
        .filter(|(_, options)| has_value(options))
        .map(|(key, _)| service_name(stack, key))
        .collect()
}

/// Returns a chain of dependencies from one service to another, such as `web -> api -> db`, if there is one.
fn dependency_chain(graph: &Dependencies, from: &str, to: &str) -> Option<String> {
    let mut to_visit = vec![(from, from.to_owned())];
    let mut seen = BTreeSet::new();
    while let Some((name, chain)) = to_visit.pop() {
        if name == to {
            return Some(chain);
        }
        for next in graph.get(name).into_iter().flat_map(BTreeMap::keys) {
            let is_new = seen.insert(next);
            if is_new {
                to_visit.push((next, format!("{chain} -> {next}")));
            }
        }
    }
    None
}

/// Reads a boolean from a normalized document, in which it is a string.
fn flag(value: &Value) -> Option<bool> {
    parse_bool(value.as_str()?).ok()
}

/// Lists the service's dependencies in the label by which the managers order a release.
pub(super) fn set_label(name: &str, spec: &mut ServiceSpec, graph: &Dependencies, stack: &str) {
    let prefix = format!("{stack}_");
    let Some(dependencies) = graph.get(name) else { return };
    for (other, condition) in dependencies {
        let label = spec.labels.entry(label::DEPENDS_ON.to_owned()).or_default();
        if !label.is_empty() {
            label.push(',');
        }
        // The label normally omits the stack's prefix, which the managers add again. They do not add it to a name that
        // already begins with it, so such a name must be written in full.
        let full = service_name(stack, other);
        let short = &full[prefix.len()..];
        let name_in_label = if short.starts_with(&prefix) {
            full.as_str()
        } else {
            short
        };
        label.push_str(name_in_label);
        label.push_str(condition);
    }
}

/// Sets the defaults of a service that another one waits for with `service_completed_successfully`. Unless the file
/// says otherwise, it is not restarted, as in Compose, and it becomes a job. Returns whether this made it a job.
pub(super) fn set_defaults(name: &str, service: &mut Value, graph: &Dependencies) -> bool {
    if !graph.values().any(|needed| needed.get(name) == Some(&COMPLETED)) {
        return false;
    }
    if service.get("restart").is_none() && service.pointer("/deploy/restart_policy").is_none() {
        service["restart"] = "no".into();
    }
    let mode = &mut service["deploy"]["mode"];
    let is_implied = mode.is_null();
    if is_implied {
        *mode = "replicated-job".into();
    }
    is_implied
}

/// Sets the order of updates and of rollbacks, unless the file does. An update starts the new task before it stops the
/// old one, if the two can run together. A rollback has the same order as an update.
pub(super) fn set_update_order(service: &mut StackService) {
    let spec = &mut service.spec;
    let default = || UpdateConfig {
        parallelism: 1,
        ..UpdateConfig::default()
    };
    if !service.has_order && spec.mode.replicated.is_some() && can_run_together(spec) {
        spec.update_config.get_or_insert_with(default).order = UpdateOrder::StartFirst;
    }
    if !service.has_rollback_order
        && let Some(update) = &spec.update_config
    {
        spec.rollback_config.get_or_insert_with(default).order = update.order;
    }
}

/// Returns whether an old and a new task can run at once: they share no data, device or port, and will fit on a node.
fn can_run_together(spec: &ServiceSpec) -> bool {
    let task = &spec.task_template;
    let container = task.container_spec.as_ref();
    let mounts = container
        .map(|container| container.mounts.as_slice())
        .unwrap_or_default();
    let shares_data = mounts
        .iter()
        .any(|mount| !mount.read_only && !mount.source.is_empty() && mount.kind != Some(MountType::Image));
    let has_devices = container.is_some_and(|container| container.labels.contains_key(DEVICES));
    let uses_host_network = task.networks.iter().any(|network| network.target == "host");
    let reservations = task
        .resources
        .as_ref()
        .and_then(|resources| resources.reservations.as_ref());
    let reserves_resources = reservations.is_some_and(|reserved| *reserved != Resources::default());
    let is_at_most_one = spec.labels.contains_key(AT_MOST_ONE);
    !(shares_data || has_devices || uses_host_network || reserves_resources || is_at_most_one)
}

/// Reads the steps that run once before a normalized service is deployed.
pub(super) fn pre_start(path: &str, service: &Value) -> Result<Vec<OneOffSpec>, StackError> {
    let path = format!("{path}.pre_start");
    let mut steps = Vec::new();
    for step in elements(&service["pre_start"]) {
        if flag(&step["per_replica"]) == Some(true) {
            return Err(StackError::OtherVersion {
                location: path.clone(),
                key: "per_replica".to_owned(),
                instead: "run it from the image's entrypoint",
            });
        }
        let file: ContainerFile = decode_at(&path, step.clone())?;
        let args = command_args(file.command).map_err(|source| StackError::at(&path, source))?;
        if args.is_empty() && file.image.is_empty() {
            return Err(StackError::at(&path, "a step needs a command or an image"));
        }
        steps.push(OneOffSpec {
            image: file.image,
            args,
            user: file.user.0,
            dir: file.working_dir,
            env: texts(&step["environment"]),
            privileged: file.privileged == Some(true),
            ..OneOffSpec::default()
        });
    }
    Ok(steps)
}
