//! Reports waiting to be sent to the leader, such as each task's latest status and the latest applied revision.
//!
//! The driver writes and the session reads, and neither blocks the other. A status that is replaced before it is sent
//! is never sent.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use shoal_proto::model::{
    AttachmentId, AttachmentSpec, DataJobReports, ImageReport, MoveReports, PathFaults, Revision, TaskId, TaskReport,
    TaskStatus, Verification,
};
use tokio::sync::Notify;

/// Coalescing buffer of reports for the leader.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    pending: Mutex<PendingReports>,
    changed: Notify,
}

/// A batch of pending reports.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct PendingReports {
    reports: BTreeMap<TaskId, TaskStatus>,
    /// Sequence number of the newest report in the batch.
    pub(crate) sequence: Option<u64>,
    pub(crate) applied: Option<Revision>,
    pub(crate) path_faults: Option<PathFaults>,
    pub(crate) verified: Option<Verification>,
    pub(crate) attachments: Option<BTreeMap<AttachmentId, AttachmentSpec>>,
    pub(crate) images: Option<ImageReport>,
    pub(crate) moves: Option<MoveReports>,
    pub(crate) data_jobs: Option<DataJobReports>,
    /// The most recently requested lease renewal.
    pub(crate) renewal: Option<u64>,
    pub(crate) resync: bool,
}

impl Outgoing {
    /// Queues task reports under the core's sequence number.
    pub(crate) fn report(&self, sequence: u64, reports: Vec<TaskReport>) {
        self.put(|pending| {
            pending
                .reports
                .extend(reports.into_iter().map(|report| (report.task, report.status)));
            pending.sequence = Some(sequence);
        });
    }

    /// Reports that the node has applied this revision.
    pub(crate) fn applied(&self, revision: Revision) {
        self.put(|pending| pending.applied = Some(revision));
    }

    /// Reports data-path faults to other nodes.
    pub(crate) fn path_faults(&self, faults: PathFaults) {
        self.put(|pending| pending.path_faults = Some(faults));
    }

    /// Reports the result of the verification that the leader requested.
    pub(crate) fn verified(&self, verification: Verification) {
        self.put(|pending| pending.verified = Some(verification));
    }

    /// Reports the overlay attachments that standalone containers request.
    pub(crate) fn attachments(&self, specs: BTreeMap<AttachmentId, AttachmentSpec>) {
        self.put(|pending| pending.attachments = Some(specs));
    }

    /// Reports the images that this node has and needs.
    pub(crate) fn images(&self, report: ImageReport) {
        self.put(|pending| {
            // A report without a list of held images means that the list is unchanged, so keep one that is still
            // unsent.
            let held = report.held.or_else(|| pending.images.take()?.held);
            pending.images = Some(ImageReport {
                held,
                requests: report.requests,
            });
        });
    }

    /// Reports the state of the moves that the leader has assigned.
    pub(crate) fn moves(&self, reports: MoveReports) {
        self.put(|pending| pending.moves = Some(reports));
    }

    pub(crate) fn data_jobs(&self, reports: DataJobReports) {
        self.put(|pending| pending.data_jobs = Some(reports));
    }

    /// Requests a lease renewal.
    pub(crate) fn renew(&self, number: u64) {
        self.put(|pending| pending.renewal = Some(number));
    }

    /// Requests a full assignment set.
    pub(crate) fn resync(&self) {
        self.put(|pending| pending.resync = true);
    }

    /// Drops all pending reports. Called when a session starts, because the core then resends everything.
    pub(crate) fn clear(&self) {
        *self.pending.lock().unwrap_or_else(PoisonError::into_inner) = PendingReports::default();
    }

    /// Waits for pending reports and takes them all. Cancel-safe.
    pub(crate) async fn take(&self) -> PendingReports {
        loop {
            let changed = self.changed.notified();
            let pending = self.take_now();
            if pending != PendingReports::default() {
                return pending;
            }
            changed.await;
        }
    }

    /// Takes the pending reports, which may be none.
    pub(crate) fn take_now(&self) -> PendingReports {
        std::mem::take(&mut *self.pending.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn put(&self, change: impl FnOnce(&mut PendingReports)) {
        change(&mut self.pending.lock().unwrap_or_else(PoisonError::into_inner));
        self.changed.notify_one();
    }
}

impl PendingReports {
    pub(crate) fn reports(self) -> Vec<TaskReport> {
        self.reports
            .into_iter()
            .map(|(task, status)| TaskReport { task, status })
            .collect()
    }

    pub(crate) fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }
}
