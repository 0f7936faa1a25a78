//! Waits until a drained node has no tasks left, or until it is clear that no other node takes those that are.

use std::collections::BTreeMap;

use shoal_api::types::{Node, NodeState, Task, TaskState};
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::limits::{FAILURES_MAX, POLL_INTERVAL, STABLE_FOR, TROUBLE_MAX};
use crate::output::console::note;
use crate::service::passes;
use crate::transport::{Client, Filters};

/// What there is to see of a drain.
#[derive(Debug)]
struct Look {
    /// How far it is, in the managers' words.
    message: String,
    /// Tasks that are still on the node.
    left: Vec<Task>,
    /// All tasks of their services.
    all: Vec<Task>,
}

/// Follows the drain of a node to its end.
pub(super) async fn wait_for_drain(client: &Client, node: &Node, name: &str) -> Result<(), Error> {
    let (mut heard, mut told, mut stuck_since) = (Instant::now(), String::new(), None);
    loop {
        match look(client, &node.id).await {
            Ok(look) => {
                heard = Instant::now();
                if look.message != told {
                    note(&look.message);
                    told.clone_from(&look.message);
                }
                if look.left.is_empty() {
                    return Ok(());
                }
                stuck_since = if look.is_stuck() { stuck_since.or(Some(heard)) } else { None };
                // A node that fits may be on its way back.
                if stuck_since.is_some_and(|since| since.elapsed() >= STABLE_FOR) {
                    return Err(Error::NotDrained { node: name.to_owned(), reason: look.message });
                }
            }
            Err(error) if passes(&error) && heard.elapsed() < TROUBLE_MAX => {}
            Err(error) => return Err(error),
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn look(client: &Client, id: &str) -> Result<Look, Error> {
    let node: Node = client.get(format!("/nodes/{id}"), "inspect the node").fetch().await?;
    let on_node = Filters::from([("node".to_owned(), [(id.to_owned(), true)].into())]);
    let tasks: Vec<Task> = client.get("/tasks", "list the tasks").filters(&on_node).fetch().await?;
    // A node that is down never says that they have stopped.
    let is_given_up = |task: &Task| node.status.state == NodeState::Down && task.desired_state > TaskState::Complete;
    let is_left =
        |task: &Task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state) && !is_given_up(task);
    let left: Vec<Task> = tasks.into_iter().filter(is_left).collect();
    // Tasks of a service that was removed are about to stop, and the service is none to ask for.
    let wanted = left.iter().filter(|task| task.desired_state <= TaskState::Running);
    let services: BTreeMap<String, bool> = wanted.map(|task| (task.service_id.clone(), true)).collect();
    let all = match services.is_empty() {
        true => Vec::new(),
        false => {
            let of_services = Filters::from([("service".to_owned(), services)]);
            client.get("/tasks", "list the tasks").filters(&of_services).fetch().await?
        }
    };
    let message = match node.status.state {
        NodeState::Down => {
            "the node is down, so its tasks are given up at once: see `shoal service ls` for what runs elsewhere"
                .to_owned()
        }
        _ => node.status.message,
    };
    Ok(Look { message, left, all })
}

impl Look {
    /// Does every task that is left belong to a service that finds no node for others, or whose others fail? Not all of
    /// them are looked for at once.
    fn is_stuck(&self) -> bool {
        let finds_none = |task: &Task| task.status.state < TaskState::Assigned && !task.status.err.is_empty();
        let is_coming = |task: &Task| (TaskState::Assigned..TaskState::Running).contains(&task.status.state);
        self.left.iter().all(|task| {
            let is_wanted =
                |other: &&Task| other.service_id == task.service_id && other.desired_state <= TaskState::Running;
            let others = || self.all.iter().filter(is_wanted);
            let fails = |left: &Task| left.service_id == task.service_id && self.successors_fail(left);
            let is_held = self.left.iter().any(fails) || (others().any(finds_none) && !others().any(is_coming));
            task.desired_state <= TaskState::Running && is_held
        })
    }

    /// Have the tasks that were to take its place ended again and again, or for good?
    fn successors_fail(&self, task: &Task) -> bool {
        let follows = |other: &&Task| {
            (&other.service_id, other.slot) == (&task.service_id, task.slot) && other.created_at > task.created_at
        };
        let later = || self.all.iter().filter(follows).filter(|_| task.slot != 0);
        let has_ended =
            |task: &&Task| matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
        // One that waits for its delay is only wanted ready.
        let is_tried = |task: &Task| task.desired_state == TaskState::Running && !has_ended(&task);
        let is_over = !later().any(|task| task.desired_state <= TaskState::Running);
        !later().any(is_tried) && later().filter(has_ended).count() >= if is_over { 1 } else { FAILURES_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::types::TaskStatus;

    fn task(id: &str, slot: u64, state: TaskState, err: &str) -> Task {
        let status = TaskStatus { state, err: err.to_owned(), ..TaskStatus::default() };
        Task { id: id.to_owned(), slot, desired_state: TaskState::Running, status, ..Task::default() }
    }

    #[test]
    fn a_drain_is_stuck_when_nothing_can_follow_anything() {
        let (first, second) = (task("a", 1, TaskState::Running, ""), task("b", 2, TaskState::Running, ""));
        let waits = task("c", 1, TaskState::Pending, "no suitable node");
        let look = |left: &[&Task], all: &[&Task]| {
            let owned = |tasks: &[&Task]| tasks.iter().map(|task| (*task).clone()).collect();
            Look { message: String::new(), left: owned(left), all: owned(all) }
        };
        assert!(look(&[&first], &[&first, &waits]).is_stuck());
        assert!(look(&[&first, &second], &[&first, &second, &waits]).is_stuck(), "the second waits for its turn");
        let other = Task { service_id: "other".to_owned(), ..second };
        assert!(!look(&[&first, &other], &[&first, &other, &waits]).is_stuck(), "another service moves yet");
        let placed = task("d", 1, TaskState::Preparing, "");
        assert!(!look(&[&first], &[&first, &waits, &placed]).is_stuck());
        let later = |state, desired_state| Task {
            desired_state,
            created_at: "2026-01-01T00:00:00Z".parse().unwrap(),
            ..task("e", 1, state, "")
        };
        let (failed, next) =
            (later(TaskState::Rejected, TaskState::Shutdown), later(TaskState::Ready, TaskState::Ready));
        assert!(!look(&[&first], &[&first, &failed, &next]).is_stuck(), "once is bad luck");
        assert!(look(&[&first], &[&first, &failed, &failed, &failed, &next]).is_stuck());
        assert!(look(&[&first], &[&first, &failed]).is_stuck(), "nothing follows");
    }
}
