//! What every node says of one task that waits: the filters of the passes, asked for people.

use shoal_proto::model::{NodeRefusal, NodeVerdict, Task};

use super::candidate::Candidate;
use super::filter::refusals;
use super::home::Home;
use super::refusal::Refusals;
use crate::deciders::constraint::name_of;
use crate::store::Tables;

/// Of all nodes that may have the task.
#[derive(Debug)]
pub(crate) struct Verdicts {
    /// In the order of their names.
    pub(crate) nodes: Vec<NodeVerdict>,
    /// Why none may, in swarm mode's words; `None`: a node could have it.
    pub(crate) refusal: Option<String>,
    /// What helps nearest; empty: nothing is needed, or nothing is known.
    pub(crate) remedy: String,
}

/// Of every node, or of the one that the task or its data is bound to.
pub(crate) fn verdicts(tables: &Tables, task: &Task) -> Verdicts {
    let mut refused = Refusals::default();
    let mut fits = false;
    let mut verdicts = Vec::new();
    let home = Home::of(tables, task).filter(|home| home.binds);
    let bound = task.node.or(home.as_ref().map(|home| home.node.id));
    for node in tables.nodes().filter(|node| bound.is_none_or(|bound| bound == node.id)) {
        let load = tables.load(node.id);
        let mut candidate = Candidate::new(tables, node, Some(&load));
        candidate.of_service = tables.active_on(task.service, node.id);
        let all = refusals(task, &candidate);
        refused.add(node, all.clone());
        let first = all.clone().next().map(|first| {
            let (needed, free) = first.needed_and_free(node);
            let (reason, remedy) = (first.detail(), first.remedy(node));
            let refusals = all.count() as u64;
            NodeRefusal { filter: first.filter(), reason, needed, free, remedy, refusals }
        });
        fits |= first.is_none();
        verdicts.push(NodeVerdict { node: node.id, hostname: name_of(node), refusal: first });
    }
    verdicts.sort_by(|left, right| (&left.hostname, left.node).cmp(&(&right.hostname, right.node)));
    let reason = home.map_or_else(|| refused.reason(), |home| home.explain(&refused.reason()));
    let remedy = if fits { String::new() } else { refused.remedy() };
    Verdicts { nodes: verdicts, refusal: (!fits).then_some(reason), remedy }
}
