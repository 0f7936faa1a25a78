//! Reads the counters of one run of a container directly from the kernel, through files that stay open.
//!
//! An open file under `/proc/PID/net` keeps its network namespace alive, so a meter must not outlive the run.

use std::io;
use std::sync::{Arc, Mutex};

use shoal_runtime::meter::{CgroupMeter, CgroupUsage, Cgroups, KernelFile};

use crate::host_usage::{InterfaceCounters, interfaces};
use crate::{ContainerRecord, Owner};

/// Empty until the first sample, and after a sample whose files could not stay open.
pub(crate) type SharedMeter = Arc<Mutex<Option<ContainerMeter>>>;

/// Which counters a sample reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    All,
    /// No network, and only what [`CgroupMeter::read_main`] reads.
    Main,
}

/// The counters of a network namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkUsage {
    /// By name, without loopback.
    pub interfaces: Vec<(String, InterfaceCounters)>,
    /// Incoming TCP connections, including those over loopback. They are counted only for a container that a client
    /// supervises ([`Owner::Client`]), such as a task's.
    pub accepted: u64,
}

impl NetworkUsage {
    /// The bytes received and the bytes sent, over all interfaces.
    #[must_use]
    pub fn bytes(&self) -> (u64, u64) {
        let counters = || self.interfaces.iter().map(|(_, counters)| counters);
        (
            counters().map(|link| link.received.bytes).sum(),
            counters().map(|link| link.sent.bytes).sum(),
        )
    }
}

#[derive(Debug)]
pub(crate) struct ContainerMeter {
    cgroup: CgroupMeter,
    network: Option<NetworkMeter>,
}

#[derive(Debug)]
struct NetworkMeter {
    /// `/proc/PID/net/dev`, with the counters of each interface.
    dev_file: KernelFile,
    /// `/proc/PID/net/snmp`, or `None` if accepted connections are not counted.
    snmp_file: Option<KernelFile>,
    /// The number of received packets at the time when `accepted` was last read.
    packets: u64,
    accepted: u64,
}

impl ContainerMeter {
    /// Returns `None` if the container has exited.
    pub(crate) fn new(cgroups: &Cgroups, record: &ContainerRecord, pid: i32) -> Option<Self> {
        let file = |name: &str| KernelFile::new(format!("/proc/{pid}/net/{name}"));
        let network = record.network.namespace.is_some().then(|| NetworkMeter {
            dev_file: file("dev"),
            snmp_file: (record.owner == Owner::Client).then(|| file("snmp")),
            packets: 0,
            accepted: 0,
        });
        Some(Self {
            cgroup: cgroups.meter(&record.id, pid)?,
            network,
        })
    }

    /// Fails if the container has exited.
    pub(crate) fn read(
        &mut self,
        detail: Detail,
        buffer: &mut Vec<u8>,
    ) -> io::Result<(CgroupUsage, Option<NetworkUsage>)> {
        if detail == Detail::Main {
            return Ok((self.cgroup.read_main(buffer)?, None));
        }
        let network = self.network.as_mut().map(|network| network.read(buffer)).transpose()?;
        Ok((self.cgroup.read(buffer)?, network))
    }

    pub(crate) fn open_files(&self) -> usize {
        let mut count = self.cgroup.open_files();
        if let Some(network) = &self.network {
            count += usize::from(network.dev_file.is_open());
            if let Some(snmp_file) = &network.snmp_file {
                count += usize::from(snmp_file.is_open());
            }
        }
        count
    }
}

impl NetworkMeter {
    fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<NetworkUsage> {
        let mut without_loopback = Vec::new();
        let mut packets = 0;
        for (name, counters) in interfaces(self.dev_file.read(buffer)?, |_| true) {
            packets += counters.received.packets;
            if name != "lo" {
                without_loopback.push((name.to_owned(), counters));
            }
        }
        // `/proc/net/snmp` is the slowest file, because the kernel sums a hundred counters over all CPUs. No connection
        // is accepted without a packet, so read it only if packets have arrived.
        if let Some(snmp_file) = &mut self.snmp_file
            && packets != self.packets
        {
            self.accepted = passive_opens(snmp_file.read(buffer)?).unwrap_or(self.accepted);
            self.packets = packets;
        }
        Ok(NetworkUsage {
            interfaces: without_loopback,
            accepted: self.accepted,
        })
    }
}

/// Returns the number of accepted TCP connections from `/proc/net/snmp`, which has a line of names and a line of values
/// for each protocol.
fn passive_opens(text: &str) -> Option<u64> {
    let mut lines = text
        .lines()
        .filter(|line| line.starts_with("Tcp:"))
        .map(str::split_ascii_whitespace);
    let names = lines.next()?;
    let values = lines.next()?;
    let (_, value) = names.zip(values).find(|(name, _)| *name == "PassiveOpens")?;
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn connections_are_read_again_after_a_packet_on_any_interface() {
        let directory = tempfile::tempdir().unwrap();
        let (links, protocols) = (directory.path().join("dev"), directory.path().join("snmp"));
        let mut meter = NetworkMeter {
            dev_file: KernelFile::new(&links),
            snmp_file: Some(KernelFile::new(&protocols)),
            packets: 0,
            accepted: 0,
        };
        let mut read = |loopback_packets: u64, accepted: u64| {
            let loopback = format!("lo: 9 {loopback_packets} 0 0 0 0 0 0 9 9 0 0");
            fs::write(
                &links,
                format!("{loopback}\neth0: 10 1 0 0 0 0 0 0 20 1 0 0\neth1: 1 1 0 0 0 0 0 0 2 1 0 0\n"),
            )
            .unwrap();
            fs::write(
                &protocols,
                format!("Ip: A\nIp: 1\nTcp: MaxConn PassiveOpens\nTcp: -1 {accepted}\n"),
            )
            .unwrap();
            let usage = meter.read(&mut Vec::new()).unwrap();
            (usage.bytes(), usage.accepted)
        };
        assert_eq!(read(0, 3), ((11, 22), 3));
        assert_eq!(read(0, 4), ((11, 22), 3));
        assert_eq!(read(1, 4), ((11, 22), 4));
    }
}
