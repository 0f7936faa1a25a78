//! Opens the host paths that are mounted into a container (bind sources and its cgroup directories) as detached mounts,
//! which disappear when their descriptors close.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::CWD;
use rustix::mount::{OpenTreeFlags, open_tree};

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::plan::{PlannedKind, StartPlan};
use crate::spec::{BindMount, Propagation};
use crate::sys::{self, MountAttributes, Propagate};

/// Detached mounts that are ready to be attached.
#[derive(Debug, Default)]
pub(super) struct BindSources {
    /// One per bind mount, in plan order.
    pub(super) binds: Vec<OwnedFd>,
    /// One per cgroup directory: the hierarchy's name and the mount.
    pub(super) cgroups: Vec<(String, OwnedFd)>,
}

impl BindSources {
    /// Opens everything that the plan names.
    pub(super) fn open(plan: &StartPlan) -> Result<Self, StartFailure> {
        let mut sources = Self::default();
        for mount in &plan.mounts {
            match &mount.kind {
                PlannedKind::Bind(bind) => sources.binds.push(open_bind(bind)?),
                PlannedKind::Cgroups => sources.cgroups = open_cgroups(plan)?,
                _ => {}
            }
        }
        Ok(sources)
    }
}

fn open_bind(bind: &BindMount) -> Result<OwnedFd, StartFailure> {
    let detail = || format!("bind source {}", bind.source.display());
    let mount = clone_tree(&bind.source, bind.recursive).at(Stage::Mount, detail)?;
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
    if bind.read_only {
        // Set read-only while the mount is detached, so the container can never write to it.
        let change =
            MountAttributes { set: sys::ATTR_RDONLY, recursive: !bind.writable_below, ..MountAttributes::default() };
        sys::set_attributes(&mount, change).at(Stage::Mount, detail)?;
    }
    Ok(mount)
}

fn open_cgroups(plan: &StartPlan) -> Result<Vec<(String, OwnedFd)>, StartFailure> {
    let location = &plan.cgroup.location;
    location
        .directories
        .iter()
        .map(|(directory, names)| {
            let detail = || format!("cgroup {}", directory.display());
            let mount = clone_tree(directory, false).at(Stage::Mount, detail)?;
            let change = MountAttributes {
                set: sys::ATTR_RDONLY | sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC,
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
