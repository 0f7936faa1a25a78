//! Decides what `swarm create` and `node add` do on each host, and what stands in the way. Does no I/O.
//!
//! The plan follows from the hosts' state alone, so a second run finishes an interrupted one. The swarm's settings are
//! part of its creation. A node's role is set together with its label `shoal.ssh`, which marks it as finished.

mod checks;
mod description;
mod paths;
mod roles;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::Ipv4Net;
use shoal_api::types::{
    ClusterInfo, DoctorCheck, DoctorKind, DoctorStatus, NetworkResource, Node, NodeRole, SwarmSpec,
};
use shoal_console::error::daemon_text::doctor_kind;
use shoal_syntax::label::{CREATED_WITH, ENCRYPT_NETWORKS, SSH};

use crate::addresses::{self, DEFAULT_POOL, Site, is_public};
use crate::facts::Facts;
use crate::findings::Findings;
use crate::firewall::{DATA_PORT, NODE_PORT, Openings, Port};
use crate::subnets;

pub(crate) use paths::Firewalls;

/// What the user has asked for.
#[derive(Debug, Default)]
pub(crate) struct SetupRequest {
    /// `--managers` of `swarm create`.
    pub(crate) managers: Option<usize>,
    /// `--role` of `node add`.
    pub(crate) role: Option<NodeRole>,
    pub(crate) open_firewall: bool,
    pub(crate) floating: Vec<IpAddr>,
    pub(crate) takeover: Option<Takeover>,
}

/// What `migrate start` asks of a swarm that runs beside Docker.
#[derive(Debug, Default)]
pub struct Takeover {
    /// Docker's, whose addresses and specs the nodes of the same names get. Empty for a single host.
    pub nodes: Vec<Node>,
    pub spec: SwarmSpec,
    /// Docker's data path port, if it has a swarm.
    pub data_port: Option<u16>,
    pub is_encrypted: bool,
    /// The pool for overlay networks must avoid these.
    pub subnets: Vec<Ipv4Net>,
}

impl SetupRequest {
    pub(crate) fn docker_node(&self, host: &Facts) -> Option<&Node> {
        self.takeover
            .as_ref()?
            .nodes
            .iter()
            .find(|node| node.description.hostname == host.name)
    }
}

/// The swarm that the hosts join, unless the command creates it.
#[derive(Debug)]
pub(crate) struct Existing {
    pub(crate) cluster: ClusterInfo,
    pub(crate) nodes: Vec<Node>,
    pub(crate) networks: Vec<NetworkResource>,
}

/// What the command will do.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// One for each host, in the same order.
    pub(crate) steps: Vec<Step>,
    pub(crate) openings: Openings,
    /// The addresses of the nodes that the swarm already has.
    pub(crate) peers: Vec<IpAddr>,
    /// Not every host's settings limit the size of logs.
    pub(crate) limits_logs: bool,
    pub(crate) findings: Findings,
}

/// What becomes of one host.
#[derive(Debug, Default)]
pub(crate) struct Step {
    /// Set if the host is already a node of the swarm.
    pub(crate) node: Option<Node>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) role: NodeRole,
}

impl Step {
    /// Returns whether no run has given the node its role yet.
    fn is_unfinished(&self) -> bool {
        self.node
            .as_ref()
            .is_none_or(|node| !node.spec.labels.contains_key(SSH))
    }
}

/// The port on which nodes listen, and the data path port.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SwarmPorts {
    pub(crate) node: u16,
    pub(crate) data: u16,
}

/// Returns whether the host manages a swarm that an earlier `swarm create` made of these hosts, or of more.
pub(crate) fn is_resumed_on(host: &Facts, hosts: &[&Facts]) -> bool {
    let cluster = host.swarm.as_ref().and_then(|swarm| swarm.cluster.as_ref());
    let names = cluster.and_then(|cluster| cluster.spec.labels.get(CREATED_WITH));
    names.is_some_and(|names| hosts.iter().all(|host| names.split(',').any(|name| name == host.name)))
}

/// Returns the ports of the swarm, or those that a new one gets.
pub(crate) fn ports(request: &SetupRequest, existing: Option<&Existing>) -> SwarmPorts {
    let listening = |nodes: &[Node]| -> Vec<u16> {
        let addresses = nodes
            .iter()
            .filter_map(|node| node.manager_status.as_ref()?.addr.parse::<SocketAddr>().ok());
        addresses.map(|address| address.port()).collect()
    };
    if let Some(existing) = existing {
        let data_port = u16::try_from(existing.cluster.data_path_port).ok();
        let data_port = data_port
            .filter(|port| (1024..u16::MAX).contains(port))
            .unwrap_or(DATA_PORT);
        return SwarmPorts {
            node: listening(&existing.nodes).first().copied().unwrap_or(NODE_PORT),
            data: data_port,
        };
    }
    let Some(Takeover {
        nodes,
        data_port: Some(taken),
        ..
    }) = &request.takeover
    else {
        return SwarmPorts {
            node: NODE_PORT,
            data: DATA_PORT,
        };
    };
    // Both systems number their VXLAN networks alike, so they cannot share a port. Shoal uses five around its own.
    let data = if taken.abs_diff(DATA_PORT + 10) < 5 {
        DATA_PORT + 20
    } else {
        DATA_PORT + 10
    };
    let in_docker = listening(nodes);
    let node = (NODE_PORT + 1..u16::MAX)
        .find(|port| !in_docker.contains(port))
        .unwrap_or(NODE_PORT);
    SwarmPorts { node, data }
}

/// Decides for all hosts. What stands in the way is in the plan's findings.
pub(crate) fn plan(request: &SetupRequest, existing: Option<&Existing>, hosts: &[&Facts]) -> Plan {
    let nodes = existing.map_or(&[][..], |existing| &existing.nodes);
    let mut plan = Plan::default();
    let ports = ports(request, existing);
    plan.openings.node_port = ports.node;
    plan.openings.data_port = ports.data;
    plan.peers = nodes.iter().filter_map(|node| node.status.addr.parse().ok()).collect();
    for host in hosts {
        let node = nodes
            .iter()
            .find(|node| host.swarm.as_ref().is_some_and(|swarm| swarm.node_id == node.id));
        let address = node.and_then(|node| node.status.addr.parse().ok());
        plan.steps.push(Step {
            node: node.cloned(),
            address,
            role: node.map(|it| it.spec.role).unwrap_or_default(),
        });
        plan.check_membership(host, node.is_some());
        plan.check_name(host, hosts, if node.is_some() { &[] } else { nodes });
    }
    plan.choose_addresses(hosts, nodes);
    plan.choose_roles(request, hosts, nodes);
    match existing {
        Some(existing) => plan.adopt_settings(&existing.cluster, hosts),
        None => plan.choose_settings(request, hosts),
    }
    for host in hosts {
        let Some(trial) = &host.trial else { continue };
        plan.check_system(host, trial);
        if let Some(existing) = existing {
            plan.check_routes(host, &existing.networks);
        }
        for address in request
            .floating
            .iter()
            .filter(|address| host.addresses.contains(address))
        {
            plan.findings.refuse(
                &host.name,
                format!("{address} is its own address"),
                "choose an unused --floating-address",
            );
        }
    }
    let firewalls = if request.open_firewall {
        Firewalls::WillBeOpened
    } else {
        Firewalls::Stay
    };
    plan.check_paths(hosts, nodes, firewalls);
    plan
}

impl Plan {
    /// Returns the addresses from which a firewall must admit the nodes other than the one at `own`.
    pub(crate) fn sources(&self, own: Option<IpAddr>) -> Vec<IpAddr> {
        let all = self
            .steps
            .iter()
            .filter_map(|step| step.address)
            .chain(self.peers.iter().copied());
        all.filter(|address| Some(*address) != own)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    pub(crate) fn opens_firewalls(&self, request: &SetupRequest) -> bool {
        request.open_firewall && self.steps.iter().any(|step| step.node.is_none())
    }

    fn choose_addresses(&mut self, hosts: &[&Facts], nodes: &[Node]) {
        let new: Vec<_> = hosts
            .iter()
            .enumerate()
            .filter(|(_, host)| !host.is_in_a_swarm())
            .collect();
        let mut sites = Vec::new();
        for (_, host) in &new {
            let unreachable = host.trial.as_ref().map_or(&[][..], |trial| &trial.unreachable);
            sites.push(Site {
                name: &host.name,
                addresses: host.addresses.clone(),
                unreachable,
            });
        }
        for node in nodes {
            let Ok(address) = node.status.addr.parse() else {
                continue;
            };
            sites.push(Site {
                name: &node.description.hostname,
                addresses: vec![address],
                unreachable: &[],
            });
        }
        let chosen = addresses::choose(
            &sites,
            new.len(),
            Port::between_nodes(NODE_PORT, DATA_PORT, false).len(),
        );
        for ((index, host), address) in new.into_iter().zip(chosen) {
            self.steps[index].address = address;
            if address.is_none() {
                let fix = "give all hosts an IPv4 address, or all an IPv6 address";
                self.findings
                    .refuse(&host.name, "has no address that the other hosts could reach", fix);
            }
        }
    }

    fn choose_settings(&mut self, request: &SetupRequest, hosts: &[&Facts]) {
        self.openings.is_encrypted = self.steps.iter().filter_map(|step| step.address).any(is_public);
        let has_limit =
            |check: &DoctorCheck| doctor_kind(check) == Some(DoctorKind::LogLimit) && check.status == DoctorStatus::Ok;
        self.limits_logs = !hosts
            .iter()
            .flat_map(|host| &host.trial)
            .all(|trial| trial.checks.iter().any(has_limit));
        let mut routes: Vec<Ipv4Net> = hosts.iter().flat_map(|host| host.routes.iter().copied()).collect();
        routes.extend(
            hosts
                .iter()
                .flat_map(|it| &it.addresses)
                .filter_map(|it| subnets::parse(&it.to_string())),
        );
        if let Some(takeover) = &request.takeover {
            self.openings.is_encrypted |= takeover.is_encrypted;
            // A default of the swarm would override the log driver in the settings that come from Docker.
            self.limits_logs = false;
            routes.extend(&takeover.subnets);
        }
        let pool = addresses::free_pool(&routes);
        self.openings.pool = pool.unwrap_or(DEFAULT_POOL).to_string();
        if pool.is_none() {
            let fix = "create the swarm with `shoal swarm init --default-addr-pool`, and then use `shoal node add`";
            self.findings.refuse(
                "the swarm",
                "the hosts' routes leave no address pool for overlay networks",
                fix,
            );
        }
    }

    fn adopt_settings(&mut self, cluster: &ClusterInfo, hosts: &[&Facts]) {
        let label = cluster.spec.labels.get(ENCRYPT_NETWORKS);
        self.openings.is_encrypted = label.and_then(|value| shoal_syntax::boolean::parse(value)) == Some(true);
        self.limits_logs = cluster.spec.task_defaults.log_driver.is_some();
        let pool = cluster.default_addr_pool.iter().find_map(|pool| subnets::parse(pool));
        self.openings.pool = pool.unwrap_or(DEFAULT_POOL).to_string();
        for (index, host) in hosts.iter().enumerate() {
            let Step {
                node: None,
                address: Some(address),
                ..
            } = self.steps[index]
            else {
                continue;
            };
            if !self.openings.is_encrypted && (is_public(address) || self.peers.iter().copied().any(is_public)) {
                let message = "its traffic will use public addresses, but the swarm's networks are not encrypted";
                let fix = "connect the hosts by a private network or a VPN, or create the networks, including ingress, \
                           with --opt encrypted";
                self.findings.warn(&host.name, message, fix);
            }
        }
    }
}
