//! Finds the services that a revert must leave alone, because their earlier image would write to data that a newer,
//! healthy image has written. Databases upgrade their files when they start, and an older version may then destroy
//! them.
//!
//! A release is stored as a *revision*, with an *entry* for each service that holds its specs `before` and `after`.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ContainerSpec, RevisionEntry, RevisionOrigin, ServiceSpec, StackRevision, Task, TaskSpec, TaskState, Timestamp,
};
use shoal_syntax::label::SCHEDULE;

use super::probed_sites::probe_failure;
use crate::plan::backoff::was_stable;
use crate::predicates::has_run_for;
use crate::store::Tables;
use crate::store::mounts::{data_paths, overlap, written_volumes};
use crate::versions::can_store;
use crate::volumes::anonymous;

/// The services that a revert leaves as they are.
#[derive(Default)]
pub(super) struct Kept {
    pub(super) services: BTreeSet<String>,
    /// A clause for each service that is kept for its data. The other kept services were created by the release, and
    /// stay because the former need them.
    pub(super) reasons: Vec<String>,
}

/// Returns the services that the revert of `revision` must leave as they are.
pub(super) fn find(tables: &Tables, revision: &StackRevision, entries: &[Arc<RevisionEntry>], now: Timestamp) -> Kept {
    let mut kept = Kept::default();
    // The revert of a rollback returns to the newer images, so it endangers no data. Keeping a service needs format
    // version 13.
    if revision.origin != RevisionOrigin::Deploy || !can_store(tables, FormatVersion::V13) {
        return kept;
    }
    let mut writers = Vec::new();
    for entry in entries {
        if let Some(task) = healthy_task(tables, revision, entry, now) {
            writers.push(Writer { entry, task });
        }
    }
    let mut needed = Vec::new();
    for entry in entries {
        let Some(before) = &entry.before else { continue };
        let runs_once = before.mode.is_job() && !before.labels.contains_key(SCHEDULE);
        if runs_once {
            continue;
        }
        // `current` is `None` for a renamed service, which has been removed and whose data belongs to a new one.
        let current = tables.service_named(&entry.name).map(|service| &service.spec);
        let Some((writer, data)) = newer_writer(&writers, before, current) else {
            continue;
        };
        let name = &entry.name;
        kept.reasons.push(format!(
            "{name} was not reverted, because the new image of {writer} may have written to {data}"
        ));
        kept.services.insert(name.clone());
        needed.push(writer.to_owned());
        needed.extend(current.into_iter().flat_map(dependency_names));
    }
    keep_created_services(tables, revision, needed, &mut kept);
    kept
}

/// Keeps the `needed` services that the release has created, which the revert would otherwise remove. The same applies
/// to their dependencies in turn.
fn keep_created_services(tables: &Tables, revision: &StackRevision, mut needed: Vec<String>, kept: &mut Kept) {
    while let Some(name) = needed.pop() {
        let Some(entry) = tables.entry_named(revision.id, &name) else {
            continue;
        };
        if entry.before.is_none()
            && let Some(created) = &entry.after
        {
            let is_first_visit = kept.services.insert(name);
            if is_first_visit {
                needed.extend(dependency_names(created));
            }
        }
    }
}

/// A service of the release, with a task of it that has been healthy with a new image.
struct Writer<'a> {
    entry: &'a RevisionEntry,
    task: &'a Task,
}

/// Finds a writer whose image is newer than that of `before`, and that shares data with it. Returns the writer's name,
/// and the volume or host path.
fn newer_writer<'a>(
    writers: &[Writer<'a>],
    before: &ServiceSpec,
    current: Option<&ServiceSpec>,
) -> Option<(&'a str, &'a str)> {
    let mut restored = before.clone();
    if let Some(current) = current {
        anonymous::keep_volumes(current, &mut restored);
    }
    for writer in writers {
        if has_newer_image(writer, before, current)
            && let Some(data) = shared_data(&restored.task, &writer.task.spec)
        {
            return Some((&writer.entry.name, data));
        }
    }
    None
}

/// Returns whether the writer ran a newer image than that of `before`, the spec to which a service would return.
/// `current` is that service's spec now, or `None` if it has been removed.
fn has_newer_image(writer: &Writer<'_>, before: &ServiceSpec, current: Option<&ServiceSpec>) -> bool {
    let restored = &before.task.container;
    let writing = &writer.task.spec.container;
    let Some(current) = current else {
        return !is_same_image(restored, writing);
    };
    let released = &current.task.container;
    let revert_changes_image = !is_same_image(restored, released);
    // A writer that the release has created has no earlier image to compare with. Its image is known to be newer only
    // if the service to revert has changed to that image too.
    let is_known_newer = writer.entry.before.is_some() || is_same_image(released, writing);
    revert_changes_image && is_known_newer
}

fn dependency_names(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    spec.dependencies()
        .unwrap_or_default()
        .into_iter()
        .map(|(name, _)| name)
}

/// Returns a task that has been healthy with a newer image than the one that the entry would return to. It may come
/// from a release that this one has superseded.
fn healthy_task<'a>(
    tables: &'a Tables,
    revision: &StackRevision,
    entry: &RevisionEntry,
    now: Timestamp,
) -> Option<&'a Arc<Task>> {
    let service = tables
        .service_named(&entry.name)
        .filter(|service| !service.spec.mode.is_job())?;
    let has_old_image = |task: &&Arc<Task>| {
        entry
            .before
            .as_ref()
            .is_some_and(|before| is_same_image(&before.task.container, &task.spec.container))
    };
    let last_old_created_at = tables
        .service_tasks(service.id)
        .filter(has_old_image)
        .map(|task| task.meta.created_at)
        .max();
    // A task whose probe fails has run all the same, and may have converted its files.
    let has_caused_failure = revision.failure.as_ref().is_some_and(|failure| {
        failure.service == entry.name && failure.task.is_some() && probe_failure(failure).is_none()
    });
    // Without a health check, a task is taken for healthy while it runs, unless its service keeps exiting.
    let is_presumed_healthy = |task: &Task| {
        let is_first_attempt = task.failures == 0 && task.status.state == TaskState::Running;
        let looks_healthy = is_first_attempt || has_run_for(task, service.spec.update.monitor, now);
        looks_healthy && !has_caused_failure
    };
    // `None` is less than any `Some`, so all tasks count as newer if none has the old image.
    let newer = tables
        .service_tasks(service.id)
        .filter(|task| Some(task.meta.created_at) > last_old_created_at);
    newer
        .filter(|task| was_stable(task) || is_presumed_healthy(task))
        .max_by_key(|task| task.meta.created_at)
}

/// Returns a volume or host path that two specs of a service write to with different images. A job has none.
pub(crate) fn data_of_both_images<'a>(newer: &'a ServiceSpec, earlier: &ServiceSpec) -> Option<&'a str> {
    if newer.mode.is_job() || is_same_image(&newer.task.container, &earlier.task.container) {
        return None;
    }
    shared_data(&earlier.task, &newer.task)
}

/// Compares the digests if both are pinned, and otherwise the names.
pub(super) fn is_same_image(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    match (one.image.split_once('@'), other.image.split_once('@')) {
        (Some((_, digest)), Some((_, other_digest))) => digest == other_digest,
        _ => one.image.split('@').next() == other.image.split('@').next(),
    }
}

/// Returns a volume or host path of `writer` that `other` can write to as well.
pub(super) fn shared_data<'a>(other: &TaskSpec, writer: &'a TaskSpec) -> Option<&'a str> {
    let volume = written_volumes(writer).find(|name| written_volumes(other).any(|theirs| theirs == *name));
    volume.or_else(|| data_paths(writer).find(|path| data_paths(other).any(|theirs| overlap(theirs, path))))
}
