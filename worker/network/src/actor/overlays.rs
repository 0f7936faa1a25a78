//! Keeps track of this host's overlay networks, and of the peers on them. They belong to the *swarm scope*, the part of
//! the host's networking that serves tasks.
//!
//! [`Overlays`] owns the networks' records, their peer tables in the kernel, and the workarounds for faulty paths
//! between hosts. A *peer table* maps each container address on another host to that host. `networks` creates and
//! removes networks, because that involves the WireGuard tunnel and the firewall too.
//!
//! Two fields are named `tunnel`: [`OverlayRecord`]'s names the network's VXLAN interface, and [`Peer`]'s is that
//! host's WireGuard identity.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};

use super::differences::compare_each;
use super::host_links::{link_names, read_underlay_mtu};
use super::validate::invalid;
use crate::config::Tag;
use crate::error::kernel;
use crate::executor::{Executor, ipv6_available};
use crate::limits::{IPV6_MTU, VXLAN_OVERHEAD_V4, VXLAN_OVERHEAD_V6};
use crate::netlink::offload_checksums;
use crate::plan::{Interface, InterfaceRole, OverlayRecord, PeerTable, TunnelDevice, network_removal, peer_plan};
use crate::state::NetworkState;
use crate::{Attachment, Fallbacks, NetworkError, NetworkPlanInput, Peer};

/// The overlay networks.
#[derive(Debug)]
pub(super) struct Overlays {
    /// The swarm scope's tag, which names the networks' links.
    tag: Tag,
    networks: BTreeMap<NetworkId, OverlayRecord>,
    /// The VXLAN port of the networks that an earlier run left, until the swarm scope adopts them.
    inherited_port: Option<u16>,
    /// The peers programmed into the kernel. A network has no entry if an update failed part-way and the kernel's state
    /// is unknown.
    peers: BTreeMap<NetworkId, PeerTable>,
    /// Addresses that belong to other daemons on this same host. They are reached without VXLAN.
    colocated: BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    /// The workarounds for faulty paths: software checksums, and another VXLAN port for some hosts.
    fallbacks: Fallbacks,
}

impl Overlays {
    /// Starts without networks. `stored` is what an earlier run left of the swarm scope.
    pub(super) fn new(tag: Tag, stored: &NetworkState) -> Self {
        Self {
            tag,
            networks: BTreeMap::new(),
            inherited_port: vxlan_port_of(&stored.networks),
            peers: BTreeMap::new(),
            colocated: BTreeMap::new(),
            fallbacks: Fallbacks::default(),
        }
    }

    pub(super) fn by_id(&self) -> &BTreeMap<NetworkId, OverlayRecord> {
        &self.networks
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &OverlayRecord> {
        self.networks.values()
    }

    pub(super) fn get(&self, id: NetworkId) -> Option<&OverlayRecord> {
        self.networks.get(&id)
    }

    /// Like [`Overlays::get`], but fails if the network is not on this host.
    pub(super) fn require(&self, id: NetworkId) -> Result<&OverlayRecord, NetworkError> {
        self.get(id).ok_or(NetworkError::UnknownNetwork(id))
    }

    /// Returns the first network whose packets go through this daemon's WireGuard tunnel.
    pub(super) fn first_on_wireguard(&self) -> Option<&OverlayRecord> {
        self.all().find(|network| network.uses_wireguard())
    }

    /// Returns the VXLAN port, which all networks share.
    pub(super) fn vxlan_port(&self) -> Option<u16> {
        vxlan_port_of(&self.networks).or(self.inherited_port)
    }

    /// Takes over the stored networks whose bridges are among the `present` links, and reads their peers.
    pub(super) fn adopt(
        &mut self,
        mut stored: BTreeMap<NetworkId, OverlayRecord>,
        present: &BTreeSet<String>,
        executor: &mut Executor,
    ) -> Result<(), NetworkError> {
        stored.retain(|_, network| present.contains(&network.bridge));
        self.networks.clone_from(&stored);
        self.inherited_port = None;
        for network in stored.values() {
            self.load_peers(network, executor)?;
        }
        Ok(())
    }

    /// Forgets all networks, and leaves their interfaces in place.
    pub(super) fn forget_all(&mut self) {
        self.networks.clear();
        self.peers.clear();
        self.colocated.clear();
        self.fallbacks = Fallbacks::default();
    }

    /// Chooses the link names and the MTU of a network.
    pub(super) fn new_record(
        &self,
        mut spec: NetworkPlanInput,
        data_path_addr: IpAddr,
        executor: &mut Executor,
    ) -> Result<OverlayRecord, NetworkError> {
        if !ipv6_available() {
            // Tasks on this host get IPv4 addresses only.
            spec.extra_subnets.retain(|subnet| subnet.address.is_ipv4());
        }
        let mut mtu = match spec.mtu {
            Some(mtu) => mtu,
            None => read_underlay_mtu(executor, data_path_addr)?.saturating_sub(overhead(&spec, data_path_addr)),
        };
        if spec.has_ipv6() {
            mtu = mtu.max(IPV6_MTU);
        }
        Ok(OverlayRecord {
            bridge: self.tag.overlay_bridge(spec.vni),
            tunnel: self.vxlan_link(&spec, executor)?,
            mtu,
            metric: self.tag.route_metric(),
            spec,
        })
    }

    /// Returns the name of a network's VXLAN interface, or `None` if another daemon already has one for its VNI.
    fn vxlan_link(&self, spec: &NetworkPlanInput, executor: &mut Executor) -> Result<Option<String>, NetworkError> {
        let vni = spec.vni;
        let own_name = self.tag.vxlan(vni);
        // Every Shoal daemon names its VXLAN interfaces `sx<tag>-<VNI in hexadecimal>`.
        let suffix = format!("-{vni:x}");
        let is_vxlan_for_vni = |name: &str| name.starts_with("sx") && name.ends_with(&suffix);
        let links = link_names(executor)?;
        let Some(holder) = links.iter().find(|name| is_vxlan_for_vni(name) && **name != own_name) else {
            return Ok(Some(own_name));
        };
        tracing::warn!(network = %spec.id, vni, %holder, "another daemon in this namespace owns the network's VXLAN interface; tasks here are reachable only from this host");
        Ok(None)
    }

    pub(super) fn insert(&mut self, record: OverlayRecord) {
        self.networks.insert(record.spec.id, record);
    }

    /// Deletes a network's interfaces, and forgets the network and its peers.
    pub(super) fn remove(&mut self, network: &OverlayRecord, executor: &mut Executor) -> Result<(), NetworkError> {
        executor.perform(&network_removal(network))?;
        self.networks.remove(&network.spec.id);
        self.peers.remove(&network.spec.id);
        self.colocated.remove(&network.spec.id);
        Ok(())
    }

    /// Deletes the interfaces of all networks. The networks are forgotten even if that fails.
    pub(super) fn remove_all(&mut self, executor: &mut Executor) -> Result<(), NetworkError> {
        for network in std::mem::take(&mut self.networks).into_values() {
            executor.perform(&network_removal(&network))?;
        }
        Ok(())
    }

    /// Builds a container's interface on network `id`. `tracks_return_path` applies only to the ingress network.
    pub(super) fn new_interface(
        &self,
        id: NetworkId,
        attachment: &Attachment,
        link: String,
        tracks_return_path: bool,
    ) -> Result<Interface, NetworkError> {
        let network = self.require(id)?;
        let subnets: Vec<Cidr> = network.spec.subnets().collect();
        let remedy = "use an address in the network's subnet";
        let address = attachment
            .address
            .ok_or_else(|| invalid("attachment address", "none", remedy))?;
        if !subnets.iter().any(|subnet| subnet.contains(address.address)) {
            return Err(invalid("attachment address", address, remedy));
        }
        let role = match network.spec.node_address {
            Some(gateway) if network.is_ingress() => InterfaceRole::Ingress {
                gateway,
                subnet: network.spec.subnet,
                metric: network.metric,
                tracks_return_path,
            },
            _ => InterfaceRole::Overlay,
        };
        let ipv6 = Cidr::paired_ipv6(address.address, subnets.iter().copied());
        let has_address_in =
            |subnet: &Cidr| subnet.contains(address.address) || ipv6.is_some_and(|ipv6| subnet.contains(ipv6.address));
        Ok(Interface {
            network: attachment.network,
            link,
            bridge: network.bridge.clone(),
            address,
            ipv6,
            other_subnets: subnets.into_iter().filter(|subnet| !has_address_in(subnet)).collect(),
            mtu: network.mtu,
            role,
            options: attachment.options.clone(),
            detached: false,
        })
    }

    /// Returns a network's peer table, or `None` if the kernel's is unknown.
    pub(super) fn peers_of(&self, id: NetworkId) -> Option<&PeerTable> {
        self.peers.get(&id)
    }

    /// Returns whether a container of another daemon has this address, on this host or elsewhere.
    pub(super) fn is_peer_address(&self, address: IpAddr) -> bool {
        self.peers.values().any(|peers| peers.contains_key(&address))
            || self.colocated.values().any(|addresses| addresses.contains(&address))
    }

    /// Returns a network's peer table, from the kernel if it is not known.
    pub(super) fn current_peers(
        &self,
        network: &OverlayRecord,
        executor: &mut Executor,
    ) -> Result<PeerTable, NetworkError> {
        match self.peers_of(network.spec.id) {
            Some(known) => Ok(known.clone()),
            None => peers_in_kernel(network, executor),
        }
    }

    /// Reads a network's peers from the kernel, where a previous run left them, unless they are already known.
    pub(super) fn load_peers(&mut self, network: &OverlayRecord, executor: &mut Executor) -> Result<(), NetworkError> {
        if let Entry::Vacant(unknown) = self.peers.entry(network.spec.id) {
            unknown.insert(peers_in_kernel(network, executor)?);
        }
        Ok(())
    }

    /// Changes a network's peer table in the kernel from `old` to `new`.
    pub(super) fn replace_peers(
        &mut self,
        network: &OverlayRecord,
        old: &PeerTable,
        new: PeerTable,
        executor: &mut Executor,
    ) -> Result<(), NetworkError> {
        // Mark the peers as unknown, because an interrupted plan leaves a mix of old and new entries.
        self.peers.remove(&network.spec.id);
        executor.perform(&peer_plan(network, old, &new))?;
        self.peers.insert(network.spec.id, new);
        Ok(())
    }

    /// Sets the addresses that other daemons on this host have on a network, and returns the previous ones.
    pub(super) fn replace_colocated(&mut self, id: NetworkId, addresses: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        self.colocated.insert(id, addresses).unwrap_or_default()
    }

    /// Verifies and repairs the peer tables of all networks. Returns the differences found.
    pub(super) fn verify_peers(&self, executor: &mut Executor) -> Result<Vec<String>, NetworkError> {
        let mut differences = Vec::new();
        for network in self.all().filter(|network| network.tunnel.is_some()) {
            let Some(desired) = self.peers_of(network.spec.id) else {
                continue;
            };
            let actual = peers_in_kernel(network, executor)?;
            if actual != *desired {
                differences.extend(compare_each(desired, &actual, |address| format!("host of {address}")));
                executor.perform(&peer_plan(network, &actual, desired))?;
            }
        }
        Ok(differences)
    }

    pub(super) fn fallbacks(&self) -> &Fallbacks {
        &self.fallbacks
    }

    /// Records the workarounds. The caller applies them.
    pub(super) fn set_fallbacks(&mut self, fallbacks: Fallbacks) {
        self.fallbacks = fallbacks;
    }

    /// Disables TX checksum offload again if a workaround requires that. Call this after creating a VXLAN interface,
    /// which starts with offload enabled.
    pub(super) fn reapply_offloads(&self) {
        if !self.can_offload() {
            self.apply_offloads();
        }
    }

    /// Turns TX checksum offload on or off for the VXLAN interfaces of unencrypted networks, as the workarounds
    /// require.
    pub(super) fn apply_offloads(&self) {
        let unencrypted = self.networks.values().filter(|network| !network.spec.encrypted);
        for link in unencrypted.filter_map(|network| network.tunnel.as_ref()) {
            // A warning is enough, because the probes detect any fault that results.
            if let Err(error) = offload_checksums(link, self.can_offload()) {
                tracing::warn!(link, %error, "failed to set checksum offload on a VXLAN interface");
            }
        }
    }

    /// Returns whether TX checksum offload can stay enabled. The fallback port rules it out too: the rule that rewrites
    /// the port does not fix the outer checksum of a packet whose inner checksum is offloaded.
    fn can_offload(&self) -> bool {
        !self.fallbacks.software_checksums && self.fallbacks.fallback_port_to.is_empty()
    }
}

/// The peers of a network, divided into those on other hosts and those on this one.
#[derive(Debug, Default)]
pub(super) struct SortedPeers {
    pub(super) remote: PeerTable,
    /// The addresses of other daemons on this host.
    pub(super) colocated: BTreeSet<IpAddr>,
}

impl SortedPeers {
    /// Divides the addresses of `peers`. `local` has the addresses that this daemon uses on the network.
    pub(super) fn new(
        network: &OverlayRecord,
        peers: &[Peer],
        data_path_addr: IpAddr,
        local: &BTreeSet<IpAddr>,
    ) -> Self {
        let mut sorted = Self::default();
        for peer in peers {
            if peer.host == data_path_addr {
                sorted.colocated.extend(&peer.addresses);
                continue;
            }
            let host = if !network.spec.encrypted {
                peer.host
            } else if let Some(wireguard_peer) = &peer.tunnel {
                IpAddr::V6(wireguard_peer.address)
            } else {
                // The peer's keys are not known yet, and its traffic must not be sent unencrypted.
                continue;
            };
            // An address that was just assigned to a local task no longer belongs to the peer.
            for address in peer.addresses.iter().filter(|address| !local.contains(address)) {
                sorted.remote.insert(*address, host);
            }
        }
        sorted
    }
}

fn vxlan_port_of(networks: &BTreeMap<NetworkId, OverlayRecord>) -> Option<u16> {
    networks.values().next().map(|network| network.spec.data_path_port)
}

/// Returns the bytes that the VXLAN and WireGuard headers add to each of a network's packets.
fn overhead(spec: &NetworkPlanInput, data_path_addr: IpAddr) -> u32 {
    if spec.encrypted {
        // Inside the WireGuard tunnel, VXLAN always runs over IPv6.
        VXLAN_OVERHEAD_V6 + TunnelDevice::overhead(data_path_addr)
    } else if data_path_addr.is_ipv4() {
        VXLAN_OVERHEAD_V4
    } else {
        VXLAN_OVERHEAD_V6
    }
}

/// Reads the peers from the kernel's FDB. Each IP address is derived from its MAC address.
fn peers_in_kernel(network: &OverlayRecord, executor: &mut Executor) -> Result<PeerTable, NetworkError> {
    let Some(vxlan_link) = &network.tunnel else {
        return Ok(PeerTable::new());
    };
    let entries = executor
        .routes
        .tunnels(vxlan_link)
        .map_err(kernel("list tunnel entries"))?;
    let peers = entries
        .into_iter()
        .map(|entry| (network.spec.address_of_mac(entry.mac), entry.host));
    Ok(peers.collect())
}
