//! `shoal stats`: samples containers at a fixed interval and shows their resource usage with Docker's formulas.

use clap::Args;
use futures_util::{StreamExt, stream};
use shoal_api::types::{ContainerStats, ContainerSummary, CpuStats};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::streams::{CLEAR_SCREEN, is_terminal, print_formatted};

use crate::limits::{CONCURRENT_CONTAINERS_MAX, STATS_INTERVAL};
use crate::output::usage_figures::{in_and_out, percent, used_of};
use crate::output::{Listing, Row, Style};

#[derive(Args, Debug)]
pub(crate) struct StatsArgs {
    /// Show all containers (default shows just running)
    #[arg(short, long)]
    all: bool,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Print one result and exit
    #[arg(long)]
    no_stream: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Names or IDs
    #[arg(value_name = "CONTAINER")]
    containers: Vec<String>,
}

pub(super) async fn stats(args: StatsArgs, client: &Client) -> Result<u8, Error> {
    let style = Style::new(args.format.as_deref(), false);
    let clear = if is_terminal() && !args.no_stream {
        CLEAR_SCREEN
    } else {
        ""
    };
    // A container that was named must exist at first, but may be removed later.
    let has_names = !args.containers.is_empty();
    let if_missing = if has_names { IfMissing::Fail } else { IfMissing::Skip };
    let mut previous = sample(&args, client, if_missing).await?;
    loop {
        tokio::time::sleep(STATS_INTERVAL).await;
        let current = sample(&args, client, IfMissing::Skip).await?;
        let rows = current.iter().map(|(name, stats)| {
            let earlier = match previous.iter().find(|(_, earlier)| earlier.id == stats.id) {
                Some((_, earlier)) => earlier,
                // A new container is compared with itself, so it shows no CPU usage yet.
                None => stats,
            };
            row(stats, &earlier.cpu_stats, args.no_trunc).with("Container", name)
        });
        let extra_columns = vec![("Container", "CONTAINER")];
        let listing = Listing {
            table: COLUMNS.to_vec(),
            extra_columns,
            identifier: "ID",
            rows: rows.collect(),
        };
        print_formatted(&format!("{clear}{}", listing.render(&style)?))?;
        let are_all_removed = has_names && current.is_empty();
        if args.no_stream || are_all_removed {
            return Ok(EXIT_SUCCESS);
        }
        previous = current;
    }
}

/// How a sample treats a container that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Fail,
    Skip,
}

/// Returns a sample for each container, with the name by which it was requested.
async fn sample(
    args: &StatsArgs,
    client: &Client,
    if_missing: IfMissing,
) -> Result<Vec<(String, ContainerStats)>, Error> {
    let mut names = args.containers.clone();
    if names.is_empty() {
        let call = client
            .get("/containers/json", "list the containers")
            .query_if("all", args.all.then_some("1"));
        let listed: Vec<ContainerSummary> = call.fetch().await?;
        names = listed
            .iter()
            .map(|container| human::short_id(&container.id).into())
            .collect();
    }
    let fetch = async |name: String| {
        let call = client.get(format!("/containers/{name}/stats"), "read the container's statistics");
        call.query("stream", "0")
            .query("one-shot", "1")
            .fetch()
            .await
            .map(|stats| (name, stats))
    };
    let results: Vec<_> = stream::iter(names)
        .map(fetch)
        .buffered(CONCURRENT_CONTAINERS_MAX)
        .collect()
        .await;
    let mut samples = Vec::new();
    for result in results {
        match result {
            Ok(sample) => samples.push(sample),
            Err(Error::Api { status: 404, .. }) if if_missing == IfMissing::Skip => {}
            Err(error) => return Err(error),
        }
    }
    Ok(samples)
}

fn row(stats: &ContainerStats, earlier_cpu: &CpuStats, no_trunc: bool) -> Row {
    let cpu = &stats.cpu_stats;
    let memory = &stats.memory_stats;
    let used = cpu
        .cpu_usage
        .total_usage
        .saturating_sub(earlier_cpu.cpu_usage.total_usage);
    // A container that was not running has a reading of zero. An elapsed time of zero shows its usage as 0%.
    let elapsed = if earlier_cpu.system_cpu_usage == 0 {
        0
    } else {
        cpu.system_cpu_usage.saturating_sub(earlier_cpu.system_cpu_usage)
    };
    // As in Docker, the inactive page cache does not count as used. Cgroup v1 and v2 have different names for it.
    let cache = memory
        .stats
        .get("total_inactive_file")
        .or(memory.stats.get("inactive_file"));
    let resident = cache
        .and_then(|cache| memory.usage.checked_sub(*cache))
        .unwrap_or(memory.usage);
    let received = stats.networks.values().map(|network| network.rx_bytes).sum();
    let sent = stats.networks.values().map(|network| network.tx_bytes).sum();
    let block_bytes = |operation: &str| -> u64 {
        let entries = stats.blkio_stats.io_service_bytes_recursive.iter();
        entries
            .filter(|entry| entry.op.eq_ignore_ascii_case(operation))
            .map(|entry| entry.value)
            .sum()
    };
    let id: &str = if no_trunc {
        &stats.id
    } else {
        human::short_id(&stats.id)
    };
    Row::default()
        .with("ID", id)
        .with("Name", stats.name.trim_start_matches('/'))
        .with("CPUPerc", percent(used.saturating_mul(cpu.online_cpus.into()), elapsed))
        .with("MemUsage", used_of(resident, memory.limit))
        .with("MemPerc", percent(resident, memory.limit))
        .with("NetIO", in_and_out([received, sent]))
        .with("BlockIO", in_and_out([block_bytes("read"), block_bytes("write")]))
        .with("PIDs", stats.pids_stats.current.to_string())
}

const COLUMNS: [(&str, &str); 8] = [
    ("ID", "CONTAINER ID"),
    ("Name", "NAME"),
    ("CPUPerc", "CPU %"),
    ("MemUsage", "MEM USAGE / LIMIT"),
    ("MemPerc", "MEM %"),
    ("NetIO", "NET I/O"),
    ("BlockIO", "BLOCK I/O"),
    ("PIDs", "PIDS"),
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cpu_is_per_core_and_memory_excludes_the_page_cache() {
        let stats: ContainerStats = serde_json::from_value(json!({
            "cpu_stats": {"cpu_usage": {"total_usage": 400}, "system_cpu_usage": 2000, "online_cpus": 4},
            "precpu_stats": {"cpu_usage": {"total_usage": 100}, "system_cpu_usage": 1000},
            "memory_stats": {"usage": 3072, "limit": 4096, "stats": {"inactive_file": 1024}},
            "networks": {"a": {"rx_bytes": 1000, "tx_bytes": 1}, "b": {"rx_bytes": 500}},
            "blkio_stats": {"io_service_bytes_recursive": [{"op": "Read", "value": 7}, {"op": "write", "value": 9}]},
        }))
        .unwrap();
        let rows = vec![row(&stats, &stats.precpu_stats, false)];
        let listing = Listing {
            table: Vec::new(),
            extra_columns: Vec::new(),
            identifier: "ID",
            rows,
        };
        let style = Style::Template("{{.CPUPerc}},{{.MemUsage}},{{.MemPerc}},{{.NetIO}},{{.BlockIO}}".into());
        assert_eq!(
            listing.render(&style).unwrap(),
            "120.00%,2KiB / 4KiB,50.00%,1.5kB / 1B,7B / 9B\n"
        );
    }
}
