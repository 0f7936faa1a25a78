//! The ranked set of all nodes that one scheduling pass fills.
//!
//! A task goes to the node with the fewest tasks of its service, then to one without resource pressure, then to the one
//! with the fewest tasks overall. Nodes with no task of the service therefore come first, in an order that is the same
//! for every service. That order is kept once per class of tasks with equal requirements, and a node that rejects a
//! class is checked only once. Nodes only fill up during a pass, so a rejection stays valid until it ends. The cost of
//! a pass is thus proportional to the number of placements, not to placements times nodes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use shoal_collections::{SortedMap, SortedSet};
use shoal_proto::model::{NodeId, ServiceId, Task, Timestamp};

use super::candidate::{Candidate, Weight};
use super::filter::{first_rejection, rejections};
use super::filter_reasons::{FilterReason, PlacementFailure, RejectionSummary};
use super::rebalance::destination;
use super::requirements::Requirements;
use super::spread::{SpreadTree, fill, has_spread_label};
use crate::store::Tables;

/// All nodes, with the placements made in this pass.
#[derive(Debug)]
pub(super) struct NodeSet<'a> {
    /// Sorted by ID. This module refers to a node by its index here.
    nodes: Vec<Candidate<'a>>,
    ids: Vec<NodeId>,
    /// The nodes' loads at the start of the pass, best first.
    order: Vec<Load>,
    classes: SortedMap<Requirements<'a>, Class>,
    /// The service being scheduled.
    service: Option<ServiceId>,
    /// The nodes that run tasks of that service, or on which its tasks have failed.
    service_nodes: Vec<usize>,
    /// The number of placements in this pass.
    placed: usize,
}

/// A node's weight and index, which sort in that order.
type Load = (Weight, usize);

/// The search state for tasks with equal requirements.
#[derive(Debug, Default)]
struct Class {
    /// How many nodes of the initial order have been visited.
    seen: usize,
    /// The visited nodes that may still have capacity, with their load when they were queued.
    open: BinaryHeap<Reverse<Load>>,
    /// The cached reason why no node fits, with the placement count at which it was computed.
    reasons: Option<(usize, PlacementFailure)>,
}

impl Class {
    /// Pops the best node that has not rejected this class.
    fn next(&mut self, order: &[Load], nodes: &[Candidate<'_>]) -> Option<usize> {
        loop {
            let unseen = order.get(self.seen).copied();
            let open = self.open.peek().map(|Reverse(load)| *load);
            let (weight, node) = match (unseen, open) {
                (Some(unseen), open) if open.is_none_or(|open| unseen < open) => {
                    self.seen += 1;
                    unseen
                }
                _ => self.open.pop()?.0,
            };
            let current_weight = nodes[node].weight();
            if current_weight == weight {
                return Some(node);
            }
            // The node has received other tasks since it was queued.
            self.open.push(Reverse((current_weight, node)));
        }
    }
}

impl<'a> NodeSet<'a> {
    pub(super) fn new(tables: &'a Tables) -> Self {
        let (ids, nodes): (Vec<NodeId>, Vec<Candidate<'a>>) =
            tables.loaded_nodes().map(|(id, node, load)| (id, Candidate::new(tables, node, load))).unzip();
        let mut order: Vec<Load> = nodes.iter().enumerate().map(|(index, node)| (node.weight(), index)).collect();
        order.sort_unstable();
        Self { nodes, ids, order, classes: SortedMap::new(), service: None, service_nodes: Vec::new(), placed: 0 }
    }

    /// Selects the service to schedule. `failures` counts the recent failures of its version by node.
    pub(super) fn select_service(&mut self, tables: &Tables, service: ServiceId, failures: &SortedMap<NodeId, usize>) {
        if self.service != Some(service) {
            self.service = Some(service);
            for node in self.service_nodes.drain(..) {
                self.nodes[node].reset_service();
            }
            for (id, count) in tables.nodes_with(service) {
                if let Ok(node) = self.ids.binary_search(&id) {
                    self.nodes[node].service_tasks = count;
                    self.service_nodes.push(node);
                }
            }
        }
        self.service_nodes.iter().for_each(|node| self.nodes[*node].failures = 0);
        for (id, count) in failures {
            if let Ok(node) = self.ids.binary_search(id) {
                self.nodes[node].failures = *count;
                self.service_nodes.push(node);
            }
        }
    }

    /// Accounts for a preassigned task on its node, or explains why it does not fit.
    pub(super) fn confirm(&mut self, task: &'a Task) -> Option<Result<NodeId, PlacementFailure>> {
        let id = task.node?;
        let node = &mut self.nodes[self.ids.binary_search(&id).ok()?];
        if first_rejection(task, node).is_none() {
            node.add_task(task);
            node.reset_service();
            self.placed += 1;
            return Some(Ok(id));
        }
        let mut summary = RejectionSummary::default();
        summary.add(node.node, rejections(task, node));
        Some(Err(summary.failure()))
    }

    /// Places a task of the selected service on this node. Returns whether it fits there.
    pub(super) fn place_at(&mut self, id: NodeId, task: &'a Task) -> bool {
        self.place_unless(id, task, |_| true)
    }

    /// Like `place_at`, but considers only the rejections for which `counts` is true.
    pub(super) fn place_unless(
        &mut self,
        id: NodeId,
        task: &'a Task,
        counts: impl Fn(&FilterReason<'_>) -> bool,
    ) -> bool {
        let Ok(index) = self.ids.binary_search(&id) else { return false };
        let node = &mut self.nodes[index];
        if rejections(task, node).any(|reason| counts(&reason)) {
            return false;
        }
        node.add_task(task);
        self.service_nodes.push(index);
        self.placed += 1;
        true
    }

    /// Places a task of the selected service on a node that is better than `from`, if there is one.
    pub(super) fn place_better(&mut self, from: NodeId, task: &'a Task, now: Timestamp) -> Option<NodeId> {
        let to = self.ids[destination(task, self.ids.binary_search(&from).ok()?, &self.nodes, now)?];
        self.place_at(to, task).then_some(to)
    }

    /// Returns whether tasks of the selected service fail repeatedly on the node.
    pub(super) fn fails_often(&self, id: NodeId) -> bool {
        self.ids.binary_search(&id).is_ok_and(|index| !self.nodes[index].has_few_failures())
    }

    /// Places up to `count` tasks like `task` and returns their nodes.
    pub(super) fn place(&mut self, count: usize, task: &'a Task) -> Vec<NodeId> {
        let preferences = &task.spec.placement.preferences;
        let assigned = if has_spread_label(preferences) {
            let assigned = SpreadTree::new(preferences, &self.nodes, task).distribute(count, &mut self.nodes, task);
            self.service_nodes.extend(assigned.iter().filter_map(|id| self.ids.binary_search(id).ok()));
            assigned
        } else {
            self.place_by_load(count, task)
        };
        self.placed += assigned.len();
        assigned
    }

    fn place_by_load(&mut self, count: usize, task: &'a Task) -> Vec<NodeId> {
        let class = self.classes.entry(Requirements::for_task(task)).or_default();
        let (mut assigned, mut deferred) = (Vec::new(), Vec::new());
        while assigned.len() < count
            && let Some(index) = class.next(&self.order, &self.nodes)
        {
            let node = &mut self.nodes[index];
            if node.is_penalized() {
                // This node ranks behind every node that has never run the service.
                deferred.push(index);
            } else if first_rejection(task, node).is_none() {
                node.add_task(task);
                assigned.push(self.ids[index]);
                self.service_nodes.push(index);
                deferred.push(index);
            }
        }
        if assigned.len() < count {
            let mut ranked: SortedSet<_> =
                self.service_nodes.iter().map(|index| (self.nodes[*index].rank(), *index)).collect();
            assigned.extend(fill(count - assigned.len(), &mut ranked, &mut self.nodes, task));
        }
        class.open.extend(deferred.into_iter().map(|index| Reverse((self.nodes[index].weight(), index))));
        assigned
    }

    /// Explains why no node currently fits the task.
    pub(super) fn reasons(&mut self, task: &'a Task) -> PlacementFailure {
        let class = self.classes.entry(Requirements::for_task(task)).or_default();
        // With a per-node replica limit, the reasons depend on the service and cannot be shared by the class.
        let is_shared = task.spec.placement.max_replicas == 0;
        if let Some((placed, reasons)) = &class.reasons
            && is_shared
            && *placed == self.placed
        {
            return reasons.clone();
        }
        let mut summary = RejectionSummary::default();
        self.nodes.iter().for_each(|node| summary.add(node.node, rejections(task, node)));
        let reasons = summary.failure();
        if is_shared {
            class.reasons = Some((self.placed, reasons.clone()));
        }
        reasons
    }
}
