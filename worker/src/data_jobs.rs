//! Performs the data jobs that the core begins: snapshots, backups, standby copies, and the switch to a copy.
//!
//! It makes no decisions. Each job runs on a thread of its own, and locks the directories that it uses. A new job
//! therefore waits for a cancelled one that has yet to end. docs/internals/backups.md describes the files.

mod backups;
mod copies;
mod drill;
mod history;
mod job;
mod peer_service;
mod publish;
mod restic;
mod snapshot;
mod standby;
mod state_download;
mod state_files;
mod tree_names;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_engine::Engine;
use shoal_image::ImageStore;
use shoal_peer::Peers;
use shoal_proto::model::{DataJobAssignment, DataJobId, DataJobSuccess, DataWork, MoveProgress, NodeId};
use shoal_worker_core::{DataJobInput, Input};
use tokio::sync::{Semaphore, mpsc, watch};

pub(crate) use self::copies::Copies;
pub use self::history::BackupEntry;
pub use self::job::{ExportedState, SwarmState};
use self::job::{Job, JobResources};
pub use self::peer_service::list_backups_on;
pub(crate) use self::restic::Restic;
pub use self::state_download::StateDownload;
use crate::connection::{StepError, blocking};
use crate::executor::{DataJobs, TaskContainers};
use crate::limits::{DATA_JOB_PROGRESS_INTERVAL, SNAPSHOTS_AT_ONCE};

/// Runs this node's data jobs. Dropping it cancels them.
#[derive(Debug)]
pub(crate) struct JobRunner {
    node: NodeId,
    resources: Arc<JobResources>,
    /// The jobs in progress. The receiver of standby copies watches them, to know which snapshots to accept.
    jobs: watch::Sender<BTreeMap<DataJobId, Arc<Job>>>,
    senders: Arc<standby::Senders>,
}

impl JobRunner {
    /// Creates the runner, registers its peer services, and deletes the snapshots that an earlier daemon left.
    pub(crate) fn serve(
        node: NodeId,
        engine: Engine,
        images: ImageStore,
        copies: Copies,
        peers: Peers,
        swarm_state: SwarmState,
        containers: TaskContainers,
    ) -> Self {
        let jobs = watch::Sender::default();
        peers.serve(standby::SERVICE, Arc::new(standby::Receiver(jobs.subscribe())));
        peers.serve(
            peer_service::SERVICE,
            Arc::new(peer_service::BackupLister(copies.clone())),
        );
        copies.remove_leftovers();
        drill::remove_leftovers(&engine, &copies);
        let resources = Arc::new(JobResources {
            images,
            engine,
            copies,
            peers,
            swarm_state,
            containers,
            snapshots: Semaphore::new(SNAPSHOTS_AT_ONCE),
            is_leader_confirmed: watch::Sender::new(false),
        });
        Self {
            node,
            resources,
            jobs,
            senders: Arc::default(),
        }
    }
}

impl DataJobs for JobRunner {
    fn begin(&self, assignment: Arc<DataJobAssignment>, inputs: mpsc::Sender<Input>) -> BoxFuture<'static, Vec<Input>> {
        let id = assignment.job.id;
        // The standby's node gets the same job as the sender. There the job only permits the peer service to accept the
        // snapshot, and lasts until it is cancelled.
        let is_receiver = assignment.job.node != self.node;
        let job = Arc::new(Job::new(Arc::clone(&self.resources), assignment));
        let jobs = self.jobs.clone();
        jobs.send_modify(|jobs| drop(jobs.insert(id, Arc::clone(&job))));
        let senders = Arc::clone(&self.senders);
        async move {
            let result = if is_receiver {
                job.cancel.cancelled().await;
                Ok(DataJobSuccess::default())
            } else {
                run(job, senders, &inputs).await
            };
            jobs.send_modify(|jobs| drop(jobs.remove(&id)));
            vec![Input::DataJob(id, DataJobInput::Done(result))]
        }
        .boxed()
    }

    fn cancel(&self, id: DataJobId) {
        if let Some(job) = self.jobs.borrow().get(&id) {
            job.stop();
        }
    }

    fn skip_retention(&self, id: DataJobId) {
        if let Some(job) = self.jobs.borrow().get(&id) {
            job.skip_retention();
        }
    }

    fn set_leader_confirmed(&self, is_confirmed: bool) {
        self.resources.is_leader_confirmed.send_replace(is_confirmed);
    }
}

impl Drop for JobRunner {
    fn drop(&mut self) {
        for job in self.jobs.send_replace(BTreeMap::new()).values() {
            job.stop();
        }
    }
}

/// Performs a job on a thread, and reports its progress to the core until it ends.
async fn run(
    job: Arc<Job>,
    senders: Arc<standby::Senders>,
    inputs: &mpsc::Sender<Input>,
) -> Result<DataJobSuccess, String> {
    let running = Arc::clone(&job);
    let mut work = std::pin::pin!(blocking(move || perform(&running, &senders)));
    let DataJobAssignment {
        job: assigned, subject, ..
    } = &*job.assignment;
    loop {
        if let Ok(result) = tokio::time::timeout(DATA_JOB_PROGRESS_INTERVAL, &mut work).await {
            match (&result, &assigned.work) {
                // Standby copies are updated too often to log each success.
                (Ok(_), DataWork::Sync { .. }) => {}
                (Ok(_), work) => tracing::info!(subject, ?work, "completed a data job"),
                (Err(StepError(reason)), work) => tracing::warn!(subject, ?work, ?reason, "a data job failed"),
            }
            return result.map_err(|StepError(reason)| reason);
        }
        let progress = MoveProgress {
            total: job.progress.total(),
            done: job.progress.done(),
            sent: job.progress.sent(),
        };
        // If the queue is full, the next report replaces this one.
        let _full = inputs.try_send(Input::DataJob(assigned.id, DataJobInput::Progress(progress)));
    }
}

/// Does a job's work, and blocks until it has ended.
fn perform(job: &Job, senders: &Arc<standby::Senders>) -> Result<DataJobSuccess, StepError> {
    job.check_names()?;
    match &job.assignment.job.work {
        &DataWork::Backup {
            may_begin_series,
            is_scheduled,
        } => {
            return backups::create(job, may_begin_series, is_scheduled);
        }
        DataWork::Restore { copy, at } => return backups::restore(job, *copy, *at),
        DataWork::Drill { .. } => return drill::run(job),
        DataWork::Sync { to } => return standby::send(job, senders, *to),
        DataWork::Confirm { .. } => snapshot::check_identities(job)?,
        DataWork::Check => backups::check(job)?,
        DataWork::Verify => backups::verify(job)?,
        DataWork::Prepare { copy } => publish::prepare(job, &job.lock_copy(*copy)?, job.trees())?,
        DataWork::Publish { copy, suffix } => return publish::publish(job, &job.lock_copy(*copy)?, suffix),
        DataWork::SetAside { suffix } => publish::set_aside(job, suffix)?,
        DataWork::Discard { copy } => job.lock_copy(*copy)?.remove()?,
        DataWork::Release { copy } => job.resources.copies.release_copy(&copy.to_string(), &job.cancel)?,
    }
    Ok(DataJobSuccess::default())
}
