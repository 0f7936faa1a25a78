//! Reconciles networks, peers and published services: tracks the desired and the applied state, and chooses the next
//! step.
//!
//! A network's *peers* are the other hosts on it, with their containers' addresses.
//!
//! The task machines own the endpoints. They query this module for whether their networks exist and whether they still
//! receive new connections. Invariant: at most one operation per network, and one service update, is in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{
    AssignmentSet, NetworkAssignment, NetworkId, Peers, ServiceId, ServiceSet, TaskId, Timestamp,
};

use crate::retry::Retry;
use crate::{Action, CoreLimits};

/// The desired and the applied state of the data path.
#[derive(Debug, Clone, Default)]
pub(crate) struct DataPath {
    networks: BTreeMap<NetworkId, NetworkMachine>,
    services: Services,
}

#[derive(Debug, Clone, Default)]
struct NetworkMachine {
    wanted: Option<NetworkAssignment>,
    wanted_peers: Arc<Peers>,
    applied: Option<NetworkAssignment>,
    applied_peers: Arc<Peers>,
    /// Whether the network was found at startup, with an unknown configuration.
    found: bool,
    /// Whether it may still have unknown peers from the previous run. Cleared once the peers are set.
    has_stale_peers: bool,
    in_progress: Option<NetworkStep>,
    retry: Retry,
    /// Set while the last step has failed.
    last_error: Option<String>,
}

#[derive(Debug, Clone, PartialEq)]
enum NetworkStep {
    Ensure(NetworkAssignment),
    SetPeers(Arc<Peers>),
    Remove,
}

#[derive(Debug, Clone, Default)]
struct Services {
    wanted: Arc<ServiceSet>,
    /// `None` until the first set is applied, because the previous process's state is unknown.
    applied: Option<Arc<ServiceSet>>,
    in_progress: Option<Arc<ServiceSet>>,
    retry: Retry,
}

impl DataPath {
    /// Sets the desired networks and peers.
    pub(crate) fn assign(&mut self, set: &AssignmentSet) {
        for id in set.networks.keys() {
            self.networks.entry(*id).or_default();
        }
        for (id, machine) in &mut self.networks {
            machine.wanted = set.networks.get(id).cloned();
            machine.wanted_peers = set.peers.on_network(*id).cloned().unwrap_or_default();
            if machine.applied_peers == machine.wanted_peers {
                // Share the allocation, so that later comparisons need not look at a thousand hosts.
                machine.applied_peers = Arc::clone(&machine.wanted_peers);
            }
        }
    }

    /// Records the networks that a previous process left in the kernel.
    pub(crate) fn adopt(&mut self, found: Vec<NetworkId>) {
        for id in found {
            let machine = self.networks.entry(id).or_default();
            // A network that this process has already applied has a known configuration.
            machine.found = machine.applied.is_none();
            machine.has_stale_peers |= machine.found;
        }
    }

    /// Sets the desired services. Backends that should get no connections must already be filtered out.
    pub(crate) fn assign_services(&mut self, wanted: ServiceSet) {
        if *self.services.wanted != wanted {
            self.services.wanted = Arc::new(wanted);
        }
    }

    /// Returns whether a network exists, so that endpoints can be attached to it.
    pub(crate) fn is_ready(&self, network: NetworkId) -> bool {
        self.networks.get(&network).is_some_and(|machine| {
            // A network may be wanted again while it is being removed. It is not ready until it has been created anew,
            // because the removal would take it away from a new endpoint.
            let is_removing = matches!(machine.in_progress, Some(NetworkStep::Remove));
            machine.applied.is_some() && machine.wanted.is_some() && !is_removing
        })
    }

    /// Returns whether the kernel may still send new connections to a task.
    pub(crate) fn may_serve(&self, service: ServiceId, task: TaskId) -> bool {
        let contains_task =
            |set: &Option<Arc<ServiceSet>>| set.as_ref().is_some_and(|set| set.routes_to(service, task));
        contains_task(&self.services.applied) || contains_task(&self.services.in_progress)
    }

    /// Returns whether the desired state is fully applied.
    pub(crate) fn is_settled(&self) -> bool {
        let are_networks_settled = self
            .networks
            .values()
            .all(|machine| machine.in_progress.is_none() && machine.is_applied());
        let services = &self.services;
        are_networks_settled && services.in_progress.is_none() && services.applied.as_ref() == Some(&services.wanted)
    }

    /// Returns whether this process has applied a service set with the leader's HTTP routes, or is waiting to retry a
    /// service set that failed. The host takes no new floating address before that.
    pub(crate) fn has_tried_routes(&self, now: Timestamp) -> bool {
        let services = &self.services;
        services.applied.as_ref().is_some_and(|set| set.routes.is_some()) || services.retry.wait(now).is_some()
    }

    /// Returns the ingress network and its peers, if it exists.
    pub(crate) fn mesh(&self) -> Option<(NetworkId, &Arc<Peers>)> {
        let is_mesh = |machine: &&NetworkMachine| {
            machine.applied.as_ref().is_some_and(|applied| applied.ingress) && machine.wanted.is_some()
        };
        let (id, machine) = self.networks.iter().find(|(_, machine)| is_mesh(machine))?;
        Some((*id, &machine.applied_peers))
    }

    /// Returns whether no network is left.
    pub(crate) fn is_empty(&self) -> bool {
        self.networks.is_empty()
    }

    /// Returns the next actions. `in_use` reports whether a network has endpoints attached.
    pub(crate) fn step(&mut self, now: Timestamp, in_use: impl Fn(NetworkId) -> bool) -> Vec<Action> {
        self.networks.retain(|_, machine| !machine.is_gone());
        let mut actions = Vec::new();
        for (id, machine) in &mut self.networks {
            actions.extend(machine.step(*id, now, &in_use));
        }
        actions.extend(self.services.step(now));
        actions
    }

    /// Returns when the next retry is due.
    pub(crate) fn wake(&self, now: Timestamp) -> Option<Timestamp> {
        let networks = self.networks.values().filter_map(|machine| machine.retry.wait(now));
        networks.chain(self.services.retry.wait(now)).min()
    }

    /// Records that a step on a network has completed.
    pub(crate) fn done(&mut self, network: NetworkId, outcome: NetworkOutcome) {
        let Some(machine) = self.networks.get_mut(&network) else {
            return;
        };
        match (outcome, machine.in_progress.take()) {
            (NetworkOutcome::Ready, Some(NetworkStep::Ensure(applied))) => {
                machine.applied = Some(applied);
                machine.found = false;
            }
            (NetworkOutcome::PeersSet, Some(NetworkStep::SetPeers(applied))) => {
                machine.applied_peers = applied;
                machine.has_stale_peers = false;
            }
            (NetworkOutcome::Removed, Some(NetworkStep::Remove)) => {
                machine.applied = None;
                machine.found = false;
                machine.applied_peers = Arc::default();
            }
            (_, other) => {
                // A duplicate result of an earlier step.
                machine.in_progress = other;
                return;
            }
        }
        machine.retry.succeeded();
        machine.last_error = None;
    }

    /// Records that the step in progress on a network has failed.
    pub(crate) fn failed(&mut self, network: NetworkId, error: String, now: Timestamp, limits: &CoreLimits) {
        if let Some(machine) = self.networks.get_mut(&network)
            && machine.in_progress.is_some()
        {
            machine.in_progress = None;
            machine.retry.failed(now, limits);
            machine.last_error = Some(error);
        }
    }

    /// Returns why a wanted network does not exist. Its tasks wait for it without an error of their own.
    pub(crate) fn creation_error(&self) -> Option<&str> {
        self.networks
            .values()
            .filter(|machine| machine.wanted.is_some() && machine.applied.is_none())
            .find_map(|machine| machine.last_error.as_deref())
    }

    /// Records that the service update in progress has been applied.
    pub(crate) fn services_done(&mut self) {
        if let Some(set) = self.services.in_progress.take() {
            self.services.applied = Some(set);
            self.services.retry.succeeded();
        }
    }

    /// Records that the service update has failed and the previous services are still in effect.
    pub(crate) fn services_failed(&mut self, now: Timestamp, limits: &CoreLimits) {
        if self.services.in_progress.is_some() {
            self.services.in_progress = None;
            self.services.retry.failed(now, limits);
        }
    }
}

/// The kind of network step that completed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum NetworkOutcome {
    Ready,
    PeersSet,
    Removed,
}

impl NetworkMachine {
    fn is_applied(&self) -> bool {
        if self.wanted != self.applied || self.found {
            return false;
        }
        if self.applied.is_none() {
            // The network does not exist, so it has no peers to set.
            return true;
        }
        !self.has_stale_peers && self.wanted_peers == self.applied_peers
    }

    fn is_gone(&self) -> bool {
        self.wanted.is_none() && self.applied.is_none() && !self.found && self.in_progress.is_none()
    }

    fn step(&mut self, id: NetworkId, now: Timestamp, in_use: impl Fn(NetworkId) -> bool) -> Option<Action> {
        if self.in_progress.is_some() || self.is_applied() || self.retry.wait(now).is_some() {
            return None;
        }
        let (step, action) = match &self.wanted {
            None if in_use(id) => return None,
            None => (NetworkStep::Remove, Action::RemoveNetwork { network: id }),
            Some(wanted) if self.applied.as_ref() != Some(wanted) => {
                let action = Action::EnsureNetwork {
                    network: id,
                    assignment: wanted.clone(),
                };
                (NetworkStep::Ensure(wanted.clone()), action)
            }
            Some(_) => {
                let peers = Arc::clone(&self.wanted_peers);
                (
                    NetworkStep::SetPeers(Arc::clone(&peers)),
                    Action::SetPeers { network: id, peers },
                )
            }
        };
        self.in_progress = Some(step);
        Some(action)
    }
}

impl Services {
    fn step(&mut self, now: Timestamp) -> Option<Action> {
        if self.in_progress.is_some() || self.applied.as_ref() == Some(&self.wanted) || self.retry.wait(now).is_some() {
            return None;
        }
        self.in_progress = Some(Arc::clone(&self.wanted));
        Some(Action::SetServices(Arc::clone(&self.wanted)))
    }
}
