//! Why tasks do not run, in the API's words.

use shoal_api::types;
use shoal_proto::model::{NodeVerdict, PlacementFilter, ServiceExplanation, Stage, TaskExplanation};

use super::task::state;
use super::word::timestamp;

/// Where one task stands.
#[must_use]
pub fn task_explanation(told: TaskExplanation) -> types::TaskExplanation {
    types::TaskExplanation {
        task_id: told.task.to_string(),
        name: told.name,
        service_id: told.service.to_string(),
        node_id: told.node.map(|node| node.to_string()).unwrap_or_default(),
        state: state(told.state),
        since: timestamp(told.since),
        desired_state: state(told.desired),
        stage: stage(told.stage).to_owned(),
        reason: told.reason,
        is_final: told.is_final,
        remedy: told.remedy,
        until: told.until.map(timestamp),
        nodes: told.verdicts.into_iter().map(verdict).collect(),
        alike: told.alike,
    }
}

/// Where the tasks of a service stand that do not run.
#[must_use]
pub fn service_explanation(told: ServiceExplanation) -> types::ServiceExplanation {
    types::ServiceExplanation {
        service_id: told.service.to_string(),
        name: told.name,
        wanted: told.wanted,
        running: told.running,
        notes: told.notes,
        tasks: told.tasks.into_iter().map(task_explanation).collect(),
        left_out: told.left_out,
        nodes: told.verdicts.into_iter().map(verdict).collect(),
    }
}

fn verdict(told: NodeVerdict) -> types::NodeVerdict {
    let node = types::NodeVerdict { node_id: told.node.to_string(), hostname: told.hostname, ..Default::default() };
    match told.refusal {
        None => node,
        Some(refusal) => types::NodeVerdict {
            filter: filter(refusal.filter).to_owned(),
            reason: refusal.reason,
            needed: refusal.needed,
            free: refusal.free,
            remedy: refusal.remedy,
            refusals: refusal.refusals,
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
