//! Leader-local data that is not in the store and is dropped with leadership. Losing the failures only makes scheduling
//! less precise, and the nodes report on their moves and volumes again.

use std::collections::{BTreeMap, VecDeque};

use shoal_proto::model::{NodeId, ServiceId, Task, TaskState, Timestamp, Version};

use super::move_reports::ReportedMoves;
use crate::limits::{FAILURE_WINDOW, FAILURES_REMEMBERED};
use crate::volumes::reports::ReportedVolumes;

/// The recent task failures that this leader has observed, and the reports on moves and volumes that it has received.
#[derive(Debug, Default)]
pub struct LeaderCache {
    failures: BTreeMap<ServiceId, VecDeque<Failure>>,
    pub(crate) moves: ReportedMoves,
    pub(crate) volumes: ReportedVolumes,
}

#[derive(Debug, Clone, Copy)]
struct Failure {
    version: Version,
    node: NodeId,
    at: Timestamp,
}

impl LeaderCache {
    /// Records a failure if the task changed to `Failed` or `Rejected`.
    pub fn observe(&mut self, before: Option<&Task>, after: Option<&Task>, now: Timestamp) {
        let Some(after) = after else { return };
        let failed = |task: &Task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
        let has_just_failed = failed(after) && !before.is_some_and(failed);
        if has_just_failed && let Some(node) = after.node {
            let failures = self.failures.entry(after.service).or_default();
            failures.push_back(Failure {
                version: after.spec_version,
                node,
                at: now,
            });
            while failures.len() > FAILURES_REMEMBERED
                || failures
                    .front()
                    .is_some_and(|oldest| now.since(oldest.at) >= FAILURE_WINDOW)
            {
                failures.pop_front();
            }
        }
    }

    /// Drops the entries of a removed service.
    pub fn forget_service(&mut self, service: ServiceId) {
        self.failures.remove(&service);
    }

    /// Counts the recent failures of one version of a service, by node.
    #[must_use]
    pub fn failures(&self, service: ServiceId, version: Version, now: Timestamp) -> BTreeMap<NodeId, usize> {
        let mut counts = BTreeMap::new();
        let Some(failures) = self.failures.get(&service) else {
            return counts;
        };
        let is_recent = |failure: &&Failure| failure.version == version && now.since(failure.at) < FAILURE_WINDOW;
        for failure in failures.iter().filter(is_recent) {
            *counts.entry(failure.node).or_default() += 1;
        }
        counts
    }
}
