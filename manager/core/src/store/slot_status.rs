//! Indexes which slots have converged, so that reconciling a service with fifty thousand replicas costs only as much as
//! its unconverged slots.
//!
//! The index is derived only from the tasks. The reconcilers separately check what depends on nodes and specs: whether
//! a task may stay on its node, and whether its spec is current.

use std::sync::Arc;

use shoal_proto::model::{Id, ServiceId, Task, TaskId, TaskState, Version};

use super::cow_map::CowMap;
use super::index::TaskIndex;
use super::{Slot, SlotKey, Tables, occupies};

/// Whether a slot needs reconciling, judging by its tasks alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotStatus {
    /// It has no tasks.
    Vacant,
    /// It has converged: its newest task is the only live one, is not terminal, and is either assigned or free to be
    /// scheduled anywhere.
    Steady(Version),
    /// It may need reconciling.
    Open,
}

/// The status of all slots that have tasks.
#[derive(Debug, Clone, Default)]
#[cfg_attr(test, derive(PartialEq))]
pub(super) struct SlotStatusIndex {
    open: CowMap<SlotKey, ()>,
    /// The number of steady slots for each service version.
    steady: CowMap<(ServiceId, Version), usize>,
}

/// Accumulates the tasks of one slot.
#[derive(Default)]
struct SlotSummary<'a> {
    newest: Option<&'a Arc<Task>>,
    live: usize,
}

impl<'a> SlotSummary<'a> {
    fn add(&mut self, task: &'a Arc<Task>) {
        let creation_order = |task: &Task| (task.meta.created_at, task.id);
        let is_live = task.desired <= TaskState::Complete;
        self.live += usize::from(is_live);
        if self
            .newest
            .is_none_or(|newest| creation_order(task) >= creation_order(newest))
        {
            self.newest = Some(task);
        }
    }

    fn status(&self) -> SlotStatus {
        match self.newest {
            None => SlotStatus::Vacant,
            Some(newest) if self.live == 1 && is_on_track(newest) => SlotStatus::Steady(newest.spec_version),
            Some(_) => SlotStatus::Open,
        }
    }
}

/// Returns whether the task should run, has not ended, and either waits for any node or has been assigned.
fn is_on_track(task: &Task) -> bool {
    let is_progressing = !task.status.state.is_terminal() && (task.node.is_none() || occupies(task));
    task.desired == TaskState::Running && is_progressing
}

impl SlotStatusIndex {
    /// Builds the index from all tasks, ordered by slot.
    pub(super) fn build(slots: &CowMap<(SlotKey, TaskId), Arc<Task>>) -> Self {
        let mut open = Vec::new();
        let mut steady = CowMap::default();
        let mut tasks = slots.iter().map(|((slot, _), task)| (*slot, task)).peekable();
        while let Some((slot, first)) = tasks.next() {
            let mut summary = SlotSummary::default();
            summary.add(first);
            while let Some((_, task)) = tasks.next_if(|(owner, _)| *owner == slot) {
                summary.add(task);
            }
            let (service, _) = slot;
            match summary.status() {
                SlotStatus::Steady(version) => *steady.entry((service, version)) += 1,
                SlotStatus::Open | SlotStatus::Vacant => open.push((slot, ())),
            }
        }
        Self {
            open: open.into_iter().collect(),
            steady,
        }
    }

    fn set(&mut self, slot: SlotKey, old_status: SlotStatus, new_status: SlotStatus) {
        if old_status == new_status {
            return;
        }
        let (service, _) = slot;
        match old_status {
            SlotStatus::Vacant => {}
            SlotStatus::Open => {
                self.open.remove(&slot);
            }
            SlotStatus::Steady(version) => {
                let count = self.steady.entry((service, version));
                *count -= 1;
                if *count == 0 {
                    self.steady.remove(&(service, version));
                }
            }
        }
        match new_status {
            SlotStatus::Vacant => {}
            SlotStatus::Open => {
                self.open.insert(slot, ());
            }
            SlotStatus::Steady(version) => *self.steady.entry((service, version)) += 1,
        }
    }
}

impl TaskIndex {
    /// Replaces, inserts or removes a task in its slot, and updates the slot's status.
    pub(super) fn update_slot(&mut self, [old, new]: [Option<&Arc<Task>>; 2]) {
        let Some(task) = new.or(old) else { return };
        let slot = (task.service, Slot::of(task));
        let relevant_state = |task: &Arc<Task>| (task.desired, is_on_track(task));
        let may_change_status = old.map(relevant_state) != new.map(relevant_state);
        let before = may_change_status.then(|| self.compute_slot_status(slot));
        match new {
            Some(task) => self.slots.insert((slot, task.id), task.clone()),
            None => self.slots.remove(&(slot, task.id)),
        };
        if let Some(before) = before {
            let after = self.compute_slot_status(slot);
            self.slot_status.set(slot, before, after);
        }
    }

    fn compute_slot_status(&self, slot: SlotKey) -> SlotStatus {
        let mut summary = SlotSummary::default();
        let from = self.slots.iter_from((slot, TaskId::from_random(0)));
        for (_, task) in from.take_while(|((owner, _), _)| *owner == slot) {
            summary.add(task);
        }
        summary.status()
    }
}

impl Tables {
    /// Returns the slots of a service that may need reconciling, in order.
    pub fn open_slots(&self, service: ServiceId) -> impl Iterator<Item = Slot> {
        let from = self.task_index.slot_status.open.iter_from((service, Slot::FIRST));
        from.map(|(slot, ())| *slot)
            .take_while(move |(owner, _)| *owner == service)
            .map(|(_, slot)| slot)
    }

    /// Returns the number of a service's steady slots for each spec version.
    pub fn steady_slots(&self, service: ServiceId) -> impl Iterator<Item = (Version, usize)> {
        let from = self.task_index.slot_status.steady.iter_from((service, Version(0)));
        from.take_while(move |((owner, _), _)| *owner == service)
            .map(|((_, version), count)| (*version, *count))
    }
}
