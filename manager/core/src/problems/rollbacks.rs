//! Finds the release after which a service or its route began to fail, and the command that undoes it.
//!
//! The command returns to a spec that is known to have worked. It names its revision, because the default of
//! `stack rollback` moves with every release and revert, and a message may be read much later.

use std::borrow::Cow;
use std::sync::Arc;

use shoal_proto::model::{
    EntryStage, RevisionEntry, RevisionOrigin, RevisionState, Rule, Service, ServiceSpec, Severity, StackRevision,
    Timestamp, UpdateState,
};
use shoal_syntax::label::SCHEDULE;

use super::addresses::unresolved;
use super::spec_changes::{changes, has_other_tasks, risky_changes, serves_differently};
use super::task_fixes::is_safe_to_paste;
use super::undo::{caution_for_update, guard_warning, rotation_reminder, service_rollback, stack_rollback};
use crate::limits::{
    DEPENDENCIES_NAMED_MAX, EXIT_RECENT, INCIDENT_WINDOW, RELEASE_SEEMS_GOOD, RELEASE_SUSPECTED, ROUTE_RELEASE_PROVEN,
    ROUTE_RELEASE_SUSPECTED,
};
use crate::names::utc;
use crate::predicates::{has_failed, update_state};
use crate::releases::has_run_job;
use crate::store::Tables;

const THAT_RELEASE: &str = "that release";
const SUSPECT_MIGRATION: &str = "A rollback does not undo what its pre_start step or job did to the data, so if the \
    earlier version fails too, undo or correct that migration.";

/// The sentences that a finding gains if a release may have caused it.
pub(super) struct Suspicion {
    pub(super) cause: String,
    pub(super) fix: String,
    /// Without a command, the fix comes after all other advice.
    pub(super) has_command: bool,
    /// When the change was fully in effect. `None` if it is not yet, or if more than its time points to it.
    pub(super) rolled_out_at: Option<Timestamp>,
}

impl Suspicion {
    /// Returns whether a route's errors, first reported at `onset`, followed the change closely enough to blame it.
    pub(super) fn explains(&self, onset: Timestamp) -> bool {
        self.rolled_out_at.is_none_or(|at| onset < at + ROUTE_RELEASE_PROVEN)
    }
}

/// Returns whether the change from one spec to another can cause the failure.
type Differs = fn(&ServiceSpec, &ServiceSpec) -> bool;

/// The first deploy or update since the service was known to work.
struct Culprit<'a> {
    name: String,
    fix: String,
    has_command: bool,
    /// The spec before it.
    earlier: Cow<'a, ServiceSpec>,
    /// The spec that it set, if that is known. The service may have been changed again since.
    released: Option<&'a ServiceSpec>,
    at: Timestamp,
    /// The time of the last release before the failure, which may be a later one.
    last_at: Timestamp,
    /// What to try if undoing this change does not help.
    fallback: Option<String>,
}

impl Culprit<'_> {
    fn describe(self, tables: &Tables, service: &Service) -> Suspicion {
        let released = self.released.unwrap_or(&service.spec);
        let mut parts = risky_changes(tables, &self.earlier, released);
        let later = changes(released, &service.spec);
        if has_other_tasks(released, &service.spec) && !parts.contains(&later) {
            parts.push(format!("since then, {later}"));
        }
        let changes = parts.join("; ");
        let mut fix = self.fix;
        if let Some(reminder) = rotation_reminder(&self.earlier, &service.spec) {
            fix = format!("{fix} {reminder}");
        }
        if let Some(fallback) = self.fallback {
            fix = format!("{fix} {fallback}");
        }
        Suspicion {
            cause: format!("This began after {} at {} ({changes}).", self.name, utc(self.at)),
            fix,
            has_command: self.has_command,
            rolled_out_at: rollout_end(service, self.last_at),
        }
    }
}

/// Returns when the release had replaced the service's tasks, or `None` if it has not yet.
fn rollout_end(service: &Service, released_at: Timestamp) -> Option<Timestamp> {
    // The status may be that of a later update, such as a restart.
    match &service.update_status {
        Some(status) if status.started_at < released_at + INCIDENT_WINDOW => {
            status.completed_at.map(|at| at.max(released_at))
        }
        Some(_) | None => Some(released_at),
    }
}

/// Names the release that changed the service's tasks, if it is recent and the service was not failing before it.
pub(super) fn suspected_release(tables: &Tables, service: &Service, now: Timestamp) -> Option<Suspicion> {
    // Nothing else tells when the tasks of a service outside a stack were changed.
    if service.spec.stack().is_none() && service.update_status.is_none() {
        return None;
    }
    let culprit = find_culprit(tables, service, now, has_other_tasks)?;
    let is_recent = now.since(culprit.at) < RELEASE_SUSPECTED;
    let restored_at = tables.cluster().and_then(|cluster| cluster.restored_at);
    let precedes_restore = restored_at.is_some_and(|restored_at| culprit.at < restored_at);
    if !is_recent || precedes_restore || was_failing_before(tables, service, culprit.at) {
        return None;
    }
    Some(culprit.describe(tables, service))
}

/// Names the release that changed the service's tasks or route labels shortly before its clients began to fail.
pub(super) fn release_before_errors(tables: &Tables, service: &Service, since: Timestamp) -> Option<Suspicion> {
    let culprit = find_culprit(tables, service, since, serves_differently)?;
    if culprit.last_at > since || since.since(culprit.last_at) >= ROUTE_RELEASE_SUSPECTED {
        return None;
    }
    if was_repair(tables, service, culprit.last_at) {
        return None;
    }
    Some(culprit.describe(tables, service))
}

/// Names the release that changed the service's tasks between the last success of some work and its first failure.
pub(super) fn release_between(
    tables: &Tables,
    service: &Service,
    succeeded_at: Timestamp,
    failed_at: Timestamp,
) -> Option<Suspicion> {
    let culprit = find_culprit(tables, service, failed_at, has_other_tasks)?;
    let is_between = succeeded_at < culprit.at && culprit.last_at <= failed_at;
    is_between.then(|| culprit.describe(tables, service))
}

/// Returns when a user last rolled the service or its stack back.
pub(super) fn last_rollback_at(tables: &Tables, service: &Service) -> Option<Timestamp> {
    let mut times = Vec::new();
    if let Some(status) = &service.update_status
        && matches!(
            status.state,
            UpdateState::RollbackStarted | UpdateState::RollbackCompleted
        )
        && status.cause().is_none()
    {
        times.push(status.started_at);
    }
    for revision in tables.stack_revisions(service.spec.stack().unwrap_or_default()) {
        if is_users_rollback(&revision) && tables.entry_named(revision.id, &service.spec.name).is_some() {
            times.push(revision.meta.created_at);
        }
    }
    times.into_iter().max()
}

pub(super) fn is_users_rollback(revision: &StackRevision) -> bool {
    matches!(revision.origin, RevisionOrigin::Rollback(_)) && revision.failure.is_none()
}

/// Names a rollback after which the site began to fail, as when a second person has undone the first one's. The errors
/// were first reported at `onset`.
pub(super) fn rollback_before_errors(tables: &Tables, service: &Service, onset: Timestamp) -> Option<Suspicion> {
    let at = last_rollback_at(tables, service)?;
    let replaced = service.previous_spec.as_deref()?;
    let is_last_change = service.update_status.as_ref()?.started_at < at + INCIDENT_WINDOW;
    let follows_closely = at < onset && onset.since(at) < ROUTE_RELEASE_PROVEN;
    if !is_last_change
        || !follows_closely
        || !serves_differently(replaced, &service.spec)
        || was_repair(tables, service, at)
    {
        return None;
    }
    Some(Suspicion {
        cause: format!(
            "This began after a rollback at {} ({}).",
            utc(at),
            changes(replaced, &service.spec)
        ),
        fix: format!(
            "Check whether the version before it worked. {}",
            service_rollback(tables, service, "that rollback")
        ),
        has_command: true,
        rolled_out_at: None,
    })
}

/// Returns when a release last changed the service's tasks or route labels, unless it was rolled back.
pub(super) fn last_release_at(tables: &Tables, service: &Service, now: Timestamp) -> Option<Timestamp> {
    find_culprit(tables, service, now, serves_differently).map(|culprit| culprit.last_at)
}

/// Returns whether a site of the service was failing at the time of a release, and has recovered since. The release has
/// then been seen to work, and its rollback may return to the broken version.
pub(super) fn was_repair(tables: &Tables, service: &Service, released_at: Timestamp) -> bool {
    recovery_after(tables, service, released_at).is_some()
}

/// Returns when the service's sites recovered from the errors that they had at the time of a release.
fn recovery_after(tables: &Tables, service: &Service, released_at: Timestamp) -> Option<Timestamp> {
    let mut recovered_at = None;
    for record in tables.problem_records() {
        let problem = &record.problem;
        let is_of_site = problem.rule == Rule::RouteErrors && problem.subject.service == service.spec.name;
        if !is_of_site || problem.since >= released_at {
            continue;
        }
        match record.end {
            // A release that removes the failing route has repaired nothing.
            Some(end) if end.at >= released_at && !end.is_removed => recovered_at = recovered_at.max(Some(end.at)),
            None if problem.severity == Severity::Critical => return None,
            Some(_) | None => {}
        }
    }
    recovered_at
}

/// Names the recent release that changed the service's constraints.
pub(super) fn release_of_placement(tables: &Tables, service: &Service, now: Timestamp) -> Option<Suspicion> {
    let previous = service.previous_spec.as_deref()?;
    if previous.task.placement.constraints == service.spec.task.placement.constraints {
        return None;
    }
    release_before_errors(tables, service, now).filter(|release| release.has_command)
}

/// Names the release that removed, added or rescheduled other services of the stack shortly before this one began
/// to fail.
pub(super) fn release_of_stack(tables: &Tables, service: &Service, since: Timestamp) -> Option<Suspicion> {
    release_of_neighbours(tables, service, since, |revision, entry| {
        change_of_neighbour(tables, revision, entry)
    })
}

/// Like [`release_of_stack`], for a release that removed a service.
pub(super) fn removal_from_stack(tables: &Tables, service: &Service, since: Timestamp) -> Option<Suspicion> {
    release_of_neighbours(tables, service, since, |_, entry| removal_of_neighbour(tables, entry))
}

/// `describe` returns `None` for an entry that cannot cause the failure.
fn release_of_neighbours(
    tables: &Tables,
    service: &Service,
    since: Timestamp,
    describe: impl Fn(&StackRevision, &RevisionEntry) -> Option<String>,
) -> Option<Suspicion> {
    let mut revisions = tables.stack_revisions(service.spec.stack()?);
    revisions.retain(|revision| !matches!(revision.state, RevisionState::Reverting | RevisionState::Reverted));
    for (index, revision) in revisions.iter().enumerate().rev() {
        let at = revision.meta.created_at;
        // A rollback to a revision from before the service would remove it.
        if matches!(revision.origin, RevisionOrigin::Rollback(_)) || at <= service.meta.created_at {
            break;
        }
        if at > since {
            continue;
        }
        if since.since(at) >= ROUTE_RELEASE_SUSPECTED {
            break;
        }
        let entries = tables.entries_of(revision.id);
        let differences: Vec<String> = entries
            .iter()
            .filter_map(|entry| describe(revision, entry))
            .take(DEPENDENCIES_NAMED_MAX)
            .collect();
        if differences.is_empty() || was_failing_before(tables, service, at) {
            continue;
        }
        let target = revisions[..index].iter().rfind(|older| is_good_target(tables, older))?;
        let mut undone = revisions.iter().filter(|later| later.number > target.number);
        if undone.any(|later| {
            tables
                .entry_named(later.id, &service.spec.name)
                .is_some_and(|entry| entry.before.is_none())
        }) {
            break;
        }
        return Some(Suspicion {
            cause: format!(
                "This began after {} at {} ({}).",
                revision_name(revision),
                utc(at),
                differences.join(", ")
            ),
            fix: stack_rollback(tables, target, &revisions[index + 1..], &service.spec, None),
            has_command: true,
            rolled_out_at: Some(at),
        });
    }
    None
}

/// Says how to undo the release that created the service shortly before `since`.
pub(super) fn undo_creation(tables: &Tables, service: &Service, since: Timestamp) -> Option<String> {
    let revisions = tables.stack_revisions(service.spec.stack()?);
    let is_creation = |revision: &Arc<StackRevision>| {
        let entry = tables.entry_named(revision.id, &service.spec.name);
        entry.is_some_and(|entry| entry.before.is_none())
    };
    let index = revisions.iter().rposition(is_creation)?;
    if since.since(revisions[index].meta.created_at) >= ROUTE_RELEASE_SUSPECTED {
        return None;
    }
    let target = revisions[..index].iter().rfind(|older| is_good_target(tables, older))?;
    let later = &revisions[index + 1..];
    Some(stack_rollback(tables, target, later, &service.spec, None))
}

/// Names a host that no service answers to, or else one of the `external` services that was updated shortly before
/// `since`. It does not say how, because the reader may have no access to that stack.
pub(super) fn change_elsewhere(
    tables: &Tables,
    service: &Service,
    external: &[&Service],
    since: Timestamp,
) -> Option<Suspicion> {
    if let Some((cause, fix)) = unresolved(tables, &service.spec) {
        return Some(Suspicion {
            cause,
            fix,
            has_command: true,
            rolled_out_at: None,
        });
    }
    for other in external {
        if let Some(previous) = other.previous_spec.as_deref()
            && has_other_tasks(previous, &other.spec)
            && let Some(release) = release_before_errors(tables, other, since)
        {
            return Some(Suspicion {
                cause: format!(
                    "Its settings name service {}, which was updated just before.",
                    other.spec.name
                ),
                fix: service_rollback(tables, other, THAT_RELEASE),
                has_command: true,
                rolled_out_at: release.rolled_out_at,
            });
        }
    }
    None
}

/// Describes an entry that has removed, added or rescheduled its service, unless that was undone or undoes a removal.
fn change_of_neighbour(tables: &Tables, revision: &StackRevision, entry: &RevisionEntry) -> Option<String> {
    let exists = tables.service_named(&entry.name).is_some();
    // Docker's client creates a stack's services one by one.
    let is_deploy = revision.origin != RevisionOrigin::Direct;
    match (&entry.before, &entry.after) {
        (Some(_), None) => removal_of_neighbour(tables, entry),
        (None, Some(_)) if exists && is_deploy && !was_removed(tables, &revision.stack, &entry.name) => {
            Some(format!("added {}", entry.name))
        }
        (Some(before), Some(after)) if exists && has_new_schedule(before, after) => {
            Some(format!("changed the schedule of job {}", entry.name))
        }
        _ => None,
    }
}

fn removal_of_neighbour(tables: &Tables, entry: &RevisionEntry) -> Option<String> {
    let was_server = !entry.before.as_ref()?.mode.is_job();
    let is_removed = entry.after.is_none() && tables.service_named(&entry.name).is_none();
    (was_server && is_removed).then(|| format!("removed {}", entry.name))
}

fn has_new_schedule(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    after.labels.contains_key(SCHEDULE) && before.labels.get(SCHEDULE) != after.labels.get(SCHEDULE)
}

/// Returns whether a stored revision of the stack has removed a service with this name.
pub(super) fn was_removed(tables: &Tables, stack: &str, name: &str) -> bool {
    let revisions = tables.stack_revisions(stack);
    let mut entries = revisions
        .iter()
        .filter_map(|revision| tables.entry_named(revision.id, name));
    entries.any(|entry| entry.before.is_some() && entry.after.is_none())
}

pub(super) fn revision_name(revision: &StackRevision) -> String {
    format!(
        "revision {} of stack {}{}",
        revision.number,
        revision.stack,
        by_author(revision)
    )
}

/// Continues a sentence. It is empty if the author is unknown.
pub(super) fn by_author(revision: &StackRevision) -> String {
    if revision.author.is_empty() {
        return String::new();
    }
    format!(" by {}", revision.author)
}

fn find_culprit<'a>(
    tables: &'a Tables,
    service: &'a Service,
    since: Timestamp,
    differs: Differs,
) -> Option<Culprit<'a>> {
    if !matches!(
        update_state(service),
        None | Some(UpdateState::Updating | UpdateState::Paused | UpdateState::Completed)
    ) {
        return None;
    }
    let culprit = if service.spec.stack().is_some() {
        first_unproven_revision(tables, service, since, differs)?
    } else {
        first_unproven_update(tables, service, since)?
    };
    differs(&culprit.earlier, &service.spec).then_some(culprit)
}

/// Goes back through the updates of a service outside a stack, until one has worked for long enough to show a failure.
/// Only the stored tasks have the specs before the previous one.
fn first_unproven_update<'a>(tables: &Tables, service: &'a Service, since: Timestamp) -> Option<Culprit<'a>> {
    let previous = service.previous_spec.as_deref()?;
    let at = service
        .update_status
        .as_ref()
        .map_or(service.meta.updated_at, |status| status.started_at);
    let mut culprit = Culprit {
        name: "the update".to_owned(),
        fix: service_rollback(tables, service, THAT_RELEASE),
        has_command: true,
        earlier: Cow::Borrowed(previous),
        released: None,
        at,
        last_at: at,
        fallback: None,
    };
    let mut tasks: Vec<_> = tables.service_tasks(service.id).collect();
    tasks.sort_by_key(|task| task.meta.created_at);
    // The spec with which the failure began, if later updates have replaced it.
    let mut at_onset = None;
    while let Some(first) = tasks.iter().position(|task| *task.spec == culprit.earlier.task) {
        let began_at = tasks[first].meta.created_at;
        tasks.truncate(first);
        let Some(older) = tasks.last() else { break };
        let has_failed_early = tables.service_tasks(service.id).any(|task| {
            has_failed(task) && *task.spec == culprit.earlier.task && task.status.timestamp < began_at + INCIDENT_WINDOW
        });
        let was_broken = culprit.at > since || (has_failed_early && was_failing_before(tables, service, culprit.at));
        let is_proven = !was_broken && began_at + INCIDENT_WINDOW <= culprit.at;
        // If the older spec was failing, the update after it may have been the repair.
        if is_proven || (has_failed(older) && !was_broken) {
            break;
        }
        if culprit.last_at > since {
            culprit.last_at = began_at;
            at_onset = Some(culprit.earlier.clone());
        }
        culprit.earlier.to_mut().task.clone_from(older.spec.as_ref());
        culprit.at = began_at;
    }
    if at_onset.is_some_and(|spec| !has_other_tasks(&culprit.earlier, &spec)) {
        return None;
    }
    if has_other_tasks(&culprit.earlier, previous) {
        let fix = undo_updates(tables, service, previous, &culprit.earlier);
        culprit.has_command = fix.is_some();
        culprit.fix = fix.unwrap_or_else(|| {
            "If the failure stays, set the values from before that update again. A rollback does not reach them."
                .to_owned()
        });
    }
    Some(culprit)
}

/// Says how to return to the spec `good`, which is older than the one that a rollback restores. Returns `None`
/// if no command gets any closer to it.
fn undo_updates(tables: &Tables, service: &Service, previous: &ServiceSpec, good: &ServiceSpec) -> Option<String> {
    let name = &service.spec.name;
    let image = &good.task.container.image;
    let is_image_enough = |spec: &ServiceSpec| {
        let mut restored = spec.clone();
        restored.task.container.image.clone_from(image);
        !serves_differently(good, &restored) && image.split('@').all(is_safe_to_paste)
    };
    let update = format!("shoal service update --image '{image}' {name}");
    let caution = caution_for_update(tables, &service.spec, good);
    if is_image_enough(&service.spec) {
        return Some(format!("{caution}To undo the updates since then, run `{update}`."));
    }
    if guard_warning(service, Some(previous)).is_some() {
        return Some(service_rollback(tables, service, THAT_RELEASE));
    }
    if is_image_enough(previous) {
        return Some(format!(
            "{caution}To undo the updates since then, run `shoal service rollback --detach {name} && {update}`."
        ));
    }
    let remaining = changes(good, previous);
    if !serves_differently(previous, &service.spec) {
        return None;
    }
    Some(format!(
        "{caution}`shoal service rollback {name}` undoes only the last update. If the failure stays, also set the values from \
         before the earlier update ({remaining})."
    ))
}

/// Goes back through the revisions that changed the service, until one has worked for long enough to show a failure.
/// One that has worked only briefly is the second suspect. A rollback is never blamed.
fn first_unproven_revision<'a>(
    tables: &'a Tables,
    service: &Service,
    since: Timestamp,
    differs: Differs,
) -> Option<Culprit<'a>> {
    let mut revisions = tables.stack_revisions(service.spec.stack()?);
    revisions.retain(|revision| !matches!(revision.state, RevisionState::Reverting | RevisionState::Reverted));
    // The newest comes first.
    let mut culprits: Vec<Culprit<'a>> = Vec::new();
    // The position of the newest one that has replaced a revision which seemed to work.
    let mut likeliest = None;
    for (index, revision) in revisions.iter().enumerate().rev() {
        let Some(entry) = tables.entry_named(revision.id, &service.spec.name) else {
            continue;
        };
        let EntryStage::Applied(at) = entry.stage else { continue };
        let Some(earlier) = entry.before.as_deref() else { break };
        if entry.after.as_deref().is_some_and(|after| !differs(earlier, after)) {
            continue;
        }
        if matches!(revision.origin, RevisionOrigin::Rollback(_)) {
            break;
        }
        let mut last_at = at;
        // The errors may begin while the release restarts the database, before it has reached this service.
        if revision.origin != RevisionOrigin::Direct && (revision.meta.created_at..at).contains(&since) {
            last_at = since;
        }
        if let Some(next) = culprits.last() {
            let was_broken = next.at > since || was_failing_before(tables, service, next.at);
            let has_repaired = recovery_after(tables, service, at).is_some_and(|recovered_at| recovered_at <= next.at);
            if !was_broken && (has_repaired || next.at.since(at) >= INCIDENT_WINDOW) {
                break;
            }
            if !was_broken && next.at.since(at) >= RELEASE_SEEMS_GOOD {
                likeliest.get_or_insert(culprits.len() - 1);
            }
            if next.last_at <= since {
                last_at = next.last_at;
            }
        }
        // If this revision was undone before the failure, as by `service rollback`, the one after that is to blame.
        let starts_alike = |later: &Culprit<'_>| later.at <= since && !differs(earlier, &later.earlier);
        if let Some(position) = culprits.iter().position(starts_alike) {
            culprits.truncate(position + 1);
            break;
        }
        let Some(mut fix) = undo_advice(tables, service, earlier, &revisions, index) else {
            break;
        };
        if entry.is_kept {
            fix.insert_str(
                0,
                "Back up the service's data first, because the newer image may have converted it. ",
            );
        }
        if tables.entries_of(revision.id).iter().any(|entry| has_run_job(entry)) {
            fix = format!("{fix} {SUSPECT_MIGRATION}");
        }
        culprits.push(Culprit {
            name: revision_name(revision),
            fix,
            has_command: true,
            earlier: Cow::Borrowed(earlier),
            released: entry.after.as_deref(),
            at,
            last_at,
            fallback: None,
        });
    }
    choose_culprit(service, culprits, likeliest, since, differs)
}

/// Returns the first suspect, with the second as its fallback. The newest of the `culprits` comes first.
fn choose_culprit<'a>(
    service: &Service,
    mut culprits: Vec<Culprit<'a>>,
    likeliest: Option<usize>,
    since: Timestamp,
    differs: Differs,
) -> Option<Culprit<'a>> {
    let mut oldest = culprits.pop()?;
    let Some(index) = likeliest else {
        // Only a stack's rollback keeps its target once the first one has been run.
        let rolls_stack_back = |culprit: &Culprit<'_>| culprit.fix.contains("`shoal stack rollback ");
        if let Some(last) = culprits.iter().find(|later| later.at <= since)
            && rolls_stack_back(&oldest)
            && rolls_stack_back(last)
        {
            oldest.fallback = Some(format!(
                "If that release has worked, or the failure stays, suspect {}, which followed it at once. {}",
                last.name, last.fix
            ));
        }
        return Some(oldest);
    };
    let Some(mut likeliest) = culprits.into_iter().nth(index) else {
        return Some(oldest);
    };
    // The failing release may itself have returned to the spec before the older suspect.
    if !differs(&oldest.earlier, &service.spec) {
        return Some(likeliest);
    }
    likeliest.fallback = Some(format!(
        "If the failure stays, suspect {}, which came shortly before. {}",
        oldest.name, oldest.fix
    ));
    Some(likeliest)
}

/// Says how to undo `revisions[index]`, before which the service had the spec `earlier`. If possible, that leaves the
/// later releases of other services in place.
fn undo_advice(
    tables: &Tables,
    service: &Service,
    earlier: &ServiceSpec,
    revisions: &[Arc<StackRevision>],
    index: usize,
) -> Option<String> {
    let target = revisions[..index].iter().rfind(|older| is_good_target(tables, older));
    let has_later = index + 1 < revisions.len();
    let is_direct = revisions[index].origin == RevisionOrigin::Direct;
    let is_previous = service.previous_spec.as_deref() == Some(earlier);
    if is_previous && (is_direct || has_later || target.is_none()) {
        return Some(service_rollback(tables, service, THAT_RELEASE));
    }
    let later = &revisions[index + 1..];
    Some(stack_rollback(tables, target?, later, &service.spec, Some(earlier)))
}

/// Returns whether the revision was applied in full, and neither failed nor was interrupted.
pub(super) fn is_good_target(tables: &Tables, revision: &StackRevision) -> bool {
    let was_interrupted = revision.policy.is_atomic && revision.state == RevisionState::Superseded;
    let is_applied = tables.entries_of(revision.id).iter().all(|entry| entry.is_applied());
    revision.failure.is_none() && !was_interrupted && is_applied
}

/// Returns whether a task of the service failed shortly before a release.
fn was_failing_before(tables: &Tables, service: &Service, released_at: Timestamp) -> bool {
    // New failures soon displace the earlier tasks from the history, but not the record of their crash loop.
    let crash_loop = format!("{}:{}", Rule::CrashLoop, service.id);
    for record in tables.problem_records() {
        let was_open = record.problem.since < released_at && record.end.is_none_or(|end| end.at >= released_at);
        if was_open && record.problem.key() == crash_loop {
            return true;
        }
    }
    let failed = tables.service_tasks(service.id).filter(|task| has_failed(task));
    let mut failure_times = failed.map(|task| task.status.timestamp);
    failure_times.any(|failed_at| failed_at < released_at && released_at.since(failed_at) < EXIT_RECENT)
}

/// Returns whether the service's last update has at most restarted its tasks, or raised their limits.
pub(super) fn was_only_restarted(service: &Service) -> bool {
    let previous = service.previous_spec.as_deref();
    previous.is_some_and(|previous| !serves_differently(previous, &service.spec))
}
