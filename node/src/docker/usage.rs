//! What containers use, as the API shows it.

use std::collections::BTreeMap;

use shoal_api::types::{
    BlkioEntry, BlkioStats, ContainerStats, CpuStats, CpuUsage, InterfaceStats, MemoryStats, PidsStats, ThrottlingData,
};
use shoal_engine::{ContainerRecord, InterfaceCounters, StatsSample};

use super::word::timestamp;

/// A container's use at a moment; without a sample, of one that does not run, its names. `memory` is the host's, in
/// bytes.
#[must_use]
pub fn container_stats(record: &ContainerRecord, sample: Option<StatsSample>, memory: u64) -> ContainerStats {
    let named =
        ContainerStats { id: record.id.clone(), name: format!("/{}", record.name), ..ContainerStats::default() };
    let Some(sample) = sample else { return named };
    let stats = sample.stats;
    // What the kernel does not count stands as zero there.
    let figure = Option::unwrap_or_default;
    let blocks = [("read", stats.bytes_read), ("write", stats.bytes_written)];
    let blocks = blocks
        .into_iter()
        .filter_map(|(op, value)| Some(BlkioEntry { op: op.to_owned(), value: value?, ..BlkioEntry::default() }));
    ContainerStats {
        read: timestamp(sample.read),
        cpu_stats: CpuStats {
            cpu_usage: CpuUsage {
                total_usage: figure(stats.cpu_total),
                usage_in_kernelmode: figure(stats.cpu_kernel),
                usage_in_usermode: figure(stats.cpu_user),
            },
            system_cpu_usage: sample.system_cpu,
            online_cpus: sample.online_cpus,
            throttling_data: ThrottlingData {
                periods: figure(stats.cpu_periods),
                throttled_periods: figure(stats.cpu_throttled_periods),
                throttled_time: figure(stats.cpu_throttled),
            },
        },
        memory_stats: MemoryStats {
            usage: figure(stats.memory_usage),
            stats: stats.memory_inactive_file.map(|bytes| ("inactive_file".to_owned(), bytes)).into_iter().collect(),
            limit: stats.memory_limit.unwrap_or(memory).min(memory),
        },
        pids_stats: PidsStats { current: figure(stats.pids), limit: figure(stats.pids_limit) },
        blkio_stats: BlkioStats { io_service_bytes_recursive: blocks.collect() },
        networks: interfaces(sample.interfaces),
        ..named
    }
}

fn interfaces(counters: BTreeMap<String, InterfaceCounters>) -> BTreeMap<String, InterfaceStats> {
    let shown = |InterfaceCounters { received, sent }| InterfaceStats {
        rx_bytes: received.bytes,
        rx_packets: received.packets,
        rx_errors: received.errors,
        rx_dropped: received.dropped,
        tx_bytes: sent.bytes,
        tx_packets: sent.packets,
        tx_errors: sent.errors,
        tx_dropped: sent.dropped,
    };
    counters.into_iter().map(|(name, counters)| (name, shown(counters))).collect()
}
