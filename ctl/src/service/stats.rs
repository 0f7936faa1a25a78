//! `shoal service stats`: shows the resource usage of each running task, with the figures of `shoal stats`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_api::types::{NodeStats, TaskStats};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::human::short_id;
use shoal_console::order::natural;

use crate::output::listing::Column;
use crate::output::usage_figures::{UNKNOWN, in_and_out, percent, used_of};
use crate::output::{Listing, Row};
use crate::samples::{SampleFlags, Samples};

#[derive(Args, Debug)]
pub(crate) struct ServiceStatsArgs {
    #[command(flatten)]
    flags: SampleFlags,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Names or IDs (default all services)
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    services: Vec<String>,
}

pub(super) async fn stats(args: ServiceStatsArgs, client: &Client) -> Result<u8, Error> {
    if args.flags.since.is_some() {
        return args.flags.print_history(client, "service", &args.services).await;
    }
    let services = if args.services.is_empty() {
        None
    } else {
        Some(args.services.join(","))
    };
    let request = || {
        client
            .get("/shoal/stats", "read the statistics of the services")
            .query_if("service", services.as_ref())
    };
    args.flags.watch(request, |nodes| listing(nodes, args.no_trunc)).await
}

/// Shows the usage of the services with these names, of which there must be at least one.
pub(crate) async fn print_stats(
    client: &Client,
    flags: SampleFlags,
    no_trunc: bool,
    services: Vec<String>,
) -> Result<u8, Error> {
    stats(
        ServiceStatsArgs {
            flags,
            no_trunc,
            services,
        },
        client,
    )
    .await
}

/// Lists the tasks by name, and then the nodes that did not answer.
fn listing(nodes: &[Samples<'_>], no_trunc: bool) -> Listing {
    let mut tasks: Vec<_> = nodes
        .iter()
        .flat_map(|node| node.now.tasks.iter().map(move |task| (task, *node)))
        .collect();
    tasks.sort_by(|(left, _), (right, _)| natural(&left.name, &right.name));
    let unanswered_nodes = nodes
        .iter()
        .filter(|node| !node.now.error.is_empty())
        .map(|node| node_row(node.now));
    let rows = tasks
        .into_iter()
        .map(|(task, node)| task_row(task, node, no_trunc))
        .chain(unanswered_nodes)
        .collect();
    Listing {
        table: COLUMNS.to_vec(),
        extra_columns: EXTRA_COLUMNS.to_vec(),
        identifier: "ID",
        rows,
    }
}

/// Returns a row with the node's name, ID and error, and [`UNKNOWN`] in every other column.
fn node_row(node: &NodeStats) -> Row {
    let unknown = COLUMNS
        .iter()
        .chain(&EXTRA_COLUMNS)
        .fold(Row::default(), |row, (name, _)| row.with(name, UNKNOWN));
    unknown
        .with("Node", &node.hostname)
        .with("NodeID", &node.node_id)
        .with("Error", &node.error)
}

fn task_row(task: &TaskStats, node: Samples<'_>, no_trunc: bool) -> Row {
    let id = |id: &str| {
        if no_trunc {
            id.to_owned()
        } else {
            short_id(id).to_owned()
        }
    };
    // A limit of zero means none, so the task may use all of the node's memory.
    let limit = if task.memory_limit == 0 {
        node.now.memory_total
    } else {
        task.memory_limit
    };
    node_row(node.now)
        .with("ID", id(&task.task_id))
        .with("ContainerID", id(&task.container_id))
        .with("Name", &task.name)
        .with("CPUPerc", cpu_percent(task, node).as_deref().unwrap_or(UNKNOWN))
        .with("MemUsage", used_of(task.memory_used, limit))
        .with("MemPerc", percent(task.memory_used, limit))
        .with("NetIO", in_and_out([task.network_received, task.network_sent]))
        .with("BlockIO", in_and_out([task.block_read, task.block_written]))
        .with("PIDs", task.pids.to_string())
}

/// Returns the usage as a share of one CPU, or `None` for a task that is not in the earlier sample.
fn cpu_percent(task: &TaskStats, Samples { now, before }: Samples<'_>) -> Option<String> {
    let before = before?;
    let earlier = before.tasks.iter().find(|earlier| earlier.task_id == task.task_id)?;
    let task_time = task.cpu_usage.saturating_sub(earlier.cpu_usage);
    let time_of_all_cpus = now.cpu_total.saturating_sub(before.cpu_total);
    Some(percent(task_time.saturating_mul(now.cpus.into()), time_of_all_cpus))
}

const COLUMNS: [Column; 10] = [
    ("ID", "ID"),
    ("Name", "NAME"),
    ("Node", "NODE"),
    ("CPUPerc", "CPU %"),
    ("MemUsage", "MEM USAGE / LIMIT"),
    ("MemPerc", "MEM %"),
    ("NetIO", "NET I/O"),
    ("BlockIO", "BLOCK I/O"),
    ("PIDs", "PIDS"),
    ("Error", "ERROR"),
];

const EXTRA_COLUMNS: [Column; 2] = [("ContainerID", "CONTAINER ID"), ("NodeID", "NODE ID")];
