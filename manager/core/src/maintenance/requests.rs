//! Handles the requests of a client that takes nodes down one at a time, such as `shoal swarm upgrade` or
//! `shoal node reboot`.
//!
//! A *run* is the stored record of one such command. A swarm has at most one, so it also acts as a lock. Its *driver*
//! is the client that carries it out, which identifies itself with a token and keeps renewing the run. A *grant* is the
//! leader's permission to take one node down. An *earlier client* is one of an older release, which knows no runs.

use shoal_proto::model::{
    ControlError, ControlErrorKind, ControlReply, MaintenancePurpose, MaintenanceRequest, MaintenanceRun,
    MaintenanceRunId, Meta, Node, NodeState, RunDriver, RunState, Timestamp,
};
use shoal_syntax::label::{MAINTENANCE, REBOOT_FROM};

use super::labels::forget_reboots;
use super::runs::{describe, may_be_installing, state, view};
use super::spare;
use crate::ObjectKey;
use crate::limits::{INSTALLATION_TIME, RUN_TEXT_BYTES, SHUTDOWN_TIME};
use crate::lookup::find_node_strictly;
use crate::names::{display_name, node_name, utc};
use crate::random::Random;
use crate::reconcile::membership::MembersView;
use crate::store::PendingState;

/// Applies a request, and replies with the run as it is afterwards.
pub(crate) fn apply(
    pending: &mut PendingState,
    random: &mut Random,
    members: &MembersView,
    request: MaintenanceRequest,
) -> Result<ControlReply, ControlError> {
    match request {
        MaintenanceRequest::Begin {
            token,
            owner,
            purpose,
            arguments,
            resumes,
        } => {
            check_texts([&token, &owner, &arguments])?;
            let run = MaintenanceRun {
                id: random.id(),
                meta: Meta {
                    created_at: pending.now(),
                    ..Meta::default()
                },
                owner,
                purpose,
                arguments,
                driver: RunDriver::Client(token),
                renewed_at: pending.now(),
                granted: None,
            };
            begin(pending, run, resumes)?;
        }
        MaintenanceRequest::Renew { token } => {
            let run = renewed_run(pending, token)?;
            pending.put(run);
        }
        MaintenanceRequest::Grant { token, node } => {
            let run = renewed_run(pending, token)?;
            grant(pending, members, run, &node)?;
        }
        MaintenanceRequest::Release { token } => {
            let mut run = renewed_run(pending, token)?;
            end_grant(pending, &run);
            run.granted = None;
            pending.put(run);
        }
        MaintenanceRequest::Stop { token } => {
            if let Ok(mut run) = renewed_run(pending, token) {
                run.driver = RunDriver::Stopped;
                pending.put(run);
            }
        }
        MaintenanceRequest::Finish { token } => {
            if let Ok(run) = renewed_run(pending, token) {
                end_grant(pending, &run);
                delete(pending, &run);
            }
        }
        MaintenanceRequest::Cancel => cancel(pending)?,
    }
    Ok(ControlReply::Maintenance(
        view(pending.tables(), pending.now()).map(Box::new),
    ))
}

fn check_texts(texts: [&String; 3]) -> Result<(), ControlError> {
    let is_valid = |text: &String| !text.is_empty() && text.len() <= RUN_TEXT_BYTES && !text.contains(char::is_control);
    if texts.into_iter().all(is_valid) {
        return Ok(());
    }
    let text = format!("a run's token, owner and arguments must each be one line of 1 to {RUN_TEXT_BYTES} bytes");
    Err(ControlError::new(ControlErrorKind::Invalid, text))
}

/// Stores the `new` run. If `resumes` names the stored run, the new run's client takes that one over instead.
fn begin(
    pending: &mut PendingState,
    new: MaintenanceRun,
    resumes: Option<MaintenanceRunId>,
) -> Result<(), ControlError> {
    let now = pending.now();
    let changed = || conflict("the run to resume has ended or expired meanwhile; run the command again".to_owned());
    let Some(stored) = pending.tables().current_run().map(|run| MaintenanceRun::clone(run)) else {
        if resumes.is_some() {
            return Err(changed());
        }
        forget_reboots(pending);
        pending.put(new);
        return Ok(());
    };
    // The client has repeated its request.
    if stored.driver == new.driver {
        return Ok(());
    }
    // An earlier client shows that it is alive only by having a node in maintenance. Between two hosts, its run
    // therefore does not block a new one.
    let is_between_hosts = stored.driver == RunDriver::EarlierClient && stored.granted.is_none();
    let stored_state = state(&stored, now);
    if stored_state == RunState::Running && !is_between_hosts {
        return Err(still_running(&stored));
    }
    if let Some(id) = resumes {
        let is_same = stored.id == id && stored.purpose == new.purpose && stored.arguments == new.arguments;
        if !is_same || stored_state != RunState::Abandoned {
            return Err(changed());
        }
        pending.put(MaintenanceRun {
            owner: new.owner,
            driver: new.driver,
            renewed_at: now,
            ..stored
        });
        return Ok(());
    }
    // The stored run has no client that is known to be alive, so the new run replaces it.
    check_no_installation(pending, &stored)?;
    let granted = stored.granted.and_then(|id| pending.tables().node(id));
    if let Some(node) = granted.filter(|node| node.status.state == NodeState::Ready) {
        check_no_shutdown(&stored, node, now)?;
    }
    delete(pending, &stored);
    pending.put(new);
    Ok(())
}

/// Returns the client's run, renewed. A client that was silent keeps its run, unless another has taken it over.
fn renewed_run(pending: &PendingState, token: String) -> Result<MaintenanceRun, ControlError> {
    let Some(run) = pending.tables().current_run() else {
        return Err(conflict(
            "this run of maintenance was cancelled, or another has replaced it".to_owned(),
        ));
    };
    if run.driver != RunDriver::Client(token) || state(run, pending.now()) == RunState::Expired {
        return Err(conflict(format!("this client no longer carries out {}", describe(run))));
    }
    Ok(MaintenanceRun {
        renewed_at: pending.now(),
        ..MaintenanceRun::clone(run)
    })
}

/// Allows the run to take the node `reference` down, if the swarm can spare that node.
fn grant(
    pending: &mut PendingState,
    members: &MembersView,
    mut run: MaintenanceRun,
    reference: &str,
) -> Result<(), ControlError> {
    let tables = pending.tables();
    let node = find_node_strictly(tables, reference)?;
    if let Some(earlier) = run.granted.filter(|id| *id != node.id && tables.node(*id).is_some()) {
        return Err(conflict(format!(
            "this run has not finished with {}",
            node_name(tables, earlier)
        )));
    }
    spare::check(tables, members, node, run.purpose, pending.now())?;
    let id = node.id;
    if run.purpose == MaintenancePurpose::Reboot {
        pending.change(id, |node| {
            node.spec.labels.insert(MAINTENANCE.to_owned(), "true".to_owned());
        });
    }
    run.granted = Some(id);
    pending.put(run);
    Ok(())
}

/// Takes the node with the run's grant out of maintenance.
fn end_grant(pending: &mut PendingState, run: &MaintenanceRun) {
    if run.purpose == MaintenancePurpose::Reboot
        && let Some(id) = run.granted
    {
        pending.change(id, |node| {
            node.spec.labels.remove(MAINTENANCE);
        });
    }
}

fn cancel(pending: &mut PendingState) -> Result<(), ControlError> {
    let Some(run) = pending.tables().current_run().map(|run| MaintenanceRun::clone(run)) else {
        return Ok(());
    };
    if state(&run, pending.now()) == RunState::Running && run.driver != RunDriver::EarlierClient {
        return Err(still_running(&run));
    }
    check_no_installation(pending, &run)?;
    // A node that is away stays in maintenance, so that its tasks with local data go on waiting for it.
    let granted = run.granted.and_then(|id| pending.tables().node(id));
    if let Some(node) = granted.filter(|node| node.status.state == NodeState::Ready) {
        check_no_shutdown(&run, node, pending.now())?;
        end_grant(pending, &run);
    }
    delete(pending, &run);
    Ok(())
}

fn delete(pending: &mut PendingState, run: &MaintenanceRun) {
    forget_reboots(pending);
    pending.remove(ObjectKey::MaintenanceRun(run.id));
}

/// Fails if the run's client may have left a package installation running on its node.
fn check_no_installation(pending: &PendingState, run: &MaintenanceRun) -> Result<(), ControlError> {
    let Some(node) = run.granted else { return Ok(()) };
    if !may_be_installing(run, pending.now()) {
        return Ok(());
    }
    Err(conflict(format!(
        "{} may still be installing a package on {}; run that command again to finish it, or wait until {}",
        describe(run),
        node_name(pending.tables(), node),
        utc(run.renewed_at + INSTALLATION_TIME)
    )))
}

/// Fails if the run has just begun to reboot the node, which still looks ready while its host shuts down.
fn check_no_shutdown(run: &MaintenanceRun, node: &Node, now: Timestamp) -> Result<(), ControlError> {
    let is_over_at = run.renewed_at + SHUTDOWN_TIME;
    if !node.spec.labels.contains_key(REBOOT_FROM) || now >= is_over_at {
        return Ok(());
    }
    Err(conflict(format!(
        "{} may be shutting down for {}; run that command again to finish it, or wait until {}",
        display_name(node),
        describe(run),
        utc(is_over_at)
    )))
}

fn still_running(run: &MaintenanceRun) -> ControlError {
    let advice = match run.driver {
        RunDriver::EarlierClient => {
            "wait until it has finished, or run `shoal swarm maintenance --cancel` if it has stopped"
        }
        RunDriver::Client(_) | RunDriver::Stopped => "wait until it has finished",
    };
    conflict(format!("{} is still running; {advice}", describe(run)))
}

fn conflict(text: String) -> ControlError {
    ControlError::new(ControlErrorKind::Conflict, text)
}
