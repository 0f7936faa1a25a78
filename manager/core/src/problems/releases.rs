//! Reports failed releases as problems. A *release* is the deploy of a stack's revision, or the update of one service.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    PRE_START, ProblemRecord, ReleaseFailure, RevisionEntry, RevisionOrigin, RevisionState, Rule, Service,
    StackRevision, Timestamp, UpdateReason,
};

use super::check::{Check, sentence, stack_subject};
use super::release_outages::{has_unannounced_outage, is_blamed_by_route};
use super::reverts::{describe_leftovers, failed_unchanged_service, has_left_migration};
use super::rollbacks::{Suspicion, by_author, suspected_release};
use super::slots::{describe_failure, describe_quoted_exit};
use super::spec_changes::{changes, changes_tasks_of, risky_changes, serves_differently};
use crate::explain::logged_errors;
use crate::explain::remedies::up_command;
use crate::limits::{CHANGES_NAMED_MAX, RELEASE_FAILURE_SHOWN, RELEASE_MESSAGE_WAIT, ROUTE_DOWN_DELAY, SLOW_START};
use crate::predicates::has_failed;
use crate::reconcile::allocator::NO_FREE_ADDRESS;
use crate::reconcile::readiness::last_failed_task;
use crate::releases::probed_sites::{lost_node_of, probe_failure, still_fails_after_revert};
use crate::releases::route_guards::reverted_guards_of;
use crate::store::Tables;

/// A lower bound on a task's creation time that excludes no task.
const SINCE_ANY_TIME: Timestamp = Timestamp(0);

/// Reports the service's last release if it has failed: as part of a stack, or else as an update that was rolled back.
pub(super) fn check_service(check: &mut Check<'_>, service: &Service) {
    if let Some(stack) = service.spec.stack()
        && let Some(revision) = revision_to_report(check, stack)
        && let Some(failure) = &revision.failure
        && failure.service == service.spec.name
    {
        if !is_reported_by_tasks(check, service, &revision) {
            add_failed_revision(check, &revision, failure);
        }
    } else {
        check_rollback(check, service);
    }
}

/// The rules that say more about a release that has failed.
const SYMPTOMS: [Rule; 7] = [
    Rule::OutOfMemory,
    Rule::CrashLoop,
    Rule::NoRunningTask,
    Rule::UpdatePaused,
    Rule::TasksPending,
    Rule::ReplicasShort,
    Rule::JobFailed,
];

/// Returns whether a new problem of the service's tasks announces the revision's failure. One that was already open
/// before the revision sends no message, so it does not count.
fn is_reported_by_tasks(check: &mut Check<'_>, service: &Service, revision: &StackRevision) -> bool {
    let tables = check.tables;
    let newest = |rule: Rule| tables.newest_problem_record(&format!("{rule}:{}", service.id));
    let is_new = |rule: Rule| newest(rule).is_some_and(|record| record.meta.created_at > revision.meta.created_at);
    if revision.state == RevisionState::Recorded || is_new(Rule::ReleaseFailed) {
        return false;
    }
    if SYMPTOMS.into_iter().any(is_new) || is_blamed_by_route(tables, revision) {
        return true;
    }
    // A revert ends the symptoms that have not been announced yet.
    if revision.state != RevisionState::Failed {
        return false;
    }
    let Some(finding) = check.availability() else {
        return false;
    };
    newest(finding.problem.rule).is_none_or(|record| record.end.is_some())
}

/// Returns whether the revision's problem has ended, as it does after a deploy that changes nothing.
pub(super) fn is_acknowledged(check: &Check<'_>, revision: &StackRevision) -> bool {
    newest_failure(check).is_some_and(|record| record.end.is_some() && record.problem.since >= revision.meta.created_at)
}

/// Returns the last revision of the service's stack.
fn last_revision(tables: &Tables, service: &Service) -> Option<Arc<StackRevision>> {
    tables.stack_revisions(service.spec.stack()?).pop()
}

/// Returns the revision whose failure, if it has one, is a problem. That is normally the last. A script may change a
/// service right after a revert, so such changes do not count until the failure has a record.
fn revision_to_report(check: &Check<'_>, stack: &str) -> Option<Arc<StackRevision>> {
    let mut revisions = check.tables.stack_revisions(stack);
    let last_release = revisions
        .iter()
        .rfind(|revision| revision.state != RevisionState::Recorded);
    if let Some(release) = last_release
        && release.state == RevisionState::Reverted
        && check.now.since(release.meta.updated_at) < RELEASE_MESSAGE_WAIT + SLOW_START
        && newest_failure(check).is_none_or(|record| record.meta.created_at < release.meta.created_at)
    {
        return Some(Arc::clone(release));
    }
    revisions.pop()
}

/// Returns the newest record of a failed release of the check's subject.
fn newest_failure<'a>(check: &Check<'a>) -> Option<&'a Arc<ProblemRecord>> {
    let key = format!("{}:{}", Rule::ReleaseFailed, check.subject.as_ref()?.id);
    check.tables.newest_problem_record(&key)
}

/// Reports an update or a canary that failed recently and was rolled back automatically.
fn check_rollback(check: &mut Check<'_>, service: &Service) {
    let name = service.spec.name.as_str();
    let Some(status) = &service.update_status else { return };
    let Some(reason) = status.cause().map(|cause| cause.reason) else {
        return;
    };
    if !reason.is_rollback() || !is_new_failure(check, status.started_at) {
        return;
    }
    let is_part_of_revision = service
        .spec
        .stack()
        .is_some_and(|stack| was_reverted_with_stack(check, stack, name, status.started_at));
    if is_part_of_revision {
        return;
    }
    let kind = if reason == UpdateReason::CanaryFailed {
        "canary"
    } else {
        "update"
    };
    let title = format!("The {kind} of service {name} failed and was rolled back");
    let failure = describe_abandoned_task(check.tables, service)
        .or_else(|| describe_closed_port(&status.message))
        .unwrap_or_default();
    let cause = format!("It had the image {}. {failure}", status.abandoned_image);
    let fix = format!(
        "To stay on the earlier version and end this problem, run `shoal service update {name}`. Before that, \
         `shoal explain {name}` and `shoal service logs {name}` show why it failed."
    );
    let finding = check.add(Rule::ReleaseFailed, &title, &cause, &fix);
    finding.problem.since = status.started_at;
    finding.not_before = status.started_at;
}

/// Describes the service's last failed task, unless it ran the spec that the rollback has restored.
fn describe_abandoned_task(tables: &Tables, service: &Service) -> Option<String> {
    let task = last_failed_task(tables, service, SINCE_ANY_TIME)?;
    let ran_abandoned_spec = task.spec_version != service.spec_version;
    ran_abandoned_spec.then(|| describe_failure(tables, task))
}

/// Returns whether a failure at this time is recent, and happened after the swarm began to record problems.
pub(super) fn is_new_failure(check: &Check<'_>, at: Timestamp) -> bool {
    at >= check.observed.recording_since && check.now.since(at) < RELEASE_FAILURE_SHOWN
}

/// Returns whether the rollback that began at `at` belongs to a failed release of the stack, which has its own problem.
fn was_reverted_with_stack(check: &Check<'_>, stack: &str, service: &str, at: Timestamp) -> bool {
    let revisions = check.tables.stack_revisions(stack);
    let last = revisions
        .iter()
        .rfind(|revision| check.tables.entry_named(revision.id, service).is_some());
    let Some(revision) = last else { return false };
    let Some(failure) = &revision.failure else { return false };
    failure.service != service || at <= revision.meta.updated_at
}

/// Reports a revision that has failed recently.
fn add_failed_revision(check: &mut Check<'_>, revision: &StackRevision, failure: &ReleaseFailure) {
    let StackRevision {
        stack,
        number,
        state,
        since,
        ..
    } = revision;
    let entries = check.tables.entries_of(revision.id);
    let outcome = match state {
        // It ends as failed once the other services are back.
        RevisionState::Reverting if entries.iter().any(|entry| entry.is_kept) => return,
        RevisionState::Reverting | RevisionState::Reverted => "failed and was reverted",
        // A change outside a deploy, such as `service update`, creates a `Recorded` revision. If that change starts a
        // canary that fails, the revision gets a failure but keeps its state.
        RevisionState::Failed | RevisionState::Recorded => "failed",
        RevisionState::Applying | RevisionState::Monitoring | RevisionState::Succeeded | RevisionState::Superseded => {
            return;
        }
    };
    let at = revision.meta.updated_at.max(*since);
    if !is_new_failure(check, at) || is_acknowledged(check, revision) {
        return;
    }
    let (mut cause, fix) = match probe_failure(failure) {
        Some(finding) => describe_broken_site(check.tables, revision, &failure.service, finding),
        None => describe_failed_service(check.tables, revision, failure),
    };
    if let Some(logged) = failure.logged_error.map(logged_errors::describe)
        && !cause.contains(logged)
    {
        cause = format!("{cause} The log of {} reported {logged}.", failure.service);
    }
    if let Some(hint) = hidden_by_volume(check.tables, revision, failure) {
        cause = format!("{cause} {hint}");
    }
    if let Some(clause) = reverted_guards_of(failure)
        && !cause.contains(clause)
    {
        cause = format!("{cause} {}", sentence(clause));
    }
    for leftover in describe_leftovers(check.tables, revision) {
        cause = format!("{cause} {leftover}");
    }
    if !revision.author.is_empty() {
        cause = format!("{cause} It was released{}.", by_author(revision));
    }
    let rollback = missing_revert(check, revision, &failure.service);
    let may_have_broken_site = has_left_migration(check.tables, revision) && has_unannounced_outage(check, stack);
    let may_keep_failing = failed_unchanged_service(check.tables, revision).is_some();
    let title = format!("Revision {number} of stack {stack} {outcome}");
    let finding = check.add(Rule::ReleaseFailed, &title, &cause, &fix);
    finding.problem.since = at;
    finding.not_before = revision.meta.created_at;
    if let Some(rollback) = rollback {
        finding.add_likely_cause("", &rollback.fix);
    }
    if *state == RevisionState::Failed {
        // The failed spec stays in place, so wait a minute: the same trouble may turn into a crash loop, which says
        // more.
        finding.delay = Duration::from_mins(1);
    }
    if may_keep_failing {
        // If its tasks still exit after the revert, their crash loop names this release and replaces this message.
        finding.expected_until = *since + SLOW_START;
    }
    if may_have_broken_site {
        // If the earlier version fails too, the site's own problem names this release and replaces this message.
        finding.expected_until = *since + RELEASE_MESSAGE_WAIT;
        return;
    }
    if probe_failure(failure).is_none() {
        return;
    }
    if *state == RevisionState::Reverting {
        // The revert shows whether the release was the cause.
        finding.expected_until = *since + RELEASE_MESSAGE_WAIT;
    } else if *state == RevisionState::Failed || still_fails_after_revert(revision) {
        // Wait for the site's own `route_errors` problem, which may name this release and replace this message.
        finding.expected_until = *since + ROUTE_DOWN_DELAY;
    }
}

fn hidden_by_volume(tables: &Tables, revision: &StackRevision, failure: &ReleaseFailure) -> Option<String> {
    let entry = tables.entry_named(revision.id, &failure.service)?;
    logged_errors::hidden_files(entry.before.as_deref(), entry.after.as_deref()?, failure.logged_error?)
}

/// Returns the rollback of a failed release that has left its change of the service's tasks in place.
fn missing_revert(check: &Check<'_>, revision: &StackRevision, name: &str) -> Option<Suspicion> {
    let entry = check.tables.entry_named(revision.id, name)?;
    let changes_tasks = changes_tasks_of(check.tables, revision, name);
    if revision.state != RevisionState::Failed || !entry.is_applied() || !changes_tasks {
        return None;
    }
    suspected_release(check.tables, check.tables.service_named(name)?, check.now).filter(|release| release.has_command)
}

/// Returns the cause and the fix for a release in which a service has not become stable.
fn describe_failed_service(tables: &Tables, revision: &StackRevision, failure: &ReleaseFailure) -> (String, String) {
    let name = &failure.service;
    let entry = tables.entry_named(revision.id, name);
    let mut cause = describe_reason(tables, failure);
    if let Some(entry) = entry
        && let (Some(before), Some(after)) = (&entry.before, &entry.after)
        && before.task != after.task
    {
        cause = format!("{cause} Its release: {}.", changes(before, after));
    }
    if entry.is_none() {
        cause += &list_changes(tables, revision);
    }
    // The revert removes a service that the release has created.
    let logs = match (tables.service_named(name), failure.task) {
        // The service's own log would bury the step's lines among those of its running tasks.
        (_, Some(task)) if failure.reason.starts_with(PRE_START_STEP) => {
            format!(", and `shoal service logs --since 24h {task}` the step's output")
        }
        (Some(_), _) => format!(", and `shoal service logs --since 24h {name}` the program's output"),
        (None, _) => String::new(),
    };
    let up = entry
        .and_then(|entry| entry.after.as_deref())
        .map_or("shoal up", up_command);
    let correction = match revision.origin {
        RevisionOrigin::Rollback(_) => {
            format!(
                "The earlier version of {name} did not start. Instead of that rollback, correct the project's files"
            )
        }
        RevisionOrigin::Deploy | RevisionOrigin::Direct if has_failed_to_pull(tables, failure) => {
            format!(
                "Check that the image of {name} exists under that name, that the nodes reach its registry, and that \
                 `shoal login` works there"
            )
        }
        RevisionOrigin::Deploy | RevisionOrigin::Direct if lacks_address(failure) => {
            "Run fewer tasks on that network, or move its services to one with a larger subnet".to_owned()
        }
        RevisionOrigin::Deploy if entry.is_none() => {
            format!("The release did not change {name}. Undo the change of another service that broke it, or repair it")
        }
        RevisionOrigin::Deploy | RevisionOrigin::Direct => format!("Correct or undo the change of {name}"),
    };
    let fix = format!(
        "{correction}, and deploy again, as with `{up}` in the project's directory. \
         `shoal stack history {}` shows how it failed{logs}.",
        revision.stack
    );
    (cause, fix)
}

/// Returns a sentence for each service that the revision has changed. Each begins with a space.
fn list_changes(tables: &Tables, revision: &StackRevision) -> String {
    let mut list = String::new();
    for entry in tables.entries_of(revision.id).iter().take(CHANGES_NAMED_MAX) {
        let change = match (&entry.before, &entry.after) {
            (Some(before), Some(after)) if serves_differently(before, after) => {
                risky_changes(tables, before, after).join("; ")
            }
            (Some(before), Some(after)) => changes(before, after),
            (None, Some(_)) => "added".to_owned(),
            // A service is removed only once the release has succeeded, but one that is replaced stops earlier.
            (_, None) => "dropped from the project".to_owned(),
        };
        list += &format!(" {}: {change}.", entry.name);
    }
    list
}

/// Returns the cause and the fix for a release that the probe of `site` has failed. Any of its changes may be to blame.
fn describe_broken_site(tables: &Tables, revision: &StackRevision, site: &str, finding: &str) -> (String, String) {
    let mut cause = format!("A site failed after it: {finding}.{}", list_changes(tables, revision));
    if let Some(loss) = revision.failure.as_ref().and_then(lost_node_of) {
        cause += &format!(" The release may not be the cause: {loss}.");
        let fix =
            "Once that node is back and the site works, deploy again, as with `shoal up` in the project's directory.";
        return (cause, fix.to_owned());
    }
    if still_fails_after_revert(revision) {
        cause += " It still failed after the revert, so the release may not be the cause.";
        let fix = "`shoal status` shows the site's problem, if it remains. Once the site works, deploy again, as with \
                   `shoal up` in the project's directory.";
        return (cause, fix.to_owned());
    }
    if let RevisionOrigin::Rollback(target) = revision.origin {
        cause = format!("It was a rollback to revision {target}. {cause}");
        if has_migration_since(tables, revision, target) {
            cause += " A later revision has run a pre_start step, such as a migration, which a rollback does not undo.";
        }
        let fix = format!(
            "The site runs its newer version again, with any fault for which you rolled it back. The earlier one may not \
             work with today's data: `shoal service logs --since 24h {site}` shows its errors. If it has none, repeat \
             the rollback. Otherwise correct the project's files, and deploy again, as with `shoal up` in its directory."
        );
        return (cause, fix);
    }
    let mut fix = format!(
        "Correct or undo that change in the project's files, and deploy again, as with `shoal up` in its directory. \
         `shoal service logs --since 24h {site}` shows the site's errors."
    );
    let entries = tables.entries_of(revision.id);
    let changed_others = entries
        .iter()
        .filter(|entry| entry.name != site && entry.after.is_some());
    for other in changed_others.take(CHANGES_NAMED_MAX) {
        let name = &other.name;
        fix += &format!(" `shoal service logs --since 24h {name}` shows those of {name}, which the release changed.");
    }
    let mut released = entries.iter().filter_map(|entry| entry.after.as_deref());
    if released.any(|spec| spec.task.container.health_check.is_none()) {
        fix += " If the site or a server that it needs only takes longer to start, give that service a health check.";
    }
    (cause, fix)
}

/// Returns whether a revision that `rollback` was to undo has changed a service with `pre_start` steps.
fn has_migration_since(tables: &Tables, rollback: &StackRevision, target: u64) -> bool {
    let has_steps = |entry: &RevisionEntry| {
        let spec = entry.after.as_deref();
        entry.is_applied() && spec.is_some_and(|spec| spec.labels.contains_key(PRE_START))
    };
    tables
        .stack_revisions(&rollback.stack)
        .iter()
        .filter(|undone| target < undone.number && undone.number < rollback.number)
        .any(|undone| tables.entries_of(undone.id).iter().any(|entry| has_steps(entry)))
}

/// Reports a failed release whose service has been removed by the revert.
pub(super) fn check_stack(check: &mut Check<'_>, stack: &str) {
    if check.tables.stack_revisions(stack).is_empty() {
        return;
    }
    check.subject = Some(stack_subject(stack));
    let Some(revision) = revision_to_report(check, stack) else {
        return;
    };
    let exists_in_stack = |name: &str| {
        check
            .tables
            .service_named(name)
            .is_some_and(|service| service.spec.stack() == Some(stack))
    };
    if let Some(failure) = &revision.failure
        && !exists_in_stack(&failure.service)
    {
        add_failed_revision(check, &revision, failure);
    }
}

/// Returns whether an atomic release of the service has succeeded after `since`. Such a release reverts on failure, so
/// its success shows that the service is stable. A finished revert counts too, because it has removed the cause.
pub(super) fn has_passed_atomic_release(tables: &Tables, service: &Service, since: Timestamp) -> bool {
    let Some(revision) = last_revision(tables, service) else {
        return false;
    };
    let has_succeeded_since = revision.state == RevisionState::Succeeded && revision.since > since;
    let includes_service = tables.entry_named(revision.id, &service.spec.name).is_some();
    let has_passed = revision.policy.is_atomic && has_succeeded_since && includes_service;
    has_passed || end_of_revert_after(tables, service, since).is_some()
}

/// Returns when the revert of the stack's last release ended, if `at` was during that release.
pub(super) fn end_of_revert_after(tables: &Tables, service: &Service, at: Timestamp) -> Option<Timestamp> {
    let revision = last_revision(tables, service)?;
    let was_during_release = (revision.meta.created_at..revision.since).contains(&at);
    (revision.state == RevisionState::Reverted && was_during_release).then_some(revision.since)
}

/// Returns whether the service with this name, or its stack, has had a release after `at`.
pub(super) fn has_release_since(tables: &Tables, name: &str, at: Timestamp) -> bool {
    let Some(service) = tables.service_named(name) else {
        return false;
    };
    let has_revision = last_revision(tables, service).is_some_and(|revision| revision.meta.created_at > at);
    has_revision || has_update_since(tables, name, at)
}

/// Returns whether the tasks of the service with this name have had an update after `at`.
pub(super) fn has_update_since(tables: &Tables, name: &str, at: Timestamp) -> bool {
    let status = tables
        .service_named(name)
        .and_then(|service| service.update_status.as_ref());
    status.is_some_and(|status| status.started_at > at)
}

/// Describes the closed port that the reason of a failed release or update mentions. Only the number is quoted.
pub(super) fn describe_closed_port(reason: &str) -> Option<String> {
    let (_, rest) = reason.split_once(" on the route's port ")?;
    let port: u16 = rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
    Some(format!(
        "Nothing listened on the route's port {port}. The program may need longer to start, use another port, or \
         listen on 127.0.0.1 instead of 0.0.0.0."
    ))
}

/// Begins the failure's reason if a `pre_start` step has failed the release.
const PRE_START_STEP: &str = "pre_start step";

/// Parts of the errors of a task whose image could not be pulled.
const PULL_ERRORS: [&str; 6] = [
    "rejected the credentials",
    "cannot be reached",
    "manifest unknown",
    "no matching manifest",
    "No such image",
    "pull access denied",
];

/// The reason of a task that has run may quote a program with similar words.
fn has_failed_to_pull(tables: &Tables, failure: &ReleaseFailure) -> bool {
    let task = failure.task.and_then(|task| tables.task(task));
    let has_run = task.is_some_and(|task| task.status.container_id.is_some());
    !has_run && PULL_ERRORS.iter().any(|text| failure.reason.contains(text))
}

fn lacks_address(failure: &ReleaseFailure) -> bool {
    failure.reason.contains(NO_FREE_ADDRESS)
}

/// Says why a release has failed. It does not quote `failure.reason`, which may have the output of a health check.
fn describe_reason(tables: &Tables, failure: &ReleaseFailure) -> String {
    let name = &failure.service;
    let reason = &failure.reason;
    let summary = if reason.starts_with(PRE_START_STEP) {
        format!("A pre_start step of service {name} failed.")
    } else if reason.starts_with("timed out after") {
        format!("Service {name} was not ready within the release's timeout.")
    } else if is_of_canary(tables, failure) {
        // Without a failed task, the reason is a verdict on its requests, and quotes nothing.
        if failure.task.is_none() {
            return format!("Service {name} was rolled back, because {reason}.");
        }
        format!("The canary of service {name} failed.")
    } else {
        format!("Service {name} did not become stable.")
    };
    let detail = match failure.task.and_then(|task| tables.task(task)) {
        Some(task) if has_failed(task) => describe_failure(tables, task),
        _ if reason.contains("no suitable node") => "No node could take its task.".to_owned(),
        _ if lacks_address(failure) => "One of its networks had no free address.".to_owned(),
        // A revert removes the tasks of a new service and of a `pre_start` step, so only the reason is left.
        _ if has_failed_to_pull(tables, failure) => "Its image could not be pulled.".to_owned(),
        _ => describe_closed_port(reason)
            .or_else(|| describe_quoted_exit(reason))
            .unwrap_or_default(),
    };
    format!("{summary} {detail}").trim_end().to_owned()
}

fn is_of_canary(tables: &Tables, failure: &ReleaseFailure) -> bool {
    let service = tables.service_named(&failure.service);
    let cause = service.and_then(|service| service.update_status.as_ref()?.cause());
    cause.is_some_and(|cause| cause.reason == UpdateReason::CanaryFailed && cause.text.contains(&failure.reason))
}
