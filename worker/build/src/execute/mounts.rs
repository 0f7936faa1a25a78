//! Prepares the sources of a `RUN` step's mounts, and keeps them until the step ends.
//!
//! The *seed* of a cache mount is the files that its `from=` names as the cache's first content.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use shoal_image::archive::{EntryKind, Root};
use shoal_image::{CacheDirectory, CacheKind, Digest, LayerChain};
use shoal_runtime::spec::{self as runtime, BindMount, OverlayMount, TmpfsMount};

use super::copy::{Files, Input, open_files, stat};
use super::job::Job;
use super::workspace::Workspace;
use super::write::Writer;
use crate::error::{BuildError, ErrorKind};
use crate::plan::{CacheMount, Mount, MountKind, SshMount};
use crate::resources::blocking;
use crate::select::Query;
use crate::ssh_agent::AgentSocket;

pub(super) struct Mounts<'a> {
    job: &'a Job,
    workspace: &'a Workspace,
    pub(super) prepared: Vec<runtime::Mount>,
    /// Each mount point, and whether it is a directory.
    pub(super) targets: Vec<(String, bool)>,
    /// Keeps the caches from being pruned.
    caches: Vec<CacheDirectory>,
    agents: Vec<AgentSocket>,
}

impl<'a> Mounts<'a> {
    pub(super) fn new(job: &'a Job, workspace: &'a Workspace) -> Self {
        Self {
            job,
            workspace,
            prepared: Vec::new(),
            targets: Vec::new(),
            caches: Vec::new(),
            agents: Vec::new(),
        }
    }

    /// Prepares one mount. `input` is what the step's cache key has read of the mount's source, if the mount has one.
    /// `chain` has the layers on which the step runs.
    pub(super) async fn add(
        &mut self,
        mount: &Mount,
        input: Option<Input>,
        chain: &LayerChain,
    ) -> Result<(), BuildError> {
        match (&mount.kind, input) {
            // Only the input from a context has opened files. A context has no directory on the host, so they are
            // copied.
            (MountKind::Bind { .. }, Some(Input { files: Some(files), .. })) => {
                let source = self.copy_to_workspace(files).await?;
                self.bind(&mount.target, &source, mount.writable);
            }
            // The source is in a stage or an image, whose layers are mounted directly.
            (MountKind::Bind { from, source }, _) => {
                let source_chain = self.job.snapshot(from).await?.chain;
                let Some(entry) = stat(&source_chain, source).await? else {
                    let message =
                        format!("file not found in the source stage or image: stat {source}: file does not exist");
                    return Err(BuildError::new(ErrorKind::NotFound, message));
                };
                let subpath = (!entry.path.is_empty()).then(|| entry.as_path().to_owned());
                let overlay = OverlayMount {
                    lower: source_chain.lower_dirs(),
                    subpath,
                    writable: mount.writable,
                };
                self.push(
                    &mount.target,
                    runtime::MountKind::Overlay(overlay),
                    entry.kind == EntryKind::Directory,
                );
            }
            (MountKind::Cache(cache), input) => {
                let source = self.open_cache(cache, &mount.target, input).await?;
                self.bind(&mount.target, &source, mount.writable);
            }
            (MountKind::Tmpfs { size }, _) => {
                // The tmpfs gets the mode of the directory that it covers.
                let mode = stat(chain, &mount.target).await?.map(|covered| covered.mode);
                let options = ["exec", if mount.writable { "rw" } else { "ro" }]
                    .map(str::to_owned)
                    .into();
                let is_directory = true;
                self.push(
                    &mount.target,
                    runtime::MountKind::Tmpfs(TmpfsMount {
                        size: *size,
                        mode,
                        options,
                    }),
                    is_directory,
                );
            }
        }
        Ok(())
    }

    pub(super) async fn add_agent(&mut self, mount: &SshMount) -> Result<(), BuildError> {
        let client = &self.job.client;
        let open = AgentSocket::open(&self.job.resources, client.session.services(), &mount.id);
        match client.unless_cancelled(open).await? {
            Some(agent) => {
                let (uid, gid) = mount.owner;
                set_owner_and_mode(&agent.path(), uid, gid, mount.mode)?;
                let writable = true;
                self.bind(&mount.target, &agent.path(), writable);
                self.agents.push(agent);
            }
            None if mount.is_required => {
                let message = format!(
                    "no SSH key {0:?} forwarded from the client: pass it with --ssh {0}",
                    mount.id
                );
                return Err(BuildError::new(ErrorKind::NotFound, message));
            }
            None => {}
        }
        Ok(())
    }

    fn bind(&mut self, target: &str, source: &Path, writable: bool) {
        let bind = BindMount {
            id_mapped: true,
            ..BindMount::new(source, !writable)
        };
        self.push(target, runtime::MountKind::Bind(bind), source.is_dir());
    }

    fn push(&mut self, target: &str, kind: runtime::MountKind, is_directory: bool) {
        self.prepared.push(runtime::Mount {
            target: target.into(),
            kind,
        });
        self.targets.push((target.to_owned(), is_directory));
    }

    /// Returns a copy of the files, which is discarded with the workspace.
    async fn copy_to_workspace(&self, files: Files) -> Result<PathBuf, BuildError> {
        let directory = self.workspace.create(&format!("bind{}", self.prepared.len()))?;
        let cancel = self.job.client.cancel.clone();
        let copy = move || {
            let [selection] = files.selections.as_slice() else {
                return Err(BuildError::new(
                    ErrorKind::NotFound,
                    "the source of a mount does not exist",
                ));
            };
            let root = Root::open(&directory).map_err(BuildError::io("open a temporary directory"))?;
            let into_directory = false;
            Writer::new(&root, &cancel).copy(&*files.tree, selection, "/source", into_directory)?;
            let copy = directory.join("source");
            if selection.top.kind == EntryKind::Directory {
                set_owner_and_mode(&copy, selection.top.uid, selection.top.gid, selection.top.mode)?;
            }
            Ok(copy)
        };
        blocking(copy).await
    }

    /// Returns the directory of a cache mount. On first use, it is filled from the mount's seed if it has one.
    async fn open_cache(
        &mut self,
        cache: &CacheMount,
        target: &str,
        input: Option<Input>,
    ) -> Result<PathBuf, BuildError> {
        let CacheMount {
            id,
            owner: (uid, gid),
            mode,
            seed,
            ..
        } = cache;
        let name = cache_directory_name(cache, input);
        let description = format!("cached mount {target:?} with id {id:?}");
        let directory = self
            .job
            .resources
            .images
            .cache_directory(CacheKind::Mount, &name, &description)
            .await?;
        let mut path = directory.path().to_owned();
        self.caches.push(directory);
        let Some((from, source)) = seed else {
            set_owner_and_mode(&path, *uid, *gid, *mode)?;
            return Ok(path);
        };
        // The seed is copied elsewhere and then renamed to this subdirectory, so that no step finds only part of it.
        path.push("content");
        let _filling = self.job.resources.cache_locks.get(&name).lock_owned().await;
        if !path.exists() {
            let copy = self
                .copy_to_workspace(open_files(self.job, from, &Query::literal(source)).await?)
                .await?;
            fs::rename(copy, &path).map_err(BuildError::io(format!("fill the cache {id}")))?;
        }
        Ok(path)
    }
}

/// Names a cache's directory after its ID and its seed, or else its owner and mode. A directory that was created with
/// other values would be of no use to this mount.
fn cache_directory_name(cache: &CacheMount, seed_input: Option<Input>) -> String {
    let CacheMount { id, mode, .. } = cache;
    let (uid, gid) = cache.owner;
    match (&cache.seed, seed_input) {
        (Some((_, source)), Some(input)) => format!("{}:{source:?}:{id}", Digest::sha256(&input.digest)),
        (None, _) | (_, None) => format!("{uid}:{gid}:{mode:o}:{id}"),
    }
}

fn set_owner_and_mode(path: &Path, uid: u32, gid: u32, mode: u32) -> Result<(), BuildError> {
    let changed =
        chown(path, Some(uid), Some(gid)).and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)));
    changed.map_err(BuildError::io("set the owner and mode of a mount"))
}
