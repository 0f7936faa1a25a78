//! Has plugins mount the cluster volumes that the managers say, and unmount the rest.
//!
//! A volume has a folder from before its plugin is first asked until all is undone, so that the next daemon knows of it.
//! Until the managers have spoken nothing is mounted or unmounted: the volume may be another host's by then. Invariant: no
//! volume is unmounted, or said to be, while a container has it or is being made with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use shoal_engine::Engine;
use shoal_proto::model::{
    AssignmentDiff, BindOptions, CsiNode, MountKind, PublicationState, ReleasedVolumes, Revision, Task, Version,
    VolumeAssignment, VolumeId,
};
use shoal_worker_core::{Failure, FailureKind};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::plugins::{CsiError, CsiPlugins, Places};
use crate::executor::chain;
use crate::limits::{CSI_LOOK, CSI_RETRY, VOLUME_AWAITED};

/// The cluster volumes of this host, from outside. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterVolumes {
    /// `None` until the managers have spoken.
    told: watch::Sender<Option<BTreeMap<VolumeId, Arc<VolumeAssignment>>>>,
    /// Or why the last attempt failed.
    mounted: watch::Sender<BTreeMap<VolumeId, Result<Arc<Mounted>, String>>>,
    released: watch::Sender<ReleasedVolumes>,
    described: watch::Sender<BTreeMap<String, CsiNode>>,
}

/// A volume that stays mounted as long as this is held.
#[derive(Debug)]
pub(crate) struct Mounted {
    pub(crate) path: PathBuf,
    since: Version,
}

impl ClusterVolumes {
    /// Takes what concerns volumes out of a difference.
    pub(crate) fn take_from(&self, diff: &mut AssignmentDiff) {
        let is_whole = diff.base == Revision(0);
        if !is_whole && diff.volumes.is_empty() {
            return;
        }
        self.told.send_modify(|told| {
            let told = told.get_or_insert_default();
            told.retain(|id, _| !is_whole && !diff.volumes.contains_key(id));
            told.extend(std::mem::take(&mut diff.volumes).into_iter().filter_map(|(id, volume)| Some((id, volume?))));
        });
    }

    /// This host is in no swarm any more.
    pub(crate) fn leave(&self) {
        self.told.send_replace(Some(BTreeMap::new()));
    }

    /// Volumes that this host was told to give up, and has.
    pub(crate) fn released(&self) -> watch::Receiver<ReleasedVolumes> {
        self.released.subscribe()
    }

    /// What plugins say of this host, of those that have answered.
    pub(crate) fn described(&self) -> watch::Receiver<BTreeMap<String, CsiNode>> {
        self.described.subscribe()
    }

    /// Waits a while for a task's cluster volumes, and turns its mounts of them into binds of where they are.
    pub(crate) async fn bind(&self, task: &mut Task) -> Result<Vec<Arc<Mounted>>, Failure> {
        let mut held = Vec::new();
        for mount in &mut Arc::make_mut(&mut task.spec).container.mounts {
            let MountKind::Cluster { source } = &mount.kind else { continue };
            let volume = self.await_mounted(source).await.map_err(|(kind, why)| Failure {
                message: format!("the volume for {} is not mounted: {why}", mount.target),
                kind,
            })?;
            mount.kind = MountKind::Bind { source: volume.path.display().to_string(), options: BindOptions::default() };
            held.push(volume);
        }
        Ok(held)
    }

    async fn await_mounted(&self, source: &str) -> Result<Arc<Mounted>, (FailureKind, String)> {
        let id: VolumeId = source.parse().map_err(|_| (FailureKind::Fatal, format!("{source} was removed")))?;
        let mut mounted = self.mounted.subscribe();
        // How it stands then is the answer, either way.
        drop(timeout(VOLUME_AWAITED, mounted.wait_for(|all| all.contains_key(&id))).await);
        let found = mounted.borrow().get(&id).cloned();
        let early = (FailureKind::Early, "it is not attached to this host yet; shoal explain says why".to_owned());
        found.ok_or(early)?.map_err(|why| (FailureKind::Temporary, why))
    }
}

/// The actor.
#[derive(Debug)]
pub(crate) struct Mounter {
    volumes: ClusterVolumes,
    plugins: CsiPlugins,
    containers: Engine,
    root: PathBuf,
    /// Volumes that have a folder.
    present: BTreeMap<VolumeId, Presence>,
    /// Each ends with what it mounted; none: it unmounted.
    calls: JoinSet<(VolumeId, Result<Option<Mounted>, CsiError>)>,
}

#[derive(Debug, Default)]
struct Presence {
    is_busy: bool,
    failed_at: Option<Instant>,
    held: Weak<Mounted>,
}

impl Mounter {
    /// With the volumes that an earlier daemon left below `root`; nothing is done until [`Mounter::run`].
    pub(crate) fn new(volumes: ClusterVolumes, plugins: CsiPlugins, containers: Engine, root: PathBuf) -> Self {
        let left = fs::read_dir(&root).into_iter().flatten().flatten();
        let present =
            left.filter_map(|it| Some((it.file_name().to_str()?.parse().ok()?, Presence::default()))).collect();
        Self { volumes, plugins, containers, root, present, calls: JoinSet::new() }
    }

    /// Serves until it is dropped. What is mounted stays.
    pub(crate) async fn run(mut self) {
        let (volumes, plugins) = (self.volumes.clone(), self.plugins.clone());
        let mut told = volumes.told.subscribe();
        let serving = async {
            loop {
                let is_settled = self.look();
                tokio::select! {
                    _changed = told.changed() => {}
                    Some(Ok((id, outcome))) = self.calls.join_next() => self.note(id, outcome),
                    () = sleep(CSI_LOOK), if !is_settled => {}
                }
            }
        };
        tokio::join!(serving, join_all(plugins.names().map(|name| describe(&volumes, &plugins, name))));
    }

    /// Begins what is to be done. Whether all is as it should be.
    fn look(&mut self) -> bool {
        let Some(told) = self.volumes.told.borrow().clone() else { return true };
        let (wanted, leaving): (BTreeMap<_, _>, BTreeMap<_, _>) =
            told.into_iter().partition(|(_, volume)| volume.1.state == PublicationState::Published);
        let mut stands = BTreeSet::new();
        self.volumes.mounted.send_modify(|all| {
            all.retain(|id, it| {
                wanted.get(id).is_some_and(|told| !it.as_ref().is_ok_and(|it| it.since != told.1.since))
            });
            stands.extend(all.iter().filter(|(_, it)| it.is_ok()).map(|(id, _)| *id));
        });
        let open: BTreeSet<VolumeId> =
            wanted.keys().chain(self.present.keys()).copied().filter(|id| !stands.contains(id)).collect();
        open.iter().for_each(|id| self.begin(*id, wanted.get(id).cloned()));
        let gone = leaving.iter().filter(|(id, _)| !self.present.contains_key(id));
        let released: ReleasedVolumes = gone.map(|(id, volume)| (*id, volume.1.since)).collect();
        self.volumes.released.send_if_modified(|known| std::mem::replace(known, released.clone()) != released);
        open.is_empty()
    }

    /// Mounts a volume that is wanted and unmounts another, unless that has to wait.
    fn begin(&mut self, id: VolumeId, wanted: Option<Arc<VolumeAssignment>>) {
        let (presence, folder) = (self.present.entry(id).or_default(), self.root.join(id.to_string()));
        // In this order: who makes a container lets go when that is listed.
        let is_used = || {
            presence.held.strong_count() > 0
                || self.containers.uses_directory(&folder)
                // A container with an unreadable record may use any volume.
                || !self.containers.live_unreadable().is_empty()
        };
        let rests = presence.failed_at.is_some_and(|at| at.elapsed() < CSI_RETRY);
        if presence.is_busy || rests || (wanted.is_none() && is_used()) {
            return;
        }
        presence.is_busy = true;
        let plugins = self.plugins.clone();
        self.calls.spawn(async move {
            match wanted {
                Some(volume) => (id, mount(&plugins, &volume, &folder).await.map(Some)),
                None => (id, unmount(&plugins, &folder).await.map(|()| None)),
            }
        });
    }

    fn note(&mut self, id: VolumeId, outcome: Result<Option<Mounted>, CsiError>) {
        let Some(outcome) = outcome.transpose() else {
            self.present.remove(&id);
            return;
        };
        let outcome = outcome.map(Arc::new).map_err(|error| chain(&error));
        let presence = match &outcome {
            Ok(mounted) => Presence { held: Arc::downgrade(mounted), ..Presence::default() },
            Err(error) => {
                tracing::warn!(volume = %id, error, "a cluster volume was not mounted, or not unmounted");
                Presence { failed_at: Some(Instant::now()), ..Presence::default() }
            }
        };
        self.present.insert(id, presence);
        self.volumes.mounted.send_modify(|all| drop(all.insert(id, outcome)));
    }
}

/// Asks a plugin until it answers: it may start later than this daemon.
async fn describe(volumes: &ClusterVolumes, plugins: &CsiPlugins, name: &str) {
    for attempt in 0_u64.. {
        match plugins.describe(name).await {
            Ok(node) => return volumes.described.send_modify(|all| drop(all.insert(name.to_owned(), node))),
            Err(error) if attempt == 0 => tracing::warn!(name, error = chain(&error), "a CSI plugin is waited for"),
            Err(_) => {}
        }
        sleep(CSI_RETRY).await;
    }
}

async fn mount(plugins: &CsiPlugins, volume: &VolumeAssignment, folder: &Path) -> Result<Mounted, CsiError> {
    let (at, (brief, publication)) = (places(folder), volume);
    DirBuilder::new().recursive(true).mode(0o700).create(&at.staged)?;
    // A link is made whole or not at all.
    let owner = format!("{}={}", brief.spec.driver, brief.info.handle);
    unless(ErrorKind::AlreadyExists, std::os::unix::fs::symlink(owner, folder.join(OWNER)))?;
    plugins.mount(volume, &at).await?;
    Ok(Mounted { path: at.published, since: publication.since })
}

async fn unmount(plugins: &CsiPlugins, folder: &Path) -> Result<(), CsiError> {
    let (at, owner) = (places(folder), folder.join(OWNER));
    let named = fs::read_link(&owner).unwrap_or_default();
    if let Some((driver, handle)) = named.to_string_lossy().split_once('=') {
        plugins.unmount(driver, handle, &at).await?;
    }
    // One by one, and no folder that holds anything: that would be the volume's data.
    for path in [&at.published, &at.staged, &owner, folder] {
        unless(ErrorKind::NotFound, if path.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) })?;
    }
    Ok(())
}

fn places(folder: &Path) -> Places {
    Places { staged: folder.join("staged"), published: folder.join("published") }
}

fn unless(harmless: ErrorKind, outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == harmless { Ok(()) } else { Err(error) })
}

/// In a volume's folder: a link to `PLUGIN=HANDLE`.
const OWNER: &str = "owner";

/// In the exec-root: holds the folders of volumes.
pub(crate) const VOLUMES_FOLDER: &str = "csi";
