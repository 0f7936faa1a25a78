//! Tracks the health of a task, and decides from it which traffic the task receives and what its status says.
//!
//! An ordinary task fails when it becomes unhealthy. A task with Compose's life cycle (`shoal.compose.container`) keeps
//! running, and gets direct connections whatever its health. Only its routes and the state `Running` wait for the
//! health check, and its reports say why it is not ready.

use shoal_proto::model::{RestartCondition, Task, TaskReason, TaskState, TaskStatus};

use crate::hooks::{POST_START_FAILED, PostStart};
use crate::task::{ContainerPhase, TaskMachine, UNHEALTHY};

/// The new connections that a task may receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Traffic {
    None,
    /// Those to its service's names, virtual IPs and published ports.
    Direct,
    /// Also the requests to its routes.
    Routed,
}

impl TaskMachine {
    pub(crate) fn has_compose_life_cycle(&self) -> bool {
        self.task().is_some_and(Task::has_compose_life_cycle)
    }

    /// Returns whether the task is a started Compose container without a restart policy, which a reboot does not start
    /// again. Global and leased tasks are exempt, because their services ask the swarm to keep them running.
    pub(crate) fn ends_with_host(&self) -> bool {
        let Some(task) = self.task() else { return false };
        let is_replica = task.slot != 0 && task.job_iteration.is_none();
        let runs_once = task.has_compose_life_cycle() && task.spec.restart.condition == RestartCondition::None;
        is_replica && runs_once && !task.is_leased() && task.desired > TaskState::Ready
    }

    pub(crate) fn traffic(&self) -> Traffic {
        if !self.is_wanted() || self.interrupted {
            Traffic::None
        } else if self.is_healthy() && self.status.state == TaskState::Running {
            Traffic::Routed
        } else if self.unready_reason().is_some() {
            // Only a running task with Compose's life cycle has such a reason. It gets direct connections although it
            // is not ready.
            Traffic::Direct
        } else {
            Traffic::None
        }
    }

    pub(crate) fn became_healthy(&mut self) {
        if let ContainerPhase::Running { healthy } = &mut self.container {
            *healthy = true;
            self.status.was_healthy = true;
            self.failed_check = None;
        }
    }

    /// Records a failed health check. Only the output of the first failure is kept, so that the repeated ones send no
    /// new status to the managers.
    pub(crate) fn became_unhealthy(&mut self, output: String) {
        if !self.is_wanted() || !self.is_running() || self.interrupted {
            return;
        }
        if self.has_compose_life_cycle() {
            self.container = ContainerPhase::Running { healthy: false };
            self.failed_check.get_or_insert(output);
        } else {
            self.fail_reason.get_or_insert_with(|| format!("{UNHEALTHY}: {output}"));
        }
    }

    /// Returns why a running container with Compose's life cycle is not ready. There is no reason until its
    /// `shoal.post-start` has succeeded, because only then does Compose count it as started.
    pub(crate) fn unready_reason(&self) -> Option<TaskReason> {
        let has_failed_hook = self
            .fail_reason
            .as_ref()
            .is_some_and(|reason| reason.starts_with(POST_START_FAILED));
        if !self.is_running() || self.post_start != PostStart::Done || has_failed_hook {
            None
        } else if self.failed_check.is_some() {
            Some(TaskReason::Unhealthy)
        } else if self.status.state < TaskState::Running && self.has_compose_life_cycle() {
            Some(TaskReason::NotReady)
        } else {
            None
        }
    }

    /// Returns the status for the managers.
    pub(crate) fn reported_status(&self) -> TaskStatus {
        let mut status = self.status.clone();
        let Some(reason) = self.reason() else {
            return status;
        };
        status.stored_reason = Some(reason);
        if let Some(output) = &self.failed_check {
            status.error = format!("unhealthy: {output}");
        }
        status
    }
}
