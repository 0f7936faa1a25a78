//! A node that takes part in no move.

use futures_util::future::BoxFuture;
use shoal_proto::model::MoveId;
use shoal_worker_core::{Input, MoveRecord, MoveStep};
use tokio::sync::mpsc;

use crate::executor::Moves;

#[derive(Debug)]
pub(crate) struct NoMoves;

impl Moves for NoMoves {
    fn records(&self) -> Vec<MoveRecord> {
        Vec::new()
    }

    fn begin(&self, id: MoveId, step: MoveStep, _: mpsc::Sender<Input>) -> BoxFuture<'static, Vec<Input>> {
        panic!("unexpected step of move {id}: {step}")
    }
}
