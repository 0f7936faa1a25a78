//! Waits for the tasks of a stack to start or to stop.

use std::time::Duration;

use shoal_api::types::{Node, NodeState, Service, Task, TaskState};
use shoal_collections::SortedSet;
use shoal_syntax::human::counted;
use tokio::time::{Instant, sleep, timeout};

use super::members::stack_services;
use super::select::Names;
use crate::error::Error;
use crate::limits::{POLL_INTERVAL, STOP_GRACE_PERIOD};
use crate::output::console::note;
use crate::service::watch_start;
use crate::transport::{Client, Filters};

/// Applies `--wait-timeout`. As in Compose, zero means no limit.
pub(super) async fn within(
    seconds: Option<u32>,
    stack: &str,
    wait: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    let Some(seconds @ 1..) = seconds else { return wait.await };
    timeout(Duration::from_secs(seconds.into()), wait).await.map_err(|_| Error::Task {
        message: format!("timed out after {seconds}s: the services of project {stack} are not ready"),
        hint: "they go on starting: see `shoal compose ps --all`".to_owned(),
    })?
}

/// Waits for the named services that lack running tasks. A release watches only those that it changes.
pub(super) async fn until_running(client: &Client, stack: &str, names: &Names) -> Result<(), Error> {
    for service in stack_services(client, stack).await? {
        let is_short = service.service_status.is_some_and(|status| status.running_tasks < status.desired_tasks);
        if is_short && service.job_status.is_none() && names.contains(&service.spec.name) {
            watch_start(client, &service.spec.name).await?;
        }
    }
    Ok(())
}

/// Refuses a `--timeout` that cannot be applied, because the nodes kill a task after its grace period.
pub(super) fn check_timeout(seconds: Option<u32>, services: &[Service]) -> Result<(), Error> {
    let Some(seconds) = seconds else { return Ok(()) };
    for Service { spec, .. } in services {
        let given = spec.task_template.container_spec.as_ref().and_then(|container| container.stop_grace_period);
        let period = given.map_or(STOP_GRACE_PERIOD, |nanos| Duration::from_nanos(nanos.unsigned_abs()));
        if period < Duration::from_secs(seconds.into()) {
            return Err(Error::usage(
                format!("--timeout {seconds} exceeds the grace period of service {}, {period:?}", spec.name),
                "use a shorter timeout, or raise the service's stop_grace_period and run `shoal up`",
            ));
        }
    }
    Ok(())
}

/// Waits until the tasks' containers have stopped, and kills those that still run after `seconds`. Tasks on a down or
/// disconnected node are skipped, because they stop only when it returns.
pub(super) async fn until_stopped(client: &Client, filters: &Filters, seconds: Option<u32>) -> Result<(), Error> {
    let deadline = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
    let mut killed = SortedSet::new();
    let mut announced = false;
    loop {
        let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
        let is_away = |node: &Node| matches!(node.status.state, NodeState::Down | NodeState::Disconnected);
        let is_down = |id: &str| nodes.iter().any(|node| node.id == id && is_away(node));
        let mut tasks: Vec<Task> = client.get("/tasks", "list the tasks").filters(filters).fetch().await?;
        tasks.retain(|task| task.status.state <= TaskState::Running && !is_down(&task.node_id));
        if tasks.is_empty() {
            return Ok(());
        }
        if !announced {
            announced = true;
            note(&format!("Waiting for {} to stop; press Ctrl-C to stop waiting", counted(tasks.len(), "task")));
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            // A task that has yet to be told to stop would be replaced.
            tasks.retain(|task| task.desired_state >= TaskState::Shutdown);
            for container in tasks.into_iter().filter_map(|task| task.status.container_status) {
                if !container.container_id.is_empty() && killed.insert(container.container_id.clone()) {
                    kill(client, &container.container_id).await?;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn kill(client: &Client, container: &str) -> Result<(), Error> {
    match client.post(format!("/shoal/containers/{container}/kill"), "kill the task").done().await {
        // It has just ended.
        Err(error @ Error::Api { status: 404 | 409, .. }) => match error.or_unsupported() {
            unsupported @ Error::Unsupported { .. } => Err(unsupported),
            _ => Ok(()),
        },
        outcome => outcome,
    }
}
