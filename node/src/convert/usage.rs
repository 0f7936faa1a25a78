//! Converts container resource usage to its API form.

use std::collections::BTreeMap;

use shoal_api::types::{
    BlkioEntry, BlkioStats, ContainerStats, CpuStats, CpuUsage, InterfaceStats, MemoryStats, PidsStats, ThrottlingData,
};
use shoal_engine::{ContainerRecord, InterfaceCounters, StatsSample};

use super::validation::timestamp;

/// Converts a stats sample. A stopped container has no sample and gets only its ID and name. `memory` is the host's
/// total in bytes.
#[must_use]
pub fn container_stats(record: &ContainerRecord, sample: Option<StatsSample>, memory: u64) -> ContainerStats {
    let id_and_name = ContainerStats {
        id: record.id.clone(),
        name: format!("/{}", record.name),
        os_type: "linux".to_owned(),
        ..ContainerStats::default()
    };
    let Some(sample) = sample else { return id_and_name };
    let stats = sample.stats;
    // Counters that the kernel does not provide are reported as zero.
    let or_zero = Option::unwrap_or_default;
    let mut block_io = Vec::new();
    for (op, bytes) in [("read", stats.bytes_read), ("write", stats.bytes_written)] {
        if let Some(value) = bytes {
            block_io.push(BlkioEntry {
                op: op.to_owned(),
                value,
                ..BlkioEntry::default()
            });
        }
    }
    // An older keeper leaves `memory_counters` empty and reports only this counter, so it is added separately.
    let inactive = stats
        .memory_inactive_file
        .map(|bytes| ("inactive_file".to_owned(), bytes));
    ContainerStats {
        read: timestamp(sample.read),
        cpu_stats: CpuStats {
            cpu_usage: CpuUsage {
                total_usage: or_zero(stats.cpu_total),
                percpu_usage: stats.cpu_each,
                usage_in_kernelmode: or_zero(stats.cpu_kernel),
                usage_in_usermode: or_zero(stats.cpu_user),
            },
            system_cpu_usage: sample.system_cpu,
            online_cpus: sample.online_cpus,
            throttling_data: ThrottlingData {
                periods: or_zero(stats.cpu_periods),
                throttled_periods: or_zero(stats.cpu_throttled_periods),
                throttled_time: or_zero(stats.cpu_throttled),
            },
        },
        memory_stats: MemoryStats {
            usage: or_zero(stats.memory_usage),
            max_usage: or_zero(stats.memory_peak),
            stats: stats.memory_counters.into_iter().chain(inactive).collect(),
            limit: stats.memory_limit.unwrap_or(memory).min(memory),
        },
        pids_stats: PidsStats {
            current: or_zero(stats.pids),
            limit: or_zero(stats.pids_limit),
        },
        blkio_stats: BlkioStats {
            io_service_bytes_recursive: block_io,
        },
        networks: interfaces(sample.interfaces),
        ..id_and_name
    }
}

fn interfaces(counters: BTreeMap<String, InterfaceCounters>) -> BTreeMap<String, InterfaceStats> {
    let convert = |InterfaceCounters { received, sent }| InterfaceStats {
        rx_bytes: received.bytes,
        rx_packets: received.packets,
        rx_errors: received.errors,
        rx_dropped: received.dropped,
        tx_bytes: sent.bytes,
        tx_packets: sent.packets,
        tx_errors: sent.errors,
        tx_dropped: sent.dropped,
    };
    counters
        .into_iter()
        .map(|(name, counters)| (name, convert(counters)))
        .collect()
}
