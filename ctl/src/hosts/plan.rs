//! Decides what `swarm create` and `node add` do on each host, and what stands in the way. Does no I/O.
//!
//! The plan follows from the hosts' state alone, so a second run finishes an interrupted one. The swarm's settings are
//! part of its creation. A node's role is set together with its label `shoal.ssh`, which marks it as finished.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use shoal_api::types::{
    ClusterInfo, DoctorCheck, DoctorStatus, LocalNodeState, NetworkResource, Node, NodeRole, SwarmSpec,
};
use shoal_console::table::aligned;
use shoal_syntax::label::{CREATED_WITH, ENCRYPT_NETWORKS, SSH};

use super::addresses::{self, DEFAULT_POOL, Site, Subnet, is_public};
use super::firewall::{DATA_PORT, Firewall, NODE_PORT, Openings, Port};
use super::package::version_numbers;
use super::survey::{Facts, Trial};
use crate::limits::CLOCK_SKEW_WARNED_SECONDS;

/// What the user has asked for.
#[derive(Debug, Default)]
pub(super) struct Request {
    /// `--managers` of `swarm create`.
    pub(super) managers: Option<usize>,
    /// `--role` of `node add`.
    pub(super) role: Option<NodeRole>,
    pub(super) open_firewall: bool,
    pub(super) floating: Vec<IpAddr>,
    pub(super) takeover: Option<Takeover>,
}

/// What `migrate start` asks of a swarm that runs beside Docker.
#[derive(Debug, Default)]
pub(crate) struct Takeover {
    /// Docker's, whose addresses and specs the nodes of the same names get. Empty for a single host.
    pub(crate) nodes: Vec<Node>,
    pub(crate) spec: SwarmSpec,
    /// Docker's data path port, if it has a swarm.
    pub(crate) data_port: Option<u16>,
    pub(crate) is_encrypted: bool,
    /// The pool for overlay networks must avoid these.
    pub(crate) subnets: Vec<Subnet>,
}

impl Request {
    pub(super) fn docker_node(&self, host: &Facts) -> Option<&Node> {
        self.takeover.as_ref()?.nodes.iter().find(|node| node.description.hostname == host.name)
    }
}

/// The swarm that the hosts join, unless the command creates it.
#[derive(Debug)]
pub(super) struct Existing {
    pub(super) cluster: ClusterInfo,
    pub(super) nodes: Vec<Node>,
    pub(super) networks: Vec<NetworkResource>,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// One for each host, in the same order.
    pub(super) steps: Vec<Step>,
    pub(super) openings: Openings,
    /// The addresses of the nodes that the swarm already has.
    pub(super) peers: Vec<IpAddr>,
    /// Not every host's settings limit the size of logs.
    pub(super) limits_logs: bool,
    pub(super) findings: Vec<Finding>,
}

#[derive(Debug, Default)]
pub(super) struct Step {
    /// Set if the host is already a node of the swarm.
    pub(super) node: Option<Node>,
    pub(super) address: Option<IpAddr>,
    pub(super) role: NodeRole,
}

/// A problem, or a warning, that some hosts have in common.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) is_error: bool,
    pub(super) hosts: Vec<String>,
    pub(super) message: String,
    pub(super) fix: String,
}

/// Returns whether the host manages a swarm that an earlier `swarm create` made of these hosts, or of more.
pub(super) fn is_resumed_on(host: &Facts, hosts: &[&Facts]) -> bool {
    let cluster = host.swarm.as_ref().and_then(|swarm| swarm.cluster.as_ref());
    let names = cluster.and_then(|cluster| cluster.spec.labels.get(CREATED_WITH));
    names.is_some_and(|names| hosts.iter().all(|host| names.split(',').any(|name| name == host.name)))
}

/// Returns the port on which nodes listen, and the data path port.
pub(super) fn ports(request: &Request, existing: Option<&Existing>) -> (u16, u16) {
    let listening = |nodes: &[Node]| -> Vec<u16> {
        let addresses = nodes.iter().filter_map(|node| node.manager_status.as_ref()?.addr.parse::<SocketAddr>().ok());
        addresses.map(|address| address.port()).collect()
    };
    if let Some(existing) = existing {
        let data_port = u16::try_from(existing.cluster.data_path_port).ok();
        let data_port = data_port.filter(|port| (1024..u16::MAX).contains(port)).unwrap_or(DATA_PORT);
        return (listening(&existing.nodes).first().copied().unwrap_or(NODE_PORT), data_port);
    }
    let Some(Takeover { nodes, data_port: Some(taken), .. }) = &request.takeover else { return (NODE_PORT, DATA_PORT) };
    // Both systems number their VXLAN networks alike, so they cannot share a port. Shoal uses five around its own.
    let data_port = if taken.abs_diff(DATA_PORT + 10) < 5 { DATA_PORT + 20 } else { DATA_PORT + 10 };
    let in_docker = listening(nodes);
    ((NODE_PORT + 1..u16::MAX).find(|port| !in_docker.contains(port)).unwrap_or(NODE_PORT), data_port)
}

pub(super) fn plan(request: &Request, existing: Option<&Existing>, hosts: &[&Facts]) -> Plan {
    let nodes = existing.map_or(&[][..], |existing| &existing.nodes);
    let mut plan = Plan::default();
    (plan.openings.node_port, plan.openings.data_port) = ports(request, existing);
    plan.peers = nodes.iter().filter_map(|node| node.status.addr.parse().ok()).collect();
    for host in hosts {
        let node = nodes.iter().find(|node| host.swarm.as_ref().is_some_and(|swarm| swarm.node_id == node.id));
        let address = node.and_then(|node| node.status.addr.parse().ok());
        plan.steps.push(Step { node: node.cloned(), address, role: node.map(|it| it.spec.role).unwrap_or_default() });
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
        for address in request.floating.iter().filter(|address| host.addresses.contains(address)) {
            plan.error(&host.name, format!("{address} is its own address"), "choose an unused --floating-address");
        }
    }
    plan.check_paths(hosts, nodes, request.open_firewall);
    plan
}

impl Plan {
    /// Returns the addresses from which a firewall must admit the nodes other than the one at `own`.
    pub(super) fn sources(&self, own: Option<IpAddr>) -> Vec<IpAddr> {
        let all = self.steps.iter().filter_map(|step| step.address).chain(self.peers.iter().copied());
        all.filter(|address| Some(*address) != own).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn opens_firewalls(&self, request: &Request) -> bool {
        request.open_firewall && self.steps.iter().any(|step| step.node.is_none())
    }

    pub(super) fn describe(&self, request: &Request, hosts: &[&Facts]) -> String {
        let is_new_swarm = self.peers.is_empty();
        let mut rows = vec![["DESTINATION", "NAME", "ADDRESS", "ROLE", "CHANGES"].map(str::to_owned).to_vec()];
        for (host, step) in hosts.iter().zip(&self.steps) {
            let mut changes = Vec::new();
            if self.opens_firewalls(request) && host.firewall.is_some() {
                changes.push("open the firewall".to_owned());
            }
            if let Some(trial) = &host.trial {
                changes.extend((!trial.is_current).then(|| format!("install {}", trial.package)));
                changes.push(if is_new_swarm && rows.len() == 1 { "init" } else { "join" }.to_owned());
            }
            if let Some(node) = &step.node {
                changes.extend((!node.spec.labels.contains_key(SSH)).then(|| format!("set the label {SSH}")));
                changes.extend((node.spec.role != step.role).then(|| "promote".to_owned()));
            }
            changes.extend(host.user_without_access.iter().map(|user| format!("add {user} to the group docker")));
            let is_refused = host.trial.is_none() && step.node.is_none();
            let changes = if changes.is_empty() || is_refused { "none".to_owned() } else { changes.join(", ") };
            let address = step.address.map(|address| address.to_string()).unwrap_or_default();
            let role = if step.role == NodeRole::Manager { "manager" } else { "worker" };
            rows.push(vec![host.destination.clone(), host.name.clone(), address, role.to_owned(), changes]);
        }
        let mut text = aligned(&rows);
        if is_new_swarm {
            text += &format!("Overlay networks use {}. Tasks wait for their volumes.\n", self.openings.pool);
            if self.limits_logs {
                text += "A task's log is limited to three files of 10 MB.\n";
            }
            if self.openings.is_encrypted {
                let is_kept = request.takeover.as_ref().is_some_and(|takeover| takeover.is_encrypted);
                let reason = if is_kept { "Docker's ingress network is" } else { "the addresses are public" };
                text += &format!("Networks are encrypted, because {reason}.\n");
            }
            if request.takeover.is_some() && hosts.len() > 1 {
                let ports: Vec<String> = self.openings.ports().iter().map(Port::to_string).collect();
                text += &format!("The hosts must always reach each other on {}.\n", ports.join(", "));
            }
        } else if self.opens_firewalls(request) {
            text += "The firewalls of the other nodes will admit the new ones.\n";
        }
        for address in &request.floating {
            text += &format!("{address} is a floating address.\n");
        }
        text
    }

    fn report(&mut self, is_error: bool, host: &str, message: String, fix: &str) {
        match self.findings.iter_mut().find(|other| other.message == message && other.fix == fix) {
            Some(same) if same.hosts.iter().any(|name| name == host) => {}
            Some(same) => same.hosts.push(host.to_owned()),
            None => {
                self.findings.push(Finding { is_error, hosts: vec![host.to_owned()], message, fix: fix.to_owned() })
            }
        }
    }

    fn error(&mut self, host: &str, message: impl Into<String>, fix: &str) {
        self.report(true, host, message.into(), fix);
    }

    fn check_membership(&mut self, host: &Facts, is_ours: bool) {
        let (message, fix) = match host.swarm.as_ref().map(|swarm| swarm.local_node_state) {
            Some(LocalNodeState::Active) if is_ours => return,
            Some(LocalNodeState::Active) => (
                "already in another swarm",
                "leave it out, or run `shoal swarm leave` on it; to enlarge that swarm, use `shoal node add`",
            ),
            Some(LocalNodeState::Locked) => ("a locked manager of a swarm", "run `shoal swarm unlock` on it"),
            Some(LocalNodeState::Pending) => ("its daemon is still starting", "run the command again"),
            Some(LocalNodeState::Error) => ("in a swarm in which it cannot take part", "run `shoal doctor` on it"),
            None if host.has_swarm_data => {
                ("its daemon is stopped, and has the data of a swarm", "run `systemctl start shoald` on it")
            }
            Some(LocalNodeState::Inactive) | None if host.is_in_docker_swarm => {
                ("already in a Docker swarm", "leave it out, or run `docker swarm leave` on it")
            }
            Some(LocalNodeState::Inactive) | None => return,
        };
        self.error(&host.name, message, fix);
    }

    fn check_name(&mut self, host: &Facts, hosts: &[&Facts], other_nodes: &[Node]) {
        let rename = "give each host its own name with `hostnamectl set-hostname NAME`";
        let namesakes: Vec<&str> = hosts.iter().filter(|it| it.name == host.name).map(|it| &*it.destination).collect();
        if namesakes.len() > 1 {
            let message = format!("{} have the same host name", namesakes.join(" and "));
            self.error(&host.name, message, &format!("name a host only once, and {rename}"));
        } else if other_nodes.iter().any(|node| node.description.hostname == host.name) {
            let fix = format!("{rename}, or remove the old node with `shoal node rm`");
            self.error(&host.name, "another node of the swarm has this host name", &fix);
        }
    }

    fn choose_addresses(&mut self, hosts: &[&Facts], nodes: &[Node]) {
        let new: Vec<_> = hosts.iter().enumerate().filter(|(_, host)| !host.is_in_a_swarm()).collect();
        let mut sites = Vec::new();
        for (_, host) in &new {
            let unreachable = host.trial.as_ref().map_or(&[][..], |trial| &trial.unreachable);
            sites.push(Site { name: &host.name, addresses: host.addresses.clone(), unreachable });
        }
        for node in nodes {
            let Ok(address) = node.status.addr.parse() else { continue };
            sites.push(Site { name: &node.description.hostname, addresses: vec![address], unreachable: &[] });
        }
        let chosen = addresses::choose(&sites, new.len(), Port::between_nodes(NODE_PORT, DATA_PORT, false).len());
        for ((index, host), address) in new.into_iter().zip(chosen) {
            self.steps[index].address = address;
            if address.is_none() {
                let fix = "give all hosts an IPv4 address, or all an IPv6 address";
                self.error(&host.name, "has no address that the other hosts could reach", fix);
            }
        }
    }

    /// Without a flag, hosts become managers only if that completes a number that tolerates more failures.
    fn choose_roles(&mut self, request: &Request, hosts: &[&Facts], nodes: &[Node]) {
        if request.takeover.is_some() {
            for (host, step) in hosts.iter().zip(&mut self.steps) {
                if step.node.as_ref().is_none_or(|node| !node.spec.labels.contains_key(SSH)) {
                    step.role = request.docker_node(host).map_or(NodeRole::Manager, |node| node.spec.role);
                }
            }
            return;
        }
        let is_new_swarm = nodes.is_empty();
        let total = nodes.len() + self.steps.iter().filter(|step| step.node.is_none()).count();
        let managers = nodes.iter().filter(|node| node.spec.role == NodeRole::Manager).count();
        let is_explicit = request.managers.is_some() || request.role.is_some();
        let is_unfinished = |step: &Step| step.node.as_ref().is_none_or(|node| !node.spec.labels.contains_key(SSH));
        let mut candidates: Vec<&mut Step> = self.steps.iter_mut().collect();
        candidates.retain(|step| step.role == NodeRole::Worker && (is_explicit || is_unfinished(step)));
        let sensible: usize = if total < 3 { 1 } else { 3 };
        let needed = match (request.role, request.managers) {
            (Some(NodeRole::Manager), _) => candidates.len(),
            (Some(NodeRole::Worker), _) => 0,
            (None, Some(wanted)) => wanted.saturating_sub(managers).min(candidates.len()),
            (None, None) if is_new_swarm || sensible <= managers + candidates.len() => {
                sensible.saturating_sub(managers)
            }
            (None, None) => 0,
        };
        candidates.into_iter().take(needed).for_each(|step| step.role = NodeRole::Manager);
        let count = managers + needed;
        if count == 2 || (count == 1 && total >= 3 && !is_explicit) {
            let message = "losing one manager would block all changes".to_owned();
            self.report(false, "the swarm", message, "make three nodes managers with `shoal node promote`");
        }
        for (index, host) in hosts.iter().enumerate() {
            if request.role == Some(NodeRole::Worker) && self.steps[index].role == NodeRole::Manager {
                self.error(&host.name, "already a manager", "leave out --role, or use `shoal node demote`");
            }
        }
    }

    fn choose_settings(&mut self, request: &Request, hosts: &[&Facts]) {
        self.openings.is_encrypted = self.steps.iter().filter_map(|step| step.address).any(is_public);
        let has_limit = |check: &DoctorCheck| check.name == "logs" && check.status == DoctorStatus::Ok;
        self.limits_logs = !hosts.iter().flat_map(|host| &host.trial).all(|trial| trial.checks.iter().any(has_limit));
        let mut routes: Vec<Subnet> = hosts.iter().flat_map(|host| host.routes.iter().copied()).collect();
        routes.extend(hosts.iter().flat_map(|it| &it.addresses).filter_map(|it| Subnet::parse(&it.to_string())));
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
            self.error("the swarm", "the hosts' routes leave no address pool for overlay networks", fix);
        }
    }

    fn adopt_settings(&mut self, cluster: &ClusterInfo, hosts: &[&Facts]) {
        let label = cluster.spec.labels.get(ENCRYPT_NETWORKS);
        self.openings.is_encrypted = label.and_then(|value| shoal_syntax::boolean::parse(value)) == Some(true);
        self.limits_logs = cluster.spec.task_defaults.log_driver.is_some();
        let pool = cluster.default_addr_pool.iter().find_map(|pool| Subnet::parse(pool));
        self.openings.pool = pool.unwrap_or(DEFAULT_POOL).to_string();
        for (index, host) in hosts.iter().enumerate() {
            let Step { node: None, address: Some(address), .. } = self.steps[index] else { continue };
            if !self.openings.is_encrypted && (is_public(address) || self.peers.iter().copied().any(is_public)) {
                let message = "its traffic will use public addresses, but the swarm's networks are not encrypted";
                let fix = "connect the hosts by a private network or a VPN, or create the networks, including ingress, \
                           with --opt encrypted";
                self.report(false, &host.name, message.to_owned(), fix);
            }
        }
    }

    fn check_routes(&mut self, host: &Facts, networks: &[NetworkResource]) {
        for network in networks.iter().filter(|network| network.driver == "overlay") {
            for subnet in network.ipam.config.iter().filter_map(|config| Subnet::parse(&config.subnet)) {
                let Some(route) = host.routes.iter().find(|route| route.collides_with(subnet)) else { continue };
                let message = format!("its route to {route} overlaps network {} ({subnet})", network.name);
                let fix = "if tasks or clients use those addresses, create the network again with another --subnet";
                self.report(false, &host.name, message, fix);
            }
        }
    }

    fn check_system(&mut self, host: &Facts, trial: &Trial) {
        for check in trial.checks.iter().filter(|check| check.status != DoctorStatus::Ok) {
            let name = check.name.as_str();
            let is_replaced = name == "ports" || (name == "logs" && self.limits_logs);
            let is_unused = self.openings.is_encrypted && name == "host firewall, port 4789/udp";
            if is_replaced || is_unused || (name.starts_with("host firewall, port") && host.firewall.is_some()) {
                continue;
            }
            let is_needed = self.openings.is_encrypted && ["TAP devices", "IPv6"].contains(&name);
            let is_error = check.status == DoctorStatus::Error || is_needed;
            self.report(is_error, &host.name, format!("{name}: {}", check.message), &check.fix);
        }
        for port in &trial.ports_in_use {
            self.error(&host.name, format!("{port} is in use"), "stop the program that `ss -lntup` shows on that port");
        }
        if version_numbers(&host.installed_version) > version_numbers(&trial.version) {
            let message =
                format!("has Shoal {}, which cannot be downgraded to {}", host.installed_version, trial.version);
            self.error(&host.name, message, "name a newer package with --package");
        }
        if host.clock_skew > CLOCK_SKEW_WARNED_SECONDS {
            let message = format!("its clock differs from this machine's by {} s", host.clock_skew);
            self.report(false, &host.name, message, "run an NTP client such as chrony or systemd-timesyncd");
        }
    }

    /// Reports the chosen addresses that some host does not reach. If `will_open`, those behind a firewall are left
    /// for another call after that has been opened.
    pub(super) fn check_paths(&mut self, hosts: &[&Facts], nodes: &[Node], will_open: bool) {
        let tested: Vec<(&str, &Trial)> = hosts.iter().filter_map(|it| Some((&*it.name, it.trial.as_ref()?))).collect();
        let ports = self.openings.ports();
        let blocked = |name: &str, address: Option<IpAddr>| {
            let mut senders = BTreeSet::new();
            let mut closed = BTreeSet::new();
            for (sender, trial) in &tested {
                for target in trial.unreachable.iter().filter(|it| it.host == name && Some(it.address) == address) {
                    if target.token.is_empty() || ports.contains(&target.port) {
                        senders.insert(*sender);
                        closed.insert(target.port.to_string());
                    }
                }
            }
            let senders = Vec::from_iter(senders).join(", ");
            let closed = Vec::from_iter(closed).join(", ");
            address
                .and_then(|at| (!closed.is_empty()).then(|| format!("{senders} cannot reach it at {at} on {closed}")))
        };
        let elsewhere = "allow that between the hosts, in their own firewalls and in those of the network";
        for (index, host) in hosts.iter().enumerate() {
            let Some(trial) = &host.trial else { continue };
            let address = self.steps[index].address;
            let sources = self.sources(address);
            match (host.firewall, blocked(&host.name, address)) {
                (None, Some(message)) => self.error(&host.name, message, elsewhere),
                (Some(firewall), message) if !will_open && !sources.is_empty() => {
                    // A single new host has no other to test it.
                    let denies =
                        |it: &DoctorCheck| it.name == "host firewall, port 2377/tcp" && it.status != DoctorStatus::Ok;
                    let is_error = message.is_some() || (tested.len() == 1 && trial.checks.iter().any(denies));
                    let message = message.unwrap_or_else(|| "its firewall must admit the other nodes".to_owned());
                    let fix =
                        format!("add --open-firewall, or run there:\n{}", firewall.rules(&self.openings, &sources));
                    self.report(is_error, &host.name, message, &fix);
                }
                _ => {}
            }
        }
        let new: Vec<IpAddr> = self.steps.iter().filter(|it| it.node.is_none()).filter_map(|it| it.address).collect();
        for node in nodes {
            let name = &node.description.hostname;
            if !will_open && let Some(message) = blocked(name, node.status.addr.parse().ok()) {
                let rules = Firewall::Ufw.rules(&self.openings, &new);
                let fix = format!("{elsewhere}; --open-firewall does it for firewalld, and for ufw with:\n{rules}");
                self.report(node.manager_status.is_some(), name, message, &fix);
            }
        }
    }
}
