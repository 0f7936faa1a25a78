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
    let placed = tables
        .service_tasks(task.service)
        .filter(|other| other.slot == task.slot && other.node.is_some());
    let last_placed = placed.max_by_key(|other| other.meta.created_at);
    let mut summary = RejectionSummary::preferring(last_placed.and_then(|other| other.node));
    let mut fits = false;
    let mut results = Vec::new();
    let required_data = match VolumeAffinity::for_task(tables, task) {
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
    let bound_node = task.node.or(required_data.as_ref().map(|data| data.node.id));
    for node in tables.nodes().filter(|node| bound_node.is_none_or(|id| id == node.id)) {
        let candidate = Candidate::for_service(tables, node, task.service);
        let reasons = rejections(task, &candidate);
        summary.add(node, reasons.clone());
        let rejection = reasons.clone().next().map(|first| {
            let (needed, free) = first.needed_and_free(node);
            let reason = first.detail();
            let remedy = match &required_data {
                Some(data) => data.remedy(tables, task),
                None => first.remedy(node),
            };
            let failed_filters = reasons.count() as u64;
            NodeRejection {
                filter: first.filter(),
                reason,
                needed,
                free,
                remedy,
                failed_filters,
            }
        });
        fits |= rejection.is_none();
        results.push(NodeFilterResult {
            node: node.id,
            hostname: display_name(node),
            rejection,
        });
    }
    results.sort_by(|left, right| (&left.hostname, left.node).cmp(&(&right.hostname, right.node)));
    if fits {
        return FilterResults {
            nodes: results,
            rejection: None,
            remedy: String::new(),
        };
    }
    let (rejection, remedy) = match required_data {
        Some(data) => (Some(data.reason(tables, task)), data.remedy(tables, task)),
        None => (Some(summary.reason()), summary.remedy()),
    };
    FilterResults {
        nodes: results,
        rejection,
        remedy,
    }
}
