//! Chooses which of the hosts become managers.

use shoal_api::types::{Node, NodeRole};

use super::{Plan, SetupRequest, Step};
use crate::facts::Facts;

/// The fewest managers that tolerate the loss of one.
const TOLERANT_MANAGERS: usize = 3;

impl Plan {
    /// Without a flag, hosts become managers only if that completes a number that tolerates more failures.
    pub(super) fn choose_roles(&mut self, request: &SetupRequest, hosts: &[&Facts], nodes: &[Node]) {
        if request.takeover.is_some() {
            self.take_roles_from_docker(request, hosts);
            return;
        }
        let total = nodes.len() + self.steps.iter().filter(|step| step.node.is_none()).count();
        let managers = nodes.iter().filter(|node| node.spec.role == NodeRole::Manager).count();
        let is_explicit = request.managers.is_some() || request.role.is_some();
        let may_be_promoted = |step: &&mut Step| step.role == NodeRole::Worker && (is_explicit || step.is_unfinished());
        let candidates: Vec<&mut Step> = self.steps.iter_mut().filter(may_be_promoted).collect();
        let usual = if total < TOLERANT_MANAGERS {
            1
        } else {
            TOLERANT_MANAGERS
        };
        let can_reach_usual = nodes.is_empty() || managers + candidates.len() >= usual;
        let promotions = match (request.role, request.managers) {
            (Some(NodeRole::Manager), _) => candidates.len(),
            (Some(NodeRole::Worker), _) => 0,
            (None, Some(wanted)) => wanted.saturating_sub(managers).min(candidates.len()),
            (None, None) if can_reach_usual => usual.saturating_sub(managers),
            (None, None) => 0,
        };
        for step in candidates.into_iter().take(promotions) {
            step.role = NodeRole::Manager;
        }

        let count = managers + promotions;
        let could_have_more = count == 1 && total >= TOLERANT_MANAGERS && !is_explicit;
        if count == 2 || could_have_more {
            let fix = "make three nodes managers with `shoal node promote`";
            self.findings
                .warn("the swarm", "losing one manager would block all changes", fix);
        }
        for (host, step) in hosts.iter().zip(&self.steps) {
            if request.role == Some(NodeRole::Worker) && step.role == NodeRole::Manager {
                self.findings.refuse(
                    &host.name,
                    "already a manager",
                    "leave out --role, or use `shoal node demote`",
                );
            }
        }
    }

    /// A single Docker host has no node, and becomes a manager.
    fn take_roles_from_docker(&mut self, request: &SetupRequest, hosts: &[&Facts]) {
        for (host, step) in hosts.iter().zip(&mut self.steps) {
            if step.is_unfinished() {
                step.role = request
                    .docker_node(host)
                    .map_or(NodeRole::Manager, |node| node.spec.role);
            }
        }
    }
}
