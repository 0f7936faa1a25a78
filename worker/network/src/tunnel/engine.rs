//! The tunnel's threads: two for each queue, and one that tends the sessions.
//!
//! Owns the device's queues and the sockets. Leaves the device's address and routes to plans, and who the peers are to
//! the network thread. Invariant: when the value is dropped, no thread of it is left.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::ArcSwap;
use shoal_proto::model::TunnelKey;
use tokio::sync::watch;

use super::knock::knock;
use super::link::{MESSAGE_MAX, OwnKey};
use super::socket::TunnelSocket;
use super::table::Table;
use super::{TunnelPeer, inbound, outbound};
use crate::limits::{TUNNEL_QUEUES_MAX, TUNNEL_TEND};
use crate::netlink::TunQueue;

/// What a tunnel is told once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TunnelConfig {
    /// The TAP device.
    pub(crate) device: String,
    /// Where datagrams of peers come to.
    pub(crate) listen: SocketAddr,
    /// This host's address in the tunnel.
    pub(crate) address: Ipv6Addr,
    /// Port of the VXLAN packets in the tunnel.
    pub(crate) vxlan_port: u16,
    /// Bytes of the longest packet in the tunnel that crosses the underlay in one.
    pub(crate) whole_max: usize,
}

/// The tunnel to other hosts, in user space.
#[derive(Debug)]
pub(crate) struct Tunnel {
    shared: Arc<Shared>,
    queues: Vec<Arc<TunQueue>>,
    threads: Vec<JoinHandle<()>>,
}

/// What the threads share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) address: Ipv6Addr,
    pub(super) vxlan_port: u16,
    pub(super) whole_max: usize,
    table: ArcSwap<Table>,
    stopping: AtomicBool,
    /// Hosts that answer nothing.
    unheard: watch::Sender<BTreeSet<IpAddr>>,
}

impl Shared {
    pub(super) fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}

impl Tunnel {
    /// Starts the threads, in the calling thread's network namespace.
    /// Which hosts answer nothing is told to `unheard`.
    pub(crate) fn start(config: &TunnelConfig, unheard: watch::Sender<BTreeSet<IpAddr>>) -> io::Result<Self> {
        let count = std::thread::available_parallelism().map_or(1, usize::from).min(TUNNEL_QUEUES_MAX);
        let shared = Arc::new(Shared {
            address: config.address,
            vxlan_port: config.vxlan_port,
            whole_max: config.whole_max,
            table: ArcSwap::from_pointee(Table::numbered_from(rand::random())),
            stopping: AtomicBool::new(false),
            unheard,
        });
        let mut tunnel = Self { shared: Arc::clone(&shared), queues: Vec::new(), threads: Vec::new() };
        let mut sockets = Vec::new();
        for number in 0..count {
            let queue = Arc::new(TunQueue::open(&config.device)?);
            let socket = Arc::new(TunnelSocket::bind(config.listen)?);
            tunnel.queues.push(Arc::clone(&queue));
            sockets.push(Arc::clone(&socket));
            let parts = (Arc::clone(&shared), Arc::clone(&queue), Arc::clone(&socket));
            tunnel.spawn(format!("tunnel-out{number}"), move || outbound::carry(&parts.0, &parts.1, &parts.2))?;
            let parts = (Arc::clone(&shared), queue, socket);
            tunnel.spawn(format!("tunnel-in{number}"), move || inbound::carry(&parts.0, &parts.1, &parts.2))?;
        }
        if let Some(socket) = sockets.into_iter().next() {
            tunnel.spawn("tunnel-tend".to_owned(), move || tend(&shared, &socket))?;
        }
        Ok(tunnel)
    }

    /// Sets this node's keys, the one in use first, and all peers. Sessions of keys that stay go on.
    pub(crate) fn set_peers(&self, own: Vec<OwnKey>, peers: &[TunnelPeer]) {
        let table = self.shared.table().replaced(own, peers);
        self.shared.table.store(Arc::new(table));
        self.wake();
    }

    /// Whether every peer can be spoken to under a key of this node.
    pub(crate) fn is_ready_under(&self, own: TunnelKey) -> bool {
        self.shared.table().peers().all(|peer| peer.links.iter().any(|link| link.own == own && link.is_ready()))
    }

    /// Hands the kernel a packet for a network, as if a peer had sent it.
    pub(crate) fn knock(&self, vni: u32) -> io::Result<()> {
        let queue = self.queues.first().ok_or(io::ErrorKind::NotConnected)?;
        queue.write(&knock(self.shared.address, self.shared.vxlan_port, vni))
    }

    /// Has new sessions begun at once.
    fn wake(&self) {
        if let Some(tender) = self.threads.last() {
            tender.thread().unpark();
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
                tracing::error!("a thread of the tunnel panicked");
            }
        }
        self.shared.unheard.send_replace(BTreeSet::new());
    }
}

/// Tends all sessions now and then, until the tunnel ends.
fn tend(shared: &Shared, socket: &TunnelSocket) {
    let mut place = [0; MESSAGE_MAX];
    while !shared.is_stopping() {
        let table = shared.table();
        table.own.iter().for_each(|own| own.limiter.reset_count());
        let now = Instant::now();
        for peer in table.peers() {
            for link in &peer.links {
                let Some(length) = link.tend(now, &mut place) else { continue };
                if let Err(error) = socket.send(&place[..length], length, peer.endpoint) {
                    tracing::debug!(peer = %peer.endpoint, %error, "a message was lost");
                }
            }
        }
        let unheard = table.peers().filter(|peer| !peer.links.iter().any(|link| link.is_heard(now)));
        let unheard: BTreeSet<IpAddr> = unheard.map(|peer| peer.endpoint.ip()).collect();
        shared.unheard.send_if_modified(|known| std::mem::replace(known, unheard.clone()) != unheard);
        std::thread::park_timeout(TUNNEL_TEND);
    }
}
