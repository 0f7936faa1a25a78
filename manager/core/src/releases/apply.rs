//! Applies a release's change to one service: creates, updates or removes it. A release is stored as a *revision*.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, CronState, PortConfig, PublishMode, RestartCondition, RevisionId, RevisionOrigin, Service, ServiceId,
    ServiceSpec, StackRevision, Task, TaskState, UpdateReason, UpdateState, UpdateStatus,
};

use super::canary::UpdateKind;
use super::services::{create_service, update_service};
use crate::ObjectKey;
use crate::objects::secrets::reinstate;
use crate::plan::Step;
use crate::predicates::{has_failed, is_live};
use crate::random::Random;
use crate::reconcile::execute_all;
use crate::rotation::note_returning_secrets;
use crate::store::{Author, PendingState, Tables};
use crate::versions::can_store;

/// Why a service gets a spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Forward,
    /// To the spec of an earlier revision. Jobs, and other commands that have completed, do not run again.
    Rollback,
    /// Like `Rollback`, but to the spec from before this revision and with the service's rollback settings.
    Revert,
}

impl Direction {
    /// Returns the direction in which a revision applies its entries.
    pub(super) fn of(revision: &StackRevision) -> Self {
        if revision.origin == RevisionOrigin::Deploy {
            Self::Forward
        } else {
            Self::Rollback
        }
    }
}

/// Creates or updates a service, with the rights of the revision's author.
pub(super) fn write(
    pending: &mut PendingState,
    random: &mut Random,
    revision: RevisionId,
    spec: &ServiceSpec,
    direction: Direction,
) -> Result<(), ControlError> {
    let name = pending
        .tables()
        .revision(revision)
        .map(|revision| revision.author.clone())
        .unwrap_or_default();
    let author = if name.is_empty() {
        None
    } else {
        Some(Author { name, is_admin: false })
    };
    let request_author = std::mem::replace(&mut pending.author, author);
    let written = write_spec(pending, random, revision, spec, direction);
    pending.author = request_author;
    written
}

/// Stores the spec, and clears `is_held`, which keeps a service from starting tasks while it waits for others.
fn write_spec(
    pending: &mut PendingState,
    random: &mut Random,
    revision: RevisionId,
    spec: &ServiceSpec,
    direction: Direction,
) -> Result<(), ControlError> {
    take_ports(pending, revision, spec, direction);
    let current = pending.tables().service_named(&spec.name).cloned();
    let kind = if direction == Direction::Forward {
        UpdateKind::Forward
    } else {
        UpdateKind::Back
    };
    match &current {
        Some(current) => update_service(pending, random, current.id, current.meta.version, spec.clone(), kind)?,
        None => create_service(pending, random, spec.clone())?,
    };
    if direction != Direction::Forward {
        reinstate(pending, spec);
    }
    let Some(id) = pending.tables().service_named(&spec.name).map(|service| service.id) else {
        return Ok(());
    };
    let is_changed = current
        .as_ref()
        .is_none_or(|current| current.is_held || current.spec != *spec);
    if direction != Direction::Forward && is_changed {
        finish_return(pending, random, id, current.as_deref(), spec, direction);
    } else {
        pending.change(id, |service| service.is_held = false);
    }
    Ok(())
}

/// Clears `is_held` of a service that has returned to the earlier `spec`, and keeps jobs and completed commands from
/// running again. A revert also marks the update as a rollback. `current` is the service before it got `spec`.
fn finish_return(
    pending: &mut PendingState,
    random: &mut Random,
    id: ServiceId,
    current: Option<&Service>,
    spec: &ServiceSpec,
    direction: Direction,
) {
    // A command that has run to completion must not run again. Only format version 13 and later can record that.
    let skips_tasks = current.is_some_and(|current| has_completed(pending.tables(), current, spec))
        && can_store(pending.tables(), FormatVersion::V13);
    let rollback_status = if direction == Direction::Revert {
        current.map(|current| revert_status(pending, &current.spec, spec))
    } else {
        None
    };
    pending.change(id, |service| {
        service.is_held = false;
        if spec.mode.is_job() {
            // A job with this state runs only by its schedule, if it has one, or when it is updated again.
            service.cron_state.get_or_insert_with(CronState::default);
        } else if rollback_status.is_some() && service.canary.is_none() {
            service.update_status = rollback_status;
        }
    });
    if skips_tasks {
        skip_tasks(pending, random, id);
    }
}

/// Returns the update status of a service that a revert takes from the `abandoned` spec to the `earlier` one.
fn revert_status(pending: &PendingState, abandoned: &ServiceSpec, earlier: &ServiceSpec) -> UpdateStatus {
    let mut message = "update rolled back because the stack's release failed".to_owned();
    note_returning_secrets(pending.tables(), abandoned, earlier, &mut message);
    let status = UpdateStatus::new(UpdateState::RollbackStarted, message, pending.now());
    UpdateStatus {
        abandoned_image: abandoned.task.container.image.clone(),
        ..status.caused_by(UpdateReason::Failed)
    }
}

/// Returns whether the service's tasks show that the spec `earlier` runs a command to completion, such as a database
/// migration. Returns false for a job, which the caller handles separately.
fn has_completed(tables: &Tables, service: &Service, earlier: &ServiceSpec) -> bool {
    if earlier.mode.is_job() || earlier.task.restart.condition == RestartCondition::Any {
        return false;
    }
    let wanted = &earlier.task.container;
    let ran_earlier_command = |task: &&Arc<Task>| {
        let container = &task.spec.container;
        let is_same =
            container.image == wanted.image && container.command == wanted.command && container.args == wanted.args;
        is_same && container.env == wanted.env && task.spec_version != service.spec_version
    };
    let tasks = || tables.service_tasks(service.id);
    let evidence = tasks()
        .filter(ran_earlier_command)
        .max_by_key(|task| task.meta.created_at);
    // If the history has lost the tasks that ran the earlier command, the newest task that has not failed shows whether
    // the program is one that ends.
    let evidence = evidence.or_else(|| {
        tasks()
            .filter(|task| !has_failed(task))
            .max_by_key(|task| task.meta.created_at)
    });
    evidence.is_some_and(|task| task.status.state == TaskState::Complete && !has_failed(task))
}

/// Stops the service's tasks, and starts none until its next update.
fn skip_tasks(pending: &mut PendingState, random: &mut Random, id: ServiceId) {
    let now = pending.now();
    let status = UpdateStatus::new(
        UpdateState::Completed,
        "returned to an earlier spec without running it again",
        now,
    );
    let status = UpdateStatus {
        completed_at: Some(now),
        skips_tasks: true,
        ..status
    };
    let live = pending.tables().service_tasks(id).filter(|task| is_live(task));
    let mut steps: Vec<_> = live
        .map(|task| Step::SetDesired {
            task: task.id,
            state: TaskState::Shutdown,
        })
        .collect();
    steps.push(Step::SetUpdateStatus { service: id, status });
    execute_all(pending, random, steps);
}

/// Removes the service with this name, if there is one.
pub(super) fn remove(pending: &mut PendingState, name: &str) {
    if let Some(id) = pending.tables().service_named(name).map(|service| service.id) {
        pending.remove(ObjectKey::Service(id));
    }
}

/// Takes the ports of `spec` from the services that give them up in the same revision, but whose turn comes later.
fn take_ports(pending: &mut PendingState, revision: RevisionId, spec: &ServiceSpec, direction: Direction) {
    let key = |port: &PortConfig| (port.protocol, port.published_port);
    let wanted: BTreeSet<_> = spec
        .endpoint
        .ports
        .iter()
        .filter(|port| port.published_port != 0)
        .map(key)
        .collect();
    if wanted.is_empty() {
        return;
    }
    let uses_ingress = spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress);
    for entry in pending.tables().entries_of(revision) {
        let Some(holder) = pending.tables().service_named(&entry.name) else {
            continue;
        };
        let final_spec = if direction == Direction::Revert {
            &entry.before
        } else {
            &entry.after
        };
        let is_given_up = |port: &PortConfig| {
            // Two host-mode ports can have the same number on different nodes.
            let collides = wanted.contains(&key(port)) && (uses_ingress || port.mode == PublishMode::Ingress);
            let mut final_ports = final_spec.iter().flat_map(|spec| &spec.endpoint.ports);
            collides && !final_ports.any(|kept| key(kept) == key(port))
        };
        let mut held_ports = holder.spec.endpoint.ports.iter().chain(&holder.endpoint.ports);
        if held_ports.any(is_given_up) {
            pending.change(holder.id, |holder| {
                holder.spec.endpoint.ports.retain(|port| !is_given_up(port));
                holder.endpoint.ports.retain(|port| !is_given_up(port));
            });
        }
    }
}
