//! Overlay networks of this host, and what other hosts have on them.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_proto::model::NetworkId;

use super::Actor;
use super::start::{kernel, link_names, underlay_link};
use super::tunnel::tunnel_overhead;
use super::verify::compare_each;
use crate::executor::knows_ipv6;
use crate::limits::{IPV6_MTU, PROBE_ETHERTYPE, VXLAN_OVERHEAD_V4, VXLAN_OVERHEAD_V6};
use crate::netlink::TunnelForm;
use crate::plan::{PeerTable, PlacedNetwork, TunnelPlace, Underlay, network_plan, network_removal, peer_plan};
use crate::state::PlacedEndpoint;
use crate::{
    AttachmentNetwork, FrameSocket, MacAddress, NetworkError, NetworkKind, NetworkPlanInput, NetworkScope, PathSocket,
    Peer, ProbeSockets, SpareSocket, SumSocket,
};

impl Actor {
    pub(super) fn ensure_network(&mut self, wish: NetworkPlanInput) -> Result<(), NetworkError> {
        check(&wish)?;
        self.scope(NetworkScope::Swarm)?;
        let placed = self.place_network(wish)?;
        let present = link_names(&mut self.executor)?;
        let carried = !placed.wish.encrypted || placed.tunnel.is_none() || self.tunnel.is_up();
        let stands = carried
            && present.contains(&placed.bridge)
            && placed.tunnel.as_ref().is_none_or(|tunnel| present.contains(tunnel));
        if let Some(known) = self.networks.get(&placed.wish.id).cloned() {
            if known == placed && stands {
                return Ok(());
            }
            if known != placed {
                self.replace_network(&known)?;
            }
        }
        let id = placed.wish.id;
        self.networks.insert(id, placed.clone());
        self.save_networks()?;
        let made = self.underlay_of(&placed).and_then(|underlay| {
            let present = link_names(&mut self.executor)?;
            self.executor.perform(&network_plan(&placed, &underlay, &present))?;
            self.update_all_rules()
        });
        if let Err(error) = made {
            // Containers that are on it keep what stands of it, and it is tried again.
            if self.user_of(id).is_none() {
                self.forget_network(&placed)?;
                self.release_tunnel()?;
            }
            return Err(error);
        }
        self.swarm_path()?.serve_bridges();
        self.renew_offloads();
        self.recall_peers(&placed)?;
        if placed.wish.kind == NetworkKind::Ingress && self.peers.get(&id).is_some_and(PeerTable::is_empty) {
            // A host that is alone is never told of peers.
            self.swarm_path()?.set_other_hosts(BTreeSet::new())?;
        }
        self.swarm_path()?.update_links()
    }

    /// What carries a network; for an encrypted one, the tunnel is brought up, and its guard before any packet may come.
    pub(super) fn underlay_of(&mut self, placed: &PlacedNetwork) -> Result<Underlay, NetworkError> {
        let port = placed.wish.data_path_port;
        if placed.wish.encrypted && placed.tunnel.is_some() {
            self.ensure_tunnel(port)?;
            self.update_all_rules()?;
            return Ok(self.tunnel_underlay(port));
        }
        self.clear_underlay(port)
    }

    fn clear_underlay(&mut self, port: u16) -> Result<Underlay, NetworkError> {
        let address = self.swarm.data_path_addr;
        let local = underlay_link(&mut self.executor, address)?.map(|_| address);
        // A device must be told which family it speaks to other hosts.
        let local = local.or_else(|| address.is_ipv6().then_some(IpAddr::V6(Ipv6Addr::UNSPECIFIED)));
        Ok(Underlay { local, port, device: None })
    }

    pub(super) fn remove_network(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        let Some(known) = self.networks.get(&id).cloned() else { return Ok(()) };
        self.refuse_while_attached(id)?;
        self.forget_network(&known)?;
        self.release_tunnel()?;
        self.update_all_rules()
    }

    /// The sockets for probes on the bridge of a network, and in the form of its tunnel.
    pub(super) fn open_probe(&mut self, id: NetworkId) -> Result<ProbeSockets, NetworkError> {
        let network = self.networks.get(&id).cloned().ok_or(NetworkError::UnknownNetwork(id))?;
        let link = self.executor.routes.find_link(&network.bridge).map_err(kernel("find the bridge"))?;
        let link = link.ok_or(NetworkError::UnknownNetwork(id))?;
        let frames = FrameSocket::open(link.index, PROBE_ETHERTYPE).map_err(kernel("open a packet socket"))?;
        let form = TunnelForm {
            local: self.clear_underlay(network.wish.data_path_port)?.local.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            port: network.wish.data_path_port,
            vni: network.wish.vni,
            mac: MacAddress::of(network.wish.node_address.unwrap_or(network.wish.subnet.address)),
            link_mtu: u16::try_from(self.underlay_mtu()?).unwrap_or(u16::MAX),
        };
        let path = PathSocket::open(form).map_err(kernel("open a socket for long probes"))?;
        let sums = match network.wish.node_address {
            Some(IpAddr::V4(own)) => SumSocket::open(own, TunnelPlace::sums_port(network.wish.data_path_port)),
            _ => Err(io::ErrorKind::Unsupported.into()),
        };
        let sums = sums.inspect_err(|error| tracing::debug!(%error, "checksums are not probed")).ok();
        let listen =
            |sums: &SumSocket| sums.listen().inspect_err(|error| tracing::debug!(%error, "TCP is not probed")).ok();
        let spare = SpareSocket::open(form).inspect_err(|error| tracing::debug!(%error, "there is no spare port")).ok();
        Ok(ProbeSockets { frames, path, streams: sums.as_ref().and_then(listen), sums, spare })
    }

    pub(super) fn set_peers(&mut self, id: NetworkId, peers: &[Peer]) -> Result<(), NetworkError> {
        let network = self.networks.get(&id).cloned().ok_or(NetworkError::UnknownNetwork(id))?;
        let old = match self.peers.get(&id) {
            Some(known) => known.clone(),
            None => self.peers_in_kernel(&network)?,
        };
        let local: Vec<IpAddr> = self.local_addresses(id).chain(network.wish.node_address).collect();
        let mut new = PeerTable::new();
        let mut beside = BTreeSet::new();
        for peer in peers {
            for address in &peer.addresses {
                if peer.host == self.swarm.data_path_addr {
                    beside.insert(*address);
                    continue;
                }
                let host = match (network.wish.encrypted, &peer.tunnel) {
                    (false, _) => peer.host,
                    (true, Some(end)) => IpAddr::V6(end.address),
                    // Its packets may not go in the clear, and its keys are not known yet.
                    (true, None) => continue,
                };
                // An address that has just become a task's here is no longer that peer's.
                if !local.contains(address) {
                    new.insert(*address, host);
                }
            }
        }
        if network.wish.encrypted {
            self.set_tunnel_ends(id, network.wish.data_path_port, peers);
        }
        // Unknown until it is done: a plan cut off leaves some of each.
        self.peers.remove(&id);
        self.executor.perform(&peer_plan(&network, &old, &new))?;
        self.peers.insert(id, new);
        self.swarm_path()?.update_hosts()?;
        let was_beside = self.beside.insert(id, beside).unwrap_or_default();
        if network.wish.kind == NetworkKind::Ingress {
            self.swarm_path()?.set_other_hosts(peers.iter().filter_map(|peer| peer.own).collect())?;
            self.swarm_path()?.update_mesh()?;
        }
        self.swarm_path()?.forget_connections(old.into_keys().chain(was_beside));
        Ok(())
    }

    fn place_network(&mut self, mut wish: NetworkPlanInput) -> Result<PlacedNetwork, NetworkError> {
        if !knows_ipv6() {
            // Its tasks here have the addresses that they can have.
            wish.further_subnets.retain(|subnet| subnet.address.is_ipv4());
        }
        let underlay = self.swarm.data_path_addr;
        let overhead = match (wish.encrypted, underlay.is_ipv4()) {
            (true, _) => VXLAN_OVERHEAD_V6 + tunnel_overhead(underlay),
            (false, true) => VXLAN_OVERHEAD_V4,
            (false, false) => VXLAN_OVERHEAD_V6,
        };
        let mtu = match wish.mtu {
            Some(mtu) => mtu,
            None => self.underlay_mtu()?.saturating_sub(overhead),
        };
        let mtu = if wish.has_ipv6() { mtu.max(IPV6_MTU) } else { mtu };
        let own = self.tag.vxlan(wish.vni);
        let suffix = format!("-{:x}", wish.vni);
        let links = link_names(&mut self.executor)?;
        let holder = links.iter().find(|name| name.starts_with("sx") && name.ends_with(&suffix) && **name != own);
        if let Some(holder) = holder {
            let (vni, network) = (wish.vni, wish.id);
            tracing::warn!(%network, vni, %holder, "another daemon in this namespace carries this network; tasks here are reached from its host only");
        }
        Ok(PlacedNetwork {
            bridge: self.tag.overlay_bridge(wish.vni),
            tunnel: holder.is_none().then_some(own),
            mtu,
            metric: self.tag.route_metric(),
            wish,
        })
    }

    fn replace_network(&mut self, known: &PlacedNetwork) -> Result<(), NetworkError> {
        self.refuse_while_attached(known.wish.id)?;
        self.forget_network(known)
    }

    fn forget_network(&mut self, known: &PlacedNetwork) -> Result<(), NetworkError> {
        self.executor.perform(&network_removal(known))?;
        self.networks.remove(&known.wish.id);
        self.peers.remove(&known.wish.id);
        self.beside.remove(&known.wish.id);
        self.swarm_path()?.serve_bridges();
        self.forget_tunnel_ends(known.wish.id);
        self.update_relays()?;
        self.save_networks()
    }

    fn refuse_while_attached(&self, id: NetworkId) -> Result<(), NetworkError> {
        match self.user_of(id) {
            None => Ok(()),
            Some(container) => Err(NetworkError::Attached { network: id, container: container.to_owned() }),
        }
    }

    /// A container that is on a network.
    fn user_of(&self, id: NetworkId) -> Option<&str> {
        let is_on = |endpoint: &&PlacedEndpoint| {
            endpoint.place.interfaces.iter().any(|one| !one.detached && one.network == AttachmentNetwork::Overlay(id))
        };
        let mut users = self.endpoints.values().filter(is_on);
        let user = users.find(|user| user.scope == NetworkScope::Swarm || !self.is_leaving);
        user.map(|user| user.request.container_id.as_str())
    }

    /// Addresses that containers of this host have on a network.
    fn local_addresses(&self, id: NetworkId) -> impl Iterator<Item = IpAddr> {
        self.endpoints
            .values()
            .flat_map(|endpoint| &endpoint.place.interfaces)
            .filter(move |one| !one.detached && one.network == AttachmentNetwork::Overlay(id))
            .map(|one| one.address.address)
    }

    /// Learns what a former run told the kernel of a network's peers, where that is not known.
    pub(super) fn recall_peers(&mut self, network: &PlacedNetwork) -> Result<(), NetworkError> {
        if !self.peers.contains_key(&network.wish.id) {
            let found = self.peers_in_kernel(network)?;
            self.peers.insert(network.wish.id, found);
        }
        Ok(())
    }

    /// Reads back who is where on all networks, and tells anew what differs. Says what differed.
    pub(super) fn verify_peers(&mut self) -> Result<Vec<String>, NetworkError> {
        let mut differences = Vec::new();
        for network in self.networks.values().cloned().collect::<Vec<_>>() {
            let Some(wished) = self.peers.get(&network.wish.id).cloned() else { continue };
            let shown = self.peers_in_kernel(&network)?;
            if network.tunnel.is_none() || shown == wished {
                continue;
            }
            differences.extend(compare_each(&wished, &shown, |address| format!("host of {address}")));
            self.executor.perform(&peer_plan(&network, &shown, &wished))?;
        }
        Ok(differences)
    }

    /// What the kernel has: a MAC tells the address.
    fn peers_in_kernel(&mut self, network: &PlacedNetwork) -> Result<PeerTable, NetworkError> {
        let Some(tunnel) = &network.tunnel else { return Ok(PeerTable::new()) };
        let found = self.executor.routes.tunnels(tunnel).map_err(kernel("list tunnel entries"))?;
        Ok(found.into_iter().map(|one| (network.wish.owner_of(one.mac), one.host)).collect())
    }
}

fn check(wish: &NetworkPlanInput) -> Result<(), NetworkError> {
    let invalid = |field, value: String, remedy| Err(NetworkError::Invalid { field, value, remedy });
    if !(1..=0xff_ffff).contains(&wish.vni) {
        return invalid("vni", wish.vni.to_string(), "give 1 to 16777215");
    }
    match wish.node_address {
        Some(address) if !wish.subnets().any(|subnet| subnet.contains(address)) => {
            return invalid("node address", address.to_string(), "give an address of the network's subnet");
        }
        None if wish.kind == NetworkKind::Ingress => {
            return invalid("node address", "none".to_owned(), "give this host an address on the ingress network");
        }
        _ => {}
    }
    match wish.mtu {
        Some(mtu) if !(576..=65_485).contains(&mtu) => invalid("mtu", mtu.to_string(), "give 576 to 65485"),
        _ => Ok(()),
    }
}
