//! Decides from the volume records where a task with local volumes may run. A *copy* is a named volume on one node.
//!
//! A task goes to the node that has the volumes which its slot has written. If the slot has none, the task takes over a
//! copy that no service uses. `shoal.wait-for-volumes` says whether the task waits if that node cannot take it. A
//! *group* is a set of services that share data. Its tasks run only on one recorded node, the group's *home*.
//!
//! A *move* transfers a slot's volumes to another node. While it *holds* the slot, it overrides all this: the task may
//! run only on the node that has the move's authoritative copy (`Move::home`), even if that node is drained.
//!
//! A task always waits for its data on a node in maintenance, and starts there as soon as the node is back.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    Availability, Home, Move, MovePhase, Node, NodeId, NodeState, PlacementFilter, Service, ServiceSpec, Task,
    TaskReason, TaskSpec, TaskState, UpdateOrder, VolumeRecord, WaitForVolumes,
};
use shoal_syntax::label::{self, SLOTS_ON, STANDBY};

use super::candidate::Candidate;
use super::filter::{has_room_for, rejections};
use super::filter_reasons::FilterReason;
use super::split_data;
use crate::constraint::satisfies_all;
use crate::limits::VOLUME_RECORDS_MAX;
use crate::names::{display_name, node_name, task_name};
use crate::predicates::{
    ASSUMED_LOST, accepts_tasks, is_assumed_lost, is_awaited, is_in_maintenance, is_live, is_stopped, may_start_first,
};
use crate::store::mounts::{data_paths, file_paths, has_anonymous_volume, has_local_volumes, is_mounted, local_mounts};
use crate::store::{Slot, Tables, is_active, occupies};
use crate::volumes::advice::{self, give_up_home, locations};
use crate::volumes::backed_up::{home_of_binds, lacks_volume, switch_of, wants_standby};
use crate::volumes::evidence::Evidence;
use crate::volumes::groups::{self, Group, earlier_home, required_home};
use crate::volumes::lost;
use crate::volumes::lost_placement::collision;
use crate::volumes::records::{self, Records, is_on_one_node};
use crate::volumes::reports::is_being_moved;
use crate::volumes::waiting::wait_policy;

/// What its local volumes mean for an unassigned task.
#[derive(Debug)]
pub(super) enum VolumeAffinity<'a> {
    /// No node has data for the task.
    Anywhere,
    Node(DataNode<'a>),
    /// The task must not be assigned to any node now.
    Blocked {
        reason: String,
        remedy: String,
    },
}

/// The node that has a task's data.
#[derive(Debug)]
pub(super) struct DataNode<'a> {
    pub(super) node: &'a Node,
    /// The task waits if it does not fit on the node.
    pub(super) is_required: bool,
    /// The copies belong to no service yet.
    pub(super) is_takeover: bool,
    pub(super) copies: Records,
    /// The move that holds the slot.
    held_by: Option<&'a Move>,
    tie: Tie<'a>,
}

/// What ties a task to a node.
#[derive(Debug, Clone, Copy)]
enum Tie<'a> {
    /// The named volumes in [`DataNode::copies`], or bind mounts if there are none.
    Mounts,
    /// The anonymous volumes of the slot's last task, which this task takes over.
    AnonymousVolumes,
    /// The volumes that the task only reads, and that another has written.
    ReadVolumes,
    /// The home of the task's group.
    Home(&'a Home),
    /// The data from when the slot ran in Docker.
    Migration,
}

impl<'a> VolumeAffinity<'a> {
    /// Returns where the task may run, or why it must wait.
    pub(super) fn for_task(tables: &'a Tables, task: &Task) -> Self {
        let Some(service) = tables.service(task.service) else {
            return Self::Anywhere;
        };
        let is_global = task.slot == 0;
        if is_global {
            return Self::Anywhere;
        }
        let held_by = tables
            .move_holding(task)
            .filter(|holder| tables.node(holder.home).is_some());
        // A switch replaces the slot's data, as in a restore or a failover. No task may start while it keeps the slot
        // stopped.
        if let Some(switch) = switch_of(tables, &task.service_name, task.slot).filter(|switch| switch.stops_slot()) {
            return *Self::blocked(
                format!("a {} is replacing its data", switch.activity()),
                "see shoal backup status",
            );
        }
        let has_binds = || {
            home_of_binds(tables, task)
                .or_else(|| node_of_paths(tables, task))
                .is_some()
        };
        let is_tied = service.spec.has_home() || service.spec.labels.contains_key(SLOTS_ON);
        if held_by.is_none() && !is_tied && !has_local_volumes(&task.spec) && !has_binds() {
            return Self::Anywhere;
        }
        let search = Search {
            tables,
            service,
            task,
            policy: wait_policy(tables, service, &task.spec),
        };
        let found = match held_by {
            Some(holder) => search.find_data_of_move(holder),
            None if service.spec.has_home() => search.find_home(),
            None => search.find_data(),
        };
        found
            .and_then(|found| search.check_start(found))
            .unwrap_or_else(|blocked| *blocked)
    }

    fn blocked(reason: String, remedy: impl Into<String>) -> Box<Self> {
        Box::new(Self::Blocked {
            reason,
            remedy: remedy.into(),
        })
    }
}

/// The search for one task's data. Its steps fail with [`VolumeAffinity::Blocked`].
struct Search<'a, 't> {
    tables: &'a Tables,
    service: &'a Service,
    task: &'t Task,
    policy: WaitForVolumes,
}

/// The error of a search: always a [`VolumeAffinity::Blocked`].
type Blocked<'a> = Box<VolumeAffinity<'a>>;

/// The node with the task's data, `None` if no node has any, or `Err` if the task must wait.
type Found<'a> = Result<Option<DataNode<'a>>, Blocked<'a>>;

impl<'a> Search<'a, '_> {
    /// Returns whether the task waits for the node that has its data, instead of starting elsewhere without it.
    fn waits_for_data(&self) -> bool {
        self.policy != WaitForVolumes::No
    }

    /// Removes the copies on removed nodes, unless the task waits for those too.
    fn relevant_copies(&self, mut copies: Records) -> Records {
        copies.retain(|copy| self.policy == WaitForVolumes::Always || self.tables.node(copy.node).is_some());
        copies
    }

    /// Blocks a task that would start with an empty volume although its slot has a standby copy. The volume was removed
    /// or forgotten, so the standby copy may be all that is left of its data.
    fn check_no_standby(&self) -> Result<(), Blocked<'a>> {
        if wants_standby(self.tables, self.task)
            && let Some(remedy) = advice::standby_remedy(self.tables, self.task)
        {
            let remedy =
                format!("{remedy}; to start with an empty volume and set the copy aside, remove the label {STANDBY}");
            return Err(VolumeAffinity::blocked(
                "only its standby copy has its data".to_owned(),
                remedy,
            ));
        }
        Ok(())
    }

    /// Finds the data of a slot that has neither a home nor a move. The first of these that exists decides:
    ///
    /// 1. the node on which the slot ran before its migration from Docker;
    /// 2. its own volumes;
    /// 3. the bind mounts that its snapshots include;
    /// 4. other host paths that it writes, on an earlier home or on a node in maintenance, or that a recovery has placed;
    /// 5. unused copies that it can take over;
    /// 6. its anonymous volumes;
    /// 7. the volumes that it only reads;
    /// 8. its volumes that this spec does not mount.
    fn find_data(&self) -> Found<'a> {
        let slot_copies = self.relevant_copies(records::needed_by(self.tables, self.task));
        if let Some(found) = self.node_of_migration(&slot_copies) {
            return Ok(Some(found));
        }
        if !slot_copies.is_empty() {
            return self.node_of_own_volumes(slot_copies);
        }
        if let Some(id) = home_of_binds(self.tables, self.task) {
            return self.node_of_bind_mounts(id);
        }
        if let Some(node) = node_of_paths(self.tables, self.task).and_then(|node| self.tables.node(node))
            && (is_awaited(node) || self.will_fit(node))
        {
            return Ok(Some(DataNode::new(node, Records::new(), Tie::Mounts)));
        }
        let unused = self.unused_copies();
        if !unused.is_empty() {
            self.check_unambiguous(&unused)?;
            return Ok(self.node_of_newest(unused)?.map(|found| DataNode {
                is_takeover: true,
                ..found
            }));
        }
        self.check_no_standby()?;
        if let Some(node) = self.node_of_anonymous_volumes() {
            let is_required = self.waits_for_data() || is_awaited(node) || self.will_fit(node);
            return Ok(Some(DataNode {
                is_required,
                ..DataNode::new(node, Records::new(), Tie::AnonymousVolumes)
            }));
        }
        if let Some(found) = self.node_of_read_volumes() {
            return Ok(Some(found));
        }
        self.node_of_unmounted_volumes()
    }

    /// Returns the node with the volumes that the slot has written. Whatever its policy says, the task waits for that
    /// node if it will soon fit there.
    fn node_of_own_volumes(&self, slot_copies: Records) -> Found<'a> {
        self.check_together(&slot_copies)?;
        if lacks_volume(self.tables, self.task) {
            self.check_no_standby()?;
        }
        let Some(mut found) = self.node_of_newest(slot_copies)? else {
            return Ok(None);
        };
        found.is_required = found.is_required || self.will_fit(found.node);
        Ok(Some(found))
    }

    /// Ties the task to node `id`, which has its bind mounts. Blocks it if that node has been removed.
    fn node_of_bind_mounts(&self, id: NodeId) -> Found<'a> {
        if lacks_volume(self.tables, self.task) {
            self.check_no_standby()?;
        }
        let no_copies = Records::new();
        self.check_together(&no_copies)?;
        let Some(node) = self.tables.node(id) else {
            let reason = format!("its bind mounts are on the removed node {id}");
            return Err(VolumeAffinity::blocked(reason, self.give_up_advice(&no_copies)));
        };
        Ok(Some(DataNode::new(node, no_copies, Tie::Mounts)))
    }

    /// Prefers the node with the slot's other volumes, in case a later spec mounts them together.
    fn node_of_unmounted_volumes(&self) -> Found<'a> {
        let mut unmounted_copies = records::slot_data(self.tables, self.task);
        unmounted_copies.retain(|copy| self.tables.node(copy.node).is_some());
        Ok(self.node_of_newest(unmounted_copies)?.map(|found| DataNode {
            is_required: false,
            ..found
        }))
    }

    /// Returns the node with the data that the task only reads. Without a home, the task waits for that node only if its
    /// slot has run there and will soon be able to again.
    fn node_of_read_volumes(&self) -> Option<DataNode<'a>> {
        let Self { tables, task, .. } = *self;
        let node = tables.node(records::node_of_read_data(tables, task)?)?;
        let last = records::last_started(tables, (task.service, Slot::of(task)));
        let has_run_there = last.is_some_and(|last| last.node == Some(node.id));
        Some(DataNode {
            is_required: has_run_there && (is_awaited(node) || self.will_fit(node)),
            ..DataNode::new(node, Records::new(), Tie::ReadVolumes)
        })
    }

    /// Returns the node on which the slot ran in Docker, which the label [`SLOTS_ON`] lists as `SLOT=NODE`.
    ///
    /// The label applies until this service has volume records of its own. The records of an earlier service with the
    /// same name do not count, because they date from before the migration was reverted. The slot's first task waits
    /// for the node; a later one does so only while the node is in maintenance.
    fn node_of_migration(&self, slot_copies: &Records) -> Option<DataNode<'a>> {
        let Self { tables, task, .. } = *self;
        let prefix = format!("{}=", task.slot);
        let entries = label::entries(&self.service.spec.labels, SLOTS_ON);
        let id = entries.iter().find_map(|entry| entry.strip_prefix(&prefix))?;
        let node = tables.node(id.parse().ok()?)?;
        let is_recorded = slot_copies
            .iter()
            .flat_map(|copy| &copy.user)
            .any(|user| user.service == task.service);
        if is_recorded || home_of_binds(tables, task).is_some() {
            return None;
        }
        let is_first = records::last_started(tables, (task.service, Slot::of(task))).is_none();
        let is_required = is_first || is_in_maintenance(node);
        Some(DataNode {
            is_required,
            ..DataNode::new(node, Records::new(), Tie::Migration)
        })
    }

    /// Returns the node of the slot's last task, if this one is the first to take its anonymous volumes over.
    fn node_of_anonymous_volumes(&self) -> Option<&'a Node> {
        let Self { tables, task, .. } = *self;
        if !has_anonymous_volume(&task.spec) {
            return None;
        }
        let last = records::last_started(tables, (task.service, Slot::of(task)))?;
        let node = tables.node(last.node?)?;
        let is_first_takeover = !has_anonymous_volume(&last.spec);
        let can_take_over = is_first_takeover && satisfies_all(&task.spec.placement.constraints, node);
        can_take_over.then_some(node)
    }

    /// Returns the home of the task's group, once no member runs on another node.
    fn find_home(&self) -> Found<'a> {
        let Self { tables, task, .. } = *self;
        if lacks_home(tables, task) {
            // The reconciler of homes has stored its problem and its remedy in the task's error, separated by a
            // semicolon.
            let (reason, remedy) = task.status.error.split_once("; ").unwrap_or((&task.status.error, ""));
            return Err(VolumeAffinity::blocked(reason.to_owned(), remedy));
        }
        let Some(home) = tables.home_of(&task.service_name) else {
            return Err(VolumeAffinity::blocked(
                "its home has not been chosen yet".to_owned(),
                NO_REMEDY,
            ));
        };
        let Some(node) = tables.node(home.node) else {
            let reason = format!(
                "its home is the removed node {}{}",
                home.hostname,
                advice::sharers(tables, &home.service)
            );
            let remedy = advice::join([advice::remedy(tables, task), Some(give_up_home(tables, home))]);
            return Err(VolumeAffinity::blocked(
                reason,
                format!("if the host still has the data, join it again first; {remedy}"),
            ));
        };
        self.check_not_pruned(node)?;
        let slot_copies = records::needed_by(tables, task);
        let group = Group::of(tables, &task.service_name);
        if let Some(group) = &group {
            self.check_earlier_spec(group, node)?;
        }
        if lacks_volume(tables, task) {
            self.check_no_standby()?;
        }
        if let Some(away) = group.and_then(|group| self.member_away_from(&group, node.id)) {
            return Err(VolumeAffinity::blocked(
                format!("waiting for task {} to stop on another node", away.id),
                NO_REMEDY,
            ));
        }
        Ok(Some(DataNode::new(node, slot_copies, Tie::Home(home))))
    }

    /// Blocks a task that would create a volume, if the running release (a stack deployment) removes its service. The
    /// services that remain no longer form a group with it, and may have been given another home.
    fn check_not_pruned(&self, home: &Node) -> Result<(), Blocked<'a>> {
        let Self { tables, task, .. } = *self;
        if !groups::is_pruned(tables, &self.service.spec) {
            return Ok(());
        }
        for mount in local_mounts(&task.spec).filter(|mount| mount.is_writable) {
            let name = mount.name(task);
            let has_data = tables
                .copy_records(home.id, &name)
                .any(|record| records::has_data(record));
            if !has_data {
                let reason = "the running release removes its service, so it creates no volume".to_owned();
                return Err(VolumeAffinity::blocked(reason, NO_REMEDY));
            }
        }
        Ok(())
    }

    /// Blocks a task whose spec is older than the one for which the home was chosen, if it mounts data on another node.
    fn check_earlier_spec(&self, group: &Group<'_>, home: &Node) -> Result<(), Blocked<'a>> {
        let Self { tables, task, .. } = *self;
        let newest = group.members.iter().find(|spec| spec.name == task.service_name);
        let Some(newest) = newest.filter(|spec| spec.task.container.mounts != task.spec.container.mounts) else {
            return Ok(());
        };
        let spec = ServiceSpec {
            task: TaskSpec::clone(&task.spec),
            ..ServiceSpec::clone(newest)
        };
        let this_task_alone = Group {
            tables,
            members: vec![&spec],
        };
        match Evidence::gather(&this_task_alone, None) {
            Ok(evidence) if !evidence.allows(home.id) => {
                let reason = format!("{}, but its new home is {}", evidence.locations(), display_name(home));
                Err(VolumeAffinity::blocked(reason, "finish the update, or roll it back"))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns a task of the group that may still run on an earlier home.
    fn member_away_from(&self, group: &Group<'a>, home: NodeId) -> Option<&'a Arc<Task>> {
        let tables = self.tables;
        // A member that a release has yet to update may still run elsewhere with its old spec, so it is not awaited.
        let has_latest_spec =
            |service: &&Arc<Service>| groups::awaited_spec(tables, service.spec.stack(), &service.spec.name).is_none();
        let mut tasks = group
            .services()
            .filter(has_latest_spec)
            .flat_map(|service| tables.service_tasks(service.id));
        tasks.find(|task| task.node != Some(home) && !is_stopped(tables, task))
    }

    /// Returns the node of the copy that was recorded last.
    fn node_of_newest(&self, mut copies: Records) -> Found<'a> {
        let Some(id) = copies.iter().max_by_key(|copy| copy.meta.version).map(|copy| copy.node) else {
            return Ok(None);
        };
        copies.retain(|copy| copy.node == id);
        let Some(node) = self.tables.node(id) else {
            let remedy = format!(
                "if the host still has the data, join it again first; {}",
                self.give_up_advice(&copies)
            );
            return Err(VolumeAffinity::blocked(self.locations(&copies), remedy));
        };
        Ok(Some(DataNode {
            is_required: self.waits_for_data() || is_awaited(node),
            ..DataNode::new(node, copies, Tie::Mounts)
        }))
    }

    /// Returns the copies that the task may take over. Its constraints choose among them.
    fn unused_copies(&self) -> Records {
        let Self { tables, task, .. } = *self;
        let written = local_mounts(&task.spec).filter(|mount| mount.is_writable);
        let unused = written.flat_map(|mount| records::unused_copies(tables, task, &mount.name(task)));
        let copies = self.relevant_copies(unused.collect());
        let is_allowed = |copy: &&Arc<VolumeRecord>| {
            tables
                .node(copy.node)
                .is_none_or(|node| satisfies_all(&task.spec.placement.constraints, node))
        };
        let allowed: Records = copies.iter().filter(is_allowed).cloned().collect();
        if allowed.is_empty() && self.policy == WaitForVolumes::Always {
            copies
        } else {
            allowed
        }
    }

    /// Blocks the task if its data, which includes these copies, is spread over several nodes.
    fn check_together(&self, slot_copies: &Records) -> Result<(), Blocked<'a>> {
        if self.waits_for_data()
            && let Some(split) = split_data::find(self.tables, self.task, slot_copies)
        {
            return Err(VolumeAffinity::blocked(split.reason, split.remedy));
        }
        Ok(())
    }

    /// Blocks the task if several nodes have a copy that it could take over.
    fn check_unambiguous(&self, copies: &Records) -> Result<(), Blocked<'a>> {
        if !self.waits_for_data() || is_on_one_node(copies) {
            return Ok(());
        }
        let describe = |copy: &Arc<VolumeRecord>| format!("{} on {}", copy.name, advice::location(self.tables, copy));
        let mut candidates: Vec<String> = copies.iter().map(describe).collect();
        candidates.sort();
        let reason = format!(
            "several nodes have a volume that may hold its data: {}",
            candidates.join(", ")
        );
        let remedy = format!(
            "compare them with shoal volume ls --swarm, and forget all but the right one: {}",
            advice::forget_commands(self.tables, copies)
        );
        Err(VolumeAffinity::blocked(reason, remedy))
    }

    /// Returns whether the node is neither lost nor drained, and has room once the slot's earlier tasks have stopped.
    fn will_fit(&self, node: &Node) -> bool {
        let tables = self.tables;
        let mut load = tables.load(node.id);
        let mut service_tasks = tables.active_on(self.task.service, node.id);
        for earlier in self.earlier_tasks(node.id).filter(|task| occupies(task)) {
            load.subtract(earlier);
            if earlier.service == self.task.service && is_active(earlier) {
                service_tasks -= 1;
            }
        }
        let candidate = Candidate {
            service_tasks,
            ..Candidate::new(tables, node, Some(&load))
        };
        node.spec.availability != Availability::Drain
            && rejections(self.task, &candidate).all(|reason| reason.is_temporary())
    }

    /// Returns the slot's other tasks on the node, and those of removed services that use its data.
    fn earlier_tasks(&self, node: NodeId) -> impl Iterator<Item = &'a Arc<Task>> {
        let Self { tables, task, .. } = *self;
        let names: BTreeSet<String> = local_mounts(&task.spec)
            .map(|mount| mount.name_on(tables, task, node))
            .collect();
        let has_home = self.service.spec.has_home();
        tables.node_tasks(node).filter(move |other| {
            if other.service == task.service {
                return other.slot == task.slot && other.job_iteration == task.job_iteration;
            }
            if tables.service(other.service).is_some() {
                return false;
            }
            let shares_volume =
                local_mounts(&other.spec).any(|mount| names.contains(&mount.name_on(tables, other, node)));
            let shares_home_data = || has_home && groups::write_same_data(&task.spec, &other.spec);
            shares_volume || shares_home_data()
        })
    }

    /// Returns the node that has the authoritative copy of the move that holds the slot, or why the task must wait.
    fn find_data_of_move(&self, holder: &'a Move) -> Found<'a> {
        let Self { tables, task, .. } = *self;
        let Some(node) = tables.node(holder.home) else {
            return Ok(None);
        };
        let volumes = holder.subject.volumes().join(", ");
        let is_in_use = tables
            .slot_tasks((task.service, Slot::of(task)))
            .iter()
            .any(|task| !is_stopped(tables, task));
        let subject = if holder.subject.members().is_empty() {
            format!("its volume {volumes}")
        } else {
            "its group".to_owned()
        };
        let on_home = |reason| format!("{subject} is on {}, but {reason}", display_name(node));
        let is_copying_while_in_use = is_in_use && holder.phase < MovePhase::Stopping;
        let is_copying = holder.phase == MovePhase::Stopping || is_copying_while_in_use;
        let reason = if is_copying {
            format!("{subject} is being moved to {}", node_name(tables, holder.target))
        } else if is_in_use {
            on_home("another task of its slot has not stopped")
        } else if holder.phase.is_outcome() && holder.awaits(holder.home) {
            on_home("that node has not cleaned up after a move")
        } else {
            return self.held_data(holder, node);
        };
        Err(VolumeAffinity::blocked(reason, SEE_MOVES))
    }

    /// Returns the slot's data on `node`, where a move holds it. Blocks a task that also waits for data elsewhere.
    fn held_data(&self, holder: &'a Move, node: &'a Node) -> Found<'a> {
        let Self { tables, task, .. } = *self;
        if self.service.spec.has_home() {
            // A release may have changed the mounts since the move began, so the checks of the home apply too.
            self.find_home()?;
        }
        let needed = self.relevant_copies(records::needed_by(tables, task));
        if self.waits_for_data() && needed.iter().any(|copy| copy.node != node.id) {
            return Err(VolumeAffinity::blocked(self.locations(&needed), SEE_MOVES));
        }
        let mut copies = records::slot_data(tables, task);
        copies.retain(|copy| copy.node == node.id);
        Ok(Some(DataNode {
            held_by: Some(holder),
            ..DataNode::new(node, copies, Tie::Mounts)
        }))
    }

    /// Checks that nothing else uses the data, and that the task's volumes can be recorded.
    fn check_start(&self, found: Option<DataNode<'a>>) -> Result<VolumeAffinity<'a>, Blocked<'a>> {
        let Self { tables, task, .. } = *self;
        // A task that does not stay with its own data may create a volume or take one over, which must be recorded.
        let stays_with_own_data = found
            .as_ref()
            .is_some_and(|found| found.is_required && !found.is_takeover);
        let has_unrecorded_volumes =
            found.as_ref().is_none_or(|found| found.copies.is_empty()) && has_local_volumes(&task.spec);
        let needs_record = !stays_with_own_data || has_unrecorded_volumes;
        if needs_record && tables.volume_record_count() >= VOLUME_RECORDS_MAX {
            let reason = format!("the swarm has reached its limit of {VOLUME_RECORDS_MAX} volume records");
            return Err(VolumeAffinity::blocked(
                reason,
                "remove or forget unused volumes: see shoal volume ls --swarm",
            ));
        }
        if !stays_with_own_data && let Some(earlier) = self.task_kept_by_drain() {
            return Err(VolumeAffinity::blocked(
                format!("waiting for task {} to stop", earlier.id),
                NO_REMEDY,
            ));
        }
        let Some(found) = found else {
            return Ok(VolumeAffinity::Anywhere);
        };
        self.check_not_in_use(&found)?;
        Ok(VolumeAffinity::Node(found))
    }

    /// Blocks the task while a move or an earlier task still uses the data that was found.
    fn check_not_in_use(&self, found: &DataNode<'a>) -> Result<(), Blocked<'a>> {
        let Self { tables, task, .. } = *self;
        let mounted: Records = found
            .copies
            .iter()
            .filter(|copy| is_mounted(tables, task, copy))
            .cloned()
            .collect();
        let may_be_in_use = !mounted.is_empty() || matches!(found.tie, Tie::Home(_) | Tie::AnonymousVolumes);
        // `find_data_of_move` has already checked a slot that a move holds.
        if found.held_by.is_some() || !may_be_in_use || found.node.status.state == NodeState::Down {
            return Ok(());
        }
        if mounted.iter().any(|copy| is_being_moved(tables, copy)) {
            let reason = format!("{}, but a move of it has not finished", self.locations(&mounted));
            return Err(VolumeAffinity::blocked(reason, SEE_MOVES));
        }
        if let Some(earlier) = self
            .earlier_tasks(found.node.id)
            .find(|earlier| self.must_wait_for(earlier))
        {
            let may_start_there = accepts_tasks(found.node) || is_in_maintenance(found.node);
            let will_get_turn = || !is_live(earlier) || self.will_fit(found.node);
            let is_worth_waiting = may_start_there && will_get_turn();
            if is_worth_waiting {
                if let Some(mount) = collision(tables, task, found.node, &[]) {
                    let reason = format!("{}, but {}", found.location(tables, &mounted), mount.detail());
                    return Err(VolumeAffinity::blocked(reason, mount.remedy()));
                }
                let reason = format!(
                    "{}: waiting for task {} to stop",
                    found.location(tables, &mounted),
                    earlier.id
                );
                return Err(VolumeAffinity::blocked(reason, NO_REMEDY));
            }
        }
        Ok(())
    }

    /// Returns whether the task must not be assigned to the node on which an earlier one has its volumes.
    fn must_wait_for(&self, earlier: &Task) -> bool {
        if is_stopped(self.tables, earlier) {
            return false;
        }
        if earlier.service != self.task.service {
            return true;
        }
        let spec = &self.service.spec;
        let may_overlap = [&spec.update, &spec.rollback]
            .iter()
            .any(|config| config.order == UpdateOrder::StartFirst);
        // A live earlier task may overlap with this one only in a start-first update. If the earlier task is stopping,
        // this one may be assigned as long as it is only being prepared, because the restart reconciler holds its
        // start.
        if is_live(earlier) {
            !may_overlap
        } else {
            self.task.desired > TaskState::Ready
        }
    }

    /// Returns the task that a drain has kept running for its data, if its replacement must not overlap with it.
    fn task_kept_by_drain(&self) -> Option<&'a Arc<Task>> {
        let Self { tables, task, .. } = *self;
        if task.desired <= TaskState::Ready || may_start_first(self.service, &task.spec) {
            return None;
        }
        let is_drained = |node| {
            tables
                .node(node)
                .is_some_and(|node| node.spec.availability == Availability::Drain)
        };
        let mut tasks = tables.slot_tasks((task.service, Slot::of(task))).into_iter();
        tasks.find(|earlier| earlier.node.is_some_and(is_drained) && !is_stopped(tables, earlier))
    }

    fn locations(&self, copies: &Records) -> String {
        locations(self.tables, copies)
    }

    /// Tells the user how to start the task without these copies.
    fn give_up_advice(&self, copies: &Records) -> String {
        advice::join([
            advice::remedy(self.tables, self.task),
            Some(advice::give_up(self.tables, copies)),
        ])
    }
}

/// The remedy for a wait that needs no action from the user.
const NO_REMEDY: &str = "";
const SEE_MOVES: &str = "see shoal move ls";

/// Returns the node on which the slot has written to host paths, if that was its home or is in maintenance, or the node
/// that got them in a recovery.
fn node_of_paths(tables: &Tables, task: &Task) -> Option<NodeId> {
    if let Some(node) = node_of_recovered_paths(tables, task) {
        return Some(node);
    }
    let writes_host_paths = data_paths(&task.spec).next().is_some();
    if !writes_host_paths {
        return None;
    }
    if let Some(node) = earlier_home(tables, task) {
        return Some(node);
    }
    let last_task = records::last_started(tables, (task.service, Slot::of(task)))?;
    let node = tables.node(last_task.node?)?;
    if is_in_maintenance(node) { Some(node.id) } else { None }
}

/// Returns the node that got the slot's host paths or given-up volumes in a recovery, unless the slot has since run on another.
fn node_of_recovered_paths(tables: &Tables, task: &Task) -> Option<NodeId> {
    let node = lost::node_of_paths(tables, tables.service(task.service)?, task.slot)?;
    let last_task = records::last_started(tables, (task.service, Slot::of(task)));
    let last_node = last_task.and_then(|last| tables.node(last.node?));
    let has_moved = last_node.is_some_and(|last| last.id != node);
    let has_data = file_paths(&task.spec).next().is_some() || has_local_volumes(&task.spec);
    (has_data && !has_moved).then_some(node)
}

/// Returns whether the reconciler of homes has found none for the task.
pub(super) fn lacks_home(tables: &Tables, task: &Task) -> bool {
    task.status.stored_reason == Some(TaskReason::NoHome)
        && tables
            .service(task.service)
            .is_some_and(|service| service.spec.has_home())
        && tables.move_holding(task).is_none()
}

impl<'a> DataNode<'a> {
    fn new(node: &'a Node, copies: Records, tie: Tie<'a>) -> Self {
        Self {
            node,
            is_required: true,
            is_takeover: false,
            copies,
            held_by: None,
            tie,
        }
    }

    /// Says what the task has on the node.
    fn location(&self, tables: &Tables, copies: &Records) -> String {
        let host = display_name(self.node);
        if !copies.is_empty() {
            return locations(tables, copies);
        }
        if self.held_by.is_some() {
            return format!("a move keeps it on {host}");
        }
        match self.tie {
            Tie::Mounts => format!("its bind mounts are on {host}"),
            Tie::AnonymousVolumes => format!("its anonymous volumes are on {host}"),
            Tie::ReadVolumes => format!("the volumes that it reads are on {host}"),
            Tie::Home(_) => format!("its home is {host}"),
            Tie::Migration => format!("its data from Docker is on {host}"),
        }
    }

    /// Returns whether the task goes to the node despite this rejection. Maintenance never keeps a task from its data.
    /// Nor does a drain or a pause while a move holds the slot, because a failed move must restart the task that it
    /// stopped.
    pub(super) fn overrides(&self, reason: &FilterReason<'_>) -> bool {
        let is_unavailable = matches!(reason, FilterReason::Drained | FilterReason::Paused);
        let is_restarted_by_move = self.held_by.is_some() && is_unavailable;
        *reason == FilterReason::Maintenance || is_restarted_by_move
    }

    /// Returns whether the task lacks a host port, and will fit once the earlier tasks of its slot have stopped.
    fn awaits_own_port(&self, tables: &Tables, task: &Task) -> bool {
        let mut candidate = Candidate::for_service(tables, self.node, task.service);
        if !rejections(task, &candidate).any(|reason| matches!(reason, FilterReason::HostPort { .. })) {
            return false;
        }
        for earlier in tables.slot_tasks((task.service, Slot::of(task))) {
            if earlier.node == Some(self.node.id) && occupies(earlier) {
                candidate.load.to_mut().subtract(earlier);
            }
        }
        rejections(task, &candidate).all(|reason| self.overrides(&reason))
    }

    /// Explains why the task is unassigned, once the node has rejected it.
    pub(super) fn reason(&self, tables: &Tables, task: &Task) -> String {
        let candidate = Candidate::for_service(tables, self.node, task.service);
        let obstacle = match rejections(task, &candidate).find(|reason| !self.overrides(reason)) {
            Some(FilterReason::Down) if is_assumed_lost(self.node) => format!("which is {ASSUMED_LOST}"),
            Some(FilterReason::HostPort { port, .. }) if self.awaits_own_port(tables, task) => {
                format!("where its previous task still has port {port}")
            }
            Some(FilterReason::DaemonAway) => "whose daemon is away".to_owned(),
            Some(reason) if reason.filter() == PlacementFilter::Ready => format!("which is {}", reason.detail()),
            Some(reason) => format!("which cannot run it ({})", reason.detail()),
            // The tasks that were placed earlier in this pass are not in the tables yet.
            None => "which cannot run it".to_owned(),
        };
        format!(
            "{}, {obstacle}{}",
            self.location(tables, &self.copies),
            advice::sharers(tables, &task.service_name)
        )
    }

    /// Lists every way to start a task that the node has rejected. The one that loses the data comes last, and
    /// only if the node is down.
    pub(super) fn remedy(&self, tables: &Tables, task: &Task) -> String {
        let safe = self.safe_remedy(tables, task);
        if self.running_move().is_some() || is_assumed_lost(self.node) {
            return safe;
        }
        if self.node.status.state != NodeState::Down && !self.is_empty_home(tables) {
            return safe;
        }
        // For a node that is down, the safe remedy includes this one already.
        let recover = advice::remedy(tables, task).filter(|remedy| !safe.contains(remedy));
        let give_up = match self.tie {
            Tie::Home(home) => give_up_home(tables, home),
            Tie::Migration => format!("to start without that data, remove the label {SLOTS_ON}"),
            Tie::ReadVolumes => "to start without that data, remove the mount".to_owned(),
            Tie::Mounts | Tie::AnonymousVolumes => advice::give_up(tables, &self.copies),
        };
        advice::join([Some(safe), recover, Some(give_up)])
    }

    /// Says how to start the task with its data. Fixes that involve another node would lose the data.
    pub(super) fn safe_remedy(&self, tables: &Tables, task: &Task) -> String {
        if let Some(holder) = self.running_move() {
            return format!("move {} is in progress: {SEE_MOVES}", holder.id);
        }
        if self.awaits_own_port(tables, task) {
            return "it starts when the previous task has stopped".to_owned();
        }
        let host = display_name(self.node);
        let candidate = Candidate::for_service(tables, self.node, task.service);
        let reasons: Vec<_> = rejections(task, &candidate)
            .filter(|reason| *reason != FilterReason::Maintenance)
            .collect();
        let rejection = reasons.first().copied();
        if matches!(rejection, Some(FilterReason::Down))
            && let Some(remedy) = advice::remedy(tables, task)
        {
            return format!("wait for {host}; or, {remedy}");
        }
        let can_move = match self.tie {
            Tie::Home(home) => Group::of(tables, &home.service).is_some_and(|group| group.paths().is_empty()),
            Tie::AnonymousVolumes | Tie::ReadVolumes | Tie::Migration => false,
            Tie::Mounts => true,
        };
        if rejection == Some(FilterReason::Down) && is_assumed_lost(self.node) {
            let protect = "back up the data, or use shared storage";
            if !can_move {
                return protect.to_owned();
            }
            return format!(
                "{protect}; before planned work: shoal node update --availability drain --move-volumes {host}"
            );
        }
        if let Some(
            reason @ (FilterReason::Down
            | FilterReason::Unreachable
            | FilterReason::DaemonAway
            | FilterReason::Rebooting),
        ) = rejection
        {
            return reason.remedy(self.node);
        }
        let steps: Vec<String> = reasons
            .iter()
            .map(|reason| reason.remedy_in_place(self.node, &task.service_name))
            .collect();
        let mut remedy = if steps.is_empty() {
            format!("make the task fit on {host}")
        } else {
            steps.join(", and ")
        };
        if can_move
            && let Some(target) = tables
                .nodes()
                .find(|node| node.id != self.node.id && has_room_for(tables, task, node))
        {
            remedy = format!(
                "{remedy}; or move the task with its data: shoal service move {} {}",
                task_name(task),
                display_name(target)
            );
            if rejection == Some(FilterReason::Drained) {
                remedy = format!("{remedy}, or shoal node update --availability drain --move-volumes {host}");
            }
        }
        remedy
    }

    fn is_empty_home(&self, tables: &Tables) -> bool {
        let Tie::Home(home) = self.tie else { return false };
        Group::of(tables, &home.service).is_some_and(|group| group.paths().is_empty() && group.volumes().is_empty())
    }

    fn running_move(&self) -> Option<&Move> {
        self.held_by.filter(|holder| !holder.phase.is_outcome())
    }
}

/// Returns whether a started task is on the node that has its data, and its replacement would have to wait for that
/// node.
pub(crate) fn is_pinned_by_data(tables: &Tables, service: &Service, task: &Task) -> bool {
    let has_volumes_here = || {
        has_local_volumes(&task.spec)
            && wait_policy(tables, service, &task.spec) != WaitForVolumes::No
            && records::needed_by(tables, task)
                .iter()
                .any(|copy| Some(copy.node) == task.node)
    };
    if !matches!(task.status.state, TaskState::Starting | TaskState::Running) {
        return false;
    }
    let is_at_home = required_home(tables, service).is_some_and(|home| Some(home.node) == task.node);
    let has_binds_here = || home_of_binds(tables, task).is_some_and(|home| Some(home) == task.node);
    is_at_home || has_volumes_here() || has_binds_here()
}
