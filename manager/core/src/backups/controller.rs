//! The leader's controller for backups and standby copies. It keeps one backup record for each slot that needs copies,
//! applies the nodes' reports on the record's jobs, and issues the next jobs.
//!
//! The reports are kept only in the leader's memory. The nodes repeat them to each new leader.
//!
//! A *tree* is a volume or a host directory that is copied, and the *home* is the node with a slot's current data. A
//! *switch* is a restore or a failover. An *activity* is what a job is for, such as a backup or a verification.
//! Services that share data form a *group*, which is copied as a whole. A *follow-up* job has no activity: it carries
//! out a decision that is already committed, such as publishing or deleting a copy.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, BackupRecord, BackupRecordId, DataJob, DataJobId, DataJobReports, DataJobSuccess, DataWork, Meta, NodeId,
    ServiceMode, SwitchStage, Timestamp, Tree,
};

use super::draft::Draft;
use super::risk::has_failed_proof;
use super::slot::{overlaps_a_directory, users_of};
use super::{drill, schedule, standby, switch};
use crate::labels::backups::is_requested;
use crate::limits::{
    BACKED_UP_IMAGES_MAX, BACKED_UP_SLOTS_MAX, BACKUP_POLL, BATCH_WEIGHT, RECORDS_WITH_REMOVED_MAX,
    REMOVED_RECORD_KEPT, STATE_BACKUP_PATIENCE, STATUS_TEXT_BYTES,
};
use crate::names::node_name;
use crate::plan::Step;
use crate::predicates::is_live;
use crate::random::Random;
use crate::reconcile::{execute, execute_all};
use crate::store::{Change, PendingState, Tables};
use crate::versions::{can_store, in_use};
use crate::volumes::backed_up::{BackedUpSlot, check_node, has_tree};
use crate::volumes::default_backups;

/// The leader's memory about backups and standby copies.
#[derive(Debug, Default)]
pub(crate) struct Controller {
    pub(crate) reports: DataJobReports,
    /// The records to examine in the next iteration.
    due: BTreeSet<BackupRecordId>,
    poll_at: Timestamp,
    /// Every slot that needs a record has one.
    has_all_records: bool,
    /// The swarm backs up services by default, so a service needs no label to get a record.
    has_default: bool,
}

impl Controller {
    /// Notes the records that a committed change makes due or missing.
    pub(crate) fn on_change(&mut self, change: &Change) {
        let labels = match change {
            Change::Service(update) => update.after.as_ref().map(|service| &service.spec.labels),
            Change::Cluster(update) => update.after.as_ref().map(|cluster| &cluster.spec.labels),
            Change::Task(update) if update.before.is_none() => update.after.as_ref().map(|task| &task.service_labels),
            Change::BackupRecord(update) => {
                // Another member may now have to back up the group, or there may be room for another record.
                let had_backup = update.before.as_ref().is_some_and(|record| record.backup.is_some());
                let has_ended = update
                    .after
                    .as_ref()
                    .is_none_or(|record| had_backup && record.backup.is_none());
                if self.has_default && has_ended {
                    self.has_all_records = false;
                }
                return self.due.extend(update.id(|record| record.id));
            }
            _ => None,
        };
        // When a member of a group changes, another member may have to take over the group's copies, and then needs a
        // record.
        let was_member = match change {
            Change::Service(update) => update.before.as_ref().is_some_and(|before| before.spec.has_home()),
            _ => false,
        };
        let may_get_default = self.has_default && may_add_data(change);
        if was_member || may_get_default || labels.is_some_and(is_requested) {
            self.has_all_records = false;
        }
    }

    /// Records a node's reports. Those on jobs that it does not perform are ignored.
    pub(crate) fn record(&mut self, tables: &Tables, node: NodeId, mut reports: DataJobReports) {
        for (record, job) in tables.node_data_jobs(node) {
            if job.node != node || job.issued_at.is_none() {
                continue;
            }
            let Some(mut report) = reports.remove(&job.id) else {
                continue;
            };
            match &mut report.result {
                Some(Err(error)) => shorten(error),
                Some(Ok(details)) => {
                    shorten(&mut details.warning);
                    // Only a backup of the swarm's state has images.
                    let has_images = record.service.is_empty() && matches!(job.work, DataWork::Backup { .. });
                    details
                        .images
                        .truncate(if has_images { BACKED_UP_IMAGES_MAX } else { 0 });
                    if let Some((id, _)) = &mut details.backup {
                        shorten(id);
                    }
                }
                None => {}
            }
            self.reports.insert(job.id, report);
            self.due.insert(record.id);
        }
    }

    /// Makes all records due, and forgets the reports on jobs that no longer exist.
    fn poll(&mut self, tables: &Tables) {
        self.due.extend(tables.backup_records().map(|record| record.id));
        let jobs = tables.backup_records().flat_map(|record| &record.jobs);
        let job_ids: BTreeSet<DataJobId> = jobs.map(|job| job.id).collect();
        self.reports.retain(|id, _| job_ids.contains(id));
    }

    /// Examines the records that are due, until the Raft log entry is full. `wall` is the wall-clock time, which backup
    /// schedules follow. `unreachable` has the managers that do not answer the leader, and since when.
    pub(crate) fn advance(
        &mut self,
        pending: &mut PendingState,
        random: &mut Random,
        wall: Timestamp,
        unreachable: &BTreeMap<NodeId, Timestamp>,
    ) {
        // Managers of earlier format versions cannot read backup records.
        if in_use(pending.tables()) < FormatVersion::V9 {
            return;
        }
        self.has_default = default_backups::is_enabled(pending.tables());
        if !self.has_all_records {
            self.has_all_records = create_records(pending, random);
            self.poll_at = pending.now();
        }
        if pending.now() >= self.poll_at {
            self.poll_at = pending.now() + BACKUP_POLL;
            self.poll(pending.tables());
        }
        let mut due = Vec::from_iter(std::mem::take(&mut self.due));
        // The first record to be examined gets a free repository, so this order makes its users take turns.
        due.sort_by_cached_key(|id| last_backup_attempt(pending.tables(), *id));
        for id in due {
            if pending.weight() >= BATCH_WEIGHT {
                self.due.insert(id);
                continue;
            }
            let Some(mut draft) = Draft::new(pending, random, id) else {
                continue;
            };
            if draft.record.service.is_empty() {
                leave_unreachable_manager(&mut draft, unreachable);
            }
            advance_record(&mut draft, &self.reports, wall);
            // The service is down during these stages, so examine the record again at once, not at the next poll.
            let stage = draft.record.switch.as_ref().map(|switch| switch.stage);
            if matches!(stage, Some(SwitchStage::LastSync | SwitchStage::Stopping)) {
                self.due.insert(id);
            }
            let steps = if is_obsolete(&draft) {
                vec![Step::DeleteBackupRecord { id }]
            } else {
                draft.finish()
            };
            execute_all(pending, random, steps);
        }
    }
}

fn last_backup_attempt(tables: &Tables, id: BackupRecordId) -> Option<Timestamp> {
    Some(tables.backup_record(id)?.outcomes.get(&Activity::Backup)?.at)
}

/// Returns whether the change is about a service or a new task that has data for snapshots.
fn may_add_data(change: &Change) -> bool {
    match change {
        Change::Service(update) => update.after.as_ref().is_some_and(|service| {
            service.spec.has_home() || default_backups::has_data(&service.spec.task, &service.spec.labels)
        }),
        Change::Task(update) if update.before.is_none() => update
            .after
            .as_ref()
            .is_some_and(|task| default_backups::has_data(&task.spec, &task.service_labels)),
        _ => false,
    }
}

/// Gives the backups of the swarm's state to another manager if theirs has stopped following the leader. Its node may
/// still be ready, as when only its Raft log is damaged, but it has no current state to back up.
fn leave_unreachable_manager(draft: &mut Draft<'_>, unreachable: &BTreeMap<NodeId, Timestamp>) {
    let since = draft.record.home.and_then(|home| unreachable.get(&home));
    if since.is_none_or(|since| draft.now.since(*since) < STATE_BACKUP_PATIENCE) {
        return;
    }
    let tables = draft.tables;
    let mut reachable = tables.managers().filter(|node| !unreachable.contains_key(&node.id));
    if let Some(manager) = reachable.find(|node| check_node(tables, node.id).is_ok()) {
        draft.set_home(Some(manager.id));
    }
}

/// Makes all decisions about one record.
fn advance_record(draft: &mut Draft<'_>, reports: &DataJobReports, wall: Timestamp) {
    // This withdraws the jobs for a repository that the labels no longer name, before their results can count.
    schedule::follow_labels(draft);
    track_idleness(draft);
    draft.record.retention_hold.take_if(|hold| hold.until <= draft.now);
    end_jobs(draft, reports, wall);
    // The switch comes first, because no regular snapshot or backup begins while one is in progress.
    switch::decide(draft);
    standby::decide(draft);
    schedule::decide(draft, wall);
    drill::supervise(draft);
    // The decisions above only queue jobs. A node is sent a job once it is issued.
    issue_jobs(draft);
}

fn track_idleness(draft: &mut Draft<'_>) {
    let slot = &draft.slot;
    if slot.service.is_none() || (slot.slots.is_group() && draft.record.backup.is_none()) {
        // For these records, `idle_since` marks the end of the default backups. `follow_labels` sets it.
        return;
    }
    let is_idle = !slot.slots.is_group() && !slot.has_live_task();
    if !is_idle {
        draft.record.idle_since = None;
    } else if can_store(draft.tables, FormatVersion::V17) {
        draft.record.idle_since.get_or_insert(draft.now);
    }
}

fn shorten(text: &mut String) {
    text.truncate(text.floor_char_boundary(STATUS_TEXT_BYTES));
}

/// Creates a record for each slot that needs one. Returns false if the log entry is full.
fn create_records(pending: &mut PendingState, random: &mut Random) -> bool {
    let tables = pending.tables();
    let mut slots = BTreeSet::new();
    if tables
        .cluster()
        .is_some_and(|cluster| is_requested(&cluster.spec.labels))
    {
        // The record for the swarm's own state has an empty service name and slot 0.
        slots.insert((String::new(), 0));
    }
    let replicated = tables
        .services()
        .filter(|service| matches!(service.spec.mode, ServiceMode::Replicated { .. }));
    for service in replicated {
        if !is_requested(&service.spec.labels) && !default_backups::applies_to(tables, &service.spec) {
            continue;
        }
        // The first slot can be restored before it has a task. In a group, its record is for all slots.
        slots.insert((service.spec.name.clone(), 1));
        if !service.spec.has_home() {
            let live = tables.service_tasks(service.id).filter(|task| is_live(task));
            slots.extend(live.map(|task| (service.spec.name.clone(), task.slot)));
        }
    }
    slots.retain(|(service, slot)| tables.backup_record_of(service, *slot).is_none());
    let mut count = tables.backup_records().count() as u64;
    for (service, slot) in slots {
        // Admission limits the slots that labels ask for. `backup status` names those that the default leaves out here.
        let stored = pending.tables().service_named(&service);
        let is_by_default = stored.is_some_and(|stored| !is_requested(&stored.spec.labels));
        if is_by_default && count >= BACKED_UP_SLOTS_MAX {
            continue;
        }
        if pending.weight() >= BATCH_WEIGHT {
            return false;
        }
        let record = BackupRecord {
            id: random.id(),
            meta: Meta {
                created_at: pending.now(),
                ..Meta::default()
            },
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
            proof: None,
            idle_since: None,
            rejected: None,
            retention_hold: None,
        };
        // A slot without a group always needs its record.
        let is_needed = BackedUpSlot::new(pending.tables(), &record)
            .is_needed_by_group(&record)
            .unwrap_or(true);
        if is_needed {
            execute(pending, random, Step::SetBackupRecord(Box::new(record)));
            count += 1;
        }
    }
    true
}

/// Returns whether the record can be deleted: the labels no longer ask for it, and no task, job or copy depends on it.
fn is_obsolete(draft: &Draft<'_>) -> bool {
    let Draft { record, slot, .. } = draft;
    // The swarm's own state (slot 0) and a service's first slot always exist. Other slots need data or a task.
    let exists = record.slot <= 1 || record.home.is_some() || slot.has_live_task();
    let has_copies = slot.labels.is_some_and(is_requested) || slot.has_default_backups();
    // `is_needed_by_group` returns `None` for a slot without a group.
    let is_wanted = slot.is_needed_by_group(record).unwrap_or(exists && has_copies);
    // The record keeps the task waiting for a node that was lost while it had copies.
    let is_awaited = record.lost_at.is_some() && slot.service.is_some();
    let is_busy = !record.jobs.is_empty() || record.switch.is_some();
    !is_wanted && !is_awaited && !is_busy && record.copies().next().is_none() && !is_remembered(draft)
}

/// Returns whether an unwanted record stays, in case its service is created again or its backups are turned on again.
fn is_remembered(draft: &Draft<'_>) -> bool {
    let record = &draft.record;
    if record.retention_hold.is_some() {
        return true;
    }
    let is_recent = |at: Timestamp| draft.now < at + REMOVED_RECORD_KEPT;
    // The last change of an unwanted record was the end of its backups.
    let stored = draft.tables.backup_record(record.id);
    let has_just_ended = stored.is_some_and(|stored| stored.repository.is_some());
    if has_failed_proof(record) && (has_just_ended || is_recent(record.meta.updated_at)) {
        return true;
    }
    let is_removed = draft.slot.service.is_none() && !record.service.is_empty();
    let has_backups_off = !default_backups::is_enabled(draft.tables) && record.repository.is_none();
    if record.service.is_empty() || !(is_removed || has_backups_off) {
        return false;
    }
    // A recovery must still pass over the backups that a restore has rejected.
    let keeps_choice = record.rejected.is_some_and(|rejected| is_recent(rejected.until));
    // If another member of its group made the backups then, they would go to an empty repository.
    let keeps_role = (is_removed || draft.slot.slots.is_group()) && record.idle_since.is_some_and(is_recent);
    keeps_choice || (keeps_role && draft.tables.backup_records().count() <= RECORDS_WITH_REMOVED_MAX)
}

/// Removes the jobs that have ended or have lost a node, and acts on their results.
fn end_jobs(draft: &mut Draft<'_>, reports: &DataJobReports, wall: Timestamp) {
    for job in draft.record.jobs.clone() {
        let Some(result) = job_result(draft.tables, reports, &job) else {
            continue;
        };
        // The result of an earlier job may have withdrawn this one.
        if let Some(index) = draft.record.jobs.iter().position(|listed| listed.id == job.id) {
            draft.record.jobs.remove(index);
            on_result(draft, job, result, wall);
        }
    }
}

/// Returns the job's result, or `None` while the job goes on. A job fails if one of its nodes becomes unusable.
///
/// A follow-up job cannot fail: it is retried until it succeeds, and counts as done if its node is removed.
fn job_result(tables: &Tables, reports: &DataJobReports, job: &DataJob) -> Option<Result<DataJobSuccess, String>> {
    let reported = reports.get(&job.id).and_then(|report| report.result.clone());
    let has_succeeded = matches!(reported, Some(Ok(_)));
    if !has_succeeded && is_follow_up(job) {
        let is_node_removed = tables.node(job.node).is_none();
        return is_node_removed.then(|| Ok(DataJobSuccess::default()));
    }
    match reported {
        Some(Ok(details)) => Some(Ok(details)),
        Some(Err(error)) => Some(Err(with_node_names(tables, job, error))),
        None => job.nodes().find_map(|node| check_node(tables, node).err()).map(Err),
    }
}

/// Adds the names of the job's nodes to its error. The worker that reports the error knows only the standby node's ID.
fn with_node_names(tables: &Tables, job: &DataJob, mut error: String) -> String {
    const STANDBY_NODE: &str = "on the standby's node";
    if let DataWork::Sync { to } = job.work {
        error = error.replacen(
            STANDBY_NODE,
            &format!("{STANDBY_NODE} {}", node_name(tables, to.node)),
            1,
        );
    }
    format!("node {}: {error}", node_name(tables, job.node))
}

fn is_follow_up(job: &DataJob) -> bool {
    job.work.activity().is_none()
}

fn on_result(draft: &mut Draft<'_>, job: DataJob, result: Result<DataJobSuccess, String>, wall: Timestamp) {
    if let (Ok(details), DataWork::Publish { .. }) = (&result, &job.work)
        && !details.warning.is_empty()
    {
        draft.publication_warning = Some(details.warning.clone());
    }
    let Some(activity) = job.work.activity() else { return };
    let error = result.clone().err();
    match (result, &job.work) {
        (result, &DataWork::Confirm { of }) => standby::on_confirmation(draft, of, result.is_ok()),
        (Err(reason), _) => draft.fail(activity, reason),
        (Ok(details), DataWork::Check) => draft.succeed(activity, String::new(), details),
        (Ok(details), DataWork::Verify) => draft.succeed(
            activity,
            "read all data in the repository and found no error".to_owned(),
            details,
        ),
        (Ok(details), DataWork::Backup { .. }) => schedule::on_backup(draft, job, details, wall),
        (Ok(details), DataWork::Drill { service, .. }) => drill::on_passed(draft, &job, service, details),
        (Ok(details), &DataWork::Sync { to }) => standby::on_sync(draft, job, to, details),
        (Ok(details), &DataWork::Restore { at, .. }) => switch::on_downloaded(draft, at, &details),
        (Ok(details), DataWork::Prepare { .. }) => switch::on_prepared(draft, &details),
        (
            Ok(_),
            DataWork::Publish { .. } | DataWork::SetAside { .. } | DataWork::Discard { .. } | DataWork::Release { .. },
        ) => {}
    }
    // A failover may be waiting for this snapshot. Without a switch, this does nothing.
    if activity == Activity::Standby {
        switch::on_last_sync(draft, error);
    }
}

/// Issues the queued jobs whose turn has come.
fn issue_jobs(draft: &mut Draft<'_>) {
    for index in 0..draft.record.jobs.len() {
        let job = &draft.record.jobs[index];
        if job.issued_at.is_some() || must_wait(draft, job, &draft.record.jobs[..index]) {
            continue;
        }
        if matches!(job.work, DataWork::Backup { .. }) {
            // The data may have moved while the job was queued.
            let Ok(node) = draft.snapshot_node() else { continue };
            draft.record.jobs[index].node = node;
        }
        draft.record.jobs[index].issued_at = Some(draft.now);
    }
}

/// Returns whether a queued job must wait. `earlier` holds the record's jobs before it. The rules are:
///
/// - A job waits while an earlier one has yet to rename trees on its node.
/// - A job that locks or reads the repository waits for the jobs that conflict with it.
/// - A scheduled backup also waits for the queued restores from its repository, which it would otherwise delay.
/// - A node gets its follow-up jobs one at a time, and likewise its drills.
fn must_wait(draft: &Draft<'_>, job: &DataJob, earlier: &[DataJob]) -> bool {
    let on_same_node = || earlier.iter().filter(|other| other.node == job.node);
    let awaits_rename = awaits_other_record(draft, job) || on_same_node().any(|other| other.work.renames_trees());
    if awaits_rename || yields_to_restore(draft, job) {
        true
    } else if job.work.locks_repository() {
        earlier.iter().any(|other| other.work.locks_repository()) || is_repository_busy(draft, &job.work)
    } else if matches!(job.work, DataWork::Drill { .. }) {
        is_repository_busy(draft, &job.work) || drill::is_node_busy(draft, job)
    } else if matches!(job.work, DataWork::Restore { .. }) {
        is_repository_busy(draft, &job.work)
    } else {
        is_follow_up(job) && on_same_node().any(is_follow_up)
    }
}

/// Returns whether the switch of another record, such as one of the same group, has yet to rename the job's trees.
fn awaits_other_record(draft: &Draft<'_>, job: &DataJob) -> bool {
    if is_follow_up(job) {
        return false;
    }
    // Each service has its own name for a directory.
    let is_shared = |tree: &Tree| match tree {
        Tree::Directory { path, .. } if overlaps_a_directory(&job.trees, path) => true,
        Tree::Directory { .. } | Tree::Volume(_) => has_tree(&job.trees, tree.name()),
    };
    let has_same_tree = |other: &DataJob| other.trees.iter().any(is_shared);
    let mut node_jobs = draft.tables.node_data_jobs(job.node);
    node_jobs.any(|(record, other)| record.id != draft.record.id && other.work.renames_trees() && has_same_tree(other))
}

fn yields_to_restore(draft: &Draft<'_>, job: &DataJob) -> bool {
    let is_scheduled = matches!(job.work, DataWork::Backup { is_scheduled: true, .. });
    let Some((location, _)) = &draft.record.repository else {
        return false;
    };
    let others = users_of(draft.tables, location).filter(|other| other.id != draft.record.id);
    let is_queued_restore = |job: &DataJob| job.issued_at.is_none() && matches!(job.work, DataWork::Restore { .. });
    is_scheduled && others.flat_map(|other| &other.jobs).any(is_queued_restore)
}

/// Returns whether an issued job of any record that uses the same repository conflicts with `work`.
fn is_repository_busy(draft: &Draft<'_>, work: &DataWork) -> bool {
    let Some((location, _)) = &draft.record.repository else {
        return false;
    };
    let others = users_of(draft.tables, location).filter(|other| other.id != draft.record.id);
    let mut jobs = others.flat_map(|other| &other.jobs).chain(&draft.record.jobs);
    jobs.any(|job| draft.slot.is_blocked_by(work, job))
}
