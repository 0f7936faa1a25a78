//! Chooses the media type of a stream of JSON documents from the request's `Accept` headers, and frames the documents.

use axum::http::{HeaderMap, header};
use bytes::Bytes;

/// The type for a client that asks for none of the others. It has one document on each line.
pub(super) const DEFAULT: &str = "application/json";
/// RFC 7464, in which a record separator precedes each line.
const SEQUENCE: &str = "application/json-seq";
const RECORD_SEPARATOR: &[u8] = b"\x1e";
const OFFERED: [&str; 4] = [DEFAULT, SEQUENCE, "application/jsonl", "application/x-ndjson"];

/// Returns the offered type with the highest quality value. Among equals, the client's first one wins.
pub(super) fn negotiate(headers: &HeaderMap) -> &'static str {
    let mut best = DEFAULT;
    let mut best_quality = 0.0;
    for value in headers.get_all(header::ACCEPT) {
        for entry in value.to_str().unwrap_or_default().split(',') {
            let mut parts = entry.split(';').map(str::trim);
            let name = parts.next().unwrap_or_default();
            let quality = parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1");
            let quality: f32 = quality.parse().unwrap_or_default();
            if quality > best_quality
                && let Some(offered) = OFFERED.into_iter().find(|offered| offered.eq_ignore_ascii_case(name))
            {
                best = offered;
                best_quality = quality;
            }
        }
    }
    best
}

/// Converts a line of JSON to a record of the media type.
pub(super) fn frame(media_type: &str, line: Bytes) -> Bytes {
    if media_type != SEQUENCE {
        return line;
    }
    let mut record = RECORD_SEPARATOR.to_vec();
    record.extend_from_slice(&line);
    record.into()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn the_client_s_preference_selects_the_type() {
        for (accept, expected) in [
            ("", DEFAULT),
            ("*/*", DEFAULT),
            ("application/json-seq;q=0", DEFAULT),
            ("application/json-seq\napplication/x-ndjson", SEQUENCE),
            ("application/json-seq;q=0.5\napplication/jsonl", "application/jsonl"),
            ("text/html, application/x-ndjson; q=0.9", "application/x-ndjson"),
        ] {
            let mut headers = HeaderMap::new();
            for value in accept.lines() {
                headers.append(header::ACCEPT, HeaderValue::from_static(value));
            }
            assert_eq!(negotiate(&headers), expected, "{accept}");
        }
    }

    #[test]
    fn only_a_sequence_has_separators() {
        assert_eq!(frame(SEQUENCE, Bytes::from("1\n")), "\u{1e}1\n");
        assert_eq!(frame(DEFAULT, Bytes::from("1\n")), "1\n");
    }
}
