//! What the backups and the standby copy of a slot hold, and which node has its data.
//!
//! Placement and moves depend on this. `backups` decides when copies are made and used.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Labels, Node, NodeDescription, NodeId, NodeState, Protection, Service, Task, TaskState, Tree, VolumeRecord,
    WaitForVolumes,
};
use shoal_syntax::label::SNAPSHOT_BINDS;

use super::records;
use super::waiting::wait_policy;
use crate::labels::backups::{Settings, bind_source};
use crate::names::{display_name, node_name};
use crate::plan::tasks::next_task;
use crate::predicates::is_live;
use crate::store::mounts::{local_mounts, volume_name};
use crate::store::{Slot, Tables};

/// The slot of a record as it is now, or the swarm's own state.
pub(crate) struct Subject<'a> {
    pub(crate) tables: &'a Tables,
    pub(crate) service: Option<&'a Arc<Service>>,
    pub(crate) labels: Option<&'a Labels>,
    pub(crate) settings: Settings,
    /// The task that the slot would get now.
    pub(crate) next: Option<Task>,
    /// Oldest first.
    pub(crate) tasks: Vec<&'a Arc<Task>>,
}

impl<'a> Subject<'a> {
    pub(crate) fn new(tables: &'a Tables, object: &Protection) -> Self {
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

    pub(crate) fn home(&self, object: &Protection) -> Option<NodeId> {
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
    pub(crate) fn trees(&self) -> Vec<Tree> {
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
    pub(crate) fn trees_on(&self, node: NodeId) -> Vec<Tree> {
        let mut trees = self.trees();
        trees.retain(|tree| {
            tree.name().starts_with(BIND_PREFIX) || self.tables.copy_records(node, tree.name()).next().is_some()
        });
        trees
    }

    /// Fails if the home lacks a volume that the standby copy has, which the next snapshot would delete.
    pub(crate) fn check_complete(&self, object: &Protection) -> Result<(), String> {
        let (Some(standby), Some(home)) = (&object.standby, self.home(object)) else { return Ok(()) };
        let present = self.trees_on(home);
        match self.trees().iter().find(|tree| standby.point.trees.contains(tree) && !present.contains(tree)) {
            Some(tree) => Err(format!("node {} no longer has volume {}", node_name(self.tables, home), tree.name())),
            None => Ok(()),
        }
    }

    pub(crate) fn is_used_by_other(&self, record: &VolumeRecord) -> bool {
        let is_own = self.next.as_ref().is_some_and(|next| records::is_user(record, next));
        record.is_current && !is_own && records::is_in_use(self.tables, record)
    }
}

const BIND_PREFIX: &str = "bind:";

/// Returns whether the node has yet to publish or set aside a volume of this name.
pub(crate) fn is_being_renamed(tables: &Tables, node: NodeId, name: &str) -> bool {
    tables
        .node_data_jobs(node)
        .any(|(_, job)| job.work.renames_trees() && job.trees.iter().any(|tree| tree.name() == name))
}

/// Returns the node that has the slot's listed bind mounts, if the task waits for it.
pub(crate) fn home_of_binds(tables: &Tables, task: &Task) -> Option<NodeId> {
    let object = tables.protection_of(&task.service_name, task.slot)?;
    let service =
        tables.service_named(&object.service).filter(|service| service.spec.labels.contains_key(SNAPSHOT_BINDS))?;
    let waits = object.switch.is_some() || wait_policy(tables, service, &task.spec) != WaitForVolumes::No;
    if waits { object.home } else { None }
}

/// Returns whether the standby copy has a volume that the slot's other volumes have outlived.
pub(crate) fn lacks_volume(tables: &Tables, task: &Task) -> bool {
    let object = tables.protection_of(&task.service_name, task.slot);
    object.is_some_and(|object| Subject::new(tables, object).check_complete(object).is_err())
}

/// Returns whether the node is ready, or has yet to report to a new leader.
pub(crate) fn is_up(tables: &Tables, node: NodeId) -> bool {
    tables.node(node).is_some_and(|node| matches!(node.status.state, NodeState::Ready | NodeState::Unknown))
}

/// Names a node that has data, also if it has been removed.
pub(crate) fn home_name(tables: &Tables, node: NodeId) -> String {
    let record = tables.node_volume_records(node).next();
    record.map_or_else(|| node_name(tables, node), |record| records::host_name(tables, record))
}

/// Checks that a node can be given jobs.
pub(crate) fn check_node(tables: &Tables, id: NodeId) -> Result<&Arc<Node>, String> {
    let node = tables.node(id).ok_or_else(|| format!("node {} has been removed", home_name(tables, id)))?;
    if !is_up(tables, id) {
        Err(format!("node {} is unreachable", display_name(node)))
    } else if node.description.format_version < FormatVersion::V9 {
        Err(format!("node {} runs an older version of shoald: upgrade it", display_name(node)))
    } else {
        Ok(node)
    }
}

pub(crate) fn ready_manager(tables: &Tables, preferred: Option<NodeId>) -> Option<NodeId> {
    let is_ready = |id: &NodeId| check_node(tables, *id).is_ok_and(|node| node.manager.is_some());
    preferred.into_iter().chain(tables.nodes().map(|node| node.id)).find(is_ready)
}
