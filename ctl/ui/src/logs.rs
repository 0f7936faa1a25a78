//! Streams a service's logs to the dashboard as JSON lines. It reads from the daemon only as fast as the browser does.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures_util::stream::unfold;
use hyper::body::Incoming;
use serde::Serialize;
use shoal_api::types::Service;
use shoal_client::limits::STREAM_LINE_BYTES_MAX;
use shoal_client::services::fetch;
use shoal_client::stream::{Channel, Frames, next_chunk};
use shoal_client::{Call, Client};
use shoal_console::error::Error;

use crate::api::{App, checked_id};
use crate::failure::{Failure, describe};
use crate::limits::{LOG_LINES, LOG_LINES_PER_TASK_MAX};
use crate::view::{json_line, milliseconds};

/// A line of a task's output, or a message of the daemon about the stream.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Entry {
    Line(Line),
    Notice { error: String },
}

#[derive(Serialize)]
pub(crate) struct Line {
    /// In milliseconds since the Unix epoch.
    pub(crate) time: i64,
    task: String,
    /// The task's name without its ID. The daemon sends it only together with the logs of removed tasks.
    name: String,
    node: String,
    stream: &'static str,
    text: String,
}

pub(crate) async fn logs(State(app): State<Arc<App>>, Path(id): Path<String>) -> Result<Response, Failure> {
    let service = fetch(&app.client, checked_id(&id)?).await?;
    let tasks = app.hub.model().count_tasks(&service.id);
    // The daemon applies `tail` to each task, so divide the page's lines among the tasks.
    let tail = (LOG_LINES / tasks.max(1)).clamp(1, LOG_LINES_PER_TASK_MAX);
    let call = logs_call(&app.client, &service.id)
        .query("tail", tail.to_string())
        .query("follow", "1");
    let reader = LogReader::new(call.response().await?.into_body(), Some(service));
    // The state is `None` after an error, which is the stream's last entry.
    let lines = unfold(Some(reader), |state| async move {
        let mut reader = state?;
        match reader.next().await {
            Ok(None) => None,
            Ok(Some(entry)) => Some((json_line(&entry), Some(reader))),
            Err(error) => {
                let notice = Entry::Notice {
                    error: describe(&error),
                };
                Some((json_line(&notice), None))
            }
        }
    });
    app.stream(lines)
}

/// Requests a service's logs in the form that [`LogReader`] expects.
pub(crate) fn logs_call<'a>(client: &'a Client, service: &str) -> Call<'a> {
    let call = client.get(format!("/services/{service}/logs"), ACTION);
    call.query("stdout", "1")
        .query("stderr", "1")
        .query("timestamps", "1")
        .query("details", "1")
}

/// Reads the daemon's log stream one entry at a time.
pub(crate) struct LogReader {
    body: Incoming,
    decoder: Decoder,
}

impl LogReader {
    /// `service` is `None` if it has been removed.
    pub(crate) fn new(body: Incoming, service: Option<Service>) -> Self {
        let has_tty = service
            .and_then(|service| service.spec.task_template.container_spec)
            .is_some_and(|container| container.tty);
        let decoder = if has_tty {
            Decoder::Terminal(BytesMut::new())
        } else {
            Decoder::Multiplexed(Frames::default())
        };
        Self { body, decoder }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Entry>, Error> {
        loop {
            if let Some((channel, line)) = self.decoder.next()? {
                return Ok(Some(convert(channel, &String::from_utf8_lossy(&line))));
            }
            let Some(chunk) = next_chunk(&mut self.body, ACTION).await? else {
                return Ok(None);
            };
            self.decoder.push(&chunk);
        }
    }
}

/// Splits the daemon's stream into lines. The stream consists of Docker's multiplexed frames, or of plain text if the
/// tasks have a terminal.
enum Decoder {
    Multiplexed(Frames),
    Terminal(BytesMut),
}

impl Decoder {
    fn push(&mut self, bytes: &[u8]) {
        match self {
            Self::Multiplexed(frames) => frames.push(bytes),
            Self::Terminal(buffer) => buffer.extend_from_slice(bytes),
        }
    }

    fn next(&mut self) -> Result<Option<(Channel, Bytes)>, Error> {
        match self {
            Self::Multiplexed(frames) => frames
                .next_frame()
                .map_err(|source| Error::Frames { action: ACTION, source }),
            Self::Terminal(buffer) => {
                let end = match buffer.iter().position(|byte| *byte == b'\n') {
                    Some(newline) => newline + 1,
                    None if buffer.len() > STREAM_LINE_BYTES_MAX => buffer.len(),
                    None => return Ok(None),
                };
                Ok(Some((Channel::Stdout, buffer.split_to(end).freeze())))
            }
        }
    }
}

/// Parses a line of the form `TIMESTAMP DETAILS TEXT`, where the details are `key=value` pairs separated by commas. Any
/// other line is a message from the daemon itself, and becomes a notice.
fn convert(channel: Channel, line: &str) -> Entry {
    let line = line.trim_end_matches(['\n', '\r']);
    let mut parts = line.splitn(3, ' ');
    let time = match parts.next().and_then(|time| time.parse().ok()) {
        Some(time) if channel != Channel::System => time,
        _ => return Entry::Notice { error: line.to_owned() },
    };
    let details = parts.next().unwrap_or_default();
    let text = parts.next().unwrap_or_default();
    let detail = |key: &str| {
        details
            .split(',')
            .find_map(|detail| detail.strip_prefix(key))
            .unwrap_or_default()
    };
    let (name, _id) = detail("com.docker.swarm.task.name=")
        .rsplit_once('.')
        .unwrap_or_default();
    Entry::Line(Line {
        time: milliseconds(time),
        task: detail("com.docker.swarm.task.id=").to_owned(),
        name: name.to_owned(),
        node: detail("com.docker.swarm.node.id=").to_owned(),
        stream: if channel == Channel::Stderr { "stderr" } else { "stdout" },
        text: text.to_owned(),
    })
}

const ACTION: &str = "read the logs of the service";

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn converted(channel: Channel, line: &str) -> Value {
        json!(convert(channel, line))
    }

    #[test]
    fn a_line_has_its_task_and_node() {
        let line = "1970-01-01T00:00:01.5Z a=b,com.docker.swarm.node.id=n,com.docker.swarm.task.id=t  <b>x y\r\n";
        let expected =
            json!({"time": 1500, "task": "t", "name": "", "node": "n", "stream": "stderr", "text": " <b>x y"});
        assert_eq!(converted(Channel::Stderr, line), expected);
        assert_eq!(
            converted(Channel::System, "node two is down\n"),
            json!({"error": "node two is down"})
        );
    }

    #[test]
    fn terminal_output_is_split_at_newlines() {
        let mut decoder = Decoder::Terminal(BytesMut::new());
        decoder.push(b"one\r\ntw");
        assert_eq!(decoder.next().unwrap().unwrap().1, "one\r\n");
        assert!(decoder.next().unwrap().is_none());
        decoder.push(b"o\n");
        assert_eq!(decoder.next().unwrap().unwrap().1, "two\n");
    }
}
