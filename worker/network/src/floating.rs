//! This host's floating addresses. The worker core decides which of them it holds and announces.
//!
//! A floating address is an IP address that moves to another node when its holder fails. The addresses have a thread of
//! their own, so that a failover does not wait for the network actor. That thread runs only while the host has a
//! floating address. The routing mesh and the proxy answer on every local address, so neither needs to know about them.
//!
//! Invariant: only an address that carries this daemon's [`Tag`] is removed.

mod announcer;
mod conflicts;
mod holder;
mod routers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::Thread;

use shoal_proto::model::FloatingRole;
use tokio::sync::watch;

use crate::limits::FLOATING_TICK;
use crate::netlink::RouteChannel;
use crate::{NetworkError, Tag};
pub use conflicts::find_duplicate;
pub use holder::FloatingProbes;
use holder::{Holder, Wanted};

/// Maintains the floating addresses of one daemon. They stay in the kernel when it is dropped, until they expire
/// if their terms say so.
#[derive(Debug)]
pub struct FloatingAddresses {
    exec_root: PathBuf,
    mailbox: Arc<Mutex<Mailbox>>,
    error: watch::Sender<Option<String>>,
    probes: watch::Sender<FloatingProbes>,
}

/// How changes get to the thread.
#[derive(Debug, Default)]
struct Mailbox {
    /// A change that the thread has not seen yet.
    next: Option<Wanted>,
    /// `None` while no thread runs.
    thread: Option<Thread>,
}

impl FloatingAddresses {
    #[must_use]
    pub fn new(exec_root: PathBuf) -> Self {
        Self {
            exec_root,
            mailbox: Arc::default(),
            error: watch::Sender::default(),
            probes: watch::Sender::default(),
        }
    }

    /// Returns the addresses that an earlier run left in the kernel.
    pub fn existing(&self) -> Result<BTreeSet<IpAddr>, NetworkError> {
        let tag = Tag::of_path(&self.exec_root);
        let found = RouteChannel::open_without_retiring()
            .and_then(|mut routes| routes.owned_addresses())
            .map_err(failed("list addresses"))?;
        Ok(found
            .iter()
            .filter(|found| found.is_of(tag))
            .map(|found| found.address)
            .collect())
    }

    /// Watches the latest failure to add, announce or remove an address. The thread retries the operation, and the
    /// value returns to `None` when it succeeds.
    #[must_use]
    pub fn error(&self) -> watch::Receiver<Option<String>> {
        self.error.subscribe()
    }

    /// Watches which of the wanted addresses are free, and which another machine has.
    #[must_use]
    pub fn probes(&self) -> watch::Receiver<FloatingProbes> {
        self.probes.subscribe()
    }

    /// Replaces the addresses in the caller's network namespace, without waiting. `announced` has the addresses that
    /// this host announces to its neighbours. `on_rival_announcement` is called when another host announces one of this
    /// host's addresses.
    pub fn set(
        &self,
        roles: BTreeMap<IpAddr, FloatingRole>,
        announced: BTreeSet<IpAddr>,
        on_rival_announcement: Box<dyn Fn(IpAddr) + Send>,
    ) {
        let mut mailbox = lock(&self.mailbox);
        mailbox.next = Some(Wanted { roles, announced });
        if let Some(thread) = &mailbox.thread {
            return thread.unpark();
        }
        let holder = Holder::new(self.exec_root.clone());
        let thread_mailbox = Arc::clone(&self.mailbox);
        let error = self.error.clone();
        let probes = self.probes.clone();
        let spawned = std::thread::Builder::new()
            .name("floating".to_owned())
            .spawn(move || run(holder, &thread_mailbox, &error, &probes, &on_rival_announcement));
        match spawned {
            Ok(thread) => mailbox.thread = Some(thread.thread().clone()),
            Err(error) => report(
                &self.error,
                Err(failed("start the thread for floating addresses")(error)),
            ),
        }
    }
}

/// Runs the thread. It ends once there is nothing to hold or to retry, or [`FloatingAddresses`] has been dropped.
fn run(
    mut holder: Holder,
    mailbox: &Arc<Mutex<Mailbox>>,
    error: &watch::Sender<Option<String>>,
    probes: &watch::Sender<FloatingProbes>,
    on_rival_announcement: &dyn Fn(IpAddr),
) {
    loop {
        let is_dropped = Arc::strong_count(mailbox) == 1;
        let mut state = lock(mailbox);
        let is_finished = holder.wants_nothing() && error.borrow().is_none();
        if let Some(wanted) = state.next.take() {
            holder.want(wanted);
        } else if is_dropped || is_finished {
            state.thread = None;
            return;
        }
        drop(state);
        if let Some(outcome) = holder.tick(on_rival_announcement) {
            report(error, outcome);
        }
        let found = holder.probes();
        if !found.conflicts.is_empty() && probes.borrow().conflicts != found.conflicts {
            tracing::error!(found = ?found.conflicts, "floating addresses are in use elsewhere");
        }
        if *probes.borrow() != found {
            probes.send_replace(found);
        }
        std::thread::park_timeout(FLOATING_TICK);
    }
}

/// Publishes and logs the outcome of a refresh, if it differs from the outcome that was published before.
fn report(published_error: &watch::Sender<Option<String>>, outcome: Result<(), NetworkError>) {
    let error = outcome.err().map(|error| shoal_fs::chain(&error));
    if *published_error.borrow() != error {
        if let Some(error) = &error {
            tracing::error!(error, "failed to maintain the floating addresses; retrying");
        }
        published_error.send_replace(error);
    }
}

/// Removes the floating addresses of a daemon that does not maintain them, and returns them.
pub fn release_floating_addresses(exec_root: &Path) -> Result<BTreeSet<IpAddr>, NetworkError> {
    let found = FloatingAddresses::new(exec_root.to_owned()).existing()?;
    if !found.is_empty() {
        // A new holder wants no addresses, so its refresh removes all that carry the tag.
        Holder::new(exec_root.to_owned()).refresh()?;
    }
    Ok(found)
}

/// Returns the floating addresses that any daemon has added to this host. They can move to another host, so callers
/// exclude them when they look for the host's permanent addresses.
#[must_use]
pub fn floating_addresses() -> BTreeSet<IpAddr> {
    let found = RouteChannel::open_without_retiring()
        .and_then(|mut routes| routes.owned_addresses())
        .unwrap_or_default();
    found
        .iter()
        .filter(|found| found.is_floating())
        .map(|found| found.address)
        .collect()
}

fn lock(mailbox: &Mutex<Mailbox>) -> MutexGuard<'_, Mailbox> {
    mailbox.lock().unwrap_or_else(PoisonError::into_inner)
}

fn failed(step: &str) -> impl FnOnce(io::Error) -> NetworkError {
    move |source| NetworkError::Kernel {
        step: step.to_owned(),
        source,
    }
}
