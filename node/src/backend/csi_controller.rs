//! Makes the CSI controller calls that the managers have decided on, while this node is the leader.
//!
//! It keeps no state that the next leader needs: the pending operations are derived from the state store, and all are
//! idempotent. Invariant: at most one call per volume is in flight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_api::ApiError;
use shoal_manager::{Change, ChangeSet};
use shoal_proto::model::{ControlRequest, VolumeId, VolumeOutcome};
use shoal_spawn::boxed;
use shoal_worker::csi::CsiPlugins;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::control::ControlClient;
use crate::limits::{VOLUME_CALLS, VOLUME_RETRY, VOLUME_RETRY_MAX};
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
    /// Calls in flight. Each returns whether it succeeded.
    calls: JoinSet<(VolumeId, bool)>,
}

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
            let started =
                started.inspect_err(|error| tracing::debug!(%error, "failed to list pending volume operations"));
            tokio::select! {
                received = volume_changed(&mut changes) => if received == Err(RecvError::Closed) {
                    return;
                },
                Some(Ok((volume, succeeded))) = self.calls.join_next() => self.record_result(volume, succeeded),
                () = sleep(VOLUME_RETRY), if started.is_err() || !self.attempts.is_empty() => {}
            }
        }
    }

    async fn start_calls(&mut self) -> Result<(), ApiError> {
        let operations = self.control.volume_operations().await?;
        let by_volume: BTreeMap<_, _> = operations
            .chunk_by(|one, next| one.0.id == next.0.id)
            .map(|all| (all[0].0.id, all))
            .collect();
        self.attempts
            .retain(|id, attempt| attempt.retry_at.is_none() || by_volume.contains_key(id));
        for (id, operations) in by_volume {
            let attempt = self.attempts.entry(id).or_insert(Attempt {
                failures: 0,
                retry_at: Some(Instant::now()),
            });
            if self.calls.len() >= VOLUME_CALLS || attempt.retry_at.take_if(|at| *at <= Instant::now()).is_none() {
                continue;
            }
            // Rotate through the operations, so that one that keeps failing for a node does not block the others.
            let (volume, operation) = operations[attempt.failures as usize % operations.len()].clone();
            let (control, plugins) = (self.control.clone(), self.plugins.clone());
            self.calls.spawn(boxed(async move {
                let outcome = Box::new(plugins.control(&volume, operation).await);
                let succeeded = !matches!(*outcome, VolumeOutcome::Rejected(_) | VolumeOutcome::Failed(_));
                // If the report does not reach the managers, the operation is retried.
                (
                    id,
                    control
                        .execute(ControlRequest::ReportVolume { volume: id, outcome })
                        .await
                        .is_ok()
                        && succeeded,
                )
            }));
        }
        Ok(())
    }

    fn record_result(&mut self, volume: VolumeId, succeeded: bool) {
        let Some(Attempt { failures, .. }) = self.attempts.remove(&volume).filter(|_| !succeeded) else {
            return;
        };
        let pause: Duration = VOLUME_RETRY
            .saturating_mul(2_u32.saturating_pow(failures))
            .min(VOLUME_RETRY_MAX);
        self.attempts.insert(
            volume,
            Attempt {
                failures: failures + 1,
                retry_at: Some(Instant::now() + pause),
            },
        );
    }
}

async fn volume_changed(changes: &mut broadcast::Receiver<Arc<ChangeSet>>) -> Result<(), RecvError> {
    while !changes
        .recv()
        .await?
        .changes
        .iter()
        .any(|change| matches!(change, Change::Volume(_)))
    {}
    Ok(())
}
