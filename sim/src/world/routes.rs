//! Simulates routed traffic: programs that are slow to listen, and requests that are open when a task leaves its route.

use std::collections::BTreeSet;

use shoal_proto::model::{Listening, Revision, ServiceSet, TaskId, TaskReport, TaskState, Timestamp};
use shoal_worker_core::{Action, AdoptedState, Input};

use super::World;
use crate::host::SimHost;
use crate::network::HostId;
use crate::scenario::Scenario;
use crate::stream::Up;

impl<S: Scenario> World<S> {
    /// Simulates the effect of a worker's action on routed traffic. Returns the action's result if it waits for ports
    /// that the task has not opened yet, and `None` if the action has its usual result.
    pub(super) fn apply_to_routes(&mut self, host: HostId, action: &Action) -> Option<Input> {
        match action {
            Action::AwaitPorts { task, ports, .. } if self.hosts[host.0].is_opening_ports(*task, self.queue.now()) => {
                Some(Input::PortsAwaited {
                    task: *task,
                    closed: ports.clone(),
                    listening: Listening::default(),
                })
            }
            Action::SetServices(services) => {
                self.leave_requests_open(host, services);
                None
            }
            _ => None,
        }
    }

    /// Lets some of the tasks that `next` removes from the host's routes keep a request open for a random time.
    fn leave_requests_open(&mut self, host: HostId, next: &ServiceSet) {
        let Some((per_mille, max_millis)) = self.scenario.open_requests() else {
            return;
        };
        let kernel = &mut self.hosts[host.0].kernel;
        let Some(old_backends) = kernel.services.as_deref().and_then(backends) else {
            return;
        };
        let Some(new_backends) = backends(next) else { return };
        for task in old_backends.difference(&new_backends) {
            if self.rng.chance(per_mille) {
                let ends_at = self.queue.now() + self.rng.millis(0..max_millis);
                kernel.open_requests.insert(*task, ends_at);
            }
        }
    }

    /// Tells the leader which revision the host has applied and which tasks still have open requests, if either has
    /// changed. `revision` is `None` if no new revision has been applied.
    pub(super) fn report_applied(&mut self, host: HostId, revision: Option<Revision>) {
        let now = self.queue.now();
        let host_state = &mut self.hosts[host.0];
        host_state.kernel.open_requests.retain(|_, end| *end > now);
        let open: BTreeSet<TaskId> = host_state.kernel.open_requests.keys().copied().collect();
        let Some(session) = host_state.agent.as_mut().and_then(|agent| agent.session.as_mut()) else {
            return;
        };
        let (reported_revision, reported_open) = &session.applied;
        let revision = revision.unwrap_or(*reported_revision);
        if revision != *reported_revision || open != *reported_open {
            session.applied = (revision, open.clone());
            self.send_to_leader(host, Up::Applied(revision, open));
        }
    }

    /// Records a violation for each task that is reported as running before it has opened its ports.
    pub(super) fn check_running_tasks_listen(&mut self, host: HostId, reports: &[TaskReport]) {
        for report in reports
            .iter()
            .filter(|report| report.status.state == TaskState::Running)
        {
            if self.hosts[host.0].is_opening_ports(report.task, self.queue.now()) {
                let found = format!("{} on {host:?}", report.task);
                self.scenario
                    .violate("a routed task is reported running only once it listens", found);
            }
        }
    }
}

impl SimHost {
    /// Returns whether the task's program runs but has not opened its ports yet.
    fn is_opening_ports(&self, task: TaskId, now: Timestamp) -> bool {
        let Some(container) = self.kernel.containers.get(&task) else {
            return false;
        };
        let AdoptedState::Running { started_at, .. } = container.state else {
            return false;
        };
        self.clock(now).since(started_at) < container.listen_delay
    }
}

/// Returns the tasks that the routes send requests to, or `None` if the set has no route table.
fn backends(services: &ServiceSet) -> Option<BTreeSet<TaskId>> {
    let routed = services.routes.as_ref()?.services();
    Some(routed.flat_map(|service| service.backends.keys().copied()).collect())
}
