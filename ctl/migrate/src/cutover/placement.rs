//! Keeps each slot of a service on the host that has its data.
//!
//! Before a group of services moves between Docker and Shoal, [`locate`] records the host of each slot. Shoal is given
//! those hosts in a service label. Docker has no way to name a slot's node, so on the way back, [`place_in_docker`]
//! pauses all other nodes while each task is placed.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_api::types::{ContainerInspect, NodeAvailability, PublishMode, Service, ServiceSpec, Task, TaskState};
use shoal_client::Client;
use shoal_client::nodes::list_nodes;
use shoal_console::error::Error;
use shoal_hosts::SurveyedHost;
use shoal_hosts::runner::wait_until;

use super::members::Members;
use super::specs::{self, REPLICAS_LABEL, edit_node, edit_service, enable_in_docker, remove_label, set_label};
use crate::fleet::{Fleet, daemon};
use crate::groups::{Group, GroupService, GroupVolume};
use crate::inventory::{TaskPlace, container_id, is_anonymous, volume_names};
use crate::requests::{filter, optional};
use crate::step::System;

/// Marks a node in Docker that the migration has paused, so that any later run makes it active again.
const PAUSED_LABEL: &str = "shoal-migration.paused";

/// The slot number of a global service's tasks, which belong to nodes instead of slots.
const GLOBAL_SLOT: u64 = 0;

/// Updates the group's slots and volumes from the tasks of the services that have not been stopped.
pub(super) async fn locate(fleet: &Fleet, members: &Members, group: &mut Group) -> Result<(), Error> {
    if members.services.is_empty() {
        return Ok(());
    }
    let nodes = list_nodes(fleet.manager(members.system)?).await?;
    for recorded in group.services.iter_mut().filter(|recorded| !recorded.is_completed) {
        let Some(member) = members.service(&recorded.name) else {
            continue;
        };
        if !member.is_enabled || !is_bound_to_hosts(&member.service.spec) {
            continue;
        }
        for last_task in last_tasks(&member.tasks) {
            let Some(node) = nodes.iter().find(|node| node.id == last_task.task.node_id) else {
                continue;
            };
            let host = fleet.host(&node.description.hostname)?;
            if last_task.slot != GLOBAL_SLOT {
                recorded.slots.insert(last_task.slot, host.name().to_owned());
            }
            add_volumes(host, members.system, last_task.container_id, &mut group.volumes).await?;
        }
    }
    Ok(())
}

/// Returns whether the tasks must stay on their hosts: for their data, or because clients know a port on that host.
fn is_bound_to_hosts(spec: &ServiceSpec) -> bool {
    let container = spec.task_template.container_spec.as_ref();
    let has_mounts = container.is_some_and(|container| !container.mounts.is_empty());
    let ports = spec
        .endpoint_spec
        .as_ref()
        .map(|endpoint| endpoint.ports.as_slice())
        .unwrap_or_default();
    has_mounts || ports.iter().any(|port| port.publish_mode == PublishMode::Host)
}

/// Adds the named volumes of a task's container, unless they are known.
async fn add_volumes(
    host: &SurveyedHost,
    system: System,
    container_id: &str,
    volumes: &mut Vec<GroupVolume>,
) -> Result<(), Error> {
    let inspect = daemon(host, system)?.get(format!("/containers/{container_id}/json"), "inspect a task");
    let container: ContainerInspect = optional(inspect.fetch().await)?.unwrap_or_default();
    for name in volume_names(&container.mounts).filter(|name| !is_anonymous(name)) {
        let is_known = volumes
            .iter()
            .any(|known| known.host == host.name() && known.name == name);
        if !is_known {
            volumes.push(GroupVolume {
                host: host.name().to_owned(),
                name: name.to_owned(),
                bytes: 0,
            });
        }
    }
    Ok(())
}

/// The task that shows where a slot's data is.
struct LastTask<'a> {
    /// The number that the slot gets in the other system, which numbers slots from 1 without gaps, or [`GLOBAL_SLOT`].
    slot: u64,
    task: &'a Task,
    container_id: &'a str,
}

/// Returns each slot's running task, or else its newest task that had a container. A slot without such a task is left
/// out, but still uses up a number.
fn last_tasks(tasks: &[Task]) -> Vec<LastTask<'_>> {
    let rank = |task: &Task| {
        let has_container = container_id(task).is_some();
        let is_running = task.status.state == TaskState::Running;
        (has_container, is_running, task.created_at)
    };
    let mut best: BTreeMap<TaskPlace, &Task> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired_state != TaskState::Remove) {
        let place = TaskPlace::of(task);
        if best.get(&place).is_none_or(|earlier| rank(earlier) < rank(task)) {
            best.insert(place, task);
        }
    }
    let mut last = Vec::new();
    for (number, task) in (1..).zip(best.into_values()) {
        if let Some(container_id) = container_id(task) {
            let slot = if task.slot == GLOBAL_SLOT { GLOBAL_SLOT } else { number };
            last.push(LastTask {
                slot,
                task,
                container_id,
            });
        }
    }
    last
}

/// Grows a stopped service in Docker by one slot at a time, while every node but that slot's is paused. The caller must
/// then call [`resume_nodes`].
pub(super) async fn place_in_docker(docker: &Client, service: &Service, recorded: &GroupService) -> Result<(), Error> {
    let Some(wanted) = specs::original_replicas(service) else {
        return Ok(());
    };
    // A service that is still stopped starts from the beginning. Otherwise, an interrupted run has already grown it,
    // and its last slot is repeated, because that task may not be placed yet.
    let first_slot = if specs::has_stop_constraint(&service.spec.task_template) {
        0
    } else {
        specs::replicas(service).unwrap_or(0)
    };
    for (&slot, host) in &recorded.slots {
        if !(first_slot..=wanted).contains(&slot) {
            continue;
        }
        pause_nodes(docker, |name| name != host).await?;
        let grow = |spec: &mut Value| {
            enable_in_docker(spec, Some(slot));
            set_label(spec, REPLICAS_LABEL, &wanted.to_string());
        };
        edit_service(docker, service, &grow).await?;
        let is_placed = async || Ok(count_placed_tasks(docker, service).await? >= slot);
        if let Err(error) = wait_until("the task is placed", is_placed).await {
            // The waiting task would start on an empty volume once another node is active, so the service is stopped
            // again. Its replicas are restored first, because the stop saves them in a label.
            let stop_again = |spec: &mut Value| {
                enable_in_docker(spec, Some(wanted));
                specs::stop_in_docker(spec);
            };
            edit_service(docker, service, &stop_again).await?;
            resume_nodes(docker).await?;
            let name = &recorded.name;
            return Err(Error::Task {
                message: format!("Docker does not place {name}.{slot} on {host}, which has its data: {error}"),
                hint: format!("make {host} active in Docker and fit for that task, and run the command again"),
            });
        }
    }
    Ok(())
}

async fn count_placed_tasks(docker: &Client, service: &Service) -> Result<u64, Error> {
    let of_service = filter("service", [&service.id]);
    let tasks: Vec<Task> = docker
        .get("/tasks", "list the tasks")
        .filters(&of_service)
        .fetch()
        .await?;
    let is_placed = |task: &&Task| task.desired_state <= TaskState::Running && !task.node_id.is_empty();
    Ok(tasks.iter().filter(is_placed).count() as u64)
}

/// Makes all nodes active again that the migration has paused.
pub(super) async fn resume_nodes(docker: &Client) -> Result<(), Error> {
    pause_nodes(docker, |_| false).await
}

/// Pauses the active nodes whose host names `should_pause` selects. Resumes the others, if the migration has paused
/// them.
async fn pause_nodes(docker: &Client, should_pause: impl Fn(&str) -> bool) -> Result<(), Error> {
    let pause = |spec: &mut Value| {
        spec["Availability"] = json!("pause");
        set_label(spec, PAUSED_LABEL, "true");
    };
    let resume = |spec: &mut Value| {
        spec["Availability"] = json!("active");
        remove_label(spec, PAUSED_LABEL);
    };
    for node in list_nodes(docker).await? {
        if should_pause(&node.description.hostname) {
            if node.spec.availability == NodeAvailability::Active {
                edit_node(docker, &node.id, &pause).await?;
            }
        } else if node.spec.labels.contains_key(PAUSED_LABEL) {
            edit_node(docker, &node.id, &resume).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_numbered_without_gaps_and_follow_their_running_tasks() {
        let task = |slot: u64, node: &str, state: &str, year: u32| {
            let status =
                json!({"State": state, "ContainerStatus": {"ContainerID": if state == "pending" { "" } else { "c" }}});
            json!({"Slot": slot, "NodeID": node, "Status": status, "CreatedAt": format!("{year}-01-01T00:00:00Z")})
        };
        let tasks = [
            task(2, "a", "running", 2020),
            task(2, "b", "failed", 2021),
            task(4, "", "pending", 2020),
            task(5, "c", "failed", 2020),
            task(5, "", "pending", 2021),
        ];
        let tasks: Vec<Task> = serde_json::from_value(json!(tasks)).unwrap();
        let found: Vec<_> = last_tasks(&tasks)
            .into_iter()
            .map(|last| (last.slot, last.task.node_id.as_str()))
            .collect();
        assert_eq!(found, [(1, "a"), (3, "c")]);
    }
}
