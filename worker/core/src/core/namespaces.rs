//! Ties the tasks that join namespaces (`shoal.namespaces`) to the tasks on this host that own them.
//!
//! A container is created and started only while its owners run. When one of them stops, a task that has started is
//! stopped too and ends as shut down, so that the managers replace it whatever its restart policy.

use shoal_proto::model::{Condition, STACK_LABEL, ServiceSpec, Task, TaskId};

use super::WorkerCore;
use crate::step::Step;
use crate::task::TaskMachine;
use crate::{JoinedTasks, Operation};

impl WorkerCore {
    /// Replaces a step that would leave a container in namespaces whose owner does not run.
    pub(super) fn follow_owners(&self, machine: &TaskMachine, step: Step) -> Step {
        if !self.joiners.contains(&machine.id) || !machine.is_wanted() || self.is_shutting_down {
            return step;
        }
        let has_lost_owner = !machine.joined.values().all(|owner| self.tasks.get(owner).is_some_and(keeps_running));
        match step {
            _ if machine.is_running() && has_lost_owner => Step::LoseOwner,
            Step::Perform(Operation::StartContainer) if has_lost_owner => Step::Perform(Operation::RemoveContainer),
            Step::Perform(Operation::CreateContainer) => match self.find_owners(machine) {
                Ok(owners) if owners == machine.joined => step,
                Ok(owners) => Step::Join(owners),
                Err(reason) if reason == machine.status.error => Step::Wait,
                Err(reason) => Step::ReportError(reason),
            },
            _ => step,
        }
    }

    /// Returns the tasks to join, or says which one is missing.
    fn find_owners(&self, machine: &TaskMachine) -> Result<JoinedTasks, String> {
        let mut owners = JoinedTasks::new();
        let Some(task) = machine.task() else { return Ok(owners) };
        for service in machine.namespaces().services() {
            let needs_health = depends_on_health(task, service);
            let Some(owner) = self.find_owner(task, service, needs_health) else {
                let state = if needs_health { "healthy" } else { "running" };
                return Err(format!("waiting for a {state} task of service {service} on this node"));
            };
            owners.insert(service.to_owned(), owner);
        }
        Ok(owners)
    }

    /// Prefers the newest task, because a start-first update is about to stop the other.
    fn find_owner(&self, joiner: &Task, service: &str, needs_health: bool) -> Option<TaskId> {
        let is_up = |machine: &&TaskMachine| {
            machine.is_wanted() && keeps_running(machine) && (machine.is_healthy() || !needs_health)
        };
        let is_named = |task: &&Task| {
            task.service_name.eq_ignore_ascii_case(service)
                && task.service_labels.get(STACK_LABEL) == joiner.service_labels.get(STACK_LABEL)
        };
        let candidates = self.tasks.values().filter(is_up).filter_map(TaskMachine::task).filter(is_named);
        candidates.max_by_key(|task| task.meta.created_at).map(|task| task.id)
    }
}

/// A task that is being drained still counts, because those that joined it may serve its ports.
fn keeps_running(machine: &TaskMachine) -> bool {
    machine.is_running() && machine.operation != Some(Operation::StopContainer)
}

/// A VPN is healthy once its tunnel is up, so this condition holds for every start and not only in a release.
fn depends_on_health(task: &Task, service: &str) -> bool {
    let spec = ServiceSpec { labels: task.service_labels.clone(), ..ServiceSpec::default() };
    let dependencies = spec.dependencies().unwrap_or_default();
    dependencies.iter().any(|(name, condition)| name.eq_ignore_ascii_case(service) && *condition == Condition::Healthy)
}
