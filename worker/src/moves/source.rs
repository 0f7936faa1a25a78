//! Implements the source's side of a move's transfer, and handles the requests of the peer service `move`.
//!
//! A *move* takes its *subject*, a standalone container or a set of volumes, from the source node to the target node.
//! The data is a list of directory *trees*. *Live passes* copy them while the subject runs. The subject is then
//! *fenced*, so that it can no longer run here, and the *final pass* copies the rest.

use std::path::PathBuf;
use std::sync::Arc;

use shoal_boxed_async::boxed_async;
use shoal_engine::{FinalState, MoveContent, MoveManifest};
use shoal_fs::chain;
use shoal_image::Digest;
use shoal_peer::{Caller, Handler, Stream};
use shoal_proto::model::{MoveAssignment, MoveId, NodeId};
use shoal_transfer::{Pass, Progress, Sender, measure};
use tokio::time::timeout;

use super::messages::{Command, MoveServiceRequest, Offer, TreeSize};
use super::{Mover, StepError, Transfer, Transfers, find_local_container};
use crate::confinement::check_volume;
use crate::connection::{Connection, Reply, blocking, unless_cancelled};
use crate::limits::MOVE_REQUEST_TIMEOUT;

/// Returns a move that has been offered, if `caller` is its target.
fn offered_to(transfers: &Transfers, caller: NodeId, id: MoveId) -> Option<(Arc<MoveAssignment>, Arc<Transfer>)> {
    let transfer = transfers.get(&id)?;
    let assignment = transfer.offer.get().filter(|assignment| assignment.target == caller)?;
    Some((Arc::clone(assignment), Arc::clone(transfer)))
}

#[boxed_async]
impl Handler for Mover {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        let Ok(Ok(request)) = timeout(MOVE_REQUEST_TIMEOUT, stream.receive::<MoveServiceRequest>()).await else {
            return;
        };
        // A caller that has gone away needs no answer.
        let _gone = match request {
            MoveServiceRequest::Move(id) => {
                let offered = offered_to(&self.transfers(), caller.node(), id);
                match offered {
                    Some((assignment, transfer)) => self.accept_target(&assignment, &transfer, stream).await,
                    None => refuse(&mut stream, "this node has no such move for the caller").await,
                }
            }
            MoveServiceRequest::FindContainer(reference) => match caller.require_manager().await {
                Ok(()) => {
                    let found = find_local_container(&self.parts.engine, &reference).map_err(|error| chain(&error));
                    stream.send(&found).await
                }
                Err(reason) => refuse(&mut stream, reason).await,
            },
        };
    }
}

impl Mover {
    /// Checks that the subject can be moved, and from then on lets the target connect.
    pub(super) async fn offer(&self, assignment: Arc<MoveAssignment>, transfer: &Transfer) -> Result<(), StepError> {
        if let Some(confinement) = &assignment.confinement {
            for name in assignment.subject.volumes() {
                check_volume(&self.parts.copies.volumes, confinement, name).map_err(StepError)?;
            }
        }
        self.parts
            .engine
            .moves()
            .describe_move(self.content(&assignment.subject))
            .await?;
        transfer.offer.get_or_init(|| assignment);
        Ok(())
    }

    /// Fences the subject, so that it can no longer run on this node.
    pub(super) async fn fence(&self, transfer: &Transfer) -> Result<(), StepError> {
        // Nothing is stopped for a transfer that has already failed.
        if let Some(Err(reason)) = transfer.served.borrow().clone() {
            return Err(StepError(reason));
        }
        let assignment = transfer
            .offer
            .get()
            .ok_or_else(|| StepError("the move has not been offered".to_owned()))?;
        let subject = assignment.subject.clone();
        let content = self.content(&assignment.subject);
        Ok(self
            .parts
            .engine
            .moves()
            .fence_move(assignment.id, subject, content)
            .await?)
    }

    /// Serves the target's connection, and records how it ended. A second connection is only told that outcome.
    async fn accept_target(
        &self,
        assignment: &MoveAssignment,
        transfer: &Transfer,
        mut stream: Stream,
    ) -> std::io::Result<()> {
        let _copying = transfer.download.lock().await;
        // The move may have been cleaned up during the wait for the lock.
        let served = transfer.served.borrow().clone();
        if let Some(Err(reason)) = &served {
            return refuse(&mut stream, reason).await;
        }
        if served.is_some() || transfer.cancel.is_cancelled() {
            return refuse(&mut stream, "the copy has ended").await;
        }
        let connection = Connection {
            stream,
            cancel: transfer.cancel.clone(),
        };
        let served = self
            .upload(assignment, transfer, connection)
            .await
            .map_err(|StepError(reason)| reason);
        if let Err(reason) = &served {
            tracing::warn!(id = %assignment.id, ?reason, "failed to send the data of a move");
        }
        transfer.served.send_replace(Some(served));
        Ok(())
    }

    /// Follows the target's commands until the final pass is done.
    async fn upload(
        &self,
        assignment: &MoveAssignment,
        transfer: &Transfer,
        mut connection: Connection,
    ) -> Result<(), StepError> {
        let engine = &self.parts.engine;
        let id = assignment.id;
        let manifest = engine.moves().describe_move(self.content(&assignment.subject)).await?;
        let trees = engine.moves().move_sources(id, &manifest).await?;
        let mut senders: Vec<Sender> = trees.iter().cloned().map(Sender::new).collect();
        let sizes = blocking(move || tree_sizes(&trees)).await?;
        let offer = Offer {
            manifest: manifest.clone(),
            sizes,
            can_resume: true,
        };
        connection.send(&Reply::Ok(offer)).await?;
        loop {
            let pass = match connection.receive::<Command>().await? {
                Command::Image(digest) => {
                    self.upload_image(assignment, &manifest, &digest.parse()?, &mut connection)
                        .await?;
                    continue;
                }
                // The target has an older copy of the data, and sends an index of it.
                Command::Resume => {
                    let read = connection.copy(move |stream| {
                        let mut input = std::io::BufReader::new(stream);
                        for sender in &mut senders {
                            sender.read_index(&mut input)?;
                        }
                        Ok(senders)
                    });
                    (connection, senders) = read.await?;
                    connection.send(&Reply::Ok(())).await?;
                    continue;
                }
                Command::LivePass => Pass::Live,
                Command::FinalPass => {
                    let mut is_stopped = transfer.is_stopped.subscribe();
                    unless_cancelled(&transfer.cancel, is_stopped.wait_for(|stopped| *stopped)).await??;
                    engine
                        .moves()
                        .wait_for_move_exits(&self.content(&assignment.subject))
                        .await;
                    // Fail before the pass if something can still write to the data.
                    self.final_state(assignment, &manifest)?;
                    Pass::Final
                }
            };
            // The paths are already known. This call refreshes the snapshot of the container's log for the pass.
            engine.moves().move_sources(id, &manifest).await?;
            connection.send(&Reply::Ok(())).await?;
            let copy = connection.copy(move |stream| {
                let progress = Progress::default();
                for sender in &mut senders {
                    sender.send(stream, pass, &progress)?;
                }
                Ok(senders)
            });
            (connection, senders) = copy.await?;
            if pass == Pass::Final {
                // Checked again, in case a container that was being created at the time of the fence has started.
                let state = self.final_state(assignment, &manifest)?;
                return Ok(connection.send(&Reply::Ok(state)).await?);
            }
        }
    }

    /// Returns the subject's final state. Fails unless it is fenced, nothing can write to it, and it still matches
    /// `sent`.
    fn final_state(&self, assignment: &MoveAssignment, sent: &MoveManifest) -> Result<FinalState, StepError> {
        Ok(self
            .parts
            .engine
            .moves()
            .final_state(assignment.id, &self.content(&assignment.subject), sent)?)
    }

    /// Returns the IDs of the images that the subject's containers run or mount.
    fn used_images(&self, assignment: &MoveAssignment, manifest: &MoveManifest) -> Vec<String> {
        let mut used = Vec::from_iter(manifest.images());
        let MoveContent::Volumes { users, .. } = self.content(&assignment.subject) else {
            return used;
        };
        for view in users.iter().filter_map(|user| self.parts.engine.inspect(user).ok()) {
            used.push(view.record.image_id.clone());
            for mount in view.record.mounts.iter().filter(|mount| mount.kind == "image") {
                // An image mount's name is the image's reference. Only one that is pinned by digest can be sent.
                if let Some(reference) = &mount.name
                    && let Some((_, digest)) = reference.rsplit_once('@')
                    && let Ok(digest) = digest.parse()
                    && let Some(image) = self.parts.store.find_by_digest(&digest)
                {
                    used.push(image.to_string());
                }
            }
        }
        used
    }

    /// Sends an image if the subject uses it. A refusal leaves the connection usable.
    async fn upload_image(
        &self,
        assignment: &MoveAssignment,
        manifest: &MoveManifest,
        digest: &Digest,
        connection: &mut Connection,
    ) -> Result<(), StepError> {
        let store = &self.parts.store;
        let used = self.used_images(assignment, manifest);
        let is_used = store
            .find_by_digest(digest)
            .is_some_and(|image| used.contains(&image.to_string()));
        if !is_used || !store.can_send(digest) {
            let reason = format!("image {digest} cannot be sent: pull or load it on the target first");
            return Ok(connection.send(&Reply::<()>::Err(reason)).await?);
        }
        connection.send(&Reply::Ok(())).await?;
        Ok(unless_cancelled(&connection.cancel, store.send_image(&mut connection.stream, digest)).await??)
    }
}

impl Transfer {
    /// Lets the target have the final pass, and waits until it has been sent.
    pub(super) async fn send_final(&self) -> Result<(), StepError> {
        self.is_stopped.send_replace(true);
        let mut served = self.served.subscribe();
        let outcome = unless_cancelled(&self.cancel, served.wait_for(Option::is_some))
            .await??
            .clone();
        outcome.unwrap_or(Ok(())).map_err(StepError)
    }
}

fn tree_sizes(trees: &[PathBuf]) -> Result<Vec<TreeSize>, StepError> {
    let mut sizes = Vec::new();
    for tree in trees {
        let size = measure(tree)?;
        sizes.push(TreeSize {
            bytes: size.bytes,
            files: size.entries,
        });
    }
    Ok(sizes)
}

async fn refuse(stream: &mut Stream, reason: &str) -> std::io::Result<()> {
    stream.send(&Err::<(), _>(reason)).await
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id, MovePhase, MoveSubject};

    use super::*;

    #[test]
    fn only_the_target_of_an_offered_move_gets_its_data() {
        let [source, target, other] = [1, 2, 3].map(NodeId::from_random);
        let [id, unknown] = [1, 2].map(MoveId::from_random);
        let transfers = Transfers::from([(id, Arc::default())]);
        let is_served = |node, id| offered_to(&transfers, node, id).is_some();
        assert!(!is_served(target, id), "it has not been offered yet");

        let subject = MoveSubject::Container {
            id: "c".to_owned(),
            name: "db".to_owned(),
        };
        let phase = MovePhase::Checking;
        let source_address = String::new();
        let assignment = MoveAssignment {
            id,
            subject,
            source,
            target,
            phase,
            source_address,
            task: None,
            other_tasks: Vec::new(),
            confinement: None,
        };
        transfers[&id].offer.set(Arc::new(assignment)).unwrap();
        assert!(is_served(target, id));
        assert!(!is_served(target, unknown));
        assert!(!is_served(other, id));
    }
}
