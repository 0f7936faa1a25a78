//! Explains the state of one task. `diagnose` finds the stage that the task is in, and one function for each stage
//! writes the reason and, if the user can do something, the remedy.

use std::sync::Arc;

use shoal_proto::model::{
    NodeFilterResult, NodeId, NodeState, RestartCondition, Service, Stage, Task, TaskExplanation, TaskId, TaskState,
    TaskStatus, Timestamp, UpdateState,
};
use shoal_syntax::human::counted;
use shoal_syntax::label::STOPPED;

use super::logged_errors;
use super::{rejoined, remedies};
use crate::alerts::NOT_HEALTHY_YET;
use crate::limits::{BACKOFF_RESET_AFTER, SLOW_STOP};
use crate::names::{node_name, task_name};
use crate::predicates::{
    ASSUMED_LOST, exited_on_its_own, is_assumed_lost, is_current, is_disconnected, is_live, is_lost, is_stopping,
    last_logged_error, waits_for_other_server,
};
use crate::reconcile::isolation::{self, ISOLATION_VERSION};
use crate::reconcile::liveness::grace_period;
use crate::reconcile::readiness::has_closed_route;
use crate::reconcile::restart::start_hold;
use crate::reconcile::restart_policy::is_finished;
use crate::reconcile::scheduler::{capacity_conflict, evaluate_filters};
use crate::reconcile::volumes;
use crate::store::mounts::writes_local_data;
use crate::store::{Slot, Tables, required};
use crate::volumes::{advice, records};

/// Explains the state of `task` at `now`.
#[must_use]
pub fn task(tables: &Tables, task: &Task, now: Timestamp) -> TaskExplanation {
    let mut diagnosis = diagnose(tables, task, now);
    add_known_failure(tables, task, &mut diagnosis);
    TaskExplanation {
        task: task.id,
        name: task_name(task),
        service: task.service,
        node: task.node,
        state: task.status.effective_state(),
        since: task.status.timestamp,
        desired: task.desired,
        stage: diagnosis.stage,
        reason: diagnosis.reason,
        is_final: diagnosis.is_final,
        remedy: diagnosis.remedy,
        until: diagnosis.until,
        filter_results: diagnosis.filter_results,
        similar_count: 0,
    }
}

/// Replaces the general remedy if the task, or the one that it is about to replace, has a failure with its own remedy.
fn add_known_failure(tables: &Tables, task: &Task, diagnosis: &mut Diagnosis) {
    let Some(service) = tables.service(task.service) else {
        return;
    };
    let is_waiting = matches!(diagnosis.stage, Stage::Held | Stage::Start);
    let is_unhealthy = diagnosis.stage == Stage::Running && task.status.is_unhealthy();
    if !(is_waiting || is_unhealthy || diagnosis.is_final) {
        return;
    }
    if let Some(remedy) = remedies::for_task(&service.spec, task) {
        if is_unhealthy {
            diagnosis.reason += "; it fails its health check";
        }
        diagnosis.remedy = remedy;
        return;
    }
    let has_own_obstacle = diagnosis.stage == Stage::Start && !diagnosis.remedy.is_empty();
    if !is_waiting || has_own_obstacle {
        return;
    }
    let slot = tables.slot_tasks((task.service, Slot::of(task)));
    if let Some(previous) = slot.iter().rfind(|other| other.id != task.id)
        && previous.spec_version == task.spec_version
        && let Some(remedy) = remedies::for_task(&service.spec, previous)
    {
        if diagnosis.stage == Stage::Start && previous.status.has_failed_health_check() {
            diagnosis.reason += "; the previous task failed its health check";
            if let Some(error) = last_logged_error(previous) {
                diagnosis.reason += &format!(", and its log reports {}", logged_errors::describe(error));
            }
        }
        diagnosis.remedy = remedy;
    }
}

/// The explanatory part of a `TaskExplanation`.
struct Diagnosis {
    stage: Stage,
    reason: String,
    is_final: bool,
    remedy: String,
    until: Option<Timestamp>,
    filter_results: Vec<NodeFilterResult>,
}

impl Diagnosis {
    fn new(stage: Stage, reason: impl Into<String>) -> Self {
        Self {
            stage,
            reason: reason.into(),
            is_final: false,
            remedy: String::new(),
            until: None,
            filter_results: Vec::new(),
        }
    }

    fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self {
            remedy: remedy.into(),
            ..self
        }
    }
}

fn diagnose(tables: &Tables, task: &Task, now: Timestamp) -> Diagnosis {
    let state = task.status.state;
    if state.is_terminal() {
        return ended(tables, task, now);
    }
    if let Some(node) = task.node
        && state >= TaskState::Assigned
        && is_lost(tables, task)
    {
        return lost(tables, task, node);
    }
    if let Some(diagnosis) = in_grace_period(tables, task) {
        return diagnosis;
    }
    if !is_live(task) {
        return stopping(tables, task);
    }
    if let Some(reason) = isolation::refusal(tables, &task.spec) {
        return Diagnosis::new(Stage::Placement, reason)
            .with_remedy("to test the service, update it in this swarm to run without that");
    }
    if let Some(diagnosis) = unsupported_by_node(tables, task) {
        return diagnosis;
    }
    match state {
        TaskState::New => awaiting_allocation(task),
        TaskState::Pending => awaiting_placement(tables, task),
        TaskState::Running if !task.status.is_restarting() => running(tables, task, now),
        _ => held(tables, task, now).unwrap_or_else(|| starting(tables, task)),
    }
}

/// Explains a task whose node is disconnected: its daemon is away, and the node grace period has not ended yet.
fn in_grace_period(tables: &Tables, task: &Task) -> Option<Diagnosis> {
    let node = task
        .node
        .filter(|node| task.status.state >= TaskState::Assigned && is_disconnected(tables, *node))?;
    let name = node_name(tables, node);
    let (stage, outlook) = match (is_live(task), task.status.state) {
        (false, _) => (Stage::Stopping, "is stopped when the daemon returns"),
        (true, TaskState::Running) => (Stage::Running, "is kept until the node grace period ends"),
        (true, _) => (Stage::Start, "is kept until the node grace period ends"),
    };
    let diagnosis = Diagnosis::new(stage, format!("the daemon on {name} is away; the task {outlook}"))
        .with_remedy(format!("start the daemon on {name}"));
    let grace_ends_at = tables.node(node)?.status.since + grace_period(tables);
    let until = if is_live(task) { Some(grace_ends_at) } else { None };
    Some(Diagnosis { until, ..diagnosis })
}

/// Explains a task that the dispatcher does not send, because its node was downgraded after the task was placed.
fn unsupported_by_node(tables: &Tables, task: &Task) -> Option<Diagnosis> {
    if task.status.state < TaskState::Assigned {
        return None;
    }
    let node = tables.node(task.node?)?;
    let mut required = required::for_task(&task.spec);
    if tables.is_drill() {
        required = required.max(ISOLATION_VERSION);
    }
    if node.description.format_version >= required {
        return None;
    }
    let name = node_name(tables, node.id);
    let reason = format!("requires format version {required}, which {name} does not support");
    Some(Diagnosis::new(Stage::Start, reason).with_remedy(format!("upgrade {name}")))
}

fn awaiting_allocation(task: &Task) -> Diagnosis {
    match task.status.error.as_str() {
        "" => Diagnosis::new(
            Stage::Allocation,
            "waiting for its addresses, which will be allocated in the next reconcile pass",
        ),
        // Allocator errors give the problem, then a semicolon or colon, then the fix.
        error => match error.rsplit_once("; ").or_else(|| error.rsplit_once(": ")) {
            Some((reason, remedy)) => Diagnosis::new(Stage::Allocation, reason).with_remedy(remedy),
            None => Diagnosis::new(Stage::Allocation, error),
        },
    }
}

fn awaiting_placement(tables: &Tables, task: &Task) -> Diagnosis {
    let mut filtered = evaluate_filters(tables, task);
    if filtered.rejection.is_some()
        && let Some(remedy) = rejoined::remedy(tables, task)
    {
        for rejection in filtered.nodes.iter_mut().filter_map(|node| node.rejection.as_mut()) {
            if rejection.remedy == filtered.remedy {
                rejection.remedy.clone_from(&remedy);
            }
        }
        filtered.remedy = remedy;
    }
    if let Some(reason) = &filtered.rejection
        && let Some((conflict, remedy)) = blocked_by_old_task(tables, task)
    {
        let diagnosis = Diagnosis::new(Stage::Placement, format!("{reason}; {conflict}")).with_remedy(remedy);
        return Diagnosis {
            filter_results: filtered.nodes,
            ..diagnosis
        };
    }
    let reason = match filtered.rejection {
        None => "a node fits; the task will be placed in the next reconcile pass".to_owned(),
        Some(reason) if tables.nodes().next().is_some() => reason,
        Some(_) => "there is no node".to_owned(),
    };
    Diagnosis {
        filter_results: filtered.nodes,
        ..Diagnosis::new(Stage::Placement, reason).with_remedy(filtered.remedy)
    }
}

/// Detects a start-first replacement that lacks resources held by the task it replaces. Returns the reason and a
/// suggested fix.
fn blocked_by_old_task(tables: &Tables, task: &Task) -> Option<(String, String)> {
    let slot_tasks = tables.slot_tasks((task.service, Slot::of(task)));
    let mut others = slot_tasks.iter().filter(|other| other.id != task.id && is_live(other));
    let (holder, lacking) = others.find_map(|other| Some((other, capacity_conflict(tables, task, other)?)))?;
    let node = node_name(tables, holder.node?);
    let name = &task.service_name;
    let conflict = format!(
        "task {} on {node} holds enough resources, but keeps running until this one runs",
        holder.id
    );
    let remedy = format!(
        "free another {lacking} on {node}, or stop the old task first: service update --update-order stop-first {name}"
    );
    Some((conflict, remedy))
}

/// Explains a task that waits for its restart delay, or for earlier tasks of its slot to stop. Returns `None` if it
/// waits for neither.
fn held(tables: &Tables, task: &Task, now: Timestamp) -> Option<Diagnosis> {
    if task.desired != TaskState::Ready {
        return None;
    }
    let service = tables.service(task.service)?;
    let hold = start_hold(tables, service, task, now)?;
    let mut diagnosis = if hold.stopping.is_empty() {
        awaiting_restart_delay(tables, service, task)
    } else if let Some((reason, remedy)) = slow_stop(tables, task, now) {
        Diagnosis::new(Stage::Held, reason).with_remedy(remedy)
    } else {
        let names: Vec<String> = hold.stopping.iter().map(|id| format!("task {id}")).collect();
        let reason = format!("waiting for earlier tasks in its slot to stop: {}", names.join(", "));
        Diagnosis::new(Stage::Held, reason)
    };
    // For a held at-most-one task, the error field only repeats what it is waiting for.
    let error_repeats_hold = task.is_at_most_one() && !hold.stopping.is_empty();
    if !task.status.error.is_empty() && !error_repeats_hold {
        diagnosis.reason = format!(
            "{}; meanwhile its preparation failed: {}",
            diagnosis.reason, task.status.error
        );
    }
    diagnosis.until = Some(hold.until);
    Some(diagnosis)
}

/// Returns the reason and the remedy if the task has waited long for an earlier one that is still stopping.
pub(crate) fn slow_stop(tables: &Tables, task: &Task, now: Timestamp) -> Option<(String, String)> {
    if task.desired != TaskState::Ready || now.since(task.meta.created_at) < SLOW_STOP {
        return None;
    }
    let slot = tables.slot_tasks((task.service, Slot::of(task)));
    let earlier = slot.into_iter().find(|other| is_stopping(tables, other))?;
    let node = tables.node(earlier.node?)?;
    if node.status.state != NodeState::Ready {
        return None;
    }
    let node = node_name(tables, node.id);
    let container = earlier.status.container_id.as_ref()?.get(..12)?;
    let state = if earlier.status.draining {
        "still has open requests"
    } else {
        "has not exited after its stop signal"
    };
    let condition = if writes_local_data(&earlier.spec) {
        "it may still be writing its data, so read its logs first; only if they show no such work"
    } else {
        "if its work may be cut short"
    };
    Some((
        format!("waiting for the earlier task on {node}, which {state} and is killed only after its stop grace period"),
        format!("{condition}, end its container on {node}: shoal kill {container}"),
    ))
}

/// Explains a task that waits for its restart delay, or for the backoff that applies if its spec sets no delay.
fn awaiting_restart_delay(tables: &Tables, service: &Service, task: &Task) -> Diagnosis {
    let is_backing_off = task.spec.restart.delay.is_none() && task.failures > 1;
    let previous = tables
        .slot_tasks((service.id, Slot::of(task)))
        .into_iter()
        .rev()
        .find(|other| other.id != task.id);
    let previous_was_rejected = previous.is_some_and(|previous| previous.status.state == TaskState::Rejected);
    let mut reason = if is_backing_off && previous_was_rejected {
        format!("backing off after {} failed attempts", task.failures)
    } else if is_backing_off {
        format!("backing off: the previous {} tasks exited too soon", task.failures)
    } else {
        "waiting for the restart delay".to_owned()
    };
    let previous_failure = previous.and_then(|previous| failure(previous, NO_PLACE));
    if let Some(failure) = &previous_failure {
        reason = format!("{reason}; the previous task {failure}");
    }
    let diagnosis = Diagnosis::new(Stage::Held, reason);
    if !is_backing_off && previous_failure.is_none() {
        return diagnosis;
    }
    let name = &service.spec.name;
    let first_step = if previous_was_rejected {
        FIX_START.to_owned()
    } else {
        let logged = previous.map(|previous| logged_remedy(service, previous));
        format!(
            "check why they exited (service logs {name}){}",
            logged.unwrap_or_default()
        )
    };
    // A forced run of a scheduled job would follow the retry, and so repeat its work.
    if service.cron_state.is_some() {
        return diagnosis.with_remedy(first_step);
    }
    diagnosis.with_remedy(format!("{first_step}; to start at once: service update --force {name}"))
}

/// Continues a remedy with the known error in the log of a failed task. It is empty if there is none.
fn logged_remedy(service: &Service, task: &Task) -> String {
    let Some(error) = last_logged_error(task) else {
        return String::new();
    };
    format!(
        "; the log reports {}, so {}",
        logged_errors::describe(error),
        logged_errors::remedy(&service.spec, task.slot, error)
    )
}

/// Explains a task that has a node and may start, but does not run yet.
fn starting(tables: &Tables, task: &Task) -> Diagnosis {
    let node = assigned_node_name(tables, task);
    let is_node_ready = task
        .node
        .and_then(|node| tables.node(node))
        .is_some_and(|node| node.status.state == NodeState::Ready);
    let mut references = task.spec.container.secrets_and_configs.iter();
    if let Some(missing) = references.find(|reference| tables.secret_or_config(reference.id).is_none()) {
        let kind = missing.kind;
        let name = &missing.name;
        let remedy = format!("update the service to use an existing {kind}: service update --{kind}-rm {name} ...");
        return Diagnosis::new(
            Stage::Start,
            format!("{kind} {name}, which it refers to, does not exist"),
        )
        .with_remedy(remedy);
    }
    if let Some((reason, remedy)) = volumes::publish_delay(tables, task) {
        return Diagnosis::new(Stage::Start, reason).with_remedy(remedy);
    }
    if waits_for_other_server(task) && is_node_ready {
        return waiting_for_data(tables, task, &node);
    }
    let mut reason = match task.status.state {
        TaskState::Running => format!("{node} is recreating it after a host restart"),
        TaskState::Assigned => format!("assigned to {node}, which has not accepted it yet"),
        TaskState::Accepted | TaskState::Preparing => {
            let progress = task.status.message.strip_prefix(TaskStatus::PROGRESS_PREFIX);
            let progress = progress.map_or_else(String::new, |progress| format!(" ({progress})"));
            format!(
                "{node} is preparing it: image {}{progress}, networks, secrets and configs",
                task.spec.container.image
            )
        }
        TaskState::Ready => format!("is prepared on {node} and about to start"),
        _ if task.spec.container.health_check.is_some() => format!("was started on {node} and {NOT_HEALTHY_YET}"),
        _ => format!("was started on {node}, but its ports accept no connections yet"),
    };
    if !is_node_ready {
        let remedy = format!("check that the daemon on {node} is running and can reach the managers");
        return Diagnosis::new(Stage::Start, format!("{reason}; {node} is unreachable")).with_remedy(remedy);
    }
    match task.status.error.as_str() {
        "" => Diagnosis::new(Stage::Start, reason),
        error if has_closed_route(tables, task) => {
            Diagnosis::new(Stage::Start, format!("was started on {node}, but {error}")).with_remedy(OPEN_PORT)
        }
        error => {
            reason = format!("{reason}; the last attempt failed: {error}");
            Diagnosis::new(Stage::Start, reason)
                .with_remedy("fix the cause of the error; the node retries automatically")
        }
    }
}

/// Explains a PostgreSQL server whose data another server on `node` uses.
fn waiting_for_data(tables: &Tables, task: &Task, node: &str) -> Diagnosis {
    let error = &task.status.error;
    let reason = format!("waits on {node}, because {error}, and a second server would corrupt it");
    // Only the node knows who has the data. Its error has the container's name, which ends with the task's ID.
    let mut on_node = task.node.into_iter().flat_map(|node| tables.node_tasks(node));
    let holder = on_node.find(|other| error.contains(&other.id.to_string()));
    let name = &task.service_name;
    let remedy = match holder {
        Some(holder) if !is_live(holder) || (holder.service == task.service && holder.slot == task.slot) => {
            return Diagnosis::new(
                Stage::Start,
                format!("waits on {node} until an earlier task has stopped"),
            );
        }
        Some(holder) if holder.service == task.service => {
            format!("keep one replica: service update --replicas 1 {name}")
        }
        Some(holder) => {
            let created_at = |task: &Task| tables.service(task.service).map(|service| service.meta.created_at);
            let mut names = [&holder.service_name, name];
            if created_at(holder) > created_at(task) {
                names.reverse();
            }
            let [older, newer] = names;
            format!(
                "if {newer} replaces {older}, remove {older}, as up --prune does; otherwise give {newer} its own \
                 volume or remove it; to stop it until the next deploy: \
                 service update --label-add {STOPPED}=true {newer}"
            )
        }
        None => format!("stop that container on {node}, and the task starts"),
    };
    Diagnosis::new(Stage::Start, reason).with_remedy(remedy)
}

/// Describes the crash loop that a task is part of: it has only just started, and several tasks before it exited soon
/// after their start. Returns `None` if there is no such loop. `slot` has the slot's tasks, oldest first.
pub(super) fn crash_loop(task: &Task, slot: &[&Arc<Task>], now: Timestamp) -> Option<String> {
    if task.status.state != TaskState::Running || now.since(task.status.timestamp) >= BACKOFF_RESET_AFTER {
        return None;
    }
    let earlier = || slot.iter().rev().skip_while(|other| other.id != task.id).skip(1);
    let previous = earlier()
        .next()
        .filter(|other| matches!(other.status.state, TaskState::Failed | TaskState::Complete))?;
    let stored_crashes = earlier().take_while(|other| has_crashed_before(other, task)).count();
    // Either count may be too low, so take the higher one: the stored history is short, and `task.failures` omits the
    // tasks that became healthy before they crashed.
    let exits = stored_crashes.max(task.failures as usize);
    let last = failure(previous, NO_PLACE).unwrap_or_else(|| "completed".to_owned());
    (exits > 1).then(|| format!("the previous {exits} tasks exited too soon; the last one {last}"))
}

/// Returns whether `earlier` had the same spec and job run as `task`, and failed soon after its start.
fn has_crashed_before(earlier: &Task, task: &Task) -> bool {
    let status = &earlier.status;
    let is_same_work = earlier.spec_version == task.spec_version && earlier.job_iteration == task.job_iteration;
    status.state == TaskState::Failed
        && is_same_work
        && status
            .ran_from
            .is_none_or(|from| status.timestamp.since(from) < BACKOFF_RESET_AFTER)
}

/// Explains a running task, and mentions anything that is wrong with it nevertheless.
fn running(tables: &Tables, task: &Task, now: Timestamp) -> Diagnosis {
    let node = assigned_node_name(tables, task);
    if let Some(service) = tables.service(task.service)
        && !is_current(tables, service, task)
    {
        return running_outdated(service, &node);
    }
    if has_closed_route(tables, task) {
        let reason = format!("running on {node}, but {}", task.status.error);
        return Diagnosis::new(Stage::Running, reason).with_remedy(OPEN_PORT);
    }
    let problems: String = records::of_slot(tables, task)
        .into_iter()
        .filter(|record| record.is_left_behind())
        .map(|record| format!("; {}", advice::left_behind(tables, &record)))
        .collect();
    match crash_loop(task, &tables.slot_tasks((task.service, Slot::of(task))), now) {
        Some(exits) => Diagnosis::new(Stage::Running, format!("running on {node}, but {exits}{problems}"))
            .with_remedy(format!("check why they exited (service logs {})", task.service_name)),
        None => Diagnosis::new(Stage::Running, format!("running on {node}{problems}")),
    }
}

/// Explains a task that runs on `node` with an earlier spec of its service.
fn running_outdated(service: &Service, node: &str) -> Diagnosis {
    let update = service.update_status.as_ref();
    let text = format!("running on {node} with an earlier service spec");
    match update.map(|update| update.state) {
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => {
            let message = update.map_or("", |update| update.message.as_str());
            let name = &service.spec.name;
            Diagnosis::new(Stage::Running, format!("{text}: {message}")).with_remedy(format!(
                "to resume: service update {name}; to roll back: service rollback {name}"
            ))
        }
        _ => Diagnosis::new(Stage::Running, format!("{text}: the update has not reached it yet")),
    }
}

/// Explains a task whose node is down or removed, or whose daemon is away and which cannot work without it.
fn lost(tables: &Tables, task: &Task, node: NodeId) -> Diagnosis {
    let name = node_name(tables, node);
    let why = match tables.node(node) {
        Some(node) if !node.status.message.is_empty() => format!(" ({})", node.status.message),
        Some(_) | None => String::new(),
    };
    let replaced_by = replacement_note(tables, task);
    // In a dry run the node still works, so the remedy must not be to repair it.
    let is_assumed = tables.node(node).is_some_and(|node| is_assumed_lost(node));
    let has_replacement = !replaced_by.is_empty();
    let remedy = if has_replacement {
        String::new()
    } else if is_assumed {
        format!("add a node that can replace {name}")
    } else {
        format!("bring {name} back")
    };
    let cause = if is_assumed {
        format!("it runs on {name}, which is {ASSUMED_LOST}")
    } else if is_disconnected(tables, node) {
        format!("the daemon on {name} is away, and the task cannot work without it")
    } else {
        format!("{name} is down{why}")
    };
    Diagnosis::new(Stage::Lost, format!("{cause}{replaced_by}")).with_remedy(remedy)
}

fn stopping(tables: &Tables, task: &Task) -> Diagnosis {
    if task.status.state < TaskState::Assigned {
        return Diagnosis::new(Stage::Stopping, "shut down before it was assigned to a node");
    }
    let node = assigned_node_name(tables, task);
    let drains = if task.status.draining {
        "; its connections are being drained first"
    } else {
        ""
    };
    let replaced_by = replacement_note(tables, task);
    Diagnosis::new(
        Stage::Stopping,
        format!("no longer needed: {node} is stopping it{drains}{replaced_by}"),
    )
}

/// Explains how a task ended, and whether it has been or will be replaced.
fn ended(tables: &Tables, task: &Task, now: Timestamp) -> Diagnosis {
    let status = &task.status;
    let node = task
        .node
        .map_or_else(String::new, |node| format!(" on {}", node_name(tables, node)));
    let how = match status.state {
        TaskState::Complete => format!("completed{node}"),
        TaskState::Orphaned => format!("was orphaned: {}", status.message),
        _ => failure(task, &node).unwrap_or_else(|| format!("was stopped{node}")),
    };
    if let Some(next) = replacement(tables, task) {
        return Diagnosis::new(Stage::Ended, format!("{how}; task {next} replaced it"));
    }
    let Some(service) = tables.service(task.service) else {
        return Diagnosis::new(Stage::Ended, format!("{how}; its service was removed"));
    };
    let tasks = tables.slot_tasks((service.id, Slot::of(task)));
    let is_last = tasks.last().is_some_and(|newest| newest.id == task.id);
    let is_completed_job = status.state == TaskState::Complete && service.spec.mode.is_job();
    if !is_last || !exited_on_its_own(task) || is_completed_job {
        return Diagnosis::new(Stage::Ended, how);
    }
    if !is_finished(service, &tasks) {
        let pending_hold = if task.desired == TaskState::Ready {
            start_hold(tables, service, task, now)
        } else {
            None
        };
        let when = if pending_hold.is_some() {
            "after the restart delay"
        } else {
            "in the next reconcile pass"
        };
        let diagnosis = Diagnosis::new(Stage::Ended, format!("{how}; a replacement will be created {when}"));
        return Diagnosis {
            until: pending_hold.map(|hold| hold.until),
            ..diagnosis
        };
    }
    not_replaced(task, service, &how)
}

/// Explains an ended task that its restart policy does not replace. `how` says how it ended.
fn not_replaced(task: &Task, service: &Service, how: &str) -> Diagnosis {
    let status = &task.status;
    let policy = &task.spec.restart;
    let why = match policy.condition {
        RestartCondition::None => "its restart condition is none".to_owned(),
        RestartCondition::OnFailure if status.state == TaskState::Complete => {
            "its restart condition is on-failure".to_owned()
        }
        _ => format!(
            "its restart policy allows only {}",
            counted(policy.max_attempts, "restart")
        ),
    };
    let name = &service.spec.name;
    let was_rejected = status.state == TaskState::Rejected;
    let first_step = if was_rejected {
        FIX_START.to_owned()
    } else {
        format!(
            "check why it exited (service logs {name}){}",
            logged_remedy(service, task)
        )
    };
    let remedy = format!("{first_step}, then: service update --force {name}");
    let diagnosis = Diagnosis::new(Stage::Ended, format!("{how}; it will not be replaced: {why}")).with_remedy(remedy);
    Diagnosis {
        is_final: true,
        ..diagnosis
    }
}

/// The advice for a task that does not listen on the port of one of its routes.
const OPEN_PORT: &str =
    "make the program listen on that port, and not only on 127.0.0.1, or correct the label shoal.route";

/// The advice for a task that was rejected. It has no logs, because its container never ran.
const FIX_START: &str = "fix the cause of the error in the service or on the node";

/// Makes [`failure`] name no node.
const NO_PLACE: &str = "";

/// Describes a failed or rejected task. `place`, such as " on host1", is inserted after the verb, and may be empty.
pub(super) fn failure(task: &Task, place: &str) -> Option<String> {
    let how = match task.status.state {
        TaskState::Failed => "failed",
        TaskState::Rejected => "could not start",
        _ => return None,
    };
    Some(match error_or_message(&task.status.error, &task.status.message) {
        "" => format!("{how}{place}"),
        why => format!("{how}{place}: {why}"),
    })
}

fn error_or_message<'a>(error: &'a str, message: &'a str) -> &'a str {
    if error.is_empty() { message } else { error }
}

/// Returns the name of the task's node, or an empty string if it has none.
fn assigned_node_name(tables: &Tables, task: &Task) -> String {
    match task.node {
        Some(node) => node_name(tables, node),
        None => String::new(),
    }
}

/// Returns a clause that names the task's replacement, or an empty string if it has none.
fn replacement_note(tables: &Tables, task: &Task) -> String {
    match replacement(tables, task) {
        Some(id) => format!("; task {id} replaces it"),
        None => String::new(),
    }
}

/// Returns the newer live task in the same slot, if any.
fn replacement(tables: &Tables, task: &Task) -> Option<TaskId> {
    let tasks = tables.slot_tasks((task.service, Slot::of(task)));
    let is_replacement = |other: &Task| {
        let is_later = (other.meta.created_at, other.id) > (task.meta.created_at, task.id);
        is_live(other) && is_later && other.job_iteration == task.job_iteration
    };
    tasks.iter().rfind(|other| is_replacement(other)).map(|other| other.id)
}
