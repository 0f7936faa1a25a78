//! Manages the per-CPU map in which the programs for published ports count traffic. They count only the ports that have
//! an entry.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use aya::maps::{MapData, MapError, PerCpuHashMap, PerCpuValues};

use super::layout;
use super::mesh_maps::MeshPort;
use super::pins::{EbpfError, file};
use crate::firewall::{IpFamily, PortKey};
use crate::port_traffic::PortCounters;

/// The map `traffic` of `program/mesh_maps.h`.
pub(crate) struct CounterMap(pub(super) PerCpuHashMap<MapData, layout::Port, layout::Traffic>);

impl CounterMap {
    /// Sets the ports to count. Those that stay keep their counters.
    pub(crate) fn set_ports(&mut self, ports: &BTreeSet<PortKey>) -> Result<(), EbpfError> {
        let failed = |source: MapError| EbpfError::Map {
            what: "update the port counters".to_owned(),
            source,
        };
        // The programs count both IP families under the port's IPv4 key.
        let supported = ports.iter().filter_map(|port| MeshPort::new((IpFamily::V4, *port)));
        let desired: BTreeSet<layout::Port> = supported.map(|port| port.key().port).collect();
        let present: BTreeSet<layout::Port> = self.0.keys().collect::<Result<_, _>>().map_err(failed)?;
        for port in present.difference(&desired) {
            self.0.remove(port).map_err(failed)?;
        }
        for port in desired.difference(&present) {
            let zeros = aya::util::nr_cpus()
                .map_err(|(_, error)| error)
                .and_then(|cpus| PerCpuValues::try_from(vec![layout::Traffic::default(); cpus.get() as usize]));
            self.0
                .insert(port, zeros.map_err(file("count the CPUs"))?, 0)
                .map_err(failed)?;
        }
        Ok(())
    }

    /// Returns each port's counters, summed over the CPUs.
    pub(crate) fn read(&self) -> Result<BTreeMap<PortKey, PortCounters>, MapError> {
        let mut found: BTreeMap<PortKey, PortCounters> = BTreeMap::new();
        for entry in &self.0 {
            let (port, per_cpu) = entry?;
            // Add a wildcard address, so that the key can be decoded like that of a published port.
            let front = layout::Front {
                port,
                address: layout::Address::default(),
            };
            let Some(MeshPort { protocol, port, .. }) = MeshPort::from_key(front) else {
                continue;
            };
            let sum = found.entry((protocol, port)).or_default();
            for cpu in per_cpu.iter() {
                *sum += PortCounters {
                    connections: cpu.connections,
                    received_bytes: cpu.received,
                    sent_bytes: cpu.sent,
                };
            }
        }
        Ok(found)
    }
}

impl fmt::Debug for CounterMap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("CounterMap")
    }
}
