//! Implements the target's side of a move's transfer: checks that the subject fits, fetches its images, and receives
//! the passes.
//!
//! A *move* takes its *subject*, a standalone container or a set of volumes, from the source node to the target node.
//! The data is a list of directory *trees*. *Live passes* copy them while the subject runs, and the *final pass* copies
//! the rest after it has stopped. If this node has a standby copy of the volumes, it *seeds* the trees from that first.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use shoal_engine::FinalState;
use shoal_image::{PullOrigin, Reference, Status, WantedImage};
use shoal_proto::model::{ContainerSpec, Mount, MountKind, MoveAssignment, MoveProgress, TaskAssignment};
use shoal_syntax::project_files;
use shoal_transfer::{Pass, Progress, Receiver, TransferError};
use shoal_worker_core::{Input, MoveInput};
use tokio::sync::mpsc;
use tokio::time::{interval, timeout};

use super::messages::{Command, MoveServiceRequest, Offer, SERVICE};
use super::space::check_space;
use super::{Mover, StepError, Transfer, has_slot_of};
use crate::connection::{Connection, Reply, blocking, unless_cancelled};
use crate::executor::host_requirements;
use crate::limits::{
    MOVE_LIVE_PASSES_MAX, MOVE_PROGRESS_INTERVAL, MOVE_REQUEST_TIMEOUT, MOVE_SMALL_PASS_BYTES,
    PULL_PROGRESS_QUEUE_CAPACITY,
};

/// A transfer whose live passes have begun.
#[derive(Debug)]
pub(super) struct Download {
    connection: Connection,
    receivers: Vec<Receiver>,
    reporter: Reporter,
}

/// Tells the core how far a move has come.
#[derive(Debug)]
struct Reporter {
    assignment: Arc<MoveAssignment>,
    inputs: mpsc::Sender<Input>,
    /// The total bytes of the trees, from the offer. `progress` learns the total only one tree at a time.
    offered_bytes: u64,
    progress: Arc<Progress>,
}

impl Mover {
    /// Connects to the source and receives the live passes. The connection stays in `transfer` for the final pass.
    pub(super) async fn receive(
        &self,
        assignment: Arc<MoveAssignment>,
        transfer: &Transfer,
        inputs: &mpsc::Sender<Input>,
    ) -> Result<(), StepError> {
        let mut stored_download = transfer.download.lock().await;
        let reporter = Reporter {
            assignment,
            inputs: inputs.clone(),
            offered_bytes: 0,
            progress: Arc::default(),
        };
        let mut download = self.begin_download(reporter, transfer).await?;
        // Each pass sends what changed during the one before, so they get shorter unless the container writes too fast.
        let mut previously_sent = u64::MAX;
        for _ in 0..MOVE_LIVE_PASSES_MAX {
            let sent;
            (download, sent) = self.download_pass(download, Command::LivePass).await?;
            let has_stopped_halving = sent > previously_sent / 2;
            if sent < MOVE_SMALL_PASS_BYTES || has_stopped_halving {
                break;
            }
            previously_sent = sent;
        }
        *stored_download = Some(download);
        Ok(())
    }

    /// Receives the final pass, and has the engine verify the move.
    pub(super) async fn receive_final(&self, transfer: &Transfer) -> Result<(), StepError> {
        let mut stored_download = transfer.download.lock().await;
        let download = stored_download
            .take()
            .ok_or_else(|| StepError("the copy has not begun".to_owned()))?;
        let (download, _) = self.download_pass(download, Command::FinalPass).await?;
        let Download {
            mut connection,
            reporter,
            ..
        } = download;
        let state: FinalState = self.read_reply(&reporter.assignment, &mut connection).await?;
        Ok(self
            .parts
            .engine
            .moves()
            .verify_move(reporter.assignment.id, state)
            .await?)
    }

    /// Does everything that comes before the first pass, the cheap checks first.
    async fn begin_download(&self, mut reporter: Reporter, transfer: &Transfer) -> Result<Download, StepError> {
        let engine = &self.parts.engine;
        let assignment = &Arc::clone(&reporter.assignment);
        for task in assignment.tasks() {
            self.check_task(task).await?;
        }
        let stream = unless_cancelled(&transfer.cancel, self.connect(assignment)).await??;
        let mut connection = Connection {
            stream,
            cancel: transfer.cancel.clone(),
        };
        let Offer {
            manifest,
            sizes,
            can_resume,
        } = self.read_reply(assignment, &mut connection).await?;
        if !manifest.describes(&self.content(&assignment.subject)) {
            return Err(StepError(format!(
                "the source offered something other than {}",
                assignment.subject
            )));
        }
        let images = manifest.images();
        let trees = engine
            .moves()
            .stage_move(assignment.id, assignment.subject.clone(), manifest)
            .await?;
        reporter.offered_bytes = sizes.iter().fold(0, |sum, size| size.bytes.saturating_add(sum));
        let sized_trees: Arc<[_]> = trees.iter().cloned().zip(sizes).collect();
        let check_free_space = || {
            let sized_trees = Arc::clone(&sized_trees);
            blocking(move || check_space(&sized_trees))
        };
        check_free_space().await?;
        connection = self
            .download_images(connection, Vec::from_iter(images), &reporter)
            .await?;
        // Check again, because the images have used some of the space.
        check_free_space().await?;
        let is_seeded = can_resume && self.seed(&trees, &reporter, transfer).await?;
        let open_receiver = move |tree: PathBuf| {
            if is_seeded {
                Receiver::resume(&tree)
            } else {
                Receiver::create(tree)
            }
        };
        let mut receivers: Vec<Receiver> =
            blocking(move || trees.into_iter().map(|tree| Ok(open_receiver(tree)?)).collect()).await?;
        if is_seeded {
            // Tell the source what the seeded trees contain, so that it sends only the differences.
            connection.send(&Command::Resume).await?;
            let sent = connection.copy(move |stream| {
                receivers.iter().try_for_each(|receiver| receiver.send_index(stream))?;
                Ok(receivers)
            });
            (connection, receivers) = sent.await?;
            self.read_reply::<()>(assignment, &mut connection).await?;
        }
        engine.moves().prepare_move(assignment.id).await?;
        Ok(Download {
            connection,
            receivers,
            reporter,
        })
    }

    /// Fetches the images that the source has listed, and those of the tasks that will run here.
    async fn download_images(
        &self,
        mut connection: Connection,
        images: Vec<String>,
        reporter: &Reporter,
    ) -> Result<Connection, StepError> {
        for image in images {
            let wanted = WantedImage {
                digest: image.parse()?,
                repository: None,
                origin: PullOrigin::User,
            };
            let reply;
            (connection, reply) = self.download_image(connection, wanted, reporter).await?;
            reply.map_err(StepError)?;
        }
        for task in reporter.assignment.tasks() {
            let spec = &task.task.spec.container;
            // Only image mounts need their image. A volume that an image has filled arrives with its data.
            let mounted = spec
                .mounts
                .iter()
                .filter(|mount| matches!(mount.kind, MountKind::Image { .. }));
            let needed: Vec<&String> = mounted.filter_map(Mount::image).chain([&spec.image]).collect();
            for image in needed {
                connection = self.download_task_image(connection, image, spec, reporter).await?;
            }
        }
        Ok(connection)
    }

    /// Fills the staged volumes from this node's standby copy, and returns whether it has one. The standby copy stays
    /// intact, in case the source is lost during the move.
    async fn seed(&self, trees: &[PathBuf], reporter: &Reporter, transfer: &Transfer) -> Result<bool, StepError> {
        let subject = reporter.assignment.subject.clone();
        if subject.volumes().is_empty() {
            return Ok(false);
        }
        let wanted: Vec<(String, PathBuf)> = subject.volumes().iter().cloned().zip(trees.iter().cloned()).collect();
        let copies = self.parts.copies.clone();
        let progress = Arc::clone(&reporter.progress);
        let cancel = transfer.cancel.clone();
        let seed = move || copies.seed(&|slot| has_slot_of(&subject, slot), &wanted, &progress, &cancel);
        reporter.follow_pass(blocking(seed)).await
    }

    /// Checks what the scheduler cannot know: that this node has the config-only networks, bind sources, devices and
    /// drivers that the task needs.
    async fn check_task(&self, task: &TaskAssignment) -> Result<(), StepError> {
        let configurations = task.per_host.iter().map(|network| &network.config.configuration);
        for name in configurations.filter(|name| !name.is_empty()) {
            self.parts.networks.find(name)?;
        }
        let requirements = host_requirements(&task.task.spec)?;
        Ok(self.parts.engine.moves().check_requirements(requirements).await?)
    }

    /// Asks the source for an image that is pinned by digest. If the image is still missing or is not pinned, pulls it
    /// as the task itself would.
    async fn download_task_image(
        &self,
        mut connection: Connection,
        image: &str,
        spec: &ContainerSpec,
        reporter: &Reporter,
    ) -> Result<Connection, StepError> {
        let reference = Reference::parse(image)?;
        if let Some(digest) = reference.digest().cloned() {
            let wanted = WantedImage {
                digest,
                repository: Some(reference),
                origin: PullOrigin::Task,
            };
            // If the source refuses, the registry may have it.
            (connection, _) = self.download_image(connection, wanted, reporter).await?;
        }
        // No registry has an image of project files. If the source lacks it, the task later fetches it from another
        // node.
        if project_files::is_reference(image) {
            return Ok(connection);
        }
        let pull = self.parts.images.ensure(image, spec.credentials_for(image), &|_| ());
        unless_cancelled(&connection.cancel, pull)
            .await?
            .map_err(|failure| StepError(failure.message))?;
        Ok(connection)
    }

    /// Fetches an image from the source, unless it is here. Returns the connection, and the source's reply, which is
    /// an error if it has refused.
    async fn download_image(
        &self,
        mut connection: Connection,
        wanted: WantedImage,
        reporter: &Reporter,
    ) -> Result<(Connection, Reply<()>), StepError> {
        if self.parts.store.find_by_digest(&wanted.digest).is_some() {
            return Ok((connection, Ok(())));
        }
        connection.send(&Command::Image(wanted.digest.to_string())).await?;
        if let Err(reason) = connection.receive::<Reply<()>>().await? {
            return Ok((connection, Err(reason)));
        }
        let Connection { stream, cancel } = connection;
        let (progress, updates) = mpsc::channel(PULL_PROGRESS_QUEUE_CAPACITY);
        let download = unless_cancelled(&cancel, self.parts.store.receive_image(stream, wanted, Some(progress)));
        let (received, ()) = tokio::join!(download, reporter.follow_image(updates));
        let (_, stream) = received??;
        Ok((Connection { stream, cancel }, Ok(())))
    }

    /// Receives one pass over all trees. Returns the download, and how many bytes the pass transferred.
    async fn download_pass(&self, download: Download, command: Command) -> Result<(Download, u64), StepError> {
        let Download {
            mut connection,
            mut receivers,
            reporter,
        } = download;
        connection.send(&command).await?;
        self.read_reply::<()>(&reporter.assignment, &mut connection).await?;
        let progress = Arc::clone(&reporter.progress);
        let sent_before = reporter.progress.sent();
        let cancel = connection.cancel.clone();
        let pass = if matches!(command, Command::FinalPass) {
            Pass::Final
        } else {
            Pass::Live
        };
        let copy = connection.copy(move |stream| {
            for receiver in &mut receivers {
                // Only a final pass is verified, so the source must not send a live pass in its place.
                if receiver.receive(stream, &progress)?.pass != pass {
                    return Err(TransferError::Protocol("expected another kind of pass"));
                }
            }
            Ok(receivers)
        });
        match reporter.follow_pass(copy).await {
            Ok((connection, receivers)) => {
                let sent = reporter.progress.sent() - sent_before;
                let download = Download {
                    connection,
                    receivers,
                    reporter,
                };
                Ok((download, sent))
            }
            Err(error @ TransferError::Connection(_)) if !cancel.is_cancelled() => {
                Err(self.explain(&reporter.assignment, error.into()).await)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn connect(&self, assignment: &MoveAssignment) -> Result<shoal_peer::Stream, StepError> {
        let mut stream = self
            .parts
            .peers
            .connect(assignment.source, &assignment.source_address, SERVICE)
            .await?;
        stream.send(&MoveServiceRequest::Move(assignment.id)).await?;
        Ok(stream)
    }

    /// Receives the source's next reply. If the connection has broken, asks the source why.
    async fn read_reply<T: DeserializeOwned>(
        &self,
        assignment: &MoveAssignment,
        connection: &mut Connection,
    ) -> Result<T, StepError> {
        match connection.receive::<Reply<T>>().await {
            Ok(reply) => reply.map_err(source_failure),
            Err(error) if connection.cancel.is_cancelled() => Err(error.into()),
            Err(error) => Err(self.explain(assignment, error.into()).await),
        }
    }

    /// A source that fails closes the connection. This asks it for the reason, and otherwise returns `error`.
    async fn explain(&self, assignment: &MoveAssignment, error: StepError) -> StepError {
        let ask = async {
            let mut stream = self.connect(assignment).await.ok()?;
            let reply = stream.receive::<Reply<()>>().await.ok()?;
            reply.err()
        };
        match timeout(MOVE_REQUEST_TIMEOUT, ask).await {
            Ok(Some(reason)) => source_failure(reason),
            Ok(None) | Err(_) => error,
        }
    }
}

fn source_failure(reason: String) -> StepError {
    StepError(format!("the source failed: {reason}"))
}

impl Reporter {
    /// Awaits a pass, and reports its progress periodically and at its end.
    async fn follow_pass<T>(&self, pass: impl Future<Output = T>) -> T {
        let mut pass = std::pin::pin!(pass);
        let mut due = interval(MOVE_PROGRESS_INTERVAL);
        let report = || {
            let total = self.progress.total().max(self.offered_bytes);
            self.report(MoveProgress {
                total,
                done: self.progress.done(),
                sent: self.progress.sent(),
            });
        };
        loop {
            tokio::select! {
                outcome = &mut pass => {
                    report();
                    return outcome;
                }
                _ = due.tick() => report(),
            }
        }
    }

    /// Reports the progress of an image's download, summed over its layers, until the download ends.
    async fn follow_image(&self, mut updates: mpsc::Receiver<shoal_image::Progress>) {
        let mut layers = BTreeMap::new();
        let mut due = interval(MOVE_PROGRESS_INTERVAL);
        loop {
            tokio::select! {
                update = updates.recv() => match update {
                    Some(shoal_image::Progress { id, status: Status::Downloading(counter) }) => {
                        layers.insert(id, (counter.current, counter.total));
                    }
                    Some(_) => {}
                    None => return,
                },
                _ = due.tick() => {
                    let done = layers.values().map(|(done, _)| *done).fold(0, u64::saturating_add);
                    let total = layers.values().map(|(_, total)| *total).fold(0, u64::saturating_add);
                    self.report(MoveProgress { total, done, sent: done });
                }
            }
        }
    }

    fn report(&self, progress: MoveProgress) {
        // If the queue is full, the next report replaces this one.
        let _full = self.inputs.try_send(Input::Move(MoveInput::Progress {
            id: self.assignment.id,
            progress,
        }));
    }
}
