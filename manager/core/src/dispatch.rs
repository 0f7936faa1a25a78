//! The dispatcher sends assignments to workers. They are derived from the committed state: a full set first, then
//! diffs.
//!
//! It owns the worker sessions and the record of what each was sent. It makes no decisions. A committed change only
//! marks assignments as *stale*. A *flush* then rebuilds those, and sends the ones that differ. A task is *drained*
//! once no node sends it new connections, and its worker may then stop it. A *backend* is a task that receives its
//! service's connections.

mod assignments;
mod discovery;
mod drain;
mod endpoints;
mod moves;
mod probers;
mod routes;
mod secret_driver;
mod secrets;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, BackupRecord, NetworkId, Node, NodeId, NodeState, ROUTE, Revision, RouteSpec, SecretOrConfigId, Service,
    ServiceId, Task, TaskId, Timestamp, Volume, VolumeRecord,
};

use crate::output::CloseReason;
use crate::predicates::{keeps_tunnel, update_state};
use crate::store::{Change, Difference, Tables};
use crate::{Output, SessionId};
use assignments::{is_backend, is_starting};
use discovery::{Discovery, DiscoveryChanges};
use drain::Drains;
pub(crate) use endpoints::is_placed;
use routes::Routes;
pub(crate) use routes::hosts_key;
pub use routes::route_backends;
use secret_driver::DriverRequests;
pub(crate) use secret_driver::DriverResponse;
use session::{FlushContext, Session, StaleAssignments};

/// All worker sessions of a leader.
#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    sessions: BTreeMap<NodeId, Session>,
    discovery: Discovery,
    routes: Routes,
    /// The workers that have pending changes or have not been sent anything yet. Others are skipped when flushing.
    pending_nodes: BTreeSet<NodeId>,
    /// The pending changes include more than new tasks, so they should be sent without batching delay.
    is_urgent: bool,
    drains: Drains,
    /// The nodes that their peers cannot reach.
    suspects: BTreeSet<NodeId>,
    /// The services whose tasks' activity the nodes report.
    observed_services: BTreeSet<ServiceId>,
    driver_requests: DriverRequests,
    /// The number of data-path verifications requested so far.
    verifications: u64,
}

impl Dispatcher {
    /// Creates the dispatcher of a new leader, which does not know what the workers have received.
    pub(crate) fn new(tables: &Tables) -> Self {
        Self {
            drains: Drains::from_tables(tables),
            ..Self::default()
        }
    }

    /// Opens a worker's session and closes its previous one.
    pub(crate) fn open(&mut self, node: NodeId, id: SessionId, format_version: FormatVersion) -> Option<Output> {
        let previous = self.sessions.insert(node, Session::new(id, format_version));
        self.driver_requests.cancel_node(node);
        self.pending_nodes.insert(node);
        self.is_urgent = true;
        self.drains.opened(node);
        previous
            .filter(|previous| previous.id != id)
            .map(|previous| previous.close(node, CloseReason::Replaced))
    }

    /// Returns whether this is the node's current session.
    pub(crate) fn is_open(&self, node: NodeId, id: SessionId) -> bool {
        self.sessions.get(&node).is_some_and(|session| session.id == id)
    }

    /// Returns whether the node has a session, and has applied its first assignments.
    pub(crate) fn is_current(&self, node: NodeId) -> bool {
        self.sessions
            .get(&node)
            .is_some_and(|session| session.applied() > Revision(0))
    }

    /// Closes a node's session.
    pub(crate) fn close(&mut self, node: NodeId, reason: CloseReason) -> Option<Output> {
        self.drains.closed(node);
        self.driver_requests.cancel_node(node);
        self.sessions.remove(&node).map(|session| session.close(node, reason))
    }

    /// Handles a session whose stream has ended.
    pub(crate) fn ended(&mut self, node: NodeId, id: SessionId) {
        if self.is_open(node, id) {
            self.sessions.remove(&node);
            self.drains.closed(node);
            self.driver_requests.cancel_node(node);
        }
    }

    /// Closes all sessions.
    pub(crate) fn close_all(&mut self, reason: CloseReason) -> Vec<Output> {
        std::mem::take(&mut self.sessions)
            .into_iter()
            .map(|(node, session)| session.close(node, reason))
            .collect()
    }

    /// Records that the worker has applied this revision of its assignments in its kernel. `open_requests` lists the
    /// former backends to which its proxy still has requests open.
    pub(crate) fn applied(&mut self, node: NodeId, revision: Revision, open_requests: BTreeSet<TaskId>) {
        for (task, host) in self.drains.set_open_requests(node, open_requests) {
            self.is_urgent = true;
            self.mark_stale(host, |stale| stale.tasks.insert(task));
        }
        if let Some(session) = self.sessions.get_mut(&node) {
            session.acknowledge(revision);
            self.drains.acknowledged(node, session.applied());
        }
    }

    /// Returns the reachable nodes that have not acknowledged the service's current endpoints.
    pub(crate) fn lagging(&self, service: ServiceId, tables: &Tables) -> impl Iterator<Item = NodeId> {
        let lags = move |node: &NodeId| {
            let has_acknowledged = |session: &Session| session.unacknowledged(service).is_none();
            self.discovery.stale.services.contains(&service) || !self.sessions.get(node).is_some_and(has_acknowledged)
        };
        reachable_nodes(tables).filter(lags)
    }

    /// Returns all reachable nodes. They all lag while the endpoint change is uncommitted, because none has been sent
    /// it.
    pub(crate) fn all_lagging(tables: &Tables) -> Vec<NodeId> {
        reachable_nodes(tables).collect()
    }

    /// Asks the selected workers to compare their kernel state with their assignments. Returns the request's sequence
    /// number.
    pub(crate) fn verify(&mut self, is_selected: impl Fn(NodeId) -> bool) -> u64 {
        self.verifications += 1;
        let number = self.verifications;
        for (node, session) in self.sessions.iter_mut().filter(|(node, _)| is_selected(**node)) {
            session.stale.verify = Some(number);
            self.pending_nodes.insert(*node);
        }
        self.is_urgent = true;
        number
    }

    /// Returns the last revision sent to a worker, and the digest of the endpoints in it.
    pub(crate) fn sent_digest(&self, node: NodeId) -> Option<(Revision, u64)> {
        let session = self.sessions.get(&node)?;
        Some((session.sent(), self.discovery.digest(node, session.networks())))
    }

    /// Sets the nodes that get no new connections because their peers cannot reach them.
    /// Returns whether they have changed.
    pub(crate) fn set_suspects(&mut self, suspects: BTreeSet<NodeId>, tables: &Tables) -> bool {
        let changed: Vec<NodeId> = self.suspects.symmetric_difference(&suspects).copied().collect();
        self.suspects = suspects;
        self.is_urgent |= !changed.is_empty();
        for node in &changed {
            for task in tables.node_tasks(*node).filter(|task| is_backend(task)) {
                let networks = task.attachments.iter().map(|attachment| attachment.network);
                self.discovery.stale.services.insert(task.service);
                self.discovery
                    .stale
                    .names
                    .extend(networks.map(|network| (network, task.service)));
            }
        }
        !changed.is_empty()
    }

    /// Sets the services whose tasks' activity the nodes report.
    pub(crate) fn set_observed_services(&mut self, services: BTreeSet<ServiceId>, tables: &Tables) {
        let changed = &self.observed_services ^ &services;
        self.observed_services = services;
        for task in changed.into_iter().flat_map(|service| tables.service_tasks(service)) {
            if let Some(node) = task.node {
                self.mark_stale(node, |stale| stale.tasks.insert(task.id));
            }
        }
    }

    /// Returns whether the node's peers cannot reach it.
    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        self.suspects.contains(&node)
    }

    /// Marks what a committed change makes stale, and for which workers. If a node was removed, returns the output that
    /// closes its session.
    pub(crate) fn on_change(&mut self, change: &Change, tables: &Tables) -> Option<Output> {
        self.is_urgent |= !matches!(
            change,
            Change::Task(_) | Change::VolumeRecord(_) | Change::Home(_) | Change::ProblemRecord(_)
        );
        self.routes.on_change(change);
        match change {
            Change::Task(task) => self.on_task_change(task, tables),
            Change::Service(service) => self.on_service_change(service, tables),
            Change::Network(_) => self.discovery.stale.networks = true,
            Change::Cluster(_) => {
                self.discovery.stale.networks = true;
                // The swarm's labels set whether tasks wait for their volumes.
                self.mark_local_volumes(tables.volume_records());
                self.mark_backups(tables.backup_records());
            }
            // The data is immutable, and an object that tasks refer to cannot be removed.
            Change::SecretOrConfig(_) => {}
            Change::VolumeRecord(record) => self.mark_local_volumes(record.before.iter().chain(&record.after)),
            Change::StackRevision(_)
            | Change::RevisionEntry(_)
            | Change::Certificate(_)
            | Change::Home(_)
            | Change::ProblemRecord(_)
            | Change::AlertChannel(_)
            | Change::Silence(_)
            | Change::User(_)
            | Change::ProjectRecord(_)
            | Change::MaintenanceRun(_)
            | Change::StackPolicy(_) => {}
            Change::Volume(volume) => self.on_volume_change(volume),
            Change::BackupRecord(object) => self.on_backup_record_change(object, tables),
            Change::Move(object) => {
                if let Some(record) = object.after.as_ref().or(object.before.as_ref()) {
                    self.mark_stale(record.source, |stale| stale.moves = true);
                    self.mark_stale(record.target, |stale| stale.moves = true);
                }
            }
            Change::FloatingAddress(record) => {
                for version in record.before.iter().chain(&record.after) {
                    self.mark_stale(version.holder, |stale| stale.floating = true);
                    if let Some(previous_holder) = version.previous {
                        self.mark_stale(previous_holder, |stale| stale.floating = true);
                    }
                }
            }
            Change::Node(node) => return self.on_node_change(node, tables),
        }
        None
    }

    /// Marks the backups in progress, whose nodes must learn of a change of their retention.
    fn mark_backups<'a>(&mut self, records: impl Iterator<Item = &'a Arc<BackupRecord>>) {
        for job in records.filter_map(|record| record.job(Activity::Backup)) {
            self.mark_stale(job.node, |stale| stale.data_jobs = true);
        }
    }

    fn on_backup_record_change(&mut self, object: &Difference<BackupRecord>, tables: &Tables) {
        let versions = || object.before.iter().chain(&object.after);
        let mut with_stale_tasks = BTreeSet::new();
        for job in versions().flat_map(|object| &object.jobs) {
            for node in job.nodes() {
                self.mark_stale(node, |stale| stale.data_jobs = true);
            }
            // While a job renames volumes or directories, the tasks that use them are withheld from the node.
            if job.work.renames_trees() {
                with_stale_tasks.insert(job.node);
            }
        }
        // The assignment of a task says whether its slot has a standby copy.
        let has_copy = |record: &BackupRecord| record.copies().next().is_some();
        if object.before.as_deref().is_some_and(has_copy) != object.after.as_deref().is_some_and(has_copy) {
            with_stale_tasks.extend(versions().filter_map(|object| object.home));
        }
        for node in with_stale_tasks {
            self.mark_stale(node, |stale| {
                stale.tasks.extend(tables.node_tasks(node).map(|task| task.id))
            });
        }
    }

    fn mark_local_volumes<'a>(&mut self, records: impl Iterator<Item = &'a Arc<VolumeRecord>>) {
        for record in records {
            self.mark_stale(record.node, |stale| stale.local_volumes = true);
        }
    }

    fn on_volume_change(&mut self, volume: &Difference<Volume>) {
        let before = volume.before.as_deref();
        let after = volume.after.as_deref();
        let versions = before.into_iter().chain(after);
        for node in versions.flat_map(|volume| volume.publications.keys()) {
            let old_publication = before.and_then(|volume| volume.publications.get(node));
            let new_publication = after.and_then(|volume| volume.publications.get(node));
            if old_publication != new_publication {
                self.mark_stale(*node, |stale| stale.volumes = true);
            }
        }
    }

    fn on_node_change(&mut self, node: &Difference<Node>, tables: &Tables) -> Option<Output> {
        self.on_attachments_change(node);
        // Flush the node's session in any case, because its labels decide whether it serves routes.
        self.pending_nodes.extend(node.id(|node| node.id));
        self.on_reachability_change(node, tables);
        self.on_peer_change(node, tables);
        if node.after.is_some() {
            return None;
        }
        let removed = node.id(|node| node.id)?;
        self.close(removed, CloseReason::UnknownNode)
    }

    /// Handles a change of the addresses or tunnel settings with which other nodes reach this one.
    fn on_peer_change(&mut self, node: &Difference<Node>, tables: &Tables) {
        let peer_info = |node: &Node| {
            let tunnel = (node.description.tunnel_keys.clone(), keeps_tunnel(node));
            (node.data_path_address.clone(), node.ingress_address, tunnel)
        };
        if let (Some(before), Some(after)) = (&node.before, &node.after)
            && peer_info(before) == peer_info(after)
        {
            return;
        }
        let Some(id) = node.id(|node| node.id) else { return };
        let mut networks = assignments::networks_needed(tables, id);
        networks.extend(tables.ingress().map(|network| network.id));
        self.discovery
            .stale
            .peers
            .extend(networks.iter().map(|network| (*network, id)));
        self.mark_stale(id, |stale| stale.networks = true);
    }

    /// Updates the backends when a node goes away or returns, because lost tasks get no traffic.
    fn on_reachability_change(&mut self, node: &Difference<Node>, tables: &Tables) {
        let absence = |node: &Option<Arc<Node>>| {
            let state = node.as_ref().map(|node| node.status.state);
            state.filter(|state| matches!(state, NodeState::Down | NodeState::Disconnected))
        };
        if absence(&node.before) == absence(&node.after) {
            return;
        }
        let Some(id) = node.id(|node| node.id) else { return };
        let tasks = tables.node_tasks(id);
        for task in tasks.filter(|task| is_backend(task) || is_starting(task)) {
            let networks = assignments::task_addresses(task).map(|(network, ..)| (network, task.service));
            self.discovery.stale.services.insert(task.service);
            self.discovery.stale.names.extend(networks);
        }
    }

    /// Handles changes to a node's standalone attachments. Peers need their addresses and names, and the node needs the
    /// allocation results.
    fn on_attachments_change(&mut self, difference: &Difference<Node>) {
        let Some(id) = difference.id(|node| node.id) else {
            return;
        };
        // Whether the node is down matters too, because the names of its containers then do not resolve.
        let snapshot = |node: &Node| (node.attachments.clone(), node.status.state == NodeState::Down);
        let before = difference.before.as_deref().map(snapshot);
        let after = difference.after.as_deref().map(snapshot);
        let mut networks: BTreeSet<NetworkId> = BTreeSet::new();
        for node in difference.before.iter().chain(&difference.after) {
            networks.extend(node.attachments.values().map(|attachment| attachment.spec.network));
        }
        if before == after || networks.is_empty() {
            return;
        }
        self.discovery
            .stale
            .peers
            .extend(networks.iter().map(|network| (*network, id)));
        self.mark_stale(id, |stale| stale.networks = true);
    }

    fn on_service_change(&mut self, service: &Difference<Service>, tables: &Tables) {
        let Some(id) = service.id(|service| service.id) else {
            return;
        };
        let before = service.before.as_deref();
        let after = service.after.as_deref();
        let versions = before.into_iter().chain(after);
        let networks: BTreeSet<NetworkId> = versions
            .flat_map(|service| assignments::networks_of(tables, service))
            .collect();
        if changes_task_assignments(before, after) {
            for (task, node) in tables.service_tasks(id).filter_map(|task| Some((task.id, task.node?))) {
                self.mark_stale(node, |stale| stale.tasks.insert(task));
            }
        }
        let old_spec = before.map(|service| &service.spec);
        let new_spec = after.map(|service| &service.spec);
        if old_spec != new_spec
            && let Some(spec) = new_spec.or(old_spec)
        {
            self.mark_local_volumes(tables.service_volume_records(&spec.name));
            self.mark_backups(tables.service_backup_records(&spec.name));
        }
        self.discovery.stale.services.insert(id);
        self.discovery
            .stale
            .names
            .extend(networks.iter().map(|network| (*network, id)));
    }

    fn on_task_change(&mut self, task: &Difference<Task>, tables: &Tables) {
        if let Some((id, node)) = self.drains.on_task_change(task, tables.index()) {
            self.is_urgent = true;
            self.mark_stale(node, |stale| stale.drained.insert(id));
        }
        let before = task.before.as_deref();
        let after = task.after.as_deref();
        let desired_if_assigned = |task: &Task| task.node.is_some().then_some(task.desired);
        let desired_before = before.and_then(desired_if_assigned);
        let desired_after = after.and_then(desired_if_assigned);
        // A change to an assigned task is urgent. A task that is new to its worker can wait to be batched with others.
        let was_assigned = desired_before.is_some();
        self.is_urgent |= was_assigned && desired_before != desired_after;
        for task in before.into_iter().chain(after) {
            if let Some(node) = task.node {
                self.mark_stale(node, |stale| stale.tasks.insert(task.id));
            }
        }
        self.mark_task_discovery(before, after);
    }

    /// Marks what other nodes know of a changed task: its addresses, its DNS names, and whether it is a backend.
    fn mark_task_discovery(&mut self, before: Option<&Task>, after: Option<&Task>) {
        let addresses = |task: &Task| assignments::task_addresses(task).collect::<Vec<_>>();
        let old_addresses = before.map(addresses).unwrap_or_default();
        let new_addresses = after.map(addresses).unwrap_or_default();
        let all_addresses = || old_addresses.iter().chain(&new_addresses);
        if old_addresses != new_addresses {
            let peers: BTreeSet<(NetworkId, NodeId)> =
                all_addresses().map(|(network, node, _)| (*network, *node)).collect();
            for (_, node) in &peers {
                // The node may now need one network more or fewer.
                self.mark_stale(*node, |stale| stale.networks = true);
            }
            self.discovery.stale.peers.extend(&peers);
        }
        let Some(service) = after.or(before).map(|task| task.service) else {
            return;
        };
        // A task's own names resolve while it starts, before it is a backend.
        let starting_phase = |task: &Task| is_starting(task).then(|| assignments::is_preparing(task));
        if before.and_then(starting_phase) != after.and_then(starting_phase) {
            for (network, ..) in all_addresses() {
                self.discovery.stale.names.insert((*network, service));
            }
        }
        // What the load balancers and proxies know of a task, or `None` if it is not a backend.
        let backend_ports = |task: &Task| {
            let status = &task.status;
            is_backend(task).then(|| {
                (
                    status.runs_unready(),
                    status.ports.listening,
                    status.ports.routed.clone(),
                )
            })
        };
        let old_backend = before.and_then(backend_ports);
        let new_backend = after.and_then(backend_ports);
        if old_backend != new_backend {
            self.is_urgent = true;
            self.discovery.stale.services.insert(service);
            for (network, ..) in all_addresses() {
                self.discovery.stale.names.insert((*network, service));
            }
        }
    }

    /// Marks part of one worker's assignments as stale. The result of `mark` is ignored.
    fn mark_stale<T>(&mut self, node: NodeId, mark: impl FnOnce(&mut StaleAssignments) -> T) {
        if let Some(session) = self.sessions.get_mut(&node) {
            mark(&mut session.stale);
            self.pending_nodes.insert(node);
        }
    }

    /// Returns the secret driver requests that are due.
    pub(crate) fn poll_driver_requests(&mut self, tables: &Tables, now: Timestamp) -> impl Iterator<Item = Output> {
        self.driver_requests
            .take_due(tables, now)
            .into_iter()
            .map(Output::AskDriver)
    }

    /// Handles the result of a secret driver request made on the host `manager`.
    pub(crate) fn on_driver_response(
        &mut self,
        id: SecretOrConfigId,
        response: DriverResponse,
        manager: &str,
        tables: &Tables,
        now: Timestamp,
    ) {
        let Some((node, assignment)) = self.driver_requests.on_response(id, response, manager, tables, now) else {
            return;
        };
        if let Some(session) = self.sessions.get_mut(&node) {
            session.on_driver_response(id, assignment);
            self.pending_nodes.insert(node);
            self.is_urgent = true;
        }
    }

    /// Returns whether the pending changes should be sent at once. New tasks alone can wait, so that they reach their
    /// workers in batches.
    pub(crate) fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// Sends each worker its pending changes.
    pub(crate) fn flush(&mut self, tables: &Tables) -> Vec<Output> {
        self.is_urgent = false;
        let Self {
            sessions,
            drains,
            suspects,
            observed_services,
            discovery,
            driver_requests,
            routes,
            ..
        } = self;
        // The routes come first, because they read the stale marks that `discovery.update` clears.
        routes.update(tables, suspects, &discovery.stale.services);
        let changes = discovery.update(tables, suspects);
        let pending_nodes = std::mem::take(&mut self.pending_nodes);
        let mut flush = FlushContext {
            tables,
            routes,
            suspects,
            observed_services,
            drains,
            discovery,
            driver_requests,
            changes,
        };
        let mut outputs = Vec::new();
        // A change to the shared records concerns every worker. Without one, only the pending workers are visited.
        if flush.changes.is_empty() && routes.changes.is_empty() {
            for node in pending_nodes {
                if let Some(session) = sessions.get_mut(&node) {
                    outputs.extend(session.flush(&mut flush, node));
                }
            }
        } else {
            for (node, session) in sessions.iter_mut() {
                outputs.extend(session.flush(&mut flush, *node));
            }
        }
        let sent_changes = std::mem::take(&mut flush.changes);
        // Until now, the sessions needed the records of a removed network to retract them from their workers.
        if sent_changes.networks {
            discovery.forget_networks(tables);
        }
        routes.changes.clear();
        drains.mark_sent(|service| {
            let pending_ack = |(node, session): (&NodeId, &Session)| Some((*node, session.unacknowledged(service)?));
            sessions.iter().filter_map(pending_ack).collect()
        });
        self.flush_finished_drains(tables, &mut outputs);
        outputs
    }

    /// Tells the workers which of their tasks are drained now, and can be stopped.
    fn flush_finished_drains(&mut self, tables: &Tables, outputs: &mut Vec<Output>) {
        let Self {
            sessions,
            drains,
            suspects,
            observed_services,
            discovery,
            driver_requests,
            routes,
            ..
        } = self;
        let settled = drains.settle(|node| sessions.contains_key(&node), reachable_nodes(tables));
        let mut flush = FlushContext {
            tables,
            routes,
            suspects,
            observed_services,
            drains,
            discovery,
            driver_requests,
            changes: DiscoveryChanges::default(),
        };
        for (task, node) in settled {
            if let Some(session) = sessions.get_mut(&node) {
                session.stale.drained.insert(task);
                outputs.extend(session.flush(&mut flush, node));
            }
        }
    }
}

/// Returns whether a change of a service touches a property that the assignments of its tasks depend on.
fn changes_task_assignments(before: Option<&Service>, after: Option<&Service>) -> bool {
    let differs = |property: fn(&Service) -> bool| before.is_some_and(property) != after.is_some_and(property);
    // A service with a home node shares the standby copy of its group.
    if differs(assignments::needs_task_samples) || differs(|service| service.spec.has_home()) || differs(has_route) {
        return true;
    }
    let (Some(before), Some(after)) = (before, after) else {
        return false;
    };
    if !has_route(after) {
        return false;
    }
    // A route's options and the state of the update can decide whether its port is checked.
    let has_same_options = RouteSpec::labels(&before.spec.labels).eq(RouteSpec::labels(&after.spec.labels));
    !has_same_options || update_state(before) != update_state(after)
}

fn has_route(service: &Service) -> bool {
    service.spec.labels.contains_key(ROUTE)
}

/// Returns the nodes that may forward connections and that the leader can reach. Suspected nodes are included, because
/// they have their own clients.
fn reachable_nodes(tables: &Tables) -> impl Iterator<Item = NodeId> {
    let is_reachable = |state| matches!(state, NodeState::Ready | NodeState::Unknown);
    tables
        .nodes()
        .filter(move |node| is_reachable(node.status.state))
        .map(|node| node.id)
}
