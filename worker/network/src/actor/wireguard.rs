//! Manages the device of the WireGuard tunnel for encrypted networks, and this node's keys. The tunnel exists only
//! while the host has an encrypted network.
//!
//! A separate process does the encryption. This module publishes its *setup* (configuration, keys and peers) and
//! receives its status. To detect a host firewall that blocks the tunnel, the process sends probes to the VXLAN
//! interface of the first encrypted network. The setup names that network, so every method that publishes it takes the
//! overlay networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use shoal_proto::model::{NetworkId, TunnelKey};

use super::host_links::{underlay_link, underlay_mtu};
use super::overlays::Overlays;
use crate::config::Tag;
use crate::error::kernel;
use crate::executor::Executor;
use crate::limits::{IPV6_MTU, TUNNEL_FIREWALL_PROBE_INTERVAL, VXLAN_OVERHEAD_V6};
use crate::notifications::{Notifications, publish};
use crate::plan::{NetworkPlan, OverlayRecord, TunnelDevice, Underlay, tunnel_plan, tunnel_removal};
use crate::traffic::bytes_received;
use crate::wireguard::{
    DEVICE_MAC, KeyStep, Keyring, TunnelConfig, TunnelPeer, TunnelSetup, TunnelStatus, open_descriptors,
};
use crate::{NetworkError, Peer, SwarmConfig};

/// The network thread's WireGuard state.
#[derive(Debug)]
pub(super) struct TunnelState {
    /// The swarm scope's tag, which names the device.
    tag: Tag,
    /// `None` outside a swarm.
    keyring: Option<Keyring>,
    notifications: Notifications,
    /// `None` while the tunnel is down.
    running: Option<RunningTunnel>,
    /// The peers on each encrypted network.
    peers: BTreeMap<NetworkId, Vec<TunnelPeer>>,
    /// The encrypted networks of an earlier run whose peers have not been set again.
    adopted: BTreeSet<NetworkId>,
    /// The keys with which every peer has a session.
    ready_keys: Vec<TunnelKey>,
    last_reading: Option<CounterReading>,
}

/// The configurations of the tunnel's device and of its process.
#[derive(Debug)]
struct RunningTunnel {
    device: TunnelDevice,
    process: TunnelConfig,
}

/// A reading of the received-bytes counter of the probed VXLAN interface.
#[derive(Debug, Clone, Copy)]
struct CounterReading {
    bytes: u64,
    at: Instant,
}

impl TunnelState {
    /// Returns the state outside a swarm.
    pub(super) fn closed(tag: Tag) -> Self {
        Self {
            tag,
            keyring: None,
            notifications: Notifications::default(),
            running: None,
            peers: BTreeMap::new(),
            adopted: BTreeSet::new(),
            ready_keys: Vec::new(),
            last_reading: None,
        }
    }

    /// Loads this node's keys, generating the first one if necessary, and publishes the public keys. `adopted` has the
    /// networks of an earlier run.
    pub(super) fn open(
        tag: Tag,
        swarm: &SwarmConfig,
        notifications: Notifications,
        adopted: &Overlays,
    ) -> Result<Self, NetworkError> {
        let path = &swarm.tunnel_keys;
        let keyring = Keyring::open(path, now()).map_err(|source| NetworkError::File {
            path: path.clone(),
            source,
        })?;
        notifications.keys.publish(keyring.public());
        let encrypted = adopted.all().filter(|network| network.spec.encrypted);
        Ok(Self {
            keyring: Some(keyring),
            notifications,
            adopted: encrypted.map(|network| network.spec.id).collect(),
            ..Self::closed(tag)
        })
    }

    pub(super) fn is_up(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the name of the device while the tunnel is up.
    pub(super) fn device_name(&self) -> Option<&str> {
        self.running.as_ref().map(|running| running.device.device.as_str())
    }

    /// Creates or adopts the tunnel's device, unless it is already up.
    pub(super) fn ensure_up(
        &mut self,
        swarm: &SwarmConfig,
        data_path_port: u16,
        overlays: &Overlays,
        executor: &mut Executor,
    ) -> Result<(), NetworkError> {
        if !self.is_up() {
            let tunnel = self.configure(swarm, data_path_port, executor)?;
            tunnel.create_device(executor)?;
            self.running = Some(tunnel);
        }
        // Even if the tunnel was up, another network may be the one to probe from now on.
        self.publish_setup(overlays);
        Ok(())
    }

    fn configure(
        &self,
        swarm: &SwarmConfig,
        data_path_port: u16,
        executor: &mut Executor,
    ) -> Result<RunningTunnel, NetworkError> {
        let address = swarm.data_path_addr;
        let link = underlay_link(executor, address)?;
        // If the address belongs to a NAT device in front of this host, packets arrive at one of the host's own
        // addresses.
        let listen_address = if link.is_some() {
            address
        } else if address.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let unfragmented_max = underlay_mtu(link.as_ref()).saturating_sub(TunnelDevice::overhead(address));
        let device = TunnelDevice {
            device: self.tag.tunnel(),
            address: TunnelDevice::address_of(swarm.node_id),
            // IPv6 inside the overlay needs this minimum. The kernel fragments packets that exceed the underlay MTU.
            mtu: unfragmented_max.max(IPV6_MTU + VXLAN_OVERHEAD_V6),
            metric: self.tag.route_metric(),
        };
        let process = TunnelConfig {
            device: device.device.clone(),
            listen: SocketAddr::new(listen_address, TunnelDevice::port(data_path_port)),
            address: device.address,
            vxlan_port: TunnelDevice::inner_port(data_path_port),
            unfragmented_max: unfragmented_max as usize,
        };
        Ok(RunningTunnel { device, process })
    }

    /// Stops the tunnel if no network on this host needs it.
    pub(super) fn stop_if_unused(&mut self, overlays: &Overlays, executor: &mut Executor) -> Result<(), NetworkError> {
        if overlays.all().any(|network| network.spec.encrypted) {
            return Ok(());
        }
        self.peers.clear();
        self.stop(overlays, executor)
    }

    /// Stops the tunnel, which also deletes the VXLAN interfaces on top of it. The peer list is kept.
    pub(super) fn stop(&mut self, overlays: &Overlays, executor: &mut Executor) -> Result<(), NetworkError> {
        if !self.is_up() {
            return Ok(());
        }
        self.running = None;
        self.publish_setup(overlays);
        self.set_status(TunnelStatus::default(), overlays);
        executor.perform(&tunnel_removal(&self.tag.tunnel()))
    }

    /// Returns the desired configuration of the device, or `None` if the tunnel is down or its device is not among the
    /// `present` links.
    pub(super) fn device_plan(&self, present: &BTreeSet<String>) -> Option<NetworkPlan> {
        let device = &self.running.as_ref()?.device;
        present.contains(&device.device).then(|| tunnel_plan(device))
    }

    /// Returns the underlay of an encrypted network.
    pub(super) fn underlay(&self, swarm: &SwarmConfig, data_path_port: u16) -> Underlay {
        Underlay {
            local: Some(IpAddr::V6(TunnelDevice::address_of(swarm.node_id))),
            port: TunnelDevice::inner_port(data_path_port),
            device: Some(self.tag.tunnel()),
        }
    }

    /// Records the status of the process. If the process has sent probes but the probed VXLAN interface has received
    /// nothing since the previous reading, reports that the host firewall blocks the tunnel.
    pub(super) fn set_status(&mut self, status: TunnelStatus, overlays: &Overlays) {
        self.ready_keys = status.ready_keys;
        publish(&self.notifications.unreachable_peers, status.unreachable);
        let mut received = None;
        if status.has_probed {
            let was_read_recently = self
                .last_reading
                .is_some_and(|last| last.at.elapsed() < TUNNEL_FIREWALL_PROBE_INTERVAL);
            if was_read_recently {
                return;
            }
            let probed_link = overlays
                .first_on_wireguard()
                .and_then(|network| network.tunnel.as_deref());
            received = probed_link.and_then(|link| bytes_received(link).ok());
        }
        let is_blocked = match (self.last_reading, received) {
            (Some(previous), Some(bytes)) => previous.bytes == bytes,
            _ => false,
        };
        publish(&self.notifications.tunnel_blocked, is_blocked);
        self.last_reading = received.map(|bytes| CounterReading {
            bytes,
            at: Instant::now(),
        });
    }

    /// Sets the peers of an encrypted network. Those whose keys are not known yet are left out.
    pub(super) fn set_peers(
        &mut self,
        network: &OverlayRecord,
        peers: &[Peer],
        swarm: &SwarmConfig,
        overlays: &Overlays,
    ) {
        let own_address = TunnelDevice::address_of(swarm.node_id);
        let port = TunnelDevice::port(network.spec.data_path_port);
        let mut tunnel_peers = Vec::new();
        for peer in peers {
            let Some(end) = &peer.tunnel else { continue };
            if end.address != own_address && !end.keys.is_empty() {
                tunnel_peers.push(TunnelPeer {
                    address: end.address,
                    endpoint: SocketAddr::new(peer.host, port),
                    keys: end.keys.clone(),
                });
            }
        }
        let id = network.spec.id;
        if self.peers.get(&id) != Some(&tunnel_peers) {
            self.peers.insert(id, tunnel_peers);
            self.adopted.remove(&id);
            self.publish_setup(overlays);
        }
    }

    pub(super) fn remove_peers(&mut self, network: NetworkId, overlays: &Overlays) {
        self.peers.remove(&network);
        self.adopted.remove(&network);
        self.publish_setup(overlays);
    }

    /// Advances key rotation by one step, if one is due.
    pub(super) fn rotate_keys(&mut self, swarm: &SwarmConfig, overlays: &Overlays) {
        let Some(keyring) = &mut self.keyring else { return };
        // Switch to the next key only once its publication is acknowledged and every peer has a session with it.
        let peers_are_ready =
            self.running.is_none() || keyring.next().is_none_or(|next| self.ready_keys.contains(&next));
        let now = now();
        let may_switch = self.notifications.keys.is_acknowledged() && peers_are_ready;
        let step = keyring.step(now, swarm.tunnel_key_age, may_switch);
        if step == KeyStep::Keep {
            return;
        }
        match keyring.apply_step(step, now) {
            Ok(()) => {
                tracing::info!(?step, "rotating the tunnel key");
                self.notifications.keys.publish(keyring.public());
                self.publish_setup(overlays);
            }
            Err(error) => tracing::warn!(%error, "failed to rotate the tunnel key"),
        }
    }

    /// Deletes the keys after the node has left the swarm.
    pub(super) fn remove_keys(&self, swarm: &SwarmConfig) -> Result<(), NetworkError> {
        let Some(keyring) = &self.keyring else { return Ok(()) };
        keyring.remove().map_err(|source| NetworkError::File {
            path: swarm.tunnel_keys.clone(),
            source,
        })
    }

    fn publish_setup(&self, overlays: &Overlays) {
        let Some(keyring) = &self.keyring else { return };
        // A host that is on several networks counts once.
        let peers: BTreeMap<Ipv6Addr, &TunnelPeer> =
            self.peers.values().flatten().map(|peer| (peer.address, peer)).collect();
        let setup = self.running.as_ref().map(|running| TunnelSetup {
            config: running.process.clone(),
            has_all_peers: self.adopted.is_empty(),
            secrets: keyring.secrets(),
            peers: peers.into_values().cloned().collect(),
            probed_vni: overlays.first_on_wireguard().map(|network| network.spec.vni),
        });
        publish(&self.notifications.tunnel_setup, setup.map(Arc::new));
    }
}

impl RunningTunnel {
    /// Creates or adopts the device, and configures it. If that fails, the device is deleted.
    fn create_device(&self, executor: &mut Executor) -> Result<(), NetworkError> {
        let name = &self.device.device;
        let is_new = executor
            .create_tap(name, DEVICE_MAC)
            .map_err(kernel("create the device for encrypted networks"))?;
        // Open the descriptors once as a test, so that a UDP port in use fails the creation of the network. Skip this
        // for an existing device, where it would take packets away from the running process.
        if is_new && let Err(error) = open_descriptors(&self.process) {
            executor.perform(&tunnel_removal(name))?;
            return Err(kernel("start the tunnel for encrypted networks")(error));
        }
        if let Err(error) = executor.perform(&tunnel_plan(&self.device)) {
            executor.perform(&tunnel_removal(name))?;
            return Err(error);
        }
        tracing::info!(device = name, address = %self.device.address, "the tunnel for encrypted networks is up");
        Ok(())
    }
}

/// Opens the descriptors for a new process. Never creates the device, which would lack its configuration.
pub(super) fn open_tunnel(config: &TunnelConfig, executor: &mut Executor) -> Result<Vec<OwnedFd>, NetworkError> {
    let opened = executor.routes.find_link(&config.device).and_then(|link| match link {
        Some(_) => open_descriptors(config),
        None => Err(std::io::Error::other("its device was deleted")),
    });
    opened.map_err(kernel("start the tunnel for encrypted networks"))
}

/// Returns the time since the Unix epoch, because key ages are stored on disk. If the clock goes back, a key only lives
/// longer.
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
