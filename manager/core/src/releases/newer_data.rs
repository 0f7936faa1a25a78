//! Finds the services that a revert must leave alone, because their earlier image would write to data that a newer,
//! healthy image has written. Databases upgrade their files when they start, and an older version may then destroy them.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Condition, ContainerSpec, RevisionEntry, RevisionOrigin, ServiceSpec, StackRevision, Task, TaskSpec, TaskState,
    Timestamp,
};
use shoal_syntax::label::SCHEDULE;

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
    /// A clause for each service that is kept for its data. The others are new services that those need.
    pub(super) reasons: Vec<String>,
}

pub(super) fn find(tables: &Tables, revision: &StackRevision, entries: &[Arc<RevisionEntry>], now: Timestamp) -> Kept {
    let mut kept = Kept::default();
    // The revert of a rollback returns to the newer images.
    if revision.origin != RevisionOrigin::Deploy || !can_store(tables, FormatVersion::V13) {
        return kept;
    }
    let writers: Vec<_> = entries
        .iter()
        .filter_map(|entry| Some((entry, healthy_task(tables, revision, entry, now)?)))
        .collect();
    let mut needed = Vec::new();
    for entry in entries {
        let Some(before) = &entry.before else { continue };
        let old = &before.task.container;
        // A renamed service has been removed, and its data belongs to a new one.
        let current = tables.service_named(&entry.name).map(|service| &service.spec);
        let is_newer = |writer: &RevisionEntry, written: &ContainerSpec| match current {
            None => !is_same_image(old, written),
            // The image of a new service is known to be newer only if this service has changed to it too.
            Some(spec) => {
                let new = &spec.task.container;
                !is_same_image(old, new) && (writer.before.is_some() || is_same_image(new, written))
            }
        };
        if before.mode.is_job() && !before.labels.contains_key(SCHEDULE) {
            continue;
        }
        let mut restored = ServiceSpec::clone(before);
        if let Some(current) = current {
            anonymous::keep_volumes(current, &mut restored);
        }
        let mut newer = writers
            .iter()
            .filter(|(writer, task)| is_newer(writer, &task.spec.container));
        let written = newer.find_map(|(writer, task)| Some((&writer.name, shared_data(&restored.task, &task.spec)?)));
        let Some((writer, data)) = written else { continue };
        let name = &entry.name;
        kept.reasons.push(format!(
            "{name} was not reverted, because the new image of {writer} has written to {data}"
        ));
        kept.services.insert(name.clone());
        needed.push((writer.clone(), Condition::Started));
        needed.extend(current.and_then(|spec| spec.dependencies().ok()).unwrap_or_default());
    }
    while let Some((name, _)) = needed.pop() {
        if let Some(entry) = tables.entry_named(revision.id, &name)
            && let (None, Some(spec)) = (&entry.before, &entry.after)
            && kept.services.insert(name)
        {
            needed.extend(spec.dependencies().unwrap_or_default());
        }
    }
    kept
}

/// Returns a task that has been healthy with a newer image than the one that the entry would return to. It may come from
/// a release that this one has superseded.
fn healthy_task<'a>(
    tables: &'a Tables,
    revision: &StackRevision,
    entry: &RevisionEntry,
    now: Timestamp,
) -> Option<&'a Arc<Task>> {
    let service = tables
        .service_named(&entry.name)
        .filter(|service| !service.spec.mode.is_job())?;
    let is_old = |task: &&Arc<Task>| {
        entry
            .before
            .as_ref()
            .is_some_and(|before| is_same_image(&before.task.container, &task.spec.container))
    };
    let last_old = tables
        .service_tasks(service.id)
        .filter(is_old)
        .map(|task| task.meta.created_at)
        .max();
    let is_cause = revision
        .failure
        .as_ref()
        .is_some_and(|it| it.service == entry.name && it.task.is_some());
    // Without a health check, a task is taken for healthy while it runs, unless its service keeps exiting.
    let is_running = |task: &Task| {
        let is_first_attempt = task.failures == 0 && task.status.state == TaskState::Running;
        !is_cause && (is_first_attempt || has_run_for(task, service.spec.update.monitor, now))
    };
    let newer = tables
        .service_tasks(service.id)
        .filter(|task| Some(task.meta.created_at) > last_old);
    newer
        .filter(|task| was_stable(task) || is_running(task))
        .max_by_key(|task| task.meta.created_at)
}

/// Compares the digests if both are pinned, and otherwise the names.
fn is_same_image(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    match (one.image.split_once('@'), other.image.split_once('@')) {
        (Some((_, digest)), Some((_, other_digest))) => digest == other_digest,
        _ => one.image.split('@').next() == other.image.split('@').next(),
    }
}

/// Returns a volume or host path of `writer` that both can write to.
fn shared_data<'a>(other: &TaskSpec, writer: &'a TaskSpec) -> Option<&'a str> {
    let volume = written_volumes(writer).find(|name| written_volumes(other).any(|own| own == *name));
    volume.or_else(|| data_paths(writer).find(|path| data_paths(other).any(|own| overlap(own, path))))
}
