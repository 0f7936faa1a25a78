//! Moves that stay in their first phase.

use shoal_api::types::{Move, MovePhase};
use shoal_api::{ApiError, MoveBackend};
use shoal_boxed_async::boxed_async;

use super::{Fake, no_such};

fn new_move(kind: &str, name: &str) -> Move {
    Move {
        id: "move1".into(),
        kind: kind.into(),
        name: name.into(),
        ..Move::default()
    }
}

#[boxed_async]
impl MoveBackend for Fake {
    async fn move_container(&self, container: &str, node: &str) -> Result<Move, ApiError> {
        self.record(format!("move_container({container}, {node})"));
        Ok(new_move("container", container))
    }

    async fn move_task(&self, task: &str, node: &str) -> Result<Move, ApiError> {
        self.record(format!("move_task({task}, {node})"));
        Ok(new_move("task", task))
    }

    async fn drain_with_volumes(&self, node: &str) -> Result<Vec<Move>, ApiError> {
        self.record(format!("drain_with_volumes({node})"));
        Ok(Vec::new())
    }

    async fn list_moves(&self) -> Result<Vec<Move>, ApiError> {
        self.record("list_moves()".into());
        Ok(Vec::new())
    }

    async fn inspect_move(&self, id: &str) -> Result<Move, ApiError> {
        self.record(format!("inspect_move({id})"));
        Err(no_such("move", id))
    }

    async fn cancel_move(&self, id: &str, force: bool) -> Result<Move, ApiError> {
        self.record(format!("cancel_move({id}, {force})"));
        Ok(Move {
            phase: MovePhase::Aborted,
            error: "cancelled".into(),
            ..new_move("container", "db")
        })
    }
}
