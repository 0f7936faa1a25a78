//! Chooses the home of a group: the node that has its data, or else one that can run every member.
//!
//! A *group* is a set of services, its *members*, that must run on one node because they share data or namespaces. That
//! node is their *home*. [`Evidence`] says which nodes have the group's data.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Node, NodeId, ServiceSpec, Task, WaitForVolumes};
use shoal_syntax::label::{HOME_PATHS_ON, HOME_PREFER};

use super::candidate::Candidate;
use super::filter::rejections;
use super::filter_reasons::FilterReason;
use crate::limits::HOMES_MAX;
use crate::names::{display_name, node_name};
use crate::plan::Step;
use crate::plan::tasks::sample_task;
use crate::predicates::{is_awaited, is_live};
use crate::store::{Tables, occupies};
use crate::versions::can_store;
use crate::volumes::advice::give_up_home;
use crate::volumes::default_backups;
use crate::volumes::evidence::Evidence;
use crate::volumes::groups::{Group, host_name, is_pruned};
use crate::volumes::reports::ReportedVolumes;

/// Why a home is chosen now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// A release (a stack deployment) is being admitted, and can still be refused.
    Release,
    /// A task needs a node. Only this makes a group leave its data.
    Task,
    /// Something else has changed, such as a spec or a volume record.
    Change,
}

/// Why a group gets no home. Each message has the problem, and then the remedies after a semicolon.
#[derive(Debug)]
pub(crate) enum NoHome {
    /// Only the user can resolve it.
    Conflict(String),
    /// No node has room at the moment.
    NoRoom(String),
    /// A node may have a copy that it has yet to report.
    NoReport(String),
}

impl NoHome {
    pub(crate) fn no_report(tables: &Tables, node: NodeId) -> Self {
        Self::NoReport(format!(
            "node {} has yet to report its volumes",
            node_name(tables, node)
        ))
    }
}

/// Returns the steps that record the group's home. The list is empty if the recorded home is already right.
pub(crate) fn choose_home(
    group: &Group<'_>,
    reports: &ReportedVolumes,
    occasion: Occasion,
) -> Result<Vec<Step>, NoHome> {
    let tables = group.tables;
    if !can_store(tables, FormatVersion::V13) {
        return Err(NoHome::Conflict(
            "a home requires format version 13 on every manager; upgrade them".to_owned(),
        ));
    }
    if tables.home_count() >= HOMES_MAX && group.members.iter().any(|spec| tables.home_of(&spec.name).is_none()) {
        let remedy = "forget those of removed services: shoal volume forget --home SERVICE --node NODE";
        return Err(NoHome::Conflict(format!(
            "the swarm has reached its limit of {HOMES_MAX} homes; {remedy}"
        )));
    }
    let evidence = Evidence::gather(group, Some(reports)).map_err(|node| NoHome::no_report(tables, node))?;
    let needs = Needs::new(group);
    // The home is the node with the data. Without data, it is a recorded home that still suits, or else a new one.
    let home_id = if evidence.has_data() {
        needs.locate(&evidence)?
    } else if let Some(home) = group
        .homes()
        .find(|home| evidence.allows(home.node) && needs.allows_node(home.node))
    {
        home.node
    } else {
        let new_home = needs.best_node(&|node| evidence.allows(node))?;
        return Ok(group.set_home(new_home));
    };
    let node = tables.node(home_id);
    // The group gives up its data only if its policy allows that, and the node is removed or cannot run it.
    let gives_up_data = match node {
        Some(node) => group.may_leave() && !is_awaited(node) && needs.obstacle(node, is_lasting).is_some(),
        None => group.policy() != WaitForVolumes::Always,
    };
    if gives_up_data {
        if occasion != Occasion::Task {
            return Ok(Vec::new());
        }
        // Any node qualifies now. If none has room, the group stays with its data.
        if let Ok(next) = needs.best_node(&|_| true) {
            return Ok([group.leave(home_id), group.set_home(next)].concat());
        }
    } else if occasion == Occasion::Release {
        needs.check_release(&evidence, node.map(AsRef::as_ref))?;
    }
    Ok(group.set_home(home_id))
}

/// Returns whether every member could be placed on the node now.
pub(crate) fn can_host(group: &Group<'_>, node: &Node) -> bool {
    Needs::new(group).obstacle(node, any_reason).is_none()
}

/// Returns whether the specs rule the node out, whatever else runs on it.
fn is_mismatch(reason: &FilterReason<'_>) -> bool {
    matches!(
        reason,
        FilterReason::Constraint { .. } | FilterReason::Platform { .. } | FilterReason::Outdated { .. }
    )
}

fn any_reason(_: &FilterReason<'_>) -> bool {
    true
}

fn is_lasting(reason: &FilterReason<'_>) -> bool {
    !reason.is_temporary()
}

/// How well a node suits as a new home. Ranks compare by their fields, in this order, and the lowest is best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NodeRank {
    /// The node's position among the preferred nodes, or `usize::MAX` if it is not one of them.
    preference: usize,
    is_under_pressure: bool,
    tasks: u64,
    id: NodeId,
}

/// What a group asks of its home.
struct Needs<'a, 'g> {
    group: &'g Group<'a>,
    /// A task of each member.
    tasks: Vec<(&'a ServiceSpec, Task)>,
}

impl<'a, 'g> Needs<'a, 'g> {
    fn new(group: &'g Group<'a>) -> Self {
        Self {
            group,
            tasks: group
                .members
                .iter()
                .map(|spec| (*spec, sample_task(group.tables, spec)))
                .collect(),
        }
    }

    /// Returns whether the node exists, and no member's spec rules it out.
    fn allows_node(&self, node: NodeId) -> bool {
        self.group
            .tables
            .node(node)
            .is_some_and(|node| self.mismatch(node).is_none())
    }

    /// Describes the first way in which a member's spec rules the node out. It ignores the node's load, which makes it
    /// cheaper than `obstacle`.
    fn mismatch(&self, node: &Node) -> Option<String> {
        let empty = Candidate::new(self.group.tables, node, None);
        for (_, task) in &self.tasks {
            if let Some(reason) = rejections(task, &empty).find(is_mismatch) {
                return Some(describe(task, node, &reason));
            }
        }
        None
    }

    /// Describes why the node cannot take one task of each member. Only the rejections that `is_relevant` accepts
    /// count.
    fn obstacle(&self, node: &Node, is_relevant: fn(&FilterReason<'_>) -> bool) -> Option<String> {
        let tables = self.group.tables;
        let mut load = tables.load(node.id);
        for task in tables
            .node_tasks(node.id)
            .filter(|task| occupies(task) && self.frees_its_resources(task))
        {
            load.subtract(task);
        }
        let mut candidate = Candidate::new(tables, node, Some(&load));
        for (spec, task) in &self.tasks {
            // Cluster volumes are ignored, because the member's own task may be what is using them.
            let applies = |reason: &FilterReason<'_>| is_relevant(reason) && !matches!(reason, FilterReason::Volume(_));
            if let Some(reason) = rejections(task, &candidate).find(applies) {
                return Some(describe(task, node, &reason));
            }
            // The members must fit together, so this task counts against the node for the next ones.
            if spec.mode.replicas().is_some_and(|replicas| replicas > 0) {
                candidate.add_task(task);
                candidate.reset_service();
            }
        }
        None
    }

    /// Returns whether the task is the group's own or is about to stop, so that its ports and reservations are free.
    fn frees_its_resources(&self, task: &Task) -> bool {
        let tables = self.group.tables;
        let Some(service) = tables.service(task.service) else {
            return true;
        };
        !is_live(task) || self.group.contains(&task.service_name) || is_pruned(tables, &service.spec)
    }

    /// Returns the one node that has all the data. If several nodes do, a recorded home wins, and otherwise the
    /// members' constraints must leave exactly one.
    fn locate(&self, evidence: &Evidence<'_>) -> Result<NodeId, NoHome> {
        let mut nodes = evidence.nodes();
        if let Some(home) = self.group.homes().find(|home| nodes.contains(&home.node)) {
            return Ok(home.node);
        }
        if nodes.iter().any(|node| self.allows_node(*node)) {
            nodes.retain(|node| self.allows_node(*node));
        }
        let remedy = match nodes[..] {
            [node] => return Ok(node),
            [] => evidence.remedy(),
            [first, ..] => format!(
                "compare the copies with `shoal volume ls --swarm`, and choose one with a constraint such as \
                 node.hostname=={}",
                host_name(self.group.tables, first)
            ),
        };
        Err(NoHome::Conflict(format!(
            "{} must run on one node, but {}; {remedy}",
            self.group.names(),
            evidence.locations()
        )))
    }

    /// Refuses a release whose tasks could never start on the node that has their data. `node` is `None` if that has
    /// been removed.
    fn check_release(&self, evidence: &Evidence<'_>, node: Option<&Node>) -> Result<(), NoHome> {
        let problem = if let Some(node) = node {
            let Some(mismatch) = self.mismatch(node) else {
                return Ok(());
            };
            format!(", but {mismatch}; {}", evidence.remedy())
        } else {
            let give_up = match self.group.home() {
                Some(home) => give_up_home(self.group.tables, home),
                None => evidence.give_up(),
            };
            let from_backup = if default_backups::is_enabled(self.group.tables) {
                "; if a backup has it, give it up as follows, and run shoal compose create and shoal backup restore \
                 before a task starts"
            } else {
                ""
            };
            format!("; if the host still has the data, join it again first{from_backup}; {give_up}")
        };
        Err(NoHome::Conflict(format!("{}{problem}", evidence.locations())))
    }

    /// Returns the nodes that the labels ask for, then the members' homes, and then the nodes that have their tasks.
    fn preferred_nodes(&self) -> Vec<NodeId> {
        let Group { tables, members } = self.group;
        let mut preferred = Vec::new();
        for label in [HOME_PATHS_ON, HOME_PREFER] {
            let values = members.iter().filter_map(|spec| spec.labels.get(label));
            preferred.extend(values.filter_map(|value| value.parse::<NodeId>().ok()));
        }
        let homes = members.iter().filter_map(|spec| tables.home_of(&spec.name));
        preferred.extend(homes.map(|home| home.node));
        for service in self.group.services() {
            preferred.extend(tables.nodes_with(service.id).map(|(node, _)| node));
        }
        preferred
    }

    /// Returns a node that has room for every member: the preferred one, one that they have used, or the least loaded.
    fn best_node(&self, is_allowed: &dyn Fn(NodeId) -> bool) -> Result<NodeId, NoHome> {
        let tables = self.group.tables;
        let preferred = self.preferred_nodes();
        let mut ranked = Vec::new();
        for (id, node, load) in tables.loaded_nodes().filter(|(id, ..)| is_allowed(*id)) {
            let preference = preferred.iter().position(|other| *other == id).unwrap_or(usize::MAX);
            // The groups that were given this node may have no task yet.
            let tasks = load.map_or(0, |load| load.active) + tables.node_homes(id).count() as u64;
            ranked.push(NodeRank {
                preference,
                is_under_pressure: node.status.pressure.is_any(),
                tasks,
                id,
            });
        }
        ranked.sort_unstable();
        let mut first_mismatch = None;
        let mut first_obstacle = None;
        for node in ranked.into_iter().filter_map(|rank| tables.node(rank.id)) {
            if let Some(mismatch) = self.mismatch(node) {
                first_mismatch.get_or_insert(mismatch);
            } else if let Some(obstacle) = self.obstacle(node, any_reason) {
                first_obstacle.get_or_insert(obstacle);
            } else {
                return Ok(node.id);
            }
        }
        let problem = format!("no node can be the home of {}", self.group.names());
        Err(match (first_obstacle, first_mismatch) {
            (Some(obstacle), _) => NoHome::NoRoom(format!("{problem}: {obstacle}; make room there, or add a node")),
            (None, Some(mismatch)) => NoHome::Conflict(format!(
                "{problem}: {mismatch}; make their constraints and platforms agree on one node"
            )),
            (None, None) => NoHome::Conflict(format!(
                "{problem}: none has all of their volumes; create them on one node"
            )),
        })
    }
}

fn describe(task: &Task, node: &Node, reason: &FilterReason<'_>) -> String {
    format!(
        "{} cannot run on {} ({})",
        task.service_name,
        display_name(node),
        reason.detail()
    )
}
