//! Tracks this node's moves: which ones it has, what it reports about them, and which tasks they keep from starting. A
//! move transfers a standalone container, or the volumes of a slot, from a source node to a target node.
//!
//! [`machine`] chooses the steps of one move, and [`step`] is the interface to the shell. The leader sets each move's
//! phase, which this node never saves. After a restart the node knows only the shell's durable records, and waits for
//! the leader.
//!
//! A move that the leader does not list is abandoned, but only once a quorum has confirmed that leader in this session,
//! because a deposed leader may never have heard of a move that is still in progress.

mod machine;
mod step;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{MoveAssignment, MoveId, MovePhase, MoveReports, NodeId, Task, Timestamp};

use crate::{Action, CoreLimits, Input};
use machine::MoveMachine;
pub use step::{MoveInput, MoveRecord, MoveStage, MoveStep};

/// All moves in which this node is the source or the target.
#[derive(Debug, Clone, Default)]
pub(crate) struct Moves {
    machines: BTreeMap<MoveId, MoveMachine>,
    session: SessionState,
}

/// What is known only for the current session.
#[derive(Debug, Clone, Default)]
struct SessionState {
    has_assignments: bool,
    /// The leader has renewed a lease, which it does only with the confirmation of a quorum.
    is_confirmed: bool,
    reported: MoveReports,
}

impl Moves {
    /// Follows the inputs that start, end or confirm a session.
    pub(crate) fn observe_session(&mut self, input: &Input) {
        match input {
            Input::SessionUp | Input::SessionDown => self.session = SessionState::default(),
            Input::LeaseRenewed { .. } => self.session.is_confirmed = true,
            _ => {}
        }
    }

    /// Applies the moves of an assignment diff for the node `this_node`.
    pub(crate) fn assign(
        &mut self,
        this_node: NodeId,
        is_full: bool,
        moves: BTreeMap<MoveId, Option<Arc<MoveAssignment>>>,
    ) {
        if is_full {
            self.session.has_assignments = true;
            for machine in self.machines.values_mut() {
                machine.assignment = None;
            }
        }
        for (id, assignment) in moves {
            if let Some(assignment) = assignment {
                self.machines
                    .entry(id)
                    .or_insert_with(|| MoveMachine::new(&assignment, this_node))
                    .assign(assignment);
            } else if let Some(machine) = self.machines.get_mut(&id) {
                machine.assignment = None;
            }
        }
    }

    pub(crate) fn handle(&mut self, input: MoveInput, now: Timestamp, limits: &CoreLimits) {
        match input {
            MoveInput::Found(records) => {
                for record in records {
                    // If the assignments arrived first, a machine exists already. It has begun no step yet, so it is
                    // replaced, and only its assignment is kept.
                    let mut machine = MoveMachine::from_record(&record);
                    if let Some(assignment) = self.machines.remove(&record.id).and_then(|earlier| earlier.assignment) {
                        machine.assign(assignment);
                    }
                    self.machines.insert(record.id, machine);
                }
            }
            MoveInput::Done { id, result } => {
                if let Some(machine) = self.machines.get_mut(&id) {
                    machine.step_done(result, now, limits);
                }
            }
            MoveInput::Progress { id, progress } => {
                if let Some(machine) = self.machines.get_mut(&id) {
                    machine.progress = progress;
                }
            }
        }
    }

    /// Starts the next step of each move. `may_run` takes a predicate on tasks, and returns whether any task that
    /// matches it may have a process on this node.
    pub(crate) fn step(&mut self, now: Timestamp, may_run: impl Fn(&dyn Fn(&Task) -> bool) -> bool) -> Vec<Action> {
        self.machines
            .retain(|_, machine| machine.assignment.is_some() || !machine.is_finished());
        let is_leader_confirmed = self.is_leader_confirmed();
        let mut actions = Vec::new();
        for (id, machine) in &mut self.machines {
            if is_leader_confirmed && machine.assignment.is_none() {
                machine.advance(MovePhase::Abandoned);
            }
            // The `Fence` step itself stops a standalone container. Tasks stop on their own, and must be waited for.
            let is_stopped = machine.is_of_container() || !may_run(&|task| machine.affects(task));
            if let Some(step) = machine.begin_step(is_stopped, now) {
                actions.push(Action::Move { id: *id, step });
            }
        }
        actions
    }

    /// Returns whether this session's assignments have arrived, and a quorum has confirmed their leader.
    pub(crate) fn is_leader_confirmed(&self) -> bool {
        self.session.has_assignments && self.session.is_confirmed
    }

    /// Returns whether a move waits for a quorum to confirm the leader that does not list it.
    pub(crate) fn needs_confirmation(&self) -> bool {
        let is_unlisted = |machine: &MoveMachine| machine.assignment.is_none() && !machine.is_finished();
        self.session.has_assignments && !self.session.is_confirmed && self.machines.values().any(is_unlisted)
    }

    /// Returns whether the task must not use its volumes now, because they are fenced or have not arrived.
    pub(crate) fn holds(&self, task: &Task) -> bool {
        self.machines
            .values()
            .any(|machine| machine.holds_slot() && machine.affects(task))
    }

    /// Returns the report for the leader if it has changed.
    pub(crate) fn report(&mut self) -> Option<Action> {
        let assigned = self.machines.iter().filter(|(_, machine)| machine.assignment.is_some());
        let reports: MoveReports = assigned.map(|(id, machine)| (*id, machine.report())).collect();
        if !self.session.has_assignments || reports.is_empty() || reports == self.session.reported {
            return None;
        }
        self.session.reported.clone_from(&reports);
        Some(Action::ReportMoves(reports))
    }

    /// Returns when a failed step is next retried.
    pub(crate) fn wake(&self, now: Timestamp) -> Option<Timestamp> {
        self.machines
            .values()
            .filter_map(|machine| machine.retry.wait(now))
            .min()
    }
}
