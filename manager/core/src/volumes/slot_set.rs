//! Finds the slots whose data is moved, copied and replaced together: one slot, or every slot of a group.
//!
//! A *group* is a set of services, its *members*, that share data and therefore run on one node, their *home*.
//! The tasks of a global service have slot 0. They never count as slots of a group's member.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{Id, NodeId, ServiceId, Task, VolumeRecord};

use super::groups::Group;
use super::records;
use crate::plan::tasks::next_task;
use crate::predicates::is_live;
use crate::store::Tables;

/// One slot, and the other slots of its group if it has one.
#[derive(Debug, Default)]
pub(crate) struct SlotSet {
    /// The sorted names of the group's services. Empty for a slot without a group.
    pub(crate) members: Vec<String>,
    /// The task that each slot would get now, beginning with the slot that was asked for.
    pub(crate) next: Vec<Task>,
}

impl SlotSet {
    /// Returns the slot of the task, with those of the members that have the same home.
    pub(crate) fn around(tables: &Tables, next: Task) -> Self {
        let members = members(tables, &next.service_name);
        let mut tasks = Vec::new();
        for name in &members {
            // A removed member has no ID. The placeholder matches no task, so only its volume records give it further
            // slots.
            let service = tables
                .service_named(name)
                .map_or(ServiceId::from_random(0), |service| service.id);
            for slot in numbered_slots(tables, service, name) {
                let is_asked_for = *name == next.service_name && slot == next.slot;
                if !is_asked_for {
                    tasks.push(next_task(tables, service, name, slot));
                }
            }
        }
        tasks.insert(0, next);
        Self { members, next: tasks }
    }

    pub(crate) fn is_group(&self) -> bool {
        !self.members.is_empty()
    }

    fn has_member(&self, service: &str, slot: u64) -> bool {
        slot > 0 && self.members.iter().any(|member| member.eq_ignore_ascii_case(service))
    }

    /// Returns whether the task fills one of the slots, or is a one-off task of a member.
    pub(crate) fn has_task(&self, task: &Task) -> bool {
        let is_in_own_slot = self
            .next
            .first()
            .is_some_and(|next| next.service == task.service && next.slot == task.slot);
        is_in_own_slot || self.has_member(&task.service_name, task.slot)
    }

    /// Returns whether the record's user is one of the slots.
    pub(crate) fn has_user(&self, record: &VolumeRecord) -> bool {
        let user = record.user.as_ref();
        let is_of_member = user.is_some_and(|user| self.has_member(&user.service_name, user.slot));
        is_of_member || self.next.first().is_some_and(|next| records::is_user(record, next))
    }
}

/// Returns a member's first slot, and the others that have a volume or a live task.
fn numbered_slots(tables: &Tables, service: ServiceId, name: &str) -> BTreeSet<u64> {
    let mut slots = BTreeSet::from([1]);
    let users = tables
        .service_volume_records(name)
        .filter_map(|record| record.user.as_ref());
    slots.extend(users.map(|user| user.slot));
    let live = tables.service_tasks(service).filter(|task| is_live(task));
    slots.extend(live.map(|task| task.slot));
    // The tasks of a global service have slot 0.
    slots.remove(&0);
    slots
}

/// Returns the members of a service's group, or nothing if it has no group. While two groups merge, the members that
/// are still on another home are left out. The removed services of a stack count as one group on each node, because
/// they may be deployed again.
pub(crate) fn members(tables: &Tables, service: &str) -> Vec<String> {
    let home = tables.home_of(service);
    let mut names = BTreeSet::new();
    match (tables.service_named(service), home) {
        (Some(stored), _) if stored.spec.has_home() => {
            let group = Group::of(tables, service);
            let with_home = group
                .iter()
                .flat_map(Group::services)
                .filter(|member| member.spec.has_home());
            names.extend(with_home.map(|member| member.spec.name.clone()));
        }
        (None, Some(home)) => {
            let removed = tables
                .stack_homes(&home.stack)
                .filter(|other| tables.service_named(&other.service).is_none());
            names.extend(removed.map(|other| other.service.clone()));
        }
        (Some(_), _) | (None, None) => {}
    }
    names.retain(|name| match (home, tables.home_of(name)) {
        (Some(home), Some(member_home)) => home.node == member_home.node,
        (None, _) | (_, None) => true,
    });
    names.into_iter().collect()
}

/// Returns whether the task is desired to run and has not ended. [`is_live`] alone is also true for a job's task that
/// has completed.
pub(crate) fn is_wanted(task: &Task) -> bool {
    is_live(task) && !task.status.state.is_terminal()
}

/// Returns the members' tasks, and on these nodes also their one-off tasks and those of removed services.
pub(crate) fn member_tasks<'a>(tables: &'a Tables, members: &[String], nodes: &[NodeId]) -> Vec<&'a Arc<Task>> {
    let mut tasks = Vec::new();
    for name in members {
        let service = tables.service_named(name).map(|service| service.id);
        let on_nodes = nodes.iter().flat_map(|node| tables.node_tasks(*node));
        tasks.extend(on_nodes.filter(|task| task.service_name == *name && Some(task.service) != service));
        if let Some(id) = service {
            tasks.extend(tables.service_slots(id).flat_map(|(_, tasks)| tasks));
        }
    }
    tasks.retain(|task| task.slot > 0);
    tasks
}
