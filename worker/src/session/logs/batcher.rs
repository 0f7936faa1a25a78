//! Merges the log lines of all containers in a request into batches.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::stream::{BoxStream, SelectAll, StreamExt, once};
use shoal_engine::{ContainerError, LogQuery, LogRecord, OutputStream};
use shoal_proto::grpc::{LogBatch, LogGap, LogLine};
use shoal_proto::model::{LogRequest, LogTarget, TaskId, Timestamp};
use tokio::sync::mpsc;

use super::LogSource;
use crate::limits::LOG_BATCH_BYTES;

/// Reads and batches the logs for one request.
pub(super) struct Batcher<'a> {
    source: Arc<dyn LogSource>,
    request: &'a LogRequest,
    /// Containers whose logs have been opened.
    opened: BTreeSet<String>,
    items: SelectAll<BoxStream<'static, Item>>,
}

/// The manager has ended the call.
struct CallEnded;

/// A task's log record or read error.
type Item = (TaskId, Result<LogRecord, ContainerError>);

impl<'a> Batcher<'a> {
    pub(super) fn new(source: Arc<dyn LogSource>, request: &'a LogRequest) -> Self {
        Self { source, request, opened: BTreeSet::new(), items: SelectAll::new() }
    }

    /// Sends all requested lines, followed by a batch marked `last`.
    pub(super) async fn send(mut self, batches: mpsc::Sender<LogBatch>) {
        // This fails only if the call has ended; the call's status gives the reason.
        let _ended = self.send_batches(&batches).await;
    }

    async fn send_batches(&mut self, batches: &mpsc::Sender<LogBatch>) -> Result<(), CallEnded> {
        // Send an empty batch immediately to show that this node is responding.
        send_batch(batches, LogBatch { request_id: self.request.id.0, ..LogBatch::default() }).await?;
        // Subscribe before listing so that a container created in between is not missed.
        let mut creations = self.source.container_creations();
        self.open_unread(true).await;
        while !self.is_over() {
            tokio::select! {
                item = self.items.next(), if !self.items.is_empty() => {
                    // `None` means that all streams have ended.
                    if let Some(item) = item {
                        send_batch(batches, self.batch(item)).await?;
                    }
                }
                Some(()) = creations.next(), if self.request.options.follow => self.open_unread(false).await,
            }
        }
        send_batch(batches, LogBatch { last: true, ..LogBatch::default() }).await
    }

    /// Returns whether no more lines can arrive. A task has only one container, but a service can always get another.
    fn is_over(&self) -> bool {
        let is_one = matches!(self.request.target, LogTarget::Task(_)) && !self.opened.is_empty();
        self.items.is_empty() && (is_one || !self.request.options.follow)
    }

    /// Opens the logs of containers that are not open yet. `first` is set for the initial listing.
    async fn open_unread(&mut self, first: bool) {
        for (container, task) in self.source.containers(self.request.target) {
            if !self.opened.insert(container.clone()) {
                continue;
            }
            let lines = match self.source.lines(&container, self.query(task, first)).await {
                Ok(lines) => lines.map(move |line| (task, line)).boxed(),
                // The container and its log were removed after it was listed.
                Err(ContainerError::NotFound(_)) => continue,
                Err(error) => once(async move { (task, Err(error)) }).boxed(),
            };
            self.items.push(lines);
        }
    }

    fn query(&self, task: TaskId, first: bool) -> LogQuery {
        let options = &self.request.options;
        let resume = self.request.resume.as_ref().filter(|_| first);
        let from = resume.and_then(|resume| match resume.after.get(&task) {
            Some(last) => Some(Timestamp(last.0.saturating_add(1))),
            // The tail has moved since the request began.
            None if options.follow && options.tail.is_some() => Some(resume.started_at),
            None => None,
        });
        LogQuery {
            follow: options.follow,
            stdout: options.stdout,
            stderr: options.stderr,
            since: options.since.max(from),
            until: options.until,
            tail: options.tail.filter(|_| first && from.is_none()),
        }
    }

    /// Builds a batch from this item and any others that are ready, up to the size limit.
    fn batch(&mut self, first: Item) -> LogBatch {
        let mut batch = LogBatch::default();
        let mut bytes = add(&mut batch, first);
        while bytes < LOG_BATCH_BYTES
            && let Some(Some(item)) = self.items.next().now_or_never()
        {
            bytes += add(&mut batch, item);
        }
        batch
    }
}

async fn send_batch(batches: &mpsc::Sender<LogBatch>, batch: LogBatch) -> Result<(), CallEnded> {
    batches.send(batch).await.map_err(|_| CallEnded)
}

/// Adds an item and returns its approximate size in bytes.
fn add(batch: &mut LogBatch, (task, outcome): Item) -> usize {
    let task_id = task.to_string();
    match outcome {
        Ok(record) => {
            let details: usize = record.details.iter().map(|(key, value)| key.len() + value.len()).sum();
            let bytes = LINE_BYTES + record.line.len() + details;
            batch.lines.push(LogLine {
                task_id,
                time_ns: record.time.0,
                is_stderr: record.stream == OutputStream::Stderr,
                details: record.details.into_iter().collect(),
                text: record.line,
            });
            bytes
        }
        Err(error) => {
            let reason = shoal_fs::chain(&error);
            let bytes = LINE_BYTES + reason.len();
            batch.gaps.push(LogGap { task_id, reason });
            bytes
        }
    }
}

/// Per-line overhead in bytes: task ID, timestamp and protobuf tags.
const LINE_BYTES: usize = 48;
