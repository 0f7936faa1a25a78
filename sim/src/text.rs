//! One-line descriptions of inputs, outputs and requests, for traces.

use shoal_manager_core::{Answer, Input, Output};
use shoal_proto::model::ControlRequest;

use crate::raft_message::MessageHeader;

/// Describes a control plane input.
pub(crate) fn input(input: &Input) -> String {
    match input {
        Input::Request { id, request: body } => format!("request {}: {}", id.0, request(body)),
        Input::SessionOpened { node, session, .. } => format!("session {:x} of {node} opened", session.0),
        Input::Reports { node, reports, .. } => format!("{} reports of {node}", reports.len()),
        other => format!("{other:?}").chars().take(LINE).collect(),
    }
}

/// Describes a control plane output.
pub(crate) fn output(output: &Output) -> String {
    match output {
        Output::Send { to, message, snapshot } => {
            let header = MessageHeader::read(message).map_or("nothing".to_owned(), |header| {
                format!("{} in {}", header.name(), header.term)
            });
            format!(
                "send {to:x} {header}{}",
                if snapshot.is_some() { " with a snapshot" } else { "" }
            )
        }
        Output::Persist(persist) => {
            let first = persist.entries.first().map_or(0, |entry| entry.index);
            let snapshot = persist.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
            format!(
                "persist {} {} entries from {first}, snapshot {snapshot}, hard state {}",
                persist.number,
                persist.entries.len(),
                persist.hard_state.is_some()
            )
        }
        Output::SaveSnapshot(snapshot) => format!("save snapshot {}", snapshot.index),
        Output::Reply { id, outcome, index } => {
            let text = match outcome {
                Ok(Answer::Control(_)) => "ok".to_owned(),
                Ok(answer) => format!("{answer:?}"),
                Err(error) => error.message.clone(),
            };
            format!("reply {} at {index}: {text}", id.0)
        }
        Output::Assign { node, diff, .. } => {
            format!(
                "assign {node} {}->{}: {} tasks",
                diff.base.0,
                diff.result.0,
                diff.tasks.len()
            )
        }
        Output::Changed(changes) => {
            let each = changes.changes.iter().map(change);
            format!(
                "changed {}{}: {}",
                changes.index,
                if changes.resynced { " (resync)" } else { "" },
                each.collect::<Vec<_>>().join(", ")
            )
        }
        other => format!("{other:?}").chars().take(LINE).collect(),
    }
}

/// Describes a client request.
pub(crate) fn request(request: &ControlRequest) -> String {
    match request {
        ControlRequest::CreateService { spec } => format!("create {} {:?}", spec.name, spec.mode),
        ControlRequest::UpdateService { spec, version, .. } => {
            format!(
                "update {} {:?} at {} with {:?}",
                spec.name, spec.mode, version.0, spec.labels
            )
        }
        other => format!("{other:?}").chars().take(LINE).collect(),
    }
}

fn change(change: &shoal_manager_core::Change) -> String {
    use shoal_manager_core::Change;
    match change {
        Change::Task(difference) => match (&difference.before, &difference.after) {
            (_, Some(task)) => format!(
                "task {} {}.{} {:?}/{:?}{}",
                task.id,
                task.service_name,
                task.slot,
                task.status.state,
                task.desired,
                task.node.map(|node| format!(" on {node}")).unwrap_or_default()
            ),
            (before, None) => format!("task {:?} removed", before.as_ref().map(|task| task.id)),
        },
        Change::Service(difference) => match &difference.after {
            Some(service) => {
                format!(
                    "service {} {:?} {:?}",
                    service.spec.name, service.spec.mode, service.update_status
                )
            }
            None => "service removed".to_owned(),
        },
        Change::Node(difference) => match &difference.after {
            Some(node) => format!(
                "node {} {:?} {:?} {:?}/{:?}",
                node.description.hostname, node.status.state, node.spec.availability, node.role, node.spec.role
            ),
            None => "node removed".to_owned(),
        },
        Change::Network(_) => "network".to_owned(),
        Change::SecretOrConfig(_) => "secret or config".to_owned(),
        Change::Volume(_) => "volume".to_owned(),
        Change::StackRevision(difference) => {
            format!(
                "revision {:?}",
                difference
                    .after
                    .as_ref()
                    .map(|revision| (revision.number, revision.state))
            )
        }
        Change::RevisionEntry(difference) => {
            format!(
                "revision entry {:?}",
                difference.after.as_ref().map(|entry| (&entry.name, entry.stage))
            )
        }
        Change::Home(difference) => format!("home {:?}", difference.after),
        Change::ProblemRecord(difference) => format!("problem {:?}", difference.after),
        Change::AlertChannel(difference) => format!("channel {:?}", difference.after),
        Change::Silence(difference) => format!("silence {:?}", difference.after),
        Change::FloatingAddress(difference) => format!("floating address {:?}", difference.after),
        Change::User(difference) => format!("user {:?}", difference.after),
        Change::ProjectRecord(difference) => format!("project record {:?}", difference.after),
        Change::MaintenanceRun(difference) => format!("maintenance run {:?}", difference.after),
        Change::StackPolicy(difference) => format!("policy {:?}", difference.after),
        Change::BackupRecord(difference) => format!("backup record {:?}", difference.after),
        Change::Certificate(difference) => format!(
            "certificate {:?}",
            difference.after.as_ref().map(|certificate| &certificate.subject)
        ),
        Change::VolumeRecord(difference) => match &difference.after {
            Some(record) => format!(
                "volume {} on {}, current: {}",
                record.name, record.hostname, record.is_current
            ),
            None => "volume record removed".to_owned(),
        },
        Change::Move(difference) => match &difference.after {
            Some(object) => format!(
                "move {} of {} {:?} {}",
                object.id, object.subject, object.phase, object.error
            ),
            None => "move removed".to_owned(),
        },
        Change::Cluster(_) => "cluster".to_owned(),
    }
}

/// The most characters of a `Debug` description that a trace shows.
const LINE: usize = 200;
