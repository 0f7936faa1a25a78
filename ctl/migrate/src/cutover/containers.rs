//! Creates, stops and starts the standalone containers of a group that moves between Docker and Shoal, in the order of
//! their Compose dependencies. Every function can be repeated.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use shoal_api::types::RestartPolicyConfig;
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_hosts::{SurveyedHost, runner};

use super::Originals;
use super::members::{ContainerMember, Members};
use crate::fleet::{Fleet, daemon};
use crate::groups::{Group, GroupContainer};
use crate::limits::{CONTAINER_STOPS_AT_ONCE, CUTOVER_POLL_INTERVAL};
use crate::state::Record;
use crate::step::System;

const PROJECT_LABEL: &str = "com.docker.compose.project";
const SERVICE_LABEL: &str = "com.docker.compose.service";
/// Has entries of the form `SERVICE:CONDITION:RESTART`, separated by commas.
const DEPENDS_ON_LABEL: &str = "com.docker.compose.depends_on";

async fn set_policy(daemon: &Client, id: &str, policy: &RestartPolicyConfig) -> Result<(), Error> {
    let call = daemon.post(
        format!("/containers/{id}/update"),
        "change a container's restart policy",
    );
    call.json(&json!({"RestartPolicy": policy})).done().await
}

/// Sends `start`, `stop` or `restart`. A container that is already in that state is no error.
async fn change_state(daemon: &Client, id: &str, verb: &str, action: &'static str) -> Result<(), Error> {
    match daemon.post(format!("/containers/{id}/{verb}"), action).done().await {
        Err(Error::Api { status: 304, .. }) => Ok(()),
        outcome => outcome,
    }
}

/// Stops the containers, a few at a time and dependents first.
pub(super) async fn stop(fleet: &Fleet, members: &Members) -> Result<(), Error> {
    let stop_order = start_order(members.containers.iter().collect()).into_iter().rev();
    let stops: Vec<_> = stop_order
        .map(|member| stop_one(fleet, members.system, member))
        .collect();
    stream::iter(stops)
        .buffer_unordered(CONTAINER_STOPS_AT_ONCE)
        .try_collect()
        .await
}

/// Stops one container. It first removes the restart policy, because `always` would start the stopped container again
/// at a reboot.
async fn stop_one(fleet: &Fleet, system: System, member: &ContainerMember) -> Result<(), Error> {
    let daemon = daemon(fleet.host(&member.host)?, system)?;
    if member.has_restart_policy() {
        let never = RestartPolicyConfig {
            name: "no".to_owned(),
            maximum_retry_count: 0,
        };
        set_policy(daemon, &member.container.id, &never).await?;
    }
    change_state(daemon, &member.container.id, "stop", "stop a container").await
}

/// Creates the containers that Shoal lacks. They are created in their original order, because one can refer to an older
/// one.
pub(super) async fn create(
    fleet: &Fleet,
    in_shoal: &Members,
    group: &Group,
    originals: Originals<'_>,
) -> Result<(), Error> {
    let mut missing = Vec::new();
    for member in &group.containers {
        if in_shoal.container(&member.host, &member.name).is_none()
            && let Some((_, original)) = originals.inventory.container(&member.host, &member.id)
        {
            missing.push((member, original));
        }
    }
    missing.sort_by_key(|(_, original)| original.created);
    for (member, original) in missing {
        let shoal = fleet.host(&member.host)?.shoal()?;
        let request = originals.translator.container(original);
        let call = shoal.post("/containers/create", "create a container in Shoal");
        call.query("name", &member.name).json(&request).done().await?;
    }
    Ok(())
}

/// Starts the containers that ran before the move, and gives all containers their recorded restart policies. `timeout`
/// limits the waits for healthy dependencies, in total.
pub(super) async fn start(fleet: &Fleet, system: System, record: &Record, timeout: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    let mut all = Vec::new();
    for recorded in &record.group.containers {
        let host = fleet.host(&recorded.host)?;
        if let Some(member) = ContainerMember::read(host, system, &recorded.name).await? {
            all.push(member);
        }
    }
    for member in start_order(all.iter().collect()) {
        let Some(recorded) = recorded_as(member, system, &record.group) else {
            continue;
        };
        let id = &member.container.id;
        let host = fleet.host(&member.host)?;
        let daemon = daemon(host, system)?;
        if recorded.is_running {
            for dependency in &all {
                if condition(member, dependency) == Some("service_healthy") {
                    await_health_check(host, system, dependency.name(), deadline).await?;
                }
            }
            // `stop_one` removes the restart policy first. So a running container without one may be in the middle of
            // an interrupted run's stop. A start would then have no effect, but a restart does.
            let may_be_stopping =
                system == System::Docker && member.container.state.running && !member.has_restart_policy();
            let verb = if may_be_stopping { "restart" } else { "start" };
            change_state(daemon, id, verb, "start a container").await?;
        }
        if let Some(policy) = record.policies.get(&recorded.id)
            && *policy != member.container.host_config.restart_policy
        {
            set_policy(daemon, id, policy).await?;
        }
    }
    Ok(())
}

/// Returns the group's entry for a container. Returns `None` if someone has replaced the container in Docker with
/// another of the same name, which the migration must leave alone.
fn recorded_as<'a>(member: &ContainerMember, system: System, group: &'a Group) -> Option<&'a GroupContainer> {
    let mut entries = group.containers.iter();
    let recorded = entries.find(|entry| entry.host == member.host && entry.name == member.name())?;
    let is_replaced = system == System::Docker && member.container.id != recorded.id;
    if is_replaced { None } else { Some(recorded) }
}

/// Waits while the container's health is "starting", but not beyond the deadline.
async fn await_health_check(host: &SurveyedHost, system: System, name: &str, deadline: Instant) -> Result<(), Error> {
    while Instant::now() < deadline {
        let member = ContainerMember::read(host, system, name).await?;
        let health = member.and_then(|member| member.container.state.health);
        if health.is_none_or(|health| health.status != "starting") {
            break;
        }
        runner::follow()?.pause_for(CUTOVER_POLL_INTERVAL).await?;
    }
    Ok(())
}

/// Returns the condition with which a container of a Compose project depends on another, or `None` if it does not.
fn condition<'a>(member: &'a ContainerMember, dependency: &ContainerMember) -> Option<&'a str> {
    let labels = &member.container.config.labels;
    let dependency_labels = &dependency.container.config.labels;
    if member.host != dependency.host || labels.get(PROJECT_LABEL) != dependency_labels.get(PROJECT_LABEL) {
        return None;
    }
    let service = dependency_labels.get(SERVICE_LABEL)?;
    for entry in labels.get(DEPENDS_ON_LABEL)?.split(',') {
        let mut fields = entry.split(':');
        let name = fields.next().unwrap_or_default();
        let condition = fields.next().unwrap_or_default();
        if name == service {
            return Some(condition);
        }
    }
    None
}

/// Puts each container after those that it depends on, and otherwise in the order of creation.
fn start_order(mut waiting: Vec<&ContainerMember>) -> Vec<&ContainerMember> {
    waiting.sort_by_key(|member| member.container.created);
    let mut order = Vec::new();
    while !waiting.is_empty() {
        let can_start = |member: &&ContainerMember| waiting.iter().all(|other| condition(member, other).is_none());
        // In a cycle, the oldest container comes first.
        let next = waiting.iter().position(can_start).unwrap_or(0);
        order.push(waiting.remove(next));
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
