//! Handles worker sessions and the reports that arrive on them.
//!
//! Every report also counts as a heartbeat. Its handler returns `None` if it accepts the report, and the output that
//! closes the session if that is not the node's current one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{
    AttachmentAllocation, AttachmentId, AttachmentSpec, ImageReport, LoadReport, NodeDescription, NodeId, NodePressure,
    NodeState, PathFaults, PublicationState, ReleasedVolumes, Revision, StandaloneAttachment, Task, TaskId, TaskReason,
    TaskReport, TaskState, TaskStatus, Timestamp, VolumeReport,
};

use super::{LeaderState, sanitize};
use crate::reconcile::liveness::heartbeat_timeout;
use crate::reconcile::scale;
use crate::{CloseReason, Output, SessionId};

/// The data that a worker sends when it opens a session.
pub(crate) struct Hello {
    pub(crate) node: NodeId,
    pub(crate) session: SessionId,
    pub(crate) description: Box<NodeDescription>,
    pub(crate) observed_address: IpAddr,
    pub(crate) data_path_address: Option<IpAddr>,
}

impl LeaderState {
    /// Handles a new worker session.
    pub(crate) fn session_opened(&mut self, hello: Hello) -> Option<Output> {
        let Hello {
            node,
            session,
            description,
            observed_address,
            data_path_address,
        } = hello;
        if self.pending_state.tables().node(node).is_none() {
            return Some(Output::CloseSession {
                node,
                session,
                reason: CloseReason::UnknownNode,
            });
        }
        self.note_return(node);
        self.heartbeats.on_connect(
            node,
            heartbeat_timeout(self.pending_state.tables().cluster().map(AsRef::as_ref)),
        );
        // The worker reports its faults and clock offset again in the new session, and sends nothing if there are none.
        self.fault_reports.remove(node);
        self.fault_reports.on_connect(node, self.now);
        self.clock_offsets.remove(node);
        self.update_suspects();
        self.forget_host_reports(node);
        self.traffic.on_session(self.now);
        self.distribution.open(node, session, &description);
        let now = self.now;
        let format_version = description.format_version;
        self.pending_state.change(node, |node| {
            node.description = sanitize::description(*description);
            if node.status.state != NodeState::Ready {
                node.status.since = now;
            }
            node.status.state = NodeState::Ready;
            node.status.message.clear();
            node.status.departure = None;
            node.status.address = observed_address.to_string();
            node.data_path_address = data_path_address.unwrap_or(observed_address).to_string();
        });
        self.dispatcher.open(node, session, format_version)
    }

    /// Handles a heartbeat. Returns an output that closes the session if it is not the node's current one.
    pub(crate) fn heartbeat(&mut self, node: NodeId, session: SessionId) -> Option<Output> {
        if !self.dispatcher.is_open(node, session) {
            return Some(Output::CloseSession {
                node,
                session,
                reason: CloseReason::UnknownSession,
            });
        }
        self.record_heartbeat(node);
        None
    }

    /// Records that a worker has applied a revision in its kernel.
    pub(crate) fn applied(
        &mut self,
        node: NodeId,
        session: SessionId,
        revision: Revision,
        mut open_requests: BTreeSet<TaskId>,
    ) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            open_requests.retain(|task| self.pending_state.tables().task(*task).is_some());
            self.dispatcher.applied(node, revision, open_requests);
        }
        rejection
    }

    /// Handles task status reports.
    pub(crate) fn reports(&mut self, node: NodeId, session: SessionId, reports: Vec<TaskReport>) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            for report in reports {
                self.report(node, report);
                self.prepare_if_large();
            }
        }
        rejection
    }

    /// Handles a worker's report of data-path faults.
    pub(crate) fn path_faults(&mut self, node: NodeId, session: SessionId, faults: PathFaults) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            let faults = sanitize::faults(faults, self.pending_state.tables());
            self.fault_reports.set(node, faults, self.now);
            self.update_suspects();
        }
        rejection
    }

    /// Handles a worker's report of the images that it has and needs.
    pub(crate) fn images(&mut self, node: NodeId, session: SessionId, report: ImageReport) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            self.distribution.report(node, report, self.now);
        }
        rejection
    }

    /// Handles a worker's report of its named volumes.
    pub(crate) fn local_volumes(&mut self, node: NodeId, session: SessionId, report: VolumeReport) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            self.cache.volumes.record(self.pending_state.tables(), node, report);
            self.dirty.volume_nodes.insert(node);
            // The swarm upgrades to storing volume records once it has a local volume. This may report its first.
            self.dirty.volume_upgrade = true;
            // The choice of a home may have waited for this report.
            self.dirty.schedule |= self.pending_state.tables().has_groups();
        }
        rejection
    }

    /// Handles a worker's samples for canaries and autoscaling.
    pub(crate) fn load(&mut self, node: NodeId, session: SessionId, report: LoadReport) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            // These services are scaled to zero, and a request for them has arrived.
            let woken_services = self
                .traffic
                .on_report(self.pending_state.tables(), node, report, self.now);
            for id in woken_services {
                self.pending_state
                    .change(id, |service| scale::set(service, 1, "a request arrived"));
                self.prepare_if_large();
            }
        }
        rejection
    }

    /// Handles a worker's report of resource pressure.
    pub(crate) fn shortage(&mut self, node: NodeId, session: SessionId, pressure: NodePressure) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        let known = self.pending_state.tables().node(node).map(|node| node.status.pressure);
        if rejection.is_none() && known != Some(pressure) {
            self.pending_state.change(node, |node| node.status.pressure = pressure);
        }
        rejection
    }

    /// Records that a worker has unmounted cluster volumes, so that they can be detached.
    pub(crate) fn volumes_released(
        &mut self,
        node: NodeId,
        session: SessionId,
        volumes: ReleasedVolumes,
    ) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_some() {
            return rejection;
        }
        // `since` identifies the publication, so that a late report cannot release a newer one.
        for (id, since) in volumes {
            self.pending_state.change(id, |volume| {
                if let Some(publication) = volume.publications.get_mut(&node)
                    && publication.state == PublicationState::PendingNodeUnpublish
                    && publication.since == since
                {
                    publication.state = PublicationState::PendingUnpublish;
                }
            });
        }
        rejection
    }

    /// Records how far a worker's clock is ahead of this manager's.
    pub(crate) fn clock(&mut self, node: NodeId, session: SessionId, ahead_ms: i64) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            self.clock_offsets.set(node, ahead_ms);
            self.dirty.liveness = true;
        }
        rejection
    }

    /// Replaces a node's standalone attachments with the complete set that its worker requests.
    pub(crate) fn set_attachments(
        &mut self,
        node: NodeId,
        session: SessionId,
        requests: BTreeMap<AttachmentId, AttachmentSpec>,
    ) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            self.pending_state.change(node, |node| {
                let mut known = std::mem::take(&mut node.attachments);
                for (id, request) in sanitize::attachments(requests) {
                    let attachment = updated_attachment(known.remove(&id), request);
                    node.attachments.insert(id, attachment);
                }
            });
        }
        rejection
    }

    /// Handles the end of a worker's stream.
    pub(crate) fn session_closed(&mut self, node: NodeId, session: SessionId) {
        self.distribution.close(node, session);
        if self.dispatcher.is_open(node, session) {
            self.dispatcher.ended(node, session);
            self.forget_host_reports(node);
            self.fault_reports.remove(node);
            self.clock_offsets.remove(node);
            self.update_suspects();
        }
    }

    /// Discards a node's volume and health reports, which are valid only for the session that sent them.
    fn forget_host_reports(&mut self, node: NodeId) {
        self.cache.volumes.forget(node);
        self.problems.on_report(node, None);
    }

    /// Stores the status that a worker reports for one of its tasks, if it is news.
    fn report(&mut self, node: NodeId, mut report: TaskReport) {
        let Some(task) = self.pending_state.tables().task(report.task) else {
            return;
        };
        sanitize::bound_status(&mut report.status, task);
        report.status.stored_reason = reason_to_store(task, &report.status);
        if is_evicted(task) {
            // Keep the managers' explanation along with their reason.
            report.status.error.clone_from(&task.status.error);
        }
        if is_starting_again(task, &report.status) {
            report.status = restarting(report.status);
        }
        // A worker may report only its own tasks, and the observed state never goes backwards.
        if task.node != Some(node) || !is_status_update(task, &report.status) {
            return;
        }
        let timestamp = timestamp(task, &report.status, self.now);
        let ran_from = if report.status.state.is_terminal() {
            task.status.running_since()
        } else {
            None
        };
        // A restarted worker does not know that the task was healthy before.
        let was_healthy = task.status.was_healthy || report.status.was_healthy;
        let status = TaskStatus {
            timestamp,
            ran_from,
            was_healthy,
            ..report.status
        };
        self.pending_state.change(report.task, |task| task.status = status);
    }

    fn record_heartbeat(&mut self, node: NodeId) {
        let cluster = self.pending_state.tables().cluster().map(AsRef::as_ref);
        self.heartbeats.on_heartbeat(node, heartbeat_timeout(cluster));
        self.fault_reports.on_heartbeat(node, self.now);
    }
}

/// Updates an attachment, keeping its address if that still satisfies the request.
fn updated_attachment(known: Option<StandaloneAttachment>, request: AttachmentSpec) -> StandaloneAttachment {
    let stays = |known: &StandaloneAttachment| {
        let address = known.address().map(|address| address.address);
        known.spec.network == request.network && (request.address.is_none() || request.address == address)
    };
    let allocation = known
        .filter(stays)
        .map_or(AttachmentAllocation::Pending, |known| known.allocation);
    StandaloneAttachment {
        spec: request,
        allocation,
    }
}

/// Returns whether a reported status advances the task's state, or changes details other than the timestamp within the
/// same state. A task that has ended accepts no report.
fn is_status_update(task: &Task, status: &TaskStatus) -> bool {
    let known = &task.status;
    if known.state.is_terminal() || status.state <= TaskState::Assigned {
        return false;
    }
    let with_known_timestamp = TaskStatus {
        timestamp: known.timestamp,
        ..status.clone()
    };
    let has_same_details = with_known_timestamp == *known;
    status.state > known.state || (status.state == known.state && !has_same_details)
}

fn is_evicted(task: &Task) -> bool {
    task.status.reason() == Some(TaskReason::Evicted)
}

/// Returns whether the worker is starting a task that was already running, as it does after a reboot.
fn is_starting_again(task: &Task, reported: &TaskStatus) -> bool {
    let is_starting = (TaskState::Accepted..TaskState::Running).contains(&reported.state);
    task.status.state == TaskState::Running && is_starting
}

/// Decides which reason to store with a status as the worker reported it, before [`restarting`] rewrites it.
///
/// A worker may report that the task's data is in use, or that a Compose container runs but is not ready. With the second
/// reason, the task gets connections through its names and published ports, but not through its routes. The managers
/// set all other reasons.
fn reason_to_store(task: &Task, reported: &TaskStatus) -> Option<TaskReason> {
    // The worker does not know why it was asked to stop an evicted task.
    if is_evicted(task) {
        return task.status.stored_reason;
    }
    if reported.stored_reason == Some(TaskReason::DataInUse) {
        return reported.stored_reason;
    }
    // Every restarting task is stored as `draining`, so only dropping the reason takes its connections away.
    let is_about_to_stop = reported.draining;
    if is_about_to_stop && is_starting_again(task, reported) {
        return None;
    }
    let may_give_reason = reported.runs_unready() && task.has_compose_life_cycle();
    if may_give_reason { reported.stored_reason } else { None }
}

/// Returns the status to store for a task that is starting again.
///
/// The stored state must not go back from `Running`, so a restart is encoded as `Running` with `draining` and no PID.
/// [`TaskStatus::is_restarting`] tests for that. In any other status, `draining` means that the task is about to stop.
fn restarting(reported: TaskStatus) -> TaskStatus {
    TaskStatus {
        state: TaskState::Running,
        draining: true,
        pid: None,
        message: "starting again: its host has restarted".to_owned(),
        ..reported
    }
}

/// Returns when the task entered its state: the worker's timestamp if it is plausible, otherwise `now`. Workers' clocks
/// may be wrong, and restart and update delays are measured from this time.
fn timestamp(task: &Task, status: &TaskStatus, now: Timestamp) -> Timestamp {
    let known = &task.status;
    if status.state == known.state && status.is_restarting() == known.is_restarting() {
        return known.timestamp;
    }
    if status.timestamp < known.timestamp || status.timestamp > now {
        now
    } else {
        status.timestamp
    }
}
