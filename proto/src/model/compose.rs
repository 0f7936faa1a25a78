//! Makes a task with the container label `shoal.compose.container` behave like a Docker Compose container.
//!
//! A task runs once, whereas a Compose container is stopped and started many times. To imitate that, successive tasks
//! of a slot *continue* one container if they have the same value of the label. They all get the same host name, and
//! each inherits the files of the one before it.

use shoal_syntax::label::{COMPOSE_CONTAINER, ONE_OFF_OF, SCHEDULE};

use super::{Labels, SHORT_ID, STACK_LABEL, ServiceSpec, Task, TaskReason, TaskSpec, TaskStatus, container_id};

/// The container label with the name of the Compose project.
pub const COMPOSE_PROJECT_LABEL: &str = "com.docker.compose.project";
/// The container label with the service's name in its Compose file.
pub const COMPOSE_SERVICE_LABEL: &str = "com.docker.compose.service";

impl ServiceSpec {
    /// Returns [`Task::compose_container`] for the tasks with this spec.
    #[must_use]
    pub fn compose_container(&self) -> Option<&str> {
        compose_container(&self.task, &self.labels)
    }
}

impl Task {
    /// Returns whether the task has Compose's life cycle, in which a failing health check leaves the task running.
    #[must_use]
    pub fn has_compose_life_cycle(&self) -> bool {
        self.spec.container.labels.contains_key(COMPOSE_CONTAINER)
    }

    /// Returns the value of `shoal.compose.container`, if later tasks of the slot may continue this task's container.
    #[must_use]
    pub fn compose_container(&self) -> Option<&str> {
        compose_container(&self.spec, &self.service_labels)
    }

    /// Returns whether both tasks stand for one container, and so must not run on one node at the same time.
    #[must_use]
    pub fn shares_container_with(&self, other: &Self) -> bool {
        let is_same_slot = self.service == other.service && self.slot == other.slot;
        is_same_slot && self.compose_container().is_some() && self.compose_container() == other.compose_container()
    }

    /// Returns an ID that all tasks that continue one container share. It has the format of a container ID.
    #[must_use]
    pub fn compose_container_id(&self) -> Option<String> {
        let value = self.compose_container()?;
        // The tasks of a global service all have slot 0, so the node tells their containers apart.
        let slot = match self.node {
            Some(node) if self.slot == 0 => node.to_string(),
            Some(_) | None => self.slot.to_string(),
        };
        Some(container_id(format_args!("{} {slot} {value}", self.service)))
    }

    /// Returns the host name that applies if the spec sets none.
    #[must_use]
    pub fn compose_hostname(&self) -> Option<String> {
        let mut id = self.compose_container_id()?;
        id.truncate(SHORT_ID);
        Some(id)
    }

    /// Returns the number that Compose would give the container, which is the slot. A global service's tasks have slot
    /// 0, and get the number 1, because each is the only one on its host.
    #[must_use]
    pub fn compose_number(&self) -> u64 {
        self.slot.max(1)
    }

    /// Returns Compose's name for the container, `PROJECT-SERVICE-NUMBER`. Returns `None` if the project label differs
    /// from the service's stack, so that a stack cannot claim the names of another project.
    #[must_use]
    pub fn compose_name(&self) -> Option<String> {
        self.compose_container()?;
        let project = self.spec.container.labels.get(COMPOSE_PROJECT_LABEL)?;
        let service = self.spec.container.labels.get(COMPOSE_SERVICE_LABEL)?;
        let is_own_project = self
            .service_labels
            .get(STACK_LABEL)
            .is_none_or(|stack| stack == project);
        is_own_project.then(|| format!("{project}-{service}-{}", self.compose_number()))
    }
}

impl TaskStatus {
    /// Returns whether the container runs although its health check has used up its retries.
    #[must_use]
    pub fn is_unhealthy(&self) -> bool {
        self.stored_reason == Some(TaskReason::Unhealthy) && !self.state.is_terminal()
    }

    /// Returns whether a container with Compose's life cycle runs but is not ready. Its names and published ports lead
    /// to it, but its routes do not.
    #[must_use]
    pub fn runs_unready(&self) -> bool {
        matches!(self.stored_reason, Some(TaskReason::NotReady | TaskReason::Unhealthy)) && !self.state.is_terminal()
    }
}

/// Returns the value of `shoal.compose.container`, unless each task of the service must have a container of its own.
fn compose_container<'a>(spec: &'a TaskSpec, service_labels: &Labels) -> Option<&'a str> {
    let value = spec.container.labels.get(COMPOSE_CONTAINER)?;
    // A one-off job only copies its service's container labels, and the runs of a scheduled job may overlap.
    let has_own_container = service_labels.contains_key(ONE_OFF_OF) || service_labels.contains_key(SCHEDULE);
    if has_own_container { None } else { Some(value) }
}
