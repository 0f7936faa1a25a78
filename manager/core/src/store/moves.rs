//! Moves by ID, and by the slot that they hold.

use std::sync::Arc;

use shoal_proto::model::{Id, Move, MoveId, MovePhase, NodeId, ServiceId, Task};

use super::cow_map::CowMap;
use super::{Slot, Tables};

/// The table of moves.
#[derive(Debug, Clone, Default)]
pub(super) struct Moves {
    by_id: CowMap<MoveId, Arc<Move>>,
    by_held_slot: CowMap<((ServiceId, u64), MoveId), ()>,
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

    /// Returns the move that decides where the task's slot may run. A slot has at most one.
    #[must_use]
    pub fn move_holding(&self, task: &Task) -> Option<&Arc<Move>> {
        let slot = (task.service, task.slot);
        let ((held, id), ()) = self.moves.by_held_slot.iter_from((slot, MoveId::from_random(0))).next()?;
        self.move_by_id(*id).filter(|_| *held == slot)
    }

    /// Returns the tasks of the slots whose volumes are being copied to the node.
    pub fn tasks_moving_to(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let incoming = self.moves().filter(move |it| it.target == node && it.phase < MovePhase::Committed);
        let slots = incoming.filter_map(|object| object.subject.slot());
        slots.flat_map(|(service, slot)| self.slot_tasks((service, Slot::Number(slot))))
    }

    /// Sets or removes a move and returns the previous value.
    pub(super) fn set_move(&mut self, id: MoveId, object: Option<Arc<Move>>) -> Option<Arc<Move>> {
        let Moves { by_id, by_held_slot } = &mut self.moves;
        let held = |object: Option<&Arc<Move>>| object.filter(|it| it.holds_slot).and_then(|it| it.subject.slot());
        if let Some(slot) = held(by_id.get(&id)) {
            by_held_slot.remove(&(slot, id));
        }
        if let Some(slot) = held(object.as_ref()) {
            by_held_slot.insert((slot, id), ());
        }
        match object {
            Some(object) => by_id.insert(id, object),
            None => by_id.remove(&id),
        }
    }
}
