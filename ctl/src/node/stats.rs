//! `shoal node stats`: shows the CPU, memory and disk usage of each node's host.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_client::Client;
use shoal_client::nodes::resolve;
use shoal_console::error::Error;

use crate::output::usage_figures::{UNKNOWN, percent, used_of};
use crate::output::{Listing, Row};
use crate::samples::{SampleFlags, Samples};

#[derive(Args, Debug)]
pub(crate) struct NodeStatsArgs {
    #[command(flatten)]
    flags: SampleFlags,
    /// Names, IDs or "self" (default all nodes)
    #[arg(value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    nodes: Vec<String>,
}

pub(super) async fn stats(args: NodeStatsArgs, client: &Client) -> Result<u8, Error> {
    let mut nodes = Vec::new();
    for name in &args.nodes {
        nodes.push(resolve(client, name).await?);
    }
    if args.flags.since.is_some() {
        return args.flags.print_history(client, "node", &nodes).await;
    }
    let node_filter = if nodes.is_empty() { None } else { Some(nodes.join(",")) };
    let request = || {
        let call = client.get("/shoal/stats", "read the statistics of the nodes");
        call.query("tasks", "0").query_if("node", node_filter.as_ref())
    };
    args.flags.watch(request, listing).await
}

fn listing(nodes: &[Samples<'_>]) -> Listing {
    Listing {
        table: vec![
            ("Hostname", "HOSTNAME"),
            ("CPUs", "CPUS"),
            ("CPUPerc", "CPU %"),
            ("MemUsage", "MEM USAGE / TOTAL"),
            ("MemPerc", "MEM %"),
            ("DiskUsage", "DISK USAGE / TOTAL"),
            ("DiskPerc", "DISK %"),
            ("Tasks", "TASKS"),
            ("Error", "ERROR"),
        ],
        extra_columns: vec![("ID", "ID")],
        identifier: "ID",
        rows: nodes.iter().copied().map(row).collect(),
    }
}

fn row(Samples { now, before }: Samples<'_>) -> Row {
    let cpu = match before {
        Some(before) => percent(
            now.cpu_busy.saturating_sub(before.cpu_busy),
            now.cpu_total.saturating_sub(before.cpu_total),
        ),
        None => UNKNOWN.to_owned(),
    };
    // A node that has not answered has an error, and its figures are meaningless.
    let figure = |text: String| if now.error.is_empty() { text } else { UNKNOWN.to_owned() };
    Row::default()
        .with("ID", &now.node_id)
        .with("Hostname", &now.hostname)
        .with("CPUs", figure(now.cpus.to_string()))
        .with("CPUPerc", figure(cpu))
        .with("MemUsage", figure(used_of(now.memory_used, now.memory_total)))
        .with("MemPerc", figure(percent(now.memory_used, now.memory_total)))
        .with("DiskUsage", figure(used_of(now.disk_used, now.disk_total)))
        .with("DiskPerc", figure(percent(now.disk_used, now.disk_total)))
        .with("Tasks", figure(now.running_tasks.to_string()))
        .with("Error", &now.error)
}
