//! Reports errors and warnings. An engine reads them from the `--log` file, because the runtime's standard error is
//! also the container's.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::{self, Write};

use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::oci::arguments::{Global, LogFormat};

impl Global {
    pub(super) fn error(&self, message: impl Display) {
        if self.append("error", &message) {
            // Also print the bare message: an engine that does not find the error in the log shows standard error.
            print_to_stderr(&printable(&message.to_string()));
        } else {
            self.print("error", &message);
        }
    }

    pub(super) fn warn(&self, message: impl Display) {
        if !self.append("warning", &message) {
            self.print("warning", &message);
        }
    }

    /// Logs a warning that must not end up in the container's output.
    pub(super) fn warn_in_log(&self, message: impl Display) {
        if !self.append("warning", &message) && self.debug {
            self.print("warning", &message);
        }
    }

    pub(super) fn debug(&self, message: impl Display) {
        if self.debug && !self.append("debug", &message) {
            self.print("debug", &message);
        }
    }

    /// Returns whether the message was written to the log file.
    fn append(&self, level: &str, message: &dyn Display) -> bool {
        let Some(path) = &self.log else { return false };
        let line = match self.log_format {
            LogFormat::Json => json_line(level, message),
            LogFormat::Text => format!("time={:?} level={level} msg={:?}", now(), message.to_string()),
        };
        let file = OpenOptions::new().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all((line + "\n").as_bytes()))
            .is_ok()
    }

    fn print(&self, level: &str, message: &dyn Display) {
        print_to_stderr(&match (self.log_format, level) {
            (LogFormat::Json, _) => json_line(level, message),
            (LogFormat::Text, "error") => format!("shoal-runtime: {}", printable(&message.to_string())),
            (LogFormat::Text, _) => format!("shoal-runtime: {level}: {}", printable(&message.to_string())),
        });
    }
}

fn json_line(level: &str, message: &dyn Display) -> String {
    json!({"level": level, "msg": message.to_string(), "time": now()}).to_string()
}

fn print_to_stderr(line: &str) {
    let _closed = io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Returns the current time in RFC 3339 format.
pub(super) fn now() -> String {
    OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default()
}

/// Escapes control characters, which a terminal would interpret.
pub(super) fn printable(text: &str) -> String {
    text.chars()
        .map(|c| {
            if c.is_control() {
                c.escape_default().to_string()
            } else {
                c.to_string()
            }
        })
        .collect()
}
