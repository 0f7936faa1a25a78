//! The limits of moves.

use std::time::Duration;

/// The maximum unfinished moves. Each reconcile round examines them all, and a drain creates its moves in one log entry.
pub(crate) const MOVES_MAX: usize = 256;

/// The volumes and directories of a group that one move or one snapshot can take. Each of its log entries lists them.
pub(crate) const GROUP_TREES_MAX: usize = 256;

/// The finished moves that are kept, so that clients can read their outcome.
pub(crate) const FINISHED_MOVES_KEPT: usize = 100;

/// How long a move may show no progress before it is aborted, not counting a task's stop grace period. It must cover
/// pulling an image and syncing a large volume.
pub(crate) const MOVE_STALL: Duration = Duration::from_mins(10);

/// The maximum bytes in the ID and in the name of a moved container. Both are stored in the move.
pub(crate) const MOVED_NAME_LENGTH: usize = 1024;
