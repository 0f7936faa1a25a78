//! Computes the backends that may receive new connections from this host.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{NetworkId, NodeId, RouteRecord, ServiceSet, TaskId};

use super::WorkerCore;
use crate::attachments::attachment_names;
use crate::compose::Traffic;

impl WorkerCore {
    /// Returns the assigned services without the tasks that should get no new connections from this host.
    pub(super) fn desired_services(&self) -> ServiceSet {
        let mut published = BTreeMap::clone(&self.assignments.services);
        let mut discovery = BTreeMap::clone(&self.assignments.discovery);
        for service in published.values_mut() {
            if let Some(remaining) = self.connectable(&service.backends, Traffic::Direct, None, |backend| backend.node)
            {
                Arc::make_mut(service).backends = remaining;
            }
        }
        for ((network, _), service) in &mut discovery {
            if let Some(remaining) = self.connectable(&service.tasks, Traffic::Direct, Some(*network), |task| task.node)
            {
                Arc::make_mut(service).tasks = remaining;
            }
        }
        let mut routes = self.routes.clone();
        for record in routes.iter_mut().flat_map(|table| table.0.values_mut()) {
            let RouteRecord::Service(service) = record else {
                continue;
            };
            if let Some(canary) = &service.canary {
                // `connectable` keeps unreachable backends if no others remain. The canary's backends are therefore
                // filtered together with the stable ones, so that an unreachable canary is dropped while a stable task
                // can serve.
                let mut all_backends = service.backends.clone();
                all_backends.extend(canary.backends.clone());
                if let Some(remaining) = self.connectable(&all_backends, Traffic::Routed, None, |backend| backend.node)
                    && let Some(canary) = &mut Arc::make_mut(service).canary
                {
                    canary.backends.retain(|task, _| remaining.contains_key(task));
                }
            }
            if let Some(remaining) = self.connectable(&service.backends, Traffic::Routed, None, |backend| backend.node)
            {
                Arc::make_mut(service).backends = remaining;
            }
        }
        ServiceSet {
            published,
            routes,
            discovery,
            standalone_names: attachment_names(&self.assignments),
        }
    }

    /// Returns the backends in `tasks` that may receive `traffic`, or `None` if all of them may. It drops local tasks
    /// that do not take such traffic, and tasks on unreachable hosts unless no others remain.
    ///
    /// `network` is the network that carries the connections, or `None` for the ingress network. The probes run on the
    /// ingress network, so their result applies to it without a check of the host's tunnel.
    fn connectable<V: Clone>(
        &self,
        tasks: &BTreeMap<TaskId, V>,
        traffic: Traffic,
        network: Option<NetworkId>,
        node: impl Fn(&V) -> NodeId,
    ) -> Option<BTreeMap<TaskId, V>> {
        let serves = |(task, backend): &(&TaskId, &V)| {
            node(backend) != self.config.node
                || self.tasks.get(task).is_some_and(|machine| machine.traffic() >= traffic)
        };
        if !self.peer_health.any_unreachable() && tasks.iter().all(|entry| serves(&entry)) {
            return None;
        }
        let serving = tasks
            .iter()
            .filter(serves)
            .map(|(task, backend)| (*task, backend.clone()));
        let mut remaining: BTreeMap<TaskId, V> = serving.collect();
        let needs_daemon = |host| network.is_some_and(|network| self.has_tunnel_in_daemon(network, host));
        self.peer_health.remove_unreachable(&mut remaining, needs_daemon, &node);
        (remaining.len() < tasks.len()).then_some(remaining)
    }

    /// Returns whether the network's traffic to `host` stops while that host's daemon is down. That is so on an
    /// encrypted network if the host runs the tunnel inside its daemon, as releases before format version 15 do.
    fn has_tunnel_in_daemon(&self, network: NetworkId, host: NodeId) -> bool {
        let is_encrypted = self
            .assignments
            .networks
            .get(&network)
            .is_some_and(|network| network.encrypted);
        is_encrypted
            && self
                .assignments
                .peers
                .get((network, host))
                .is_none_or(|peer| !peer.keeps_tunnel)
    }
}
