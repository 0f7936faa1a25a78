//! Maintains the host's nftables table: applies the desired rules, verifies them and repairs drift.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use shoal_proto::model::{Cidr, PortProtocol};

use super::DataPath;
use super::port_groups::{not_listening, port_groups};
use super::start::kernel;
use super::verify::{NO_ISOLATION, Trigger, compare};
use crate::config::NetworkScope;
use crate::error::protocol_name;
use crate::firewall::{
    Change, FamilyPort, FoundTable, HOST_ADDRESS_PORTS, HOST_PORTS, HostRules, IpFamily, LinkException, PortGroup,
    PortKey, REFUSED_PORTS, SERVICES, SourceRange, TARGET_PORTS, Target, Transaction, isolation_rules,
    probe_reply_rules, verdicts,
};
use crate::netlink::{
    FoundChain, LegacyFilter, chains, generation, host_ports, input_rules, legacy_filters, published,
};
use crate::plan::{Interface, NetworkPlan, OverlayRecord, Step};
use crate::state::EndpointRecord;
use crate::{NetworkError, NetworkKind, PublishedService};

/// The known contents of the host's nftables table.
#[derive(Debug, Default)]
pub(super) struct KnownRules {
    rules: HostRules,
    /// The desired ports of services, with the tasks' allocated addresses, whether or not a local network reaches them.
    services: BTreeMap<PortKey, PortGroup>,
    /// Tasks, by allocated address, that do not listen on an IP family.
    not_listening: BTreeSet<(IpAddr, IpFamily)>,
    /// False after a restart until the services are set. Until then the table keeps the previous run's entries.
    services_known: bool,
    /// False if the table may differ from `rules`.
    in_sync: bool,
    /// The host firewall's input rules.
    filters: Vec<FoundTable>,
    /// Whether the verdicts in `rules` were derived from these `filters`.
    verdicts_current: bool,
    /// The iptables-legacy filters as last read. They have no generation counter, so they are compared by value.
    legacy: Vec<LegacyFilter>,
    /// The nftables ruleset generation when the table was last verified.
    generation: Option<u32>,
    /// The number of transactions that this thread has committed since then. Each increments the generation by one.
    commits: u32,
    /// The exceptions in the bridge-family table.
    exceptions: Vec<LinkException>,
    /// Whether the kernel rejected the bridge-family table.
    pub(super) lacks_bridge_table: bool,
    /// The interface index of the bridge for which the probe reply rule was last installed.
    pub(super) probed_bridge: Option<u32>,
}

impl KnownRules {
    /// Returns whether `rules` describes everything in the table.
    pub(super) fn are_known(&self) -> bool {
        self.services_known
    }

    pub(super) fn services(&self) -> &BTreeMap<PortKey, PortGroup> {
        &self.services
    }

    /// Returns the rules that were applied to the table.
    pub(super) fn applied(&self) -> &HostRules {
        &self.rules
    }
}

impl DataPath<'_> {
    /// Adopts the previous run's table unchanged, or creates the table.
    pub(super) fn start_rules(&mut self) -> Result<(), NetworkError> {
        self.refresh_legacy_filters();
        let found = self.read_chains()?;
        warn_about_forward_drops(&found);
        self.ensure_isolation_table(&found);
        self.rules.filters = self.read_input_filters(&found)?;
        warn_about_unsupported_rules(&self.rules.filters);
        let table = self.tag.table();
        self.rules.in_sync = found.iter().any(|chain| chain.table == table);
        if self.rules.in_sync {
            self.rules.rules = self.desired_rules();
        } else {
            self.rules.services_known = true;
            self.update_rules()?;
        }
        self.choose_mesh_backend(&found)
    }

    /// Updates the table from the current networks and endpoints.
    pub(super) fn update_rules(&mut self) -> Result<(), NetworkError> {
        self.commit_rules(self.desired_rules())?;
        self.rules.verdicts_current = true;
        if self.rules.exceptions != self.rules.rules.exceptions {
            let table = isolation_rules(&self.tag.table(), &self.rules.rules.exceptions);
            self.executor.perform(&NetworkPlan::on_host([Step::Firewall(table)]))?;
            self.rules.exceptions.clone_from(&self.rules.rules.exceptions);
        }
        self.update_loopback_nat()?;
        self.update_mesh()
    }

    pub(super) fn set_services(&mut self, services: &[PublishedService]) -> Result<(), NetworkError> {
        let desired = port_groups(services, self.swarm.node_id)?;
        let previous = std::mem::replace(&mut self.rules.services, desired);
        let previous_not_listening = std::mem::replace(&mut self.rules.not_listening, not_listening(services));
        let ports_changed = !previous
            .iter()
            .map(ports_of)
            .eq(self.rules.services.iter().map(ports_of));
        if ports_changed {
            self.check_new_ports();
        }
        // The previous run's entries are unknown, so the table is rebuilt.
        self.rules.in_sync &= self.rules.services_known;
        if let Err(error) = self.commit_rules(self.desired_rules()) {
            self.rules.services = previous;
            self.rules.not_listening = previous_not_listening;
            return Err(error);
        }
        if ports_changed || !self.rules.services_known {
            self.update_counters();
        }
        (self.rules.services_known, self.rules.verdicts_current) = (true, true);
        self.update_mesh()?;
        self.flush_connections(previous.into_values().flat_map(|group| group.backends));
        Ok(())
    }

    /// Returns the ports that services publish, including those that another process has bound.
    pub(super) fn published_ports(&self) -> impl Iterator<Item = (PortProtocol, &BTreeMap<u16, u16>)> {
        self.rules.services.iter().map(ports_of)
    }

    /// Flushes the conntrack entries of those `addresses` that no service, container or peer uses any more.
    pub(super) fn flush_connections(&mut self, addresses: impl IntoIterator<Item = IpAddr>) {
        let mut unused: BTreeSet<IpAddr> = addresses.into_iter().collect();
        if !self.rules.services_known || self.networks.keys().any(|id| !self.peers.contains_key(id)) {
            // Not all addresses in use are known yet. Stale entries are handled once they are.
            return;
        }
        for address in self.rules.services.values().flat_map(|group| &group.backends) {
            unused.remove(address);
        }
        if unused.is_empty() {
            return;
        }
        for interface in self.all_endpoints.values().flat_map(|record| &record.layout.interfaces) {
            unused.remove(&interface.address.address);
        }
        unused.retain(|address| !self.peers.values().any(|peers| peers.contains_key(address)));
        unused.retain(|address| !self.colocated.values().any(|others| others.contains(address)));
        for address in self.vip_backends() {
            unused.remove(&address);
        }
        // Include the paired IPv6 addresses.
        let paired_ipv6 = |address: &IpAddr| self.address_in_family(*address, IpFamily::V6);
        let ipv6: Vec<IpAddr> = unused.iter().filter_map(paired_ipv6).collect();
        unused.extend(ipv6);
        if !unused.is_empty() {
            let tasks = self
                .all_endpoints
                .values()
                .filter(|record| record.scope == NetworkScope::Swarm);
            let standalone = self
                .all_endpoints
                .values()
                .filter(|record| record.scope == NetworkScope::Local);
            // Only the containers that could reach these addresses have connections to them.
            let is_affected = |record: &&EndpointRecord| {
                record.scope == self.scope || (self.scope == NetworkScope::Swarm && record.is_on_overlay())
            };
            let namespace = |record: &EndpointRecord| record.layout.namespace.clone();
            let tasks = tasks.filter(is_affected).map(namespace).collect();
            let standalone = standalone.filter(is_affected).map(namespace).collect();
            self.executor.flush_connections(unused, tasks, standalone);
        }
    }

    /// Reads the table back and rebuilds it if it differs from the applied rules. Returns the differences found.
    pub(super) fn verify_rules(&mut self, trigger: Trigger) -> Result<Vec<String>, NetworkError> {
        if self.rules.services_known && self.reserve_published_ports() {
            self.update_rules()?;
        }
        self.refresh_legacy_filters();
        let now = generation(self.executor.firewall()).map_err(kernel("read the nftables generation"))?;
        // Reading the table takes time in proportion to the ports, so it waits until another process changes the ruleset.
        let is_own = now
            == self
                .rules
                .generation
                .map(|known| known.wrapping_add(self.rules.commits));
        let can_wait = is_own && trigger == Trigger::Periodic;
        if can_wait || now == self.rules.generation || !self.rules.services_known {
            return Ok(Vec::new());
        }
        self.rules.commits = 0;
        let found = self.rule_differences()?;
        if !found.is_empty() {
            self.rules.in_sync = false;
            self.commit_rules(self.rules.rules.clone())?;
        }
        self.update_loopback_nat()?;
        // This is the generation from before the read, so a change that another process made meanwhile is not missed.
        self.rules.generation = now;
        Ok(found)
    }

    pub(super) fn remove_table(&mut self) -> Result<(), NetworkError> {
        let mut transaction = HostRules::default().rebuild(&self.tag.table());
        // The first two changes delete the table, whether or not it exists.
        transaction.changes.truncate(2);
        self.executor
            .perform(&NetworkPlan::on_host([Step::Firewall(transaction)]))?;
        self.remove_loopback_nat()?;
        let mut isolation = isolation_rules(&self.tag.table(), &[]);
        isolation.changes.truncate(2);
        if let Err(failure) = self.executor.commit(&isolation) {
            tracing::debug!(error = %failure.error, "failed to remove the bridge-family table");
        }
        if let Err(failure) = self.executor.commit(&probe_reply_rules(&self.tag.table(), None)) {
            tracing::debug!(error = %failure.error, "failed to remove the table that answers probes");
        }
        // Reset the state so that verification does not recreate the table.
        *self.rules = KnownRules::default();
        self.update_counters();
        Ok(())
    }

    /// Creates the bridge isolation table unless it is intact. Returns its name if it was created.
    fn ensure_isolation_table(&mut self, found: &[FoundChain]) -> Option<String> {
        self.rules.exceptions = self.link_exceptions();
        let desired = isolation_rules(&self.tag.table(), &self.rules.exceptions);
        let rules = desired
            .changes
            .iter()
            .filter(|change| matches!(change, Change::Rule(_)))
            .count();
        let uses: u32 = found
            .iter()
            .filter(|chain| chain.table == desired.table)
            .map(|chain| chain.uses)
            .sum();
        let intact = uses as usize == rules;
        let result = (!intact).then(|| self.executor.commit(&desired))?;
        self.rules.lacks_bridge_table = result.is_err();
        result
            .inspect_err(|failure| tracing::warn!(error = %failure.error, "{NO_ISOLATION}"))
            .ok()
            .map(|()| desired.table)
    }

    /// Rereads the iptables-legacy filters. If that fails, for example while they are being replaced, keeps the
    /// previous ones.
    fn refresh_legacy_filters(&mut self) {
        match legacy_filters() {
            Ok(found) if found == self.rules.legacy => {}
            Ok(found) => (self.rules.legacy, self.rules.generation) = (found, None),
            Err(error) => tracing::warn!(%error, "failed to read the iptables-legacy filters"),
        }
    }

    fn read_chains(&mut self) -> Result<Vec<FoundChain>, NetworkError> {
        let mut found = chains(self.executor.firewall()).map_err(kernel("list nftables chains"))?;
        found.extend(self.rules.legacy.iter().map(|filter| filter.forward.clone()));
        Ok(found)
    }

    fn read_input_filters(&mut self, chains: &[FoundChain]) -> Result<Vec<FoundTable>, NetworkError> {
        let found = input_rules(self.executor.firewall(), chains);
        let mut found = found.map_err(kernel("read the host firewall's rules"))?;
        found.extend(self.rules.legacy.iter().map(|filter| filter.input.clone()));
        Ok(found)
    }

    fn rule_differences(&mut self) -> Result<Vec<String>, NetworkError> {
        let table = self.tag.table();
        let found = self.read_chains()?;
        self.choose_mesh_backend(&found)?;
        self.check_loopback_nat(&found);
        self.check_counters(&found);
        self.check_fallback_rules(&found)?;
        let mut changed = Vec::from_iter(self.ensure_isolation_table(&found));
        // `found` predates the update below, so compare it with the rules as they were before that update.
        let expected = self.rules.rules.chains();
        let filters = self.read_input_filters(&found)?;
        if filters != self.rules.filters {
            warn_about_unsupported_rules(&filters);
            (self.rules.filters, self.rules.verdicts_current) = (filters, false);
            self.update_rules()?;
        }
        let found: BTreeMap<String, u32> = found
            .into_iter()
            .filter(|chain| chain.table == table)
            .map(|chain| (chain.name, chain.uses))
            .collect();
        changed.extend((found != expected).then_some(table));
        let mut differences: Vec<String> = changed
            .iter()
            .map(|table| format!("nftables table {table} was modified by another process"))
            .collect();
        if !found.is_empty() {
            differences.extend(self.port_differences().map_err(kernel("read the published ports"))?);
        }
        Ok(differences)
    }

    fn port_differences(&mut self) -> std::io::Result<Vec<String>> {
        let (table, firewall) = (self.tag.table(), self.executor.firewall());
        let (mut services, mut container_ports) = (BTreeMap::new(), BTreeMap::new());
        for (index, family) in IpFamily::BOTH.into_iter().enumerate() {
            let found = published(
                firewall,
                &table,
                (SERVICES[index], REFUSED_PORTS[index]),
                TARGET_PORTS[index],
            )?;
            services.extend(found.into_iter().map(|(key, targets)| ((family, key), targets)));
            for map in [HOST_PORTS[index], HOST_ADDRESS_PORTS[index]] {
                let found = host_ports(firewall, &table, map)?.into_iter();
                container_ports.extend(found.map(|(address, key, target)| ((address, (family, key)), vec![target])));
            }
        }
        let name = |(family, (protocol, port)): &FamilyPort| {
            let clients = if *family == IpFamily::V6 { " for IPv6" } else { "" };
            format!("published port {port}/{}{clients}", protocol_name(*protocol))
        };
        let target = |(address, port): &Target| SocketAddr::new(*address, *port).to_string();
        let targets = |(port, target, backends): (FamilyPort, u16, &[IpAddr])| {
            (port, backends.iter().map(|address| (*address, target)).collect())
        };
        let mut desired: BTreeMap<FamilyPort, Vec<Target>> = self.rules.rules.service_ports().map(targets).collect();
        desired.values_mut().for_each(|targets| targets.sort());
        let mut differences = compare(&desired, &services, name, target);
        let desired = self
            .rules
            .rules
            .host_ports
            .iter()
            .map(|(key, target)| (*key, vec![*target]))
            .collect();
        differences.extend(compare(
            &desired,
            &container_ports,
            |(_, port_key)| name(port_key),
            target,
        ));
        Ok(differences)
    }

    fn commit_rules(&mut self, desired: HostRules) -> Result<(), NetworkError> {
        let rebuilt = HostRules::default();
        let udp_ports = desired.udp_ports_added_to(if self.rules.in_sync {
            &self.rules.rules
        } else {
            &rebuilt
        });
        self.write_table(desired)?;
        self.executor.flush_untranslated(udp_ports);
        Ok(())
    }

    /// Commits a transaction that is not empty, and counts it so that verification does not take it for another
    /// process's change.
    pub(super) fn commit_own(&mut self, transaction: &Transaction) -> std::io::Result<()> {
        self.executor.commit(transaction).map_err(|failure| failure.error)?;
        self.rules.commits = self.rules.commits.wrapping_add(1);
        Ok(())
    }

    fn write_table(&mut self, desired: HostRules) -> Result<(), NetworkError> {
        let table = self.tag.table();
        if self.rules.in_sync {
            let steps = self.rules.rules.difference(&desired, &table);
            let mut steps = steps.iter().filter(|step| !step.changes.is_empty());
            match steps.try_for_each(|step| self.commit_own(step)) {
                Ok(()) => {
                    self.rules.rules = desired;
                    return Ok(());
                }
                Err(error) => {
                    tracing::warn!(table, %error, "the nftables table was modified externally; rebuilding it");
                }
            }
        }
        self.rules.in_sync = false;
        let transaction = desired.rebuild(&table);
        self.executor
            .commit(&transaction)
            .map_err(|failure| NetworkError::Kernel {
                step: match failure.position.and_then(|position| transaction.changes.get(position)) {
                    Some(change) => format!("change nftables table {table}: {change:?}"),
                    None => format!("change nftables table {table}"),
                },
                source: failure.error,
            })?;
        self.rules.rules = desired;
        self.rules.in_sync = true;
        Ok(())
    }

    fn desired_rules(&self) -> HostRules {
        let mut services = self.service_targets();
        let mut host_ports = self.host_port_targets();
        for (address, key) in self.port_reservations.taken_addresses() {
            let port_key = (IpFamily::of(address), key);
            // Map the address to itself, so that no service rule captures its traffic.
            host_ports.insert((Some(address), port_key), (address, key.1));
            // A reject rule matches on the port alone, so it would also hit the host server's clients.
            for ((family, (protocol, _)), group) in &mut services {
                if (*family, *protocol) == (port_key.0, key.0) && group.backends.is_empty() {
                    group.ports.remove(&key.1);
                }
            }
        }
        let mut rules = HostRules {
            ranges: self.source_ranges(),
            locals: self.local_ranges(),
            isolated: self.isolated_bridges(),
            exceptions: self.link_exceptions(),
            host_ports,
            services,
            tunnel: self.tunnel_guard(),
            overlay_port: self.overlay_port,
            verdicts: BTreeMap::new(),
        };
        rules.verdicts = if self.rules.verdicts_current && rules.ports().eq(self.rules.rules.ports()) {
            self.rules.rules.verdicts.clone()
        } else {
            let verdicts = rules
                .ports()
                .map(|port_key| (port_key, verdicts(&self.rules.filters, port_key)));
            verdicts.filter(|(_, verdicts)| !verdicts.is_empty()).collect()
        };
        rules
    }

    /// Returns the bridges on which the host has an IPv6 address and receives replies.
    pub(super) fn ipv6_bridges(&self) -> BTreeSet<String> {
        let ranges = self.source_ranges().into_iter().map(|range| (range.link, range.subnet));
        let locals = self.local_ranges().into_iter().map(|range| (range.link, range.subnet));
        ranges
            .chain(locals)
            .filter(|(_, subnet)| subnet.address.is_ipv6())
            .map(|(link, _)| link)
            .collect()
    }

    /// Returns the container subnets on whose bridges this host has an address.
    fn source_ranges(&self) -> Vec<SourceRange> {
        let mut ranges = Vec::new();
        if self.scope == NetworkScope::Swarm {
            for subnet in std::iter::once(self.bridge.subnet).chain(self.bridge.gateway_ipv6) {
                let (link, subnet) = (self.bridge.name.clone(), subnet.network());
                ranges.push(SourceRange {
                    link,
                    subnet,
                    masquerades_clients: false,
                });
            }
        }
        for network in self
            .networks
            .values()
            .filter(|network| network.spec.kind == NetworkKind::Ingress)
        {
            let range = |subnet: Cidr| SourceRange {
                link: network.bridge.clone(),
                subnet: subnet.network(),
                masquerades_clients: !self.preserves_client_ip,
            };
            ranges.extend(network.spec.subnets().map(range));
        }
        ranges
    }

    /// Returns the DNAT targets of ports that individual containers publish, one for each IP family.
    fn host_port_targets(&self) -> BTreeMap<(Option<IpAddr>, FamilyPort), Target> {
        let mut dnat = BTreeMap::new();
        for endpoint in self.endpoints() {
            let addresses = || {
                endpoint
                    .layout
                    .port_interface()
                    .into_iter()
                    .flat_map(Interface::addresses)
            };
            for port in &endpoint.endpoint.host_ports {
                let host = port.host_ip.filter(|host| !host.is_unspecified());
                for Cidr { address, .. } in addresses() {
                    if host.is_none_or(|host| host.is_ipv4() == address.is_ipv4()) {
                        let port_key = (IpFamily::of(address), (port.protocol, port.published));
                        dnat.insert((host, port_key), (address, port.target));
                    }
                }
            }
        }
        dnat
    }

    /// Returns the DNAT targets of services' ports for both IP families. Targets that no local network reaches are
    /// omitted, because their packets would follow the default route.
    fn service_targets(&self) -> BTreeMap<FamilyPort, PortGroup> {
        let ingress_networks = || {
            self.networks
                .values()
                .filter(|network| network.spec.kind == NetworkKind::Ingress)
        };
        let mut families = vec![IpFamily::V4];
        families.extend(
            ingress_networks()
                .any(|network| network.spec.has_ipv6())
                .then_some(IpFamily::V6),
        );
        let mut dnat = BTreeMap::new();
        for (id, group) in &self.rules.services {
            let mut ports = group.ports.clone();
            for (_, taken) in self
                .port_reservations
                .taken_everywhere()
                .filter(|(protocol, _)| *protocol == id.0)
            {
                ports.remove(&taken);
            }
            for family in &families {
                let listens = |address: &&IpAddr| !self.rules.not_listening.contains(&(**address, *family));
                // If no task listens, keep them all, so that clients are refused immediately.
                let any_listens = group.backends.iter().any(|address| listens(&address));
                let backends = group.backends.iter().filter(|address| !any_listens || listens(address));
                let backends = backends
                    .filter_map(|address| self.address_in_family(*address, *family))
                    .collect();
                dnat.insert(
                    (*family, *id),
                    PortGroup {
                        ports: ports.clone(),
                        backends,
                    },
                );
            }
        }
        dnat
    }

    /// Returns the address in `family` of the container whose allocated address is `allocated`, if it is on one of this
    /// host's networks.
    fn address_in_family(&self, allocated: IpAddr, family: IpFamily) -> Option<IpAddr> {
        let contains_address =
            |network: &&OverlayRecord| network.spec.subnets().any(|subnet| subnet.contains(allocated));
        let network = self.networks.values().find(contains_address)?;
        network
            .spec
            .with_paired_ipv6([allocated])
            .find(|address| IpFamily::of(*address) == family)
    }
}

fn ports_of<'a>((id, group): (&PortKey, &'a PortGroup)) -> (PortProtocol, &'a BTreeMap<u16, u16>) {
    (id.0, &group.ports)
}

/// Warns if another table drops forwarded packets by default. Shoal's own rules cannot override that.
fn warn_about_forward_drops(found: &[FoundChain]) {
    for chain in found.iter().filter(|chain| chain.drops_forwarded) {
        tracing::warn!(
            table = chain.table,
            chain = chain.name,
            "the host firewall drops forwarded packets by default; add a rule that accepts outbound container traffic"
        );
    }
}

/// Warns about deny rules that cannot be mirrored. Published ports stay open to the clients that these rules deny.
fn warn_about_unsupported_rules(found: &[FoundTable]) {
    for (chain, rules) in found.iter().flat_map(|table| &table.chains) {
        for ports in rules
            .iter()
            .filter_map(|rule| rule.conditions.unsupported_denied_ports(&rule.verdict))
        {
            tracing::warn!(
                chain,
                ?ports,
                "a host firewall rule denies ports with conditions that Shoal cannot apply to published ports; match only on address, interface or port number"
            );
        }
    }
}
