//! Switches a slot to another copy of its data, for a restore or a failover.
//!
//! Invariants: the commit waits until no task of the slot can be running. It moves the volume records and creates the
//! jobs that publish the copy and set the old data aside. Until those are done, their nodes get no task that uses it.

use std::sync::Arc;

use shoal_proto::model::{
    Activity, DataJobSuccess, DataWork, Move, NodeId, NodeState, Protection, RecoveryPoint, Switch, SwitchCause,
    SwitchStage, Task, TaskState, Timestamp, Tree, VolumeRecord,
};
use shoal_syntax::label::STANDBY_MAX_AGE;

use super::draft::Draft;
use super::risk::age;
use super::slot::{self, uses};
use super::standby::check_fit;
use crate::limits::PROTECTION_RETRY_MAX;
use crate::names::{node_name, utc};
use crate::plan::Step;
use crate::predicates::{confirm_stopped, initial_desired_state, is_live};
use crate::random::Random;
use crate::reconcile::execute_all;
use crate::store::mounts::local_mounts;
use crate::store::{PendingState, Slot};
use crate::volumes::advice::{self, restore_remedy};
use crate::volumes::protected::{Subject, home_name, is_up};
use crate::volumes::{records, upgrade};

/// Returns why the managers cannot prove that an unreachable home has stopped writing.
pub(super) fn fence_reason(subject: &Subject<'_>, object: &Protection) -> Option<String> {
    let tables = subject.tables;
    let home = object.home.filter(|home| !is_up(tables, *home))?;
    let task = if subject.service.is_some_and(|service| service.spec.is_leased()) {
        format!("task {}", subject.writers_on(home).iter().find(|task| !task.is_leased())?.name())
    } else {
        "the task".to_owned()
    };
    Some(format!("node {} is unreachable, but may still be running {task}", home_name(tables, home)))
}

/// Returns why a last snapshot from a reachable home would not have all data.
fn check_last_sync(subject: &Subject<'_>, object: &Protection) -> Result<(), String> {
    subject.check_intact(object)?;
    let mut writers = object.home.into_iter().flat_map(|home| subject.writers_on(home));
    match writers.find(|task| task.service_name != object.service || task.slot != object.slot) {
        Some(other) => Err(format!("task {} also writes to its data", other.name())),
        None => Ok(()),
    }
}

/// Returns the failover that can begin now.
pub(super) fn plan_failover(subject: &Subject<'_>, object: &Protection, cause: SwitchCause) -> Result<Switch, String> {
    let tables = subject.tables;
    let standby = object.standby.as_ref().ok_or("it has no complete standby copy")?;
    let needed = subject.next.iter().flat_map(|next| records::needed_by(tables, next));
    let missing: Vec<_> = needed.filter(|it| !standby.point.trees.iter().any(|tree| tree.name() == it.name)).collect();
    if let Some(record) = missing.first() {
        let remedies = restore_remedy(object).into_iter().chain([advice::give_up(tables, &missing)]);
        return Err(format!("the standby copy lacks volume {}; {}", record.name, Vec::from_iter(remedies).join("; ")));
    }
    let stage = if object.home.is_some_and(|home| is_up(tables, home)) && subject.check_intact(object).is_ok() {
        SwitchStage::LastSync
    } else {
        SwitchStage::Preparing
    };
    let switch =
        Switch { cause, stage, from: object.home, to: standby.copy, point: standby.point.clone(), is_lossless: false };
    check(subject, object, &switch).map(|()| switch)
}

/// Like [`plan_failover`], for a home that was lost at the given time.
pub(super) fn plan_automatic(subject: &Subject<'_>, object: &Protection, lost_at: Timestamp) -> Result<Switch, String> {
    let switch = plan_failover(subject, object, SwitchCause::AutomaticFailover)?;
    if subject.settings.standby.is_some_and(|settings| lost_at.since(switch.point.at) > settings.max_age) {
        return Err(format!(
            "the copy was {} old when the node was lost, which exceeds {STANDBY_MAX_AGE}",
            age(lost_at, switch.point.at)
        ));
    }
    Ok(switch)
}

/// Returns when the home became unreachable, if it is and the slot fails over automatically.
pub(super) fn lost_at(subject: &Subject<'_>, object: &Protection, now: Timestamp) -> Option<Timestamp> {
    subject.settings.standby?.failover_after?;
    slot::lost_at(subject.tables, object, now).filter(|_| subject.tasks.iter().any(|task| is_live(task)))
}

/// Checks what must hold from the beginning of a switch until its commit.
pub(super) fn check(subject: &Subject<'_>, object: &Protection, switch: &Switch) -> Result<(), String> {
    let tables = subject.tables;
    let trees = &switch.point.trees;
    subject.service.ok_or("the service was removed")?;
    let target = subject.check_node(switch.to.node)?;
    let is_busy = |it: &Move| !it.phase.is_outcome() || it.awaits(target.id);
    let is_affected = |it: &Move| trees.iter().any(|tree| it.subject.volumes().iter().any(|name| name == tree.name()));
    if tables.moves().any(|it| is_busy(it) && is_affected(it)) {
        return Err("a move of its volumes has not finished: see shoal move ls".to_owned());
    }
    if object.home != Some(target.id) {
        check_fit(subject, target)?;
        subject.check_names_free(target, trees)?;
    }
    match switch.cause {
        SwitchCause::Restore if *trees != subject.trees() => Err("the service's mounts have changed".to_owned()),
        SwitchCause::Restore => Ok(()),
        SwitchCause::Failover { is_forced } => check_source(subject, object, switch, is_forced),
        SwitchCause::AutomaticFailover => check_source(subject, object, switch, false),
    }
}

fn check_source(subject: &Subject<'_>, object: &Protection, switch: &Switch, is_forced: bool) -> Result<(), String> {
    let tables = subject.tables;
    if object.home != switch.from {
        return Err("its data has moved".to_owned());
    }
    let Some(home) = object.home else { return Ok(()) };
    if !is_forced && is_up(tables, home) {
        check_last_sync(subject, object)
            .map_err(|reason| format!("{reason}: use --force to fail over without the last writes"))?;
    }
    if switch.is_lossless {
        return Ok(());
    }
    if switch.stage == SwitchStage::LastSync {
        return subject.check_node(home).and(subject.check_complete(object));
    }
    let is_host_alive = tables.node(home).is_some_and(|node| node.status.state == NodeState::Disconnected);
    match fence_reason(subject, object) {
        Some(reason) if is_host_alive => {
            Err(format!("{reason}, because only its daemon is away: start shoald there, or power the host off"))
        }
        Some(reason) if !is_forced => Err(format!("{reason}: make sure that the host is off, and then use --force")),
        None if !is_forced && is_up(tables, home) => Err(format!("node {} has returned", node_name(tables, home))),
        Some(_) | None => Ok(()),
    }
}

pub(super) fn begin(draft: &mut Draft<'_>, switch: Switch) {
    draft.withdraw(Activity::Standby);
    draft.object.switch = Some(switch);
}

pub(super) fn decide(draft: &mut Draft<'_>) {
    if draft.object.switch.is_none() {
        begin_automatic(draft);
    }
    let Some(switch) = draft.object.switch.clone() else { return };
    if switch.stage == SwitchStage::Committed {
        return await_publication(draft, &switch);
    }
    if let Err(reason) = check(&draft.subject, &draft.object, &switch) {
        return draft.fail(switch.activity(), reason);
    }
    if switch.stops_slot() {
        stop_tasks(draft, slot_tasks(draft));
    }
    match (switch.stage, draft.object.home) {
        (SwitchStage::LastSync, Some(home)) if is_stopped(draft) && draft.object.job(Activity::Standby).is_none() => {
            draft.add_job(home, DataWork::Sync { to: switch.to }, draft.subject.trees_on(home));
        }
        (SwitchStage::Preparing, _) if draft.object.job(switch.activity()).is_none() => {
            draft.add_job(switch.to.node, DataWork::Prepare { copy: switch.to.id }, switch.point.trees);
        }
        (SwitchStage::Stopping, _) if is_stopped(draft) => commit(draft, switch),
        (SwitchStage::LastSync | SwitchStage::Preparing | SwitchStage::Stopping | SwitchStage::Committed, _) => {}
    }
}

fn begin_automatic(draft: &mut Draft<'_>) {
    let Some(lost_at) = lost_at(&draft.subject, &draft.object, draft.now) else { return };
    let delay = draft.subject.settings.standby.and_then(|settings| settings.failover_after).unwrap_or_default();
    let is_removed = draft.object.home.is_some_and(|home| draft.tables.node(home).is_none());
    if (is_removed || draft.now >= lost_at + delay)
        && draft.may_begin(Activity::Failover, PROTECTION_RETRY_MAX)
        && let Ok(switch) = plan_automatic(&draft.subject, &draft.object, lost_at)
    {
        begin(draft, switch);
    }
}

/// Handles the end of the snapshot that a failover from a reachable node sends first.
pub(super) fn on_last_sync(draft: &mut Draft<'_>, error: Option<String>) {
    let error = error.or_else(|| check_last_sync(&draft.subject, &draft.object).err());
    let (Some(switch), Some(standby)) = (&mut draft.object.switch, &draft.object.standby) else { return };
    switch.stage = SwitchStage::Preparing;
    switch.point = standby.point.clone();
    switch.is_lossless = error.is_none();
    if let Some(error) = error
        && switch.cause != (SwitchCause::Failover { is_forced: true })
    {
        draft.fail(
            Activity::Failover,
            format!("the last changes could not be sent, and --force would lose them: {error}"),
        );
    }
}

pub(super) fn on_prepared(draft: &mut Draft<'_>, details: &DataJobSuccess) {
    let Some(switch) = &mut draft.object.switch else { return };
    switch.stage = SwitchStage::Stopping;
    if let Some((_, at)) = details.backup {
        switch.point.at = at;
    }
}

/// Returns the slot's tasks, and on the home also its one-off tasks and those of a removed service with the same name.
fn slot_tasks<'a>(draft: &Draft<'a>) -> Vec<&'a Arc<Task>> {
    let on_home = draft.object.home.into_iter().flat_map(|home| draft.tables.node_tasks(home));
    let is_related = |task: &&Arc<Task>| {
        task.service_name == draft.object.service
            && task.slot == draft.object.slot
            && draft.subject.service.is_some_and(|service| service.id != task.service)
    };
    on_home.filter(is_related).chain(draft.subject.tasks.iter().copied()).collect()
}

fn is_stopped(draft: &Draft<'_>) -> bool {
    let tables = draft.tables;
    let has_stopped = |task: &&Arc<Task>| {
        task.node.is_none()
            || (!is_live(task) && confirm_stopped(tables, task, draft.now).is_ok())
            || task.status.state.is_terminal()
    };
    // The lease also covers a task that is no longer in the store.
    let lost = draft.object.home.and_then(|home| tables.node(home)).filter(|node| !is_up(tables, node.id));
    let is_leased = draft.subject.service.is_some_and(|service| service.spec.is_leased());
    slot_tasks(draft).iter().all(has_stopped)
        && !(is_leased && lost.is_some_and(|node| draft.now < node.status.leased_until))
}

/// Stops the tasks that are assigned, and creates a replacement in each slot of a replicated service.
fn stop_tasks(draft: &mut Draft<'_>, mut tasks: Vec<&Arc<Task>>) {
    tasks.retain(|task| is_live(task) && task.node.is_some() && !task.status.state.is_terminal());
    for task in &tasks {
        draft.steps.push(Step::SetDesired { task: task.id, state: TaskState::Shutdown });
        let slot = Slot::of(task);
        let newest = draft.tables.slot_tasks((task.service, slot)).into_iter().rfind(|other| is_live(other));
        let is_replaced =
            task.slot > 0 && task.job_iteration.is_none() && newest.is_some_and(|newest| newest.id == task.id);
        if is_replaced && let Some(service) = draft.tables.service(task.service) {
            let desired = initial_desired_state(service, TaskState::Running);
            draft.steps.push(Step::Create { service: service.id, slot, run: None, desired });
        }
    }
}

fn commit(draft: &mut Draft<'_>, switch: Switch) {
    let tables = draft.tables;
    let RecoveryPoint { trees, .. } = &switch.point;
    let target = switch.to.node;
    let source = draft.object.home.filter(|home| *home != target);
    let on_both = source.into_iter().chain([target]).flat_map(|node| tables.node_tasks(node));
    stop_tasks(draft, on_both.filter(|task| uses(tables, task, trees)).collect());
    move_records(draft, trees, target);
    if let Some(failed) = draft.subject.next.as_ref().and_then(|next| tables.move_holding(next)) {
        let object = Box::new(Move { holds_slot: false, ..Move::clone(failed) });
        draft.steps.push(Step::SetMove { object, with: Vec::new() });
    }
    let suffix =
        format!("set-aside-{}", utc(draft.now).replace(['-', ':'], "").replace('T', "-").trim_end_matches('Z'));
    draft.add_job(target, DataWork::Publish { copy: switch.to.id, suffix: suffix.clone() }, trees.clone());
    if let Some(source) = source {
        let volumes = trees.iter().filter(|tree| matches!(tree, Tree::Volume(_))).cloned().collect();
        draft.add_job(source, DataWork::SetAside { suffix }, volumes);
    }
    // The copy is newer than a backup, and the old data may have been lost unnoticed.
    if draft.object.standby.as_ref().is_some_and(|standby| standby.copy != switch.to) {
        draft.release_standby();
    }
    // Publishing leaves only the manifest of the copy. The other copies are of data that is no longer current.
    draft.discard(switch.to);
    for copy in draft.object.copies().collect::<Vec<_>>() {
        draft.discard(copy);
    }
    if draft.object.job(Activity::Backup).is_some() {
        draft.withdraw(Activity::Backup);
        draft.fail(Activity::Backup, format!("a {} interrupted it", switch.activity()));
    }
    if switch.cause == SwitchCause::Restore {
        draft.object.backup = Some(switch.point.clone());
    } else if let Some(backup) = &mut draft.object.backup {
        // The target's directories are new.
        backup.identities.clear();
    }
    draft.set_home(Some(target));
    draft.object.switch = Some(Switch { stage: SwitchStage::Committed, ..switch });
}

/// Makes the target's volumes current for the slot, and for the other slots that share them.
fn move_records(draft: &mut Draft<'_>, trees: &[Tree], target: NodeId) {
    let tables = draft.tables;
    let Some(next) = &draft.subject.next else { return };
    for name in trees.iter().map(Tree::name) {
        let mut has_own = false;
        for record in tables.named_volume_records(name) {
            let is_numbered = record.user.as_ref().is_some_and(|user| user.slot > 0);
            let is_own = records::is_user(record, next);
            if record.is_current && is_numbered && (is_own || Some(record.node) == draft.object.home) {
                has_own |= is_own;
                // A backup may be of an earlier volume, so the target reports the identity anew.
                let moved = VolumeRecord {
                    node: target,
                    hostname: node_name(tables, target),
                    identity: None,
                    fault: None,
                    ..VolumeRecord::clone(record)
                };
                draft.steps.push(Step::SetVolumeRecord(Box::new(moved)));
            } else if record.node == target {
                draft.steps.push(Step::DeleteVolumeRecord { id: record.id });
            }
        }
        let mounts = local_mounts(&next.spec).filter(|mount| mount.name(next) == name);
        if !has_own && let Some(mount) = mounts.max_by_key(|mount| mount.is_writable) {
            draft.steps.push(Step::CreateVolumeRecord(Box::new(upgrade::new_record(tables, next, mount, target))));
        }
    }
}

fn await_publication(draft: &mut Draft<'_>, switch: &Switch) {
    let host = node_name(draft.tables, switch.to.node);
    if !is_up(draft.tables, switch.to.node) {
        // The jobs stay. Ending the switch allows a restore on another node.
        draft.object.switch = None;
        return draft.fail(
            switch.activity(),
            format!("node {host} became unreachable after the commit; the task starts there when it returns"),
        );
    }
    if draft.object.jobs.iter().any(|job| job.node == switch.to.node && job.work.renames_trees()) {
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
    draft.object.switch = None;
    let details = DataJobSuccess { warning: left_on_source(draft, switch).unwrap_or_default(), ..Default::default() };
    draft.succeed(switch.activity(), message, details);
}

/// Names the volumes that stayed on the source, although their users have followed a shared volume to the target.
fn left_on_source(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    let tables = draft.tables;
    let source = switch.from.filter(|source| *source != switch.to.node)?;
    let shared = switch.point.trees.iter().flat_map(|tree| tables.copy_records(switch.to.node, tree.name()));
    let users = shared.filter_map(|record| record.user.as_ref()).filter(|user| user.slot > 0);
    let own = users.flat_map(|user| tables.slot_volume_records(&user.service_name, user.slot));
    let is_left = |record: &&Arc<VolumeRecord>| record.node == source && record.is_written;
    let left: Vec<_> = own.filter(is_left).filter(|record| records::is_in_use(tables, record)).cloned().collect();
    (!left.is_empty()).then(|| {
        format!(
            "these volumes are still on {}, so their tasks wait or start without them: {}; see shoal explain",
            home_name(tables, source),
            advice::volume_list(tables, &left).join(", ")
        )
    })
}

/// For a dry run: commits the automatic failovers from nodes that are down, without waiting.
pub(crate) fn assume_failovers(pending: &mut PendingState, random: &mut Random) {
    let tables = pending.tables();
    let lost = tables.protections().filter(|object| object.home.is_some_and(|home| !is_up(tables, home)));
    for id in lost.map(|object| object.id).collect::<Vec<_>>() {
        let Some(mut draft) = Draft::new(pending, random, id) else { continue };
        if let Some(lost_at) = lost_at(&draft.subject, &draft.object, draft.now)
            && let Ok(switch) = plan_automatic(&draft.subject, &draft.object, lost_at)
        {
            commit(&mut draft, switch);
            let steps = draft.finish();
            execute_all(pending, random, steps);
        }
    }
}
