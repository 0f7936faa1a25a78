//! Decides whether a *group*, a set of services and containers that move together, is ready in Docker or in Shoal. Each
//! member must have as many ready tasks or containers as it had before the move. Does no I/O.

use shoal_api::types::{Task, TaskState};

use super::members::{ContainerMember, Members, ServiceMember};
use crate::state::Record;
use crate::step::System;

/// A callback that decides whether something has been ready for long enough. It gets the ID of each task, or of each
/// run of a container, that is ready now.
pub(super) type Stability<'a> = &'a mut dyn FnMut(String) -> bool;

/// Why one member is not ready. A failure sorts first, because it is the likely cause of the others.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    Failed(String),
    Waiting(String),
}

/// Describes the member that is most likely to keep the group from being ready. Returns `None` if the group is ready.
pub(super) fn unready(members: &Members, record: &Record, is_stable: Stability<'_>) -> Option<String> {
    let ready_before = |id: &String| record.ready.get(id).copied().unwrap_or(0);
    let mut problems = Vec::new();
    for recorded in &record.group.services {
        let problem = match members.service(&recorded.name) {
            Some(member) => service_problem(member, ready_before(&recorded.id), is_stable),
            None => missing(members.system, &recorded.name),
        };
        if let Some(problem) = problem {
            problems.push(problem);
        }
    }
    for recorded in &record.group.containers {
        let was_ready = ready_before(&recorded.id) > 0;
        if !was_ready {
            continue;
        }
        let problem = match members.container(&recorded.host, &recorded.name) {
            Some(member) => container_problem(member, is_stable),
            None => missing(members.system, &recorded.name),
        };
        if let Some(problem) = problem {
            problems.push(problem);
        }
    }
    match problems.into_iter().min()? {
        Problem::Failed(description) | Problem::Waiting(description) => Some(description),
    }
}

/// Returns the problem, if it is one, of a member that does not exist in `system`.
fn missing(system: System, name: &str) -> Option<Problem> {
    match system {
        // What someone has removed from Docker is not waited for.
        System::Docker => None,
        System::Shoal => Some(Problem::Failed(format!("{name} does not exist"))),
    }
}

fn service_problem(member: &ServiceMember, ready_before: usize, is_stable: Stability<'_>) -> Option<Problem> {
    let spec = &member.service.spec;
    let wanted = match spec.mode.replicated.as_ref().and_then(|mode| mode.replicas) {
        // The service may have been scaled down since.
        Some(replicas) => ready_before.min(replicas as usize),
        None => ready_before,
    };
    let mut ready = 0;
    for task in member.tasks.iter().filter(|task| keeps_running(task)) {
        if is_stable(task.id.clone()) {
            ready += 1;
        }
    }
    if ready >= wanted {
        return None;
    }
    let description = format!("service {} has {ready} of {wanted} tasks", spec.name);
    let with_errors = member.tasks.iter().filter(|task| !task.status.err.is_empty());
    Some(match with_errors.max_by_key(|task| task.created_at) {
        Some(task) => Problem::Failed(format!("{description} ({})", task.status.err)),
        None => Problem::Waiting(description),
    })
}

fn keeps_running(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.desired_state == TaskState::Running
}

fn container_problem(member: &ContainerMember, is_stable: Stability<'_>) -> Option<Problem> {
    let name = member.name();
    let state = &member.container.state;
    if !state.running || state.restarting {
        return Some(Problem::Failed(format!(
            "container {name} has exited with code {}",
            state.exit_code
        )));
    }
    // A paused container runs no health check.
    if state.paused {
        return None;
    }
    if let Some(health) = &state.health
        && health.status != "healthy"
    {
        return Some(Problem::Waiting(format!("container {name} is {}", health.status)));
    }
    // A restart keeps the container's ID, so the time of the start is part of the run's ID.
    let run_id = format!("{} {}", member.container.id, state.started_at);
    if is_stable(run_id) {
        None
    } else {
        Some(Problem::Waiting(format!("container {name} is starting")))
    }
}
