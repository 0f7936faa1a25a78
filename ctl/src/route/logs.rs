//! `shoal route logs`: merges the nodes' access logs.

use std::collections::BTreeMap;

use clap::Args;
use shoal_api::types::{AccessLogEntry, AccessLogRequest, ProxyNode};
use time::format_description::well_known::Rfc3339;

use crate::error::Error;
use crate::limits::ACCESS_LOG_INTERVAL;
use crate::output::console::{note, print_formatted};
use crate::output::{Listing, Row, Style, escape};
use crate::transport::Client;

const LINE: &str = "{{.Time}} {{.Node}} {{.Client}} {{.Method}} {{.URL}} {{.Status}} {{.Milliseconds}}ms {{.Task}}\
    {{if .FailedTasks}} after {{.FailedTasks}} failed{{end}}";
const FIELDS: [&str; 10] =
    ["Time", "Node", "Client", "Method", "URL", "Status", "Milliseconds", "Service", "Task", "FailedTasks"];

#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string", default_value = LINE, hide_default_value = true)]
    format: String,
    /// Number of requests to show from the end of the log (default: all that the nodes have kept)
    #[arg(short = 'n', long, value_name = "uint")]
    tail: Option<usize>,
    /// Show only the requests for this host or service
    #[arg(value_name = "HOST|SERVICE")]
    filter: Option<String>,
}

pub(super) async fn logs(args: LogsArgs, client: &Client) -> Result<(), Error> {
    let style = Style::new(Some(&args.format), false);
    let mut request =
        AccessLogRequest { filter: args.filter.unwrap_or_default(), tail: args.tail, after: BTreeMap::new() };
    let mut tail = args.tail;
    let mut errors = BTreeMap::new();
    loop {
        let nodes: Vec<ProxyNode> =
            client.post("/shoal/routes/logs", "read the access log").json(&request).fetch().await?;
        let mut entries = Vec::new();
        for ProxyNode { node_id, hostname, error, log, .. } in &nodes {
            let last_error = errors.insert(node_id.clone(), error.clone());
            if let Some(log) = log {
                let is_continued = request.after.insert(node_id.clone(), log.cursor).is_some();
                if log.missed > 0 && (is_continued || args.tail.is_none_or(|tail| log.entries.len() < tail)) {
                    note(&escape::line(&format!(
                        "WARNING: {} earlier requests on {hostname} are not available",
                        log.missed
                    )));
                }
                entries.extend(log.entries.iter().map(|entry| (hostname, entry)));
            } else if last_error.as_ref() != Some(error) {
                note(&escape::line(&format!("WARNING: the requests on {hostname} are missing: {error}")));
            }
        }
        entries.sort_by_key(|(_, entry)| entry.time.0);
        let skipped = entries.len().saturating_sub(tail.take().unwrap_or(usize::MAX));
        let rows = entries[skipped..].iter().map(|(node, entry)| row(node, entry)).collect();
        print_formatted(
            &Listing {
                table: FIELDS.map(|field| (field, field)).into(),
                extra_columns: Vec::new(),
                identifier: "URL",
                rows,
            }
            .render(&style)?,
        )?;
        if !args.follow {
            return Ok(());
        }
        tokio::time::sleep(ACCESS_LOG_INTERVAL).await;
    }
}

fn row(node: &str, entry: &AccessLogEntry) -> Row {
    let time = entry.time.0.format(&Rfc3339).unwrap_or_default();
    let values = [
        &time,
        node,
        &entry.client,
        &entry.method,
        &entry.url,
        &entry.status.to_string(),
        &format!("{:.1}", entry.microseconds as f64 / 1e3),
        &entry.service,
        &entry.task,
        &entry.failed_tasks.join(","),
    ];
    FIELDS.into_iter().zip(values).fold(Row::default(), |row, (field, value)| row.with(field, value))
}
