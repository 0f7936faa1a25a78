//! Stops or removes services, those that depend on others first.
//!
//! A service is stopped by giving it the label `shoal.stopped`. The swarm thus remembers the state, and the rest of the
//! spec stays.
//!
//! A node kills a stopping task when the service's grace period ends, so the client must enforce any other `--timeout`.
//! If the timeout is shorter, the client kills the task itself. If it is longer, the client sends the stop signal
//! itself and waits for the extra time. Only then does it stop or remove the service, which starts the grace period.

use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use shoal_api::types::{Service, ServiceSpec, Task, TaskState};
use shoal_client::Client;
use shoal_client::services::{UpdateOptions, fetch, is_stopped, send};
use shoal_console::error::Error;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_syntax::label::{PRE_STOP, STOPPED};
use tokio::time::{Instant, timeout};

use super::containers::{Snapshot, container_id, has_started, is_running};
use super::order::stages;
use super::remove::remove_services;
use super::wait::{self, Pauses, grace_period, send_signal};
use crate::limits::CONCURRENT_CONTAINERS_MAX;
use crate::managers::managers_are_current;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Stop,
    Remove,
}

/// Stops or removes the services, and returns once their containers have stopped. `seconds` replaces each service's
/// grace period.
pub(super) async fn end_services(
    client: &Client,
    stack: &str,
    services: Vec<Service>,
    ending: Ending,
    seconds: Option<u32>,
) -> Result<(), Error> {
    if ending == Ending::Stop && !managers_are_current(client).await? {
        return Err(Error::Unsupported {
            action: "stop the services",
        });
    }
    let limit = seconds.map(|seconds| Duration::from_secs(seconds.into()));
    for service in &services {
        check(service, ending, limit)?;
    }
    // A stage has services that do not depend on each other. They stop in the reverse of their start order.
    for stage in stages(stack, services.clone()).iter().rev() {
        let deadline = limit.map(|limit| Instant::now() + limit);
        let endings = stage
            .iter()
            .map(|service| end_service(client, stack, service, ending, limit));
        let outcomes: Vec<_> = stream::iter(endings)
            .buffered(CONCURRENT_CONTAINERS_MAX)
            .collect()
            .await;
        Error::all(outcomes.into_iter().filter_map(Result::err).collect())?;
        let is_in_stage = |task: &Task| stage.iter().any(|service| service.id == task.service_id);
        wait::until_stopped(client, stack, &is_in_stage, deadline, Screen::Quiet, Pauses::short()).await?;
    }
    warn_of_unreachable(client, stack, &services).await
}

/// Warns of each container on an unreachable node, because it keeps running and writing.
async fn warn_of_unreachable(client: &Client, stack: &str, services: &[Service]) -> Result<(), Error> {
    let snapshot = Snapshot::fetch(client, stack).await?;
    let may_still_run = |task: &&Task| is_running(task) && snapshot.is_away(task);
    for service in services {
        for task in snapshot.tasks_of(service).filter(may_still_run) {
            note(&format!(
                "WARNING: {} is unreachable, so a container of {} may run there until it returns",
                snapshot.hostname(task),
                service.spec.name
            ));
        }
    }
    Ok(())
}

/// Fails if the service cannot be ended this way. All services are checked before the first one stops.
fn check(service: &Service, ending: Ending, limit: Option<Duration>) -> Result<(), Error> {
    let name = &service.spec.name;
    if ending == Ending::Stop && service.canary.is_some() {
        return Err(Error::usage(
            format!("service {name} has a canary, so it cannot be stopped"),
            format!("run `shoal service promote {name}` or `shoal service rollback {name}` first"),
        ));
    }
    let period = grace_period(&service.spec);
    let has_hooks = service
        .spec
        .task_template
        .container_spec
        .as_ref()
        .is_some_and(|container| container.labels.contains_key(PRE_STOP));
    // A longer timeout makes the client send the stop signal itself. That signal would arrive before the node has run
    // the `pre_stop` hooks.
    if has_hooks && limit.is_some_and(|limit| limit > period) {
        return Err(Error::usage(
            format!("--timeout exceeds the grace period of service {name}, {period:?}, which has pre_stop hooks"),
            "use a shorter timeout, or raise the service's stop_grace_period",
        ));
    }
    Ok(())
}

async fn end_service(
    client: &Client,
    stack: &str,
    service: &Service,
    ending: Ending,
    limit: Option<Duration>,
) -> Result<(), Error> {
    if ending == Ending::Stop && is_stopped(&service.spec) {
        return Ok(());
    }
    // The part of the timeout that exceeds the grace period, for which the client waits by itself.
    let extra_time = limit.unwrap_or_default().saturating_sub(grace_period(&service.spec));
    if ending == Ending::Stop || !extra_time.is_zero() {
        Screen::on_stderr(false).print_line(&format!("Stopping service {}", service.spec.name))?;
    }
    if !extra_time.is_zero() {
        let snapshot = Snapshot::fetch(client, stack).await?;
        let is_up = |task: &&Task| {
            is_running(task) && has_started(task) && task.desired_state < TaskState::Shutdown && !snapshot.is_away(task)
        };
        let stops = snapshot
            .tasks_of(service)
            .filter(is_up)
            .map(|task| stop_gently(client, task, extra_time));
        try_join_all(stops).await?;
    }
    match ending {
        Ending::Stop => mark_stopped(client, service).await,
        Ending::Remove => {
            let mut failures = Vec::new();
            remove_services(client, [service].into_iter(), &mut failures).await?;
            Error::all(failures)
        }
    }
}

/// The part of a container's inspection that has its stop signal.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspection {
    config: Option<InspectedConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedConfig {
    stop_signal: Option<String>,
}

/// Sends a container its stop signal, and waits at most `limit` for it to exit.
async fn stop_gently(client: &Client, task: &Task, limit: Duration) -> Result<(), Error> {
    let container = container_id(task);
    // Ask the container, because a stop signal that comes from the image is not in the service's spec.
    let inspection: Inspection = client
        .get(format!("/containers/{container}/json"), "inspect the task")
        .fetch()
        .await?;
    let configured = inspection.config.and_then(|config| config.stop_signal);
    let signal = configured
        .as_deref()
        .filter(|name| !name.is_empty())
        .unwrap_or("SIGTERM");
    send_signal(client, container, signal).await?;
    exits_within(client, container, limit).await.map(drop)
}

/// Returns whether the container exits within `limit`. It asks the container's node, which knows of the exit before the
/// managers can restart the task.
pub(super) async fn exits_within(client: &Client, container: &str, limit: Duration) -> Result<bool, Error> {
    let exit = client
        .post(format!("/shoal/containers/{container}/wait"), "wait for the task")
        .done();
    let Ok(response) = timeout(limit, exit).await else {
        return Ok(false);
    };
    match response {
        // A container that is not found has exited and been removed.
        Ok(()) | Err(Error::Api { status: 404, .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

pub(super) async fn mark_stopped(client: &Client, service: &Service) -> Result<(), Error> {
    let add_label = |spec: &mut ServiceSpec| {
        spec.labels.insert(STOPPED.to_owned(), "true".to_owned());
    };
    change(client, service, &add_label).await
}

/// Edits the service's current spec.
pub(super) async fn change(client: &Client, service: &Service, edit: &dyn Fn(&mut ServiceSpec)) -> Result<(), Error> {
    let current = fetch(client, &service.id).await?;
    let mut spec = current.spec.clone();
    edit(&mut spec);
    send(client, &current, &spec, UpdateOptions::default()).await
}
