//! Workers' streams: who is there, and what they report.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_proto::model::{
    Guest, GuestId, GuestPlace, GuestWish, NodeDescription, NodeId, NodeState, PathFaults, PublicationState,
    ReleasedVolumes, Revision, Shortage, Task, TaskReport, TaskState, TaskStatus, Timestamp,
};

use super::{Reign, claims};
use crate::deciders::liveness::grace;
use crate::deciders::suspicion;
use crate::{CloseReason, Output, SessionId};

/// What a worker says when it opens its stream.
pub(crate) struct Hello {
    pub(crate) node: NodeId,
    pub(crate) session: SessionId,
    pub(crate) description: Box<NodeDescription>,
    pub(crate) observed_address: IpAddr,
    pub(crate) data_path_address: Option<IpAddr>,
}

impl Reign {
    /// A worker has opened its stream.
    pub(crate) fn session_opened(&mut self, hello: Hello) -> Option<Output> {
        let Hello { node, session, description, observed_address, data_path_address } = hello;
        if self.draft.tables().node(node).is_none() {
            return Some(Output::CloseSession { node, session, reason: CloseReason::UnknownNode });
        }
        self.silences.came(node, grace(self.draft.tables().cluster().map(AsRef::as_ref)));
        // It says anew whom it can't reach, and nothing when that is nobody. So it is with its clock.
        self.complaints.remove(node);
        self.clocks.remove(node);
        self.suspect();
        let (now, format_version) = (self.now, description.format_version);
        self.draft.change_node(node, |node| {
            node.description = claims::description(*description);
            if node.status.state != NodeState::Ready {
                node.status.since = now;
            }
            node.status.state = NodeState::Ready;
            node.status.message.clear();
            node.status.address = observed_address.to_string();
            node.data_path_address = data_path_address.unwrap_or(observed_address).to_string();
        });
        self.dispatcher.open(node, session, format_version)
    }

    /// A worker is alive.
    pub(crate) fn heartbeat(&mut self, node: NodeId, session: SessionId) -> Option<Output> {
        if !self.dispatcher.is_open(node, session) {
            return Some(Output::CloseSession { node, session, reason: CloseReason::UnknownSession });
        }
        self.heard(node);
        None
    }

    /// A worker's kernel shows a set.
    pub(crate) fn applied(&mut self, node: NodeId, session: SessionId, revision: Revision) -> Option<Output> {
        let refusal = self.heartbeat(node, session);
        if refusal.is_none() {
            self.dispatcher.applied(node, revision);
        }
        refusal
    }

    /// A worker tells of its tasks.
    pub(crate) fn reports(&mut self, node: NodeId, session: SessionId, reports: Vec<TaskReport>) -> Option<Output> {
        let refusal = self.heartbeat(node, session);
        if refusal.is_none() {
            for report in reports {
                self.report(node, report);
                self.close_if_large();
            }
        }
        refusal
    }

    /// What is wrong with the ways from a worker to others.
    pub(crate) fn path_faults(&mut self, node: NodeId, session: SessionId, faults: PathFaults) -> Option<Output> {
        let refusal = self.heartbeat(node, session);
        if refusal.is_none() {
            let faults = claims::faults(faults, self.draft.tables());
            self.complaints.set(node, faults, self.now);
            self.suspect();
        }
        refusal
    }

    /// What a worker's host is short of.
    pub(crate) fn shortage(&mut self, node: NodeId, session: SessionId, shortage: Shortage) -> Option<Output> {
        let refusal = self.heartbeat(node, session);
        let known = self.draft.tables().node(node).map(|node| node.status.shortage);
        if refusal.is_none() && known != Some(shortage) {
            self.draft.change_node(node, |node| node.status.shortage = shortage);
        }
        refusal
    }

    /// A worker has unmounted cluster volumes: they may be detached.
    pub(crate) fn volumes_released(
        &mut self,
        node: NodeId,
        session: SessionId,
        volumes: ReleasedVolumes,
    ) -> Option<Output> {
        let refusal = self.heartbeat(node, session);
        for (id, since) in volumes.into_iter().filter(|_| refusal.is_none()) {
            self.draft.change_volume(id, |volume| {
                if let Some(publication) = volume.publications.get_mut(&node)
                    && (publication.state, publication.since) == (PublicationState::PendingNodeUnpublish, since)
                {
                    publication.state = PublicationState::PendingUnpublish;
                }
            });
        }
        refusal
    }

    /// How far a worker's clock is ahead of this manager's.
    pub(crate) fn clock(&mut self, node: NodeId, session: SessionId, ahead_ms: i64) -> Option<Output> {
        let refusal = self.heartbeat(node, session);
        if refusal.is_none() {
            self.clocks.set(node, ahead_ms);
            self.dirty.liveness = true;
        }
        refusal
    }

    /// A worker tells which containers of persons should be on networks of the swarm: all of them.
    pub(crate) fn guests(
        &mut self,
        node: NodeId,
        session: SessionId,
        wishes: BTreeMap<GuestId, GuestWish>,
    ) -> Option<Output> {
        let refusal = self.heartbeat(node, session);
        if refusal.is_none() {
            self.draft.change_node(node, |node| {
                let mut known = std::mem::take(&mut node.guests);
                let wishes = claims::guests(wishes);
                node.guests = wishes.map(|(id, wish)| (id, guest(known.remove(&id), wish))).collect();
            });
        }
        refusal
    }

    /// A worker's stream has ended.
    pub(crate) fn session_closed(&mut self, node: NodeId, session: SessionId) {
        if self.dispatcher.is_open(node, session) {
            self.dispatcher.ended(node, session);
            self.complaints.remove(node);
            self.clocks.remove(node);
            self.suspect();
        }
    }

    /// Takes the hosts that too many others can't reach out of balancing, and puts back those that answer.
    pub(super) fn suspect(&mut self) {
        let suspects = suspicion::decide(self.draft.tables(), &self.complaints.silent());
        self.dispatcher.suspect(suspects, self.draft.tables());
    }

    fn report(&mut self, node: NodeId, mut report: TaskReport) {
        let Some(task) = self.draft.tables().task(report.task) else { return };
        claims::bound_status(&mut report.status, task);
        if task.status.state == TaskState::Running && is_on_its_way(report.status.state) {
            report.status = restarting(report.status);
        }
        // A worker speaks for its own tasks only, and no observed state sinks.
        if task.node != Some(node) || !is_news(task, &report.status) {
            return;
        }
        let timestamp = timestamp(task, &report.status, self.now);
        let ran_from = task.status.running_since().filter(|_| report.status.state.is_terminal());
        // A worker that has restarted no longer knows.
        let was_healthy = task.status.was_healthy || report.status.was_healthy;
        let status = TaskStatus { timestamp, ran_from, was_healthy, ..report.status };
        self.draft.change_task(report.task, |task| task.status = status);
    }

    fn heard(&mut self, node: NodeId) {
        let cluster = self.draft.tables().cluster().map(AsRef::as_ref);
        self.silences.heard(node, grace(cluster));
    }
}

/// Keeps its address as long as that is what it wishes for.
fn guest(known: Option<Guest>, wish: GuestWish) -> Guest {
    let stays = |known: &Guest| {
        let address = known.address().map(|address| address.address);
        known.wish.network == wish.network && (wish.address.is_none() || wish.address == address)
    };
    let place = known.filter(stays).map_or(GuestPlace::Awaited, |known| known.place);
    Guest { wish, place }
}

fn is_news(task: &Task, status: &TaskStatus) -> bool {
    let known = &task.status;
    if known.state.is_terminal() || status.state <= TaskState::Assigned {
        return false;
    }
    let same = TaskStatus { timestamp: known.timestamp, ..status.clone() } == *known;
    status.state > known.state || (status.state == known.state && !same)
}

fn is_on_its_way(state: TaskState) -> bool {
    (TaskState::Accepted..TaskState::Running).contains(&state)
}

/// How a task stands that ran, when its worker is on the way to that again. Whatever comes of it, clients have nobody there
/// until it runs.
fn restarting(told: TaskStatus) -> TaskStatus {
    let message = "starting again: its host has restarted".to_owned();
    TaskStatus { state: TaskState::Running, draining: true, pid: None, message, ..told }
}

/// When the task came into its state: the worker's word, within what this manager's clock allows. Clocks of workers may
/// be wrong, and restarts and updates are reckoned from here.
fn timestamp(task: &Task, status: &TaskStatus, now: Timestamp) -> Timestamp {
    let known = &task.status;
    if status.state == known.state && status.is_restarting() == known.is_restarting() {
        return known.timestamp;
    }
    if status.timestamp < known.timestamp || status.timestamp > now { now } else { status.timestamp }
}
