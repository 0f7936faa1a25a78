//! Reads a cgroup's usage, limits and OOM kills.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::cgroup::resources::{CPU_PERIOD_US, UNLIMITED_CPU_QUOTA};
use crate::cgroup::{CgroupLocation, CurrentLimits};
use crate::state::Stats;

/// Returns the number of OOM kills in the cgroup, or 0 if the kernel does not report it.
pub(crate) fn oom_kills(location: &CgroupLocation) -> u64 {
    let Some(directory) = location.directory("memory") else {
        return 0;
    };
    let file = if location.v2 {
        "memory.events"
    } else {
        "memory.oom_control"
    };
    keyed(&read(&directory.join(file)), "oom_kill").unwrap_or(0)
}

/// Returns the host PIDs of the cgroup's processes.
pub(crate) fn member_pids(location: &CgroupLocation) -> Vec<u32> {
    let Some((directory, _)) = location.directories.first() else {
        return Vec::new();
    };
    read(&directory.join("cgroup.procs"))
        .lines()
        .filter_map(|line| line.parse().ok())
        .collect()
}

/// Returns the cgroup's current resource usage.
pub(crate) fn stats(location: &CgroupLocation) -> Stats {
    if location.v2 { v2(location) } else { v1(location) }
}

/// Returns the values that an update of an OCI container's limits depends on.
pub(crate) fn current_limits(location: &CgroupLocation) -> CurrentLimits {
    let file = |name: &str| {
        location
            .directory("cpu")
            .map(|directory| read(&directory.join(name)))
            .unwrap_or_default()
    };
    // v2 has both numbers in one file. Each of v1's files ends with a newline, which separates them.
    let quota_and_period = if location.v2 {
        file("cpu.max")
    } else {
        file("cpu.cfs_quota_us") + &file("cpu.cfs_period_us")
    };
    let mut words = quota_and_period.split_whitespace();
    let stats = stats(location);
    CurrentLimits {
        memory: stats.memory_limit,
        memory_usage: stats.memory_usage.unwrap_or(0),
        cpu_quota: words
            .next()
            .and_then(|quota| quota.parse().ok())
            .unwrap_or(UNLIMITED_CPU_QUOTA),
        cpu_period: words
            .next()
            .and_then(|period| period.parse().ok())
            .unwrap_or(CPU_PERIOD_US),
    }
}

fn v1(location: &CgroupLocation) -> Stats {
    let file = |controller: &str, name: &str| {
        location
            .directory(controller)
            .map(|directory| read(&directory.join(name)))
            .unwrap_or_default()
    };
    let number = |controller: &str, name: &str| file(controller, name).trim().parse::<u64>().ok();
    let memory = file("memory", "memory.stat");
    let cpu = file("cpu", "cpu.stat");
    let account = file("cpuacct", "cpuacct.stat");
    let ticks_as_nanos = |key| keyed(&account, key).map(|ticks| ticks * NANOS_PER_TICK);
    let io_stats = file("blkio", "blkio.throttle.io_service_bytes_recursive");
    Stats {
        memory_usage: number("memory", "memory.usage_in_bytes"),
        memory_inactive_file: keyed(&memory, "total_inactive_file"),
        memory_counters: counters(&memory),
        memory_peak: number("memory", "memory.max_usage_in_bytes"),
        memory_limit: number("memory", "memory.limit_in_bytes").filter(|limit| *limit < V1_NO_LIMIT),
        cpu_total: number("cpuacct", "cpuacct.usage"),
        cpu_each: file("cpuacct", "cpuacct.usage_percpu")
            .split_whitespace()
            .flat_map(str::parse)
            .collect(),
        cpu_kernel: ticks_as_nanos("system"),
        cpu_user: ticks_as_nanos("user"),
        cpu_periods: keyed(&cpu, "nr_periods"),
        cpu_throttled_periods: keyed(&cpu, "nr_throttled"),
        cpu_throttled: keyed(&cpu, "throttled_time"),
        pids: number("pids", "pids.current"),
        pids_limit: number("pids", "pids.max"),
        bytes_read: sum_over_devices(&io_stats, " Read "),
        bytes_written: sum_over_devices(&io_stats, " Write "),
    }
}

fn v2(location: &CgroupLocation) -> Stats {
    let file = |name: &str| {
        location
            .directories
            .first()
            .map(|(directory, _)| read(&directory.join(name)))
            .unwrap_or_default()
    };
    let number = |name: &str| file(name).trim().parse::<u64>().ok();
    let memory = file("memory.stat");
    let cpu = file("cpu.stat");
    let micros_as_nanos = |key| keyed(&cpu, key).map(|micros| micros * 1000);
    let io_stats = file("io.stat");
    Stats {
        memory_usage: number("memory.current"),
        memory_inactive_file: keyed(&memory, "inactive_file"),
        memory_counters: counters(&memory),
        memory_peak: None,
        memory_limit: number("memory.max"),
        cpu_total: micros_as_nanos("usage_usec"),
        cpu_each: Vec::new(),
        cpu_kernel: micros_as_nanos("system_usec"),
        cpu_user: micros_as_nanos("user_usec"),
        cpu_periods: keyed(&cpu, "nr_periods"),
        cpu_throttled_periods: keyed(&cpu, "nr_throttled"),
        cpu_throttled: micros_as_nanos("throttled_usec"),
        pids: number("pids.current"),
        pids_limit: number("pids.max"),
        bytes_read: sum_over_devices(&io_stats, " rbytes="),
        bytes_written: sum_over_devices(&io_stats, " wbytes="),
    }
}

/// Returns the number that follows `key` in a file of `key number` lines.
pub(super) fn keyed(text: &str, key: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok())
}

/// Parses a file of `key number` lines.
fn counters(text: &str) -> BTreeMap<String, u64> {
    let pairs = text.lines().filter_map(|line| line.split_once(' '));
    pairs
        .filter_map(|(key, number)| Some((key.to_owned(), number.trim().parse().ok()?)))
        .collect()
}

/// Sums the number that follows `marker` on each per-device line. Returns `None` if no line matches.
pub(super) fn sum_over_devices(text: &str, marker: &str) -> Option<u64> {
    let number = |line: &str| {
        let (_, rest) = line.split_once(marker)?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    text.lines().filter_map(number).reduce(u64::saturating_add)
}

/// Reads a cgroup file. An unreadable file means that this kernel lacks the statistic, so it is reported as absent.
fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

/// cpuacct.stat counts in USER_HZ, which is 100 on every architecture that runs containers.
pub(super) const NANOS_PER_TICK: u64 = 10_000_000;
/// v1 reports "no limit" as the maximum page count. No real limit is near 2^62.
const V1_NO_LIMIT: u64 = 1 << 62;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_whole_words() {
        let text = "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n";
        assert_eq!(keyed(text, "oom_kill"), Some(3));
        assert_eq!(keyed(text, "oom"), None);
        assert_eq!(
            counters("anon 1\nfile 2\n"),
            [("anon".to_owned(), 1), ("file".to_owned(), 2)].into()
        );
    }

    #[test]
    fn devices_add_up() {
        let (v1, v2) = (
            "8:0 Read 5\n8:0 Write 7\n8:16 Read 1\nTotal 13\n",
            "8:0 rbytes=5 wbytes=7 rios=1\n8:16 rbytes=1\n",
        );
        assert_eq!(
            (sum_over_devices(v1, " Read "), sum_over_devices(v1, " Write ")),
            (Some(6), Some(7))
        );
        assert_eq!(
            (sum_over_devices(v2, " rbytes="), sum_over_devices(v2, " wbytes=")),
            (Some(6), Some(7))
        );
        assert_eq!(sum_over_devices("", " rbytes="), None);
    }
}
