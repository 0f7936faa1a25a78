//! Health checks: a container passes its first once its program listens, and may fail any while things break.

use shoal_proto::model::{TaskId, TaskReport, TaskState};
use shoal_worker_core::{AdoptedState, Input};

use super::World;
use crate::event::Daemon;
use crate::network::HostId;
use crate::scene::Scene;

impl<S: Scene> World<S> {
    pub(super) fn plan_health_check(&mut self, host: HostId, task: TaskId) {
        let container = self.hosts[host.0].kernel.containers.get(&task);
        if let Some(start) = container.filter(|it| it.is_checked && it.is_running()).map(|it| it.start) {
            let after = self.draw.micros(self.pace.listen.clone());
            self.plan(after, host, Daemon::HealthCheck { task, start });
        }
    }

    pub(super) fn try_health(&mut self, host: HostId, task: TaskId, start: u64) {
        let container = self.hosts[host.0].kernel.containers.get_mut(&task).filter(|it| it.start == start);
        let Some(AdoptedState::Running { healthy, .. }) = container.map(|it| &mut it.state) else { return };
        if self.climate.operation_fails(&mut self.draw) {
            return self.tell_agent(host, Input::Unhealthy { task, reason: "the simulator wills it".to_owned() });
        }
        if !std::mem::replace(healthy, true) {
            self.tell_agent(host, Input::Healthy { task });
        }
        if self.scene.is_chaos() {
            self.plan_health_check(host, task);
        }
    }

    /// A worker says of no task that it runs before its first check has passed.
    pub(super) fn check_health(&mut self, host: HostId, reports: &[TaskReport]) {
        for report in reports.iter().filter(|report| report.status.state == TaskState::Running) {
            let container = self.hosts[host.0].kernel.containers.get(&report.task);
            if container.is_some_and(|it| matches!(it.state, AdoptedState::Running { healthy: false, .. })) {
                self.scene.violate("a task runs once it is healthy", format!("{} on {host:?}", report.task));
            }
        }
    }
}
