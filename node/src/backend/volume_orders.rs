//! Has the controllers of CSI plugins do what the managers have decided, while this host leads.
//!
//! Keeps nothing that the next leader needs: orders follow from the tables, and each may be carried out twice. Invariant: one
//! call at a time for a volume.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_api::ApiError;
use shoal_manager::{Change, ChangeSet};
use shoal_proto::model::{ControlRequest, VolumeId, VolumeOutcome};
use shoal_worker::csi::CsiPlugins;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Daemon;
use super::control::Control;
use crate::limits::{VOLUME_CALLS, VOLUME_RETRY, VOLUME_RETRY_MAX};

impl Daemon {
    /// Sees to cluster volumes until it is cancelled.
    pub async fn control_volumes(self: Arc<Self>, plugins: CsiPlugins) {
        loop {
            if let Some(control) = self.leading() {
                let manager = control.manager().clone();
                let orders =
                    Orders { control, plugins: plugins.clone(), attempts: BTreeMap::new(), calls: JoinSet::new() };
                tokio::select! {
                    () = orders.run() => {}
                    _deposed = manager.wait_for_status(|status| !status.is_leader) => {}
                }
            }
            sleep(VOLUME_RETRY).await;
        }
    }
}

/// The work of one leadership.
struct Orders {
    control: Control,
    plugins: CsiPlugins,
    attempts: BTreeMap<VolumeId, Attempt>,
    /// Each ends with whether it went well.
    calls: JoinSet<(VolumeId, bool)>,
}

struct Attempt {
    failures: u32,
    /// `None`: it is under way.
    again_at: Option<Instant>,
}

impl Orders {
    async fn run(mut self) {
        let mut changes = self.control.manager().subscribe_changes();
        loop {
            let begun = self.begin().await;
            let begun = begun.inspect_err(|error| tracing::debug!(%error, "what volumes need is not known"));
            tokio::select! {
                heard = volume_changed(&mut changes) => if heard == Err(RecvError::Closed) {
                    return;
                },
                Some(Ok((volume, went_well))) = self.calls.join_next() => self.note(volume, went_well),
                () = sleep(VOLUME_RETRY), if begun.is_err() || !self.attempts.is_empty() => {}
            }
        }
    }

    async fn begin(&mut self) -> Result<(), ApiError> {
        let orders = self.control.volume_orders().await?;
        let of_volumes: BTreeMap<_, _> =
            orders.chunk_by(|one, next| one.0.id == next.0.id).map(|all| (all[0].0.id, all)).collect();
        self.attempts.retain(|id, attempt| attempt.again_at.is_none() || of_volumes.contains_key(id));
        for (id, orders) in of_volumes {
            let attempt = self.attempts.entry(id).or_insert(Attempt { failures: 0, again_at: Some(Instant::now()) });
            if self.calls.len() >= VOLUME_CALLS || attempt.again_at.take_if(|at| *at <= Instant::now()).is_none() {
                continue;
            }
            // A node for which it fails does not hold up the others.
            let (volume, order) = orders[attempt.failures as usize % orders.len()].clone();
            let (control, plugins) = (self.control.clone(), self.plugins.clone());
            self.calls.spawn(async move {
                let outcome = Box::new(plugins.control(&volume, order).await);
                let went_well = !matches!(*outcome, VolumeOutcome::Refused(_) | VolumeOutcome::Failed(_));
                // What the managers did not hear is ordered again.
                (id, control.done(ControlRequest::ReportVolume { volume: id, outcome }).await.is_ok() && went_well)
            });
        }
        Ok(())
    }

    fn note(&mut self, volume: VolumeId, went_well: bool) {
        let Some(Attempt { failures, .. }) = self.attempts.remove(&volume).filter(|_| !went_well) else { return };
        let pause: Duration = VOLUME_RETRY.saturating_mul(2_u32.saturating_pow(failures)).min(VOLUME_RETRY_MAX);
        self.attempts.insert(volume, Attempt { failures: failures + 1, again_at: Some(Instant::now() + pause) });
    }
}

async fn volume_changed(changes: &mut broadcast::Receiver<Arc<ChangeSet>>) -> Result<(), RecvError> {
    while !changes.recv().await?.changes.iter().any(|change| matches!(change, Change::Volume(_))) {}
    Ok(())
}
