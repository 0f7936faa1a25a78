//! Stack revisions by ID and by stack, and their entries by revision and service.
//!
//! A *revision* records one release (deployment) of a stack, and each of its *entries* is about one service. An
//! *atomic* release is reverted as a whole if it fails.

use std::sync::Arc;

use shoal_proto::model::{RevisionEntry, RevisionEntryId, RevisionId, Service, ServiceSpec, StackRevision};

use super::cow_map::CowMap;
use super::{Tables, fold_case};

#[derive(Debug, Clone, Default)]
pub(super) struct Revisions {
    by_id: CowMap<RevisionId, Arc<StackRevision>>,
    by_stack: CowMap<(String, u64), RevisionId>,
    /// The revision in progress of each stack, which has at most one.
    active: CowMap<String, RevisionId>,
    entries: CowMap<RevisionEntryId, Arc<RevisionEntry>>,
    entries_by_name: CowMap<(RevisionId, String), RevisionEntryId>,
}

impl Tables {
    #[must_use]
    pub fn revision(&self, id: RevisionId) -> Option<&Arc<StackRevision>> {
        self.revisions.by_id.get(&id)
    }

    pub fn revisions(&self) -> impl Iterator<Item = &Arc<StackRevision>> {
        self.revisions.by_id.values()
    }

    /// Returns the revisions of a stack, oldest first.
    #[must_use]
    pub fn stack_revisions(&self, stack: &str) -> Vec<Arc<StackRevision>> {
        let ids = self
            .revisions
            .by_stack
            .iter_from((stack.to_owned(), 0))
            .take_while(|((name, _), _)| name == stack);
        ids.filter_map(|(_, id)| self.revision(*id).cloned()).collect()
    }

    pub fn active_revisions(&self) -> impl Iterator<Item = &Arc<StackRevision>> {
        self.revisions.active.values().filter_map(|id| self.revision(*id))
    }

    #[must_use]
    pub fn active_revision(&self, stack: &str) -> Option<&Arc<StackRevision>> {
        self.revision(*self.revisions.active.get(&stack.to_owned())?)
    }

    /// Returns the atomic release in progress of the service's stack, which watches all of its services.
    pub(crate) fn watching_release(&self, spec: &ServiceSpec) -> Option<&Arc<StackRevision>> {
        self.active_revision(spec.stack()?)
            .filter(|revision| revision.policy.is_atomic)
    }

    #[must_use]
    pub fn revision_entry(&self, id: RevisionEntryId) -> Option<&Arc<RevisionEntry>> {
        self.revisions.entries.get(&id)
    }

    pub fn revision_entries(&self) -> impl Iterator<Item = &Arc<RevisionEntry>> {
        self.revisions.entries.values()
    }

    /// Returns the entries of a revision, sorted by the names of their services.
    #[must_use]
    pub fn entries_of(&self, revision: RevisionId) -> Vec<Arc<RevisionEntry>> {
        let ids = self
            .revisions
            .entries_by_name
            .iter_from((revision, String::new()))
            .take_while(|((id, _), _)| *id == revision);
        ids.filter_map(|(_, id)| self.revision_entry(*id).cloned()).collect()
    }

    #[must_use]
    pub fn entry_named(&self, revision: RevisionId, service: &str) -> Option<&Arc<RevisionEntry>> {
        self.revision_entry(*self.revisions.entries_by_name.get(&(revision, fold_case(service)))?)
    }

    /// Returns the name of a stack whose release in progress may yet apply or revert to a spec that `matches` accepts.
    pub(crate) fn release_that_needs(&self, matches: impl Fn(&ServiceSpec) -> bool) -> Option<&str> {
        let needs = |revision: &&Arc<StackRevision>| {
            self.entries_of(revision.id)
                .iter()
                .any(|entry| (revision.policy.is_atomic || !entry.is_applied()) && entry.specs().any(&matches))
        };
        self.active_revisions()
            .find(needs)
            .map(|revision| revision.stack.as_str())
    }

    /// Returns the services of a stack, without its one-off jobs.
    pub(crate) fn stack_services<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Arc<Service>> {
        self.services()
            .filter(move |service| service.spec.stack() == Some(stack) && !service.spec.is_one_off())
    }

    pub(super) fn set_revision(
        &mut self,
        id: RevisionId,
        object: Option<Arc<StackRevision>>,
    ) -> Option<Arc<StackRevision>> {
        let Revisions {
            by_id,
            by_stack,
            active,
            ..
        } = &mut self.revisions;
        let before = by_id.remove(&id);
        if let Some(before) = &before {
            by_stack.release(&(before.stack.clone(), before.number), &id);
            active.release(&before.stack, &id);
        }
        if let Some(object) = object {
            by_stack.insert((object.stack.clone(), object.number), id);
            if object.state.is_active() {
                active.insert(object.stack.clone(), id);
            }
            by_id.insert(id, object);
        }
        before
    }

    pub(super) fn set_revision_entry(
        &mut self,
        id: RevisionEntryId,
        object: Option<Arc<RevisionEntry>>,
    ) -> Option<Arc<RevisionEntry>> {
        let Revisions {
            entries,
            entries_by_name,
            ..
        } = &mut self.revisions;
        let before = entries.remove(&id);
        if let Some(before) = &before {
            entries_by_name.release(&(before.revision, fold_case(&before.name)), &id);
        }
        if let Some(object) = object {
            entries_by_name.insert((object.revision, fold_case(&object.name)), id);
            entries.insert(id, object);
        }
        before
    }
}
