//! All nodes, as one pass of the scheduler finds and fills them.
//!
//! A task goes where fewest tasks of its service are, then where nobody goes short of anything, then where fewest are at all. Nodes without any of its service come
//! first by that, in an order that is the same for all services: it is kept once for all tasks of equal needs, and a node
//! that refuses them is asked once. Nodes only fill up during a pass, so a refusal holds until its end. So a pass costs what it places,
//! not that times the number of nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use shoal_proto::model::{NodeId, ServiceId, Task, Timestamp};

use super::balance::destination;
use super::candidate::{Candidate, Weight};
use super::filter::{refusal, refusals};
use super::needs::Needs;
use super::refusal::Refusals;
use super::tree::{Tree, fill, spreads};
use crate::store::Tables;

/// The nodes, and what was placed on them.
#[derive(Debug)]
pub(super) struct Room<'a> {
    /// In the order of their ids. A node's place here is its name in this module.
    nodes: Vec<Candidate<'a>>,
    ids: Vec<NodeId>,
    /// How each node stood at the beginning, the best first.
    order: Vec<Load>,
    classes: BTreeMap<Needs<'a>, Class>,
    /// The service at hand.
    service: Option<ServiceId>,
    /// Nodes that have tasks of it, or where such tasks failed.
    known: Vec<usize>,
    /// In this pass.
    placed: usize,
}

/// A node by its weight, then by its id.
type Load = (Weight, usize);

/// Tasks of equal needs, and where they may fit.
#[derive(Debug, Default)]
struct Class {
    /// How many nodes of the order were looked at.
    seen: usize,
    /// Those of them that may have room, as loaded as they were when they were put here.
    open: BinaryHeap<Reverse<Load>>,
    /// Why none has, and after how many placements that was found.
    reasons: Option<(usize, String)>,
}

impl Class {
    /// The best node that was not refused yet, taken out.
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
            let now = nodes[node].weight();
            if now == weight {
                return Some(node);
            }
            // Others came there meanwhile.
            self.open.push(Reverse((now, node)));
        }
    }
}

impl<'a> Room<'a> {
    pub(super) fn new(tables: &'a Tables) -> Self {
        let (ids, nodes): (Vec<NodeId>, Vec<Candidate<'a>>) =
            tables.loaded_nodes().map(|(id, node, load)| (id, Candidate::new(tables, node, load))).unzip();
        let mut order: Vec<Load> = nodes.iter().enumerate().map(|(place, node)| (node.weight(), place)).collect();
        order.sort_unstable();
        Self { nodes, ids, order, classes: BTreeMap::new(), service: None, known: Vec::new(), placed: 0 }
    }

    /// Turns to a version of a service, whose tasks failed on these nodes so often.
    pub(super) fn turn_to(&mut self, tables: &Tables, service: ServiceId, failures: &BTreeMap<NodeId, usize>) {
        if self.service != Some(service) {
            self.service = Some(service);
            for node in self.known.drain(..) {
                self.nodes[node].forget_service();
            }
            for (id, count) in tables.nodes_with(service) {
                if let Ok(node) = self.ids.binary_search(&id) {
                    self.nodes[node].of_service = count;
                    self.known.push(node);
                }
            }
        }
        self.known.iter().for_each(|node| self.nodes[*node].failures = 0);
        for (id, count) in failures {
            if let Ok(node) = self.ids.binary_search(id) {
                self.nodes[node].failures = *count;
                self.known.push(node);
            }
        }
    }

    /// A task that has its node already: whether it fits there, or why not.
    pub(super) fn confirm(&mut self, task: &'a Task) -> Option<Result<NodeId, String>> {
        let id = task.node?;
        let node = &mut self.nodes[self.ids.binary_search(&id).ok()?];
        if refusal(task, node).is_none() {
            node.take(task);
            node.forget_service();
            self.placed += 1;
            return Some(Ok(id));
        }
        let mut refused = Refusals::default();
        refused.add(node.node, refusals(task, node));
        Some(Err(refused.to_string()))
    }

    /// Takes up a place on this node for a task of the service at hand.
    ///
    /// # Errors
    /// Why there is none.
    pub(super) fn place_at(&mut self, id: NodeId, task: &'a Task) -> Result<(), String> {
        let mut refused = Refusals::default();
        let Ok(place) = self.ids.binary_search(&id) else { return Err(refused.to_string()) };
        let node = &mut self.nodes[place];
        if refusal(task, node).is_some() {
            refused.add(node.node, refusals(task, node));
            return Err(refused.to_string());
        }
        node.take(task);
        self.known.push(place);
        self.placed += 1;
        Ok(())
    }

    /// Takes up the place where a task of the service at hand stands better than on this node, if there is one.
    pub(super) fn place_better(&mut self, from: NodeId, task: &'a Task, now: Timestamp) -> Option<NodeId> {
        let to = self.ids[destination(task, self.ids.binary_search(&from).ok()?, &self.nodes, now)?];
        self.place_at(to, task).is_ok().then_some(to)
    }

    /// Whether tasks of the service at hand fail there again and again.
    pub(super) fn fails_often(&self, id: NodeId) -> bool {
        self.ids.binary_search(&id).is_ok_and(|place| !self.nodes[place].fails_seldom())
    }

    /// Finds places for up to `count` tasks like this one, and takes them up.
    pub(super) fn place(&mut self, count: usize, task: &'a Task) -> Vec<NodeId> {
        let preferences = &task.spec.placement.preferences;
        let places = if spreads(preferences) {
            let places = Tree::new(preferences, &self.nodes, task).distribute(count, &mut self.nodes, task);
            self.known.extend(places.iter().filter_map(|id| self.ids.binary_search(id).ok()));
            places
        } else {
            self.place_by_load(count, task)
        };
        self.placed += places.len();
        places
    }

    fn place_by_load(&mut self, count: usize, task: &'a Task) -> Vec<NodeId> {
        let class = self.classes.entry(Needs::of(task)).or_default();
        let (mut places, mut aside) = (Vec::new(), Vec::new());
        while places.len() < count
            && let Some(place) = class.next(&self.order, &self.nodes)
        {
            let node = &mut self.nodes[place];
            if node.is_known() {
                // It comes after all that are not.
                aside.push(place);
            } else if refusal(task, node).is_none() {
                node.take(task);
                places.push(self.ids[place]);
                self.known.push(place);
                aside.push(place);
            }
        }
        if places.len() < count {
            let mut ranked: BTreeSet<_> = self.known.iter().map(|place| (self.nodes[*place].rank(), *place)).collect();
            places.extend(fill(count - places.len(), &mut ranked, &mut self.nodes, task));
        }
        class.open.extend(aside.into_iter().map(|place| Reverse((self.nodes[place].weight(), place))));
        places
    }

    /// Why no node takes the task, as things stand now.
    pub(super) fn reasons(&mut self, task: &'a Task) -> String {
        let class = self.classes.entry(Needs::of(task)).or_default();
        // What a node has of the service matters to nobody else.
        let is_shared = task.spec.placement.max_replicas == 0;
        if let Some((placed, reasons)) = &class.reasons
            && is_shared
            && *placed == self.placed
        {
            return reasons.clone();
        }
        let mut refused = Refusals::default();
        self.nodes.iter().for_each(|node| refused.add(node.node, refusals(task, node)));
        let reasons = refused.to_string();
        if is_shared {
            class.reasons = Some((self.placed, reasons.clone()));
        }
        reasons
    }
}
