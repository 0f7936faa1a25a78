//! Sends a container's log to a log plugin, with Docker's `LogDriver` protocol.
//!
//! The plugin reads length-prefixed protobuf entries from a FIFO that `StartLogging` names. The FIFO is named after the
//! container. If it already exists at a start, an earlier run or daemon did not stop its stream, so that is done first.
//! A plugin that does not read delays only the shipping of this log, and never the container.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use prost::Message as _;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use shoal_fs::chain;
use shoal_plugin::{Capability, Plugin, PluginError, Plugins, Reference};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{LogRecord, OutputStream};
use crate::limits::{LOG_PART_BYTES, LOG_PLUGIN_POLL, LOG_PLUGIN_TIMEOUT, LOG_SINK_RETRY};
use crate::{ContainerRecord, RunState};

/// One container's stream to its plugin.
pub(super) struct PluginSink {
    plugins: Plugins,
    pub(super) driver: String,
    /// The FIFO's path as the plugin sees it.
    file: PathBuf,
    /// The description of the container that `StartLogging` takes.
    info: Value,
    /// The writing end of the FIFO, and the reference that keeps the plugin in use.
    stream: Option<(pipe::Sender, Reference)>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LogEntry {
    #[prost(string, tag = "1")]
    source: String,
    #[prost(int64, tag = "2")]
    time_nano: i64,
    #[prost(bytes = "vec", tag = "3")]
    line: Vec<u8>,
    #[prost(bool, tag = "4")]
    partial: bool,
    #[prost(message, optional, tag = "5")]
    partial_log_metadata: Option<PartialMetadata>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PartialMetadata {
    #[prost(bool, tag = "1")]
    last: bool,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(int32, tag = "3")]
    ordinal: i32,
}

impl PluginSink {
    pub(super) fn new(plugins: Plugins, record: &ContainerRecord) -> Self {
        let created = OffsetDateTime::from_unix_timestamp_nanos(record.created_at.0.into()).ok();
        let info = json!({
            "Config": record.log.options,
            "ContainerID": record.id,
            "ContainerName": format!("/{}", record.name),
            "ContainerEntrypoint": record.command.first(),
            "ContainerArgs": record.command.get(1..),
            "ContainerImageID": record.image_id,
            "ContainerImageName": record.image,
            "ContainerCreated": created.and_then(|time| time.format(&Rfc3339).ok()),
            "ContainerEnv": record.config.env,
            "ContainerLabels": record.config.labels,
            "LogPath": "",
            "DaemonName": "docker",
        });
        let file = Path::new("/run/docker/logging").join(&record.id);
        Self {
            plugins,
            driver: record.log.driver.clone(),
            file,
            info,
            stream: None,
        }
    }

    /// Starts the stream. Fails if the plugin refuses the options, or does not open the FIFO in time.
    pub(super) async fn start(&mut self, plugin: &Plugin) -> io::Result<()> {
        let name = plugin.name();
        let Ok(opened) = timeout(LOG_PLUGIN_TIMEOUT, self.open_fifo(plugin)).await else {
            let remedy = "check its log, or restart it";
            return Err(io::Error::other(format!(
                "plugin {name} did not start logging within {LOG_PLUGIN_TIMEOUT:?}: {remedy}"
            )));
        };
        let writer = opened?;
        self.stream = Some((writer, self.plugins.acquire(name)));
        Ok(())
    }

    /// Creates the FIFO, calls `StartLogging`, and waits until the plugin has opened the FIFO. Returns the writing end.
    async fn open_fifo(&self, plugin: &Plugin) -> io::Result<pipe::Sender> {
        let fifo = plugin.host_path(&self.file);
        plugin.check_confined(&fifo)?;
        self.stop(plugin).await?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(fifo.parent().unwrap_or(&fifo))?;
        mknodat(CWD, &fifo, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
        // The plugin's open blocks until there is a writer, but a writer can open only while there is a reader. So
        // open a temporary reader first.
        let reader = pipe::OpenOptions::new().open_receiver(&fifo)?;
        let writer = pipe::OpenOptions::new().open_sender(&fifo)?;
        // Close that reader, so that a write fails when the plugin has died.
        drop(reader);
        let request = json!({ "File": self.file, "Info": self.info });
        let started = plugin
            .call::<IgnoredAny>("LogDriver.StartLogging", &request, LOG_PLUGIN_TIMEOUT)
            .await;
        let is_refusal = |error: &PluginError| error.is_absent() || matches!(error, PluginError::Rejected { .. });
        if started.as_ref().is_err_and(is_refusal) {
            fs::remove_file(&fifo)?;
        }
        started.map_err(io::Error::other)?;
        // Some plugins open the FIFO only after they have responded. Opening a writer fails until they have.
        while pipe::OpenOptions::new().open_sender(&fifo).is_err() {
            sleep(LOG_PLUGIN_POLL).await;
        }
        Ok(writer)
    }

    /// Retries until the line is sent or the container is removed.
    pub(super) async fn deliver(&mut self, record: &LogRecord, state: &watch::Receiver<RunState>) -> io::Result<()> {
        let frames = frames(record);
        for attempt in 0_u64.. {
            let Err(error) = self.send(&frames, state).await else {
                break;
            };
            self.stream = None;
            if is_removed(state) {
                return Err(error);
            }
            if attempt == 0 {
                let container = self.info["ContainerName"].as_str();
                let error = chain(&error);
                tracing::warn!(
                    container,
                    plugin = self.driver,
                    error,
                    "failed to send a log line to the plugin"
                );
            }
            sleep(LOG_SINK_RETRY).await;
        }
        Ok(())
    }

    /// Writes the frames, and starts a stream first if there is none. It waits for a slow plugin until the container is
    /// removed, because a new stream would lose the lines in the FIFO.
    async fn send(&mut self, mut frames: &[u8], state: &watch::Receiver<RunState>) -> io::Result<()> {
        if self.stream.is_none() {
            let plugin = self
                .plugins
                .get(&self.driver, Capability::Log)
                .await
                .map_err(io::Error::other)?;
            self.start(&plugin).await?;
        }
        let (writer, _) = self.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        while !frames.is_empty() {
            match timeout(LOG_PLUGIN_TIMEOUT, writer.write(frames)).await {
                Ok(written) => {
                    let count = written?;
                    frames = &frames[count..];
                }
                Err(late) if is_removed(state) => return Err(late.into()),
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Waits until the plugin has read everything, and then ends the stream. `StopLogging` may discard unread lines.
    pub(super) async fn finish(&mut self) {
        let drained = async {
            while self.has_unread_bytes() {
                sleep(LOG_PLUGIN_POLL).await;
            }
        };
        let _hung = timeout(LOG_PLUGIN_TIMEOUT, drained).await;
        if let Ok(plugin) = self.plugins.get(&self.driver, Capability::Log).await
            && let Err(error) = self.stop(&plugin).await
        {
            tracing::warn!(
                plugin = self.driver,
                error = chain(&error),
                "failed to remove a log stream"
            );
        }
        self.stream = None;
    }

    fn has_unread_bytes(&self) -> bool {
        let Some((writer, _)) = &self.stream else { return false };
        rustix::io::ioctl_fionread(writer).is_ok_and(|unread| unread > 0)
    }

    /// Stops the stream, if there is one. The plugin may not know it, so its answer does not matter.
    async fn stop(&self, plugin: &Plugin) -> io::Result<()> {
        let fifo = plugin.host_path(&self.file);
        if fs::symlink_metadata(&fifo).is_err() {
            return Ok(());
        }
        let request = json!({ "File": self.file });
        if let Err(error) = plugin
            .call::<IgnoredAny>("LogDriver.StopLogging", &request, LOG_PLUGIN_TIMEOUT)
            .await
        {
            tracing::debug!(
                plugin = self.driver,
                error = chain(&error),
                "failed to stop a log stream"
            );
        }
        fs::remove_file(fifo)
    }
}

fn is_removed(state: &watch::Receiver<RunState>) -> bool {
    matches!(*state.borrow(), RunState::Removed { .. })
}

/// Encodes a line without its newline. A long line is split as Docker splits it, because plugins limit an entry's size.
fn frames(record: &LogRecord) -> Vec<u8> {
    let line = record.line.strip_suffix(b"\n").unwrap_or(&record.line);
    let parts: Vec<&[u8]> = if line.is_empty() {
        vec![line]
    } else {
        line.chunks(LOG_PART_BYTES).collect()
    };
    let id = (parts.len() > 1).then(|| format!("{:032x}", rand::random::<u128>()));
    let source = if record.stream == OutputStream::Stderr {
        "stderr"
    } else {
        "stdout"
    };
    let mut frames = Vec::new();
    for (index, ordinal) in (0..parts.len()).zip(1..) {
        let entry = LogEntry {
            source: source.to_owned(),
            time_nano: record.time.0,
            line: parts[index].to_vec(),
            partial: id.is_some(),
            partial_log_metadata: id.clone().map(|id| PartialMetadata {
                last: index + 1 == parts.len(),
                id,
                ordinal,
            }),
        };
        frames.extend(u32::try_from(entry.encoded_len()).unwrap_or(u32::MAX).to_be_bytes());
        frames.extend(entry.encode_to_vec());
    }
    frames
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Timestamp;

    use super::*;

    fn encode(line: String) -> Vec<u8> {
        frames(&LogRecord {
            stream: OutputStream::Stderr,
            time: Timestamp(5),
            details: [].into(),
            line: line.into(),
        })
    }

    #[test]
    fn a_line_is_a_length_and_a_protobuf_entry() {
        assert_eq!(encode("hi\n".to_owned()), b"\0\0\0\x0e\x0a\x06stderr\x10\x05\x1a\x02hi");
        assert_eq!(encode("\n".to_owned()), b"\0\0\0\x0a\x0a\x06stderr\x10\x05");
    }

    #[test]
    fn a_long_line_is_split_into_numbered_parts() {
        let bytes = encode("x".repeat(LOG_PART_BYTES + 1));
        let (mut rest, mut parts) = (&bytes[..], Vec::new());
        while let Some((length, after)) = rest.split_first_chunk() {
            let (entry, after) = after.split_at(u32::from_be_bytes(*length) as usize);
            let entry = LogEntry::decode(entry).unwrap();
            let metadata = entry.partial_log_metadata.unwrap();
            parts.push((entry.line.len(), entry.partial, metadata.ordinal, metadata.last));
            rest = after;
        }
        assert_eq!(parts, [(LOG_PART_BYTES, true, 1, false), (1, true, 2, true)]);
    }
}
