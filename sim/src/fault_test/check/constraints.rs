//! Evaluates placement constraints independently of the managers' parser.

use shoal_proto::model::{Node, Role};

/// Returns whether the node satisfies all constraints. It supports only the few that the test clients use.
pub(super) fn satisfies_all(constraints: &[String], node: &Node) -> bool {
    constraints.iter().all(|text| {
        let (key, value, equal) = match (text.split_once("=="), text.split_once("!=")) {
            (Some((key, value)), _) => (key.trim(), value.trim(), true),
            (None, Some((key, value))) => (key.trim(), value.trim(), false),
            (None, None) => return false,
        };
        let found = match key {
            "node.role" if node.role == Role::Manager => "manager",
            "node.role" => "worker",
            "node.hostname" => &node.description.hostname,
            "node.platform.os" => &node.description.platform.os,
            "node.labels.zone" => node.spec.labels.get("zone").map_or("", String::as_str),
            "engine.labels.disk" => node.description.engine_labels.get("disk").map_or("", String::as_str),
            "engine.labels.rack" => node.description.engine_labels.get("rack").map_or("", String::as_str),
            _ => return false,
        };
        (found == value) == equal
    })
}
