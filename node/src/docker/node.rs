//! Nodes.

use shoal_api::types;
use shoal_proto::model::{NodeSpec, NodeState, NodeView, Reachability, Role, Shortage};

use super::authority::Roots;
use super::availability::{availability, shown_availability};
use super::generic::shown_generic;
use super::volume::shown_csi;
use super::word::meta;

/// What a client wants of a node.
#[must_use]
pub fn node_spec(spec: types::NodeSpec) -> NodeSpec {
    NodeSpec {
        name: spec.name,
        labels: spec.labels.into_iter().collect(),
        role: match spec.role {
            types::NodeRole::Worker => Role::Worker,
            types::NodeRole::Manager => Role::Manager,
        },
        availability: availability(spec.availability),
    }
}

/// A node as Docker shows it.
#[must_use]
pub fn node(view: NodeView, roots: &Roots) -> types::Node {
    let node = view.node;
    let shown = meta(node.meta);
    let reachability = match view.reachability {
        Reachability::Unknown => types::Reachability::Unknown,
        Reachability::Unreachable => types::Reachability::Unreachable,
        Reachability::Reachable => types::Reachability::Reachable,
    };
    let leader = view.leader;
    let description = node.description;
    let plugin = |plugin: shoal_proto::model::Plugin| types::PluginDescription { kind: plugin.kind, name: plugin.name };
    types::Node {
        id: node.id.to_string(),
        version: shown.version,
        created_at: shown.created_at,
        updated_at: shown.updated_at,
        spec: types::NodeSpec {
            name: node.spec.name,
            labels: node.spec.labels.into_iter().collect(),
            role: match node.spec.role {
                Role::Worker => types::NodeRole::Worker,
                Role::Manager => types::NodeRole::Manager,
            },
            availability: shown_availability(node.spec.availability),
        },
        description: types::NodeDescription {
            csi_info: description.csi.into_iter().map(shown_csi).collect(),
            hostname: description.hostname,
            platform: types::Platform { architecture: description.platform.architecture, os: description.platform.os },
            resources: types::Resources {
                nano_cpus: description.resources.nano_cpus,
                memory_bytes: description.resources.memory_bytes,
                generic_resources: shown_generic(&description.generic),
            },
            engine: types::EngineDescription {
                engine_version: description.engine_version,
                format_version: description.format_version.0,
                labels: description.engine_labels.into_iter().collect(),
                plugins: description.plugins.into_iter().map(plugin).collect(),
            },
            tls_info: roots.of_node(&description.certificate),
        },
        status: types::NodeStatus {
            state: match node.status.state {
                NodeState::Unknown => types::NodeState::Unknown,
                NodeState::Down => types::NodeState::Down,
                NodeState::Ready => types::NodeState::Ready,
                NodeState::Disconnected => types::NodeState::Disconnected,
            },
            message: node.status.message,
            addr: node.status.address,
            short_of: short_of(node.status.shortage),
        },
        manager_status: node.manager.map(|manager| types::ManagerStatus {
            leader,
            reachability,
            addr: manager.address,
        }),
    }
}

fn short_of(shortage: Shortage) -> Vec<String> {
    let all = [("processors", shortage.processors), ("memory", shortage.memory), ("disk", shortage.disk)];
    all.iter().filter(|(_, is_short)| *is_short).map(|(name, _)| (*name).to_owned()).collect()
}
