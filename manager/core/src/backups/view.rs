//! Describes a slot's work in progress and its problems.

use std::collections::BTreeMap;

use shoal_proto::model::{
    Activity, ActivityView, DataJob, DataJobReports, Protection, ProtectionView, Service, Switch, SwitchStage,
    Timestamp,
};
use shoal_syntax::label::STANDBY;

use super::assignments::repository;
use super::risk::age;
use super::{standby, switch, warnings};
use crate::labels::backups::late_after;
use crate::limits::{BACKUP_SLACK, LOSSES_MAX};
use crate::names::{node_name, utc};
use crate::store::Tables;
use crate::volumes::protected::{Subject, check_node, home_name, is_up};

pub(super) fn view(tables: &Tables, reports: &DataJobReports, object: &Protection, now: Timestamp) -> ProtectionView {
    let mut running = BTreeMap::new();
    for job in object.jobs.iter().rev() {
        let status = if job.issued_at.is_some() { "running" } else { "queued" };
        let status = format!("{status} on {}", node_name(tables, job.node));
        let progress = reports.get(&job.id).map(|report| report.progress).unwrap_or_default();
        running.extend(job.work.activity().map(|activity| (activity, ActivityView { status, progress })));
    }
    let obstacle = |job: &DataJob| {
        let error = reports.get(&job.id)?.result.as_ref()?.as_ref().err()?;
        job.work
            .renames_trees()
            .then(|| format!("node {} cannot set the old data aside yet: {error}", node_name(tables, job.node)))
    };
    let obstacle = object.jobs.iter().find_map(obstacle);
    if let Some(switch) = &object.switch {
        let status = obstacle.clone().unwrap_or_else(|| stage(tables, switch));
        running.entry(switch.activity()).or_insert(ActivityView { status, progress: Default::default() });
    }
    let subject = Subject::new(tables, object);
    let mut problems = problems(tables, object, now);
    problems.extend(obstacle.map(|text| (Activity::Standby, text)));
    ProtectionView {
        object: object.clone(),
        now,
        home_name: object.home.map(|node| home_name(tables, node)).unwrap_or_default(),
        is_data_missing: subject.check_intact(object).is_err(),
        standby_name: object.standby.as_ref().map(|standby| node_name(tables, standby.copy.node)).unwrap_or_default(),
        is_home_up: object.home.is_some_and(|home| is_up(tables, home)),
        fence_reason: switch::fence_reason(&subject, object).unwrap_or_default(),
        running,
        problems,
    }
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

/// Returns what is late or has failed, with at most one message each for `Backup` and `Standby`.
#[must_use]
pub fn problems(tables: &Tables, object: &Protection, now: Timestamp) -> Vec<(Activity, String)> {
    let subject = Subject::new(tables, object);
    let backup = backup_problem(&subject, object, now).map(|text| (Activity::Backup, text));
    let standby = standby_problem(&subject, object, now).map(|text| (Activity::Standby, text));
    backup.into_iter().chain(standby).collect()
}

fn failure(object: &Protection, activity: Activity, what: &str) -> Option<String> {
    let outcome = object.outcomes.get(&activity).filter(|outcome| outcome.failures > 0)?;
    Some(format!("{what}: {}", outcome.message))
}

fn warning(object: &Protection, activity: Activity) -> Option<String> {
    let text = &object.outcomes.get(&activity)?.details.warning;
    (!text.is_empty()).then(|| text.clone())
}

fn backup_problem(subject: &Subject<'_>, object: &Protection, now: Timestamp) -> Option<String> {
    let settings = subject.settings.backup.as_ref()?;
    let is_possible = subject.check_node(object.home?).and(subject.check_intact(object));
    if let Err(reason) = is_possible.and(repository(subject.tables, object)) {
        return Some(format!("backups are not possible: {reason}"));
    }
    let late = || {
        let schedule = settings.schedule.as_ref()?;
        let due = schedule.after(object.scheduled_until)?;
        let is_running = object.job(Activity::Backup).is_some_and(|job| job.issued_at.is_some());
        let deadline = if is_running { schedule.after(due)? } else { due };
        let is_late = object.scheduled_until != Timestamp::default() && now > deadline + BACKUP_SLACK;
        is_late.then(|| format!("the backup that was due at {} is late", utc(due)))
    };
    failure(object, Activity::Check, "backups are not possible")
        .or_else(|| failure(object, Activity::Backup, "the last backup failed"))
        .or_else(|| failure(object, Activity::Verify, "the last verification failed"))
        .or_else(late)
        .or_else(|| warning(object, Activity::Backup))
        .or_else(|| warnings::no_schedule(settings))
}

fn standby_problem(subject: &Subject<'_>, object: &Protection, now: Timestamp) -> Option<String> {
    let home = object.home?;
    let Some(settings) = subject.settings.standby else {
        let age = age(now, object.standby.as_ref()?.point.at);
        let reason = check_node(subject.tables, home).err()?;
        return Some(format!(
            "the label {STANDBY} was removed, but the copy is kept because {reason}; it is {age} old"
        ));
    };
    if let Some(lost_at) = switch::lost_at(subject, object, now) {
        let refusal = switch::plan_automatic(subject, object, lost_at)
            .err()
            .map(|reason| format!("no automatic failover: {reason}"));
        if let Some(text) = refusal.or_else(|| failure(object, Activity::Failover, "the last failover failed")) {
            return Some(text);
        }
    }
    let failed = failure(object, Activity::Standby, "the last snapshot for the standby copy failed");
    let Some(standby) = &object.standby else {
        let obstacle = subject.check_node(home).err().or_else(|| standby::best_node(subject, home).err());
        let is_slow = object
            .job(Activity::Standby)
            .and_then(|job| job.issued_at)
            .is_some_and(|at| now.since(at) > late_after(settings.interval));
        let obstacle = obstacle.or(is_slow.then(|| "the first snapshot is still being sent".to_owned()));
        return obstacle.map(|reason| format!("there is no standby copy: {reason}")).or(failed);
    };
    let age = age(now, standby.point.at);
    if let Err(reason) =
        subject.check_node(home).and(check_node(subject.tables, standby.copy.node)).and(subject.check_intact(object))
    {
        return Some(format!("the standby copy is {age} old and gets no snapshots: {reason}"));
    }
    let is_late = now.since(standby.point.at) > late_after(settings.interval);
    let late = is_late.then(|| format!("the standby copy is late: it is {age} old"));
    failed.or(late).or_else(|| warning(object, Activity::Standby))
}

/// Returns the notes for the explanation of a service.
pub(crate) fn notes(tables: &Tables, service: &Service, now: Timestamp) -> Vec<String> {
    let of_slot = |object: &Protection| {
        let switch = object.switch.iter().map(|switch| format!("a {} is {}", switch.activity(), stage(tables, switch)));
        let texts = switch.chain(problems(tables, object, now).into_iter().map(|(_, text)| text));
        texts.map(|text| format!("{}: {text}", object.subject())).collect::<Vec<_>>()
    };
    tables.service_protections(&service.spec.name).flat_map(|object| of_slot(object)).take(LOSSES_MAX).collect()
}
