//! Sends snapshots to a standby copy, and receives them as the peer service `standby`.
//!
//! A *standby copy* is a copy of a service slot's volumes and directories (its *trees*) on another node, kept for a
//! failover. A snapshot is sent in *passes*, each with the changes since the previous one.
//!
//! The sender opens with an [`Offer`]. The receiver replies whether it will send its index: the listing and block
//! hashes of its copy, which the sender needs unless it remembers the snapshot that the copy holds. The receiver then
//! reads the passes, and replies again once they are on disk.
//!
//! The receiver accepts one connection for each job, from the job's node. A second connection is only told why the
//! first one ended, which is how the sender learns the cause of a broken transfer.

use std::collections::BTreeMap;
use std::io::{BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use shoal_boxed_async::boxed_async;
use shoal_peer::{Caller, Handler, Stream};
use shoal_proto::model::{DataJobId, DataJobSuccess, DataWork, StagedCopy, Tree};
use shoal_spawn::spawn_blocking;
use shoal_transfer::{Replica, Sink, Size, Snapshotter, TransferError, check_space, measure};
use tokio::sync::watch;
use tokio::time::timeout;

use super::copies::Manifest;
use super::job::{Job, display_name};
use super::publish::check_replaceable;
use super::snapshot::{Destination, Source, run_commands};
use crate::connection::{BlockingStream, Connection, Reply, StepError};
use crate::limits::{DATA_JOB_ARRIVAL, MOVE_REQUEST_TIMEOUT};

pub(super) const SERVICE: &str = "standby";

#[derive(Debug, Serialize, Deserialize)]
struct Offer {
    manifest: Manifest,
    /// The job of the last snapshot that the sender remembers having sent.
    base: Option<DataJobId>,
    bytes: u64,
    entries: u64,
}

/// The last snapshot that this node has sent to each standby copy, by the copy's ID. If an entry is missing, both nodes
/// must read all of their data to find the changes.
#[derive(Debug, Default)]
pub(super) struct Senders(Mutex<BTreeMap<DataJobId, Sent>>);

/// A snapshot that has been sent. Its snapshotters remember the content, so that the next one sends only changes.
#[derive(Debug)]
struct Sent {
    manifest: Manifest,
    roots: Vec<PathBuf>,
    snapshotters: Vec<Snapshotter>,
}

impl Senders {
    fn all(&self) -> MutexGuard<'_, BTreeMap<DataJobId, Sent>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends a snapshot to the standby copy `to`, and remembers it for the next job.
pub(super) fn send(job: &Job, senders: &Arc<Senders>, to: StagedCopy) -> Result<DataJobSuccess, StepError> {
    let earlier = senders.all().remove(&to.id);
    let (sent, success) =
        job.with_workspace("standby", |workspace| take_and_send(job, &workspace.path, earlier, to))?;
    let id = sent.manifest.job;
    senders.all().insert(to.id, sent);
    let senders = Arc::clone(senders);
    // Forget the snapshot if no newer one has replaced it within two intervals, because the copy may be gone.
    let remembered_for = job.assignment.snapshot.interval * 2 + DATA_JOB_ARRIVAL;
    shoal_spawn::spawn(async move {
        tokio::time::sleep(remembered_for).await;
        senders.all().retain(|_, sent| sent.manifest.job != id);
    });
    Ok(success)
}

/// Takes a snapshot and sends it. `earlier` is the last snapshot that was sent to this copy, if it is remembered.
fn take_and_send(
    job: &Job,
    workspace: &Path,
    earlier: Option<Sent>,
    to: StagedCopy,
) -> Result<(Sent, DataJobSuccess), StepError> {
    let source = Source::find(job)?;
    // Until this is dropped, no other snapshot can run the slot's commands and overwrite their dump.
    let _commands_lock = run_commands(job)?;
    let has_same_trees = |sent: &Sent| sent.roots == source.roots && sent.manifest.trees == source.manifest.trees;
    let (base, mut snapshotters) = match earlier.filter(has_same_trees) {
        Some(earlier) => (Some(earlier.manifest.job), earlier.snapshotters),
        None => (None, source.snapshotters(workspace)?),
    };
    let size: Size = source.roots.iter().map(|root| measure(root)).sum::<Result<_, _>>()?;
    let offer = Offer {
        manifest: source.manifest.clone(),
        base,
        bytes: size.bytes,
        entries: size.entries,
    };
    let (stream, index_follows) = connect(job, to, &offer)?;
    let mut upload = Upload {
        job,
        to,
        offer,
        stream: BufWriter::with_capacity(256 << 10, stream),
    };
    if index_follows {
        let mut input = BufReader::new(upload.stream.get_mut());
        snapshotters
            .iter_mut()
            .try_for_each(|snapshotter| snapshotter.read_index(&mut input))
            .map_err(|error| upload.explain(error))?;
    }
    let (success, _) = source.take(job, &mut snapshotters, &mut upload)?;
    upload.await_confirmation()?;
    let sent = Sent {
        manifest: source.manifest,
        roots: source.roots,
        snapshotters,
    };
    Ok((sent, success))
}

/// Connects to the standby's node and sends the offer. Returns the stream, and whether the receiver's index follows.
fn connect(job: &Job, to: StagedCopy, offer: &Offer) -> Result<(BlockingStream, bool), StepError> {
    let stream = job.wait(job.resources.peers.connect(to.node, &job.assignment.address, SERVICE))??;
    let mut stream = BlockingStream::new(Connection {
        stream,
        cancel: job.cancel.clone(),
    });
    stream.send(offer)?;
    let index_follows = stream.receive::<Reply<bool>>()?.map_err(refusal)?;
    Ok((stream, index_follows))
}

fn refusal(mut reason: String) -> StepError {
    // The managers add that node's name after these words.
    reason.insert_str(0, "on the standby's node: ");
    StepError(reason)
}

/// The sender's connection, with what it needs to connect again and ask why the transfer broke.
struct Upload<'a> {
    job: &'a Job,
    to: StagedCopy,
    offer: Offer,
    stream: BufWriter<BlockingStream>,
}

impl Upload<'_> {
    /// Sends the buffered data, and waits for the receiver's reply that the snapshot is on disk.
    fn await_confirmation(&mut self) -> Result<(), StepError> {
        let flushed = self.stream.flush();
        let received = flushed.and_then(|()| self.stream.get_mut().receive::<Reply<()>>());
        match received {
            Ok(reply) => reply.map_err(refusal),
            Err(error) => Err(self.explain(TransferError::Connection(error))),
        }
    }
}

impl Destination for Upload<'_> {
    fn sink(&mut self, _: usize) -> Sink<'_> {
        Sink::Stream(&mut self.stream)
    }

    /// If the connection has broken, connects again, because the receiver then replies with the reason.
    fn explain(&mut self, error: TransferError) -> StepError {
        if matches!(error, TransferError::Connection(_))
            && let Err(reason) = connect(self.job, self.to, &self.offer)
        {
            return reason;
        }
        error.into()
    }
}

/// The handler of the peer service, with this node's jobs.
#[derive(Debug)]
pub(super) struct Receiver(pub(super) watch::Receiver<BTreeMap<DataJobId, Arc<Job>>>);

#[boxed_async]
impl Handler for Receiver {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        let Ok(Ok(offer)) = timeout(MOVE_REQUEST_TIMEOUT, stream.receive::<Offer>()).await else {
            return;
        };
        // The sender may have received the job before this node, so wait for it.
        let mut jobs = self.0.clone();
        let _has_arrived = timeout(
            DATA_JOB_ARRIVAL,
            jobs.wait_for(|jobs| jobs.contains_key(&offer.manifest.job)),
        )
        .await
        .is_ok();
        let job = jobs.borrow().get(&offer.manifest.job).cloned();
        let Some(job) = job.filter(|job| job.assignment.job.node == caller.node()) else {
            let _gone = stream
                .send(&Reply::<bool>::Err(
                    "the managers have not asked for this snapshot".to_owned(),
                ))
                .await;
            return;
        };
        let mut stream = BlockingStream::new(Connection {
            stream,
            cancel: job.cancel.clone(),
        });
        let _gone = spawn_blocking(move || receive_once(&job, &offer, &mut stream)).await;
    }
}

/// Receives the snapshot on the job's first connection, and replies with the outcome. Later connections are refused.
fn receive_once(job: &Job, offer: &Offer, stream: &mut BlockingStream) -> std::io::Result<()> {
    let mut reason_to_refuse = job.received.lock().unwrap_or_else(PoisonError::into_inner);
    let result = match reason_to_refuse.clone() {
        Some(reason) => Err(reason),
        None => receive(job, offer, stream).map_err(|StepError(reason)| reason),
    };
    *reason_to_refuse = Some(match &result {
        Ok(()) => "the snapshot has been received before".to_owned(),
        Err(reason) => reason.clone(),
    });
    stream.send(&result)
}

/// Checks an offer against the job and the existing copy, and then receives the snapshot into that copy.
fn receive(job: &Job, offer: &Offer, stream: &mut BlockingStream) -> Result<(), StepError> {
    let to = match &job.assignment.job.work {
        DataWork::Sync { to } if offer.manifest.trees == job.trees() => to,
        _ => return Err(StepError("the managers have asked for another snapshot".to_owned())),
    };
    job.check_names()?;
    check_replaceable(job.trees())?;
    let directory = job.lock_copy(to.id)?;
    let replica = Replica::open(directory.path.clone())?;
    let stored_manifest = Manifest::of(&replica)?;
    // A tree's identity changes when it is deleted and created again. Such new data must not overwrite the copy.
    for (name, identity) in &offer.manifest.identities {
        let stored_identity = stored_manifest
            .as_ref()
            .and_then(|manifest| manifest.identities.get(name));
        if stored_identity.is_some_and(|stored_identity| stored_identity != identity) {
            let tree = job.trees().iter().find(|tree| tree.name() == name);
            let name = tree.map_or(name.as_str(), display_name);
            return Err(StepError(format!(
                "{name} was created again, and the standby copy keeps its earlier data: return to that with shoal service failover \
                 --force, or set it aside by removing and adding the label shoal.standby"
            )));
        }
    }
    let growth = replica.growth(Size {
        bytes: offer.bytes,
        entries: offer.entries,
    })?;
    check_space(&directory.path, growth)
        .map_err(|error| StepError(format!("{error}; free space on that node's disk, or enlarge it")))?;
    let names: Vec<String> = job.trees().iter().map(Tree::name).map(str::to_owned).collect();
    // The sender needs the index unless the copy holds exactly the snapshot that the sender remembers.
    let index_follows = stored_manifest.is_none_or(|manifest| Some(manifest.job) != offer.base);
    stream.send(&Reply::Ok(index_follows))?;
    if index_follows {
        for name in &names {
            shoal_transfer::Receiver::resume(&replica.tree(name))?.send_index(stream)?;
        }
    }
    Ok(replica.receive(stream, &names, &serde_json::to_vec(&offer.manifest)?, growth)?)
}

#[cfg(test)]
mod formats {
    #[test]
    fn offer() {
        shoal_format_tests::MessagePack.check_samples::<super::Offer>("standby-offer");
    }
}
