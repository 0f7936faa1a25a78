//! Mirrors the latest committed state, and checks that every log entry leaves slots, addresses and ports uniquely
//! allocated. It also checks that swarm time and task states only advance, that each due cron run starts once, and that
//! a drain waits for replacements. It passes each entry on to [`TaskInvariants`], [`service`] and [`RequestLog`].
//!
//! A *slot* is one replica of a service. A *claim* is a pair of a resource and its holder. A resource may have two
//! holders in the middle of an entry, so conflicts are reported only by [`CommittedState::finish_entry`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_manager_core::store::{Slot, SlotKey, occupies};
use shoal_manager_core::{Change, Difference};
use shoal_proto::model::{
    AttachmentId, Availability, Cluster, GenericAmount, JobRun, Network, NetworkId, Node, NodeId, NodeState,
    PortProtocol, PublishMode, REBALANCE, Service, ServiceId, ServiceMode, Task, TaskId, TaskState, Timestamp,
    UpdateOrder, UpdateState,
};

use super::Violation;
use super::constraints::satisfies_all;
use super::request_log::RequestLog;
use super::service;
use super::task_invariants::TaskInvariants;
use crate::fault_test::client::written_by;

/// The latest committed state, and the holders of each resource.
#[derive(Debug, Default)]
pub(crate) struct CommittedState {
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) nodes: BTreeMap<NodeId, Arc<Node>>,
    pub(crate) networks: BTreeMap<NetworkId, Arc<Network>>,
    pub(crate) services: BTreeMap<ServiceId, Arc<Service>>,
    pub(crate) tasks: BTreeMap<TaskId, Arc<Task>>,
    names: BTreeMap<String, ServiceId>,
    /// When a service with each name was last removed.
    removed: BTreeMap<String, Timestamp>,
    /// The tasks with desired state `Running`, by slot.
    slots: BTreeMap<SlotKey, BTreeSet<TaskId>>,
    addresses: Holders<(NetworkId, IpAddr), Holder>,
    host_ports: Holders<(NodeId, PortProtocol, u16), TaskId>,
    published: Holders<(PortProtocol, u16), ServiceId>,
    /// The named generic resources, by node, kind and name.
    generic: Holders<(NodeId, String, String), TaskId>,
    /// The slots that the current entry changes.
    changed_slots: BTreeSet<SlotKey>,
    /// The number of scheduled job runs that have started.
    pub(crate) runs: u64,
    /// The nodes that have ever been drained. Their tasks are replaced start-first.
    ever_drained: BTreeSet<NodeId>,
    /// When each node was last down. The tasks that it had until then are also replaced start-first.
    last_down: BTreeMap<NodeId, Timestamp>,
    /// The tasks that got no grace period when their node was disconnected. They are replaced start-first too.
    without_grace: BTreeSet<TaskId>,
    /// The running tasks on drained nodes that the current entry tells to stop.
    stopped_by_drain: Vec<TaskId>,
    /// The deleted tasks whose containers have not been checked yet.
    pub(super) deleted: Vec<Arc<Task>>,
    pub(super) task_invariants: TaskInvariants,
    /// The swarm time of the last write.
    last_write_at: Timestamp,
    /// The previous versions of the services that the current entry changes.
    changed_services: Vec<Arc<Service>>,
}

/// Checks that a newly assigned task has the generic resources that it reserved.
fn check_generic_resources(before: &Task, after: &Task) -> Result<(), Violation> {
    let is_assigned = before.status.state < TaskState::Assigned && after.status.state == TaskState::Assigned;
    if !is_assigned {
        return Ok(());
    }
    for (kind, reserved) in &after.spec.resources.generic {
        let allocated = after.generic.get(kind).map(GenericAmount::count);
        if *reserved > 0 && allocated != Some(*reserved) {
            return Err(Violation {
                invariant: "a placed task has what it reserved",
                found: format!("task {} of {}: ({kind:?}, {reserved})", after.id, after.service_name),
            });
        }
    }
    Ok(())
}

/// Returns the named generic resources that a task holds.
fn generic_claims(task: &Arc<Task>) -> Vec<((NodeId, String, String), TaskId)> {
    let Some(node) = task.node else {
        return Vec::new();
    };
    if task.status.state.is_terminal() {
        return Vec::new();
    }
    let named = task.generic.iter().filter_map(|(kind, amount)| match amount {
        GenericAmount::Names(names) => Some((kind, names)),
        GenericAmount::Count(_) => None,
    });
    named
        .flat_map(|(kind, names)| names.iter().map(|name| ((node, kind.clone(), name.clone()), task.id)))
        .collect()
}

/// Returns the addresses that a node holds: its own on the ingress network, and those of its standalone containers.
fn node_address_claims(node: &Node, ingress: Option<NetworkId>) -> Vec<((NetworkId, IpAddr), Holder)> {
    let mut claims = Vec::new();
    if let (Some(network), Some(cidr)) = (ingress, node.ingress_address) {
        claims.push(((network, cidr.address), Holder::Node(node.id)));
    }
    for (id, attachment) in &node.attachments {
        if let Some(cidr) = attachment.address() {
            claims.push((
                (attachment.spec.network, cidr.address),
                Holder::Attachment(node.id, *id),
            ));
        }
    }
    claims
}

/// Returns the fixed host ports that a task holds.
fn host_port_claims(task: &Arc<Task>) -> Vec<((NodeId, PortProtocol, u16), TaskId)> {
    let Some(node) = task.node else {
        return Vec::new();
    };
    // A global service's task has its node before it is assigned.
    let is_assigned = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
    if !is_assigned || task.desired > TaskState::Complete {
        return Vec::new();
    }
    let fixed = task.host_ports.iter().filter(|port| port.published_port != 0);
    fixed
        .map(|port| ((node, port.protocol, port.published_port), task.id))
        .collect()
}

/// The holder of an address on a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Node(NodeId),
    Task(TaskId),
    Service(ServiceId),
    Attachment(NodeId, AttachmentId),
}

/// The holders of resources that should each have only one, and the keys that recently had several.
#[derive(Debug)]
struct Holders<K, H> {
    held: BTreeMap<K, BTreeSet<H>>,
    contested: BTreeSet<K>,
}

impl CommittedState {
    pub(crate) fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.names.get(name).and_then(|id| self.services.get(id))
    }

    /// Returns whether a service was removed. A long-delayed earlier request may have recreated it since.
    pub(super) fn was_removed(&self, name: &str) -> bool {
        let removed = self.removed.get(name);
        self.service_named(name)
            .is_none_or(|service| removed.is_some_and(|at| service.meta.created_at >= *at))
    }

    /// Returns the task's service, if it still exists.
    pub(super) fn service_of(&self, task: TaskId) -> Option<&Service> {
        self.tasks
            .get(&task)
            .and_then(|task| self.services.get(&task.service))
            .map(AsRef::as_ref)
    }

    /// Returns whether the task was evicted because it no longer fits its node. It then counts as exited.
    pub(crate) fn is_evicted(&self, task: &Task) -> bool {
        let task_spec = self
            .services
            .get(&task.service)
            .map_or(&*task.spec, |service| &service.spec.task);
        let node = task.node.and_then(|node| self.nodes.get(&node));
        task.status.state == TaskState::Rejected
            || node.is_some_and(|node| !satisfies_all(&task_spec.placement.constraints, node))
    }

    /// Returns whether a replacement may briefly run alongside the task, because it has been drained or lost.
    pub(super) fn may_overlap(&self, task: &Task) -> bool {
        let was_down = |node| self.last_down.get(&node).is_some_and(|at| task.meta.created_at <= *at);
        self.without_grace.contains(&task.id)
            || task
                .node
                .is_some_and(|node| self.ever_drained.contains(&node) || was_down(node))
    }

    /// Returns whether the task's node is down, or is disconnected and need not keep the task.
    pub(super) fn is_lost(&self, task: &Task) -> bool {
        match self.node_state(task) {
            Some(NodeState::Down) => true,
            Some(NodeState::Disconnected) => !gets_grace(task),
            Some(NodeState::Ready | NodeState::Unknown) | None => false,
        }
    }

    pub(super) fn node_state(&self, task: &Task) -> Option<NodeState> {
        Some(self.nodes.get(&task.node?)?.status.state)
    }

    /// Applies and checks one change of a log entry.
    pub(crate) fn apply(&mut self, change: &Change, request_log: &RequestLog) -> Result<(), Violation> {
        self.check_time(change)?;
        match change {
            Change::Cluster(difference) => self.cluster.clone_from(&difference.after),
            Change::Network(difference) => apply_difference(&mut self.networks, difference, |network| network.id),
            // These are checked on the workers: see `secrets`.
            Change::SecretOrConfig(_) | Change::Volume(_) => {}
            // `data_test` checks these.
            Change::Move(_)
            | Change::VolumeRecord(_)
            | Change::StackRevision(_)
            | Change::RevisionEntry(_)
            | Change::BackupRecord(_)
            | Change::Home(_)
            | Change::ProblemRecord(_)
            | Change::AlertChannel(_)
            | Change::Silence(_)
            | Change::FloatingAddress(_)
            | Change::User(_)
            | Change::ProjectRecord(_)
            | Change::MaintenanceRun(_)
            | Change::StackPolicy(_)
            | Change::Certificate(_) => {}
            Change::Node(difference) => return self.apply_node(difference, request_log),
            Change::Service(difference) => {
                request_log.service(difference.before.as_deref(), difference.after.as_deref())?;
                if let (Some(before), Some(after)) = (&difference.before, &difference.after) {
                    self.runs += check_runs(before, after)?;
                    self.changed_services.push(before.clone());
                }
                self.apply_service(difference);
            }
            Change::Task(difference) => return self.apply_task(difference),
        }
        Ok(())
    }

    /// Checks that swarm time never goes backwards across leaders, which would stall timers.
    fn check_time(&mut self, change: &Change) -> Result<(), Violation> {
        let meta = match change {
            Change::Node(difference) => difference.after.as_ref().map(|node| node.meta),
            Change::Service(difference) => difference.after.as_ref().map(|service| service.meta),
            Change::Task(difference) => difference.after.as_ref().map(|task| task.meta),
            Change::Cluster(_)
            | Change::Network(_)
            | Change::SecretOrConfig(_)
            | Change::Volume(_)
            | Change::VolumeRecord(_)
            | Change::StackRevision(_)
            | Change::RevisionEntry(_)
            | Change::BackupRecord(_)
            | Change::Home(_)
            | Change::ProblemRecord(_)
            | Change::AlertChannel(_)
            | Change::Silence(_)
            | Change::FloatingAddress(_)
            | Change::User(_)
            | Change::ProjectRecord(_)
            | Change::MaintenanceRun(_)
            | Change::StackPolicy(_)
            | Change::Certificate(_)
            | Change::Move(_) => None,
        };
        let Some(now) = meta.map(|meta| meta.updated_at) else {
            return Ok(());
        };
        let before = std::mem::replace(&mut self.last_write_at, now);
        if before <= now {
            return Ok(());
        }
        let found = format!("it is {now:?} after {before:?}");
        Err(Violation {
            invariant: "swarm time never goes backwards",
            found,
        })
    }

    /// Runs the checks that apply once all changes of an entry have been applied.
    pub(crate) fn finish_entry(&mut self) -> Result<(), Violation> {
        let violation = |invariant, found| Err(Violation { invariant, found });
        if let Some(found) = self.addresses.take_conflict() {
            return violation("no address is held twice", found);
        }
        if let Some(found) = self.host_ports.take_conflict() {
            return violation("no host port is held twice", found);
        }
        if let Some(found) = self.published.take_conflict() {
            return violation("no published port is held twice", found);
        }
        if let Some(found) = self.generic.take_conflict() {
            return violation("no generic resource is allocated twice", found);
        }
        let stopped = std::mem::take(&mut self.stopped_by_drain);
        if let Some(found) = stopped.into_iter().find_map(|task| self.check_has_replacement(task)) {
            return violation("a task leaves a drained node only once its replacement runs", found);
        }
        for slot in std::mem::take(&mut self.changed_slots) {
            if self.has_too_many_tasks(slot) {
                let found = format!("slot {} of service {}: {:?}", slot.1, slot.0, self.slots.get(&slot));
                return violation("no slot has two tasks desired running", found);
            }
        }
        for before in std::mem::take(&mut self.changed_services) {
            if let Some(after) = self.services.get(&before.id) {
                service::check(self, &before, after)?;
            }
        }
        let mut task_invariants = std::mem::take(&mut self.task_invariants);
        let outcome = task_invariants.finish_entry(self);
        self.task_invariants = task_invariants;
        outcome
    }

    /// Returns whether too many tasks of the slot are desired running. Two are allowed if a replacement may start
    /// first.
    fn has_too_many_tasks(&self, slot: SlotKey) -> bool {
        let Some(ids) = self.slots.get(&slot) else {
            return false;
        };
        // Lost tasks are in an unknown state, and stop once a replacement runs.
        let not_lost = ids
            .iter()
            .filter(|id| self.tasks.get(*id).is_none_or(|task| !self.is_lost(task)))
            .count();
        let (service_id, _) = slot;
        let starts_first = self.services.get(&service_id).is_some_and(|service| {
            service.spec.update.order == UpdateOrder::StartFirst
                || service.spec.rollback.order == UpdateOrder::StartFirst
                || service.spec.labels.contains_key(REBALANCE)
        });
        let has_leaving_task = ids
            .iter()
            .any(|id| self.tasks.get(id).is_some_and(|task| self.may_overlap(task)));
        let allowed = if starts_first || has_leaving_task { 2 } else { 1 };
        not_lost > allowed
    }

    /// Describes the task if it was stopped by a drain while no replacement is running.
    fn check_has_replacement(&self, id: TaskId) -> Option<String> {
        let task = self.tasks.get(&id)?;
        let service = self.services.get(&task.service)?;
        let state = service.update_status.as_ref().map(|status| status.state);
        let updates = matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted));
        let is_replicated = matches!(service.spec.mode, ServiceMode::Replicated { .. }) && !task.is_at_most_one();
        let key = (task.service, Slot::of(task));
        let others = self
            .slots
            .get(&key)
            .into_iter()
            .flatten()
            .filter_map(|id| self.tasks.get(id));
        let has_replacement = others.clone().any(|other| other.status.state == TaskState::Running);
        (is_replicated && !updates && !has_replacement).then(|| format!("task {id} of {}", task.service_name))
    }

    fn apply_node(&mut self, difference: &Difference<Node>, request_log: &RequestLog) -> Result<(), Violation> {
        self.task_invariants.node(
            difference
                .before
                .as_ref()
                .or(difference.after.as_ref())
                .map(|node| node.id),
        );
        if let (Some(before), Some(after)) = (&difference.before, &difference.after) {
            request_log.node(
                after.id,
                written_by(&before.spec.labels),
                written_by(&after.spec.labels),
            )?;
        }
        if let Some(node) = &difference.after {
            self.note_allowed_overlaps(node);
        }
        let ingress = self
            .networks
            .values()
            .find(|network| network.spec.ingress)
            .map(|network| network.id);
        let claims = |node: &Arc<Node>| node_address_claims(node, ingress);
        self.addresses.change(&difference.before, &difference.after, claims);
        apply_difference(&mut self.nodes, difference, |node| node.id);
        Ok(())
    }

    /// Records whether the node's new state lets its tasks be replaced start-first, for [`Self::may_overlap`].
    fn note_allowed_overlaps(&mut self, node: &Node) {
        if node.spec.availability == Availability::Drain {
            self.ever_drained.insert(node.id);
        }
        if node.status.state == NodeState::Down {
            self.last_down.insert(node.id, node.meta.updated_at);
        }
        if node.status.state == NodeState::Disconnected {
            let placed = self
                .tasks
                .values()
                .filter(|task| task.node == Some(node.id) && occupies(task));
            self.without_grace
                .extend(placed.filter(|task| !gets_grace(task)).map(|task| task.id));
        }
    }

    fn apply_service(&mut self, difference: &Difference<Service>) {
        self.published.change(&difference.before, &difference.after, |service| {
            let ports = service.endpoint.ports.iter();
            let published = ports.filter(|port| port.mode == PublishMode::Ingress && port.published_port != 0);
            published
                .map(|port| ((port.protocol, port.published_port), service.id))
                .collect()
        });
        self.addresses.change(&difference.before, &difference.after, |service| {
            let held = service.endpoint.virtual_ips.iter();
            held.map(|held| ((held.network, held.address.address), Holder::Service(service.id)))
                .collect()
        });
        if let Some(before) = &difference.before {
            self.names.remove(&before.spec.name);
            if difference.after.is_none() {
                self.removed.insert(before.spec.name.clone(), self.last_write_at);
            }
        }
        if let Some(after) = &difference.after {
            self.names.insert(after.spec.name.clone(), after.id);
        }
        apply_difference(&mut self.services, difference, |service| service.id);
    }

    fn apply_task(&mut self, difference: &Difference<Task>) -> Result<(), Violation> {
        self.task_invariants.task(difference);
        if difference.after.is_none() {
            self.deleted.extend(difference.before.clone());
        }
        if let (Some(before), Some(after)) = (&difference.before, &difference.after) {
            check_monotonic(before, after)?;
            check_generic_resources(before, after)?;
            let node = after.node.and_then(|node| self.nodes.get(&node));
            let is_drained =
                node.is_some_and(|node| node.spec.availability == Availability::Drain) && !self.is_lost(after);
            let is_stopping = before.desired <= TaskState::Running && after.desired == TaskState::Shutdown;
            if is_drained && is_stopping && after.status.state == TaskState::Running {
                self.stopped_by_drain.push(after.id);
            }
        }
        self.addresses.change(&difference.before, &difference.after, |task| {
            let held: &[_] = if task.status.state.is_terminal() {
                &[]
            } else {
                &task.attachments
            };
            held.iter()
                .map(|at| ((at.network, at.address.address), Holder::Task(task.id)))
                .collect()
        });
        self.host_ports
            .change(&difference.before, &difference.after, host_port_claims);
        self.generic
            .change(&difference.before, &difference.after, generic_claims);
        if let Some(before) = &difference.before
            && is_desired_running(before)
        {
            self.leave_slot(before);
        }
        if let Some(after) = &difference.after
            && is_desired_running(after)
        {
            self.enter_slot(after);
        }
        apply_difference(&mut self.tasks, difference, |task| task.id);
        Ok(())
    }

    fn enter_slot(&mut self, task: &Task) {
        let key = (task.service, Slot::of(task));
        self.slots.entry(key).or_default().insert(task.id);
        self.changed_slots.insert(key);
    }

    fn leave_slot(&mut self, task: &Task) {
        let key = (task.service, Slot::of(task));
        let slot = self.slots.entry(key).or_default();
        slot.remove(&task.id);
        if slot.is_empty() {
            self.slots.remove(&key);
        }
        self.changed_slots.insert(key);
    }
}

fn is_desired_running(task: &Task) -> bool {
    task.desired == TaskState::Running && !task.status.state.is_terminal()
}

/// Checks that each due run of a cron job starts exactly once. A new run must be a manual one, or the latest one that
/// has become due since `before`. Its iteration must be the service's new version. Returns the number of new runs.
fn check_runs(before: &Service, after: &Service) -> Result<u64, Violation> {
    let (Some(old), Some(new)) = (&before.cron_state, &after.cron_state) else {
        return Ok(0);
    };
    let is_known = |run: &&JobRun| {
        old.runs
            .iter()
            .any(|known| known.iteration == run.iteration && known.due == run.due)
    };
    let new_runs: Vec<&JobRun> = new.runs.iter().filter(|run| !is_known(run)).collect();
    // A forced update and the run that it triggers may be in the same entry.
    let forced = old.run_requested || before.spec.task.force_update != after.spec.task.force_update;
    let is_valid = |run: &&JobRun| {
        let has_become_due = run.due.0 % HOUR == 0 && run.due > old.processed_until && run.due <= new.processed_until;
        let is_latest_due = has_become_due && run.started_at.0 - run.due.0 < HOUR;
        let is_manual = forced && !new.run_requested && run.due == run.started_at;
        (is_manual || is_latest_due) && run.iteration == after.meta.version
    };
    let new_runs_max = if forced { 2 } else { 1 };
    if new.processed_until >= old.processed_until && new_runs.len() <= new_runs_max && new_runs.iter().all(is_valid) {
        return Ok(new_runs.len() as u64);
    }
    let found = format!("job {} went from {old:?} to {new:?}", after.spec.name);
    Err(Violation {
        invariant: "a due run starts exactly once",
        found,
    })
}

/// Checks that a task's states only advance, and that it stays on its node.
fn check_monotonic(before: &Task, after: &Task) -> Result<(), Violation> {
    let regresses = after.status.state < before.status.state || after.desired < before.desired;
    let moves = before.node.is_some() && after.node != before.node;
    if !regresses && !moves {
        return Ok(());
    }
    let text = |task: &Task| format!("{:?}/{:?} on {:?}", task.status.state, task.desired, task.node);
    let found = format!("task {} went from {} to {}", after.id, text(before), text(after));
    Err(Violation {
        invariant: "a task's states only advance, on one node",
        found,
    })
}

fn apply_difference<K: Ord, T>(table: &mut BTreeMap<K, Arc<T>>, difference: &Difference<T>, key: impl Fn(&T) -> K) {
    match (&difference.before, &difference.after) {
        (_, Some(after)) => drop(table.insert(key(after), after.clone())),
        (Some(before), None) => drop(table.remove(&key(before))),
        (None, None) => {}
    }
}

impl<K: Ord + Clone + std::fmt::Debug, H: Ord + Copy + std::fmt::Debug> Holders<K, H> {
    /// Releases what an object claimed before a change, and records what it claims afterwards.
    fn change<T>(&mut self, before: &Option<Arc<T>>, after: &Option<Arc<T>>, claims: impl Fn(&Arc<T>) -> Vec<(K, H)>) {
        for (key, holder) in before.iter().flat_map(&claims) {
            if let Some(holders) = self.held.get_mut(&key) {
                holders.remove(&holder);
                if holders.is_empty() {
                    self.held.remove(&key);
                }
            }
        }
        for (key, holder) in after.iter().flat_map(&claims) {
            let holders = self.held.entry(key.clone()).or_default();
            if holders.insert(holder) && holders.len() > 1 {
                self.contested.insert(key);
            }
        }
    }

    /// Describes a resource that has gained a second holder since the last call, and still has it.
    fn take_conflict(&mut self) -> Option<String> {
        let contested = std::mem::take(&mut self.contested);
        let twice = contested
            .iter()
            .find(|key| self.held.get(key).is_some_and(|holders| holders.len() > 1))?;
        Some(format!("{twice:?} by {:?}", self.held.get(twice)))
    }
}

impl<K, H> Default for Holders<K, H> {
    fn default() -> Self {
        Self {
            held: BTreeMap::new(),
            contested: BTreeSet::new(),
        }
    }
}

/// The interval between runs of the clients' scheduled jobs, in nanoseconds.
pub(crate) const HOUR: i64 = 3_600_000_000_000;

/// Returns whether a disconnected node must keep the task.
fn gets_grace(task: &Task) -> bool {
    task.status.effective_state() == TaskState::Running && !task.is_at_most_one()
}
