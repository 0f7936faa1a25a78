//! Deletes behind the back of the network thread: retired links, connections to addresses that are gone.
//!
//! Deleting a link makes the kernel wait until no processor looks at it any more, tens of milliseconds; for a group of
//! links it waits once. Finding connections means reading all of them, which on a busy host are hundreds of thousands: that
//! is done once for all addresses that go within a second, or longer where it takes long, and in namespaces only where
//! rules in them translate. So are sockets found that wait for a service. Leaves what is retired, gone or served to others.
//! Invariant: a retired link is deleted even when the daemon ends before: the group is deleted at the next start.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::time::ClockId;

use super::connections::forget_connections;
use super::sockets::{end_sockets, lead_waiting};
use super::{Channel, RouteChannel};
use crate::NetworkScope;
use crate::ebpf::{FlowTable, MeshFlows};
use crate::limits::{FLOW_SWEEP, SWEEP_PAUSE, SWEEP_SHARE};

/// The handle to the thread that deletes.
#[derive(Debug)]
pub(crate) struct Reaper {
    // One waiting is enough: it comes after whatever was retired before.
    calls: SyncSender<Option<SyncSender<()>>>,
    gone: GoneAddresses,
    maps: Arc<Mutex<FlowMaps>>,
}

type GoneAddresses = Arc<Mutex<Gone>>;

/// Connections to be forgotten.
#[derive(Debug, Default)]
struct Gone {
    addresses: BTreeSet<IpAddr>,
    /// Virtual addresses that lead to tasks now, and to none before.
    served: BTreeSet<IpAddr>,
    /// Where besides the host.
    namespaces: BTreeSet<PathBuf>,
    /// Those of guests, where rules translate whatever does so in the others.
    guests: BTreeSet<PathBuf>,
}

/// The eBPF maps that track connections which conntrack does not see.
#[derive(Debug, Default)]
struct FlowMaps {
    /// UDP flows to virtual IPs.
    vips: Option<FlowTable>,
    /// Connections to published ports.
    mesh: BTreeMap<NetworkScope, MeshFlows>,
}

fn lock(maps: &Mutex<FlowMaps>) -> MutexGuard<'_, FlowMaps> {
    maps.lock().unwrap_or_else(PoisonError::into_inner)
}

struct ReaperThread {
    routes: RouteChannel,
    connections: Channel,
    gone: GoneAddresses,
    maps: Arc<Mutex<FlowMaps>>,
}

impl Reaper {
    /// Starts the thread, in the calling thread's network namespace.
    pub(crate) fn start(group: u32) -> io::Result<Self> {
        let (gone, maps) = (GoneAddresses::default(), Arc::default());
        let thread = ReaperThread {
            routes: RouteChannel::open(group)?,
            connections: Channel::open(NETLINK_NETFILTER)?,
            gone: Arc::clone(&gone),
            maps: Arc::clone(&maps),
        };
        let (calls, inbox) = sync_channel(1);
        std::thread::Builder::new().name("network-reaper".to_owned()).spawn(move || thread.run(&inbox))?;
        Ok(Self { calls, gone, maps })
    }

    /// Asks for deletion of retired links, without waiting.
    pub(crate) fn call(&self) -> io::Result<()> {
        match self.calls.try_send(None) {
            Err(TrySendError::Disconnected(_)) => Err(ended()),
            Ok(()) | Err(TrySendError::Full(_)) => Ok(()),
        }
    }

    /// Asks to forget the connections to addresses on the host and in the namespaces on these files, without waiting.
    pub(crate) fn forget(
        &self,
        addresses: impl IntoIterator<Item = IpAddr>,
        namespaces: Vec<PathBuf>,
        guests: Vec<PathBuf>,
    ) -> io::Result<()> {
        let mut gone = self.gone.lock().unwrap_or_else(PoisonError::into_inner);
        gone.addresses.extend(addresses);
        gone.guests.extend(guests);
        gone.namespaces.extend(namespaces);
        if gone.addresses.is_empty() { Ok(()) } else { self.call() }
    }

    /// Asks to lead sockets of datagrams to tasks that waited for some, in the namespaces on these files, without waiting.
    pub(crate) fn lead_waiting(&self, served: Vec<IpAddr>, namespaces: Vec<PathBuf>) -> io::Result<()> {
        let mut gone = self.gone.lock().unwrap_or_else(PoisonError::into_inner);
        gone.served.extend(served);
        gone.namespaces.extend(namespaces);
        self.call()
    }

    /// Has flows forgotten too that no rule translates.
    pub(crate) fn forget_flows_of(&self, flows: FlowTable) {
        lock(&self.maps).vips = Some(flows);
    }

    /// Has connections forgotten too that no rule leads, to addresses that are gone and those that nobody uses.
    pub(crate) fn tend_mesh(&self, scope: NetworkScope, flows: MeshFlows) -> io::Result<()> {
        lock(&self.maps).mesh.insert(scope, flows);
        self.call()
    }

    pub(crate) fn release_flow_maps(&self, scope: NetworkScope) {
        let mut maps = lock(&self.maps);
        maps.mesh.remove(&scope);
        maps.vips.take_if(|_| scope == NetworkScope::Swarm);
    }

    /// Waits until what is retired or gone now is deleted.
    pub(crate) fn wait(&self) -> io::Result<()> {
        let (done, waiting) = sync_channel(1);
        self.calls.send(Some(done)).map_err(|_| ended())?;
        waiting.recv().map_err(|_| ended())
    }
}

impl ReaperThread {
    /// Whether addresses are gone whose connections were not forgotten yet.
    fn awaits_sweep(&self) -> bool {
        let gone = self.gone.lock().unwrap_or_else(PoisonError::into_inner);
        !gone.addresses.is_empty() || !gone.served.is_empty()
    }

    fn sweep(&mut self, next: &mut Instant) {
        let gone = std::mem::take(&mut *self.gone.lock().unwrap_or_else(PoisonError::into_inner));
        if !gone.addresses.is_empty() || !gone.served.is_empty() {
            let before = processor_time();
            if !gone.addresses.is_empty() {
                self.forget(&gone);
            }
            if !gone.served.is_empty() && lock(&self.maps).vips.is_some() {
                lead_all_waiting(&gone);
            }
            *next = Instant::now() + SWEEP_PAUSE.max(processor_time().saturating_sub(before) * SWEEP_SHARE);
        }
    }

    fn forget(&mut self, gone: &Gone) {
        let addresses = &gone.addresses;
        let mut maps = lock(&self.maps);
        if let Some(flows) = &mut maps.vips
            && let Err(error) = flows.forget(addresses)
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "flows of datagrams to addresses that are gone stay"
            );
        }
        for error in maps.mesh.values_mut().filter_map(|mesh| mesh.forget(addresses).err()) {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "connections that programs lead to addresses that are gone stay"
            );
        }
        let uses_ebpf = maps.vips.is_some();
        drop(maps);
        match forget_connections(&mut self.connections, addresses) {
            Ok(count) => tracing::debug!(count, ?addresses, "forgot connections to addresses that are gone"),
            Err(error) => tracing::warn!(%error, ?addresses, "could not forget connections to addresses that are gone"),
        }
        for namespace in &gone.namespaces {
            if uses_ebpf
                && let Err(error) = end_sockets(namespace, addresses)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::debug!(%error, ?namespace, "could not end a container's sockets to addresses that are gone");
            }
        }
        // Programs translate before there is a connection: none bears another address than its socket.
        for namespace in gone.namespaces.iter().filter(|_| !uses_ebpf).chain(&gone.guests) {
            let forgotten = Channel::open_inside(namespace, NETLINK_NETFILTER)
                .and_then(|mut connections| forget_connections(&mut connections, addresses));
            if let Err(error) = forgotten
                // One that is gone has taken its connections along.
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::debug!(%error, ?namespace, "could not forget a container's connections to addresses that are gone");
            }
        }
    }

    fn sweep_idle(&mut self) {
        match lock(&self.maps).mesh.values_mut().map(MeshFlows::sweep).sum::<Result<usize, _>>() {
            Ok(0) => {}
            Ok(count) => tracing::debug!(count, "forgot connections that nobody uses"),
            Err(error) => {
                tracing::warn!(error = &error as &dyn std::error::Error, "connections that nobody uses stay");
            }
        }
    }

    fn run(mut self, inbox: &Receiver<Option<SyncSender<()>>>) {
        let mut next = Instant::now();
        let mut swept_idle = Instant::now();
        loop {
            let called = if self.awaits_sweep() {
                inbox.recv_timeout(next.saturating_duration_since(Instant::now()))
            } else if !lock(&self.maps).mesh.is_empty() {
                inbox.recv_timeout(FLOW_SWEEP.saturating_sub(swept_idle.elapsed()))
            } else {
                inbox.recv().map_err(|_| RecvTimeoutError::Disconnected)
            };
            if swept_idle.elapsed() >= FLOW_SWEEP {
                self.sweep_idle();
                swept_idle = Instant::now();
            }
            let done = match called {
                Ok(done) => done,
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            // Who waits is not made to wait for the pause.
            if done.is_some() || Instant::now() >= next {
                self.sweep(&mut next);
            }
            if let Err(error) = self.routes.delete_retired() {
                tracing::warn!(%error, "could not delete retired links; they are tried again with the next");
            }
            if let Some(done) = done {
                // Who waited may have gone.
                let _gone = done.send(());
            }
        }
    }
}

/// In containers that are gone nobody waits.
fn lead_all_waiting(gone: &Gone) {
    for namespace in &gone.namespaces {
        if let Err(error) = lead_waiting(namespace, &gone.served)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::debug!(%error, ?namespace, "sockets that wait for a service could not be led to it");
        }
    }
}

/// Of this thread: what it waits for, on a busy host or in the kernel, costs nobody anything.
fn processor_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from)
}

fn ended() -> io::Error {
    io::Error::other("the thread that deletes has ended")
}
