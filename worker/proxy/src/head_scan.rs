//! Reads the head of an HTTP/1 request before hyper does, for two things that hyper has no setting for.
//!
//! It notes `Content-Length`, which hyper hides beside `Transfer-Encoding`. And it escapes the characters that hyper refuses
//! in a target, such as the quotes in `?query=up{job="web"}`. Browsers escape them, but scripts often do not.

use std::sync::atomic::Ordering::Relaxed;

use crate::activity::Activity;

/// It looks at the bytes from the end of one response to the next empty line. It misses a pipelined request, whose body
/// hyper frames anew in any case.
#[derive(Debug, Default)]
pub(crate) struct HeadScan {
    /// The number of requests before the one that is scanned.
    request: u64,
    column: usize,
    matched: usize,
    has_lines: bool,
    is_done: bool,
    /// The bytes that hyper rejects in the current part of the request line.
    refused: &'static [u8],
    bytes_after_head: u64,
    /// The bytes after some head were not exactly its body. These may not be a head either, and must not be changed.
    is_unaligned: bool,
}

impl HeadScan {
    /// Returns the bytes with escapes, if they need any.
    pub(crate) fn read(&mut self, activity: &Activity, bytes: &[u8]) -> Option<Vec<u8>> {
        let request = activity.finished.load(Relaxed);
        if activity.is_http2.load(Relaxed) || activity.started.load(Relaxed) != request {
            self.bytes_after_head += bytes.len() as u64;
            return None;
        }
        if request != self.request {
            *self = Self {
                request,
                is_unaligned: !self.is_between_requests(activity),
                ..Self::default()
            };
        }
        let mut escaped: Option<Vec<u8>> = None;
        let mut copied = 0;
        for (index, byte) in bytes.iter().enumerate() {
            if self.is_done {
                self.bytes_after_head += (bytes.len() - index) as u64;
                break;
            }
            if !self.has_lines && !self.is_unaligned && self.is_refused(*byte) {
                let escaped = escaped.get_or_insert_default();
                escaped.extend(&bytes[copied..index]);
                escaped.extend(format!("%{byte:02X}").bytes());
                copied = index + 1;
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

    fn is_refused(&mut self, byte: u8) -> bool {
        match byte {
            b' ' => self.refused = b"<>`",
            b'?' => self.refused = b"<>\"",
            _ => {}
        }
        self.refused.contains(&byte)
    }

    fn advance(&mut self, activity: &Activity, byte: u8) {
        const NAME: &[u8] = b"content-length:";
        match byte {
            b'\r' => {}
            b'\n' => {
                self.is_done = self.column == 0 && self.has_lines;
                self.has_lines |= self.column > 0;
                self.column = 0;
                self.matched = 0;
            }
            _ => {
                self.matched += usize::from(NAME.get(self.column) == Some(&byte.to_ascii_lowercase()));
                self.column += 1;
                if self.matched == NAME.len() {
                    activity.has_length.store(true, Relaxed);
                }
            }
        }
    }
}
