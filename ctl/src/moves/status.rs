//! The words for a move's phase and progress.

use shoal_api::types::{Move, MovePhase};
use shoal_console::human::size;

pub(super) fn phase_name(phase: MovePhase) -> &'static str {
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

/// Formats the progress of the current pass, such as `250MB/1GB`. Returns `None` unless data is being copied.
pub(super) fn copied(status: &Move) -> Option<String> {
    let bytes = |count| size(i64::try_from(count).unwrap_or(i64::MAX), 3);
    let is_copying = matches!(status.phase, MovePhase::Copying | MovePhase::Stopping) && status.progress.total > 0;
    is_copying.then(|| format!("{}/{}", bytes(status.progress.done), bytes(status.progress.total)))
}
