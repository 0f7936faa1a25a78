//! Maintains the host's nftables table: applies the desired rules, verifies them and repairs drift.
//!
//! `desired_rules` says what the table should contain. Published ports bypass the host firewall's input rules, so this
//! module reads those too, and the table mirrors their decisions as *verdicts*.
//!
//! A second table, the *isolation table*, is in the bridge family and filters traffic between containers. The *previous
//! run* is the daemon before its last restart; its tables stay in the kernel.
//!
//! The kernel increments the ruleset's *generation* with every transaction. If it has advanced by no more than this
//! thread's own commits, no other process has changed anything, and a periodic verification need not read the table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use shoal_proto::model::PortProtocol;

use super::DataPath;
use super::port_groups::{not_listening, port_groups};
use crate::actor::differences::{NO_ISOLATION, Trigger, compare};
use crate::config::NetworkScope;
use crate::error::kernel;
use crate::error::protocol_name;
use crate::firewall::{
    FamilyPort, FoundTable, HOST_ADDRESS_PORTS, HOST_PORTS, HostRules, IpFamily, LinkException, PortGroup, PortKey,
    PortVerdict, REFUSED_PORTS, SERVICES, TARGET_PORTS, Target, Transaction, isolation_rules, probe_reply_rules,
    verdicts,
};
use crate::netlink::{
    FoundChain, LegacyFilter, chains, generation, host_ports, input_rules, legacy_filters, published,
};
use crate::plan::{NetworkPlan, Step};
use crate::{NetworkError, PublishedService};

/// The known contents of the host's nftables table.
#[derive(Debug, Default)]
pub(super) struct KnownRules {
    applied: HostRules,
    /// The desired ports of services, with the tasks' allocated addresses, whether or not a local network reaches them.
    services: BTreeMap<PortKey, PortGroup>,
    /// Tasks, by allocated address, that do not listen on an IP family.
    not_listening: BTreeSet<(IpAddr, IpFamily)>,
    /// False after a restart until the services are set. Until then the table keeps the previous run's entries.
    services_known: bool,
    /// Whether the next write can be a difference from `applied`. If not, it rebuilds the whole table.
    in_sync: bool,
    /// The host firewall's input rules.
    filters: Vec<FoundTable>,
    /// Whether the verdicts in `applied` were derived from these `filters`.
    verdicts_current: bool,
    /// The iptables-legacy filters as last read. They have no generation counter, so they are compared by value.
    legacy: Vec<LegacyFilter>,
    /// The nftables ruleset generation when the table was last verified.
    generation: Option<u32>,
    /// The number of transactions that this thread has committed since then. Each increments the generation by one.
    commits: u32,
    /// The exceptions in the isolation table, which let linked containers reach each other.
    exceptions: Vec<LinkException>,
    /// Whether the kernel rejected the isolation table.
    pub(super) lacks_bridge_table: bool,
    /// The interface index of the bridge for which the probe reply rule was last installed.
    pub(super) probed_bridge: Option<u32>,
}

impl KnownRules {
    /// Returns whether `applied` describes everything in the table. After a restart it does not, until the services
    /// have been set.
    pub(super) fn are_known(&self) -> bool {
        self.services_known
    }

    pub(super) fn services(&self) -> &BTreeMap<PortKey, PortGroup> {
        &self.services
    }

    /// Returns whether the task with this allocated address listens on an IP family.
    pub(super) fn listens(&self, task: IpAddr, family: IpFamily) -> bool {
        !self.not_listening.contains(&(task, family))
    }

    /// Returns the host firewall's verdicts for the ports of `desired`. They are derived again only if the ports or the
    /// firewall have changed.
    pub(super) fn verdicts_for(&self, desired: &HostRules) -> BTreeMap<FamilyPort, Vec<PortVerdict>> {
        if self.verdicts_current && desired.ports().eq(self.applied.ports()) {
            return self.applied.verdicts.clone();
        }
        let by_port = desired.ports().map(|port| (port, verdicts(&self.filters, port)));
        by_port.filter(|(_, verdicts)| !verdicts.is_empty()).collect()
    }

    /// Returns the rules that were applied to the table.
    pub(super) fn applied(&self) -> &HostRules {
        &self.applied
    }
}

impl DataPath<'_> {
    /// Adopts the previous run's table unchanged, or creates the table.
    pub(in crate::actor) fn start_rules(&mut self) -> Result<(), NetworkError> {
        self.refresh_legacy_filters();
        let found = self.read_chains()?;
        warn_about_forward_drops(&found);
        self.ensure_isolation_table(&found);
        self.rules.filters = self.read_input_filters(&found)?;
        warn_about_unsupported_rules(&self.rules.filters);
        let table = self.tag.table();
        let has_previous_table = found.iter().any(|chain| chain.table == table);
        self.rules.in_sync = has_previous_table;
        // An existing table is left as it is, so that the previous run's ports keep working until the services are set.
        if has_previous_table {
            self.rules.applied = self.desired_rules();
        } else {
            // A new table holds no services of a previous run.
            self.rules.services_known = true;
            self.update_rules()?;
        }
        self.choose_mesh_backend(&found)
    }

    /// Updates the table from the current networks and endpoints.
    pub(in crate::actor) fn update_rules(&mut self) -> Result<(), NetworkError> {
        self.commit_rules(self.desired_rules())?;
        self.rules.verdicts_current = true;
        if self.rules.exceptions != self.rules.applied.exceptions {
            let table = isolation_rules(&self.tag.table(), &self.rules.applied.exceptions);
            self.executor.perform(&NetworkPlan::on_host([Step::Firewall(table)]))?;
            self.rules.exceptions.clone_from(&self.rules.applied.exceptions);
        }
        self.update_loopback_nat()?;
        self.update_mesh()
    }

    pub(in crate::actor) fn set_services(&mut self, services: &[PublishedService]) -> Result<(), NetworkError> {
        let desired = port_groups(services, self.swarm.node_id)?;
        let previous = std::mem::replace(&mut self.rules.services, desired);
        let previous_not_listening = std::mem::replace(&mut self.rules.not_listening, not_listening(services));
        let previous_ports = previous.iter().map(ports_of);
        let ports_changed = !previous_ports.eq(self.published_ports());
        if ports_changed {
            self.check_new_ports();
        }
        if !self.rules.services_known {
            // The previous run's entries are unknown, so the table must be rebuilt.
            self.rules.in_sync = false;
        }
        if let Err(error) = self.commit_rules(self.desired_rules()) {
            self.rules.services = previous;
            self.rules.not_listening = previous_not_listening;
            return Err(error);
        }
        if ports_changed || !self.rules.services_known {
            self.update_counters();
        }
        self.rules.services_known = true;
        self.rules.verdicts_current = true;
        self.update_mesh()?;
        self.flush_connections(previous.into_values().flat_map(|group| group.backends));
        Ok(())
    }

    /// Returns the ports that services publish, including those that another process has bound.
    pub(super) fn published_ports(&self) -> impl Iterator<Item = (PortProtocol, &BTreeMap<u16, u16>)> {
        self.rules.services.iter().map(ports_of)
    }

    /// Flushes the conntrack entries of those `addresses` that no service, container or peer uses any more.
    pub(in crate::actor) fn flush_connections(&mut self, addresses: impl IntoIterator<Item = IpAddr>) {
        let lacks_peers = self.networks.keys().any(|id| self.overlays.peers_of(*id).is_none());
        if !self.rules.services_known || lacks_peers {
            // Not all addresses in use are known yet. Stale entries are handled once they are.
            return;
        }
        let mut unused = self.unused_among(addresses.into_iter().collect());
        if unused.is_empty() {
            return;
        }
        let paired_ipv6: Vec<IpAddr> = unused
            .iter()
            .filter_map(|address| self.address_in_family(*address, IpFamily::V6))
            .collect();
        unused.extend(paired_ipv6);
        let tasks = self.reaching_namespaces(NetworkScope::Swarm);
        let standalone = self.reaching_namespaces(NetworkScope::Local);
        self.executor.flush_connections(unused, tasks, standalone);
    }

    /// Returns those of `addresses` that no service, container, peer or virtual IP uses.
    fn unused_among(&self, mut addresses: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        for address in self.rules.services.values().flat_map(|group| &group.backends) {
            addresses.remove(address);
        }
        if addresses.is_empty() {
            return addresses;
        }
        for interface in self.all_endpoints.interfaces() {
            addresses.remove(&interface.address.address);
        }
        addresses.retain(|address| !self.overlays.is_peer_address(*address));
        for address in self.vip_backends() {
            addresses.remove(&address);
        }
        addresses
    }

    /// Returns the namespaces of the containers in `client_scope` that may have connections to this scope's addresses.
    /// A container reaches the addresses of its own scope and, if it is on an overlay network, those of the swarm.
    fn reaching_namespaces(&self, client_scope: NetworkScope) -> Vec<PathBuf> {
        let mut namespaces = Vec::new();
        for record in self.all_endpoints.in_scope(client_scope) {
            let reaches_swarm = self.scope == NetworkScope::Swarm && record.is_on_overlay();
            if client_scope == self.scope || reaches_swarm {
                namespaces.push(record.layout.namespace.clone());
            }
        }
        namespaces
    }

    /// Reads the table back and rebuilds it if it differs from the applied rules. Returns the differences found.
    pub(in crate::actor) fn verify_rules(&mut self, trigger: Trigger) -> Result<Vec<String>, NetworkError> {
        if self.rules.services_known {
            self.reserve_published_ports()?;
        }
        self.refresh_legacy_filters();
        let current_generation =
            generation(self.executor.firewall()).map_err(kernel("read the nftables generation"))?;
        // Reading the table takes time in proportion to the ports. A periodic verification therefore skips it until
        // another process changes the ruleset.
        let after_own_commits = self
            .rules
            .generation
            .map(|verified| verified.wrapping_add(self.rules.commits));
        let has_only_own_changes = current_generation == after_own_commits;
        let may_skip_own_changes = has_only_own_changes && trigger == Trigger::Periodic;
        let is_unchanged = current_generation == self.rules.generation;
        if may_skip_own_changes || is_unchanged || !self.rules.services_known {
            return Ok(Vec::new());
        }
        self.rules.commits = 0;
        let differences = self.check_ruleset()?;
        if !differences.is_empty() {
            self.rules.in_sync = false;
            self.commit_rules(self.rules.applied.clone())?;
        }
        self.update_loopback_nat()?;
        // This is the generation from before the read, so a change that another process made meanwhile is not missed.
        self.rules.generation = current_generation;
        Ok(differences)
    }

    pub(in crate::actor) fn remove_table(&mut self) -> Result<(), NetworkError> {
        let transaction = deletion_only(HostRules::default().rebuild(&self.tag.table()));
        self.executor
            .perform(&NetworkPlan::on_host([Step::Firewall(transaction)]))?;
        self.remove_loopback_nat()?;
        let isolation = deletion_only(isolation_rules(&self.tag.table(), &[]));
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
        let found_chains = found.iter().filter(|chain| chain.table == desired.table);
        let found_rules: u32 = found_chains.map(|chain| chain.uses).sum();
        if found_rules as usize == desired.rule_count() {
            return None;
        }
        if let Err(failure) = self.executor.commit(&desired) {
            self.rules.lacks_bridge_table = true;
            tracing::warn!(error = %failure.error, "{NO_ISOLATION}");
            return None;
        }
        self.rules.lacks_bridge_table = false;
        Some(desired.table)
    }

    /// Rereads the iptables-legacy filters. If that fails, for example while they are being replaced, keeps the
    /// previous ones.
    fn refresh_legacy_filters(&mut self) {
        match legacy_filters() {
            Ok(found) if found == self.rules.legacy => {}
            Ok(found) => {
                self.rules.legacy = found;
                // Make the next verification read the ruleset.
                self.rules.generation = None;
            }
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

    /// Reads the kernel's chains once, and passes them to every check that needs them. Returns the differences found
    /// in the isolation table, which is repaired here, and in the host's table, which the caller must rebuild.
    fn check_ruleset(&mut self) -> Result<Vec<String>, NetworkError> {
        let table = self.tag.table();
        let found = self.read_chains()?;
        self.choose_mesh_backend(&found)?;
        self.check_loopback_nat(&found);
        self.check_counters(&found);
        self.check_fallback_rules(&found)?;
        let mut modified_tables = Vec::new();
        if let Some(recreated) = self.ensure_isolation_table(&found) {
            modified_tables.push(recreated);
        }
        // Mirroring may change the applied rules. `found` was read before that, so take the expected chains now.
        let expected_chains = self.rules.applied.chains();
        self.mirror_input_filters(&found)?;
        let actual_chains: BTreeMap<String, u32> = found
            .into_iter()
            .filter(|chain| chain.table == table)
            .map(|chain| (chain.name, chain.uses))
            .collect();
        if actual_chains != expected_chains {
            modified_tables.push(table);
        }
        let mut differences: Vec<String> = modified_tables
            .iter()
            .map(|table| format!("nftables table {table} was modified by another process"))
            .collect();
        if !actual_chains.is_empty() {
            differences.extend(self.port_differences().map_err(kernel("read the published ports"))?);
        }
        Ok(differences)
    }

    /// Reads the host firewall's input rules. If they have changed, updates the verdicts in the table.
    fn mirror_input_filters(&mut self, found: &[FoundChain]) -> Result<(), NetworkError> {
        let filters = self.read_input_filters(found)?;
        if filters != self.rules.filters {
            warn_about_unsupported_rules(&filters);
            self.rules.filters = filters;
            self.rules.verdicts_current = false;
            self.update_rules()?;
        }
        Ok(())
    }

    /// Reads the published ports of services and containers back, and compares them with the applied rules.
    fn port_differences(&mut self) -> std::io::Result<Vec<String>> {
        let table = self.tag.table();
        let firewall = self.executor.firewall();
        let mut found_services = BTreeMap::new();
        let mut found_host_ports = BTreeMap::new();
        // Each constant has one name per IP family, in the order of `IpFamily::BOTH`.
        for (index, family) in IpFamily::BOTH.into_iter().enumerate() {
            let maps = (SERVICES[index], REFUSED_PORTS[index]);
            for (port, targets) in published(firewall, &table, maps, TARGET_PORTS[index])? {
                found_services.insert((family, port), targets);
            }
            for map in [HOST_PORTS[index], HOST_ADDRESS_PORTS[index]] {
                for (address, port, target) in host_ports(firewall, &table, map)? {
                    found_host_ports.insert((address, (family, port)), vec![target]);
                }
            }
        }

        let applied = &self.rules.applied;
        let mut desired_services = BTreeMap::new();
        for (port, target_port, backends) in applied.service_ports() {
            let mut targets: Vec<Target> = backends.iter().map(|address| (*address, target_port)).collect();
            targets.sort();
            desired_services.insert(port, targets);
        }
        let desired_host_ports = applied
            .host_ports
            .iter()
            .map(|(key, target)| (*key, vec![*target]))
            .collect();

        let mut differences = compare(&desired_services, &found_services, describe_port, describe_target);
        differences.extend(compare(
            &desired_host_ports,
            &found_host_ports,
            |(_, port)| describe_port(port),
            describe_target,
        ));
        Ok(differences)
    }

    /// Writes the table. Then flushes the UDP flows to newly forwarded ports, which would otherwise stay untranslated.
    fn commit_rules(&mut self, desired: HostRules) -> Result<(), NetworkError> {
        let udp_ports = if self.rules.in_sync {
            desired.udp_ports_added_to(&self.rules.applied)
        } else {
            desired.udp_ports_added_to(&HostRules::default())
        };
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

    /// Updates the table incrementally if its contents are known. Rebuilds it if they are not, or if the update fails.
    fn write_table(&mut self, desired: HostRules) -> Result<(), NetworkError> {
        let table = self.tag.table();
        if self.rules.in_sync {
            let transactions = self.rules.applied.difference(&desired, &table);
            let committed = transactions
                .iter()
                .filter(|transaction| !transaction.changes.is_empty())
                .try_for_each(|transaction| self.commit_own(transaction));
            match committed {
                Ok(()) => {
                    self.rules.applied = desired;
                    return Ok(());
                }
                Err(error) => {
                    tracing::warn!(table, %error, "the nftables table was modified externally; rebuilding it");
                }
            }
        }
        self.rules.in_sync = false;
        let transaction = desired.rebuild(&table);
        if let Err(failure) = self.executor.commit(&transaction) {
            let failed_change = failure.position.and_then(|position| transaction.changes.get(position));
            let step = match failed_change {
                Some(change) => format!("change nftables table {table}: {change:?}"),
                None => format!("change nftables table {table}"),
            };
            return Err(NetworkError::Kernel {
                step,
                source: failure.error,
            });
        }
        self.rules.applied = desired;
        self.rules.in_sync = true;
        Ok(())
    }
}

/// Cuts a transaction that rebuilds a table down to its first two changes, which delete the table if it exists.
fn deletion_only(mut rebuild: Transaction) -> Transaction {
    rebuild.changes.truncate(2);
    rebuild
}

/// Returns a group's protocol, and its map from published ports to target ports.
fn ports_of<'a>((&(protocol, _), group): (&PortKey, &'a PortGroup)) -> (PortProtocol, &'a BTreeMap<u16, u16>) {
    (protocol, &group.ports)
}

fn describe_port((family, (protocol, port)): &FamilyPort) -> String {
    let clients = if *family == IpFamily::V6 { " for IPv6" } else { "" };
    format!("published port {port}/{}{clients}", protocol_name(*protocol))
}

fn describe_target((address, port): &Target) -> String {
    SocketAddr::new(*address, *port).to_string()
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
        for rule in rules {
            let Some(ports) = rule.conditions.unsupported_denied_ports(&rule.verdict) else {
                continue;
            };
            tracing::warn!(
                chain,
                ?ports,
                "a host firewall rule denies ports with conditions that Shoal cannot apply to published ports; match only on address, interface or port number"
            );
        }
    }
}
