//! What is not as wished: compared with the tables, not with what any core thinks of them.
//!
//! Answers the first lack in words, so that a world that does not settle says why.

mod hosts;

use std::collections::{BTreeMap, BTreeSet};

use shoal_manager_core::SessionId;
use shoal_manager_core::store::Slot;
use shoal_proto::model::{
    Availability, GenericAmount, GenericResources, Node, NodeId, NodeState, PortConfig, PublishMode, Role, Service,
    ServiceId, ServiceMode, Task, TaskState, UpdateState,
};

use super::claims::{Claims, HOUR};
use super::conduct::ended_by_itself;
use super::constraints::all_hold;
use super::history::History;
use super::rest;
use crate::host::Host;
use crate::limits::MANAGERS;
use crate::stream::Stream;
use crate::trial::client::comes_to_an_end;

/// All that there is to look at.
#[derive(Debug)]
pub(crate) struct Swarm<'a> {
    pub(crate) history: &'a History,
    pub(crate) hosts: &'a [Host],
    pub(crate) streams: &'a BTreeMap<SessionId, Stream>,
}

impl Swarm<'_> {
    fn claims(&self) -> &Claims {
        self.history.claims()
    }

    /// What is not yet there of a swarm that forms.
    pub(crate) fn lacks_members(&self) -> Option<String> {
        let managers = self.claims().nodes.values().filter(|node| node.manager.is_some()).count();
        if managers != MANAGERS {
            return Some(format!("{managers} managers"));
        }
        self.lacks_nodes().or_else(|| self.lacks_planes())
    }

    /// What is not as wished.
    pub(crate) fn lack(&self) -> Option<String> {
        self.lacks_nodes()
            .or_else(|| self.lacks_planes())
            .or_else(|| self.claims().services.values().find_map(|service| self.lacks_tasks(service)))
            .or_else(|| self.claims().tasks.values().find_map(|task| self.is_astray(task)))
            .or_else(|| rest::lack(self.claims()))
            .or_else(|| self.lacks_on_hosts())
    }

    fn lacks_nodes(&self) -> Option<String> {
        let known = &self.claims().nodes;
        self.hosts.iter().find_map(|host| {
            let Some(node) = known.get(&host.node) else { return Some(format!("{:?} is no node", host.id)) };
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
                    "{:?} is {:?}, wanted {:?}, role {:?}, certificate {:?}, manager {:?} (process {}), session {live}",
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

    fn lacks_planes(&self) -> Option<String> {
        let processes = || self.hosts.iter().filter_map(|host| host.manager.as_ref().map(|process| (host, process)));
        let leaders = processes().filter(|(_, process)| process.leads()).count();
        if leaders != 1 {
            return Some(format!("{leaders} leaders"));
        }
        processes().find_map(|(host, process)| {
            let at = self.history.index_of(host.id);
            if at != Some(self.history.index()) {
                return Some(format!("{:?} is at entry {at:?} of {}", host.id, self.history.index()));
            }
            let waits = process.inbox.len() + process.outputs.len() + process.pending.len();
            (waits > QUIET_QUEUE).then(|| format!("{waits} things wait for {:?}", host.id))
        })
    }

    fn node_of(&self, task: &Task) -> Option<&Node> {
        self.claims().nodes.get(&task.node?).map(AsRef::as_ref)
    }

    fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Task> {
        self.claims().tasks.values().map(AsRef::as_ref).filter(move |task| task.service == service)
    }

    /// Whether a task of another service holds a port of the node that this one wishes for.
    fn is_port_taken(&self, service: &Service, node: NodeId) -> bool {
        let wished = || service.spec.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Host);
        let mut others =
            self.claims().tasks.values().filter(|task| task.node == Some(node) && task.service != service.id);
        let same = |one: &PortConfig, other: &PortConfig| {
            one.published_port == other.published_port && one.protocol == other.protocol
        };
        wished().next().is_some()
            && others.any(|task| runs(task) && task.host_ports.iter().any(|held| wished().any(|port| same(held, port))))
    }

    /// A job is at rest when all that was due has begun, and all that can run has ended.
    fn lacks_runs(&self, service: &Service) -> Option<String> {
        let name = &service.spec.name;
        let timetable = service.timetable.as_ref()?;
        let open = |task: &&Task| !task.status.state.is_terminal();
        let unplaced = self.tasks_of(service.id).filter(open).any(|task| task.status.state < TaskState::Assigned);
        if let Some(task) = self.tasks_of(service.id).filter(open).find(|task| task.status.state >= TaskState::Assigned)
        {
            return Some(format!("job {name}: task {} is on its way", task.id));
        }
        let goes_on = service.executions().next().is_some();
        if goes_on && !unplaced {
            return Some(format!("job {name}: a run has no tasks and does not end"));
        }
        let leader = self.hosts.iter().filter_map(|host| host.manager.as_ref()).find(|process| process.leads());
        let since = leader.map_or(0, |leader| leader.wall_clock.0 - timetable.settled.0);
        (!goes_on && since >= HOUR).then(|| format!("job {name}: nothing has begun since {:?}", timetable.settled))
    }

    fn lacks_tasks(&self, service: &Service) -> Option<String> {
        if service.spec.mode.is_job() {
            return self.lacks_runs(service);
        }
        let name = &service.spec.name;
        let running: Vec<&Task> = self.tasks_of(service.id).filter(|task| runs(task)).collect();
        let wanted = self.tasks_of(service.id).filter(|task| is_wanted(task)).count();
        let fits = |node: &&Node| all_hold(&service.spec.task.placement.constraints, node);
        let able = |node: &&Node| {
            node.spec.availability == Availability::Active && fits(node) && !self.is_port_taken(service, node.id)
        };
        let eligible: Vec<&Node> = self.claims().nodes.values().map(AsRef::as_ref).filter(able).collect();
        let slots: BTreeSet<_> =
            running.iter().map(|task| (task.slot, (task.slot == 0).then_some(task.node))).collect();
        if slots.len() != running.len() && !is_paused(service) {
            return Some(format!("service {name}: {} tasks run in {} slots", running.len(), slots.len()));
        }
        let paused = |task: &&&Task| {
            self.node_of(task).is_some_and(|node| node.spec.availability == Availability::Pause && fits(&node))
        };
        let kept = running.iter().filter(|task| paused(task) || self.is_stranded(task)).count();
        let expected = match &service.spec.mode {
            ServiceMode::Replicated { replicas } => {
                let replicas = usize::try_from(*replicas).unwrap_or(usize::MAX);
                replicas.min(room(service, eligible.len()).saturating_add(kept))
            }
            _ => eligible.len() + kept,
        };
        let waits = wanted - running.len();
        if waits > 0 && self.lacks_share(service, &eligible) {
            return None;
        }
        // Tasks that a waiting update has not reached stand by the rules of before.
        let is_held_up = waits > 0 && service.is_updated() && !service.spec.mode.is_global();
        let is_filled = (slots.len() <= expected || is_held_up) && slots.len() + self.given_up(service) >= expected;
        let is_as_full_as_can_be = eligible.is_empty() && slots.len() <= expected.max(kept);
        if !is_filled && !is_as_full_as_can_be {
            let waiting = self.tasks_of(service.id).find(|task| is_wanted(task) && !runs(task));
            let why = waiting.map(|task| format!("{} {:?} {}", task.id, task.status.state, task.status.error));
            let why = why.unwrap_or_default();
            let place =
                |task: &Task| self.node_of(task).map_or("no node", |node| &node.description.hostname).to_owned();
            let up: Vec<String> = running.iter().map(|task| format!("{} on {}", task.slot, place(task))).collect();
            let up = up.join(", ");
            return Some(format!(
                "service {name}: {} slots run of {expected} ({up}), {waits} wait: {why}",
                slots.len()
            ));
        }
        let is_coming = |task: &&Task| (TaskState::Assigned..TaskState::Running).contains(&task.status.state);
        if let Some(task) = self.tasks_of(service.id).filter(|task| is_wanted(task)).find(is_coming) {
            return Some(format!("service {name}: task {} is on its way", task.id));
        }
        let complete = waits == 0;
        let state = service.update_status.as_ref().map(|status| status.state);
        if complete && matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
            return Some(format!("service {name}: {state:?}"));
        }
        let is_old = |task: &&&Task| {
            let (is, wished) = (&task.spec, &service.spec.task);
            is.container.image != wished.container.image
                || is.force_update != wished.force_update
                || is.networks != wished.networks
        };
        // Where nothing new may come, a global service keeps what it has.
        let may_stay = |task: &&&Task| task.slot == 0 && paused(task);
        let old = running.iter().filter(|task| !may_stay(task)).find(is_old);
        let old = old.filter(|_| complete && !is_paused(service));
        old.map(|task| format!("service {name}: task {} has an old spec", task.id))
    }

    /// Slots that are filled no more: their tasks ended by themselves as often as may be.
    fn given_up(&self, service: &Service) -> usize {
        let mut newest: BTreeMap<Slot, &Task> = BTreeMap::new();
        for task in self.tasks_of(service.id).filter(|task| task.desired != TaskState::Remove) {
            let last = newest.entry(Slot::of(task)).or_insert(task);
            if (task.meta.created_at, task.id) > (last.meta.created_at, last.id) {
                *last = task;
            }
        }
        let is_over = |task: &&&Task| task.spec.restart.max_attempts > 0 && ended_by_itself(task);
        newest.values().filter(is_over).count()
    }

    /// Whether no node that may run them has left what the service's waiting tasks reserve of generic resources.
    fn lacks_share(&self, service: &Service, eligible: &[&Node]) -> bool {
        let reserved = &service.spec.task.resources.generic;
        let count = |resources: &GenericResources, kind: &str| resources.get(kind).map_or(0, GenericAmount::count);
        let has_room = |node: &Node| {
            let on_it = || self.claims().tasks.values().filter(|task| task.node == Some(node.id));
            let own = on_it().filter(|task| task.service == service.id && runs(task)).count();
            let is_free = |(kind, needed): (&String, &u64)| {
                let holders = on_it().filter(|task| !task.status.state.is_terminal());
                let held: u64 = holders.map(|task| count(&task.generic, kind)).sum();
                held + needed <= count(&node.description.generic, kind)
            };
            own < room(service, 1) && reserved.iter().all(is_free)
        };
        let waits = |task: &&Task| is_wanted(task) && task.status.state < TaskState::Assigned;
        let mut waiting = self.tasks_of(service.id).filter(waits);
        !reserved.is_empty()
            && waiting.all(|task| match self.node_of(task) {
                Some(node) => !eligible.iter().any(|other| other.id == node.id) || !has_room(node),
                None => !eligible.iter().any(|node| has_room(node)),
            })
    }

    /// Whether the task runs on a drained node because nothing else takes the one that is to follow it, or those that were to
    /// have ended by themselves as often as may be, or moves that wait take all places.
    fn is_stranded(&self, task: &Task) -> bool {
        let drained = self.node_of(task).is_some_and(|node| node.spec.availability == Availability::Drain);
        let waits = |other: &Task| is_wanted(other) && other.status.state < TaskState::Assigned;
        let failed = |other: &Task| other.spec.restart.max_attempts > 0 && ended_by_itself(other);
        let follows = |other: &&Task| other.slot == task.slot && other.meta.created_at > task.meta.created_at;
        let mut later = self.tasks_of(task.service).filter(follows);
        let places = self.claims().services.get(&task.service).map_or(0, |service| service.spec.update.parallelism);
        let is_queued =
            || places > 0 && self.tasks_of(task.service).filter(|other| waits(other)).count() as u64 >= places;
        drained && task.slot > 0 && runs(task) && (later.any(|other| waits(other) || failed(other)) || is_queued())
    }

    /// A task that is wanted where nothing may be wanted, or that should be gone.
    fn is_astray(&self, task: &Task) -> Option<String> {
        let text = |what: &str| Some(format!("task {} of {} {what}", task.id, task.service_name));
        let service = self.claims().services.get(&task.service);
        let node = self.node_of(task);
        let drained = node.is_some_and(|node| node.spec.availability == Availability::Drain);
        if is_wanted(task) && service.is_none() {
            return text("is wanted and has no service");
        }
        if is_wanted(task) && !self.is_stranded(task) && (drained || (task.node.is_some() && node.is_none())) {
            return text("is wanted on a node that is drained or gone");
        }
        let has_place = node.is_some_and(|node| {
            let constraints = service.map_or(&[][..], |service| &service.spec.task.placement.constraints);
            node.spec.availability == Availability::Active && all_hold(constraints, node)
        });
        let is_global = task.slot == 0 && task.job_iteration.is_none();
        if is_global && is_wanted(task) && task.status.state < TaskState::Assigned && !has_place {
            return text("waits where it may not run");
        }
        if runs(task) && comes_to_an_end(task) {
            return text("will end");
        }
        if task.desired == TaskState::Remove {
            return text("is to be removed, and is still there");
        }
        let stops = task.desired > TaskState::Complete && !task.status.state.is_terminal() && task.node.is_some();
        if stops { text("should have stopped") } else { None }
    }
}

fn is_wanted(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.is_terminal()
}

fn runs(task: &Task) -> bool {
    task.desired == TaskState::Running && task.status.state == TaskState::Running
}

/// Whether an update waits for the user: slots may be half-way.
fn is_paused(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
}

/// How many tasks of a service so many nodes can hold.
fn room(service: &Service, nodes: usize) -> usize {
    let host_port = service.spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Host);
    let bound = usize::try_from(service.spec.task.placement.max_replicas).unwrap_or(usize::MAX);
    match (host_port, bound) {
        (true, _) => nodes,
        (false, 0) if nodes == 0 => 0,
        (false, 0) => usize::MAX,
        (false, bound) => nodes.saturating_mul(bound),
    }
}

/// What may wait for a manager at rest: a tick, a few messages.
const QUIET_QUEUE: usize = 16;
