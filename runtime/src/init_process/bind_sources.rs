//! Opens the sources of a container's mounts (host paths, its cgroup directories, image layers and another container's
//! `/dev/shm`) as detached mounts, which disappear when their descriptors close.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, OFlags};
use rustix::mount::{OpenTreeFlags, open_tree};

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::init_process::mounts::{clone_mount, read_only_unless};
use crate::init_process::overlay::{open_directory, open_layers};
use crate::init_process::root::Root;
use crate::plan::{PlannedKind, StartPlan};
use crate::spec::{BindFlags, BindMount, Propagation};
use crate::sys::{self, MountAttributes, Propagate, SingleThread};

/// Detached mounts that are ready to be attached.
#[derive(Debug, Default)]
pub(super) struct BindSources {
    /// By target.
    pub(super) binds: HashMap<PathBuf, OwnedFd>,
    /// One per cgroup directory: the hierarchy's name and the mount.
    pub(super) cgroups: Vec<(String, OwnedFd)>,
}

impl BindSources {
    /// Opens everything that the plan names, except overlays. `joins` has a pidfd for each namespace to join.
    pub(super) fn open(
        single: &SingleThread,
        plan: &StartPlan,
        joins: &[(i32, OwnedFd)],
    ) -> Result<Self, StartFailure> {
        let mut sources = Self::default();
        let ipc_owner = joins.iter().find(|(flag, _)| *flag == libc::CLONE_NEWIPC);
        for mount in &plan.mounts {
            let source = match (&mount.kind, ipc_owner) {
                (PlannedKind::Bind(bind), _) => open_bind(bind)?,
                (PlannedKind::JoinedShm, Some((_, pidfd))) => {
                    open_shm(single, pidfd).at(Stage::Mount, || "the other container's /dev/shm".to_owned())?
                }
                (PlannedKind::Cgroups { writable }, _) => {
                    sources.cgroups = open_cgroups(plan, *writable)?;
                    continue;
                }
                _ => continue,
            };
            sources.binds.insert(mount.target.clone(), source);
        }
        Ok(sources)
    }

    /// Adds the overlay mounts. Must run in the container's mount namespace, before its root is mounted.
    pub(super) fn open_overlays(&mut self, plan: &StartPlan) -> Result<(), StartFailure> {
        for mount in &plan.mounts {
            let PlannedKind::Overlay(overlay) = &mount.kind else { continue };
            let subpath = overlay.subpath.as_deref().unwrap_or(Path::new("/"));
            let detail = || format!("path {subpath:?} of the image for {}", mount.target.display());
            let source = open_layers(overlay, &plan.rootfs.mountpoint).at(Stage::Mount, detail)?;
            self.binds.insert(mount.target.clone(), source);
        }
        Ok(())
    }
}

/// Clones the `/dev/shm` of the container that `pidfd` belongs to. The kernel allows that only from its mount namespace.
fn open_shm(single: &SingleThread, pidfd: &OwnedFd) -> io::Result<OwnedFd> {
    let own = File::open("/proc/self/ns/mnt")?;
    sys::join_namespaces(single, pidfd, libc::CLONE_NEWNS)?;
    let root = Root::new(open_directory(Path::new("/"))?);
    let mount = clone_mount(root.open_no_symlinks(Path::new("/dev/shm"), OFlags::PATH | OFlags::DIRECTORY)?, false)?;
    sys::join_namespaces(single, &own, libc::CLONE_NEWNS)?;
    sys::set_attributes(&mount, MountAttributes { propagation: Some(Propagate::Private), ..Default::default() })?;
    Ok(mount)
}

fn open_bind(bind: &BindMount) -> Result<OwnedFd, StartFailure> {
    let detail = || format!("bind source {}", bind.source.display());
    let mount = clone_source(bind).at(Stage::Mount, detail)?;
    let (propagation, recursive) = match bind.propagation {
        Propagation::Private => (Propagate::Private, false),
        Propagation::Rprivate => (Propagate::Private, true),
        Propagation::Slave => (Propagate::Slave, false),
        Propagation::Rslave => (Propagate::Slave, true),
        Propagation::Shared => (Propagate::Shared, false),
        Propagation::Rshared => (Propagate::Shared, true),
    };
    let change = MountAttributes { propagation: Some(propagation), recursive, ..MountAttributes::default() };
    sys::set_attributes(&mount, change).at(Stage::Mount, detail)?;
    let BindFlags { nosuid, nodev, noexec } = bind.flags;
    let flags = [(nosuid, sys::ATTR_NOSUID), (nodev, sys::ATTR_NODEV), (noexec, sys::ATTR_NOEXEC)];
    let set =
        flags.iter().fold(read_only_unless(!bind.read_only), |set, (on, flag)| if *on { set | flag } else { set });
    if set != 0 {
        // Set these while the mount is detached, so the container can never use it without them.
        let change = MountAttributes { set, recursive: !bind.writable_below, ..MountAttributes::default() };
        sys::set_attributes(&mount, change).at(Stage::Mount, detail)?;
    }
    Ok(mount)
}

fn clone_source(bind: &BindMount) -> io::Result<OwnedFd> {
    let Some(base) = &bind.beneath else { return Ok(clone_tree(&bind.source, bind.recursive)?) };
    let subpath = Path::new("/").join(bind.source.strip_prefix(base).map_err(io::Error::other)?);
    clone_mount(Root::new(open_directory(base)?).open_no_symlinks(&subpath, OFlags::PATH)?, bind.recursive)
}

fn open_cgroups(plan: &StartPlan, writable: bool) -> Result<Vec<(String, OwnedFd)>, StartFailure> {
    let location = &plan.cgroup.location;
    location
        .directories
        .iter()
        .map(|(directory, names)| {
            let detail = || format!("cgroup {}", directory.display());
            let mount = clone_tree(directory, false).at(Stage::Mount, detail)?;
            let change = MountAttributes {
                set: read_only_unless(writable) | sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC,
                // Under systemd the source is shared, and mounts on top of the copy would appear on the host.
                propagation: Some(Propagate::Private),
                ..MountAttributes::default()
            };
            sys::set_attributes(&mount, change).at(Stage::Mount, detail)?;
            let name = names.join(",");
            Ok((name.strip_prefix("name=").unwrap_or(&name).to_owned(), mount))
        })
        .collect()
}

fn clone_tree(path: &Path, recursive: bool) -> rustix::io::Result<OwnedFd> {
    let below = if recursive { OpenTreeFlags::AT_RECURSIVE } else { OpenTreeFlags::empty() };
    open_tree(CWD, path, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | below)
}
