//! What workers are told: derived from the committed tables, whole at first, then what has changed.
//!
//! Owns the sessions and what each was told. Decides nothing: a worker is told what the tables say of it.

mod assemble;
mod directory;
mod drain;
mod endpoints;
mod inquiries;
mod payloads;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    NetworkId, Node, NodeId, NodeState, PayloadId, Revision, Service, ServiceId, Task, Timestamp, Volume,
};

use crate::output::{Change, CloseReason, Difference};
use crate::store::Tables;
use crate::{Output, SessionId};
use assemble::is_backend;
use directory::{Directory, News};
use drain::Drains;
pub(crate) use endpoints::is_placed;
pub(crate) use inquiries::DriverAnswer;
use inquiries::Inquiries;
use session::{Flush, Session, Stale};

/// All sessions of a leader.
#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    sessions: BTreeMap<NodeId, Session>,
    directory: Directory,
    /// Workers for which there is more, or who were told nothing yet: the others need no look.
    stirred: BTreeSet<NodeId>,
    /// Somebody waits for what is to be told: it is more than new tasks.
    is_pressing: bool,
    drains: Drains,
    /// Hosts that others can't reach.
    suspects: BTreeSet<NodeId>,
    inquiries: Inquiries,
    /// How many comparisons were asked for.
    verifications: u64,
}

/// How a session stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionView {
    /// The worker.
    pub node: NodeId,
    /// Its stream.
    pub session: SessionId,
    /// The last set that it was told.
    pub told: Revision,
    /// The last set that its kernel shows, as it says.
    pub applied: Revision,
}

impl Dispatcher {
    /// Of a new leader: which hosts have heard what is not known.
    pub(crate) fn new(tables: &Tables) -> Self {
        Self { drains: Drains::of(tables), ..Self::default() }
    }

    /// A worker's stream begins; the one before ends.
    pub(crate) fn open(&mut self, node: NodeId, id: SessionId, format_version: FormatVersion) -> Option<Output> {
        let before = self.sessions.insert(node, Session::new(id, format_version));
        self.inquiries.leave(node);
        self.stirred.insert(node);
        self.is_pressing = true;
        self.drains.opened(node);
        before.filter(|before| before.id != id).map(|before| before.close(node, CloseReason::Replaced))
    }

    /// Whether the stream is the node's present one.
    pub(crate) fn is_open(&self, node: NodeId, id: SessionId) -> bool {
        self.sessions.get(&node).is_some_and(|session| session.id == id)
    }

    /// Ends a node's stream.
    pub(crate) fn close(&mut self, node: NodeId, reason: CloseReason) -> Option<Output> {
        self.drains.closed(node);
        self.inquiries.leave(node);
        self.sessions.remove(&node).map(|session| session.close(node, reason))
    }

    /// A stream has ended by itself.
    pub(crate) fn ended(&mut self, node: NodeId, id: SessionId) {
        if self.is_open(node, id) {
            self.sessions.remove(&node);
            self.drains.closed(node);
            self.inquiries.leave(node);
        }
    }

    /// Ends all streams.
    pub(crate) fn close_all(&mut self, reason: CloseReason) -> Vec<Output> {
        std::mem::take(&mut self.sessions).into_iter().map(|(node, session)| session.close(node, reason)).collect()
    }

    /// The worker's kernel shows this set.
    pub(crate) fn applied(&mut self, node: NodeId, revision: Revision) {
        if let Some(session) = self.sessions.get_mut(&node) {
            session.acknowledge(revision);
            self.drains.acknowledged(node, session.applied());
        }
    }

    /// Nodes that are heard of and have not acknowledged where connections to a service lead now.
    pub(crate) fn lagging(&self, service: ServiceId, tables: &Tables) -> impl Iterator<Item = NodeId> {
        let lags = move |node: &NodeId| {
            let shows = |session: &Session| session.unacknowledged(service).is_none();
            self.directory.stale.services.contains(&service) || !self.sessions.get(node).is_some_and(shows)
        };
        heard_of(tables).filter(lags)
    }

    /// All that are heard of: what they should show is not committed yet, so none was told.
    pub(crate) fn untold(tables: &Tables) -> Vec<NodeId> {
        heard_of(tables).collect()
    }

    /// Asks workers to compare their kernels with what they were told; the question's number.
    pub(crate) fn verify(&mut self, is_asked: impl Fn(NodeId) -> bool) -> u64 {
        self.verifications += 1;
        let number = self.verifications;
        for (node, session) in self.sessions.iter_mut().filter(|(node, _)| is_asked(**node)) {
            session.stale.verify = Some(number);
            self.stirred.insert(*node);
        }
        self.is_pressing = true;
        number
    }

    /// What a worker was told last, and the digest of where connections lead by that.
    pub(crate) fn told(&self, node: NodeId) -> Option<(Revision, u64)> {
        let session = self.sessions.get(&node)?;
        Some((session.told(), self.directory.digest(node, session.networks())))
    }

    /// Sets which hosts get no new connections, because others can't reach them.
    pub(crate) fn suspect(&mut self, suspects: BTreeSet<NodeId>, tables: &Tables) {
        let changed: Vec<NodeId> = self.suspects.symmetric_difference(&suspects).copied().collect();
        self.suspects = suspects;
        self.is_pressing |= !changed.is_empty();
        for node in changed {
            for task in tables.node_tasks(node).filter(|task| is_backend(task)) {
                let networks = task.attachments.iter().map(|held| held.network);
                self.directory.stale.services.insert(task.service);
                self.directory.stale.names.extend(networks.map(|network| (network, task.service)));
            }
        }
    }

    /// How the sessions stand.
    pub(crate) fn views(&self) -> impl Iterator<Item = SessionView> {
        let view = |(node, session): (&NodeId, &Session)| SessionView {
            node: *node,
            session: session.id,
            told: session.told(),
            applied: session.applied(),
        };
        self.sessions.iter().map(view)
    }

    /// Notes what a committed change makes different for whom. Answers the ends of sessions of nodes that are no more.
    pub(crate) fn follow(&mut self, change: &Change, tables: &Tables) -> Option<Output> {
        self.is_pressing |= !matches!(change, Change::Task(_));
        match change {
            Change::Task(task) => self.follow_task(task, tables),
            Change::Service(service) => self.follow_service(service, tables),
            Change::Network(_) | Change::Cluster(_) => self.directory.stale.networks = true,
            // The data never changes, and one that tasks refer to stays.
            Change::Payload(_) => {}
            Change::Volume(volume) => self.follow_volume(volume),
            Change::Node(node) => return self.follow_node(node, tables),
        }
        None
    }

    fn follow_volume(&mut self, volume: &Difference<Volume>) {
        let versions = [volume.before.as_deref(), volume.after.as_deref()];
        for node in versions.into_iter().flatten().flat_map(|volume| volume.publications.keys()) {
            let [was, is] = versions.map(|volume| volume?.publications.get(node));
            if was != is {
                self.stir(*node, |stale| stale.volumes = true);
            }
        }
    }

    fn follow_node(&mut self, node: &Difference<Node>, tables: &Tables) -> Option<Output> {
        self.follow_guests(node);
        self.follow_silence(node, tables);
        let place =
            |node: &Node| (node.data_path_address.clone(), node.ingress_address, node.description.tunnel_keys.clone());
        if let (Some(before), Some(after)) = (&node.before, &node.after)
            && place(before) == place(after)
        {
            return None;
        }
        let id = node.id(|node| node.id)?;
        let mut networks = assemble::networks_needed(tables, id);
        networks.extend(tables.ingress().map(|network| network.id));
        self.directory.stale.peers.extend(networks.iter().map(|network| (*network, id)));
        self.stir(id, |stale| stale.networks = true);
        if node.after.is_none() { self.close(id, CloseReason::UnknownNode) } else { None }
    }

    /// Nobody is led to tasks of a node that is down.
    fn follow_silence(&mut self, node: &Difference<Node>, tables: &Tables) {
        let is_down = |node: &Option<Arc<Node>>| node.as_ref().is_some_and(|node| node.status.state == NodeState::Down);
        let Some(id) = node.id(|node| node.id).filter(|_| is_down(&node.before) != is_down(&node.after)) else {
            return;
        };
        for task in tables.node_tasks(id).filter(|task| is_backend(task)) {
            let networks = assemble::addresses_held(task).map(|(network, ..)| (network, task.service));
            self.directory.stale.services.insert(task.service);
            self.directory.stale.names.extend(networks);
        }
    }

    /// Others reach a node's guests by address and name; the node is told what came of their wishes.
    fn follow_guests(&mut self, difference: &Difference<Node>) {
        let Some(id) = difference.id(|node| node.id) else { return };
        let shown = |node: &Node| (node.guests.clone(), node.status.state == NodeState::Down);
        let [was, is] = [&difference.before, &difference.after].map(|node| node.as_deref().map(shown));
        let versions = [&was, &is].map(|shown| shown.as_ref().map(|(guests, _)| guests.values()));
        let networks: BTreeSet<NetworkId> =
            versions.into_iter().flatten().flatten().map(|guest| guest.wish.network).collect();
        if was == is || networks.is_empty() {
            return;
        }
        self.directory.stale.peers.extend(networks.iter().map(|network| (*network, id)));
        self.stir(id, |stale| stale.networks = true);
    }

    fn follow_service(&mut self, service: &Difference<Service>, tables: &Tables) {
        let Some(id) = service.id(|service| service.id) else { return };
        let versions = [service.before.as_deref(), service.after.as_deref()];
        let networks: BTreeSet<NetworkId> =
            versions.into_iter().flatten().flat_map(|service| assemble::networks_of(tables, service)).collect();
        self.directory.stale.services.insert(id);
        self.directory.stale.names.extend(networks.iter().map(|network| (*network, id)));
    }

    fn follow_task(&mut self, task: &Difference<Task>, tables: &Tables) {
        if let Some((id, node)) = self.drains.follow(task, tables.index()) {
            self.is_pressing = true;
            self.stir(node, |stale| stale.drained.insert(id));
        }
        let versions = [task.before.as_deref(), task.after.as_deref()];
        let wish = versions.map(|task| task.filter(|task| task.node.is_some()).map(|task| task.desired));
        // One that is new to its worker can wait for others.
        self.is_pressing |= wish[0].is_some() && wish[0] != wish[1];
        for task in versions.into_iter().flatten() {
            if let Some(node) = task.node {
                self.stir(node, |stale| stale.tasks.insert(task.id));
            }
        }
        let [was, is] = versions.map(|task| task.map(|task| assemble::addresses_held(task).collect::<Vec<_>>()));
        let (was, is) = (was.unwrap_or_default(), is.unwrap_or_default());
        if was != is {
            let held: BTreeSet<(NetworkId, NodeId)> =
                was.iter().chain(&is).map(|(network, node, _)| (*network, *node)).collect();
            for (_, node) in &held {
                // Its host may need another network now, or one less.
                self.stir(*node, |stale| stale.networks = true);
            }
            self.directory.stale.peers.extend(&held);
        }
        let answers = |task: &Task| is_backend(task).then_some(task.status.ports.listening);
        let [was_backend, is_backend] = versions.map(|task| task.and_then(answers));
        if let Some(service) = task.id(|task| task.service).filter(|_| was_backend != is_backend) {
            let networks: BTreeSet<NetworkId> = was.iter().chain(&is).map(|(network, ..)| *network).collect();
            self.is_pressing = true;
            self.directory.stale.services.insert(service);
            self.directory.stale.names.extend(networks.iter().map(|network| (*network, service)));
        }
    }

    /// Notes what may differ from what one worker was told.
    fn stir<T>(&mut self, node: NodeId, mark: impl FnOnce(&mut Stale) -> T) {
        if let Some(session) = self.sessions.get_mut(&node) {
            mark(&mut session.stale);
            self.stirred.insert(node);
        }
    }

    /// What drivers of secrets are to be asked now.
    pub(crate) fn ask_drivers(&mut self, tables: &Tables, now: Timestamp) -> impl Iterator<Item = Output> {
        self.inquiries.ask(tables, now).into_iter().map(Output::AskDriver)
    }

    /// A driver has answered, or not, to the host `manager`.
    pub(crate) fn driver_answered(
        &mut self,
        answer: (PayloadId, DriverAnswer),
        manager: &str,
        at: (&Tables, Timestamp),
    ) {
        let id = answer.0;
        let Some((node, told)) = self.inquiries.answered(answer, manager, at) else { return };
        if let Some(session) = self.sessions.get_mut(&node) {
            session.driver_answered(id, told);
            self.stirred.insert(node);
            self.is_pressing = true;
        }
    }

    /// Whether somebody waits for what there is to tell. New tasks alone can wait for others, so that their workers are told of
    /// several at once.
    pub(crate) fn is_pressing(&self) -> bool {
        self.is_pressing
    }

    /// Tells each worker what is new to it.
    pub(crate) fn flush(&mut self, tables: &Tables) -> Vec<Output> {
        self.is_pressing = false;
        let Self { sessions, drains, suspects, directory, inquiries, .. } = self;
        let news = directory.update(tables, suspects);
        let stirred = std::mem::take(&mut self.stirred);
        let mut flush = Flush { tables, suspects, drains, directory, inquiries, news };
        let mut outputs = Vec::new();
        if flush.news.is_empty() {
            for node in stirred {
                outputs.extend(sessions.get_mut(&node).into_iter().flat_map(|it| it.flush(&mut flush, node)));
            }
        } else {
            outputs.extend(sessions.iter_mut().flat_map(|(node, session)| session.flush(&mut flush, *node)));
        }
        if std::mem::take(&mut flush.news).networks {
            directory.forget_networks(tables);
        }
        drains.told(|service| {
            let owed = |(node, session): (&NodeId, &Session)| Some((*node, session.unacknowledged(service)?));
            sessions.iter().filter_map(owed).collect()
        });
        let settled = drains.settle(|node| sessions.contains_key(&node), heard_of(tables));
        let mut flush = Flush { tables, suspects, drains, directory, inquiries, news: News::default() };
        for (task, node) in settled {
            if let Some(session) = sessions.get_mut(&node) {
                session.stale.drained.insert(task);
                outputs.extend(session.flush(&mut flush, node));
            }
        }
        outputs
    }
}

/// Nodes that may lead connections somewhere and can be told where. Those that others can't reach are among them: they
/// have clients of their own.
fn heard_of(tables: &Tables) -> impl Iterator<Item = NodeId> {
    let heard = |state| matches!(state, NodeState::Ready | NodeState::Unknown);
    tables.nodes().filter(move |node| heard(node.status.state)).map(|node| node.id)
}
