//! The daemon's logging: one line per event on stderr, with a level that can be changed at run time.

use std::io::{self, Write};

use tracing_subscriber::filter::EnvFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

/// A handle for changing the log level at run time.
#[derive(Debug, Clone)]
pub struct LogLevel {
    handle: reload::Handle<EnvFilter, Registry>,
}

/// Logging cannot be set up or reconfigured.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A global subscriber is already installed.
    #[error("failed to initialize logging")]
    Init(#[from] tracing_subscriber::util::TryInitError),
    #[error("failed to change the log level")]
    Reload(#[from] reload::Error),
}

/// Starts logging at `level` (debug, info, warn or error). If set, the `SHOAL_LOG` environment variable overrides it
/// with a filter in tracing's syntax.
///
/// # Errors
/// Fails if logging is already initialized.
pub fn start(level: &str, json: bool) -> Result<LogLevel, LogError> {
    let (filter, handle) = reload::Layer::new(filter(level));
    let lines = tracing_subscriber::fmt::layer().with_writer(|| OneLine(io::stderr()));
    let registry = tracing_subscriber::registry().with(filter);
    if json {
        registry.with(lines.json()).try_init()?;
    } else {
        registry.with(lines.with_target(false).with_ansi(false)).try_init()?;
    }
    Ok(LogLevel { handle })
}

impl LogLevel {
    /// Changes the log level.
    ///
    /// # Errors
    /// Fails if the subscriber has been dropped.
    pub fn set(&self, level: &str) -> Result<(), LogError> {
        Ok(self.handle.reload(filter(level))?)
    }
}

fn filter(level: &str) -> EnvFilter {
    EnvFilter::try_from_env("SHOAL_LOG").unwrap_or_else(|_| {
        // At debug level, the protocol libraries log every frame and would bury Shoal's own messages. boringtun logs an
        // error for each handshake with an unreachable host.
        let quiet = "h2=info,hyper=info,hyper_util=info,tower=info,rustls=info,tonic=info,boringtun=off";
        EnvFilter::new(format!("{level},{quiet}"))
    })
}

/// Escapes control characters, so that text from users cannot forge log lines or send commands to a terminal.
///
/// The subscriber passes each event in one call, terminated by a newline. The escapes are also valid inside JSON strings.
struct OneLine<W>(W);

impl<W: Write> Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let mut line = String::with_capacity(event.len());
        for character in text.chars() {
            match character {
                '\n' => line.push_str("\\n"),
                control if control.is_control() => line.push_str(&format!("\\u{:04x}", u32::from(control))),
                other => line.push(other),
            }
        }
        line.push('\n');
        self.0.write_all(line.as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line() {
        let mut log = OneLine(Vec::new());
        log.write_all("user=a\nERROR forged\r\x1b[2J\u{9b}é\n".as_bytes())
            .unwrap();
        assert_eq!(
            String::from_utf8(log.0).unwrap(),
            "user=a\\nERROR forged\\u000d\\u001b[2J\\u009bé\n"
        );
    }
}
