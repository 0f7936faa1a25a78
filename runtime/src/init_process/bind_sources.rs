//! Opens the sources of a container's mounts (host paths, image layers and another container's `/dev/shm`) as detached
//! mounts, while the process still has the host's privileges.
//!
//! Since Linux 6.8, `mountinfo` lists mounts in the order of their creation. To keep that the order of the plan, a
//! source is opened *late*, just before it is attached, wherever that gives the same result. A late source can also lie
//! inside an earlier mount. All other sources are opened early, before the process leaves the host's namespaces.
//!
//! The calls come in this order:
//!
//! | Call | Mount namespace | When |
//! |---|---|---|
//! | `open` | The host's | Always |
//! | `record_blank_namespace` | A copy of the blank one | If the container uses it (see `blank_namespace`) |
//! | `open_overlays` | A copy of the host's | Otherwise |
//! | `stage` | The same copy | Before entering a user namespace |
//! | `Staged::reopen` | A second copy, owned by the user namespace | After entering it |
//! | `take`, `open_late`, `reopen_without_namespaces` | The last one entered | For each mount, as needed |

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, open};
use rustix::process::fchdir;

use crate::failure::{Stage, StartFailure};
use crate::init_process::blank_namespace::HostMounts;
use crate::init_process::detached::{attach, clone_mount, clone_path, is_directory, new_mount, open_directory};
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::overlay::open_layers;
use crate::init_process::root::Root;
use crate::init_process::user_namespace::{self, Remap};
use crate::plan::{PlannedBind, PlannedKind, StartPlan};
use crate::sys::{self, Propagate, SingleThread};

/// The open sources, by the position of their mount in the plan.
#[derive(Debug)]
pub(super) struct BindSources {
    mounts: BTreeMap<usize, OwnedFd>,
    namespace: MountNamespace,
}

/// The kind of mount namespace in which the sources will be attached.
#[derive(Debug)]
enum MountNamespace {
    /// A copy of the host's, in which host paths can be opened directly.
    HostCopy(HostMounts),
    /// A copy of the blank one. The process returns to the host's to open a host path.
    BlankCopy(HostMounts),
    /// One that a user namespace owns, from which the process cannot return. The sources are in the staging tmpfs.
    Staged,
}

/// The positions of the sources that `BindSources::stage` has attached.
pub(super) struct Staged(Vec<usize>);

impl BindSources {
    /// Opens the sources on the host. `ipc_owner` is the container whose IPC namespace is joined, and `user` the user
    /// namespace.
    pub(super) fn open(
        single: &SingleThread,
        plan: &StartPlan,
        ipc_owner: Option<&OwnedFd>,
        user: Option<&OwnedFd>,
    ) -> Result<Self, StartFailure> {
        let host = HostMounts::open().at(Stage::Namespace, || "the host's mounts".to_owned())?;
        let mut sources = Self {
            mounts: BTreeMap::new(),
            namespace: MountNamespace::HostCopy(host),
        };
        for (index, mount) in plan.mounts.iter().enumerate() {
            let source = match (&mount.kind, ipc_owner) {
                (PlannedKind::Bind(bind), _) => {
                    // From a user namespace, the process could not reach the host's paths later.
                    let opens_late = bind.in_root || (user.is_none() && can_open_late(bind, plan));
                    if opens_late {
                        continue;
                    }
                    open_bind(single, bind, user)?
                }
                (PlannedKind::JoinedShm, Some(pidfd)) => {
                    open_shm(single, pidfd).at(Stage::Mount, || "the other container's /dev/shm".to_owned())?
                }
                _ => continue,
            };
            sources.mounts.insert(index, source);
        }
        Ok(sources)
    }

    /// Records that the process has entered a copy of the blank mount namespace, instead of a copy of the host's.
    pub(super) fn record_blank_namespace(mut self) -> Self {
        if let MountNamespace::HostCopy(host) = self.namespace {
            self.namespace = MountNamespace::BlankCopy(host);
        }
        self
    }

    /// Adds the overlay mounts. Must run in the container's mount namespace, before its root is mounted.
    pub(super) fn open_overlays(&mut self, plan: &StartPlan, remap: Option<Remap<'_>>) -> Result<(), StartFailure> {
        for (index, mount) in plan.mounts.iter().enumerate() {
            let PlannedKind::Overlay(overlay) = &mount.kind else {
                continue;
            };
            let subpath = overlay.subpath.as_deref().unwrap_or(Path::new("/"));
            let detail = || format!("path {subpath:?} of the image for {}", mount.target.display());
            self.mounts.insert(
                index,
                open_layers(overlay, &plan.rootfs.mountpoint, remap).at(Stage::Mount, detail)?,
            );
        }
        Ok(())
    }

    /// Takes the source of the plan's mount at `index`. Returns `None` if it has none, or if it is to be opened late.
    pub(super) fn take(&mut self, index: usize) -> io::Result<Option<OwnedFd>> {
        let Some(mount) = self.mounts.remove(&index) else {
            return Ok(None);
        };
        match self.namespace {
            MountNamespace::HostCopy(_) | MountNamespace::BlankCopy(_) => Ok(Some(mount)),
            // The kernel has locked a staged mount to its place, so only a clone can be attached elsewhere.
            MountNamespace::Staged => clone_mount(mount, WITH_SUBMOUNTS).map(Some),
        }
    }

    /// Opens a source that `open` has skipped, just before it is attached.
    pub(super) fn open_late(
        &self,
        single: &SingleThread,
        root: &Root,
        bind: &PlannedBind,
    ) -> Result<OwnedFd, StartFailure> {
        if bind.in_root {
            let source = root.open(&bind.source, OFlags::PATH);
            return configure(bind, source.and_then(|source| clone_mount(source, bind.recursive)));
        }
        match &self.namespace {
            MountNamespace::BlankCopy(host) => host.visit(single, || open_bind(single, bind, None)),
            MountNamespace::HostCopy(_) | MountNamespace::Staged => open_bind(single, bind, None),
        }
    }

    /// Opens a source without the mount namespaces that are pinned below it, such as snapd's in `/run`. The kernel refuses
    /// to attach those. A copy of the host's namespace leaves them out, and keeps the peer groups.
    ///
    /// Returns `None` if that cannot be tried: the source is in the container's root file system, or the process is in
    /// a user namespace and cannot return to the host's mounts.
    pub(super) fn reopen_without_namespaces(
        &self,
        single: &SingleThread,
        bind: &PlannedBind,
    ) -> Option<Result<OwnedFd, StartFailure>> {
        if bind.in_root {
            return None;
        }
        let host = match &self.namespace {
            MountNamespace::HostCopy(host) | MountNamespace::BlankCopy(host) => host,
            MountNamespace::Staged => return None,
        };
        Some(host.visit(single, || {
            sys::unshare_namespaces(single, libc::CLONE_NEWNS).at(Stage::Namespace, || "mount".to_owned())?;
            open_bind(single, bind, None)
        }))
    }

    /// Attaches the sources and the root in a tmpfs that becomes the working directory, before the process enters a user
    /// namespace. There, it could not search the host's directories. Copying the mount namespace keeps the working
    /// directory, and locks the mounts' flags and submounts against the container's root user.
    ///
    /// Three mounts end up stacked on the root file system's mountpoint:
    ///
    /// ```text
    /// top      a clone of `root/`, which `Staged::reopen` adds and the container uses
    /// middle   the staging tmpfs
    ///            root/       a clone of the bottom mount
    ///            0, 3, ...   the sources, named by their position in the plan
    /// bottom   the root file system as it was first mounted
    /// ```
    pub(super) fn stage(self, root: Root) -> io::Result<Staged> {
        let root_copy = clone_mount(&root, WITH_SUBMOUNTS)?;
        let staging = Root::new(new_mount("tmpfs", &[("mode", "755")], 0)?);
        attach(&staging, &root)?;
        attach(root_copy, staging.directory(Path::new(STAGED_ROOT))?)?;
        for (index, source) in &self.mounts {
            let name = index.to_string();
            let name = Path::new(&name);
            let target = if is_directory(source)? {
                staging.directory(name)?
            } else {
                staging.file(name)?
            };
            attach(source, target)?;
        }
        fchdir(&staging)?;
        Ok(Staged(self.mounts.into_keys().collect()))
    }
}

impl Staged {
    /// Returns the sources and the root in the new mount namespace. The root is mounted over the staging tmpfs, so
    /// its mountpoint leads to it again.
    pub(super) fn reopen(self) -> io::Result<(BindSources, Root)> {
        let mut sources = BindSources {
            mounts: BTreeMap::new(),
            namespace: MountNamespace::Staged,
        };
        for index in self.0 {
            let mount = open(index.to_string(), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            sources.mounts.insert(index, mount);
        }
        let root = clone_path(STAGED_ROOT, WITH_SUBMOUNTS)?;
        attach(&root, open_directory(".")?)?;
        Ok((sources, Root::new(root)))
    }
}

/// Clones the `/dev/shm` of the container that `pidfd` belongs to. The kernel allows that only from its mount namespace.
fn open_shm(single: &SingleThread, pidfd: &OwnedFd) -> io::Result<OwnedFd> {
    let original_namespace = File::open("/proc/self/ns/mnt")?;
    sys::join_namespaces(single, pidfd, libc::CLONE_NEWNS)?;
    let root = Root::new(open_directory("/")?);
    let shm = root.open_no_symlinks(Path::new("/dev/shm"), OFlags::PATH | OFlags::DIRECTORY)?;
    let recursive = false;
    let mount = clone_mount(shm, recursive)?;
    sys::join_namespaces(single, &original_namespace, libc::CLONE_NEWNS)?;
    sys::set_attributes(&mount, Propagate::Private.change(recursive))?;
    Ok(mount)
}

/// Returns whether the source looks the same from the container's mount namespace, whose mounts are slaves.
///
/// A source that is opened there is no longer a peer of the host's mount. That makes no difference only if the plan
/// makes the whole bind mount private or a slave anyway.
fn can_open_late(bind: &PlannedBind, plan: &StartPlan) -> bool {
    let leaves_peer_group = bind.changes.iter().any(|change| {
        let reaches_all = change.recursive || !bind.recursive;
        reaches_all && matches!(change.propagation, Some(Propagate::Private | Propagate::Slave))
    });
    // A link in /proc leads to a mount of the host's namespace, which cannot be cloned from another namespace.
    if !leaves_peer_group || bind.source.starts_with("/proc") {
        return false;
    }
    if !bind.recursive || !bind.source.is_dir() {
        return true;
    }
    // A source that contains the root would expose the container's own mounts before they are masked.
    match (bind.source.canonicalize(), plan.rootfs.mountpoint.canonicalize()) {
        (Ok(source), Ok(root)) => !root.starts_with(source),
        _ => false,
    }
}

/// Opens a source on the host. If the mount is ID-mapped, it uses its own mappings, or else those of `user`.
fn open_bind(single: &SingleThread, bind: &PlannedBind, user: Option<&OwnedFd>) -> Result<OwnedFd, StartFailure> {
    let mount = configure(bind, clone_source(bind))?;
    let Some(id_map) = &bind.id_map else { return Ok(mount) };
    let detail = || {
        format!(
            "mapping the IDs of {}, which its file system must support",
            bind.source.display()
        )
    };
    let mapping_namespace = match &id_map.mappings {
        Some(mappings) => Some(user_namespace::create(single, mappings).at(Stage::Mount, detail)?),
        None => None,
    };
    let namespace = mapping_namespace
        .as_ref()
        .or(user)
        .ok_or_else(|| stage_failure(Stage::Protocol, "a mount has no mappings"))?;
    sys::map_ids(&mount, namespace.as_fd(), id_map.recursive).at(Stage::Mount, detail)?;
    Ok(mount)
}

/// Applies the planned changes to a source that has just been opened.
fn configure(bind: &PlannedBind, mount: io::Result<OwnedFd>) -> Result<OwnedFd, StartFailure> {
    let detail = || format!("bind source {}", bind.source.display());
    let mount = mount.at(Stage::Mount, detail)?;
    for change in &bind.changes {
        sys::set_attributes(&mount, *change).at(Stage::Mount, detail)?;
    }
    Ok(mount)
}

/// Creates a detached mount of the source. With `beneath`, the path below that directory must not contain symlinks.
fn clone_source(bind: &PlannedBind) -> io::Result<OwnedFd> {
    let Some(base) = &bind.beneath else {
        return clone_path(&bind.source, bind.recursive);
    };
    let subpath = Path::new("/").join(bind.source.strip_prefix(base).map_err(io::Error::other)?);
    let base = Root::new(open_directory(base)?);
    let source = base.open_no_symlinks(&subpath, OFlags::PATH)?;
    clone_mount(source, bind.recursive)
}

const STAGED_ROOT: &str = "root";
/// The `recursive` argument of `clone_mount` and `clone_path`.
const WITH_SUBMOUNTS: bool = true;
