//! A node that takes part in no move and no data job.

use futures_util::future::BoxFuture;
use shoal_proto::model::{DataJobAssignment, DataJobId, MoveId};
use shoal_worker_core::{Input, MoveRecord, MoveStep};
use tokio::sync::mpsc;

use crate::executor::{DataJobs, Moves};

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

impl DataJobs for NoMoves {
    fn begin(
        &self,
        assignment: std::sync::Arc<DataJobAssignment>,
        _: mpsc::Sender<Input>,
    ) -> BoxFuture<'static, Vec<Input>> {
        panic!("unexpected data job {assignment:?}")
    }

    fn cancel(&self, id: DataJobId) {
        panic!("unexpected data job {id}")
    }

    fn skip_retention(&self, id: DataJobId) {
        panic!("unexpected data job {id}")
    }

    fn set_leader_confirmed(&self, _: bool) {}
}
