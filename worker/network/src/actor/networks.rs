//! Manages this host's overlay networks and their remote peers.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_proto::model::NetworkId;

use super::Actor;
use super::start::{kernel, link_names, underlay_link};
use super::verify::compare_each;
use crate::executor::ipv6_available;
use crate::limits::{IPV6_MTU, PROBE_ETHERTYPE, VXLAN_OVERHEAD_V4, VXLAN_OVERHEAD_V6};
use crate::netlink::VxlanParams;
use crate::plan::{OverlayRecord, PeerTable, TunnelDevice, Underlay, network_plan, network_removal, peer_plan};
use crate::state::EndpointRecord;
use crate::{
    AttachmentNetwork, ChecksumSocket, FallbackSocket, FrameSocket, MacAddress, NetworkError, NetworkKind,
    NetworkPlanInput, NetworkScope, PathSocket, Peer, ProbeSockets,
};

impl Actor {
    pub(super) fn ensure_network(&mut self, spec: NetworkPlanInput) -> Result<(), NetworkError> {
        validate_spec(&spec)?;
        self.scope(NetworkScope::Swarm)?;
        if spec.kind == NetworkKind::Overlay {
            self.load_deferred_programs()?;
        }
        let record = self.network_record(spec)?;
        let present = link_names(&mut self.executor)?;
        let transport_ready = !record.spec.encrypted || record.tunnel.is_none() || self.tunnel.is_up();
        let exists = transport_ready
            && present.contains(&record.bridge)
            && record.tunnel.as_ref().is_none_or(|tunnel| present.contains(tunnel));
        if let Some(known) = self.networks.get(&record.spec.id).cloned() {
            if known == record && exists {
                return Ok(());
            }
            if known != record {
                self.replace_network(&known)?;
            }
        }
        let id = record.spec.id;
        self.networks.insert(id, record.clone());
        self.save_networks()?;
        let result = self.underlay_of(&record).and_then(|underlay| {
            let present = link_names(&mut self.executor)?;
            self.executor.perform(&network_plan(&record, &underlay, &present))?;
            self.update_all_rules()
        });
        if let Err(error) = result {
            // If containers are attached, keep what exists of the network; the operation is retried.
            if self.user_of(id).is_none() {
                self.forget_network(&record)?;
                self.release_tunnel()?;
            }
            return Err(error);
        }
        self.swarm_path()?.update_ping_responders();
        self.update_probe_replies()?;
        self.reapply_offloads();
        self.load_peers(&record)?;
        if record.spec.kind == NetworkKind::Ingress && self.peers.get(&id).is_some_and(PeerTable::is_empty) {
            // A host with no peers never receives a peer update.
            self.swarm_path()?.set_other_hosts(BTreeSet::new())?;
        }
        self.swarm_path()?.update_links()
    }

    /// Returns a network's underlay. For an encrypted network, first starts the WireGuard tunnel and installs its
    /// firewall rules, before any packet can arrive.
    pub(super) fn underlay_of(&mut self, record: &OverlayRecord) -> Result<Underlay, NetworkError> {
        let port = record.spec.data_path_port;
        if record.spec.encrypted && record.tunnel.is_some() {
            self.ensure_tunnel(port)?;
            self.update_all_rules()?;
            return Ok(self.tunnel_underlay(port));
        }
        self.plain_underlay(port)
    }

    fn plain_underlay(&mut self, port: u16) -> Result<Underlay, NetworkError> {
        let address = self.swarm.data_path_addr;
        let local = underlay_link(&mut self.executor, address)?.map(|_| address);
        // A VXLAN device needs a local address to select its IP family.
        let local = local.or_else(|| address.is_ipv6().then_some(IpAddr::V6(Ipv6Addr::UNSPECIFIED)));
        Ok(Underlay {
            local,
            port,
            device: None,
        })
    }

    pub(super) fn remove_network(&mut self, id: NetworkId) -> Result<(), NetworkError> {
        let Some(known) = self.networks.get(&id).cloned() else {
            return Ok(());
        };
        self.ensure_unused(id)?;
        self.forget_network(&known)?;
        self.release_tunnel()?;
        self.update_all_rules()
    }

    /// Opens the probe sockets for a network: on its bridge, and with its VXLAN parameters.
    pub(super) fn open_probe(&mut self, id: NetworkId) -> Result<ProbeSockets, NetworkError> {
        let network = self
            .networks
            .get(&id)
            .cloned()
            .ok_or(NetworkError::UnknownNetwork(id))?;
        let link = self
            .executor
            .routes
            .find_link(&network.bridge)
            .map_err(kernel("find the bridge"))?;
        let link = link.ok_or(NetworkError::UnknownNetwork(id))?;
        let frames = FrameSocket::open(link.index, PROBE_ETHERTYPE).map_err(kernel("open a packet socket"))?;
        let is_encrypted = network.spec.encrypted && network.tunnel.is_some();
        let port = network.spec.data_path_port;
        let underlay = if is_encrypted {
            self.tunnel_underlay(port)
        } else {
            self.plain_underlay(port)?
        };
        let vxlan_params = VxlanParams {
            local: underlay.local.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            port: underlay.port,
            vni: network.spec.vni,
            mac: MacAddress::from_ip(network.spec.node_address.unwrap_or(network.spec.subnet.address)),
            link_mtu: u16::try_from(self.underlay_mtu()?).unwrap_or(u16::MAX),
        };
        let path = PathSocket::open(vxlan_params).map_err(kernel("open the path MTU probe socket"))?;
        let checksum = match network.spec.node_address {
            Some(IpAddr::V4(own)) => {
                ChecksumSocket::open(own, TunnelDevice::checksum_probe_port(network.spec.data_path_port))
            }
            _ => Err(io::ErrorKind::Unsupported.into()),
        };
        let checksum = checksum
            .inspect_err(|error| tracing::debug!(%error, "checksum probing is unavailable"))
            .ok();
        let listen = |checksum: &ChecksumSocket| {
            checksum
                .listen()
                .inspect_err(|error| tracing::debug!(%error, "TCP probing is unavailable"))
                .ok()
        };
        // The tunnel has no fallback port.
        let fallback = if is_encrypted {
            Err(io::ErrorKind::Unsupported.into())
        } else {
            FallbackSocket::open(vxlan_params)
        };
        let fallback = fallback
            .inspect_err(|error| tracing::debug!(%error, "the fallback VXLAN port is unavailable"))
            .ok();
        Ok(ProbeSockets {
            frames,
            path,
            tcp: checksum.as_ref().and_then(listen),
            checksum,
            fallback,
        })
    }

    pub(super) fn set_peers(&mut self, id: NetworkId, peers: &[Peer]) -> Result<(), NetworkError> {
        let network = self
            .networks
            .get(&id)
            .cloned()
            .ok_or(NetworkError::UnknownNetwork(id))?;
        let old = match self.peers.get(&id) {
            Some(known) => known.clone(),
            None => self.peers_in_kernel(&network)?,
        };
        let local: BTreeSet<IpAddr> = self.local_addresses(id).chain(network.spec.node_address).collect();
        let mut new = PeerTable::new();
        let mut colocated = BTreeSet::new();
        for peer in peers {
            for address in &peer.addresses {
                if peer.host == self.swarm.data_path_addr {
                    colocated.insert(*address);
                    continue;
                }
                let host = match (network.spec.encrypted, &peer.tunnel) {
                    (false, _) => peer.host,
                    (true, Some(end)) => IpAddr::V6(end.address),
                    // The peer's keys are not known yet, and its traffic must not be sent unencrypted.
                    (true, None) => continue,
                };
                // An address that was just assigned to a local task no longer belongs to the peer.
                if !local.contains(address) {
                    new.insert(*address, host);
                }
            }
        }
        if network.spec.encrypted {
            self.set_network_tunnel_peers(id, network.spec.data_path_port, peers);
        }
        // Mark the peers as unknown, because an interrupted plan leaves a mix of old and new entries.
        self.peers.remove(&id);
        self.executor.perform(&peer_plan(&network, &old, &new))?;
        self.peers.insert(id, new);
        self.swarm_path()?.update_hosts()?;
        let was_colocated = self.colocated.insert(id, colocated).unwrap_or_default();
        if network.spec.kind == NetworkKind::Ingress {
            self.swarm_path()?
                .set_other_hosts(peers.iter().filter_map(|peer| peer.own).collect())?;
            self.swarm_path()?.update_mesh()?;
        }
        self.swarm_path()?
            .flush_connections(old.into_keys().chain(was_colocated));
        Ok(())
    }

    fn network_record(&mut self, mut spec: NetworkPlanInput) -> Result<OverlayRecord, NetworkError> {
        if !ipv6_available() {
            // Tasks on this host get IPv4 addresses only.
            spec.extra_subnets.retain(|subnet| subnet.address.is_ipv4());
        }
        let underlay = self.swarm.data_path_addr;
        let overhead = match (spec.encrypted, underlay.is_ipv4()) {
            (true, _) => VXLAN_OVERHEAD_V6 + TunnelDevice::overhead(underlay),
            (false, true) => VXLAN_OVERHEAD_V4,
            (false, false) => VXLAN_OVERHEAD_V6,
        };
        let mtu = match spec.mtu {
            Some(mtu) => mtu,
            None => self.underlay_mtu()?.saturating_sub(overhead),
        };
        let mtu = if spec.has_ipv6() { mtu.max(IPV6_MTU) } else { mtu };
        let own = self.tag.vxlan(spec.vni);
        let suffix = format!("-{:x}", spec.vni);
        let links = link_names(&mut self.executor)?;
        let holder = links
            .iter()
            .find(|name| name.starts_with("sx") && name.ends_with(&suffix) && **name != own);
        if let Some(holder) = holder {
            let (vni, network) = (spec.vni, spec.id);
            tracing::warn!(%network, vni, %holder, "another daemon in this namespace owns the network's VXLAN interface; tasks here are reachable only from this host");
        }
        Ok(OverlayRecord {
            bridge: self.tag.overlay_bridge(spec.vni),
            tunnel: holder.is_none().then_some(own),
            mtu,
            metric: self.tag.route_metric(),
            spec,
        })
    }

    fn replace_network(&mut self, known: &OverlayRecord) -> Result<(), NetworkError> {
        self.ensure_unused(known.spec.id)?;
        self.forget_network(known)
    }

    fn forget_network(&mut self, known: &OverlayRecord) -> Result<(), NetworkError> {
        self.executor.perform(&network_removal(known))?;
        self.networks.remove(&known.spec.id);
        self.peers.remove(&known.spec.id);
        self.colocated.remove(&known.spec.id);
        self.swarm_path()?.update_ping_responders();
        self.update_probe_replies()?;
        self.remove_network_tunnel_peers(known.spec.id);
        self.update_swarm_fast_path()?;
        self.save_networks()
    }

    fn ensure_unused(&self, id: NetworkId) -> Result<(), NetworkError> {
        match self.user_of(id) {
            None => Ok(()),
            Some(container) => Err(NetworkError::Attached {
                network: id,
                container: container.to_owned(),
            }),
        }
    }

    /// Returns a container that is attached to the network, if any.
    fn user_of(&self, id: NetworkId) -> Option<&str> {
        let is_on = |endpoint: &&EndpointRecord| {
            endpoint
                .layout
                .interfaces
                .iter()
                .any(|interface| !interface.detached && interface.network == AttachmentNetwork::Overlay(id))
        };
        let mut users = self.endpoints.values().filter(is_on);
        let user = users.find(|user| user.scope == NetworkScope::Swarm || !self.is_leaving);
        user.map(|user| user.request.container_id.as_str())
    }

    /// Returns the addresses of this host's containers on a network.
    fn local_addresses(&self, id: NetworkId) -> impl Iterator<Item = IpAddr> {
        self.endpoints
            .values()
            .flat_map(|endpoint| &endpoint.layout.interfaces)
            .filter(move |interface| !interface.detached && interface.network == AttachmentNetwork::Overlay(id))
            .map(|interface| interface.address.address)
    }

    /// Reads a network's peers from the kernel, where a previous run left them, unless they are already known.
    pub(super) fn load_peers(&mut self, network: &OverlayRecord) -> Result<(), NetworkError> {
        if !self.peers.contains_key(&network.spec.id) {
            let found = self.peers_in_kernel(network)?;
            self.peers.insert(network.spec.id, found);
        }
        Ok(())
    }

    /// Verifies and repairs the peer entries of all networks. Returns the differences found.
    pub(super) fn verify_peers(&mut self) -> Result<Vec<String>, NetworkError> {
        let mut differences = Vec::new();
        for network in self.networks.values().cloned().collect::<Vec<_>>() {
            let Some(desired) = self.peers.get(&network.spec.id).cloned() else {
                continue;
            };
            let actual = self.peers_in_kernel(&network)?;
            if network.tunnel.is_none() || actual == desired {
                continue;
            }
            differences.extend(compare_each(&desired, &actual, |address| format!("host of {address}")));
            self.executor.perform(&peer_plan(&network, &actual, &desired))?;
        }
        Ok(differences)
    }

    /// Reads the peers from the kernel's FDB. Each IP address is derived from its MAC address.
    fn peers_in_kernel(&mut self, network: &OverlayRecord) -> Result<PeerTable, NetworkError> {
        let Some(tunnel) = &network.tunnel else {
            return Ok(PeerTable::new());
        };
        let found = self
            .executor
            .routes
            .tunnels(tunnel)
            .map_err(kernel("list tunnel entries"))?;
        Ok(found
            .into_iter()
            .map(|entry| (network.spec.address_of_mac(entry.mac), entry.host))
            .collect())
    }
}

fn validate_spec(spec: &NetworkPlanInput) -> Result<(), NetworkError> {
    let invalid = |field, value: String, remedy| Err(NetworkError::Invalid { field, value, remedy });
    if !(1..=0xff_ffff).contains(&spec.vni) {
        return invalid("vni", spec.vni.to_string(), "use a value from 1 to 16777215");
    }
    match spec.node_address {
        Some(address) if !spec.subnets().any(|subnet| subnet.contains(address)) => {
            return invalid(
                "node address",
                address.to_string(),
                "use an address in the network's subnet",
            );
        }
        None if spec.kind == NetworkKind::Ingress => {
            return invalid(
                "node address",
                "none".to_owned(),
                "assign this host an address on the ingress network",
            );
        }
        _ => {}
    }
    match spec.mtu {
        Some(mtu) if !(576..=65_485).contains(&mtu) => invalid("mtu", mtu.to_string(), "use a value from 576 to 65485"),
        _ => Ok(()),
    }
}
