//! What the task wrote last whose failure ended a deployment.

use shoal_api::types::{Service, Task, TaskState};

use super::api::fetch;
use crate::error::Error;
use crate::limits::LAST_WORDS;
use crate::output::console::note;
use crate::output::human::short_id;
use crate::transport::stream::{Frames, next_chunk};
use crate::transport::{Client, Filters};

/// Tells the last lines of the newest task of the service that failed. Nothing where none wrote any, or none can be had: what
/// went wrong is said beside.
pub(super) async fn tell(client: &Client, service: &str) {
    let Ok(Some((task, lines))) = of_last_failure(client, service).await else { return };
    if lines.is_empty() {
        return;
    }
    note(&format!("the last lines of task {} of service {service}:", short_id(&task.id)));
    lines.iter().for_each(|line| note(&format!("    {line}")));
}

async fn of_last_failure(client: &Client, service: &str) -> Result<Option<(Task, Vec<String>)>, Error> {
    let service: Service = fetch(client, service).await?;
    let filters = Filters::from([("service".to_owned(), [(service.id, true)].into())]);
    let tasks: Vec<Task> = client.get("/tasks", ACTION).filters(&filters).fetch().await?;
    let failed = tasks.into_iter().filter(|task| task.status.state == TaskState::Failed);
    let Some(task) = failed.max_by_key(|task| task.created_at) else { return Ok(None) };
    // What a terminal shows has no frames, and may be anything.
    if task.spec.container_spec.as_ref().is_some_and(|container| container.tty) {
        return Ok(None);
    }
    let path = format!("/tasks/{}/logs", task.id);
    let call = client.get(path, ACTION).query("stdout", "1").query("stderr", "1").query("tail", LAST_WORDS.to_string());
    let mut body = call.answer().await?.into_body();
    let (mut frames, mut lines) = (Frames::default(), Vec::new());
    while let Some(chunk) = next_chunk(&mut body, ACTION).await? {
        frames.push(&chunk);
        while let Some((_, line)) = frames.next().map_err(|source| Error::Frames { action: ACTION, source })? {
            lines.extend(String::from_utf8_lossy(&line).lines().map(str::to_owned));
        }
    }
    Ok(Some((task, lines)))
}

const ACTION: &str = "read what the task wrote";
