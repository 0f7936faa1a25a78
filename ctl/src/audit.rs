//! `shoal audit`: lists who has changed what, from the audit logs of all nodes.

use clap::Args;
use shoal_api::types::{AuditEntry, AuditLog, Timestamp};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::escape;
use shoal_console::streams::note;
use time::OffsetDateTime;

use crate::flags::timestamp::unix_timestamp;
use crate::output::{ListFormat, Listing, Row};

#[derive(Args, Debug)]
pub(crate) struct AuditArgs {
    /// Only the requests of this user
    #[arg(long, value_name = "name")]
    user: Option<String>,
    /// Only objects whose name contains this
    #[arg(long, value_name = "string")]
    object: Option<String>,
    /// Only actions that contain this, such as exec or DELETE
    #[arg(long, value_name = "string")]
    action: Option<String>,
    /// Only this result ("ok", "failed", "refused")
    #[arg(long, value_name = "string")]
    result: Option<String>,
    /// Only since this time, such as 2026-01-02T03:00:00Z or 24h for an age
    #[arg(long, value_name = "time")]
    since: Option<String>,
    /// Only until this time
    #[arg(long, value_name = "time")]
    until: Option<String>,
    /// Number of entries to show from the end
    #[arg(short = 'n', long, alias = "limit", value_name = "int", default_value_t = 100)]
    tail: usize,
    #[command(flatten)]
    format: ListFormat,
}

pub(crate) async fn audit(args: AuditArgs, client: &Client) -> Result<u8, Error> {
    let mut call = client
        .get("/shoal/audit", "read the audit log")
        .query("limit", args.tail.to_string());
    for (name, value) in [
        ("user", args.user),
        ("object", args.object),
        ("action", args.action),
        ("result", args.result),
    ] {
        call = call.query_if(name, value);
    }
    for (name, time) in [("since", args.since), ("until", args.until)] {
        if let Some(time) = time {
            call = call.query(name, unix_timestamp(name, &time, OffsetDateTime::now_utc())?);
        }
    }
    let log: AuditLog = call.fetch().await.map_err(Error::or_unsupported)?;
    args.format.print(&Listing {
        table: vec![
            ("Time", "TIME"),
            ("User", "USER"),
            ("Address", "ADDRESS"),
            ("Node", "NODE"),
            ("Action", "ACTION"),
            ("Object", "OBJECT"),
            ("Result", "RESULT"),
            ("Summary", "DETAILS"),
        ],
        extra_columns: vec![("Fields", "FIELDS"), ("Detail", "DETAIL"), ("Status", "STATUS")],
        identifier: "Time",
        rows: log.entries.iter().map(row).collect(),
    })?;
    if log.truncated {
        note("There are earlier entries: use --tail or --until.");
    }
    for error in &log.errors {
        note(&escape::line(&format!("WARNING: entries are missing: {error}")));
    }
    Ok(EXIT_SUCCESS)
}

fn row(entry: &AuditEntry) -> Row {
    let fields = entry.fields.join(", ");
    // The summary joins the detail and the fields. If either is empty, the separator is trimmed off below.
    let summary = format!("{}; {fields}", entry.detail);
    // The time is shown to the millisecond.
    let Timestamp(exact) = entry.time;
    let time = Timestamp(exact.replace_millisecond(exact.millisecond()).unwrap_or(exact));
    let texts = [
        ("User", entry.user.as_str()),
        ("Address", &entry.address),
        ("Node", &entry.node),
        ("Action", &entry.action),
        ("Object", &entry.object),
        ("Result", entry.result.as_str()),
        ("Fields", &fields),
        ("Detail", &entry.detail),
        ("Summary", summary.trim_start_matches("; ").trim_end_matches("; ")),
    ];
    let mut row = Row::default()
        .with("Time", time.to_string())
        .with("Status", entry.status.to_string());
    // These texts come from other users' requests. Escape their line breaks, which a template would print as they are
    // and which could pass for further entries.
    for (name, text) in texts {
        row = row.with(name, escape::line(text));
    }
    row
}
