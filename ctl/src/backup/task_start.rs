//! Waits briefly for the tasks that a restore or a failover starts. The managers' part ends when the data is in place,
//! but the user's next command may need the task.

use std::time::Instant;

use shoal_api::types::{BackupStatus, Task, TaskState};
use shoal_client::{Client, Filters};
use shoal_console::escape;
use shoal_console::limits::POLL_INTERVAL;
use shoal_console::streams::note;
use tokio::time::sleep;

use crate::limits::RESTORED_TASK_WAIT;

/// Waits until the slots' tasks have started, and prints a note for each that takes too long. The restore or the failover
/// has already succeeded, so this never fails the command.
pub(super) async fn await_tasks(client: &Client, slots: &[BackupStatus]) {
    let began = Instant::now();
    for slot in slots {
        while is_starting(client, slot).await {
            if began.elapsed() >= RESTORED_TASK_WAIT {
                note(&escape::line(&format!(
                    "The task of {} is not running yet. `shoal explain {}` shows what it waits for.",
                    slot.subject, slot.service
                )));
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn is_starting(client: &Client, slot: &BackupStatus) -> bool {
    let filters = Filters::from([("service".to_owned(), [(slot.service.clone(), true)].into())]);
    let request = client.get("/tasks", "list the tasks").filters(&filters);
    let tasks: Vec<Task> = request.fetch().await.unwrap_or_default();
    tasks.iter().any(|task| {
        let is_in_slot = format!("{}.{}", slot.service, task.slot) == slot.subject;
        // The outcome has a warning if the task must wait for another volume or node.
        let is_held_back = task.status.state == TaskState::Pending && !task.status.err.is_empty();
        let is_wanted = task.desired_state <= TaskState::Running;
        is_in_slot && is_wanted && !is_held_back && task.status.state < TaskState::Running
    })
}
