//! Remembers what the nodes have reported to this leader about their moves. The reports are not stored, so the nodes
//! repeat them to each new leader.

use std::collections::BTreeMap;

use shoal_proto::model::{Move, MoveId, MoveReport, MoveReports, NodeId, Timestamp};

use crate::limits::STATUS_TEXT_BYTES;
use crate::store::Tables;

/// The last report of each node on each move, and when it last changed.
#[derive(Debug, Default)]
pub(crate) struct ReportedMoves(BTreeMap<(MoveId, NodeId), (MoveReport, Timestamp)>);

impl ReportedMoves {
    /// Records a node's reports. Those on moves that do not wait for this node are ignored.
    pub(crate) fn record(&mut self, tables: &Tables, node: NodeId, reports: MoveReports, now: Timestamp) {
        self.0.retain(|(id, _), _| tables.move_by_id(*id).is_some());
        for (id, mut report) in reports {
            if let Some(error) = &mut report.error {
                error.truncate(error.floor_char_boundary(STATUS_TEXT_BYTES));
            }
            if tables.move_by_id(id).is_some_and(|object| object.awaits(node)) && self.get(id, node) != Some(&report) {
                self.0.insert((id, node), (report, now));
            }
        }
    }

    pub(crate) fn get(&self, id: MoveId, node: NodeId) -> Option<&MoveReport> {
        self.0.get(&(id, node)).map(|(report, _)| report)
    }

    /// Returns when either node last reported something new.
    pub(crate) fn last_change(&self, object: &Move) -> Option<Timestamp> {
        let reports = [object.source, object.target]
            .into_iter()
            .filter_map(|node| self.0.get(&(object.id, node)));
        reports.map(|(_, at)| *at).max()
    }
}
