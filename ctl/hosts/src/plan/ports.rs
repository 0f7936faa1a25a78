//! Finds the ports of an existing swarm, or chooses those of a new one.

use std::net::SocketAddr;
use std::ops::Range;

use shoal_api::types::Node;

use super::request::{ExistingSwarm, SetupRequest, Takeover};
use crate::firewall::{DATA_PORT, NODE_PORT, SwarmPorts};

/// The data path ports that are believed if a swarm reports them. Any other value stands for the default.
const PLAUSIBLE_DATA_PORTS: Range<u16> = 1024..u16::MAX;

/// The data path port of a swarm that runs beside Docker's swarm during a migration.
const DATA_PORT_BESIDE_DOCKER: u16 = DATA_PORT + 10;
/// Replaces [`DATA_PORT_BESIDE_DOCKER`] if Docker's own data path port is too close to that.
const SECOND_DATA_PORT_BESIDE_DOCKER: u16 = DATA_PORT + 20;
/// How many adjacent ports Shoal uses around its data path port.
const DATA_PORT_SPAN: u16 = 5;

/// Returns the ports of the swarm, or those that a new one gets.
pub(crate) fn swarm_ports(request: &SetupRequest, existing: Option<&ExistingSwarm>) -> SwarmPorts {
    match (existing, &request.takeover) {
        (Some(existing), _) => of_existing_swarm(existing),
        (None, Some(takeover)) => beside_docker(takeover),
        (None, None) => SwarmPorts::default(),
    }
}

/// Returns the port on which a manager listens. Workers do not report theirs.
pub(crate) fn listening_port(node: &Node) -> Option<u16> {
    let address: SocketAddr = node.manager_status.as_ref()?.addr.parse().ok()?;
    Some(address.port())
}

fn of_existing_swarm(swarm: &ExistingSwarm) -> SwarmPorts {
    let node = swarm.nodes.iter().find_map(listening_port).unwrap_or(NODE_PORT);
    let data = match u16::try_from(swarm.cluster.data_path_port) {
        Ok(port) if PLAUSIBLE_DATA_PORTS.contains(&port) => port,
        Ok(_) | Err(_) => DATA_PORT,
    };
    SwarmPorts { node, data }
}

/// Avoids the ports of Docker's swarm. Both systems number their VXLAN networks alike, so they cannot share a port.
fn beside_docker(takeover: &Takeover) -> SwarmPorts {
    let Some(docker_data_port) = takeover.data_port else {
        return SwarmPorts::default();
    };
    let data = if docker_data_port.abs_diff(DATA_PORT_BESIDE_DOCKER) < DATA_PORT_SPAN {
        SECOND_DATA_PORT_BESIDE_DOCKER
    } else {
        DATA_PORT_BESIDE_DOCKER
    };
    let docker_node_ports: Vec<u16> = takeover.nodes.iter().filter_map(listening_port).collect();
    let node = (NODE_PORT + 1..u16::MAX)
        .find(|port| !docker_node_ports.contains(port))
        .unwrap_or(NODE_PORT);
    SwarmPorts { node, data }
}
