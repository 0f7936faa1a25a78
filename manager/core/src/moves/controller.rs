//! Advances moves from phase to phase as their nodes report, and keeps the tasks of a moving slot with their data.
//!
//! A *move* takes a standalone container, a service's slot, or a *group* of services that share data to another node,
//! together with the local volumes.
//!
//! A move passes through the phases `Checking`, `Copying`, `Stopping` and `Committed`. Its *outcome* is `Started`,
//! `Aborted` if it fails before the commit, or `Abandoned` if it fails after it or the swarm is recovered meanwhile.
//!
//! A move's `home` is the node with the authoritative data: the source until the move's commit, and the target after
//! it. While a move *holds* a slot, or all slots of a group, their tasks may run only on the home, and in phase
//! `Stopping` nowhere. This module stops tasks on other nodes, and the scheduler places none there (see
//! `scheduler::volume_affinity`). The remaining reconcilers replace tasks as usual, so a restart, an update or a change
//! of scale needs no special case.
//!
//! The nodes' reports are kept only in the leader's memory. The nodes repeat them to each new leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    Availability, Move, MovePhase, Node, NodeId, NodeState, Service, Task, TaskReason, TaskState, Timestamp,
};

use super::slot;
use crate::limits::{FINISHED_MOVES_KEPT, MOVE_STALL};
use crate::names::node_name;
use crate::plan::{Plan, Step};
use crate::predicates::{is_down_or_removed, is_live, is_stopping};
use crate::reconcile::move_reports::ReportedMoves;
use crate::store::Tables;
use crate::volumes::changes::successor;
use crate::volumes::groups::Group;
use crate::volumes::slot_set::{is_wanted, members};
use crate::volumes::waiting::may_leave_data;

/// The status message of a task that was stopped for a move.
const MOVED: &str = "stopped to move its volumes";

/// Returns whether the reconciler has to look at the move.
pub(crate) fn is_open(record: &Move) -> bool {
    !record.is_finished() || record.holds_slot
}

/// Plans the next change of one move.
pub(crate) fn decide(tables: &Tables, reports: &ReportedMoves, record: &Move, now: Timestamp) -> Plan {
    let slots = if record.holds_slot {
        slot::moved_slots(tables, record)
    } else {
        Vec::new()
    };
    let mut change = MoveChange {
        tables,
        reports,
        now,
        slots,
        record: record.clone(),
        steps: Vec::new(),
    };
    change.label_stopped_tasks();
    match record.phase {
        MovePhase::Checking | MovePhase::Copying | MovePhase::Stopping => {
            if let Err(reason) = change.advance() {
                change.record.phase = MovePhase::Aborted;
                change.record.error = reason;
            }
        }
        MovePhase::Committed => change.await_start(),
        MovePhase::Started | MovePhase::Aborted | MovePhase::Abandoned => change.finish(),
    }
    change.stop_misplaced_tasks();
    let steps = if change.record == *record {
        change.steps
    } else {
        vec![Step::SetMove {
            object: Box::new(change.record),
            with: change.steps,
        }]
    };
    Plan { steps, wake: None }
}

/// Plans the deletion of the oldest finished moves.
pub(crate) fn decide_history(tables: &Tables) -> Plan {
    let mut closed: Vec<&Arc<Move>> = tables.moves().filter(|record| !is_open(record)).collect();
    closed.sort_by_key(|record| record.meta.updated_at);
    closed.truncate(closed.len().saturating_sub(FINISHED_MOVES_KEPT));
    Plan {
        steps: closed.iter().map(|record| Step::DeleteMove { id: record.id }).collect(),
        wake: None,
    }
}

/// Collects the result of one reconcile of a move: its updated record, and the steps for its tasks.
struct MoveChange<'a> {
    tables: &'a Tables,
    reports: &'a ReportedMoves,
    now: Timestamp,
    /// The tasks of each held slot, oldest first.
    slots: Vec<Vec<&'a Arc<Task>>>,
    /// The move's record as it will be written.
    record: Move,
    /// The changes to tasks, which are written in the same log entry as the record.
    steps: Vec<Step>,
}

impl<'a> MoveChange<'a> {
    fn tasks(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        self.slots.iter().flatten().copied()
    }

    fn has_completed(&self, node: NodeId, phase: MovePhase) -> bool {
        self.reports
            .get(self.record.id, node)
            .is_some_and(|report| report.completed == Some(phase))
    }

    fn has_live_task(&self) -> bool {
        self.tasks().any(|task| is_live(task))
    }

    /// Returns whether the store remembers where the data is even if the slot has no task: through volume records, or
    /// for a group through its home. Otherwise only a task shows that.
    fn is_location_recorded(&self) -> bool {
        self.tables.has_volume_records() || !self.record.subject.members().is_empty()
    }

    /// Enters the next phase, up to the commit, if the current one is complete. An error is a reason to abort.
    fn advance(&mut self) -> Result<(), String> {
        let Move {
            source, target, phase, ..
        } = self.record;
        self.check_node("target", target)?;
        slot::check_group(self.tables, &self.record)?;
        if self.record.holds_slot && !self.has_live_task() && !self.is_location_recorded() {
            return Err(format!("{} was removed or has ended", self.record.subject));
        }
        // Once the target has verified its copy, the move commits even if the source has been lost.
        if phase == MovePhase::Stopping && self.has_completed(target, phase) {
            return self.commit();
        }
        self.check_node("source", source)?;
        if phase == MovePhase::Checking && self.has_completed(source, phase) {
            self.record.phase = MovePhase::Copying;
        } else if phase == MovePhase::Copying && self.has_completed(target, phase) {
            slot::recheck(self.tables, &self.record)?;
            self.record.phase = MovePhase::Stopping;
        } else if self.is_stalled() {
            return Err(format!(
                "the move made no progress for {} minutes",
                MOVE_STALL.as_secs() / 60
            ));
        }
        Ok(())
    }

    fn check_node(&self, role: &str, node: NodeId) -> Result<(), String> {
        let name = || node_name(self.tables, node);
        if let Some(report) = self.reports.get(self.record.id, node)
            && let Some(error) = &report.error
        {
            return Err(format!("{role} node {}: {error}", name()));
        }
        match self.tables.node(node).map(|node| node.status.state) {
            Some(NodeState::Ready | NodeState::Unknown) => Ok(()),
            Some(NodeState::Down | NodeState::Disconnected) => Err(format!("{role} node {} is unreachable", name())),
            None => Err(format!("{role} node {node} was removed from the swarm")),
        }
    }

    /// Returns whether the reports have not changed for too long. A move without any report to this leader is not
    /// stalled, because its nodes will either report at once or be marked down.
    fn is_stalled(&self) -> bool {
        let grace = self
            .tasks()
            .filter_map(|task| task.spec.container.stop_grace_period)
            .max();
        let limit = MOVE_STALL.saturating_add(grace.unwrap_or(Duration::ZERO));
        let Some(reported_at) = self.reports.last_change(&self.record) else {
            return false;
        };
        let progressed_at = reported_at.max(self.record.meta.updated_at);
        self.now.since(progressed_at) >= limit
    }

    /// Makes the target the move's home. The executor updates the volume records and the group's home in the same log
    /// entry.
    fn commit(&mut self) -> Result<(), String> {
        slot::recheck(self.tables, &self.record)?;
        self.record.phase = MovePhase::Committed;
        self.record.home = self.record.target;
        Ok(())
    }

    /// Waits, without a time limit, until the subject has started on the target.
    fn await_start(&mut self) {
        let Move { source, target, .. } = self.record;
        let service = self.record.subject.slot().map(|(service, _)| service);
        // If only a task can show where the data is, one must have run on the target. Otherwise it is enough that no
        // slot is still waiting for one, which is always so for a standalone container.
        let is_started = if service.is_none() || self.is_location_recorded() {
            !self.slots.iter().any(|tasks| slot::is_awaited(&self.record, tasks))
        } else {
            self.tasks().any(|task| slot::has_run(&self.record, task))
        };
        if self.tables.node(target).is_none() {
            self.record.phase = MovePhase::Abandoned;
            self.record.home = source;
            self.record.error = format!("target node {target} was removed from the swarm; the source keeps its copy");
        } else if self.has_completed(target, MovePhase::Committed) && is_started {
            self.record.phase = MovePhase::Started;
            self.record.holds_slot = false;
        } else if !is_started
            && !self.is_location_recorded()
            && service.is_some_and(|service| self.tables.service(service).is_none())
        {
            self.record.phase = MovePhase::Abandoned;
            self.record.error =
                "the service was removed before it started on the target; both nodes keep a copy".into();
        }
    }

    /// Records which nodes have acted on the outcome, and lets go of the slot when that is safe.
    fn finish(&mut self) {
        let is_done = |node| {
            let completed = self
                .reports
                .get(self.record.id, node)
                .and_then(|report| report.completed);
            completed.is_some_and(MovePhase::is_outcome) || self.tables.node(node).is_none()
        };
        let source_done = is_done(self.record.source);
        let target_done = is_done(self.record.target);
        self.record.source_done |= source_done;
        self.record.target_done |= target_done;
        self.record.holds_slot = self.record.holds_slot && self.must_hold_slot();
    }

    /// Returns whether a move that has ended must go on holding its slots.
    ///
    /// A failed move pins a slot to the node with the volumes until a task runs there again. On a drained source the
    /// slot stays pinned, because the drain would start the task elsewhere without the data. A slot that needs no such
    /// protection is held only until its node has cleaned up and its tasks have stopped.
    fn must_hold_slot(&self) -> bool {
        let tables = self.tables;
        let home = self.record.home;
        let service = self
            .record
            .subject
            .slot()
            .and_then(|(service, _)| tables.service(service));
        let (Some(service), Some(node)) = (service, tables.node(home)) else {
            return false;
        };
        let is_settled = !self.record.awaits(home) && !self.tasks().any(|task| is_stopping(tables, task));
        let is_idle = !self.has_live_task() && self.is_location_recorded();
        if self.can_skip_pin(service, node) || is_idle {
            return !is_settled && !is_down_or_removed(tables, home);
        }
        let is_drained_source = home == self.record.source && node.spec.availability == Availability::Drain;
        !is_settled
            || is_drained_source
            || node.status.state != NodeState::Ready
            || self.slots.is_empty()
            || self.slots.iter().any(|tasks| self.awaits_task_at_home(tasks))
    }

    /// Returns whether a failed move need not, or cannot, pin the service's tasks to `home`.
    fn can_skip_pin(&self, service: &Service, home: &Node) -> bool {
        let moved_members = self.record.subject.members();
        let Some(group) = Group::of(self.tables, &service.spec.name) else {
            let is_group_dissolved = !moved_members.is_empty();
            return may_leave_data(service) || is_group_dissolved;
        };
        let stays_anyway = home.spec.availability == Availability::Active;
        let has_other_members = || members(self.tables, &service.spec.name) != moved_members;
        stays_anyway || group.may_leave() || has_other_members()
    }

    /// Returns whether the slot with these tasks should have a running task on the move's home, and has none yet.
    fn awaits_task_at_home(&self, tasks: &[&Arc<Task>]) -> bool {
        let is_single_slot = self.record.subject.members().is_empty();
        let needs_task = is_single_slot || tasks.iter().any(|task| is_wanted(task));
        let runs_at_home = |task: &&Arc<Task>| {
            is_live(task) && task.node == Some(self.record.home) && task.status.state == TaskState::Running
        };
        needs_task && !tasks.iter().any(runs_at_home)
    }

    /// Stops the tasks that are assigned to a node on which the slot must not run, and creates their replacement. The
    /// replacement waits in the scheduler.
    fn stop_misplaced_tasks(&mut self) {
        if !self.record.holds_slot {
            return;
        }
        // During the final copy, the slot may run nowhere.
        let allowed_node = if self.record.phase == MovePhase::Stopping {
            None
        } else {
            Some(self.record.home)
        };
        // A job's task stays live after it has completed, and must not run again.
        let live = self.tasks().filter(|task| {
            if task.job_iteration.is_some() {
                is_wanted(task)
            } else {
                is_live(task)
            }
        });
        let (misplaced, others): (Vec<&Arc<Task>>, Vec<&Arc<Task>>) =
            live.partition(|task| task.node.is_some() && task.node != allowed_node);
        let slot_and_run = |task: &Task| (task.service, task.slot, task.job_iteration);
        let mut has_task: BTreeSet<_> = others.into_iter().map(|task| slot_and_run(task)).collect();
        for task in misplaced {
            self.steps.push(Step::SetDesired {
                task: task.id,
                state: TaskState::Shutdown,
            });
            self.record.stopped.push(task.id);
            let needs_replacement = has_task.insert(slot_and_run(task));
            if needs_replacement {
                self.steps.extend(successor(self.tables, task));
            }
        }
    }

    /// Marks the tasks that this move has stopped, so that their status says why and they use up no restart attempt.
    fn label_stopped_tasks(&mut self) {
        let stopped = self.record.stopped.iter().filter_map(|id| self.tables.task(*id));
        for task in stopped {
            if task.status.state == TaskState::Shutdown && task.status.reason() != Some(TaskReason::Moved) {
                self.steps.push(Step::SetMoved {
                    task: task.id,
                    message: MOVED,
                });
            }
        }
    }
}
