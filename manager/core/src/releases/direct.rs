//! Handles the requests that create, update or remove a single service. They take effect at once, except that the
//! service's tasks are *held* until the services in `shoal.depends-on` are ready. Each enters its stack's history.

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AUTOSCALE, ControlError, ControlErrorKind, ControlReply, DEPENDS_ON, EntryStage, ONE_OFF_OF, RevisionEntry,
    RevisionOrigin, Rollback, RouteSpec, Service, ServiceId, ServiceRoutes, ServiceSpec, StackRevision, Version,
};

use super::canary::{UpdateKind, fail_release};
use super::history;
use super::services::{create_service, only_stops_or_starts, update_service};
use crate::ObjectKey;
use crate::admission::{
    check_certificates, check_dependencies, check_namespaces, check_sign_in_services, is_earlier_spec,
};
use crate::labels::routes::effective_routes;
use crate::limits::{DIRECT_CHANGE_GAP, DIRECT_CHANGES_MAX};
use crate::lookup::find_service;
use crate::objects::{check_version, not_found, unused_id};
use crate::random::Random;
use crate::reconcile::allocator::check_virtual_ips;
use crate::reconcile::execute;
use crate::reconcile::readiness::{Readiness, dependencies, failure};
use crate::store::{PendingState, Tables};
use crate::versions::{check_managers, in_use};

/// Creates a service, whose tasks wait until its dependencies are ready.
pub(crate) fn create(
    pending: &mut PendingState,
    random: &mut Random,
    spec: ServiceSpec,
) -> Result<ControlReply, ControlError> {
    let routes = effective_routes(&spec);
    check_labels(pending.tables(), None, &spec, &routes)?;
    check_certificates(pending.tables(), pending.tables(), [(&spec, &routes)], pending.now())?;
    let name = spec.name.clone();
    let reply = create_service(pending, random, spec)?;
    if let Some(service) = pending.tables().service_named(&name).cloned() {
        add_to_history(pending, random, None, Some(&service.spec));
        update_hold(pending, &service);
    }
    Ok(reply)
}

/// Updates a service or rolls it back. Rolling back a canary also reverts the release that started it.
pub(crate) fn update(
    pending: &mut PendingState,
    random: &mut Random,
    id: ServiceId,
    version: Version,
    spec: ServiceSpec,
    rollback: Rollback,
) -> Result<ControlReply, ControlError> {
    let stored = |pending: &PendingState| {
        pending
            .tables()
            .service(id)
            .cloned()
            .ok_or_else(|| not_found("service", id))
    };
    let before = stored(pending)?;
    let routes = effective_routes(&spec);
    check_labels(pending.tables(), Some(&before.spec), &spec, &routes)?;
    check_manual_scaling(&before, version, &spec)?;
    if before.canary.is_some() && spec.is_stopped() {
        let name = &spec.name;
        let text = format!(
            "service {name} has a canary: run `shoal service promote {name}` or `shoal service rollback {name}` before you stop it"
        );
        return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    }
    let kind = if rollback == Rollback::No {
        check_certificates(pending.tables(), pending.tables(), [(&spec, &routes)], pending.now())?;
        UpdateKind::Forward
    } else {
        UpdateKind::Rollback(rollback)
    };
    let has_current_version = check_version(pending, ObjectKey::Service(id), version).is_ok();
    let reply = update_service(pending, random, id, version, spec, kind)?;
    let after = stored(pending)?;
    if rollback != Rollback::No {
        pending.change(id, |service| service.is_held = false);
        let reverts_release = revert_canary_release(pending, random, &before, rollback);
        if reverts_release {
            return Ok(reply);
        }
    } else if before.spec == after.spec && has_current_version {
        // With an outdated version, the request may be a retry of the update that set this spec.
        pending.change(id, |service| service.is_spec_repeated = true);
    } else if before.spec.task != after.spec.task {
        update_hold(pending, &after);
        // An update wakes a service that has scaled to zero. Undo that if the service is held, so that it does not
        // start ahead of its dependencies.
        if before.is_asleep() && after.can_sleep() && after.canary.is_none() && stored(pending)?.is_held {
            pending.change(id, |service| service.scale.clone_from(&before.scale));
        }
    }
    // The history must not lead back to a canary that this update has discarded.
    let earlier = if before.spec.task == after.spec.task {
        &before.spec
    } else {
        before.stable_spec().0
    };
    add_to_history(pending, random, Some(earlier), Some(&after.spec));
    Ok(reply)
}

/// Starts the revert of the release that gave the service its canary. Returns false if the service has no canary, or no
/// such release is in progress.
fn revert_canary_release(
    pending: &mut PendingState,
    random: &mut Random,
    service: &Service,
    rollback: Rollback,
) -> bool {
    if service.canary.is_none() {
        return false;
    }
    let cause = failure(&service.spec.name, "the canary was rolled back by hand");
    let Some(step) = fail_release(pending.tables(), service, cause) else {
        return false;
    };
    execute(pending, random, step);
    if rollback == Rollback::KeepSecrets
        && let Some(stack) = service.spec.stack()
        && let Some(release) = pending.tables().active_revision(stack)
    {
        pending.change(release.id, |release| release.policy.keeps_secrets = true);
    }
    true
}

/// Removes a service.
pub(crate) fn remove(
    pending: &mut PendingState,
    random: &mut Random,
    reference: &str,
) -> Result<ControlReply, ControlError> {
    let service = find_service(pending.tables(), reference)?.clone();
    pending.remove(ObjectKey::Service(service.id));
    add_to_history(pending, random, Some(&service.spec), None);
    Ok(ControlReply::ServiceRemoved { warnings: Vec::new() })
}

/// Checks the labels that concern other services. The labels for one-off jobs and dependencies are checked only if they
/// change, because an earlier version of Shoal stored any value. `routes` are those of `spec`.
pub(super) fn check_labels(
    tables: &Tables,
    before: Option<&ServiceSpec>,
    spec: &ServiceSpec,
    routes: &ServiceRoutes,
) -> Result<(), ControlError> {
    let is_changed = |label| before.and_then(|before| before.labels.get(label)) != spec.labels.get(label);
    let invalid = |problem| ControlError::new(ControlErrorKind::Invalid, problem);
    if is_changed(ONE_OFF_OF) {
        return Err(invalid(format!(
            "only Shoal sets the label {ONE_OFF_OF}: use `shoal service run`"
        )));
    }
    // A return to an earlier spec is accepted even if that spec's label is invalid.
    let is_stored_as_is = spec.dependencies().is_err() && is_earlier_spec(tables, spec);
    if is_changed(DEPENDS_ON) && !is_stored_as_is {
        check_dependencies(tables, spec).map_err(invalid)?;
    }
    let are_routes_changed =
        before.is_none_or(|before| RouteSpec::labels(&before.labels).ne(RouteSpec::labels(&spec.labels)));
    if are_routes_changed {
        check_sign_in_services(tables, spec, routes).map_err(invalid)?;
    }
    check_virtual_ips(tables, spec).map_err(|error| invalid(error.into()))?;
    check_namespaces(tables, spec)
}

/// Refuses a request that only sets the replicas of an autoscaled service.
///
/// Two such requests are accepted, because they may not be meant as scaling: one for a service in a stack, which looks
/// like a redeploy, and one based on an older version, in which the client may have sent back an earlier count.
fn check_manual_scaling(service: &Service, seen: Version, spec: &ServiceSpec) -> Result<(), ControlError> {
    let Some(settings) = service.autoscale() else {
        return Ok(());
    };
    let is_deliberate = seen == service.meta.version && spec.stack().is_none() && spec.mode != service.mode();
    if !is_deliberate || !changes_only_mode(&service.spec, spec) {
        return Ok(());
    }
    let text = format!(
        "service {} is scaled by its label {AUTOSCALE}={}-{}: change or remove the label instead",
        spec.name, settings.min, settings.max
    );
    Err(ControlError::new(ControlErrorKind::FailedPrecondition, text))
}

fn changes_only_mode(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    if before.mode == after.mode {
        return false;
    }
    let mut with_new_mode = before.clone();
    with_new_mode.mode.clone_from(&after.mode);
    *after == with_new_mode
}

/// Holds the service's tasks back if its dependencies are not ready, and releases them otherwise.
fn update_hold(pending: &mut PendingState, service: &Service) {
    let is_held = dependencies(pending.tables(), &service.spec) != Readiness::Ready;
    if is_held != service.is_held {
        pending.change(service.id, |service| service.is_held = is_held);
    }
}

/// Adds a change of one service to its stack's history. Changes by one author in quick succession share a revision.
fn add_to_history(
    pending: &mut PendingState,
    random: &mut Random,
    before: Option<&ServiceSpec>,
    after: Option<&ServiceSpec>,
) {
    // A service whose stack label changes leaves one stack and joins another.
    if before
        .zip(after)
        .is_some_and(|(before, after)| before.stack() != after.stack())
    {
        add_to_history(pending, random, before, None);
        return add_to_history(pending, random, None, after);
    }
    let Some(spec) = after.or(before).filter(|spec| !spec.is_one_off()) else {
        return;
    };
    let Some(stack) = spec.stack() else { return };
    // Revisions need format version 7. Until all managers support it, no history is kept.
    if check_managers(pending.tables(), in_use(pending.tables()), FormatVersion::V7).is_err() {
        return;
    }
    if let Some(active) = pending.tables().active_revision(stack).cloned()
        && let Some(entry) = pending.tables().entry_named(active.id, &spec.name).cloned()
    {
        override_release(pending, &active, &entry, before, after);
    }
    if before == after {
        return;
    }
    if let (Some(before), Some(after)) = (before, after)
        && only_stops_or_starts(before, after)
    {
        return;
    }
    let tables = pending.tables();
    let can_share_revision = |last: &Arc<StackRevision>| {
        last.origin == RevisionOrigin::Direct
            && last.author == history::author(pending)
            && pending.now().since(last.since) < DIRECT_CHANGE_GAP
            && tables.entry_named(last.id, &spec.name).is_none()
            && tables.entries_of(last.id).len() < DIRECT_CHANGES_MAX
    };
    let revision = match tables.stack_revisions(stack).pop().filter(can_share_revision) {
        Some(last) => StackRevision {
            since: pending.now(),
            ..StackRevision::clone(&last)
        },
        None => history::next_revision(pending, unused_id(random, |id| tables.revision(*id).is_none()), stack),
    };
    let entry = history::new_entry(pending, random, revision.id, before, after);
    pending.put(RevisionEntry {
        stage: EntryStage::Applied(pending.now()),
        ..entry
    });
    pending.put(revision);
    history::trim(pending, stack);
}

/// Keeps the release in progress from undoing a request for one of its services. The release adopts a new replica
/// count, and any other change supersedes the release.
fn override_release(
    pending: &mut PendingState,
    active: &StackRevision,
    entry: &RevisionEntry,
    before: Option<&ServiceSpec>,
    after: Option<&ServiceSpec>,
) {
    if let (Some(before), Some(after)) = (before, after)
        && changes_only_mode(before, after)
    {
        if active.policy.is_atomic || !entry.is_applied() {
            pending.change(entry.id, |entry| {
                for spec in entry.before.iter_mut().chain(&mut entry.after) {
                    Arc::make_mut(spec).mode = after.mode.clone();
                }
            });
        }
        return;
    }
    let repeats_applied_spec = after == entry.after.as_deref() && before == after;
    if !repeats_applied_spec {
        history::supersede(pending, active, &[]);
    }
}
