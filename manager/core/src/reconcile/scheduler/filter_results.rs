//! Runs the scheduling filters on every node for one pending task, to explain the result to the user.

use shoal_proto::model::{NodeFilterResult, NodeRejection, Task};

use super::candidate::Candidate;
use super::filter::rejections;
use super::filter_reasons::RejectionSummary;
use super::volume_affinity::VolumeAffinity;
use crate::names::display_name;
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
    let data = match VolumeAffinity::for_task(tables, task) {
        VolumeAffinity::Blocked { reason, remedy } => {
            return FilterResults {
                nodes: Vec::new(),
                rejection: Some(reason),
                remedy,
            };
        }
        VolumeAffinity::Node(data) if data.is_required => Some(data),
        VolumeAffinity::Node(_) | VolumeAffinity::Anywhere => None,
    };
    let bound = task.node.or(data.as_ref().map(|data| data.node.id));
    for node in tables.nodes().filter(|node| bound.is_none_or(|bound| bound == node.id)) {
        let candidate = Candidate::for_service(tables, node, task.service);
        let all = rejections(task, &candidate);
        summary.add(node, all.clone());
        let first = all.clone().next().map(|first| {
            let (needed, free) = first.needed_and_free(node);
            let reason = first.detail();
            let remedy = data
                .as_ref()
                .map_or_else(|| first.remedy(node), |data| data.remedy(tables, task));
            let failed_filters = all.count() as u64;
            NodeRejection {
                filter: first.filter(),
                reason,
                needed,
                free,
                remedy,
                failed_filters,
            }
        });
        fits |= first.is_none();
        results.push(NodeFilterResult {
            node: node.id,
            hostname: display_name(node),
            rejection: first,
        });
    }
    results.sort_by(|left, right| (&left.hostname, left.node).cmp(&(&right.hostname, right.node)));
    let (rejection, remedy) = match data {
        _ if fits => (None, String::new()),
        Some(data) => (Some(data.reason(tables, task)), data.remedy(tables, task)),
        None => (Some(summary.reason()), summary.remedy()),
    };
    FilterResults {
        nodes: results,
        rejection,
        remedy,
    }
}
