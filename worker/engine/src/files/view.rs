//! Opens a container's files as detached mounts, which no other process sees and which cannot outlive the daemon.
//!
//! If the container has a process, the mounts are copies of those in its mount namespace, including its tmpfs mounts.
//! Otherwise its overlay, volumes, bind mounts and images are mounted in a temporary namespace and copied from there.
//!
//! A process is "remapped" if it runs in a user namespace. The kernel locks the mounts of such a process together, so
//! its root cannot be copied alone. Its view is therefore either the whole tree with the host's IDs, or a second,
//! read-only overlay of the layers.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{CWD, FileType};
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount_remount, move_mount, unmount};
use shoal_fs::namespace::{in_namespace, in_private_namespace};
use shoal_fs::overlay;
use shoal_image::archive::{Entry, EntryKind, ExtractOptions, Extractor, Root, Upper};
use shoal_image::{ImageStore, Rootfs};
use shoal_runtime::client::Keeper;
use shoal_runtime::spec::IdMappings;

use crate::base::Base;
use crate::containers::Containers;
use crate::plan::ETC_FILES;
use crate::rootfs::RootFilesystems;
use crate::volumes::Mounts;
use crate::{ContainerError, ContainerRecord, ContainerView, RunState};

/// What a request needs to see: only the root file system, or also what is mounted in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    RootOnly,
    WithMounts,
}

/// A container's opened files, in one of three forms:
///
/// | Serves | `root` | `with_mounts` | `mappings` |
/// |---|---|---|---|
/// | `RootOnly` | the root alone | `None` | `None` |
/// | both scopes | the root alone | the whole tree | `None` |
/// | `WithMounts` of a remapped process | the whole tree | `None` | set |
#[derive(Debug)]
pub(super) struct View {
    /// The root file system alone, unless `mappings` is set.
    pub(super) root: Root,
    /// The root file system with everything that is mounted in it, if that was opened separately.
    pub(super) with_mounts: Option<Root>,
    /// If set, `root` is the whole tree of a remapped process.
    pub(super) mappings: Option<IdMappings>,
}

/// Whether the copy of a mount has the mounts below it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Submounts {
    Include,
    Omit,
}

/// A mount of a container that has no process.
#[derive(Debug)]
struct ViewMount {
    source: Source,
    target: PathBuf,
    writable: bool,
}

/// What a [`ViewMount`] shows. A subpath is kept apart from its volume or image, and is resolved inside it, because a
/// container may have put symlinks there.
#[derive(Debug)]
enum Source {
    Host { path: PathBuf, submounts: Submounts },
    Volume { data: PathBuf, subpath: PathBuf },
    Image { layers: Vec<PathBuf>, subpath: PathBuf },
}

#[derive(Debug)]
pub(super) struct ViewOpener {
    containers: Arc<Containers>,
    keeper: Keeper,
    images: ImageStore,
    rootfs: Arc<RootFilesystems>,
    mounts: Arc<Mounts>,
}

impl ViewOpener {
    pub(super) fn new(base: &Base, mounts: Arc<Mounts>) -> Self {
        Self {
            containers: base.containers.clone(),
            keeper: base.keeper.clone(),
            images: base.images.clone(),
            rootfs: base.rootfs.clone(),
            mounts,
        }
    }

    /// Returns `None` if the container's process has exited but its state does not say so yet. The caller must hold the
    /// container's lock.
    pub(super) fn open(&self, container: &ContainerView, scope: Scope) -> Result<Option<View>, ContainerError> {
        let record = &container.record;
        let pid = match container.state {
            // PID 0 means that the container has no process yet.
            RunState::Created { pid: pid @ 1.. } | RunState::Running { pid, .. } => Some(pid),
            _ => None,
        };
        let is_remapped = record.options.id_mappings.is_some();
        let uses_process_view = scope == Scope::WithMounts || !is_remapped;
        if let Some(pid) = pid
            && uses_process_view
        {
            return self.of_process(record, pid);
        }
        let has_process = pid.is_some();
        let view = self.of_layers(record, scope, has_process)?;
        if container.state == (RunState::Created { pid: 0 }) {
            // Clients expect the working directory to exist after `create`. A failure here is reported by `start`.
            let directory = Path::new("/").join(&record.config.working_dir);
            let _invalid = create_missing(&view.root, &directory, EntryKind::Directory);
        }
        Ok(Some(view))
    }

    /// Mounts the container's layers anew: for a container without a process, or for the root alone of a remapped one.
    fn of_layers(&self, record: &ContainerRecord, scope: Scope, has_process: bool) -> Result<View, ContainerError> {
        let image = self.images.inspect(&record.image_id)?;
        let mut rootfs = self.images.prepare_rootfs(&record.id, &image.id)?;
        rootfs.lower.push(self.rootfs.lowest_layer());
        let opened = match scope {
            // A remapped process has the writable layer mounted, so use it as the top layer of a read-only overlay.
            Scope::RootOnly if has_process => {
                let layers = [vec![rootfs.upper], rootfs.lower].concat();
                overlay::mount(&layers, None).map(View::of_root)
            }
            Scope::RootOnly => mount_root(&rootfs).map(View::of_root),
            Scope::WithMounts => {
                let mounts = self.view_mounts(record)?;
                in_private_namespace(|| View::assemble(&rootfs, &mounts, record.read_only))
            }
        };
        opened.map_err(|error| open_error(record, error))
    }

    /// Copies the mounts of the container's process. Returns `None` if that process has exited.
    fn of_process(&self, record: &ContainerRecord, pid: i32) -> Result<Option<View>, ContainerError> {
        let namespace = File::open(format!("/proc/{pid}/ns/mnt"));
        // Ask the keeper, the process's parent, after opening the file. If it still lists this PID, it has not reaped
        // the process, so the namespace cannot be that of another process.
        let live = self
            .keeper
            .list()?
            .into_iter()
            .find(|live| live.id.as_str() == record.id);
        let is_live = live.is_some_and(|live| live.pid == Some(pid.cast_unsigned()));
        if !is_live {
            return Ok(None);
        }
        let Ok(namespace) = namespace else {
            return Ok(None);
        };
        in_namespace(&namespace, || {
            View::of_current_namespace(record.options.id_mappings.clone())
        })
        .map(Some)
        .map_err(|error| open_error(record, error))
    }

    /// The mounts whose content outlives the container's process, parents first.
    fn view_mounts(&self, record: &ContainerRecord) -> Result<Vec<ViewMount>, ContainerError> {
        let mut mounts = Vec::new();
        for point in &record.mounts {
            let source = match point.volume() {
                Some(name) => {
                    let (data, subpath) = self.mounts.volume_source(name, &point.source)?;
                    Source::Volume { data, subpath }
                }
                None if point.is_bind() => {
                    let submounts = if self.mounts.bind_options(record, point).non_recursive {
                        Submounts::Omit
                    } else {
                        Submounts::Include
                    };
                    Source::Host {
                        path: point.source.clone(),
                        submounts,
                    }
                }
                None => continue,
            };
            mounts.push(ViewMount {
                source,
                target: PathBuf::from(&point.target),
                writable: point.writable,
            });
        }
        let stored = self.containers.stored(&record.id);
        let image_mounts = match &stored {
            Some(stored) => stored.spec.image_mounts.as_slice(),
            None => &[],
        };
        for image in image_mounts {
            let layers = self.rootfs.hold_image(&record.id, image)?;
            let subpath = image.subpath.clone().unwrap_or_default();
            let source = Source::Image {
                layers,
                subpath: subpath.into(),
            };
            mounts.push(ViewMount {
                source,
                target: PathBuf::from(&image.target),
                writable: false,
            });
        }
        for name in ETC_FILES {
            let path = self.containers.dir(&record.id).exec.join(name);
            let target = Path::new("/etc").join(name);
            if path.exists() && mounts.iter().all(|mount| mount.target != target) {
                let source = Source::Host {
                    path,
                    submounts: Submounts::Omit,
                };
                mounts.push(ViewMount {
                    source,
                    target,
                    writable: !record.read_only,
                });
            }
        }
        mounts.sort_by_key(|mount| mount.target.components().count());
        Ok(mounts)
    }
}

impl View {
    /// Returns whether this view can serve a request with this scope.
    pub(super) fn covers(&self, scope: Scope) -> bool {
        match scope {
            Scope::RootOnly => self.mappings.is_none(),
            Scope::WithMounts => self.mappings.is_some() || self.with_mounts.is_some(),
        }
    }

    fn of_root(root: OwnedFd) -> Self {
        Self {
            root: root.into(),
            with_mounts: None,
            mappings: None,
        }
    }

    /// Builds the view of a process with these ID mappings. It must run in that process's mount namespace.
    fn of_current_namespace(mappings: Option<IdMappings>) -> io::Result<Self> {
        let tree = copy_mount_at(CWD, "/", Submounts::Include)?;
        if mappings.is_some() {
            return Ok(Self {
                root: tree.into(),
                with_mounts: None,
                mappings,
            });
        }
        let root = copy_mount_at(CWD, "/", Submounts::Omit)?;
        Ok(Self {
            root: root.into(),
            with_mounts: Some(tree.into()),
            mappings: None,
        })
    }

    /// Builds the view of a container that has no process. It must run in a private mount namespace, because copies of
    /// the host's own mounts would propagate to the host whatever is mounted on them.
    fn assemble(rootfs: &Rootfs, mounts: &[ViewMount], read_only: bool) -> io::Result<Self> {
        let mount_point = &rootfs.merged;
        // Open the sources before the root is attached, because an image mount needs this directory while it is empty.
        let sources = mounts
            .iter()
            .map(|mount| mount.open(mount_point).map_err(|error| mount.explain(&error)));
        let sources: Vec<OwnedFd> = sources.collect::<io::Result<_>>()?;
        while_attached(mount_root(rootfs)?, mount_point, |tree| {
            let root = copy_mount(tree, Submounts::Omit)?.into();
            for (mount, source) in mounts.iter().zip(&sources) {
                mount_in_tree(source, tree, &mount.target).map_err(|error| mount.explain(&error))?;
            }
            if read_only {
                mount_remount(mount_point, MountFlags::BIND | MountFlags::RDONLY, "")?;
            }
            Ok(Self {
                root,
                with_mounts: Some(copy_mount(tree, Submounts::Include)?.into()),
                mappings: None,
            })
        })
    }
}

impl ViewMount {
    /// Returns a detached mount. An image mount uses the directory `empty` as a layer and a temporary mount point.
    fn open(&self, empty: &Path) -> io::Result<OwnedFd> {
        let mount = match &self.source {
            Source::Host { path, submounts } => copy_mount_at(CWD, path, *submounts)?,
            Source::Volume { data, subpath } => {
                let volume = Root::open(data)?;
                copy_mount(volume.handle(subpath)?, Submounts::Include)?
            }
            Source::Image { layers, subpath } => {
                // Add an empty layer, because `overlay::mount` opens a single layer instead of mounting it.
                let image = overlay::mount(&[layers.as_slice(), &[empty.to_owned()]].concat(), None)?;
                while_attached(image, empty, |image| {
                    copy_mount(image.handle(subpath)?, Submounts::Omit)
                })?
            }
        };
        if !self.writable {
            shoal_runtime::make_read_only(&mount)?;
        }
        Ok(mount)
    }

    fn explain(&self, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("failed to mount {}: {error}", self.target.display()),
        )
    }
}

fn mount_root(rootfs: &Rootfs) -> io::Result<OwnedFd> {
    overlay::mount(
        &rootfs.lower,
        Some(Upper {
            directory: &rootfs.upper,
            work: &rootfs.work,
            is_scratch: false,
        }),
    )
}

/// Attaches a detached mount while `work` runs. Before Linux 6.15, only attached mounts can be copied or mounted on.
fn while_attached<T>(mount: OwnedFd, at: &Path, work: impl FnOnce(&Root) -> io::Result<T>) -> io::Result<T> {
    move_mount(&mount, "", CWD, at, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    let outcome = work(&Root::from(mount));
    // Unmount explicitly, because the kernel destroys the namespace only some time after its thread has ended.
    unmount(at, UnmountFlags::DETACH)?;
    outcome
}

/// Mounts `source` on `target`, which is created if it is missing, as it would be by a start.
fn mount_in_tree(source: &OwnedFd, tree: &Root, target: &Path) -> io::Result<()> {
    let target = tree.resolve(target)?;
    if target.parent().is_none() {
        return Err(io::Error::other("it is a symbolic link to /"));
    }
    let is_directory = FileType::from_raw_mode(rustix::fs::fstat(source)?.st_mode) == FileType::Directory;
    let kind = if is_directory {
        EntryKind::Directory
    } else {
        EntryKind::File
    };
    create_missing(tree, &target, kind)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(source, "", tree.handle(&target)?, "", flags)?)
}

fn create_missing(tree: &Root, path: &Path, kind: EntryKind) -> io::Result<()> {
    if tree
        .handle(path)
        .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    {
        let entry = Entry::new(kind, tree.resolve(path)?.as_os_str().as_encoded_bytes());
        let created = Extractor::new(tree, Path::new("/"), ExtractOptions::default()).add(&entry, io::empty());
        created.map_err(|error| io::Error::other(shoal_fs::chain(&error)))?;
    }
    Ok(())
}

/// Returns a detached bind mount of an open file or directory.
fn copy_mount(handle: impl AsFd, submounts: Submounts) -> io::Result<OwnedFd> {
    copy_mount_at(handle, "", submounts)
}

/// Returns a detached bind mount of `path`, or of `directory` itself if the path is empty.
fn copy_mount_at(directory: impl AsFd, path: impl AsRef<Path>, submounts: Submounts) -> io::Result<OwnedFd> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    flags.set(OpenTreeFlags::AT_RECURSIVE, submounts == Submounts::Include);
    Ok(rustix::mount::open_tree(directory, path.as_ref(), flags)?)
}

fn open_error(record: &ContainerRecord, error: io::Error) -> ContainerError {
    ContainerError::file("open the files of container", &record.name, error)
}
