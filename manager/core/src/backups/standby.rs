//! Chooses the node of a slot's standby copy, and decides when the copy gets a snapshot.
//!
//! The *home* is the node that has the slot's current data. A *successor* is a new copy that becomes the standby once
//! it has its first snapshot. A snapshot records the *identity* of each tree (a volume or a host directory), which
//! tells its data from other data with the same name.
//!
//! Invariant: a complete copy is deleted only when its successor has the same data, or the home has just confirmed that
//! it has that data. Any other copy that is no longer wanted is *released*: it becomes ordinary volumes.

use std::collections::BTreeMap;

use shoal_backoff::Backoff;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, Availability, DataJob, DataJobSuccess, DataWork, Node, NodeId, RecoveryPoint, StagedCopy, Standby, Task,
    TaskState, Tree,
};

use super::draft::Draft;
use crate::constraint::satisfies_all;
use crate::limits::{DATA_JOB_BACKOFF, DATA_JOBS_MAX, STANDBY_PATIENCE, STANDBY_RETRY_MAX};
use crate::predicates::is_live;
use crate::reconcile::scheduler::{check_room, label_value};
use crate::volumes::backed_up::{BackedUpSlot, check_node, has_tree, is_up};

/// The node labels that define failure domains, after those of the service's placement preferences. Widest first.
const DOMAIN_LABELS: [&str; 4] = [
    "node.labels.region",
    "node.labels.datacenter",
    "node.labels.zone",
    "node.labels.rack",
];

/// Retires the copies that are no longer wanted, and sends a snapshot if one is due.
pub(super) fn decide(draft: &mut Draft<'_>) {
    // A switch is a restore or a failover. While one is in progress, `super::switch` manages the copies.
    if draft.record.switch.is_some() {
        return;
    }
    retire_unwanted(draft);
    let Some(settings) = draft.slot.settings.standby else {
        return;
    };
    let Ok(home) = draft.snapshot_node() else { return };
    let is_starting = |task: &Task| is_live(task) && task.node == Some(home) && task.status.state < TaskState::Running;
    // A starting task may have yet to create its volumes, so a first snapshot of them waits until it runs.
    let has_started = !draft.slot.tasks.iter().any(|task| is_starting(task));
    let is_due = match &draft.record.standby {
        Some(Standby { point, .. }) => {
            let is_old = draft.now >= point.at + settings.interval;
            is_old || (has_started && lacks_a_tree(draft, point, home))
        }
        None => has_started,
    };
    let backoff = Backoff {
        longest: settings.interval.clamp(DATA_JOB_BACKOFF.longest, STANDBY_RETRY_MAX),
        ..DATA_JOB_BACKOFF
    };
    if !is_due || !draft.may_begin(Activity::Standby, backoff) {
        return;
    }
    choose_successor(draft, home);
    if let Some(to) = snapshot_target(draft) {
        draft.add_job(home, DataWork::Sync { to }, draft.slot.trees_on(home));
    }
}

/// Returns the copy that gets the next snapshot. The successor has priority, but while attempts fail, every second one
/// goes to the standby, so that a broken successor does not leave the standby outdated.
fn snapshot_target(draft: &Draft<'_>) -> Option<StagedCopy> {
    let record = &draft.record;
    let is_reachable = |copy: &StagedCopy| check_node(draft.tables, copy.node).is_ok();
    let standby = record.standby.as_ref().map(|standby| standby.copy).filter(is_reachable);
    let successor = record.next_standby.filter(is_reachable);
    let last_outcome = record.outcomes.get(&Activity::Standby);
    let prefers_standby = last_outcome.is_some_and(|outcome| outcome.failures % 2 == 1);
    if prefers_standby {
        standby.or(successor)
    } else {
        successor.or(standby)
    }
}

/// Returns whether the slot has a tree on its home that is not in the snapshot.
fn lacks_a_tree(draft: &Draft<'_>, snapshot: &RecoveryPoint, home: NodeId) -> bool {
    let trees = draft.slot.trees_on(home);
    trees.iter().any(|tree| !has_tree(&snapshot.trees, tree.name()))
}

/// Deletes or releases the copies that must get no more snapshots.
fn retire_unwanted(draft: &mut Draft<'_>) {
    for copy in draft.record.copies().collect::<Vec<_>>() {
        let is_incomplete = draft.record.next_standby == Some(copy);
        let is_node_removed = draft.tables.node(copy.node).is_none();
        let is_abandoned = is_incomplete && is_unwanted(draft, copy);
        if is_node_removed || is_abandoned {
            draft.discard(copy);
        }
    }
    if draft.slot.settings.standby.is_none() {
        draft.record.outcomes.remove(&Activity::Standby);
    }
    let Some(Standby { copy, point }) = draft.record.standby.clone() else {
        return;
    };
    if is_unwanted(draft, copy) {
        confirm_or_release(draft, copy, point);
    } else if is_home_stable(draft) && has_data_that_home_lacks(draft, &point) {
        draft.release_standby();
    }
}

/// Asks the home whether it has the data of an unwanted copy. If the home cannot tell, the copy becomes volumes.
fn confirm_or_release(draft: &mut Draft<'_>, copy: StagedCopy, point: RecoveryPoint) {
    let work = DataWork::Confirm { of: copy };
    if draft.record.jobs.iter().any(|job| job.work == work) {
        return;
    }
    let can_confirm =
        |home: &Node| home.description.format_version >= FormatVersion::V12 && !point.identities.is_empty();
    match draft.record.home.and_then(|home| draft.tables.node(home)) {
        Some(home) if can_confirm(home) => {
            draft.withdraw(Activity::Standby);
            draft.add_job(home.id, work, point.trees);
        }
        Some(_) | None => draft.release_standby(),
    }
}

/// Returns false if the home is unreachable, or the slot is being moved to another node. A failover to the copy may
/// then still be needed.
fn is_home_stable(draft: &Draft<'_>) -> bool {
    draft.record.home.is_none_or(|home| is_up(draft.tables, home)) && draft.slot.move_phase().is_none()
}

fn is_unwanted(draft: &Draft<'_>, copy: StagedCopy) -> bool {
    let is_turned_off = draft.slot.settings.standby.is_none();
    // The home may have followed a shared volume to this node, where only the copy has the slot's other volumes.
    let is_redundant = draft.record.home == Some(copy.node) && draft.slot.check_complete(&draft.record).is_ok();
    is_home_stable(draft) && (is_turned_off || is_redundant)
}

/// Returns whether the copy's snapshot, `point`, has a tree that the home has since replaced or deleted. The next
/// snapshot would destroy that data.
fn has_data_that_home_lacks(draft: &Draft<'_>, point: &RecoveryPoint) -> bool {
    let Some(home) = draft.record.home else { return false };
    let mounted = draft.slot.trees();
    for tree in &point.trees {
        let Some(copied) = point.identities.get(tree.name()) else {
            continue;
        };
        let records = || draft.tables.copy_records(home, tree.name());
        let is_replaced = records().any(|record| record.identity.is_some_and(|identity| identity != *copied));
        let is_present = match tree {
            Tree::Volume(_) => records().any(|record| record.identity.is_some() && record.fault.is_none()),
            // Nothing tells whether the host still has a directory that the service no longer mounts.
            Tree::Directory { .. } => false,
        };
        let is_deleted = !is_present && !mounted.contains(tree);
        if is_replaced || is_deleted {
            return true;
        }
    }
    false
}

/// Handles the home's answer to whether it has the data of an unwanted copy.
pub(super) fn on_confirmation(draft: &mut Draft<'_>, copy: StagedCopy, is_confirmed: bool) {
    // The copy may be wanted again by now, because the label is back or the home is down.
    if !is_unwanted(draft, copy) {
        return;
    }
    if is_confirmed {
        draft.discard(copy)
    } else {
        draft.release_standby()
    }
}

/// Begins a new copy if there is none, its node no longer suits, or another node is in a more distant failure domain.
fn choose_successor(draft: &mut Draft<'_>, home: NodeId) {
    let Ok(best) = best_node(&draft.slot, home) else { return };
    let suitable_copy = draft.record.copies().find(|copy| can_stay(draft, *copy, home, best));
    if let Some(next) = draft.record.next_standby
        && suitable_copy != Some(next)
    {
        draft.discard(next);
    }
    if suitable_copy.is_none() && draft.record.jobs.len() < DATA_JOBS_MAX {
        draft.record.next_standby = Some(draft.new_copy(best.id));
    }
}

/// Returns whether a copy's node still suits it, and is as far from the home as the best node.
fn can_stay(draft: &Draft<'_>, copy: StagedCopy, home: NodeId, best: &Node) -> bool {
    let slot = &draft.slot;
    let Some(node) = draft.tables.node(copy.node) else {
        return false;
    };
    let is_lost = !is_up(draft.tables, node.id) && draft.now >= node.status.since + STANDBY_PATIENCE;
    let is_drained = node.spec.availability == Availability::Drain;
    let next_tasks = &slot.slots.next;
    let is_allowed = next_tasks
        .iter()
        .all(|task| satisfies_all(&task.spec.placement.constraints, node));
    let is_far_enough = shared_domains(slot, home, node) <= shared_domains(slot, home, best);
    !is_lost && !is_drained && is_allowed && is_far_enough && slot.check_names_free(node, &slot.trees()).is_ok()
}

/// Returns the best node for a copy, other than `home`.
pub(super) fn best_node<'a>(slot: &BackedUpSlot<'a>, home: NodeId) -> Result<&'a Node, String> {
    let tables = slot.tables;
    let trees = slot.trees();
    let mut obstacle = "the swarm has no other node".to_owned();
    let mut suitable = Vec::new();
    for node in tables.nodes().filter(|node| node.id != home) {
        match check_fit(slot, node).and_then(|()| slot.check_names_free(node, &trees)) {
            Ok(()) => suitable.push(&**node),
            Err(reason) => obstacle = reason,
        }
    }
    let mut copies: BTreeMap<NodeId, usize> = BTreeMap::new();
    if suitable.len() > 1 {
        for copy in tables.backup_records().flat_map(|record| record.copies()) {
            *copies.entry(copy.node).or_default() += 1;
        }
    }
    let of_sharers = slot.nodes_of_sharers(home);
    // Services that share a volume must end up on one node. Otherwise prefer the most distant node, then the one with
    // the fewest copies, then the one with the fewest tasks.
    let rank = |node: &&Node| {
        (
            !of_sharers.contains(&node.id),
            shared_domains(slot, home, node),
            copies.get(&node.id),
            tables.node_task_count(node.id),
        )
    };
    suitable.into_iter().min_by_key(rank).ok_or(obstacle)
}

/// Checks that the node could run the slot's task now, or those of its group.
pub(super) fn check_fit(slot: &BackedUpSlot<'_>, node: &Node) -> Result<(), String> {
    check_node(slot.tables, node.id)?;
    check_room(slot.tables, &slot.slots.next, node)
}

/// Returns, for each kind of failure domain, whether the node may be in the same one as `home`. The widest kind comes
/// first, so of two results the smaller one belongs to the more distant node.
fn shared_domains(slot: &BackedUpSlot<'_>, home: NodeId, node: &Node) -> Vec<bool> {
    let next_task: Option<&Task> = slot.next();
    let preferences = next_task.into_iter().flat_map(|task| &task.spec.placement.preferences);
    let is_shared = |label: &str| {
        let home_value = slot.tables.node(home).and_then(|home| label_value(label, home));
        match (home_value, label_value(label, node)) {
            (Some(home_value), Some(node_value)) => home_value == node_value,
            // Without both labels, the nodes are not known to be apart.
            _ => true,
        }
    };
    preferences
        .map(|preference| preference.spread.as_str())
        .chain(DOMAIN_LABELS)
        .map(is_shared)
        .collect()
}

/// Handles a snapshot that has arrived: its copy becomes the standby, and an earlier standby is retired.
pub(super) fn on_sync(draft: &mut Draft<'_>, job: DataJob, to: StagedCopy, mut details: DataJobSuccess) {
    if draft.record.next_standby == Some(to) {
        draft.record.next_standby = None;
    }
    let point = draft.recovery_point(job, &mut details);
    if let Some(earlier) = draft.record.standby.clone().filter(|earlier| earlier.copy != to) {
        // The earlier copy may be deleted only if the sender has checked that the new one is of the same data. That
        // takes identities, which the snapshots of an earlier release lack.
        if earlier.point.identities.is_empty() || point.identities.is_empty() {
            draft.release_standby();
        } else {
            draft.discard(earlier.copy);
        }
    }
    draft.record.standby = Some(Standby { copy: to, point });
    draft.succeed(Activity::Standby, String::new(), details);
}
