//! The convergence check. It compares the simulated swarm with the committed state, not with any core's view of it.
//!
//! Each `check_` function returns `None` if all is well. Otherwise it describes the first discrepancy, so that a run
//! that does not converge says why.

mod hosts;

use std::collections::{BTreeMap, BTreeSet};

use shoal_manager_core::SessionId;
use shoal_manager_core::store::Slot;
use shoal_proto::model::{
    Availability, GenericAmount, GenericResources, Node, NodeId, NodeState, PortConfig, PublishMode, Role, Service,
    ServiceId, ServiceMode, Task, TaskState, UpdateState,
};

use super::allocations::{CommittedState, HOUR};
use super::constraints::satisfies_all;
use super::history::History;
use super::steady_state;
use super::task_invariants::exited_on_its_own;
use crate::fault_test::client::exits_soon;
use crate::host::SimHost;
use crate::limits::MANAGERS;
use crate::stream::Stream;

/// Everything that the check examines.
#[derive(Debug)]
pub(crate) struct Swarm<'a> {
    pub(crate) history: &'a History,
    pub(crate) hosts: &'a [SimHost],
    pub(crate) streams: &'a BTreeMap<SessionId, Stream>,
}

impl Swarm<'_> {
    fn committed(&self) -> &CommittedState {
        self.history.committed()
    }

    /// Describes what a forming swarm still lacks.
    pub(crate) fn check_formed(&self) -> Option<String> {
        let managers = self
            .committed()
            .nodes
            .values()
            .filter(|node| node.manager.is_some())
            .count();
        if managers != MANAGERS {
            return Some(format!("{managers} managers"));
        }
        self.check_nodes().or_else(|| self.check_managers())
    }

    /// Describes the first discrepancy from the desired state, if any.
    pub(crate) fn check_converged(&self) -> Option<String> {
        self.check_nodes()
            .or_else(|| self.check_managers())
            .or_else(|| {
                self.committed()
                    .services
                    .values()
                    .find_map(|service| self.check_tasks(service))
            })
            .or_else(|| {
                self.committed()
                    .tasks
                    .values()
                    .find_map(|task| self.check_stray_task(task))
            })
            .or_else(|| steady_state::check(self.committed()))
            .or_else(|| self.check_hosts())
    }

    fn check_nodes(&self) -> Option<String> {
        self.hosts.iter().find_map(|host| self.check_node(host))
    }

    /// Checks that the host is a ready node, and that its certificate and its manager process match its desired role.
    fn check_node(&self, host: &SimHost) -> Option<String> {
        let Some(node) = self.committed().nodes.get(&host.node) else {
            return Some(format!("{:?} is not a node", host.id));
        };
        let has_session = host.agent.as_ref().is_some_and(|agent| agent.session.is_some());
        let is_ready = has_session && node.status.state == NodeState::Ready;
        let has_desired_role = node.role == node.spec.role && host.certificate == Some(node.role);
        let should_manage = node.spec.role == Role::Manager;
        let manager_matches = match &node.manager {
            Some(manager) => should_manage && manager.address == host.address() && host.manager.is_some(),
            None => !should_manage && host.manager.is_none(),
        };
        if is_ready && has_desired_role && manager_matches {
            return None;
        }
        Some(format!(
            "{:?} is {:?}, desired role {:?}, role {:?}, certificate {:?}, manager {:?} (process {}), \
             session {has_session}",
            host.id,
            node.status.state,
            node.spec.role,
            node.role,
            host.certificate,
            node.manager,
            host.manager.is_some()
        ))
    }

    /// Checks that there is one leader, and that every manager has applied the whole log and is idle.
    fn check_managers(&self) -> Option<String> {
        let processes = || {
            self.hosts
                .iter()
                .filter_map(|host| host.manager.as_ref().map(|process| (host, process)))
        };
        let leaders = processes().filter(|(_, process)| process.is_leader()).count();
        if leaders != 1 {
            return Some(format!("{leaders} leaders"));
        }
        for (host, process) in processes() {
            let applied = self.history.index_of(host.id);
            if applied != Some(self.history.index()) {
                return Some(format!(
                    "{:?} is at entry {applied:?} of {}",
                    host.id,
                    self.history.index()
                ));
            }
            let queued = process.inbox.len() + process.outputs.len() + process.pending.len();
            if queued > QUIET_QUEUE {
                return Some(format!("{queued} items are queued for {:?}", host.id));
            }
        }
        None
    }

    fn node_of(&self, task: &Task) -> Option<&Node> {
        self.committed().nodes.get(&task.node?).map(AsRef::as_ref)
    }

    fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Task> {
        self.committed()
            .tasks
            .values()
            .map(AsRef::as_ref)
            .filter(move |task| task.service == service)
    }

    fn tasks_on(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        self.committed()
            .tasks
            .values()
            .map(AsRef::as_ref)
            .filter(move |task| task.node == Some(node))
    }

    /// Returns whether another service's task holds a host port on the node that this service needs.
    fn is_port_taken(&self, service: &Service, node: NodeId) -> bool {
        let ports = &service.spec.endpoint.ports;
        let mut host_ports = ports.iter().filter(|port| port.mode == PublishMode::Host);
        host_ports.any(|port| {
            self.tasks_on(node)
                .any(|task| task.service != service.id && runs(task) && holds_port(task, port))
        })
    }

    /// A cron job has converged when every due run has started and every schedulable task has exited.
    fn check_cron_job(&self, service: &Service) -> Option<String> {
        let name = &service.spec.name;
        let cron_state = service.cron_state.as_ref()?;
        let open = |task: &&Task| !task.status.state.is_terminal();
        let has_unassigned = self
            .tasks_of(service.id)
            .filter(open)
            .any(|task| task.status.state < TaskState::Assigned);
        if let Some(task) = self
            .tasks_of(service.id)
            .filter(open)
            .find(|task| task.status.state >= TaskState::Assigned)
        {
            return Some(format!("job {name}: task {} is still active", task.id));
        }
        let has_active_run = service.active_iterations().next().is_some();
        if has_active_run && !has_unassigned {
            return Some(format!("job {name}: a run has no tasks but has not ended"));
        }
        let leader = self
            .hosts
            .iter()
            .filter_map(|host| host.manager.as_ref())
            .find(|process| process.is_leader());
        let unprocessed_nanos = leader.map_or(0, |leader| leader.wall_clock.0 - cron_state.processed_until.0);
        (!has_active_run && unprocessed_nanos >= HOUR)
            .then(|| format!("job {name}: no run has started since {:?}", cron_state.processed_until))
    }

    /// Checks that a service runs one task in as many slots as its nodes allow, and that its update has finished.
    fn check_tasks(&self, service: &Service) -> Option<String> {
        if service.spec.mode.is_job() {
            return self.check_cron_job(service);
        }
        let name = &service.spec.name;
        let running: Vec<&Task> = self.tasks_of(service.id).filter(|task| runs(task)).collect();
        let live = self.tasks_of(service.id).filter(|task| is_live(task)).count();
        let eligible = self.eligible_nodes(service);
        // The tasks of a global service all have slot 0, so their node identifies the slot.
        let slots: BTreeSet<_> = running
            .iter()
            .map(|task| (task.slot, (task.slot == 0).then_some(task.node)))
            .collect();
        if slots.len() != running.len() && !is_update_paused(service) {
            return Some(format!(
                "service {name}: {} tasks run in {} slots",
                running.len(),
                slots.len()
            ));
        }
        let kept = self.count_kept(service, &running);
        let expected = expected_slots(service, eligible.len(), kept);
        let waiting = live - running.len();
        if waiting > 0 && self.lacks_generic_resources(service, &eligible) {
            return None;
        }
        // Tasks that a blocked update has not reached still follow the previous spec's rules.
        let is_update_blocked = waiting > 0 && service.is_updating() && !service.spec.mode.is_global();
        let has_too_many = slots.len() > expected && !is_update_blocked;
        let is_filled = !has_too_many && slots.len() + self.exhausted_slots(service) >= expected;
        let has_no_node_for_more = eligible.is_empty() && slots.len() <= expected.max(kept);
        if !is_filled && !has_no_node_for_more {
            let first_waiting = self.tasks_of(service.id).find(|task| is_live(task) && !runs(task));
            let why = first_waiting
                .map(|task| format!("{} {:?} {}", task.id, task.status.state, task.status.error))
                .unwrap_or_default();
            let placements = self.describe_placements(&running);
            return Some(format!(
                "service {name}: {} slots run of {expected} ({placements}), {waiting} wait: {why}",
                slots.len()
            ));
        }
        let is_starting = |task: &&Task| (TaskState::Assigned..TaskState::Running).contains(&task.status.state);
        if let Some(task) = self.tasks_of(service.id).filter(|task| is_live(task)).find(is_starting) {
            return Some(format!("service {name}: task {} is still starting", task.id));
        }
        // An update need not finish while it is paused or a task is still waiting to run.
        if waiting > 0 || is_update_paused(service) {
            return None;
        }
        self.check_update_finished(service, &running)
    }

    /// Counts the tasks that may keep running on nodes that accept no new ones.
    fn count_kept(&self, service: &Service, running: &[&Task]) -> usize {
        running
            .iter()
            .filter(|task| self.stays_on_paused_node(service, task) || self.is_stranded(task))
            .count()
    }

    /// Checks that no update is in progress, and that the running tasks have the current spec.
    fn check_update_finished(&self, service: &Service, running: &[&Task]) -> Option<String> {
        let name = &service.spec.name;
        let state = service.update_status.as_ref().map(|status| status.state);
        if matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
            return Some(format!("service {name}: {state:?}"));
        }
        let current = &service.spec.task;
        for task in running {
            // On a paused node, a global service keeps its old task.
            if task.slot == 0 && self.stays_on_paused_node(service, task) {
                continue;
            }
            let is_old = task.spec.container.image != current.container.image
                || task.spec.force_update != current.force_update
                || task.spec.networks != current.networks;
            if is_old {
                return Some(format!("service {name}: task {} has an old spec", task.id));
            }
        }
        None
    }

    /// Returns the active nodes that satisfy the service's constraints and have its host ports free.
    fn eligible_nodes(&self, service: &Service) -> Vec<&Node> {
        let is_eligible = |node: &&Node| {
            node.spec.availability == Availability::Active
                && satisfies_all(&service.spec.task.placement.constraints, node)
                && !self.is_port_taken(service, node.id)
        };
        self.committed()
            .nodes
            .values()
            .map(AsRef::as_ref)
            .filter(is_eligible)
            .collect()
    }

    /// Returns whether the task's node is paused and still satisfies the service's constraints.
    fn stays_on_paused_node(&self, service: &Service, task: &Task) -> bool {
        let constraints = &service.spec.task.placement.constraints;
        self.node_of(task)
            .is_some_and(|node| node.spec.availability == Availability::Pause && satisfies_all(constraints, node))
    }

    /// Lists each task's slot and host, as in `1 on h3, 2 on h5`.
    fn describe_placements(&self, tasks: &[&Task]) -> String {
        let mut placements = Vec::new();
        for task in tasks {
            let hostname = self.node_of(task).map_or("no node", |node| &node.description.hostname);
            placements.push(format!("{} on {hostname}", task.slot));
        }
        placements.join(", ")
    }

    /// Counts the slots whose restart attempts are exhausted.
    fn exhausted_slots(&self, service: &Service) -> usize {
        let mut newest: BTreeMap<Slot, &Task> = BTreeMap::new();
        for task in self
            .tasks_of(service.id)
            .filter(|task| task.desired != TaskState::Remove)
        {
            let last = newest.entry(Slot::of(task)).or_insert(task);
            if (task.meta.created_at, task.id) > (last.meta.created_at, last.id) {
                *last = task;
            }
        }
        newest
            .values()
            .filter(|task| exited_with_limited_restarts(task))
            .count()
    }

    /// Returns whether no eligible node has enough free generic resources for the service's pending tasks.
    fn lacks_generic_resources(&self, service: &Service, eligible: &[&Node]) -> bool {
        if service.spec.task.resources.generic.is_empty() {
            return false;
        }
        let mut pending = self.tasks_of(service.id).filter(|task| awaits_assignment(task));
        pending.all(|task| match self.node_of(task) {
            // A global service's task has its node from the start, and can run nowhere else.
            Some(node) => !eligible.iter().any(|other| other.id == node.id) || !self.has_room(service, node),
            None => !eligible.iter().any(|node| self.has_room(service, node)),
        })
    }

    /// Returns whether one more task of the service fits the node's replica limit and its free generic resources.
    fn has_room(&self, service: &Service, node: &Node) -> bool {
        let replicas = self
            .tasks_on(node.id)
            .filter(|task| task.service == service.id && runs(task))
            .count();
        let per_node_limit = capacity(service, 1);
        if replicas >= per_node_limit {
            return false;
        }
        service.spec.task.resources.generic.iter().all(|(kind, needed)| {
            let holders = self.tasks_on(node.id).filter(|task| !task.status.state.is_terminal());
            let held: u64 = holders.map(|task| amount_of(&task.generic, kind)).sum();
            held + needed <= amount_of(&node.description.generic, kind)
        })
    }

    /// Returns whether the task legitimately keeps running on a drained node: its replacement cannot be scheduled, has
    /// exhausted its attempts, or is queued behind other migrations.
    fn is_stranded(&self, task: &Task) -> bool {
        let drained = self
            .node_of(task)
            .is_some_and(|node| node.spec.availability == Availability::Drain);
        if !drained || task.slot == 0 || !runs(task) {
            return false;
        }
        let mut replacements = self
            .tasks_of(task.service)
            .filter(|other| other.slot == task.slot && other.meta.created_at > task.meta.created_at);
        if replacements.any(|other| awaits_assignment(other) || exited_with_limited_restarts(other)) {
            return true;
        }
        let parallelism = self
            .committed()
            .services
            .get(&task.service)
            .map_or(0, |service| service.spec.update.parallelism);
        let pending = self.tasks_of(task.service).filter(|other| awaits_assignment(other));
        parallelism > 0 && pending.count() as u64 >= parallelism
    }

    /// Describes a task that is live where it must not be, or that should have been stopped or deleted.
    fn check_stray_task(&self, task: &Task) -> Option<String> {
        let text = |what: &str| Some(format!("task {} of {} {what}", task.id, task.service_name));
        let service = self.committed().services.get(&task.service);
        let node = self.node_of(task);
        let drained = node.is_some_and(|node| node.spec.availability == Availability::Drain);
        if is_live(task) && service.is_none() {
            return text("is live but has no service");
        }
        let is_node_removed = task.node.is_some() && node.is_none();
        if is_live(task) && !self.is_stranded(task) && (drained || is_node_removed) {
            return text("is live on a node that is drained or removed");
        }
        let constraints = service.map_or(&[][..], |service| &service.spec.task.placement.constraints);
        let is_eligible =
            node.is_some_and(|node| node.spec.availability == Availability::Active && satisfies_all(constraints, node));
        let is_global = task.slot == 0 && task.job_iteration.is_none();
        if is_global && awaits_assignment(task) && !is_eligible {
            return text("is pending on a node where it may not run");
        }
        if runs(task) && exits_soon(task) {
            return text("has yet to exit");
        }
        if task.desired == TaskState::Remove {
            return text("is marked for removal but still exists");
        }
        let stops = task.desired > TaskState::Complete && !task.status.state.is_terminal() && task.node.is_some();
        if stops { text("should have stopped") } else { None }
    }
}

fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.is_terminal()
}

fn runs(task: &Task) -> bool {
    task.desired == TaskState::Running && task.status.state == TaskState::Running
}

fn awaits_assignment(task: &Task) -> bool {
    is_live(task) && task.status.state < TaskState::Assigned
}

fn exited_with_limited_restarts(task: &Task) -> bool {
    task.spec.restart.max_attempts > 0 && exited_on_its_own(task)
}

fn holds_port(task: &Task, port: &PortConfig) -> bool {
    task.host_ports
        .iter()
        .any(|held| held.published_port == port.published_port && held.protocol == port.protocol)
}

fn amount_of(resources: &GenericResources, kind: &str) -> u64 {
    resources.get(kind).map_or(0, GenericAmount::count)
}

/// Returns whether an update is paused, in which case slots may be half updated.
fn is_update_paused(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
}

/// Returns how many slots should have a running task. `kept` counts the tasks that stay on paused or drained nodes.
fn expected_slots(service: &Service, eligible_nodes: usize, kept: usize) -> usize {
    match &service.spec.mode {
        ServiceMode::Replicated { replicas } => {
            let replicas = usize::try_from(*replicas).unwrap_or(usize::MAX);
            replicas.min(capacity(service, eligible_nodes).saturating_add(kept))
        }
        _ => eligible_nodes + kept,
    }
}

/// Returns how many tasks of a service fit on this many nodes.
fn capacity(service: &Service, nodes: usize) -> usize {
    let host_port = service
        .spec
        .endpoint
        .ports
        .iter()
        .any(|port| port.mode == PublishMode::Host);
    let per_node = match service.spec.task.placement.max_replicas {
        0 => usize::MAX,
        limit => usize::try_from(limit).unwrap_or(usize::MAX),
    };
    if host_port {
        nodes
    } else {
        nodes.saturating_mul(per_node)
    }
}

/// The maximum queue length of an idle manager: a tick and a few messages.
const QUIET_QUEUE: usize = 16;
