//! Converts task and service explanations to their API form.

use shoal_api::types;
use shoal_proto::model::{NodeFilterResult, PlacementFilter, ServiceExplanation, Stage, TaskExplanation};

use super::task::state;
use super::validation::timestamp;

#[must_use]
pub fn task_explanation(source: TaskExplanation) -> types::TaskExplanation {
    types::TaskExplanation {
        task_id: source.task.to_string(),
        name: source.name,
        service_id: source.service.to_string(),
        node_id: source.node.map(|node| node.to_string()).unwrap_or_default(),
        state: state(source.state),
        since: timestamp(source.since),
        desired_state: state(source.desired),
        stage: stage(source.stage).to_owned(),
        reason: source.reason,
        is_final: source.is_final,
        remedy: source.remedy,
        until: source.until.map(timestamp),
        nodes: source.filter_results.into_iter().map(filter_result).collect(),
        alike: source.similar_count,
    }
}

#[must_use]
pub fn service_explanation(source: ServiceExplanation) -> types::ServiceExplanation {
    types::ServiceExplanation {
        service_id: source.service.to_string(),
        name: source.name,
        wanted: source.desired,
        running: source.running,
        notes: source.notes,
        tasks: source.tasks.into_iter().map(task_explanation).collect(),
        left_out: source.omitted,
        nodes: source.filter_results.into_iter().map(filter_result).collect(),
    }
}

fn filter_result(source: NodeFilterResult) -> types::NodeFilterResult {
    let node = types::NodeFilterResult {
        node_id: source.node.to_string(),
        hostname: source.hostname,
        ..Default::default()
    };
    match source.rejection {
        None => node,
        Some(rejection) => types::NodeFilterResult {
            filter: filter(rejection.filter).to_owned(),
            reason: rejection.reason,
            needed: rejection.needed,
            free: rejection.free,
            remedy: rejection.remedy,
            refusals: rejection.failed_filters,
            ..node
        },
    }
}

fn stage(stage: Stage) -> &'static str {
    match stage {
        Stage::Allocation => "allocation",
        Stage::Placement => "placement",
        Stage::Start => "start",
        Stage::Held => "held",
        Stage::Running => "running",
        Stage::Lost => "lost",
        Stage::Stopping => "stopping",
        Stage::Ended => "ended",
    }
}

fn filter(filter: PlacementFilter) -> &'static str {
    match filter {
        PlacementFilter::Ready => "ready",
        PlacementFilter::Resources => "resources",
        PlacementFilter::Plugin => "plugin",
        PlacementFilter::Constraint => "constraint",
        PlacementFilter::Platform => "platform",
        PlacementFilter::HostPort => "host-port",
        PlacementFilter::MaxReplicas => "max-replicas",
        PlacementFilter::Volumes => "volumes",
    }
}
