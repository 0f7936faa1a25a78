//! The convergence check. It compares the simulated swarm with the committed state, not with any core's view of it.
//!
//! It describes the first discrepancy, so that a run that does not converge says why.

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
        let known = &self.committed().nodes;
        self.hosts.iter().find_map(|host| {
            let Some(node) = known.get(&host.node) else { return Some(format!("{:?} is not a node", host.id)) };
            let live = host.agent.as_ref().is_some_and(|agent| agent.session.is_some());
            let manages = node.manager.is_some();
            (!live
                || node.status.state != NodeState::Ready
                || node.role != node.spec.role
                || manages != (node.spec.role == Role::Manager)
                || node.manager.as_ref().is_some_and(|manager| manager.address != host.address())
                || manages != host.manager.is_some()
                || host.certificate != Some(node.role))
            .then(|| {
                format!(
                    "{:?} is {:?}, desired role {:?}, role {:?}, certificate {:?}, manager {:?} (process {}), session {live}",
                    host.id,
                    node.status.state,
                    node.spec.role,
                    node.role,
                    host.certificate,
                    node.manager,
                    host.manager.is_some()
                )
            })
        })
    }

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
        processes().find_map(|(host, process)| {
            let at = self.history.index_of(host.id);
            if at != Some(self.history.index()) {
                return Some(format!("{:?} is at entry {at:?} of {}", host.id, self.history.index()));
            }
            let waits = process.inbox.len() + process.outputs.len() + process.pending.len();
            (waits > QUIET_QUEUE).then(|| format!("{waits} items are queued for {:?}", host.id))
        })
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

    /// Returns whether another service's task holds a host port on the node that this service needs.
    fn is_port_taken(&self, service: &Service, node: NodeId) -> bool {
        let requested = || {
            service
                .spec
                .endpoint
                .ports
                .iter()
                .filter(|port| port.mode == PublishMode::Host)
        };
        let mut others = self
            .committed()
            .tasks
            .values()
            .filter(|task| task.node == Some(node) && task.service != service.id);
        let same = |first: &PortConfig, other: &PortConfig| {
            first.published_port == other.published_port && first.protocol == other.protocol
        };
        requested().next().is_some()
            && others.any(|task| {
                runs(task)
                    && task
                        .host_ports
                        .iter()
                        .any(|held| requested().any(|port| same(held, port)))
            })
    }

    /// A job has converged when every due run has started and every schedulable task has exited.
    fn check_runs(&self, service: &Service) -> Option<String> {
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
        let since = leader.map_or(0, |leader| leader.wall_clock.0 - cron_state.processed_until.0);
        (!has_active_run && since >= HOUR)
            .then(|| format!("job {name}: no run has started since {:?}", cron_state.processed_until))
    }

    fn check_tasks(&self, service: &Service) -> Option<String> {
        if service.spec.mode.is_job() {
            return self.check_runs(service);
        }
        let name = &service.spec.name;
        let running: Vec<&Task> = self.tasks_of(service.id).filter(|task| runs(task)).collect();
        let wanted = self.tasks_of(service.id).filter(|task| is_live(task)).count();
        let fits = |node: &&Node| satisfies_all(&service.spec.task.placement.constraints, node);
        let able = |node: &&Node| {
            node.spec.availability == Availability::Active && fits(node) && !self.is_port_taken(service, node.id)
        };
        let eligible: Vec<&Node> = self
            .committed()
            .nodes
            .values()
            .map(AsRef::as_ref)
            .filter(able)
            .collect();
        let slots: BTreeSet<_> = running
            .iter()
            .map(|task| (task.slot, (task.slot == 0).then_some(task.node)))
            .collect();
        if slots.len() != running.len() && !is_paused(service) {
            return Some(format!(
                "service {name}: {} tasks run in {} slots",
                running.len(),
                slots.len()
            ));
        }
        let paused = |task: &&&Task| {
            self.node_of(task)
                .is_some_and(|node| node.spec.availability == Availability::Pause && fits(&node))
        };
        let kept = running
            .iter()
            .filter(|task| paused(task) || self.is_stranded(task))
            .count();
        let expected = match &service.spec.mode {
            ServiceMode::Replicated { replicas } => {
                let replicas = usize::try_from(*replicas).unwrap_or(usize::MAX);
                replicas.min(capacity(service, eligible.len()).saturating_add(kept))
            }
            _ => eligible.len() + kept,
        };
        let waits = wanted - running.len();
        if waits > 0 && self.lacks_generic_resources(service, &eligible) {
            return None;
        }
        // Tasks that a blocked update has not reached still follow the previous spec's rules.
        let is_update_blocked = waits > 0 && service.is_updating() && !service.spec.mode.is_global();
        let is_filled =
            (slots.len() <= expected || is_update_blocked) && slots.len() + self.exhausted_slots(service) >= expected;
        let is_as_full_as_can_be = eligible.is_empty() && slots.len() <= expected.max(kept);
        if !is_filled && !is_as_full_as_can_be {
            let waiting = self.tasks_of(service.id).find(|task| is_live(task) && !runs(task));
            let why = waiting.map(|task| format!("{} {:?} {}", task.id, task.status.state, task.status.error));
            let why = why.unwrap_or_default();
            let hostname = |task: &Task| {
                self.node_of(task)
                    .map_or("no node", |node| &node.description.hostname)
                    .to_owned()
            };
            let up: Vec<String> = running
                .iter()
                .map(|task| format!("{} on {}", task.slot, hostname(task)))
                .collect();
            let up = up.join(", ");
            return Some(format!(
                "service {name}: {} slots run of {expected} ({up}), {waits} wait: {why}",
                slots.len()
            ));
        }
        let is_starting = |task: &&Task| (TaskState::Assigned..TaskState::Running).contains(&task.status.state);
        if let Some(task) = self.tasks_of(service.id).filter(|task| is_live(task)).find(is_starting) {
            return Some(format!("service {name}: task {} is still starting", task.id));
        }
        let complete = waits == 0;
        let state = service.update_status.as_ref().map(|status| status.state);
        if complete && matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
            return Some(format!("service {name}: {state:?}"));
        }
        let is_old = |task: &&&Task| {
            let is = &task.spec;
            let requested = &service.spec.task;
            is.container.image != requested.container.image
                || is.force_update != requested.force_update
                || is.networks != requested.networks
        };
        // On a paused node, a global service keeps its old task.
        let may_stay = |task: &&&Task| task.slot == 0 && paused(task);
        let old = running.iter().filter(|task| !may_stay(task)).find(is_old);
        let old = old.filter(|_| complete && !is_paused(service));
        old.map(|task| format!("service {name}: task {} has an old spec", task.id))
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
        let is_over = |task: &&&Task| task.spec.restart.max_attempts > 0 && exited_on_its_own(task);
        newest.values().filter(is_over).count()
    }

    /// Returns whether no eligible node has enough free generic resources for the service's pending tasks.
    fn lacks_generic_resources(&self, service: &Service, eligible: &[&Node]) -> bool {
        let reserved = &service.spec.task.resources.generic;
        let count = |resources: &GenericResources, kind: &str| resources.get(kind).map_or(0, GenericAmount::count);
        let has_room = |node: &Node| {
            let on_it = || {
                self.committed()
                    .tasks
                    .values()
                    .filter(|task| task.node == Some(node.id))
            };
            let own = on_it().filter(|task| task.service == service.id && runs(task)).count();
            let is_free = |(kind, needed): (&String, &u64)| {
                let holders = on_it().filter(|task| !task.status.state.is_terminal());
                let held: u64 = holders.map(|task| count(&task.generic, kind)).sum();
                held + needed <= count(&node.description.generic, kind)
            };
            own < capacity(service, 1) && reserved.iter().all(is_free)
        };
        let waits = |task: &&Task| is_live(task) && task.status.state < TaskState::Assigned;
        let mut waiting = self.tasks_of(service.id).filter(waits);
        !reserved.is_empty()
            && waiting.all(|task| match self.node_of(task) {
                Some(node) => !eligible.iter().any(|other| other.id == node.id) || !has_room(node),
                None => !eligible.iter().any(|node| has_room(node)),
            })
    }

    /// Returns whether the task legitimately keeps running on a drained node: its replacement cannot be scheduled, has
    /// exhausted its attempts, or is queued behind other migrations.
    fn is_stranded(&self, task: &Task) -> bool {
        let drained = self
            .node_of(task)
            .is_some_and(|node| node.spec.availability == Availability::Drain);
        let waits = |other: &Task| is_live(other) && other.status.state < TaskState::Assigned;
        let failed = |other: &Task| other.spec.restart.max_attempts > 0 && exited_on_its_own(other);
        let follows = |other: &&Task| other.slot == task.slot && other.meta.created_at > task.meta.created_at;
        let mut later = self.tasks_of(task.service).filter(follows);
        let parallelism = self
            .committed()
            .services
            .get(&task.service)
            .map_or(0, |service| service.spec.update.parallelism);
        let is_queued = || {
            parallelism > 0 && self.tasks_of(task.service).filter(|other| waits(other)).count() as u64 >= parallelism
        };
        drained && task.slot > 0 && runs(task) && (later.any(|other| waits(other) || failed(other)) || is_queued())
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
        if is_live(task) && !self.is_stranded(task) && (drained || (task.node.is_some() && node.is_none())) {
            return text("is live on a node that is drained or removed");
        }
        let is_eligible = node.is_some_and(|node| {
            let constraints = service.map_or(&[][..], |service| &service.spec.task.placement.constraints);
            node.spec.availability == Availability::Active && satisfies_all(constraints, node)
        });
        let is_global = task.slot == 0 && task.job_iteration.is_none();
        if is_global && is_live(task) && task.status.state < TaskState::Assigned && !is_eligible {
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

/// Returns whether an update is paused, in which case slots may be half updated.
fn is_paused(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
}

/// Returns how many tasks of a service fit on this many nodes.
fn capacity(service: &Service, nodes: usize) -> usize {
    let host_port = service
        .spec
        .endpoint
        .ports
        .iter()
        .any(|port| port.mode == PublishMode::Host);
    let bound = usize::try_from(service.spec.task.placement.max_replicas).unwrap_or(usize::MAX);
    match (host_port, bound) {
        (true, _) => nodes,
        (false, 0) if nodes == 0 => 0,
        (false, 0) => usize::MAX,
        (false, bound) => nodes.saturating_mul(bound),
    }
}

/// The maximum queue length of an idle manager: a tick and a few messages.
const QUIET_QUEUE: usize = 16;
