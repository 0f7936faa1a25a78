//! Fills the maps of the eBPF fast path, which moves frames between the ports of overlay bridges and encapsulates them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use nix::net::if_::if_nametoindex;

use super::{bridged_packets_are_filtered, failed};
use crate::actor::DataPath;
use crate::actor::start::underlay_link;
use crate::ebpf::{AttachPoint, ContainerPort, DirectClients, FastPath, Hosts, IS_HOST, PortKind, Tunnel};
use crate::plan::{Interface, InterfaceRole};
use crate::{AttachmentNetwork, MacAddress, NetworkError, NetworkKind};

impl DataPath<'_> {
    /// Updates the eBPF fast path, which redirects frames between bridge ports without passing through the bridge. It
    /// is used if eBPF forwards published ports (it is cheaper), if bridged frames would pass through the host
    /// firewall, or for the ingress network, whose replies must return to the host that forwarded the request.
    pub(in crate::actor) fn update_fast_path(&mut self) -> Result<(), NetworkError> {
        let filtered =
            (self.mesh.firewall.drops_by_default || self.mesh.firewall.has_rules) && bridged_packets_are_filtered();
        let routes_replies = self.preserves_client_ip
            && self
                .networks
                .values()
                .any(|network| network.spec.kind == NetworkKind::Ingress);
        let needed = self.mesh.active || filtered || routes_replies;
        if self.mesh.programs.is_none() || (!needed && self.mesh.fast_path == FastPath::default()) {
            return Ok(());
        }
        let (fast_path, names) = if needed {
            self.desired_fast_path()?
        } else {
            Default::default()
        };
        let Some(programs) = &mut self.mesh.programs else {
            return Ok(());
        };
        if fast_path != self.mesh.fast_path {
            programs
                .set_fast_path(&fast_path)
                .map_err(failed("update the eBPF bridge-port maps"))?;
            self.mesh.fast_path = fast_path;
            // All maps are filled before a program that uses them replaces one of a previous build.
            self.update_hosts()?;
        }
        let Some(programs) = &mut self.mesh.programs else {
            return Ok(());
        };
        self.mesh.fast_path_ports.retain(|name| names.contains(name));
        for name in names {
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
            let bridge = if_nametoindex(network.bridge.as_str()).unwrap_or_default();
            let encapsulates = self
                .mesh
                .fast_path
                .tunnels
                .get(&bridge)
                .is_some_and(|tunnel| tunnel.host.is_some());
            let peers = self.peers.get(&network.spec.id).into_iter().flatten();
            let peers = peers.filter(|(_, host)| encapsulates && self.needs_no_fallback(**host));
            hosts.extend(peers.filter_map(|(address, host)| match host {
                IpAddr::V4(host) => Some(((bridge, MacAddress::from_ip(*address)), *host)),
                IpAddr::V6(_) => None,
            }));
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
            if !programs
                .attach(name, AttachPoint::Port)
                .map_err(failed("attach an eBPF program to a bridge port"))?
            {
                missing.push(format!(
                    "interface {name}: the eBPF program for bridged frames was missing"
                ));
            }
        }
        Ok(missing)
    }

    /// Returns the fast-path map contents for all overlay bridges, and the names of their ports.
    fn desired_fast_path(&mut self) -> Result<(FastPath, BTreeSet<String>), NetworkError> {
        let address = self.swarm.data_path_addr;
        let is_local_address = underlay_link(self.executor, address)?.is_some();
        let underlay = match address {
            IpAddr::V4(address) if is_local_address && !self.mesh.firewall.ipsec => Some(address),
            _ => None,
        };
        // A deleted interface has no index.
        let index = |name: &str| if_nametoindex(name).ok();
        let (mut fast_path, mut names) = (FastPath::default(), BTreeSet::new());
        for network in self.networks.values() {
            let tunnel = network.tunnel.as_ref().and_then(|name| Some((name, index(name)?)));
            let (Some(bridge), Some((name, tunnel))) = (index(&network.bridge), tunnel) else {
                continue;
            };
            let own = MacAddress::from_ip(network.spec.node_address.unwrap_or(network.spec.subnet.address));
            let host = underlay.filter(|_| !network.spec.encrypted);
            let (vni, port) = (network.spec.vni, network.spec.data_path_port);
            let direct_clients = if self.mesh.active {
                DirectClients::Ebpf
            } else {
                DirectClients::Nftables
            };
            let is_mesh = network.spec.kind == NetworkKind::Ingress;
            let kind = if is_mesh {
                PortKind::MeshTunnel(direct_clients)
            } else {
                PortKind::Tunnel
            };
            fast_path.ports.insert(tunnel, (bridge, kind));
            fast_path.tunnels.insert(
                bridge,
                Tunnel {
                    link: tunnel,
                    vni,
                    host,
                    port,
                    kind,
                },
            );
            fast_path.stations.insert((bridge, own), 0);
            if let Some(hosts) = self.mesh.other_hosts.as_ref().filter(|_| is_mesh) {
                let hosts = hosts
                    .iter()
                    .copied()
                    .map(MacAddress::from_ip)
                    .chain([MacAddress([0; 6])]);
                fast_path
                    .stations
                    .extend(hosts.map(|host| ((bridge | IS_HOST, host), 0)));
            }
            names.insert(name.clone());
        }
        let interfaces = self.all_endpoints.values().flat_map(|record| &record.layout.interfaces);
        for interface in interfaces.filter(|interface| self.is_on_tunnel(interface)) {
            let port = container_port(interface).filter(|port| fast_path.tunnels.contains_key(&port.station.0));
            if let Some(port) = port {
                fast_path.add(port);
                names.insert(interface.link.clone());
            }
        }
        Ok((fast_path, names))
    }

    /// Adds a new container's interfaces, in time that does not depend on the number of containers.
    pub(in crate::actor) fn add_to_fast_path(&mut self, interfaces: &[Interface]) -> Result<(), NetworkError> {
        for interface in interfaces {
            if !self.is_on_tunnel(interface) {
                continue;
            }
            let port =
                container_port(interface).filter(|port| self.mesh.fast_path.tunnels.contains_key(&port.station.0));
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
            if !self.mesh.fast_path_ports.remove(&interface.link) && !self.is_on_tunnel(interface) {
                continue;
            }
            // The container may have deleted the interface, or a newer one may have its address.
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
    let index = |name: &str| if_nametoindex(name).ok();
    Some(ContainerPort {
        station: (
            index(&interface.bridge)?,
            MacAddress::from_ip(interface.address.address),
        ),
        link: index(&interface.link)?,
        tracks_return_path: matches!(
            interface.role,
            InterfaceRole::Ingress {
                tracks_return_path: true,
                ..
            }
        ),
    })
}
