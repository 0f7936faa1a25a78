//! The two exposition formats, and the choice between them by the `Accept` header.

use std::fmt;

use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// Prometheus's text format, version 0.0.4. It is the default, because every scraper reads it.
    Text,
    OpenMetrics,
}

impl Format {
    /// Chooses OpenMetrics if the client accepts it and does not prefer plain text.
    pub(super) fn negotiate(accept: &str) -> Self {
        let open_metrics = quality(accept, "application/openmetrics-text");
        if open_metrics > 0.0 && open_metrics >= quality(accept, "text/plain") {
            Self::OpenMetrics
        } else {
            Self::Text
        }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Text => prometheus_text::CONTENT_TYPE,
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    pub(super) fn encode(self, registry: &Registry, out: &mut String) -> fmt::Result {
        match self {
            Self::Text => prometheus_text::encode(out, registry),
            Self::OpenMetrics => text::encode(out, registry),
        }
    }
}

/// Returns the highest `q` that the header gives to a media type, or zero if it does not name the type.
fn quality(accept: &str, media_type: &str) -> f32 {
    accept
        .split(',')
        .filter_map(|entry| entry_quality(entry, media_type))
        .fold(0.0, f32::max)
}

/// Returns the `q` of one entry, such as `text/plain;q=0.5`. Returns `None` for another type or a malformed `q`.
fn entry_quality(entry: &str, media_type: &str) -> Option<f32> {
    let mut parts = entry.split(';').map(str::trim);
    if !parts.next()?.eq_ignore_ascii_case(media_type) {
        return None;
    }
    match parts.find_map(|part| part.strip_prefix("q=")) {
        Some(quality) => quality.parse().ok(),
        None => Some(1.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_format_is_the_default() {
        let prometheus = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,\
                          text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        for accept in [prometheus, "text/html, Application/OpenMetrics-Text; q=0.1"] {
            assert_eq!(Format::negotiate(accept), Format::OpenMetrics, "{accept}");
        }
        for accept in [
            "",
            "*/*",
            "application/openmetrics-text;q=0",
            "application/openmetrics-text;q=0.5, text/plain",
        ] {
            assert_eq!(Format::negotiate(accept), Format::Text, "{accept}");
        }
    }
}
