//! Applies the steps that [`decide`] chooses for each task.
//!
//! `decide` sees one task at a time. This module overrides its choice if the task must wait for a move or for another
//! task. A *joiner* is a task that joins the namespaces of another task, their *owner*. A *withdrawn* task is no longer
//! assigned to this host.

use std::sync::Arc;

use shoal_proto::model::{Mount, Task, TaskId};

use super::WorkerCore;
use crate::outputs::Outputs;
use crate::step::{INTERRUPTED, Step, StepContext, decide};
use crate::task::{ContainerPhase, Ending, ImageStatus, PortsCheck, TaskMachine};
use crate::{Action, Operation};

impl WorkerCore {
    /// Advances each task that an input has affected (`out.touched`) until it has to wait.
    pub(super) fn step_tasks(&mut self, out: &mut Outputs) {
        if out.touched.is_empty() {
            return;
        }
        // Also step all tasks that join namespaces, because a touched task may be the owner of those namespaces.
        let touched = std::mem::take(&mut out.touched);
        for id in touched.into_iter().chain(self.joiners.clone()) {
            while self.step_task(id, out) {}
        }
        // Then step the tasks that wait for an earlier task of their slot. Each adds itself again if it must still
        // wait.
        for id in std::mem::take(&mut self.successors) {
            while self.step_task(id, out) {}
        }
    }

    /// Performs one step of a task. Returns whether another may follow.
    fn step_task(&mut self, id: TaskId, out: &mut Outputs) -> bool {
        let Some(machine) = self.tasks.get(&id) else {
            return false;
        };
        if !self.has_assignments && machine.assigned.is_none() && !self.is_shutting_down {
            // The first assignments will show whether this container is still wanted.
            return false;
        }
        let context = StepContext {
            now: out.now,
            limits: &self.config.limits,
            assignments: &self.assignments,
            secrets: &self.secrets,
            datapath: &self.datapath,
            lease: &self.lease,
            is_shutting_down: self.is_shutting_down,
        };
        let step = self.unless_volumes_are_held(machine, decide(machine, &context));
        let step = self.follow_owners(machine, step, out.now);
        if step == Step::Perform(Operation::RemoveContainer) && self.keeps_anonymous_volumes(machine) {
            return self.apply_step(id, Step::WaitUntil(out.now + self.config.limits.retry_max), out);
        }
        // An earlier task of the slot may still have the files or the addresses that this step needs.
        if self.awaits_handover(machine, &step) {
            self.successors.insert(id);
            return self.apply_step(id, Step::Wait, out);
        }
        self.apply_step(id, step, out)
    }

    /// Returns whether a deleted task's container must be kept for its anonymous volumes.
    ///
    /// A later task of the same slot may mount named volumes that replace those anonymous ones. It takes their data
    /// over when its container is created, and removing the old container before that would delete the data.
    fn keeps_anonymous_volumes(&self, machine: &TaskMachine) -> bool {
        let replaces_anonymous_volumes = |task: &Task| task.spec.container.mounts.iter().any(Mount::replaces_anonymous);
        let Some(old) = machine.task() else { return false };
        if !machine.withdrawn || replaces_anonymous_volumes(old) {
            return false;
        }
        let takes_volumes_over =
            |task: &Task| task.service == old.service && task.slot == old.slot && replaces_anonymous_volumes(task);
        let mut later_tasks = self
            .tasks
            .values()
            .filter(|other| !other.withdrawn && other.task().is_some_and(takes_volumes_over))
            .peekable();
        let has_later_task = later_tasks.peek().is_some();
        has_later_task && later_tasks.all(|other| other.container == ContainerPhase::Absent)
    }

    /// Applies a step to a task. Returns whether another step may follow at once.
    fn apply_step(&mut self, id: TaskId, step: Step, out: &mut Outputs) -> bool {
        let Some(machine) = self.tasks.get_mut(&id) else {
            return false;
        };
        let traffic_before = machine.traffic();
        match step {
            Step::Wait => {
                machine.wake = None;
                return false;
            }
            Step::WaitUntil(at) => {
                machine.wake = Some(at);
                return false;
            }
            Step::Advance(state, message) => {
                machine.advance(state, &message, out.now);
                self.outbox.changed(id);
            }
            Step::End(ending) => self.end(id, ending, out),
            Step::Fail(reason) => machine.fail_reason = Some(reason),
            Step::Join(owners) => machine.joined = owners,
            Step::LoseOwner => machine.lose_owner(),
            Step::ReportError(reason) => {
                machine.status.error = reason;
                self.outbox.changed(id);
            }
            Step::WantImage => {
                let Some((task, image)) = machine.task().zip(machine.next_image(&self.assignments)) else {
                    return false;
                };
                let pull = self.images.want(task, image, &self.config.description.platform, out);
                machine.image = ImageStatus::Waiting(pull);
            }
            Step::LeaveImage => {
                if let ImageStatus::Waiting(pull) = machine.image {
                    out.actions.extend(self.images.leave(id, pull));
                }
                machine.image = ImageStatus::Unknown;
            }
            Step::RunPostStart => out.actions.extend(machine.begin_post_start()),
            Step::AwaitPorts(ports, limit) => {
                machine.ports = PortsCheck::InProgress {
                    reported: machine.reported_ports(),
                };
                machine.awaits_ports_since.get_or_insert(out.now);
                out.actions.push(Action::AwaitPorts { task: id, ports, limit });
            }
            Step::BeginStop => {
                let is_backend = machine
                    .task()
                    .is_some_and(|task| self.datapath.may_serve(task.service, id));
                let must_report = machine.begin_stop(is_backend, out.now);
                if must_report {
                    self.outbox.changed(id);
                }
                out.services_changed = true;
            }
            Step::MarkLocallyDrained => machine.mark_locally_drained(out.now),
            Step::Interrupt | Step::Resume => self.set_interrupted(id, step == Step::Interrupt, out),
            Step::ReportInterrupted => {
                INTERRUPTED.clone_into(&mut machine.status.message);
                self.outbox.changed(id);
            }
            Step::Perform(operation) => {
                let has_changed = self.begin_operation(id, operation, out);
                if !has_changed {
                    return false;
                }
            }
            Step::Forget => {
                self.forget(id, out);
                return false;
            }
        }
        out.services_changed |= self
            .tasks
            .get(&id)
            .is_some_and(|machine| traffic_before != machine.traffic());
        true
    }

    fn end(&mut self, id: TaskId, ending: Ending, out: &mut Outputs) {
        let Some(machine) = self.tasks.get_mut(&id) else { return };
        machine.end(ending, out.now);
        if !machine.withdrawn {
            Arc::make_mut(&mut self.ended).insert(id, machine.status.clone());
            out.ended_changed = true;
            self.outbox.changed(id);
        }
    }

    fn forget(&mut self, id: TaskId, out: &mut Outputs) {
        self.tasks.remove(&id);
        self.outbox.forget(id);
        if self.ended.contains_key(&id) {
            Arc::make_mut(&mut self.ended).remove(&id);
            out.ended_changed = true;
        }
    }

    /// Starts an operation. Returns whether anything changed.
    fn begin_operation(&mut self, id: TaskId, operation: Operation, out: &mut Outputs) -> bool {
        let Some(machine) = self.tasks.get_mut(&id) else {
            return false;
        };
        match machine.action_for(operation, &self.config, &self.secrets) {
            Ok(None) => return false,
            Ok(Some(action)) => {
                machine.operation = Some(operation);
                out.actions.push(action);
            }
            Err(failure) => {
                machine.record_failure(&failure, out.now, &self.config.limits);
                self.outbox.changed(id);
            }
        }
        true
    }
}
