//! Handles users' requests for backups, restores and failovers. A request is applied to all of its slots or to none,
//! except that a backup leaves out the replicas that have no data yet.
//!
//! Each slot with backups or a standby copy has a backup *record*. Services that share data form a *group*. Several
//! members may have records, and the record of a member's first slot covers the whole group.
//!
//! - A *tree* is a volume or a host directory that is copied, and the *home* is the node with the current data.
//! - A *switch* is a restore or a failover. It ends by *publishing* a copy, which replaces the trees with it.
//! - A *series* is the backups of the same volumes. A volume that is deleted and created again begins a new one.

use std::sync::Arc;

use shoal_proto::model::{
    Activity, BackupAction, BackupRecord, BackupRecordId, ControlError, ControlErrorKind, ControlReply, DataJob,
    DataJobReports, DataWork, Id, NodeId, RecoveryPoint, Switch, SwitchCause, SwitchStage, TaskState, Timestamp,
};
use shoal_syntax::label::{BACKUP_ENABLED, BACKUP_TO, STANDBY};

use super::assignments::{enable_hint, repository};
use super::draft::Draft;
use super::retention_hold::is_restoring;
use super::{drill, schedule, sharers, standby, switch, view};
use crate::labels::backups::is_requested;
use crate::limits::{DATA_JOBS_MAX, STOPPED_BACKUP_MARGIN};
use crate::lookup::{find_node, find_service, split_slot};
use crate::names::{name_list, truncate_middle};
use crate::random::Random;
use crate::reconcile::execute_all;
use crate::store::{PendingState, Tables};
use crate::volumes::backed_up::{BackedUpSlot, backup_records_of, is_up};
use crate::volumes::default_backups::is_left_out;
use crate::volumes::{default_backups, lost, records};

/// Describes the records that `SERVICE[.SLOT]` names, or all records. An empty reference names the swarm's own state.
pub(crate) fn list(
    tables: &Tables,
    reports: &DataJobReports,
    reference: Option<&str>,
    now: Timestamp,
) -> Result<ControlReply, ControlError> {
    let records = match reference {
        Some(reference) => find(tables, reference)?,
        None => tables
            .backup_records()
            .filter(|record| !is_only_remembered(tables, record))
            .collect(),
    };
    let views = records
        .into_iter()
        .map(|record| view::view(tables, reports, record, now));
    Ok(ControlReply::BackupRecords(views.collect()))
}

/// Returns whether the record stays only in case its slot gets backups again.
pub(super) fn is_only_remembered(tables: &Tables, record: &BackupRecord) -> bool {
    let is_idle = record.jobs.is_empty() && record.switch.is_none() && record.copies().next().is_none();
    if !is_idle || record.repository.is_some() {
        return false;
    }
    if record.service.is_empty() {
        return tables
            .cluster()
            .is_some_and(|cluster| !is_requested(&cluster.spec.labels));
    }
    match tables.service_named(&record.service) {
        Some(service) => {
            let has_copies = is_requested(&service.spec.labels) || default_backups::applies_to(tables, &service.spec);
            !has_copies && record.lost_at.is_none()
        }
        None => true,
    }
}

/// Returns the records that `SERVICE[.SLOT]` names. An empty reference names the swarm's own state.
fn find<'a>(tables: &'a Tables, reference: &str) -> Result<Vec<&'a Arc<BackupRecord>>, ControlError> {
    if reference.is_empty() {
        // The record for the swarm's own state has an empty service name and slot 0.
        let text = "the swarm's state has no backups: set them up with shoal swarm update --backup-to";
        let record = tables
            .backup_record_of("", 0)
            .filter(|record| !is_only_remembered(tables, record))
            .ok_or_else(|| not_found(text.to_owned()))?;
        return Ok(vec![record]);
    }
    let (name, slot) = split_slot(reference);
    let spec = &find_service(tables, name)?.spec;
    let is_in_group = spec.has_home();
    if is_in_group {
        Ok(vec![find_in_group(tables, &spec.name, slot)?])
    } else {
        find_for_service(tables, &spec.name, slot)
    }
}

/// Returns the record for a member of a group: its own for the slot, or else its own for the first slot, or else that of
/// the only other member that has one. The slot need not exist.
fn find_in_group<'a>(tables: &'a Tables, name: &str, slot: Option<u64>) -> Result<&'a Arc<BackupRecord>, ControlError> {
    let own_record = tables
        .backup_record_of(name, slot.unwrap_or(1))
        .or_else(|| tables.backup_record_of(name, 1));
    if let Some(record) = own_record.filter(|record| !is_only_remembered(tables, record)) {
        return Ok(record);
    }
    // In a group, this returns the records of all slots of all members.
    let mut group_records = backup_records_of(tables, name, 1);
    group_records.retain(|record| record.slot == 1 && !is_only_remembered(tables, record));
    match group_records[..] {
        [] => Err(no_copies(tables, name)),
        [record] => Ok(record),
        _ => {
            let others = name_list(group_records.iter().map(|record| record.service.clone()).collect());
            let text = format!("several services make copies of the group of {name}: name one of {others}");
            Err(ControlError::new(ControlErrorKind::Invalid, text))
        }
    }
}

/// Returns the records for a service that is in no group. Without `slot`, those are the records of the slots that have a
/// task, or of all slots if none has.
fn find_for_service<'a>(
    tables: &'a Tables,
    name: &str,
    slot: Option<u64>,
) -> Result<Vec<&'a Arc<BackupRecord>>, ControlError> {
    let mut records: Vec<_> = tables.service_backup_records(name).collect();
    records.retain(|record| !is_only_remembered(tables, record));
    if records.is_empty() {
        return Err(no_copies(tables, name));
    }
    if let Some(slot) = slot {
        let record = tables
            .backup_record_of(name, slot)
            .ok_or_else(|| not_found(format!("service {name} has no slot {slot}")))?;
        return Ok(vec![record]);
    }
    let mut active = records.clone();
    active.retain(|record| BackedUpSlot::new(tables, record).has_live_task());
    Ok(if active.is_empty() { records } else { active })
}

fn no_copies(tables: &Tables, name: &str) -> ControlError {
    let service = tables.service_named(name);
    if service.is_some_and(|service| is_left_out(&service.spec)) {
        return not_found(format!(
            "the label {BACKUP_ENABLED}=false turns the backups of service {name} off: remove it to make new ones, and \
             to use any earlier ones"
        ));
    }
    let hint = enable_hint(tables);
    not_found(format!(
        "service {name} has no backups and no standby copy: set the label {BACKUP_TO} or {STANDBY}{hint}"
    ))
}

fn not_found(text: String) -> ControlError {
    ControlError::new(ControlErrorKind::NotFound, truncate_middle(text))
}

/// Begins the requested work on each slot that `SERVICE[.SLOT]` names, and describes those slots.
pub(crate) fn apply(
    pending: &mut PendingState,
    random: &mut Random,
    reference: &str,
    request: &BackupAction,
) -> Result<ControlReply, ControlError> {
    let mut records = find(pending.tables(), reference)?;
    let verb = match request {
        BackupAction::Backup => "back up",
        BackupAction::Verify => "verify the backups of",
        BackupAction::Restore { .. } => "restore",
        BackupAction::Failover { .. } => "fail over",
        BackupAction::Drill { .. } => "run a drill of",
        BackupAction::Cancel => "cancel the work on",
    };
    let is_switch = matches!(request, BackupAction::Restore { .. } | BackupAction::Failover { .. });
    if *request == BackupAction::Verify {
        // The slots share one repository.
        records.truncate(1);
    } else if *request == BackupAction::Backup {
        let tables = pending.tables();
        if records.iter().any(|record| may_have_data(tables, record)) {
            records.retain(|record| may_have_data(tables, record));
        }
    } else if is_switch && let [first, _, ..] = &records[..] {
        let text = format!(
            "service {} has several replicas: name one, such as {}",
            first.service,
            first.subject()
        );
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    let ids: Vec<_> = records.iter().map(|record| record.id).collect();
    let mut steps = Vec::new();
    for id in &ids {
        let Some(mut draft) = Draft::new(pending, random, *id) else {
            continue;
        };
        schedule::follow_labels(&mut draft);
        if let Err(reason) = begin(&mut draft, reference, request) {
            let text = truncate_middle(format!("cannot {verb} {}: {reason}", draft.record.subject()));
            return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
        }
        steps.extend(draft.finish());
    }
    execute_all(pending, random, steps);
    if let (BackupAction::Restore { .. }, [restored]) = (request, &ids[..]) {
        stop_backups_of_same_data(pending, random, *restored);
    }
    let records = ids.iter().filter_map(|id| pending.tables().backup_record(*id));
    let views = records.map(|record| view::view(pending.tables(), &DataJobReports::new(), record, pending.now()));
    Ok(ControlReply::BackupRecords(views.collect()))
}

/// Stops the scheduled backups of the restored service's other replicas, and those that other services are making of
/// its data. Their nodes already have the rules of retention, and their repositories may be the only ones that can be
/// read.
fn stop_backups_of_same_data(pending: &mut PendingState, random: &mut Random, restored: BackupRecordId) {
    let tables = pending.tables();
    let Some(restored) = tables.backup_record(restored) else {
        return;
    };
    let mut ids = Vec::new();
    for other in tables.backup_records() {
        let has_same_data = other.jobs.iter().any(|job| is_restoring(restored, other, &job.trees));
        let is_related = other.service == restored.service || other.home == restored.home;
        if has_same_data && is_related && other.id != restored.id {
            ids.push(other.id);
        }
    }
    for id in ids {
        if let Some(mut draft) = Draft::new(pending, random, id) {
            stop_scheduled_backup(&mut draft);
            let steps = draft.finish();
            execute_all(pending, random, steps);
        }
    }
}

fn may_have_data(tables: &Tables, record: &BackupRecord) -> bool {
    let slot = BackedUpSlot::new(tables, record);
    slot.home(record).is_some() || slot.tasks.iter().any(|task| task.status.state == TaskState::Running)
}

fn begin(draft: &mut Draft<'_>, reference: &str, request: &BackupAction) -> Result<(), String> {
    if *request != BackupAction::Cancel
        && let Some(switch) = &draft.record.switch
    {
        return Err(format!(
            "a {} is in progress: wait for it, or use shoal backup cancel",
            switch.activity()
        ));
    }
    if matches!(request, BackupAction::Backup | BackupAction::Verify) {
        draft.check_not_paused()?;
    }
    // In a group, another member's record may have the copy or the job that the request needs. Point the user to it.
    if !can_serve(&draft.record, request) {
        let other_records = draft.slot.other_records(&draft.record);
        if let Some(other) = other_records.into_iter().find(|other| can_serve(other, request)) {
            return Err(format!("{} does that for its group: name that service", other.service));
        }
    }
    match request {
        BackupAction::Backup => begin_backup(draft)?,
        BackupAction::Verify if draft.record.job(Activity::Verify).is_some() => {}
        BackupAction::Verify => {
            check_repository(draft)?;
            schedule::begin_verification(draft)?;
        }
        BackupAction::Drill { command } => {
            check_repository(draft)?;
            let (name, _) = split_slot(reference);
            let named = find_service(draft.tables, name).map_err(|error| error.message)?;
            drill::begin(draft, &named.spec, command.clone())?;
        }
        BackupAction::Restore { at, node } => begin_restore(draft, *at, node.as_deref())?,
        &BackupAction::Failover { is_forced } => {
            let planned = switch::plan_failover(&draft.slot, &draft.record, SwitchCause::Failover { is_forced })?;
            switch::begin(draft, planned);
        }
        BackupAction::Cancel => {
            if let Some(switch) = &draft.record.switch
                && switch.stage == SwitchStage::Committed
            {
                return Err(format!("its {} is committed", switch.activity()));
            }
            cancel_keeping_warning(draft);
            // Restart the schedule, so that a cancelled backup is not due again at once.
            draft.record.scheduled_until = Timestamp::default();
        }
    }
    Ok(())
}

/// Returns whether the record has the standby copy, the work in progress or the repository that the request acts on.
fn can_serve(record: &BackupRecord, request: &BackupAction) -> bool {
    match request {
        BackupAction::Failover { .. } => record.standby.is_some(),
        BackupAction::Cancel => {
            let activities = [Activity::Backup, Activity::Verify, Activity::Drill];
            record.switch.is_some() || activities.iter().any(|activity| record.job(*activity).is_some())
        }
        BackupAction::Backup | BackupAction::Verify | BackupAction::Restore { .. } | BackupAction::Drill { .. } => {
            record.repository.is_some()
        }
    }
}

fn check_repository(draft: &Draft<'_>) -> Result<(), String> {
    repository(draft.tables, &draft.record)?;
    Ok(())
}

/// Queues a backup, in place of one that is only queued. One that is already running lacks the latest writes, so the
/// new backup follows it.
fn begin_backup(draft: &mut Draft<'_>) -> Result<(), String> {
    check_repository(draft)?;
    let node = draft.snapshot_node()?;
    let is_queued_backup = |job: &DataJob| job.issued_at.is_none() && job.work.activity() == Some(Activity::Backup);
    draft.record.jobs.retain(|job| !is_queued_backup(job));
    let work = DataWork::Backup {
        may_begin_series: true,
        is_scheduled: false,
    };
    draft.add_job(node, work, draft.slot.trees_on(node));
    Ok(())
}

/// Begins a restore on the node that the user has named, or else on the home, or else on the best other node.
fn begin_restore(draft: &mut Draft<'_>, at: Option<Timestamp>, node: Option<&str>) -> Result<(), String> {
    let is_swarm_state = draft.record.service.is_empty();
    if is_swarm_state {
        return Err("use restic dump and shoal swarm restore".to_owned());
    }
    check_repository(draft)?;
    // The jobs that delete an old copy or set it aside stay until they succeed, so they pile up while a node is down.
    if draft.record.jobs.len() >= DATA_JOBS_MAX {
        return Err("too many old copies wait for nodes that are down: remove those nodes".to_owned());
    }
    let mut departed = draft.slot.departed_volumes(&draft.record);
    if let Some(next) = draft.slot.next()
        && !draft.slot.slots.is_group()
        && !draft.slot.is_held()
    {
        // The task also waits for the volumes that it only reads.
        let read = records::read_by(draft.tables, next).into_iter();
        departed
            .extend(read.filter(|volume| Some(volume.node) != draft.record.home && is_up(draft.tables, volume.node)));
    }
    let node_with_read_data = || {
        let node = records::node_of_read_data(draft.tables, draft.slot.next()?)?;
        draft.slot.check_node(node).ok().map(|node| node.id)
    };
    let node_with_departed = departed.first().map(|volume| volume.node);
    let node_with_data = node_with_departed.or(draft.usable_home()).or_else(node_with_read_data);
    let node = match (node, node_with_data) {
        (Some(reference), _) => find_node(draft.tables, reference).map_err(|error| error.message)?.id,
        (None, Some(home)) => home,
        (None, None) => {
            // `best_node` excludes the home. Without a home, an ID that no node has excludes nothing.
            let excluded = draft.record.home.unwrap_or(NodeId::from_random(0));
            standby::best_node(&draft.slot, excluded)?.id
        }
    };
    let trees = if draft.slot.is_held() {
        draft.slot.recoverable_trees(&draft.record)
    } else {
        draft.slot.trees_to_restore(&draft.record)
    };
    let planned = Switch {
        cause: SwitchCause::Restore,
        stage: SwitchStage::Preparing,
        from: draft.record.home,
        to: draft.new_copy(node),
        point: RecoveryPoint {
            trees,
            ..RecoveryPoint::default()
        },
        is_lossless: false,
    };
    switch::check_can_commit(&draft.slot, &draft.record, &planned)?;
    sharers::check_no_failover_first(draft, &planned)?;
    let before_stopped_backup = stop_scheduled_backup(draft);
    let at = at.or(before_stopped_backup);
    draft.add_job(
        node,
        DataWork::Restore {
            copy: planned.to.id,
            at,
        },
        planned.point.trees.clone(),
    );
    switch::begin(draft, planned);
    Ok(())
}

/// Stops the scheduled backup that is running, if there is one, and returns a time that excludes it.
///
/// It has the very data that the user wants to replace. A restore would choose it if its snapshot is already stored,
/// and its retention could remove the backup that the user means. It stays due, so it is made again afterwards.
fn stop_scheduled_backup(draft: &mut Draft<'_>) -> Option<Timestamp> {
    let record = &draft.record;
    // After a restore to an earlier time, the running backup has the restored data, and the last one does not.
    if lost::has_rejected_last_backup(record) {
        return None;
    }
    let is_scheduled = |job: &DataJob| matches!(job.work, DataWork::Backup { is_scheduled: true, .. });
    let start = record.jobs.iter().find(|job| is_scheduled(job))?.issued_at?;
    // A backup's time is from its node's clock, so keep as far as possible from both backups.
    let before_start = match record.outcomes.get(&Activity::Backup) {
        Some(previous) => Timestamp(previous.at.0.midpoint(start.0)),
        // The repository may have backups that the record does not know, as after `backup disable`.
        None => Timestamp(start.0 - STOPPED_BACKUP_MARGIN.as_nanos() as i64),
    };
    draft.record.jobs.retain(|job| !is_scheduled(job));
    Some(before_start)
}

/// Cancels the work in progress. What the last backup has warned of, such as shrunken data, is still true.
fn cancel_keeping_warning(draft: &mut Draft<'_>) {
    let earlier = draft.record.outcomes.get(&Activity::Backup).cloned();
    cancel(draft, view::CANCELLED);
    if let Some(earlier) = earlier
        && let Some(outcome) = draft.record.outcomes.get_mut(&Activity::Backup)
    {
        outcome.details.warning = earlier.details.warning;
    }
}

/// Fails every activity in progress with this reason. The jobs that publish or delete a copy stay.
fn cancel(draft: &mut Draft<'_>, reason: &str) {
    if let Some(switch) = &draft.record.switch
        && switch.stage < SwitchStage::Committed
    {
        draft.fail(switch.activity(), reason.to_owned());
    }
    while let Some(activity) = draft.record.jobs.iter().find_map(|job| job.work.activity()) {
        draft.withdraw(activity);
        draft.fail(activity, reason.to_owned());
    }
}

/// Ends the work in progress in a recovered swarm, whose state may be older than the data.
pub(crate) fn abandon(pending: &mut PendingState) {
    let ids: Vec<_> = pending.tables().backup_records().map(|record| record.id).collect();
    for id in ids {
        // The caller has no random generator, so seed one for the IDs of new jobs from values that differ for each
        // record and recovery.
        let mut random = Random::new([
            id.bits() as u64,
            (id.bits() >> 64) as u64,
            pending.index(),
            pending.now().0 as u64,
        ]);
        let Some(mut draft) = Draft::new(pending, &mut random, id) else {
            continue;
        };
        let is_swarm_state = draft.record.service.is_empty();
        if is_swarm_state {
            // A backup of the swarm's state contains the job that made it, so that job must not count as failed.
            draft.withdraw(Activity::Backup);
        }
        // An interrupted drill says nothing about its backup.
        draft.withdraw(Activity::Drill);
        cancel(&mut draft, "the swarm was recovered meanwhile");
        let steps = draft.finish();
        execute_all(pending, &mut random, steps);
    }
}
