//! Explains why a task cannot start while its data is on several nodes, and how to bring that data together.
//!
//! That happens if the restore or failover of another service has moved a shared volume, or if a release mounts volumes
//! together that were written on different nodes. A *copy* is a named volume on one node.

use shoal_proto::model::{Task, VolumeRecord};
use shoal_syntax::label::SNAPSHOT_BINDS;

use super::filter::has_room_for;
use crate::names::{display_name, task_name};
use crate::store::Tables;
use crate::volumes::advice::{self, forget_commands, locations};
use crate::volumes::backed_up::{home_of_binds, is_up};
use crate::volumes::records::{self, Records, is_on_one_node};

/// The explanation of a task that is blocked because its data is on several nodes.
pub(super) struct Split {
    pub(super) reason: String,
    pub(super) remedy: String,
}

/// Returns `None` if one node has the copies that the slot has written, its listed bind mounts, and the copies that it
/// only reads. The last count only for a slot with backups or a standby copy, and a recovery has its own rules for them.
pub(super) fn find(tables: &Tables, task: &Task, written: &Records) -> Option<Split> {
    let mut copies = written.clone();
    if tables.backup_record_of(&task.service_name, task.slot).is_some() && !tables.is_paused() {
        copies.extend(records::read_by(tables, task));
    }
    between_volumes(tables, task, &copies).or_else(|| from_bind_mounts(tables, task, &copies))
}

fn between_volumes(tables: &Tables, task: &Task, copies: &Records) -> Option<Split> {
    if is_on_one_node(copies) {
        return None;
    }
    let remedy = recovery_advice(tables, copies).unwrap_or_else(|| {
        let forget = forget_commands(tables, copies);
        format!("{}; to lose one of them: {forget}", move_advice(tables, task, copies))
    });
    Some(Split {
        reason: locations(tables, copies),
        remedy,
    })
}

fn from_bind_mounts(tables: &Tables, task: &Task, copies: &Records) -> Option<Split> {
    let home = home_of_binds(tables, task)?;
    if copies.iter().all(|copy| copy.node == home) {
        return None;
    }
    let reason = format!(
        "{}, but its bind mounts are on {}",
        locations(tables, copies),
        records::home_name(tables, home)
    );
    let remedy = recovery_advice(tables, copies).unwrap_or_else(|| {
        let give_up = format!("to use the other node's files at those paths: remove the label {SNAPSHOT_BINDS}");
        advice::join([advice::remedy(tables, task), Some(give_up)])
    });
    Some(Split { reason, remedy })
}

/// Returns the commands that recover or abandon the volumes on unreachable nodes, if there are any. Such a volume may
/// belong to another service.
fn recovery_advice(tables: &Tables, copies: &Records) -> Option<String> {
    let mut unreachable = copies.clone();
    unreachable.retain(|copy| !is_up(tables, copy.node));
    let recovery = advice::copy_remedy(tables, unreachable.first()?);
    Some(advice::join([recovery, Some(advice::give_up(tables, &unreachable))]))
}

fn move_advice(tables: &Tables, task: &Task, copies: &Records) -> String {
    // A shared volume cannot move, so the others must go to its node.
    let is_shared = |copy: &VolumeRecord| {
        let mut users = tables.copy_records(copy.node, &copy.name);
        users.any(|other| other.is_current && !records::is_user(other, task))
    };
    let mut shared_first = copies.clone();
    shared_first.sort_by_key(|copy| !is_shared(copy));
    let mut nodes = shared_first.iter().filter_map(|copy| tables.node(copy.node));
    match nodes.find(|node| has_room_for(tables, task, node)) {
        Some(node) => format!(
            "move them to one of those nodes: shoal service move {} {}",
            task_name(task),
            display_name(node)
        ),
        None => "make one of those nodes able to run the task, and move them there".to_owned(),
    }
}
