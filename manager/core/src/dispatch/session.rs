//! One worker's session: what it was told, and what of that is stale.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AssignmentDiff, Drained, Guest, GuestId, NetworkAssignment, NetworkAttachment, NetworkId, NodeId,
    PayloadAssignment, PayloadId, Revision, ServiceId, Task, TaskId, TaskState, VolumeAssignment, VolumeId,
};

use super::assemble::{self, is_assigned};
use super::directory::{Directory, News};
use super::drain::Drains;
use super::inquiries::Inquiries;
use super::payloads::PayloadsTold;
use crate::store::Tables;
use crate::versions::required::withhold_unreadable;
use crate::{CloseReason, Output, SessionId};

/// A worker's stream.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: SessionId,
    /// The version that the worker reported for this session. The committed node record may still hold an older one.
    format_version: FormatVersion,
    pub(super) stale: Stale,
    applied: Revision,
    revision: Revision,
    /// Services whose endpoints the worker was told and has not acknowledged, and by which revision.
    unacknowledged: BTreeMap<ServiceId, Revision>,
    drained: BTreeMap<TaskId, Drained>,
    tasks: BTreeMap<TaskId, SentTask>,
    networks: BTreeMap<NetworkId, NetworkAssignment>,
    payloads: PayloadsTold,
    volumes: BTreeMap<VolumeId, Arc<VolumeAssignment>>,
    guests: BTreeMap<GuestId, Guest>,
    attachable: Arc<BTreeMap<NetworkId, String>>,
}

/// What may differ from what the worker was told, beside what is common to all.
#[derive(Debug, Default)]
pub(super) struct Stale {
    pub(super) tasks: BTreeSet<TaskId>,
    pub(super) drained: BTreeSet<TaskId>,
    pub(super) networks: bool,
    pub(super) volumes: bool,
    /// A comparison that the worker is to be asked for.
    pub(super) verify: Option<u64>,
}

/// What all sessions look at while they are flushed.
#[derive(Debug)]
pub(super) struct Flush<'a> {
    pub(super) tables: &'a Tables,
    pub(super) suspects: &'a BTreeSet<NodeId>,
    pub(super) drains: &'a Drains,
    pub(super) directory: &'a mut Directory,
    pub(super) inquiries: &'a mut Inquiries,
    pub(super) news: News,
}

/// The part of a task that can change while the worker has it and that the worker does not know better.
#[derive(Debug, PartialEq)]
struct SentTask {
    desired: TaskState,
    attachments: Vec<NetworkAttachment>,
}

impl SentTask {
    fn of(task: &Task) -> Self {
        Self { desired: task.desired, attachments: task.attachments.clone() }
    }
}

impl Session {
    pub(super) fn new(id: SessionId, format_version: FormatVersion) -> Self {
        Self {
            id,
            format_version,
            stale: Stale::default(),
            applied: Revision(0),
            revision: Revision(0),
            unacknowledged: BTreeMap::new(),
            drained: BTreeMap::new(),
            tasks: BTreeMap::new(),
            networks: BTreeMap::new(),
            payloads: PayloadsTold::default(),
            volumes: BTreeMap::new(),
            guests: BTreeMap::new(),
            attachable: Arc::default(),
        }
    }

    pub(super) fn told(&self) -> Revision {
        self.revision
    }

    pub(super) fn applied(&self) -> Revision {
        self.applied
    }

    /// The networks that the worker was told of.
    pub(super) fn networks(&self) -> impl Iterator<Item = &NetworkId> + Clone {
        self.networks.keys()
    }

    /// The worker's kernel shows this set.
    pub(super) fn acknowledge(&mut self, revision: Revision) {
        self.applied = self.applied.max(revision.min(self.revision));
        self.unacknowledged.retain(|_, told| *told > self.applied);
    }

    /// What came of a question to a driver of secrets.
    pub(super) fn driver_answered(&mut self, id: PayloadId, answer: PayloadAssignment) {
        self.payloads.answered(id, answer);
    }

    /// By which revision the worker was told of a service's endpoints, unless it has acknowledged that.
    pub(super) fn unacknowledged(&self, service: ServiceId) -> Option<Revision> {
        // Before the whole set is acknowledged nothing is known of what the kernel shows.
        let whole = (self.applied == Revision(0)).then_some(Revision(1));
        self.unacknowledged.get(&service).copied().or(whole)
    }

    pub(super) fn close(self, node: NodeId, reason: CloseReason) -> Output {
        Output::CloseSession { node, session: self.id, reason }
    }

    /// What is new to the worker; at first, everything. More than one difference only for secrets and configs that are
    /// large: tasks wait for theirs.
    pub(super) fn flush(&mut self, flush: &mut Flush<'_>, node: NodeId) -> Vec<Output> {
        let tables = flush.tables;
        let mut diff = self.next_difference(tables);
        if self.revision == Revision(0) {
            self.stale = Stale { verify: self.stale.verify, ..everything(flush, node) };
            flush.directory.tell_services((tables, flush.suspects), &mut diff);
        }
        self.tell_stale(flush, node, &mut diff);
        let mut outputs = Vec::new();
        loop {
            let is_more = self.payloads.tell(tables, &mut diff);
            withhold_unreadable(&mut diff, self.format_version);
            if !diff.is_empty() {
                self.revision = diff.result;
                let told = diff.services.keys().copied().chain(diff.names.keys().map(|(_, service)| *service));
                self.unacknowledged.extend(told.map(|service| (service, diff.result)));
                let next = self.next_difference(tables);
                let diff = std::mem::replace(&mut diff, next);
                outputs.push(Output::Assign { node, session: self.id, diff });
            }
            if !is_more {
                return outputs;
            }
        }
    }

    fn next_difference(&self, tables: &Tables) -> AssignmentDiff {
        AssignmentDiff {
            base: self.revision,
            result: Revision(self.revision.0 + 1),
            index: tables.index(),
            verify: self.stale.verify,
            ..AssignmentDiff::default()
        }
    }

    fn tell_stale(&mut self, flush: &mut Flush<'_>, node: NodeId, diff: &mut AssignmentDiff) {
        let stale = std::mem::take(&mut self.stale);
        if stale.networks || flush.news.networks {
            self.tell_networks(flush, node, diff);
        } else {
            flush.news.tell(node, |network| self.networks.contains_key(network), diff);
        }
        if stale.volumes {
            let before = std::mem::replace(&mut self.volumes, assemble::volumes(flush.tables, node));
            diff.volumes = changes(&before, &self.volumes);
        }
        for id in stale.tasks {
            self.tell_task(flush, (node, id), diff);
        }
        for id in stale.drained {
            let now = flush.drains.drained(id).filter(|_| self.tasks.contains_key(&id));
            if self.drained.get(&id) != now.as_ref() {
                match now {
                    Some(drained) => self.drained.insert(id, drained),
                    None => self.drained.remove(&id),
                };
                diff.drained.insert(id, now);
            }
        }
    }

    fn tell_task(&mut self, flush: &mut Flush<'_>, (node, id): (NodeId, TaskId), diff: &mut AssignmentDiff) {
        let tables = flush.tables;
        let task = assemble::task(tables, node, id);
        self.payloads.refer((node, id), task.map(|task| &**task), (tables, flush.inquiries));
        let Some(task) = task else {
            if self.tasks.remove(&id).is_some() {
                diff.tasks.insert(id, None);
            }
            return;
        };
        let sent = SentTask::of(task);
        if self.tasks.get(&id) != Some(&sent) {
            self.tasks.insert(id, sent);
            diff.tasks.insert(id, Some(Arc::new(assemble::assignment(tables, task))));
        }
    }

    /// A network that comes brings its peers and names; one that goes takes them along.
    fn tell_networks(&mut self, flush: &mut Flush<'_>, node: NodeId, diff: &mut AssignmentDiff) {
        let tables = flush.tables;
        let needed = assemble::networks_needed(tables, node);
        let stored = tables.node(node);
        let now: BTreeMap<NetworkId, NetworkAssignment> =
            needed.into_iter().filter_map(|id| Some((id, assemble::network(tables, id, stored?)?))).collect();
        let before = std::mem::replace(&mut self.networks, now);
        let stays = |id: &NetworkId| before.contains_key(id) && self.networks.contains_key(id);
        flush.news.tell(node, stays, diff);
        for id in before.keys().filter(|id| !self.networks.contains_key(id)) {
            flush.directory.retract_network((*id, node), &flush.news, diff);
        }
        for id in self.networks.keys().filter(|id| !before.contains_key(id)) {
            flush.directory.tell_network((*id, node), (tables, flush.suspects), diff);
        }
        diff.networks = changes(&before, &self.networks);
        let guests = stored.map(|node| node.guests.clone()).unwrap_or_default();
        diff.guests.placed = changes(&self.guests, &guests);
        self.guests = guests;
        let attachable = flush.directory.attachable(tables);
        if self.attachable != attachable {
            diff.guests.attachable = changes(&self.attachable, &attachable);
            self.attachable = attachable;
        }
    }
}

fn changes<K: Ord + Copy, V: PartialEq + Clone>(was: &BTreeMap<K, V>, is: &BTreeMap<K, V>) -> BTreeMap<K, Option<V>> {
    let gone = was.keys().filter(|key| !is.contains_key(key)).map(|key| (*key, None));
    let new = is.iter().filter(|(key, value)| was.get(key) != Some(value));
    gone.chain(new.map(|(key, value)| (*key, Some(value.clone())))).collect()
}

fn everything(flush: &Flush<'_>, node: NodeId) -> Stale {
    let assigned = flush.tables.node_tasks(node).filter(|task| is_assigned(task, node));
    let tasks: BTreeSet<TaskId> = assigned.map(|task| task.id).collect();
    let drained = tasks.iter().copied().filter(|task| flush.drains.drained(*task).is_some()).collect();
    Stale { tasks, drained, networks: true, volumes: true, verify: None }
}
