//! Coordinates tasks that share namespaces. A *joiner* is a task whose label `shoal.namespaces` puts it in the
//! namespaces of other tasks on this host, which are its *owners*.
//!
//! A joiner's container is created and started only while its owners run. When an owner stops, a joiner that has
//! started is stopped too and ends as shut down, so that the managers replace it whatever its restart policy.

use std::time::Duration;

use shoal_proto::model::{Condition, STACK_LABEL, ServiceSpec, Task, TaskId, Timestamp};
use shoal_syntax::namespaces::Owner;

use super::WorkerCore;
use crate::step::Step;
use crate::task::{ContainerPhase, TaskMachine};
use crate::{JoinedTasks, Operation};

/// How long a killed joiner waits to learn whether the owner of its PID namespace has exited. The owner's exit kills
/// the joiner, but the kernel reports the joiner's exit first.
const OWNER_EXIT_WAIT: Duration = Duration::from_secs(1);

/// The exit code after SIGKILL.
const KILLED: i32 = 137;

impl WorkerCore {
    /// Replaces a step that would leave a container in namespaces whose owner does not run.
    pub(super) fn follow_owners(&self, machine: &TaskMachine, step: Step, now: Timestamp) -> Step {
        if !self.joiners.contains(&machine.id) || !machine.is_wanted() || self.is_shutting_down {
            return step;
        }
        let has_lost_owner = !machine
            .joined
            .values()
            .all(|owner| self.tasks.get(owner).is_some_and(keeps_running));
        if machine.is_running() && has_lost_owner {
            return Step::LoseOwner;
        }
        match step {
            Step::End(_) => match killed_in_joined_pid_namespace(machine) {
                Some(_) if has_lost_owner => Step::LoseOwner,
                // Wait briefly for the owner's exit. The distance is taken in both directions, because the clock may
                // have been set back since the joiner's exit.
                Some(at) if now.since(at).max(at.since(now)) < OWNER_EXIT_WAIT => Step::WaitUntil(at + OWNER_EXIT_WAIT),
                Some(_) | None => step,
            },
            // The container was created in namespaces that are gone, so it must be created again.
            Step::Perform(Operation::StartContainer) if has_lost_owner => Step::Perform(Operation::RemoveContainer),
            // Record the owners before the container is created. If one is missing, report that once and wait.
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

    /// Returns a running task of `service` in the joiner's stack. During a start-first update there are two, and it
    /// chooses the newer, because the older is about to stop.
    fn find_owner(&self, joiner: &Task, service: &str, needs_health: bool) -> Option<TaskId> {
        let is_up = |machine: &&TaskMachine| {
            let is_healthy_enough = machine.is_healthy() || !needs_health;
            machine.is_wanted() && keeps_running(machine) && is_healthy_enough
        };
        let is_of_service = |task: &&Task| {
            task.service_name.eq_ignore_ascii_case(service)
                && task.service_labels.get(STACK_LABEL) == joiner.service_labels.get(STACK_LABEL)
        };
        let candidates = self
            .tasks
            .values()
            .filter(is_up)
            .filter_map(TaskMachine::task)
            .filter(is_of_service);
        candidates.max_by_key(|task| task.meta.created_at).map(|task| task.id)
    }
}

/// Returns whether an owner runs and is not being stopped. One that is being drained still counts, because the tasks
/// that joined it may serve its ports.
fn keeps_running(machine: &TaskMachine) -> bool {
    machine.is_running() && machine.operation != Some(Operation::StopContainer)
}

/// Returns when the task was killed, if the end of another task's PID namespace may have done that.
fn killed_in_joined_pid_namespace(machine: &TaskMachine) -> Option<Timestamp> {
    let ContainerPhase::Exited(Some(ended)) = &machine.container else {
        return None;
    };
    let is_joined = matches!(machine.namespaces().pid, Some(Owner::Service(_)));
    (is_joined && ended.exit.code == KILLED && !ended.exit.oom_killed).then_some(ended.finished_at)
}

/// Returns whether the task depends on `service` with the condition `healthy`. A VPN is healthy only once its tunnel is
/// up, so a joiner waits for that at every start, and not only in a release.
fn depends_on_health(task: &Task, service: &str) -> bool {
    let spec = ServiceSpec {
        labels: task.service_labels.clone(),
        ..ServiceSpec::default()
    };
    let dependencies = spec.dependencies().unwrap_or_default();
    dependencies
        .iter()
        .any(|(name, condition)| name.eq_ignore_ascii_case(service) && *condition == Condition::Healthy)
}
