//! What people write for an object: its id, its name, or an unambiguous prefix of its id.

use std::sync::Arc;

use shoal_proto::model::{ControlError, ControlErrorKind, Network, Node, Payload, PayloadKind, Service, Task, Volume};

use crate::admit::brief;
use crate::deciders::condition::{is_live, node_name};
use crate::store::Tables;

pub(crate) fn find_service<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Service>, ControlError> {
    let exact = reference.parse().ok().and_then(|id| tables.service(id));
    let named = || tables.service_named(reference);
    match exact.or_else(named) {
        Some(service) => Ok(service),
        None => by_prefix("service", reference, tables.services().map(|it| (it.id.to_string(), it))),
    }
}

pub(crate) fn find_network<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Network>, ControlError> {
    let exact = reference.parse().ok().and_then(|id| tables.network(id));
    let named = || tables.network_named(reference);
    match exact.or_else(named) {
        Some(network) => Ok(network),
        None => by_prefix("network", reference, tables.networks().map(|it| (it.id.to_string(), it))),
    }
}

pub(crate) fn find_payload<'a>(
    tables: &'a Tables,
    kind: PayloadKind,
    reference: &str,
) -> Result<&'a Arc<Payload>, ControlError> {
    let exact = reference.parse().ok().and_then(|id| tables.payload(id)).filter(|payload| payload.kind == kind);
    let named = || tables.payload_named(kind, reference);
    match exact.or_else(named) {
        Some(payload) => Ok(payload),
        None => {
            let all = tables.payloads().filter(|payload| payload.kind == kind);
            by_prefix(&kind.to_string(), reference, all.map(|it| (it.id.to_string(), it)))
        }
    }
}

/// Not by a prefix: a name that a host's own volume had must not come to mean another's data.
pub(super) fn find_volume<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Volume>, ControlError> {
    let exact = reference.parse().ok().and_then(|id| tables.volume(id));
    let named = || tables.volumes_called(reference).find(|volume| volume.spec.name == reference);
    let unknown = || ControlError::new(ControlErrorKind::NotFound, brief(format!("get {reference}: no such volume")));
    exact.or_else(named).ok_or_else(unknown)
}

/// A node's name is its host's, unless it was given one; several may have the same.
pub(crate) fn find_node<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Node>, ControlError> {
    if let Some(node) = reference.parse().ok().and_then(|id| tables.node(id)) {
        return Ok(node);
    }
    let is_named = |node: &&Arc<Node>| node.description.hostname == reference || node.spec.name == reference;
    let named: Vec<_> = tables.nodes().filter(is_named).collect();
    match named.as_slice() {
        [node] => Ok(node),
        [] => by_prefix("node", reference, tables.nodes().map(|it| (it.id.to_string(), it))),
        several => Err(ambiguous("node", reference, several.len())),
    }
}

pub(crate) fn find_task<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Task>, ControlError> {
    if let Some(task) = reference.parse().ok().and_then(|id| tables.task(id)) {
        return Ok(task);
    }
    match tables.tasks().find(|task| task.name() == reference) {
        Some(task) => Ok(task),
        None => by_prefix("task", reference, tables.tasks().map(|it| (it.id.to_string(), it))),
    }
}

/// Also by `service.slot`: the last task that was made there, or the one that is wanted.
pub(crate) fn find_task_in_slot<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Task>, ControlError> {
    let found = find_task(tables, reference);
    let Some((service, place)) = reference.rsplit_once('.').filter(|_| found.is_err()) else { return found };
    let Some(service) = tables.service_named(service) else { return found };
    let is_there = |task: &&Arc<Task>| match task.slot {
        0 => task.node.is_some_and(|node| node.to_string() == place || node_name(tables, node) == place),
        _ => task.shown_slot().to_string() == place,
    };
    let tasks = tables.service_tasks(service.id).filter(is_there);
    tasks.max_by_key(|task| (is_live(task), task.meta.created_at, task.id)).map_or(found, Ok)
}

fn by_prefix<'a, T>(
    kind: &str,
    reference: &str,
    all: impl Iterator<Item = (String, &'a Arc<T>)>,
) -> Result<&'a Arc<T>, ControlError> {
    let fits: Vec<&Arc<T>> =
        all.filter(|(id, _)| !reference.is_empty() && id.starts_with(reference)).map(|(_, object)| object).collect();
    match fits.as_slice() {
        [object] => Ok(object),
        [] => Err(ControlError::new(ControlErrorKind::NotFound, brief(format!("{kind} {reference} not found")))),
        several => Err(ambiguous(kind, reference, several.len())),
    }
}

fn ambiguous(kind: &str, reference: &str, count: usize) -> ControlError {
    let text = format!("{kind} {reference} is ambiguous ({count} matches found): write more of its ID");
    ControlError::new(ControlErrorKind::Ambiguous, brief(text))
}
