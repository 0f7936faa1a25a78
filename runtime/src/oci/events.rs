//! `events`: prints a container's resource usage and OOM kills, as JSON lines in runc's format.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cgroup;
use crate::oci::container::Container;
use crate::oci::error::{Context, Error, Result};
use crate::oci::listing::print;
use crate::oci::record::wait_for_exit;
use crate::state::Stats;

/// Prints events until the container exits or, if `once`, only the current usage.
pub(super) fn events(container: &Container, interval: Duration, once: bool) -> Result<()> {
    let id = &container.id;
    let location = &container.record.cgroup;
    if interval.is_zero() {
        return Err(Error::refused("duration interval must be greater than 0"));
    }
    let init = container
        .init
        .as_ref()
        .ok_or(Error::refused(format!("container with id {id} is not running")))?;
    let print_usage = || print(json!({"type": "stats", "id": id, "data": usage(&cgroup::stats(location))}));
    if once {
        return print_usage();
    }
    let mut kills = cgroup::oom_kills(location);
    let mut printed = Instant::now();
    loop {
        let timeout = interval.saturating_sub(printed.elapsed()).min(OOM_CHECK_INTERVAL);
        let has_exited = wait_for_exit(init, timeout).context("wait for the container")?;
        let earlier_kills = kills;
        kills = cgroup::oom_kills(location);
        for _ in earlier_kills..kills {
            print(json!({"type": "oom", "id": id}))?;
        }
        if has_exited {
            return Ok(());
        }
        if printed.elapsed() >= interval {
            printed = Instant::now();
            print_usage()?;
        }
    }
}

/// Converts the statistics to runc's format. A memory limit that is not set is `u64::MAX`.
/// Any other figure that the kernel does not report is 0. Block I/O is the sum over all devices.
fn usage(stats: &Stats) -> Value {
    let or_zero = |figure: Option<u64>| figure.unwrap_or(0);
    // The page cache is called `cache` on cgroup v1 and `file` on v2.
    let cache = ["cache", "file"]
        .into_iter()
        .find_map(|name| stats.memory_counters.get(name).copied());
    json!({
        "cpu": {
            "usage": {
                "total": or_zero(stats.cpu_total),
                "percpu": stats.cpu_each,
                "kernel": or_zero(stats.cpu_kernel),
                "user": or_zero(stats.cpu_user),
            },
            "throttling": {
                "periods": or_zero(stats.cpu_periods),
                "throttledPeriods": or_zero(stats.cpu_throttled_periods),
                "throttledTime": or_zero(stats.cpu_throttled),
            },
        },
        "memory": {
            "cache": or_zero(cache),
            "usage": {
                "limit": stats.memory_limit.unwrap_or(u64::MAX),
                "usage": or_zero(stats.memory_usage),
                "max": or_zero(stats.memory_peak),
            },
            "raw": stats.memory_counters,
        },
        "pids": {"current": or_zero(stats.pids), "limit": or_zero(stats.pids_limit)},
        "blkio": {"ioServiceBytesRecursive": [
            {"op": "Read", "value": or_zero(stats.bytes_read)},
            {"op": "Write", "value": or_zero(stats.bytes_written)},
        ]},
    })
}

/// How often the cgroup's count of OOM kills is read.
const OOM_CHECK_INTERVAL: Duration = Duration::from_millis(100);
