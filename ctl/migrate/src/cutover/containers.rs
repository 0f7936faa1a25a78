//! Creates, stops and starts a group's standalone containers. Every function can be repeated.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use shoal_api::types::{ContainerInspect, RestartPolicyConfig};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_hosts::runner;

use super::Originals;
use super::members::{ContainerMember, Members, daemon};
use crate::fleet::Fleet;
use crate::groups::Group;
use crate::limits::{CONTAINER_STOPS_AT_ONCE, CUTOVER_POLL_INTERVAL};
use crate::state::Record;
use crate::step::System;

async fn set_policy(daemon: &Client, id: &str, policy: &RestartPolicyConfig) -> Result<(), Error> {
    let call = daemon.post(
        format!("/containers/{id}/update"),
        "change a container's restart policy",
    );
    call.json(&json!({"RestartPolicy": policy})).done().await
}

async fn act(daemon: &Client, id: &str, verb: &str, action: &'static str) -> Result<(), Error> {
    match daemon.post(format!("/containers/{id}/{verb}"), action).done().await {
        Err(Error::Api { status: 304, .. }) => Ok(()),
        outcome => outcome,
    }
}

/// Also removes the restart policies, because `always` starts a stopped container at a reboot.
pub(super) async fn stop(fleet: &Fleet, members: &Members) -> Result<(), Error> {
    let stop_one = async |member: &ContainerMember| {
        let daemon = daemon(fleet.host(&member.host)?, members.system)?;
        if member.restarts() {
            let never = RestartPolicyConfig {
                name: "no".to_owned(),
                maximum_retry_count: 0,
            };
            set_policy(daemon, &member.container.id, &never).await?;
        }
        act(daemon, &member.container.id, "stop", "stop a container").await
    };
    let stops: Vec<_> = start_order(members.containers.iter().collect())
        .into_iter()
        .rev()
        .map(stop_one)
        .collect();
    stream::iter(stops)
        .buffer_unordered(CONTAINER_STOPS_AT_ONCE)
        .try_collect()
        .await
}

/// Creates the containers that Shoal lacks, each after those that it may refer to.
pub(super) async fn create(
    fleet: &Fleet,
    members: &Members,
    group: &Group,
    originals: Option<Originals<'_>>,
) -> Result<(), Error> {
    let Some(Originals { inventory, translator }) = originals else {
        return Ok(());
    };
    let mut missing = Vec::new();
    for member in group
        .containers
        .iter()
        .filter(|it| members.container(&it.host, &it.name).is_none())
    {
        let mut on_host = inventory
            .host(&member.host)
            .into_iter()
            .flat_map(|host| &host.containers);
        missing.extend(
            on_host
                .find(|container| container.id == member.id)
                .map(|container| (member, container)),
        );
    }
    missing.sort_by_key(|(_, one)| one.created);
    for (member, container) in missing {
        let call = fleet
            .host(&member.host)?
            .shoal()?
            .post("/containers/create", "create a container in Shoal");
        call.query("name", &member.name)
            .json(&translator.container(container))
            .done()
            .await?;
    }
    Ok(())
}

/// Starts the containers that ran before the move, and gives all their restart policies.
pub(super) async fn start(fleet: &Fleet, system: System, record: &Record, timeout: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    let mut found = Vec::new();
    for member in &record.group.containers {
        found.extend(ContainerMember::read(fleet.host(&member.host)?, system, &member.name).await?);
    }
    for current in start_order(found.iter().collect()) {
        let id = &current.container.id;
        let mut members = record.group.containers.iter();
        let Some(member) = members.find(|it| it.host == current.host && it.name == current.name()) else {
            continue;
        };
        if system == System::Docker && *id != member.id {
            continue;
        }
        let host = fleet.host(&member.host)?;
        if member.is_running {
            for other in found
                .iter()
                .filter(|other| condition(current, other) == Some("service_healthy"))
            {
                let is_starting =
                    |it: ContainerMember| it.container.state.health.is_some_and(|it| it.status == "starting");
                while Instant::now() < deadline
                    && ContainerMember::read(host, system, other.name())
                        .await?
                        .is_some_and(is_starting)
                {
                    runner::follow()?.pause_for(CUTOVER_POLL_INTERVAL).await?;
                }
            }
            // An interrupted run may have begun to stop it, and then a start would have no effect.
            let may_be_stopping = system == System::Docker && current.container.state.running && !current.restarts();
            act(
                daemon(host, system)?,
                id,
                if may_be_stopping { "restart" } else { "start" },
                "start a container",
            )
            .await?;
        }
        if let Some(policy) = record.policies.get(&member.id)
            && *policy != current.container.host_config.restart_policy
        {
            set_policy(daemon(host, system)?, id, policy).await?;
        }
    }
    Ok(())
}

/// Returns the condition of the `depends_on` that one container of a Compose project has on another.
fn condition<'a>(member: &'a ContainerMember, on: &'a ContainerMember) -> Option<&'a str> {
    let label = |it: &'a ContainerInspect, key: &str| it.config.labels.get(&format!("com.docker.compose.{key}"));
    if member.host != on.host || label(&member.container, "project") != label(&on.container, "project") {
        return None;
    }
    let service = label(&on.container, "service")?;
    let mut entries = label(&member.container, "depends_on")?
        .split(',')
        .map(|entry| entry.split(':'));
    entries.find_map(|mut parts| (parts.next()? == service).then(|| parts.next().unwrap_or_default()))
}

/// Puts each container after those that it depends on, and otherwise in the order of creation.
fn start_order(mut waiting: Vec<&ContainerMember>) -> Vec<&ContainerMember> {
    waiting.sort_by_key(|one| one.container.created);
    let mut order = Vec::new();
    while !waiting.is_empty() {
        let next = waiting
            .iter()
            .position(|member| waiting.iter().all(|other| condition(member, other).is_none()));
        order.push(waiting.remove(next.unwrap_or(0)));
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_starts_after_those_that_it_depends_on() {
        let member = |name: &str, year: u32, depends_on: &str| {
            let labels = json!({"com.docker.compose.service": name, "com.docker.compose.depends_on": depends_on});
            let container =
                json!({"Name": name, "Created": format!("{year}-01-01T00:00:00Z"), "Config": {"Labels": labels}});
            ContainerMember {
                host: String::new(),
                container: serde_json::from_value(container).unwrap(),
            }
        };
        let web = member("web", 2020, "cache:service_started:false,db:service_healthy:false");
        let db = member("db", 2022, "");
        let cache = member("cache", 2021, "");
        let order: Vec<&str> = start_order(vec![&web, &db, &cache])
            .into_iter()
            .map(ContainerMember::name)
            .collect();
        assert_eq!(order, ["cache", "db", "web"]);
        assert_eq!(condition(&web, &db), Some("service_healthy"));
    }
}
