//! Describes, as events, changes that are often mistakes and that no rule would notice afterwards: the removal of a
//! probed site, the end of backups, a standby copy or a job's schedule, a shorter retention, a release that takes a
//! volume or a probed path away, a second replica on the same data, and a rollback that takes a guard away.
//! [`refused_visitors`] has those that keep visitors out.
//!
//! Their commands print a warning at most, which a script hides. Each may be intended, so it gives one message
//! and no open problem.

use shoal_proto::model::{
    Cluster, Mount, MountKind, Problem, RevisionOrigin, RevisionState, Route, Rule, Service, ServiceSpec, Severity,
    StackRevision, Timestamp, UpdateState,
};
use shoal_syntax::label::{BACKUP_KEEP, BACKUP_SCHEDULE, BACKUP_SERVICES_TO, ROUTE, SCHEDULE, STOPPED};

use super::check::{problem, release_warning, sentence};
use super::lost_hosts::lost_hosts;
use super::lost_volumes::{self, DO_SOON, LACKS_DATA};
use super::refused_visitors;
use super::swarm::swarm_subject;
use super::task_fixes::RENAME_VOLUME;
use crate::backups::warnings::{
    for_ended_backups, newly_shared_volume, shorter_retention, shorter_retention_in, weaker_copies,
};
use crate::explain::remedies::{deploy_again, in_compose_file, one_replica};
use crate::labels::routes::effective_routes;
use crate::names::name_list;
use crate::predicates::update_state;
use crate::reconcile::job::is_scaled_to_zero;
use crate::releases::replaced_volumes::replaced_volumes;
use crate::releases::route_guards::{describe_reverted_guards, missing_routes, reverted_guards};
use crate::store::Tables;
use crate::volumes::default_backups;

/// Describes the removal of a service that had the last route of a probed host.
pub(super) fn of_removal(tables: &Tables, removed: &Service, now: Timestamp) -> Option<Problem> {
    let spec = &removed.spec;
    let mut lost = lost_hosts(tables, spec, &ServiceSpec::default());
    lost.extend(lost_paths(tables, spec, removed).iter().map(Route::to_string));
    // A revert removes the services that its release has created.
    let release = spec.stack().and_then(|stack| tables.active_revision(stack));
    if lost.is_empty() || release.is_some_and(|release| release.state == RevisionState::Reverting) {
        return None;
    }
    let hosts = name_list(lost);
    let title = format!(
        "Service {} was removed, which leaves {hosts} without a route",
        spec.name
    );
    let cause = format!("The visitors of {hosts} get errors, and its probe has ended.");
    let fix = match spec.stack() {
        Some(_) => format!(
            "If that was a mistake, {}. It uses the same volumes, unless they were removed too.",
            deploy_again(spec)
        ),
        None => "If that was a mistake, create the service again.".to_owned(),
    };
    Some(release_warning(removed, now, &title, &cause, &fix))
}

/// Describes an update that has ended a service's backups or schedule, changed the guards of its routes, or taken its
/// data away. An update that is part of a release may yet be reverted, so it is left to [`of_revision`].
pub(super) fn of_update(tables: &Tables, before: &Service, after: &Service, now: Timestamp) -> Vec<Problem> {
    let release = after.spec.stack().and_then(|stack| tables.active_revision(stack));
    if release.is_some_and(|release| tables.entry_named(release.id, &after.spec.name).is_some()) {
        return Vec::new();
    }
    let lost = of_rolled_back_guards(tables, before, after, now)
        .or_else(|| of_backups_or_schedule(tables, &before.spec, after, now));
    let mut warnings = Vec::from_iter(lost);
    let has_new_tasks = before.spec.task != after.spec.task && !is_automatic_rollback(before, after);
    if has_new_tasks && !was_last_changed_by_release(tables, after) {
        warnings.extend(lost_volumes::of_update(tables, before, after, now));
    }
    if let Some(earlier) = replaced_spec(tables, before, after) {
        warnings.extend(refused_visitors::of_routes(tables, earlier, after, now));
        warnings.extend(of_weaker_copies(tables, earlier, after, now));
        warnings.extend(of_second_replica(tables, earlier, after, now));
    }
    warnings
}

/// A release that does not wait for its updates has ended before them, and has had its own events.
fn was_last_changed_by_release(tables: &Tables, service: &Service) -> bool {
    let Some(stack) = service.spec.stack() else {
        return false;
    };
    let revisions = tables.stack_revisions(stack);
    let has_service = |revision: &StackRevision| tables.entry_named(revision.id, &service.spec.name).is_some();
    let last = revisions.iter().rfind(|revision| has_service(revision));
    last.is_some_and(|revision| revision.origin != RevisionOrigin::Direct)
}

fn is_automatic_rollback(before: &Service, after: &Service) -> bool {
    let cause = after.update_status.as_ref().and_then(|status| status.cause());
    cause.is_some_and(|cause| cause.reason.is_rollback()) && update_state(before) == Some(UpdateState::Updating)
}

/// Returns the spec that an update has replaced, once the update can no longer be rolled back automatically.
fn replaced_spec<'a>(tables: &Tables, before: &'a Service, after: &'a Service) -> Option<&'a ServiceSpec> {
    let has_ended = update_state(before) == Some(UpdateState::Updating)
        && matches!(update_state(after), Some(UpdateState::Completed | UpdateState::Paused));
    if has_ended {
        let earlier = after.previous_spec.as_deref()?;
        let is_news = earlier.task != after.spec.task && !was_last_changed_by_release(tables, after);
        return is_news.then_some(earlier);
    }
    (before.spec.task == after.spec.task).then_some(&before.spec)
}

/// Describes the guards of routes that the automatic rollback of an update has removed again.
fn of_rolled_back_guards(tables: &Tables, before: &Service, after: &Service, now: Timestamp) -> Option<Problem> {
    if !is_automatic_rollback(before, after) {
        return None;
    }
    let clause = describe_reverted_guards(reverted_guards(tables, &before.spec, Some(&after.spec)))?;
    let title = format!(
        "The rollback of service {} has undone a restriction of its routes",
        after.spec.name
    );
    let fix = "Set those labels again in an update of their own, and then repair the change that has failed.";
    Some(release_warning(after, now, &title, &sentence(&clause), fix))
}

/// Describes each service from which a finished release has taken a volume, a probed path, its backups or its schedule,
/// or whose routes it has restricted.
pub(super) fn of_revision(tables: &Tables, revision: &StackRevision, now: Timestamp) -> Vec<Problem> {
    if revision.state.is_active() || revision.state == RevisionState::Recorded {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for entry in tables.entries_of(revision.id) {
        if let Some(service) = tables.service_named(&entry.name)
            && let Some(before) = entry.before.as_deref()
        {
            warnings.extend(of_volumes(tables, revision, before, service, now));
            warnings.extend(refused_visitors::of_routes(tables, before, service, now));
            warnings.extend(of_paths(tables, revision, before, service, now));
            warnings.extend(of_backups_or_schedule(tables, before, service, now));
            warnings.extend(of_weaker_copies(tables, before, service, now));
            warnings.extend(of_second_replica(tables, before, service, now));
        }
    }
    warnings
}

fn of_volumes(
    tables: &Tables,
    revision: &StackRevision,
    before: &ServiceSpec,
    service: &Service,
    now: Timestamp,
) -> Option<Problem> {
    let name = &service.spec.name;
    let changes = replaced_volumes(before, &service.spec);
    if changes.is_empty() {
        return None;
    }
    let loses_volume = |from: &ServiceSpec, to: &ServiceSpec| !replaced_volumes(from, to).is_empty();
    if is_repair(tables, revision, &service.spec, loses_volume) || follows_device(tables, revision, before, service) {
        return None;
    }
    let title = format!("Service {name} {LACKS_DATA}");
    let cause = format!(
        "Since revision {} of stack {}, {}.",
        revision.number,
        revision.stack,
        changes.join(". Also, ")
    );
    let fix = format!(
        "If that was a mistake, undo that edit, and {}. {DO_SOON}",
        deploy_again(&service.spec)
    );
    Some(release_warning(service, now, &title, &cause, &fix))
}

/// Returns whether the release has given another device or share to a service, as its alert advised. A volume must be
/// renamed for that, and the data is on the device.
fn follows_device(tables: &Tables, revision: &StackRevision, before: &ServiceSpec, service: &Service) -> bool {
    let has_device = |mount: &Mount| match &mount.kind {
        MountKind::Volume { options, .. } => options.driver_options.contains_key("device"),
        _ => false,
    };
    let new_mounts = &service.spec.task.container.mounts;
    let mut replaced = before
        .task
        .container
        .mounts
        .iter()
        .filter(|old| !new_mounts.contains(old));
    let has_only_new_devices =
        replaced.all(|old| has_device(old) && new_mounts.iter().any(|new| new.target == old.target && has_device(new)));
    let released_at = revision.meta.created_at;
    let was_advised = tables.problem_records().any(|record| {
        let problem = &record.problem;
        let was_open = problem.since < released_at && record.end.is_none_or(|end| end.at >= released_at);
        was_open && problem.fix.contains(RENAME_VOLUME) && problem.subject.service == service.spec.name
    });
    has_only_new_devices && was_advised
}

/// Describes a probed route that has gone while its host keeps others. `lost_hosts` reports the loss of a whole host.
fn of_paths(
    tables: &Tables,
    revision: &StackRevision,
    before: &ServiceSpec,
    service: &Service,
    now: Timestamp,
) -> Option<Problem> {
    let name = &service.spec.name;
    let lost = lost_paths(tables, before, service).into_iter().next()?;
    let loses_route = |from: &ServiceSpec, to: &ServiceSpec| !missing_routes(from, Some(to)).is_empty();
    if is_repair(tables, revision, &service.spec, loses_route) {
        return None;
    }
    let title = format!("Service {name} no longer serves {lost}");
    let cause = format!(
        "Revision {} of stack {} removed that route, with its probe. Its requests now go to another service, or get 404.",
        revision.number, revision.stack
    );
    let fix = format!(
        "If that was a mistake, correct the label {ROUTE}, and {}.",
        deploy_again(&service.spec)
    );
    Some(release_warning(service, now, &title, &cause, &fix))
}

fn lost_paths(tables: &Tables, before: &ServiceSpec, service: &Service) -> Vec<Route> {
    let routes = effective_routes(before);
    let probed = routes.probes().map(|(route, _)| route);
    probed
        .filter(|route| is_lost_path(tables, service, route))
        .cloned()
        .collect()
}

/// Returns whether the route's host has routes, but none for its path, and `service` has no wider one.
fn is_lost_path(tables: &Tables, service: &Service, lost: &Route) -> bool {
    let mut has_routes = false;
    for (owner, spec, _) in tables.host_services(&lost.host) {
        has_routes = true;
        for route in spec.routes.iter().filter(|route| route.host == lost.host) {
            let is_wider = lost.path.starts_with(&format!("{}/", route.path));
            if route.path == lost.path || (is_wider && owner.id == service.id) {
                return false;
            }
        }
    }
    has_routes
}

/// Returns whether the revision is a rollback, or restores the volume or the route that an earlier revision removed.
/// `is_loss` returns whether a change from one spec to another removes one. It also holds for the correction of a wrong
/// name, so the history must distinguish the two.
fn is_repair(
    tables: &Tables,
    revision: &StackRevision,
    present: &ServiceSpec,
    is_loss: impl Fn(&ServiceSpec, &ServiceSpec) -> bool,
) -> bool {
    if revision.origin != RevisionOrigin::Deploy {
        return true;
    }
    // The specs before each loss that has not been undone, oldest first.
    let mut before_losses: Vec<&ServiceSpec> = Vec::new();
    for earlier in tables.stack_revisions(&revision.stack) {
        if earlier.number < revision.number
            && earlier.state != RevisionState::Reverted
            && let Some(entry) = tables.entry_named(earlier.id, &present.name)
            && let (Some(before), Some(after)) = (entry.before.as_deref(), entry.after.as_deref())
        {
            if let Some(restored) = before_losses.iter().position(|good| !is_loss(good, after)) {
                before_losses.truncate(restored);
            } else if is_loss(before, after) {
                before_losses.push(before);
            }
        }
    }
    before_losses.iter().any(|good| !is_loss(good, present))
}

fn of_weaker_copies(tables: &Tables, before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    let losses = weaker_copies(tables, before, &service.spec);
    if losses.is_empty() {
        return None;
    }
    let title = format!("The data of service {} is now less protected", service.spec.name);
    let cause = format!("A change of its labels {}.", losses.join(", and "));
    let fix = "If that was a mistake, add the labels again; a stack file needs them under deploy.labels. Then check \
               `shoal backup status`.";
    Some(release_warning(service, now, &title, &cause, fix))
}

fn of_second_replica(tables: &Tables, before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    // A service that returns from 0 replicas usually gets the number that it had.
    if before.mode.replicas() != Some(1) {
        return None;
    }
    let volume = newly_shared_volume(tables, before, &service.spec)?;
    let name = &service.spec.name;
    let title = format!("Service {name} now has several replicas with volume {volume}");
    let cause = "It was scaled up from one replica. Replicas on one node share the volume, which can corrupt a database, \
                 and those on different nodes each have their own data.";
    let keep = in_compose_file(&service.spec, "deploy.replicas", "1");
    let fix = format!(
        "Unless the program allows this, run `shoal service scale {name}=1` now{keep}. That deletes no volume. What the \
         replicas on other nodes have written stays in the volumes there, so export it if you need it."
    );
    Some(release_warning(service, now, &title, cause, &fix))
}

fn of_backups_or_schedule(tables: &Tables, before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    let after = &service.spec;
    let name = &after.name;
    if let Some(remedy) = for_ended_backups(tables, before, after) {
        let title = format!("Service {name} is no longer backed up");
        let cause = "A change of its labels has ended its backups. The earlier ones stay in their repository.";
        let fix = format!("If that was a mistake, {remedy}. Then check `shoal backup status`.");
        return Some(release_warning(service, now, &title, cause, &fix));
    }
    if let Some([old, new]) = shorter_retention(tables, before, after) {
        let title = format!("Service {name} now keeps fewer backups");
        let cause =
            format!("Its retention has changed from {old} to {new}. Its next scheduled backup removes the others.");
        let fix = format!("If that was a mistake, undo the change of the label {BACKUP_KEEP} before that backup.");
        return Some(release_warning(service, now, &title, &cause, &fix));
    }
    if after.labels.contains_key(SCHEDULE) && is_scaled_to_zero(after) && !is_scaled_to_zero(before) {
        let title = format!("Job {name} no longer runs");
        let cause = "It was scaled to 0, so its scheduled runs are skipped.";
        let fix = format!(
            "To let it run again, {}. A running task continues, without retries; `shoal service update --label-add \
             {STOPPED}=true {name}` ends it.",
            one_replica(after)
        );
        return Some(release_warning(service, now, &title, cause, &fix));
    }
    if !before.labels.contains_key(SCHEDULE) || after.labels.contains_key(SCHEDULE) {
        return None;
    }
    let title = format!("Job {name} is no longer scheduled");
    let cause = if after.task.container.labels.contains_key(SCHEDULE) {
        format!("The label {SCHEDULE} has moved from the service to its containers, where it has no effect.")
    } else {
        format!("The label {SCHEDULE} was removed.")
    };
    let fix = "If that was a mistake, add the label again; a stack file needs it under deploy.labels.";
    Some(release_warning(service, now, &title, &cause, fix))
}

/// Describes the end of the default backups, or a shorter retention in the swarm's labels.
pub(super) fn of_cluster(tables: &Tables, before: &Cluster, now: Timestamp) -> Option<Problem> {
    let after = tables.cluster()?;
    // A `backup enable` that fails takes its labels back.
    let has_backups = tables
        .backup_record_of("", 0)
        .is_some_and(|state| state.backup.is_some());
    if before.spec.labels == after.spec.labels || !has_backups {
        return None;
    }
    let (title, cause, fix) =
        if before.spec.labels.contains_key(BACKUP_SERVICES_TO) && !default_backups::is_enabled(tables) {
            describe_disabled(before)
        } else {
            let [old, new] = shorter_retention_in(&before.spec.labels, &after.spec.labels)?;
            (
                "The swarm now keeps fewer backups",
                format!("Its retention has changed from {old} to {new}. The next scheduled backups remove the others."),
                format!(
                    "If that was a mistake, run `shoal swarm update --backup-keep '{}'` before then.",
                    before.spec.labels.get(BACKUP_KEEP).map_or("", String::as_str)
                ),
            )
        };
    Some(Problem {
        severity: Severity::Warning,
        ..problem(Rule::Release, swarm_subject(tables), now, title, &cause, &fix)
    })
}

/// Returns the title, the cause and the fix for the end of the default backups.
fn describe_disabled(before: &Cluster) -> (&'static str, String, String) {
    let title = "The swarm's default backups were turned off";
    let cause =
        "Only services with their own repository are still backed up. The earlier backups stay in their storage.";
    let mut flags = String::new();
    for (flag, key) in [("--schedule", BACKUP_SCHEDULE), ("--keep", BACKUP_KEEP)] {
        let value = before.spec.labels.get(key).map_or("", String::as_str);
        flags += &format!(" {flag} '{value}'");
    }
    let fix = format!(
        "If that was a mistake, or when the pause is over, run shoal backup enable LOCATION --output FILE{flags}, with \
         the earlier location and recovery file. `shoal backup status` lists the data that has no backup."
    );
    (title, cause.to_owned(), fix)
}
