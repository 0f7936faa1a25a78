//! Follows moves until each has an outcome or is stuck. Ctrl-C stops the watch but not the moves.
//!
//! A move takes a task and its local volumes to another node. Its *obstacle* is the reason why the task does not start
//! there; a move whose obstacle persists is *stuck*.

use std::time::Duration;

use shoal_api::types::{Move, MovePhase};
use shoal_console::error::{Error, Operation};
use shoal_console::escape;
use shoal_console::follow::Follow;
use shoal_console::human::size;
use shoal_console::screen::{Line, Screen};
use shoal_console::streams::{note, print_line};
use tokio::time::Instant;

use crate::Client;
use crate::limits::{MOVE_CLEANUP_WAIT, MOVE_OBSTACLE_WAIT};

/// Lists the moves in progress, and the most recent of the finished ones.
pub async fn fetch_moves(client: &Client) -> Result<Vec<Move>, Error> {
    client.get("/shoal/moves", "list the moves").fetch().await
}

/// Prints the IDs of new moves.
pub fn print_ids(moves: &[Move]) -> Result<(), Error> {
    moves.iter().try_for_each(|status| print_line(&status.id))
}

/// Names the services that move together.
pub fn note_groups(moves: &[Move]) {
    for status in moves.iter().filter(|status| status.members.len() > 1) {
        note(&escape::line(&format!(
            "These services share a home, and move together: {}",
            status.members.join(", ")
        )));
    }
}

/// Waits for the moves. Fails if one of them does not succeed.
pub async fn wait(client: &Client, moves: Vec<Move>, screen: Screen) -> Result<(), Error> {
    let mut follow = Follow::new(Operation::Move, screen)?;
    let mut watched: Vec<WatchedMove> = moves
        .into_iter()
        .map(|status| WatchedMove {
            status,
            since: Instant::now(),
        })
        .collect();
    let is_live = follow.screen.is_live();
    loop {
        for entry in &watched {
            follow.screen.show(&line(&entry.status, is_live))?;
        }
        let are_all_settled = watched
            .iter()
            .all(|entry| is_settled(&entry.status, entry.since.elapsed()));
        if are_all_settled {
            let failures = watched.into_iter().filter_map(|entry| failure(entry.status));
            return Error::all(failures.collect());
        }
        follow.pause().await?;
        let current_moves = follow.fetch(|| fetch_moves(client)).await?;
        for entry in &mut watched {
            entry.update(&current_moves)?;
        }
    }
}

struct WatchedMove {
    status: Move,
    /// When the phase last changed, or an obstacle appeared or disappeared.
    since: Instant,
}

impl WatchedMove {
    fn update(&mut self, current_moves: &[Move]) -> Result<(), Error> {
        let Some(status) = current_moves.iter().find(|status| status.id == self.status.id) else {
            // The managers list only the most recent of the finished moves.
            if has_outcome(&self.status) {
                return Ok(());
            }
            return Err(Error::NotFound {
                kind: "move",
                name: self.status.id.clone(),
            });
        };
        let phase_changed = status.phase != self.status.phase;
        let obstacle_came_or_went = status.obstacle.is_empty() != self.status.obstacle.is_empty();
        if phase_changed || obstacle_came_or_went {
            self.since = Instant::now();
        }
        self.status.clone_from(status);
        Ok(())
    }
}

fn has_outcome(status: &Move) -> bool {
    matches!(
        status.phase,
        MovePhase::Started | MovePhase::Aborted | MovePhase::Abandoned
    )
}

/// Returns whether to stop waiting for a move that has been in its current state for `elapsed`. After an outcome, the
/// nodes get a short time to clean up. Before an outcome, only an obstacle that persists ends the wait.
fn is_settled(status: &Move, elapsed: Duration) -> bool {
    if has_outcome(status) {
        status.finished || elapsed >= MOVE_CLEANUP_WAIT
    } else {
        !status.obstacle.is_empty() && elapsed >= MOVE_OBSTACLE_WAIT
    }
}

/// Returns the error for a settled move, or `None` if it has succeeded.
fn failure(status: Move) -> Option<Error> {
    let subject = match &status.members[..] {
        [] => format!("{} {}", status.kind, status.name),
        members => members.join(", "),
    };
    let target = status.to.hostname;
    match status.phase {
        MovePhase::Started => None,
        MovePhase::Aborted | MovePhase::Abandoned => {
            let mut reason = status.error;
            if !status.obstacle.is_empty() {
                reason = format!("{reason}; {}", status.obstacle);
            }
            Some(Error::MoveFailed {
                subject,
                target,
                reason,
            })
        }
        MovePhase::Checking | MovePhase::Copying | MovePhase::Stopping | MovePhase::Committed => {
            Some(Error::MoveStuck {
                id: status.id,
                subject,
                target,
                reason: status.obstacle,
            })
        }
    }
}

/// Returns a move's progress line. `is_live` means that the screen updates lines in place, so it can show byte counts.
fn line(status: &Move, is_live: bool) -> Line {
    let source = &status.from.hostname;
    let target = &status.to.hostname;
    // An `idle` move had no running task, so nothing stops or starts, and only the volumes move.
    let text = match status.phase {
        MovePhase::Copying => format!("copying from {source} to {target}"),
        MovePhase::Stopping if status.idle => "copying the last changes".to_owned(),
        MovePhase::Stopping => "stopping, and copying the last changes".to_owned(),
        MovePhase::Committed if status.idle && status.obstacle.is_empty() => format!("finishing on {target}"),
        MovePhase::Committed if status.obstacle.is_empty() => format!("starting on {target}"),
        MovePhase::Committed => format!("starting on {target}: {}", status.obstacle),
        MovePhase::Started if status.idle => format!("volumes moved to {target}"),
        MovePhase::Started => format!("moved to {target}"),
        phase @ (MovePhase::Checking | MovePhase::Aborted | MovePhase::Abandoned) => phase_name(phase).to_owned(),
    };
    match copied(status) {
        Some(copied) if is_live => Line {
            bar: Some((status.progress.done, status.progress.total)),
            ..Line::new(&status.name, format!("{text} {copied}"))
        },
        _ => Line::new(&status.name, text),
    }
}

/// Returns the word for a phase in listings.
pub fn phase_name(phase: MovePhase) -> &'static str {
    match phase {
        MovePhase::Checking => "checking",
        MovePhase::Copying => "copying",
        MovePhase::Stopping => "stopping",
        MovePhase::Committed => "committed",
        MovePhase::Started => "started",
        MovePhase::Aborted => "aborted",
        MovePhase::Abandoned => "abandoned",
    }
}

/// Formats how much the current copy pass has transferred, such as `250MB/1GB`. Returns `None` unless data is being
/// copied.
pub fn copied(status: &Move) -> Option<String> {
    let bytes = |count| size(i64::try_from(count).unwrap_or(i64::MAX), 3);
    let is_copying = matches!(status.phase, MovePhase::Copying | MovePhase::Stopping) && status.progress.total > 0;
    is_copying.then(|| format!("{}/{}", bytes(status.progress.done), bytes(status.progress.total)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_limited_only_after_an_outcome_or_with_an_obstacle() {
        let status = |phase, obstacle: &str| Move {
            phase,
            obstacle: obstacle.into(),
            ..Move::default()
        };
        assert!(!is_settled(&status(MovePhase::Copying, ""), Duration::MAX));
        assert!(!is_settled(&status(MovePhase::Committed, ""), Duration::MAX));
        let stuck = status(MovePhase::Committed, "no such file");
        assert!(!is_settled(&stuck, Duration::ZERO) && is_settled(&stuck, MOVE_OBSTACLE_WAIT));
        assert!(matches!(failure(stuck), Some(Error::MoveStuck { reason, .. }) if reason == "no such file"));
        let aborted = Move {
            error: "cancelled".into(),
            ..status(MovePhase::Aborted, "no restart")
        };
        assert!(
            matches!(failure(aborted), Some(Error::MoveFailed { reason, .. }) if reason == "cancelled; no restart")
        );
        let started = status(MovePhase::Started, "");
        assert!(!is_settled(&started, Duration::ZERO) && is_settled(&started, MOVE_CLEANUP_WAIT));
        assert!(is_settled(
            &Move {
                finished: true,
                ..started
            },
            Duration::ZERO
        ));
    }
}
