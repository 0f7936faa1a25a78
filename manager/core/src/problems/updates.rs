//! Reports a service's update or rollback that has paused or is stuck. `releases` reports one that has failed.

use shoal_proto::model::{Rule, Service, UpdateState};

use super::check::Check;
use super::last_failure::LastFailure;
use super::undo::service_rollback;
use super::{releases, rollbacks};
use crate::explain::remedies;
use crate::limits::STUCK_UPDATE;
use crate::predicates::{is_current, is_live, update_state};

pub(super) fn check_pause(check: &mut Check<'_>, failure: LastFailure<'_>) {
    let LastFailure { service, slots, .. } = failure;
    let name = &service.spec.name;
    let kind = match update_state(service) {
        Some(UpdateState::Paused) => "update",
        Some(UpdateState::RollbackPaused) => "rollback",
        _ => return,
    };
    // A restart has nothing to undo. Any task that still fails has a rule of its own.
    let mut live = check.tables.service_tasks(service.id).filter(|task| is_live(task));
    let has_replaced_all = live.all(|task| is_current(check.tables, service, task));
    if has_replaced_all && rollbacks::was_only_restarted(service) {
        return;
    }
    let status = service.update_status.as_ref();
    let cause = status
        .and_then(|status| releases::describe_closed_port(&status.message))
        .unwrap_or_else(|| format!("New tasks failed. {}", failure.describe(check.tables)));
    let advice = failure.advice(check.tables);
    let fix = if update_state(service) == Some(UpdateState::Paused) {
        let rollback = match rollbacks::suspected_release(check.tables, service, check.now) {
            Some(suspicion) => suspicion.fix,
            None => service_rollback(check.tables, service, "the update"),
        };
        // A release whose image could not be fetched has not run yet, so nothing speaks against it.
        if slots.last_failed().is_some_and(remedies::could_not_get_image) {
            format!("{advice} Or give up the release instead. {rollback}")
        } else {
            format!("{rollback} Or keep the release, and repair it instead. {advice}")
        }
    } else {
        format!("{advice} `shoal service update {name}` resumes the rollback.")
    };
    check.add(
        Rule::UpdatePaused,
        &format!("The {kind} of service {name} is paused"),
        &cause,
        &fix,
    );
}

/// Reports an update or a rollback that has stopped creating tasks.
pub(super) fn check_progress(check: &mut Check<'_>, service: &Service) {
    let name = &service.spec.name;
    let Some(status) = &service.update_status else { return };
    if !service.is_changing_tasks() || service.is_held {
        return;
    }
    check.depends_on_time = true;
    let config = if status.state == UpdateState::Updating {
        &service.spec.update
    } else {
        &service.spec.rollback
    };
    let created = check.tables.service_tasks(service.id).map(|task| task.meta.created_at);
    let progressed_at = created.fold(status.started_at, Ord::max);
    if check.now >= progressed_at + config.delay + config.monitor + STUCK_UPDATE {
        let title = format!("The update or rollback of service {name} is stuck");
        let cause = "It has created no task for 30 minutes.";
        let mut fix = format!("Run `shoal explain {name}`.");
        if status.state == UpdateState::Updating {
            fix = format!("{} {fix}", service_rollback(check.tables, service, "the update"));
        }
        check.add(Rule::UpdateStuck, &title, cause, &fix);
    }
}
