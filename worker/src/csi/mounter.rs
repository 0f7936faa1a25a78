//! Mounts the cluster volumes that the managers assign to this node and unmounts all others.
//!
//! Nothing is mounted until the first assignment arrives, because the volume may have moved to another node. A host
//! shutdown unmounts all volumes. Invariant: a volume is never unmounted, or reported as released, while a container
//! uses it or is being created with it.
//!
//! A *publication* is one assignment of a volume to this node. When the managers end it, the node unmounts the volume
//! and reports it as *released*, so that it can move to another node. A volume is *present* from the first attempt to
//! mount it until it has been unmounted. In CSI's terms, to mount is to stage and publish, and to unmount is to unpublish
//! and unstage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use shoal_engine::Engine;
use shoal_plugin::Reference;
use shoal_proto::model::{
    AssignmentDiff, BindOptions, MountKind, Publication, PublicationState, ReleasedVolumes, Revision, Task, Version,
    VolumeAssignment, VolumeId,
};
use shoal_spawn::boxed;
use shoal_worker_core::{Failure, FailureKind};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::directories::{VolumeDirectories, VolumeDirectory};
use super::node_plugins::{self, NodePlugins};
use super::plugins::{CsiError, CsiPlugins};
use crate::WorkerConfig;
use crate::executor::chain;
use crate::limits::{
    CSI_POLL_INTERVAL, CSI_RELEASE_TIMEOUT, CSI_SHUTDOWN_TIMEOUT, CSI_VOLUME_BACKOFF, VOLUME_WAIT_TIMEOUT,
};

type Assignments = BTreeMap<VolumeId, Arc<VolumeAssignment>>;

/// Handle to this node's cluster volumes. Clones share state.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterVolumes {
    /// `None` until the first assignment arrives from the managers.
    assigned: watch::Sender<Option<Assignments>>,
    /// Each volume's mount, or the error from the last attempt.
    mounted: watch::Sender<BTreeMap<VolumeId, Result<Arc<MountedVolume>, String>>>,
    /// The volumes that the managers want back, and that are no longer mounted here.
    released: watch::Sender<ReleasedVolumes>,
    node_info: watch::Sender<NodePlugins>,
    /// Whether any volume is mounted, or may be.
    is_any_present: watch::Sender<bool>,
    shutdown: watch::Sender<Shutdown>,
}

/// The progress of unpublishing all volumes for a host shutdown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Shutdown {
    #[default]
    NotRequested,
    Requested,
    InProgress,
    /// Each volume is unpublished, or its plugin has failed to do so.
    Done,
}

/// Guard that keeps a volume mounted while it is held.
#[derive(Debug)]
pub(crate) struct MountedVolume {
    pub(crate) path: PathBuf,
    /// Identifies the publication that the mount was made for.
    since: Version,
    /// Marks the plugin as in use while the volume is mounted.
    _plugin: Reference,
}

impl ClusterVolumes {
    /// Removes the volume changes from an assignment diff and applies them.
    pub(crate) fn take_from(&self, diff: &mut AssignmentDiff) {
        let is_full = diff.base == Revision(0);
        if !is_full && diff.volumes.is_empty() {
            return;
        }
        self.assigned.send_modify(|assigned| {
            let assigned = assigned.get_or_insert_default();
            if is_full {
                assigned.clear();
            }
            for (id, volume) in std::mem::take(&mut diff.volumes) {
                match volume {
                    Some(volume) => assigned.insert(id, volume),
                    None => assigned.remove(&id),
                };
            }
        });
    }

    /// Clears all volume assignments after the node leaves the swarm.
    pub(crate) fn leave(&self) {
        self.assigned.send_replace(Some(BTreeMap::new()));
    }

    pub(crate) fn is_any_present(&self) -> bool {
        *self.is_any_present.borrow()
    }

    /// Unpublishes and unstages every volume for a host shutdown, with a timeout. Nothing is mounted afterwards.
    pub(crate) async fn unpublish_all(&self) {
        let mut shutdown = self.shutdown.subscribe();
        self.shutdown.send_replace(Shutdown::Requested);
        if timeout(CSI_SHUTDOWN_TIMEOUT, shutdown.wait_for(|now| *now == Shutdown::Done))
            .await
            .is_err()
        {
            tracing::warn!("timed out waiting for the CSI plugins to unpublish the cluster volumes");
        }
    }

    /// Waits, with a timeout, until the managers have taken back all volumes. A volume that is still assigned when the
    /// host powers off cannot move to another node.
    pub(crate) async fn await_release(&self) {
        let mut assigned = self.assigned.subscribe();
        let is_released = assigned.wait_for(|all| all.as_ref().is_none_or(BTreeMap::is_empty));
        // The timeout is normal if the task has no other node, or no manager is reachable.
        drop(timeout(CSI_RELEASE_TIMEOUT, is_released).await);
    }

    /// Watches the volumes that this node has released at the managers' request.
    pub(crate) fn released(&self) -> watch::Receiver<ReleasedVolumes> {
        self.released.subscribe()
    }

    /// Watches what the node reports about its plugins.
    pub(crate) fn node_info(&self) -> watch::Receiver<NodePlugins> {
        self.node_info.subscribe()
    }

    /// Waits, with a timeout, for a task's cluster volumes and rewrites their mounts as bind mounts of the published
    /// paths. Returns the guards that keep the volumes mounted.
    pub(crate) async fn bind(&self, task: &mut Task) -> Result<Vec<Arc<MountedVolume>>, Failure> {
        let mut held = Vec::new();
        for mount in &mut Arc::make_mut(&mut task.spec).container.mounts {
            let MountKind::Cluster { source } = &mount.kind else {
                continue;
            };
            let volume = self.await_mounted(source).await.map_err(|failure| Failure {
                message: format!("the volume for {} is not mounted: {}", mount.target, failure.message),
                ..failure
            })?;
            mount.kind = MountKind::Bind {
                source: volume.path.display().to_string(),
                options: BindOptions::default(),
            };
            held.push(volume);
        }
        Ok(held)
    }

    /// Waits, with a timeout, for the volume whose ID is `source`. A source that is not an ID names a removed volume.
    async fn await_mounted(&self, source: &str) -> Result<Arc<MountedVolume>, Failure> {
        let id: VolumeId = source.parse().map_err(|_| Failure {
            message: format!("{source} was removed"),
            kind: FailureKind::Fatal,
        })?;
        let mut mounted = self.mounted.subscribe();
        // The state after the wait decides the result, whether or not the wait timed out.
        drop(timeout(VOLUME_WAIT_TIMEOUT, mounted.wait_for(|all| all.contains_key(&id))).await);
        let found = mounted.borrow().get(&id).cloned();
        match found {
            Some(Ok(volume)) => Ok(volume),
            Some(Err(message)) => Err(Failure {
                message,
                kind: FailureKind::Temporary,
            }),
            None => Err(Failure {
                message: "it is not attached to this node yet; run 'shoal explain' for the reason".to_owned(),
                kind: FailureKind::Early,
            }),
        }
    }
}

/// Actor that mounts and unmounts cluster volumes.
#[derive(Debug)]
pub(crate) struct Mounter {
    volumes: ClusterVolumes,
    plugins: CsiPlugins,
    containers: Engine,
    directories: VolumeDirectories,
    /// Volumes that a plugin may have staged or published.
    present: BTreeMap<VolumeId, MountState>,
    /// Plugin calls in progress.
    calls: JoinSet<(VolumeId, CallOutcome)>,
}

#[derive(Debug)]
enum CallOutcome {
    Mounted(MountedVolume),
    Unmounted,
    Failed(CsiError),
}

#[derive(Debug, Default)]
struct MountState {
    /// A plugin call is in progress.
    is_busy: bool,
    /// The number of consecutive failed calls.
    failures: u32,
    retry_at: Option<Instant>,
    /// The mount's guard. The volume is not unmounted while anybody holds it.
    guard: Weak<MountedVolume>,
}

impl Mounter {
    /// Creates a mounter. It does nothing until [`Mounter::run`].
    pub(crate) fn new(volumes: ClusterVolumes, containers: Engine, config: &WorkerConfig) -> Self {
        let directories = VolumeDirectories::new(&config.data_root, &config.exec_root);
        let present = BTreeMap::new();
        Self {
            volumes,
            plugins: config.csi_plugins.clone(),
            containers,
            directories,
            present,
            calls: JoinSet::new(),
        }
    }

    /// Runs until the future is dropped. Mounted volumes stay mounted.
    pub(crate) async fn run(mut self) {
        let volumes = self.volumes.clone();
        let plugins = self.plugins.clone();
        tokio::join!(
            self.follow_assignments(),
            node_plugins::follow(&volumes.node_info, &plugins)
        );
    }

    /// Keeps the mounts in line with the assignments, and unmounts everything for a host shutdown. Never returns.
    async fn follow_assignments(&mut self) {
        let mut assigned = self.volumes.assigned.subscribe();
        let mut shutdown = self.volumes.shutdown.subscribe();
        self.adopt().await;
        loop {
            let begins_shutdown = self.advance_shutdown(Shutdown::Requested, Shutdown::InProgress);
            if begins_shutdown {
                // Cancel the backoffs, so that each volume gets one immediate attempt to unmount.
                for state in self.present.values_mut() {
                    state.retry_at = None;
                }
            }
            let is_settled = self.reconcile();
            self.volumes.is_any_present.send_replace(!self.present.is_empty());
            // A shutdown is done when no volume is left, or unmounting has failed for each one that is.
            let are_only_failures_left = self
                .present
                .values()
                .all(|state| !state.is_busy && state.retry_at.is_some());
            if are_only_failures_left {
                self.advance_shutdown(Shutdown::InProgress, Shutdown::Done);
            }
            tokio::select! {
                _changed = assigned.changed() => {}
                _changed = shutdown.changed() => {}
                Some(Ok((id, outcome))) = self.calls.join_next() => self.record_outcome(id, outcome),
                () = sleep(CSI_POLL_INTERVAL), if !is_settled => {}
            }
        }
    }

    /// Finds the volumes that a previous daemon left. Until that has succeeded, no volume may be reported as released.
    async fn adopt(&mut self) {
        loop {
            match self.directories.list() {
                Ok(leftovers) => {
                    self.present
                        .extend(leftovers.into_iter().map(|id| (id, MountState::default())));
                    return;
                }
                Err(error) => tracing::error!(%error, "failed to list this node's cluster volumes; retrying"),
            }
            sleep(CSI_VOLUME_BACKOFF.longest).await;
        }
    }

    /// Moves the shutdown to the stage `to` if it is in the stage `from`. Returns whether it did.
    fn advance_shutdown(&self, from: Shutdown, to: Shutdown) -> bool {
        self.volumes.shutdown.send_if_modified(|stage| {
            let is_due = *stage == from;
            if is_due {
                *stage = to;
            }
            is_due
        })
    }

    /// Starts any required mounts and unmounts. Returns whether the volumes already match the desired state.
    fn reconcile(&mut self) -> bool {
        let is_shutting_down = *self.volumes.shutdown.borrow() != Shutdown::NotRequested;
        let assigned = self.volumes.assigned.borrow().clone();
        let assigned = match assigned {
            Some(assigned) => assigned,
            None if is_shutting_down => BTreeMap::new(),
            // Nothing may change until the first assignment arrives.
            None => return true,
        };
        let (mut wanted, to_release): (Assignments, Assignments) = assigned
            .into_iter()
            .partition(|(_, volume)| publication(volume).state == PublicationState::Published);
        if is_shutting_down {
            wanted.clear();
        }
        let up_to_date = self.withdraw_outdated_mounts(&wanted);
        let pending: BTreeSet<VolumeId> = wanted
            .keys()
            .chain(self.present.keys())
            .copied()
            .filter(|id| !up_to_date.contains(id))
            .collect();
        for id in &pending {
            self.start_operation(*id, wanted.get(id).cloned());
        }
        self.report_released(&to_release);
        pending.is_empty()
    }

    /// Removes the mounts that are unwanted or from an earlier publication from `mounted`, so that no new task gets
    /// them. It unmounts nothing. Returns the volumes whose mounts are up to date.
    fn withdraw_outdated_mounts(&self, wanted: &Assignments) -> BTreeSet<VolumeId> {
        let mut up_to_date = BTreeSet::new();
        self.volumes.mounted.send_modify(|mounts| {
            mounts.retain(|id, outcome| match (wanted.get(id), outcome) {
                (None, _) => false,
                (Some(assigned), Ok(mounted)) => mounted.since == publication(assigned).since,
                // Keep the error for tasks to report until a retry replaces it.
                (Some(_), Err(_)) => true,
            });
            up_to_date.extend(mounts.iter().filter(|(_, outcome)| outcome.is_ok()).map(|(id, _)| *id));
        });
        up_to_date
    }

    /// Reports the volumes in `to_release` that are no longer mounted here.
    fn report_released(&self, to_release: &Assignments) {
        let gone = to_release.iter().filter(|(id, _)| !self.present.contains_key(id));
        let released: ReleasedVolumes = gone.map(|(id, volume)| (*id, publication(volume).since)).collect();
        self.volumes.released.send_if_modified(|known| {
            let has_changed = *known != released;
            *known = released;
            has_changed
        });
    }

    /// Starts mounting the volume if `wanted` is set, and unmounting it otherwise. Does nothing if the operation must
    /// wait.
    fn start_operation(&mut self, id: VolumeId, wanted: Option<Arc<VolumeAssignment>>) {
        let state = self.present.entry(id).or_default();
        let directory = self.directories.of(id);
        // Check the guards before the containers: the creator of a container drops its guard only after the container
        // is listed, so this order cannot miss both.
        let is_used = || {
            state.guard.strong_count() > 0
                || self.containers.uses_directory(directory.path())
                // A container with an unreadable record may use any volume.
                || !self.containers.live_unreadable().is_empty()
        };
        let in_backoff = state.retry_at.is_some_and(|at| Instant::now() < at);
        if state.is_busy || in_backoff || (wanted.is_none() && is_used()) {
            return;
        }
        state.is_busy = true;
        let plugins = self.plugins.clone();
        self.calls.spawn(boxed(async move {
            let outcome = match wanted {
                Some(assignment) => mount_volume(&directory, &plugins, &assignment).await,
                None => match directory.unmount(&plugins).await {
                    Ok(()) => CallOutcome::Unmounted,
                    Err(error) => CallOutcome::Failed(error),
                },
            };
            (id, outcome)
        }));
    }

    fn record_outcome(&mut self, id: VolumeId, outcome: CallOutcome) {
        let mut state = MountState::default();
        let mount = match outcome {
            CallOutcome::Unmounted => {
                self.present.remove(&id);
                return;
            }
            CallOutcome::Mounted(mounted) => {
                let mounted = Arc::new(mounted);
                state.guard = Arc::downgrade(&mounted);
                Ok(mounted)
            }
            CallOutcome::Failed(error) => {
                let error = chain(&error);
                tracing::warn!(volume = %id, error, "failed to mount or unmount a cluster volume");
                let earlier_failures = self.present.get(&id).map_or(0, |earlier| earlier.failures);
                state.failures = earlier_failures.saturating_add(1);
                state.retry_at = Some(Instant::now() + CSI_VOLUME_BACKOFF.delay(earlier_failures));
                Err(error)
            }
        };
        self.present.insert(id, state);
        self.volumes
            .mounted
            .send_modify(|mounts| drop(mounts.insert(id, mount)));
    }
}

async fn mount_volume(directory: &VolumeDirectory, plugins: &CsiPlugins, assignment: &VolumeAssignment) -> CallOutcome {
    let (volume, publication) = assignment;
    let plugin = plugins.registry().acquire(&volume.spec.driver);
    match directory.mount(plugins, assignment).await {
        Ok(path) => CallOutcome::Mounted(MountedVolume {
            path,
            since: publication.since,
            _plugin: plugin,
        }),
        Err(error) => CallOutcome::Failed(error),
    }
}

fn publication(assignment: &VolumeAssignment) -> &Publication {
    let (_, publication) = assignment;
    publication
}
