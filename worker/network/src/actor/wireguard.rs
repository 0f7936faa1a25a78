//! Manages the WireGuard tunnel for encrypted networks, and this node's keys. The tunnel exists only while the host has
//! an encrypted network.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_collections::{SortedMap, SortedSet};
use shoal_proto::model::NetworkId;

use super::start::{kernel, underlay_link, underlay_mtu};
use super::{Actor, DataPath};
use crate::firewall::TunnelGuard;
use crate::limits::{IPV6_MTU, TUNNEL_OVERHEAD_V4, TUNNEL_OVERHEAD_V6, VXLAN_OVERHEAD_V6};
use crate::notifications::Notifications;
use crate::plan::{NetworkPlan, TunnelDevice, Underlay, tunnel_plan, tunnel_removal};
use crate::traffic::bytes_received;
use crate::wireguard::{DEVICE_MAC, KeyStep, Keyring, Tunnel, TunnelConfig, TunnelPeer};
use crate::{NetworkError, Peer, SwarmConfig};

/// The network thread's WireGuard state.
#[derive(Debug, Default)]
pub(super) struct TunnelState {
    /// `None` outside a swarm.
    keyring: Option<Keyring>,
    notifications: Notifications,
    engine: Option<Tunnel>,
    /// The device's configuration, while the tunnel is up.
    device: Option<TunnelDevice>,
    /// The peers on each encrypted network.
    peers: SortedMap<NetworkId, Vec<TunnelPeer>>,
    /// The VNI of the last firewall probe, and its VXLAN interface's received-bytes counter before the probe.
    last_probe: Option<(u32, u64)>,
}

impl TunnelState {
    /// Loads this node's keys, generating the first one if necessary, and publishes the public keys.
    pub(super) fn open(config: &SwarmConfig, notifications: Notifications) -> Result<Self, NetworkError> {
        let path = &config.tunnel_keys;
        let keyring = Keyring::open(path, now());
        let keyring = keyring.map_err(|source| NetworkError::File { path: path.clone(), source })?;
        notifications.keys.publish(keyring.public());
        Ok(Self { keyring: Some(keyring), notifications, ..Self::default() })
    }

    pub(super) fn is_up(&self) -> bool {
        self.engine.is_some()
    }
}

impl Actor {
    /// Starts the tunnel unless it is already up.
    pub(super) fn ensure_tunnel(&mut self, data_path_port: u16) -> Result<(), NetworkError> {
        if self.tunnel.is_up() {
            return Ok(());
        }
        let address = self.swarm.data_path_addr;
        let link = underlay_link(&mut self.executor, address)?;
        // If the address belongs to a NAT device in front of this host, packets arrive at one of the host's own
        // addresses.
        let any = if address.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
        let listen = link.as_ref().map_or(any, |_| address);
        let unfragmented_max = underlay_mtu(link.as_ref()).saturating_sub(tunnel_overhead(address));
        let device_config = TunnelDevice {
            device: self.tag.tunnel(),
            address: TunnelDevice::address_of(self.swarm.node_id),
            // IPv6 inside the overlay needs this minimum. The kernel fragments packets that exceed the underlay MTU.
            mtu: unfragmented_max.max(IPV6_MTU + VXLAN_OVERHEAD_V6),
            metric: self.tag.route_metric(),
        };
        let config = TunnelConfig {
            device: device_config.device.clone(),
            listen: SocketAddr::new(listen, TunnelDevice::port(data_path_port)),
            address: device_config.address,
            vxlan_port: TunnelDevice::inner_port(data_path_port),
            unfragmented_max: unfragmented_max as usize,
        };
        self.executor
            .create_tap(&config.device, DEVICE_MAC)
            .map_err(kernel("create the device for encrypted networks"))?;
        let engine = Tunnel::start(&config, self.tunnel.notifications.unreachable_peers.clone());
        let engine = engine.map_err(kernel("start the tunnel for encrypted networks"))?;
        if let Err(error) = self.executor.perform(&tunnel_plan(&device_config)) {
            drop(engine);
            self.executor.perform(&tunnel_removal(&device_config.device))?;
            return Err(error);
        }
        tracing::info!(device = device_config.device, address = %device_config.address, "the tunnel for encrypted networks is up");
        (self.tunnel.engine, self.tunnel.device) = (Some(engine), Some(device_config));
        self.set_tunnel_peers();
        Ok(())
    }

    /// Stops the tunnel if no network on this host needs it.
    pub(super) fn release_tunnel(&mut self) -> Result<(), NetworkError> {
        if self.networks.values().any(|network| network.spec.encrypted) {
            return Ok(());
        }
        self.tunnel.peers.clear();
        self.stop_tunnel()
    }

    /// Stops the tunnel, which also deletes the VXLAN interfaces on top of it. The peer list is kept.
    pub(super) fn stop_tunnel(&mut self) -> Result<(), NetworkError> {
        self.tunnel.device = None;
        if self.tunnel.engine.take().is_some() {
            self.executor.perform(&tunnel_removal(&self.tag.tunnel()))?;
        }
        Ok(())
    }

    /// Returns the desired configuration of the tunnel device. If the device is not in `present`, stops the tunnel
    /// instead. Its VXLAN interfaces were deleted with it, and recreating them restarts the tunnel.
    pub(super) fn desired_tunnel_plan(&mut self, present: &SortedSet<String>) -> Result<NetworkPlan, NetworkError> {
        match &self.tunnel.device {
            Some(device_config) if present.contains(&device_config.device) => Ok(tunnel_plan(device_config)),
            _ => self.stop_tunnel().map(|()| NetworkPlan::default()),
        }
    }

    /// Returns the underlay of an encrypted network.
    pub(super) fn tunnel_underlay(&self, data_path_port: u16) -> Underlay {
        Underlay {
            local: Some(IpAddr::V6(TunnelDevice::address_of(self.swarm.node_id))),
            port: TunnelDevice::inner_port(data_path_port),
            device: Some(self.tag.tunnel()),
        }
    }

    /// Reports whether the host firewall dropped the last probe packet, and sends another.
    pub(super) fn probe_firewall(&mut self) {
        let mut encrypted = self.networks.values().filter(|network| network.spec.encrypted);
        let vxlan = encrypted.find_map(|network| Some((network.spec.vni, network.tunnel.as_ref()?)));
        let probe = vxlan.zip(self.tunnel.engine.as_ref()).and_then(|((vni, device), engine)| {
            let probe = bytes_received(device).and_then(|bytes| engine.send_firewall_probe(vni).map(|()| (vni, bytes)));
            probe.inspect_err(|error| tracing::debug!(%error, "failed to probe the host firewall")).ok()
        });
        let filtered = std::mem::replace(&mut self.tunnel.last_probe, probe) == probe && probe.is_some();
        self.tunnel
            .notifications
            .tunnel_blocked
            .send_if_modified(|known| std::mem::replace(known, filtered) != filtered);
    }

    /// Sets the peers of an encrypted network.
    pub(super) fn set_network_tunnel_peers(&mut self, network: NetworkId, data_path_port: u16, peers: &[Peer]) {
        let own = TunnelDevice::address_of(self.swarm.node_id);
        let port = TunnelDevice::port(data_path_port);
        let tunnel_peers = peers.iter().filter_map(|peer| {
            let end = peer.tunnel.as_ref().filter(|end| end.address != own && !end.keys.is_empty())?;
            let endpoint = SocketAddr::new(peer.host, port);
            Some(TunnelPeer { address: end.address, endpoint, keys: end.keys.clone() })
        });
        let tunnel_peers: Vec<TunnelPeer> = tunnel_peers.collect();
        if self.tunnel.peers.get(&network) != Some(&tunnel_peers) {
            self.tunnel.peers.insert(network, tunnel_peers);
            self.set_tunnel_peers();
        }
    }

    pub(super) fn remove_network_tunnel_peers(&mut self, network: NetworkId) {
        if self.tunnel.peers.remove(&network).is_some() {
            self.set_tunnel_peers();
        }
    }

    /// Advances key rotation by one step, if one is due.
    pub(super) fn rotate_keys(&mut self) {
        let TunnelState { keyring: Some(keyring), notifications, engine, .. } = &mut self.tunnel else { return };
        let is_ready = match (keyring.next(), engine) {
            (Some(next), Some(engine)) => engine.is_ready_with(next),
            _ => true,
        };
        let now = now();
        let step = keyring.step(now, self.swarm.tunnel_key_age, notifications.keys.is_acknowledged() && is_ready);
        if step == KeyStep::Keep {
            return;
        }
        match keyring.apply_step(step, now) {
            Ok(()) => {
                tracing::info!(?step, "rotating the tunnel key");
                notifications.keys.publish(keyring.public());
                self.set_tunnel_peers();
            }
            Err(error) => tracing::warn!(%error, "failed to rotate the tunnel key"),
        }
    }

    /// Deletes the keys after the node has left the swarm.
    pub(super) fn remove_keys(&mut self) -> Result<(), NetworkError> {
        let removed = self.tunnel.keyring.as_ref().map_or(Ok(()), Keyring::remove);
        removed.map_err(|source| NetworkError::File { path: self.swarm.tunnel_keys.clone(), source })
    }

    fn set_tunnel_peers(&self) {
        let TunnelState { keyring: Some(keyring), engine: Some(engine), peers, .. } = &self.tunnel else {
            return;
        };
        let all: SortedMap<Ipv6Addr, &TunnelPeer> = peers.values().flatten().map(|peer| (peer.address, peer)).collect();
        let all: Vec<TunnelPeer> = all.into_values().cloned().collect();
        engine.set_peers(keyring.own(), &all);
    }
}

impl DataPath<'_> {
    /// Returns the rule that accepts encrypted networks' VXLAN packets only from the tunnel device.
    pub(super) fn tunnel_guard(&self) -> Option<TunnelGuard> {
        let network = self.networks.values().find(|network| network.spec.encrypted && network.tunnel.is_some())?;
        let port = TunnelDevice::inner_port(network.spec.data_path_port);
        Some(TunnelGuard { device: self.tag.tunnel(), port })
    }
}

/// Returns the number of bytes that the tunnel adds to each packet.
pub(super) fn tunnel_overhead(underlay: IpAddr) -> u32 {
    if underlay.is_ipv4() { TUNNEL_OVERHEAD_V4 } else { TUNNEL_OVERHEAD_V6 }
}

/// Returns the time since the Unix epoch, because key ages are stored on disk. If the clock goes back, a key only lives
/// longer.
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
