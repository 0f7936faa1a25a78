//! The host's table: kept as wished, checked, repaired.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use shoal_proto::model::Cidr;

use super::DataPath;
use super::start::kernel;
use super::verify::{NOT_APART, Occasion, compare};
use crate::config::{NetworkScope, stable_hash};
use crate::error::protocol_name;
use crate::firewall::{
    Change, FoundTable, Front, HOST_ADDRESS_PORTS, HOST_PORTS, HostRules, IpFamily, PortKey, REFUSED_PORTS, SERVICES,
    SourceRange, Target, apart_rules, verdicts,
};
use crate::netlink::{
    FoundChain, LegacyFilter, chains, generation, host_ports, input_rules, legacy_filters, published,
};
use crate::plan::{Interface, NetworkPlan, PlacedNetwork, Step};
use crate::state::PlacedEndpoint;
use crate::{Backend, NetworkError, NetworkKind, PublishedService};

/// What the kernel's table holds, as far as it is known.
#[derive(Debug, Default)]
pub(super) struct KnownRules {
    rules: HostRules,
    /// As wished, whether or not a network leads there, by the addresses that tasks were given.
    services: BTreeMap<PortKey, Vec<Target>>,
    /// Tasks that do not answer clients of a family, by the addresses that they were given.
    deaf: BTreeSet<(IpAddr, IpFamily)>,
    /// False after a restart: the table serves what a former run told it, until it is told anew.
    services_known: bool,
    /// False once the table and `rules` may differ.
    trusted: bool,
    /// Rules of others for what is for the host itself.
    filters: Vec<FoundTable>,
    /// As they were found last: they have no generation.
    legacy: Vec<LegacyFilter>,
    /// Of all tables, when this one was last found well.
    generation: Option<u32>,
    /// Transactions of this thread since then: each counts the generation up by one.
    commits: u32,
    /// There were some since the last look.
    is_changing: bool,
    /// The kernel refuses the table of bridges.
    pub(super) lacks_bridge_table: bool,
}

impl KnownRules {
    /// Whether what the table is told is all that it holds.
    pub(super) fn are_known(&self) -> bool {
        self.services_known
    }

    /// What the table was told.
    pub(super) fn wished(&self) -> &HostRules {
        &self.rules
    }
}

impl DataPath<'_> {
    /// Takes over the table of a former run as it is, or makes it.
    pub(super) fn start_rules(&mut self) -> Result<(), NetworkError> {
        self.look_at_legacy();
        let found = self.found_chains()?;
        warn_of_drops(&found);
        self.keep_apart(&found);
        self.rules.filters = self.found_filters(&found)?;
        warn_of_unkept(&self.rules.filters);
        let table = self.tag.table();
        self.rules.trusted = found.iter().any(|chain| chain.table == table);
        if self.rules.trusted {
            self.rules.rules = self.wished_rules();
        } else {
            self.rules.services_known = true;
            self.update_rules()?;
        }
        self.weigh_filters(&found)
    }

    /// Brings the table up to date with networks and endpoints.
    pub(super) fn update_rules(&mut self) -> Result<(), NetworkError> {
        self.commit_rules(self.wished_rules())?;
        self.update_homing()?;
        self.update_mesh()
    }

    pub(super) fn set_services(&mut self, services: &[PublishedService]) -> Result<(), NetworkError> {
        let wished = self.wished_services(services)?;
        let former = std::mem::replace(&mut self.rules.services, wished);
        let former_deaf = std::mem::replace(&mut self.rules.deaf, deaf(services));
        self.look_at_fronts();
        // What a former run told the table can't be asked, so it is built anew.
        self.rules.trusted &= self.rules.services_known;
        if let Err(error) = self.commit_rules(self.wished_rules()) {
            self.rules.services = former;
            self.rules.deaf = former_deaf;
            return Err(error);
        }
        self.rules.services_known = true;
        self.update_mesh()?;
        self.forget_connections(former.into_values().flatten().map(|(address, _)| address));
        Ok(())
    }

    /// What services publish, whoever has it on this host.
    pub(super) fn published_ports(&self) -> impl Iterator<Item = PortKey> {
        self.rules.services.keys().copied()
    }

    /// Has connections to those of these addresses forgotten that no service, container or peer has any more.
    pub(super) fn forget_connections(&mut self, addresses: impl IntoIterator<Item = IpAddr>) {
        let mut gone: BTreeSet<IpAddr> = addresses.into_iter().collect();
        if !self.rules.services_known || self.networks.keys().any(|id| !self.peers.contains_key(id)) {
            // Not all of them are known yet; what is wrong then is found when they are told.
            return;
        }
        for (address, _) in self.rules.services.values().flatten() {
            gone.remove(address);
        }
        for interface in self.all_endpoints.values().flat_map(|placed| &placed.place.interfaces) {
            gone.remove(&interface.address.address);
        }
        gone.retain(|address| !self.peers.values().any(|peers| peers.contains_key(address)));
        gone.retain(|address| !self.beside.values().any(|others| others.contains(address)));
        for address in self.addresses_named() {
            gone.remove(&address);
        }
        // The addresses beside these are gone with them.
        let beside = |address: &IpAddr| self.reached(*address, IpFamily::V6);
        let of_ipv6: Vec<IpAddr> = gone.iter().filter_map(beside).collect();
        gone.extend(of_ipv6);
        if !gone.is_empty() {
            let of_tasks = self.all_endpoints.values().filter(|placed| placed.scope == NetworkScope::Swarm);
            let standalone = self.all_endpoints.values().filter(|placed| placed.scope == NetworkScope::Local);
            // Only the containers that could reach these addresses have connections to them.
            let is_affected = |placed: &&PlacedEndpoint| {
                placed.scope == self.scope || (self.scope == NetworkScope::Swarm && placed.is_on_overlay())
            };
            let namespace = |placed: &PlacedEndpoint| placed.place.namespace.clone();
            let of_tasks = of_tasks.filter(is_affected).map(namespace).collect();
            let standalone = standalone.filter(is_affected).map(namespace).collect();
            self.executor.forget_connections(gone, of_tasks, standalone);
        }
    }

    /// Reads the table back, and makes it anew when it is not what it was told to be. Says what differed.
    pub(super) fn verify_rules(&mut self, occasion: Occasion) -> Result<Vec<String>, NetworkError> {
        if self.rules.services_known && self.hold_fronts() {
            self.update_rules()?;
        }
        self.look_at_legacy();
        let now = generation(self.executor.firewall()).map_err(kernel("read the nftables generation"))?;
        // With hundreds of ports, reading holds up changes for tens of milliseconds: it waits for a lull, unless
        // somebody else was at the tables.
        let is_own = now == self.rules.generation.map(|known| known.wrapping_add(self.rules.commits));
        let can_wait = std::mem::take(&mut self.rules.is_changing) && is_own && occasion == Occasion::Routine;
        if can_wait || now == self.rules.generation || !self.rules.services_known {
            return Ok(Vec::new());
        }
        let found = self.differences_of_rules()?;
        if !found.is_empty() {
            self.rules.trusted = false;
            self.commit_rules(self.rules.rules.clone())?;
        }
        self.update_homing()?;
        self.rules.generation = generation(self.executor.firewall()).map_err(kernel("read the nftables generation"))?;
        self.rules.commits = 0;
        Ok(found)
    }

    pub(super) fn remove_table(&mut self) -> Result<(), NetworkError> {
        let mut transaction = HostRules::default().whole(&self.tag.table());
        // The first two changes remove the table whether it is there or not.
        transaction.changes.truncate(2);
        self.executor.perform(&NetworkPlan::on_host([Step::Firewall(transaction)]))?;
        self.remove_homing()?;
        let mut apart = apart_rules(&self.tag.table());
        apart.changes.truncate(2);
        if let Err(refusal) = self.executor.commit(&apart) {
            tracing::debug!(error = %refusal.error, "no table of bridges was removed");
        }
        // Nothing is wished any more, so nothing is verified.
        *self.rules = KnownRules::default();
        Ok(())
    }

    /// Makes the table of bridges, unless it was found whole. Its name, if it was made.
    fn keep_apart(&mut self, found: &[FoundChain]) -> Option<String> {
        let wished = apart_rules(&self.tag.table());
        let rules = wished.changes.iter().filter(|change| matches!(change, Change::Rule(_))).count();
        let stands = found.iter().any(|chain| chain.table == wished.table && chain.uses as usize == rules);
        let made = (!stands).then(|| self.executor.commit(&wished))?;
        self.rules.lacks_bridge_table = made.is_err();
        made.inspect_err(|refusal| tracing::warn!(error = %refusal.error, "{NOT_APART}")).ok().map(|()| wished.table)
    }

    /// What can't be read, as while somebody replaces it, stays as it was found before.
    fn look_at_legacy(&mut self) {
        match legacy_filters() {
            Ok(found) if found == self.rules.legacy => {}
            Ok(found) => (self.rules.legacy, self.rules.generation) = (found, None),
            Err(error) => tracing::warn!(%error, "the filters of iptables-legacy can't be read"),
        }
    }

    fn found_chains(&mut self) -> Result<Vec<FoundChain>, NetworkError> {
        let mut found = chains(self.executor.firewall()).map_err(kernel("list nftables chains"))?;
        found.extend(self.rules.legacy.iter().map(|filter| filter.forward.clone()));
        Ok(found)
    }

    fn found_filters(&mut self, chains: &[FoundChain]) -> Result<Vec<FoundTable>, NetworkError> {
        let found = input_rules(self.executor.firewall(), chains);
        let mut found = found.map_err(kernel("read the rules of the host's filters"))?;
        found.extend(self.rules.legacy.iter().map(|filter| filter.input.clone()));
        Ok(found)
    }

    fn differences_of_rules(&mut self) -> Result<Vec<String>, NetworkError> {
        let table = self.tag.table();
        let found = self.found_chains()?;
        self.weigh_filters(&found)?;
        self.check_homing(&found);
        self.check_detours(&found)?;
        let mut changed = Vec::from_iter(self.keep_apart(&found));
        // What is found now is what this table was told before it takes up the host's other rules.
        let told = self.rules.rules.chains();
        let filters = self.found_filters(&found)?;
        if filters != self.rules.filters {
            warn_of_unkept(&filters);
            self.rules.filters = filters;
            self.update_rules()?;
        }
        let found: BTreeMap<String, u32> =
            found.into_iter().filter(|chain| chain.table == table).map(|chain| (chain.name, chain.uses)).collect();
        changed.extend((found != told).then_some(table));
        let mut differences: Vec<String> =
            changed.iter().map(|table| format!("nftables table {table} was changed by someone else")).collect();
        if !found.is_empty() {
            differences.extend(self.differences_of_ports().map_err(kernel("read the published ports"))?);
        }
        Ok(differences)
    }

    fn differences_of_ports(&mut self) -> std::io::Result<Vec<String>> {
        let (table, firewall) = (self.tag.table(), self.executor.firewall());
        let (mut services, mut singles) = (BTreeMap::new(), BTreeMap::new());
        for (place, family) in IpFamily::BOTH.into_iter().enumerate() {
            let found = published(firewall, &table, (SERVICES[place], REFUSED_PORTS[place]))?;
            services.extend(found.into_iter().map(|(key, targets)| ((family, key), targets)));
            for map in [HOST_PORTS[place], HOST_ADDRESS_PORTS[place]] {
                let found = host_ports(firewall, &table, map)?.into_iter();
                singles.extend(found.map(|(address, key, target)| ((address, (family, key)), vec![target])));
            }
        }
        let name = |(family, (protocol, port)): &Front| {
            let clients = if *family == IpFamily::V6 { " for IPv6" } else { "" };
            format!("published port {port}/{}{clients}", protocol_name(*protocol))
        };
        let target = |(address, port): &Target| SocketAddr::new(*address, *port).to_string();
        let mut wished = self.rules.rules.services.clone();
        wished.values_mut().for_each(|targets| targets.sort_unstable());
        let mut differences = compare(&wished, &services, name, target);
        let wished = self.rules.rules.host_ports.iter().map(|(key, target)| (*key, vec![*target])).collect();
        differences.extend(compare(&wished, &singles, |(_, front)| name(front), target));
        Ok(differences)
    }

    fn commit_rules(&mut self, wished: HostRules) -> Result<(), NetworkError> {
        let table = self.tag.table();
        if self.rules.trusted {
            let steps = self.rules.rules.difference(&wished, &table);
            let mut steps = steps.iter().filter(|step| !step.changes.is_empty());
            let count = steps.clone().count() as u32;
            match steps.try_for_each(|step| self.executor.commit(step)) {
                Ok(()) => {
                    self.rules.rules = wished;
                    self.rules.commits = self.rules.commits.wrapping_add(count);
                    self.rules.is_changing |= count > 0;
                    return Ok(());
                }
                Err(refusal) => {
                    tracing::warn!(table, error = %refusal.error, "the nftables table is not as it was told; making it anew");
                }
            }
        }
        self.rules.trusted = false;
        let transaction = wished.whole(&table);
        self.executor.commit(&transaction).map_err(|refusal| NetworkError::Kernel {
            step: match refusal.position.and_then(|position| transaction.changes.get(position)) {
                Some(change) => format!("change nftables table {table}: {change:?}"),
                None => format!("change nftables table {table}"),
            },
            source: refusal.error,
        })?;
        self.rules.rules = wished;
        self.rules.trusted = true;
        Ok(())
    }

    fn wished_rules(&self) -> HostRules {
        let mut services = self.led_services();
        let mut host_ports = self.led_host_ports();
        for (address, key) in self.fronts.taken_addresses() {
            let front = (IpFamily::of(address), key);
            // Led where they went, before any service has them.
            host_ports.insert((Some(address), front), (address, key.1));
            // A refusal goes by the port alone, and would meet the server's clients too.
            services.retain(|other, targets| *other != front || !targets.is_empty());
        }
        let fronts = services.keys().chain(host_ports.keys().map(|(_, front)| front));
        let verdicts = fronts.map(|front| (*front, verdicts(&self.rules.filters, *front)));
        let verdicts = verdicts.filter(|(_, verdicts)| !verdicts.is_empty()).collect();
        HostRules {
            ranges: self.source_ranges(),
            locals: self.local_ranges(),
            isolated: self.isolated_bridges(),
            host_ports,
            services,
            tunnel: self.tunnel_guard(),
            overlay_port: self.overlay_port,
            verdicts,
        }
    }

    /// Bridges on which the host has an address of IPv6, and from which it is answered.
    pub(super) fn bridges_of_ipv6(&self) -> BTreeSet<String> {
        let ranges = self.source_ranges().into_iter().map(|range| (range.link, range.subnet));
        let locals = self.local_ranges().into_iter().map(|range| (range.link, range.subnet));
        ranges.chain(locals).filter(|(_, subnet)| subnet.address.is_ipv6()).map(|(link, _)| link).collect()
    }

    /// The subnets of containers whose bridges this host has an address on.
    fn source_ranges(&self) -> Vec<SourceRange> {
        let mut ranges = Vec::new();
        if self.scope == NetworkScope::Swarm {
            for subnet in std::iter::once(self.bridge.subnet).chain(self.bridge.beside) {
                let (link, subnet) = (self.bridge.name.clone(), subnet.network());
                ranges.push(SourceRange { link, subnet, hides_clients: false });
            }
        }
        for network in self.networks.values().filter(|network| network.wish.kind == NetworkKind::Ingress) {
            let range = |subnet: Cidr| SourceRange {
                link: network.bridge.clone(),
                subnet: subnet.network(),
                hides_clients: !self.keeps_clients,
            };
            ranges.extend(network.wish.subnets().map(range));
        }
        ranges
    }

    /// Ports of single containers: each by the addresses that it has where it is reached.
    fn led_host_ports(&self) -> BTreeMap<(Option<IpAddr>, Front), Target> {
        let mut led = BTreeMap::new();
        for endpoint in self.endpoints() {
            let addresses = || endpoint.place.primary().into_iter().flat_map(Interface::addresses);
            for port in &endpoint.endpoint.host_ports {
                let host = port.host_ip.filter(|host| !host.is_unspecified());
                for Cidr { address, .. } in addresses() {
                    if host.is_none_or(|host| host.is_ipv4() == address.is_ipv4()) {
                        let front = (IpFamily::of(address), (port.protocol, port.published));
                        led.insert((host, front), (address, port.target));
                    }
                }
            }
        }
        led
    }

    /// Published ports for both families, as far as a network leads to their tasks: a target that none leads to would leave
    /// by the default route.
    fn led_services(&self) -> BTreeMap<Front, Vec<Target>> {
        let meshes = || self.networks.values().filter(|network| network.wish.kind == NetworkKind::Ingress);
        let mut families = vec![IpFamily::V4];
        families.extend(meshes().any(|network| network.wish.has_ipv6()).then_some(IpFamily::V6));
        let mut led = BTreeMap::new();
        for (key, targets) in self.rules.services.iter().filter(|(key, _)| !self.fronts.is_taken(key)) {
            for family in &families {
                let reached = |(address, port): &Target| Some((self.reached(*address, *family)?, *port));
                let hears = |(address, _): &&Target| !self.rules.deaf.contains(&(*address, *family));
                // Where nobody does, each refuses at once.
                let is_heard = targets.iter().any(|target| hears(&target));
                let led_to = targets.iter().filter(|target| !is_heard || hears(target)).filter_map(reached);
                led.insert((*family, *key), led_to.collect());
            }
        }
        led
    }

    /// The address of a family under which whoever was given an address is reached by a network of this host.
    fn reached(&self, given: IpAddr, family: IpFamily) -> Option<IpAddr> {
        let on_it = |network: &&PlacedNetwork| network.wish.subnets().any(|subnet| subnet.contains(given));
        let network = self.networks.values().find(on_it)?;
        network.wish.with_beside([given]).find(|address| IpFamily::of(*address) == family)
    }

    fn wished_services(&self, services: &[PublishedService]) -> Result<BTreeMap<PortKey, Vec<Target>>, NetworkError> {
        let mut wished = BTreeMap::new();
        for service in services {
            let mut addresses: Vec<_> =
                service.backends.iter().map(|backend| (backend.task_id, backend.address)).collect();
            addresses.sort_unstable();
            for port in &service.ports {
                let mut targets: Vec<Target> = addresses.iter().map(|(_, address)| (*address, port.target)).collect();
                if !targets.is_empty() {
                    // Hosts begin at different backends, or the first would get every host's first connection.
                    let start = stable_hash(format!("{} {}", self.swarm.node_id, port.published).as_bytes());
                    let count = targets.len() as u64;
                    targets.rotate_left((start % count) as usize);
                }
                if port.published == 0 || wished.insert((port.protocol, port.published), targets).is_some() {
                    return Err(NetworkError::Invalid {
                        field: "published port",
                        value: port.published.to_string(),
                        remedy: "give each service a port of its own, 1 to 65535",
                    });
                }
            }
        }
        Ok(wished)
    }
}

/// Tasks that do not listen for clients of a family.
fn deaf(services: &[PublishedService]) -> BTreeSet<(IpAddr, IpFamily)> {
    let backends = services.iter().flat_map(|service| &service.backends);
    let of = |backend: &Backend| {
        let family = IpFamily::BOTH.into_iter().find(|family| !backend.listening.hears(*family == IpFamily::V4));
        family.map(|family| (backend.address, family))
    };
    backends.filter_map(of).collect()
}

/// Another table's filter drops what ours lets pass: nothing of ours can change that.
fn warn_of_drops(found: &[FoundChain]) {
    for chain in found.iter().filter(|chain| chain.drops_forwarded) {
        tracing::warn!(
            table = chain.table,
            chain = chain.name,
            "a filter of this host drops forwarded packets by default: what containers send out needs a rule there that accepts it"
        );
    }
}

/// A published port is open to whom these rules refuse.
fn warn_of_unkept(found: &[FoundTable]) {
    for (chain, rules) in found.iter().flat_map(|table| &table.chains) {
        for ports in rules.iter().filter_map(|rule| rule.asks.unkept(&rule.verdict)) {
            tracing::warn!(
                chain,
                ?ports,
                "a rule of this host's filters refuses ports under conditions that published ports are not held to: refuse \
                 them by address, link or number"
            );
        }
    }
}
