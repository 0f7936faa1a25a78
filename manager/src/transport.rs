//! Sends Raft messages to the other managers, with one actor and one long-lived call per peer.
//!
//! The driver holds [`Peers`], which never blocks: if a peer's queue is full, the message is dropped and Raft resends
//! it. Messages are opaque here. [`PeerEvent`]s report peer reachability and the outcome of snapshot transfers.

mod install;
mod peer;
mod runtime;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use shoal_manager_core::store::StoreSnapshot;
use shoal_manager_core::{AddressBook, Member, SnapshotOutcome};
use shoal_proto::model::{NodeId, Timestamp};
use shoal_spawn::boxed;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::limits::{PEER_QUEUE, SNAPSHOTS_IN_FLIGHT};
use crate::tls::{ExpectedPeer, ManagerConnector, NodeTls, SwarmClock};
use install::InstallJob;
use peer::Peer;

pub(crate) use runtime::PeerRuntime;

/// A peer event for the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerEvent {
    /// A connection was established.
    Reachable(u64),
    /// A connection broke or could not be established.
    Unreachable(u64),
    /// A peer that is the leader reports that this manager is not a member.
    Removed,
    /// A snapshot transfer succeeded or failed.
    SnapshotSent { to: u64, outcome: SnapshotOutcome },
}

/// A snapshot to send: its Raft message and the store snapshot, which is encoded when the transfer starts.
#[derive(Debug, Clone)]
pub(crate) struct OutgoingSnapshot {
    pub(crate) message: Bytes,
    pub(crate) store: StoreSnapshot,
}

/// The other managers, keyed by Raft ID.
#[derive(Debug)]
pub(crate) struct Peers {
    connector: ManagerConnector,
    /// The runtime for the peer actors, so that they wait for neither the driver's disk writes nor worker calls.
    runtime: Handle,
    events: mpsc::Sender<PeerEvent>,
    peers: BTreeMap<u64, PeerHandle>,
    book: AddressBook,
    certificates: Certificates,
}

/// The `not_before` time of each member's certificate, according to the store.
#[derive(Debug, Clone)]
struct Certificates {
    since: Arc<Mutex<BTreeMap<NodeId, Timestamp>>>,
    clock: SwarmClock,
}

impl Certificates {
    fn expected_peer(&self, node: NodeId) -> ExpectedPeer {
        let known = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        ExpectedPeer {
            node,
            since: known.get(&node).copied().unwrap_or_default(),
            now: self.clock.now(),
        }
    }
}

#[derive(Debug)]
struct PeerHandle {
    member: Member,
    messages: mpsc::Sender<Bytes>,
    snapshots: mpsc::Sender<OutgoingSnapshot>,
    stop: CancellationToken,
}

impl Peers {
    pub(crate) fn new(own: Member, tls: &NodeTls, runtime: Handle, events: mpsc::Sender<PeerEvent>) -> Self {
        let certificates = Certificates {
            since: Arc::default(),
            clock: tls.clock.clone(),
        };
        let connector = ManagerConnector::new(&tls.client_allow_expired);
        Self {
            book: AddressBook::new(own),
            connector,
            certificates,
            runtime,
            events,
            peers: BTreeMap::new(),
        }
    }

    /// Records the `not_before` time of each manager's newest known certificate. Future connections reject an older
    /// certificate once it has expired.
    pub(crate) fn set_certificates(&self, since: BTreeMap<NodeId, Timestamp>) {
        *self.certificates.since.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    /// Updates the peers to match `members`: connects to new ones, reconnects to changed ones and drops the rest.
    pub(crate) fn set_members(&mut self, members: &[Member], reachable: &BTreeSet<u64>) {
        self.book.set_members(members, reachable);
        self.sync_with_address_book();
    }

    /// Records the address of a peer that has connected or was discovered.
    pub(crate) fn learn(&mut self, sender: Member) {
        self.book.learn(sender);
        self.sync_with_address_book();
    }

    /// Returns the members whose address differs from the one in the Raft log. See [`AddressBook::moved`].
    pub(crate) fn moved(&self) -> impl Iterator<Item = &Member> {
        self.book.moved()
    }

    fn sync_with_address_book(&mut self) {
        let wanted = self.book.others();
        self.peers.retain(|id, peer| wanted.get(id) == Some(&&peer.member));
        for (id, member) in wanted {
            if !self.peers.contains_key(&id) {
                self.peers.insert(id, self.start(member.clone()));
            }
        }
    }

    /// Queues a message, or drops it if the peer's queue is full.
    pub(crate) fn send(&self, to: u64, message: Bytes) {
        let Some(peer) = self.peers.get(&to) else { return };
        if peer.messages.try_send(message).is_err() {
            let address = &peer.member.address;
            tracing::debug!(peer = to, %address, "dropped a message to a manager that is not keeping up");
        }
    }

    /// Queues a snapshot transfer. Unless this returns an error, the outcome arrives as [`PeerEvent::SnapshotSent`].
    pub(crate) fn send_snapshot(&self, to: u64, snapshot: OutgoingSnapshot) -> Result<(), SnapshotOutcome> {
        let peer = self.peers.get(&to).ok_or(SnapshotOutcome::Failed)?;
        peer.snapshots.try_send(snapshot).map_err(|_| SnapshotOutcome::Failed)
    }

    fn start(&self, member: Member) -> PeerHandle {
        let (messages, message_queue) = mpsc::channel(PEER_QUEUE);
        let (snapshots, snapshot_queue) = mpsc::channel(SNAPSHOTS_IN_FLIGHT);
        let stop = CancellationToken::new();
        let peer = Peer {
            member: member.clone(),
            own: self.book.own.clone(),
            connector: self.connector.clone(),
            certificates: self.certificates.clone(),
            messages: message_queue,
            events: self.events.clone(),
        };
        let install = InstallJob {
            member: member.clone(),
            connector: self.connector.clone(),
            certificates: self.certificates.clone(),
            snapshots: snapshot_queue,
            events: self.events.clone(),
        };
        self.runtime
            .spawn(boxed(stop.clone().run_until_cancelled_owned(peer.run())));
        self.runtime
            .spawn(boxed(stop.clone().run_until_cancelled_owned(install.run())));
        PeerHandle {
            member,
            messages,
            snapshots,
            stop,
        }
    }
}

impl Drop for PeerHandle {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
