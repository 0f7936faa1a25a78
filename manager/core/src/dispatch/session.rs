//! Tracks one worker's session: the assignments that it has been sent, and which of them are stale.
//!
//! Each diff raises the session's revision by one. Revision 0 means that nothing has been sent or applied, so revision
//! 1 is the first full set.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AssignmentDiff, AttachmentId, DataJobAssignment, DataJobId, Drained, FloatingRole, MoveAssignment, MoveId,
    NetworkAssignment, NetworkAttachment, NetworkId, NodeId, RecordedVolume, Revision, RouteCheck, RouteKey,
    SecretOrConfigAssignment, SecretOrConfigId, ServiceId, StandaloneAttachment, Task, TaskAssignment, TaskId,
    TaskState, VolumeAssignment, VolumeId,
};

use super::assignments::{self, is_assigned};
use super::discovery::{Discovery, DiscoveryChanges};
use super::drain::Drains;
use super::moves::node_moves;
use super::routes::{Routes, hosts_key};
use super::secret_driver::DriverRequests;
use super::secrets::SessionSecrets;
use crate::backups::assignments::node_jobs;
use crate::backups::slot::has_standby;
use crate::floating::node_roles;
use crate::reconcile::readiness::route_check;
use crate::routes::PROXY_VERSION;
use crate::store::Tables;
use crate::store::required::withhold_unreadable;
use crate::volumes::identity::recorded_on;
use crate::{CloseReason, Output, SessionId};

/// The dispatcher's state for one worker stream.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: SessionId,
    /// The version that the worker reported for this session. The committed node record may still hold an older one.
    format_version: FormatVersion,
    pub(super) stale: StaleAssignments,
    /// The last revision that the worker has acknowledged.
    applied: Revision,
    /// The last revision that was sent.
    revision: Revision,
    /// The services whose endpoints were sent but not acknowledged, each with the revision that carried them.
    unacknowledged: BTreeMap<ServiceId, Revision>,

    // The remaining fields hold what the worker has been sent, against which the next diff is made.
    drained: BTreeMap<TaskId, Drained>,
    tasks: BTreeMap<TaskId, SentTask>,
    networks: BTreeMap<NetworkId, NetworkAssignment>,
    secrets: SessionSecrets,
    has_routes: bool,
    volumes: BTreeMap<VolumeId, Arc<VolumeAssignment>>,
    local_volumes: BTreeMap<String, RecordedVolume>,
    moves: BTreeMap<MoveId, Arc<MoveAssignment>>,
    data_jobs: BTreeMap<DataJobId, Arc<DataJobAssignment>>,
    floating: BTreeMap<IpAddr, FloatingRole>,
    attachments: BTreeMap<AttachmentId, StandaloneAttachment>,
    attachable: Arc<BTreeMap<NetworkId, String>>,
}

/// The worker-specific assignments that may have changed. The shared records are tracked in `discovery`.
#[derive(Debug, Default)]
pub(super) struct StaleAssignments {
    pub(super) tasks: BTreeSet<TaskId>,
    pub(super) drained: BTreeSet<TaskId>,
    pub(super) networks: bool,
    pub(super) volumes: bool,
    pub(super) local_volumes: bool,
    pub(super) moves: bool,
    pub(super) data_jobs: bool,
    pub(super) floating: bool,
    /// The sequence number of a data-path verification to request from the worker.
    pub(super) verify: Option<u64>,
}

/// The state that all sessions share during a flush.
#[derive(Debug)]
pub(super) struct FlushContext<'a> {
    pub(super) tables: &'a Tables,
    pub(super) suspects: &'a BTreeSet<NodeId>,
    pub(super) observed_services: &'a BTreeSet<ServiceId>,
    pub(super) drains: &'a Drains,
    pub(super) routes: &'a Routes,
    pub(super) discovery: &'a mut Discovery,
    pub(super) driver_requests: &'a mut DriverRequests,
    pub(super) changes: DiscoveryChanges,
}

/// The manager-owned fields of a task that can change after it has been assigned.
#[derive(Debug, PartialEq)]
struct SentTask {
    desired: TaskState,
    attachments: Vec<NetworkAttachment>,
    has_standby: bool,
    reports_cpu: bool,
    reports_activity: bool,
    route_check: Option<RouteCheck>,
    has_open_requests: bool,
}

impl SentTask {
    fn from_task(flush: &FlushContext<'_>, task: &Task) -> Self {
        let tables = flush.tables;
        Self {
            desired: task.desired,
            attachments: task.attachments.clone(),
            has_standby: has_standby(tables, task),
            reports_cpu: assignments::reports_cpu(tables, task),
            reports_activity: flush.observed_services.contains(&task.service),
            route_check: route_check(tables, task),
            has_open_requests: flush.drains.has_open_requests(task.id),
        }
    }
}

impl Session {
    pub(super) fn new(id: SessionId, format_version: FormatVersion) -> Self {
        Self {
            id,
            format_version,
            stale: StaleAssignments::default(),
            applied: Revision(0),
            revision: Revision(0),
            unacknowledged: BTreeMap::new(),
            drained: BTreeMap::new(),
            tasks: BTreeMap::new(),
            networks: BTreeMap::new(),
            secrets: SessionSecrets::default(),
            has_routes: false,
            volumes: BTreeMap::new(),
            local_volumes: BTreeMap::new(),
            moves: BTreeMap::new(),
            data_jobs: BTreeMap::new(),
            floating: BTreeMap::new(),
            attachments: BTreeMap::new(),
            attachable: Arc::default(),
        }
    }

    pub(super) fn sent(&self) -> Revision {
        self.revision
    }

    pub(super) fn applied(&self) -> Revision {
        self.applied
    }

    /// Returns the networks that the worker has been sent.
    pub(super) fn networks(&self) -> impl Iterator<Item = &NetworkId> + Clone {
        self.networks.keys()
    }

    /// Records that the worker has applied this revision in its kernel.
    pub(super) fn acknowledge(&mut self, revision: Revision) {
        self.applied = self.applied.max(revision.min(self.revision));
        self.unacknowledged.retain(|_, sent| *sent > self.applied);
    }

    /// Records the result of a secret driver request.
    pub(super) fn on_driver_response(&mut self, id: SecretOrConfigId, response: SecretOrConfigAssignment) {
        self.secrets.on_driver_response(id, response);
    }

    /// Returns the revision that carried the service's endpoints, unless the worker has acknowledged it.
    pub(super) fn unacknowledged(&self, service: ServiceId) -> Option<Revision> {
        // The kernel state is unknown until the initial full set has been acknowledged.
        let initial = (self.applied == Revision(0)).then_some(Revision(1));
        self.unacknowledged.get(&service).copied().or(initial)
    }

    pub(super) fn close(self, node: NodeId, reason: CloseReason) -> Output {
        Output::CloseSession {
            node,
            session: self.id,
            reason,
        }
    }

    /// Returns the worker's pending changes; the first flush sends everything. There is more than one diff only if the
    /// secrets and configs are too large for one. The worker starts no task before its secrets and configs have
    /// arrived.
    pub(super) fn flush(&mut self, flush: &mut FlushContext<'_>, node: NodeId) -> Vec<Output> {
        let tables = flush.tables;
        let mut diff = self.next_diff(tables);
        if self.revision == Revision(0) {
            self.stale = StaleAssignments {
                verify: self.stale.verify,
                ..all_stale(flush, node)
            };
            flush.discovery.add_services(tables, flush.suspects, &mut diff);
        }
        self.add_stale(flush, node, &mut diff);
        if self.format_version >= PROXY_VERSION {
            diff.routes = flush.routes.diff_for(tables, node, &mut self.has_routes);
        }
        let mut outputs = Vec::new();
        loop {
            let has_more_secrets = self.secrets.add_to_diff(tables, &mut diff);
            withhold_unreadable(&mut diff, self.format_version);
            if !diff.is_empty() {
                self.revision = diff.result;
                self.await_acknowledgement(&diff);
                let next = self.next_diff(tables);
                let finished = std::mem::replace(&mut diff, next);
                outputs.push(Output::Assign {
                    node,
                    session: self.id,
                    diff: finished,
                });
            }
            if !has_more_secrets {
                return outputs;
            }
        }
    }

    /// Records the services whose endpoints or routes the diff changes, until the worker acknowledges it.
    fn await_acknowledgement(&mut self, diff: &AssignmentDiff) {
        let published = diff.services.keys().copied();
        let on_networks = diff.discovery.keys().map(|(_, service)| *service);
        let routed = diff.routes.keys().map(|key| {
            if let RouteKey::Service(id) = key {
                *id
            } else {
                // Route records that belong to no service are tracked under this placeholder ID.
                hosts_key()
            }
        });
        for service in published.chain(on_networks).chain(routed) {
            self.unacknowledged.insert(service, diff.result);
        }
    }

    fn next_diff(&self, tables: &Tables) -> AssignmentDiff {
        AssignmentDiff {
            base: self.revision,
            result: Revision(self.revision.0 + 1),
            index: tables.index(),
            verify: self.stale.verify,
            ..AssignmentDiff::default()
        }
    }

    /// Rebuilds the stale assignments, and adds those that have changed to the diff. Each kind of assignment is sent
    /// only if the worker's format version has it.
    fn add_stale(&mut self, flush: &mut FlushContext<'_>, node: NodeId, diff: &mut AssignmentDiff) {
        let stale = std::mem::take(&mut self.stale);
        if stale.networks || flush.changes.networks {
            self.add_networks(flush, node, diff);
        } else {
            flush.changes.add_to_diff(
                node,
                self.format_version,
                |network| self.networks.contains_key(network),
                diff,
            );
        }
        if stale.volumes {
            let before = std::mem::replace(&mut self.volumes, assignments::volumes(flush.tables, node));
            diff.volumes = changes(&before, &self.volumes);
        }
        if stale.local_volumes && self.format_version >= FormatVersion::V12 {
            let before = std::mem::replace(&mut self.local_volumes, recorded_on(flush.tables, node));
            diff.local_volumes = changes(&before, &self.local_volumes);
        }
        if stale.moves && self.format_version >= FormatVersion::V5 {
            let before = std::mem::replace(&mut self.moves, node_moves(flush.tables, node));
            diff.moves = changes(&before, &self.moves);
        }
        if stale.data_jobs && self.format_version >= FormatVersion::V9 {
            let before = std::mem::replace(&mut self.data_jobs, node_jobs(flush.tables, node));
            diff.data_jobs = changes(&before, &self.data_jobs);
        }
        if stale.floating && self.format_version >= FormatVersion::V15 {
            let before = std::mem::replace(&mut self.floating, node_roles(flush.tables, node));
            diff.floating = changes(&before, &self.floating);
        }
        for id in stale.tasks {
            self.add_task(flush, node, id, diff);
        }
        for id in stale.drained {
            self.add_drained(flush.drains, id, diff);
        }
    }

    /// Updates whether one of the worker's tasks is drained of connections, so that the worker may stop it.
    fn add_drained(&mut self, drains: &Drains, id: TaskId, diff: &mut AssignmentDiff) {
        let current = if self.tasks.contains_key(&id) {
            drains.drained(id)
        } else {
            None
        };
        if self.drained.get(&id) == current.as_ref() {
            return;
        }
        match current {
            Some(drained) => self.drained.insert(id, drained),
            None => self.drained.remove(&id),
        };
        diff.drained.insert(id, current);
    }

    fn add_task(&mut self, flush: &mut FlushContext<'_>, node: NodeId, id: TaskId, diff: &mut AssignmentDiff) {
        let tables = flush.tables;
        let task = assignments::task(tables, node, id);
        self.secrets
            .update_references(node, id, task.map(|task| &**task), tables, flush.driver_requests);
        let Some(task) = task else {
            if self.tasks.remove(&id).is_some() {
                diff.tasks.insert(id, None);
            }
            return;
        };
        let sent = SentTask::from_task(flush, task);
        if self.tasks.get(&id) != Some(&sent) {
            let assignment = TaskAssignment {
                reports_activity: sent.reports_activity,
                has_open_requests: sent.has_open_requests,
                ..assignments::assignment(tables, task)
            };
            self.tasks.insert(id, sent);
            diff.tasks.insert(id, Some(Arc::new(assignment)));
        }
    }

    /// Updates the worker's networks. Peers and names are added and removed along with their network.
    fn add_networks(&mut self, flush: &mut FlushContext<'_>, node: NodeId, diff: &mut AssignmentDiff) {
        let tables = flush.tables;
        let needed = assignments::networks_needed(tables, node);
        let stored = tables.node(node);
        let mut current = BTreeMap::new();
        for id in needed {
            if let Some(stored) = stored
                && let Some(network) = assignments::network(tables, id, stored)
            {
                current.insert(id, network);
            }
        }
        let before = std::mem::replace(&mut self.networks, current);
        let stays = |id: &NetworkId| before.contains_key(id) && self.networks.contains_key(id);
        flush.changes.add_to_diff(node, self.format_version, stays, diff);
        for id in before.keys().filter(|id| !self.networks.contains_key(id)) {
            flush.discovery.retract_network(*id, node, &flush.changes, diff);
        }
        for id in self.networks.keys().filter(|id| !before.contains_key(id)) {
            flush.discovery.add_network(*id, node, tables, flush.suspects, diff);
        }
        diff.networks = changes(&before, &self.networks);
        let attachments = stored.map(|node| node.attachments.clone()).unwrap_or_default();
        diff.attachments.allocated = changes(&self.attachments, &attachments);
        self.attachments = attachments;
        let attachable = flush.discovery.attachable(tables);
        if self.attachable != attachable {
            diff.attachments.attachable = changes(&self.attachable, &attachable);
            self.attachable = attachable;
        }
    }
}

/// Returns the diff between two maps, in which `None` marks a removed key.
fn changes<K: Ord + Clone, V: PartialEq + Clone>(was: &BTreeMap<K, V>, is: &BTreeMap<K, V>) -> BTreeMap<K, Option<V>> {
    let removed = was
        .keys()
        .filter(|key| !is.contains_key(key))
        .map(|key| (key.clone(), None));
    let new = is.iter().filter(|(key, value)| was.get(key) != Some(value));
    removed
        .chain(new.map(|(key, value)| (key.clone(), Some(value.clone()))))
        .collect()
}

/// Returns all of a node's assignments as stale, for its first flush.
fn all_stale(flush: &FlushContext<'_>, node: NodeId) -> StaleAssignments {
    let assigned = flush.tables.node_tasks(node).filter(|task| is_assigned(task, node));
    let tasks: BTreeSet<TaskId> = assigned.map(|task| task.id).collect();
    let drained = tasks
        .iter()
        .copied()
        .filter(|task| flush.drains.drained(*task).is_some())
        .collect();
    StaleAssignments {
        tasks,
        drained,
        networks: true,
        volumes: true,
        local_volumes: true,
        moves: true,
        data_jobs: true,
        floating: true,
        verify: None,
    }
}
