//! Simulates the loss of each failure domain in turn, each time starting from the current state.
//!
//! A *failure domain* is a set of nodes that fail together, such as a rack. The real reconcilers replace its tasks in a
//! [`Sandbox`], which is a copy of the store. The result lists the tasks that find no node, the data that is lost, and
//! whether the managers keep their quorum.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_proto::model::{
    ControlError, ControlErrorKind, DomainSurvival, HostName, NodeId, ServiceId, ServiceLoss, ServiceMode, Stage,
    Survival, Task, TaskState,
};

use super::quorum::Quorum;
use super::sandbox::{Budget, Sandbox};
use crate::backups::risk;
use crate::explain;
use crate::limits::LOSSES_MAX;
use crate::names::{display_name, node_name};
use crate::predicates::{is_down_or_removed, is_live};
use crate::reconcile::allocator::AllocatorCursor;
use crate::reconcile::leader_cache::LeaderCache;
use crate::reconcile::membership::MembersView;
use crate::reconcile::scheduler::label_value;
use crate::store::{Tables, occupies};
use crate::volumes::{advice, records};

/// A failure analysis in progress.
#[derive(Debug)]
pub(crate) struct FailureAnalysis {
    /// The label that defines the failure domains, or empty if each node is its own.
    by: String,
    sandbox: Sandbox,
    /// The allocator's initial position, to which the sandbox is reset after each domain.
    cursor: AllocatorCursor,
    remaining: VecDeque<FailureDomain>,
    results: Vec<DomainSurvival>,
}

/// A group of nodes that fail together.
#[derive(Debug)]
struct FailureDomain {
    name: String,
    hosts: Vec<HostName>,
}

impl FailureDomain {
    /// Returns the result for a domain that was not simulated.
    fn unanalyzed(self, tables: &Tables, members: &MembersView) -> DomainSurvival {
        let quorum = Quorum::without(tables, members, &self.hosts.iter().map(|host| host.node).collect());
        DomainSurvival {
            name: self.name,
            hosts: self.hosts,
            managers: quorum.lost as u64,
            loses_quorum: quorum.is_lost(),
            losses: Vec::new(),
            omitted: 0,
            volumes: Vec::new(),
            recoverable: Vec::new(),
            images: Vec::new(),
            is_complete: false,
        }
    }
}

impl FailureAnalysis {
    /// Groups nodes into failure domains by the label `by`, written as in placement preferences. If `by` is empty, each
    /// node is its own domain.
    pub(crate) fn new(sandbox: Sandbox, by: &str) -> Result<Self, ControlError> {
        let is_label = ["node.labels.", "engine.labels."].iter().any(|prefix| {
            let has_prefix = by
                .get(..prefix.len())
                .is_some_and(|head| head.eq_ignore_ascii_case(prefix));
            has_prefix && by.len() > prefix.len()
        });
        if !by.is_empty() && !is_label {
            let text = format!("invalid failure domain label '{by}': use node.labels.NAME or engine.labels.NAME");
            return Err(ControlError::new(ControlErrorKind::Invalid, text));
        }
        let remaining = domains(sandbox.tables(), by);
        let cursor = sandbox.cursor().clone();
        Ok(Self {
            by: by.to_owned(),
            sandbox,
            cursor,
            remaining,
            results: Vec::new(),
        })
    }

    /// Analyzes more domains. Returns true once none remain.
    pub(crate) fn advance(&mut self, cache: &LeaderCache, members: &MembersView, budget: &mut Budget) -> bool {
        while !budget.is_spent() {
            let Some(domain) = self.remaining.pop_front() else {
                break;
            };
            let result = self.simulate_loss(domain, cache, members, budget);
            self.results.push(result);
            self.sandbox.reset(&self.cursor);
        }
        self.remaining.is_empty()
    }

    /// Builds the result.
    pub(crate) fn finish(self, members: &MembersView) -> Survival {
        let tables = self.sandbox.tables();
        let quorum = Quorum::without(tables, members, &BTreeSet::new());
        let unanalyzed = self
            .remaining
            .into_iter()
            .map(|domain| domain.unanalyzed(tables, members));
        Survival {
            by: self.by,
            domains: self.results.into_iter().chain(unanalyzed).collect(),
            managers: quorum.voters as u64,
            managers_reachable: quorum.reachable as u64,
            managers_expendable: quorum.expendable() as u64,
        }
    }

    /// Simulates the loss of one domain, and describes the tasks and the data that would be missing.
    fn simulate_loss(
        &mut self,
        domain: FailureDomain,
        cache: &LeaderCache,
        members: &MembersView,
        budget: &mut Budget,
    ) -> DomainSurvival {
        let lost: BTreeSet<NodeId> = domain.hosts.iter().map(|host| host.node).collect();
        let tables = self.sandbox.tables();
        let quorum = Quorum::without(tables, members, &lost);
        let lost_tasks = lost.iter().flat_map(|node| tables.node_tasks(*node));
        let affected: BTreeSet<ServiceId> = lost_tasks
            .filter(|task| is_live(task) && occupies(task))
            .map(|task| task.service)
            .collect();
        let expected_tasks: BTreeMap<ServiceId, u64> = affected
            .iter()
            .map(|id| (*id, expected_task_count(tables, *id, &lost)))
            .collect();
        let volumes = local_volumes_on(tables, &lost);
        let recoverable = recoverable_volumes(tables, &lost);
        for node in lost.iter() {
            self.sandbox.lose(*node);
        }
        // Only placement matters, so there is no need to simulate until the tasks run.
        self.sandbox.replace_lost(cache, budget);
        let mut losses: Vec<ServiceLoss> = expected_tasks
            .into_iter()
            .filter_map(|(id, before)| self.task_shortfall(id, before))
            .collect();
        losses.sort_by(|left, right| (&left.name, left.service).cmp(&(&right.name, right.service)));
        let omitted = losses.len().saturating_sub(LOSSES_MAX) as u64;
        losses.truncate(LOSSES_MAX);
        DomainSurvival {
            name: domain.name,
            hosts: domain.hosts,
            managers: quorum.lost as u64,
            loses_quorum: quorum.is_lost(),
            losses,
            omitted,
            volumes,
            recoverable,
            images: Vec::new(),
            is_complete: true,
        }
    }

    /// Describes why fewer than `before` tasks of a service have a node. Returns `None` if it has enough.
    fn task_shortfall(&self, id: ServiceId, before: u64) -> Option<ServiceLoss> {
        let tables = self.sandbox.tables();
        let service = tables.service(id)?;
        let after = assigned_tasks(tables, id).count() as u64;
        if after >= before {
            return None;
        }
        let explanation = explain::service(tables, service, self.sandbox.pending_state.now());
        let waiting = explanation
            .tasks
            .iter()
            .find(|task| matches!(task.stage, Stage::Placement | Stage::Allocation));
        let (reason, remedy) = match waiting.or(explanation.tasks.first()) {
            Some(task) => (task.reason.clone(), task.remedy.clone()),
            None => (
                "no remaining node is active and meets its constraints".to_owned(),
                "add one that does".to_owned(),
            ),
        };
        Some(ServiceLoss {
            service: id,
            name: service.spec.name.clone(),
            before,
            after,
            reason,
            remedy,
        })
    }
}

/// Returns how many of a service's tasks should still have a node after these nodes are lost. A global service has one
/// per node, so it loses none unless that was its last node.
fn expected_task_count(tables: &Tables, id: ServiceId, lost: &BTreeSet<NodeId>) -> u64 {
    let Some(service) = tables.service(id).filter(|service| !service.spec.is_stopped()) else {
        return 0;
    };
    let is_lost = |task: &Task| task.node.is_some_and(|node| lost.contains(&node));
    let elsewhere = assigned_tasks(tables, id).filter(|task| !is_lost(task)).count() as u64;
    // Unlike `assigned_tasks`, this includes the unreplaced tasks on lost nodes that are already down.
    let on_lost_nodes = tables
        .service_tasks(id)
        .filter(|task| is_lost(task) && is_live(task) && occupies(task))
        .count() as u64;
    let count = elsewhere + on_lost_nodes;
    match service.mode() {
        ServiceMode::Replicated { replicas } => {
            let canary_slots = service.canary.as_ref().map_or(0, |canary| canary.slots.len() as u64);
            count.min(replicas + canary_slots)
        }
        ServiceMode::ReplicatedJob { max_concurrent, .. } => count.min(max_concurrent),
        ServiceMode::Global | ServiceMode::GlobalJob => elsewhere.max(1),
    }
}

/// Returns the service's live tasks that are assigned to a node that is not down.
fn assigned_tasks(tables: &Tables, id: ServiceId) -> impl Iterator<Item = &Task> {
    tables
        .service_tasks(id)
        .map(AsRef::as_ref)
        .filter(move |task| is_live(task) && host(tables, task).is_some())
}

/// Lists the data that services have only on these nodes, as `VOLUME of TASK` and `PATH of SERVICE`.
#[must_use]
pub fn local_volumes_on(tables: &Tables, lost: &BTreeSet<NodeId>) -> Vec<String> {
    let mut data = records::service_data_on(tables, lost);
    data.retain(|record| risk::recovery(tables, record, lost).is_none());
    [advice::volume_list(tables, &data), advice::path_list(tables, lost)].concat()
}

/// Describes the volumes on these nodes that a backup or a standby copy can replace, and the writes that each would
/// lose.
fn recoverable_volumes(tables: &Tables, lost: &BTreeSet<NodeId>) -> Vec<String> {
    let mut lines = Vec::new();
    for record in records::service_data_on(tables, lost) {
        if let Some((_, writes)) = risk::recovery(tables, &record, lost) {
            lines.push(format!(
                "{} of {} loses the {writes}",
                record.name,
                records::user_name(tables, &record)
            ));
        }
    }
    lines
}

fn domains(tables: &Tables, by: &str) -> VecDeque<FailureDomain> {
    let mut domains: BTreeMap<(String, Option<NodeId>), Vec<HostName>> = BTreeMap::new();
    for node in tables.nodes() {
        let host = HostName {
            node: node.id,
            hostname: display_name(node),
        };
        // A node without the label is its own domain. Its key includes its ID, because host names need not be unique.
        let key = match label_value(by, node) {
            Some(value) => (value.to_owned(), None),
            None => (host.hostname.clone(), Some(node.id)),
        };
        domains.entry(key).or_default().push(host);
    }
    domains
        .into_iter()
        .map(|((name, _), hosts)| FailureDomain { name, hosts })
        .collect()
}

/// Returns the task's node if the task is assigned, not terminal, and the node is not down.
pub(super) fn host(tables: &Tables, task: &Task) -> Option<HostName> {
    let state = task.status.state;
    if state < TaskState::Assigned || state.is_terminal() {
        return None;
    }
    let node = task.node?;
    (!is_down_or_removed(tables, node)).then(|| HostName {
        node,
        hostname: node_name(tables, node),
    })
}
