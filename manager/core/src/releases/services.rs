//! Creates, updates and rolls back one service.

use std::collections::BTreeMap;

use shoal_proto::model::{
    CANARY, CONFINED, ContainerSpec, ControlError, ControlErrorKind, ControlReply, CronState, DEPENDS_ON, Endpoint,
    Meta, Rollback, Service, ServiceId, ServiceSpec, Timestamp, UpdateState, UpdateStatus, Version,
};
use shoal_syntax::label::{COMPLETED, SCHEDULE, STOPPED};

use super::canary::{self, UpdateKind};
use crate::ObjectKey;
use crate::admission::{check_service, check_service_change};
use crate::allowances::confine_for_author;
use crate::labels::routes::effective_routes;
use crate::lookup::find_service;
use crate::objects::{check_version, conflict_diff, not_found, unused_id, with_fields};
use crate::predicates::{baseline, update_state};
use crate::random::Random;
use crate::reconcile::allocator::port_allocation_error;
use crate::reconcile::update::IN_PROGRESS;
use crate::reconcile::{execute_all, scale};
use crate::rotation::{rollback_spec, skips_canary};
use crate::store::{PendingState, Tables};
use crate::volumes::{advice, returning};

/// Replaces network names with IDs, which stay correct if a name is later reused by another network.
pub(super) fn resolve_network_names(tables: &Tables, spec: &mut ServiceSpec) {
    for attachment in &mut spec.task.networks {
        let network = tables.resolve_network(&attachment.target);
        if let Some(network) = network.filter(|network| network.is_user_defined()) {
            attachment.target = network.id.to_string();
        }
    }
}

/// Validates and stores a new service, without recording it in its stack's history.
pub(super) fn create_service(
    pending_state: &mut PendingState,
    random: &mut Random,
    mut spec: ServiceSpec,
) -> Result<ControlReply, ControlError> {
    check_service(pending_state.tables(), None, &spec)?;
    resolve_network_names(pending_state.tables(), &mut spec);
    let id = unused_id(random, |id: &ServiceId| pending_state.tables().service(*id).is_none());
    let version = pending_state.version();
    let mut service = Service {
        id,
        meta: Meta {
            created_at: pending_state.now(),
            ..Meta::default()
        },
        job_iteration: spec.mode.is_job().then_some(version),
        cron_state: spec.labels.contains_key(SCHEDULE).then(CronState::default),
        spec,
        spec_version: version,
        previous_spec: None,
        is_spec_repeated: false,
        is_held: false,
        canary: None,
        scale: None,
        previous_spec_version: None,
        endpoint: Endpoint::default(),
        update_status: None,
    };
    scale::follow_spec(&mut service, 0);
    pending_state.put(service);
    let tables = pending_state.tables();
    let warning = tables
        .service(id)
        .and_then(|service| advice::creation_warning(tables, service));
    Ok(ControlReply::ServiceCreated {
        service: id,
        warnings: Vec::from_iter(warning),
    })
}

/// Validates and stores a service's new spec or its rollback, without recording it in its stack's history.
pub(super) fn update_service(
    pending_state: &mut PendingState,
    random: &mut Random,
    id: ServiceId,
    version: Version,
    spec: ServiceSpec,
    kind: UpdateKind,
) -> Result<ControlReply, ControlError> {
    let rollback = if let UpdateKind::Rollback(rollback) = kind {
        rollback
    } else {
        Rollback::No
    };
    let stored = pending_state
        .tables()
        .service(id)
        .cloned()
        .ok_or_else(|| not_found("service", id))?;
    let mut service = Service::clone(&stored);
    let resolved = resolve_spec(pending_state.tables(), &stored, &spec, kind);
    let version_check = check_version(pending_state, ObjectKey::Service(id), version);
    if service.spec == resolved && matches!(rollback, Rollback::No) {
        // An unchanged spec succeeds regardless of the version, and keeps the rollback target. With a current version
        // it raises the version, as in Docker, and acknowledges a paused update or a completed rollback.
        if version_check.is_ok() {
            if needs_acknowledgement(&service) {
                service.update_status = None;
            }
            service.spec.given_parts = resolved.given_parts;
            pending_state.rewrite(service);
        }
        return Ok(ControlReply::Done);
    }
    version_check
        .map_err(|error| with_fields(error, &conflict_diff::service_conflict(&service, &resolved, version)))?;
    check_service_change(&service, &spec)?;
    check_service(pending_state.tables(), Some(&service), &spec)?;
    if rollback != Rollback::No && service.is_spec_repeated && service.previous_spec.is_none() {
        // The client was shown the current spec as the previous one, so as in Docker, it may roll back to that.
        pending_state.rewrite(service);
        return Ok(ControlReply::Done);
    }
    service.is_spec_repeated = false;
    match rollback {
        Rollback::No => set_requested_spec(&mut service, resolved, pending_state.version()),
        Rollback::Previous | Rollback::KeepSecrets => roll_back(&mut service, pending_state, rollback)?,
    }
    follow_spec_change(pending_state, &mut service, &stored.spec, rollback)?;
    // `Back` is the kind of update that starts no canary.
    let kind = if skips_canary(baseline(&stored).0, &service.spec) {
        UpdateKind::Back
    } else {
        kind
    };
    canary::put_updated(pending_state, random, &stored, service, kind)?;
    Ok(ControlReply::Done)
}

/// Gives the service the spec of an update that is not a rollback, and decides what a later rollback returns to.
fn set_requested_spec(service: &mut Service, spec: ServiceSpec, new_version: Version) {
    if only_stops_or_starts(&service.spec, &spec) {
        // Stopping or starting keeps the rollback target, so that a later rollback does not stop the service again.
        service.spec = spec;
        service.update_status = None;
    } else if is_scaling_during_update(service, &spec) {
        // Scaling lets the update continue and keeps its rollback target.
        if let Some(previous) = &mut service.previous_spec
            && !previous.is_at_most_one()
        {
            previous.mode = spec.mode.clone();
        }
        service.spec = spec;
    } else {
        replace_spec(service, spec, new_version);
        service.update_status = None;
    }
}

/// Adjusts the autoscaling, the job's run and the update status of a service whose spec has replaced `old_spec`. Fails
/// if its new ports cannot be allocated.
fn follow_spec_change(
    pending_state: &PendingState,
    service: &mut Service,
    old_spec: &ServiceSpec,
    rollback: Rollback,
) -> Result<(), ControlError> {
    // Running tasks are not replaced for a port change, so no task status would report that a port cannot be
    // allocated. Reject the request instead.
    let endpoint_changed = matches!(rollback, Rollback::No) && old_spec.endpoint != service.spec.endpoint;
    if endpoint_changed && let Some(problem) = port_allocation_error(pending_state.tables(), service) {
        return Err(ControlError::new(ControlErrorKind::Invalid, problem));
    }
    scale::follow_spec(service, old_spec.mode.replicas().unwrap_or_default());
    // Wake a service that has scaled to zero, so that a broken version fails now, and not at the next request.
    let wakes = service.is_asleep() && old_spec.task != service.spec.task;
    if wakes {
        scale::set(service, 1, "the service was updated");
    }
    let needs_update = || rollback == Rollback::No && (wakes || adds_route_port(old_spec, &service.spec));
    if service.spec.mode.is_job() {
        if !changes_only_incidental_labels(old_spec, &service.spec) {
            rerun_job(service, old_spec, pending_state.version());
        }
    } else if endpoint_changed || needs_update() {
        // Docker replaces the tasks for a port change, so clients wait for the update to complete.
        service.update_status = Some(UpdateStatus::new(
            UpdateState::Updating,
            IN_PROGRESS,
            pending_state.now(),
        ));
    }
    Ok(())
}

/// Returns the requested spec as it would be stored: with network IDs, and with what it inherits from the stored one.
fn resolve_spec(tables: &Tables, stored: &Service, requested: &ServiceSpec, kind: UpdateKind) -> ServiceSpec {
    let mut resolved = requested.clone();
    scale::keep_replicas(stored, &mut resolved);
    if kind == UpdateKind::Back {
        returning::keep_data(&stored.spec, &mut resolved);
    }
    resolve_network_names(tables, &mut resolved);
    preserve_list_order(&mut resolved.task.container, &stored.spec.task.container);
    keep_completed(&stored.spec, &mut resolved);
    resolved
}

/// Gives the service a new spec, and keeps the current one as the target of a rollback.
fn replace_spec(service: &mut Service, spec: ServiceSpec, version: Version) {
    let previous_spec = std::mem::replace(&mut service.spec, spec);
    service.previous_spec = Some(Box::new(previous_spec));
    service.previous_spec_version = Some(service.spec_version);
    service.spec_version = version;
}

/// Returns whether a route leads to a port of the tasks that no route led to before. Such a change counts as an update
/// even if it replaces no task, so that it fails if the port is closed.
fn adds_route_port(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let old = effective_routes(before);
    let new = effective_routes(after);
    new.to_tasks()
        .any(|route| old.to_tasks().all(|known| known.port != route.port))
}

/// Promotes a service's canary at the user's request.
pub(crate) fn promote_service(
    pending_state: &mut PendingState,
    random: &mut Random,
    reference: &str,
    version: Option<Version>,
) -> Result<ControlReply, ControlError> {
    let service = find_service(pending_state.tables(), reference)?.clone();
    let name = &service.spec.name;
    if service.canary.is_none() {
        let text = format!(
            "service {name} has no canary to promote: an update starts one if the service has the label {CANARY}"
        );
        return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    }
    check_version(
        pending_state,
        ObjectKey::Service(service.id),
        version.unwrap_or(service.meta.version),
    )?;
    let steps = canary::promote(pending_state.tables(), service.id, " by hand");
    execute_all(pending_state, random, steps);
    Ok(ControlReply::Done)
}

/// Keeps the stored order of lists that the Docker CLI reorders during an update, so that reordering does not replace
/// tasks.
pub(super) fn preserve_list_order(requested: &mut ContainerSpec, current: &ContainerSpec) {
    fn keep<T: PartialEq + Clone>(requested: &mut Vec<T>, current: &[T], key: fn(&T) -> &str) {
        // If two entries have the same key, the last one wins.
        let requested_by_key: BTreeMap<&str, &T> = requested.iter().map(|item| (key(item), item)).collect();
        let current_by_key: BTreeMap<&str, &T> = current.iter().map(|item| (key(item), item)).collect();
        if requested.len() == current.len() && requested_by_key == current_by_key {
            current.clone_into(requested);
        }
    }
    keep(&mut requested.env, &current.env, |entry| {
        entry.split_once('=').map_or(entry, |(name, _)| name)
    });
    keep(&mut requested.mounts, &current.mounts, |mount| &mount.target);
    keep(&mut requested.ulimits, &current.ulimits, |ulimit| &ulimit.name);
}

/// Keeps a job stopped if it had already completed in Docker before its migration, which the label [`COMPLETED`] marks.
/// Deploying the same file again must not run it.
///
/// A change of the job's task or mode starts it, and so does an update that removes only the label [`STOPPED`].
fn keep_completed(current: &ServiceSpec, requested: &mut ServiceSpec) {
    if !current.labels.contains_key(COMPLETED) {
        return;
    }
    // The placement and the registry credentials do not count as changes of the task.
    let mut task = requested.task.clone();
    task.placement.clone_from(&current.task.placement);
    task.container
        .pull_credentials
        .clone_from(&current.task.container.pull_credentials);
    let is_started = requested.labels.contains_key(COMPLETED) && !requested.is_stopped();
    let stays_stopped = task == current.task && requested.mode == current.mode && !is_started;
    for label in [COMPLETED, STOPPED] {
        if stays_stopped {
            requested.labels.insert(label.to_owned(), "true".to_owned());
        } else {
            requested.labels.remove(label);
        }
    }
}

/// Returns whether an update changes only the label that stops the service.
pub(super) fn only_stops_or_starts(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    if before.is_stopped() == after.is_stopped() {
        return false;
    }
    let mut after = after.clone();
    copy_stopped(before, &mut after);
    *before == after
}

/// Gives `to` the same label [`STOPPED`] as `from`, or removes it if `from` has none.
fn copy_stopped(from: &ServiceSpec, to: &mut ServiceSpec) {
    to.labels.remove(STOPPED);
    if let Some(value) = from.labels.get(STOPPED) {
        to.labels.insert(STOPPED.to_owned(), value.clone());
    }
}

/// Returns whether an update changes at most the number of replicas, the counter that restarts the tasks, and the label
/// that stops them.
pub(crate) fn only_scales_or_restarts(tables: &Tables, current: &ServiceSpec, requested: &ServiceSpec) -> bool {
    let mut spec = requested.clone();
    resolve_network_names(tables, &mut spec);
    preserve_list_order(&mut spec.task.container, &current.task.container);
    spec.task.force_update = current.task.force_update;
    copy_stopped(current, &mut spec);
    // Copying the whole mode hides only the number of replicas, because admission refuses a change of the kind of mode.
    spec.mode = current.mode.clone();
    spec == *current
}

/// Returns whether an update is in progress and `spec` changes only the replica count (and possibly labels).
fn is_scaling_during_update(service: &Service, spec: &ServiceSpec) -> bool {
    let current = &service.spec;
    if update_state(service) != Some(UpdateState::Updating) || spec.mode == current.mode {
        return false;
    }
    let without_scaling = ServiceSpec {
        mode: current.mode.clone(),
        labels: current.labels.clone(),
        ..spec.clone()
    };
    *current == without_scaling
}

/// Reruns an updated job. A scheduled job waits for its next run, unless the update is forced.
fn rerun_job(service: &mut Service, before: &ServiceSpec, version: Version) {
    if !service.spec.labels.contains_key(SCHEDULE) {
        service.job_iteration = Some(version);
        service.cron_state = None;
        return;
    }
    let cron_state = service.cron_state.get_or_insert_default();
    let schedule_labels = |spec: &ServiceSpec| {
        let labels = spec.labels.iter().filter(|(key, _)| key.starts_with(SCHEDULE));
        labels
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect::<Vec<_>>()
    };
    if before.is_stopped() || schedule_labels(before) != schedule_labels(&service.spec) {
        // Compute the next run from now rather than from the last run.
        cron_state.processed_until = Timestamp::default();
    }
    cron_state.run_requested |= before.task.force_update != service.spec.task.force_update;
}

fn needs_acknowledgement(service: &Service) -> bool {
    let state = update_state(service);
    matches!(
        state,
        Some(UpdateState::Paused | UpdateState::RollbackPaused | UpdateState::RollbackCompleted)
    )
}

/// Swaps the service's spec with its previous one, and starts the rollback.
fn roll_back(service: &mut Service, pending_state: &PendingState, rollback: Rollback) -> Result<(), ControlError> {
    let target = rollback_spec(pending_state.tables(), service, rollback)?;
    let (Some(mut spec), Some(mut version)) = (target, service.previous_spec_version) else {
        let text = format!(
            "service {} does not have a previous spec: it was not updated, or was rolled back since",
            service.spec.name
        );
        return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    };
    returning::keep_data(&service.spec, &mut spec);
    // A rollback never stops a running service. The previous spec is a stopped one if the last update also started the
    // service again.
    if spec.is_stopped() {
        copy_stopped(&service.spec, &mut spec);
    }
    // All tasks with one version are assumed to have the same spec, so a spec that was adjusted above needs a new
    // version.
    let previous = service.previous_spec.take();
    if previous.is_some_and(|previous| previous.task != spec.task) {
        version = pending_state.version();
    }
    confine_for_author(pending_state, &mut spec);
    // Another service may have taken the previous spec's ports in the meantime.
    check_service(pending_state.tables(), Some(service), &spec)?;
    let abandoned_image = service.spec.task.container.image.clone();
    replace_spec(service, spec, version);
    // A job is rerun rather than updated in place, so it has no update status.
    service.update_status = (!service.spec.mode.is_job()).then(|| UpdateStatus {
        abandoned_image,
        ..UpdateStatus::new(
            UpdateState::RollbackStarted,
            "manually requested rollback",
            pending_state.now(),
        )
    });
    Ok(())
}

/// Returns whether the specs differ only in the labels [`DEPENDS_ON`] and [`CONFINED`], which is no reason to rerun a
/// job.
///
/// The Docker CLI drops `depends_on`, so a stack that both clients deploy gains and loses the first label. The same
/// holds for the second if a deployer and an administrator take turns.
fn changes_only_incidental_labels(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let mut before = before.clone();
    let mut after = after.clone();
    let mut has_changed_label = false;
    for label in [DEPENDS_ON, CONFINED] {
        let old_value = before.labels.remove(label);
        let new_value = after.labels.remove(label);
        has_changed_label |= old_value != new_value;
    }
    has_changed_label && before == after
}
