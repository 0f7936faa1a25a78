//! Makes the CSI controller calls that the managers have decided on, while this node is the leader.
//!
//! It keeps no state that the next leader needs: the pending operations are derived from the state store, and all are
//! idempotent. Invariant: at most one call per volume is in flight.

use shoal_api::ApiError;
use shoal_manager::{Change, ChangeSet};
use shoal_proto::model::{ControlRequest, VolumeId, VolumeOutcome};
use shoal_spawn::boxed;
use shoal_worker::csi::CsiPlugins;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::control::ControlClient;
use crate::limits::{VOLUME_BACKOFF, VOLUME_CALLS, VOLUME_RETRY};
use crate::swarm::SwarmHandle;

/// Runs CSI controller operations whenever this node is the leader, until cancelled.
pub(super) async fn control_volumes(swarm: &SwarmHandle, plugins: CsiPlugins) {
    loop {
        if let Some(control) = swarm.leader_control() {
            let manager = control.manager().clone();
            let controller = CsiController {
                control,
                plugins: plugins.clone(),
                attempts: BTreeMap::new(),
                calls: JoinSet::new(),
            };
            tokio::select! {
                () = controller.run() => {}
                _deposed = manager.wait_for_status(|status| !status.is_leader) => {}
            }
        }
        sleep(VOLUME_RETRY).await;
    }
}

/// The controller's state for one leadership term.
struct CsiController {
    control: ControlClient,
    plugins: CsiPlugins,
    attempts: BTreeMap<VolumeId, Attempt>,
    /// Calls in flight.
    calls: JoinSet<FinishedCall>,
}

struct FinishedCall {
    volume: VolumeId,
    /// The plugin carried out the operation, and the managers have recorded that.
    succeeded: bool,
}

/// A volume whose call is in flight, or waits for its turn or for a retry.
struct Attempt {
    failures: u32,
    /// When to retry. `None` while a call is in flight.
    retry_at: Option<Instant>,
}

impl CsiController {
    async fn run(mut self) {
        let mut changes = self.control.manager().subscribe_changes();
        loop {
            let started = self.start_calls().await;
            if let Err(error) = &started {
                tracing::debug!(%error, "failed to list pending volume operations");
            }
            tokio::select! {
                received = volume_changed(&mut changes) => if received == Err(RecvError::Closed) {
                    return;
                },
                Some(Ok(call)) = self.calls.join_next() => self.record_result(&call),
                () = sleep(VOLUME_RETRY), if started.is_err() || !self.attempts.is_empty() => {}
            }
        }
    }

    /// Starts one call for each volume that has pending operations and is due, up to [`VOLUME_CALLS`] calls at a time.
    async fn start_calls(&mut self) -> Result<(), ApiError> {
        let operations = self.control.volume_operations().await?;
        // The leader lists each volume's operations next to each other.
        let by_volume: BTreeMap<_, _> = operations
            .chunk_by(|(volume, _), (next, _)| volume.id == next.id)
            .map(|operations| {
                let (volume, _) = &operations[0];
                (volume.id, operations)
            })
            .collect();
        // Forget the volumes that have nothing left to do, unless their call is still in flight.
        self.attempts
            .retain(|id, attempt| attempt.retry_at.is_none() || by_volume.contains_key(id));
        for (id, operations) in by_volume {
            let attempt = self.attempts.entry(id).or_insert(Attempt {
                failures: 0,
                retry_at: Some(Instant::now()),
            });
            let is_due = attempt.retry_at.is_some_and(|at| at <= Instant::now());
            if self.calls.len() >= VOLUME_CALLS || !is_due {
                continue;
            }
            attempt.retry_at = None;
            // Rotate through the operations, so that one that keeps failing for a node does not block the others.
            let (volume, operation) = operations[attempt.failures as usize % operations.len()].clone();
            let control = self.control.clone();
            let plugins = self.plugins.clone();
            self.calls.spawn(boxed(async move {
                let outcome = Box::new(plugins.control(&volume, operation).await);
                let succeeded = !matches!(*outcome, VolumeOutcome::Rejected(_) | VolumeOutcome::Failed(_));
                // If the report does not reach the managers, the operation is retried.
                let report = control
                    .execute(ControlRequest::ReportVolume { volume: id, outcome })
                    .await;
                FinishedCall {
                    volume: id,
                    succeeded: succeeded && report.is_ok(),
                }
            }));
        }
        Ok(())
    }

    fn record_result(&mut self, call: &FinishedCall) {
        let Some(attempt) = self.attempts.remove(&call.volume) else {
            return;
        };
        if call.succeeded {
            return;
        }
        let retry = Attempt {
            failures: attempt.failures + 1,
            retry_at: Some(Instant::now() + VOLUME_BACKOFF.delay(attempt.failures)),
        };
        self.attempts.insert(call.volume, retry);
    }
}

/// Waits for the next change of any volume.
async fn volume_changed(changes: &mut broadcast::Receiver<Arc<ChangeSet>>) -> Result<(), RecvError> {
    loop {
        let set = changes.recv().await?;
        if set.changes.iter().any(|change| matches!(change, Change::Volume(_))) {
            return Ok(());
        }
    }
}
