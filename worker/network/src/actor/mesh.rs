//! Published ports led by programs on the host's links: whether they do, on which links they stand, where they lead.
//!
//! The host's table does the same for what the programs leave: clients on this very host, kernels and hosts without
//! them, packets that are out of the ordinary. Packets that programs lead meet no filter of the host, so that is done
//! where no filter has a say, where a filter drops every forwarded packet that it does not know, or where it was asked
//! for; and not where IPsec seals packets, which those would miss. Leaves maps and programs to `ebpf`, the wish to `rules`. Invariant: a connection goes on the way that it began.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use nix::net::if_::if_nametoindex;

use super::DataPath;
use super::start::{kernel, underlay_link};
use super::verify::compare;
use crate::config::{NetworkScope, tag_of_link};
use crate::ebpf::{
    EbpfError, Face, Hosts, Judgements, MeshPlace, MeshPort, MeshPrograms, MeshTables, OF_HOSTS, OwnClients, PortHalf,
    PortKind, PortSays, PublishedSets, RECALLS_HOSTS, Relays, Tunnel, VERDICTS_MAX, leave_link,
};
use crate::executor::Executor;
use crate::firewall::{Front, HostRules, PortVerdict, Target};
use crate::netlink::{FoundChain, seals_packets};
use crate::plan::{Interface, InterfaceRole, TunnelPlace};
use crate::{AttachmentNetwork, LocalMedium, MacAddress, Mechanism, NetworkConfig, NetworkError, NetworkKind};

/// The programs, and what their maps hold.
#[derive(Debug, Default)]
pub(super) struct MeshForwarding {
    mechanism: Mechanism,
    programs: Option<MeshPrograms>,
    /// None: unknown, because telling it failed half-way.
    told: Option<MeshTables>,
    /// New connections are led by programs, and not by rules.
    leads: bool,
    /// Programs of a former build may still stand on links.
    former_left: bool,
    /// Links that a program was put on by this run.
    stands: BTreeSet<String>,
    /// The bridges that lead to tasks with published ports, and their indices, as they were last seen.
    faces: BTreeMap<String, (u32, Face)>,
    /// The other links, and their indices.
    outer: BTreeMap<String, u32>,
    judgements: Judgements,
    filters: Filters,
    relays: Relays,
    /// None: unknown, because a former run told it, or telling it failed half-way.
    hosts: Option<Hosts>,
    /// The other hosts' addresses on the ingress network, once they were told.
    other_hosts: Option<BTreeSet<IpAddr>>,
    /// Ports of bridges that a program was put on by this run.
    relaying: BTreeSet<String>,
}

/// What filters of others do to forwarded packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Filters {
    /// One drops all that it does not know.
    drop: bool,
    /// One has rules.
    judge: bool,
    /// IPsec seals some packets.
    seal: bool,
}

impl MeshForwarding {
    pub(super) fn open(
        scope: NetworkScope,
        mechanism: Mechanism,
        config: &NetworkConfig,
        executor: &mut Executor,
    ) -> Result<Self, NetworkError> {
        let open = |executor: &mut Executor| {
            let programs = MeshPrograms::open(&config.directory(scope), config.tag(scope))?;
            let told = Some(programs.shown()?);
            let tended = executor.tend_mesh(scope, programs.flows()?);
            tended.map_err(|source| EbpfError::File { what: "reach the thread that deletes".to_owned(), source })?;
            Ok(Self { mechanism, programs: Some(programs), told, former_left: true, ..Self::default() })
        };
        match (mechanism, open) {
            (Mechanism::Nftables, _) => Ok(Self::default()),
            (Mechanism::Ebpf, open) => open(executor).map_err(failed("load the programs of published ports")),
            (Mechanism::Auto, open) => open(executor).or_else(|error: EbpfError| {
                let error = &error as &dyn std::error::Error;
                tracing::info!(error, "published ports are led by nftables: eBPF can't do it here");
                Ok(Self::default())
            }),
        }
    }

    pub(super) fn has_programs(&self) -> bool {
        self.programs.is_some()
    }

    fn lead(&mut self, wished: &PublishedSets) -> Result<(), EbpfError> {
        let Some(programs) = &mut self.programs else { return Ok(()) };
        let told = match self.told.take() {
            Some(told) => told,
            None => programs.shown()?,
        };
        let (changes, newer) = told.difference(wished);
        programs.perform(&changes)?;
        self.told = Some(newer);
        Ok(())
    }

    /// Puts the programs on links, where they may stand already. Says which of them were gone that this run put there.
    fn stand(&mut self, links: &[(String, MeshPlace)]) -> Result<Vec<String>, EbpfError> {
        let Some(programs) = &mut self.programs else { return Ok(Vec::new()) };
        let mut gone = Vec::new();
        for (link, place) in links {
            let stood = programs.stand_on(link, *place)?;
            if !self.stands.insert(link.clone()) && !stood {
                gone.push(format!("link {link}: its program for published ports was gone"));
            }
        }
        self.stands.retain(|name| links.iter().any(|(link, _)| link == name));
        Ok(gone)
    }
}

impl DataPath<'_> {
    /// Decides by the filters that there are whether programs lead new connections.
    pub(super) fn weigh_filters(&mut self, found: &[FoundChain]) -> Result<(), NetworkError> {
        self.weigh(Filters::of(found))
    }

    fn weigh(&mut self, filters: Filters) -> Result<(), NetworkError> {
        let filters = Filters { seal: seals_packets().map_err(kernel("count IPsec policies"))?, ..filters };
        let leads = self.mesh.programs.is_some()
            && match self.mesh.mechanism {
                Mechanism::Nftables => false,
                Mechanism::Ebpf => true,
                // What is dropped whatever it is, nothing decides on; and what nobody judges.
                Mechanism::Auto => !filters.seal && (filters.drop || !filters.judge),
            };
        // Without the clients' addresses, answers come back by rules alone.
        let leads = leads && self.keeps_clients;
        if (leads, filters) == (self.mesh.leads, self.mesh.filters) {
            return Ok(());
        }
        tracing::info!(
            programs = leads,
            ?filters,
            "new connections to published ports are led by programs, or by rules"
        );
        self.mesh.leads = leads;
        self.mesh.filters = filters;
        self.update_links()
    }

    /// Has programs stand on the links that there are now.
    pub(super) fn update_links(&mut self) -> Result<(), NetworkError> {
        if self.mesh.leads {
            self.stand_on_links()?;
        }
        self.update_relays()?;
        self.update_mesh()
    }

    /// Brings the programs up to date with rules and peers.
    pub(super) fn update_mesh(&mut self) -> Result<(), NetworkError> {
        if !self.rules.are_known() || self.mesh.programs.is_none() {
            return Ok(());
        }
        let judgements = self.wished_judgements();
        if judgements != self.mesh.judgements
            && let Some(programs) = &mut self.mesh.programs
        {
            programs.set_judgements(&judgements).map_err(failed("tell the programs whom filters refuse"))?;
            self.mesh.judgements = judgements;
        }
        let wished = self.wished_ports();
        self.mesh.lead(&wished).map_err(failed("lead published ports to tasks"))?;
        if self.mesh.former_left { self.replace_former() } else { Ok(()) }
    }

    /// Has no program of a former build stand on a link any more: nobody tells those anything.
    fn replace_former(&mut self) -> Result<(), NetworkError> {
        let failed = || failed("remove the programs of a former build");
        let Some(programs) = &self.mesh.programs else { return Ok(()) };
        if programs.has_former().map_err(failed())? {
            self.stand_on_links()?;
        }
        let Some(programs) = &self.mesh.programs else { return Ok(()) };
        programs.remove_former().map_err(failed())?;
        self.mesh.former_left = false;
        Ok(())
    }

    /// Reads back where published ports lead and on which links programs stand; says what differed.
    pub(super) fn verify_mesh(&mut self) -> Result<Vec<String>, NetworkError> {
        // Nothing tells of IPsec policies that come and go.
        self.weigh(self.mesh.filters)?;
        self.update_relays()?;
        let mut differences = self.stand_on_ports()?;
        if !self.mesh.leads || !self.rules.are_known() {
            return Ok(differences);
        }
        differences.extend(self.stand_on_links()?);
        let wished = self.wished_ports();
        let Some(programs) = &self.mesh.programs else { return Ok(differences) };
        let found = programs.shown().map_err(failed("read the published ports"))?;
        let shown = found.sets();
        if shown != wished {
            let name = |port: &MeshPort| format!("published port {port}");
            let tasks = |sets: &PublishedSets| -> BTreeMap<MeshPort, Vec<String>> {
                let named = |(port, (says, tasks)): (&MeshPort, &(PortSays, Vec<IpAddr>))| {
                    (*port, tasks.iter().map(|task| format!("{task} {says}")).collect())
                };
                sets.iter().map(named).collect()
            };
            differences.extend(compare(&tasks(&wished), &tasks(&shown), name, String::clone));
            self.mesh.told = Some(found);
            self.mesh.lead(&wished).map_err(failed("lead published ports to tasks"))?;
        }
        Ok(differences)
    }

    /// Takes what a former run's programs may be off all links, where rules lead now: nobody tells those anything any more.
    pub(super) fn remove_former_mesh(&mut self) -> Result<(), NetworkError> {
        if self.mesh.programs.is_none() {
            let links = self.executor.routes.links().map_err(kernel("list links"))?;
            links.iter().for_each(|link| leave_link(&link.name, self.tag));
        }
        Ok(())
    }

    /// Takes the programs off all links, when nothing of this daemon is to stay.
    pub(super) fn remove_mesh(&mut self) {
        for link in &self.mesh.stands {
            leave_link(link, self.tag);
        }
        *self.mesh = MeshForwarding::default();
    }

    fn stand_on_links(&mut self) -> Result<Vec<String>, NetworkError> {
        self.mesh.faces = self.found_faces()?;
        let outer = self.executor.routes.addressed_links().map_err(kernel("list addresses"))?;
        let outer = outer
            .into_iter()
            .filter(|link| !self.tag.owns_link(&link.name) && !self.mesh.faces.contains_key(&link.name));
        self.mesh.outer = outer.map(|link| (link.name, link.index)).collect();
        // The way to the world leads over no bridge of containers, whichever scope has it.
        let (mac, subnet) = (MacAddress([0; 6]), self.bridge.subnet);
        let closed = Face { mac, mtu: 0, subnet, subnet6: None, masquerades: None };
        let others = self.mesh.outer.iter().filter(|(name, _)| tag_of_link(name).is_some());
        let faces = self.mesh.faces.values().copied().chain(others.map(|(_, index)| (*index, closed))).collect();
        let tunnels = self.overlay_port.map(TunnelPlace::clear_ports).unwrap_or_default();
        if let Some(programs) = &mut self.mesh.programs {
            programs.set_faces(&faces, tunnels).map_err(failed("tell the programs the bridges"))?;
            // After an upgrade, the old programs serve published ports until the new maps can be filled.
            if !self.rules.are_known() && programs.has_former().map_err(failed("list pinned eBPF programs"))? {
                return Ok(Vec::new());
            }
        }
        let outer = self.mesh.outer.keys().map(|name| (name.clone(), MeshPlace::Outer));
        let bridges = self.mesh.faces.keys().map(|name| (name.clone(), MeshPlace::Bridge));
        let links: Vec<(String, MeshPlace)> = outer.chain(bridges).collect();
        self.mesh.stand(&links).map_err(failed("put the programs of published ports on links"))
    }

    fn found_faces(&mut self) -> Result<BTreeMap<String, (u32, Face)>, NetworkError> {
        let half = if self.scope == NetworkScope::Local { PortHalf::Upper } else { PortHalf::Lower };
        let masquerades = self.mesh.filters.drop.then_some(half);
        let ingress = self.networks.values().filter(|network| network.wish.kind == NetworkKind::Ingress);
        let ingress = ingress.filter_map(|network| {
            let mac = MacAddress::of(network.wish.node_address?);
            let (mtu, subnet) = (network.mtu, network.wish.subnet);
            let subnet6 = network.wish.subnets().find(|subnet| subnet.address.is_ipv6());
            Some((network.bridge.clone(), Face { mac, mtu, subnet, subnet6, masquerades }))
        });
        let (mac, mtu) = (MacAddress::of(self.bridge.gateway.address), self.bridge.mtu);
        let (subnet, subnet6) = (self.bridge.subnet, self.bridge.beside);
        let own = (self.bridge.name.clone(), Face { mac, mtu, subnet, subnet6, masquerades });
        // Those that the host has an address of IPv4 on.
        let bridges = self.locals().filter(|local| local.wish.medium == LocalMedium::Bridge);
        let locals = bridges.filter(|local| local.wish.subnet.address.is_ipv4()).map(|local| {
            let (mac, subnet) = (MacAddress::of(local.wish.gateway), local.wish.subnet);
            let masquerades = masquerades.filter(|_| local.wish.masquerade && !local.wish.internal);
            let subnet6 = local.wish.subnet_in(false).map(|part| part.subnet);
            (local.bridge.clone(), Face { mac, mtu: local.mtu, subnet, subnet6, masquerades })
        });
        let mut faces = BTreeMap::new();
        for (name, face) in ingress.chain([own]).chain(locals).collect::<Vec<_>>() {
            let link = self.executor.routes.find_link(&name).map_err(kernel("find a bridge"))?;
            faces.extend(link.map(|link| (name, (link.index, face))));
        }
        Ok(faces)
    }

    /// Has frames handed from port to port past the bridges: where programs lead, because that costs less; where they
    /// would have to pass filters of others; and for the ingress network, whose answers go to the host that asked.
    pub(super) fn update_relays(&mut self) -> Result<(), NetworkError> {
        let filtered = (self.mesh.filters.drop || self.mesh.filters.judge) && bridged_packets_are_filtered();
        let answers = self.keeps_clients && self.networks.values().any(|one| one.wish.kind == NetworkKind::Ingress);
        let needed = self.mesh.leads || filtered || answers;
        if self.mesh.programs.is_none() || (!needed && self.mesh.relays == Relays::default()) {
            return Ok(());
        }
        let (relays, names) = if needed { self.wished_relays()? } else { Default::default() };
        let Some(programs) = &mut self.mesh.programs else { return Ok(()) };
        let differ = relays != self.mesh.relays;
        if differ {
            programs.set_relays(&relays).map_err(failed("tell the programs who is on which bridge"))?;
            self.mesh.relays = relays;
        }
        self.mesh.relaying.retain(|name| names.contains(name));
        for name in names {
            if !self.mesh.relaying.contains(&name) {
                programs.stand_on(&name, MeshPlace::Port).map_err(failed("put a program on a bridge's port"))?;
                self.mesh.relaying.insert(name);
            }
        }
        if differ { self.update_hosts() } else { Ok(()) }
    }

    /// Tasks may send to these addresses of the ingress network, and to no other.
    pub(super) fn set_other_hosts(&mut self, hosts: BTreeSet<IpAddr>) -> Result<(), NetworkError> {
        let former = self.mesh.other_hosts.replace(hosts);
        if former == self.mesh.other_hosts { Ok(()) } else { self.update_relays() }
    }

    /// Tells the programs who is on which host, for networks whose frames they may wrap.
    pub(super) fn update_hosts(&mut self) -> Result<(), NetworkError> {
        let wished = self.wished_hosts();
        let Some(programs) = &mut self.mesh.programs else { return Ok(()) };
        let told = self.mesh.hosts.take();
        programs.set_hosts(told.as_ref(), &wished).map_err(failed("tell the programs who is on which host"))?;
        self.mesh.hosts = Some(wished);
        Ok(())
    }

    fn wished_hosts(&self) -> Hosts {
        let mut hosts = Hosts::new();
        for network in self.networks.values() {
            let bridge = if_nametoindex(network.bridge.as_str()).unwrap_or_default();
            let wraps = self.mesh.relays.tunnels.get(&bridge).is_some_and(|tunnel| tunnel.host.is_some());
            let peers = self.peers.get(&network.wish.id).into_iter().flatten();
            let peers = peers.filter(|(_, host)| wraps && self.is_plain_way(**host));
            hosts.extend(peers.filter_map(|(address, host)| match host {
                IpAddr::V4(host) => Some(((bridge, MacAddress::of(*address)), *host)),
                IpAddr::V6(_) => None,
            }));
        }
        hosts
    }

    /// Puts the programs of bridges' ports back where they are gone, and says where.
    pub(super) fn stand_on_ports(&mut self) -> Result<Vec<String>, NetworkError> {
        let Some(programs) = &mut self.mesh.programs else { return Ok(Vec::new()) };
        let mut gone = Vec::new();
        for name in &self.mesh.relaying {
            if !programs.stand_on(name, MeshPlace::Port).map_err(failed("put a program on a bridge's port"))? {
                gone.push(format!("link {name}: its program for bridged frames was gone"));
            }
        }
        Ok(gone)
    }

    /// Who is on which overlay network's bridge, and the names of all ports.
    fn wished_relays(&mut self) -> Result<(Relays, Vec<String>), NetworkError> {
        let address = self.swarm.data_path_addr;
        let is_here = underlay_link(self.executor, address)?.is_some();
        let underlay = match address {
            IpAddr::V4(address) if is_here && !self.mesh.filters.seal => Some(address),
            _ => None,
        };
        // One that is gone has none.
        let index = |name: &str| if_nametoindex(name).ok();
        let (mut relays, mut names) = (Relays::default(), Vec::new());
        for network in self.networks.values() {
            let tunnel = network.tunnel.as_ref().and_then(|name| Some((name, index(name)?)));
            let (Some(bridge), Some((name, tunnel))) = (index(&network.bridge), tunnel) else { continue };
            let own = MacAddress::of(network.wish.node_address.unwrap_or(network.wish.subnet.address));
            let host = underlay.filter(|_| !network.wish.encrypted);
            let (vni, port) = (network.wish.vni, network.wish.data_path_port);
            let own_clients = if self.mesh.leads { OwnClients::ByPrograms } else { OwnClients::ByRules };
            let is_mesh = network.wish.kind == NetworkKind::Ingress;
            let kind = if is_mesh { PortKind::MeshTunnel(own_clients) } else { PortKind::Tunnel };
            relays.ports.insert(tunnel, (bridge, kind));
            relays.tunnels.insert(bridge, Tunnel { link: tunnel, vni, host, port, kind });
            relays.stations.insert((bridge, own), 0);
            if let Some(hosts) = self.mesh.other_hosts.as_ref().filter(|_| is_mesh) {
                let hosts = hosts.iter().copied().map(MacAddress::of).chain([MacAddress([0; 6])]);
                relays.stations.extend(hosts.map(|host| ((bridge | OF_HOSTS, host), 0)));
            }
            names.push(name.clone());
        }
        let own = self.all_endpoints.values().flat_map(|placed| &placed.place.interfaces).filter(|one| !one.detached);
        let own =
            own.filter(|one| matches!(one.network, AttachmentNetwork::Overlay(id) if self.networks.contains_key(&id)));
        let own = own.map(|interface| {
            let recalls = matches!(interface.role, InterfaceRole::Ingress { recalls_hosts: true, .. });
            let flag = if recalls { RECALLS_HOSTS } else { 0 };
            (&interface.bridge, &interface.link, interface.address.address, flag)
        });
        for (bridge, name, address, flag) in own {
            let places = (index(bridge), index(name));
            let (Some(bridge), Some(link)) = places else { continue };
            if relays.tunnels.contains_key(&bridge) {
                relays.ports.insert(link, (bridge, PortKind::Container));
                relays.stations.insert((bridge, MacAddress::of(address)), link | flag);
                names.push(name.clone());
            }
        }
        Ok((relays, names))
    }

    /// Whom the host's filters refuse, for each link that clients come by.
    fn wished_judgements(&self) -> Judgements {
        let mut judgements = Judgements::new();
        for (front, verdicts) in &self.rules.wished().verdicts {
            let Some(port) = MeshPort::new(*front) else { continue };
            for (name, index) in &self.mesh.outer {
                let named = verdicts.iter().any(|verdict| verdict.link.as_ref() == Some(name));
                let of_link = || verdicts.iter().filter(|verdict| verdict.link.as_ref() == named.then_some(name));
                let concerned = of_link().map(|verdict| (verdict.source, verdict.refused)).collect();
                judgements.insert((*index, port), concerned);
            }
        }
        judgements
    }

    /// Where the programs should lead: nowhere while rules do, and only to tasks of which is known where they are.
    fn wished_ports(&self) -> PublishedSets {
        if !self.mesh.leads {
            return PublishedSets::new();
        }
        let interfaces = self.endpoints().flat_map(|placed| &placed.place.interfaces);
        let of = |interface: &'_ Interface| interface.addresses().map(|own| own.address).collect::<Vec<_>>();
        let mut links: BTreeMap<IpAddr, &str> = interfaces
            .flat_map(|interface| of(interface).into_iter().map(|address| (address, interface.bridge.as_str())))
            .collect();
        for network in self.networks.values().filter(|network| network.tunnel.is_some()) {
            let peers = self.peers.get(&network.wish.id).into_iter().flat_map(|peers| peers.keys());
            let peers = network.wish.with_beside(peers.copied());
            links.extend(peers.map(|address| (address, network.bridge.as_str())));
        }
        let link_of = |(address, _): &Target| {
            let bridge = links.get(address)?;
            self.mesh.faces.get(*bridge).map(|(index, _)| *index)
        };
        published_sets(self.rules.wished(), link_of)
    }
}

impl Filters {
    fn of(found: &[FoundChain]) -> Self {
        let others = || found.iter().filter(|chain| !chain.table.starts_with("shoal-"));
        let drop = others().any(|chain| chain.drops_forwarded);
        Self { drop, judge: others().any(|chain| chain.filters && chain.uses > 0), seal: false }
    }
}

/// Whether this host has bridged packets pass the filters of routed ones: Linux's br_netfilter, as Docker and Kubernetes
/// set it.
fn bridged_packets_are_filtered() -> bool {
    std::fs::read_to_string("/proc/sys/net/bridge/bridge-nf-call-iptables").is_ok_and(|value| value.trim() == "1")
}

/// The ports that programs can lead, by the rules that would.
fn published_sets(rules: &HostRules, link_of: impl Fn(&Target) -> Option<u32>) -> PublishedSets {
    let led = |targets: &[Target]| {
        let first = targets.first()?;
        let says = PortSays { target: first.1, link: link_of(first)? };
        // One port of all tasks, on one bridge: others are left to rules.
        let are_alike = targets.iter().all(|one| one.1 == says.target && link_of(one) == Some(says.link));
        are_alike.then(|| (says, targets.iter().map(|(address, _)| *address).collect()))
    };
    let of_services = rules.services.iter().map(|(front, targets)| ((None, *front), targets.as_slice()));
    let of_containers = rules.host_ports.iter().map(|(place, target)| (*place, std::slice::from_ref(target)));
    let entry = |((address, front), targets): ((Option<IpAddr>, Front), &[Target])| {
        let is_judged = rules.verdicts.get(&front).is_none_or(|verdicts| can_be_kept(verdicts));
        // No client of loopback comes by a link.
        let port = MeshPort::new(front).filter(|_| is_judged && !address.is_some_and(|own| own.is_loopback()))?;
        // An address whose port is left to rules must not count as one of all.
        let set = led(targets).or_else(|| address.map(|_| Default::default()))?;
        Some((MeshPort { address, ..port }, set))
    };
    of_services.chain(of_containers).filter_map(entry).collect()
}

/// Whether the programs can judge senders so: they know some subnets of IPv4, and everybody.
fn can_be_kept(verdicts: &[PortVerdict]) -> bool {
    let is_known = |verdict: &PortVerdict| verdict.source.address.is_ipv4() || verdict.source.prefix == 0;
    verdicts.len() <= VERDICTS_MAX && verdicts.iter().all(|verdict| verdict.destination.is_none() && is_known(verdict))
}

fn failed(step: &'static str) -> impl FnOnce(EbpfError) -> NetworkError {
    move |error| NetworkError::Kernel { step: step.to_owned(), source: io::Error::other(error) }
}
