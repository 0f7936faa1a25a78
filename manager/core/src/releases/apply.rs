//! Gives one service of a revision a spec, or removes it.

use shoal_collections::SortedSet;
use shoal_proto::model::{
    ControlError, CronState, PortConfig, PublishMode, RevisionId, RevisionOrigin, ServiceSpec, StackRevision,
    UpdateReason, UpdateState, UpdateStatus,
};

use super::canary::UpdateKind;
use super::services::{create_service, update_service};
use crate::ObjectKey;
use crate::objects::secrets::reinstate;
use crate::random::Random;
use crate::rotation::note_returning_secrets;
use crate::store::{Author, PendingState};

/// Why a service gets a spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Forward,
    /// To the spec of an earlier revision. Jobs do not run.
    Rollback,
    /// Like `Rollback`, but to the spec from before this revision and with the service's rollback settings.
    Revert,
}

impl Direction {
    /// Returns the direction in which a revision applies its entries.
    pub(super) fn of(revision: &StackRevision) -> Self {
        if revision.origin == RevisionOrigin::Deploy { Self::Forward } else { Self::Rollback }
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
    let name = pending.tables().revision(revision).map(|revision| revision.author.clone()).unwrap_or_default();
    let author = if name.is_empty() { None } else { Some(Author { name, is_admin: false }) };
    let outer = std::mem::replace(&mut pending.author, author);
    let written = write_spec(pending, random, revision, spec, direction);
    pending.author = outer;
    written
}

fn write_spec(
    pending: &mut PendingState,
    random: &mut Random,
    revision: RevisionId,
    spec: &ServiceSpec,
    direction: Direction,
) -> Result<(), ControlError> {
    take_ports(pending, revision, spec, direction);
    let current = pending.tables().service_named(&spec.name).cloned();
    let kind = if direction == Direction::Forward { UpdateKind::Forward } else { UpdateKind::Back };
    match &current {
        Some(current) => update_service(pending, random, (current.id, current.meta.version), spec.clone(), kind)?,
        None => create_service(pending, random, spec.clone())?,
    };
    if direction != Direction::Forward {
        reinstate(pending, spec);
    }
    let Some(id) = pending.tables().service_named(&spec.name).map(|service| service.id) else { return Ok(()) };
    let now = pending.now();
    let mut message = "update rolled back because the stack's release failed".to_owned();
    if direction == Direction::Revert
        && let Some(current) = &current
    {
        note_returning_secrets(pending.tables(), &current.spec, spec, &mut message);
    }
    let is_changed = current.as_ref().is_none_or(|current| current.is_held || current.spec != *spec);
    pending.change(id, |service| {
        service.is_held = false;
        if direction == Direction::Forward || !is_changed {
            return;
        }
        if spec.mode.is_job() {
            // A job with this state runs only by its schedule, if it has one, or when it is updated again.
            service.cron_state.get_or_insert_with(CronState::default);
        } else if let (Direction::Revert, Some(current)) = (direction, current)
            && service.canary.is_none()
        {
            let status = UpdateStatus::new(UpdateState::RollbackStarted, message, now).caused_by(UpdateReason::Failed);
            service.update_status =
                Some(UpdateStatus { abandoned_image: current.spec.task.container.image.clone(), ..status });
        }
    });
    Ok(())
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
    let wanted: SortedSet<_> = spec.endpoint.ports.iter().filter(|port| port.published_port != 0).map(key).collect();
    if wanted.is_empty() {
        return;
    }
    let uses_ingress = spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress);
    for entry in pending.tables().entries_of(revision) {
        let Some(holder) = pending.tables().service_named(&entry.name) else { continue };
        let target = if direction == Direction::Revert { &entry.before } else { &entry.after };
        let is_given_up = |port: &PortConfig| {
            wanted.contains(&key(port))
                && (uses_ingress || port.mode == PublishMode::Ingress)
                && !target.iter().flat_map(|spec| &spec.endpoint.ports).any(|kept| key(kept) == key(port))
        };
        if holder.spec.endpoint.ports.iter().chain(&holder.endpoint.ports).any(is_given_up) {
            pending.change(holder.id, |holder| {
                holder.spec.endpoint.ports.retain(|port| !is_given_up(port));
                holder.endpoint.ports.retain(|port| !is_given_up(port));
            });
        }
    }
}
