//! Predicts which nodes a service's placement constraints allow. The managers have the last word, so a constraint that
//! this module does not know allows every node.

use shoal_api::types::{Node, NodeRole, ServiceSpec};

/// Returns whether no placement constraint of the service is known to exclude the node.
#[must_use]
pub fn allow(spec: &ServiceSpec, node: &Node) -> bool {
    let Some(placement) = &spec.task_template.placement else {
        return true;
    };
    placement.constraints.iter().all(|constraint| {
        if let Some((key, value)) = constraint.split_once("==") {
            has_value(node, key, value) != Some(false)
        } else if let Some((key, value)) = constraint.split_once("!=") {
            has_value(node, key, value) != Some(true)
        } else {
            true
        }
    })
}

/// Returns `None` for an unknown key.
fn has_value(node: &Node, key: &str, value: &str) -> Option<bool> {
    let matches = |actual: &str| actual.eq_ignore_ascii_case(value.trim());
    let key = key.trim();
    if let Some(label) = key.strip_prefix("node.labels.") {
        return Some(node.spec.labels.get(label).is_some_and(|actual| matches(actual)));
    }
    if let Some(label) = key.strip_prefix("engine.labels.") {
        let labels = &node.description.engine.labels;
        return Some(labels.get(label).is_some_and(|actual| matches(actual)));
    }
    match key.to_ascii_lowercase().as_str() {
        "node.id" => Some(matches(&node.id)),
        "node.hostname" => Some(matches(&node.description.hostname)),
        "node.role" if node.spec.role == NodeRole::Manager => Some(matches("manager")),
        "node.role" => Some(matches("worker")),
        _ => None,
    }
}
