//! Samples a container's resource usage, together with the host totals that a client needs to compute percentages.

use std::collections::BTreeMap;

use shoal_proto::model::Timestamp;
use shoal_runtime::state::Stats;

use crate::engine::runtime_id;
use crate::events::now;
use crate::{ContainerError, Engine, RunState};

/// A container's resource usage at one point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatsSample {
    pub read: Timestamp,
    /// The cgroup's counters.
    pub stats: Stats,
    /// The host's total CPU time since boot, in nanoseconds.
    pub system_cpu: u64,
    pub online_cpus: u32,
    /// Counters by interface name. A container on the host's network reports the host's interfaces.
    pub interfaces: BTreeMap<String, InterfaceCounters>,
}

/// An interface's traffic since it was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InterfaceCounters {
    pub received: TrafficCounters,
    pub sent: TrafficCounters,
}

/// Traffic in one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrafficCounters {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

impl Engine {
    /// Samples a container, which must be running.
    pub async fn stats(&self, name: &str) -> Result<StatsSample, ContainerError> {
        let view = self.inner.index.find(name)?;
        let id = view.record.id.clone();
        let RunState::Running { pid, .. } = view.state else { return Err(ContainerError::NotRunning(id)) };
        self.blocking(move |inner| {
            let stats = inner.keeper.stats(&runtime_id(&id)?)?;
            let proc_stat = std::fs::read_to_string(PROC_STAT);
            let text = proc_stat.map_err(|error| ContainerError::file("read", PROC_STAT, error))?;
            let (system_cpu, online_cpus) = host_cpu(&text);
            // The file is missing if the container has just exited.
            let interfaces = std::fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default();
            Ok(StatsSample { read: now(), stats, system_cpu, online_cpus, interfaces: interface_counters(&interfaces) })
        })
        .await
    }
}

/// Parses `/proc/stat` into the host's CPU time in nanoseconds and its number of CPUs.
fn host_cpu(text: &str) -> (u64, u32) {
    let mut total = 0;
    let mut cpus = 0;
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            // user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in user.
            Some("cpu") => {
                let ticks: u64 = words.take(8).filter_map(|word| word.parse::<u64>().ok()).sum();
                total = ticks * NANOS_PER_TICK;
            }
            Some(word) if word.starts_with("cpu") => cpus += 1,
            _ => {}
        }
    }
    (total, cpus)
}

/// Parses `/proc/net/dev`, which has eight receive and eight transmit counters per interface. Skips loopback.
fn interface_counters(text: &str) -> BTreeMap<String, InterfaceCounters> {
    let interfaces = text.lines().filter_map(|line| {
        let (name, numbers) = line.split_once(':')?;
        let numbers: Vec<u64> = numbers.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        let traffic = |first: usize| match numbers.get(first..first + 4) {
            Some(&[bytes, packets, errors, dropped]) => Some(TrafficCounters { bytes, packets, errors, dropped }),
            _ => None,
        };
        Some((name.trim().to_owned(), InterfaceCounters { received: traffic(0)?, sent: traffic(8)? }))
    });
    interfaces.filter(|(name, _)| name != "lo").collect()
}

const PROC_STAT: &str = "/proc/stat";
/// `USER_HZ` is 100 on every supported platform.
pub(crate) const NANOS_PER_TICK: u64 = 10_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_cpu_time_is_the_sum_of_the_ticks() {
        let text = "cpu  1 2 3 4 5 6 7 8 100 100\ncpu0 1 1 1\ncpu1 1 1 1\nintr 5\n";
        assert_eq!(host_cpu(text), (360_000_000, 2));
    }

    #[test]
    fn interface_counters_are_parsed_by_name() {
        let text = "Inter-|   Receive  |  Transmit\n face |bytes packets errs\n    lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  \
                    eth0: 10 2 3 4 0 0 0 0 50 6 7 8 0 0 0 0\n";
        let received = TrafficCounters { bytes: 10, packets: 2, errors: 3, dropped: 4 };
        let sent = TrafficCounters { bytes: 50, packets: 6, errors: 7, dropped: 8 };
        assert_eq!(
            interface_counters(text),
            BTreeMap::from([("eth0".to_owned(), InterfaceCounters { received, sent })])
        );
        assert_eq!(interface_counters("eth0: 1 2"), BTreeMap::new());
    }
}
