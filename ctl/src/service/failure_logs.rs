//! Shows the log tail of the task whose failure ended a deployment.

use shoal_api::types::{Service, Task, TaskState};

use super::api::fetch;
use crate::error::Error;
use crate::limits::FAILURE_LOG_LINES;
use crate::output::console::note;
use crate::output::human::short_id;
use crate::transport::stream::{Frames, next_chunk};
use crate::transport::{Client, Filters};

/// Prints the last log lines of the service's most recently created failed task. Prints nothing if there are none or
/// they are unavailable; the failure itself is reported separately.
pub(super) async fn print_tail(client: &Client, service: &str) {
    let Ok(Some((task, lines))) = fetch_tail(client, service).await else { return };
    if lines.is_empty() {
        return;
    }
    note(&format!("last log lines of task {} of service {service}:", short_id(&task.id)));
    lines.iter().for_each(|line| note(&format!("    {line}")));
}

async fn fetch_tail(client: &Client, service: &str) -> Result<Option<(Task, Vec<String>)>, Error> {
    let service: Service = fetch(client, service).await?;
    let filters = Filters::from([("service".to_owned(), [(service.id, true)].into())]);
    let tasks: Vec<Task> = client.get("/tasks", ACTION).filters(&filters).fetch().await?;
    let failed = tasks.into_iter().filter(|task| task.status.state == TaskState::Failed);
    let Some(task) = failed.max_by_key(|task| task.created_at) else { return Ok(None) };
    // TTY output is not framed and may contain anything.
    if task.spec.container_spec.as_ref().is_some_and(|container| container.tty) {
        return Ok(None);
    }
    let path = format!("/tasks/{}/logs", task.id);
    let call =
        client.get(path, ACTION).query("stdout", "1").query("stderr", "1").query("tail", FAILURE_LOG_LINES.to_string());
    let mut body = call.response().await?.into_body();
    let (mut frames, mut lines) = (Frames::default(), Vec::new());
    while let Some(chunk) = next_chunk(&mut body, ACTION).await? {
        frames.push(&chunk);
        while let Some((_, line)) = frames.next().map_err(|source| Error::Frames { action: ACTION, source })? {
            lines.extend(String::from_utf8_lossy(&line).lines().map(str::to_owned));
        }
    }
    Ok(Some((task, lines)))
}

const ACTION: &str = "read the task's logs";
