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
use shoal_manager_core::{Member, SnapshotOutcome};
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
    own: Member,
    connector: ManagerConnector,
    /// Where the actors run: neither on the driver's thread, whose disk they should not wait for, nor among workers' calls.
    runtime: Handle,
    events: mpsc::Sender<PeerEvent>,
    peers: BTreeMap<u64, PeerHandle>,
    /// As the log has them.
    members: Vec<Member>,
    /// Who called that the log does not tell of yet, or not from there.
    learned: BTreeMap<u64, Learned>,
    certificates: Certificates,
}

#[derive(Debug)]
struct Learned {
    member: Member,
    /// What the log said then: whatever it says next is newer, unless the member still answers here.
    instead_of: Option<String>,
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
        let (peers, learned) = (BTreeMap::new(), BTreeMap::new());
        Self { own, connector, certificates, runtime, events, peers, members: Vec::new(), learned }
    }

    /// Connections made from now on are to holders of these certificates, or of newer ones.
    pub(crate) fn set_certificates(&self, since: BTreeMap<NodeId, Timestamp>) {
        *self.certificates.since.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    /// Makes the peers those of `members`: new ones are connected to, changed ones anew, the others are let go.
    pub(crate) fn set_members(&mut self, members: &[Member], reachable: &BTreeSet<u64>) {
        self.members = members.to_vec();
        self.learned.retain(|id, learned| {
            let logged = address_of(members, *id);
            // A new leader commits what the last one left, which may be an address of before.
            if reachable.contains(id) && logged.is_some_and(|logged| logged != learned.member.address) {
                learned.instead_of = logged.map(str::to_owned);
            }
            logged == learned.instead_of.as_deref()
        });
        let others = members.iter().filter(|member| member.raft_id != self.own.raft_id);
        let learned = self.learned.values().map(|learned| &learned.member);
        let wanted: BTreeMap<u64, Member> =
            others.chain(learned).map(|member| (member.raft_id, member.clone())).collect();
        self.peers.retain(|id, peer| wanted.get(id) == Some(&peer.member));
        wanted.into_values().for_each(|member| self.connect(member));
    }

    /// Takes note of where a peer is. The log tells it too, but not to a member that has not caught up, and not before
    /// there is a leader who knows it.
    pub(crate) fn learn(&mut self, sender: Member) {
        let known = self.members.iter().find(|member| member.raft_id == sender.raft_id);
        let is_another_s = known.is_some_and(|known| known.node != sender.node);
        if sender.raft_id == self.own.raft_id || is_another_s {
            return;
        }
        if known.is_some_and(|known| known.address == sender.address) {
            self.learned.remove(&sender.raft_id);
        } else {
            let instead_of = known.map(|known| known.address.clone());
            self.learned.insert(sender.raft_id, Learned { member: sender.clone(), instead_of });
        }
        self.connect(sender);
    }

    /// Members that are not where the log has them, perhaps this one: a leader puts it right.
    pub(crate) fn moved(&self) -> impl Iterator<Item = &Member> {
        let own = address_of(&self.members, self.own.raft_id).is_some_and(|logged| logged != self.own.address);
        let others = self.learned.values().filter(|learned| learned.instead_of.is_some());
        others.map(|learned| &learned.member).chain(own.then_some(&self.own))
    }

    fn connect(&mut self, member: Member) {
        if self.peers.get(&member.raft_id).is_none_or(|peer| peer.member != member) {
            self.peers.insert(member.raft_id, self.start(member));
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
            own: self.own.clone(),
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

fn address_of(members: &[Member], id: u64) -> Option<&str> {
    members.iter().find(|member| member.raft_id == id).map(|member| member.address.as_str())
}

impl Drop for PeerHandle {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
