//! Builds the details of a network inspect response: the services and tasks on the network, its peer nodes, and this
//! node's containers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_api::types;
use shoal_engine::ContainerView;
use shoal_network::ContainerInterface;
use shoal_proto::model::{
    AssignmentSet, Cidr, EndpointState, IpamConfig, Network, NetworkAssignment, NetworkId, Node, NodeId, NodeState,
    NodeView, PublishMode, ServiceView, Task, TaskState,
};

/// Describes a network from a worker's assignments, without asking a manager.
#[must_use]
pub fn assigned_network(id: NetworkId, network: &NetworkAssignment) -> types::NetworkResource {
    let mut options = types::StringMap::new();
    options.insert(
        "com.docker.network.driver.overlay.vxlanid_list".to_owned(),
        network.vni.to_string(),
    );
    if network.encrypted {
        options.insert("encrypted".to_owned(), String::new());
    }
    let config = |subnet: Cidr| {
        let range = network
            .ipam
            .iter()
            .find(|config| config.subnet == subnet)
            .and_then(|config| config.range);
        let gateway = IpamConfig::gateway_of(&network.ipam, subnet);
        types::IpamConfig {
            subnet: subnet.to_string(),
            ip_range: range.map(|range| range.to_string()).unwrap_or_default(),
            gateway: gateway.map(|gateway| gateway.to_string()).unwrap_or_default(),
            ..types::IpamConfig::default()
        }
    };
    types::NetworkResource {
        name: network.name.clone(),
        id: id.to_string(),
        scope: "swarm".to_owned(),
        driver: "overlay".to_owned(),
        enable_ipv4: network.subnet.address.is_ipv4(),
        enable_ipv6: network.subnets().any(|subnet| subnet.address.is_ipv6()),
        ipam: types::Ipam {
            driver: "default".to_owned(),
            config: network.subnets().map(config).collect(),
            ..types::Ipam::default()
        },
        internal: network.internal,
        ingress: network.ingress,
        options,
        ..types::NetworkResource::default()
    }
}

/// Returns this node's running containers on a network, by container ID.
#[must_use]
pub fn network_containers(id: NetworkId, containers: &[ContainerView]) -> BTreeMap<String, types::EndpointResource> {
    let network = id.to_string();
    let mut endpoints = BTreeMap::new();
    for view in containers.iter().filter(|view| view.state.is_running()) {
        let interfaces = &view.record.network.interfaces;
        if let Some(interface) = interfaces.iter().find(|interface| interface.network == network) {
            endpoints.insert(view.record.id.clone(), endpoint_resource(view, interface));
        }
    }
    endpoints
}

fn endpoint_resource(view: &ContainerView, interface: &ContainerInterface) -> types::EndpointResource {
    let address_in = |ipv4: bool| {
        interface
            .address_in(ipv4)
            .map(|address| address.to_string())
            .unwrap_or_default()
    };
    types::EndpointResource {
        name: view.record.name.clone(),
        // A container has one endpoint per network, which uses the container's ID.
        endpoint_id: view.record.id.clone(),
        mac_address: interface.mac().to_string(),
        ipv4_address: address_in(true),
        ipv6_address: address_in(false),
    }
}

/// Returns the nodes that participate in a network, including this one if it does.
#[must_use]
pub fn network_peers(
    id: NetworkId,
    this_node: (NodeId, IpAddr),
    assignments: &AssignmentSet,
) -> Vec<types::NetworkPeer> {
    let peer = |node: NodeId, address: IpAddr| types::NetworkPeer {
        name: node.to_string(),
        ip: address.to_string(),
    };
    let mut peers = Vec::new();
    if assignments.networks.contains_key(&id) {
        let (node, address) = this_node;
        peers.push(peer(node, address));
    }
    for ((network, node), endpoints) in assignments.peers.iter() {
        if network == id {
            peers.push(peer(*node, endpoints.host));
        }
    }
    peers
}

/// Returns the services on a network, with their starting and running tasks.
#[must_use]
pub fn network_services(
    network: &Network,
    services: &[ServiceView],
    tasks: &[Task],
    nodes: &[NodeView],
) -> BTreeMap<String, types::NetworkService> {
    let hosts: BTreeMap<NodeId, &Node> = nodes.iter().map(|view| (view.node.id, &view.node)).collect();
    let mut by_name = BTreeMap::new();
    for view in services.iter().filter(|view| uses_network(view, network, tasks)) {
        let service = &view.service;
        let vip = service
            .endpoint
            .virtual_ips
            .iter()
            .find(|vip| vip.network == network.id);
        let of_service = tasks.iter().filter(|task| task.service == service.id);
        let ports = service
            .endpoint
            .ports
            .iter()
            .filter(|port| port.mode == PublishMode::Ingress);
        let entry = types::NetworkService {
            vip: vip.map(|vip| vip.address.address.to_string()).unwrap_or_default(),
            ports: ports
                .map(|port| format!("Target: {}, Publish: {}", port.target_port, port.published_port))
                .collect(),
            local_lb_index: 0,
            tasks: of_service
                .filter_map(|task| network_task(view, task, network.id, &hosts))
                .collect(),
        };
        by_name.insert(service.spec.name.clone(), entry);
    }
    let standalone_endpoints: Vec<_> = nodes
        .iter()
        .flat_map(|view| standalone_containers(&view.node, network.id))
        .collect();
    // As in Docker, standalone containers are listed under a service with an empty name.
    if !standalone_endpoints.is_empty() {
        let unnamed = types::NetworkService {
            tasks: standalone_endpoints,
            ..types::NetworkService::default()
        };
        by_name.insert(String::new(), unnamed);
    }
    by_name
}

/// Returns a node's standalone containers that have an address on the network.
fn standalone_containers(node: &Node, network: NetworkId) -> impl Iterator<Item = types::NetworkServiceTask> {
    let attached = node
        .attachments
        .values()
        .filter(move |attachment| attachment.spec.network == network);
    attached.filter_map(|attachment| {
        Some(types::NetworkServiceTask {
            name: attachment.spec.names.first().cloned().unwrap_or_default(),
            endpoint_id: attachment.spec.container.clone(),
            endpoint_ip: attachment.address()?.address.to_string(),
            info: [("Host IP".to_owned(), node.status.address.clone())].into(),
        })
    })
}

/// Returns whether a network is in use by a service spec, a virtual IP, a task or a standalone container.
#[must_use]
pub fn is_used(network: &Network, services: &[ServiceView], tasks: &[Task], nodes: &[NodeView]) -> bool {
    services.iter().any(|view| uses_network(view, network, tasks))
        || nodes
            .iter()
            .any(|view| standalone_containers(&view.node, network.id).next().is_some())
}

/// Returns whether a service uses the network: its spec names it, it has a virtual IP there, or a task that should
/// still run is attached to it.
fn uses_network(view: &ServiceView, network: &Network, tasks: &[Task]) -> bool {
    let service = &view.service;
    let id = network.id.to_string();
    let in_spec = service
        .spec
        .task
        .networks
        .iter()
        .any(|spec| spec.target == id || spec.target == network.spec.name);
    let has_vip = service.endpoint.virtual_ips.iter().any(|vip| vip.network == network.id);
    let mut live_tasks = tasks
        .iter()
        .filter(|task| task.service == service.id && task.desired <= TaskState::Running);
    in_spec || has_vip || live_tasks.any(|task| task_address(task, network.id).is_some())
}

fn task_address(task: &Task, network: NetworkId) -> Option<Cidr> {
    task.attachments
        .iter()
        .find(|attachment| attachment.network == network)
        .map(|attachment| attachment.address)
}

/// Returns `None` unless the task is starting or running on a known node, with an address on the network.
fn network_task(
    view: &ServiceView,
    task: &Task,
    network: NetworkId,
    hosts: &BTreeMap<NodeId, &Node>,
) -> Option<types::NetworkServiceTask> {
    if !matches!(task.status.state, TaskState::Starting | TaskState::Running) {
        return None;
    }
    let address = task_address(task, network)?;
    let node_id = task.node?;
    let host = &hosts.get(&node_id)?.status;
    let is_node_up = host.state != NodeState::Down;
    let state = EndpointState::for_task(task, Some(&view.service), is_node_up)
        .as_str()
        .to_owned();
    Some(types::NetworkServiceTask {
        name: task.name(),
        endpoint_id: task.status.container_id.clone().unwrap_or_default(),
        endpoint_ip: address.address.to_string(),
        info: [
            ("Host IP".to_owned(), host.address.clone()),
            ("State".to_owned(), state),
        ]
        .into(),
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{
        AttachmentAllocation, AttachmentId, AttachmentSpec, Id, Meta, NetworkAttachment, NetworkAttachmentSpec,
        NetworkSpec, PeerEndpoints, Reachability, ServiceStatus, StandaloneAttachment, VirtualIp,
    };

    use super::*;
    use crate::convert::testing::{node, service, task};

    fn network() -> Network {
        let spec = NetworkSpec {
            name: "net".to_owned(),
            ..NetworkSpec::default()
        };
        let subnet = "10.0.1.0/24".parse().ok();
        let id = NetworkId::from_random(9);
        let extra_subnets = Vec::new();
        Network {
            id,
            meta: Meta::default(),
            spec,
            subnet,
            extra_subnets,
            vni: Some(4097),
        }
    }

    fn view() -> ServiceView {
        ServiceView {
            service: service(),
            status: ServiceStatus::default(),
            schedule: None,
        }
    }

    fn on_network(state: TaskState) -> Task {
        let address = "10.0.1.3/24".parse().unwrap();
        let attachment = NetworkAttachment {
            network: network().id,
            address,
            aliases: Vec::new(),
        };
        let mut task = task(state);
        task.attachments.push(attachment);
        task.status.container_id = Some("c1".to_owned());
        task
    }

    #[test]
    fn service_lists_its_started_tasks() {
        let mut attached = view();
        let address = "10.0.1.2/24".parse().unwrap();
        attached.service.endpoint.virtual_ips.push(VirtualIp {
            network: network().id,
            address,
        });
        let mut host = node();
        host.status.address = "192.0.2.7".to_owned();
        let nodes = [NodeView {
            node: host,
            leader: false,
            reachability: Reachability::Unknown,
        }];
        let tasks = [on_network(TaskState::Running)];
        let services = network_services(&network(), &[attached.clone()], &tasks, &nodes);
        let json = serde_json::to_string(&services).unwrap();
        let task = tasks[0].name();
        assert_eq!(
            json,
            format!(
                "{{\"web\":{{\"VIP\":\"10.0.1.2\",\"Ports\":[],\"LocalLBIndex\":0,\"Tasks\":[{{\"Name\":\"{task}\",\
                 \"EndpointID\":\"c1\",\"EndpointIP\":\"10.0.1.3\",\"Info\":{{\"Host IP\":\"192.0.2.7\",\"State\":\"active\"}}}}]}}}}"
            )
        );
        let starting = [on_network(TaskState::Starting)];
        assert_eq!(
            network_services(&network(), &[attached], &starting, &nodes)["web"].tasks[0].info["State"],
            "warming"
        );
        assert!(network_services(&network(), &[view()], &[], &nodes).is_empty());
    }

    #[test]
    fn network_is_used_by_a_spec_attachment_or_task() {
        let network = network();
        assert!(!is_used(&network, &[view()], &[task(TaskState::Running)], &[]));
        let mut host = node();
        let spec = AttachmentSpec {
            network: network.id,
            container: "c".into(),
            names: vec!["box".into()],
            address: None,
        };
        let allocation = AttachmentAllocation::Allocated("10.0.1.9/24".parse().unwrap());
        host.attachments
            .insert(AttachmentId::from_random(1), StandaloneAttachment { spec, allocation });
        let nodes = [NodeView {
            node: host,
            leader: false,
            reachability: Reachability::Unknown,
        }];
        assert!(is_used(&network, &[], &[], &nodes));
        assert_eq!(network_services(&network, &[], &[], &nodes)[""].tasks[0].name, "box");
        for target in [network.id.to_string(), "net".to_owned()] {
            let mut with_network = view();
            let spec = NetworkAttachmentSpec {
                target,
                aliases: Vec::new(),
                driver_options: Default::default(),
            };
            with_network.service.spec.task.networks.push(spec);
            assert!(is_used(&network, &[with_network], &[], &[]));
        }
        assert!(
            is_used(&network, &[view()], &[on_network(TaskState::Starting)], &[]),
            "the update has not reached this task yet"
        );
        let mut stopping = on_network(TaskState::Running);
        stopping.desired = TaskState::Shutdown;
        assert!(!is_used(&network, &[view()], &[stopping], &[]));
    }

    #[test]
    fn peers_are_the_nodes_on_the_network() {
        let own = NodeId::from_random(1);
        let other = NodeId::from_random(2);
        let host = "192.0.2.2".parse().unwrap();
        let mut assignments = AssignmentSet::default();
        let endpoints = PeerEndpoints {
            host,
            addresses: Vec::new(),
            node_address: None,
            tunnel_keys: Vec::new(),
            keeps_tunnel: false,
            standalone_names: BTreeMap::new(),
        };
        let endpoints = std::sync::Arc::new(endpoints);
        assignments.peers.insert((network().id, other), endpoints.clone());
        assignments.peers.insert((NetworkId::from_random(8), own), endpoints);
        let peers = network_peers(network().id, (own, "192.0.2.1".parse().unwrap()), &assignments);
        let addresses: Vec<&str> = peers.iter().map(|peer| peer.ip.as_str()).collect();
        assert_eq!(addresses, ["192.0.2.2"], "this node is not on the network");
    }
}
