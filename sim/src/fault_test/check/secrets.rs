//! Checks that secrets and configs are held only by workers that have a task that needs them.

use shoal_proto::model::{SecretOrConfigId, SecretOrConfigTarget, Task};
use shoal_worker_core::{Action, WorkerCore};

use super::Violation;

/// Checks what a worker holds. It runs after each of the worker's steps.
pub(crate) fn check_held(core: &WorkerCore) -> Result<(), Violation> {
    for id in core.secret_config_ids() {
        let is_needed = core
            .assignments()
            .tasks
            .values()
            .any(|assigned| needs(&assigned.task, id));
        if !is_needed {
            return Err(Violation {
                invariant: "secrets are never with a worker that has no task for them",
                found: format!("{id} on {}", core.config().node),
            });
        }
    }
    Ok(())
}

/// Returns whether the task refers to a secret or config. A value from a secret driver has a separate ID for each task.
fn needs(task: &Task, id: SecretOrConfigId) -> bool {
    let references = &task.spec.container.secrets_and_configs;
    references
        .iter()
        .any(|reference| reference.id == id || reference.id.for_task(task.id) == id)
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
    let has_empty_file = files.iter().any(|file| file.data.is_empty());
    if files.len() == wanted && !has_empty_file {
        return Ok(());
    }
    let found = format!("{} of {wanted} files for {}", files.len(), task.id);
    Err(Violation {
        invariant: "a container has the secrets of its task",
        found,
    })
}
