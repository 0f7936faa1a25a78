//! Presents a stack's tasks as Compose's containers: one for each slot, with the state that Compose would report.

use std::collections::BTreeMap;

use shoal_api::types::{Node, NodeState, RestartCondition, Service, Task, TaskExplanation, TaskState};
use shoal_client::Client;
use shoal_client::services::is_stopped;
use shoal_console::error::{Error, daemon_text};
use shoal_console::order::natural;
use shoal_syntax::label::{ONE_OFF_OF, SCHEDULE};

use super::members::stack_filters;
use super::select;
use crate::service::slot_or_node;

const SERVICE_LABEL: &str = "com.docker.compose.service";
const EXIT_NOT_STARTED: i64 = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Created,
    Restarting,
    Running,
    Exited,
    /// It ran when its node last reported. Nobody knows whether it still does.
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Starting,
    Healthy,
    Unhealthy,
}

/// The current task of a slot.
pub(super) struct Container<'a> {
    /// `SERVICE.SLOT`, or `SERVICE.HOST` in a global service.
    pub(super) name: String,
    pub(super) service: &'a Service,
    /// A placeholder without an ID if the service has never started.
    pub(super) task: Task,
    pub(super) state: State,
    pub(super) hostname: String,
}

/// The tasks of a stack and the swarm's nodes, at one time.
pub(super) struct Snapshot {
    pub(super) tasks: Vec<Task>,
    nodes: Vec<Node>,
}

impl Snapshot {
    pub(super) async fn fetch(client: &Client, stack: &str) -> Result<Self, Error> {
        let nodes = client.get("/nodes", "list the nodes");
        let tasks = client.get("/tasks", "list the tasks").filters(&stack_filters(stack));
        let (nodes, tasks) = tokio::join!(nodes.fetch(), tasks.fetch());
        Ok(Self {
            nodes: nodes?,
            tasks: tasks?,
        })
    }

    pub(super) fn tasks_of<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Task> {
        self.tasks.iter().filter(|task| task.service_id == service.id)
    }

    /// Returns whether the task's node is down or disconnected.
    pub(super) fn is_away(&self, task: &Task) -> bool {
        self.node(task)
            .is_some_and(|node| matches!(node.status.state, NodeState::Down | NodeState::Disconnected))
    }

    fn node(&self, task: &Task) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == task.node_id)
    }

    pub(super) fn hostname(&self, task: &Task) -> String {
        self.node(task)
            .map_or(&task.node_id, |node| &node.description.hostname)
            .clone()
    }

    /// Returns the slot's number, or the host's name in a global service.
    pub(super) fn index(&self, service: &Service, task: &Task) -> String {
        let slot = slot_or_node(task, Some(&service.spec.mode));
        // A global service has no slot numbers, so `slot_or_node` has returned the node's ID.
        if slot == task.node_id {
            self.hostname(task)
        } else {
            slot
        }
    }

    /// Returns the services' containers, in the order of their names.
    pub(super) fn containers<'a>(&self, services: &'a [Service]) -> Vec<Container<'a>> {
        let mut containers = Vec::new();
        for service in services {
            let mut slots: BTreeMap<String, Vec<&Task>> = BTreeMap::new();
            for task in self.tasks_of(service).filter(|task| !is_scaled_away(service, task)) {
                let slot = slot_or_node(task, Some(&service.spec.mode));
                slots.entry(slot).or_default().push(task);
            }
            if slots.is_empty() && is_stopped(&service.spec) {
                containers.extend(never_started(service));
            }
            containers.extend(slots.values().filter_map(|tasks| self.container(service, tasks)));
        }
        containers.sort_by(|left, right| natural(&left.name, &right.name));
        containers
    }

    /// Chooses the task that represents a slot: the one that is running and should stay so, or else the newest.
    fn current_task<'t>(&self, tasks: &[&'t Task]) -> Option<&'t Task> {
        let serves = |task: &Task| {
            task.status.state == TaskState::Running && task.desired_state < TaskState::Shutdown && !self.is_away(task)
        };
        let task = tasks
            .iter()
            .copied()
            .max_by_key(|task| (serves(task), task.created_at))?;
        let unreachable_task = tasks
            .iter()
            .copied()
            .find(|task| is_running(task) && self.is_away(task));
        // If the newest task has no node yet, the task that may still run on an unreachable node tells the user more.
        if task.status.state < TaskState::Assigned {
            return Some(unreachable_task.unwrap_or(task));
        }
        Some(task)
    }

    /// Returns the container for the `tasks` of one slot.
    fn container<'a>(&self, service: &'a Service, tasks: &[&Task]) -> Option<Container<'a>> {
        let task = self.current_task(tasks)?;
        let state = if is_running(task) && self.is_away(task) {
            State::Unreachable
        } else if is_running(task) {
            State::Running
        } else if has_ended(task) {
            State::Exited
        } else if tasks.iter().any(|other| other.status.state == TaskState::Failed) {
            State::Restarting
        } else {
            State::Created
        };
        let name = format!("{}.{}", service.spec.name, self.index(service, task));
        Some(Container {
            name,
            service,
            task: task.clone(),
            state,
            hostname: self.hostname(task),
        })
    }
}

/// Returns whether the task is only what remains of a removed slot. `stop` marks a failed task for removal too, but its
/// container stays.
fn is_scaled_away(service: &Service, task: &Task) -> bool {
    let replicas = service.spec.mode.replicated.as_ref().and_then(|mode| mode.replicas);
    let has_slot = replicas.is_some_and(|replicas| task.slot <= replicas);
    let has_failed_before_stop = is_stopped(&service.spec) && has_slot && task.status.state == TaskState::Failed;
    task.desired_state == TaskState::Remove && !is_running(task) && !has_failed_before_stop
}

/// Returns placeholders for the containers of a service that `compose create` has left without tasks.
fn never_started(service: &Service) -> impl Iterator<Item = Container<'_>> {
    let replicas = service
        .spec
        .mode
        .replicated
        .as_ref()
        .and_then(|mode| mode.replicas)
        .unwrap_or(1);
    (1..=replicas).map(move |slot| {
        let spec = service.spec.task_template.clone();
        let task = Task {
            slot,
            spec,
            created_at: service.created_at,
            ..Task::default()
        };
        let name = format!("{}.{slot}", service.spec.name);
        Container {
            name,
            service,
            task,
            state: State::Created,
            hostname: String::new(),
        }
    })
}

impl Container<'_> {
    /// Returns the part of the name after the service's.
    pub(super) fn index(&self) -> &str {
        &self.name[self.service.spec.name.len() + 1..]
    }

    /// Returns the state of a running container's health check, or `None` if it has none.
    ///
    /// The state is inferred from the task, which stays `Starting` until its check passes. A check that comes from the
    /// image is not in the spec, so a container that has passed such a check looks like one without a check.
    pub(super) fn health(&self) -> Option<Health> {
        let status = &self.task.status;
        let check = self
            .task
            .spec
            .container_spec
            .as_ref()
            .and_then(|spec| spec.healthcheck.as_ref());
        if self.state != State::Running {
            None
        } else if daemon_text::is_unhealthy(&status.err) {
            Some(Health::Unhealthy)
        } else if status.state == TaskState::Starting {
            Some(Health::Starting)
        } else if check.is_some_and(|check| check.test != ["NONE"]) {
            Some(Health::Healthy)
        } else {
            None
        }
    }
}

impl State {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Restarting => "restarting",
            Self::Running => "running",
            Self::Exited => "exited",
            Self::Unreachable => "unreachable",
        }
    }
}

/// Returns the service's name in the files, such as `web`. For a one-off job, it is the name of the service that the
/// job runs for.
pub(super) fn service_key<'a>(stack: &str, service: &'a Service) -> &'a str {
    let spec = &service.spec;
    let labelled = spec
        .task_template
        .container_spec
        .as_ref()
        .and_then(|container| container.labels.get(SERVICE_LABEL));
    match labelled {
        Some(key) => key,
        None => select::key(stack, spec.labels.get(ONE_OFF_OF).unwrap_or(&spec.name)),
    }
}

pub(super) fn is_cron_job(service: &Service) -> bool {
    service.spec.labels.contains_key(SCHEDULE)
}

/// Returns the ID of the task's container, which is empty if it has none.
pub(super) fn container_id(task: &Task) -> &str {
    task.status
        .container_status
        .as_ref()
        .map_or("", |status| &status.container_id)
}

/// Returns the exit code to display. As in Docker, a container that could not start has 126 if its command cannot be
/// executed, 127 if it is not found, and otherwise 128.
pub(super) fn exit_code(task: &Task) -> i64 {
    let code = reported_exit_code(task);
    let has_failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
    if code == 0 && has_failed && !has_started(task) {
        return daemon_text::command_code(&task.status.err).map_or(EXIT_NOT_STARTED, i64::from);
    }
    code
}

/// Returns 0 if no process has exited.
fn reported_exit_code(task: &Task) -> i64 {
    task.status
        .container_status
        .as_ref()
        .map_or(0, |status| status.exit_code)
}

/// Returns the exit code to pass on for a task that has ended. It is 1 for a task that has failed without a code of its
/// own, such as one that could not start.
pub(super) fn exit_status(task: &Task) -> u8 {
    let has_failed = matches!(
        task.status.state,
        TaskState::Failed | TaskState::Rejected | TaskState::Orphaned
    );
    let code = u8::try_from(reported_exit_code(task)).unwrap_or(u8::MAX);
    if code == 0 && has_failed { 1 } else { code }
}

pub(super) fn is_running(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Starting | TaskState::Running)
}

pub(super) fn has_ended(task: &Task) -> bool {
    task.status.state > TaskState::Running
}

/// Returns whether the task has or had a process. A task enters `Starting` a moment before its process exists.
pub(super) fn has_started(task: &Task) -> bool {
    let has_process = task
        .status
        .container_status
        .as_ref()
        .is_some_and(|status| status.pid != 0);
    match task.status.state {
        TaskState::Running | TaskState::Complete => true,
        TaskState::Starting => has_process,
        TaskState::Failed => daemon_text::is_exit(&task.status.err),
        TaskState::Shutdown => !container_id(task).is_empty(),
        _ => false,
    }
}

pub(super) fn restart_condition(service: &Service) -> RestartCondition {
    service
        .spec
        .task_template
        .restart_policy
        .as_ref()
        .map_or(RestartCondition::Any, |policy| policy.condition)
}

/// Returns whether a slot's newest task, which has ended, will not be replaced. The list of tasks cannot show that,
/// because the managers create a replacement only a moment after the end.
pub(super) async fn stays_ended(client: &Client, service: &Service, task: &Task) -> Result<bool, Error> {
    let condition = restart_condition(service);
    let is_job = service.job_status.is_some();
    let ends_on_success = is_job || condition != RestartCondition::Any;
    let has_completed = task.status.state == TaskState::Complete && ends_on_success;
    let has_exited_without_restart = task.status.state != TaskState::Shutdown && condition == RestartCondition::None;
    if is_stopped(&service.spec) || has_completed || has_exited_without_restart {
        return Ok(true);
    }
    // Only the managers know whether the restart policy allows another attempt.
    let call = client.get(format!("/shoal/tasks/{}/explain", task.id), "explain the task");
    match call.fetch::<TaskExplanation>().await {
        Ok(explanation) => Ok(explanation.is_final),
        Err(Error::Api { status: 404, .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::{Task, TaskState, exit_code, exit_status};

    #[test]
    fn a_container_that_could_not_start_shows_dockers_exit_code() {
        for (error, code) in [
            ("permission denied", 126),
            ("executable file not found", 127),
            ("no such user", 128),
        ] {
            let mut task = Task::default();
            task.status.state = TaskState::Failed;
            error.clone_into(&mut task.status.err);
            assert_eq!(exit_code(&task), code);
            assert_eq!(exit_status(&task), 1);
        }
    }
}
