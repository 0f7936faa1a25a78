//! Computes the backends that may receive new connections from this host.

use std::sync::Arc;

use shoal_collections::SortedMap;
use shoal_proto::model::{NodeId, RouteRecord, ServiceSet, TaskId};

use super::WorkerCore;
use crate::attachments::attachment_names;
use crate::task::TaskMachine;

impl WorkerCore {
    /// Returns the assigned services without the tasks that should get no new connections from this host.
    pub(super) fn desired_services(&self) -> ServiceSet {
        let mut published = SortedMap::clone(&self.assignments.services);
        let mut discovery = SortedMap::clone(&self.assignments.discovery);
        for service in published.values_mut() {
            if let Some(remaining) = self.connectable(&service.backends, false, |backend| backend.node) {
                Arc::make_mut(service).backends = remaining;
            }
        }
        for ((network, _), service) in &mut discovery {
            let is_encrypted = self.assignments.networks.get(network).is_some_and(|network| network.encrypted);
            if let Some(remaining) = self.connectable(&service.tasks, is_encrypted, |task| task.node) {
                Arc::make_mut(service).tasks = remaining;
            }
        }
        let mut routes = self.routes.clone();
        for record in routes.iter_mut().flat_map(|table| table.0.values_mut()) {
            let RouteRecord::Service(service) = record else { continue };
            if let Some(canary) = &service.canary {
                // Together with the stable tasks, an unreachable canary is not kept as the last resort.
                let mut all = service.backends.clone();
                all.extend(canary.backends.clone());
                if let Some(remaining) = self.connectable(&all, false, |backend| backend.node)
                    && let Some(canary) = &mut Arc::make_mut(service).canary
                {
                    canary.backends.retain(|task, _| remaining.contains_key(task));
                }
            }
            if let Some(remaining) = self.connectable(&service.backends, false, |backend| backend.node) {
                Arc::make_mut(service).backends = remaining;
            }
        }
        ServiceSet { published, routes, discovery, standalone_names: attachment_names(&self.assignments) }
    }

    /// Filters out local tasks that are not serving and tasks on unreachable hosts. Returns `None` if nothing is
    /// removed.
    fn connectable<V: Clone>(
        &self,
        tasks: &SortedMap<TaskId, V>,
        is_encrypted: bool,
        node: impl Fn(&V) -> NodeId,
    ) -> Option<SortedMap<TaskId, V>> {
        let serves = |(task, backend): &(&TaskId, &V)| {
            node(backend) != self.config.node || self.tasks.get(task).is_some_and(TaskMachine::serves)
        };
        if !self.peer_health.any_unreachable() && tasks.iter().all(|entry| serves(&entry)) {
            return None;
        }
        let serving = tasks.iter().filter(serves).map(|(task, backend)| (*task, backend.clone()));
        let mut remaining: SortedMap<TaskId, V> = serving.collect();
        self.peer_health.remove_unreachable(&mut remaining, is_encrypted, &node);
        (remaining.len() < tasks.len()).then_some(remaining)
    }
}
