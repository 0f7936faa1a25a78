//! The tunnel's threads: two per queue, and one for the session timers.
//!
//! Owns the device's queues and the sockets. Plans configure the device's address and routes, and the network thread
//! supplies the peers. Invariant: dropping the tunnel joins all of its threads.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::ArcSwap;
use shoal_collections::SortedSet;
use shoal_proto::model::TunnelKey;
use tokio::sync::watch;

use super::firewall_probe::probe_frame;
use super::peers::SessionTable;
use super::session::{MESSAGE_MAX, OwnKey};
use super::socket::TunnelSocket;
use super::{TunnelPeer, inbound, outbound};
use crate::limits::{TUNNEL_QUEUES_MAX, TUNNEL_TIMER_INTERVAL};
use crate::netlink::TunQueue;

/// The tunnel's static configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TunnelConfig {
    /// The TAP device.
    pub(crate) device: String,
    /// The UDP address on which to receive from peers.
    pub(crate) listen: SocketAddr,
    /// This host's address in the tunnel.
    pub(crate) address: Ipv6Addr,
    /// Port of the VXLAN packets in the tunnel.
    pub(crate) vxlan_port: u16,
    /// The size in bytes of the largest inner packet that crosses the underlay unfragmented.
    pub(crate) unfragmented_max: usize,
}

/// A running user-space WireGuard tunnel.
#[derive(Debug)]
pub(crate) struct Tunnel {
    shared: Arc<Shared>,
    queues: Vec<Arc<TunQueue>>,
    threads: Vec<JoinHandle<()>>,
}

/// The state shared by the tunnel's threads.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) address: Ipv6Addr,
    pub(super) vxlan_port: u16,
    pub(super) unfragmented_max: usize,
    table: ArcSwap<SessionTable>,
    stopping: AtomicBool,
    /// Publishes the hosts that do not respond.
    unreachable_peers: watch::Sender<SortedSet<IpAddr>>,
}

impl Shared {
    pub(super) fn table(&self) -> Arc<SessionTable> {
        self.table.load_full()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}

impl Tunnel {
    /// Starts the threads in the calling thread's network namespace. Hosts that do not respond are published on
    /// `unreachable_peers`.
    pub(crate) fn start(
        config: &TunnelConfig,
        unreachable_peers: watch::Sender<SortedSet<IpAddr>>,
    ) -> io::Result<Self> {
        let count = std::thread::available_parallelism().map_or(1, usize::from).min(TUNNEL_QUEUES_MAX);
        let shared = Arc::new(Shared {
            address: config.address,
            vxlan_port: config.vxlan_port,
            unfragmented_max: config.unfragmented_max,
            table: ArcSwap::from_pointee(SessionTable::numbered_from(rand::random())),
            stopping: AtomicBool::new(false),
            unreachable_peers,
        });
        let mut tunnel = Self { shared: Arc::clone(&shared), queues: Vec::new(), threads: Vec::new() };
        let mut sockets = Vec::new();
        for number in 0..count {
            let queue = Arc::new(TunQueue::open(&config.device)?);
            let socket = Arc::new(TunnelSocket::bind(config.listen)?);
            tunnel.queues.push(Arc::clone(&queue));
            sockets.push(Arc::clone(&socket));
            let parts = (Arc::clone(&shared), Arc::clone(&queue), Arc::clone(&socket));
            tunnel.spawn(format!("tunnel-out{number}"), move || outbound::run(&parts.0, &parts.1, &parts.2))?;
            let parts = (Arc::clone(&shared), queue, socket);
            tunnel.spawn(format!("tunnel-in{number}"), move || inbound::run(&parts.0, &parts.1, &parts.2))?;
        }
        if let Some(socket) = sockets.into_iter().next() {
            tunnel.spawn("tunnel-tend".to_owned(), move || run_timers(&shared, &socket))?;
        }
        Ok(tunnel)
    }

    /// Sets this node's keys (the active one first) and all peers. Sessions whose keys remain are kept.
    pub(crate) fn set_peers(&self, own: Vec<OwnKey>, peers: &[TunnelPeer]) {
        let table = self.shared.table().replaced(own, peers);
        self.shared.table.store(Arc::new(table));
        self.wake();
    }

    /// Returns whether every peer has an established session with this local key.
    pub(crate) fn is_ready_with(&self, own: TunnelKey) -> bool {
        self.shared
            .table()
            .peers()
            .all(|peer| peer.sessions.iter().any(|session| session.own == own && session.is_ready()))
    }

    /// Injects a packet for a network into the kernel as if a peer had sent it.
    pub(crate) fn send_firewall_probe(&self, vni: u32) -> io::Result<()> {
        let queue = self.queues.first().ok_or(io::ErrorKind::NotConnected)?;
        queue.write(&probe_frame(self.shared.address, self.shared.vxlan_port, vni))
    }

    /// Wakes the timer thread so that new handshakes start immediately.
    fn wake(&self) {
        if let Some(timer) = self.threads.last() {
            timer.thread().unpark();
        }
    }

    fn spawn(&mut self, name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        self.threads.push(std::thread::Builder::new().name(name).spawn(work)?);
        Ok(())
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        self.wake();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a tunnel thread panicked");
            }
        }
        self.shared.unreachable_peers.send_replace(SortedSet::new());
    }
}

/// Runs the timers of all sessions periodically until the tunnel stops.
fn run_timers(shared: &Shared, socket: &TunnelSocket) {
    let mut buffer = [0; MESSAGE_MAX];
    while !shared.is_stopping() {
        let table = shared.table();
        table.own.iter().for_each(|own| own.limiter.reset_count());
        let now = Instant::now();
        for peer in table.peers() {
            for session in &peer.sessions {
                let Some(length) = session.run_timers(now, &mut buffer) else { continue };
                if let Err(error) = socket.send(&buffer[..length], length, peer.endpoint) {
                    tracing::debug!(peer = %peer.endpoint, %error, "failed to send a WireGuard message");
                }
            }
        }
        let unreachable_peers = table.peers().filter(|peer| !peer.sessions.iter().any(|session| session.is_alive(now)));
        let unreachable_peers: SortedSet<IpAddr> = unreachable_peers.map(|peer| peer.endpoint.ip()).collect();
        shared
            .unreachable_peers
            .send_if_modified(|known| std::mem::replace(known, unreachable_peers.clone()) != unreachable_peers);
        std::thread::park_timeout(TUNNEL_TIMER_INTERVAL);
    }
}
