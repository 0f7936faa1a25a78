//! `shoal route logs`: merges the nodes' access logs in time order.
//!
//! Each node returns a cursor with its entries. `--follow` polls with those cursors, so that it gets only new entries.

use std::collections::BTreeMap;

use clap::Args;
use shoal_api::types::{AccessLog, AccessLogEntry, AccessLogRequest, AccessLogSelection, ProxyNode, Timestamp};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::escape;
use shoal_console::streams::{note, print_formatted};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::failure::FlagError;
use crate::flags::timestamp::unix_timestamp;
use crate::limits::ACCESS_LOG_INTERVAL;
use crate::output::{Listing, Row, Style};

/// The template of a line without `--format`.
const LINE: &str = "{{.Time}} {{.Node}} {{.Client}} {{.Method}} {{.URL}} {{.Status}} {{.Milliseconds}}ms {{.Task}}\
    {{if .FailedTasks}} after {{.FailedTasks}} failed{{end}}";
/// The placeholders that [`row`] fills, in the order of the table's columns.
const FIELDS: [&str; 10] = [
    "Time",
    "Node",
    "Client",
    "Method",
    "URL",
    "Status",
    "Milliseconds",
    "Service",
    "Task",
    "FailedTasks",
];

#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    /// Show only the requests from this address or subnet
    #[arg(long, value_name = "ADDRESS")]
    client: Option<String>,
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string", default_value = LINE, hide_default_value = true)]
    format: String,
    /// Show only the requests whose path begins with this
    #[arg(long, value_name = "PREFIX")]
    path: Option<String>,
    /// Show requests since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)
    #[arg(long, value_name = "string")]
    since: Option<String>,
    /// Show only the requests with these statuses (e.g. "404,5xx")
    #[arg(long, value_name = "list", value_delimiter = ',')]
    status: Vec<String>,
    /// Number of requests to show from the end of the log (default: up to 10,000 of each node)
    #[arg(short = 'n', long, value_name = "uint")]
    tail: Option<usize>,
    /// Show requests before a timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)
    #[arg(long, value_name = "string", conflicts_with = "follow")]
    until: Option<String>,
    /// Show only the requests for this host or service
    #[arg(value_name = "HOST|SERVICE")]
    filter: Option<String>,
}

pub(super) async fn logs(args: LogsArgs, client: &Client) -> Result<(), Error> {
    let style = Style::new(Some(&args.format), false);
    let selection = AccessLogSelection {
        since: args.since.map(|text| time("since", text)).transpose()?,
        until: args.until.map(|text| time("until", text)).transpose()?,
        status: args.status.into_iter().collect(),
        path: args.path.unwrap_or_default(),
        client: args.client.unwrap_or_default(),
        services: None,
    };
    let mut request = AccessLogRequest {
        filter: args.filter.unwrap_or_default(),
        tail: args.tail,
        after: BTreeMap::new(),
        selection,
    };
    // Only the first response is cut to `--tail`. Later ones continue from each node's cursor.
    let mut tail = args.tail;
    // The error of each node in the previous response, so that a lasting error is reported only once.
    let mut errors = BTreeMap::new();
    loop {
        let nodes: Vec<ProxyNode> = client
            .post("/shoal/routes/logs", "read the access log")
            .json(&request)
            .fetch()
            .await?;
        let mut entries = Vec::new();
        for node in &nodes {
            let previous_error = errors.insert(node.node_id.clone(), node.error.clone());
            if let Some(log) = &node.log {
                advance(&mut request, node, log)?;
                entries.extend(log.entries.iter().map(|entry| (&node.hostname, entry)));
            } else if previous_error.as_ref() != Some(&node.error) {
                note(&escape::line(&format!(
                    "WARNING: the requests on {} are missing: {}",
                    node.hostname, node.error
                )));
            }
        }
        entries.sort_by_key(|(_, entry)| entry.time.0);
        let skipped = match tail.take() {
            Some(tail) => entries.len().saturating_sub(tail),
            None => 0,
        };
        let rows = entries[skipped..]
            .iter()
            .map(|(node, entry)| row(node, entry, &style))
            .collect();
        print_formatted(&listing(rows).render(&style)?)?;
        if !args.follow {
            return Ok(());
        }
        tokio::time::sleep(ACCESS_LOG_INTERVAL).await;
    }
}

/// Stores a node's cursor in the request for the next poll, and warns if the node has left out entries. Fails if the
/// manager has ignored the filters, as older releases do.
fn advance(request: &mut AccessLogRequest, node: &ProxyNode, log: &AccessLog) -> Result<(), Error> {
    if !log.selected && request.selection != AccessLogSelection::default() {
        return Err(Error::usage(
            "this manager cannot filter requests by time, status, path or client",
            "upgrade it to a release with format version 16 or later",
        ));
    }
    let is_first_response = request.after.insert(node.node_id.clone(), log.cursor).is_none();
    // `missed` also counts the entries before the tail. If the user has got all of `--tail`, those need no warning.
    let is_complete_tail = is_first_response && request.tail.is_some_and(|tail| log.entries.len() >= tail);
    if log.missed > 0 && !is_complete_tail {
        note(&escape::line(&format!(
            "WARNING: at least {} requests on {} are left out: they were lost, are no longer kept, or need an earlier \
             --until",
            log.missed, node.hostname
        )));
    }
    Ok(())
}

/// Parses the value of `--since` or `--until`.
fn time(flag: &'static str, text: String) -> Result<Timestamp, FlagError> {
    let unix_time = unix_timestamp(flag, &text, OffsetDateTime::now_utc())?;
    let Ok(seconds) = unix_time.parse::<f64>() else {
        return Err(FlagError::Time { flag, value: text });
    };
    // The log's times are whole microseconds.
    let micros = (seconds * 1e6).round() as i64;
    Timestamp::from_unix_nanos(i128::from(micros) * 1000).ok_or(FlagError::Time { flag, value: text })
}

fn listing(rows: Vec<Row>) -> Listing {
    Listing {
        table: FIELDS.map(|field| (field, field)).into(),
        extra_columns: Vec::new(),
        identifier: "URL",
        rows,
    }
}

/// Returns the row for an entry. A template's output reaches a pipe unchanged, so for a template the URL is escaped
/// here. Otherwise a visitor's URL could send control sequences to the terminal behind `grep` or `less`.
fn row(node: &str, entry: &AccessLogEntry, style: &Style) -> Row {
    let url = if matches!(style, Style::Template(_)) {
        escape::line(&entry.url)
    } else {
        entry.url.clone()
    };
    let time = entry.time.0.format(&Rfc3339).unwrap_or_default();
    Row::default()
        .with("Time", time)
        .with("Node", node)
        .with("Client", &entry.client)
        .with("Method", &entry.method)
        .with("URL", url)
        .with("Status", entry.status.to_string())
        .with("Milliseconds", format!("{:.1}", entry.microseconds as f64 / 1e3))
        .with("Service", &entry.service)
        .with("Task", &entry.task)
        .with("FailedTasks", entry.failed_tasks.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_the_failed_attempts_and_no_format_has_a_visitors_control_characters() {
        let entry = AccessLogEntry {
            url: "http://a/\u{9b}2J\u{202e}".to_owned(),
            task: "web.2".to_owned(),
            failed_tasks: vec!["web.1".to_owned()],
            ..AccessLogEntry::default()
        };
        for format in [LINE, "json", "{{.URL}}", "table"] {
            let style = Style::new(Some(format), false);
            let text = listing(vec![row("host1", &entry, &style)]).render(&style).unwrap();
            assert!(text.contains(r"http://a/\u009b2J\u202e"), "{text}");
            assert_eq!(
                text.ends_with("ms web.2 after web.1 failed\n"),
                format == LINE,
                "{text}"
            );
        }
    }
}
