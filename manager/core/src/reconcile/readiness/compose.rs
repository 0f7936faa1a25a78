//! Decides whether a service is ready by the rules of `docker compose up`.
//!
//! A container counts as started even if it has exited since. If other services need it to be healthy, they fail as
//! soon as it exits or becomes unhealthy. The parent module's [`readiness`] has the ordinary swarm rules. A *release*
//! is one deployment of a stack or a Compose project.

use std::sync::Arc;

use shoal_proto::model::{Condition, FailureAction, Service, ServiceMode, Task, TaskState, Timestamp};
use shoal_syntax::label::{COMPOSE_CONTAINER, POST_START};

use super::{Readiness, failure, last_compose_release, paused_update, readiness, takes_tasks, task_failure};
use crate::predicates::{exited_on_its_own, is_current, is_live, is_lost};
use crate::reconcile::early_exits::was_started;
use crate::store::{Slot, Tables};

/// The prefix of the status error of a task that keeps running although its health check fails.
const UNHEALTHY: &str = "unhealthy";
/// The prefix of the status error of a task whose program has run.
const EXITED: &str = "task: ";
/// The prefix of the status error of a task that its node has stopped because a `post_start` command failed.
const POST_START_FAILED: &str = "task: post_start failed";

/// Returns whether each slot has started a container with the service's spec, even if that has exited since.
/// Its `post_start` commands are part of the start.
pub(crate) fn started(tables: &Tables, service: &Service) -> Readiness {
    if uses_swarm_rules(service) {
        return readiness(tables, service, Condition::Started);
    }
    let mut count = 0;
    let mut obstacle = String::new();
    for slot in slots(tables, service) {
        if slot.live().any(has_running_container) {
            count += 1;
            continue;
        }
        match slot.last_exit() {
            Some(task) if has_completed_start(task) => count += 1,
            Some(task) => return Readiness::Failed(task_failure(task)),
            None => {
                if let Some(task) = slot.live().find(|task| !task.status.error.is_empty()) {
                    obstacle = format!(": {}", task.status.error);
                }
            }
        }
    }
    let wanted = wanted_slots(tables, service);
    if count >= wanted {
        return Readiness::Ready;
    }
    match paused_update(tables, service) {
        Some(cause) => Readiness::Failed(cause),
        None => Readiness::Pending(format!("{count}/{wanted} started{obstacle}")),
    }
}

/// Returns how many slots must have started a container.
fn wanted_slots(tables: &Tables, service: &Service) -> u64 {
    match service.mode() {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::ReplicatedJob {
            max_concurrent,
            total_completions,
        } => max_concurrent.min(total_completions),
        ServiceMode::Global | ServiceMode::GlobalJob => tables
            .nodes()
            .filter(|node| takes_tasks(tables, service, node.id))
            .count() as u64,
    }
}

/// Returns whether a task that has ended had started completely. The exit code does not tell, because a container whose
/// program could not be executed has one too.
fn has_completed_start(task: &Task) -> bool {
    let error = &task.status.error;
    let has_run_program = was_started(task) && (error.is_empty() || error.starts_with(EXITED));
    has_run_program && !error.starts_with(POST_START_FAILED)
}

/// Returns whether a dependency meets its condition, in a release that began at `since`.
pub(super) fn dependency(tables: &Tables, service: &Service, condition: Condition, since: Timestamp) -> Readiness {
    match condition {
        Condition::Started => started(tables, service),
        Condition::Healthy if !service.spec.mode.is_job() && !uses_swarm_rules(service) => {
            healthy(tables, service, since)
        }
        Condition::Healthy | Condition::Completed => readiness(tables, service, condition),
    }
}

/// Returns whether the service's rolling update has no monitor period, as under Compose. That remains so after the
/// release has succeeded, because a later exit would otherwise pause an update that was reported as done. A service
/// keeps its monitor period if it asks for a rollback on failure, or during an atomic release.
pub(crate) fn is_unmonitored(tables: &Tables, service: &Service) -> bool {
    let spec = &service.spec;
    if spec.update.failure_action == FailureAction::Rollback || tables.watching_release(spec).is_some() {
        return false;
    }
    spec.task.container.labels.contains_key(COMPOSE_CONTAINER) || last_compose_release(tables, spec).is_some()
}

/// Returns whether the task's container has started. The state alone does not tell, because a task is `Starting` from
/// before its container starts until that is healthy. Normally a PID shows the start. With `post_start` commands, which
/// Compose waits for, the agent shows it by reporting that the task runs but is not ready.
pub(crate) fn has_running_container(task: &Task) -> bool {
    let has_post_start = task.has_compose_life_cycle() && task.spec.container.labels.contains_key(POST_START);
    match task.status.state {
        TaskState::Starting if has_post_start => task.status.runs_unready(),
        TaskState::Starting => task.status.pid.is_some(),
        state => state == TaskState::Running,
    }
}

/// Returns whether the service is healthy, for a release that began at `since`. Unlike [`readiness`], this fails as
/// soon as a task is unhealthy or has exited.
fn healthy(tables: &Tables, service: &Service, since: Timestamp) -> Readiness {
    for slot in slots(tables, service) {
        let is_unhealthy = |task: &&Task| !task.status.state.is_terminal() && task.status.error.starts_with(UNHEALTHY);
        if let Some(task) = slot.live().find(is_unhealthy) {
            return failed(task, &task.status.error);
        }
        let Some(ended) = slot.last_exit() else { continue };
        // An exit from before the release is no failure if the task has a replacement, which may still become healthy.
        let is_replaced = slot.live().any(|task| task.id != ended.id);
        let has_recovered = slot.live().any(|task| task.status.state == TaskState::Running);
        let may_recover = is_replaced && ended.meta.updated_at < since;
        if has_recovered || may_recover {
            continue;
        }
        if ended.status.state == TaskState::Complete {
            return failed(
                ended,
                "it exited with code 0, but another service needs it to be healthy",
            );
        }
        return Readiness::Failed(task_failure(ended));
    }
    readiness(tables, service, Condition::Healthy)
}

fn failed(task: &Task, reason: &str) -> Readiness {
    let mut cause = failure(&task.service_name, reason);
    cause.task = Some(task.id);
    Readiness::Failed(cause)
}

/// Returns whether Compose's rules do not apply, because the service starts no task now, or has a canary that judges
/// itself.
fn uses_swarm_rules(service: &Service) -> bool {
    service.spec.is_stopped()
        || service.is_held
        || service.skips_tasks()
        || service.cron_state.is_some()
        || service.canary.is_some()
}

/// The tasks of one slot that are not being removed, oldest first.
struct SlotTasks<'a> {
    tables: &'a Tables,
    service: &'a Service,
    tasks: Vec<&'a Arc<Task>>,
}

fn slots<'a>(tables: &'a Tables, service: &'a Service) -> Vec<SlotTasks<'a>> {
    let mut slots = Vec::new();
    for (slot, mut tasks) in tables.service_slots(service.id) {
        if matches!(slot, Slot::Node(node) if !takes_tasks(tables, service, node)) {
            continue;
        }
        tasks.retain(|task| task.desired != TaskState::Remove);
        slots.push(SlotTasks { tables, service, tasks });
    }
    slots
}

impl<'a> SlotTasks<'a> {
    /// Returns the up-to-date tasks that should run.
    fn live(&self) -> impl Iterator<Item = &'a Task> {
        let counts = |task: &&Task| is_live(task) && !is_lost(self.tables, task) && self.is_up_to_date(task);
        self.tasks.iter().copied().map(Arc::as_ref).filter(counts)
    }

    /// Returns the last task that has ended, if it was up to date and was not told to stop.
    fn last_exit(&self) -> Option<&'a Task> {
        let is_replacement =
            |task: &Task| is_live(task) && !task.status.state.is_terminal() && self.is_up_to_date(task);
        let last = self
            .tasks
            .iter()
            .copied()
            .map(Arc::as_ref)
            .rfind(|task| !is_replacement(task))?;
        (exited_on_its_own(last) && self.is_up_to_date(last)).then_some(last)
    }

    fn is_up_to_date(&self, task: &Task) -> bool {
        if self.service.spec.mode.is_job() {
            task.job_iteration == self.service.job_iteration
        } else {
            is_current(self.tables, self.service, task)
        }
    }
}
