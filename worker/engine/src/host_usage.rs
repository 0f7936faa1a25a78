//! Reads the host's CPU, memory and network counters from procfs.

use std::collections::BTreeMap;
use std::fs;

use crate::ContainerError;

/// The host's CPU time since boot, in nanoseconds summed over its CPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostCpu {
    pub total: u64,
    /// Without idle time and I/O wait.
    pub busy: u64,
    pub online_cpus: u32,
}

impl HostCpu {
    pub fn read() -> Result<Self, ContainerError> {
        read("/proc/stat").map(|text| Self::parse(&text))
    }

    fn parse(text: &str) -> Self {
        let mut cpu = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                // user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in user.
                Some("cpu") => {
                    let times = words
                        .take(8)
                        .map(|word| word.parse::<u64>().unwrap_or(0) * NANOS_PER_TICK);
                    cpu.total = times.clone().sum();
                    let idle_and_iowait: u64 = times.skip(3).take(2).sum();
                    cpu.busy = cpu.total - idle_and_iowait;
                }
                Some(word) if word.starts_with("cpu") => cpu.online_cpus += 1,
                _ => {}
            }
        }
        cpu
    }
}

/// The host's memory, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostMemory {
    pub total: u64,
    /// What the kernel could not make available without swapping.
    pub used: u64,
}

impl HostMemory {
    pub fn read() -> Result<Self, ContainerError> {
        read("/proc/meminfo").map(|text| Self::parse(&text))
    }

    fn parse(text: &str) -> Self {
        let bytes_of = |name: &str| {
            let value = text
                .lines()
                .find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
            value.and_then(|kibibytes| kibibytes.parse::<u64>().ok()).unwrap_or(0) * 1024
        };
        let total = bytes_of("MemTotal:");
        let available = bytes_of("MemAvailable:");
        Self {
            total,
            used: total.saturating_sub(available),
        }
    }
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

/// Returns the counters of the host's interfaces, except loopback and those that exist for containers.
pub fn host_interfaces() -> Result<BTreeMap<String, InterfaceCounters>, ContainerError> {
    let is_host_interface =
        |name: &str| name != "lo" && !name.starts_with("veth") && shoal_network::tag_of_link(name).is_none();
    let text = read("/proc/net/dev")?;
    Ok(interfaces(&text, is_host_interface)
        .map(|(name, counters)| (name.to_owned(), counters))
        .collect())
}

/// Parses `/proc/net/dev`, which has eight receive and eight transmit counters per interface.
pub(crate) fn interfaces(
    text: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> impl Iterator<Item = (&str, InterfaceCounters)> {
    text.lines().filter_map(move |line| {
        let (name, numbers) = line.trim_ascii_start().split_once(':')?;
        if !is_wanted(name) {
            return None;
        }
        let mut numbers = numbers.split_ascii_whitespace();
        let received = next_traffic(&mut numbers)?;
        // Skip the other four receive counters.
        numbers.nth(3)?;
        let sent = next_traffic(&mut numbers)?;
        Some((name, InterfaceCounters { received, sent }))
    })
}

/// Parses the next four counters.
fn next_traffic<'a>(numbers: &mut impl Iterator<Item = &'a str>) -> Option<TrafficCounters> {
    let mut next = || numbers.next()?.parse().ok();
    Some(TrafficCounters {
        bytes: next()?,
        packets: next()?,
        errors: next()?,
        dropped: next()?,
    })
}

fn read(path: &str) -> Result<String, ContainerError> {
    let bytes = fs::read(path).map_err(|error| ContainerError::file("read", path, error))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// `USER_HZ` is 100 on every supported platform.
pub(crate) const NANOS_PER_TICK: u64 = 10_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_cpu_time_is_the_sum_of_the_ticks() {
        let text = "cpu  1 2 3 4 5 6 7 8 100 100\ncpu0 1 1 1\ncpu1 1 1 1\nintr 5\n";
        assert_eq!(
            HostCpu::parse(text),
            HostCpu {
                total: 360_000_000,
                busy: 270_000_000,
                online_cpus: 2
            }
        );
    }

    #[test]
    fn reclaimable_memory_is_not_used() {
        let text = "MemTotal:  10 kB\nMemFree:  1 kB\nMemAvailable:  7 kB\n";
        assert_eq!(
            HostMemory::parse(text),
            HostMemory {
                total: 10_240,
                used: 3072
            }
        );
    }

    #[test]
    fn interface_counters_are_parsed_by_name() {
        let text = "Inter-|   Receive  |  Transmit\n face |bytes packets errs\n    lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  \
                    eth0: 10 2 3 4 0 0 0 0 50 6 7 8 0 0 0 0\n";
        let received = TrafficCounters {
            bytes: 10,
            packets: 2,
            errors: 3,
            dropped: 4,
        };
        let sent = TrafficCounters {
            bytes: 50,
            packets: 6,
            errors: 7,
            dropped: 8,
        };
        let parsed: Vec<_> = interfaces(text, |name| name != "lo").collect();
        assert_eq!(parsed, [("eth0", InterfaceCounters { received, sent })]);
        assert_eq!(interfaces("eth0: 1 2", |_| true).count(), 0);
    }
}
