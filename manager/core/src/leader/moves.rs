//! Handles the workers' reports on their moves and data jobs.

use shoal_proto::model::{DataJobReports, MoveReports, NodeId};

use super::LeaderState;
use crate::{Output, SessionId};

impl LeaderState {
    pub(crate) fn data_job_reports(
        &mut self,
        node: NodeId,
        session: SessionId,
        reports: DataJobReports,
    ) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            self.backups.record(self.pending_state.tables(), node, reports);
        }
        rejection
    }

    /// Records the reports, and has the moves reconciled in this same iteration.
    pub(crate) fn move_reports(&mut self, node: NodeId, session: SessionId, reports: MoveReports) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            self.cache
                .moves
                .record(self.pending_state.tables(), node, reports, self.now);
            self.dirty.moves = true;
        }
        rejection
    }
}
