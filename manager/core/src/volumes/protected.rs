//! What the backups and the standby copy of a slot hold, and which node has its data.
//!
//! Placement and moves depend on this. `backups` decides when copies are made and used.

use std::sync::Arc;
use std::time::Duration;

use shoal_collections::SortedSet;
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

/// The slot that a [`Protection`] record is about, as the store has it now. For the backups of the swarm's own state,
/// it has only labels and settings.
pub(crate) struct ProtectedSlot<'a> {
    pub(crate) tables: &'a Tables,
    /// `None` if the service has been removed.
    pub(crate) service: Option<&'a Arc<Service>>,
    /// The labels of the service, or of the swarm.
    pub(crate) labels: Option<&'a Labels>,
    pub(crate) settings: Settings,
    /// The task that the slot would get now.
    pub(crate) next: Option<Task>,
    /// The slot's tasks, oldest first.
    pub(crate) tasks: Vec<&'a Arc<Task>>,
}

impl<'a> ProtectedSlot<'a> {
    /// Looks up the slot of a record. Invalid labels count as none.
    pub(crate) fn new(tables: &'a Tables, record: &Protection) -> Self {
        let service = tables.service_named(&record.service);
        let labels = if record.service.is_empty() {
            tables.cluster().map(|cluster| &cluster.spec.labels)
        } else {
            service.map(|service| &service.spec.labels)
        };
        Self {
            tables,
            service,
            labels,
            settings: labels.and_then(|labels| Settings::from_labels(labels).ok()).unwrap_or_default(),
            next: service.map(|service| next_task(tables, service.id, &record.service, record.slot)),
            tasks: service.map_or(Vec::new(), |service| tables.slot_tasks((service.id, Slot::Number(record.slot)))),
        }
    }

    /// Returns whether the slot has a task that should run.
    pub(crate) fn has_live_task(&self) -> bool {
        self.tasks.iter().any(|task| is_live(task))
    }

    /// Returns whether the slot's tasks stop when their node's lease expires.
    pub(crate) fn is_leased(&self) -> bool {
        self.service.is_some_and(|service| service.spec.is_leased())
    }

    /// Returns how long the home may be unreachable before an automatic failover, or `None` if failovers are manual.
    pub(crate) fn failover_delay(&self) -> Option<Duration> {
        self.settings.standby.and_then(|standby| standby.failover_after)
    }

    /// Returns the records of the volumes that the slot has written and that its next task mounts.
    pub(crate) fn needed_volumes(&self) -> records::Records {
        self.next.as_ref().map_or(Vec::new(), |next| records::needed_by(self.tables, next))
    }

    /// Returns the node that has the slot's data now. For the swarm's own state, that is a manager.
    pub(crate) fn home(&self, record: &Protection) -> Option<NodeId> {
        if record.service.is_empty() {
            return ready_manager(self.tables, record.home);
        }
        let volumes = if self.next.is_some() {
            self.needed_volumes()
        } else {
            let all = self.tables.slot_volume_records(&record.service, record.slot);
            all.filter(|volume| volume.is_current).cloned().collect()
        };
        // The switch of another slot may have taken a shared volume away, so the last home comes before the newest record.
        let preferred = volumes.iter().max_by_key(|volume| (Some(volume.node) == record.home, volume.meta.version));
        if let Some(volume) = preferred {
            return Some(volume.node);
        }
        // Bind mounts have no volume records.
        let has_copied_binds = record.standby.as_ref().is_some_and(|standby| standby.point.trees.iter().any(is_bind));
        if self.settings.binds.is_empty() && !has_copied_binds {
            return None;
        }
        let started = self.tasks.iter().rfind(|task| is_live(task) && task.status.state == TaskState::Running);
        started.and_then(|task| task.node).or(record.home)
    }

    /// Returns the trees that the next task needs. A volume that it only reads belongs to the slot that writes it, if any.
    pub(crate) fn trees(&self) -> Vec<Tree> {
        let Some(next) = &self.next else { return Vec::new() };
        let mut trees = SortedSet::new();
        for mount in local_mounts(&next.spec) {
            let name = mount.name(next);
            let is_shared = || self.tables.named_volume_records(&name).any(|volume| self.is_used_by_other(volume));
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
        trees.retain(|tree| is_bind(tree) || self.tables.copy_records(node, tree.name()).next().is_some());
        trees
    }

    /// Fails if the home lacks a volume that the standby copy has, which the next snapshot would delete.
    pub(crate) fn check_complete(&self, record: &Protection) -> Result<(), String> {
        let (Some(standby), Some(home)) = (&record.standby, self.home(record)) else { return Ok(()) };
        let present = self.trees_on(home);
        match self.trees().iter().find(|tree| standby.point.trees.contains(tree) && !present.contains(tree)) {
            Some(tree) => Err(format!("node {} no longer has volume {}", node_name(self.tables, home), tree.name())),
            None => Ok(()),
        }
    }

    /// Returns whether a volume has the current data of another slot that still mounts it.
    pub(crate) fn is_used_by_other(&self, volume: &VolumeRecord) -> bool {
        let is_own = self.next.as_ref().is_some_and(|next| records::is_user(volume, next));
        volume.is_current && !is_own && records::is_in_use(self.tables, volume)
    }
}

/// Begins the name of a tree that is a bind mount, and not a volume.
const BIND_PREFIX: &str = "bind:";

fn is_bind(tree: &Tree) -> bool {
    tree.name().starts_with(BIND_PREFIX)
}

/// Returns whether one of the trees has this name.
pub(crate) fn has_tree(trees: &[Tree], name: &str) -> bool {
    trees.iter().any(|tree| tree.name() == name)
}

/// Returns whether the node has yet to publish or set aside a volume of this name.
pub(crate) fn is_being_renamed(tables: &Tables, node: NodeId, name: &str) -> bool {
    tables.node_data_jobs(node).any(|(_, job)| job.work.renames_trees() && has_tree(&job.trees, name))
}

/// Returns the node that has the slot's listed bind mounts, if the task waits for it.
pub(crate) fn home_of_binds(tables: &Tables, task: &Task) -> Option<NodeId> {
    let record = tables.protection_of(&task.service_name, task.slot)?;
    let service =
        tables.service_named(&record.service).filter(|service| service.spec.labels.contains_key(SNAPSHOT_BINDS))?;
    let waits = record.switch.is_some() || wait_policy(tables, service, &task.spec) != WaitForVolumes::No;
    if waits { record.home } else { None }
}

/// Returns whether the standby copy has a volume that the slot's other volumes have outlived.
pub(crate) fn lacks_volume(tables: &Tables, task: &Task) -> bool {
    let record = tables.protection_of(&task.service_name, task.slot);
    record.is_some_and(|record| ProtectedSlot::new(tables, record).check_complete(record).is_err())
}

/// Returns whether the node is ready, or has yet to report to a new leader.
pub(crate) fn is_up(tables: &Tables, node: NodeId) -> bool {
    tables.node(node).is_some_and(|node| matches!(node.status.state, NodeState::Ready | NodeState::Unknown))
}

/// Names a node that has data, also if it has been removed.
pub(crate) fn home_name(tables: &Tables, node: NodeId) -> String {
    let volume = tables.node_volume_records(node).next();
    volume.map_or_else(|| node_name(tables, node), |volume| records::host_name(tables, volume))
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

/// Returns a manager that can be given jobs: the preferred one if it can.
pub(crate) fn ready_manager(tables: &Tables, preferred: Option<NodeId>) -> Option<NodeId> {
    let is_ready = |id: &NodeId| check_node(tables, *id).is_ok_and(|node| node.manager.is_some());
    preferred.into_iter().chain(tables.nodes().map(|node| node.id)).find(is_ready)
}
