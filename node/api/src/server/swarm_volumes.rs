//! Handlers for the volumes of all nodes of a swarm.
//!
//! Several nodes can have a local volume of the same name, and each of those is called a copy. The nodes list the
//! copies that they have, and the managers keep records of the copies that tasks use. The swarm's list combines both.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use shoal_syntax::access::Right;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use super::swarm_usage::references;
use crate::types::{Filters, NodeVolume, NodeVolumes, VolumeRecord};
use crate::{ApiError, Caller};

/// Lists the copies that the caller may see, by node. The parameter `records` adds the managers' records.
pub(super) async fn swarm_volumes(app: &App, call: &Call) -> HandlerResult {
    let params = &call.params;
    let filters = params.filters(&["dangling", "driver", "label", "name", "node"])?;
    filters.allow_values("dangling", &["true", "1", "false", "0"])?;
    let nodes = references(params, "node");
    let has_all_nodes = nodes.is_empty();
    let mut list = app
        .backend
        .swarm_usage
        .swarm_volumes(nodes, params.flag("size"))
        .await?;
    let caller = Caller::current();
    if !caller.rights.has(Right::View, None) {
        for node in &mut list.nodes {
            node.volumes.retain(|volume| caller.has(Right::View, &volume.labels));
            if !node.error.is_empty() {
                node.error = format!("node {} did not list all of its volumes", node.hostname);
            }
        }
    }
    if params.flag("records") {
        match app.backend.swarm_usage.volume_records().await {
            Ok(records) => {
                add_records(&mut list.nodes, records, has_all_nodes);
                list.has_records = true;
            }
            Err(error) => list.records_error = error.message,
        }
    }
    list.nodes
        .retain(|node| filters.matches("node", |value| node.hostname == value || node.node_id == value));
    for node in &mut list.nodes {
        node.volumes.retain(|volume| is_match(&filters, volume));
    }
    response::json(&list)
}

pub(super) async fn node_volumes(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.swarm_usage.node_volumes(call.params.flag("size")).await?)
}

pub(super) async fn list_records(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.swarm_usage.volume_records().await?)
}

pub(super) async fn forget(app: &App, call: &Call) -> HandlerResult {
    let node = node_of_copy(call)?;
    response::json(&app.backend.swarm_usage.forget_volume(call.object(), node).await?)
}

/// Deletes one copy of a stack's volume. Only an administrator can delete one that is in no stack.
pub(super) async fn remove_of_stack(app: &App, call: &Call) -> HandlerResult {
    let stack = call.object();
    let name = call.second_object();
    let caller = Caller::current();
    if !caller.rights.has(Right::Deploy, Some(stack)) {
        let object = format!("stack {}", stack.escape_debug());
        return Err(ApiError::forbidden(Right::Deploy.refusal(&caller.name, &object)));
    }
    let reference = node_of_copy(call)?;
    let measure_sizes = false;
    let list = app
        .backend
        .swarm_usage
        .swarm_volumes(vec![reference.to_owned()], measure_sizes)
        .await?;
    let node = list.nodes.into_iter().next().unwrap_or_default();
    let Some(volume) = node.volumes.iter().find(|volume| volume.name == name) else {
        return Err(if node.error.is_empty() {
            ApiError::not_found(format!("node {} has no volume {name:?}", node.hostname))
        } else {
            ApiError::unavailable(format!("node {} did not list all of its volumes", node.hostname))
        });
    };
    match volume.labels.get("com.docker.stack.namespace") {
        Some(owner) if owner == stack => {}
        Some(_) => {
            return Err(ApiError::invalid_parameter(format!(
                "volume {name:?} belongs to another stack"
            )));
        }
        None => caller.require(Right::Administer, &format!("volume {name:?}, which is in no stack"))?,
    }
    if let Some(container) = volume.containers.first() {
        return Err(ApiError::conflict(format!(
            "container {container} on node {} uses volume {name:?}",
            node.hostname
        )));
    }
    app.backend.swarm_usage.remove_volume_on(name, &node.node_id).await?;
    response::empty(StatusCode::NO_CONTENT)
}

/// Returns the required parameter `node`, which selects one copy of a volume.
pub(super) fn node_of_copy(call: &Call) -> Result<&str, ApiError> {
    match call.params.text("node") {
        "" => Err(ApiError::invalid_parameter(
            "the parameter node is required: give the name or ID of the copy's node",
        )),
        node => Ok(node),
    }
}

/// Attaches each record to its copy, and adds the recorded copies that their node did not list. If `adds_nodes` is set,
/// also adds the nodes that have records but are missing from `nodes`.
fn add_records(nodes: &mut Vec<NodeVolumes>, records: Vec<VolumeRecord>, adds_nodes: bool) {
    let mut by_node: BTreeMap<String, Vec<VolumeRecord>> = BTreeMap::new();
    for record in records {
        by_node.entry(record.node_id.clone()).or_default().push(record);
    }
    for node in nodes.iter_mut() {
        let records = by_node.remove(&node.node_id).unwrap_or_default();
        add_to_node(node, records);
    }
    if !adds_nodes {
        return;
    }
    for (node_id, records) in by_node {
        let hostname = records
            .first()
            .map(|record| record.hostname.clone())
            .unwrap_or_default();
        let mut node = NodeVolumes {
            node_id,
            hostname,
            ..NodeVolumes::default()
        };
        add_to_node(&mut node, records);
        nodes.push(node);
    }
    nodes.sort_by(|left, right| left.hostname.cmp(&right.hostname));
}

/// Attaches a node's records to its volumes. A recorded volume that the node did not list is added as `unlisted`.
fn add_to_node(node: &mut NodeVolumes, records: Vec<VolumeRecord>) {
    let mut by_name: BTreeMap<String, Vec<VolumeRecord>> = BTreeMap::new();
    for record in records {
        by_name.entry(record.name.clone()).or_default().push(record);
    }
    for volume in &mut node.volumes {
        volume.records = by_name.remove(&volume.name).unwrap_or_default();
    }
    for (name, records) in by_name {
        let driver = "local".to_owned();
        node.volumes.push(NodeVolume {
            name,
            driver,
            records,
            unlisted: true,
            ..NodeVolume::default()
        });
    }
    node.volumes.sort_by(|left, right| left.name.cmp(&right.name));
}

fn is_match(filters: &Filters, volume: &NodeVolume) -> bool {
    let is_used = !volume.containers.is_empty() || volume.records.iter().any(|record| record.in_use);
    let volume_driver = volume.driver.trim_end_matches(":latest");
    filters.matches_name("name", &volume.name)
        && filters.matches("driver", |driver| driver.trim_end_matches(":latest") == volume_driver)
        && filters.matches_labels("label", &volume.labels)
        && filters.matches("dangling", |value| matches!(value, "true" | "1") != is_used)
}
