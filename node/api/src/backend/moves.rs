//! The backend trait for moves of containers, and of tasks with their volumes, between nodes.

use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::Move;

/// Starts, shows and cancels moves. A method that starts a move returns as soon as the managers have stored it.
#[boxed_async]
pub trait MoveBackend: Send + Sync + 'static {
    /// Moves a standalone container, which may be on any node.
    async fn move_container(&self, container: &str, node: &str) -> Result<Move, ApiError>;

    /// Moves a task's local volumes. `task` is `SERVICE.SLOT`, a task, or a service with one replica.
    async fn move_task(&self, task: &str, node: &str) -> Result<Move, ApiError>;

    /// Drains a node, and moves the tasks that have local volumes on it.
    async fn drain_with_volumes(&self, node: &str) -> Result<Vec<Move>, ApiError>;

    /// Lists the moves, oldest first.
    async fn list_moves(&self) -> Result<Vec<Move>, ApiError>;

    /// Returns a move. `id` may also be a container's name or `SERVICE.SLOT`, which selects its newest move.
    async fn inspect_move(&self, id: &str) -> Result<Move, ApiError>;

    /// Cancels a move. Once it is committed, which makes the target's copy the current data, this needs `force`.
    async fn cancel_move(&self, id: &str, force: bool) -> Result<Move, ApiError>;
}
