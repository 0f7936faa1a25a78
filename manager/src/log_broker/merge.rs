//! Merges the lines of several nodes by time. It holds at most one batch of each node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_proto::model::NodeId;

use super::LogLine;

/// The lines that wait to be merged, by node. No queue is empty.
#[derive(Debug, Default)]
pub(super) struct Merge(BTreeMap<NodeId, VecDeque<LogLine>>);

impl Merge {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn holds(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    pub(super) fn push(&mut self, node: NodeId, lines: Vec<LogLine>) {
        if !lines.is_empty() {
            self.0.entry(node).or_default().extend(lines);
        }
    }

    /// Takes lines in time order. Stops as soon as one node's queue is empty, because that node's next batch may hold a
    /// line that is earlier than the remaining ones.
    pub(super) fn take(&mut self) -> Vec<LogLine> {
        // The time of each node's first line, earliest first.
        let mut heads: BTreeSet<_> = self
            .0
            .iter()
            .filter_map(|(node, queue)| Some((queue.front()?.time, *node)))
            .collect();
        let mut lines = Vec::new();
        while let Some((_, node)) = heads.pop_first()
            && let Some(queue) = self.0.get_mut(&node)
        {
            if let Some(line) = queue.pop_front() {
                lines.push(line);
            }
            let Some(next) = queue.front() else {
                self.0.remove(&node);
                break;
            };
            heads.insert((next.time, node));
        }
        lines
    }
}
