//! Decides whether a node may go down for maintenance now, without costing the managers their quorum or a service its
//! last task. An *obstacle* is the reason for a refusal, as text for the user.
//!
//! Some losses cannot be avoided: a swarm of one or two managers has no quorum while one restarts, and a service with its
//! only data on the node has to wait for it. Those are allowed. A loss is refused if waiting or a repair would prevent it.

use std::collections::BTreeSet;

use shoal_proto::model::{
    Availability, ControlError, ControlErrorKind, MaintenancePurpose, Node, NodeId, NodeState, Service, ServiceId,
    ServiceMode, Task, TaskState, Timestamp,
};

use super::runs::{members_during_maintenance, nodes_in_maintenance};
use crate::names::{display_name, name_list};
use crate::predicates::{is_live, would_be_eligible};
use crate::reconcile::membership::MembersView;
use crate::reconcile::migration::has_local_data;
use crate::reconcile::scheduler::has_room_for;
use crate::store::Tables;

/// Fails unless the swarm can spare the node now.
pub(super) fn check(
    tables: &Tables,
    members: &MembersView,
    node: &Node,
    purpose: MaintenancePurpose,
    now: Timestamp,
) -> Result<(), ControlError> {
    let mut others_in_maintenance = nodes_in_maintenance(tables, now);
    others_in_maintenance.remove(&node.id);
    let outage = Outage {
        tables,
        node,
        purpose,
        others_in_maintenance,
    };
    let obstacle = outage
        .quorum_obstacle(members, now)
        .or_else(|| outage.service_obstacle());
    match obstacle {
        Some(obstacle) => {
            let text = format!("the swarm cannot spare {} now: {obstacle}", display_name(node));
            Err(ControlError::new(ControlErrorKind::FailedPrecondition, text))
        }
        None => Ok(()),
    }
}

/// Returns an obstacle if fewer tasks are `available` than the service has slots with `live` tasks. A task with local
/// data is down until its node returns, so no other slot may be down at the same time.
fn local_data_obstacle(service: &Service, live: &[&Task], available: usize) -> Option<String> {
    let slots: BTreeSet<u64> = live.iter().map(|task| task.slot).collect();
    if available >= slots.len() {
        return None;
    }
    let name = &service.spec.name;
    Some(format!(
        "service {name} has data there, and only {available} of its {} tasks are available; `shoal explain \
         {name}` shows why",
        slots.len()
    ))
}

/// The planned absence of one node.
struct Outage<'a> {
    tables: &'a Tables,
    node: &'a Node,
    purpose: MaintenancePurpose,
    others_in_maintenance: BTreeSet<NodeId>,
}

impl Outage<'_> {
    fn quorum_obstacle(&self, members: &MembersView, now: Timestamp) -> Option<String> {
        let raft_id = self.node.manager.as_ref()?.raft_id;
        // A manager that is already unreachable costs the quorum nothing more.
        if !members.voters.get(&raft_id)?.reachable {
            return None;
        }
        let voters = members_during_maintenance(self.tables, members, now).voters;
        let absent: Vec<String> = voters
            .iter()
            .filter(|(id, health)| **id != raft_id && !health.reachable)
            .map(|(id, _)| {
                self.tables
                    .manager(*id)
                    .map_or_else(|| id.to_string(), |node| display_name(node))
            })
            .collect();
        let remaining = voters.len() - absent.len() - 1;
        let keeps_majority = remaining * 2 > voters.len();
        // If no other manager is absent, the swarm is too small to keep its quorum, and waiting would not help.
        if keeps_majority || absent.is_empty() {
            return None;
        }
        Some(format!(
            "the managers would lose their quorum, because they already lack {}; wait until that maintenance has ended, \
             or bring the unreachable managers back",
            name_list(absent)
        ))
    }

    fn service_obstacle(&self) -> Option<String> {
        if self.node.status.state == NodeState::Down {
            return None;
        }
        // A service on another node in maintenance counts too, because its tasks may be on their way to this one.
        let mut services: BTreeSet<ServiceId> = BTreeSet::new();
        for id in self.others_in_maintenance.iter().chain([&self.node.id]) {
            services.extend(self.tables.node_tasks(*id).map(|task| task.service));
        }
        let mut services = services.into_iter().filter_map(|id| self.tables.service(id));
        services.find_map(|service| self.obstacle_of(service))
    }

    /// Returns why this service cannot spare the node, if it cannot.
    fn obstacle_of(&self, service: &Service) -> Option<String> {
        let is_global = match service.spec.mode {
            ServiceMode::Replicated { .. } => false,
            ServiceMode::Global => true,
            ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => return None,
        };
        let live: Vec<&Task> = self
            .tables
            .service_tasks(service.id)
            .map(AsRef::as_ref)
            .filter(|task| is_live(task))
            .collect();
        let running: Vec<&Task> = live.iter().copied().filter(|task| self.is_running(task)).collect();
        let here: Vec<&Task> = running
            .iter()
            .copied()
            .filter(|task| task.node == Some(self.node.id))
            .collect();
        let unaffected = running
            .iter()
            .filter(|task| task.node.is_some_and(|id| self.stays_up(id)))
            .count();
        // One task stands for all of them in the checks for data and room.
        let task = here.first().or(running.first())?;
        if !is_global && has_local_data(self.tables, service, task) {
            // A node that is retired does not return: its data is moved first, or the retirement fails.
            let waits_for_node = !here.is_empty() && self.purpose != MaintenancePurpose::Retirement;
            if !waits_for_node {
                return None;
            }
            return local_data_obstacle(service, &live, here.len() + unaffected);
        }
        // The service keeps a task if one runs on a node that stays up. It also does in an upgrade, which restarts only
        // the daemon and leaves the containers running.
        if unaffected > 0 || self.purpose == MaintenancePurpose::Upgrade {
            return None;
        }
        if !is_global && self.has_destination(task) {
            return None;
        }
        if here.is_empty() {
            // All running tasks are on other nodes in maintenance, and this node may be the only one that can take
            // them.
            let is_last_destination = !is_global && has_room_for(self.tables, task, self.node);
            return is_last_destination.then(|| self.wait_for_others(service));
        }
        self.obstacle_of_last_task(service)
    }

    /// Judges a service whose only running tasks are on the node, and cannot start elsewhere.
    fn obstacle_of_last_task(&self, service: &Service) -> Option<String> {
        let mut returning = self.others_in_maintenance.iter().filter_map(|id| self.tables.node(*id));
        if returning.any(|node| would_be_eligible(service, node)) {
            return Some(self.wait_for_others(service));
        }
        // If no other active node matches its constraints, the user has accepted that the service runs only here.
        let has_alternative = self
            .tables
            .nodes()
            .filter(|node| node.id != self.node.id && node.spec.availability == Availability::Active)
            .any(|node| would_be_eligible(service, node));
        if !has_alternative || service.spec.mode == ServiceMode::Global {
            return None;
        }
        Some(format!(
            "service {} would lose its last task, because no other node can take it; make room on another node, \
             bring back one that is down, or scale the service to zero",
            service.spec.name
        ))
    }

    fn wait_for_others(&self, service: &Service) -> String {
        let others = self.others_in_maintenance.iter().filter_map(|id| self.tables.node(*id));
        format!(
            "service {} would lose its last task; wait until the maintenance of {} has ended",
            service.spec.name,
            name_list(others.map(|node| display_name(node)).collect())
        )
    }

    fn is_running(&self, task: &Task) -> bool {
        let node = task.node.and_then(|id| self.tables.node(id));
        task.status.state == TaskState::Running && node.is_some_and(|node| node.status.state != NodeState::Down)
    }

    fn stays_up(&self, id: NodeId) -> bool {
        id != self.node.id && !self.others_in_maintenance.contains(&id)
    }

    fn has_destination(&self, task: &Task) -> bool {
        self.tables
            .nodes()
            .any(|node| self.stays_up(node.id) && has_room_for(self.tables, task, node))
    }
}
