//! The wire format of logs: optional timestamp and details prefixes on each line, wrapped in stdcopy frames.

use axum::Extension;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::stream::TryReadyChunksError;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use time::macros::format_description;
use tokio_util::sync::CancellationToken;

use super::params::Params;
use super::response::{self, Chunks};
use super::stdcopy::{FrameStream, Framed, MULTIPLEXED, RAW, frame, notice};
use super::version::ApiVersion;
use crate::limits::LOG_BATCH_LINES_MAX;
use crate::types::{StringMap, Timestamp};
use crate::{ApiError, GREP_HEADER, LogFeed, LogRecord, LogStreams, LogsQuery};

/// The characters that Go's `url.QueryEscape` encodes.
const QUERY_ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// How lines are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LineFormat {
    timestamps: bool,
    details: bool,
    /// Lines that are ready share an HTTP chunk. This is on request, because some clients take each chunk for a line.
    batched: bool,
    /// The request has the parameter `grep`, so the response gets `GREP_HEADER` to confirm that it was applied.
    is_filtered: bool,
}

/// Parses the parameters that the container, task and service log endpoints share.
pub(super) fn parse_params(params: &Params) -> Result<(LogsQuery, LineFormat), ApiError> {
    let streams = LogStreams {
        stdout: params.flag("stdout"),
        stderr: params.flag("stderr"),
    };
    if !streams.stdout && !streams.stderr {
        return Err(ApiError::invalid_parameter(
            "Bad parameters: you must choose at least one stream (stdout=1, stderr=1)",
        ));
    }
    let grep = params.all("grep").into_iter().next();
    let line_format = LineFormat {
        timestamps: params.flag("timestamps"),
        details: params.flag("details"),
        batched: params.flag("batched"),
        is_filtered: grep.is_some(),
    };
    let query = LogsQuery {
        follow: params.flag("follow"),
        streams,
        // Zero means no limit. So does a `tail` that is not a count, such as `all` or `-1`.
        since: params.time("since")?.filter(|since| since.unix_nanos() != 0),
        until: params.time("until")?.filter(|until| until.unix_nanos() != 0),
        tail: params.text("tail").parse().ok(),
        details: line_format.details,
        ordered: params.flag("ordered"),
        archived: params.flag("archived"),
        grep,
    };
    Ok((query, line_format))
}

/// Streams lines as they arrive. An error is reported inside the stream.
pub(super) fn stream(
    feed: LogFeed,
    line_format: LineFormat,
    version: ApiVersion,
    shutdown: &CancellationToken,
) -> Response {
    let tty = feed.tty;
    let chunks = feed.records.map_ok(move |record| {
        let text = line(&record, line_format);
        if tty { text } else { frame(record.stream.into(), &text) }
    });
    let chunks = if line_format.batched {
        batches(chunks).boxed()
    } else {
        chunks.boxed()
    };
    let content_type = if tty || version.before(42) { RAW } else { MULTIPLEXED };
    let confirmation = line_format.is_filtered.then_some([(GREP_HEADER, "1")]);
    (
        [(header::CONTENT_TYPE, content_type)],
        confirmation,
        Extension(Framed(!tty)),
        body(chunks, !tty, shutdown),
    )
        .into_response()
}

/// Joins the chunks that are ready, without waiting for more.
fn batches(chunks: impl Stream<Item = Result<Bytes, ApiError>>) -> impl Stream<Item = Result<Bytes, ApiError>> {
    chunks.try_ready_chunks(LOG_BATCH_LINES_MAX).flat_map(|ready| {
        let (lines, error) = match ready {
            Ok(lines) => (lines, None),
            Err(TryReadyChunksError(lines, error)) => (lines, Some(Err(error))),
        };
        futures_util::stream::iter([Ok(Bytes::from(lines.concat()))].into_iter().chain(error))
    })
}

/// Returns the body of a log response. At the first error or at a shutdown, it ends with an error message. Without
/// frames, a client cannot tell that message from a log line, so the connection is also broken after it.
pub(super) fn body(chunks: Chunks, is_framed: bool, shutdown: &CancellationToken) -> Body {
    let chunks = response::until_shutdown(chunks, shutdown).flat_map(move |chunk| {
        let (bytes, abort) = match chunk {
            Ok(bytes) => (bytes, None),
            Err(error) => {
                let message = notice(
                    is_framed,
                    FrameStream::SystemError,
                    &format!("Error grabbing logs: {error}"),
                );
                let abort = if is_framed { None } else { Some(Err(error)) };
                (message, abort)
            }
        };
        futures_util::stream::iter([Ok(bytes)].into_iter().chain(abort))
    });
    response::body(chunks.boxed())
}

fn line(record: &LogRecord, line_format: LineFormat) -> Bytes {
    if !line_format.timestamps && !line_format.details {
        return record.line.clone();
    }
    let mut text = BytesMut::new();
    if line_format.timestamps {
        text.put_slice(fixed_width(record.time).as_bytes());
        text.put_u8(b' ');
    }
    if line_format.details {
        text.put_slice(details(&record.details).as_bytes());
        text.put_u8(b' ');
    }
    text.put_slice(&record.line);
    text.freeze()
}

/// Formats as RFC 3339 with exactly nine fractional digits, so that lines sort as text.
fn fixed_width(time: Timestamp) -> String {
    let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:9]Z");
    time.0
        .to_offset(time::UtcOffset::UTC)
        .format(format)
        .unwrap_or_else(|_| time.to_string())
}

/// Formats details as `KEY=VALUE,KEY=VALUE`, sorted and URL-encoded.
fn details(details: &StringMap) -> String {
    let mut text = String::new();
    for (key, value) in details {
        if !text.is_empty() {
            text.push(',');
        }
        escape(&mut text, key);
        text.push('=');
        escape(&mut text, value);
    }
    text
}

/// Appends `part` as Go's `url.QueryEscape` encodes it, with `+` for a space.
fn escape(text: &mut String, part: &str) {
    for (index, word) in part.split(' ').enumerate() {
        if index > 0 {
            text.push('+');
        }
        text.extend(utf8_percent_encode(word, QUERY_ESCAPED));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::OutputStream;

    #[tokio::test]
    async fn a_batch_keeps_the_lines_before_an_error() {
        let error = ApiError::unavailable("gone");
        let lines = [Ok(Bytes::from("a\n")), Ok(Bytes::from("b\n")), Err(error)];
        let sent: Vec<_> = batches(futures_util::stream::iter(lines))
            .map_err(|error| error.message)
            .collect()
            .await;
        assert_eq!(sent, [Ok(Bytes::from("a\nb\n")), Err("gone".to_owned())]);
    }

    #[test]
    fn lines_carry_time_then_details() {
        let record = LogRecord {
            stream: OutputStream::Stdout,
            time: Timestamp::from_unix_nanos(1_500_000_000).unwrap(),
            details: StringMap::from([("b".into(), "x y".into()), ("a.b".into(), "1,2=3".into())]),
            line: Bytes::from_static(b"hello\n"),
        };
        let line_format = |timestamps, details| LineFormat {
            timestamps,
            details,
            batched: false,
            is_filtered: false,
        };
        assert_eq!(line(&record, line_format(false, false)), "hello\n");
        assert_eq!(
            line(&record, line_format(true, false)),
            "1970-01-01T00:00:01.500000000Z hello\n"
        );
        assert_eq!(line(&record, line_format(false, true)), "a.b=1%2C2%3D3,b=x+y hello\n");
        assert_eq!(
            line(&record, line_format(true, true)),
            "1970-01-01T00:00:01.500000000Z a.b=1%2C2%3D3,b=x+y hello\n"
        );
    }
}
