//! Finds the tasks that use the data of a backed-up slot, and checks whether its nodes can be given backup jobs.
//!
//! A *tree* is a volume or a host directory that is copied, and the *home* is the node that has the slot's current
//! data. A *group* is a set of services that share data. A *deployer* is a user who may change a stack but is not an
//! administrator, and a deployer's service is marked as *confined*.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    BackupRecord, CONFINED, DataJob, DataWork, Mount, MountKind, MovePhase, Node, NodeDescription, NodeId, Task,
    TaskId, TaskSpec, TaskState, Timestamp, Tree, VolumeRecord,
};

use crate::allowances::entry::check_labels_reach;
use crate::names::display_name;
use crate::predicates::is_live;
use crate::store::Tables;
use crate::store::mounts::{data_paths, local_mounts, overlap, volume_name};
use crate::volumes::backed_up::{BackedUpSlot, backup_records_of, check_node, has_path, has_tree, is_up};
use crate::volumes::{advice, groups, records};

impl<'a> BackedUpSlot<'a> {
    /// Returns whether a restore accepts a backup that lacks some trees. A group may have gained members since, and a
    /// recovery holds the service until the user has given up the rest.
    pub(super) fn accepts_partial_backup(&self) -> bool {
        self.is_held() || self.slots.is_group()
    }

    /// Returns whether a recovery keeps the service from starting.
    pub(super) fn is_held(&self) -> bool {
        self.service
            .is_some_and(|service| self.tables.is_held_by_recovery(&service.spec))
    }

    /// Returns whether this slot's `work` must wait for another job that uses the same repository.
    pub(super) fn is_blocked_by(&self, work: &DataWork, other: &DataJob) -> bool {
        let backup = self.settings.backup.as_ref();
        let has_retention = backup.is_some_and(|backup| !backup.keep.is_empty());
        other.issued_at.is_some() && waits_for(work, &other.work, has_retention)
    }

    /// Like [`Self::check_complete`], but also fails if the home has reported a fault of a volume, such as that it is
    /// missing. Snapshots use the weaker check, because an attempt makes the node look for the volume again.
    pub(crate) fn check_intact(&self, record: &BackupRecord) -> Result<(), String> {
        for volume in self.needed_volumes() {
            if let Some(fault) = volume.fault {
                return Err(advice::describe_fault(self.tables, &volume, fault));
            }
        }
        self.check_complete(record)
    }

    /// Returns the tasks that may be writing to the trees on a node, including those of other slots. In a group, every
    /// member's task counts as a writer.
    pub(super) fn writers_on(&self, record: &BackupRecord, node: NodeId) -> Vec<&'a Arc<Task>> {
        let mut trees = self.trees();
        // The standby copy may have the volumes of a service that has since left the group.
        if let Some(standby) = &record.standby {
            trees.extend(standby.point.trees.iter().cloned());
        }
        let is_member = |task: &Task| self.slots.is_group() && self.slots.has_task(task);
        let may_write = |task: &Task| is_member(task) || mounts_a_tree(self.tables, task, &trees, Access::Write);
        // An orphaned task is terminal, but its node has never confirmed that it stopped.
        let may_run = |task: &Task| !task.status.state.is_terminal() || task.status.state == TaskState::Orphaned;
        self.tables
            .node_tasks(node)
            .filter(|task| may_run(task) && may_write(task))
            .collect()
    }

    /// Like [`check_node`], and checks that a deployer's labels may act on the slot's tasks there. An older node would
    /// not check who owns a deployer's volumes.
    pub(super) fn check_node(&self, id: NodeId) -> Result<&'a Arc<Node>, String> {
        let node = check_node(self.tables, id)?;
        let is_confined = self.labels.is_some_and(|labels| labels.contains_key(CONFINED));
        if is_confined && node.description.format_version < FormatVersion::V10 {
            return Err(format!(
                "node {} is too old for a deployer's service: upgrade it",
                display_name(node)
            ));
        }
        if is_confined {
            // The tasks that the slots would get next are checked too, because during a canary they may have the
            // earlier spec.
            for task in self.active_tasks_on(id).chain(&self.slots.next) {
                let Some(service) = self.tables.service(task.service) else {
                    continue;
                };
                check_labels_reach(self.tables, service, task)?;
            }
        }
        Ok(node)
    }

    fn active_tasks_on(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        let tasks = self.tasks.iter().copied().map(Arc::as_ref);
        tasks.filter(move |task| task.node == Some(node) && !task.status.state.is_terminal())
    }

    /// Returns the tasks on a node in which the backup and snapshot commands of a deployer's service may run. Returns
    /// `None` for an administrator's service, whose commands are not restricted.
    pub(super) fn tasks_for_commands(&self, node: NodeId) -> Option<Vec<TaskId>> {
        let service = self
            .service
            .filter(|service| service.spec.labels.contains_key(CONFINED))?;
        let service_tasks = self.active_tasks_on(node).filter(|task| task.service == service.id);
        let allowed = service_tasks.filter(|task| check_labels_reach(self.tables, service, task).is_ok());
        Some(allowed.map(|task| task.id).collect())
    }

    /// Returns the slot's volumes that have left its home, with the restore or failover of a service that shares
    /// them. They have newer data than its own copies. One on a node that is down counts while another slot uses it.
    pub(super) fn departed_volumes(&self, record: &BackupRecord) -> Vec<Arc<VolumeRecord>> {
        if self.slots.is_group() || self.is_held() {
            return Vec::new();
        }
        let mut volumes = self.needed_volumes();
        volumes.retain(|volume| Some(volume.node) != record.home);
        volumes.retain(|volume| is_up(self.tables, volume.node) || self.is_shared(volume));
        volumes
    }

    /// Returns whether another slot uses the same copy.
    pub(super) fn is_shared(&self, volume: &VolumeRecord) -> bool {
        let mut users = self.tables.copy_records(volume.node, &volume.name);
        users.any(|other| self.is_used_by_other(other))
    }

    /// Returns the trees that a restore outside a recovery replaces.
    pub(super) fn trees_to_restore(&self, record: &BackupRecord) -> Vec<Tree> {
        let departed = self.departed_volumes(record);
        let mut trees = self.trees();
        trees.retain(|tree| departed.iter().all(|volume| volume.name != tree.name()));
        trees
    }

    /// Returns the nodes to which the other users of the slot's volumes on `home` would fail over, or have already moved.
    pub(super) fn nodes_of_sharers(&self, home: NodeId) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for next in &self.slots.next {
            for mount in local_mounts(&next.spec) {
                for volume in self.tables.copy_records(home, &mount.name(next)) {
                    if let Some(user) = &volume.user
                        && let Some(record) = self.tables.backup_record_of(&user.service_name, user.slot)
                        && self.is_used_by_other(volume)
                    {
                        nodes.extend(record.home);
                        nodes.extend(record.copies().map(|copy| copy.node));
                    }
                }
            }
        }
        nodes
    }

    /// Checks that the trees can be put on a node other than the home, without replacing the data of another slot.
    pub(super) fn check_names_free(&self, node: &Node, trees: &[Tree]) -> Result<(), String> {
        let mut records = trees
            .iter()
            .flat_map(|tree| self.tables.copy_records(node.id, tree.name()));
        if let Some(taken) = records.find(|volume| self.is_used_by_other(volume)) {
            let user = records::user_name(self.tables, taken);
            return Err(format!(
                "{user} has its own volume {} on {}",
                taken.name,
                display_name(node)
            ));
        }
        let is_other = |task: &Task| self.service.is_some() && !self.slots.has_task(task);
        let mut others = self
            .tables
            .node_tasks(node.id)
            .filter(|task| is_live(task) && is_other(task));
        if let Some(task) = others.find(|task| uses(self.tables, task, trees)) {
            return Err(format!(
                "task {} uses the same directory on {}",
                task.name(),
                display_name(node)
            ));
        }
        if let Some((replica, path)) = self.idle_replica_on(node.id, trees) {
            return Err(format!(
                "replica {} has its own data in {path} on {}: choose another node",
                replica.subject(),
                display_name(node)
            ));
        }
        let Some((service, path)) = self.other_owner(node.id, trees) else {
            return Ok(());
        };
        let remedy = if self.tables.service_named(service).is_some() {
            "give one of the two another path".to_owned()
        } else {
            format!(
                "give up that data with {}",
                groups::forget_command(self.tables, service, node.id)
            )
        };
        Err(format!(
            "service {service} has its own data in {path} on {}: choose another node, or {remedy}",
            display_name(node)
        ))
    }

    /// Returns another replica of the service whose home is the node, and its path that overlaps one of the
    /// directories. It may have been scaled away.
    fn idle_replica_on(&self, node: NodeId, trees: &[Tree]) -> Option<(&'a BackupRecord, &'a str)> {
        let own = self.service?;
        if self.is_held() || self.slots.is_group() {
            return None;
        }
        let path = written_paths(&own.spec.task).find(|written| overlaps_a_directory(trees, written))?;
        // The node is not this slot's home, so a record with that home is another slot's.
        let mut records = self.tables.service_backup_records(&own.spec.name);
        let replica = records.find(|record| record.home == Some(node))?;
        Some((replica, path))
    }

    /// Returns another service that has data on the node, and its path that overlaps one of the directories. It may be
    /// stopped or removed. A recovery has its own rules for such paths.
    fn other_owner(&self, node: NodeId, trees: &[Tree]) -> Option<(&'a str, &'a str)> {
        let own = self.service?;
        if self.is_held() {
            return None;
        }
        let overlaps = |written: &&str| overlaps_a_directory(trees, written);
        let is_other = |name: &String| {
            let is_member = self.slots.members.contains(name) || self.foreign.contains(name);
            !is_member && *name != own.spec.name
        };
        for home in self.tables.node_homes(node).filter(|home| is_other(&home.service)) {
            let found = match self.tables.service_named(&home.service) {
                Some(other) => written_paths(&other.spec.task).find(overlaps),
                None => home.paths.iter().map(String::as_str).find(overlaps),
            };
            if let Some(path) = found {
                return Some((&home.service, path));
            }
        }
        // Without a home, a service's tasks and backups show where its data is.
        let with_tasks = self
            .tables
            .node_tasks(node)
            .filter(|task| is_live(task) && task.slot > 0);
        let with_backups = self.tables.backup_records().filter(|record| record.home == Some(node));
        let names = with_tasks
            .map(|task| &task.service_name)
            .chain(with_backups.map(|record| &record.service));
        for other in names
            .filter(|name| is_other(name))
            .filter_map(|name| self.tables.service_named(name))
        {
            if let Some(path) = written_paths(&other.spec.task).find(overlaps) {
                return Some((&other.spec.name, path));
            }
        }
        None
    }

    /// Returns the phase of the slot's move to another node, or `None` if no move is in progress.
    pub(super) fn move_phase(&self) -> Option<MovePhase> {
        let next_task = self.next()?;
        let phase = self.tables.move_holding(next_task)?.phase;
        if phase.is_outcome() { None } else { Some(phase) }
    }
}

/// A backup waits for a drill only if it may prune what the drill downloads.
fn waits_for(work: &DataWork, running: &DataWork, has_retention: bool) -> bool {
    if let (DataWork::Backup { is_scheduled, .. }, DataWork::Drill { .. }) = (work, running) {
        return *is_scheduled && has_retention;
    }
    running.conflicts_with(work)
}

/// Returns whether an assigned task mounts one of the trees on its node.
pub(super) fn uses(tables: &Tables, task: &Task, trees: &[Tree]) -> bool {
    mounts_a_tree(tables, task, trees, Access::Any)
}

/// Returns whether the task mounts one of the trees, or can write to it through a mount of a parent directory.
pub(super) fn reaches(tables: &Tables, task: &Task, trees: &[Tree]) -> bool {
    uses(tables, task, trees) || written_paths(&task.spec).any(|written| overlaps_a_directory(trees, written))
}

/// Returns the host paths that a task writes to, through bind mounts or through volumes that bind them.
fn written_paths(spec: &TaskSpec) -> impl Iterator<Item = &str> {
    let volumes = local_mounts(spec).filter(|mount| mount.is_writable);
    data_paths(spec).chain(volumes.filter_map(|mount| mount.device.map(String::as_str)))
}

pub(super) fn overlaps_a_directory(trees: &[Tree], written: &str) -> bool {
    let overlaps = |tree: &Tree| matches!(tree, Tree::Directory { path, .. } if overlap(path, written));
    written != "/" && trees.iter().any(overlaps)
}

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Any,
    Write,
}

/// Returns whether the task mounts one of the trees with this access, as a volume or as a bind mount.
fn mounts_a_tree(tables: &Tables, task: &Task, trees: &[Tree], access: Access) -> bool {
    let Some(node) = task.node else { return false };
    let has_access = |is_writable: bool| is_writable || access == Access::Any;
    let has_volume = local_mounts(&task.spec).any(|mount| {
        let binds_a_directory = mount.device.is_some_and(|path| has_path(trees.iter(), path));
        let is_tree = binds_a_directory || has_tree(trees, &mount.name_on(tables, task, node));
        has_access(mount.is_writable) && is_tree
    });
    let mut mounts = task.spec.container.mounts.iter();
    has_volume || mounts.any(|mount| has_access(!mount.read_only) && binds_a_tree(task, mount, trees))
}

fn binds_a_tree(task: &Task, mount: &Mount, trees: &[Tree]) -> bool {
    let MountKind::Bind { source, .. } = &mount.kind else {
        return false;
    };
    // The source may be a template, which is expanded like a volume's name.
    let path = volume_name(task, &NodeDescription::default(), source);
    has_path(trees.iter(), &path)
}

/// Returns whether a task must not be sent to its node yet, because a restore or a failover has yet to put its data
/// in place there.
pub(crate) fn is_withheld(tables: &Tables, task: &Task) -> bool {
    let Some(node) = task.node else { return false };
    let is_unstarted = is_live(task) && task.status.state == TaskState::Assigned;
    is_unstarted
        && tables
            .node_data_jobs(node)
            .any(|(_, job)| job.work.renames_trees() && uses(tables, task, &job.trees))
}

/// Returns whether the task's slot or its group has a standby copy, complete or not.
pub(crate) fn has_standby(tables: &Tables, task: &Task) -> bool {
    backup_records_of(tables, &task.service_name, task.slot)
        .iter()
        .any(|record| record.copies().next().is_some())
}

/// Returns the records of the slots that use a repository.
pub(super) fn users_of<'a>(tables: &'a Tables, location: &'a str) -> impl Iterator<Item = &'a Arc<BackupRecord>> {
    tables
        .backup_records()
        .filter(move |record| record.repository.as_ref().is_some_and(|(to, _)| to == location))
}

/// Returns the record's home if it is down, disconnected or removed.
pub(super) fn unreachable_home(tables: &Tables, record: &BackupRecord) -> Option<NodeId> {
    record.home.filter(|home| !is_up(tables, *home))
}

/// Returns when the home became unreachable, if it is.
pub(super) fn lost_at(tables: &Tables, record: &BackupRecord, now: Timestamp) -> Option<Timestamp> {
    let home = unreachable_home(tables, record)?;
    let marked_at = tables.node(home).map_or(now, |node| node.status.since);
    Some(record.lost_at.unwrap_or(marked_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backup_that_prunes_waits_for_a_drill() {
        let drill = DataWork::Drill {
            service: "db".to_owned(),
            command: None,
        };
        let backup = |is_scheduled| DataWork::Backup {
            may_begin_series: false,
            is_scheduled,
        };
        assert!(waits_for(&backup(true), &drill, true));
        assert!(!waits_for(&backup(true), &drill, false));
        assert!(!waits_for(&backup(false), &drill, true));
        assert!(waits_for(&backup(false), &DataWork::Verify, false));
    }
}
