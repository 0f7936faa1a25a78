//! Resolves a user's reference to an object: an ID, a name, or an unambiguous ID prefix.

use std::sync::Arc;

use shoal_proto::model::{
    ControlError, ControlErrorKind, Move, MoveSubject, Network, Node, NodeState, SecretOrConfig, SecretOrConfigKind,
    Service, ServiceMode, Task, Volume,
};

use crate::names::{node_name, truncate_middle};
use crate::predicates::is_live;
use crate::store::Tables;

pub(crate) fn find_service<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Service>, ControlError> {
    let exact = reference.parse().ok().and_then(|id| tables.service(id));
    let named = || tables.service_named(reference);
    match exact.or_else(named) {
        Some(service) => Ok(service),
        None => by_prefix(
            "service",
            reference,
            tables.services().map(|service| (service.id.to_string(), service)),
        ),
    }
}

pub(crate) fn find_network<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Network>, ControlError> {
    let exact = reference.parse().ok().and_then(|id| tables.network(id));
    let named = || tables.network_named(reference);
    match exact.or_else(named) {
        Some(network) => Ok(network),
        None => by_prefix(
            "network",
            reference,
            tables.networks().map(|network| (network.id.to_string(), network)),
        ),
    }
}

pub(crate) fn find_secret_or_config<'a>(
    tables: &'a Tables,
    kind: SecretOrConfigKind,
    reference: &str,
) -> Result<&'a Arc<SecretOrConfig>, ControlError> {
    let exact = reference
        .parse()
        .ok()
        .and_then(|id| tables.secret_or_config(id))
        .filter(|object| object.kind == kind);
    let named = || tables.secret_or_config_named(kind, reference);
    match exact.or_else(named) {
        Some(object) => Ok(object),
        None => {
            let all = tables.secrets_and_configs().filter(|object| object.kind == kind);
            by_prefix(
                &kind.to_string(),
                reference,
                all.map(|object| (object.id.to_string(), object)),
            )
        }
    }
}

/// Finds a cluster volume by its ID or name. ID prefixes do not match, because the name of a local volume must never
/// resolve to an unrelated cluster volume.
pub(crate) fn find_volume<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Volume>, ControlError> {
    let exact = reference.parse().ok().and_then(|id| tables.volume(id));
    let named = || {
        tables
            .volumes_by_source(reference)
            .find(|volume| volume.spec.name == reference)
    };
    let unknown = || {
        ControlError::new(
            ControlErrorKind::NotFound,
            truncate_middle(format!("get {reference}: no such volume")),
        )
    };
    exact.or_else(named).ok_or_else(unknown)
}

/// Like `find_node_strictly`, but if several nodes have the name and only one of them is not down, returns that one. A
/// host that has rejoined the swarm leaves such a down node behind.
pub(crate) fn find_node<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Node>, ControlError> {
    find_node_strictly(tables, reference).or_else(|error| {
        let mut live = tables
            .nodes()
            .filter(|node| has_name(node, reference) && node.status.state != NodeState::Down);
        match (live.next(), live.next()) {
            (Some(node), None) => Ok(node),
            _ => Err(error),
        }
    })
}

fn has_name(node: &Node, name: &str) -> bool {
    node.description.hostname == name || node.spec.name == name
}

/// Finds a node by its ID, its hostname, the name in its spec, or an ID prefix. Fails if several nodes have the name.
pub(crate) fn find_node_strictly<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Node>, ControlError> {
    if let Some(node) = reference.parse().ok().and_then(|id| tables.node(id)) {
        return Ok(node);
    }
    let named: Vec<_> = tables.nodes().filter(|node| has_name(node, reference)).collect();
    match named.as_slice() {
        [node] => Ok(node),
        [] => by_prefix(
            "node",
            reference,
            tables.nodes().map(|node| (node.id.to_string(), node)),
        ),
        several => Err(ambiguous("node", reference, several.len())),
    }
}

pub(crate) fn find_task<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Task>, ControlError> {
    if let Some(task) = reference.parse().ok().and_then(|id| tables.task(id)) {
        return Ok(task);
    }
    match tables.tasks().find(|task| task.name() == reference) {
        Some(task) => Ok(task),
        None => by_prefix(
            "task",
            reference,
            tables.tasks().map(|task| (task.id.to_string(), task)),
        ),
    }
}

/// Like `find_task`, but also accepts `service.slot`. That selects the slot's live task, or else its newest one.
pub(crate) fn find_task_in_slot<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Task>, ControlError> {
    let direct_match = find_task(tables, reference);
    if direct_match.is_ok() {
        return direct_match;
    }
    let Some((service, slot)) = reference.rsplit_once('.') else {
        return direct_match;
    };
    let Some(service) = tables.service_named(service) else {
        return direct_match;
    };
    let is_in_slot = |task: &&Arc<Task>| match task.slot {
        // A global service's task has slot number 0, and is named after its node instead.
        0 => task
            .node
            .is_some_and(|node| node.to_string() == slot || node_name(tables, node) == slot),
        _ => task.display_slot().to_string() == slot,
    };
    let tasks = tables.service_tasks(service.id).filter(is_in_slot);
    match tasks.max_by_key(|task| (is_live(task), task.meta.created_at, task.id)) {
        Some(task) => Ok(task),
        None => direct_match,
    }
}

/// Finds the newest move of the container, service or slot with this name, or else a move by its ID prefix.
pub(crate) fn find_move<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Move>, ControlError> {
    let is_named = |object: &&Arc<Move>| match &object.subject {
        MoveSubject::Container { name, .. } => name == reference,
        MoveSubject::Task { service_name, slot, .. } => {
            service_name == reference
                || format!("{service_name}.{slot}") == reference
                || object.subject.has_member(reference)
        }
    };
    let named = tables.moves().filter(is_named);
    match named.max_by_key(|object| object.meta.created_at) {
        Some(object) => Ok(object),
        None => by_prefix(
            "move",
            reference,
            tables.moves().map(|object| (object.id.to_string(), object)),
        ),
    }
}

/// Finds the only object whose ID begins with `reference`. `all` has each object with its ID, and `kind` is for errors.
pub(crate) fn by_prefix<'a, T>(
    kind: &str,
    reference: &str,
    all: impl Iterator<Item = (String, &'a Arc<T>)>,
) -> Result<&'a Arc<T>, ControlError> {
    let candidates: Vec<&Arc<T>> = all
        .filter(|(id, _)| !reference.is_empty() && id.starts_with(reference))
        .map(|(_, object)| object)
        .collect();
    match candidates.as_slice() {
        [object] => Ok(object),
        [] => Err(ControlError::new(
            ControlErrorKind::NotFound,
            truncate_middle(format!("{kind} {reference} not found")),
        )),
        several => Err(ambiguous(kind, reference, several.len())),
    }
}

fn ambiguous(kind: &str, reference: &str, count: usize) -> ControlError {
    let text = format!("{kind} {reference} is ambiguous ({count} matches found): use a longer ID prefix");
    ControlError::new(ControlErrorKind::Ambiguous, truncate_middle(text))
}

/// Resolves a reference to a service and a slot number. The reference names a task, a slot, or a service with only one
/// slot. A service with a *home* may have several: all its slots stay on that one node, so any of them stands for all.
pub(crate) fn find_slot<'a>(tables: &'a Tables, reference: &str) -> Result<(&'a Arc<Service>, u64), ControlError> {
    let service = match find_service(tables, reference) {
        Ok(service) => service,
        Err(service_error) => return find_named_slot(tables, reference, service_error),
    };
    let mut slots = tables
        .service_tasks(service.id)
        .filter(|task| is_live(task))
        .map(|task| task.slot);
    let first_slot = slots.next().unwrap_or(1);
    if matches!(service.spec.mode, ServiceMode::Replicated { .. })
        && !service.spec.has_home()
        && slots.any(|slot| slot != first_slot)
    {
        let name = &service.spec.name;
        let text = format!("service {name} has several replicas: name one, such as {name}.{first_slot}");
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    Ok((service, first_slot))
}

/// Resolves `SERVICE.SLOT` or a task, after the lookup of `reference` as a service has failed with `service_error`.
fn find_named_slot<'a>(
    tables: &'a Tables,
    reference: &str,
    service_error: ControlError,
) -> Result<(&'a Arc<Service>, u64), ControlError> {
    // A slot that was scaled away has no task, so look for it in the volume records first.
    if let (name, Some(slot)) = split_slot(reference)
        && let Some(service) = tables.service_named(name)
        && tables.slot_volume_records(name, slot).next().is_some()
    {
        return Ok((service, slot));
    }
    let task = match find_task_in_slot(tables, reference) {
        Ok(task) => task,
        Err(task_error) if reference.contains('.') => return Err(task_error),
        // A reference without a dot was probably meant as a service.
        Err(_) => return Err(service_error),
    };
    let service = find_service(tables, &task.service.to_string())?;
    Ok((service, task.slot))
}

/// Splits `SERVICE[.SLOT]`.
pub(crate) fn split_slot(reference: &str) -> (&str, Option<u64>) {
    if let Some((name, suffix)) = reference.rsplit_once('.')
        && let Ok(slot) = suffix.parse()
    {
        return (name, Some(slot));
    }
    (reference, None)
}
