//! Answers a manager's request for the logs of a service or a task: reads the logs of its containers on this node, and
//! merges their lines into batches. An *archived* log is that of a task whose container has been removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::stream::{BoxStream, SelectAll, StreamExt, empty, once};
use shoal_engine::{ContainerError, LogPattern, LogQuery, LogRecord, OutputStream};
use shoal_proto::grpc::{LogBatch, LogGap, LogLine};
use shoal_proto::model::{LogOptions, LogRequest, LogTarget, TaskId, Timestamp};
use tokio::sync::mpsc;

use super::LogSource;
use crate::limits::LOG_BATCH_BYTES;

/// Reads and batches the logs for one request.
pub(super) struct Batcher<'a> {
    source: Arc<dyn LogSource>,
    request: &'a LogRequest,
    pattern: Option<LogPattern>,
    /// Tasks whose logs have been opened.
    opened: BTreeSet<TaskId>,
    /// The open logs whose lines are sent as they arrive, in no particular order between logs.
    streaming: SelectAll<BoxStream<'static, Item>>,
}

/// The manager has ended the call.
struct CallEnded;

/// A task's log record, or the error that interrupted its log.
struct Item {
    task: TaskId,
    record: Result<LogRecord, ContainerError>,
}

impl Item {
    fn time(&self) -> Option<Timestamp> {
        self.record.as_ref().ok().map(|record| record.time)
    }
}

/// When the containers of a request are listed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listing {
    /// At the start. Only this listing includes archived logs, and only its logs are cut to a tail or resumed.
    Initial,
    /// After a container may have been created.
    Later,
}

/// One log in a merge by time.
struct MergingLog {
    next: Item,
    rest: BoxStream<'static, Item>,
    /// For a followed log: its last record when the merge began. The log leaves the merge there, because waiting for
    /// its next line would stall the other logs.
    end: Option<LogRecord>,
}

impl MergingLog {
    fn sort_key(&self) -> (Option<Timestamp>, TaskId) {
        (self.next.time(), self.next.task)
    }

    /// Returns whether the merge ends for this log with its next item.
    fn is_at_end(&self) -> bool {
        let Some(end) = &self.end else { return false };
        self.next.time() > Some(end.time) || self.next.record.as_ref().ok() == Some(end)
    }
}

impl<'a> Batcher<'a> {
    pub(super) fn new(source: Arc<dyn LogSource>, request: &'a LogRequest) -> Self {
        // A pattern that this node cannot parse is ignored. The manager filters the lines again, so it still applies.
        let pattern = request
            .options
            .grep
            .as_deref()
            .and_then(|pattern| LogPattern::new(pattern).ok());
        Self {
            source,
            request,
            pattern,
            opened: BTreeSet::new(),
            streaming: SelectAll::new(),
        }
    }

    /// Sends all requested lines, followed by a batch marked `last`.
    pub(super) async fn send(mut self, batches: mpsc::Sender<LogBatch>) {
        // This fails only if the call has ended; the call's status gives the reason.
        let _ended = self.send_batches(&batches).await;
    }

    async fn send_batches(&mut self, batches: &mpsc::Sender<LogBatch>) -> Result<(), CallEnded> {
        // Send an empty batch immediately to show that this node is responding.
        let opening = LogBatch {
            request_id: self.request.id.0,
            ..LogBatch::default()
        };
        send_batch(batches, opening).await?;
        // Subscribe before listing so that a container created in between is not missed.
        let mut creations = self.source.container_creations();
        if self.request.options.ordered {
            self.send_in_order(batches).await?;
        } else {
            self.open_new_logs(Listing::Initial).await;
        }
        while !self.is_over() {
            tokio::select! {
                item = self.streaming.next(), if !self.streaming.is_empty() => {
                    // `None` means that all streams have ended.
                    if let Some(item) = item {
                        send_batch(batches, self.batch(item)).await?;
                    }
                }
                Some(()) = creations.next(), if self.request.options.follow => self.open_new_logs(Listing::Later).await,
            }
        }
        let closing = LogBatch {
            last: true,
            ..LogBatch::default()
        };
        send_batch(batches, closing).await
    }

    /// Returns whether no more lines can arrive. A task has only one container, but a service can always get another.
    fn is_over(&self) -> bool {
        let is_only_container_open = matches!(self.request.target, LogTarget::Task(_)) && !self.opened.is_empty();
        let may_open_more = self.request.options.follow && !is_only_container_open;
        self.streaming.is_empty() && !may_open_more
    }

    /// Opens the logs of containers that are not open yet.
    async fn open_new_logs(&mut self, listing: Listing) {
        for (container, task) in self.claim_unopened(listing).await {
            let lines = open(&*self.source, &container, task, self.query(task, listing)).await;
            self.streaming.push(lines);
        }
    }

    /// Returns the containers whose logs are not open yet, with their tasks, and marks them as open.
    async fn claim_unopened(&mut self, listing: Listing) -> Vec<(String, TaskId)> {
        let target = self.request.target;
        let mut found = Vec::new();
        if listing == Listing::Initial
            && let Some(service) = &self.request.options.archive
        {
            // A task's name is `SERVICE.SLOT.ID`.
            for name in self.source.all_tasks().await {
                let Some(task) = name.rsplit('.').next().and_then(|id| id.parse().ok()) else {
                    continue;
                };
                let is_wanted = match target {
                    LogTarget::Service(_) => name.split('.').next() == Some(service),
                    LogTarget::Task(wanted) => task == wanted,
                };
                if is_wanted {
                    found.push((name, task));
                }
            }
        }
        found.extend(self.source.containers(target));
        // `insert` is false for a task that is already open, or that is listed twice.
        found.retain(|(_, task)| self.opened.insert(*task));
        found
    }

    /// Sends the lines that exist now, merged by their times. A followed log then continues in `streaming`.
    async fn send_in_order(&mut self, batches: &mpsc::Sender<LogBatch>) -> Result<(), CallEnded> {
        let mut logs = BTreeMap::new();
        for (container, task) in self.claim_unopened(Listing::Initial).await {
            let query = self.query(task, Listing::Initial);
            let end = if query.follow {
                last_record(&*self.source, &container, task, &query).await
            } else {
                None
            };
            let mut rest = open(&*self.source, &container, task, query).await;
            // A followed log without a line so far has nothing to merge.
            if end.is_none() && self.request.options.follow {
                self.streaming.push(rest);
            } else if let Some(next) = rest.next().await {
                let log = MergingLog { next, rest, end };
                logs.insert(log.sort_key(), log);
            }
        }
        let mut batch = LogBatch::default();
        let mut bytes = 0;
        while let Some((_, mut log)) = logs.pop_first() {
            let is_at_end = log.is_at_end();
            bytes += add(&mut batch, log.next);
            if bytes >= LOG_BATCH_BYTES {
                send_batch(batches, std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            if is_at_end {
                self.streaming.push(log.rest);
            } else if let Some(next) = log.rest.next().await {
                log.next = next;
                logs.insert(log.sort_key(), log);
            }
        }
        batch.caught_up = true;
        send_batch(batches, batch).await
    }

    /// Returns the query for a task's log. A resumed log starts where it was interrupted, instead of at its tail.
    fn query(&self, task: TaskId, listing: Listing) -> LogQuery {
        let options = &self.request.options;
        let (from, tail) = match listing {
            Listing::Initial => match self.resume_time(task) {
                Some(from) => (Some(from), None),
                None => (None, options.tail),
            },
            Listing::Later => (None, None),
        };
        LogQuery {
            follow: options.follow,
            stdout: options.stdout,
            stderr: options.stderr,
            since: options.since.max(from),
            until: options.until,
            tail,
            grep: self.pattern.clone(),
        }
    }

    /// Returns the time from which a task's lines are still needed, if the request continues an interrupted one.
    fn resume_time(&self, task: TaskId) -> Option<Timestamp> {
        let options = &self.request.options;
        let resume = self.request.resume.as_ref()?;
        match resume.after.get(&task) {
            Some(last) => Some(Timestamp(last.0.saturating_add(1))),
            // The tail has moved since the request began, and could skip lines, so start at the time of the request.
            None if options.follow && options.tail.is_some() => Some(resume.started_at),
            None => None,
        }
    }

    /// Builds a batch from this item and any others that are ready, up to the size limit.
    fn batch(&mut self, first: Item) -> LogBatch {
        let mut batch = LogBatch::default();
        let mut bytes = add(&mut batch, first);
        while bytes < LOG_BATCH_BYTES
            && let Some(Some(item)) = self.streaming.next().now_or_never()
        {
            bytes += add(&mut batch, item);
        }
        batch
    }
}

/// Opens a log by container ID or task name. A failure becomes the stream's only item.
async fn open(source: &dyn LogSource, container: &str, task: TaskId, query: LogQuery) -> BoxStream<'static, Item> {
    // The managers may no longer know a task that was listed by name, so its lines carry its name and stack. Unlike a
    // container's ID, a task's name has dots.
    let is_task_name = container.contains('.');
    let mut details = Vec::new();
    if is_task_name {
        details.push(("com.docker.swarm.task.name".to_owned(), container.to_owned()));
        details.push((LogOptions::STACK_DETAIL.to_owned(), source.stack(container)));
    }
    let with_name = move |mut record: LogRecord| {
        record.details.extend(details.clone());
        record
    };
    match source.lines(container, query).await {
        Ok(lines) => lines
            .map(move |line| Item {
                task,
                record: line.map(&with_name),
            })
            .boxed(),
        // The container and its log were removed after it was listed.
        Err(ContainerError::NotFound(_)) => empty().boxed(),
        Err(error) => {
            let failure = Item {
                task,
                record: Err(error),
            };
            once(std::future::ready(failure)).boxed()
        }
    }
}

/// Returns the last record that the query selects now.
async fn last_record(source: &dyn LogSource, container: &str, task: TaskId, query: &LogQuery) -> Option<LogRecord> {
    let last = LogQuery {
        follow: false,
        // One line, or none if the query asks for a tail of zero.
        tail: Some(query.tail.unwrap_or(1).min(1)),
        ..query.clone()
    };
    let mut lines = open(source, container, task, last).await;
    lines.next().await?.record.ok()
}

async fn send_batch(batches: &mpsc::Sender<LogBatch>, batch: LogBatch) -> Result<(), CallEnded> {
    batches.send(batch).await.map_err(|_| CallEnded)
}

/// Adds an item and returns its approximate size in bytes.
fn add(batch: &mut LogBatch, item: Item) -> usize {
    let task_id = item.task.to_string();
    match item.record {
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
