//! Reads the head of an HTTP/1 request before hyper does, for two things that hyper has no setting for.
//!
//! First, it notes whether the request has `Content-Length`. hyper drops that header if there is also a
//! `Transfer-Encoding`, and the proxy must refuse that combination. Second, it escapes the characters that hyper
//! refuses in a target, such as the quotes in `?query=up{job="web"}`. Browsers escape them, but scripts often do not.

use std::sync::atomic::Ordering::Relaxed;

use crate::activity::Activity;

const CONTENT_LENGTH: &[u8] = b"content-length:";

/// The bytes that hyper refuses in the path and in the query of a target.
const REFUSED_IN_PATH: &[u8] = b"<>`";
const REFUSED_IN_QUERY: &[u8] = b"<>\"";

/// Scans a connection's input from the end of one response to the next empty line. A pipelined request is not scanned.
/// That is safe, because hyper writes its own framing for the body that it sends to the task.
#[derive(Debug, Default)]
pub(crate) struct HeadScan {
    /// The number of requests before the one that is scanned.
    request: u64,
    /// The bytes read of the current line.
    column: usize,
    /// How many of those match [`CONTENT_LENGTH`].
    matched: usize,
    is_past_request_line: bool,
    is_past_head: bool,
    /// The bytes that hyper rejects in the current part of the request line.
    refused: &'static [u8],
    bytes_after_head: u64,
    /// The input after an earlier head was not exactly that request's body. What is scanned now may therefore not be a
    /// head, and must not be changed.
    is_unaligned: bool,
}

impl HeadScan {
    /// Scans the next bytes of the input. Returns them with escapes if they need any, and otherwise `None`.
    pub(crate) fn read(&mut self, activity: &Activity, bytes: &[u8]) -> Option<Vec<u8>> {
        let finished_requests = activity.finished.load(Relaxed);
        let is_request_open = activity.started.load(Relaxed) != finished_requests;
        if activity.is_http2.load(Relaxed) || is_request_open {
            self.bytes_after_head += bytes.len() as u64;
            return None;
        }
        // The scanned request has been answered, so these bytes begin the next one.
        if finished_requests != self.request {
            *self = Self {
                request: finished_requests,
                is_unaligned: !self.is_between_requests(activity),
                ..Self::default()
            };
        }
        // `escaped` is allocated at the first refused byte. It then holds the escaped form of `bytes[..copied]`.
        let mut escaped: Option<Vec<u8>> = None;
        let mut copied = 0;
        for (index, byte) in bytes.iter().enumerate() {
            if self.is_past_head {
                self.bytes_after_head += (bytes.len() - index) as u64;
                break;
            }
            if !self.is_past_request_line && !self.is_unaligned {
                self.track_target(*byte);
                if self.refused.contains(byte) {
                    let escaped = escaped.get_or_insert_default();
                    escaped.extend(&bytes[copied..index]);
                    escaped.extend(format!("%{byte:02X}").bytes());
                    copied = index + 1;
                }
            }
            self.advance(activity, *byte);
        }
        escaped.map(|start| [&start, &bytes[copied..]].concat())
    }

    /// Returns whether the scanned request has been answered, and the input so far ends exactly with its body.
    pub(crate) fn is_between_requests(&self, activity: &Activity) -> bool {
        let next = self.request + 1;
        !self.is_unaligned
            && activity.started.load(Relaxed) == next
            && activity.finished.load(Relaxed) == next
            && activity.body_bytes.load(Relaxed) == self.bytes_after_head
    }

    /// Notes where the path and the query of the request line begin.
    fn track_target(&mut self, byte: u8) {
        match byte {
            b' ' => self.refused = REFUSED_IN_PATH,
            b'?' => self.refused = REFUSED_IN_QUERY,
            _ => {}
        }
    }

    /// Tracks the lines of the head, and notes a line that starts with `Content-Length:`.
    fn advance(&mut self, activity: &Activity, byte: u8) {
        match byte {
            b'\r' => {}
            b'\n' => {
                // An empty line ends the head, unless it comes before the request line.
                self.is_past_head = self.column == 0 && self.is_past_request_line;
                self.is_past_request_line |= self.column > 0;
                self.column = 0;
                self.matched = 0;
            }
            _ => {
                if CONTENT_LENGTH.get(self.column) == Some(&byte.to_ascii_lowercase()) {
                    self.matched += 1;
                }
                self.column += 1;
                if self.matched == CONTENT_LENGTH.len() {
                    activity.has_length.store(true, Relaxed);
                }
            }
        }
    }
}
