//! Chooses the node that probes each service's routes, and finds the release that waits for those probes.
//!
//! The choice is not stored. It follows from the nodes and the tasks, so a new leader makes the same one.

use std::collections::BTreeSet;

use shoal_proto::model::{NodeId, NodeState, RevisionId, RevisionState, ServiceId, StackRevision};

use crate::routes::probing_nodes;
use crate::store::Tables;

#[derive(Debug, Default)]
pub(super) struct Probers {
    /// The services that have probes.
    services: BTreeSet<ServiceId>,
    /// The stacks whose releases have changed since the last call of `stale_services`.
    released: BTreeSet<String>,
    /// The ready nodes that can probe. They are kept up to date only while a service has probes.
    candidates: Vec<NodeId>,
    /// The nodes that their peers could not reach when `candidates` was computed.
    suspects: BTreeSet<NodeId>,
    is_current: bool,
}

impl Probers {
    /// Notes that a node or the swarm's settings have changed.
    pub(super) fn invalidate(&mut self) {
        self.is_current = false;
    }

    /// Notes that a release has changed, and so may begin or cease to wait for the probes of its stack.
    pub(super) fn on_release(&mut self, revision: &StackRevision) {
        if !self.services.is_empty() {
            self.released.insert(revision.stack.clone());
        }
    }

    /// Returns the services whose prober may have changed with the nodes, and those whose stack's release has changed.
    pub(super) fn stale_services(&mut self, tables: &Tables, suspects: &BTreeSet<NodeId>) -> BTreeSet<ServiceId> {
        let released = std::mem::take(&mut self.released);
        if !self.services.is_empty() && self.refresh(tables, suspects) {
            return self.services.clone();
        }
        let services = released.iter().flat_map(|stack| tables.stack_services(stack));
        services
            .map(|service| service.id)
            .filter(|id| self.services.contains(id))
            .collect()
    }

    /// Returns the service's prober, if it needs one. A node without a task of the service is preferred, because its
    /// probes also test the network.
    pub(super) fn choose(
        &mut self,
        tables: &Tables,
        suspects: &BTreeSet<NodeId>,
        service: ServiceId,
    ) -> Option<NodeId> {
        if !tables.route_spec(service).is_some_and(|routes| routes.has_probes()) {
            self.services.remove(&service);
            return None;
        }
        self.services.insert(service);
        self.refresh(tables, suspects);
        self.candidates.iter().copied().min_by_key(|node| {
            let has_task = tables.active_on(service, *node) > 0;
            // IDs are random, so this spreads the services, and the loss of a node moves only its own.
            let distance = node.bits() ^ service.bits();
            (suspects.contains(node), has_task, distance)
        })
    }

    /// Returns whether the candidates or the suspects have changed.
    fn refresh(&mut self, tables: &Tables, suspects: &BTreeSet<NodeId>) -> bool {
        if self.is_current && self.suspects == *suspects {
            return false;
        }
        let ready = probing_nodes(tables).filter(|node| node.status.state == NodeState::Ready);
        let candidates: Vec<NodeId> = ready.map(|node| node.id).collect();
        let has_changed = self.candidates != candidates || self.suspects != *suspects;
        self.candidates = candidates;
        self.suspects.clone_from(suspects);
        self.is_current = true;
        has_changed
    }
}

/// Returns the release that waits for the service's probes: for their verdict, or to see its revert work. One that
/// does not judge them counts too, so that the next release knows whether it has repaired the site.
pub(super) fn probed_release(tables: &Tables, service: ServiceId) -> Option<RevisionId> {
    let spec = &tables.service(service)?.spec;
    let release = tables.watching_release(spec)?;
    let is_waiting = matches!(release.state, RevisionState::Monitoring | RevisionState::Reverting);
    is_waiting.then_some(release.id)
}
