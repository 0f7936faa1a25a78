//! Derives the desired contents of a scope's nftables table from the networks, endpoints and services. It does no I/O.
//!
//! The swarm *scope* holds the tasks, and its `bridge` is the gateway bridge. The local scope holds the standalone
//! containers, and its `bridge` is the default bridge.
//!
//! A task's *allocated address* is the one that the managers gave it. On a dual-stack network, its IPv6 address is
//! derived from that one. A *legacy link* is Docker's `--link` on the default bridge.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::DataPath;
use crate::firewall::{
    FamilyPort, HostRules, IpFamily, LinkEnd, LinkException, LocalRange, PortGroup, SourceRange, Target, TunnelGuard,
};
use crate::plan::{OverlayRecord, TunnelDevice};
use crate::state::EndpointRecord;
use crate::{AttachmentNetwork, LocalMedium, NetworkScope};

impl DataPath<'_> {
    pub(super) fn desired_rules(&self) -> HostRules {
        let mut rules = HostRules {
            ranges: self.source_ranges(),
            locals: self.local_ranges(),
            isolated: self.isolated_bridges(),
            exceptions: self.link_exceptions(),
            host_ports: self.host_port_targets(),
            services: self.service_targets(),
            tunnel: self.tunnel_guard(),
            overlay_port: self.overlays.vxlan_port(),
            verdicts: BTreeMap::new(),
        };
        self.exempt_host_servers(&mut rules);
        rules.verdicts = self.rules.verdicts_for(&rules);
        rules
    }

    /// Leaves a published port to the host's own server on the addresses that the server has bound.
    fn exempt_host_servers(&self, rules: &mut HostRules) {
        for (address, (protocol, port)) in self.port_reservations.taken_addresses() {
            let family = IpFamily::of(address);
            // Map the address to itself, so that no service rule captures its traffic.
            let published = (family, (protocol, port));
            rules.host_ports.insert((Some(address), published), (address, port));
            // A service without backends rejects by port alone, which would also reject the host server's clients.
            // Leave the port out of such a group.
            for (&(group_family, (group_protocol, _)), group) in &mut rules.services {
                if group_family == family && group_protocol == protocol && group.backends.is_empty() {
                    group.ports.remove(&port);
                }
            }
        }
    }

    /// Returns the bridges on which the host has an IPv6 address and receives replies.
    pub(super) fn ipv6_bridges(&self) -> BTreeSet<String> {
        let mut bridges = BTreeSet::new();
        for range in self.source_ranges() {
            if range.subnet.address.is_ipv6() {
                bridges.insert(range.link);
            }
        }
        for range in self.local_ranges() {
            if range.subnet.address.is_ipv6() {
                bridges.insert(range.link);
            }
        }
        bridges
    }

    /// Returns the subnets of tasks on whose bridges this host has an address.
    fn source_ranges(&self) -> Vec<SourceRange> {
        let mut ranges = Vec::new();
        if self.scope == NetworkScope::Swarm {
            for subnet in self.bridge.subnets() {
                ranges.push(SourceRange {
                    link: self.bridge.name.clone(),
                    subnet,
                    masquerades_clients: false,
                });
            }
        }
        for network in self.ingress_networks() {
            for subnet in network.spec.subnets() {
                ranges.push(SourceRange {
                    link: network.bridge.clone(),
                    subnet: subnet.network(),
                    masquerades_clients: !self.preserves_client_ip,
                });
            }
        }
        ranges
    }

    /// Returns the subnets of the bridges that the firewall isolates from each other and from other hosts.
    fn local_ranges(&self) -> Vec<LocalRange> {
        let mut ranges = Vec::new();
        if self.scope == NetworkScope::Local {
            for subnet in self.bridge.subnets() {
                ranges.push(LocalRange {
                    link: self.bridge.name.clone(),
                    subnet,
                    internal: false,
                    masquerade: true,
                    source: None,
                    open_gateway: None,
                });
            }
        }
        for local in self.locals() {
            if matches!(local.spec.medium, LocalMedium::Shared(_)) {
                continue;
            }
            // The rules would drop the traffic of Docker's containers in the same subnet.
            if local.spec.is_migrated && self.all_endpoints.user_of_local(local.spec.id).is_none() {
                continue;
            }
            for part in local.spec.subnets() {
                let mut sources = local.spec.source_addresses.iter().copied();
                ranges.push(LocalRange {
                    link: local.bridge.clone(),
                    subnet: part.subnet.network(),
                    internal: local.spec.internal,
                    masquerade: local.spec.masquerade,
                    source: sources.find(|source| source.is_ipv4() == part.gateway.is_ipv4()),
                    open_gateway: local.spec.is_migrated.then_some(part.gateway),
                });
            }
        }
        ranges
    }

    /// Returns the bridges with inter-container communication turned off.
    fn isolated_bridges(&self) -> BTreeSet<String> {
        let mut bridges: BTreeSet<String> = self
            .locals()
            .filter(|local| local.spec.isolated && local.spec.medium == LocalMedium::Bridge)
            .map(|local| local.bridge.clone())
            .collect();
        if !self.config.bridges.inter_container {
            bridges.insert(self.bridge.name.clone());
        }
        bridges
    }

    /// Returns the exceptions to `--icc=false`: one for each legacy link of which both ends are on the default bridge.
    pub(super) fn link_exceptions(&self) -> Vec<LinkException> {
        let mut exceptions = Vec::new();
        if self.config.bridges.inter_container {
            return exceptions;
        }
        for record in self.endpoints() {
            for link in &record.bridge_links {
                if let Some(client) = link_end(record)
                    && let Some(server) = self.all_endpoints.get(&link.container).and_then(link_end)
                {
                    exceptions.push(LinkException {
                        bridge: self.bridge.name.clone(),
                        client,
                        server,
                        ports: link.ports.clone(),
                    });
                }
            }
        }
        exceptions
    }

    /// Returns the rule that confines encrypted networks' VXLAN packets to the tunnel device.
    fn tunnel_guard(&self) -> Option<TunnelGuard> {
        let network = self.networks.values().find(|network| network.uses_wireguard())?;
        Some(TunnelGuard {
            device: self.tag.tunnel(),
            port: TunnelDevice::inner_port(network.spec.data_path_port),
        })
    }

    /// Returns the DNAT targets of ports that individual containers publish, one for each IP family. The key is the
    /// host's address and the published port.
    fn host_port_targets(&self) -> BTreeMap<(Option<IpAddr>, FamilyPort), Target> {
        let mut dnat = BTreeMap::new();
        for record in self.endpoints() {
            for port in &record.endpoint.host_ports {
                let Some(interface) = record.layout.port_interface() else {
                    continue;
                };
                // `None` stands for all of the host's addresses, in both families.
                let host_ip = port.host_ip.filter(|host_ip| !host_ip.is_unspecified());
                for address in interface.addresses().map(|cidr| cidr.address) {
                    let matches_family = host_ip.is_none_or(|host_ip| host_ip.is_ipv4() == address.is_ipv4());
                    if matches_family {
                        let published = (IpFamily::of(address), (port.protocol, port.published));
                        dnat.insert((host_ip, published), (address, port.target));
                    }
                }
            }
        }
        dnat
    }

    /// Returns the DNAT targets of services' ports for both IP families. A service's ports of a protocol form a group,
    /// whose key has its lowest port. A port that a server on the host has bound on all addresses is left out.
    fn service_targets(&self) -> BTreeMap<FamilyPort, PortGroup> {
        let mut families = vec![IpFamily::V4];
        if self.ingress_networks().any(|network| network.spec.has_ipv6()) {
            families.push(IpFamily::V6);
        }
        let mut dnat = BTreeMap::new();
        for (&(protocol, lowest_port), group) in self.rules.services() {
            let mut ports = group.ports.clone();
            for (taken_protocol, taken_port) in self.port_reservations.taken_everywhere() {
                if taken_protocol == protocol {
                    ports.remove(&taken_port);
                }
            }
            for &family in &families {
                let targets = PortGroup {
                    ports: ports.clone(),
                    backends: self.backends_in_family(group, family),
                };
                dnat.insert((family, (protocol, lowest_port)), targets);
            }
        }
        dnat
    }

    /// Returns the addresses of a group's tasks that listen on `family`. A task that is on none of this host's overlay
    /// networks is omitted, because packets to it would follow the default route.
    fn backends_in_family(&self, group: &PortGroup, family: IpFamily) -> Vec<IpAddr> {
        let listens = |task: IpAddr| self.rules.listens(task, family);
        // If no task listens, keep them all, so that clients are refused immediately.
        let keeps_all = !group.backends.iter().copied().any(listens);
        let kept = group
            .backends
            .iter()
            .copied()
            .filter(|task| keeps_all || listens(*task));
        kept.filter_map(|task| self.address_in_family(task, family)).collect()
    }

    /// Returns the address in `family` of the container whose allocated address is `allocated`, if it is on one of this
    /// host's networks.
    pub(super) fn address_in_family(&self, allocated: IpAddr, family: IpFamily) -> Option<IpAddr> {
        let contains_address =
            |network: &&OverlayRecord| network.spec.subnets().any(|subnet| subnet.contains(allocated));
        let network = self.networks.values().find(contains_address)?;
        network
            .spec
            .with_paired_ipv6([allocated])
            .find(|address| IpFamily::of(*address) == family)
    }
}

/// Returns a container's end of a legacy link, or `None` unless it is a member of the default bridge network.
fn link_end(record: &EndpointRecord) -> Option<LinkEnd> {
    if record.request.uses_bridge_as_gateway() {
        return None;
    }
    let mut interfaces = record.layout.interfaces.iter();
    let interface = interfaces.find(|interface| interface.network == AttachmentNetwork::Bridge)?;
    Some(LinkEnd {
        bridge_port: interface.link.clone(),
        address: interface.address.address,
    })
}
