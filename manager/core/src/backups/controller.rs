//! Creates and deletes the records, applies the nodes' reports, and issues jobs.
//!
//! Reports are leader memory. The nodes repeat them to each new leader.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, DataJob, DataJobId, DataJobReports, DataJobSuccess, DataWork, Meta, NodeId, Protection, ProtectionId,
    ServiceMode, SwitchStage, Timestamp,
};

use super::draft::Draft;
use super::slot::users_of;
use super::{schedule, standby, switch};
use crate::labels::backups::is_requested;
use crate::limits::{BATCH_WEIGHT, PROTECTION_POLL, STATUS_TEXT_BYTES};
use crate::names::node_name;
use crate::plan::Step;
use crate::predicates::is_live;
use crate::random::Random;
use crate::reconcile::{execute, execute_all};
use crate::store::{Change, PendingState, Tables};
use crate::versions::in_use;
use crate::volumes::protected::check_node;

#[derive(Debug, Default)]
pub(crate) struct Controller {
    pub(crate) reports: DataJobReports,
    /// The records to examine in the next iteration.
    due: BTreeSet<ProtectionId>,
    poll_at: Timestamp,
    /// Every slot that needs a record has one.
    is_complete: bool,
}

impl Controller {
    pub(crate) fn on_change(&mut self, change: &Change) {
        let labels = match change {
            Change::Service(it) => it.after.as_ref().map(|service| &service.spec.labels),
            Change::Cluster(it) => it.after.as_ref().map(|cluster| &cluster.spec.labels),
            Change::Task(it) if it.before.is_none() => it.after.as_ref().map(|task| &task.service_labels),
            Change::Protection(it) => return self.due.extend(it.id(|object| object.id)),
            _ => None,
        };
        if labels.is_some_and(is_requested) {
            self.is_complete = false;
        }
    }

    /// Records a node's reports. Those on jobs that it does not perform are ignored.
    pub(crate) fn record(&mut self, tables: &Tables, node: NodeId, mut reports: DataJobReports) {
        for (object, job) in tables.node_data_jobs(node).filter(|(_, job)| job.node == node && job.issued_at.is_some())
        {
            let Some(mut report) = reports.remove(&job.id) else { continue };
            match &mut report.result {
                Some(Err(error)) => shorten(error),
                Some(Ok(details)) => {
                    details.backup.iter_mut().map(|(id, _)| id).chain([&mut details.warning]).for_each(shorten)
                }
                None => {}
            }
            self.reports.insert(job.id, report);
            self.due.insert(object.id);
        }
    }

    /// Examines the records that are due, until the log entry is full.
    pub(crate) fn advance(&mut self, pending: &mut PendingState, random: &mut Random, wall: Timestamp) {
        if in_use(pending.tables()) < FormatVersion::V9 {
            return;
        }
        if !self.is_complete {
            self.is_complete = create_records(pending, random);
            self.poll_at = pending.now();
        }
        if pending.now() >= self.poll_at {
            self.poll_at = pending.now() + PROTECTION_POLL;
            self.due.extend(pending.tables().protections().map(|object| object.id));
            let jobs: BTreeSet<DataJobId> =
                pending.tables().protections().flat_map(|it| &it.jobs).map(|job| job.id).collect();
            self.reports.retain(|id, _| jobs.contains(id));
        }
        for id in std::mem::take(&mut self.due) {
            if pending.weight() >= BATCH_WEIGHT {
                self.due.insert(id);
                continue;
            }
            let Some(mut draft) = Draft::new(pending, random, id) else { continue };
            schedule::follow_labels(&mut draft);
            end_jobs(&mut draft, &self.reports, wall);
            switch::decide(&mut draft);
            standby::decide(&mut draft);
            schedule::decide(&mut draft, wall);
            issue_jobs(&mut draft);
            // The service is down meanwhile, so this does not wait for the next poll.
            if draft
                .object
                .switch
                .as_ref()
                .is_some_and(|it| matches!(it.stage, SwitchStage::LastSync | SwitchStage::Stopping))
            {
                self.due.insert(id);
            }
            let steps = if is_obsolete(&draft) { vec![Step::DeleteProtection { id }] } else { draft.finish() };
            execute_all(pending, random, steps);
        }
    }
}

fn shorten(text: &mut String) {
    text.truncate(text.floor_char_boundary(STATUS_TEXT_BYTES));
}

/// Returns false if the log entry is full.
fn create_records(pending: &mut PendingState, random: &mut Random) -> bool {
    let tables = pending.tables();
    let mut slots = BTreeSet::new();
    if tables.cluster().is_some_and(|cluster| is_requested(&cluster.spec.labels)) {
        slots.insert((String::new(), 0));
    }
    for service in tables
        .services()
        .filter(|it| is_requested(&it.spec.labels) && matches!(it.spec.mode, ServiceMode::Replicated { .. }))
    {
        let of_tasks = tables.service_tasks(service.id).filter(|task| is_live(task)).map(|task| task.slot);
        // The first slot can be restored before it has a task.
        slots.extend(of_tasks.chain([1]).map(|slot| (service.spec.name.clone(), slot)));
    }
    slots.retain(|(service, slot)| tables.protection_of(service, *slot).is_none());
    for (service, slot) in slots {
        if pending.weight() >= BATCH_WEIGHT {
            return false;
        }
        let record = Protection {
            id: random.id(),
            meta: Meta { created_at: pending.now(), ..Meta::default() },
            service,
            slot,
            home: None,
            lost_at: None,
            standby: None,
            next_standby: None,
            repository: None,
            backup: None,
            scheduled_until: Timestamp::default(),
            switch: None,
            jobs: Vec::new(),
            outcomes: BTreeMap::new(),
        };
        execute(pending, random, Step::SetProtection(Box::new(record)));
    }
    true
}

fn is_obsolete(draft: &Draft<'_>) -> bool {
    let Draft { object, subject, .. } = draft;
    let exists = object.slot <= 1 || object.home.is_some() || subject.tasks.iter().any(|task| is_live(task));
    let is_wanted = exists && subject.labels.is_some_and(is_requested);
    // The record keeps the task waiting for a node that was lost while it had copies.
    let is_awaited = object.lost_at.is_some() && subject.service.is_some();
    !is_wanted && !is_awaited && object.jobs.is_empty() && object.switch.is_none() && object.copies().next().is_none()
}

/// Removes the jobs that have ended or have lost a node, and acts on their results.
fn end_jobs(draft: &mut Draft<'_>, reports: &DataJobReports, wall: Timestamp) {
    let tables = draft.tables;
    for job in draft.object.jobs.clone() {
        let reported = reports.get(&job.id).and_then(|report| report.result.clone());
        let result = match (reported, job.work.activity()) {
            (Some(Ok(details)), _) => Ok(details),
            (_, None) if tables.node(job.node).is_none() => Ok(DataJobSuccess::default()),
            (_, None) => continue,
            (Some(Err(error)), Some(_)) => Err(format!("node {}: {error}", node_name(tables, job.node))),
            (None, Some(_)) => match job.nodes().find_map(|node| check_node(tables, node).err()) {
                Some(reason) => Err(reason),
                None => continue,
            },
        };
        if let Some(index) = draft.object.jobs.iter().position(|listed| listed.id == job.id) {
            draft.object.jobs.remove(index);
            on_result(draft, job, result, wall);
        }
    }
}

fn on_result(draft: &mut Draft<'_>, job: DataJob, result: Result<DataJobSuccess, String>, wall: Timestamp) {
    let Some(activity) = job.work.activity() else { return };
    let error = result.clone().err();
    match (result, &job.work) {
        (result, &DataWork::Confirm { of }) => standby::on_confirmation(draft, of, result.is_ok()),
        (Err(reason), _) => draft.fail(activity, reason),
        (Ok(details), DataWork::Check) => draft.succeed(activity, String::new(), details),
        (Ok(details), DataWork::Verify) => {
            draft.succeed(activity, "read all data in the repository and found no error".to_owned(), details)
        }
        (Ok(details), DataWork::Backup { .. }) => schedule::on_backup(draft, job, details, wall),
        (Ok(details), &DataWork::Sync { to }) => standby::on_sync(draft, job, to, details),
        (Ok(details), DataWork::Restore { .. } | DataWork::Prepare { .. }) => switch::on_prepared(draft, &details),
        (
            Ok(_),
            DataWork::Publish { .. } | DataWork::SetAside { .. } | DataWork::Discard { .. } | DataWork::Release { .. },
        ) => {}
    }
    if activity == Activity::Standby {
        switch::on_last_sync(draft, error);
    }
}

/// A node gets the jobs that follow a decision one at a time, and a repository has one job at a time that locks it.
fn issue_jobs(draft: &mut Draft<'_>) {
    for index in 0..draft.object.jobs.len() {
        let mut earlier = draft.object.jobs[..index].iter();
        let job = &draft.object.jobs[index];
        if job.issued_at.is_some() {
            continue;
        }
        let must_wait = if job.work.locks_repository() {
            earlier.clone().any(|other| other.work.locks_repository()) || is_repository_busy(draft, &job.work)
        } else if matches!(job.work, DataWork::Restore { .. }) {
            is_repository_busy(draft, &job.work)
        } else {
            job.work.activity().is_none()
                && earlier.clone().any(|other| other.node == job.node && other.work.activity().is_none())
        };
        if must_wait || earlier.any(|other| other.node == job.node && other.work.renames_trees()) {
            continue;
        }
        if matches!(job.work, DataWork::Backup { .. }) {
            // The data may have moved while the job was queued.
            let Ok(node) = draft.snapshot_node() else { continue };
            draft.object.jobs[index].node = node;
        }
        draft.object.jobs[index].issued_at = Some(draft.now);
    }
}

fn is_repository_busy(draft: &Draft<'_>, work: &DataWork) -> bool {
    let Some((location, _)) = &draft.object.repository else { return false };
    let others = users_of(draft.tables, location).filter(|other| other.id != draft.object.id);
    let mut jobs = others.flat_map(|other| &other.jobs).chain(&draft.object.jobs);
    jobs.any(|job| job.issued_at.is_some() && job.work.conflicts_with(work))
}
