//! Describes what the backups and the standby copy of a slot hold, and which node has the slot's data. Placement and
//! moves depend on this module. The `backups` module decides when copies are made and used.
//!
//! - A *group* is a set of services, its *members*, that must run on one node. Its copies hold the data of all members.
//! - A *tree* is a volume or a host directory that a snapshot holds.
//! - A slot's *home* is the node that has its data, and its *next task* is the task that it would get now.
//! - A *switch* is a restore or a failover.
//! - A *deployer* is a user who may deploy a stack but is not an administrator. Their services carry the label
//!   [`CONFINED`].
//! - A backup record without a service name is about the swarm's own state.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    BackupRecord, CONFINED, Labels, Node, NodeDescription, NodeId, NodeState, Service, ServiceSpec, Switch, Task,
    TaskState, Tree, VolumeRecord, WaitForVolumes,
};
use shoal_syntax::label::{self, FAILOVER_AFTER, SNAPSHOT_BINDS, SNAPSHOT_MAX_FREEZE, STANDBY, STANDBY_MAX_AGE};

use super::default_backups::{effective_labels, may_back_up, project_bind};
use super::groups::Group;
use super::records::{self, home_name};
use super::slot_set::{SlotSet, member_tasks, members};
use super::waiting::wait_policy;
use crate::constraint::first_unmet;
use crate::labels::backups::{Settings, bind_source, has_own_repository};
use crate::limits::GROUP_TREES_MAX;
use crate::names::{display_name, node_name};
use crate::plan::tasks::next_task;
use crate::predicates::is_live;
use crate::store::mounts::{local_mounts, overlap, volume_name};
use crate::store::{Slot, Tables};

/// The slot that a [`BackupRecord`] is about, as the store has it now. For the backups of the swarm's own state,
/// it has only labels and settings.
pub(crate) struct BackedUpSlot<'a> {
    pub(crate) tables: &'a Tables,
    /// `None` if the service has been removed.
    pub(crate) service: Option<&'a Arc<Service>>,
    /// The labels of the service, or of the swarm.
    pub(crate) labels: Option<&'a Labels>,
    /// The settings in effect, which include the swarm's default.
    pub(crate) settings: Settings,
    /// The slot, and the others of its group that its labels may act on. Empty if the service has been removed.
    pub(crate) slots: SlotSet,
    /// The members that are left out of `slots`, because a deployer's labels may not act on them.
    pub(crate) foreign: Vec<String>,
    /// The tasks of those slots, each slot's oldest first.
    pub(crate) tasks: Vec<&'a Arc<Task>>,
    /// The mounted host paths of which the latest snapshot has only a symbolic link.
    pub(crate) linked_paths: Vec<String>,
}

impl<'a> BackedUpSlot<'a> {
    /// Looks up the slot of a record. Invalid labels count as none.
    pub(crate) fn new(tables: &'a Tables, record: &BackupRecord) -> Self {
        let service = tables.service_named(&record.service);
        let labels = if record.service.is_empty() {
            tables.cluster().map(|cluster| &cluster.spec.labels)
        } else {
            service.map(|service| &service.spec.labels)
        };
        let settings = match (service, labels) {
            (Some(service), _) => Settings::from_labels(&effective_labels(tables, &service.spec)).unwrap_or_default(),
            (None, Some(labels)) => Settings::from_labels(labels).unwrap_or_default(),
            (None, None) => Settings::default(),
        };
        let standby = record.standby.iter().map(|standby| &standby.point);
        let latest = standby.chain(&record.backup).max_by_key(|point| point.at);
        let mut slot = Self {
            tables,
            service,
            labels,
            settings,
            slots: SlotSet::default(),
            foreign: Vec::new(),
            tasks: Vec::new(),
            linked_paths: latest.map(|point| point.linked_paths.clone()).unwrap_or_default(),
        };
        let Some(service) = service else { return slot };
        slot.slots = SlotSet::around(tables, next_task(tables, service.id, &record.service, record.slot));
        if slot.slots.is_group() {
            slot.exclude_foreign_members(&service.spec);
            slot.tasks = member_tasks(tables, &slot.slots.members, &[]);
            slot.disable_duplicate_copies(&service.spec, record.slot);
        } else {
            slot.tasks = tables.slot_tasks((service.id, Slot::Number(record.slot)));
        }
        slot
    }

    /// Moves the members that the labels of `spec` may not act on from `slots` to `foreign`.
    fn exclude_foreign_members(&mut self, spec: &ServiceSpec) {
        let tables = self.tables;
        for name in std::mem::take(&mut self.slots.members) {
            let member = tables.service_named(&name);
            if member.is_some_and(|member| may_back_up(spec, &member.spec)) {
                self.slots.members.push(name);
            } else {
                self.foreign.push(name);
            }
        }
        self.slots
            .next
            .retain(|next| !self.foreign.contains(&next.service_name));
    }

    /// Turns off the standby copy and the scheduled backups if another record of the group already makes them.
    fn disable_duplicate_copies(&mut self, spec: &ServiceSpec, slot_number: u64) {
        // Of the members that ask for the same standby copy, the first by name makes it, and only for its slot 1.
        let makes_same_copy = |other: &ServiceSpec| {
            let keys = [STANDBY, FAILOVER_AFTER, STANDBY_MAX_AGE, SNAPSHOT_MAX_FREEZE];
            other.name < spec.name
                && may_back_up(other, spec)
                && keys.iter().all(|key| other.labels.get(*key) == spec.labels.get(*key))
        };
        let is_repeated = self.settings.command.is_none() && self.specs().any(makes_same_copy);
        if is_repeated || slot_number > 1 {
            self.settings.standby = None;
        }
        // The backups of slot 1 hold the whole group. The record of a later slot makes no scheduled backups, and stays
        // only to restore those from before the service joined the group.
        if slot_number > 1
            && let Some(backup) = &mut self.settings.backup
        {
            backup.schedule = None;
            backup.is_manual = true;
        }
    }

    /// Returns the task that the record's own slot would get now.
    pub(crate) fn next(&self) -> Option<&Task> {
        self.slots.next.first()
    }

    /// Returns the specs of the group's members, or nothing without a group.
    pub(crate) fn specs(&self) -> impl Iterator<Item = &'a ServiceSpec> {
        self.slots
            .members
            .iter()
            .filter_map(|name| self.tables.service_named(name))
            .map(|service| &service.spec)
    }

    /// Returns whether the slot has a task that should run.
    pub(crate) fn has_live_task(&self) -> bool {
        self.tasks.iter().any(|task| is_live(task))
    }

    /// Returns whether the slot's tasks stop when their node's lease expires.
    pub(crate) fn is_leased(&self) -> bool {
        self.service
            .is_some_and(|service| service.spec.is_leased() || group_lease(self.tables, &service.spec.name).is_some())
    }

    /// Returns how long the home may be unreachable before an automatic failover, or `None` if failovers are manual.
    pub(crate) fn failover_delay(&self) -> Option<Duration> {
        self.settings.standby.and_then(|standby| standby.failover_after)
    }

    /// Returns the records of the volumes that the slot has written and that its next task mounts.
    pub(crate) fn needed_volumes(&self) -> records::Records {
        self.slots
            .next
            .iter()
            .flat_map(|next| records::needed_by(self.tables, next))
            .collect()
    }

    /// Returns the node that has the slot's data now. For the swarm's own state, that is a manager.
    pub(crate) fn home(&self, record: &BackupRecord) -> Option<NodeId> {
        if record.service.is_empty() {
            return ready_manager(self.tables, record.home);
        }
        if self.slots.is_group()
            && let Some(home) = self.tables.home_of(&record.service)
        {
            return Some(home.node);
        }
        if let Some(node) = self.node_with_binds(record)
            && self.stays_with_binds(node)
        {
            return Some(node);
        }
        let volumes = if self.service.is_some() {
            self.needed_volumes()
        } else {
            let all = self.tables.slot_volume_records(&record.service, record.slot);
            all.filter(|volume| volume.is_current).cloned().collect()
        };
        // Prefer a volume on the recorded home, and then the newest record. The newest record alone could mislead,
        // because the switch of another slot may have taken a shared volume to another node.
        let preferred = volumes
            .iter()
            .max_by_key(|volume| (Some(volume.node) == record.home, volume.meta.version));
        if let Some(volume) = preferred {
            return Some(volume.node);
        }
        self.node_with_binds(record)
    }

    /// Returns whether the node with the slot's listed bind mounts stays its home, even if the switch of another slot
    /// has taken a shared volume away. A recovery has its own rules for the paths of the old nodes.
    fn stays_with_binds(&self, node: NodeId) -> bool {
        let mut lost = self.tables.recovery().into_iter().flat_map(|recovery| &recovery.data);
        !self.settings.binds.is_empty() && !lost.any(|data| data.node == node)
    }

    /// Returns the node that has the slot's backed-up bind mounts, if there are any. They have no volume records, so
    /// this is the node of the running task, or else the recorded home.
    fn node_with_binds(&self, record: &BackupRecord) -> Option<NodeId> {
        let has_copied_binds = record
            .standby
            .as_ref()
            .is_some_and(|standby| standby.point.trees.iter().any(is_bind));
        if self.settings.binds.is_empty() && !has_copied_binds {
            return None;
        }
        let started = self
            .tasks
            .iter()
            .rfind(|task| is_live(task) && task.status.state == TaskState::Running);
        started.and_then(|task| task.node).or(record.home)
    }

    /// Returns the trees that the next tasks need. A volume that they only read belongs to the slot that writes it, if any.
    pub(crate) fn trees(&self) -> Vec<Tree> {
        let mut trees = BTreeSet::new();
        for (index, next) in self.slots.next.iter().enumerate() {
            self.add_volumes(next, &mut trees);
            // The first task is that of the record's own slot. Its binds get no prefix, so that they have the same
            // names with and without a group.
            let slot_prefix = (index > 0).then(|| format!("{}.{}:", next.service_name, next.slot));
            self.add_binds(next, slot_prefix.as_deref(), &mut trees);
        }
        if self.slots.is_group() && self.has_default_backups() {
            self.add_project_binds(&mut trees);
        }
        trees.into_iter().collect()
    }

    /// Returns the standby copy's node and a constraint of the slot's tasks that it does not meet.
    pub(crate) fn unmet_by_standby(&self, record: &BackupRecord) -> Option<(&'a Node, &str)> {
        let node = self.tables.node(record.standby.as_ref()?.copy.node)?;
        let mut tasks = self.slots.next.iter();
        let constraint = tasks.find_map(|task| first_unmet(&task.spec.placement.constraints, node))?;
        Some((node, constraint))
    }

    /// Returns whether the slot's repository comes from the swarm's default.
    pub(crate) fn has_default_backups(&self) -> bool {
        self.settings.backup.is_some()
            && self
                .service
                .is_some_and(|service| !has_own_repository(&service.spec.labels))
    }

    /// Adds the project's directories that the members write to, under the names that they would have if they were
    /// listed. It leaves out those with which a snapshot or a restore would be refused.
    fn add_project_binds(&self, trees: &mut BTreeSet<Tree>) {
        let is_deployers_job = self.labels.is_some_and(|requester| requester.contains_key(CONFINED));
        // The order puts a directory before what it contains.
        let mut found = BTreeSet::new();
        for (index, next) in self.slots.next.iter().enumerate() {
            let Some(service) = self.tables.service(next.service) else {
                continue;
            };
            let labels = &service.spec.labels;
            // See `add_binds`.
            if labels.contains_key(CONFINED) && !is_deployers_job {
                continue;
            }
            let prefix = match index {
                0 => BIND_PREFIX.to_owned(),
                _ => format!("{BIND_PREFIX}{}.{}:", next.service_name, next.slot),
            };
            for mount in &next.spec.container.mounts {
                if let Some(source) = project_bind(mount, labels) {
                    let path = volume_name(next, &NodeDescription::default(), source);
                    found.insert((path, index, format!("{prefix}{}", escape_target(&mount.target))));
                }
            }
        }
        for (path, _, name) in found {
            let is_nested = trees
                .iter()
                .any(|tree| matches!(tree, Tree::Directory { path: other, .. } if overlap(other, &path)));
            if !is_nested && trees.len() < GROUP_TREES_MAX {
                trees.insert(Tree::Directory { name, path });
            }
        }
    }

    /// Adds the task's local volumes. A volume that binds a host directory counts only if the task writes to it.
    /// Another volume also counts if it is only read, unless a slot outside this set uses it.
    fn add_volumes(&self, next: &Task, trees: &mut BTreeSet<Tree>) {
        for mount in local_mounts(&next.spec) {
            let name = mount.name(next);
            let is_shared = || {
                self.tables
                    .named_volume_records(&name)
                    .any(|volume| self.is_used_by_other(volume))
            };
            match mount.device {
                Some(path) if mount.is_writable => {
                    let path = path.clone();
                    trees.insert(Tree::Directory { name, path });
                }
                None if mount.is_writable || !is_shared() => {
                    trees.insert(Tree::Volume(name));
                }
                Some(_) | None => {}
            }
        }
    }

    /// Adds the bind mounts that the task's service lists for its snapshots. `slot_prefix` goes into their names, and
    /// is `None` for the record's own slot.
    fn add_binds(&self, next: &Task, slot_prefix: Option<&str>, trees: &mut BTreeSet<Tree>) {
        let Some(labels) = self.tables.service(next.service).map(|service| &service.spec.labels) else {
            return;
        };
        // A backup job that an administrator's labels request leaves out a deployer's paths, because the node checks
        // paths for symlinks only in a deployer's job.
        let is_deployers_service = labels.contains_key(CONFINED);
        let is_deployers_job = self.labels.is_some_and(|requester| requester.contains_key(CONFINED));
        if is_deployers_service && !is_deployers_job {
            return;
        }
        let binds = label::entries(labels, SNAPSHOT_BINDS);
        for mount in &next.spec.container.mounts {
            let Some(source) = binds.iter().find_map(|listed| bind_source(mount, listed)) else {
                continue;
            };
            let name = escape_target(&mount.target);
            let path = volume_name(next, &NodeDescription::default(), source);
            // Another slot's path is skipped if one of the trees already contains it.
            if slot_prefix.is_some() && has_path(trees.iter(), &path) {
                continue;
            }
            // A restore cannot replace a directory and one inside it, and the outer one has the files of both.
            trees.retain(|tree| !(is_bind(tree) && lies_in(tree, &path)));
            trees.insert(Tree::Directory {
                name: format!("{BIND_PREFIX}{}{name}", slot_prefix.unwrap_or_default()),
                path,
            });
        }
    }

    /// Like [`Self::trees`], without the volumes that no task on the node has had yet.
    pub(crate) fn trees_on(&self, node: NodeId) -> Vec<Tree> {
        let mut trees = self.trees();
        trees.retain(|tree| is_bind(tree) || self.tables.copy_records(node, tree.name()).next().is_some());
        trees
    }

    /// Like [`Self::trees`], for a restore in a recovery. If a mount was widened after the last known backup, this adds
    /// the directories in it that the backup has. The node restores those if its backup lacks the wider one.
    pub(crate) fn recoverable_trees(&self, record: &BackupRecord) -> Vec<Tree> {
        let mut trees = self.trees();
        let Some(backup) = &record.backup else { return trees };
        let mut parts = Vec::new();
        for tree in trees.iter().filter(|tree| is_bind(tree)) {
            if let Tree::Directory { name, path } = tree
                && !has_path(backup.trees.iter(), path)
            {
                for (index, part) in paths_in(&backup.trees, path).enumerate() {
                    // The node finds a directory by its path, so the name only has to be unique.
                    parts.push(Tree::Directory {
                        name: format!("{name}%part{index}"),
                        path: part.to_owned(),
                    });
                }
            }
        }
        trees.append(&mut parts);
        trees
    }

    /// Fails if the home lacks a volume that the standby copy has, which the next snapshot would delete.
    pub(crate) fn check_complete(&self, record: &BackupRecord) -> Result<(), String> {
        let (Some(standby), Some(home)) = (&record.standby, self.home(record)) else {
            return Ok(());
        };
        let present = self.trees_on(home);
        let trees = self.trees();
        let is_lost = |tree: &Tree| standby.point.trees.contains(tree) && !present.contains(tree);
        match trees.iter().find(|tree| is_lost(tree)) {
            Some(tree) => Err(format!(
                "node {} no longer has volume {}",
                node_name(self.tables, home),
                tree.name()
            )),
            None => Ok(()),
        }
    }

    /// Returns whether a volume has the current data of another slot that still mounts it.
    pub(crate) fn is_used_by_other(&self, volume: &VolumeRecord) -> bool {
        volume.is_current && !self.slots.has_user(volume) && records::is_in_use(self.tables, volume)
    }
}

/// Returns the value of the label [`FAILOVER_AFTER`] with which some member makes this service's group fail over
/// automatically. All tasks of the group then need a lease, so that they stop on a node that is cut off.
pub(crate) fn group_lease<'a>(tables: &'a Tables, service: &str) -> Option<&'a String> {
    let group = Group::of(tables, service)?;
    let service_spec = group
        .members
        .iter()
        .find(|spec| spec.name.eq_ignore_ascii_case(service))?;
    group
        .members
        .iter()
        .filter(|spec| may_back_up(spec, service_spec))
        .find_map(|spec| spec.labels.get(FAILOVER_AFTER))
}

/// Like [`group_lease`], for a task on a node. A node that is too old would ignore the lease, so its tasks get none.
pub(crate) fn task_lease<'a>(tables: &'a Tables, task: &Task, node: NodeId) -> Option<&'a String> {
    let has_home = tables.service(task.service)?.spec.has_home();
    if has_home && tables.node(node)?.description.format_version >= FormatVersion::V9 {
        group_lease(tables, &task.service_name)
    } else {
        None
    }
}

/// Returns the record of a slot, or in a group those of all members.
pub(crate) fn backup_records_of<'a>(tables: &'a Tables, service: &str, slot: u64) -> Vec<&'a Arc<BackupRecord>> {
    if tables.backup_records().next().is_none() {
        return Vec::new();
    }
    match &members(tables, service)[..] {
        [] => tables.backup_record_of(service, slot).into_iter().collect(),
        members => members
            .iter()
            .flat_map(|name| tables.service_backup_records(name))
            .collect(),
    }
}

/// Returns the restore or failover of a slot or its group.
pub(crate) fn switch_of<'a>(tables: &'a Tables, service: &str, slot: u64) -> Option<&'a Switch> {
    backup_records_of(tables, service, slot)
        .into_iter()
        .find_map(|record| record.switch.as_ref())
}

/// Returns whether a directory among the trees is or contains this path of the host.
pub(crate) fn has_path<'a>(mut trees: impl Iterator<Item = &'a Tree>, wanted: &str) -> bool {
    trees.any(|tree| matches!(tree, Tree::Directory { path, .. } if Path::new(wanted).starts_with(path)))
}

/// Returns whether the record's last backup has only a symbolic link for this host path.
pub(crate) fn is_linked(record: &BackupRecord, path: &str) -> bool {
    let point = record.backup.as_ref();
    point.is_some_and(|point| is_among(&point.linked_paths, path))
}

pub(crate) fn is_among(paths: &[String], wanted: &str) -> bool {
    paths.iter().any(|path| Path::new(path) == Path::new(wanted))
}

/// Returns the paths of the trees that lie in a directory of the host.
pub(crate) fn paths_in<'a>(trees: &'a [Tree], directory: &'a str) -> impl Iterator<Item = &'a str> {
    trees.iter().filter_map(move |tree| match tree {
        Tree::Directory { path, .. } if lies_in(tree, directory) => Some(path.as_str()),
        Tree::Directory { .. } | Tree::Volume(_) => None,
    })
}

/// Returns whether `tree` is among the trees, or is a host directory inside one of them.
pub(crate) fn is_part_of(trees: &[Tree], tree: &Tree) -> bool {
    let is_inner = |outer: &Tree| matches!(outer, Tree::Directory { path, .. } if lies_in(tree, path));
    trees.contains(tree) || (is_bind(tree) && trees.iter().any(is_inner))
}

fn lies_in(tree: &Tree, directory: &str) -> bool {
    matches!(tree, Tree::Directory { path, .. } if Path::new(path).starts_with(directory))
}

/// Begins the name of a tree that is a bind mount, and not a volume.
const BIND_PREFIX: &str = "bind:";

/// Turns the target of a bind mount into a name without slashes. Different targets get different names.
fn escape_target(target: &str) -> String {
    target
        .trim_matches('/')
        .replace('%', "%25")
        .replace('-', "%2D")
        .replace('/', "-")
}

pub(crate) fn is_bind(tree: &Tree) -> bool {
    tree.name().starts_with(BIND_PREFIX)
}

/// Returns whether one of the trees has this name.
pub(crate) fn has_tree(trees: &[Tree], name: &str) -> bool {
    trees.iter().any(|tree| tree.name() == name)
}

/// Returns whether the node has an unfinished job that renames a volume of this name, to put restored data in its place
/// or to set the old data aside.
pub(crate) fn is_being_renamed(tables: &Tables, node: NodeId, name: &str) -> bool {
    tables
        .node_data_jobs(node)
        .any(|(_, job)| job.work.renames_trees() && has_tree(&job.trees, name))
}

/// Returns the node that has the slot's listed bind mounts, if the task waits for it.
pub(crate) fn home_of_binds(tables: &Tables, task: &Task) -> Option<NodeId> {
    let record = tables.backup_record_of(&task.service_name, task.slot)?;
    let service = tables
        .service_named(&record.service)
        .filter(|service| service.spec.labels.contains_key(SNAPSHOT_BINDS))?;
    let waits = record.switch.is_some() || wait_policy(tables, service, &task.spec) != WaitForVolumes::No;
    if waits { record.home } else { None }
}

/// Returns whether the slot's home has lost a volume that the standby copy still has.
pub(crate) fn lacks_volume(tables: &Tables, task: &Task) -> bool {
    let records = backup_records_of(tables, &task.service_name, task.slot);
    records
        .iter()
        .any(|record| BackedUpSlot::new(tables, record).check_complete(record).is_err())
}

/// Returns whether the labels ask for a standby copy of the task's slot or its group.
pub(crate) fn wants_standby(tables: &Tables, task: &Task) -> bool {
    let records = backup_records_of(tables, &task.service_name, task.slot);
    let mut services = records
        .iter()
        .filter_map(|record| tables.service_named(&record.service));
    services.any(|service| service.spec.labels.contains_key(STANDBY))
}

/// Returns whether the node is ready, or has yet to report to a new leader.
pub(crate) fn is_up(tables: &Tables, node: NodeId) -> bool {
    tables
        .node(node)
        .is_some_and(|node| matches!(node.status.state, NodeState::Ready | NodeState::Unknown))
}

/// Checks that a node can be given jobs.
pub(crate) fn check_node(tables: &Tables, id: NodeId) -> Result<&Arc<Node>, String> {
    let node = tables
        .node(id)
        .ok_or_else(|| format!("node {} has been removed", home_name(tables, id)))?;
    if !is_up(tables, id) {
        Err(format!("node {} is unreachable", display_name(node)))
    } else if node.description.format_version < FormatVersion::V9 {
        // Version 9 added backups and standby copies.
        Err(format!(
            "node {} runs an older version of shoald: upgrade it",
            display_name(node)
        ))
    } else {
        Ok(node)
    }
}

/// Returns a manager that can be given jobs: the preferred one if it can.
pub(crate) fn ready_manager(tables: &Tables, preferred: Option<NodeId>) -> Option<NodeId> {
    let is_ready = |id: &NodeId| check_node(tables, *id).is_ok_and(|node| node.manager.is_some());
    preferred
        .into_iter()
        .chain(tables.nodes().map(|node| node.id))
        .find(is_ready)
}
