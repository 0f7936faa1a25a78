//! Probes other hosts periodically for data path reachability and path MTU, and replies to their probes.
//!
//! Probes are Ethernet frames on the ingress network. They use the same VXLAN tunnel as connections to tasks and bypass
//! the hosts' firewalls. `frame` defines their format, `liveness` tracks replies, `path_mtu` discovers path MTUs,
//! `checksum_probe` detects broken checksum offload, `tcp_probe` checks that TCP passes, and `fallback_port` tries the
//! fallback port. This file holds the actor that owns the sockets and the timer, and applies path MTUs and workarounds.
//!
//! A rule in the kernel answers liveness probes (`firewall::probe_replies`), so a host stays reachable while its daemon
//! is away. This actor answers them only if that rule is missing.
//!
//! The worker core decides what to do about unreachable hosts. Invariant: while there are hosts to probe, the sockets
//! are open or opening them is being retried.
//!
//! A few hosts are *watched*: they are probed continuously for liveness, checksums and TCP. A `ProbedHost` has two
//! addresses: `host` on the underlay, and `address` on the probed network. The *fallback port* is a second UDP port for
//! VXLAN, which is used with hosts that cannot be reached on the standard one. A *port probe* tests one of the two.

mod checksum_probe;
mod fallback_port;
mod frame;
mod liveness;
mod path_mtu;
mod tcp_probe;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::libc::{ENETDOWN, ENODEV, ENXIO};
use rand::Rng;
use shoal_proto::model::{NetworkId, NodeId, PathFaults, ProbedHost};
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::limits::{
    CHECKSUM_PROBE_INTERVAL_TICKS, FALLBACK_PROBE_INTERVAL_TICKS, PROBE_FRAMES_PER_ITERATION, PROBE_PERIOD,
    PROBE_REOPEN, TCP_PROBE_INTERVAL_TICKS,
};
use crate::{
    ChecksumSocket, FallbackSocket, Fallbacks, FrameSocket, MacAddress, Networks, PathSocket, ProbePort, ProbeSockets,
};
use checksum_probe::ChecksumProbes;
use fallback_port::FallbackPorts;
use frame::{Frame, FrameKind};
use liveness::Liveness;
use path_mtu::{Destination, PathMtus, PathStep};
use tcp_probe::TcpProbes;

/// The handle to this host's prober.
#[derive(Debug)]
pub struct Prober {
    targets: watch::Sender<ProbeTargets>,
}

/// The hosts to probe and the network to use. Without a network, incoming probes are not answered either.
#[derive(Debug, Clone, Default)]
struct ProbeTargets {
    network: Option<NetworkId>,
    hosts: BTreeMap<NodeId, ProbedHost>,
    /// Counts changes of this host's address, each of which requires reopening the sockets.
    address_changes: u32,
}

#[derive(Debug)]
struct ProbeActor<I> {
    networks: Networks,
    targets: watch::Receiver<ProbeTargets>,
    /// The worker core's input queue, which receives the faults whenever they change.
    inputs: mpsc::Sender<I>,
    sockets: Option<Sockets>,
    /// The last seen value of [`ProbeTargets::address_changes`].
    address_changes: u32,
    /// The earliest time of the next attempt to open the sockets.
    opens_at: Instant,
    liveness: Liveness,
    path_mtus: PathMtus,
    checksums: ChecksumProbes,
    fallback_ports: FallbackPorts,
    /// The workarounds that are applied in the kernel.
    fallbacks: Fallbacks,
    /// The hosts that the WireGuard tunnel reports as unreachable.
    tunnel_unreachable: watch::Receiver<BTreeSet<IpAddr>>,
    /// Whether the host firewall drops packets that arrive through that tunnel.
    tunnel_blocked: watch::Receiver<bool>,
    /// The published ports that other processes use on this host.
    port_conflicts: watch::Receiver<BTreeSet<String>>,
    ticks: u64,
    reported: PathFaults,
}

/// The probe sockets of one network.
#[derive(Debug)]
struct Sockets {
    network: NetworkId,
    frames: AsyncFd<FrameSocket>,
    path: PathSocket,
    checksum: Option<AsyncFd<ChecksumSocket>>,
    tcp: Option<TcpProbes>,
    fallback: Option<AsyncFd<FallbackSocket>>,
}

impl Prober {
    /// Starts the actor. It stops when the handle or the receiver of `inputs` is dropped.
    pub fn spawn<I: From<PathFaults> + Send + 'static>(networks: Networks, inputs: mpsc::Sender<I>) -> Self {
        let (targets, receiver) = watch::channel(ProbeTargets::default());
        let token = rand::rng().next_u64();
        let actor = ProbeActor {
            tunnel_unreachable: networks.unreachable_peers(),
            tunnel_blocked: networks.tunnel_blocked(),
            port_conflicts: networks.port_conflicts(),
            networks,
            targets: receiver,
            inputs,
            sockets: None,
            address_changes: 0,
            opens_at: Instant::now(),
            liveness: Liveness::new(token),
            path_mtus: PathMtus::new(token),
            checksums: ChecksumProbes::new(token),
            fallback_ports: FallbackPorts::new(token),
            fallbacks: Fallbacks::default(),
            ticks: 0,
            reported: PathFaults::default(),
        };
        shoal_spawn::spawn(actor.run());
        Self { targets }
    }

    /// Sets the hosts to probe and the network to use. Without a network, incoming probes are not answered either.
    pub fn set(&self, network: Option<NetworkId>, hosts: BTreeMap<NodeId, ProbedHost>) {
        self.targets.send_modify(|targets| {
            targets.network = network;
            targets.hosts = hosts;
        });
    }

    /// Notifies the prober that this host's address has changed.
    pub fn address_changed(&self) {
        self.targets.send_modify(|targets| targets.address_changes += 1);
    }
}

impl<I: From<PathFaults>> ProbeActor<I> {
    async fn run(mut self) {
        let mut ticker = interval(PROBE_PERIOD);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let frames = self.sockets.as_ref().map(|sockets| &sockets.frames);
            let checksum = self.sockets.as_ref().and_then(|sockets| sockets.checksum.as_ref());
            let fallback = self.sockets.as_ref().and_then(|sockets| sockets.fallback.as_ref());
            tokio::select! {
                changed = self.targets.changed() => match changed {
                    Ok(()) => {
                        self.update_targets();
                        self.apply_fallbacks().await;
                    }
                    Err(_) => return,
                },
                Ok(()) = self.tunnel_unreachable.changed() => {}
                Ok(()) = self.tunnel_blocked.changed() => {}
                Ok(()) = self.port_conflicts.changed() => {}
                _ = ticker.tick(), if self.has_work() => {
                    self.tick().await;
                    self.probe_fallback_ports().await;
                }
                received = next_frames(fallback, FallbackSocket::receive) => {
                    for (frame, from) in received.unwrap_or_default() {
                        self.handle_port_probe(frame, ProbePort::Fallback, |host| host.host == from);
                    }
                }
                received = next_frames(frames, FrameSocket::receive) => self.handle_frames(received),
                received = next_frames(checksum, ChecksumSocket::receive) => self.handle_checksum_probes(received),
            }
            let faults = self.faults();
            if faults != self.reported {
                self.reported.clone_from(&faults);
                if self.inputs.send(faults.into()).await.is_err() {
                    return;
                }
            }
        }
    }

    fn faults(&self) -> PathFaults {
        let tcp = self.sockets.as_ref().and_then(|sockets| sockets.tcp.as_ref());
        let daemon_away = self.liveness.nodes_without_daemon();
        PathFaults {
            unreachable: self.liveness.unreachable_nodes(),
            // Only a running daemon answers MTU probes.
            low_mtu: self
                .path_mtus
                .low_mtu_nodes()
                .difference(&daemon_away)
                .copied()
                .collect(),
            bad_checksum: self.checksums.bad_checksum_nodes(),
            tcp_black_hole: tcp.map(TcpProbes::black_holed_nodes).unwrap_or_default(),
            // On a node with an older release, the WireGuard tunnel stops with the daemon. That is no fault of the
            // path, so such nodes are left out.
            tunnel_unreachable: self
                .tunnel_unreachable_nodes()
                .difference(&daemon_away)
                .copied()
                .collect(),
            on_fallback_port: self.nodes_on_fallback_port(),
            software_checksums: self.fallbacks.software_checksums,
            tunnel_filtered: *self.tunnel_blocked.borrow(),
            ports_in_use: self.port_conflicts.borrow().clone(),
            daemon_away,
            // The worker's core adds this.
            network_error: None,
        }
    }

    /// Returns the watched nodes that use the fallback port. Other nodes get no liveness probes, so it is not known
    /// whether the fallback port works for them.
    fn nodes_on_fallback_port(&self) -> BTreeSet<NodeId> {
        let targets = self.targets.borrow();
        let active: BTreeSet<IpAddr> = self.fallback_ports.active().collect();
        let uses_fallback = |host: &ProbedHost| host.watched && active.contains(&host.host);
        targets
            .hosts
            .iter()
            .filter(|(_, host)| uses_fallback(host))
            .map(|(node, _)| *node)
            .collect()
    }

    fn tunnel_unreachable_nodes(&self) -> BTreeSet<NodeId> {
        let targets = self.targets.borrow();
        let unreachable = self.tunnel_unreachable.borrow();
        targets
            .hosts
            .iter()
            .filter(|(_, host)| unreachable.contains(&host.host))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Returns whether there are hosts to probe or sockets to open.
    fn has_work(&self) -> bool {
        let needs_sockets = self.sockets.is_none() && self.targets.borrow().network.is_some();
        !self.liveness.is_idle() || needs_sockets
    }

    fn update_targets(&mut self) {
        let ProbeTargets {
            network,
            hosts,
            address_changes,
        } = self.targets.borrow_and_update().clone();
        let has_moved = self.address_changes != address_changes;
        self.address_changes = address_changes;
        let has_other_network = self
            .sockets
            .as_ref()
            .is_some_and(|sockets| Some(sockets.network) != network);
        if has_moved || has_other_network {
            self.sockets = None;
        }
        let watched_macs = watched(&hosts).map(|(node, address)| (node, MacAddress::from_ip(address)));
        self.liveness.set_hosts(watched_macs.collect());
        self.checksums.set_hosts(watched(&hosts));
        self.fallback_ports
            .set_hosts(hosts.values().map(|host| host.host).collect());
        let destination = |host: &ProbedHost| Destination {
            host: host.host,
            mac: MacAddress::from_ip(host.address),
        };
        self.path_mtus
            .set_hosts(hosts.iter().map(|(node, host)| (*node, destination(host))));
    }

    /// Sends the liveness, path MTU, TCP and checksum probes that are due.
    async fn tick(&mut self) {
        self.open_sockets().await;
        let Some(Sockets {
            frames,
            path,
            checksum,
            tcp,
            ..
        }) = &mut self.sockets
        else {
            return;
        };
        // A probe that could not be sent counts as unanswered.
        for (to, frame) in self.liveness.tick(Instant::now().into_std()) {
            if let Err(error) = frames.get_ref().send(to, &frame.encode()) {
                tracing::trace!(%to, %error, "failed to send a probe");
                if is_interface_gone(&error) {
                    self.sockets = None;
                    return;
                }
            }
        }
        for step in self.path_mtus.tick() {
            perform_path_step(path, step);
        }
        self.ticks += 1;
        if let Some(tcp) = tcp
            && self.ticks.is_multiple_of(TCP_PROBE_INTERVAL_TICKS)
        {
            tcp.round(&watched(&self.targets.borrow().hosts).collect());
        }
        if let Some(checksum) = checksum
            && self.ticks.is_multiple_of(CHECKSUM_PROBE_INTERVAL_TICKS)
        {
            let socket = checksum.get_ref();
            for (to, frame, with_checksum) in self.checksums.round() {
                if let Err(error) = socket.send(socket.peer_addr(to), &frame.encode(), with_checksum) {
                    tracing::trace!(%to, with_checksum, %error, "failed to send a probe");
                }
            }
        }
    }

    async fn probe_fallback_ports(&mut self) {
        // An encrypted network has no fallback port.
        let can_use_fallback_port = self
            .sockets
            .as_ref()
            .is_some_and(|sockets| !sockets.path.is_in_tunnel());
        if !self.ticks.is_multiple_of(FALLBACK_PROBE_INTERVAL_TICKS) || !can_use_fallback_port {
            return;
        }
        for node in self.liveness.unreachable_nodes() {
            let host = self.targets.borrow().hosts.get(&node).map(|host| host.host);
            if let Some(host) = host {
                self.fallback_ports.suspect(host);
            }
        }
        for (host, port, frame) in self.fallback_ports.round() {
            self.send_port_probe(host, port, frame);
        }
        self.apply_fallbacks().await;
    }

    /// Sends a port probe. A host that left and rejoined is known as several nodes. A probe on the standard port is
    /// addressed to a node's MAC address, so each of them gets one. On the fallback port, one probe reaches the host.
    fn send_port_probe(&self, host: IpAddr, port: ProbePort, frame: Frame) {
        let Some(Sockets {
            fallback: Some(socket), ..
        }) = &self.sockets
        else {
            return;
        };
        let targets = self.targets.borrow();
        let nodes = targets.hosts.values().filter(|node| node.host == host);
        let node_limit = match port {
            ProbePort::Standard => usize::MAX,
            ProbePort::Fallback => 1,
        };
        for node in nodes.take(node_limit) {
            let mac = MacAddress::from_ip(node.address);
            if let Err(error) = socket.get_ref().send((host, mac), port, &frame.encode()) {
                tracing::trace!(%host, ?port, %error, "failed to send a probe");
            }
        }
    }

    /// Handles a port probe or its reply, and ignores unknown hosts. It also ignores this host's own probes, which come
    /// back if the host is still listed under a node ID that it had before.
    fn handle_port_probe(&mut self, frame: Frame, port: ProbePort, is_sender: impl Fn(&ProbedHost) -> bool) {
        let sender = self
            .targets
            .borrow()
            .hosts
            .values()
            .find(|host| is_sender(host))
            .map(|host| host.host);
        let Some(host) = sender else { return };
        if frame.kind == FrameKind::PortReply {
            return self.fallback_ports.on_reply(host, port, &frame);
        }
        if self.fallback_ports.is_own(&frame) {
            return;
        }
        // The sender is trying the fallback port, so the standard port may be blocked. Test it from this side too.
        if port == ProbePort::Fallback {
            self.fallback_ports.suspect(host);
        }
        let reply = Frame {
            kind: FrameKind::PortReply,
            ..frame
        };
        self.send_port_probe(host, port, reply);
    }

    /// Applies the workarounds for the detected faults. Checksum offload is never re-enabled once it has failed,
    /// because trying it would lose packets.
    async fn apply_fallbacks(&mut self) {
        let desired = Fallbacks {
            fallback_port_to: self.fallback_ports.active().collect(),
            fallback_port_from: self.fallback_ports.accepted().collect(),
            software_checksums: self.fallbacks.software_checksums || !self.checksums.bad_checksum_nodes().is_empty(),
        };
        if desired == self.fallbacks {
            return;
        }
        tracing::info!(?desired, "applying workarounds for faulty paths to other hosts");
        match self.networks.set_fallbacks(desired.clone()).await {
            Ok(()) => self.fallbacks = desired,
            Err(error) => tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to apply a path workaround"
            ),
        }
    }

    /// Opens the sockets if they are closed. The network may not exist yet or may have been recreated.
    async fn open_sockets(&mut self) {
        let Some(network) = self.targets.borrow().network else {
            return;
        };
        if self.sockets.is_some() || Instant::now() < self.opens_at {
            return;
        }
        self.opens_at = Instant::now() + PROBE_REOPEN;
        match self.networks.open_probe(network).await {
            Ok(opened) => match Sockets::register(network, opened) {
                Ok(sockets) => {
                    self.path_mtus.set_link_mtu(sockets.path.link_mtu());
                    self.path_mtus.is_in_tunnel = sockets.path.is_in_tunnel();
                    self.sockets = Some(sockets);
                }
                Err(error) => tracing::warn!(%error, "failed to set up the probe sockets"),
            },
            Err(error) => {
                tracing::debug!(%network, error = &error as &dyn std::error::Error, "cannot open the probe sockets yet");
            }
        }
    }

    /// Handles a batch of received frames. Batches are bounded so that a flood cannot starve other work.
    fn handle_frames(&mut self, received: io::Result<Vec<(Frame, MacAddress)>>) {
        let frames = match received {
            Ok(frames) => frames,
            Err(error) => {
                tracing::debug!(%error, "failed to read from the probe socket");
                self.sockets = None;
                return;
            }
        };
        for (frame, from) in frames {
            let reply_kind = match frame.kind {
                FrameKind::Ping => FrameKind::Pong,
                FrameKind::MtuProbe => FrameKind::MtuReply,
                FrameKind::Pong => {
                    self.liveness.on_reply(from, &frame);
                    continue;
                }
                FrameKind::MtuReply => {
                    self.liveness.on_daemon_reply(from, &frame);
                    self.path_mtus.on_reply(from, &frame);
                    continue;
                }
                FrameKind::PortProbe | FrameKind::PortReply => {
                    self.handle_port_probe(frame, ProbePort::Standard, |host| {
                        MacAddress::from_ip(host.address) == from
                    });
                    continue;
                }
            };
            let Some(Sockets { frames: socket, .. }) = &self.sockets else {
                return;
            };
            let reply = Frame {
                kind: reply_kind,
                ..frame
            };
            if let Err(error) = socket.get_ref().send(from, &reply.encode()) {
                tracing::trace!(%from, %error, "failed to send a probe reply");
            }
        }
    }

    /// Handles a batch of checksum probes. Replies have no checksum, so each host tests only its own NIC.
    fn handle_checksum_probes(&mut self, received: io::Result<Vec<(Frame, SocketAddr)>>) {
        let Some(Sockets {
            checksum: Some(socket), ..
        }) = &self.sockets
        else {
            return;
        };
        // A read error is ignored. It belongs to an earlier datagram and is reported once, so the socket still works.
        for (frame, from) in received.unwrap_or_default() {
            if frame.kind == FrameKind::Pong {
                self.checksums.on_reply(from.ip(), &frame);
                continue;
            }
            let reply = Frame {
                kind: FrameKind::Pong,
                ..frame
            };
            let with_checksum = false;
            if let Err(error) = socket.get_ref().send(from, &reply.encode(), with_checksum) {
                tracing::trace!(%from, %error, "failed to send a probe reply");
            }
        }
    }
}

impl Sockets {
    /// Registers the sockets with Tokio, and starts the TCP probes.
    fn register(network: NetworkId, opened: ProbeSockets) -> io::Result<Self> {
        let ProbeSockets {
            frames,
            path,
            checksum,
            tcp,
            fallback,
        } = opened;
        let fallback = fallback.map(FallbackSocket::into_async).transpose()?;
        let tcp = tcp.map(TcpProbes::spawn).transpose()?;
        Ok(Self {
            network,
            frames: frames.into_async()?,
            path,
            checksum: checksum.map(ChecksumSocket::into_async).transpose()?,
            tcp,
            fallback,
        })
    }
}

fn perform_path_step(path: &mut PathSocket, step: PathStep) {
    let done = match step {
        PathStep::Probe {
            node,
            to,
            frame,
            length,
        } => path.send_to_node(node, (to.host, to.mac), &frame.encode(), length),
        PathStep::SetMtu {
            node,
            host,
            mtu,
            is_new,
        } => {
            if is_new {
                tracing::info!(%host, mtu, "the path MTU to a host is lower than the interface MTU");
            }
            path.set_node_path_mtu(node, host, mtu)
        }
    };
    if let Err(error) = done {
        tracing::trace!(?step, %error, "failed to probe or set a path MTU");
    }
}

/// Returns the hosts that are probed continuously, with their overlay addresses.
fn watched(hosts: &BTreeMap<NodeId, ProbedHost>) -> impl Iterator<Item = (NodeId, IpAddr)> {
    hosts
        .iter()
        .filter(|(_, host)| host.watched)
        .map(|(node, host)| (*node, host.address))
}

/// Returns whether the error means that the socket's interface is gone. Only the first call afterwards gets this error.
fn is_interface_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ENETDOWN | ENODEV | ENXIO))
}

/// Waits for packets and returns the valid frames with their senders. Never returns if there is no socket. `receive`
/// reads one packet.
async fn next_frames<S: AsRawFd, A>(
    socket: Option<&AsyncFd<S>>,
    receive: impl Fn(&S, &mut [u8]) -> io::Result<(usize, A)>,
) -> io::Result<Vec<(Frame, A)>> {
    let Some(socket) = socket else {
        return std::future::pending().await;
    };
    let mut ready = socket.readable().await?;
    let mut frames = Vec::new();
    let mut buffer = [0; frame::SIZE];
    for _ in 0..PROBE_FRAMES_PER_ITERATION {
        match receive(socket.get_ref(), &mut buffer) {
            Ok((size, from)) => {
                let packet = buffer.get(..size).unwrap_or_default();
                if let Some(frame) = Frame::decode(packet) {
                    frames.push((frame, from));
                }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                ready.clear_ready();
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(frames)
}

#[cfg(test)]
mod formats;
