//! Follows a backup, a verification, a restore or a failover until it has ended. Ctrl-C stops only the watch.
//!
//! The API calls each of these an *activity*, and reports it separately for each slot of a service. A slot's `subject`
//! is its name: `SERVICE.SLOT`, or `swarm` for the swarm's own state.

use shoal_api::types::{BackupStatus, EndedActivity, RunningActivity};
use shoal_client::{Call, Client};
use shoal_console::error::{Error, Operation};
use shoal_console::escape;
use shoal_console::follow::Follow;
use shoal_console::human::size;
use shoal_console::screen::{Line, Screen};
use shoal_console::streams::{note, print_line};

use super::{SWARM_PATH, fetch_status};
use crate::flags::WaitFlags;

/// Makes the call that begins `activity` for the subject at `path`, and prints its result for each slot.
pub(super) async fn follow(
    client: &Client,
    call: Call<'_>,
    path: &str,
    activity: &str,
    flags: &WaitFlags,
) -> Result<(), Error> {
    let slots: Vec<BackupStatus> = match call.fetch().await {
        Err(error @ (Error::Transport { .. } | Error::Body { .. })) => return Err(unknown_outcome(activity, &error)),
        outcome => outcome?,
    };
    if flags.detach {
        return slots.iter().try_for_each(|slot| print_line(&slot.subject));
    }
    let mut errors = Vec::new();
    for (subject, outcome) in watch(client, path, activity, slots, flags.quiet).await? {
        if outcome.failed {
            if activity == "restore" && !outcome.warning.is_empty() {
                note(&escape::line(&format!("{subject}: {}", outcome.warning)));
            }
            errors.push(Error::Activity {
                message: format!("{subject}: {activity} failed: {}", outcome.message),
            });
            continue;
        }
        let details = if activity == "backup" && subject == "swarm" {
            format!(" ({} new)", bytes(outcome.sent_bytes))
        } else if activity == "backup" {
            format!(
                " ({} new, frozen for {:.2} s)",
                bytes(outcome.sent_bytes),
                outcome.frozen_seconds
            )
        } else {
            String::new()
        };
        print_line(&escape::line(&format!("{subject}: {}{details}", outcome.message)))?;
        if !outcome.warning.is_empty() {
            note(&escape::line(&format!("WARNING: {subject}: {}", outcome.warning)));
        }
    }
    Error::all(errors)
}

/// Waits for the backup of the swarm's state that follows a restore. Without it, a recovery would take the backups that
/// the restore has passed over. Only an administrator can see that backup.
pub(super) async fn await_state_backup(client: &Client, restored: &[BackupStatus]) {
    let fetch_state = async || fetch_status(client, Some(SWARM_PATH)).await.ok()?.pop();
    let Some(mut state) = fetch_state().await else { return };
    if state.running.contains_key("backup") {
        note("Backing up the swarm's state, so that a recovery keeps this choice.");
        if watch(client, SWARM_PATH, "backup", vec![state.clone()], true)
            .await
            .is_ok()
        {
            state = fetch_state().await.unwrap_or(state);
        }
    }
    let outcomes = restored.iter().filter_map(|slot| slot.last.get("restore"));
    let restored_at = outcomes.map(|outcome| outcome.time).max();
    if state.backup.map(|point| point.time) < restored_at {
        note("WARNING: a recovery may undo this restore. Run `shoal backup create --swarm`.");
    }
}

/// Waits until `activity` has ended for each of the slots, and returns the outcomes by subject.
async fn watch(
    client: &Client,
    path: &str,
    activity: &str,
    mut waiting: Vec<BackupStatus>,
    quiet: bool,
) -> Result<Vec<(String, EndedActivity)>, Error> {
    let mut ended = Vec::new();
    let mut follow = Follow::new(Operation::Activity, Screen::new(quiet))?;
    let is_live = follow.screen.is_live();
    let mut manager = client.clone();
    while !waiting.is_empty() {
        follow.pause().await?;
        let current_slots = match poll(&mut follow, &mut manager, path).await {
            Err(error) if error.is_transient() => return Err(unknown_outcome(activity, &error)),
            outcome => outcome?,
        };
        for initial in std::mem::take(&mut waiting) {
            let current = current_slots.iter().find(|slot| slot.subject == initial.subject);
            if let Some(running) = current.and_then(|slot| slot.running.get(activity)) {
                follow
                    .screen
                    .show(&line(&initial.subject, activity, running, is_live))?;
                waiting.push(initial);
                continue;
            }
            let outcome = new_outcome(&initial, current, activity);
            ended.push((initial.subject, outcome));
        }
    }
    Ok(ended)
}

/// Reads the slots. If `manager` stays unavailable, another manager of the context takes its place.
async fn poll(follow: &mut Follow, manager: &mut Client, path: &str) -> Result<Vec<BackupStatus>, Error> {
    let error = match follow.fetch(|| fetch_status(manager, Some(path))).await {
        Err(error) if error.is_transient() && manager.endpoint().swarm_context().is_some() => error,
        outcome => return outcome,
    };
    let connecting = Box::pin(Client::connect(manager.endpoint().clone()));
    let Ok(other) = follow.unless_interrupted(connecting).await? else {
        return Err(error);
    };
    *manager = other;
    follow.fetch(|| fetch_status(manager, Some(path))).await
}

/// Replaces the usual advice to run the command again. A second restore would discard the writes since the first.
fn unknown_outcome(activity: &str, error: &Error) -> Error {
    Error::Task {
        message: format!("the {activity} may still be running, or have finished: {error}"),
        hint: "before you repeat it, check with `shoal backup status`".to_owned(),
    }
}

/// Returns the outcome of an activity that no longer runs. `initial` is the slot's state when the activity began.
///
/// An outcome that `initial` already had belongs to an earlier run. If there is no newer outcome, or the slot is gone,
/// the managers have withdrawn the activity, which counts as a failure.
fn new_outcome(initial: &BackupStatus, current: Option<&BackupStatus>, activity: &str) -> EndedActivity {
    let earlier_outcome = initial.last.get(activity);
    match current.and_then(|slot| slot.last.get(activity)) {
        Some(outcome) if Some(outcome) != earlier_outcome => outcome.clone(),
        _ => EndedActivity {
            failed: true,
            message: "the service was changed meanwhile".to_owned(),
            ..Default::default()
        },
    }
}

/// Returns a slot's progress line. It has byte counts and a bar only if the screen is redrawn in place (`is_live`) and
/// the total is known.
fn line(subject: &str, activity: &str, running: &RunningActivity, is_live: bool) -> Line {
    let RunningActivity { status, progress } = running;
    if !is_live || progress.total == 0 {
        return Line::new(subject, format!("{activity}: {status}"));
    }
    let text = format!(
        "{activity}: {status} {}/{}",
        bytes(progress.done),
        bytes(progress.total)
    );
    Line {
        bar: Some((progress.done, progress.total)),
        ..Line::new(subject, text)
    }
}

fn bytes(count: u64) -> String {
    size(i64::try_from(count).unwrap_or(i64::MAX), 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_connection_is_no_reason_to_restore_again() {
        let lost = Error::Body {
            action: "restore a backup",
            source: "closed".into(),
        };
        let report = unknown_outcome("restore", &lost).report();
        assert!(
            report.contains("backup status") && !report.contains("again"),
            "{report}"
        );
    }
}
