//! Host shutdown: the core announces it, stops every task and starts nothing afterwards.
//!
//! A task that is still wanted is interrupted, not ended. If the managers replace it, it ends as shut down. Otherwise
//! the core that runs after the reboot starts it again, with or without a manager. Only a Compose container
//! without a restart policy ends with its host.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::TaskId;

use super::WorkerCore;
use crate::outputs::Outputs;
use crate::task::{ContainerPhase, TaskMachine};
use crate::{Action, Operation};

impl WorkerCore {
    /// Returns whether a host shutdown is complete: no task has a process or is about to get one, and the wait for
    /// floating addresses to move to other hosts is over.
    #[must_use]
    pub fn is_shut_down(&self) -> bool {
        let has_process = |machine: &TaskMachine| {
            matches!(
                machine.container,
                ContainerPhase::Running { .. } | ContainerPhase::Created
            ) || machine.operation == Some(Operation::CreateContainer)
        };
        let awaits_handover = self.floating.handover_deadline().is_some();
        self.is_shutting_down && self.adopted && !awaits_handover && !self.tasks.values().any(has_process)
    }

    /// Returns the longest time that an unfinished task may need to stop, and at least the default grace period. It
    /// includes the time for `shoal.pre-stop`. A task with routes gets its grace period twice: once for its open
    /// requests to finish, and once after the stop signal.
    #[must_use]
    pub fn longest_stop_grace(&self) -> Duration {
        let limits = &self.config.limits;
        let period = |machine: &TaskMachine| {
            let periods = if machine.route_check().is_some() { 2 } else { 1 };
            let pre_stop = machine.pre_stop_hooks(limits).map_or(Duration::ZERO, |run| run.limit);
            machine
                .stop_grace(limits)
                .saturating_mul(periods)
                .saturating_add(pre_stop)
        };
        self.tasks
            .values()
            .filter(|machine| !machine.is_finished())
            .map(period)
            .fold(limits.stop_grace, Duration::max)
    }

    pub(super) fn begin_shutdown(&mut self, out: &mut Outputs) {
        if !self.is_shutting_down {
            self.is_shutting_down = true;
            self.floating.begin_shutdown(out.now);
            self.announce_shutdown(out);
            out.touched.extend(self.tasks.keys());
        }
    }

    pub(super) fn announce_shutdown(&self, out: &mut Outputs) {
        if self.is_shutting_down && self.outbox.is_connected() {
            out.actions.push(Action::AnnounceShutdown);
        }
    }

    /// Persists, or drops, the record that a task's container is stopped for a host shutdown.
    pub(super) fn set_interrupted(&mut self, id: TaskId, interrupted: bool, out: &mut Outputs) {
        let Some(machine) = self.tasks.get_mut(&id) else { return };
        machine.interrupted = interrupted;
        let ended = Arc::make_mut(&mut self.ended);
        if interrupted {
            ended.insert(id, machine.status.clone());
        } else {
            ended.remove(&id);
        }
        out.ended_changed = true;
    }
}
