//! Predicts which nodes a service's placement constraints allow. The managers have the last word, so a constraint that
//! this module does not know decides nothing: [`allow`] counts it as met, and [`certainly_allow`] as unmet.

use shoal_api::types::{Node, NodeRole, ServiceSpec};

/// Returns whether no placement constraint of the service is known to exclude the node.
#[must_use]
pub fn allow(spec: &ServiceSpec, node: &Node) -> bool {
    constraints(spec)
        .iter()
        .all(|constraint| is_met(constraint, node) != Some(false))
}

/// Returns whether the node is known to meet every placement constraint of the service.
#[must_use]
pub fn certainly_allow(spec: &ServiceSpec, node: &Node) -> bool {
    constraints(spec)
        .iter()
        .all(|constraint| is_met(constraint, node) == Some(true))
}

fn constraints(spec: &ServiceSpec) -> &[String] {
    match &spec.task_template.placement {
        Some(placement) => &placement.constraints,
        None => &[],
    }
}

/// Returns `None` for an unknown key or operator.
fn is_met(constraint: &str, node: &Node) -> Option<bool> {
    if let Some((key, value)) = constraint.split_once("==") {
        return has_value(node, key, value);
    }
    let (key, value) = constraint.split_once("!=")?;
    has_value(node, key, value).map(|is_equal| !is_equal)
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
