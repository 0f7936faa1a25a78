//! The tunnel's threads: two per queue, and one for the session timers.
//!
//! They run in a process of their own, which needs no privileges: the network thread opens the device's queues and the
//! sockets for it. Invariant: dropping the tunnel joins all of its threads.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv6Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::ArcSwap;

use super::firewall_probe::probe_frame;
use super::peers::SessionTable;
use super::session::{MESSAGE_MAX, OwnKey};
use super::socket::TunnelSocket;
use super::{TunnelConfig, TunnelSetup, TunnelStatus, inbound, outbound};
use crate::limits::{TUNNEL_QUEUES_MAX, TUNNEL_TIMER_INTERVAL};
use crate::netlink::TunQueue;

/// A running user-space WireGuard tunnel.
#[derive(Debug)]
pub struct Tunnel {
    shared: Arc<Shared>,
    queues: Vec<Arc<TunQueue>>,
    threads: Vec<JoinHandle<()>>,
    probed_vni: Option<u32>,
}

/// The state shared by the tunnel's threads.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) address: Ipv6Addr,
    pub(super) vxlan_port: u16,
    pub(super) unfragmented_max: usize,
    table: ArcSwap<SessionTable>,
    stopping: AtomicBool,
}

impl Shared {
    pub(super) fn table(&self) -> Arc<SessionTable> {
        self.table.load_full()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}

/// Opens a queue of the device and a socket for each pair of threads, in the calling thread's network namespace. They
/// take their share of the packets at once, also from a tunnel that is still running. The next release inherits them in this order.
pub(crate) fn open_descriptors(config: &TunnelConfig) -> io::Result<Vec<OwnedFd>> {
    let count = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(TUNNEL_QUEUES_MAX);
    let mut descriptors = Vec::new();
    for _ in 0..count {
        descriptors.push(TunQueue::open(&config.device)?);
        descriptors.push(TunnelSocket::bind(config.listen)?);
    }
    Ok(descriptors)
}

impl Tunnel {
    /// Starts the threads on the descriptors from [`Networks::open_tunnel`](crate::Networks::open_tunnel).
    ///
    /// # Errors
    /// Fails if there are no descriptors, or a thread cannot be started.
    pub fn start(setup: &TunnelSetup, descriptors: Vec<OwnedFd>) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            address: setup.config.address,
            vxlan_port: setup.config.vxlan_port,
            unfragmented_max: setup.config.unfragmented_max,
            table: ArcSwap::from_pointee(SessionTable::numbered_from(rand::random())),
            stopping: AtomicBool::new(false),
        });
        let mut tunnel = Self {
            shared: Arc::clone(&shared),
            queues: Vec::new(),
            threads: Vec::new(),
            probed_vni: None,
        };
        // Packets may be waiting in the queues, and would be dropped without their peers.
        tunnel.apply(setup)?;
        let mut sockets = Vec::new();
        let mut descriptors = descriptors.into_iter();
        while let (Some(queue), Some(socket)) = (descriptors.next(), descriptors.next()) {
            let number = sockets.len();
            let queue = Arc::new(TunQueue::new(queue)?);
            let socket = Arc::new(TunnelSocket::new(socket));
            tunnel.queues.push(Arc::clone(&queue));
            sockets.push(Arc::clone(&socket));
            let parts = (Arc::clone(&shared), Arc::clone(&queue), Arc::clone(&socket));
            tunnel.spawn(format!("tunnel-out{number}"), move || {
                outbound::run(&parts.0, &parts.1, &parts.2)
            })?;
            let parts = (Arc::clone(&shared), queue, socket);
            tunnel.spawn(format!("tunnel-in{number}"), move || {
                inbound::run(&parts.0, &parts.1, &parts.2)
            })?;
        }
        let socket = sockets
            .into_iter()
            .next()
            .ok_or_else(|| io::Error::other("it has no device and no socket"))?;
        tunnel.spawn("tunnel-tend".to_owned(), move || run_timers(&shared, &socket))?;
        Ok(tunnel)
    }

    /// Sets this node's keys and all peers. Sessions whose keys remain are kept.
    ///
    /// # Errors
    /// Fails if a key has the wrong length.
    pub fn apply(&mut self, setup: &TunnelSetup) -> io::Result<()> {
        let table = self.shared.table();
        let mut own = Vec::new();
        for secret in &setup.secrets {
            let key = OwnKey::new(secret.reveal().try_into().map_err(io::Error::other)?);
            // The sessions that are kept share the rate limiter of their key.
            own.push(
                table
                    .own
                    .iter()
                    .find(|known| known.public == key.public)
                    .cloned()
                    .unwrap_or(key),
            );
        }
        self.shared.table.store(Arc::new(table.replaced(own, &setup.peers)));
        self.probed_vni = setup.probed_vni;
        self.wake();
        Ok(())
    }

    /// Returns the state of the sessions, and injects a packet into the kernel as if a peer had sent it.
    ///
    /// # Errors
    /// Fails if a thread has ended, as it does when the device is deleted. The tunnel must then be replaced.
    pub fn check(&self) -> io::Result<TunnelStatus> {
        if self.threads.iter().any(JoinHandle::is_finished) {
            return Err(io::Error::other("its device was deleted, or a thread has failed"));
        }
        let probe = self
            .probed_vni
            .map(|vni| probe_frame(self.shared.address, self.shared.vxlan_port, vni));
        let has_probed = probe
            .zip(self.queues.first())
            .is_some_and(|(frame, queue)| queue.write(&frame).is_ok());
        let table = self.shared.table();
        let now = Instant::now();
        let mut ready_keys: Vec<_> = table.own.iter().map(|own| own.public).collect();
        let mut unreachable = BTreeSet::new();
        for peer in table.peers() {
            ready_keys.retain(|key| {
                peer.sessions
                    .iter()
                    .any(|session| session.own == *key && session.is_ready())
            });
            if !peer.sessions.iter().any(|session| session.is_alive(now)) {
                unreachable.insert(peer.endpoint.ip());
            }
        }
        Ok(TunnelStatus {
            unreachable,
            ready_keys,
            has_probed,
        })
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
                let Some(length) = session.run_timers(now, &mut buffer) else {
                    continue;
                };
                if let Err(error) = socket.send(&buffer[..length], length, peer.endpoint) {
                    tracing::debug!(peer = %peer.endpoint, %error, "failed to send a WireGuard message");
                }
            }
        }
        std::thread::park_timeout(TUNNEL_TIMER_INTERVAL);
    }
}
