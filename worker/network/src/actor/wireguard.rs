//! Manages the device of the WireGuard tunnel for encrypted networks, and this node's keys. Publishes what the tunnel's
//! process must do, and receives its status. The tunnel exists only while the host has an encrypted network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use shoal_proto::model::{NetworkId, TunnelKey};

use super::start::{kernel, underlay_link, underlay_mtu};
use super::{Actor, DataPath};
use crate::firewall::TunnelGuard;
use crate::limits::{IPV6_MTU, TUNNEL_FIREWALL_PROBE_INTERVAL, VXLAN_OVERHEAD_V6};
use crate::notifications::{Notifications, publish};
use crate::plan::{NetworkPlan, OverlayRecord, TunnelDevice, Underlay, tunnel_plan, tunnel_removal};
use crate::traffic::bytes_received;
use crate::wireguard::{
    DEVICE_MAC, KeyStep, Keyring, TunnelConfig, TunnelPeer, TunnelSetup, TunnelStatus, open_descriptors,
};
use crate::{NetworkError, Peer, SwarmConfig};

/// The network thread's WireGuard state.
#[derive(Debug, Default)]
pub(super) struct TunnelState {
    /// `None` outside a swarm.
    keyring: Option<Keyring>,
    notifications: Notifications,
    /// The configurations of the device and of the process, while the tunnel is up.
    up: Option<(TunnelDevice, TunnelConfig)>,
    /// The peers on each encrypted network.
    peers: BTreeMap<NetworkId, Vec<TunnelPeer>>,
    /// The encrypted networks of an earlier run whose peers have not been set again.
    pub(super) adopted: BTreeSet<NetworkId>,
    /// The keys with which every peer has a session.
    ready_keys: Vec<TunnelKey>,
    /// The received-bytes counter of the probed VXLAN interface, and when it was read.
    last_count: Option<(u64, Instant)>,
}

impl TunnelState {
    /// Loads this node's keys, generating the first one if necessary, and publishes the public keys.
    pub(super) fn open(config: &SwarmConfig, notifications: Notifications) -> Result<Self, NetworkError> {
        let path = &config.tunnel_keys;
        let keyring = Keyring::open(path, now());
        let keyring = keyring.map_err(|source| NetworkError::File {
            path: path.clone(),
            source,
        })?;
        notifications.keys.publish(keyring.public());
        Ok(Self {
            keyring: Some(keyring),
            notifications,
            ..Self::default()
        })
    }

    pub(super) fn is_up(&self) -> bool {
        self.up.is_some()
    }

    /// Records the status of the process. Reports a firewall if the `probed` VXLAN interface receives nothing.
    fn set_status(&mut self, status: TunnelStatus, probed: Option<&str>) {
        self.ready_keys = status.ready_keys;
        publish(&self.notifications.unreachable_peers, status.unreachable);
        if status.has_probed
            && self
                .last_count
                .is_some_and(|(_, at)| at.elapsed() < TUNNEL_FIREWALL_PROBE_INTERVAL)
        {
            return;
        }
        let count = if status.has_probed {
            probed.and_then(|link| bytes_received(link).ok())
        } else {
            None
        };
        let is_blocked = self.last_count.is_some_and(|(before, _)| Some(before) == count);
        publish(&self.notifications.tunnel_blocked, is_blocked);
        self.last_count = count.map(|count| (count, Instant::now()));
    }
}

impl Actor {
    /// Creates or adopts the tunnel's device, unless it is already up.
    pub(super) fn ensure_tunnel(&mut self, data_path_port: u16) -> Result<(), NetworkError> {
        if self.tunnel.is_up() {
            // This network may be the one to probe from now on.
            self.publish_tunnel();
            return Ok(());
        }
        let address = self.swarm.data_path_addr;
        let link = underlay_link(&mut self.executor, address)?;
        // If the address belongs to a NAT device in front of this host, packets arrive at one of the host's own
        // addresses.
        let any = if address.is_ipv4() {
            IpAddr::from([0; 4])
        } else {
            IpAddr::from([0; 16])
        };
        let listen = link.as_ref().map_or(any, |_| address);
        let unfragmented_max = underlay_mtu(link.as_ref()).saturating_sub(TunnelDevice::overhead(address));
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
        let is_new = self.executor.create_tap(&config.device, DEVICE_MAC);
        // A port that is in use must fail the network. On an existing device, this test would take packets away.
        if is_new.map_err(kernel("create the device for encrypted networks"))?
            && let Err(error) = open_descriptors(&config)
        {
            self.executor.perform(&tunnel_removal(&config.device))?;
            return Err(kernel("start the tunnel for encrypted networks")(error));
        }
        if let Err(error) = self.executor.perform(&tunnel_plan(&device_config)) {
            self.executor.perform(&tunnel_removal(&device_config.device))?;
            return Err(error);
        }
        tracing::info!(device = device_config.device, address = %device_config.address, "the tunnel for encrypted networks is up");
        self.tunnel.up = Some((device_config, config));
        self.publish_tunnel();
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
        if self.tunnel.up.take().is_some() {
            self.publish_tunnel();
            self.set_tunnel_status(TunnelStatus::default());
            self.executor.perform(&tunnel_removal(&self.tag.tunnel()))?;
        }
        Ok(())
    }

    /// Returns the desired configuration of the tunnel device. If the device is not in `present`, stops the tunnel
    /// instead. Its VXLAN interfaces were deleted with it, and recreating them restarts the tunnel.
    pub(super) fn desired_tunnel_plan(&mut self, present: &BTreeSet<String>) -> Result<NetworkPlan, NetworkError> {
        match &self.tunnel.up {
            Some((device_config, _)) if present.contains(&device_config.device) => Ok(tunnel_plan(device_config)),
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

    /// Opens the descriptors for a new process. Never creates the device, which would lack its configuration.
    pub(super) fn open_tunnel(&mut self, config: &TunnelConfig) -> Result<Vec<OwnedFd>, NetworkError> {
        let opened = self
            .executor
            .routes
            .find_link(&config.device)
            .and_then(|link| match link {
                Some(_) => open_descriptors(config),
                None => Err(std::io::Error::other("its device was deleted")),
            });
        opened.map_err(kernel("start the tunnel for encrypted networks"))
    }

    pub(super) fn set_tunnel_status(&mut self, status: TunnelStatus) {
        let probed = self.probed_network().and_then(|network| network.tunnel.clone());
        self.tunnel.set_status(status, probed.as_deref());
    }

    fn probed_network(&self) -> Option<&OverlayRecord> {
        self.networks
            .values()
            .find(|network| network.spec.encrypted && network.tunnel.is_some())
    }

    /// Sets the peers of an encrypted network.
    pub(super) fn set_network_tunnel_peers(&mut self, network: NetworkId, data_path_port: u16, peers: &[Peer]) {
        let own = TunnelDevice::address_of(self.swarm.node_id);
        let port = TunnelDevice::port(data_path_port);
        let tunnel_peers = peers.iter().filter_map(|peer| {
            let end = peer
                .tunnel
                .as_ref()
                .filter(|end| end.address != own && !end.keys.is_empty())?;
            let endpoint = SocketAddr::new(peer.host, port);
            Some(TunnelPeer {
                address: end.address,
                endpoint,
                keys: end.keys.clone(),
            })
        });
        let tunnel_peers: Vec<TunnelPeer> = tunnel_peers.collect();
        if self.tunnel.peers.get(&network) != Some(&tunnel_peers) {
            self.tunnel.peers.insert(network, tunnel_peers);
            self.tunnel.adopted.remove(&network);
            self.publish_tunnel();
        }
    }

    pub(super) fn remove_network_tunnel_peers(&mut self, network: NetworkId) {
        self.tunnel.peers.remove(&network);
        self.tunnel.adopted.remove(&network);
        self.publish_tunnel();
    }

    /// Advances key rotation by one step, if one is due.
    pub(super) fn rotate_keys(&mut self) {
        let TunnelState {
            keyring: Some(keyring),
            notifications,
            up,
            ready_keys,
            ..
        } = &mut self.tunnel
        else {
            return;
        };
        let is_ready = up.is_none() || keyring.next().is_none_or(|next| ready_keys.contains(&next));
        let now = now();
        let step = keyring.step(
            now,
            self.swarm.tunnel_key_age,
            notifications.keys.is_acknowledged() && is_ready,
        );
        if step == KeyStep::Keep {
            return;
        }
        match keyring.apply_step(step, now) {
            Ok(()) => {
                tracing::info!(?step, "rotating the tunnel key");
                notifications.keys.publish(keyring.public());
                self.publish_tunnel();
            }
            Err(error) => tracing::warn!(%error, "failed to rotate the tunnel key"),
        }
    }

    /// Deletes the keys after the node has left the swarm.
    pub(super) fn remove_keys(&mut self) -> Result<(), NetworkError> {
        let removed = self.tunnel.keyring.as_ref().map_or(Ok(()), Keyring::remove);
        removed.map_err(|source| NetworkError::File {
            path: self.swarm.tunnel_keys.clone(),
            source,
        })
    }

    fn publish_tunnel(&self) {
        let TunnelState {
            keyring: Some(keyring),
            notifications,
            up,
            peers,
            adopted,
            ..
        } = &self.tunnel
        else {
            return;
        };
        let all: BTreeMap<Ipv6Addr, &TunnelPeer> = peers.values().flatten().map(|peer| (peer.address, peer)).collect();
        let setup = up.as_ref().map(|(_, config)| TunnelSetup {
            config: config.clone(),
            has_all_peers: adopted.is_empty(),
            secrets: keyring.secrets(),
            peers: all.into_values().cloned().collect(),
            probed_vni: self.probed_network().map(|network| network.spec.vni),
        });
        publish(&notifications.tunnel_setup, setup.map(Arc::new));
    }
}

impl DataPath<'_> {
    /// Returns the rule that confines encrypted networks' VXLAN packets to the tunnel device.
    pub(super) fn tunnel_guard(&self) -> Option<TunnelGuard> {
        let network = self
            .networks
            .values()
            .find(|network| network.spec.encrypted && network.tunnel.is_some())?;
        let port = TunnelDevice::inner_port(network.spec.data_path_port);
        Some(TunnelGuard {
            device: self.tag.tunnel(),
            port,
        })
    }
}

/// Returns the time since the Unix epoch, because key ages are stored on disk. If the clock goes back, a key only lives
/// longer.
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
