//! Converts moves to their API form.

use shoal_api::types;
use shoal_proto::model::{MovePhase, MoveSubject, MoveView};

use super::validation::timestamp;

#[must_use]
pub fn api_move(view: MoveView) -> types::Move {
    let MoveView {
        object,
        source_name,
        target_name,
        progress,
        obstacle,
    } = view;
    let (kind, name) = match &object.subject {
        MoveSubject::Container { name, .. } => ("container", name.clone()),
        MoveSubject::Task { service_name, slot, .. } => ("task", format!("{service_name}.{slot}")),
    };
    let is_past_copying = object.phase >= MovePhase::Stopping && object.phase != MovePhase::Aborted;
    let had_no_task_to_stop = is_past_copying && object.subject.slot().is_some() && object.stopped.is_empty();
    types::Move {
        id: object.id.to_string(),
        created_at: timestamp(object.meta.created_at),
        kind: kind.to_owned(),
        name,
        members: object.subject.members().to_vec(),
        from: types::HostName {
            node_id: object.source.to_string(),
            hostname: source_name,
        },
        to: types::HostName {
            node_id: object.target.to_string(),
            hostname: target_name,
        },
        phase: phase(object.phase),
        finished: object.is_finished(),
        idle: had_no_task_to_stop,
        progress: types::MoveProgress {
            total: progress.total,
            done: progress.done,
            sent: progress.sent,
        },
        error: object.error,
        obstacle,
    }
}

fn phase(phase: MovePhase) -> types::MovePhase {
    match phase {
        MovePhase::Checking => types::MovePhase::Checking,
        MovePhase::Copying => types::MovePhase::Copying,
        MovePhase::Stopping => types::MovePhase::Stopping,
        MovePhase::Committed => types::MovePhase::Committed,
        MovePhase::Started => types::MovePhase::Started,
        MovePhase::Aborted => types::MovePhase::Aborted,
        MovePhase::Abandoned => types::MovePhase::Abandoned,
    }
}
