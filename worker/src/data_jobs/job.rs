//! A running data job: its assignment, its cancellation and progress, and the parts of the node that it works with.
//!
//! A job runs on a thread that may block. Its trees are the volumes and directories that it copies.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::{fmt, io};

use futures_util::future::BoxFuture;
use shoal_engine::Engine;
use shoal_image::ImageStore;
use shoal_peer::Peers;
use shoal_proto::model::{DataJobAssignment, DataJobId, LocalImage, Tree};
use shoal_transfer::Progress;
use shoal_volume::Volumes;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::copies::{Copies, LockedDirectory};
use crate::confinement::{check_path, check_volume};
use crate::connection::{StepError, unless_cancelled};
use crate::executor::TaskContainers;

/// Returns what messages call a tree: the name of a volume, or the path of a directory.
pub(super) fn display_name(tree: &Tree) -> &str {
    match tree {
        Tree::Volume(name) => name,
        Tree::Directory { path, .. } => path,
    }
}

/// What a backup of the swarm holds.
pub struct ExportedState {
    /// The swarm's ID.
    pub cluster: String,
    /// An unencrypted backup file.
    pub state: Vec<u8>,
    /// `None` if this swarm's backups leave images out.
    pub images: Option<Vec<LocalImage>>,
}

impl fmt::Debug for ExportedState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ExportedState")
    }
}

type ExportState = dyn Fn() -> BoxFuture<'static, Result<ExportedState, String>> + Send + Sync;

/// Lets the worker export the state of the manager in the same daemon, for a backup of the swarm. It is empty until the
/// node has set the function.
#[derive(Clone, Default)]
pub struct SwarmState(pub Arc<OnceLock<Box<ExportState>>>);

impl fmt::Debug for SwarmState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("SwarmState")
    }
}

/// The parts of the node that all data jobs share.
#[derive(Debug)]
pub(super) struct JobResources {
    pub(super) engine: Engine,
    pub(super) images: ImageStore,
    pub(super) copies: Copies,
    pub(super) peers: Peers,
    pub(super) swarm_state: SwarmState,
    pub(super) containers: TaskContainers,
    /// Limits the snapshots that are taken at once.
    pub(super) snapshots: Semaphore,
    pub(super) is_leader_confirmed: watch::Sender<bool>,
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) resources: Arc<JobResources>,
    pub(super) assignment: Arc<DataJobAssignment>,
    pub(super) cancel: CancellationToken,
    pub(super) progress: Progress,
    /// On a standby's node: how the sender's connection ended, or `None` until it has. The mutex is locked during the
    /// transfer.
    pub(super) received: Mutex<Option<String>>,
    skips_retention: AtomicBool,
}

impl Job {
    pub(super) fn new(resources: Arc<JobResources>, assignment: Arc<DataJobAssignment>) -> Self {
        Self {
            resources,
            assignment,
            cancel: CancellationToken::new(),
            progress: Progress::default(),
            received: Mutex::default(),
            skips_retention: AtomicBool::new(false),
        }
    }

    pub(super) fn stop(&self) {
        self.cancel.cancel();
        self.progress.cancel();
    }

    pub(super) fn skip_retention(&self) {
        let subject = &self.assignment.subject;
        tracing::info!(
            subject,
            "the retention has changed, so the running job removes no backups"
        );
        self.skips_retention.store(true, Ordering::SeqCst);
    }

    pub(super) fn skips_retention(&self) -> bool {
        self.skips_retention.load(Ordering::SeqCst)
    }

    pub(super) fn volumes(&self) -> &Volumes {
        &self.resources.copies.volumes
    }

    pub(super) fn trees(&self) -> &[Tree] {
        &self.assignment.job.trees
    }

    /// Checks that a deployer's job may use its trees, and that the names of the trees and the subject are safe as file
    /// names. The managers can check neither: they see neither this node's volumes nor the names after template
    /// expansion.
    pub(super) fn check_names(&self) -> Result<(), StepError> {
        // Work without an activity only carries out an earlier decision, so it is not checked again.
        if let Some(confinement) = &self.assignment.confinement
            && self.assignment.job.work.activity().is_some()
        {
            for tree in self.trees() {
                let checked = match tree {
                    Tree::Volume(name) => check_volume(self.volumes(), confinement, name),
                    Tree::Directory { path, .. } => check_path(path),
                };
                checked.map_err(StepError)?;
            }
        }
        let mut names = self
            .trees()
            .iter()
            .map(Tree::name)
            .chain([self.assignment.subject.as_str()]);
        match names.find(|name| name.is_empty() || name.starts_with('.') || name.contains('/')) {
            Some(name) => Err(StepError(format!("invalid volume name {name:?}"))),
            None => Ok(()),
        }
    }

    /// Blocks until the future is ready or the job is cancelled.
    pub(super) fn wait<T>(&self, future: impl Future<Output = T>) -> io::Result<T> {
        Handle::current().block_on(unless_cancelled(&self.cancel, future))
    }

    /// Blocks while the node has no confirmed leader, and so cannot know whether the job is still wanted.
    pub(super) fn wait_for_leader(&self) -> io::Result<()> {
        let mut is_confirmed = self.resources.is_leader_confirmed.subscribe();
        if !*is_confirmed.borrow() {
            let subject = &self.assignment.subject;
            tracing::warn!(subject, "a data job waits until this node has a leader");
        }
        // The job's resources own the sender, so the channel stays open.
        self.wait(async { drop(is_confirmed.wait_for(|is_confirmed| *is_confirmed).await) })
    }

    pub(super) fn lock_copy(&self, copy: DataJobId) -> io::Result<LockedDirectory> {
        self.resources.copies.lock(&copy.to_string(), &self.cancel)
    }

    /// Runs `work` in an empty, locked directory, and then deletes the directory. Its path depends only on the slot and
    /// the purpose.
    pub(super) fn with_workspace<T>(
        &self,
        purpose: &str,
        work: impl FnOnce(&LockedDirectory) -> Result<T, StepError>,
    ) -> Result<T, StepError> {
        let name = format!("{}{purpose}-{}", Copies::WORKSPACE, self.assignment.subject);
        let directory = self.resources.copies.lock(&name, &self.cancel)?;
        directory.clear()?;
        let result = work(&directory);
        let removed = directory.remove();
        let value = result?;
        removed?;
        Ok(value)
    }
}
