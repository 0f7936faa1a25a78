//! Where one task stands.

use std::sync::Arc;

use shoal_proto::model::{
    NodeId, NodeState, NodeVerdict, RestartCondition, Stage, Task, TaskExplanation, TaskId, TaskState, Timestamp,
    UpdateState,
};

use crate::deciders::condition::{ended_by_itself, is_current, is_gone, is_live, node_name};
use crate::deciders::restart::hold;
use crate::deciders::restart_policy::is_settled;
use crate::deciders::scheduler::{crowding, verdicts};
use crate::deciders::volumes;
use crate::store::{Slot, Tables};
use crate::versions::required;

/// Where `task` stands at `now`.
#[must_use]
pub fn task(tables: &Tables, task: &Task, now: Timestamp) -> TaskExplanation {
    let stand = stand(tables, task, now);
    TaskExplanation {
        task: task.id,
        name: name(task),
        service: task.service,
        node: task.node,
        state: task.status.present_state(),
        since: task.status.timestamp,
        desired: task.desired,
        stage: stand.stage,
        reason: stand.reason,
        is_final: stand.is_final,
        remedy: stand.remedy,
        until: stand.until,
        verdicts: stand.verdicts,
        alike: 0,
    }
}

/// `service.slot`, or `service.node` in a global service, as lists of tasks name them.
pub(crate) fn name(task: &Task) -> String {
    match (task.slot, task.node) {
        (0, Some(node)) => format!("{}.{node}", task.service_name),
        _ => format!("{}.{}", task.service_name, task.shown_slot()),
    }
}

/// What is said of a task beyond what it is.
struct Stand {
    stage: Stage,
    reason: String,
    is_final: bool,
    remedy: String,
    until: Option<Timestamp>,
    verdicts: Vec<NodeVerdict>,
}

impl Stand {
    fn new(stage: Stage, reason: impl Into<String>) -> Self {
        let (is_final, remedy, until, verdicts) = (false, String::new(), None, Vec::new());
        Self { stage, reason: reason.into(), is_final, remedy, until, verdicts }
    }

    fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }
}

fn stand(tables: &Tables, task: &Task, now: Timestamp) -> Stand {
    let state = task.status.state;
    if state.is_terminal() {
        return ended(tables, task, now);
    }
    if let Some(node) = task.node.filter(|node| state >= TaskState::Assigned && is_gone(tables, *node)) {
        return lost(tables, task, node);
    }
    if !is_live(task) {
        return leaving(tables, task);
    }
    if let Some(stand) = withheld(tables, task) {
        return stand;
    }
    match state {
        TaskState::New => unaddressed(task),
        TaskState::Pending => unplaced(tables, task),
        TaskState::Running if !task.status.is_restarting() => running(tables, task),
        _ => held(tables, task, now).unwrap_or_else(|| starting(tables, task)),
    }
}

/// Explains a task that the dispatcher does not send, because its node was downgraded after the task was placed.
fn withheld(tables: &Tables, task: &Task) -> Option<Stand> {
    let node = tables.node(task.node.filter(|_| task.status.state >= TaskState::Assigned)?)?;
    let required = required::for_task(&task.spec);
    (node.description.format_version < required).then(|| {
        let name = node_name(tables, node.id);
        Stand::new(Stage::Start, format!("requires format version {required}, which {name} does not support"))
            .with_remedy(format!("upgrade {name}"))
    })
}

fn unaddressed(task: &Task) -> Stand {
    match task.status.error.as_str() {
        "" => Stand::new(Stage::Allocation, "waits for its addresses, which are given in the next pass"),
        // The allocator says what is short, and after a semicolon or colon what helps.
        error => match error.rsplit_once("; ").or_else(|| error.rsplit_once(": ")) {
            Some((reason, remedy)) => Stand::new(Stage::Allocation, reason).with_remedy(remedy),
            None => Stand::new(Stage::Allocation, error),
        },
    }
}

fn unplaced(tables: &Tables, task: &Task) -> Stand {
    let found = verdicts(tables, task);
    if let Some(reason) = &found.refusal
        && let Some((crowded, remedy)) = crowded(tables, task)
    {
        let stand = Stand::new(Stage::Placement, format!("{reason}; {crowded}")).with_remedy(remedy);
        return Stand { verdicts: found.nodes, ..stand };
    }
    let reason = match found.refusal {
        None => "a node can have it: it is placed in the next pass".to_owned(),
        Some(reason) if tables.nodes().next().is_some() => reason,
        Some(_) => "there is no node".to_owned(),
    };
    Stand { verdicts: found.nodes, ..Stand::new(Stage::Placement, reason).with_remedy(found.remedy) }
}

/// That the task which this one is to replace holds what it lacks, and what helps: so it is where new tasks start first.
fn crowded(tables: &Tables, task: &Task) -> Option<(String, String)> {
    let of_slot = tables.slot_tasks((task.service, Slot::of(task)));
    let mut others = of_slot.iter().filter(|other| other.id != task.id && is_live(other));
    let (holder, lacking) = others.find_map(|other| Some((other, crowding(tables, task, other)?)))?;
    let (node, name) = (node_name(tables, holder.node?), &task.service_name);
    let crowded = format!("task {} on {node} holds enough, but goes on until this one runs", holder.id);
    let remedy = format!(
        "free another {lacking} on {node}, or have the old task stop first: service update --update-order stop-first {name}"
    );
    Some((crowded, remedy))
}

fn held(tables: &Tables, task: &Task, now: Timestamp) -> Option<Stand> {
    if task.desired != TaskState::Ready {
        return None;
    }
    let service = tables.service(task.service)?;
    let hold = hold(tables, service, task, now)?;
    let grows = hold.stopping.is_empty() && task.spec.restart.delay.is_none() && task.failures > 1;
    let mut reason = if grows {
        format!("{} tasks before it ended too soon, so that the delay before a restart grows", task.failures)
    } else if hold.stopping.is_empty() {
        "waits for the delay before a restart".to_owned()
    } else {
        let names: Vec<String> = hold.stopping.iter().map(|id| format!("task {id}")).collect();
        format!("waits until what was before it in its slot has stopped: {}", names.join(", "))
    };
    let before = tables.slot_tasks((service.id, Slot::of(task))).into_iter().rev().find(|other| other.id != task.id);
    let failed = before.filter(|_| hold.stopping.is_empty()).and_then(|before| failure(before, ""));
    if let Some(failure) = &failed {
        reason = format!("{reason}; the task before it {failure}");
    }
    // That of one that is held back says what it waits for.
    let is_held_back = task.is_at_most_one() && !hold.stopping.is_empty();
    if !task.status.error.is_empty() && !is_held_back {
        reason = format!("{reason}; meanwhile its preparation failed: {}", task.status.error);
    }
    let name = &service.spec.name;
    let remedy = format!("see why they ended (service logs {name}); to start at once: service update --force {name}");
    let stand =
        Stand::new(Stage::Held, reason).with_remedy(if grows || failed.is_some() { remedy } else { String::new() });
    Some(Stand { until: Some(hold.until), ..stand })
}

fn starting(tables: &Tables, task: &Task) -> Stand {
    let node = task.node.map_or_else(String::new, |node| node_name(tables, node));
    let is_heard = task.node.and_then(|node| tables.node(node)).is_some_and(|it| it.status.state == NodeState::Ready);
    if let Some(missing) = task.spec.container.payloads.iter().find(|one| tables.payload(one.id).is_none()) {
        let (kind, name) = (missing.kind, &missing.name);
        let remedy = format!("update the service to a {kind} that is there: service update --{kind}-rm {name} ...");
        return Stand::new(Stage::Start, format!("{kind} {name}, which it refers to, is not there"))
            .with_remedy(remedy);
    }
    if let Some((reason, remedy)) = volumes::delay(tables, task) {
        return Stand::new(Stage::Start, reason).with_remedy(remedy);
    }
    let mut reason = match task.status.state {
        TaskState::Running => format!("{node} makes it again: its host has restarted"),
        TaskState::Assigned => format!("was given to {node}, which has not taken it up yet"),
        TaskState::Accepted | TaskState::Preparing => {
            let progress =
                task.status.message.strip_prefix("preparing: ").map_or_else(String::new, |it| format!(" ({it})"));
            format!("{node} prepares it: image {}{progress}, networks, secrets and configs", task.spec.container.image)
        }
        TaskState::Ready => format!("is prepared on {node} and about to start"),
        _ if task.spec.container.health_check.is_some() => format!("was started on {node} and is not healthy yet"),
        _ => format!("was started on {node}, and nothing answers on its ports yet"),
    };
    if !is_heard {
        let remedy = format!("see whether the daemon on {node} runs and reaches the managers");
        return Stand::new(Stage::Start, format!("{reason}; {node} is not heard of")).with_remedy(remedy);
    }
    match task.status.error.as_str() {
        "" => Stand::new(Stage::Start, reason),
        error => {
            reason = format!("{reason}; the last attempt failed: {error}");
            Stand::new(Stage::Start, reason).with_remedy("mend what the error names: the node tries again by itself")
        }
    }
}

fn running(tables: &Tables, task: &Task) -> Stand {
    let node = task.node.map_or_else(String::new, |node| node_name(tables, node));
    let service = tables.service(task.service);
    let Some(service) = service.filter(|service| !is_current(tables, service, task)) else {
        return Stand::new(Stage::Running, format!("runs on {node}"));
    };
    let update = service.update_status.as_ref();
    let text = format!("runs on {node}, by an earlier spec of its service");
    match update.map(|update| update.state) {
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => {
            let message = update.map_or("", |update| update.message.as_str());
            let name = &service.spec.name;
            Stand::new(Stage::Running, format!("{text}: {message}"))
                .with_remedy(format!("go on with: service update {name}; or back with: service rollback {name}"))
        }
        _ => Stand::new(Stage::Running, format!("{text}: the update has not come to it yet")),
    }
}

fn lost(tables: &Tables, task: &Task, node: NodeId) -> Stand {
    let name = node_name(tables, node);
    let since = tables.node(node).map(|node| node.status.message.clone()).filter(|message| !message.is_empty());
    let why = since.map_or_else(String::new, |message| format!(" ({message})"));
    let next = successor(tables, task).map_or_else(String::new, |id| format!("; task {id} takes its place"));
    let remedy = if next.is_empty() { format!("bring {name} back") } else { String::new() };
    Stand::new(Stage::Lost, format!("{name} is down{why}{next}")).with_remedy(remedy)
}

fn leaving(tables: &Tables, task: &Task) -> Stand {
    if task.status.state < TaskState::Assigned {
        return Stand::new(Stage::Stopping, "is wanted no more; it had no node");
    }
    let node = task.node.map_or_else(String::new, |node| node_name(tables, node));
    let drains = if task.status.draining { "; connections to it end first" } else { "" };
    let next = successor(tables, task).map_or_else(String::new, |id| format!("; task {id} takes its place"));
    Stand::new(Stage::Stopping, format!("is wanted no more: {node} stops it{drains}{next}"))
}

fn ended(tables: &Tables, task: &Task, now: Timestamp) -> Stand {
    let status = &task.status;
    let node = task.node.map_or_else(String::new, |node| format!(" on {}", node_name(tables, node)));
    let how = match status.state {
        TaskState::Complete => format!("ended well{node}"),
        TaskState::Orphaned => format!("was given up: {}", status.message),
        _ => failure(task, &node).unwrap_or_else(|| format!("was stopped{node}")),
    };
    if let Some(next) = successor(tables, task) {
        return Stand::new(Stage::Ended, format!("{how}; task {next} took its place"));
    }
    let Some(service) = tables.service(task.service) else {
        return Stand::new(Stage::Ended, format!("{how}; its service was removed"));
    };
    let tasks = tables.slot_tasks((service.id, Slot::of(task)));
    let is_last = tasks.last().is_some_and(|newest| newest.id == task.id);
    if !is_last || !ended_by_itself(task) || status.state == TaskState::Complete && service.spec.mode.is_job() {
        return Stand::new(Stage::Ended, how);
    }
    if !is_settled(service, &tasks) {
        let waits = hold(tables, service, task, now).filter(|_| task.desired == TaskState::Ready);
        let when = if waits.is_some() { "after the delay before a restart" } else { "in the next pass" };
        let stand = Stand::new(Stage::Ended, format!("{how}; a task that takes its place is made {when}"));
        return Stand { until: waits.map(|hold| hold.until), ..stand };
    }
    let policy = &task.spec.restart;
    let why = match policy.condition {
        RestartCondition::None => "its restart condition is none".to_owned(),
        RestartCondition::OnFailure if status.state == TaskState::Complete => {
            "its restart condition is on-failure".to_owned()
        }
        _ => format!("all {} restarts that its policy allows are used up", policy.max_attempts),
    };
    let remedy = format!(
        "see why it ended (service logs {name}), then: service update --force {name}",
        name = service.spec.name
    );
    let stand = Stand::new(Stage::Ended, format!("{how}; no other takes its place: {why}")).with_remedy(remedy);
    Stand { is_final: true, ..stand }
}

/// How a task ended by itself that should not have; `node` is said behind that.
fn failure(task: &Task, node: &str) -> Option<String> {
    let how = match task.status.state {
        TaskState::Failed => "failed",
        TaskState::Rejected => "could not start",
        _ => return None,
    };
    Some(match said(&task.status.error, &task.status.message) {
        "" => format!("{how}{node}"),
        why => format!("{how}{node}: {why}"),
    })
}

fn said<'a>(error: &'a str, message: &'a str) -> &'a str {
    if error.is_empty() { message } else { error }
}

/// The task that is wanted in the same place, made after this one.
fn successor(tables: &Tables, task: &Task) -> Option<TaskId> {
    let tasks = tables.slot_tasks((task.service, Slot::of(task)));
    let newer = |other: &&&Arc<Task>| {
        let is_later = (other.meta.created_at, other.id) > (task.meta.created_at, task.id);
        is_live(other) && is_later && other.job_iteration == task.job_iteration
    };
    tasks.iter().rev().find(newer).map(|other| other.id)
}
