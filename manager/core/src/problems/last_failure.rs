//! Describes a service's last failed task, and chooses its fix among those of `task_fixes`.

use shoal_proto::model::{LoggedError, RevisionState, Service, StackRevision, Task, UpdateState};

use super::check::sentence;
use super::dependencies::Dependencies;
use super::slots::{Slots, describe_failure, describe_final_exit};
use super::spec_changes::has_other_tasks;
use super::{rollbacks, task_fixes};
use crate::explain::remedies;
use crate::predicates::{last_logged_error, update_state};
use crate::reconcile::restart_policy::is_finished;
use crate::store::{Slot, Tables};
use crate::volumes::advice::for_failing_slot;

#[derive(Clone, Copy)]
pub(super) struct LastFailure<'a> {
    pub(super) service: &'a Service,
    pub(super) slots: &'a Slots<'a>,
    pub(super) dependencies: &'a Dependencies<'a>,
}

impl LastFailure<'_> {
    /// Describes the last failed task, or returns an empty string if there is none.
    pub(super) fn describe(&self, tables: &Tables) -> String {
        let Some(task) = self.slots.last_failed() else {
            return String::new();
        };
        let failure = describe_failure(tables, task);
        if self.is_final(tables, task) {
            return format!("{failure} {}", describe_final_exit(task));
        }
        failure
    }

    /// Returns the fix for the last failed task.
    pub(super) fn advice(&self, tables: &Tables) -> String {
        let spec = &self.service.spec;
        let Some(task) = self.slots.last_failed() else {
            return logs_advice(&spec.name);
        };
        let mut advice = remedies::for_task(spec, task)
            .map(|remedy| sentence(&remedy))
            .or_else(|| task_fixes::on_node(tables, task))
            .or_else(|| task_fixes::for_rejected(tables, spec, task))
            .unwrap_or_else(|| self.exit_advice(tables, task));
        if let Some(overlap) = task_fixes::for_overlap(tables, spec, task) {
            advice = format!("{advice} {overlap}");
        }
        if self.is_final(tables, task) {
            return task_fixes::with_restart(spec, task, &advice);
        }
        // The rules for jobs and paused updates add their own commands for a retry.
        let is_paused = matches!(
            update_state(self.service),
            Some(UpdateState::Paused | UpdateState::RollbackPaused)
        );
        if spec.mode.is_job() || (is_paused && !rollbacks::was_only_restarted(self.service)) {
            return advice;
        }
        task_fixes::with_end_of_backoff(spec, &advice)
    }

    /// Returns whether the program rejects its configuration, although it passed an atomic release with the same settings.
    /// The file has then changed since that release.
    pub(super) fn follows_edited_file(&self, tables: &Tables) -> bool {
        let spec = &self.service.spec;
        let error = self.slots.last_failed().and_then(last_logged_error);
        let Some(stack) = spec.stack() else { return false };
        let has_passed = |revision: &StackRevision| {
            let released = tables
                .entry_named(revision.id, &spec.name)
                .and_then(|entry| entry.after.as_deref());
            let is_alike = released.is_some_and(|released| !has_other_tasks(released, spec));
            is_alike && revision.policy.is_atomic && revision.state == RevisionState::Succeeded
        };
        error == Some(LoggedError::Configuration)
            && tables
                .stack_revisions(stack)
                .iter()
                .any(|revision| has_passed(revision))
    }

    /// Returns whether the task should keep running, but its restart policy does not replace it.
    fn is_final(&self, tables: &Tables, task: &Task) -> bool {
        let slot = tables.slot_tasks((self.service.id, Slot::of(task)));
        let is_newest = slot.last().is_some_and(|newest| newest.id == task.id);
        is_newest && !self.service.spec.mode.is_job() && is_finished(self.service, &slot)
    }

    /// Returns the fix for a task whose container has exited or could not be started.
    fn exit_advice(&self, tables: &Tables, task: &Task) -> String {
        let service = self.service;
        let servers = self.dependencies.servers_of(service);
        let mut advice = task_fixes::for_failed(tables, &service.spec, task, &servers);
        if is_routed(tables, service) && task.status.exit.is_some() && last_logged_error(task).is_none() {
            advice = format!("{advice} {}", task_fixes::for_fatal_request(&service.spec.name));
        }
        let may_be_worker =
            !service.spec.mode.is_job() && tables.route_spec(service.id).is_none() && !servers.is_empty();
        if may_be_worker && last_logged_error(task).is_none() && task.status.exit.is_some_and(|exit| exit.code == 1) {
            advice += " If it reads a queue, one bad message may end it at each start; then set the first one aside.";
        }
        let further = [remedies::more_processes(&service.spec), for_failing_slot(tables, task)];
        for remedy in further.into_iter().flatten() {
            advice = format!("{advice} {}", sentence(&remedy));
        }
        advice
    }
}

/// Returns whether a route sends requests to the service's tasks, and its host is not paused.
pub(super) fn is_routed(tables: &Tables, service: &Service) -> bool {
    let mut routes = tables
        .route_spec(service.id)
        .into_iter()
        .flat_map(|spec| spec.to_tasks());
    routes.any(|route| tables.host_pause(&route.host).is_none())
}

fn logs_advice(name: &str) -> String {
    format!("Run `shoal service ps --no-trunc {name}` and `shoal service logs {name}`.")
}
