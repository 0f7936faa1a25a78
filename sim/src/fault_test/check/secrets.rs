//! Checks that secrets and configs are held only by workers that have a task that needs them.

use shoal_proto::model::{SecretOrConfigId, SecretOrConfigTarget, Task};
use shoal_worker_core::{Action, WorkerCore};

use super::Violation;

/// Checks what a worker holds. It runs after each of the worker's steps.
pub(crate) fn check_held(core: &WorkerCore) -> Result<(), Violation> {
    // A value from a secret driver may be held only by the worker of the task that it is for.
    let refers = |task: &Task, held_id: SecretOrConfigId| {
        let mut references = task
            .spec
            .container
            .secrets_and_configs
            .iter()
            .map(|reference| reference.id);
        references.any(|id| id == held_id || id.for_task(task.id) == held_id)
    };
    let is_needed = |id: &SecretOrConfigId| {
        core.assignments()
            .tasks
            .values()
            .any(|assigned| refers(&assigned.task, *id))
    };
    match core.secret_config_ids().find(|id| !is_needed(id)) {
        Some(id) => Err(Violation {
            invariant: "secrets are never with a worker that has no task for them",
            found: format!("{id} on {}", core.config().node),
        }),
        None => Ok(()),
    }
}

/// Checks that a container is created with all the files that its task refers to.
pub(crate) fn check_action(action: &Action) -> Result<(), Violation> {
    let Action::CreateContainer { task, files, .. } = action else {
        return Ok(());
    };
    let references = &task.spec.container.secrets_and_configs;
    let wanted = references
        .iter()
        .filter(|reference| matches!(reference.target, SecretOrConfigTarget::File(_)))
        .count();
    let is_empty = files.iter().any(|file| file.data.is_empty());
    if files.len() == wanted && !is_empty {
        return Ok(());
    }
    let found = format!("{} of {wanted} files for {}", files.len(), task.id);
    Err(Violation {
        invariant: "a container has the secrets of its task",
        found,
    })
}
