//! A background thread that deletes retired interfaces and flushes connections to removed addresses.
//!
//! To *retire* an interface is to move it into the interface group that this thread deletes. A *sweep* is one pass over
//! the pending flushes and reconnections.
//!
//! Deleting an interface makes the kernel wait tens of milliseconds for an RCU grace period, but only once for a whole
//! group. Finding connections requires reading all of them, which can be hundreds of thousands on a busy host. One
//! sweep therefore covers all addresses removed within a second (longer if sweeps are slow), and enters only the
//! namespaces that use nftables NAT. The same sweep reconnects sockets that were waiting for a service. Callers decide
//! what to delete, flush or reconnect.
//!
//! Invariant: a retired interface is deleted even if the daemon exits first, because the group is deleted at the next
//! start.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::time::ClockId;

use super::conntrack::{flush_conntrack, flush_untranslated};
use super::sock_diag::{close_sockets, reconnect_waiting};
use super::{Channel, RouteChannel};
use crate::NetworkScope;
use crate::ebpf::{FlowTable, MeshFlows};
use crate::limits::{CONNTRACK_FLUSH_IDLE_RATIO, CONNTRACK_FLUSH_INTERVAL_MIN, FLOW_EXPIRY_INTERVAL};

/// The handle to the cleanup thread.
#[derive(Debug)]
pub(crate) struct Reaper {
    // One queued wake-up is enough, because it is handled after everything that was retired before it.
    wakeups: SyncSender<Wakeup>,
    pending: SharedWork,
    maps: Arc<Mutex<FlowMaps>>,
}

/// Wakes the thread. A caller that waits for the work includes the channel for the reply.
type Wakeup = Option<SyncSender<()>>;

type SharedWork = Arc<Mutex<PendingWork>>;

/// The work for the next sweep.
#[derive(Debug, Default)]
struct PendingWork {
    /// Removed addresses, whose connections must be flushed.
    addresses: BTreeSet<IpAddr>,
    /// The addresses that the running sweep has taken, and has not flushed yet.
    being_flushed: BTreeSet<IpAddr>,
    /// Virtual IPs that just gained their first backends.
    newly_backed: BTreeSet<IpAddr>,
    /// UDP ports of the host that were just published.
    udp_ports: BTreeSet<u16>,
    /// The namespaces to sweep in addition to the host's.
    namespaces: BTreeSet<PathBuf>,
    /// The namespaces of attached standalone containers, which always use nftables NAT.
    attached_namespaces: BTreeSet<PathBuf>,
}

impl PendingWork {
    fn is_empty(&self) -> bool {
        self.addresses.is_empty() && self.newly_backed.is_empty() && self.udp_ports.is_empty()
    }
}

/// The eBPF maps that track connections which conntrack does not see.
#[derive(Debug, Default)]
struct FlowMaps {
    /// UDP flows to virtual IPs.
    vips: Option<FlowTable>,
    /// Connections to published ports.
    mesh: BTreeMap<NetworkScope, MeshFlows>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct ReaperThread {
    routes: RouteChannel,
    connections: Channel,
    pending: SharedWork,
    maps: Arc<Mutex<FlowMaps>>,
}

impl Reaper {
    /// Starts the thread in the calling thread's network namespace. `group` is the group of retired interfaces.
    pub(crate) fn start(group: u32) -> io::Result<Self> {
        let pending = SharedWork::default();
        let maps = Arc::default();
        let thread = ReaperThread {
            routes: RouteChannel::open(group)?,
            connections: Channel::open(NETLINK_NETFILTER)?,
            pending: Arc::clone(&pending),
            maps: Arc::clone(&maps),
        };
        let (wakeups, inbox) = sync_channel(1);
        std::thread::Builder::new()
            .name("network-reaper".to_owned())
            .spawn(move || thread.run(&inbox))?;
        Ok(Self { wakeups, pending, maps })
    }

    /// Wakes the thread to delete retired interfaces. Does not wait.
    pub(crate) fn wake(&self) -> io::Result<()> {
        match self.wakeups.try_send(None) {
            Err(TrySendError::Disconnected(_)) => Err(thread_exited()),
            Ok(()) | Err(TrySendError::Full(_)) => Ok(()),
        }
    }

    /// Schedules a flush of the connections to `addresses`, on the host and in the given namespaces. Does not wait.
    pub(crate) fn flush_connections(
        &self,
        addresses: impl IntoIterator<Item = IpAddr>,
        namespaces: Vec<PathBuf>,
        attached_namespaces: Vec<PathBuf>,
    ) -> io::Result<()> {
        let mut pending = lock(&self.pending);
        pending.addresses.extend(addresses);
        pending.attached_namespaces.extend(attached_namespaces);
        pending.namespaces.extend(namespaces);
        if pending.addresses.is_empty() {
            Ok(())
        } else {
            self.wake()
        }
    }

    /// Schedules a flush of the UDP flows to these ports of the host that were not translated. Does not wait.
    pub(crate) fn flush_untranslated(&self, ports: BTreeSet<u16>) -> io::Result<()> {
        if ports.is_empty() {
            return Ok(());
        }
        lock(&self.pending).udp_ports.extend(ports);
        self.wake()
    }

    /// Schedules reconnection of the UDP sockets in `namespaces` that were waiting for these virtual IPs to get
    /// backends. Does not wait.
    pub(crate) fn reconnect_waiting(&self, vips: Vec<IpAddr>, namespaces: Vec<PathBuf>) -> io::Result<()> {
        let mut pending = lock(&self.pending);
        pending.newly_backed.extend(vips);
        pending.namespaces.extend(namespaces);
        self.wake()
    }

    /// Includes the eBPF UDP flow map in future flushes.
    pub(crate) fn register_udp_flows(&self, flows: FlowTable) {
        lock(&self.maps).vips = Some(flows);
    }

    /// Includes the eBPF flow table in future flushes, and expires its idle flows.
    pub(crate) fn register_mesh_flows(&self, scope: NetworkScope, flows: MeshFlows) -> io::Result<()> {
        lock(&self.maps).mesh.insert(scope, flows);
        self.wake()
    }

    pub(crate) fn release_flow_maps(&self, scope: NetworkScope) {
        let mut maps = lock(&self.maps);
        maps.mesh.remove(&scope);
        if scope == NetworkScope::Swarm {
            maps.vips = None;
        }
    }

    /// Returns whether a flush of the connections to this address is scheduled or running.
    pub(crate) fn will_flush(&self, address: IpAddr) -> bool {
        let pending = lock(&self.pending);
        pending.addresses.contains(&address) || pending.being_flushed.contains(&address)
    }

    /// Waits until all work scheduled so far is done.
    pub(crate) fn wait(&self) -> io::Result<()> {
        let (done, waiting) = sync_channel(1);
        self.wakeups.send(Some(done)).map_err(|_| thread_exited())?;
        waiting.recv().map_err(|_| thread_exited())
    }
}

impl ReaperThread {
    /// Returns whether a sweep has work to do.
    fn has_pending_work(&self) -> bool {
        !lock(&self.pending).is_empty()
    }

    /// Does the pending work, if there is any, and then sets `next_sweep_at` to the end of the pause that follows.
    fn sweep(&mut self, next_sweep_at: &mut Instant) {
        let mut shared = lock(&self.pending);
        let pending = std::mem::take(&mut *shared);
        shared.being_flushed.clone_from(&pending.addresses);
        drop(shared);
        if pending.is_empty() {
            return;
        }
        let cpu_time_before = thread_cpu_time();
        if !pending.udp_ports.is_empty() {
            let flushed = self.routes.addresses().and_then(|host_addresses| {
                flush_untranslated(&mut self.connections, &host_addresses, &pending.udp_ports)
            });
            match flushed {
                Ok(count) => tracing::debug!(count, "flushed UDP flows to newly published ports"),
                Err(error) => tracing::warn!(%error, "failed to flush UDP flows to newly published ports"),
            }
        }
        if !pending.addresses.is_empty() {
            self.flush_connections(&pending);
            lock(&self.pending).being_flushed.clear();
        }
        // Only eBPF chooses the backend when a socket connects, so without its map no socket is left waiting.
        if !pending.newly_backed.is_empty() && lock(&self.maps).vips.is_some() {
            reconnect_all_waiting(&pending);
        }
        let cost = thread_cpu_time().saturating_sub(cpu_time_before);
        let pause = CONNTRACK_FLUSH_INTERVAL_MIN.max(cost * CONNTRACK_FLUSH_IDLE_RATIO);
        *next_sweep_at = Instant::now() + pause;
    }

    fn flush_connections(&mut self, pending: &PendingWork) {
        let addresses = &pending.addresses;
        let mut maps = lock(&self.maps);
        if let Some(flows) = &mut maps.vips
            && let Err(error) = flows.forget(addresses)
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to flush UDP flows to removed addresses"
            );
        }
        for flows in maps.mesh.values_mut() {
            if let Err(error) = flows.forget(addresses) {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to flush eBPF flows to removed addresses"
                );
            }
        }
        let uses_ebpf = maps.vips.is_some();
        drop(maps);
        match flush_conntrack(&mut self.connections, addresses) {
            Ok(count) => tracing::debug!(count, ?addresses, "flushed connections to removed addresses"),
            Err(error) => tracing::warn!(%error, ?addresses, "failed to flush connections to removed addresses"),
        }
        for namespace in &pending.namespaces {
            if uses_ebpf
                && let Err(error) = close_sockets(namespace, addresses)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::debug!(%error, ?namespace, "failed to close a container's sockets to removed addresses");
            }
        }
        // eBPF translates before a connection exists, so those namespaces have no DNAT entries to flush.
        let mut with_dnat = Vec::new();
        if !uses_ebpf {
            with_dnat.extend(&pending.namespaces);
        }
        with_dnat.extend(&pending.attached_namespaces);
        for namespace in with_dnat {
            let flushed = Channel::open_inside(namespace, NETLINK_NETFILTER)
                .and_then(|mut connections| flush_conntrack(&mut connections, addresses));
            if let Err(error) = flushed
                // A deleted namespace has no connections left.
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::debug!(%error, ?namespace, "failed to flush a container's connections to removed addresses");
            }
        }
    }

    fn expire_idle_flows(&mut self) {
        let expired: Result<usize, _> = lock(&self.maps).mesh.values_mut().map(MeshFlows::expire).sum();
        match expired {
            Ok(0) => {}
            Ok(count) => tracing::debug!(count, "expired idle flows"),
            Err(error) => {
                tracing::warn!(error = &error as &dyn std::error::Error, "failed to expire idle flows");
            }
        }
    }

    fn run(mut self, inbox: &Receiver<Wakeup>) {
        let mut next_sweep_at = Instant::now();
        let mut expired_flows_at = Instant::now();
        loop {
            let wakeup = if self.has_pending_work() {
                inbox.recv_timeout(next_sweep_at.saturating_duration_since(Instant::now()))
            } else if !lock(&self.maps).mesh.is_empty() {
                inbox.recv_timeout(FLOW_EXPIRY_INTERVAL.saturating_sub(expired_flows_at.elapsed()))
            } else {
                inbox.recv().map_err(|_| RecvTimeoutError::Disconnected)
            };
            if expired_flows_at.elapsed() >= FLOW_EXPIRY_INTERVAL {
                self.expire_idle_flows();
                expired_flows_at = Instant::now();
            }
            let waiter = match wakeup {
                Ok(waiter) => waiter,
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            // Skip the pause if a caller is waiting.
            if waiter.is_some() || Instant::now() >= next_sweep_at {
                self.sweep(&mut next_sweep_at);
            }
            if let Err(error) = self.routes.delete_retired() {
                tracing::warn!(%error, "failed to delete retired interfaces; will retry with the next batch");
            }
            if let Some(waiter) = waiter {
                // The caller may no longer be waiting.
                let _gone = waiter.send(());
            }
        }
    }
}

/// Reconnects the waiting sockets in all namespaces, skipping those that no longer exist.
fn reconnect_all_waiting(pending: &PendingWork) {
    for namespace in &pending.namespaces {
        if let Err(error) = reconnect_waiting(namespace, &pending.newly_backed)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::debug!(%error, ?namespace, "failed to reconnect sockets that were waiting for a service");
        }
    }
}

/// Returns this thread's CPU time. Time spent waiting, on a busy host or in the kernel, does not count as a cost.
fn thread_cpu_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID
        .now()
        .map_or(Duration::ZERO, Duration::from)
}

fn thread_exited() -> io::Error {
    io::Error::other("the cleanup thread has exited")
}
