//! `shoal service logs`: shows the logs of a service or a task, prefixing each line with its task.
//!
//! The daemon sends one line per frame, as `[TIMESTAMP] DETAILS MESSAGE`. The *details* are comma-separated `KEY=VALUE`
//! pairs, which include the IDs of the node, the service and the task.

use std::collections::BTreeMap;

use clap::Args;
use serde::de::DeserializeOwned;
use shoal_api::types::{Node, Service, Task, TaskSpec};
use shoal_client::Client;
use shoal_client::stream::{Channel, Frames, next_chunk};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::escape;
use shoal_console::human::short_id;
use shoal_console::streams::print_bytes;
use time::OffsetDateTime;

use super::tasks::slot_or_node;
use crate::failure::FlagError;
use crate::flags::LogFlags;

#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    log: LogFlags,
    /// Do not map IDs to Names in output
    #[arg(long)]
    no_resolve: bool,
    /// Do not include task IDs in output
    #[arg(long)]
    no_task_ids: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Do not neatly format logs
    #[arg(long)]
    raw: bool,
    /// A service or task
    #[arg(value_name = "SERVICE|TASK")]
    target: String,
}

/// Prints the logs of a service, or of one of its tasks, with prefixes that omit the task's ID. There are no prefixes
/// with `no_prefix`, or if the service has a TTY.
pub(crate) async fn print_logs(
    client: &Client,
    service: &Service,
    task: Option<&str>,
    log: LogFlags,
    no_prefix: bool,
) -> Result<u8, Error> {
    let raw = no_prefix || has_tty(&service.spec.task_template);
    let target = task.unwrap_or(&service.spec.name).to_owned();
    let args = LogsArgs {
        log,
        no_resolve: false,
        no_task_ids: true,
        no_trunc: false,
        raw,
        target,
    };
    logs(args, client).await
}

pub(crate) async fn logs(mut args: LogsArgs, client: &Client) -> Result<u8, Error> {
    // With a time range, the logs include those of removed tasks.
    let includes_removed = args.log.since.is_some() || args.log.until.is_some();
    let LogSource { path, tty } = match find_source(client, &args.target).await {
        // The nodes may have kept the logs of a service that was removed.
        Err(Error::NotFound { .. }) if includes_removed => LogSource {
            path: format!("/services/{}/logs", args.target),
            tty: false,
        },
        found => found?,
    };
    if tty && !args.raw {
        return Err(FlagError::TtyLogs.into());
    }
    let show_details = args.log.details;
    // The details are needed to identify each line's task.
    args.log.details |= !args.raw;
    let call = args.log.apply(client.get(path, ACTION), OffsetDateTime::now_utc())?;
    // `ordered` merges the lines of all tasks in time order.
    let call = call
        .query("ordered", "1")
        .query_if("archived", includes_removed.then_some("1"));
    let response = call
        .response()
        .await
        .map_err(|error| error.or_no_such("task or service", &args.target))?;
    args.log.check(&response)?;
    let mut body = response.into_body();
    let mut prefixer = LinePrefixer {
        client,
        args: &args,
        show_details,
        prefixes: BTreeMap::new(),
    };
    let mut frames = Frames::default();
    while let Some(chunk) = next_chunk(&mut body, ACTION).await? {
        if tty {
            print_bytes(&chunk)?;
            continue;
        }
        frames.push(&chunk);
        while let Some((channel, line)) = frames
            .next_frame()
            .map_err(|source| Error::Frames { action: ACTION, source })?
        {
            let is_plain = args.raw || channel == Channel::System;
            let prefixed = if is_plain {
                line.to_vec()
            } else {
                prefixer.with_prefix(&line).await?
            };
            channel.print(&prefixed, ACTION)?;
        }
    }
    frames
        .finish()
        .map_err(|source| Error::Frames { action: ACTION, source })?;
    Ok(EXIT_SUCCESS)
}

/// Where the logs of a service or a task are read.
struct LogSource {
    path: String,
    /// The output of a TTY has no frames, and therefore no lines that could get a prefix.
    tty: bool,
}

/// Finds the service, or else the task, with that name.
async fn find_source(client: &Client, target: &str) -> Result<LogSource, Error> {
    if let Some(service) = unless_not_found(shoal_client::services::fetch(client, target).await)? {
        return Ok(LogSource {
            path: format!("/services/{target}/logs"),
            tty: has_tty(&service.spec.task_template),
        });
    }
    let call = client.get(format!("/tasks/{target}"), "find the service or task");
    let task: Task = call
        .fetch()
        .await
        .map_err(|error| error.or_no_such("task or service", target))?;
    Ok(LogSource {
        path: format!("/tasks/{target}/logs"),
        tty: has_tty(&task.spec),
    })
}

fn has_tty(task: &TaskSpec) -> bool {
    task.container_spec.as_ref().is_some_and(|container| container.tty)
}

/// The task that has written a line, according to the line's details.
struct LineOrigin<'a> {
    task_id: &'a str,
    service_id: &'a str,
    node_id: &'a str,
    /// `SERVICE.SLOT.ID`. The daemon sends it only together with the logs of removed tasks.
    task_name: Option<&'a str>,
}

impl<'a> LineOrigin<'a> {
    fn parse(details: &'a str) -> Self {
        let details: BTreeMap<&str, &str> = details.split(',').filter_map(|detail| detail.split_once('=')).collect();
        let detail = |key: &str| details.get(key).copied();
        Self {
            task_id: detail("com.docker.swarm.task.id").unwrap_or_default(),
            service_id: detail("com.docker.swarm.service.id").unwrap_or_default(),
            node_id: detail("com.docker.swarm.node.id").unwrap_or_default(),
            task_name: detail("com.docker.swarm.task.name"),
        }
    }
}

struct LinePrefixer<'a> {
    client: &'a Client,
    args: &'a LogsArgs,
    /// Whether the user asked for details. `args.log.details` does not tell, because the prefixes need it set too.
    show_details: bool,
    /// The cached line prefix of each task, by its ID.
    prefixes: BTreeMap<String, String>,
}

impl LinePrefixer<'_> {
    async fn with_prefix(&mut self, line: &[u8]) -> Result<Vec<u8>, Error> {
        let parts = split(line, self.args.log.timestamps);
        let origin = LineOrigin::parse(parts.details);
        if !self.prefixes.contains_key(origin.task_id) {
            let prefix = self.build_prefix(&origin).await?;
            self.prefixes.insert(origin.task_id.to_owned(), prefix);
        }
        let mut text = Vec::new();
        if !parts.timestamp.is_empty() {
            text.extend_from_slice(parts.timestamp.as_bytes());
            text.push(b' ');
        }
        text.extend_from_slice(self.prefixes.get(origin.task_id).map_or("", String::as_str).as_bytes());
        text.extend_from_slice(b"    | ");
        if self.show_details {
            let user_details: Vec<&str> = parts
                .details
                .split(',')
                .filter(|detail| !detail.starts_with("com.docker.swarm."))
                .collect();
            text.extend_from_slice(escape::line(&user_details.join(",")).as_bytes());
            text.push(b' ');
        }
        text.extend_from_slice(parts.message);
        Ok(text)
    }

    /// Builds a prefix such as `web.1.abcdefghijkl@host`: the service, the slot, the task's ID and the node. IDs
    /// replace names with `--no-resolve`, or if the object has been removed.
    async fn build_prefix(&self, origin: &LineOrigin<'_>) -> Result<String, Error> {
        let short = |id: &str| {
            if self.args.no_trunc {
                id.to_owned()
            } else {
                short_id(id).to_owned()
            }
        };
        let shows_names = !self.args.no_resolve;
        let service = shoal_client::services::fetch(self.client, origin.service_id).await;
        let spec = unless_not_found(service)?.map(|service| service.spec);
        let mut name = match &spec {
            Some(spec) if shows_names => spec.name.clone(),
            _ => short(origin.service_id),
        };
        let mut host = short(origin.node_id);
        if shows_names && let Some(node) = self.fetch::<Node>(format!("/nodes/{}", origin.node_id)).await? {
            host = node.description.hostname;
        }
        // A removed task cannot be inspected, so prefer the name that the line carries.
        if shows_names && let Some((service, rest)) = origin.task_name.and_then(|name| name.split_once('.')) {
            let slot = rest.split('.').next().unwrap_or_default();
            name = format!("{service}.{}", short(slot));
        } else if let Some(task) = self.fetch::<Task>(format!("/tasks/{}", origin.task_id)).await? {
            let slot = slot_or_node(&task, spec.as_ref().map(|spec| &spec.mode));
            name += &format!(".{}", short(&slot));
        }
        if !self.args.no_task_ids {
            name += &format!(".{}", short(origin.task_id));
        }
        Ok(escape::line(&format!("{name}@{host}")))
    }

    async fn fetch<T: DeserializeOwned>(&self, path: String) -> Result<Option<T>, Error> {
        unless_not_found(self.client.get(path, ACTION).fetch().await)
    }
}

/// Maps a 404 to `None`, for objects that may have been removed in the meantime.
fn unless_not_found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(Error::Api { status: 404, .. }) => Ok(None),
        Err(other) => Err(other),
    }
}

struct Parts<'a> {
    timestamp: &'a str,
    details: &'a str,
    message: &'a [u8],
}

/// Splits a line into its optional timestamp, its details and the message.
fn split(line: &[u8], timestamps: bool) -> Parts<'_> {
    let (timestamp, rest) = if timestamps { split_word(line) } else { ("", line) };
    let (details, message) = split_word(rest);
    Parts {
        timestamp,
        details,
        message,
    }
}

/// Returns the text before the first space, and the bytes after it.
fn split_word(bytes: &[u8]) -> (&str, &[u8]) {
    let end = bytes.iter().position(|byte| *byte == b' ').unwrap_or(bytes.len());
    let (word, after) = bytes.split_at(end);
    let rest = after.strip_prefix(b" ").unwrap_or(after);
    (std::str::from_utf8(word).unwrap_or_default(), rest)
}

const ACTION: &str = "read the logs of the service";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_a_line_into_its_parts() {
        let parts = split(b"2026-01-01T00:00:00Z a=1,b=2 two words\n", true);
        assert_eq!(
            (parts.timestamp, parts.details, parts.message),
            ("2026-01-01T00:00:00Z", "a=1,b=2", &b"two words\n"[..])
        );
        let parts = split(b"a=1 ", false);
        assert_eq!((parts.timestamp, parts.details, parts.message), ("", "a=1", &b""[..]));
    }
}
