//! The rule for failed releases, and the search for the release that has made a service fail later.

use std::time::Duration;

use shoal_proto::model::{
    EntryStage, ReleaseFailure, RevisionOrigin, RevisionState, Rule, Service, StackRevision, Timestamp, UpdateReason,
    UpdateState,
};

use super::check::{Check, stack_subject};
use super::events::changes;
use super::slots::describe_failure;
use crate::limits::{EXIT_RECENT, RELEASE_FAILURE_SHOWN, RELEASE_SUSPECTED};
use crate::names::utc;
use crate::predicates::{has_failed, update_state};
use crate::reconcile::readiness::last_failed_task;
use crate::store::Tables;

pub(super) fn check(check: &mut Check<'_>, service: &Service) {
    let name = service.spec.name.as_str();
    if let Some(revision) = service
        .spec
        .stack()
        .and_then(|stack| check.tables.stack_revisions(stack).pop())
        && let Some(failure) = revision.failure.as_ref().filter(|failure| failure.service == name)
    {
        add_failed_revision(check, &revision, failure);
    } else if let Some(status) = &service.update_status
        && let Some(reason) = status
            .cause()
            .map(|cause| cause.reason)
            .filter(|reason| reason.is_rollback())
        && is_new_failure(check, status.started_at)
        && !service
            .spec
            .stack()
            .is_some_and(|stack| has_reverted(check, stack, name))
    {
        let kind = if reason == UpdateReason::CanaryFailed {
            "canary"
        } else {
            "update"
        };
        let failed = last_failed_task(check.tables, service, Timestamp::default());
        let failed = failed
            .filter(|task| task.spec_version != service.spec_version)
            .map(describe_failure);
        let cause = format!(
            "It had the image {}. {}",
            status.abandoned_image,
            failed.unwrap_or_default()
        );
        let fix = format!("Run `shoal explain {name}` to see why, and `shoal service logs {name}`.");
        let title = format!("The {kind} of service {name} failed and was rolled back");
        check.add(Rule::ReleaseFailed, &title, &cause, &fix).problem.since = status.started_at;
    }
}

fn is_new_failure(check: &Check<'_>, at: Timestamp) -> bool {
    at >= check.observed.recording_since && check.now.since(at) < RELEASE_FAILURE_SHOWN
}

/// Returns whether the service went back only because another one failed the stack's release.
fn has_reverted(check: &Check<'_>, stack: &str, service: &str) -> bool {
    let failed = check
        .tables
        .stack_revisions(stack)
        .into_iter()
        .rfind(|it| check.tables.entry_named(it.id, service).is_some());
    failed.is_some_and(|revision| {
        revision
            .failure
            .as_ref()
            .is_some_and(|failure| failure.service != service)
    })
}

/// The failure's own reason is left out, because it may quote a health check.
fn add_failed_revision(check: &mut Check<'_>, revision: &StackRevision, failure: &ReleaseFailure) {
    let StackRevision {
        stack,
        number,
        state,
        since,
        ..
    } = revision;
    let outcome = match state {
        RevisionState::Reverting | RevisionState::Reverted => "failed and was reverted",
        // A canary that was started by a direct request fails a revision that was only recorded.
        RevisionState::Failed | RevisionState::Recorded => "failed",
        RevisionState::Applying | RevisionState::Monitoring | RevisionState::Succeeded | RevisionState::Superseded => {
            return;
        }
    };
    let at = revision.meta.updated_at.max(*since);
    if !is_new_failure(check, at) {
        return;
    }
    let name = &failure.service;
    let task = failure
        .task
        .and_then(|task| check.tables.task(task))
        .map(|task| describe_failure(task));
    let cause = format!("Service {name} did not become stable. {}", task.unwrap_or_default());
    let fix = format!("Run `shoal stack history {stack}` to see why. Then fix {name}, and deploy again.");
    let title = format!("Revision {number} of stack {stack} {outcome}");
    let finding = check.add(Rule::ReleaseFailed, &title, &cause, &fix);
    finding.problem.since = at;
    if *state == RevisionState::Failed {
        // The failed spec remains, so it may yet become a crash loop.
        finding.delay = Duration::from_mins(1);
    }
}

/// Reports a failed release whose service has been removed by the revert.
pub(super) fn check_stack(check: &mut Check<'_>, stack: &str) {
    let Some(revision) = check.tables.stack_revisions(stack).pop() else {
        return;
    };
    check.subject = Some(stack_subject(stack));
    let is_own = |name: &str| {
        check
            .tables
            .service_named(name)
            .is_some_and(|it| it.spec.stack() == Some(stack))
    };
    if let Some(failure) = revision.failure.as_ref().filter(|failure| !is_own(&failure.service)) {
        add_failed_revision(check, &revision, failure);
    }
}

/// Returns whether an atomic release has found the service stable since this time.
pub(super) fn has_proven(tables: &Tables, service: &Service, since: Timestamp) -> bool {
    let last = service
        .spec
        .stack()
        .and_then(|stack| tables.stack_revisions(stack).pop());
    last.is_some_and(|last| {
        let has_succeeded = last.policy.is_atomic && last.state == RevisionState::Succeeded && last.since > since;
        has_succeeded && tables.entry_named(last.id, &service.spec.name).is_some()
    })
}

/// Returns a cause and a fix that name the release that gave the service its spec, unless its failures are older.
pub(super) fn suspected_release(tables: &Tables, service: &Service, now: Timestamp) -> Option<[String; 2]> {
    let spec = &service.spec;
    let revision = spec.stack().and_then(|stack| tables.stack_revisions(stack).pop());
    let (name, command, earlier, at) = if let Some(revision) = &revision
        && revision.origin == RevisionOrigin::Deploy
        && let Some(entry) = tables.entry_named(revision.id, &spec.name)
        && let EntryStage::Applied(at) = entry.stage
    {
        let StackRevision { stack, number, .. } = &**revision;
        (
            format!("revision {number} of stack {stack}"),
            format!("stack rollback {stack}"),
            entry.before.as_deref()?,
            at,
        )
    } else if matches!(
        update_state(service)?,
        UpdateState::Updating | UpdateState::Paused | UpdateState::Completed
    ) {
        let at = service.update_status.as_ref()?.started_at;
        (
            "the update".to_owned(),
            format!("service rollback {}", spec.name),
            service.previous_spec.as_deref()?,
            at,
        )
    } else {
        return None;
    };
    let mut failures = tables
        .service_tasks(service.id)
        .filter(|task| has_failed(task))
        .map(|task| task.status.timestamp);
    let was_failing = failures.any(|failed_at| failed_at < at && at.since(failed_at) < EXIT_RECENT);
    if earlier.task == spec.task || was_failing || now.since(at) >= RELEASE_SUSPECTED {
        return None;
    }
    let changes = changes(earlier, spec);
    Some([
        format!("This began after {name} at {} ({changes}).", utc(at)),
        format!("To undo that release, run `shoal {command}`."),
    ])
}
