//! Finds the changes that a revert does not undo: migrations, converted data and kept secrets. They may keep the earlier
//! version from working.

use std::collections::BTreeSet;

use shoal_proto::model::{RevisionOrigin, RevisionState, Rule, Service, StackRevision, TaskState, Timestamp};

use super::rollbacks::{Suspicion, revision_name};
use crate::explain::remedies::up_command;
use crate::limits::{INCIDENT_WINDOW, ROUTE_RELEASE_SUSPECTED};
use crate::names::{name_list, utc};
use crate::releases::probed_sites::probe_failure;
use crate::releases::{data_of_both_images, has_run_job};
use crate::rotation::rotated_secrets;
use crate::store::Tables;

const MIGRATION_STAYS: &str = "The revert has not undone what its pre_start step or job did to the data.";

const DATA_STAYS: &str = "That release did not change this service, but was reverted when this service failed. \
    Data that the release wrote may remain in a queue or a database.";

/// Names the stack's last deploy if its revert has left a migration, other data or a new secret in place, shortly before the
/// service began to fail.
pub(super) fn incomplete_revert(tables: &Tables, service: &Service, since: Timestamp) -> Option<Suspicion> {
    let revisions = tables.stack_revisions(service.spec.stack()?);
    let revision = revisions
        .iter()
        .rfind(|revision| revision.origin != RevisionOrigin::Direct)?;
    let at = revision.meta.created_at;
    let is_recent = at <= since && since.since(at) < ROUTE_RELEASE_SUSPECTED;
    // A job that has succeeded since the revert works with the data that the revert has left.
    let mut tasks = tables.service_tasks(service.id);
    let has_worked = service.spec.mode.is_job()
        && tasks.any(|task| task.meta.created_at > revision.since && task.status.state == TaskState::Complete);
    if !is_recent || has_worked {
        return None;
    }
    let up = up_command(&service.spec);
    let mut causes = Vec::new();
    let mut fixes = Vec::new();
    if has_left_migration(tables, revision) {
        causes.push(format!(
            "{MIGRATION_STAYS} The earlier version may not work with that data."
        ));
        fixes.push(format!(
            "Correct the new version and release it with `{up}` in the project's directory, or undo its migration."
        ));
    }
    if causes.is_empty() && failed_unchanged_service(tables, revision) == Some(service.spec.name.as_str()) {
        causes.push(DATA_STAYS.to_owned());
        fixes.push(format!(
            "If the log shows such data, convert all of it or set it aside, or make this service accept it and release \
             that with `{up}` in the project's directory."
        ));
    }
    // The user has declared that the earlier value no longer works, so no rollback is advised.
    if let Some(kept) = describe_kept_secrets(tables, revision) {
        causes.push(kept);
        fixes.push(format!(
            "If the secret's new value is wrong, correct it, and run `{up} --keep-secrets` in the project's directory."
        ));
    }
    if causes.is_empty() {
        return None;
    }
    Some(Suspicion {
        cause: format!(
            "This began after {} at {}. {}",
            revision_name(revision),
            utc(at),
            causes.join(" ")
        ),
        fix: fixes.join(" "),
        has_command: true,
        rolled_out_at: Some(revision.since),
    })
}

/// Names the stack's last revision if it started a newer image on the service's data, and the earlier image has failed
/// since the revert.
pub(super) fn reverted_image(tables: &Tables, service: &Service, now: Timestamp) -> Option<Suspicion> {
    let revision = tables.stack_revisions(service.spec.stack()?).pop()?;
    let name = &service.spec.name;
    let entry = tables.entry_named(revision.id, name)?;
    let was_reverted = revision.failure.is_some() && entry.before.as_deref()?.task == service.spec.task;
    if revision.origin != RevisionOrigin::Deploy || !was_reverted {
        return None;
    }
    let data = data_of_both_images(entry.after.as_deref()?, &service.spec)?;
    let at = revision.meta.created_at;
    // A crash loop soon displaces the first failed tasks from the history, so only its record tells when it began.
    let record = tables.newest_problem_record(&format!("{}:{}", Rule::CrashLoop, service.id));
    let open = record.filter(|record| record.end.is_none());
    let since = open.map_or(now, |record| record.problem.since);
    let follows_revert = (at..revision.since + INCIDENT_WINDOW).contains(&since);
    let failed_task = revision.failure.as_ref()?.task.and_then(|id| tables.task(id));
    let has_run_nothing = failed_task.is_some_and(|task| task.status.state == TaskState::Rejected);
    if !follows_revert || !entry.is_applied() || has_run_nothing {
        return None;
    }
    Some(Suspicion {
        cause: format!(
            "This began with the revert of {}, whose newer image may have converted the files in {data}.",
            revision_name(&revision)
        ),
        fix: format!(
            "Correct the new version and release it with `{}` in the project's directory, or restore a backup from \
             before {}.",
            up_command(&service.spec),
            utc(at)
        ),
        has_command: true,
        rolled_out_at: None,
    })
}

/// Returns a sentence for each thing that the revision's revert has not undone.
pub(super) fn describe_leftovers(tables: &Tables, revision: &StackRevision) -> Vec<String> {
    let mut sentences = Vec::new();
    if has_left_migration(tables, revision) {
        sentences.push(MIGRATION_STAYS.to_owned());
    }
    sentences.extend(describe_kept_secrets(tables, revision));
    sentences
}

fn is_reverted_deploy(revision: &StackRevision) -> bool {
    let is_reverted = matches!(revision.state, RevisionState::Reverting | RevisionState::Reverted);
    let is_rollback = matches!(revision.origin, RevisionOrigin::Rollback(_));
    is_reverted && !is_rollback
}

/// Returns whether the revision was reverted after one of its `pre_start` steps or jobs had run.
pub(super) fn has_left_migration(tables: &Tables, revision: &StackRevision) -> bool {
    is_reverted_deploy(revision) && tables.entries_of(revision.id).iter().any(|entry| has_run_job(entry))
}

/// Returns the name of the service whose tasks have failed a reverted revision that did not change it.
pub(super) fn failed_unchanged_service<'a>(tables: &Tables, revision: &'a StackRevision) -> Option<&'a str> {
    let failure = revision.failure.as_ref()?;
    let is_unchanged = tables.entry_named(revision.id, &failure.service).is_none();
    let has_failed_tasks = probe_failure(failure).is_none();
    (is_reverted_deploy(revision) && is_unchanged && has_failed_tasks).then_some(&failure.service)
}

/// Names the secrets that the revision has rotated, if its revert has kept them.
fn describe_kept_secrets(tables: &Tables, revision: &StackRevision) -> Option<String> {
    if !is_reverted_deploy(revision) || !revision.policy.keeps_secrets {
        return None;
    }
    let mut names = BTreeSet::new();
    for entry in tables.entries_of(revision.id) {
        if let (Some(before), Some(after)) = (&entry.before, &entry.after) {
            names.extend(rotated_secrets(before, after).map(str::to_owned));
        }
    }
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "Because of --keep-secrets, the revert has kept the new value of {}.",
        name_list(names.into_iter().collect())
    ))
}
