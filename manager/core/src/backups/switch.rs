//! Switches a slot, or its whole group, to another copy of its data, for a restore or a failover.
//!
//! A *group* is a set of services that share data. A task with a *lease* stops by itself if its node loses contact with
//! the managers.
//!
//! A switch goes through the stages of [`SwitchStage`]. Its *commit* is the step that makes the copy's node the *home*,
//! the node with the current data. The commit moves the volume records, and creates the jobs that *publish* the copy
//! under the volumes' names and set the old data aside. A *tree* is a volume or a host directory that is copied.
//!
//! Invariants: the commit waits until no task of the slot can be running. Until the jobs of the commit are done, their
//! nodes get no task that uses the data.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, Availability, BackupRecord, DataJobSuccess, DataWork, Move, NodeId, NodeState, RejectedBackups, Switch,
    SwitchCause, SwitchStage, Task, TaskState, Timestamp, Tree, VolumeRecord,
};

use super::draft::Draft;
use super::first_backup;
use super::retention_hold::held_since;
use super::risk::age;
use super::slot::{lost_at, unreachable_home, uses};
use super::standby::check_fit;
use super::switch_error::SwitchError;
use super::{sharer_warnings, sharers};
use crate::limits::DATA_JOB_BACKOFF;
use crate::names::{node_name, utc};
use crate::plan::Step;
use crate::predicates::{confirm_stopped, is_in_maintenance, is_live};
use crate::random::Random;
use crate::reconcile::execute_all;
use crate::store::mounts::local_mounts;
use crate::store::{PendingState, Slot};
use crate::versions::can_store;
use crate::volumes::advice::{self, restore_remedy};
use crate::volumes::backed_up::{BackedUpSlot, has_tree, is_part_of, is_up};
use crate::volumes::changes::successor;
use crate::volumes::groups::Group;
use crate::volumes::records::home_name;
use crate::volumes::slot_set::{is_wanted, member_tasks};
use crate::volumes::{lost, records, upgrade};

/// Returns why the managers cannot prove that an unreachable home has stopped writing. Returns `None` if the home is
/// reachable, or if all of its writers stop when their lease expires.
pub(super) fn fence_reason(slot: &BackedUpSlot<'_>, record: &BackupRecord) -> Option<String> {
    let home = unreachable_home(slot.tables, record)?;
    let task = if slot.is_leased() {
        // Only a writer without a lease can go on writing.
        let unleased = slot
            .writers_on(record, home)
            .into_iter()
            .find(|task| !task.is_leased())?;
        format!("task {}", unleased.name())
    } else {
        "the task".to_owned()
    };
    Some(format!(
        "node {} is unreachable, but may still be running {task}",
        home_name(slot.tables, home)
    ))
}

/// Checks that a last snapshot from a reachable home would have all data.
fn check_last_sync(slot: &BackedUpSlot<'_>, record: &BackupRecord) -> Result<(), SwitchError> {
    slot.check_intact(record).map_err(SwitchError::DamagedData)?;
    let Some(home) = record.home else { return Ok(()) };
    let writers = slot.writers_on(record, home);
    let is_own = |task: &Task| is_in_slot(task, record) || slot.slots.has_task(task);
    match writers.iter().find(|task| !is_own(task)) {
        Some(other) => Err(SwitchError::OtherWriter { task: other.name() }),
        None => Ok(()),
    }
}

/// Returns whether the task has the record's slot, in its service or in an earlier one with the same name.
fn is_in_slot(task: &Task, record: &BackupRecord) -> bool {
    task.service_name == record.service && task.slot == record.slot
}

/// Returns the failover that can begin now, or the reason why none can.
pub(super) fn plan_failover(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    cause: SwitchCause,
) -> Result<Switch, SwitchError> {
    let tables = slot.tables;
    let standby = record.standby.as_ref().ok_or(SwitchError::NoStandby)?;
    let mut missing = slot.needed_volumes();
    missing.retain(|volume| !has_tree(&standby.point.trees, &volume.name));
    // A shared volume that is not lost with the home stays where it is.
    let departed = slot.departed_volumes(record);
    let is_in_use = |volume: &VolumeRecord| is_up(tables, volume.node) && slot.is_shared(volume);
    missing.retain(|volume| !departed.contains(volume) && !is_in_use(volume));
    if let Some(volume) = missing.first() {
        let remedies = advice::join([restore_remedy(record), Some(advice::give_up(tables, &missing))]);
        return Err(SwitchError::StandbyLacksVolume {
            volume: volume.name.clone(),
            remedies,
        });
    }
    let can_send_last_writes = record.home.is_some_and(|home| is_up(tables, home)) && slot.check_intact(record).is_ok();
    let stage = if can_send_last_writes {
        SwitchStage::LastSync
    } else {
        SwitchStage::Preparing
    };
    let switch = Switch {
        cause,
        stage,
        from: record.home,
        to: standby.copy,
        point: standby.point.clone(),
        is_lossless: false,
    };
    check_can_commit(slot, record, &switch)?;
    Ok(switch)
}

/// Like [`plan_failover`], for a home that was lost at the given time.
pub(super) fn plan_automatic(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    lost_at: Timestamp,
) -> Result<Switch, SwitchError> {
    let switch = plan_failover(slot, record, SwitchCause::AutomaticFailover)?;
    let is_too_old = slot
        .settings
        .standby
        .is_some_and(|settings| lost_at.since(switch.point.at) > settings.max_age);
    if is_too_old {
        let age = age(lost_at, switch.point.at);
        return Err(SwitchError::StandbyTooOld { age });
    }
    Ok(switch)
}

/// Returns when the home became unreachable. Returns `None` if it is reachable or in maintenance, or if the slot has no
/// task that fails over automatically.
pub(super) fn failover_wanted_since(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    now: Timestamp,
) -> Option<Timestamp> {
    let will_return = record
        .home
        .and_then(|home| slot.tables.node(home))
        .is_some_and(|home| is_in_maintenance(home));
    let fails_over_automatically = slot.failover_delay().is_some() && slot.has_live_task() && !will_return;
    if fails_over_automatically {
        lost_at(slot.tables, record, now)
    } else {
        None
    }
}

/// Checks what must hold from the beginning of a switch until its commit.
pub(super) fn check_can_commit(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    switch: &Switch,
) -> Result<(), SwitchError> {
    let trees = &switch.point.trees;
    if slot.service.is_none() {
        return Err(SwitchError::ServiceRemoved);
    }
    slot.check_no_other_switch(record).map_err(SwitchError::GroupConflict)?;
    slot.check_takes_group(record, switch)
        .map_err(SwitchError::GroupConflict)?;
    sharers::check_departed(slot, record, switch).map_err(SwitchError::GroupConflict)?;
    let target = slot.check_node(switch.to.node).map_err(SwitchError::UnsuitableNode)?;
    let is_unfinished = |other: &Move| !other.phase.is_outcome() || other.awaits(target.id);
    let moves_a_tree = |other: &Move| other.subject.volumes().iter().any(|name| has_tree(trees, name));
    let mut moves = slot.tables.moves();
    if moves.any(|other| is_unfinished(other) && moves_a_tree(other)) {
        return Err(SwitchError::MoveInProgress);
    }
    if record.home != Some(target.id) {
        check_fit(slot, target).map_err(SwitchError::UnsuitableNode)?;
        slot.check_names_free(target, trees)
            .map_err(SwitchError::UnsuitableNode)?;
    }
    // A restore must still fit the mounts.
    let mounted = slot.trees_to_restore(record);
    let is_mounted = if slot.accepts_partial_backup() {
        trees.iter().all(|tree| is_part_of(&mounted, tree))
    } else {
        *trees == mounted
    };
    match switch.cause {
        SwitchCause::Restore if !is_mounted => Err(SwitchError::MountsChanged),
        SwitchCause::Restore => Ok(()),
        SwitchCause::Failover { .. } | SwitchCause::AutomaticFailover => check_can_leave_home(slot, record, switch),
    }
}

fn is_forced(switch: &Switch) -> bool {
    switch.cause == SwitchCause::Failover { is_forced: true }
}

/// Checks that no task can go on writing on the home after a failover. If the home is reachable, the failover must also
/// take its last writes along, unless it is forced.
fn check_can_leave_home(slot: &BackedUpSlot<'_>, record: &BackupRecord, switch: &Switch) -> Result<(), SwitchError> {
    let tables = slot.tables;
    if record.home != switch.from {
        return Err(SwitchError::DataMoved);
    }
    let Some(home) = record.home else { return Ok(()) };
    let needs_last_writes = !is_forced(switch) && is_up(tables, home);
    if needs_last_writes && let Err(reason) = check_last_sync(slot, record) {
        return Err(SwitchError::WouldLoseWrites {
            reason: Box::new(reason),
        });
    }
    // The last snapshot has arrived after the tasks had stopped, so the state of the home no longer matters.
    if switch.is_lossless {
        return Ok(());
    }
    if switch.stage == SwitchStage::LastSync {
        slot.check_node(home).map_err(SwitchError::UnsuitableNode)?;
        return slot.check_complete(record).map_err(SwitchError::DamagedData);
    }
    if needs_last_writes {
        return Err(SwitchError::HomeReturned {
            node: node_name(tables, home),
        });
    }
    check_fenced(slot, record, switch, home)
}

/// Checks that the home cannot go on writing during a failover that goes without its last writes. With `--force`, the
/// user vouches for that, which is accepted unless the host is known to be running.
fn check_fenced(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    switch: &Switch,
    home: NodeId,
) -> Result<(), SwitchError> {
    let tables = slot.tables;
    let Some(reason) = fence_reason(slot, record) else {
        return Ok(());
    };
    let is_host_alive = tables
        .node(home)
        .is_some_and(|node| node.status.state == NodeState::Disconnected);
    if is_host_alive {
        return Err(SwitchError::HomeStillRunning { reason });
    }
    if !is_forced(switch) {
        return Err(SwitchError::HomeNotFenced { reason });
    }
    Ok(())
}

/// Begins a switch that has passed [`check_can_commit`], and withdraws the job that would change the standby copy.
pub(super) fn begin(draft: &mut Draft<'_>, switch: Switch) {
    draft.withdraw(Activity::Standby);
    draft.record.switch = Some(switch);
}

/// Begins an automatic failover if one is due, and takes the next step of the switch in progress.
pub(super) fn decide(draft: &mut Draft<'_>) {
    if draft.record.switch.is_none() {
        begin_automatic(draft);
    }
    let Some(switch) = draft.record.switch.clone() else {
        return;
    };
    if switch.stage == SwitchStage::Committed {
        return await_publication(draft, &switch);
    }
    if let Err(reason) = check_can_commit(&draft.slot, &draft.record, &switch) {
        return draft.fail(switch.activity(), reason.to_string());
    }
    if switch.stops_slot() {
        stop_tasks(draft, slot_tasks(draft));
    }
    match switch.stage {
        // `on_last_sync` and `on_prepared` end the first two stages when their jobs finish.
        SwitchStage::LastSync => {
            let is_sending = draft.record.job(Activity::Standby).is_some();
            if !is_sending
                && is_stopped(draft)
                && let Some(home) = draft.record.home
            {
                draft.add_job(home, DataWork::Sync { to: switch.to }, draft.slot.trees_on(home));
            }
        }
        SwitchStage::Preparing if draft.record.job(switch.activity()).is_none() => {
            draft.add_job(
                switch.to.node,
                DataWork::Prepare { copy: switch.to.id },
                switch.point.trees,
            );
        }
        SwitchStage::Stopping if is_stopped(draft) => commit(draft, switch),
        SwitchStage::Preparing | SwitchStage::Stopping | SwitchStage::Committed => {}
    }
}

fn begin_automatic(draft: &mut Draft<'_>) {
    let Some(lost_at) = failover_wanted_since(&draft.slot, &draft.record, draft.now) else {
        return;
    };
    let is_home_removed = draft.record.home.is_some_and(|home| draft.tables.node(home).is_none());
    let has_waited = draft
        .slot
        .failover_delay()
        .is_some_and(|delay| draft.now >= lost_at + delay);
    let is_due = is_home_removed || has_waited;
    if is_due
        && draft.may_begin(Activity::Failover, DATA_JOB_BACKOFF)
        && let Ok(switch) = plan_automatic(&draft.slot, &draft.record, lost_at)
    {
        begin(draft, switch);
    }
}

/// Handles the end of the snapshot that a failover from a reachable node sends first.
pub(super) fn on_last_sync(draft: &mut Draft<'_>, error: Option<String>) {
    let error = error.or_else(|| check_last_sync(&draft.slot, &draft.record).err().map(String::from));
    let Some(switch) = &mut draft.record.switch else { return };
    let Some(standby) = &draft.record.standby else { return };
    switch.stage = SwitchStage::Preparing;
    switch.point = standby.point.clone();
    switch.is_lossless = error.is_none();
    if let Some(error) = error
        && !is_forced(switch)
    {
        let reason = format!("the last changes could not be sent, and --force would lose them: {error}");
        draft.fail(Activity::Failover, reason);
    }
}

/// Handles the end of the job that downloads the last backup up to `at`.
pub(super) fn on_downloaded(draft: &mut Draft<'_>, at: Option<Timestamp>, details: &DataJobSuccess) {
    on_prepared(draft, details);
    // Only the job has the requested time, which distinguishes a user's restore from the recovery's own. The choice is
    // therefore recorded here. The commit follows at once, because a held service has no task to stop.
    if let Some(recovery) = draft.tables.recovery()
        && draft.slot.is_held()
        && at.is_some_and(|at| !lost::is_time_of(recovery, at))
        && let Some((_, after)) = details.backup
    {
        let until = draft.now;
        draft.record.rejected = Some(RejectedBackups { after, until });
    }
}

/// Handles the end of the job that downloads or checks the copy. Only now is the time of a restored backup known.
pub(super) fn on_prepared(draft: &mut Draft<'_>, details: &DataJobSuccess) {
    let Some(switch) = &mut draft.record.switch else { return };
    switch.stage = SwitchStage::Stopping;
    switch
        .point
        .trees
        .retain(|tree| !details.missing.iter().any(|name| name == tree.name()));
    if switch.cause == SwitchCause::Restore {
        // The node checks only the paths for which a recovery waits.
        let known = draft.record.backup.iter().flat_map(|point| &point.linked_paths);
        let all: BTreeSet<&String> = known.chain(&details.linked_paths).collect();
        switch.point.linked_paths = all.into_iter().cloned().collect();
    }
    if let Some((_, at)) = details.backup {
        switch.point.at = at;
    }
}

/// Returns the slot's tasks, and on the home also its one-off tasks and those of a removed service with the same name.
fn slot_tasks<'a>(draft: &Draft<'a>) -> Vec<&'a Arc<Task>> {
    if draft.slot.slots.is_group() {
        return member_tasks(draft.tables, &draft.slot.slots.members, draft.record.home.as_slice());
    }
    let mut tasks = Vec::new();
    if let (Some(home), Some(service)) = (draft.record.home, draft.slot.service) {
        let is_related = |task: &Task| is_in_slot(task, &draft.record) && task.service != service.id;
        tasks.extend(draft.tables.node_tasks(home).filter(|task| is_related(task)));
    }
    tasks.extend(&draft.slot.tasks);
    tasks
}

/// Returns whether no task of the slot can be running.
fn is_stopped(draft: &Draft<'_>) -> bool {
    let tables = draft.tables;
    let has_stopped = |task: &Task| {
        let is_stop_confirmed = !is_live(task) && confirm_stopped(tables, task, draft.now).is_ok();
        task.node.is_none() || is_stop_confirmed || task.status.state.is_terminal()
    };
    // The lease also covers a task that is no longer in the store.
    let lost_node = unreachable_home(tables, &draft.record).and_then(|home| tables.node(home));
    let awaits_lease = draft.slot.is_leased() && lost_node.is_some_and(|node| draft.now < node.status.leased_until);
    !awaits_lease && slot_tasks(draft).iter().all(|task| has_stopped(task))
}

/// Stops the tasks that are assigned to a node, and creates a replacement for the newest task of each numbered slot.
fn stop_tasks(draft: &mut Draft<'_>, mut tasks: Vec<&Arc<Task>>) {
    tasks.retain(|task| is_wanted(task) && task.node.is_some());
    for task in &tasks {
        draft.steps.push(Step::SetDesired {
            task: task.id,
            state: TaskState::Shutdown,
        });
        let slot = Slot::of(task);
        let in_slot = draft.tables.slot_tasks((task.service, slot));
        let newest = in_slot
            .into_iter()
            .rfind(|other| is_live(other) && other.job_iteration == task.job_iteration);
        let has_numbered_slot = task.slot > 0;
        if has_numbered_slot && newest.is_some_and(|newest| newest.id == task.id) {
            draft.steps.extend(successor(draft.tables, task));
        }
    }
}

/// Makes the copy the slot's current data, and its node the home.
fn commit(draft: &mut Draft<'_>, switch: Switch) {
    let trees = &switch.point.trees;
    let target = switch.to.node;
    let source = draft.record.home.filter(|home| *home != target);
    let rejected = passed_over(draft, &switch);
    // A recovery chooses among the backups of shared data itself, and may need another one next.
    let is_by_user = !draft.slot.is_held();
    if is_by_user {
        sharers::follow_switch(draft, &switch, rejected);
    }
    stop_users(draft, trees, source, target);
    move_records(draft, trees, target);
    if draft.slot.slots.is_group()
        && draft.record.home != Some(target)
        && let Some(group) = Group::of(draft.tables, &draft.record.service)
    {
        draft.steps.extend(group.set_home(target));
    }
    release_from_moves(draft);
    queue_renames(draft, &switch, source);
    // Publishing moves the data out of the copy, and this deletes the manifest that remains. A standby copy also keeps
    // its files of the departed volumes, so it is released below instead.
    let needed = draft.slot.needed_volumes();
    let has_all_volumes = needed.iter().all(|volume| has_tree(trees, &volume.name));
    if switch.cause == SwitchCause::Restore || has_all_volumes {
        draft.discard(switch.to);
    }
    retire_old_copies(draft, &switch);
    if rejected.is_some() {
        draft.record.rejected = rejected;
    }
    for record in draft.slot.other_records(&draft.record) {
        let mut other = draft.other(record);
        if rejected.is_some() && is_by_user {
            other.record.rejected = rejected;
        }
        retire_old_copies(&mut other, &switch);
        let steps = other.finish();
        draft.steps.extend(steps);
    }
    if switch.cause == SwitchCause::Restore {
        draft.record.backup = Some(switch.point.clone());
    }
    draft.record.switch = Some(Switch {
        stage: SwitchStage::Committed,
        ..switch
    });
}

/// Returns the backups that the switch passes over, if it is a restore that may pass over any.
fn passed_over(draft: &Draft<'_>, switch: &Switch) -> Option<RejectedBackups> {
    if switch.cause != SwitchCause::Restore || !can_store(draft.tables, FormatVersion::V17) {
        return None;
    }
    let recovery = draft.tables.recovery();
    let takes_latest = recovery.is_some_and(|recovery| recovery.until == recovery.began_at);
    if takes_latest && draft.slot.is_held() {
        return None;
    }
    Some(RejectedBackups {
        after: switch.point.at,
        until: draft.now,
    })
}

/// Stops the tasks on the source and the target that use the trees, or that belong to the group.
fn stop_users(draft: &mut Draft<'_>, trees: &[Tree], source: Option<NodeId>, target: NodeId) {
    let tables = draft.tables;
    let slots = &draft.slot.slots;
    let is_member = |task: &Task| slots.is_group() && slots.has_task(task);
    let nodes = source.into_iter().chain([target]);
    let tasks = nodes.flat_map(|node| tables.node_tasks(node));
    let users = tasks
        .filter(|task| uses(tables, task, trees) || is_member(task))
        .collect();
    stop_tasks(draft, users);
}

/// Ends the hold that failed moves have on the slots, because the switch has decided where their data is.
fn release_from_moves(draft: &mut Draft<'_>) {
    for failed in draft.tables.moves().filter(|other| other.holds_slot) {
        if draft.slot.slots.next.iter().any(|next| failed.subject.includes(next)) {
            let object = Box::new(Move {
                holds_slot: false,
                ..Move::clone(failed)
            });
            draft.steps.push(Step::SetMove {
                object,
                with: Vec::new(),
            });
        }
    }
}

/// Queues the jobs that publish the copy on the target, and set the old volumes aside on the source.
fn queue_renames(draft: &mut Draft<'_>, switch: &Switch, source: Option<NodeId>) {
    let trees = &switch.point.trees;
    // For example, 20240131-235959.
    let time = utc(draft.now).replace(['-', ':', 'Z'], "").replace('T', "-");
    let suffix = format!("set-aside-{time}");
    let publish = DataWork::Publish {
        copy: switch.to.id,
        suffix: suffix.clone(),
    };
    draft.add_job(switch.to.node, publish, trees.clone());
    if let Some(source) = source {
        let volumes = trees.iter().filter(|tree| matches!(tree, Tree::Volume(_)));
        draft.add_job(source, DataWork::SetAside { suffix }, volumes.cloned().collect());
    }
}

/// Retires a record's copies and its backup job, whose data the switch has replaced, and records the new home.
fn retire_old_copies(draft: &mut Draft<'_>, switch: &Switch) {
    // Keep the standby copy as volumes. It is newer than a restored backup, and may be the last copy of the old data,
    // whose loss may have gone unnoticed.
    draft.release_standby();
    for copy in draft.record.copies().collect::<Vec<_>>() {
        draft.discard(copy);
    }
    draft.interrupt_backup(switch.activity());
    if let Some(backup) = &mut draft.record.backup {
        // The target's directories get new identities, which the next backup must not compare with the old ones.
        backup.identities.clear();
    }
    draft.set_home(Some(switch.to.node));
}

/// Makes the target's volumes current for the slot, and for the other slots that share them.
fn move_records(draft: &mut Draft<'_>, trees: &[Tree], target: NodeId) {
    let tables = draft.tables;
    let slots = &draft.slot.slots;
    for name in trees.iter().map(Tree::name) {
        // The slots' next tasks that have no record for this volume yet. Each that mounts it gets one below.
        let mut unrecorded: Vec<&Task> = slots.next.iter().collect();
        for volume in tables.named_volume_records(name) {
            let is_own = slots.has_user(volume);
            let is_on_home = Some(volume.node) == draft.record.home;
            let is_movable = volume.is_current && records::has_numbered_slot(volume);
            if is_movable && (is_own || is_on_home) {
                unrecorded.retain(|next| !records::is_user(volume, next));
                // A backup may be of an earlier volume, so the target reports the identity anew.
                let moved = VolumeRecord {
                    node: target,
                    hostname: node_name(tables, target),
                    identity: None,
                    fault: None,
                    ..VolumeRecord::clone(volume)
                };
                draft.steps.push(Step::SetVolumeRecord(Box::new(moved)));
            } else if volume.node == target {
                draft.steps.push(Step::DeleteVolumeRecord { id: volume.id });
            }
        }
        for next in unrecorded {
            let mounts = local_mounts(&next.spec).filter(|mount| mount.name(next) == name);
            if let Some(mount) = mounts.max_by_key(|mount| mount.is_writable) {
                let record = upgrade::new_record(tables, next, mount, target);
                draft.steps.push(Step::CreateVolumeRecord(Box::new(record)));
            }
        }
    }
}

/// Ends a committed switch once the target has published the copy, or has become unreachable.
fn await_publication(draft: &mut Draft<'_>, switch: &Switch) {
    let host = node_name(draft.tables, switch.to.node);
    if !is_up(draft.tables, switch.to.node) {
        // The jobs stay. Ending the switch allows a restore on another node.
        draft.record.switch = None;
        return draft.fail(
            switch.activity(),
            format!("node {host} became unreachable after the commit; the task starts there when it returns"),
        );
    }
    let is_publishing = draft
        .record
        .jobs
        .iter()
        .any(|job| job.node == switch.to.node && job.work.renames_trees());
    if is_publishing {
        return;
    }
    let time = utc(switch.point.at);
    let message = match switch.cause {
        SwitchCause::Restore => format!("restored the backup of {time} on {host}"),
        SwitchCause::Failover { .. } if switch.is_lossless => format!("failed over to {host} with all writes"),
        SwitchCause::Failover { .. } | SwitchCause::AutomaticFailover => {
            format!("failed over to {host} without the writes since {time}")
        }
    };
    draft.record.switch = None;
    let warning = advice::join([
        made_by_old_swarm(draft, switch),
        made_after_failed_restore(draft, switch),
        draft.publication_warning.take(),
        target_takes_no_tasks(draft, switch),
        left_on_source(draft, switch),
        sharer_warnings::of_switch(draft, switch),
        draft.slot.not_restored(switch),
        draft.slot.path_left_out(switch),
        draft.slot.read_from_new_node(switch),
    ]);
    let details = DataJobSuccess {
        warning,
        ..Default::default()
    };
    draft
        .steps
        .extend(lost::mark_restored(draft.tables, &draft.record, switch));
    draft.succeed(switch.activity(), message, details);
    if switch.cause == SwitchCause::Restore {
        // A recovery learns from the state that it must pass over the later backups.
        first_backup::queue_state_backup(draft);
    }
}

/// Warns if a repeated restore has taken a backup that was made after the first attempt.
fn made_after_failed_restore(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    let failed_at = held_since(draft.tables, &draft.record, &switch.point.trees)?;
    let is_later = switch.cause == SwitchCause::Restore && switch.point.at > failed_at;
    is_later.then(|| {
        format!(
            "this backup is later than the restore that failed at {}, so it may have the data that you meant to \
             replace: see shoal backup ls, and choose an earlier one with --at",
            utc(failed_at)
        )
    })
}

/// Warns if the backup is newer than this swarm, which is not known to have made one. A restore prefers the swarm's
/// own backups only once it has some.
fn made_by_old_swarm(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    let restored_at = draft.tables.cluster()?.restored_at?;
    let last = draft.record.outcomes.get(&Activity::Backup);
    let has_own_backup = last.is_some_and(|outcome| outcome.failures == 0 && outcome.at > restored_at);
    if switch.cause != SwitchCause::Restore || switch.point.at <= restored_at || has_own_backup {
        return None;
    }
    Some("the old swarm may have made this backup after it was replaced: see shoal backup ls".to_owned())
}

/// Warns if the data is now on a node that is drained or paused.
fn target_takes_no_tasks(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    let node = draft.tables.node(switch.to.node)?;
    if node.spec.availability == Availability::Active {
        return None;
    }
    Some(format!(
        "node {} takes no new tasks, so the service may wait: see shoal explain {}",
        node_name(draft.tables, node.id),
        draft.record.service
    ))
}

/// Names the volumes that stayed on the source, although their users have followed a shared volume to the target.
fn left_on_source(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    let tables = draft.tables;
    let source = switch.from.filter(|source| *source != switch.to.node)?;
    let shared = switch
        .point
        .trees
        .iter()
        .flat_map(|tree| tables.copy_records(switch.to.node, tree.name()));
    let users = shared
        .filter_map(|volume| volume.user.as_ref())
        .filter(|user| user.slot > 0);
    let volumes_of_users = users.flat_map(|user| tables.slot_volume_records(&user.service_name, user.slot));
    let is_left =
        |volume: &VolumeRecord| volume.node == source && volume.is_written && records::is_in_use(tables, volume);
    let left: Vec<_> = volumes_of_users.filter(|volume| is_left(volume)).cloned().collect();
    if left.is_empty() {
        return None;
    }
    let host = home_name(tables, source);
    let list = advice::volume_list(tables, &left).join(", ");
    Some(format!(
        "these volumes are still on {host}, so their tasks wait or start without them: {list}; see shoal explain"
    ))
}

/// For a dry run: commits the automatic failovers from nodes that are down, without waiting.
pub(crate) fn assume_failovers(pending: &mut PendingState, random: &mut Random) {
    let tables = pending.tables();
    let lost = tables
        .backup_records()
        .filter(|record| unreachable_home(tables, record).is_some());
    for id in lost.map(|record| record.id).collect::<Vec<_>>() {
        let Some(mut draft) = Draft::new(pending, random, id) else {
            continue;
        };
        if let Some(lost_at) = failover_wanted_since(&draft.slot, &draft.record, draft.now)
            && let Ok(switch) = plan_automatic(&draft.slot, &draft.record, lost_at)
        {
            commit(&mut draft, switch);
            let steps = draft.finish();
            execute_all(pending, random, steps);
        }
    }
}
