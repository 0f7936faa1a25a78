//! The tunnel's threads: two per queue, and one for the session timers.
//!
//! They run in a process of their own, which needs no privileges: the network thread opens the device's queues and the
//! sockets for it. Invariant: dropping the tunnel joins all of its threads.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use super::context::TunnelContext;
use super::firewall_probe::probe_frame;
use super::session::{MESSAGE_MAX, OwnKey};
use super::socket::TunnelSocket;
use super::{TunnelConfig, TunnelSetup, TunnelStatus, inbound, outbound};
use crate::limits::{TUNNEL_QUEUES_MAX, TUNNEL_TIMER_INTERVAL};
use crate::netlink::TunQueue;

/// A running user-space WireGuard tunnel.
#[derive(Debug)]
pub struct Tunnel {
    context: Arc<TunnelContext>,
    queues: Vec<Arc<TunQueue>>,
    /// The packet threads, followed by the timer thread.
    threads: Vec<JoinHandle<()>>,
    /// The VXLAN network for which [`Self::check`] probes the host firewall, if any.
    probed_vni: Option<u32>,
}

/// Opens a queue of the device and a socket for each pair of threads, in the calling thread's network namespace. The
/// kernel delivers packets to them at once, even while an earlier tunnel is still running.
///
/// The result alternates between queues and sockets. That order must not change, because the next release inherits the
/// descriptors in an upgrade.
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
        let context = Arc::new(TunnelContext::new(&setup.config));
        let mut tunnel = Self {
            context: Arc::clone(&context),
            queues: Vec::new(),
            threads: Vec::new(),
            probed_vni: None,
        };
        // Set the peers before the threads start. Packets may be waiting in the queues, and would be dropped if their
        // peer were unknown.
        tunnel.apply(setup)?;
        let mut sockets = Vec::new();
        let mut descriptors = descriptors.into_iter();
        while let (Some(queue), Some(socket)) = (descriptors.next(), descriptors.next()) {
            let number = sockets.len();
            let queue = Arc::new(TunQueue::new(queue)?);
            let socket = Arc::new(TunnelSocket::new(socket));
            tunnel.queues.push(Arc::clone(&queue));
            sockets.push(Arc::clone(&socket));
            tunnel.spawn_mover(format!("tunnel-out{number}"), outbound::run, &queue, &socket)?;
            tunnel.spawn_mover(format!("tunnel-in{number}"), inbound::run, &queue, &socket)?;
        }
        let socket = sockets
            .into_iter()
            .next()
            .ok_or_else(|| io::Error::other("it has no device and no socket"))?;
        tunnel.spawn("tunnel-tend".to_owned(), move || run_timers(&context, &socket))?;
        Ok(tunnel)
    }

    /// Sets this node's keys and all peers. Sessions whose keys remain are kept.
    ///
    /// # Errors
    /// Fails if a key has the wrong length.
    pub fn apply(&mut self, setup: &TunnelSetup) -> io::Result<()> {
        let table = self.context.table();
        let mut own_keys = Vec::new();
        for secret in &setup.secrets {
            let key = OwnKey::new(secret.reveal().try_into().map_err(io::Error::other)?);
            // Reuse a known key, so that its existing sessions and its new ones share one rate limiter.
            let known = table.own.iter().find(|known| known.public == key.public);
            own_keys.push(known.cloned().unwrap_or(key));
        }
        self.context.set_table(table.replaced(own_keys, &setup.peers));
        self.probed_vni = setup.probed_vni;
        self.wake();
        Ok(())
    }

    /// Returns the state of the sessions. If a network is being probed, also injects a packet into the kernel as if a
    /// peer had sent it, which tests the host firewall (see `firewall_probe`).
    ///
    /// # Errors
    /// Fails if a thread has ended, as it does when the device is deleted. The tunnel must then be replaced.
    pub fn check(&self) -> io::Result<TunnelStatus> {
        if self.threads.iter().any(JoinHandle::is_finished) {
            return Err(io::Error::other("its device was deleted, or a thread has failed"));
        }
        let has_probed = match (self.probed_vni, self.queues.first()) {
            (Some(vni), Some(queue)) => {
                let frame = probe_frame(self.context.address, self.context.vxlan_port, vni);
                queue.write(&frame).is_ok()
            }
            _ => false,
        };
        let table = self.context.table();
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

    /// Starts a thread that moves packets in one direction between a queue and a socket.
    fn spawn_mover(
        &mut self,
        name: String,
        run: fn(&TunnelContext, &TunQueue, &TunnelSocket),
        queue: &Arc<TunQueue>,
        socket: &Arc<TunnelSocket>,
    ) -> io::Result<()> {
        let context = Arc::clone(&self.context);
        let queue = Arc::clone(queue);
        let socket = Arc::clone(socket);
        self.spawn(name, move || run(&context, &queue, &socket))
    }

    fn spawn(&mut self, name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        self.threads.push(std::thread::Builder::new().name(name).spawn(work)?);
        Ok(())
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.context.stop();
        self.wake();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a tunnel thread panicked");
            }
        }
    }
}

/// Runs the timers of all sessions periodically until the tunnel stops.
fn run_timers(context: &TunnelContext, socket: &TunnelSocket) {
    let mut buffer = [0; MESSAGE_MAX];
    while !context.is_stopping() {
        let table = context.table();
        for key in &table.own {
            key.limiter.reset_count();
        }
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
