//! What a slot's snapshots hold, where its data is, and which tasks use that data.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    CONFINED, Labels, Mount, MountKind, MovePhase, Node, NodeDescription, NodeId, NodeState, Protection, Service, Task,
    TaskId, TaskState, Timestamp, Tree, VolumeRecord, WaitForVolumes,
};

use super::labels::{BINDS, Settings};
use crate::access::check_labels_reach;
use crate::local_volumes::mounts::{local_mounts, volume_name, wait_policy};
use crate::local_volumes::{advice, records};
use crate::reconcile::constraint::display_name;
use crate::reconcile::moves::next_task;
use crate::reconcile::predicates::{is_live, node_name};
use crate::store::{Slot, Tables};

/// The slot of a record as it is now, or the swarm's own state.
pub(super) struct Subject<'a> {
    pub(super) tables: &'a Tables,
    pub(super) service: Option<&'a Arc<Service>>,
    pub(super) labels: Option<&'a Labels>,
    pub(super) settings: Settings,
    /// The task that the slot would get now.
    pub(super) next: Option<Task>,
    /// Oldest first.
    pub(super) tasks: Vec<&'a Arc<Task>>,
}

impl<'a> Subject<'a> {
    pub(super) fn new(tables: &'a Tables, object: &Protection) -> Self {
        let service = tables.service_named(&object.service);
        let labels = if object.service.is_empty() {
            tables.cluster().map(|cluster| &cluster.spec.labels)
        } else {
            service.map(|service| &service.spec.labels)
        };
        Self {
            tables,
            service,
            labels,
            settings: labels.and_then(|labels| Settings::from_labels(labels).ok()).unwrap_or_default(),
            next: service.map(|service| next_task(tables, service.id, &object.service, object.slot)),
            tasks: service
                .map(|service| tables.slot_tasks((service.id, Slot::Number(object.slot))))
                .unwrap_or_default(),
        }
    }

    pub(super) fn home(&self, object: &Protection) -> Option<NodeId> {
        if object.service.is_empty() {
            return ready_manager(self.tables, object.home);
        }
        let data = match &self.next {
            Some(next) => records::needed_by(self.tables, next),
            None => self
                .tables
                .slot_volume_records(&object.service, object.slot)
                .filter(|it| it.is_current)
                .cloned()
                .collect(),
        };
        // The switch of another slot may have taken a shared volume away.
        if let Some(newest) = data.iter().max_by_key(|record| (Some(record.node) == object.home, record.meta.version)) {
            return Some(newest.node);
        }
        // Bind mounts have no volume records.
        let mut copied = object.standby.iter().flat_map(|standby| &standby.point.trees);
        if self.settings.binds.is_empty() && !copied.any(|tree| tree.name().starts_with(BIND_PREFIX)) {
            return None;
        }
        let started = self.tasks.iter().rfind(|task| is_live(task) && task.status.state == TaskState::Running);
        started.and_then(|task| task.node).or(object.home)
    }

    /// Returns the trees that the next task needs. A volume that it only reads belongs to the slot that writes it, if any.
    pub(super) fn trees(&self) -> Vec<Tree> {
        let Some(next) = &self.next else { return Vec::new() };
        let mut trees = BTreeSet::new();
        for mount in local_mounts(&next.spec) {
            let name = mount.name(next);
            let is_shared = || self.tables.named_volume_records(&name).any(|record| self.is_used_by_other(record));
            match mount.device {
                Some(path) if mount.is_writable => trees.insert(Tree::Directory { name, path: path.clone() }),
                None if mount.is_writable || !is_shared() => trees.insert(Tree::Volume(name)),
                Some(_) | None => false,
            };
        }
        for mount in &next.spec.container.mounts {
            if let Some(source) = self.settings.binds.iter().find_map(|listed| bind_source(mount, listed)) {
                let name = mount.target.trim_matches('/').replace('%', "%25").replace('-', "%2D").replace('/', "-");
                let path = volume_name(next, &NodeDescription::default(), source);
                trees.insert(Tree::Directory { name: format!("{BIND_PREFIX}{name}"), path });
            }
        }
        trees.into_iter().collect()
    }

    /// Like [`Self::trees`], without the volumes that no task on the node has had yet.
    pub(super) fn trees_on(&self, node: NodeId) -> Vec<Tree> {
        let mut trees = self.trees();
        trees.retain(|tree| {
            tree.name().starts_with(BIND_PREFIX) || self.tables.copy_records(node, tree.name()).next().is_some()
        });
        trees
    }

    /// Fails if the home lacks a volume that the standby copy has, which the next snapshot would delete.
    pub(super) fn check_complete(&self, object: &Protection) -> Result<(), String> {
        let (Some(standby), Some(home)) = (&object.standby, self.home(object)) else { return Ok(()) };
        let present = self.trees_on(home);
        match self.trees().iter().find(|tree| standby.point.trees.contains(tree) && !present.contains(tree)) {
            Some(tree) => Err(format!("node {} no longer has volume {}", node_name(self.tables, home), tree.name())),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_complete`], but also fails if the home does not find a volume. Snapshots are still tried then,
    /// because they make the node look again.
    pub(super) fn check_intact(&self, object: &Protection) -> Result<(), String> {
        for record in self.next.iter().flat_map(|next| records::needed_by(self.tables, next)) {
            if let Some(fault) = record.fault {
                return Err(advice::describe_fault(self.tables, &record, fault));
            }
        }
        self.check_complete(object)
    }

    /// Returns the tasks that may be writing to the trees on a node, including those of other slots.
    pub(super) fn writers_on(&self, node: NodeId) -> Vec<&'a Arc<Task>> {
        let trees = self.trees();
        let may_run = |task: &Task| !task.status.state.is_terminal() || task.status.state == TaskState::Orphaned;
        self.tables.node_tasks(node).filter(|task| may_run(task) && mounts(self.tables, task, &trees, true)).collect()
    }

    /// Like [`check_node`], and checks that a deployer's labels may act on the slot's tasks there. An older node would not
    /// check who owns a deployer's volumes.
    pub(super) fn check_node(&self, id: NodeId) -> Result<&'a Arc<Node>, String> {
        let node = check_node(self.tables, id)?;
        if node.description.format_version < FormatVersion::V10
            && self.labels.is_some_and(|labels| labels.contains_key(CONFINED))
        {
            return Err(format!("node {} is too old for a deployer's service: upgrade it", display_name(node)));
        }
        if let Some(service) = self.service {
            // During a canary, the next task may have the earlier spec too.
            for task in self.active_tasks_on(id).chain(&self.next) {
                check_labels_reach(self.tables, service, task)?;
            }
        }
        Ok(node)
    }

    fn active_tasks_on(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        let tasks = self.tasks.iter().copied().map(Arc::as_ref);
        tasks.filter(move |task| task.node == Some(node) && !task.status.state.is_terminal())
    }

    /// Returns the tasks on a node in which a deployer's commands may run, or `None` if they are an administrator's.
    pub(super) fn tasks_for_commands(&self, node: NodeId) -> Option<Vec<TaskId>> {
        let service = self.service.filter(|service| service.spec.labels.contains_key(CONFINED))?;
        let allowed = self.active_tasks_on(node).filter(|task| check_labels_reach(self.tables, service, task).is_ok());
        Some(allowed.map(|task| task.id).collect())
    }

    fn is_used_by_other(&self, record: &VolumeRecord) -> bool {
        let is_own = self.next.as_ref().is_some_and(|next| records::is_user(record, next));
        record.is_current && !is_own && records::is_in_use(self.tables, record)
    }

    /// Checks that the trees can be put on a node other than the home, without replacing the data of another slot.
    pub(super) fn check_names_free(&self, node: &Node, trees: &[Tree]) -> Result<(), String> {
        let mut records = trees.iter().flat_map(|tree| self.tables.copy_records(node.id, tree.name()));
        if let Some(taken) = records.find(|record| self.is_used_by_other(record)) {
            let user = records::user_name(self.tables, taken);
            return Err(format!("{user} has its own volume {} on {}", taken.name, display_name(node)));
        }
        let is_other =
            |task: &Task| self.next.as_ref().is_some_and(|next| (next.service, next.slot) != (task.service, task.slot));
        match self
            .tables
            .node_tasks(node.id)
            .find(|task| is_live(task) && is_other(task) && uses(self.tables, task, trees))
        {
            Some(task) => Err(format!("task {} uses the same directory on {}", task.name(), display_name(node))),
            None => Ok(()),
        }
    }

    /// Returns the phase of the move that has yet to decide where the data is.
    pub(super) fn move_phase(&self) -> Option<MovePhase> {
        Some(self.tables.move_holding(self.next.as_ref()?)?.phase).filter(|phase| !phase.is_outcome())
    }
}

const BIND_PREFIX: &str = "bind:";

/// Returns the source of a bind mount, if `listed` is that or its target.
pub(crate) fn bind_source<'a>(mount: &'a Mount, listed: &str) -> Option<&'a String> {
    let MountKind::Bind { source, .. } = &mount.kind else { return None };
    [source, &mount.target].iter().any(|path| Path::new(path) == Path::new(listed)).then_some(source)
}

/// Returns whether an assigned task mounts one of the trees on its node.
pub(super) fn uses(tables: &Tables, task: &Task, trees: &[Tree]) -> bool {
    mounts(tables, task, trees, false)
}

fn mounts(tables: &Tables, task: &Task, trees: &[Tree], must_write: bool) -> bool {
    let Some(node) = task.node else { return false };
    let is_tree = |name: String| trees.iter().any(|tree| tree.name() == name);
    let is_bound = |mount: &Mount| {
        let MountKind::Bind { source, .. } = &mount.kind else { return false };
        let source = volume_name(task, &NodeDescription::default(), source);
        trees.iter().any(|tree| matches!(tree, Tree::Directory { path, .. } if Path::new(&source).starts_with(path)))
    };
    local_mounts(&task.spec)
        .any(|mount| (mount.is_writable || !must_write) && is_tree(mount.name_on(tables, task, node)))
        || task.spec.container.mounts.iter().any(|mount| !(mount.read_only && must_write) && is_bound(mount))
}

/// Returns whether a task must not be sent to its node yet, because the node has to rename its data first.
pub(crate) fn is_withheld(tables: &Tables, task: &Task) -> bool {
    let mut jobs = task.node.into_iter().flat_map(|node| tables.node_data_jobs(node));
    is_live(task)
        && task.status.state == TaskState::Assigned
        && jobs.any(|(_, job)| job.work.renames_trees() && uses(tables, task, &job.trees))
}

/// Returns whether the node has yet to publish or set aside a volume of this name.
pub(crate) fn is_being_renamed(tables: &Tables, node: NodeId, name: &str) -> bool {
    tables
        .node_data_jobs(node)
        .any(|(_, job)| job.work.renames_trees() && job.trees.iter().any(|tree| tree.name() == name))
}

pub(crate) fn has_standby(tables: &Tables, task: &Task) -> bool {
    tables.protection_of(&task.service_name, task.slot).is_some_and(|object| object.copies().next().is_some())
}

/// Returns the node that has the slot's listed bind mounts, if the task waits for it.
pub(crate) fn home_of_binds(tables: &Tables, task: &Task) -> Option<NodeId> {
    let object = tables.protection_of(&task.service_name, task.slot)?;
    let service = tables.service_named(&object.service).filter(|service| service.spec.labels.contains_key(BINDS))?;
    let waits = object.switch.is_some() || wait_policy(tables, service, &task.spec) != WaitForVolumes::No;
    if waits { object.home } else { None }
}

/// Returns the records of the slots that use a repository.
pub(super) fn users_of<'a>(tables: &'a Tables, location: &'a str) -> impl Iterator<Item = &'a Arc<Protection>> {
    tables.protections().filter(move |object| object.repository.as_ref().is_some_and(|(to, _)| to == location))
}

/// Returns whether the node is ready, or has yet to report to a new leader.
pub(super) fn is_up(tables: &Tables, node: NodeId) -> bool {
    tables.node(node).is_some_and(|node| matches!(node.status.state, NodeState::Ready | NodeState::Unknown))
}

/// Names a node that has data, also if it has been removed.
pub(super) fn home_name(tables: &Tables, node: NodeId) -> String {
    let record = tables.node_volume_records(node).next();
    record.map_or_else(|| node_name(tables, node), |record| records::host_name(tables, record))
}

/// Returns when the home became unreachable, if it is.
pub(super) fn lost_at(tables: &Tables, object: &Protection, now: Timestamp) -> Option<Timestamp> {
    let home = object.home.filter(|home| !is_up(tables, *home))?;
    Some(object.lost_at.unwrap_or_else(|| tables.node(home).map_or(now, |node| node.status.since)))
}

/// Returns whether the standby copy has a volume that the slot's other volumes have outlived.
pub(crate) fn lacks_volume(tables: &Tables, task: &Task) -> bool {
    let object = tables.protection_of(&task.service_name, task.slot);
    object.is_some_and(|object| Subject::new(tables, object).check_complete(object).is_err())
}

/// Checks that a node can be given jobs.
pub(super) fn check_node(tables: &Tables, id: NodeId) -> Result<&Arc<Node>, String> {
    let node = tables.node(id).ok_or_else(|| format!("node {} has been removed", home_name(tables, id)))?;
    if !is_up(tables, id) {
        Err(format!("node {} is unreachable", display_name(node)))
    } else if node.description.format_version < FormatVersion::V9 {
        Err(format!("node {} runs an older version of shoald: upgrade it", display_name(node)))
    } else {
        Ok(node)
    }
}

pub(super) fn ready_manager(tables: &Tables, preferred: Option<NodeId>) -> Option<NodeId> {
    let is_ready = |id: &NodeId| check_node(tables, *id).is_ok_and(|node| node.manager.is_some());
    preferred.into_iter().chain(tables.nodes().map(|node| node.id)).find(is_ready)
}
