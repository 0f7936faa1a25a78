//! Implements spread preferences: distributes tasks over label values, level by level, and then over the nodes in each
//! group.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{Node, Preference, Task};

use super::AssignedNode;
use super::candidate::{Candidate, Rank};
use super::filter::first_rejection;

/// A tree of nodes grouped by the values of the preference labels. `tasks` counts the service's tasks in a subtree.
#[derive(Debug)]
pub(super) enum SpreadTree {
    /// One child per label value.
    Branch {
        tasks: u64,
        children: BTreeMap<String, SpreadTree>,
    },
    /// The indexes of the candidates that pass the filters, best first.
    Leaf { tasks: u64, nodes: BTreeSet<(Rank, usize)> },
}

impl SpreadTree {
    /// Builds the tree. Every node creates branches and contributes to the counts, but only nodes that pass the filters
    /// receive tasks.
    pub(super) fn new(preferences: &[Preference], nodes: &[Candidate<'_>], task: &Task) -> Self {
        let labels: Vec<&str> = preferences
            .iter()
            .map(|preference| preference.spread.as_str())
            .filter(|descriptor| parse_descriptor(descriptor).is_some())
            .collect();
        let mut root = Self::empty(!labels.is_empty());
        for (index, node) in nodes.iter().enumerate() {
            let leaf = root.descend(&labels, node);
            if let SpreadTree::Leaf { nodes, .. } = leaf
                && first_rejection(task, node).is_none()
            {
                nodes.insert((node.rank(), index));
            }
        }
        root
    }

    fn empty(is_branch: bool) -> Self {
        if is_branch {
            Self::Branch {
                tasks: 0,
                children: BTreeMap::new(),
            }
        } else {
            Self::Leaf {
                tasks: 0,
                nodes: BTreeSet::new(),
            }
        }
    }

    /// Returns the node's leaf, adding its task count to each level on the way.
    fn descend(&mut self, labels: &[&str], node: &Candidate<'_>) -> &mut Self {
        let mut tree = self;
        let mut remaining_labels = labels;
        loop {
            match tree {
                SpreadTree::Leaf { tasks, .. } => {
                    *tasks += node.service_tasks;
                    return tree;
                }
                SpreadTree::Branch { tasks, children } => {
                    *tasks += node.service_tasks;
                    let value = match remaining_labels.first() {
                        Some(label) => label_value(label, node.node).unwrap_or_default().to_owned(),
                        None => String::new(),
                    };
                    remaining_labels = remaining_labels.get(1..).unwrap_or_default();
                    tree = children
                        .entry(value)
                        .or_insert_with(|| Self::empty(!remaining_labels.is_empty()));
                }
            }
        }
    }

    fn tasks(&self) -> u64 {
        match self {
            SpreadTree::Branch { tasks, .. } | SpreadTree::Leaf { tasks, .. } => *tasks,
        }
    }

    /// Places up to `count` tasks and returns their nodes.
    pub(super) fn distribute(&mut self, count: usize, nodes: &mut [Candidate<'_>], task: &Task) -> Vec<AssignedNode> {
        match self {
            SpreadTree::Leaf { tasks, nodes: ranked } => {
                let assigned = fill(count, ranked, nodes, task);
                *tasks += assigned.len() as u64;
                assigned
            }
            SpreadTree::Branch { tasks, children } => {
                let assigned = spread(count, children, nodes, task);
                *tasks += assigned.len() as u64;
                assigned
            }
        }
    }
}

/// Places tasks one at a time on the best node, re-ranking that node after each.
pub(super) fn fill(
    count: usize,
    ranked: &mut BTreeSet<(Rank, usize)>,
    nodes: &mut [Candidate<'_>],
    task: &Task,
) -> Vec<AssignedNode> {
    let mut assigned = Vec::new();
    while assigned.len() < count {
        let Some((_, index)) = ranked.pop_first() else { break };
        let node = &mut nodes[index];
        // The node passed the filters earlier, but may have filled up since.
        if first_rejection(task, node).is_some() {
            continue;
        }
        node.add_task(task);
        assigned.push(node.node.id);
        ranked.insert((node.rank(), index));
    }
    assigned
}

/// Distributes tasks so that the children's counts become equal, as far as their capacity allows.
fn spread(
    count: usize,
    children: &mut BTreeMap<String, SpreadTree>,
    nodes: &mut [Candidate<'_>],
    task: &Task,
) -> Vec<AssignedNode> {
    let mut assigned = Vec::new();
    // The label values of the children that have no room left. The other children are open.
    let mut full: BTreeSet<String> = BTreeSet::new();
    while assigned.len() < count && full.len() < children.len() {
        let open = children.iter().filter(|(value, _)| !full.contains(*value));
        let existing_tasks: u64 = open.map(|(_, child)| child.tasks()).sum();
        let total = existing_tasks + (count - assigned.len()) as u64;
        let open_count = (children.len() - full.len()) as u64;
        // Each open child should have `share` tasks, and `remainder` of them one more.
        let share = total / open_count;
        let mut remainder = total % open_count;
        let assigned_before = assigned.len();
        let full_before = full.len();
        for (value, child) in children.iter_mut() {
            let current = child.tasks();
            let has_enough = current > share || (current == share && remainder == 0);
            if full.contains(value) || has_enough || assigned.len() == count {
                continue;
            }
            let missing = share - current + u64::from(remainder > 0);
            let requested = usize::try_from(missing)
                .unwrap_or(usize::MAX)
                .min(count - assigned.len());
            let placed = child.distribute(requested, nodes, task);
            if placed.len() < requested {
                full.insert(value.clone());
            } else {
                remainder = remainder.saturating_sub(1);
            }
            assigned.extend(placed);
        }
        let made_progress = assigned.len() != assigned_before || full.len() != full_before;
        if !made_progress {
            break;
        }
    }
    assigned
}

/// Returns whether any preference names a label. Other preferences are ignored.
pub(super) fn has_spread_label(preferences: &[Preference]) -> bool {
    preferences
        .iter()
        .any(|preference| parse_descriptor(&preference.spread).is_some())
}

/// The key of the label that a spread descriptor names.
enum SpreadLabel<'a> {
    Node(&'a str),
    Engine(&'a str),
}

/// Parses a spread descriptor. Returns `None` if it names no label.
fn parse_descriptor(descriptor: &str) -> Option<SpreadLabel<'_>> {
    let key_after = |prefix: &str| {
        let (head, key) = descriptor.split_at_checked(prefix.len())?;
        head.eq_ignore_ascii_case(prefix).then_some(key)
    };
    let of_node = key_after("node.labels.").map(SpreadLabel::Node);
    of_node.or_else(|| key_after("engine.labels.").map(SpreadLabel::Engine))
}

/// Returns the node's value for the label in a spread descriptor, or `None` if the descriptor names no label or the
/// node lacks it.
pub(crate) fn label_value<'a>(descriptor: &str, node: &'a Node) -> Option<&'a str> {
    let value = match parse_descriptor(descriptor)? {
        SpreadLabel::Node(key) => node.spec.labels.get(key),
        SpreadLabel::Engine(key) => node.description.engine_labels.get(key),
    };
    value.map(String::as_str)
}
