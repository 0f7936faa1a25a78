//! Applies the scheduling filters to the targets of moves.

use shoal_collections::SortedMap;
use shoal_proto::model::{Node, NodeId, ServiceId, Task};

use super::candidate::Candidate;
use super::filter::first_rejection;
use crate::store::Tables;

/// Returns why the node cannot run the task, or `None` if it can.
pub(crate) fn rejection(tables: &Tables, task: &Task, node: &Node) -> Option<String> {
    let candidate = Candidate::for_service(tables, node, task.service);
    first_rejection(task, &candidate).map(|reason| reason.detail())
}

/// Chooses the targets of several moves. Each choice counts against its node.
#[derive(Debug)]
pub(crate) struct MoveTargets<'a> {
    tables: &'a Tables,
    nodes: Vec<Candidate<'a>>,
    chosen: SortedMap<(ServiceId, NodeId), u64>,
}

impl<'a> MoveTargets<'a> {
    pub(crate) fn new(tables: &'a Tables) -> Self {
        let nodes = tables.loaded_nodes().map(|(_, node, load)| Candidate::new(tables, node, load)).collect();
        Self { tables, nodes, chosen: SortedMap::new() }
    }

    /// Returns the best node for the task among those that pass `check` and have room.
    ///
    /// # Errors
    /// Returns why the least loaded node other than `source` was rejected.
    pub(crate) fn choose(
        &mut self,
        task: &Task,
        source: NodeId,
        check: impl Fn(&Node) -> Result<(), String>,
    ) -> Result<NodeId, String> {
        for candidate in &mut self.nodes {
            let chosen = self.chosen.get(&(task.service, candidate.node.id)).copied().unwrap_or(0);
            candidate.service_tasks = self.tables.active_on(task.service, candidate.node.id) + chosen;
        }
        self.nodes.sort_by_key(Candidate::rank);
        let mut first_reason = None;
        for candidate in self.nodes.iter_mut().filter(|candidate| candidate.node.id != source) {
            let reason = check(candidate.node).err();
            let reason = reason.or_else(|| first_rejection(task, candidate).map(|reason| reason.detail()));
            if reason.is_none() {
                candidate.add_task(task);
                *self.chosen.entry((task.service, candidate.node.id)).or_default() += 1;
                return Ok(candidate.node.id);
            }
            first_reason = first_reason.or(reason);
        }
        Err(first_reason.unwrap_or_else(|| "the swarm has no other node".to_owned()))
    }
}
