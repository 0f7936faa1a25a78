//! Takes a snapshot of a slot's trees at one instant: runs its commands, and freezes the containers that write to them.
//!
//! A slot's trees are its volumes and bind-mounted directories. Its commands are those that the service wants run
//! before a snapshot, such as a database dump. Live passes copy the trees while the containers run. The containers are
//! then frozen only while the remaining changes are captured.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use shoal_engine::{ContainerRecord, ContainerView, MountPoint, Owner};
use shoal_proto::model::{DataIdentities, DataIdentity, DataJobSuccess, SnapshotOptions, Timestamp, Tree, VolumeFault};
use shoal_syntax::reason::COMMAND_EXIT;
use shoal_transfer::{LIVE_PASSES_MAX, Sink, Size, Snapshotter, TransferError, check_space};
use shoal_volume::Volumes;

use super::copies::{Copies, LockedDirectory, Manifest, at};
use super::job::Job;
use crate::confinement::check_container;
use crate::connection::StepError;
use crate::executor::task_of;
use crate::limits::SNAPSHOT_COMMAND_TIMEOUT;

/// A slot's current data on this host.
#[derive(Debug, PartialEq)]
pub(super) struct Source {
    pub(super) manifest: Manifest,
    /// The directory of each tree.
    pub(super) roots: Vec<PathBuf>,
}

/// Where the passes of each tree go.
pub(super) trait Destination {
    /// Returns the destination of the tree with this index.
    fn sink(&mut self, tree: usize) -> Sink<'_>;

    /// Describes a failure of a pass.
    fn explain(&mut self, error: TransferError) -> StepError {
        error.into()
    }
}

impl Source {
    /// Locates the job's trees on this host. Fails if one is missing, has been replaced, or is not local data.
    pub(super) fn find(job: &Job) -> Result<Self, StepError> {
        check_identities(job)?;
        let store = job.volumes();
        let mut volumes = Vec::new();
        let mut roots = Vec::new();
        let mut identities = DataIdentities::new();
        for tree in job.trees() {
            let root = match tree {
                Tree::Directory { path, .. } => PathBuf::from(path),
                Tree::Volume(name) => {
                    let volume = store.definition(name)?;
                    if !volume.has_local_data() {
                        return Err(StepError(format!(
                            "volume {name} has a driver or options: add them to the service's mount"
                        )));
                    }
                    volumes.push(volume);
                    store.inspect(name)?.mountpoint
                }
            };
            let root = root.canonicalize().map_err(at(&root))?;
            if !root.is_dir() || resolve(&store.copies_directory()).starts_with(&root) {
                return Err(StepError(format!(
                    "{} must be a directory that does not contain the data root",
                    root.display()
                )));
            }
            if let Some(identity) = identify(job, tree)? {
                identities.insert(tree.name().to_owned(), identity);
            }
            roots.push(root);
        }
        let subject = job.assignment.subject.clone();
        Ok(Self {
            manifest: Manifest {
                subject,
                job: job.assignment.job.id,
                trees: job.trees().to_vec(),
                volumes,
                identities,
            },
            roots,
        })
    }

    /// Creates a snapshotter for each tree, with its own directory in `workspace`.
    pub(super) fn snapshotters(&self, workspace: &Path) -> Result<Vec<Snapshotter>, StepError> {
        check_space(workspace, Size::default())?;
        let mut snapshotters = Vec::new();
        for (index, root) in self.roots.iter().enumerate() {
            let directory = workspace.join(index.to_string());
            snapshotters.push(Snapshotter::new(root.clone(), directory)?);
        }
        Ok(snapshotters)
    }

    /// Takes a snapshot and sends it to `destination`. Returns the job's result and the snapshot's time.
    pub(super) fn take(
        &self,
        job: &Job,
        snapshotters: &mut [Snapshotter],
        destination: &mut impl Destination,
    ) -> Result<(DataJobSuccess, Timestamp), StepError> {
        let max_freeze = job.assignment.snapshot.max_freeze;
        let _permit = job.wait(job.resources.snapshots.acquire())?;
        check_space(&job.volumes().copies_directory(), Size::default())?;
        for _ in 0..LIVE_PASSES_MAX {
            let began = Instant::now();
            for (index, snapshotter) in snapshotters.iter_mut().enumerate() {
                snapshotter
                    .live_pass(&mut destination.sink(index), &job.progress)
                    .map_err(|error| destination.explain(error))?;
            }
            // After a long pass, too much may have changed to capture during the freeze, so make another pass.
            if began.elapsed() < max_freeze {
                break;
            }
        }
        snapshotters.iter().try_for_each(Snapshotter::flush)?;
        let roots = self.roots.clone();
        let volumes = job.volumes().clone();
        let writes_to_trees =
            move |mount: &MountPoint| mount.writable && roots.iter().any(|root| overlaps(&volumes, mount, root));
        // Unlike `job.wait`, this wait cannot be cancelled. The containers would then stay frozen for all of
        // `max_freeze`.
        let runtime = tokio::runtime::Handle::current();
        let engine = &job.resources.engine;
        let freezing = engine.freeze(move |record| record.mounts.iter().any(&writes_to_trees), max_freeze);
        let frozen = runtime.block_on(freezing)?;
        let time = shoal_engine::events::now();
        let captured = snapshotters
            .iter_mut()
            .try_for_each(|snapshotter| snapshotter.capture(&job.progress));
        // Thaw the containers even if the capture has failed.
        let frozen_for = job.wait(frozen.thaw())??;
        captured?;
        if Self::find(job)? != *self {
            return Err(StepError("a volume was replaced during the snapshot".to_owned()));
        }
        for (index, snapshotter) in snapshotters.iter_mut().enumerate() {
            snapshotter
                .finish(&mut destination.sink(index), &job.progress)
                .map_err(|error| destination.explain(error))?;
        }
        let identities = self.manifest.identities.clone();
        let warning = self.left_out_warning(job).unwrap_or_default();
        let success = DataJobSuccess {
            frozen: frozen_for,
            sent: job.progress.sent(),
            identities,
            linked_paths: self.linked_paths(job),
            warning,
            ..Default::default()
        };
        Ok((success, time))
    }

    /// Returns the paths that tasks mount through a symbolic link which leads out of the snapshot. By their
    /// paths, the managers would take them for a part of it.
    fn linked_paths(&self, job: &Job) -> Vec<String> {
        let mut sources = BTreeSet::new();
        for view in job.resources.engine.list() {
            if view.record.owner == Owner::Client {
                let binds = view.record.mounts.iter().filter(|mount| mount.name.is_none());
                sources.extend(binds.map(|mount| mount.source.clone()));
            }
        }
        sources
            .iter()
            .filter(|source| self.has_only_link_to(source))
            .map(|source| source.display().to_string())
            .collect()
    }

    fn has_only_link_to(&self, source: &Path) -> bool {
        let is_named_inside = |tree: &Tree| matches!(tree, Tree::Directory { path, .. } if source.starts_with(path));
        if !self.manifest.trees.iter().any(is_named_inside) || !(source.is_dir() || source.is_file()) {
            return false;
        }
        let target = resolve(source);
        !self.roots.iter().any(|root| target.starts_with(root))
    }

    /// Returns a warning if the slot's newest container writes to a directory that the snapshot does not hold.
    fn left_out_warning(&self, job: &Job) -> Option<String> {
        let task = slot_containers(job).into_iter().next()?;
        let is_in_snapshot = |mount: &MountPoint| self.roots.iter().any(|root| is_inside(job.volumes(), mount, root));
        // A tmpfs has no source, and a bind mount may be of a socket.
        let has_data = |mount: &MountPoint| mount.writable && (mount.name.is_some() || mount.source.is_dir());
        let mounts = task
            .record
            .mounts
            .iter()
            .filter(|mount| has_data(mount) && !is_in_snapshot(mount));
        let targets = mounts.map(|mount| mount.target.as_str()).collect();
        SnapshotOptions::left_out_warning(&job.assignment.snapshot.skipped, targets)
    }
}

/// Returns the containers of the slot's tasks, newest first. Their names are `SERVICE.SLOT.ID`.
fn slot_containers(job: &Job) -> Vec<ContainerView> {
    let prefix = format!("{}.", job.assignment.subject);
    let mut containers = job.resources.engine.list();
    // The engine's client is the swarm agent, so this excludes standalone containers.
    containers.retain(|view| view.record.owner == Owner::Client && view.record.name.starts_with(&prefix));
    containers
}

/// Fails unless this host has the data that the managers expect. That includes volumes that the job no longer copies.
pub(super) fn check_identities(job: &Job) -> Result<(), StepError> {
    for (name, expected) in &job.assignment.identities {
        let tree = job.trees().iter().find(|tree| tree.name() == name).cloned();
        let tree = tree.unwrap_or_else(|| Tree::Volume(name.clone()));
        if identify(job, &tree)? == Some(*expected) {
            continue;
        }
        return Err(StepError(match tree {
            Tree::Volume(_) => format!("volume {name} {}", VolumeFault::Replaced),
            Tree::Directory { path, .. } => format!(
                "directory {path} {}: stop the service, save what it has written there since, mount the disk, and start it \
                 again, or use a restore or a failover; to go on with what is there now, run shoal backup create, and for a standby copy, remove and add the label shoal.standby",
                VolumeFault::Replaced
            ),
        }));
    }
    Ok(())
}

/// Returns the identity of a tree's data, which tells it apart from other data under the same name.
fn identify(job: &Job, tree: &Tree) -> Result<Option<DataIdentity>, StepError> {
    match tree {
        Tree::Volume(name) => Ok(job.volumes().identify(name)?),
        Tree::Directory { path, .. } => Ok(Some(job.volumes().identify_directory(Path::new(path))?)),
    }
}

/// Keeps the slot's other snapshots from running their commands, which would overwrite a dump before it is captured.
#[derive(Debug)]
pub(super) struct CommandLock(LockedDirectory);

impl Drop for CommandLock {
    fn drop(&mut self) {
        // If this fails, the next job reuses the directory.
        let _reused_otherwise = std::fs::remove_dir(&self.0.path);
    }
}

/// What has become of the commands that run before a snapshot.
#[derive(Debug)]
pub(super) enum CommandsRun {
    NoneConfigured,
    /// The slot had no running task.
    Skipped,
    /// All have succeeded. The caller keeps this value until the snapshot ends.
    Done {
        _lock: Arc<CommandLock>,
    },
}

/// Runs the snapshot's commands in the slot's task.
pub(super) fn run_commands(job: &Job) -> Result<CommandsRun, StepError> {
    if job.assignment.snapshot.commands.is_empty() {
        return Ok(CommandsRun::NoneConfigured);
    }
    let name = format!("{}commands-{}", Copies::WORKSPACE, job.assignment.subject);
    let lock = Arc::new(CommandLock(job.resources.copies.lock(&name, &job.cancel)?));
    for command in &job.assignment.snapshot.commands {
        // Take the slot's oldest running task, because a newer one may be a one-off task.
        let Some(task) = slot_containers(job).into_iter().rfind(|view| view.state.is_running()) else {
            return Ok(CommandsRun::Skipped);
        };
        check_command_allowed(job, &task.record)?;
        let args = ["/bin/sh", "-c", command].map(str::to_owned).into();
        let engine = job.resources.engine.clone();
        let id = task.record.id.clone();
        let lock = Arc::clone(&lock);
        // The command outlives a cancelled job, so it keeps its timeout and the lock.
        let running = shoal_spawn::spawn(async move {
            let _lock = lock;
            let request = shoal_engine::ExecRequest {
                args,
                ..Default::default()
            };
            engine.run_command(&id, request, SNAPSHOT_COMMAND_TIMEOUT).await
        });
        // The errors are the job's cancellation, a panic of the spawned task, and the engine's.
        let (code, output) = job.wait(running)???;
        if code != 0 {
            return Err(StepError(format!("{COMMAND_EXIT}{code}: {:?}", output.trim())));
        }
    }
    Ok(CommandsRun::Done { _lock: lock })
}

/// Checks that a deployer's command may run in this container, by the same rules as `docker exec`. The node checks
/// again because the task may have been replaced since the managers admitted the command.
fn check_command_allowed(job: &Job, container: &ContainerRecord) -> Result<(), StepError> {
    if let Some(allowed) = &job.assignment.snapshot.allowed_tasks
        && !allowed.contains(&task_of(container.key))
    {
        return Err(StepError(format!(
            "a deployer's command was not run, because the managers have not admitted it to task {}: try again after the service's update",
            container.name
        )));
    }
    match &job.assignment.confinement {
        Some(confinement) => check_container(job.volumes(), confinement, container).map_err(StepError),
        None => Ok(()),
    }
}

/// Resolves the symlinks in a path. Returns the path unchanged if that fails, as when it does not exist.
pub(super) fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Returns whether a mount's source is inside the resolved directory `root`.
pub(super) fn is_inside(volumes: &Volumes, mount: &MountPoint, root: &Path) -> bool {
    host_source(volumes, mount).is_some_and(|source| source.starts_with(root))
}

/// Returns whether a mount's source is inside the resolved directory `root`, or contains it. The wide mounts of
/// monitoring tools do not count: `/`, and for a volume any directory that contains the data root.
pub(super) fn overlaps(volumes: &Volumes, mount: &MountPoint, root: &Path) -> bool {
    let Some(source) = host_source(volumes, mount) else {
        return false;
    };
    let copies = resolve(&volumes.copies_directory());
    // The parent of the copies' directory holds all volumes.
    let volumes_directory = copies.with_file_name("");
    let is_root_a_volume = root.starts_with(volumes_directory);
    let contains_all_volumes = copies.starts_with(&source);
    let is_for_monitoring = source == Path::new("/") || (is_root_a_volume && contains_all_volumes);
    let contains_root = root.starts_with(&source) && !is_for_monitoring;
    source.starts_with(root) || contains_root
}

/// Returns the resolved path on this host that a mount shows. For a volume with the option `device`, it is that path.
fn host_source(volumes: &Volumes, mount: &MountPoint) -> Option<PathBuf> {
    let volume = mount.name.as_ref().and_then(|name| volumes.inspect(name).ok());
    let options = volume.map(|volume| volume.options.into_labels()).unwrap_or_default();
    let source = options.get("device").map_or(&*mount.source, Path::new);
    if !source.is_absolute() || !mount.driver.is_empty() {
        return None;
    }
    Some(resolve(source))
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{DataJobId, Id};

    use super::*;

    #[test]
    fn only_a_link_that_leaves_the_snapshot_counts() {
        let temporary = tempfile::tempdir().unwrap();
        let base = temporary.path().canonicalize().unwrap();
        let data = base.join("data");
        for directory in ["data/plain", "big/media"] {
            std::fs::create_dir_all(base.join(directory)).unwrap();
        }
        std::os::unix::fs::symlink(base.join("big"), data.join("out")).unwrap();
        std::os::unix::fs::symlink("plain", data.join("in")).unwrap();
        let source = Source {
            manifest: Manifest {
                subject: "app.1".to_owned(),
                job: DataJobId::from_random(1),
                trees: vec![Tree::Directory {
                    name: "bind:data".to_owned(),
                    path: data.display().to_string(),
                }],
                volumes: Vec::new(),
                identities: DataIdentities::new(),
            },
            roots: vec![data],
        };
        for (path, expected) in [
            ("data/out", true),
            ("data/out/media", true),
            ("data/in", false),
            ("data/plain", false),
            ("big", false),
        ] {
            assert_eq!(source.has_only_link_to(&base.join(path)), expected, "{path}");
        }
    }
}
