//! Ends the tasks of a service with the label `shoal.stopped`. No other reconciler runs for such a service.
//!
//! The ended tasks stay, with their logs, until the service starts again.

use shoal_proto::model::{Service, TaskState, Timestamp, UpdateState, UpdateStatus};

use super::replicated::remove_all;
use super::restart_policy::is_finished;
use crate::plan::{Plan, Step};
use crate::predicates::is_live;
use crate::store::Tables;

pub(crate) fn decide(tables: &Tables, service: &Service, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let is_job = service.spec.mode.is_job();
    for (_, tasks) in tables.service_slots(service.id) {
        if plan.is_full() {
            break;
        }
        let has_failed = tasks
            .last()
            .is_some_and(|task| task.status.state != TaskState::Complete);
        if !is_job && has_failed && is_finished(service, &tasks) {
            // The slot has failed and will not be restarted. Remove its tasks, or it would stay empty when the service
            // starts again.
            remove_all(&tasks, &mut plan);
            continue;
        }
        for task in tasks.iter().filter(|task| is_live(task)) {
            let is_completed_job = is_job && task.status.state == TaskState::Complete;
            if task.status.state < TaskState::Assigned {
                plan.push(Step::SetDesired {
                    task: task.id,
                    state: TaskState::Remove,
                });
            } else if !is_completed_job {
                plan.push(Step::SetDesired {
                    task: task.id,
                    state: TaskState::Shutdown,
                });
            }
        }
    }
    if service.is_updating() {
        let status = UpdateStatus::new(UpdateState::Completed, "update completed: the service is stopped", now);
        plan.push(Step::SetUpdateStatus {
            service: service.id,
            status,
        });
    }
    plan
}
