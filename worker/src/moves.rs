//! Performs the steps of moves that the core decides on, and serves the peer service `move`.
//!
//! A move transfers its *subject* from a source node to a target node. The subject is a standalone container, or the
//! volumes of a slot or of a *group* of services that share data.
//!
//! The data is sent in *passes*, each with what has changed since the previous one. Before the final pass, the source
//! *fences* the subject, which keeps it from running there. The target *stages* the data in a separate directory, and
//! *publishes* it by turning it into the real container and volumes.
//!
//! The engine fences, stages and publishes, and keeps each move's record. This module carries the data between the two
//! engines: the target connects to the source, fetches the image and asks for one pass after another. The connection
//! stays open from the first pass to the last. If it breaks, the move fails.
//!
//! Invariants: the source sends data only after the step `Offer`, only to the move's target, and on only one connection.
//! A step that deletes or publishes files waits until the move's transfer has ended.

mod lookup;
mod messages;
mod source;
mod space;
mod target;

use std::collections::HashMap;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_engine::{ContainerError, Engine, MoveContent, Owner};
use shoal_spawn::boxed;

use shoal_image::ImageStore;
use shoal_network::HostNetworks;
use shoal_peer::Peers;
use shoal_proto::model::{MoveAssignment, MoveId, MoveSubject};
use shoal_worker_core::{Input, MoveInput, MoveRecord, MoveStage, MoveStep};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::lookup::{FoundContainer, find_container, find_local_container};
use self::target::Download;
use crate::connection::StepError;
use crate::data_jobs::Copies;
use crate::executor::{Images, Moves};

/// Performs this node's steps of all moves. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct Mover {
    parts: Arc<MoverParts>,
    transfers: Arc<Mutex<Transfers>>,
    /// The steps in progress.
    steps: TaskTracker,
}

type Transfers = HashMap<MoveId, Arc<Transfer>>;

/// The mover's dependencies.
#[derive(Debug)]
pub(crate) struct MoverParts {
    pub(crate) engine: Engine,
    pub(crate) store: ImageStore,
    pub(crate) images: Arc<dyn Images>,
    pub(crate) networks: HostNetworks,
    pub(crate) peers: Peers,
    pub(crate) copies: Copies,
}

/// The part of a move that does not survive the daemon.
#[derive(Debug, Default)]
struct Transfer {
    cancel: CancellationToken,
    /// Locked while data is being copied. On the target, it holds the connection between the passes.
    download: tokio::sync::Mutex<Option<Download>>,
    /// On the source: the move, once it has been offered.
    offer: OnceLock<Arc<MoveAssignment>>,
    /// On the source: the subject has stopped, so the final pass may begin.
    is_stopped: watch::Sender<bool>,
    /// On the source: how the target's connection ended, or `None` until it has.
    served: watch::Sender<Option<Result<(), String>>>,
}

impl Mover {
    /// Starts to serve other nodes.
    pub(crate) fn serve(parts: MoverParts) -> Self {
        let mover = Self {
            parts: Arc::new(parts),
            transfers: Arc::default(),
            steps: TaskTracker::new(),
        };
        mover.parts.peers.serve(messages::SERVICE, Arc::new(mover.clone()));
        mover
    }

    /// Ends all transfers, and waits for the steps in progress.
    pub(crate) async fn close(&self) {
        let transfers: Vec<_> = self.transfers().drain().map(|(_, transfer)| transfer).collect();
        for transfer in transfers {
            transfer.close().await;
        }
        self.steps.close();
        self.steps.wait().await;
    }

    async fn perform(
        &self,
        id: MoveId,
        step: MoveStep,
        transfer: &Transfer,
        inputs: &mpsc::Sender<Input>,
    ) -> Result<(), StepError> {
        let engine = &self.parts.engine;
        let ends_move = matches!(step, MoveStep::Release { .. } | MoveStep::DropOld | MoveStep::Discard);
        if ends_move {
            transfer.close().await;
            self.transfers().remove(&id);
        }
        match step {
            // The source's steps.
            MoveStep::Offer(assignment) => self.offer(assignment, transfer).await,
            MoveStep::Fence => self.fence(transfer).await,
            MoveStep::SendFinal => transfer.send_final().await,
            MoveStep::Release { restart } => Ok(engine.moves().release_move(id, restart).await?),
            MoveStep::DropOld => Ok(engine.moves().drop_move(id).await?),
            // The target's steps.
            MoveStep::Receive(assignment) => self.receive(assignment, transfer, inputs).await,
            MoveStep::ReceiveFinal => self.receive_final(transfer).await,
            MoveStep::Publish => Ok(engine.moves().publish_move(id).await?),
            MoveStep::Start => Ok(engine.moves().start_moved(id).await?),
            MoveStep::Discard => Ok(engine.moves().discard_move(id).await?),
            // `begin` handles this step itself.
            MoveStep::Cancel => Ok(()),
        }
    }

    /// Returns the containers and volumes that the subject consists of on this node now.
    fn content(&self, subject: &MoveSubject) -> MoveContent {
        match subject {
            MoveSubject::Container { id, .. } => MoveContent::Container(id.clone()),
            MoveSubject::Task { volumes, .. } => {
                let all = self.parts.engine.list();
                let records = all.iter().map(|view| &view.record);
                let users =
                    records.filter(|record| record.owner == Owner::Client && has_slot_of(subject, &record.name));
                MoveContent::Volumes {
                    names: volumes.clone(),
                    users: users.map(|record| record.id.clone()).collect(),
                }
            }
        }
    }

    fn transfers(&self) -> MutexGuard<'_, Transfers> {
        self.transfers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether a slot (`SERVICE.SLOT`) or a task (`SERVICE.SLOT.ID`) is part of the subject. If the subject is a
/// group, that includes every slot of its services.
fn has_slot_of(subject: &MoveSubject, name: &str) -> bool {
    let MoveSubject::Task { service_name, slot, .. } = subject else {
        return false;
    };
    let is_member = name
        .split_once('.')
        .is_some_and(|(service, _)| subject.has_member(service));
    // With the final dots, slot `db.1` matches `db.1` and `db.1.ID`, but not `db.10`.
    is_member || format!("{name}.").starts_with(&format!("{service_name}.{slot}."))
}

impl Moves for Mover {
    fn records(&self) -> Vec<MoveRecord> {
        let record = |(id, subject, stage)| MoveRecord {
            id,
            subject,
            stage: stage_of(&stage),
        };
        self.parts.engine.moves().list().into_iter().map(record).collect()
    }

    fn begin(&self, id: MoveId, step: MoveStep, inputs: mpsc::Sender<Input>) -> BoxFuture<'static, Vec<Input>> {
        if step == MoveStep::Cancel {
            if let Some(transfer) = self.transfers().get(&id) {
                transfer.cancel.cancel();
            }
            return std::future::ready(Vec::new()).boxed();
        }
        let mover = self.clone();
        let transfer = Arc::clone(self.transfers().entry(id).or_default());
        // A step is not interrupted when the node leaves the swarm, because it may be writing files.
        let running = self.steps.spawn(boxed(async move {
            let name = step.to_string();
            let result = mover
                .perform(id, step, &transfer, &inputs)
                .await
                .map_err(|StepError(reason)| reason);
            match &result {
                Ok(()) => tracing::info!(%id, step = name, "completed a step of a move"),
                Err(reason) => tracing::warn!(%id, step = name, ?reason, "a step of a move failed"),
            }
            Input::Move(MoveInput::Done { id, result })
        }));
        running
            .map(|joined| match joined {
                Ok(result) => vec![result],
                Err(_) => Vec::new(),
            })
            .boxed()
    }
}

impl Transfer {
    /// Cancels the transfer, waits until no data is being copied, and drops the connection.
    async fn close(&self) {
        self.cancel.cancel();
        *self.download.lock().await = None;
    }
}

/// Ends the moves of a node that has left its swarm. It keeps every complete copy of the data, but starts no container.
pub(crate) async fn abandon_moves(engine: &Engine) -> Result<(), ContainerError> {
    for (id, _, stage) in engine.moves().list() {
        match stage_of(&stage) {
            MoveStage::Fenced => {
                let restart = false;
                engine.moves().release_move(id, restart).await?;
            }
            MoveStage::Verified => {
                engine.moves().publish_move(id).await?;
                // This ends the move, and deletes only what has not been published.
                engine.moves().discard_move(id).await?;
            }
            MoveStage::Staging | MoveStage::Published => engine.moves().discard_move(id).await?,
        }
    }
    Ok(())
}

fn stage_of(stage: &shoal_engine::MoveStage) -> MoveStage {
    match stage {
        shoal_engine::MoveStage::Fenced { .. } => MoveStage::Fenced,
        shoal_engine::MoveStage::Staged => MoveStage::Staging,
        shoal_engine::MoveStage::Verified(_) => MoveStage::Verified,
        shoal_engine::MoveStage::Published { .. } => MoveStage::Published,
    }
}
