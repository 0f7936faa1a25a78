//! Keeps traffic counters for the published ports of services, in both eBPF and nftables, and reads them.
//!
//! Each packet is forwarded by only one of the two, so a port's traffic is the sum of both counters. Invariant: a
//! failure to set up counters is logged, and affects neither forwarding nor the result of a verification.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;

use super::DataPath;
use crate::error::kernel;
use crate::firewall::{COUNTER_SETS, PortKey, counter_chains, counter_rules, counter_table};
use crate::limits::COUNTED_PORTS_MAX;
use crate::netlink::{FoundChain, element_counters};
use crate::port_traffic::{PortCounters, counted_ports};
use crate::{NetworkError, NetworkScope};

impl DataPath<'_> {
    /// Adds and removes counters to match the published ports. If counting is off, removes those of an earlier run.
    pub(super) fn update_counters(&mut self) {
        if self.scope != NetworkScope::Swarm {
            return;
        }
        let ports = self.ports_to_count();
        let published: usize = self.published_ports().map(|(_, ports)| ports.len()).sum();
        if self.config.count_port_traffic && published > ports.len() {
            tracing::warn!(
                published,
                "metrics cover only {COUNTED_PORTS_MAX} published ports; the largest ranges are cut short"
            );
        }
        if let Some(map) = self.mesh.counters()
            && let Err(error) = map.set_ports(&ports)
        {
            tracing::warn!(
                error = &error as &dyn Error,
                "failed to set up the eBPF counters of published ports"
            );
        }
        if let Err(error) = self.write_counter_table(&ports) {
            tracing::warn!(%error, "failed to set up the nftables counters of published ports");
        }
    }

    /// Repairs the table of counters if another process has deleted it or its rules.
    pub(super) fn check_counters(&mut self, found: &[FoundChain]) {
        let table = counter_table(&self.tag.table());
        let own_chains = found.iter().filter(|chain| chain.table == table);
        let chains: BTreeMap<&str, usize> = own_chains
            .map(|chain| (chain.name.as_str(), chain.uses as usize))
            .collect();
        let is_intact = counter_chains()
            .iter()
            .all(|(name, rules)| chains.get(name) == Some(rules));
        if !is_intact && !self.ports_to_count().is_empty() {
            self.update_counters();
        }
    }

    /// Reads the counters from the kernel.
    pub(in crate::actor) fn read_counters(&mut self) -> Result<BTreeMap<PortKey, PortCounters>, NetworkError> {
        let failed = || kernel("read the counters of published ports");
        let mut counted = match self.mesh.counters() {
            Some(map) => map.read().map_err(io::Error::other).map_err(failed())?,
            None => BTreeMap::new(),
        };
        let table = counter_table(&self.tag.table());
        let [connections, received, sent] =
            COUNTER_SETS.map(|set| element_counters(self.executor.firewall(), &table, set).map_err(failed()));
        for (port, counter) in connections? {
            counted.entry(port).or_default().connections += counter.packets;
        }
        for (port, counter) in received? {
            counted.entry(port).or_default().received_bytes += counter.bytes;
        }
        for (port, counter) in sent? {
            counted.entry(port).or_default().sent_bytes += counter.bytes;
        }
        Ok(counted)
    }

    fn ports_to_count(&self) -> BTreeSet<PortKey> {
        if self.config.count_port_traffic {
            counted_ports(self.rules.services())
        } else {
            BTreeSet::new()
        }
    }

    fn write_counter_table(&mut self, ports: &BTreeSet<PortKey>) -> io::Result<()> {
        let table = self.tag.table();
        let mut present: Vec<BTreeSet<PortKey>> = Vec::new();
        for set in COUNTER_SETS {
            let counters = element_counters(self.executor.firewall(), &counter_table(&table), set)?;
            present.push(counters.into_keys().collect());
        }
        if ports.is_empty() && present.iter().all(BTreeSet::is_empty) {
            return Ok(());
        }
        self.commit_own(&counter_rules(&table, &present, ports))
    }
}
