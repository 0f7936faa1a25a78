//! Validation of service specs and service updates.

use std::collections::BTreeSet;

use shoal_proto::model::{
    AT_MOST_ONE, ControlError, ControlErrorKind, EndpointOptions, NetworkDriver, PublishMode, Service, ServiceId,
    ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder,
};
use shoal_syntax::label::{HOME, RESCHEDULE_AFTER, SCHEDULE};

use super::Problems;
use super::control_characters::check_control_characters;
use super::image_watch::check_watched_tag;
use super::name::check_service_name;
use super::ports::{check_conflicts, check_endpoint, check_reserved_ports, without_ingress_ports};
use super::secret_refs::check_secret_and_config_refs;
use super::stored_labels::check_later_labels;
use super::task::check_task;
use super::templates::check_templates;
use crate::cron::Schedule;
use crate::limits::{OVERLAYS_MAX, REPLICAS_MAX};
use crate::store::Tables;
use crate::volumes::lost_placement::check_new_mounts;

/// Validates `spec` as an update of `existing`, or as a new service if that is `None`.
pub(crate) fn check_service(
    tables: &Tables,
    existing: Option<&Service>,
    spec: &ServiceSpec,
) -> Result<(), ControlError> {
    let existing_id = existing.map(|existing| existing.id);
    check_name_free(tables, existing_id, &spec.name)?;
    let mut problems = Problems::default();
    check_service_name(&spec.name, &mut problems);
    check_task(&spec.task, &mut problems);
    check_mode(&spec.mode, &mut problems);
    check_schedule(spec, &mut problems);
    check_at_most_one(spec, &mut problems);
    check_reschedule_after(spec, &mut problems);
    let wants_home = spec.labels.get(HOME).is_some_and(|value| value == "true");
    problems.add_if(spec.mode.is_global() && wants_home, || {
        format!("label {HOME}=true keeps a service on one node, but a global service runs on all: remove the label")
    });
    problems.add_error(check_watched_tag(spec));
    check_update("update", &spec.update, &mut problems);
    check_update("rollback", &spec.rollback, &mut problems);
    check_endpoint(&spec.endpoint, &mut problems);
    check_networks(tables, spec, &mut problems);
    check_later_labels(tables, existing, spec, &mut problems);
    check_secret_and_config_refs(tables, &spec.task.container, &mut problems);
    check_templates(spec, &mut problems);
    problems.add_error(check_new_mounts(tables, existing, spec));
    check_control_characters(spec, existing.map(|existing| &existing.spec), &mut problems);
    if existing.is_none_or(|existing| existing.spec.endpoint != spec.endpoint) {
        check_conflicts(tables, existing_id, &spec.endpoint, &mut problems);
        check_reserved_ports(tables, &spec.endpoint, &mut problems);
    }
    problems.check_size(
        "service",
        &without_ingress_ports(spec),
        "shorten its environment and labels",
    );
    problems.into_result()
}

/// Rejects updates that change a service's name or mode.
pub(crate) fn check_service_change(service: &Service, spec: &ServiceSpec) -> Result<(), ControlError> {
    let reject = |text: String| Err(ControlError::new(ControlErrorKind::Unimplemented, text));
    if service.spec.name != spec.name {
        return reject(format!(
            "renaming services is not supported: keep the name '{}', or create a new service '{}'",
            service.spec.name, spec.name
        ));
    }
    if std::mem::discriminant(&service.spec.mode) != std::mem::discriminant(&spec.mode) {
        return reject(format!(
            "service mode change is not allowed: remove and recreate '{}' to change its mode",
            service.spec.name
        ));
    }
    Ok(())
}

fn check_name_free(tables: &Tables, existing: Option<ServiceId>, name: &str) -> Result<(), ControlError> {
    match tables.service_named(name) {
        Some(other) if Some(other.id) != existing => {
            let text = format!(
                "name conflicts with an existing object: service {} already exists; choose another name, or update it",
                other.spec.name
            );
            Err(ControlError::new(ControlErrorKind::Conflict, text))
        }
        _ => Ok(()),
    }
}

fn check_mode(mode: &ServiceMode, problems: &mut Problems) {
    let counts: &[(&str, u64)] = match mode {
        ServiceMode::Replicated { replicas } => &[("Replicas", *replicas)],
        ServiceMode::ReplicatedJob {
            max_concurrent,
            total_completions,
        } => &[
            ("MaxConcurrent", *max_concurrent),
            ("TotalCompletions", *total_completions),
        ],
        ServiceMode::Global | ServiceMode::GlobalJob => &[],
    };
    for (field, count) in counts {
        problems.add_if(*count > REPLICAS_MAX, || {
            format!("{field} {count} is too large: use at most {REPLICAS_MAX}")
        });
    }
}

fn check_schedule(spec: &ServiceSpec, problems: &mut Problems) {
    match Schedule::from_labels(&spec.labels) {
        Err(errors) => {
            for problem in errors {
                problems.add(problem);
            }
        }
        Ok(Some(_)) if !spec.mode.is_job() => problems.add(format!(
            "label {SCHEDULE} applies only to jobs: set the service's mode to replicated-job or global-job"
        )),
        Ok(_) => {}
    }
}

fn check_reschedule_after(spec: &ServiceSpec, problems: &mut Problems) {
    let is_supported = matches!(spec.mode, ServiceMode::Replicated { .. }) && !spec.is_at_most_one();
    problems.add_if(spec.labels.contains_key(RESCHEDULE_AFTER) && !is_supported, || {
        format!("label {RESCHEDULE_AFTER} applies only to replicated services that are not at-most-one")
    });
}

/// Checks a service that must never run two tasks at once.
fn check_at_most_one(spec: &ServiceSpec, problems: &mut Problems) {
    if !spec.is_at_most_one() {
        return;
    }
    problems.add_if(!matches!(spec.mode, ServiceMode::Replicated { replicas: 0 | 1 }), || {
        format!(
            "label {AT_MOST_ONE} applies only to replicated services with one replica: set the mode to replicated and replicas to 1"
        )
    });
    for (field, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
        problems.add_if(config.order == UpdateOrder::StartFirst, || {
            format!("label {AT_MOST_ONE}: {field} order start-first would run two tasks at once: use stop-first")
        });
    }
}

fn check_update(kind: &str, config: &UpdateConfig, problems: &mut Problems) {
    let ratio = config.max_failure_ratio;
    problems.add_if(!(0.0..=1.0).contains(&ratio), || {
        format!("TaskSpec: {kind}-maxfailureratio cannot be less than 0 or bigger than 1: it is {ratio}")
    });
}

fn check_networks(tables: &Tables, spec: &ServiceSpec, problems: &mut Problems) {
    let has_ingress_ports = spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress);
    let mut seen = BTreeSet::new();
    let mut predefined_count = 0;
    let mut user_defined_count = 0;
    for attachment in &spec.task.networks {
        let target = attachment.target.as_str();
        let network = tables.resolve_network(target);
        let has_predefined_name = matches!(target, "host" | "bridge" | "none");
        if network.is_none() && !has_predefined_name {
            problems.add(format!(
                "network {target} not found: create it first with `network create --driver overlay {target}`"
            ));
            continue;
        }
        // Clients usually refer to a network by ID, so look up its name for messages.
        let name = network.map_or(target, |network| &network.spec.name);
        if network.is_some_and(|network| network.spec.ingress) {
            problems.add(format!(
                "Service cannot be explicitly attached to the ingress network \"{name}\": remove it from the service"
            ));
            continue;
        }
        if let Err(error) = EndpointOptions::parse(&attachment.driver_options) {
            problems.add(format!("network '{name}': {error}"));
        }
        let driver = network.map(|network| network.spec.driver);
        let is_host = target == "host" || driver == Some(NetworkDriver::Host);
        problems.add_if(is_host && has_ingress_ports, || {
            format!("network '{name}' can't be combined with ports in ingress mode: publish them with mode=host")
        });
        if !has_predefined_name && network.is_some_and(|network| network.is_user_defined()) {
            user_defined_count += 1;
        } else {
            predefined_count += 1;
            problems.add_if(!attachment.driver_options.is_empty(), || {
                format!("network '{name}' takes no driver options: remove them, or use a user-defined network")
            });
        }
        let is_repeated = !seen.insert(network.map(|network| network.id));
        problems.add_if(is_repeated, || {
            format!("network '{name}' is specified twice: specify each network once")
        });
    }
    let has_several = predefined_count + user_defined_count > 1;
    problems.add_if(predefined_count > 0 && has_several, || {
        "the networks host, bridge and none can't be combined with any other network: specify one of them alone, or only other networks"
            .to_owned()
    });
    problems.add_if(user_defined_count > OVERLAYS_MAX, || {
        format!("a task can be attached to at most {OVERLAYS_MAX} networks: {user_defined_count} were specified")
    });
    problems.add_if(has_ingress_ports && tables.ingress().is_none(), || {
        "service needs ingress network, but no ingress network is present: publish with mode=host".to_owned()
    });
}
