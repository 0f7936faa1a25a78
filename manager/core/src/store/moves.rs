//! The table of moves, indexed by ID and by what they hold. A move *holds* a slot, or the member services of a group,
//! while it decides on which node their tasks may run.
//!
//! A *move* transfers volumes to another node. The services of a *group* share data on one node, their *home*.

use std::sync::Arc;

use shoal_proto::model::{Id, Move, MoveId, MovePhase, NodeId, ServiceId, Task};

use super::cow_map::CowMap;
use super::{Slot, Tables, fold_case};

/// The table of moves.
#[derive(Debug, Clone, Default)]
pub(super) struct Moves {
    by_id: CowMap<MoveId, Arc<Move>>,
    /// The moves of single slots, by service and slot number.
    by_held_slot: CowMap<((ServiceId, u64), MoveId), ()>,
    /// The moves of groups, by the lowercase name of each member.
    by_held_member: CowMap<(String, MoveId), ()>,
}

impl Tables {
    #[must_use]
    pub fn move_by_id(&self, id: MoveId) -> Option<&Arc<Move>> {
        self.moves.by_id.get(&id)
    }

    /// Returns all moves in ID order.
    pub fn moves(&self) -> impl Iterator<Item = &Arc<Move>> {
        self.moves.by_id.values()
    }

    /// Returns the move that decides where the task's slot may run. A slot has at most one. A move no longer holds a
    /// service that has been given another home since.
    #[must_use]
    pub fn move_holding(&self, task: &Task) -> Option<&Arc<Move>> {
        let lowest_id = MoveId::from_random(0);
        let slot = (task.service, task.slot);
        let has_same_home = |object: &Move| {
            self.home_of(&task.service_name)
                .is_some_and(|home| home.node == object.home)
        };
        if let Some(((held, id), ())) = self.moves.by_held_slot.iter_from((slot, lowest_id)).next()
            && *held == slot
        {
            let has_home = self
                .service(task.service)
                .is_some_and(|service| service.spec.has_home());
            return self.move_by_id(*id).filter(|object| !has_home || has_same_home(object));
        }
        // This is called for every task, and a move of a group is rare.
        if self.moves.by_held_member.len() == 0 {
            return None;
        }
        // The first entry may belong to another service, which `includes` rules out below.
        let ((_, id), ()) = self
            .moves
            .by_held_member
            .iter_from((fold_case(&task.service_name), lowest_id))
            .next()?;
        self.move_by_id(*id)
            .filter(|object| object.subject.includes(task) && has_same_home(object))
    }

    /// Returns the tasks of the slots whose volumes are being copied to the node.
    pub fn tasks_moving_to(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let incoming = self
            .moves()
            .filter(move |object| object.target == node && object.phase < MovePhase::Committed);
        incoming.flat_map(|object| {
            let slot = object
                .subject
                .slot()
                .map(|(service, slot)| self.slot_tasks((service, Slot::Number(slot))));
            let members = object
                .subject
                .members()
                .iter()
                .filter_map(|name| self.service_named(name));
            members
                .flat_map(|member| self.service_tasks(member.id))
                .chain(slot.unwrap_or_default())
        })
    }

    /// Sets or removes a move and returns the previous value.
    pub(super) fn set_move(&mut self, id: MoveId, object: Option<Arc<Move>>) -> Option<Arc<Move>> {
        let Moves {
            by_id,
            by_held_slot,
            by_held_member,
        } = &mut self.moves;
        if let Some(before) = by_id.get(&id)
            && let Some(slot) = before.subject.slot()
        {
            by_held_slot.remove(&(slot, id));
            for member in before.subject.members() {
                by_held_member.remove(&(fold_case(member), id));
            }
        }
        if let Some(after) = object.as_ref().filter(|after| after.holds_slot)
            && let Some(slot) = after.subject.slot()
        {
            if after.subject.members().is_empty() {
                by_held_slot.insert((slot, id), ());
            }
            for member in after.subject.members() {
                by_held_member.insert((fold_case(member), id), ());
            }
        }
        match object {
            Some(object) => by_id.insert(id, object),
            None => by_id.remove(&id),
        }
    }
}
