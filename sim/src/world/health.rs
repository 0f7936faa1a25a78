//! Simulates health checks. A container passes its first check once its program listens, and any check can fail during
//! fault injection.

use shoal_proto::model::{TaskId, TaskReport, TaskState};
use shoal_worker_core::{AdoptedState, Input};

use super::World;
use crate::event::DaemonEvent;
use crate::network::HostId;
use crate::scenario::Scenario;

impl<S: Scenario> World<S> {
    pub(super) fn schedule_health_check(&mut self, host: HostId, task: TaskId) {
        let Some(container) = self.hosts[host.0].kernel.containers.get(&task) else {
            return;
        };
        if container.has_health_check && container.is_running() {
            let start = container.start;
            let after = self.rng.micros(self.latencies.listen.clone());
            self.schedule_daemon_event(after, host, DaemonEvent::HealthCheck { task, start });
        }
    }

    /// Runs a scheduled check. `start` identifies the container's run, so that a check from an earlier run is ignored.
    pub(super) fn run_health_check(&mut self, host: HostId, task: TaskId, start: u64) {
        let container = self.hosts[host.0]
            .kernel
            .containers
            .get_mut(&task)
            .filter(|container| container.start == start);
        let Some(AdoptedState::Running { healthy, .. }) = container.map(|container| &mut container.state) else {
            return;
        };
        if self.fault_rates.operation_fails(&mut self.rng) {
            return self.feed_agent(
                host,
                Input::Unhealthy {
                    task,
                    reason: "simulated failure".to_owned(),
                },
            );
        }
        let was_healthy = *healthy;
        *healthy = true;
        if !was_healthy {
            self.feed_agent(host, Input::Healthy { task });
        }
        // Only an injected fault can fail a later check, so checks repeat only while faults are injected.
        if self.scenario.is_chaos() {
            self.schedule_health_check(host, task);
        }
    }

    /// Checks that a worker reports no task as running before its first health check has passed.
    pub(super) fn check_running_tasks_healthy(&mut self, host: HostId, reports: &[TaskReport]) {
        for report in reports {
            if report.status.state != TaskState::Running {
                continue;
            }
            let Some(container) = self.hosts[host.0].kernel.containers.get(&report.task) else {
                continue;
            };
            let awaits_first_pass = matches!(container.state, AdoptedState::Running { healthy: false, .. });
            if awaits_first_pass {
                self.scenario.violate(
                    "a task is reported running only once it is healthy",
                    format!("{} on {host:?}", report.task),
                );
            }
        }
    }
}
