//! Reports a node's full, filling and failed disks, and decides which services they can affect.
//!
//! A node names the disk of its data root by that directory, and any other by its mount point.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_proto::model::{DiskFault, FillingDisk, HealthReport, NodeId, Rule, Severity, TaskSpec};

use super::check::{Check, Finding, Key, Observations, Subject, Suspect};
use super::task_fixes::is_safe_to_paste;
use crate::limits::HOST_FAULT_DELAY;
use crate::names::name_list;
use crate::predicates::is_live;
use crate::store::Tables;
use crate::store::mounts::{data_paths, writes_local_data};

/// Only the build cache is removed without a prompt. An untagged image may exist nowhere else.
const FREE_SPACE: &str = "On that host, `shoal builder prune -f` removes unused build cache, and \
    `shoal system df -v` shows what uses the space. `shoal image prune` removes unused untagged images, and with -a \
    those of old releases, even if no other host has them; prune the build cache again after that. If that is not \
    enough, limit large logs, move a service to another node, or enlarge the disk. If a task's container or log is large, \
    shoal rm -f ID deletes both, and a new task gets its named volumes.";

/// No prune frees what services have written.
const FREE_DATA_SPACE: &str = "On that host, `shoal system df -v` shows what uses the space, and `du` does for a \
    host path. If it is a service's data, enlarge the disk, or move the service to another node. Before you delete \
    any of its files, check their backup with `shoal backup status`. shoal volume rm NAME deletes a volume that nobody \
    needs any more, after shoal rm ID of any container that has it. Otherwise limit large logs. \
    `shoal image prune` removes unused untagged images, and with -a those of old releases, even if no other host has \
    them. After that, `shoal builder prune -f` removes unused build cache. If a task's container or log is large, \
    shoal rm -f ID deletes both, and a new task gets its named volumes.";

const FREE_INODES: &str = "If `df -i` shows a disk without free inodes, it has too many files, however small. In \
    its mount point, `du --inodes -xS . | sort -n | tail` lists the directories with the most. Move some to another \
    disk, or delete those that are temporary or have a backup.";

const FIND_DELETED: &str = "If that finds too little, `find -L /proc/[0-9]*/fd -links 0 -size +10M -exec ls -l {} + \
    2>/dev/null` lists deleted files that are still open: restart the service or program that has one.";

/// A disk that is less full than this has room in bytes. It is below the 95% of a full disk, because reports lag.
const ROOMY_DISK_PERCENT: u8 = 90;

/// A node reports a disk that is less full than this only for its lack of inodes.
const FILLING_DISK_PERCENT_MIN: u8 = 50;

/// Returns whether a task with this spec may write to one of the disks that the node reports. Every task uses the data
/// root, but only some use the disk of a host path.
pub(super) fn may_affect(tables: &Tables, observed: &Observations, node: NodeId, spec: &TaskSpec) -> bool {
    let Some(report) = observed.reports.get(&node) else {
        return true;
    };
    let has_path_on =
        |spec: &TaskSpec, disk: &FillingDisk| data_paths(spec).any(|path| Path::new(path).starts_with(&disk.path));
    let is_only_of_others = |disk: &FillingDisk| {
        !has_path_on(spec, disk) && tables.node_tasks(node).any(|task| has_path_on(&task.spec, disk))
    };
    report.filling_disks.is_empty() || !report.filling_disks.iter().all(is_only_of_others)
}

/// Returns the node's problem, if it cannot write to its data root.
pub(super) fn fault_of(observed: &Observations, node: NodeId) -> Option<Key> {
    let has_fault = observed.reports.get(&node)?.disk_fault.is_some();
    has_fault.then(|| Key::new(Subject::Node(node), Rule::NodeFault))
}

/// Returns the problem of a failed or full disk that may keep a task with this spec from writing on the node.
pub(super) fn suspect(tables: &Tables, observed: &Observations, node: NodeId, spec: &TaskSpec) -> Option<Suspect> {
    if fault_of(observed, node).is_some() {
        return Some(Suspect::possible(Subject::Node(node), Rule::NodeFault));
    }
    let is_full = tables.node(node)?.status.pressure.disk_space;
    (is_full && may_affect(tables, observed, node, spec))
        .then(|| Suspect::possible(Subject::Node(node), Rule::DiskFull))
}

/// It names no service, so any stack's viewers may read it.
pub(super) fn space_advice(tables: &Tables, node: NodeId) -> &'static str {
    if tables.node_tasks(node).any(|task| writes_local_data(&task.spec)) {
        FREE_DATA_SPACE
    } else {
        FREE_SPACE
    }
}

/// Returns a further sentence for a fix, or nothing if the path is not safe in a command.
fn outside_advice(path: &str) -> String {
    if !is_safe_to_paste(path) || path.contains(' ') {
        return String::new();
    }
    format!(
        " For files outside Shoal, `du -axh $(stat -c %m {path}) | sort -h | tail` lists the disk's largest \
         directories and files. {FIND_DELETED}"
    )
}

/// Adds the finding, and names the services whose data may be on the disk.
fn add_problem<'a>(
    check: &'a mut Check<'_>,
    node: NodeId,
    rule: Rule,
    title: &str,
    cause: &str,
    fix: &str,
) -> &'a mut Finding {
    let tables = check.tables;
    let mut names = BTreeSet::new();
    for task in tables.node_tasks(node) {
        if is_live(task)
            && writes_local_data(&task.spec)
            && may_affect(tables, check.observed, node, &task.spec)
            && let Some(service) = tables.service(task.service)
        {
            names.insert(service.spec.name.clone());
        }
    }
    let finding = check.add(rule, title, cause, fix);
    if !names.is_empty() {
        let names = name_list(names.into_iter().collect());
        finding.add_texts(&format!("The node has the data of {names}."), "");
    }
    finding
}

/// Reports a data root that takes no writes although it has room.
pub(super) fn add_fault(check: &mut Check<'_>, node: NodeId, fault: &DiskFault, name: &str) {
    let path = &fault.path;
    let is_pastable = is_safe_to_paste(path) && !path.contains(' ');
    let mount_point = format!("$(stat -c %m {})", if is_pastable { path } else { "DATA_ROOT" });
    let (cause, repair) = match &fault.error {
        None => (
            format!("Writes to {path} do not finish, so its tasks and backups hang."),
            format!(
                "If a snapshot tool has left the file system frozen, `fsfreeze -u {mount_point}` thaws it. Otherwise \
                 restore the disk's connection, or ask your provider to."
            ),
        ),
        Some(error) => (
            format!("Writes to {path} fail: {error}."),
            format!(
                "If it shows no error, `mount -o remount,rw {mount_point}` makes the disk writable again. Otherwise \
                 repair or reconnect the disk, and reboot the host, which checks the file system."
            ),
        ),
    };
    let fix = format!(
        "On {name}, `dmesg | tail -n 50` shows whether the disk has failed. {repair} If the disk is lost, turn the host \
         off, and `shoal status` then shows how to recover its data."
    );
    let title = format!("Node {name} cannot write to its disk");
    let finding = add_problem(check, node, Rule::NodeFault, &title, &cause, &fix);
    finding.problem.severity = Severity::Critical;
    finding.delay = HOST_FAULT_DELAY;
}

/// The node does not say whether it lacks bytes or inodes, but its report has each disk's use of bytes.
pub(super) fn add_full_disk(check: &mut Check<'_>, node: NodeId, name: &str) {
    let mut cause =
        "A disk that holds the node's data is nearly out of space or inodes, so its tasks may fail to write."
            .to_owned();
    let mut lacks_inodes = false;
    let mut fullest_path = None;
    if let Some(report) = check.observed.reports.get(&node) {
        let fullest = report.filling_disks.iter().max_by_key(|disk| disk.used_percent);
        if let Some(disk) = fullest {
            fullest_path = Some(disk.path.clone());
            cause += &format!(" The disk of {} is {}% full.", disk.path, disk.used_percent);
            if disk.used_percent < ROOMY_DISK_PERCENT {
                cause += " It had free space at the last report, so inodes are the likely cause.";
                lacks_inodes = true;
            }
        }
    }
    let title = format!("Node {name} has a full disk");
    let space_advice = space_advice(check.tables, node);
    let fix = if lacks_inodes {
        format!("{FREE_INODES} {space_advice}")
    } else {
        let outside_advice = fullest_path.as_deref().map(outside_advice).unwrap_or_default();
        format!("{space_advice} `df -i` shows whether inodes have run out.{outside_advice}")
    };
    add_problem(check, node, Rule::DiskFull, &title, &cause, &fix);
}

pub(super) fn check_filling(check: &mut Check<'_>, node: NodeId, report: &HealthReport, name: &str) {
    let mut disks = report.filling_disks.iter();
    let Some(disk) = disks.find(|disk| disk.used_percent >= FILLING_DISK_PERCENT_MIN) else {
        return;
    };
    let outlook = disk
        .hours_left
        .map(|hours| format!(", and will be full in about {} h", hours.max(1)));
    let cause = format!(
        "The disk of {} is {}% full{}.",
        disk.path,
        disk.used_percent,
        outlook.unwrap_or_default()
    );
    let title = format!("A disk of node {name} is filling up");
    let fix = format!("{}{}", space_advice(check.tables, node), outside_advice(&disk.path));
    add_problem(check, node, Rule::DiskFillingUp, &title, &cause, &fix);
}
