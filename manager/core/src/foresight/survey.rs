//! Loses one failure domain after the other, each on a course that begins with how things are.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_proto::model::{
    ControlError, ControlErrorKind, DomainSurvival, HostName, MountKind, NodeId, ServiceId, ServiceLoss, ServiceMode,
    Stage, Survival, Task, TaskState,
};

use super::course::{Budget, Course};
use super::quorum::Quorum;
use crate::deciders::allocator::Cursor;
use crate::deciders::condition::{is_gone, is_live, node_name};
use crate::deciders::constraint::name_of;
use crate::deciders::membership::MembersView;
use crate::deciders::memory::Memory;
use crate::deciders::scheduler::{label_value, volume_name};
use crate::explain;
use crate::limits::LOSSES_MAX;
use crate::store::{Tables, occupies};

/// A survey, as far as it has come.
#[derive(Debug)]
pub(crate) struct Survey {
    by: String,
    course: Course,
    cursor: Cursor,
    left: VecDeque<Domain>,
    found: Vec<DomainSurvival>,
}

/// Hosts that fail together.
#[derive(Debug)]
struct Domain {
    name: String,
    hosts: Vec<HostName>,
}

impl Domain {
    /// One that was not looked at.
    fn unseen(self, tables: &Tables, members: &MembersView) -> DomainSurvival {
        let quorum = Quorum::without(tables, members, &self.hosts.iter().map(|host| host.node).collect());
        DomainSurvival {
            name: self.name,
            hosts: self.hosts,
            managers: quorum.lost as u64,
            loses_quorum: quorum.is_lost(),
            losses: Vec::new(),
            left_out: 0,
            volumes: Vec::new(),
            is_whole: false,
        }
    }
}

impl Survey {
    /// Of failure domains by a label, written as in placement preferences; empty: each host for itself.
    pub(crate) fn new(course: Course, by: &str) -> Result<Self, ControlError> {
        let is_label = ["node.labels.", "engine.labels."].iter().any(|prefix| {
            by.get(..prefix.len()).is_some_and(|head| head.eq_ignore_ascii_case(prefix)) && by.len() > prefix.len()
        });
        if !by.is_empty() && !is_label {
            let text = format!(
                "'{by}' is not a label by which hosts fail together: write node.labels.NAME or engine.labels.NAME"
            );
            return Err(ControlError::new(ControlErrorKind::Invalid, text));
        }
        let left = domains(course.tables(), by);
        let cursor = course.cursor().clone();
        Ok(Self { by: by.to_owned(), course, cursor, left, found: Vec::new() })
    }

    /// Looks at further domains. True: none is left.
    pub(crate) fn advance(&mut self, memory: &Memory, members: &MembersView, budget: &mut Budget) -> bool {
        while !budget.is_spent() {
            let Some(domain) = self.left.pop_front() else { break };
            let found = self.lose(domain, (memory, members), budget);
            self.found.push(found);
            self.course.reset(&self.cursor);
        }
        self.left.is_empty()
    }

    /// What was found.
    pub(crate) fn finish(self, members: &MembersView) -> Survival {
        let tables = self.course.tables();
        let quorum = Quorum::without(tables, members, &BTreeSet::new());
        let unseen = self.left.into_iter().map(|domain| domain.unseen(tables, members));
        Survival {
            by: self.by,
            domains: self.found.into_iter().chain(unseen).collect(),
            managers: quorum.voters as u64,
            managers_reachable: quorum.reachable as u64,
            managers_expendable: quorum.expendable() as u64,
        }
    }

    fn lose(
        &mut self,
        domain: Domain,
        (memory, members): (&Memory, &MembersView),
        budget: &mut Budget,
    ) -> DomainSurvival {
        let lost: BTreeSet<NodeId> = domain.hosts.iter().map(|host| host.node).collect();
        let tables = self.course.tables();
        let quorum = Quorum::without(tables, members, &lost);
        let there = lost.iter().flat_map(|node| tables.node_tasks(*node));
        let there: BTreeSet<ServiceId> =
            there.filter(|task| is_live(task) && occupies(task)).map(|task| task.service).collect();
        let before: BTreeMap<ServiceId, u64> = there.iter().map(|id| (*id, expected(tables, *id, &lost))).collect();
        let volumes = lonely_volumes(tables, &lost);
        lost.iter().for_each(|node| self.course.lose(*node));
        // What has a node then is what counts: it need not be waited for until it runs.
        self.course.replace_lost(memory, budget);
        let mut losses: Vec<ServiceLoss> =
            before.into_iter().filter_map(|(id, before)| self.loss(id, before)).collect();
        losses.sort_by(|left, right| (&left.name, left.service).cmp(&(&right.name, right.service)));
        let left_out = losses.len().saturating_sub(LOSSES_MAX) as u64;
        losses.truncate(LOSSES_MAX);
        DomainSurvival {
            name: domain.name,
            hosts: domain.hosts,
            managers: quorum.lost as u64,
            loses_quorum: quorum.is_lost(),
            losses,
            left_out,
            volumes,
            is_whole: true,
        }
    }

    /// What a service has lost; `None`: nothing.
    fn loss(&self, id: ServiceId, before: u64) -> Option<ServiceLoss> {
        let tables = self.course.tables();
        let service = tables.service(id)?;
        let after = placed(tables, id).count() as u64;
        if after >= before {
            return None;
        }
        let told = explain::service(tables, service, self.course.draft.now());
        let waiting = told.tasks.iter().find(|task| matches!(task.stage, Stage::Placement | Stage::Allocation));
        let (reason, remedy) = match waiting.or(told.tasks.first()) {
            Some(task) => (task.reason.clone(), task.remedy.clone()),
            None => {
                ("no node that is left is active and meets its constraints".to_owned(), "add one that does".to_owned())
            }
        };
        Some(ServiceLoss { service: id, name: service.spec.name.clone(), before, after, reason, remedy })
    }
}

/// How many tasks of a service should still have a node when these are lost. A global service has one a node, so that it
/// loses none by that, unless it was the last.
fn expected(tables: &Tables, id: ServiceId, lost: &BTreeSet<NodeId>) -> u64 {
    let Some(service) = tables.service(id) else { return 0 };
    let is_lost = |task: &Task| task.node.is_some_and(|node| lost.contains(&node));
    let elsewhere = placed(tables, id).filter(|task| !is_lost(task)).count() as u64;
    // Also those of a node that is down already, which nothing has replaced.
    let count = elsewhere
        + tables.service_tasks(id).filter(|task| is_lost(task) && is_live(task) && occupies(task)).count() as u64;
    match service.spec.mode {
        ServiceMode::Replicated { replicas } => count.min(replicas),
        ServiceMode::ReplicatedJob { max_concurrent, .. } => count.min(max_concurrent),
        ServiceMode::Global | ServiceMode::GlobalJob => elsewhere.max(1),
    }
}

/// The tasks of a service that are wanted and have a node that is there.
fn placed(tables: &Tables, id: ServiceId) -> impl Iterator<Item = &Task> {
    tables.service_tasks(id).map(AsRef::as_ref).filter(move |task| is_live(task) && host(tables, task).is_some())
}

/// Volumes of tasks on these nodes that are there alone: `VOLUME of TASK`.
#[must_use]
pub fn lonely_volumes(tables: &Tables, lost: &BTreeSet<NodeId>) -> Vec<String> {
    let tasks = lost.iter().flat_map(|node| tables.node_tasks(*node)).filter(|task| is_live(task) && task.slot > 0);
    let named = |task: &Task| {
        let local = task.spec.container.mounts.iter().filter_map(|mount| match &mount.kind {
            MountKind::Volume { source, options } if !source.is_empty() => {
                matches!(options.driver.as_str(), "" | "local").then(|| volume_of(tables, task, source))
            }
            _ => None,
        });
        let task = explain::name(task);
        local.map(|volume| format!("{volume} of {task}")).collect::<Vec<_>>()
    };
    let all: BTreeSet<String> = tasks.flat_map(|task| named(task)).collect();
    all.into_iter().take(LOSSES_MAX).collect()
}

/// A volume's name, which may be a template.
fn volume_of(tables: &Tables, task: &Task, source: &str) -> String {
    let node = task.node.and_then(|node| tables.node(node));
    volume_name(task, &node.map(|node| node.description.clone()).unwrap_or_default(), source)
}

fn domains(tables: &Tables, by: &str) -> VecDeque<Domain> {
    let mut domains: BTreeMap<(String, Option<NodeId>), Vec<HostName>> = BTreeMap::new();
    for node in tables.nodes() {
        let host = HostName { node: node.id, hostname: name_of(node) };
        // One that lacks the label fails by itself.
        let key = match label_value(by, node) {
            Some(value) => (value.to_owned(), None),
            None => (host.hostname.clone(), Some(node.id)),
        };
        domains.entry(key).or_default().push(host);
    }
    domains.into_iter().map(|((name, _), hosts)| Domain { name, hosts }).collect()
}

/// Where the task is, when its node is there to run it.
pub(super) fn host(tables: &Tables, task: &Task) -> Option<HostName> {
    let state = task.status.state;
    let node: NodeId = task.node.filter(|_| state >= TaskState::Assigned && !state.is_terminal())?;
    (!is_gone(tables, node)).then(|| HostName { node, hostname: node_name(tables, node) })
}
