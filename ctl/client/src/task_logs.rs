//! Reads the logs of tasks, such as the tail of one whose failure has ended a deployment.

use hyper::Response;
use shoal_api::GREP_HEADER;
use shoal_api::types::{Service, Task, TaskState};
use shoal_console::error::Error;
use shoal_console::human::short_id;
use shoal_console::streams::note;

use crate::limits::FAILURE_LOG_LINES;
use crate::services::fetch;
use crate::stream::{Frames, next_chunk};
use crate::{Client, Filters};

/// Prints the last log lines of the service's most recently created failed task. Prints nothing if there are none or
/// they are unavailable; the failure itself is reported separately.
pub async fn print_tail(client: &Client, service: &str) {
    if let Ok(Some(task)) = last_failed(client, service).await {
        print_task_tail(client, service, &task.id).await;
    }
}

/// Like [`print_tail`], for the task with this ID. It also works if the task has been removed.
pub async fn print_task_tail(client: &Client, service: &str, task: &str) {
    let lines = fetch_tail(client, task).await.unwrap_or_default();
    if !lines.is_empty() {
        note(&format!(
            "last log lines of task {} of service {service}:",
            short_id(task)
        ));
    }
    for line in lines {
        note(&format!("    {line}"));
    }
}

async fn last_failed(client: &Client, service: &str) -> Result<Option<Task>, Error> {
    let service: Service = fetch(client, service).await?;
    let filters = Filters::from([("service".to_owned(), [(service.id, true)].into())]);
    let tasks: Vec<Task> = client.get("/tasks", ACTION).filters(&filters).fetch().await?;
    let failed = tasks.into_iter().filter(|task| task.status.state == TaskState::Failed);
    Ok(failed.max_by_key(|task| task.created_at))
}

/// Returns a task's last log lines. The parameter `archived` includes the logs that are kept of removed tasks.
async fn fetch_tail(client: &Client, task: &str) -> Result<Vec<String>, Error> {
    let path = format!("/tasks/{task}/logs");
    let call = client
        .get(path, ACTION)
        .query("stdout", "1")
        .query("stderr", "1")
        .query("tail", FAILURE_LOG_LINES.to_string());
    let response = call.query("archived", "1").response().await?;
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    while let Some(chunk) = next_chunk(&mut body, ACTION).await? {
        bytes.extend_from_slice(&chunk);
    }
    decode_lines(&bytes)
}

/// Splits a whole response into lines. A single HTTP chunk could end within a line or a character.
fn decode_lines(bytes: &[u8]) -> Result<Vec<String>, Error> {
    // The output of a TTY has no frames.
    if !could_be_frame(bytes) {
        return Ok(String::from_utf8_lossy(bytes).lines().map(str::to_owned).collect());
    }
    let mut frames = Frames::default();
    frames.push(bytes);
    let mut lines = Vec::new();
    while let Some((_, line)) = frames
        .next_frame()
        .map_err(|source| Error::Frames { action: ACTION, source })?
    {
        lines.extend(String::from_utf8_lossy(&line).lines().map(str::to_owned));
    }
    Ok(lines)
}

/// A frame begins with the number of its channel, from 0 to 3. Text does not begin with these bytes.
fn could_be_frame(bytes: &[u8]) -> bool {
    bytes.first().is_none_or(|byte| *byte <= 3)
}

const ACTION: &str = "read the task's logs";

/// Returns whether the daemon confirms that it has applied the parameter `grep` to a request for logs.
pub fn is_filtered<B>(response: &Response<B>) -> bool {
    response.headers().contains_key(GREP_HEADER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_lines_with_and_without_frames() {
        assert_eq!(decode_lines("café\r\nend".as_bytes()).unwrap(), ["café", "end"]);
        assert_eq!(decode_lines(b"\x01\0\0\0\0\0\0\x03hi\n").unwrap(), ["hi"]);
        assert!(decode_lines(b"").unwrap().is_empty());
    }
}
