//! Decides whether a slot or a group can move: which volumes go with it, and whether its next tasks can run on the target.
//!
//! These checks run at admission, before the task is stopped, and at the commit.
//!
//! A *group* is a set of services, its *members*, that share data and move together. A *copy* is a volume's data on one
//! node, and a volume record ties a copy to a slot that uses it. A group runs on one node, its *home*.
//!
//! A [`SlotSet`] is the slot or the group's slots. Its `next` lists the task that each slot would get now, beginning
//! with the slot whose move was requested.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Move, MoveSubject, Node, Task, VolumeRecord, WaitForVolumes};
use shoal_syntax::label::STANDBY;
use shoal_syntax::template_name::may_be_template;

use super::error::MoveError;
use crate::limits::GROUP_TREES_MAX;
use crate::names::display_name;
use crate::plan::tasks::next_task;
use crate::predicates::{is_live, waits_for_other_server};
use crate::reconcile::scheduler::check_room;
use crate::store::mounts::{data_paths, is_mounted, local_mounts, paths_read_at_home};
use crate::store::{Slot, Tables};
use crate::volumes::backed_up::{home_of_binds, is_being_renamed, switch_of};
use crate::volumes::slot_set::{SlotSet, member_tasks, members};
use crate::volumes::waiting::wait_policy;
use crate::volumes::{advice, groups, records};

/// Returns whether the task waits for the node that has its data, instead of starting without it.
pub(crate) fn waits_for_data(tables: &Tables, task: &Task) -> bool {
    tables
        .service(task.service)
        .is_some_and(|service| wait_policy(tables, service, &task.spec) != WaitForVolumes::No)
}

/// Returns what a move of these slots from `source` would take along. Fails during a restore or a failover, or if a
/// volume that they need cannot move.
pub(super) fn subject(tables: &Tables, slots: &SlotSet, source: &Node) -> Result<MoveSubject, MoveError> {
    let Task {
        service,
        ref service_name,
        slot,
        ..
    } = slots.next[0];
    if let Some(switch) = switch_of(tables, service_name, slot) {
        return Err(MoveError::SwitchInProgress {
            activity: switch.activity(),
        });
    }
    let volumes = if slots.is_group() {
        group_volumes(tables, slots, source)?
    } else {
        slot_volumes(tables, slots, source)?
    };
    Ok(MoveSubject::Task {
        service,
        service_name: service_name.clone(),
        slot,
        volumes,
        members: slots.members.clone(),
    })
}

/// Returns the volumes that the members mount or have written on the source. Fails if a mounted volume cannot move.
fn group_volumes(tables: &Tables, slots: &SlotSet, source: &Node) -> Result<Vec<String>, MoveError> {
    for next in &slots.next {
        check_no_host_paths(tables, next)?;
    }
    let mut volumes = BTreeSet::new();
    for record in records::on_node(tables, source.id)
        .iter()
        .filter(|record| record.is_current)
    {
        let is_mounted = slots.next.iter().any(|next| is_mounted(tables, next, record));
        if !is_mounted && !takes_unmounted(tables, slots, source, record) {
            continue;
        }
        if let Some(problem) = advice::problem(tables, record) {
            return Err(MoveError::VolumeProblem(problem));
        }
        match why_it_stays(tables, slots, record) {
            Some(obstacle) if is_mounted => return Err(obstacle),
            Some(_) => {}
            None => {
                volumes.insert(record.name.clone());
            }
        }
    }
    if volumes.len() > GROUP_TREES_MAX {
        return Err(MoveError::TooManyVolumes);
    }
    Ok(volumes.into_iter().collect())
}

/// Returns whether a group takes a volume along that none of its members mounts.
fn takes_unmounted(tables: &Tables, slots: &SlotSet, source: &Node, record: &VolumeRecord) -> bool {
    // A removed service has no spec, so it may need any of its volumes when it is deployed again.
    let may_be_needed = record.is_written || tables.service(slots.next[0].service).is_none();
    let belongs_to_member = may_be_needed && slots.has_user(record);
    if !belongs_to_member && !is_of_finished_run(tables, slots, record) {
        return false;
    }
    // The volume stays if another service mounts it.
    let mut users = tables.copy_records(source.id, &record.name);
    !users.any(|other| records::is_in_use(tables, other))
}

/// Returns whether `compose run` has used the volume together with one of the group's. Its next run needs both on one
/// node, and no service ties them together meanwhile.
fn is_of_finished_run(tables: &Tables, slots: &SlotSet, record: &VolumeRecord) -> bool {
    let Some(user) = &record.user else { return false };
    if !may_be_template(&user.service_name) || tables.service_named(&user.service_name).is_some() {
        return false;
    }
    tables.service_volume_records(&user.service_name).any(|used| {
        let mut sharers = tables.copy_records(record.node, &used.name);
        sharers.any(|sharer| sharer.is_current && slots.has_user(sharer))
    })
}

/// Refuses a member that needs a host path of its home, because a move copies only volumes.
fn check_no_host_paths(tables: &Tables, next: &Task) -> Result<(), MoveError> {
    let name = &next.service_name;
    let service = tables.service_named(name);
    let mut written_path = data_paths(&next.spec).next();
    // A removed service has its paths only in the record of its home.
    if written_path.is_none()
        && service.is_none()
        && let Some(home) = tables.home_of(name)
    {
        written_path = home.paths.first().map(String::as_str);
    }
    if let Some(path) = written_path {
        return Err(MoveError::WritesHostPath {
            path: path.to_owned(),
            service: name.clone(),
        });
    }
    if let Some(path) = service.and_then(|service| paths_read_at_home(&service.spec).next()) {
        return Err(MoveError::ReadsHostPath {
            path: path.to_owned(),
            service: name.clone(),
        });
    }
    Ok(())
}

/// Returns the volumes that move with a slot: those on the source that it mounts or has written. Fails if a volume that
/// it both mounts and has written cannot move, or if no volume can.
fn slot_volumes(tables: &Tables, slots: &SlotSet, source: &Node) -> Result<Vec<String>, MoveError> {
    let next = &slots.next[0];
    if home_of_binds(tables, next).is_some() {
        return Err(MoveError::BindMounts);
    }
    let mut volumes = BTreeSet::new();
    let mut obstacle = MoveError::NoVolume {
        node: display_name(source),
    };
    for record in records::of_slot(tables, next)
        .iter()
        .filter(|record| record.is_current && record.node == source.id)
    {
        let name = &record.name;
        let is_mounted = is_mounted(tables, next, record);
        let is_needed = is_mounted && record.is_written;
        if let Some(problem) = advice::problem(tables, record) {
            return Err(MoveError::VolumeProblem(problem));
        }
        if let Some(reason) = why_it_stays(tables, slots, record) {
            obstacle = reason;
            // A device may stay behind if the task is allowed to start without its data.
            let may_stay = || record.device.is_some() && !waits_for_data(tables, next);
            if is_needed && !may_stay() {
                return Err(obstacle);
            }
        } else if is_mounted || record.is_written {
            volumes.insert(name.clone());
        }
    }
    if volumes.is_empty() {
        Err(obstacle)
    } else {
        Ok(volumes.into_iter().collect())
    }
}

/// Returns why a move cannot take the record's copy along.
fn why_it_stays(tables: &Tables, slots: &SlotSet, record: &VolumeRecord) -> Option<MoveError> {
    let volume = record.name.clone();
    let node = records::host_name(tables, record);
    if let Some(device) = &record.device {
        let fix = match slots.members.first() {
            Some(member) => group_device_fix(member, device, &groups::forget_command(tables, member, record.node)),
            None => format!("copy it, then {}", advice::forget_command(tables, record)),
        };
        return Some(MoveError::DeviceVolume {
            volume,
            device: device.clone(),
            node,
            fix,
        });
    }
    let task = other_user(tables, slots, record)?;
    let fix = if slots.is_group() {
        "stop it, or give its service the label shoal.home=true"
    } else {
        "give each task its own"
    };
    Some(MoveError::SharedVolume {
        volume,
        node,
        task,
        fix,
    })
}

/// Says how a group can leave the node of its `device`. A standby copy can hold a directory, but no block device.
fn group_device_fix(member: &str, device: &str, forget_home: &str) -> String {
    if device.starts_with("/dev/") {
        format!("stop {member} and the services that share its data, copy all of their data, then {forget_home}")
    } else {
        format!("give {member} the label {STANDBY}=1m, wait for the copy, and run shoal service failover {member}")
    }
}

/// Checks that the slots' next tasks would mount these volumes under the same names on the target, that the target has
/// no volumes of those names yet, and that it has room for the tasks.
pub(super) fn check_target(
    tables: &Tables,
    slots: &SlotSet,
    volumes: &[String],
    target: &Node,
) -> Result<(), MoveError> {
    let node = display_name(target);
    for next in &slots.next {
        for record in records::of_slot(tables, next)
            .iter()
            .filter(|record| volumes.contains(&record.name))
        {
            let name = &record.name;
            let mut mounts = local_mounts(&next.spec).filter(|mount| mount.is_for(tables, next, record));
            if mounts.any(|mount| mount.name_on(tables, next, target.id) != *name) {
                return Err(MoveError::NameDependsOnNode {
                    volume: name.clone(),
                    node,
                });
            }
        }
    }
    if let Some(name) = volumes.iter().find(|name| is_being_renamed(tables, target.id, name)) {
        return Err(MoveError::RenamePending {
            volume: name.clone(),
            node,
        });
    }
    let taken = records::on_node(tables, target.id);
    for record in taken.iter().filter(|record| volumes.contains(&record.name)) {
        let name = &record.name;
        if let Some(task) = other_user(tables, slots, record) {
            return Err(MoveError::NameInUse {
                task,
                volume: name.clone(),
                node,
            });
        }
        // A node before format version 6 does not report that a volume was removed, so its record may be stale. Such a
        // node checks the name itself.
        if target.description.format_version >= FormatVersion::V6 && tables.has_volume_records() {
            return Err(MoveError::NameTaken {
                volume: name.clone(),
                node,
            });
        }
    }
    check_room(tables, &slots.next, target).map_err(MoveError::Unschedulable)
}

/// Checks that the slot has the group and the home with which the move began.
pub(super) fn check_group(tables: &Tables, this_move: &Move) -> Result<(), MoveError> {
    let MoveSubject::Task {
        service_name,
        members: moved,
        ..
    } = &this_move.subject
    else {
        return Ok(());
    };
    let is_on_source = |name: &String| tables.home_of(name).is_some_and(|home| home.node == this_move.source);
    if members(tables, service_name) == *moved && moved.iter().all(is_on_source) {
        return Ok(());
    }
    Err(MoveError::GroupChanged)
}

/// Checks that nothing has changed since admission that would make the move wrong.
pub(super) fn recheck(tables: &Tables, this_move: &Move) -> Result<(), MoveError> {
    let MoveSubject::Task {
        service,
        service_name,
        slot,
        volumes,
        ..
    } = &this_move.subject
    else {
        return Ok(());
    };
    let slots = SlotSet::around(tables, next_task(tables, *service, service_name, *slot));
    let target = tables.node(this_move.target).ok_or(MoveError::TargetRemoved)?;
    if let Some(source) = tables.node(this_move.source)
        && subject(tables, &slots, source)? != this_move.subject
    {
        return Err(MoveError::VolumesChanged);
    }
    check_target(tables, &slots, volumes, target)
}

/// Returns the tasks of each slot that the move holds, oldest first.
pub(super) fn moved_slots<'a>(tables: &'a Tables, this_move: &Move) -> Vec<Vec<&'a Arc<Task>>> {
    let mut tasks = match (this_move.subject.slot(), this_move.subject.members()) {
        (None, _) => Vec::new(),
        (Some((service, slot)), []) => tables.slot_tasks((service, Slot::Number(slot))),
        (Some(_), members) => member_tasks(tables, members, &[this_move.source, this_move.target]),
    };
    tasks.retain(|task| {
        tables
            .move_holding(task)
            .is_some_and(|holder| holder.id == this_move.id)
    });
    tasks
        .chunk_by(|task, next| task.service == next.service && task.slot == next.slot)
        .map(<[_]>::to_vec)
        .collect()
}

/// Returns whether the move must still wait for this slot: it has a live task, and none has run on the target yet. A
/// move never waits for the task of a job, or for one whose data another server uses.
pub(super) fn is_awaited(this_move: &Move, tasks: &[&Arc<Task>]) -> bool {
    let can_start = |task: &Task| is_live(task) && task.job_iteration.is_none() && !waits_for_other_server(task);
    tasks.iter().any(|task| can_start(task)) && !tasks.iter().any(|task| has_run(this_move, task))
}

/// Returns whether the task has run on the target since the move began.
pub(super) fn has_run(this_move: &Move, task: &Task) -> bool {
    task.node == Some(this_move.target) && task.status.running_since() >= Some(this_move.meta.created_at)
}

/// Names a task of another slot that uses the record's copy, or that is about to.
fn other_user(tables: &Tables, slots: &SlotSet, record: &VolumeRecord) -> Option<String> {
    let is_other = |task: &&Arc<Task>| !slots.has_task(task);
    if let Some(task) = records::tasks_on_copy(tables, record).find(is_other) {
        return Some(task.name());
    }
    // No other task is on the copy now. Look at the slots that have data in it.
    let records_with_data = tables
        .copy_records(record.node, &record.name)
        .filter(|other| records::has_data(other));
    for other in records_with_data {
        let Some(user) = &other.user else { continue };
        let Some(next) = records::next_task(tables, user, other.node) else {
            continue;
        };
        for task in tables.slot_tasks((next.service, Slot::of(&next))) {
            if is_other(&task) && is_live(task) && is_mounted(tables, task, record) {
                return Some(task.name());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{STANDBY, group_device_fix};

    #[test]
    fn a_standby_copy_is_advised_only_for_a_directory() {
        assert!(group_device_fix("db", "/srv/db", "forget").contains(&format!("{STANDBY}=1m")));
        assert!(group_device_fix("db", "/dev/sdb", "forget").ends_with("copy all of their data, then forget"));
    }
}
