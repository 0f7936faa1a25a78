//! Fills the maps of the eBPF fast path, which moves frames between the ports of overlay bridges and encapsulates them.
//!
//! A *station* is a MAC address on a bridge. The maps lead from each station to its port, or to the host that has it.
//! A *tunnel* here is a network's VXLAN interface, which is one of its bridge's ports.
//!
//! The station map also holds the *ingress peers*: the other hosts' MAC addresses on the ingress network, which are the
//! only ones that tasks may send to there. These entries have [`ingress_peers_key`] in place of their bridge index.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use nix::net::if_::if_nametoindex;

use super::{bridged_packets_are_filtered, failed};
use crate::actor::host_links::underlay_link;
use crate::actor::scope::DataPath;
use crate::ebpf::{AttachPoint, ContainerPort, DirectClients, FastPath, Hosts, PortKind, Tunnel, ingress_peers_key};
use crate::plan::{Interface, OverlayRecord};
use crate::{AttachmentNetwork, MacAddress, NetworkError};

/// The port index of a station that is behind no port: the bridge itself, or an entry in the list of ingress peers.
const NO_PORT: u32 = 0;

/// An entry with this address in the list of ingress peers tells the program that the list is complete.
const HOSTS_ARE_KNOWN: MacAddress = MacAddress([0; 6]);

/// What the fast path should look like.
#[derive(Default)]
struct DesiredFastPath {
    maps: FastPath,
    /// The names of the bridge ports that need the program.
    ports: BTreeSet<String>,
}

impl DataPath<'_> {
    /// Updates the eBPF fast path, which redirects frames between bridge ports without passing through the bridge. It
    /// is used if eBPF forwards published ports (it is cheaper), if bridged frames would pass through the host
    /// firewall, or for the ingress network, whose replies must return to the host that forwarded the request.
    pub(in crate::actor) fn update_fast_path(&mut self) -> Result<(), NetworkError> {
        let has_firewall = self.mesh.firewall.drops_by_default || self.mesh.firewall.has_rules;
        let frames_are_filtered = has_firewall && bridged_packets_are_filtered();
        let routes_replies = self.preserves_client_ip && self.ingress_networks().next().is_some();
        let is_needed = self.mesh.active || frames_are_filtered || routes_replies;
        let stays_empty = !is_needed && self.mesh.fast_path == FastPath::default();
        if !self.mesh.has_programs() || stays_empty {
            return Ok(());
        }
        let desired = if is_needed {
            self.desired_fast_path()?
        } else {
            DesiredFastPath::default()
        };
        let Some(programs) = &mut self.mesh.programs else {
            return Ok(());
        };
        if desired.maps != self.mesh.fast_path {
            programs
                .set_fast_path(&desired.maps)
                .map_err(failed("update the eBPF bridge-port maps"))?;
            self.mesh.fast_path = desired.maps;
            // Fill this map before attaching below, because that may replace a working program of a previous daemon
            // version.
            self.update_hosts()?;
        }
        let Some(programs) = &mut self.mesh.programs else {
            return Ok(());
        };
        self.mesh.fast_path_ports.retain(|name| desired.ports.contains(name));
        for name in desired.ports {
            if !self.mesh.fast_path_ports.contains(&name) {
                programs
                    .attach(&name, AttachPoint::Port)
                    .map_err(failed("attach an eBPF program to a bridge port"))?;
                self.mesh.fast_path_ports.insert(name);
            }
        }
        Ok(())
    }

    /// Sets the only addresses on the ingress network that tasks may send to.
    pub(in crate::actor) fn set_other_hosts(&mut self, hosts: BTreeSet<IpAddr>) -> Result<(), NetworkError> {
        let previous = self.mesh.other_hosts.replace(hosts);
        if previous == self.mesh.other_hosts {
            Ok(())
        } else {
            self.update_fast_path()
        }
    }

    /// Updates the MAC-to-host map for the networks whose frames eBPF encapsulates.
    pub(in crate::actor) fn update_hosts(&mut self) -> Result<(), NetworkError> {
        let desired = self.desired_hosts();
        let Some(programs) = &mut self.mesh.programs else {
            return Ok(());
        };
        let applied = self.mesh.hosts.take();
        programs
            .set_hosts(applied.as_ref(), &desired)
            .map_err(failed("update the eBPF peer map"))?;
        self.mesh.hosts = Some(desired);
        Ok(())
    }

    fn desired_hosts(&self) -> Hosts {
        let mut hosts = Hosts::new();
        for network in self.networks.values() {
            let Some(bridge) = link_index(&network.bridge) else {
                continue;
            };
            let tunnel = self.mesh.fast_path.tunnels.get(&bridge);
            let encapsulates = tunnel.is_some_and(|tunnel| tunnel.host.is_some());
            if !encapsulates {
                continue;
            }
            let Some(peers) = self.overlays.peers_of(network.spec.id) else {
                continue;
            };
            for (address, host) in peers {
                if let IpAddr::V4(host_ipv4) = host
                    && self.needs_no_fallback(*host)
                {
                    hosts.insert((bridge, MacAddress::from_ip(*address)), *host_ipv4);
                }
            }
        }
        hosts
    }

    /// Reattaches missing programs to bridge ports. Returns a message for each one.
    pub(in crate::actor) fn reattach_to_ports(&mut self) -> Result<Vec<String>, NetworkError> {
        let Some(programs) = &mut self.mesh.programs else {
            return Ok(Vec::new());
        };
        let mut missing = Vec::new();
        for name in &self.mesh.fast_path_ports {
            let was_attached = programs
                .attach(name, AttachPoint::Port)
                .map_err(failed("attach an eBPF program to a bridge port"))?;
            if !was_attached {
                missing.push(format!(
                    "interface {name}: the eBPF program for bridged frames was missing"
                ));
            }
        }
        Ok(missing)
    }

    /// Returns the fast path for all overlay bridges.
    fn desired_fast_path(&mut self) -> Result<DesiredFastPath, NetworkError> {
        let source = self.encapsulation_source()?;
        let mut desired = DesiredFastPath::default();
        for network in self.networks.values() {
            self.add_network(&mut desired, network, source);
        }
        for interface in self.all_endpoints.interfaces() {
            if self.is_on_tunnel(interface)
                && let Some(port) = port_with_tunnel(&desired.maps, interface)
            {
                desired.maps.add(port);
                desired.ports.insert(interface.link.clone());
            }
        }
        Ok(desired)
    }

    /// Returns the source address of the packets that eBPF encapsulates. Returns `None` if the VXLAN interfaces must
    /// encapsulate instead: over IPv6, behind NAT, or with IPsec.
    fn encapsulation_source(&mut self) -> Result<Option<Ipv4Addr>, NetworkError> {
        let address = self.swarm.data_path_addr;
        let is_local_address = underlay_link(self.executor, address)?.is_some();
        Ok(match address {
            IpAddr::V4(address) if is_local_address && !self.mesh.firewall.ipsec => Some(address),
            _ => None,
        })
    }

    /// Adds a network's VXLAN interface and its hosts, unless one of its interfaces has been deleted.
    fn add_network(&self, desired: &mut DesiredFastPath, network: &OverlayRecord, source: Option<Ipv4Addr>) {
        let Some(name) = &network.tunnel else { return };
        let Some(link) = link_index(name) else { return };
        let Some(bridge) = link_index(&network.bridge) else {
            return;
        };
        let kind = if !network.is_ingress() {
            PortKind::Tunnel
        } else if self.mesh.active {
            PortKind::MeshTunnel(DirectClients::Ebpf)
        } else {
            PortKind::MeshTunnel(DirectClients::Nftables)
        };
        let tunnel = Tunnel {
            link,
            vni: network.spec.vni,
            host: if network.spec.encrypted { None } else { source },
            port: network.spec.data_path_port,
            kind,
        };
        desired.maps.ports.insert(link, (bridge, kind));
        desired.maps.tunnels.insert(bridge, tunnel);
        desired.maps.stations.insert((bridge, network.host_mac()), NO_PORT);
        if network.is_ingress()
            && let Some(hosts) = &self.mesh.other_hosts
        {
            let host_macs = hosts.iter().copied().map(MacAddress::from_ip);
            for mac in host_macs.chain([HOSTS_ARE_KNOWN]) {
                desired.maps.stations.insert((ingress_peers_key(bridge), mac), NO_PORT);
            }
        }
        desired.ports.insert(name.clone());
    }

    /// Adds a new container's interfaces, in time that does not depend on the number of containers.
    pub(in crate::actor) fn add_to_fast_path(&mut self, interfaces: &[Interface]) -> Result<(), NetworkError> {
        for interface in interfaces {
            if !self.is_on_tunnel(interface) {
                continue;
            }
            // If the maps do not have the interface's network yet, fall back to a full update.
            let port = port_with_tunnel(&self.mesh.fast_path, interface);
            let (Some(port), Some(programs)) = (port, &mut self.mesh.programs) else {
                return self.update_fast_path();
            };
            self.mesh.fast_path.add(port);
            programs
                .add_port(port)
                .map_err(failed("update the eBPF bridge-port maps"))?;
            let attached = programs.attach(&interface.link, AttachPoint::Port);
            attached.map_err(failed("attach an eBPF program to a bridge port"))?;
            self.mesh.fast_path_ports.insert(interface.link.clone());
        }
        Ok(())
    }

    /// Removes the interfaces of a container that is no longer among the endpoints, before they are deleted.
    pub(in crate::actor) fn remove_from_fast_path(&mut self, interfaces: &[Interface]) -> Result<(), NetworkError> {
        for interface in interfaces {
            let had_program = self.mesh.fast_path_ports.remove(&interface.link);
            if !had_program && !self.is_on_tunnel(interface) {
                continue;
            }
            // The container may have deleted the interface, or a newer one may have its address. Then its entries
            // cannot be identified, so fall back to a full update.
            let port = container_port(interface).filter(|port| self.mesh.fast_path.contains(*port));
            let (Some(port), Some(programs)) = (port, &mut self.mesh.programs) else {
                return self.update_fast_path();
            };
            programs
                .remove_port(port)
                .map_err(failed("update the eBPF bridge-port maps"))?;
            self.mesh.fast_path.remove(port);
        }
        Ok(())
    }

    /// Returns whether the interface is on an overlay network whose VXLAN interface belongs to this daemon.
    fn is_on_tunnel(&self, interface: &Interface) -> bool {
        let AttachmentNetwork::Overlay(id) = interface.network else {
            return false;
        };
        !interface.detached && self.networks.get(&id).is_some_and(|network| network.tunnel.is_some())
    }
}

/// Returns `None` if the interface or its bridge has been deleted.
fn container_port(interface: &Interface) -> Option<ContainerPort> {
    Some(ContainerPort {
        station: (
            link_index(&interface.bridge)?,
            MacAddress::from_ip(interface.address.address),
        ),
        link: link_index(&interface.link)?,
        tracks_return_path: interface.tracks_return_path(),
    })
}

/// Returns the interface's port if the fast path has the tunnel of its bridge.
fn port_with_tunnel(fast_path: &FastPath, interface: &Interface) -> Option<ContainerPort> {
    let port = container_port(interface)?;
    if fast_path.tunnels.contains_key(&port.bridge()) {
        Some(port)
    } else {
        None
    }
}

/// Returns `None` if the interface has been deleted.
fn link_index(name: &str) -> Option<u32> {
    if_nametoindex(name).ok()
}
