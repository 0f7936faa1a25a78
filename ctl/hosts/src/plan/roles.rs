//! Chooses which of the hosts become managers.

use shoal_api::types::{Node, NodeRole};

use super::{HostPlan, Plan, SetupRequest};
use crate::facts::Facts;
use crate::limits::TOLERANT_MANAGERS;

impl Plan {
    /// Promotes the first hosts, and warns if the swarm cannot then lose a manager. `nodes` are the existing ones.
    pub(super) fn choose_roles(&mut self, request: &SetupRequest, hosts: &[&Facts], nodes: &[Node]) {
        if request.takeover.is_some() {
            self.take_roles_from_docker(request, hosts);
            return;
        }
        let new_hosts = self.hosts.iter().filter(|host| host.is_new()).count();
        let is_explicit = request.managers.is_some() || request.role.is_some();
        let may_be_promoted = |host: &&mut HostPlan| {
            // A finished node keeps its role, unless a flag says otherwise.
            let may_change = is_explicit || host.is_unfinished();
            host.role == NodeRole::Worker && may_change
        };
        let candidates: Vec<&mut HostPlan> = self.hosts.iter_mut().filter(may_be_promoted).collect();
        let counts = Counts {
            existing_nodes: nodes.len(),
            future_nodes: nodes.len() + new_hosts,
            managers: nodes.iter().filter(|node| node.spec.role == NodeRole::Manager).count(),
            candidates: candidates.len(),
        };
        let promotions = counts.promotions(request);
        for host in candidates.into_iter().take(promotions) {
            host.role = NodeRole::Manager;
        }

        let future_managers = counts.managers + promotions;
        // Two managers always get the warning, because they need each other for a quorum. A single manager gets it only
        // if the swarm has enough nodes for three, and the user has not chosen the roles.
        let could_have_more = future_managers == 1 && counts.future_nodes >= TOLERANT_MANAGERS && !is_explicit;
        if future_managers == 2 || could_have_more {
            let fix = "make three nodes managers with `shoal node promote`";
            self.findings
                .warn("the swarm", "losing one manager would block all changes", fix);
        }
        for (host, host_plan) in hosts.iter().zip(&self.hosts) {
            if request.role == Some(NodeRole::Worker) && host_plan.role == NodeRole::Manager {
                let fix = "leave out --role, or use `shoal node demote`";
                self.findings.refuse(&host.name, "already a manager", fix);
            }
        }
    }

    /// Gives each host the role of its node in Docker. A single Docker host has no node, and becomes a manager.
    fn take_roles_from_docker(&mut self, request: &SetupRequest, hosts: &[&Facts]) {
        for (host, host_plan) in hosts.iter().zip(&mut self.hosts) {
            if host_plan.is_unfinished() {
                host_plan.role = request
                    .docker_node(host)
                    .map_or(NodeRole::Manager, |node| node.spec.role);
            }
        }
    }
}

/// The numbers that decide how many hosts are promoted.
struct Counts {
    existing_nodes: usize,
    /// The nodes after the command.
    future_nodes: usize,
    /// The managers before the command.
    managers: usize,
    /// The hosts that may be promoted.
    candidates: usize,
}

impl Counts {
    fn promotions(&self, request: &SetupRequest) -> usize {
        match (request.role, request.managers) {
            (Some(NodeRole::Manager), _) => self.candidates,
            (Some(NodeRole::Worker), _) => 0,
            (None, Some(wanted)) => wanted.saturating_sub(self.managers).min(self.candidates),
            (None, None) => self.default_promotions(),
        }
    }

    /// Returns how many hosts to promote without a flag. A swarm usually has one manager, or three once it has three
    /// nodes. An existing swarm gets more managers only if there are enough candidates to reach that number.
    fn default_promotions(&self) -> usize {
        let usual = if self.future_nodes < TOLERANT_MANAGERS {
            1
        } else {
            TOLERANT_MANAGERS
        };
        let is_new_swarm = self.existing_nodes == 0;
        let can_reach_usual = self.managers + self.candidates >= usual;
        if is_new_swarm || can_reach_usual {
            usual.saturating_sub(self.managers)
        } else {
            0
        }
    }
}
