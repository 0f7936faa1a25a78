//! Describes the backups and the standby copy of a slot for users: the work in progress, and what is late or has
//! failed.
//!
//! A *switch* is a restore or a failover, and the *home* is the node that has the slot's current data.

use std::collections::BTreeMap;

use shoal_proto::model::{
    Activity, ActivityView, BackupRecord, BackupView, DataJob, DataJobReports, NodeId, Service, Switch, SwitchStage,
    Timestamp,
};
use shoal_syntax::label::{BACKUP_COMMAND, STANDBY};
use shoal_syntax::reason::DATA_SHRUNK;

use super::assignments::repository;
use super::risk::{DAMAGE_WARNING, age, has_failed_verification};
use super::slot::users_of;
use super::{drill, standby, switch, warnings};
use crate::labels::backups::{BackupSettings, StandbySettings, late_after};
use crate::limits::{BACKUP_SLACK, LOSSES_MAX};
use crate::names::{node_name, utc};
use crate::store::Tables;
use crate::volumes::backed_up::{BackedUpSlot, backup_records_of, check_node, is_up};
use crate::volumes::records::home_name;

/// Part of the description of a late backup that has a command. The alert's advice recognizes it.
pub(crate) const COMMAND_MAY_WAIT: &str = "may wait for something, such as a lock";

/// The outcome of work that `shoal backup cancel` has ended.
pub(crate) const CANCELLED: &str = "cancelled";

/// Describes a record for clients, with the progress of its jobs and its problems.
pub(super) fn view(tables: &Tables, reports: &DataJobReports, record: &BackupRecord, now: Timestamp) -> BackupView {
    let slot = BackedUpSlot::new(tables, record);
    let mut running = BTreeMap::new();
    // In reverse, so that the first job of each activity is the one shown.
    for job in record.jobs.iter().rev() {
        let Some(activity) = job.work.activity() else { continue };
        let status = if job.issued_at.is_some() { "running" } else { "queued" };
        let mut status = format!("{status} on {}", node_name(tables, job.node));
        if let Some(awaited) = awaited_work(&slot, record, job) {
            status = format!("{status}, waiting for {awaited}");
        }
        let progress = reports.get(&job.id).map(|report| report.progress).unwrap_or_default();
        running.insert(activity, ActivityView { status, progress });
    }
    let obstacle = rename_obstacle(tables, reports, record);
    if let Some(switch) = &record.switch {
        let status = obstacle.clone().unwrap_or_else(|| stage(tables, switch));
        running.entry(switch.activity()).or_insert(ActivityView {
            status,
            progress: Default::default(),
        });
    }
    let mut problems = problems(tables, record, now);
    if let Some(text) = obstacle {
        problems.push((Activity::Standby, text));
    }
    BackupView {
        object: record.clone(),
        now,
        home_name: record.home.map(|node| home_name(tables, node)).unwrap_or_default(),
        is_data_missing: slot.check_intact(record).is_err(),
        standby_name: record
            .standby
            .as_ref()
            .map(|standby| node_name(tables, standby.copy.node))
            .unwrap_or_default(),
        is_home_up: record.home.is_some_and(|home| is_up(tables, home)),
        fence_reason: switch::fence_reason(&slot, record).unwrap_or_default(),
        running,
        problems,
    }
}

/// Names the running work for which a queued job waits. It names no other service, which the user may not be allowed
/// to see.
fn awaited_work(slot: &BackedUpSlot<'_>, record: &BackupRecord, job: &DataJob) -> Option<String> {
    if job.issued_at.is_some() {
        return None;
    }
    let (location, _) = record.repository.as_ref()?;
    let mut jobs = users_of(slot.tables, location).flat_map(|user| &user.jobs);
    if let Some(other) = jobs.find(|other| slot.is_blocked_by(&job.work, other)) {
        return Some(format!("a {} job that uses its repository", other.work.activity()?));
    }
    let is_drill = |other: &DataJob| other.work.activity() == Some(Activity::Drill);
    let mut node_jobs = slot.tables.node_data_jobs(job.node);
    let awaits_drill = is_drill(job) && node_jobs.any(|(_, other)| other.issued_at.is_some() && is_drill(other));
    awaits_drill.then(|| "another drill on that node".to_owned())
}

/// Describes the error of a job that has yet to publish a copy or set the old data aside. Such a job is retried.
fn rename_obstacle(tables: &Tables, reports: &DataJobReports, record: &BackupRecord) -> Option<String> {
    for job in record.jobs.iter().filter(|job| job.work.renames_trees()) {
        if let Some(report) = reports.get(&job.id)
            && let Some(Err(error)) = &report.result
        {
            let node = node_name(tables, job.node);
            return Some(format!("node {node} cannot set the old data aside yet: {error}"));
        }
    }
    None
}

fn stage(tables: &Tables, switch: &Switch) -> String {
    let host = node_name(tables, switch.to.node);
    match switch.stage {
        SwitchStage::LastSync => format!("stopping the task and sending its last changes to {host}"),
        SwitchStage::Preparing => format!("preparing the copy on {host}"),
        SwitchStage::Stopping => "waiting until the old task has stopped".to_owned(),
        SwitchStage::Committed => format!("switching to the copy on {host}"),
    }
}

/// Returns what is late or has failed, with at most one message each for `Backup`, `Standby` and `Drill`.
#[must_use]
pub fn problems(tables: &Tables, record: &BackupRecord, now: Timestamp) -> Vec<(Activity, String)> {
    let slot = BackedUpSlot::new(tables, record);
    let mut problems = Vec::new();
    if let Some((_, text)) = backup_problem(&slot, record, now) {
        problems.push((Activity::Backup, text));
    }
    if let Some(text) = standby_problem(&slot, record, now) {
        problems.push((Activity::Standby, text));
    }
    if let Some(text) = drill::problem(record) {
        problems.push((Activity::Drill, text));
    }
    problems
}

/// Returns `what` followed by the error, if the last attempt at the activity has failed.
fn failure(record: &BackupRecord, activity: Activity, what: &str) -> Option<String> {
    let outcome = record.outcomes.get(&activity).filter(|outcome| outcome.failures > 0)?;
    Some(format!("{what}: {}", outcome.message))
}

fn warning(record: &BackupRecord, activity: Activity) -> Option<String> {
    let text = &record.outcomes.get(&activity)?.details.warning;
    (!text.is_empty()).then(|| text.clone())
}

/// What is wrong with a slot's backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackupFault {
    /// A backup, or the check of its repository, has failed.
    Failed,
    /// The first default backup has failed ahead of the schedule, which has yet to make an attempt.
    FailedEarly,
    /// A user has cancelled the last backup. Nothing else is wrong.
    Cancelled,
    /// The last backup has succeeded with a warning.
    Warned,
    /// They are impossible, late, damaged, incomplete or not scheduled.
    Lacking,
}

/// Returns the most serious problem of the slot's backups.
pub(crate) fn backup_problem(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    now: Timestamp,
) -> Option<(BackupFault, String)> {
    let settings = slot.settings.backup.as_ref()?;
    let home = record.home?;
    if let Err(reason) = check_can_back_up(slot, record, home) {
        return Some((BackupFault::Lacking, format!("backups are not possible: {reason}")));
    }
    if let Some(text) = failure(record, Activity::Check, "backups are not possible") {
        return Some((BackupFault::Failed, text));
    }
    let last_attempt = record.outcomes.get(&Activity::Backup);
    let is_cancelled = last_attempt.is_some_and(|outcome| outcome.failures > 0 && outcome.message == CANCELLED);
    if !is_cancelled && let Some(text) = failure(record, Activity::Backup, "the last backup failed") {
        let is_first = record.backup.is_none() && slot.has_default_backups();
        let schedule = settings.schedule.as_ref();
        let due = schedule.and_then(|schedule| schedule.after(record.scheduled_until));
        let failed_at = last_attempt?.at;
        let is_early = due.is_some_and(|due| failed_at < due) && late_backup(settings, record, now).is_none();
        let fault = if is_first && is_early {
            BackupFault::FailedEarly
        } else {
            BackupFault::Failed
        };
        if last_attempt?.details.shrunk_since.is_some() && !was_restored_after_shrink(record) {
            return Some((fault, format!("the data had {DATA_SHRUNK}, and then {text}")));
        }
        return Some((fault, text));
    }
    let damage = failure(record, Activity::Verify, "the last verification failed");
    if let Some(text) = damage.or_else(|| late_backup(settings, record, now)) {
        return Some((BackupFault::Lacking, text));
    }
    let gap = slot.left_out_of_group().or_else(|| warnings::no_schedule(settings));
    let fault = if gap.is_some() {
        BackupFault::Lacking
    } else {
        BackupFault::Warned
    };
    let mut warning = warning(record, Activity::Backup);
    // A verification has since found no damage.
    if warning.as_deref() == Some(DAMAGE_WARNING) && !has_failed_verification(slot.tables, record) {
        warning = None;
    }
    if was_restored_after_shrink(record) {
        warning = None;
    }
    if let Some(text) = warning.or(gap) {
        return Some((fault, text));
    }
    is_cancelled.then(|| (BackupFault::Cancelled, "the last backup was cancelled".to_owned()))
}

/// Returns whether the last successful backup found the data shrunk, and an earlier one has been restored since.
pub(crate) fn was_restored_after_shrink(record: &BackupRecord) -> bool {
    let last_backup = record.outcomes.get(&Activity::Backup);
    let Some(larger_backup_at) = last_backup.and_then(|outcome| outcome.details.shrunk_since) else {
        return false;
    };
    record.backup.as_ref().is_some_and(|point| point.at <= larger_backup_at)
}

fn check_can_back_up(slot: &BackedUpSlot<'_>, record: &BackupRecord, home: NodeId) -> Result<(), String> {
    slot.check_node(home)?;
    slot.check_trees()?;
    slot.check_intact(record)?;
    repository(slot.tables, record)?;
    Ok(())
}

/// Describes a scheduled backup that is late. One that is running has until the next one is due.
fn late_backup(settings: &BackupSettings, record: &BackupRecord, now: Timestamp) -> Option<String> {
    let schedule = settings.schedule.as_ref()?;
    let due = schedule.after(record.scheduled_until)?;
    let running_since = record.job(Activity::Backup).and_then(|job| job.issued_at);
    let deadline = if running_since.is_some() {
        schedule.after(due)?
    } else {
        due
    };
    let has_schedule_started = record.scheduled_until != Timestamp::default();
    let is_late = has_schedule_started && now > deadline + BACKUP_SLACK;
    if !is_late {
        return None;
    }
    let mut text = format!("the backup that was due at {} is late", utc(due));
    if let Some(since) = running_since {
        let target = if record.service.is_empty() {
            "--swarm".to_owned()
        } else {
            record.subject()
        };
        let suspect = if settings.command.is_some() {
            format!(
                "its {BACKUP_COMMAND} {COMMAND_MAY_WAIT}, or its storage is slow; shoal backup cancel {target} ends the \
                 backup, but not its command"
            )
        } else {
            format!("its storage may be slow; run shoal backup cancel {target} if it hangs")
        };
        text += &format!(". It has been running since {}, so {suspect}", utc(since));
    }
    Some(text)
}

fn check_can_begin_standby(slot: &BackedUpSlot<'_>, home: NodeId) -> Result<(), String> {
    slot.check_node(home)?;
    slot.check_trees()?;
    standby::best_node(slot, home)?;
    Ok(())
}

fn check_can_sync(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    home: NodeId,
    receiver: NodeId,
) -> Result<(), String> {
    slot.check_node(home)?;
    check_node(slot.tables, receiver)?;
    slot.check_intact(record)
}

/// Returns the most serious problem of the slot's standby copy.
fn standby_problem(slot: &BackedUpSlot<'_>, record: &BackupRecord, now: Timestamp) -> Option<String> {
    let home = record.home?;
    let Some(settings) = slot.settings.standby else {
        return leftover_copy_problem(slot, record, home, now);
    };
    failover_problem(slot, record, now).or_else(|| snapshot_problem(slot, record, home, settings, now))
}

/// Describes a copy that remains after the removal of its label, because the home is unusable.
fn leftover_copy_problem(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    home: NodeId,
    now: Timestamp,
) -> Option<String> {
    let remaining_copy = record.standby.as_ref()?;
    let age = age(now, remaining_copy.point.at);
    let reason = check_node(slot.tables, home).err()?;
    Some(format!(
        "the label {STANDBY} was removed, but the copy is kept because {reason}; it is {age} old"
    ))
}

/// Describes an automatic failover that is needed, but is not possible or has failed.
fn failover_problem(slot: &BackedUpSlot<'_>, record: &BackupRecord, now: Timestamp) -> Option<String> {
    let lost_at = switch::failover_wanted_since(slot, record, now)?;
    if let Err(reason) = switch::plan_automatic(slot, record, lost_at) {
        return Some(format!("no automatic failover: {reason}"));
    }
    failure(record, Activity::Failover, "the last failover failed")
}

/// Describes why the standby copy is missing, outdated or incomplete.
fn snapshot_problem(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    home: NodeId,
    settings: StandbySettings,
    now: Timestamp,
) -> Option<String> {
    let failed = failure(
        record,
        Activity::Standby,
        "the last snapshot for the standby copy failed",
    );
    let Some(standby) = &record.standby else {
        if let Err(reason) = check_can_begin_standby(slot, home) {
            return Some(format!("there is no standby copy: {reason}"));
        }
        let sent_since = record.job(Activity::Standby).and_then(|job| job.issued_at);
        if sent_since.is_some_and(|since| now.since(since) > late_after(settings.interval)) {
            return Some("there is no standby copy: the first snapshot is still being sent".to_owned());
        }
        return failed;
    };
    let age = age(now, standby.point.at);
    if let Err(reason) = check_can_sync(slot, record, home, standby.copy.node) {
        return Some(format!("the standby copy is {age} old and gets no snapshots: {reason}"));
    }
    let is_late = now.since(standby.point.at) > late_after(settings.interval);
    let late = is_late.then(|| format!("the standby copy is late: it is {age} old"));
    failed
        .or(late)
        .or_else(|| unusable_standby(slot, record))
        .or_else(|| warning(record, Activity::Standby))
        .or_else(|| slot.left_out_of_group())
}

/// Describes a copy on a node where its task may not run, unless another copy is already being made.
pub(crate) fn unusable_standby(slot: &BackedUpSlot<'_>, record: &BackupRecord) -> Option<String> {
    if record.next_standby.is_some() {
        return None;
    }
    let (node, constraint) = slot.unmet_by_standby(record)?;
    Some(format!(
        "a failover would be refused, because the standby copy's node {} does not meet the constraint '{constraint}'",
        node_name(slot.tables, node.id)
    ))
}

/// Returns the notes for the explanation of a service.
pub(crate) fn notes(tables: &Tables, service: &Service, now: Timestamp) -> Vec<String> {
    let mut notes = Vec::new();
    let name = &service.spec.name;
    let records = if service.spec.has_home() {
        // The service shares its data with a group of services, whose records count too.
        backup_records_of(tables, name, 1)
    } else {
        tables.service_backup_records(name).collect()
    };
    for record in records {
        if notes.len() >= LOSSES_MAX {
            break;
        }
        let subject = record.subject();
        if let Some(switch) = &record.switch {
            notes.push(format!(
                "{subject}: a {} is {}",
                switch.activity(),
                stage(tables, switch)
            ));
        }
        for (_, text) in problems(tables, record, now) {
            notes.push(format!("{subject}: {text}"));
        }
    }
    notes.truncate(LOSSES_MAX);
    notes
}
