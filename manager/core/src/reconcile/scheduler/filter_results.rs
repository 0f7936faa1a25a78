//! Runs the scheduling filters on every node for one pending task, to explain the result to the user.

use shoal_proto::model::{NodeFilterResult, NodeRejection, Task};

use super::candidate::Candidate;
use super::filter::rejections;
use super::filter_reasons::RejectionSummary;
use super::volume_affinity::VolumeAffinity;
use crate::reconcile::constraint::display_name;
use crate::store::Tables;

/// The filter results for all nodes that the task could be assigned to.
#[derive(Debug)]
pub(crate) struct FilterResults {
    /// Sorted by hostname.
    pub(crate) nodes: Vec<NodeFilterResult>,
    /// Swarm mode's message for why no node fits, or `None` if one does.
    pub(crate) rejection: Option<String>,
    /// The easiest fix. Empty if none is needed or known.
    pub(crate) remedy: String,
}

/// Evaluates every node, or only the node that the task or its data is bound to.
pub(crate) fn evaluate_filters(tables: &Tables, task: &Task) -> FilterResults {
    let mut summary = RejectionSummary::default();
    let mut fits = false;
    let mut results = Vec::new();
    let affinity = VolumeAffinity::for_task(tables, task).filter(|affinity| affinity.is_required);
    let bound = task.node.or(affinity.as_ref().map(|affinity| affinity.node.id));
    for node in tables.nodes().filter(|node| bound.is_none_or(|bound| bound == node.id)) {
        let load = tables.load(node.id);
        let mut candidate = Candidate::new(tables, node, Some(&load));
        candidate.service_tasks = tables.active_on(task.service, node.id);
        let all = rejections(task, &candidate);
        summary.add(node, all.clone());
        let first = all.clone().next().map(|first| {
            let (needed, free) = first.needed_and_free(node);
            let (reason, remedy) = (first.detail(), first.remedy(node));
            let failed_filters = all.count() as u64;
            NodeRejection { filter: first.filter(), reason, needed, free, remedy, failed_filters }
        });
        fits |= first.is_none();
        results.push(NodeFilterResult { node: node.id, hostname: display_name(node), rejection: first });
    }
    results.sort_by(|left, right| (&left.hostname, left.node).cmp(&(&right.hostname, right.node)));
    if let Some(reason) = affinity.as_ref().and_then(|affinity| affinity.wait_for_move(tables, task)) {
        return FilterResults { nodes: results, rejection: Some(reason), remedy: "see shoal move ls".to_owned() };
    }
    let reason = affinity.map_or_else(|| summary.reason(), |affinity| affinity.explain(&summary.reason()));
    let remedy = if fits { String::new() } else { summary.remedy() };
    FilterResults { nodes: results, rejection: (!fits).then_some(reason), remedy }
}
