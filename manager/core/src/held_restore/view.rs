//! Describes the plan and the progress of a recovery.

use shoal_proto::model::{
    Condition, LostDataState, LostDataView, NodeId, RecoveryView, Service, Task, TaskState, Timestamp,
};

use super::sources::{backup_without, is_restoring, problem, source};
use super::successors;
use crate::limits::RECOVERY_MONITOR;
use crate::names::node_name;
use crate::predicates::{has_run_for, is_live};
use crate::reconcile::readiness::{Readiness, last_failure, readiness};
use crate::reconcile::recovery_hold::{left_out_of_drill, obstacle, refusal};
use crate::store::Tables;
use crate::volumes::{lost, lost_origins};

/// Returns `None` unless the swarm comes from a held restore.
pub(crate) fn view(tables: &Tables, now: Timestamp) -> Option<RecoveryView> {
    let recovery = tables.recovery()?;
    let successors = successors::choose(tables, recovery);
    let name_of = |node: Option<&NodeId>| node.map(|id| node_name(tables, *id)).unwrap_or_default();
    let mut view = RecoveryView {
        mode: recovery.mode,
        began_at: recovery.began_at,
        until: recovery.until,
        successors: Vec::new(),
        data: Vec::new(),
        waiting: Vec::new(),
        left_out: Vec::new(),
    };
    for old in lost_origins::latest(recovery) {
        view.successors
            .push((old.hostname.clone(), name_of(successors.get(&old.id))));
    }
    for data in lost::in_use(tables) {
        let is_missing = data.state == LostDataState::Missing;
        let reason = if is_missing { problem(tables, data) } else { None };
        let record = source(tables, data);
        view.data.push(LostDataView {
            data: data.clone(),
            new_node: name_of(data.target.as_ref().or(successors.get(&data.node))),
            subject: record.map(|record| record.subject()).unwrap_or_default(),
            is_restoring: is_missing && reason.is_none() && is_restoring(tables, data),
            problem: reason.unwrap_or_default(),
            rejected: record.and_then(|record| record.rejected),
            missing_from: record.and_then(|record| backup_without(record, data)),
        });
    }
    for service in tables.services() {
        if let Some(reason) = left_out_of_drill(tables, service) {
            view.left_out.push((service.spec.name.clone(), reason));
        } else if let Some(reason) = refusal(tables, service) {
            // A service in both lists should run, but waiting does not help.
            view.left_out.push((service.spec.name.clone(), reason.clone()));
            view.waiting.push((service.spec.name.clone(), reason));
        } else if let Some(reason) = waiting_reason(tables, service, recovery.began_at, now) {
            view.waiting.push((service.spec.name.clone(), reason));
        }
    }
    Some(view)
}

/// Returns why a service does not run yet. A job only has to be released.
fn waiting_reason(tables: &Tables, service: &Service, since: Timestamp, now: Timestamp) -> Option<String> {
    if tables.is_held_by_recovery(&service.spec) {
        return Some(obstacle(tables, service).unwrap_or_else(|| "starting".to_owned()));
    }
    let is_deployed_later = service.meta.created_at > since;
    if service.spec.mode.is_job() || is_deployed_later {
        return None;
    }
    let failure = last_failure(tables, service, since).map(|failure| failure.reason);
    let is_unproven = |task: &Task| {
        let is_running = is_live(task) && task.status.state == TaskState::Running;
        let is_known_healthy = task.status.was_healthy && failure.is_none();
        is_running && !is_known_healthy && !has_run_for(task, RECOVERY_MONITOR, now)
    };
    if tables.service_tasks(service.id).any(|task| is_unproven(task)) {
        return Some(failure.unwrap_or_else(|| "started; checking that it keeps running".to_owned()));
    }
    match readiness(tables, service, Condition::Healthy) {
        Readiness::Ready => None,
        Readiness::Pending(detail) => Some(failure.unwrap_or(detail)),
        // It may have failed in the old swarm, as a paused update has, so only its new tasks count.
        Readiness::Failed(_) => {
            let live: Vec<_> = tables.service_tasks(service.id).filter(|task| is_live(task)).collect();
            if live.is_empty() {
                return failure;
            }
            let is_starting = live.iter().any(|task| task.status.state != TaskState::Running);
            is_starting.then(|| failure.unwrap_or_else(|| "starting".to_owned()))
        }
    }
}
