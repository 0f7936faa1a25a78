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
        let newest_has_completed = tasks
            .last()
            .is_some_and(|task| task.status.state == TaskState::Complete);
        // `is_finished` means that the newest task has exited on its own, and the restart policy forbids a replacement.
        let has_failed_for_good = !is_job && !newest_has_completed && is_finished(service, &tasks);
        if has_failed_for_good {
            // While the failed tasks are on record, the slot gets no new task, even when the service starts again.
            // Removing them gives the slot a fresh start.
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
