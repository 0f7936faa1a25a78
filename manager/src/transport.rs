//! Carries consensus messages to the other managers: one long call a peer, one actor a peer.
//!
//! [`Peers`] is what the driver holds. It never waits: a message for a peer whose queue is full is dropped, which the
//! consensus repairs by itself. Messages are opaque here; what is told back ([`PeerEvent`]) is that a peer is in reach or
//! out of it, and how the sending of a snapshot ended.

mod install;
mod peer;
mod runtime;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use shoal_manager_core::store::Image;
use shoal_manager_core::{AddressBook, Member, SnapshotOutcome};
use shoal_proto::model::{NodeId, Timestamp};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::limits::{PEER_QUEUE, SNAPSHOTS_IN_FLIGHT};
use crate::tls::{Expected, ManagerConnector, NodeTls, SwarmClock};
use install::InstallJob;
use peer::Peer;

pub(crate) use runtime::PeerRuntime;

/// What the driver learns of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerEvent {
    /// A connection stands.
    Reachable(u64),
    /// A connection broke or could not be made.
    Unreachable(u64),
    /// A peer that leads says that this manager is no member.
    Removed,
    /// A snapshot was taken in by the peer, or was lost.
    SnapshotSent { to: u64, outcome: SnapshotOutcome },
}

/// A snapshot on its way: the message that names it, and the tables, which are encoded when they go.
#[derive(Debug, Clone)]
pub(crate) struct OutgoingSnapshot {
    pub(crate) message: Bytes,
    pub(crate) image: Image,
}

/// The other managers, by their numbers in the consensus.
#[derive(Debug)]
pub(crate) struct Peers {
    connector: ManagerConnector,
    /// Where the actors run: neither on the driver's thread, whose disk they should not wait for, nor among workers' calls.
    runtime: Handle,
    events: mpsc::Sender<PeerEvent>,
    peers: BTreeMap<u64, PeerHandle>,
    book: AddressBook,
    certificates: Certificates,
}

/// Since when each member has its certificate, as the log tells it.
#[derive(Debug, Clone)]
struct Certificates {
    since: Arc<Mutex<BTreeMap<NodeId, Timestamp>>>,
    clock: SwarmClock,
}

impl Certificates {
    fn of(&self, node: NodeId) -> Expected {
        let known = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        Expected { node, since: known.get(&node).copied().unwrap_or_default(), now: self.clock.now() }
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
        let certificates = Certificates { since: Arc::default(), clock: tls.clock.clone() };
        let connector = ManagerConnector::new(&tls.returning);
        Self { book: AddressBook::new(own), connector, certificates, runtime, events, peers: BTreeMap::new() }
    }

    /// Connections made from now on are to holders of these certificates, or of newer ones.
    pub(crate) fn set_certificates(&self, since: BTreeMap<NodeId, Timestamp>) {
        *self.certificates.since.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    /// Makes the peers those of `members`: new ones are connected to, changed ones anew, the others are let go.
    pub(crate) fn set_members(&mut self, members: &[Member], reachable: &BTreeSet<u64>) {
        self.book.set_members(members, reachable);
        self.follow_book();
    }

    /// A peer has called, or was found.
    pub(crate) fn learn(&mut self, sender: Member) {
        self.book.learn(sender);
        self.follow_book();
    }

    /// See [`AddressBook::moved`].
    pub(crate) fn moved(&self) -> impl Iterator<Item = &Member> {
        self.book.moved()
    }

    fn follow_book(&mut self) {
        let wanted = self.book.others();
        self.peers.retain(|id, peer| wanted.get(id) == Some(&&peer.member));
        for (id, member) in wanted {
            if !self.peers.contains_key(&id) {
                self.peers.insert(id, self.start(member.clone()));
            }
        }
    }

    /// Sends a message if there is room for it.
    pub(crate) fn send(&self, to: u64, message: Bytes) {
        let Some(peer) = self.peers.get(&to) else { return };
        if peer.messages.try_send(message).is_err() {
            let address = &peer.member.address;
            tracing::debug!(peer = to, %address, "dropped a message to a manager that does not keep up");
        }
    }

    /// Sends a snapshot in chunks. The end of it comes as [`PeerEvent::SnapshotSent`], unless it is refused here.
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
        self.runtime.spawn(stop.clone().run_until_cancelled_owned(peer.run()));
        self.runtime.spawn(stop.clone().run_until_cancelled_owned(install.run()));
        PeerHandle { member, messages, snapshots, stop }
    }
}

impl Drop for PeerHandle {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
