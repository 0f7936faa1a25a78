//! Checks the backups and standby copies of a *group*: services that share data, and therefore one home node.
//!
//! A backup record belongs to one member, but its snapshots hold the *trees* (volumes and host directories) of all
//! members. A *switch*, which is a restore or a failover, must take all of them to the new node together.

use std::sync::Arc;

use shoal_proto::model::{
    BackupRecord, Confinement, Mount, MountKind, NodeId, ServiceSpec, Switch, SwitchCause, SwitchStage, Tree,
};
use shoal_syntax::label::{self, COMPOSE_CONTAINER, SNAPSHOT_BINDS, SNAPSHOT_SKIP};

use crate::labels::backups::bind_source;
use crate::limits::GROUP_TREES_MAX;
use crate::names::name_list;
use crate::store::mounts::{data_paths, paths_read_at_home};
use crate::volumes::advice::forget_command;
use crate::volumes::backed_up::{BackedUpSlot, backup_records_of, has_path, has_tree, is_among, is_bind, is_up};
use crate::volumes::groups::Group;
use crate::volumes::records::home_name;

impl<'a> BackedUpSlot<'a> {
    /// Returns the other records of the group. They copy the same data, so only one record switches at a time.
    pub(super) fn other_records(&self, record: &BackupRecord) -> Vec<&'a Arc<BackupRecord>> {
        let mut records = backup_records_of(self.tables, &record.service, record.slot);
        records.retain(|other| other.id != record.id);
        records
    }

    pub(super) fn check_no_other_switch(&self, record: &BackupRecord) -> Result<(), String> {
        for other in self.other_records(record) {
            if let Some(switch) = &other.switch {
                return Err(format!("a {} of {} is in progress", switch.activity(), other.subject()));
            }
        }
        Ok(())
    }

    /// Returns whether the group needs this record, or `None` without a group.
    pub(super) fn is_needed_by_group(&self, record: &BackupRecord) -> Option<bool> {
        if !self.slots.is_group() {
            return None;
        }
        // The record of the first slot covers the whole group. The record of another slot is needed only to restore the
        // backups that it made before the service joined the group.
        let may_have_backups = record.slot == 1 || record.backup.is_some();
        let has_backups = self.settings.backup.is_some() && may_have_backups;
        Some(has_backups || self.settings.standby.is_some())
    }

    /// Returns which volumes the jobs may touch if a user who is not an administrator has deployed the service. That
    /// includes the volumes that any member of the group may use.
    pub(super) fn confinement(&self) -> Option<Confinement> {
        let mut confinement = Confinement::from_labels(self.labels?)?;
        let of_members = self.specs().filter_map(|spec| Confinement::from_labels(&spec.labels));
        for name in of_members.flat_map(|member| member.allowed_volumes) {
            if !confinement.allowed_volumes.contains(&name) {
                confinement.allowed_volumes.push(name);
            }
        }
        Some(confinement)
    }

    /// Checks the number of trees in a group's snapshots. Admission cannot do that, because it sees only one service.
    pub(super) fn check_trees(&self) -> Result<(), String> {
        if !self.slots.is_group() {
            return Ok(());
        }
        match self.trees().len() {
            0 => Err(format!(
                "its group mounts no named local volume, and lists no bind mount in {SNAPSHOT_BINDS}"
            )),
            1..=GROUP_TREES_MAX => Ok(()),
            _ => Err(format!(
                "a snapshot can hold at most {GROUP_TREES_MAX} mounts of a group"
            )),
        }
    }

    /// Describes data of the group that its snapshots leave out, although the user has not chosen that.
    pub(crate) fn left_out_of_group(&self) -> Option<String> {
        // `foreign` lists the members that the user who deployed this service has no right to copy.
        if let Some(name) = self.foreign.first() {
            return Some(format!(
                "snapshots leave out service {name}, which a deployer's labels cannot act on: ask an administrator to set them"
            ));
        }
        let (spec, mount) = self.unlisted_binds(needs_copy).into_iter().next()?;
        if matches!(&mount.kind, MountKind::Bind { source, .. } if is_among(&self.linked_paths, source)) {
            return Some(format!(
                "snapshots leave out {} of {}, because {}",
                mount.target,
                spec.name,
                linked_advice()
            ));
        }
        Some(format!(
            "snapshots leave out {} of {}, so it has no copy, and the group cannot change nodes: list it in that \
             service's label {SNAPSHOT_BINDS}, or in {SNAPSHOT_SKIP} if it needs no copy",
            mount.target, spec.name
        ))
    }

    /// Returns a warning if a switch has changed nodes and a member reads a host path that was not copied. The member
    /// now sees the new node's files at that path.
    pub(super) fn read_from_new_node(&self, switch: &Switch) -> Option<String> {
        if switch.from == Some(switch.to.node) {
            return None;
        }
        let (spec, mount) = self.unlisted_binds(is_read_at_home).into_iter().next()?;
        Some(format!(
            "{} of {} was not copied, and shows the files of the new node: list it in that service's label \
             {SNAPSHOT_BINDS}, or in {SNAPSHOT_SKIP} if it needs no copy",
            mount.target, spec.name
        ))
    }

    /// Returns a warning if a switch has left out a host path that a member writes. A backup may hold it, if the labels
    /// have changed since.
    pub(super) fn path_left_out(&self, switch: &Switch) -> Option<String> {
        let mut specs: Vec<&ServiceSpec> = self.specs().collect();
        if specs.is_empty() {
            specs.extend(self.service.map(|service| &service.spec));
        }
        let mut paths = Vec::new();
        for (spec, mount) in self.unlisted_binds_of(&specs, is_written) {
            paths.push(format!("{} of {}", mount.target, spec.name));
        }
        if paths.is_empty() {
            return None;
        }
        if switch.cause != SwitchCause::Restore {
            return Some(format!(
                "the failover left out {}, which now shows the files of the new node: copy them from the old one",
                name_list(paths)
            ));
        }
        Some(format!(
            "the restore left out {}: if the backup has such a path, list it in its service's label {SNAPSHOT_BINDS} \
             and restore again, or else list it in {SNAPSHOT_SKIP}",
            name_list(paths)
        ))
    }

    /// Returns the members' bind mounts that are neither copied nor skipped, and whose source `matters`.
    fn unlisted_binds(&self, matters: fn(&ServiceSpec, &str) -> bool) -> Vec<(&ServiceSpec, &Mount)> {
        self.unlisted_binds_of(&self.specs().collect::<Vec<_>>(), matters)
    }

    fn unlisted_binds_of<'s>(
        &self,
        specs: &[&'s ServiceSpec],
        matters: fn(&ServiceSpec, &str) -> bool,
    ) -> Vec<(&'s ServiceSpec, &'s Mount)> {
        let mut skipped_sources = Vec::new();
        for &spec in specs {
            let skipped_paths = label::entries(&spec.labels, SNAPSHOT_SKIP);
            for mount in &spec.task.container.mounts {
                if let Some(source) = skipped_paths.iter().find_map(|path| bind_source(mount, path)) {
                    skipped_sources.push(source);
                }
            }
        }
        let trees = self.trees();
        let mut unlisted = Vec::new();
        for &spec in specs {
            let copied_paths = label::entries(&spec.labels, SNAPSHOT_BINDS);
            for mount in &spec.task.container.mounts {
                let MountKind::Bind { source, .. } = &mount.kind else {
                    continue;
                };
                // The trees hold the expanded form of a template, which would not match `source`, so check the label
                // instead.
                let is_listed_template =
                    source.contains("{{") && copied_paths.iter().any(|path| bind_source(mount, path).is_some());
                let is_in_tree = has_path(trees.iter(), source) && !is_among(&self.linked_paths, source);
                let is_copied_or_skipped = is_listed_template || is_in_tree || skipped_sources.contains(&source);
                if !is_copied_or_skipped && matters(spec, source) {
                    unlisted.push((spec, mount));
                }
            }
        }
        unlisted
    }

    /// Checks that a switch to another node leaves no member and none of their data behind.
    pub(super) fn check_takes_group(&self, record: &BackupRecord, switch: &Switch) -> Result<(), String> {
        let tables = self.tables;
        let Some(home) = record.home else { return Ok(()) };
        if home == switch.to.node {
            return Ok(());
        }
        if !self.slots.is_group() {
            return self.check_has_directories(switch);
        }
        // A recovery restores what there is. It holds the group until the user has given up the rest.
        if tables.node(home).is_none() && self.specs().all(|spec| tables.is_held_by_recovery(spec)) {
            return Ok(());
        }
        if let Some(problem) = self.left_out_of_group() {
            return Err(problem);
        }
        let group = Group::of(tables, &record.service);
        let mut homes = group.iter().flat_map(Group::homes);
        if let Some(other) = homes.find(|other| other.node != home) {
            return Err(format!(
                "the home of {} is another node: see shoal explain {0}",
                other.service
            ));
        }
        // The home has yet to send a last snapshot, which will hold every tree, so the copy need not be complete now.
        if switch.stage == SwitchStage::LastSync {
            return Ok(());
        }
        self.check_copy_is_complete(switch, home)
    }

    /// Checks that a failover without a last snapshot has every listed directory. `plan_failover` checks the volumes.
    fn check_has_directories(&self, switch: &Switch) -> Result<(), String> {
        if switch.cause == SwitchCause::Restore || switch.stage == SwitchStage::LastSync {
            return Ok(());
        }
        for tree in self.trees() {
            if let Tree::Directory { name, path } = &tree
                && is_bind(&tree)
                && !has_tree(&switch.point.trees, name)
                && !has_path(switch.point.trees.iter(), path)
            {
                return Err(format!(
                    "the copy lacks {path}; to go on without it, move it from the label {SNAPSHOT_BINDS} to {SNAPSHOT_SKIP}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that the copy to which the group switches has every tree that the group has on its home.
    fn check_copy_is_complete(&self, switch: &Switch, home: NodeId) -> Result<(), String> {
        let tables = self.tables;
        let trees = self.trees_on(home);
        let volumes = self.needed_volumes();
        let mut names = trees
            .iter()
            .map(Tree::name)
            .chain(volumes.iter().map(|volume| volume.name.as_str()));
        let Some(name) = names.find(|name| !has_tree(&switch.point.trees, name)) else {
            return Ok(());
        };
        let host = home_name(tables, home);
        let remedy = if switch.cause == SwitchCause::Restore && is_up(tables, home) {
            "restore it there, and then move the group".to_owned()
        } else if let Some(volume) = tables.copy_records(home, name).next() {
            format!("to go on without that volume: {}", forget_command(tables, volume))
        } else {
            format!("to go on without it, move it from the label {SNAPSHOT_BINDS} to {SNAPSHOT_SKIP}")
        };
        let name = trees.iter().find(|tree| tree.name() == name).map_or(name, display_name);
        Err(format!(
            "the copy lacks {name}, which its group has on {host}; {remedy}"
        ))
    }

    /// Names the data of the group that a restore has not replaced.
    pub(super) fn not_restored(&self, switch: &Switch) -> Option<String> {
        let trees = self.trees_on(switch.to.node);
        let kept: Vec<&str> = trees
            .iter()
            .filter(|tree| !has_tree(&switch.point.trees, tree.name()))
            .map(display_name)
            .collect();
        let is_partial = self.slots.is_group() && switch.cause == SwitchCause::Restore && !kept.is_empty();
        is_partial.then(|| {
            format!(
                "the backup lacks these, which keep their present data: {}",
                kept.join(", ")
            )
        })
    }
}

/// Says why a mounted path inside a backed-up directory is in no snapshot, and how to change that.
pub(super) fn linked_advice() -> String {
    format!(
        "the last snapshot lacks its files: if a symbolic link leads to them, mount the link's target instead, and list that in \
         the label {SNAPSHOT_BINDS}"
    )
}

/// Returns what messages call a tree: the name of a volume, or the path of a directory.
fn display_name(tree: &Tree) -> &str {
    match tree {
        Tree::Volume(name) => name,
        Tree::Directory { path, .. } => path,
    }
}

/// Returns whether the service must not start on another node without the data of a host path.
///
/// That is true for a path that it writes. For a path that it only reads, it is true only under `shoal compose`; other
/// services fail over without such a path, and get a warning.
fn needs_copy(spec: &ServiceSpec, source: &str) -> bool {
    let is_of_compose = spec.task.container.labels.contains_key(COMPOSE_CONTAINER);
    is_written(spec, source) || (is_of_compose && is_read_at_home(spec, source))
}

fn is_written(spec: &ServiceSpec, source: &str) -> bool {
    data_paths(&spec.task).any(|path| path == source)
}

fn is_read_at_home(spec: &ServiceSpec, source: &str) -> bool {
    paths_read_at_home(spec).any(|path| path == source)
}
