//! The messages about local data that explanations, dry runs and warnings share. Advice that keeps the data comes
//! first, and advice that loses it says so.
//!
//! A *copy* is a volume on one node, and a record's *user* is the slot that uses the copy. A copy is *left behind* if
//! its user was started on another node without it. A *group* is a set of services that must run on one node, its
//! *home*. A *standby copy* is a snapshot on another node, to which a slot can fail over.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    BackupRecord, Home, LoggedError, NodeId, Problem, RejectedBackups, Service, ServiceMode, ServiceSpec, Task,
    Timestamp, UpdateOrder, VolumeFault, VolumeRecord, WAIT_FOR_VOLUMES, WaitForVolumes,
};
use shoal_syntax::human::counted;
use shoal_syntax::reason::DATA_SHRUNK;

use super::backed_up::{BackedUpSlot, backup_records_of, has_path, is_up};
use super::groups::{self, Group};
use super::lost::has_rejected_last_backup;
use super::records::{self, host_name, user_name};
use super::waiting::{chosen_setting, wait_policy};
use crate::limits::LOSSES_MAX;
use crate::names::{node_name, utc};
use crate::predicates::last_logged_error;
use crate::store::mounts::{data_paths, local_mounts};
use crate::store::{Slot, Tables};

/// How many slots the advice for a recovery names. `shoal backup status` lists the others.
const SLOTS_NAMED: usize = 3;

/// Joins the remedies that apply into one message.
pub(crate) fn join(remedies: impl IntoIterator<Item = Option<String>>) -> String {
    remedies.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Returns the command that drops the records of a copy.
pub(crate) fn forget_command(tables: &Tables, record: &VolumeRecord) -> String {
    let host = host_name(tables, record);
    // A host that has joined again is a new node with the same name. The name would then select the new node, so the
    // command gives the ID of the removed one.
    let is_reused = tables.node(record.node).is_none() && tables.nodes().any(|node| node.description.hostname == host);
    let node = if is_reused { record.node.to_string() } else { host };
    format!("shoal volume forget {} --node {node}", record.name)
}

/// Names a copy's node, and says if it has been removed.
pub(crate) fn location(tables: &Tables, record: &VolumeRecord) -> String {
    let host = host_name(tables, record);
    if tables.node(record.node).is_some() {
        host
    } else {
        format!("the removed node {host}")
    }
}

/// Lists each volume of a task with its node.
pub(crate) fn locations(tables: &Tables, copies: &[Arc<VolumeRecord>]) -> String {
    let describe = |copy: &Arc<VolumeRecord>| format!("its volume {} is on {}", copy.name, location(tables, copy));
    let all: BTreeSet<String> = copies.iter().map(describe).collect();
    Vec::from_iter(all).join(", and ")
}

/// Lists the commands that each drop the records of one of the copies.
pub(crate) fn forget_commands(tables: &Tables, copies: &[Arc<VolumeRecord>]) -> String {
    let commands: BTreeSet<String> = copies.iter().map(|copy| forget_command(tables, copy)).collect();
    Vec::from_iter(commands).join(", or ")
}

/// Says how to let a waiting task start without these copies.
pub(crate) fn give_up(tables: &Tables, records: &[Arc<VolumeRecord>]) -> String {
    if records.is_empty() {
        return format!("to start without the data: set the label {WAIT_FOR_VOLUMES}=false");
    }
    let commands: Vec<String> = records.iter().map(|record| forget_command(tables, record)).collect();
    format!(
        "to lose the data and start with an empty volume: {}",
        commands.join(", and ")
    )
}

/// Says how to let a group start without its home.
pub(crate) fn give_up_home(tables: &Tables, home: &Home) -> String {
    format!(
        "to start on another node, without any data on this one: {}",
        groups::forget_command(tables, &home.service, home.node)
    )
}

/// Describes what is wrong with a copy, if anything, and how to resolve that.
pub(crate) fn problem(tables: &Tables, record: &VolumeRecord) -> Option<String> {
    if record.is_left_behind() {
        return Some(left_behind(tables, record));
    }
    let fault = record.fault?;
    let repair = "mount its disk or put its directory back, and the task starts by itself".to_owned();
    let outcome = match fault {
        VolumeFault::Missing => "to give up the data",
        VolumeFault::Replaced => "to go on with what is there now",
    };
    let forget = format!("{outcome}: {}", forget_command(tables, record));
    let remedies = join([Some(repair), record_remedy(tables, record), Some(forget)]);
    Some(format!("{}: {remedies}", describe_fault(tables, record, fault)))
}

/// Says that a node no longer finds a copy's data.
pub(crate) fn describe_fault(tables: &Tables, record: &VolumeRecord, fault: VolumeFault) -> String {
    format!(
        "volume {} of {} on {} {fault}",
        record.name,
        user_name(tables, record),
        location(tables, record)
    )
}

/// Describes a copy that was left behind, and how to return to it or give it up.
pub(crate) fn left_behind(tables: &Tables, record: &VolumeRecord) -> String {
    // The copy that the slot uses instead.
    let current = record.user.as_ref().and_then(|user| {
        tables
            .slot_volume_records(&user.service_name, user.slot)
            .find(|other| other.is_current && other.name == record.name)
    });
    let mut text = format!(
        "{} was started without its data in volume {} on {}",
        user_name(tables, record),
        record.name,
        location(tables, record)
    );
    let can_return = tables.node(record.node).is_some();
    if can_return && let Some(current) = current {
        let host = host_name(tables, current);
        text += &format!("; to return to that data and lose what was written on {host}: ");
        text += &forget_command(tables, current);
    }
    if let Some(remedy) = record_remedy(tables, record) {
        text += &format!("; {remedy}");
    }
    format!("{text}; to give up the old data: {}", forget_command(tables, record))
}

/// Describes the copies that a service has left behind, or that its nodes no longer find.
pub(crate) fn problems_of(tables: &Tables, service: &Service) -> Vec<String> {
    let mut problems = tables
        .service_volume_records(&service.spec.name)
        .filter_map(|record| problem(tables, record));
    let mut notes: Vec<String> = problems.by_ref().take(LOSSES_MAX).collect();
    let omitted = problems.count();
    if omitted > 0 {
        notes.push(format!(
            "{} left behind or missing: see shoal volume ls --swarm",
            counted(omitted, "more volume")
        ));
    }
    notes
}

/// Lists records as `VOLUME of TASK`, up to a limit.
pub(crate) fn volume_list(tables: &Tables, records: &[Arc<VolumeRecord>]) -> Vec<String> {
    let describe = |record: &Arc<VolumeRecord>| format!("{} of {}", record.name, user_name(tables, record));
    let all: BTreeSet<String> = records.iter().map(describe).collect();
    let omitted = all.len().saturating_sub(LOSSES_MAX);
    let mut list: Vec<String> = all.into_iter().take(LOSSES_MAX).collect();
    if omitted > 0 {
        list.push(format!("and {omitted} more"));
    }
    list
}

/// Warns about a new service that looks like a database, and would start empty if its node failed.
pub(crate) fn creation_warning(tables: &Tables, service: &Service) -> Option<String> {
    let spec = &service.spec;
    let is_at_risk = spec.mode == ServiceMode::Replicated { replicas: 1 }
        && local_mounts(&spec.task).any(|mount| mount.is_writable)
        && chosen_setting(tables, &spec.labels).is_none()
        && wait_policy(tables, service, &spec.task) == WaitForVolumes::No;
    is_at_risk.then(|| {
        format!(
            "service {} writes to a local volume, and will start on another node with an empty one if its node is down \
             or drained: set the service label {WAIT_FOR_VOLUMES}=always to make it wait for its data, or =false to \
             allow this",
            spec.name
        )
    })
}

/// Warns about a service whose updates run two tasks on the same data.
pub(crate) fn overlap_warning(spec: &ServiceSpec) -> Option<String> {
    let starts_first = [&spec.update, &spec.rollback]
        .iter()
        .any(|config| config.order == UpdateOrder::StartFirst);
    if !starts_first || spec.mode != (ServiceMode::Replicated { replicas: 1 }) {
        return None;
    }
    let mut data = local_mounts(&spec.task)
        .find(|mount| mount.is_writable)
        .map(|mount| mount.source);
    if spec.has_home() {
        data = data.or_else(|| data_paths(&spec.task).next());
    }
    let written_data = data?;
    Some(format!(
        "service {} has the order start-first, so two of its tasks write to {} at once during an update, which can \
         corrupt a database: use stop-first unless the program allows this",
        spec.name, written_data
    ))
}

/// Names a service's home, and the others that share it.
pub(crate) fn home_note(tables: &Tables, service: &Service) -> Option<String> {
    let home = groups::required_home(tables, service)?;
    Some(format!(
        "its home is {}{}",
        groups::host_name(tables, home.node),
        sharers(tables, &home.service)
    ))
}

/// Ends a sentence about a service's home with the other members of its group, if it has any.
pub(crate) fn sharers(tables: &Tables, service: &str) -> String {
    let Some(mut group) = Group::of(tables, service) else {
        return String::new();
    };
    group.members.retain(|spec| spec.name != service);
    if group.members.is_empty() {
        String::new()
    } else {
        format!("; it shares that node with {}", group.names())
    }
}

/// Lists the host paths that services have only on these nodes, each as `PATH of SERVICE`.
pub(crate) fn path_list(tables: &Tables, nodes: &BTreeSet<NodeId>) -> Vec<String> {
    let mut descriptions = BTreeSet::new();
    for home in nodes.iter().flat_map(|node| tables.node_homes(*node)) {
        let Some(spec) = tables.service_named(&home.service).map(|service| &service.spec) else {
            continue;
        };
        if !spec.has_home() {
            continue;
        }
        // The backups, and the standby copies on other nodes. Only the records of slot 1 make the copies of a group.
        let mut surviving_copies = Vec::new();
        for record in backup_records_of(tables, &spec.name, 1) {
            if let Some(standby) = &record.standby
                && !nodes.contains(&standby.copy.node)
            {
                surviving_copies.push(&standby.point);
            }
            surviving_copies.extend(&record.backup);
        }
        let has_copy = |path: &str| surviving_copies.iter().any(|point| has_path(point.trees.iter(), path));
        for path in data_paths(&spec.task).filter(|path| !has_copy(path)) {
            descriptions.insert(format!("{path} of {}", spec.name));
        }
    }
    descriptions.into_iter().take(LOSSES_MAX).collect()
}

/// A way to start a slot from a copy of its data.
pub(crate) struct Recovery {
    /// Such as "to start it from its last backup".
    pub(crate) purpose: String,
    pub(crate) command: String,
    /// The copy is on a node that is down or may not run the task, so the command is refused for now.
    must_wait: bool,
}

impl Recovery {
    fn text(&self) -> String {
        format!("{}: {}", self.purpose, self.command)
    }
}

/// Returns the ways to recover the slot that these records copy. One that works now comes first, and otherwise the
/// standby copy, which loses fewer writes.
pub(crate) fn recoveries(tables: &Tables, records: &[&Arc<BackupRecord>]) -> Vec<Recovery> {
    let mut ways = Vec::new();
    ways.extend(by_failover(tables, records));
    ways.extend(records.iter().find_map(|record| by_restore(record)));
    ways.sort_by_key(|way| way.must_wait);
    ways
}

/// Says how a task whose node is lost can start with a copy of its data.
pub(crate) fn remedy(tables: &Tables, task: &Task) -> Option<String> {
    let ways = recoveries(tables, &backup_records_of(tables, &task.service_name, task.slot));
    let remedies = join(ways.iter().map(|way| Some(way.text())));
    if remedies.is_empty() { None } else { Some(remedies) }
}

/// Names the copy from which each slot can get its data back, in sentences that each begin with a space.
pub(crate) fn recovery_advice(tables: &Tables, records: &[&Arc<BackupRecord>]) -> String {
    let of_services = records.iter().filter(|record| !record.service.is_empty());
    let mut sentences = of_services.filter_map(|record| how_to_recover(tables, record));
    let mut advice: String = sentences.by_ref().take(SLOTS_NAMED).collect();
    if sentences.next().is_some() {
        advice += " `shoal backup status` lists the other copies.";
    }
    advice
}

/// Says how to recover one slot, as `shoal explain` does.
fn how_to_recover(tables: &Tables, record: &Arc<BackupRecord>) -> Option<String> {
    let ways: Vec<String> = recoveries(tables, &[record])
        .iter()
        .map(|way| format!("{}, run `{}`", way.purpose, way.command))
        .collect();
    if ways.is_empty() {
        return None;
    }
    Some(format!(" For {}: {}.", record.subject(), ways.join("; ")))
}

/// Says how to restore a slot whose program exits or answers with errors. The latest backup may have the same damage,
/// so the user must choose, unless the program has been reporting damage since a known time.
pub(crate) fn for_damaged_files(
    tables: &Tables,
    service: &str,
    slot: u64,
    damaged_since: Option<Timestamp>,
) -> Option<String> {
    let stack_of = |name: &str| tables.service_named(name).map(|service| service.spec.stack());
    let records = backup_records_of(tables, service, slot);
    let record = records
        .iter()
        .find(|record| record.backup.is_some() && stack_of(&record.service) == stack_of(service))?;
    let subject = record.subject();
    let last_restore = record
        .rejected
        .filter(|restore| damaged_since.is_some_and(|since| since <= restore.until));
    if let Some(restore) = last_restore {
        // With a later backup, the program may have worked in between, so the user must choose.
        if record.backup.as_ref().is_some_and(|last| last.at <= restore.until) {
            return Some(for_damaged_backup(&subject, restore));
        }
    } else if let Some(since) = damaged_since {
        return Some(format!(
            "if the log confirms that data is damaged or lost, `shoal backup restore {subject} --at {}` restores the \
             last backup before the failures, and sets the present files aside, with all that was written after it; if \
             the damage is older, choose a time from `shoal backup ls {subject}`",
            utc(since)
        ));
    }
    Some(format!(
        "if the logs say that the data of {service} is damaged or missing, and not just a setting, a library, an \
         index or a binary log, choose a time before that from `shoal backup ls {subject}`, and run shoal backup restore \
         {subject} --at TIME, which sets the present files aside, with all that was written after that backup"
    ))
}

/// The restored backup may have been made between the damage and its first report.
fn for_damaged_backup(subject: &str, restore: RejectedBackups) -> String {
    let second_before = Timestamp(restore.after.0.saturating_sub(1_000_000_000));
    format!(
        "the backup of {} has been restored; if the program has not worked since {}, that backup has the damage too, \
         and `shoal backup restore {subject} --at {}` restores the one before it",
        utc(restore.after),
        utc(restore.until),
        utc(second_before)
    )
}

/// Returns the stored fix of a problem that has been repaired. Its restore would now set good data aside, and its
/// new repository would replace a working one.
pub(crate) fn fix_after_repair(problem: &Problem) -> &str {
    let fix = &problem.fix;
    if problem.cause.contains(DATA_SHRUNK) {
        "A manual backup or a newer alert also ends this one, so check that the data is back. If it is not, shoal backup \
         ls lists the last larger backup as kept."
    } else if fix.contains("`shoal backup restore ") || fix.contains("create an empty repository") {
        "No restore or other repair is needed now, and one would replace data. A new failure gets new advice."
    } else {
        fix
    }
}

pub(crate) fn backup_may_help(error: LoggedError) -> bool {
    error.may_mean_lost_data() || error == LoggedError::MissingFile
}

/// Like [`for_damaged_files`], for the slot of a task that keeps failing.
pub(crate) fn for_failing_slot(tables: &Tables, task: &Task) -> Option<String> {
    let slot = tables.slot_tasks((task.service, Slot::of(task)));
    let ended = slot.iter().rev().filter(|task| task.status.state.is_terminal());
    let error = ended.clone().next().and_then(|task| last_logged_error(task));
    if error.is_some_and(|error| !backup_may_help(error)) {
        return None;
    }
    let damaged = ended.take_while(|task| last_logged_error(task) == Some(LoggedError::DamagedData));
    // The history is short, so only the problem's record knows when a longer series began.
    let records = tables.problem_records().filter(|record| record.end.is_none());
    let own_records = records.filter(|record| record.problem.subject.id == task.service.to_string());
    let first_exit = damaged.last().map(|task| task.status.timestamp);
    let damaged_since = first_exit.map(|at| own_records.map(|record| record.problem.since).fold(at, Ord::min));
    for_damaged_files(tables, &task.service_name, task.slot, damaged_since)
}

/// Like [`remedy`], for the slot that uses a volume.
pub(crate) fn record_remedy(tables: &Tables, record: &VolumeRecord) -> Option<String> {
    let user = record.user.as_ref()?;
    let next = records::next_task(tables, user, record.node)?;
    remedy(tables, &next)
}

/// Like [`record_remedy`], for whichever user of the copy has its home there. Only that one's restore or failover
/// replaces the copy.
pub(crate) fn copy_remedy(tables: &Tables, copy: &VolumeRecord) -> Option<String> {
    let is_at_home = |record: &VolumeRecord| {
        let user = record.user.as_ref();
        let backups = user.and_then(|user| tables.backup_record_of(&user.service_name, user.slot));
        record.is_current && record.is_written && backups.is_some_and(|backups| backups.home == Some(copy.node))
    };
    if is_at_home(copy) {
        return record_remedy(tables, copy);
    }
    let mut users = tables.copy_records(copy.node, &copy.name);
    record_remedy(tables, users.find(|record| is_at_home(record))?)
}

/// Like [`remedy`], but only for a standby copy that has a volume or a directory of the task.
pub(crate) fn standby_remedy(tables: &Tables, task: &Task) -> Option<String> {
    let way = by_failover(tables, &backup_records_of(tables, &task.service_name, task.slot))?;
    Some(way.text())
}

/// Says how to start a slot from a backup, if it has a repository.
pub(crate) fn restore_remedy(backup_record: &BackupRecord) -> Option<String> {
    Some(by_restore(backup_record)?.text())
}

fn by_failover(tables: &Tables, records: &[&Arc<BackupRecord>]) -> Option<Recovery> {
    let backup_record = *records.iter().find(|record| record.standby.is_some())?;
    let standby = backup_record.standby.as_ref()?;
    let slot = BackedUpSlot::new(tables, backup_record);
    let is_relevant = slot.trees().iter().any(|tree| standby.point.trees.contains(tree));
    if !is_relevant {
        return None;
    }
    let mut purpose = format!("to start it without the writes since {}", utc(standby.point.at));
    let is_down = !is_up(tables, standby.copy.node);
    if is_down {
        purpose += &format!(
            ", once {} is back with the standby copy",
            node_name(tables, standby.copy.node)
        );
    }
    let unmet = slot.unmet_by_standby(backup_record);
    if let Some((node, constraint)) = unmet {
        let host = node_name(tables, node.id);
        purpose += &format!(", once {host} meets the constraint '{constraint}'");
    }
    Some(Recovery {
        purpose,
        command: format!("shoal service failover {}", backup_record.subject()),
        must_wait: is_down || unmet.is_some(),
    })
}

fn by_restore(backup_record: &BackupRecord) -> Option<Recovery> {
    backup_record.repository.as_ref()?;
    let mut purpose = "to start it from its last backup, without the later writes";
    let mut command = format!("shoal backup restore {}", backup_record.subject());
    if backup_record.backup.is_none() {
        // The repository may still have backups of an earlier service with this name.
        purpose = "to start it from a backup, if its repository has one (if the service was renamed, release it \
                   under its earlier name with --detach, and restore that name instead)";
    } else if has_rejected_last_backup(backup_record)
        && let Some(rejected) = backup_record.rejected
    {
        purpose = "to start it from the backup that was last restored";
        command += &format!(" --at {}", utc(rejected.after));
    }
    Some(Recovery {
        purpose: purpose.to_owned(),
        command,
        must_wait: false,
    })
}
