//! `node stats --since` and `service stats --since`: prints the recorded usage, with a row for each interval.

use shoal_api::types::{UsageHistory, UsagePoint};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print_formatted};
use shoal_console::{escape, human};
use time::OffsetDateTime;

use super::SampleFlags;
use crate::flags::timestamp::unix_timestamp;
use crate::limits::HISTORY_ROWS;
use crate::output::usage_figures::{UNKNOWN, in_and_out, used_of};
use crate::output::{Listing, Row, Style};

impl SampleFlags {
    /// Prints the history of the one node or service in `names`. `kind` is `node` or `service`.
    pub(crate) async fn print_history(&self, client: &Client, kind: &str, names: &[String]) -> Result<u8, Error> {
        let [name] = names else {
            return Err(Error::usage(
                format!("--since needs exactly one {kind}"),
                format!("`shoal {kind} ls` lists them"),
            ));
        };
        let mut call = client.get("/shoal/history", "read the history").query(kind, name);
        let now = OffsetDateTime::now_utc();
        for (flag, time) in [("since", &self.since), ("until", &self.until)] {
            if let Some(time) = time {
                call = call.query(flag, unix_timestamp(flag, time, now)?);
            }
        }
        let history: UsageHistory = call
            .query("points", HISTORY_ROWS.to_string())
            .fetch()
            .await
            .map_err(Error::or_unsupported)?;
        let listing = listing(&history, kind);
        print_formatted(&listing.render(&Style::new(self.format.as_deref(), false))?)?;
        for warning in &history.warnings {
            note(&escape::line(&format!("WARNING: samples are missing: {warning}")));
        }
        Ok(EXIT_SUCCESS)
    }
}

/// The default table shows the disk only for a node, and the traffic only if there were requests.
fn listing(history: &UsageHistory, kind: &str) -> Listing {
    let mut table = vec![
        ("Time", "TIME (UTC)"),
        ("CPUPerc", "CPU %"),
        ("MemUsage", "MEM"),
        ("MemPeak", "PEAK / LIMIT"),
    ];
    let mut extra_columns = vec![("BlockIO", "BLOCK I/O"), ("LatencyMean", "MEAN")];
    if kind == "node" {
        table.push(("DiskUsage", "DISK USAGE / TOTAL"));
    }
    table.extend([("Restarts", "RESTARTS"), ("OOMKills", "OOM")]);
    let traffic = [("Requests", "REQUESTS"), ("Errors", "5XX"), ("LatencyP95", "P95")];
    if history.points.iter().any(|point| point.requests > 0) {
        table.extend(traffic);
    } else {
        extra_columns.extend(traffic);
    }
    Listing {
        table,
        extra_columns,
        identifier: "Time",
        rows: history.points.iter().map(row).collect(),
    }
}

/// Formats an amount of memory. Zero stands for an unknown amount, or for no limit.
fn memory_size(bytes: u64) -> String {
    if bytes == 0 {
        UNKNOWN.to_owned()
    } else {
        human::size_binary(bytes.cast_signed())
    }
}

fn row(point: &UsagePoint) -> Row {
    let latency = |millis: f64| {
        if point.requests == 0 {
            UNKNOWN.to_owned()
        } else {
            format!("{millis:.1}ms")
        }
    };
    Row::default()
        .with("Time", human::timestamp(point.time.0).trim_end_matches(" +0000 UTC"))
        .with("CPUPerc", format!("{:.2}%", point.cpu * 100.0))
        .with("MemUsage", memory_size(point.memory))
        .with(
            "MemPeak",
            format!(
                "{} / {}",
                memory_size(point.memory_peak),
                memory_size(point.memory_limit)
            ),
        )
        .with("DiskUsage", used_of(point.disk_used, point.disk_total))
        .with("BlockIO", in_and_out([point.block_read, point.block_written]))
        .with("Restarts", point.restarts.to_string())
        .with("OOMKills", point.oom_kills.to_string())
        .with("Requests", point.requests.to_string())
        .with("Errors", point.errors.to_string())
        .with("LatencyMean", latency(point.latency_mean_millis))
        .with("LatencyP95", latency(point.latency_p95_millis))
}
