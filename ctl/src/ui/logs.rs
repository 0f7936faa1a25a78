//! Streams a service's logs to the dashboard as JSON lines. It reads from the daemon only as fast as the browser does.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures_util::stream::unfold;
use hyper::body::Incoming;
use serde_json::json;

use super::api::{App, checked_id};
use super::failure::{Failure, describe};
use super::view::{json_line, milliseconds};
use crate::error::Error;
use crate::limits::{STREAM_LINE_BYTES_MAX, UI_LOG_LINES, UI_LOG_LINES_PER_TASK_MAX};
use crate::service::fetch;
use crate::transport::stream::{Channel, Frames, next_chunk};

pub(super) async fn logs(State(app): State<Arc<App>>, Path(id): Path<String>) -> Result<Response, Failure> {
    let service = fetch(&app.client, checked_id(&id)?).await?;
    let tasks = app.hub.model().count_tasks(&service.id);
    let tail = (UI_LOG_LINES / tasks.max(1)).clamp(1, UI_LOG_LINES_PER_TASK_MAX);
    let mut call = app.client.get(format!("/services/{}/logs", service.id), ACTION).query("tail", tail.to_string());
    for option in ["follow", "stdout", "stderr", "timestamps", "details"] {
        call = call.query(option, "1");
    }
    let body = call.response().await?.into_body();
    let has_tty = service.spec.task_template.container_spec.is_some_and(|container| container.tty);
    let decoder = if has_tty { Decoder::Terminal(BytesMut::new()) } else { Decoder::Multiplexed(Frames::default()) };
    app.stream(unfold(Some((body, decoder)), |state| async move {
        let (mut body, mut decoder) = state?;
        match next_line(&mut body, &mut decoder).await {
            Ok(line) => Some((line?, Some((body, decoder)))),
            Err(error) => Some((json_line(&json!({ "error": describe(&error) })), None)),
        }
    }))
}

async fn next_line(body: &mut Incoming, decoder: &mut Decoder) -> Result<Option<Bytes>, Error> {
    loop {
        if let Some((channel, line)) = decoder.next()? {
            return Ok(Some(convert(channel, &String::from_utf8_lossy(&line))));
        }
        let Some(chunk) = next_chunk(body, ACTION).await? else { return Ok(None) };
        decoder.push(&chunk);
    }
}

/// Splits the daemon's stream into lines. It has no frames if the tasks have a terminal.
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
            Self::Multiplexed(frames) => frames.next().map_err(|source| Error::Frames { action: ACTION, source }),
            Self::Terminal(buffer) => {
                let end = buffer.iter().position(|byte| *byte == b'\n').map(|index| index + 1);
                let end = end.or((buffer.len() > STREAM_LINE_BYTES_MAX).then_some(buffer.len()));
                Ok(end.map(|end| (Channel::Stdout, buffer.split_to(end).freeze())))
            }
        }
    }
}

/// Converts `TIMESTAMP DETAILS TEXT`. Anything else is the daemon's own message.
fn convert(channel: Channel, line: &str) -> Bytes {
    let line = line.trim_end_matches(['\n', '\r']);
    let mut parts = line.splitn(3, ' ');
    let time = parts.next().and_then(|time| time.parse().ok()).filter(|_| channel != Channel::System);
    let Some(time) = time else { return json_line(&json!({ "error": line })) };
    let (details, text) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let detail = |key: &str| details.split(',').find_map(|detail| detail.strip_prefix(key)).unwrap_or_default();
    json_line(&json!({
        "time": milliseconds(time),
        "task": detail("com.docker.swarm.task.id="),
        "node": detail("com.docker.swarm.node.id="),
        "stream": if channel == Channel::Stderr { "stderr" } else { "stdout" },
        "text": text,
    }))
}

const ACTION: &str = "read the logs of the service";

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn converted(channel: Channel, line: &str) -> Value {
        serde_json::from_slice(&convert(channel, line)).unwrap()
    }

    #[test]
    fn a_line_has_its_task_and_node() {
        let line = "1970-01-01T00:00:01.5Z a=b,com.docker.swarm.node.id=n,com.docker.swarm.task.id=t  <b>x y\r\n";
        let expected = json!({"time": 1500, "task": "t", "node": "n", "stream": "stderr", "text": " <b>x y"});
        assert_eq!(converted(Channel::Stderr, line), expected);
        assert_eq!(converted(Channel::System, "node two is down\n"), json!({"error": "node two is down"}));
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
