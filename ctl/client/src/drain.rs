//! Waits until a drained node has no tasks or floating addresses left, or until it is clear that its tasks cannot move.

use std::collections::BTreeMap;

use shoal_api::types::{FloatingStatus, Node, NodeState, Task, TaskState};
use shoal_console::error::{Error, Operation, daemon_text};
use shoal_console::follow::Follow;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use tokio::time::Instant;

use crate::limits::{FAILURES_MAX, STABLE_FOR};
use crate::{Client, Filters};

/// The state of a drain at one poll.
#[derive(Debug)]
struct DrainStatus {
    /// The managers' progress message.
    message: String,
    /// Tasks that are still on the node.
    remaining: Vec<Task>,
    /// All tasks of their services.
    all: Vec<Task>,
    /// The node is down or disconnected.
    is_away: bool,
}

/// Polls a node's drain until it completes or is stuck.
pub async fn wait_for_drain(client: &Client, node: &Node, name: &str) -> Result<(), Error> {
    let mut follow = Follow::new(Operation::Drain, Screen::Quiet)?;
    let mut last_message = String::new();
    let mut stuck_since = None;
    loop {
        let status = follow.fetch(|| poll_drain(client, &node.id)).await?;
        if status.message != last_message {
            note(&status.message);
            last_message.clone_from(&status.message);
        }
        if status.remaining.is_empty() && !is_handing_over(client, &node.id).await {
            return Ok(());
        }
        let is_stuck = !status.remaining.is_empty() && status.is_stuck();
        stuck_since = if is_stuck {
            stuck_since.or(Some(Instant::now()))
        } else {
            None
        };
        // Wait a while before failing, because a suitable node may be about to return.
        if stuck_since.is_some_and(|since| since.elapsed() >= STABLE_FOR) {
            let mut wanted = status
                .all
                .iter()
                .filter(|task| task.desired_state <= TaskState::Running);
            let is_remaining = |task: &Task| {
                status
                    .remaining
                    .iter()
                    .any(|old| old.service_id == task.service_id && old.slot == task.slot)
            };
            let is_kept_by_volume =
                wanted.any(|task| is_remaining(task) && daemon_text::waits_for_volume(&task.status));
            return Err(Error::NotDrained {
                node: name.to_owned(),
                reason: status.message,
                is_kept_by_volume,
            });
        }
        follow.pause().await?;
    }
}

/// A swarm with older managers refuses the request, and has no floating addresses.
async fn is_handing_over(client: &Client, id: &str) -> bool {
    let call = client.get("/shoal/swarm/addresses", "read the floating addresses");
    let status: FloatingStatus = call.fetch().await.unwrap_or_default();
    status
        .addresses
        .iter()
        .filter_map(|address| address.previous.as_ref())
        .any(|previous| previous.id == id)
}

async fn poll_drain(client: &Client, id: &str) -> Result<DrainStatus, Error> {
    let node: Node = client.get(format!("/nodes/{id}"), "inspect the node").fetch().await?;
    let on_node = Filters::from([("node".to_owned(), [(id.to_owned(), true)].into())]);
    let tasks: Vec<Task> = client.get("/tasks", "list the tasks").filters(&on_node).fetch().await?;
    let is_on_node = |task: &Task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
    let remaining: Vec<Task> = tasks.into_iter().filter(is_on_node).collect();
    // Tasks of a removed service are about to stop, and that service can no longer be queried.
    let wanted = remaining.iter().filter(|task| task.desired_state < TaskState::Remove);
    let services: BTreeMap<String, bool> = wanted.map(|task| (task.service_id.clone(), true)).collect();
    let all = match services.is_empty() {
        true => Vec::new(),
        false => {
            let service_filter = Filters::from([("service".to_owned(), services)]);
            client
                .get("/tasks", "list the tasks")
                .filters(&service_filter)
                .fetch()
                .await?
        }
    };
    let status = DrainStatus {
        message: node.status.message,
        remaining,
        all,
        is_away: false,
    };
    let is_away = matches!(node.status.state, NodeState::Down | NodeState::Disconnected);
    Ok(if is_away { status.for_absent_node() } else { status })
}

impl DrainStatus {
    /// Adjusts the status for a node that cannot report that its tasks have stopped. A task that was told to stop then
    /// remains only while its replacement is not running yet.
    fn for_absent_node(self) -> Self {
        let Self { mut remaining, all, .. } = self;
        let replacement = |task: &Task| {
            let same_slot = |other: &&Task| (&other.service_id, other.slot) == (&task.service_id, task.slot);
            let mut wanted = all
                .iter()
                .filter(same_slot)
                .filter(|other| other.desired_state <= TaskState::Running);
            let is_served = wanted.clone().any(|other| other.status.state == TaskState::Running);
            wanted.next().filter(|_| task.slot != 0 && !is_served)
        };
        remaining.retain(|task| task.desired_state <= TaskState::Complete || replacement(task).is_some());
        let error = remaining
            .iter()
            .filter_map(replacement)
            .map(|task| &task.status.err)
            .find(|err| !err.is_empty());
        let message = match (remaining.len(), error) {
            (0, _) => "drained; the node is unreachable, so its containers may still be running".to_owned(),
            (count, None) => format!("the node is unreachable; tasks left to replace on other nodes: {count}"),
            (count, Some(error)) => {
                format!("the node is unreachable; tasks left to replace on other nodes: {count}: {error}")
            }
        };
        Self {
            message,
            remaining,
            all,
            is_away: true,
        }
    }

    /// Returns whether every remaining task belongs to a service whose replacement tasks are unschedulable or failing.
    /// The check is per service, because not all of its tasks are replaced at once.
    fn is_stuck(&self) -> bool {
        let is_unschedulable = |task: &Task| task.status.state < TaskState::Assigned && !task.status.err.is_empty();
        // A task that is kept for its data may itself be starting, if its health check has not passed.
        let is_starting = |task: &Task| {
            (TaskState::Assigned..TaskState::Running).contains(&task.status.state)
                && self.remaining.iter().all(|remaining| remaining.id != task.id)
        };
        self.remaining.iter().all(|task| {
            let is_wanted =
                |other: &&Task| other.service_id == task.service_id && other.desired_state <= TaskState::Running;
            let others = || self.all.iter().filter(is_wanted);
            let fails = |remaining: &Task| remaining.service_id == task.service_id && self.replacements_fail(remaining);
            let is_blocked =
                self.remaining.iter().any(fails) || (others().any(is_unschedulable) && !others().any(is_starting));
            (task.desired_state <= TaskState::Running || self.is_away) && is_blocked
        })
    }

    /// Returns whether the task's replacements have failed repeatedly, or failed with no further retry.
    fn replacements_fail(&self, task: &Task) -> bool {
        let is_replacement = |other: &&Task| {
            (&other.service_id, other.slot) == (&task.service_id, task.slot) && other.created_at > task.created_at
        };
        let replacements = || self.all.iter().filter(is_replacement).filter(|_| task.slot != 0);
        let has_exited = |task: &&Task| {
            matches!(
                task.status.state,
                TaskState::Complete | TaskState::Failed | TaskState::Rejected
            )
        };
        // A task that is waiting for its restart delay has the desired state Ready.
        let is_in_progress = |task: &Task| task.desired_state == TaskState::Running && !has_exited(&task);
        let no_retry_left = !replacements().any(|task| task.desired_state <= TaskState::Running);
        !replacements().any(is_in_progress)
            && replacements().filter(has_exited).count() >= if no_retry_left { 1 } else { FAILURES_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::types::TaskStatus;

    fn task(id: &str, slot: u64, state: TaskState, err: &str) -> Task {
        let status = TaskStatus {
            state,
            err: err.to_owned(),
            ..TaskStatus::default()
        };
        Task {
            id: id.to_owned(),
            slot,
            desired_state: TaskState::Running,
            status,
            ..Task::default()
        }
    }

    #[test]
    fn drain_of_a_down_node_waits_for_the_replacements() {
        let lost = Task {
            desired_state: TaskState::Shutdown,
            ..task("a", 1, TaskState::Running, "")
        };
        let status = |replacement: Option<Task>| {
            let all = std::iter::once(lost.clone()).chain(replacement).collect();
            let status = DrainStatus {
                message: String::new(),
                remaining: vec![lost.clone()],
                all,
                is_away: false,
            };
            let status = status.for_absent_node();
            (
                status.remaining.len(),
                !status.remaining.is_empty() && status.is_stuck(),
            )
        };
        assert_eq!(status(Some(task("b", 1, TaskState::Preparing, ""))), (1, false));
        assert_eq!(
            status(Some(task("b", 1, TaskState::Pending, "no suitable node"))),
            (1, true)
        );
        assert_eq!(status(Some(task("b", 1, TaskState::Running, ""))), (0, false));
        assert_eq!(status(None), (0, false), "no replacement will come");
    }

    #[test]
    fn drain_is_stuck_when_no_task_can_be_replaced() {
        let (first, second) = (
            task("a", 1, TaskState::Running, ""),
            task("b", 2, TaskState::Running, ""),
        );
        let unschedulable = task("c", 1, TaskState::Pending, "no suitable node");
        let status = |remaining: &[&Task], all: &[&Task]| {
            let owned = |tasks: &[&Task]| tasks.iter().map(|task| (*task).clone()).collect();
            DrainStatus {
                message: String::new(),
                remaining: owned(remaining),
                all: owned(all),
                is_away: false,
            }
        };
        assert!(status(&[&first], &[&first, &unschedulable]).is_stuck());
        assert!(
            status(&[&first, &second], &[&first, &second, &unschedulable]).is_stuck(),
            "the second task is waiting for its turn"
        );
        let unhealthy = task("a", 1, TaskState::Starting, "");
        assert!(
            status(&[&unhealthy], &[&unhealthy, &unschedulable]).is_stuck(),
            "it is kept for its data"
        );
        let other = Task {
            service_id: "other".to_owned(),
            ..second
        };
        assert!(
            !status(&[&first, &other], &[&first, &other, &unschedulable]).is_stuck(),
            "another service can still move"
        );
        let scheduled = task("d", 1, TaskState::Preparing, "");
        assert!(!status(&[&first], &[&first, &unschedulable, &scheduled]).is_stuck());
        let later = |state, desired_state| Task {
            desired_state,
            created_at: "2026-01-01T00:00:00Z".parse().unwrap(),
            ..task("e", 1, state, "")
        };
        let (failed, next) = (
            later(TaskState::Rejected, TaskState::Shutdown),
            later(TaskState::Ready, TaskState::Ready),
        );
        assert!(
            !status(&[&first], &[&first, &failed, &next]).is_stuck(),
            "one failure may be transient"
        );
        assert!(status(&[&first], &[&first, &failed, &failed, &failed, &next]).is_stuck());
        assert!(
            status(&[&first], &[&first, &failed]).is_stuck(),
            "there is no further retry"
        );
    }
}
