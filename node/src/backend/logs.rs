//! Reads the logs of services and tasks, which this node's manager collects from all nodes.
//!
//! Each node also has an *archive* with the logs of its removed tasks. It is searched by the service's name or the
//! task's ID, so it can answer for objects that the store no longer has.

use std::collections::BTreeSet;

use futures_util::stream::{self, unfold};
use futures_util::{StreamExt, TryStreamExt};
use shoal_api::{ApiError, Caller, ErrorKind, LogFeed, LogRecord, LogsQuery, OutputStream};
use shoal_engine::LogPattern;
use shoal_manager::{LogLine, LogStream, Tables};
use shoal_proto::model::{
    Id, Labels, LogOptions, LogTarget, NodeId, STACK_LABEL, ServiceId, ServiceView, TaskSpec, Timestamp,
};
use shoal_spawn::spawn_blocking;
use shoal_syntax::access::{Right, Rights};

use super::control::ControlClient;
use crate::convert;

pub(super) async fn logs_of_service(
    control: &ControlClient,
    reference: &str,
    query: LogsQuery,
) -> Result<LogFeed, ApiError> {
    match control.service(reference).await {
        Ok(ServiceView { service, .. }) => {
            require_logs(&service.spec.name, &service.spec.labels)?;
            let target = LogTarget::Service(service.id);
            let options = log_options(&query, &service.spec.name);
            collect_logs(control, target, service.id, &service.spec.task, options).await
        }
        Err(error) => {
            let target = LogTarget::Service(unknown_service());
            let options = log_options(&query, reference);
            let by_name = logs_of_removed(control, target, options.clone(), error).await;
            match (by_name, reference.parse()) {
                // A client cannot tell the ID of a removed task from the name of a removed service.
                (Err(error), Ok(task)) => logs_of_removed(control, LogTarget::Task(task), options, error).await,
                (result, _) => result,
            }
        }
    }
}

pub(super) async fn logs_of_task(
    control: &ControlClient,
    reference: &str,
    query: LogsQuery,
) -> Result<LogFeed, ApiError> {
    // A task is searched by its ID, so the archives need no service name.
    let no_service_name = "";
    let options = log_options(&query, no_service_name);
    match (control.task(reference).await, reference.parse()) {
        (Ok(task), _) => {
            require_logs(&task.service_name, &task.service_labels)?;
            collect_logs(control, LogTarget::Task(task.id), task.service, &task.spec, options).await
        }
        (Err(error), Ok(id)) => logs_of_removed(control, LogTarget::Task(id), options, error).await,
        (Err(error), Err(_)) => Err(error),
    }
}

/// Returns the placeholder for the ID of a service that the store no longer has.
fn unknown_service() -> ServiceId {
    ServiceId::from_random(0)
}

/// Searches the nodes' archives for a service or a task that the store does not have. Fails with `error`, the error of
/// that lookup, if the archives have no line of it either.
async fn logs_of_removed(
    control: &ControlClient,
    target: LogTarget,
    options: LogOptions,
    error: ApiError,
) -> Result<LogFeed, ApiError> {
    if options.archive.is_none() || error.kind != ErrorKind::NotFound {
        return Err(error);
    }
    let options = LogOptions {
        follow: false,
        ..options
    };
    let spec = TaskSpec::default();
    let collect = |options| collect_logs(control, target, unknown_service(), &spec, options);
    // The first read ignores the pattern, because any line shows that the target existed, even if no line matches.
    let tail = if options.grep.is_some() { None } else { options.tail };
    let unfiltered = LogOptions {
        grep: None,
        tail,
        ..options.clone()
    };
    let mut feed = collect(unfiltered).await?;
    // Read up to the first line of a task. Warnings about nodes may come before it, and prove nothing.
    let mut consumed = Vec::new();
    while let Some(record) = feed.records.try_next().await? {
        let is_of_task = record.details.contains_key(convert::TASK_NAME_LABEL);
        consumed.push(Ok(record));
        if !is_of_task {
            continue;
        }
        // The target existed. Start over with the pattern if there is one, and otherwise continue this read.
        if options.grep.is_some() {
            return collect(options).await;
        }
        return Ok(LogFeed {
            tty: false,
            records: stream::iter(consumed).chain(feed.records).boxed(),
        });
    }
    Err(error)
}

/// Streams the target's lines from all nodes, without those that miss the pattern or that the caller may not read.
async fn collect_logs(
    control: &ControlClient,
    target: LogTarget,
    service: ServiceId,
    spec: &TaskSpec,
    options: LogOptions,
) -> Result<LogFeed, ApiError> {
    if let Some(driver) = spec.log_driver.as_ref().filter(|driver| driver.name == "none") {
        return Err(ApiError::not_implemented(format!(
            "configured logging driver does not support reading: the tasks use '{}'; update the service with --log-driver json-file",
            driver.name
        )));
    }
    let caller = Caller::current();
    // Archived lines may be those of another stack, so they are checked against the store unless the caller may read
    // all logs.
    let must_authorize_lines = options.archive.is_some() && !caller.rights.has(Right::Logs, None);
    let authorization_tables = if must_authorize_lines {
        Some(control.tables().await?)
    } else {
        None
    };
    let filter = GrepFallback::for_request(&options)?;
    let lines = control.logs(target, service, options).await?;
    let batches = unfold((lines, filter), |(mut lines, filter)| async move {
        let received = lines.recv().await?;
        let (filtered, filter) = match (received, filter) {
            (Ok(batch), Some(mut filter)) => {
                // Matching is too slow for an async thread. The filter moves to the blocking task and back.
                let (batch, filter) = spawn_blocking(move || (filter.apply(batch), filter)).await.ok()?;
                (Ok(batch), Some(filter))
            }
            unchanged => unchanged,
        };
        let next_state = (lines, filter);
        Some((filtered, next_state))
    });
    let records = batches
        .map_ok(move |mut batch| {
            if let Some(tables) = &authorization_tables {
                batch.retain(|line| may_read(tables, &caller.rights, line));
            }
            stream::iter(batch.into_iter().map(|line| Ok(record(line))))
        })
        .map_err(|error| ApiError::unavailable(error.to_string()))
        .try_flatten()
        .boxed();
    Ok(LogFeed {
        tty: spec.container.tty,
        records,
    })
}

pub(super) fn log_pattern(grep: Option<&str>) -> Result<Option<LogPattern>, ApiError> {
    grep.map(LogPattern::new)
        .transpose()
        .map_err(|error| ApiError::invalid_parameter(error.to_string()))
}

/// Applies the search pattern on the manager, because a node before format version 14 ignores it and sends all lines.
struct GrepFallback {
    pattern: LogPattern,
    /// Whether the request has a tail. An old node then sends only its last lines, so earlier matches are missing.
    has_tail: bool,
    warned: BTreeSet<NodeId>,
}

impl GrepFallback {
    /// Returns `None` if the request has no pattern.
    fn for_request(options: &LogOptions) -> Result<Option<Self>, ApiError> {
        let pattern = log_pattern(options.grep.as_deref())?;
        Ok(pattern.map(|pattern| Self {
            pattern,
            has_tail: options.tail.is_some_and(|lines| lines > 0),
            warned: BTreeSet::new(),
        }))
    }

    fn apply(&mut self, lines: Vec<LogLine>) -> Vec<LogLine> {
        let mut kept = Vec::new();
        for line in lines {
            if line.stream == LogStream::Warning || self.pattern.matches(&line.text) {
                kept.push(line);
            } else if self.has_tail && !self.warned.contains(&line.node) {
                // A line that does not match shows that its node has ignored the pattern.
                self.warned.insert(line.node);
                let text = format!(
                    "warning: node {} runs an older release, so only its last lines were searched: upgrade it, or omit --tail\n",
                    line.node
                );
                kept.push(LogLine {
                    stream: LogStream::Warning,
                    text: text.into(),
                    ..line
                });
            }
        }
        kept
    }
}

/// Returns whether `rights` cover the stack that wrote an archived line. The nodes search their archives by a service's
/// name, which several stacks may have had in turn.
fn may_read(tables: &Tables, rights: &Rights, line: &LogLine) -> bool {
    let detail = |name: &str| line.details.get(name).map(String::as_str);
    // Only archived lines have the task's name. Other lines were found by their service's ID, and were authorized
    // together with that service.
    let Some(task_name) = detail(convert::TASK_NAME_LABEL) else {
        return true;
    };
    let stack = match (tables.task(line.task), detail(LogOptions::STACK_DETAIL)) {
        (Some(task), _) => task.service_labels.get(STACK_LABEL).map(String::as_str),
        (None, Some(stack)) if !stack.is_empty() => Some(stack),
        (None, _) => {
            // The line does not name its stack. The service that has the name now counts only if it is older than the
            // line.
            let service_name = task_name.split('.').next().unwrap_or_default();
            tables
                .service_named(service_name)
                .filter(|service| service.meta.created_at <= line.time)
                .and_then(|service| service.spec.stack())
        }
    };
    rights.has(Right::Logs, stack)
}

/// Fails unless the caller may read the logs of the stack that the service's labels name.
fn require_logs(service: &str, labels: &Labels) -> Result<(), ApiError> {
    let caller = Caller::current();
    let stack = labels.get(STACK_LABEL).map(String::as_str);
    if caller.rights.has(Right::Logs, stack) {
        Ok(())
    } else {
        caller.require(Right::Logs, &format!("service {service}"))
    }
}

fn log_options(query: &LogsQuery, service: &str) -> LogOptions {
    LogOptions {
        follow: query.follow,
        stdout: query.streams.stdout,
        stderr: query.streams.stderr,
        since: query.since.map(nanoseconds),
        until: query.until.map(nanoseconds),
        tail: query.tail,
        // Archives and searches are always merged in order of time. Otherwise a node would open all logs of its archive
        // at once, and the manager could not tell a long search from the end of the logs.
        ordered: query.ordered || query.archived || query.grep.is_some(),
        archive: query.archived.then(|| service.to_owned()),
        grep: query.grep.clone(),
    }
}

/// Converts a client's timestamp, clamping it to the representable range.
pub(super) fn nanoseconds(time: shoal_api::types::Timestamp) -> Timestamp {
    let nanoseconds = time.unix_nanos();
    let nearest_limit = if nanoseconds < 0 { i64::MIN } else { i64::MAX };
    Timestamp(i64::try_from(nanoseconds).unwrap_or(nearest_limit))
}

/// Converts a log line, adding the node, service and task IDs that clients print before it.
fn record(line: LogLine) -> LogRecord {
    let context = [
        ("com.docker.swarm.node.id", line.node.to_string()),
        ("com.docker.swarm.service.id", line.service.to_string()),
        ("com.docker.swarm.task.id", line.task.to_string()),
    ];
    let mut details: shoal_api::types::StringMap = line.details.into_iter().collect();
    details.remove(LogOptions::STACK_DETAIL);
    details.extend(context.map(|(key, value)| (key.to_owned(), value)));
    LogRecord {
        stream: match line.stream {
            LogStream::Stdout => OutputStream::Stdout,
            LogStream::Stderr | LogStream::Warning => OutputStream::Stderr,
        },
        time: convert::timestamp(line.time),
        details,
        line: line.text,
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::TaskId;

    use super::*;

    #[test]
    fn the_lines_of_an_older_node_are_filtered_and_warnings_are_kept() {
        let line = |stream, text: &'static str| LogLine {
            node: NodeId::from_random(1),
            service: ServiceId::from_random(1),
            task: TaskId::from_random(1),
            time: Timestamp(0),
            stream,
            details: Default::default(),
            text: text.into(),
        };
        let matching = line(LogStream::Stderr, "error\n");
        let other = line(LogStream::Stdout, "ok\n");
        let warning = line(LogStream::Warning, "a node is down\n");
        let lines = vec![matching.clone(), other.clone(), warning.clone(), other];
        let mut filter = GrepFallback {
            pattern: LogPattern::new("err").unwrap(),
            has_tail: false,
            warned: BTreeSet::new(),
        };
        assert_eq!(filter.apply(lines.clone()), [matching, warning]);

        filter.has_tail = true;
        let streams: Vec<_> = filter.apply(lines).iter().map(|line| line.stream).collect();
        assert_eq!(
            streams,
            [LogStream::Stderr, LogStream::Warning, LogStream::Warning],
            "one warning for each node"
        );
    }
}
