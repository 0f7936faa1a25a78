//! Converts nodes.

use shoal_api::types;
use shoal_proto::model::{NodePressure, NodeSpec, NodeState, NodeView, Reachability, Role};

use super::availability::{api_availability, availability};
use super::ca::RootCas;
use super::generic_resource::api_generic_resources;
use super::validation::meta;
use super::volume::api_csi_info;

/// Converts a client's node spec.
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

/// Converts a node to its API form.
#[must_use]
pub fn node(view: NodeView, roots: &RootCas) -> types::Node {
    let node = view.node;
    let api_meta = meta(node.meta);
    let reachability = match view.reachability {
        Reachability::Unknown => types::Reachability::Unknown,
        Reachability::Unreachable => types::Reachability::Unreachable,
        Reachability::Reachable => types::Reachability::Reachable,
    };
    let leader = view.leader;
    let description = node.description;
    let plugin = |plugin: shoal_proto::model::Plugin| types::PluginDescription {
        kind: plugin.kind,
        name: plugin.name,
    };
    types::Node {
        id: node.id.to_string(),
        version: api_meta.version,
        created_at: api_meta.created_at,
        updated_at: api_meta.updated_at,
        spec: types::NodeSpec {
            name: node.spec.name,
            labels: node.spec.labels.into_iter().collect(),
            role: match node.spec.role {
                Role::Worker => types::NodeRole::Worker,
                Role::Manager => types::NodeRole::Manager,
            },
            availability: api_availability(node.spec.availability),
        },
        description: types::NodeDescription {
            csi_info: description.csi.into_iter().map(api_csi_info).collect(),
            hostname: description.hostname,
            platform: types::Platform {
                architecture: description.platform.architecture,
                os: description.platform.os,
            },
            resources: types::Resources {
                nano_cpus: description.resources.nano_cpus,
                memory_bytes: description.resources.memory_bytes,
                generic_resources: api_generic_resources(&description.generic),
            },
            engine: types::EngineDescription {
                engine_version: description.engine_version,
                format_version: description.format_version.0,
                labels: description.engine_labels.into_iter().collect(),
                plugins: description.plugins.into_iter().map(plugin).collect(),
            },
            tls_info: roots.for_node(&description.certificate),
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
            short_of: pressured_resources(node.status.pressure),
        },
        manager_status: node.manager.map(|manager| types::ManagerStatus {
            leader,
            reachability,
            addr: manager.address,
        }),
    }
}

fn pressured_resources(pressure: NodePressure) -> Vec<String> {
    let all = [
        ("processors", pressure.cpu),
        ("memory", pressure.memory),
        ("disk", pressure.disk),
        (types::NodeStatus::DISK_SPACE, pressure.disk_space),
    ];
    all.iter()
        .filter(|(_, is_short)| *is_short)
        .map(|(name, _)| (*name).to_owned())
        .collect()
}
