//! Executes `RUN`: prepares the mounts and secrets, runs the command on the engine, and commits what it changed.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::join;
use shoal_engine::{BuildStep, ContainerSpec, MemoryFile};
use shoal_image::archive::{EntryKind, Root};
use shoal_image::{CacheDirectory, CacheKind, LayerChain, Rootfs};
use shoal_runtime::spec::{self as runtime, BindMount, OverlayMount, TmpfsMount};
use shoal_runtime::state::ExitStatus;
use tokio::sync::{OwnedMutexGuard, mpsc};

use super::cache;
use super::copy::{Files, Input, digest_bytes, files_input};
use super::job::Job;
use super::mount_points::MountPoints;
use super::workspace::{UPPER, Workspace, mount_read_only};
use super::write::Writer;
use crate::error::{BuildError, ErrorKind};
use crate::events::{Event, Step};
use crate::host::blocking;
use crate::limits::RELAY_QUEUE;
use crate::plan::{CacheMount, Mount, MountKind, Origin, RunCommand};
use crate::select::{Query, resolve};

/// Returns one input for each bind mount. That of a stage or an image covers all of its layers.
pub(super) async fn inputs(job: &Job, run: &RunCommand) -> Result<Vec<Input>, BuildError> {
    let mut inputs = Vec::new();
    for (from, source) in run.binds() {
        inputs.push(match from {
            Origin::Context(_) => files_input(job, from, &Query::literal(source)).await?,
            _ => Input { digest: digest_bytes(&cache::key(&job.snapshot(from).await?.chain.id())?), files: None },
        });
    }
    Ok(inputs)
}

pub(super) async fn execute(
    job: &Job,
    chain: &LayerChain,
    run: &RunCommand,
    inputs: Vec<Input>,
    step: &Arc<Step>,
) -> Result<LayerChain, BuildError> {
    // Before the permit, so that a step that waits for a cache does not keep others from running.
    let _locks = job.client.unless_cancelled(async { Ok(lock_caches(job, run).await) }).await?;
    let _permit = job.permit().await?;
    let workspace = Workspace::new(job)?;
    let spec = job.client.unless_cancelled(container_spec(job, run)).await?;
    let mut mounts =
        Mounts { job, workspace: &workspace, prepared: Vec::new(), targets: Vec::new(), caches: Vec::new() };
    let mut inputs = inputs.into_iter();
    for mount in &run.mounts {
        let files = matches!(mount.kind, MountKind::Bind { .. }).then(|| inputs.next()?.files).flatten();
        mounts.add(mount, files).await?;
    }
    let Mounts { prepared, mut targets, caches: _caches, .. } = mounts;
    targets.extend(spec.files.iter().map(|file| (file.path.clone(), false)));
    let directories = Arc::clone(&workspace);
    let layers = chain.lower_dirs();
    let previous = job.replace_mount_points(None);
    let (rootfs, mount_points) = blocking(move || {
        let mount_points = MountPoints::prepare(previous, Arc::clone(&directories), layers, targets)?;
        Ok((rootfs(&directories, &mount_points)?, mount_points))
    })
    .await?;

    let exit = run_container(job, run, BuildStep { spec, rootfs, mounts: prepared }, step).await?;
    let code = exit.code();
    if code != 0 {
        let command = run.args.join(" ");
        let command = command.split_once('\n').map_or(command.clone(), |(first, _)| format!("{first} ..."));
        let cause = if exit.oom_killed { ": it exceeded the memory limit" } else { "" };
        let message = format!("The command '{command}' returned a non-zero code: {code}{cause}");
        return Err(BuildError::new(ErrorKind::Exit(code), message));
    }
    // They keep the step's workspace, which may hold large copies for bind mounts.
    if run.binds().next().is_none() {
        job.replace_mount_points(Some(mount_points));
    }
    workspace.commit(job, chain).await
}

async fn run_container(
    job: &Job,
    run: &RunCommand,
    container: BuildStep,
    step: &Arc<Step>,
) -> Result<ExitStatus, BuildError> {
    let network = job.take_network(run.network).await?;
    let (sender, mut receiver) = mpsc::channel(RELAY_QUEUE);
    let relay = async {
        while let Some((stream, data)) = receiver.recv().await {
            job.client.send(Event::Output { step: Arc::clone(step), stream, data }).await;
        }
    };
    let steps = job.host.engine.build_steps();
    let running = steps.run_build_step(container, &network, sender, job.client.cancel.cancelled());
    let (exit, ()) = join(running, relay).await;
    job.return_network(run.network, network);
    exit?.ok_or_else(BuildError::cancelled)
}

/// Fetches the secrets, which exist only in the returned spec and in the container's memory.
async fn container_spec(job: &Job, run: &RunCommand) -> Result<ContainerSpec, BuildError> {
    let mut spec = ContainerSpec {
        cmd: run.args.clone(),
        env: [run.proxies.as_slice(), &run.env].concat(),
        user: Some(run.user.clone()),
        working_dir: Some(run.working_dir.clone()),
        ..job.container_spec(run.network)
    };
    // Commands write the host name into files, so a random one would make layers differ.
    spec.hostname.get_or_insert_with(|| HOSTNAME.to_owned());
    if let (Some(script), Some(path)) = (&run.script, run.args.first()) {
        spec.files.push(MemoryFile {
            path: path.clone(),
            uid: 0,
            gid: 0,
            mode: 0o755,
            data: script.clone().into_bytes().into(),
        });
    }
    for secret in &run.secrets {
        let Some(data) = job.client.session.secret(&secret.id).await? else {
            if secret.is_required {
                let message = format!("secret {0}: not found: pass it with --secret id={0},src=FILE", secret.id);
                return Err(BuildError::new(ErrorKind::NotFound, message));
            }
            continue;
        };
        if let Some(name) = &secret.variable {
            let not_text =
                || BuildError::invalid(format!("secret {} is not text, so it cannot be a variable", secret.id));
            let value =
                str::from_utf8(data.reveal()).ok().filter(|value| !value.contains('\0')).ok_or_else(not_text)?;
            spec.env.push(format!("{name}={value}"));
        }
        if let Some(path) = secret.target.clone() {
            spec.files.push(MemoryFile { path, uid: secret.owner.0, gid: secret.owner.1, mode: secret.mode, data });
        }
    }
    Ok(spec)
}

/// Takes the locks in sorted order, so that two steps cannot wait for each other.
async fn lock_caches(job: &Job, run: &RunCommand) -> Vec<OwnedMutexGuard<()>> {
    let ids = run.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Cache(cache) if cache.is_exclusive => Some(cache.id.clone()),
        _ => None,
    });
    let (ids, mut guards) = (ids.collect::<BTreeSet<_>>(), Vec::new());
    for id in ids {
        guards.push(job.host.cache_locks.get(&id).lock_owned().await);
    }
    guards
}

/// The mounts of one step, as they are prepared.
struct Mounts<'a> {
    job: &'a Job,
    workspace: &'a Arc<Workspace>,
    prepared: Vec<runtime::Mount>,
    /// Each mount point, and whether it is a directory.
    targets: Vec<(String, bool)>,
    /// Keeps the caches from being pruned.
    caches: Vec<CacheDirectory>,
}

impl Mounts<'_> {
    /// `files` are those of a bind mount from a context.
    async fn add(&mut self, mount: &Mount, files: Option<Files>) -> Result<(), BuildError> {
        let bind = |source: &Path| {
            runtime::MountKind::Bind(BindMount { id_mapped: true, ..BindMount::new(source, !mount.writable) })
        };
        let (kind, is_directory) = match (&mount.kind, files) {
            (MountKind::Bind { .. }, Some(files)) => {
                let source = self.copy_from_context(files).await?;
                (bind(&source), source.is_dir())
            }
            (MountKind::Bind { from, source }, None) => {
                let chain = self.job.snapshot(from).await?.chain;
                let (lower, path) = (chain.lower_dirs(), source.clone());
                let found = blocking(move || resolve(&mount_read_only(&chain)?, path.as_bytes())).await?;
                let missing =
                    || format!("file not found in the source stage or image: stat {source}: file does not exist");
                let entry = found.ok_or_else(|| BuildError::new(ErrorKind::NotFound, missing()))?;
                let subpath = (!entry.path.is_empty()).then(|| entry.as_path().to_owned());
                let overlay = OverlayMount { lower, subpath, writable: mount.writable };
                (runtime::MountKind::Overlay(overlay), entry.kind == EntryKind::Directory)
            }
            (MountKind::Cache(cache), _) => (bind(&self.open_cache(cache, &mount.target).await?), true),
            (MountKind::Tmpfs { size }, _) => {
                let options = ["exec", if mount.writable { "rw" } else { "ro" }].map(str::to_owned).into();
                (runtime::MountKind::Tmpfs(TmpfsMount { size: *size, mode: None, options }), true)
            }
        };
        self.prepared.push(runtime::Mount { target: PathBuf::from(&mount.target), kind });
        self.targets.push((mount.target.clone(), is_directory));
        Ok(())
    }

    /// Returns a copy of the files, which is discarded with the workspace.
    async fn copy_from_context(&self, files: Files) -> Result<PathBuf, BuildError> {
        let (directory, cancel) =
            (self.workspace.create(&format!("bind{}", self.prepared.len()))?, self.job.client.cancel.clone());
        let copy = move || {
            let [selection] = files.selections.as_slice() else {
                return Err(BuildError::new(
                    ErrorKind::NotFound,
                    "the source of a bind mount is not in the build context",
                ));
            };
            let root = Root::open(&directory).map_err(BuildError::io("open a temporary directory"))?;
            Writer { root: &root, owner: None, chmod: None, cancel: &cancel }.copy(
                &*files.tree,
                selection,
                "/source",
                false,
            )?;
            Ok(directory.join("source"))
        };
        blocking(copy).await
    }

    async fn open_cache(&mut self, cache: &CacheMount, target: &str) -> Result<PathBuf, BuildError> {
        // A directory that was created for another owner or mode would be of no use.
        let CacheMount { id, owner: (uid, gid), mode, .. } = cache;
        let (name, description) =
            (format!("{uid}:{gid}:{mode:o}:{id}"), format!("cached mount {target:?} with id {id:?}"));
        let directory = self.job.host.images.cache_directory(CacheKind::Mount, &name, &description).await?;
        let path = directory.path().to_owned();
        let prepared = chown(&path, Some(*uid), Some(*gid))
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(*mode)));
        prepared.map_err(BuildError::io(format!("set the owner and mode of the cache {id}")))?;
        self.caches.push(directory);
        Ok(path)
    }
}

/// Creates the directories of the step's root file system. Blocks.
fn rootfs(workspace: &Workspace, mount_points: &MountPoints) -> Result<Rootfs, BuildError> {
    Ok(Rootfs {
        lower: mount_points.lower_dirs(),
        upper: workspace.create(UPPER)?,
        work: workspace.create("work")?,
        merged: workspace.create("merged")?,
    })
}

const HOSTNAME: &str = "shoal-build";
