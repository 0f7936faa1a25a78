//! Starts and ends revisions, and keeps a stack's history within its bound.
//!
//! A *revision* records one release of a stack. It has an *entry* for each service that the release changes, with the
//! specs before and after.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    EntryStage, Meta, ReleasePolicy, RevisionEntry, RevisionId, RevisionOrigin, RevisionState, ServiceSpec,
    StackRevision,
};

use shoal_syntax::template_name::may_be_template;

use super::{apply, one_off};
use crate::ObjectKey;
use crate::limits::REVISIONS_KEPT;
use crate::objects::secrets::remove_unused_versions;
use crate::objects::unused_id;
use crate::random::Random;
use crate::reconcile::readiness::failure;
use crate::store::{PendingState, Tables};

/// Returns the stack's next revision, without storing it.
pub(super) fn next_revision(pending: &PendingState, id: RevisionId, stack: &str) -> StackRevision {
    let number = pending
        .tables()
        .stack_revisions(stack)
        .last()
        .map_or(1, |last| last.number + 1);
    StackRevision {
        id,
        meta: Meta {
            created_at: pending.now(),
            ..Meta::default()
        },
        stack: stack.to_owned(),
        number,
        origin: RevisionOrigin::Direct,
        author: author(pending).to_owned(),
        policy: ReleasePolicy::default(),
        state: RevisionState::Recorded,
        since: pending.now(),
        failure: None,
        judged_routes: BTreeSet::new(),
    }
}

/// Returns the name of the user whose request is being handled, or an empty string.
pub(super) fn author(pending: &PendingState) -> &str {
    pending.author.as_ref().map_or("", |author| &author.name)
}

/// Returns a waiting entry without `pre_start` steps, without storing it.
pub(super) fn new_entry(
    pending: &PendingState,
    random: &mut Random,
    revision: RevisionId,
    before: Option<&ServiceSpec>,
    after: Option<&ServiceSpec>,
) -> RevisionEntry {
    RevisionEntry {
        id: unused_id(random, |id| pending.tables().revision_entry(*id).is_none()),
        meta: Meta {
            created_at: pending.now(),
            ..Meta::default()
        },
        revision,
        name: after.or(before).map(|spec| spec.name.clone()).unwrap_or_default(),
        before: before.cloned().map(Arc::new),
        after: after.cloned().map(Arc::new),
        hooks: Vec::new(),
        stage: EntryStage::Waiting,
        fails_fast: false,
        is_kept: false,
    }
}

/// Changes a revision's state, and records since when it has it.
pub(super) fn set_state(pending: &mut PendingState, revision: RevisionId, state: RevisionState) {
    let now = pending.now();
    pending.change(revision, |revision| {
        revision.state = state;
        revision.since = now;
    });
}

/// Ends a revert. If it has left a service on its new spec, the revision counts as failed instead of reverted.
pub(super) fn end_revert(pending: &mut PendingState, revision: RevisionId) {
    let is_partial = pending.tables().entries_of(revision).iter().any(|entry| entry.is_kept);
    let state = if is_partial {
        RevisionState::Failed
    } else {
        RevisionState::Reverted
    };
    set_state(pending, revision, state);
}

/// Ends a release in favour of a newer revision with the entries `next`.
pub(super) fn supersede(pending: &mut PendingState, revision: &StackRevision, next: &[RevisionEntry]) {
    if revision.state == RevisionState::Reverting {
        return end_revert(pending, revision.id);
    }
    for entry in pending.tables().entries_of(revision.id) {
        let Some(successor) = next.iter().find(|newer| newer.name == entry.name) else {
            abandon(pending, &entry);
            continue;
        };
        // A running `pre_start` step goes on only if the newer entry has taken it over.
        if let EntryStage::Hook { job, .. } = entry.stage
            && successor.stage != entry.stage
        {
            one_off::stop_hook(pending, job);
        }
    }
    let is_done = revision.state == RevisionState::Monitoring && !revision.policy.is_atomic;
    let state = if is_done {
        RevisionState::Succeeded
    } else {
        RevisionState::Superseded
    };
    set_state(pending, revision.id, state);
}

/// Ends every release of a recovered swarm where it stands. It would time out while its services wait for their data,
/// and its revert could start an earlier image on data that the new one has written.
pub(crate) fn end_all_releases(pending: &mut PendingState) {
    let active: Vec<Arc<StackRevision>> = pending.tables().active_revisions().cloned().collect();
    for revision in active {
        let entries = pending.tables().entries_of(revision.id);
        if let Some(entry) = entries.iter().find(|entry| !entry.is_applied()) {
            let cause = failure(&entry.name, "the swarm was recovered before this change: deploy again");
            pending.change(revision.id, |stored| {
                stored.failure.get_or_insert(cause);
            });
        }
        supersede(pending, &revision, &[]);
    }
}

/// Cleans up after an entry that will not be applied. It removes the job of the `pre_start` steps, and also a service
/// that the release has created, which must not start without those steps.
pub(super) fn abandon(pending: &mut PendingState, entry: &RevisionEntry) {
    if entry.is_applied() || entry.hooks.is_empty() {
        return;
    }
    one_off::remove_hook(pending, &entry.name);
    if entry.before.is_none()
        && pending
            .tables()
            .service_named(&entry.name)
            .is_some_and(|service| service.is_held)
    {
        apply::remove(pending, &entry.name);
    }
}

/// Returns whether the entry is of the temporary service from which `shoal compose run` starts its task.
pub(super) fn is_of_template(entry: &RevisionEntry) -> bool {
    may_be_template(&entry.name) && entry.specs().all(ServiceSpec::is_stopped)
}

fn has_only_templates(tables: &Tables, revision: &StackRevision) -> bool {
    let entries = tables.entries_of(revision.id);
    !entries.is_empty() && entries.iter().all(|entry| is_of_template(entry))
}

/// Drops the oldest revisions beyond the limit, or all of them if the stack has no service left.
pub(crate) fn trim(pending: &mut PendingState, stack: &str) {
    let tables = pending.tables();
    let revisions = tables.stack_revisions(stack);
    let stack_exists = tables.active_revision(stack).is_some() || tables.stack_services(stack).next().is_some();
    let limit = if stack_exists { REVISIONS_KEPT } else { 0 };
    let excess = revisions.len().saturating_sub(limit);
    let mut finished: Vec<_> = revisions
        .iter()
        .filter(|revision| !revision.state.is_active())
        .collect();
    // Frequent one-off tasks must not displace the releases, so their revisions go first. The newer half keeps its
    // order, because clients may still be following those revisions.
    let older_half = finished.len() / 2;
    finished[..older_half].sort_by_key(|revision| !has_only_templates(tables, revision));
    for revision in finished.into_iter().take(excess) {
        for entry in pending.tables().entries_of(revision.id) {
            pending.remove(ObjectKey::RevisionEntry(entry.id));
        }
        pending.remove(ObjectKey::StackRevision(revision.id));
    }
    // The client that removes a stack removes its secrets itself.
    if excess > 0 && stack_exists {
        remove_unused_versions(pending);
    }
}
