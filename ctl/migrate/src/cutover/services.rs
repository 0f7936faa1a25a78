//! Stops and starts a group's services, on the hosts that have their data. Every function can be repeated.
//!
//! Each change of a service or a node in Docker also stores there how to undo it. Specs are edited as JSON, so that the
//! fields of any version of Docker survive.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_api::types::{ContainerInspect, Node, NodeAvailability, PublishMode, Service, Task, TaskState};
use shoal_client::nodes::list_nodes;
use shoal_client::{Client, registry_auth};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_hosts::runner::wait_until;
use shoal_syntax::label::{SLOTS_ON, STOPPED};

use super::Originals;
use super::members::{Members, STOP_CONSTRAINT, ServiceMember, daemon, filter, has_stop_constraint, optional};
use crate::fleet::Fleet;
use crate::groups::{Group, GroupService, GroupVolume, is_anonymous, volume_names};
use crate::step::System;
use crate::translate;

/// On a service in Docker, from its stop until it is restored. Empty for a global service.
const REPLICAS_LABEL: &str = "shoal-migration.replicas";
/// On a node in Docker that is paused while a task is placed.
const PAUSED_LABEL: &str = "shoal-migration.paused";

/// Changes the spec of a service or a node. With a `version`, it fails if the object has changed since.
async fn edit(manager: &Client, path: &str, version: Option<u64>, change: &dyn Fn(&mut Value)) -> Result<(), Error> {
    let mut object: Value = manager.get(path, "inspect a service or node").fetch().await?;
    let version = version.map_or_else(|| object["Version"]["Index"].to_string(), |index| index.to_string());
    change(&mut object["Spec"]);
    let call = manager.post(format!("{path}/update"), "update a service or node");
    call.query("version", version).json(&object["Spec"]).done().await
}

fn remove_label(spec: &mut Value, key: &str) {
    if let Some(labels) = spec["Labels"].as_object_mut() {
        labels.remove(key);
    }
}

fn replicas(service: &Service) -> Option<u64> {
    service
        .spec
        .mode
        .replicated
        .as_ref()
        .map(|mode| mode.replicas.unwrap_or(1))
}

/// Returns the replicas that a service had in Docker, unless someone has scaled it since the stop.
fn original_replicas(service: &Service) -> Option<u64> {
    let current = replicas(service)?;
    let is_scaled = has_stop_constraint(&service.spec.task_template) && current > 0;
    let stored = service
        .spec
        .labels
        .get(REPLICAS_LABEL)
        .and_then(|text| text.parse().ok());
    Some(if is_scaled { current } else { stored.unwrap_or(current) })
}

fn stop_in_docker(spec: &mut Value) {
    let replicas = spec
        .pointer_mut("/Mode/Replicated/Replicas")
        .map(|count| std::mem::replace(count, json!(0)));
    spec["Labels"][REPLICAS_LABEL] = json!(replicas.map(|count| count.to_string()).unwrap_or_default());
    let constraints = &mut spec["TaskTemplate"]["Placement"]["Constraints"];
    let mut all = constraints.as_array().cloned().unwrap_or_default();
    all.push(json!(STOP_CONSTRAINT));
    *constraints = json!(all);
}

fn enable_in_docker(spec: &mut Value, replicas: Option<u64>) {
    if let Some(Value::Array(constraints)) = spec.pointer_mut("/TaskTemplate/Placement/Constraints") {
        constraints.retain(|constraint| constraint != STOP_CONSTRAINT);
    }
    if let Some(count) = replicas {
        spec["Mode"]["Replicated"]["Replicas"] = json!(count);
    }
}

/// Returns Docker's service as it was before the stop.
fn original(stopped: &Service) -> Service {
    let mut service = stopped.clone();
    service.spec.labels.remove(REPLICAS_LABEL);
    service
        .spec
        .mode
        .replicated
        .iter_mut()
        .for_each(|mode| mode.replicas = original_replicas(stopped));
    for placement in service.spec.task_template.placement.iter_mut() {
        placement.constraints.retain(|constraint| constraint != STOP_CONSTRAINT);
    }
    service
}

/// Returns each slot's running task, or else its last one that had a container. The other system numbers its slots from 1
/// without gaps, and so does this. The tasks of a global service have slot 0.
fn last_tasks(tasks: &[Task]) -> Vec<(u64, &Task)> {
    let container = |task: &Task| {
        task.status
            .container_status
            .as_ref()
            .is_some_and(|it| !it.container_id.is_empty())
    };
    let rank = |task: &Task| {
        (
            container(task),
            task.status.state == TaskState::Running,
            task.created_at,
        )
    };
    let mut last: BTreeMap<(u64, &str), &Task> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired_state != TaskState::Remove) {
        let key = (task.slot, if task.slot == 0 { task.node_id.as_str() } else { "" });
        if last.get(&key).is_none_or(|other| rank(other) < rank(task)) {
            last.insert(key, task);
        }
    }
    let numbered = (1..).zip(last.into_values()).filter(|(_, task)| container(task));
    numbered
        .map(|(number, task)| (if task.slot == 0 { 0 } else { number }, task))
        .collect()
}

/// Updates the group's slots and volumes from the tasks of the services that have not been stopped. A slot that has a
/// port on its host stays there too, because its clients know that host.
pub(super) async fn locate(fleet: &Fleet, members: &Members, group: &mut Group) -> Result<(), Error> {
    if members.services.is_empty() {
        return Ok(());
    }
    let nodes = list_nodes(daemon(&fleet.hosts[0], members.system)?).await?;
    for member in group.services.iter_mut().filter(|member| !member.is_completed) {
        let Some(ServiceMember {
            service,
            tasks,
            is_enabled: true,
        }) = members.service(&member.name)
        else {
            continue;
        };
        let mut ports = service.spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
        let has_mounts = service
            .spec
            .task_template
            .container_spec
            .as_ref()
            .is_some_and(|it| !it.mounts.is_empty());
        if !has_mounts && ports.all(|port| port.publish_mode != PublishMode::Host) {
            continue;
        }
        for (slot, task) in last_tasks(tasks) {
            let Some(node) = nodes.iter().find(|node| node.id == task.node_id) else {
                continue;
            };
            let host = fleet.host(&node.description.hostname)?;
            if slot > 0 {
                member.slots.insert(slot, host.name().to_owned());
            }
            let id = task
                .status
                .container_status
                .as_ref()
                .map_or("", |status| &status.container_id);
            let inspect = daemon(host, members.system)?.get(format!("/containers/{id}/json"), "inspect a task");
            let container: ContainerInspect = optional(inspect.fetch().await)?.unwrap_or_default();
            for name in volume_names(&container.mounts).filter(|name| !is_anonymous(name)) {
                if !group
                    .volumes
                    .iter()
                    .any(|known| known.host == host.name() && known.name == name)
                {
                    let volume = GroupVolume {
                        host: host.name().to_owned(),
                        name: name.to_owned(),
                        ..Default::default()
                    };
                    group.volumes.push(volume);
                }
            }
        }
    }
    Ok(())
}

pub(super) fn warn_of_updates(shoal: &Members) {
    for ServiceMember { service, .. } in shoal.services.iter().filter(|it| it.service.previous_spec.is_some()) {
        note(&format!(
            "WARNING: service {} was updated in Shoal, but Docker runs its earlier spec",
            service.spec.name
        ));
    }
}

/// The published ports stay in Docker's specs, which keeps their numbers. dockerd frees a port with its last task.
pub(super) async fn stop(fleet: &Fleet, members: &Members) -> Result<(), Error> {
    let manager = daemon(&fleet.hosts[0], members.system)?;
    for ServiceMember { service, .. } in members.services.iter().filter(|member| member.is_enabled) {
        let path = format!("/services/{}", service.id);
        match members.system {
            System::Docker => edit(manager, &path, Some(service.version.index), &stop_in_docker).await?,
            System::Shoal => edit(manager, &path, None, &|spec| spec["Labels"][STOPPED] = json!("true")).await?,
        }
    }
    Ok(())
}

pub(super) async fn start_in_shoal(
    fleet: &Fleet,
    members: &Members,
    group: &Group,
    originals: Option<Originals<'_>>,
) -> Result<(), Error> {
    let shoal = fleet.shoal()?;
    let nodes = list_nodes(shoal).await?;
    for member in &group.services {
        if let Some(ServiceMember {
            service, is_enabled, ..
        }) = members.service(&member.name)
        {
            if !is_enabled && !member.is_completed {
                edit(shoal, &format!("/services/{}", service.id), None, &|spec| {
                    remove_label(spec, STOPPED)
                })
                .await?;
            }
            continue;
        }
        let Some(Originals { inventory, translator }) = originals else {
            continue;
        };
        let Some(docker) = inventory.services.iter().find(|docker| docker.service.id == member.id) else {
            continue;
        };
        let mut spec = translator.service(&original(&docker.service));
        if member.is_completed {
            translate::completed(&mut spec);
        }
        let mut slots = Vec::new();
        for (slot, host) in &member.slots {
            slots.push(format!("{slot}={}", node_named(&nodes, host)?.id));
        }
        if !slots.is_empty() {
            spec.labels.insert(SLOTS_ON.to_owned(), slots.join(","));
        }
        let mut call = shoal.post("/services/create", "create a service in Shoal").json(&spec);
        if let Some(credentials) = translator.registry_auth(&spec) {
            call = call.header(registry_auth::HEADER, credentials);
        }
        call.done().await?;
    }
    Ok(())
}

fn node_named<'a>(nodes: &'a [Node], host: &str) -> Result<&'a Node, Error> {
    let found = nodes.iter().find(|node| node.description.hostname == host);
    found.ok_or_else(|| Error::NotFound {
        kind: "node",
        name: host.to_owned(),
    })
}

pub(super) async fn start_in_docker(fleet: &Fleet, members: &Members, group: &Group) -> Result<(), Error> {
    if group.services.is_empty() {
        return Ok(());
    }
    let docker = fleet.docker()?;
    let mut stopped = Vec::new();
    for member in &group.services {
        let found = members
            .service(&member.name)
            .filter(|it| it.service.spec.labels.contains_key(REPLICAS_LABEL));
        if let Some(ServiceMember { service, .. }) = found {
            place_slots(docker, service, member).await?;
            stopped.push(service);
        }
    }
    pause_others(docker, None).await?;
    for service in stopped {
        let restore = |spec: &mut Value| {
            enable_in_docker(spec, original_replicas(service));
            remove_label(spec, REPLICAS_LABEL);
        };
        edit(docker, &format!("/services/{}", service.id), None, &restore).await?;
    }
    Ok(())
}

/// Docker places a task without regard to its data, and a constraint cannot name a slot. So the service grows by one
/// slot at a time, while every node but that slot's is paused.
async fn place_slots(docker: &Client, service: &Service, member: &GroupService) -> Result<(), Error> {
    let Some(wanted) = original_replicas(service) else {
        return Ok(());
    };
    let placed = if has_stop_constraint(&service.spec.task_template) {
        0
    } else {
        replicas(service).unwrap_or(0)
    };
    for (&slot, host) in member
        .slots
        .iter()
        .filter(|(slot, _)| (placed..=wanted).contains(*slot))
    {
        pause_others(docker, Some(host)).await?;
        let grow = |spec: &mut Value| {
            enable_in_docker(spec, Some(slot));
            spec["Labels"][REPLICAS_LABEL] = json!(wanted.to_string());
        };
        edit(docker, &format!("/services/{}", service.id), None, &grow).await?;
        let is_placed = async || {
            let tasks = docker
                .get("/tasks", "list the tasks")
                .filters(&filter("service", [&service.id]));
            let mut tasks: Vec<Task> = tasks.fetch().await?;
            tasks.retain(|task| task.desired_state <= TaskState::Running && !task.node_id.is_empty());
            Ok(tasks.len() as u64 >= slot)
        };
        if let Err(error) = wait_until("the task is placed", is_placed).await {
            // The waiting task would start on an empty volume once another node is active.
            let stop_again = |spec: &mut Value| {
                enable_in_docker(spec, Some(wanted));
                stop_in_docker(spec);
            };
            edit(docker, &format!("/services/{}", service.id), None, &stop_again).await?;
            pause_others(docker, None).await?;
            return Err(Error::Task {
                message: format!(
                    "Docker does not place {}.{slot} on {host}, which has its data: {error}",
                    member.name
                ),
                hint: format!("make {host} active in Docker and fit for that task, and run the command again"),
            });
        }
    }
    Ok(())
}

/// Pauses Docker's active nodes except for one, or with `None` makes them active again.
async fn pause_others(docker: &Client, host: Option<&str>) -> Result<(), Error> {
    for node in list_nodes(docker).await? {
        let pauses = host.is_some_and(|host| host != node.description.hostname);
        let path = format!("/nodes/{}", node.id);
        if pauses && node.spec.availability == NodeAvailability::Active {
            let pause = |spec: &mut Value| {
                spec["Availability"] = json!("pause");
                spec["Labels"][PAUSED_LABEL] = json!("true");
            };
            edit(docker, &path, None, &pause).await?;
        } else if !pauses && node.spec.labels.contains_key(PAUSED_LABEL) {
            let resume = |spec: &mut Value| {
                spec["Availability"] = json!("active");
                remove_label(spec, PAUSED_LABEL);
            };
            edit(docker, &path, None, &resume).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_is_undone_from_the_service_alone() {
        let service = |spec: &Value| serde_json::from_value::<Service>(json!({"Spec": spec})).unwrap();
        for mode in [
            json!({"Replicated": {"Replicas": 3}}),
            json!({"Replicated": {"Replicas": 0}}),
            json!({"Global": {}}),
        ] {
            let template = json!({"Placement": {"Constraints": ["node.role==worker"]}, "NewField": 1});
            let before = json!({"Labels": {"a": "b"}, "Mode": mode, "TaskTemplate": template});
            let mut spec = before.clone();
            stop_in_docker(&mut spec);
            let stopped = service(&spec);
            assert!(has_stop_constraint(&stopped.spec.task_template) && replicas(&stopped).unwrap_or(0) == 0);
            assert_eq!(original(&stopped), service(&before));
            enable_in_docker(&mut spec, original_replicas(&stopped));
            remove_label(&mut spec, REPLICAS_LABEL);
            assert_eq!(spec, before);
        }
    }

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
            .map(|(slot, task)| (slot, task.node_id.as_str()))
            .collect();
        assert_eq!(found, [(1, "a"), (3, "c")]);
    }
}
