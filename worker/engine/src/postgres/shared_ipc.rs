//! Gives one IPC namespace to the containers that have PostgreSQL's server program and can write to the same directory.
//!
//! A server keeps a System V memory segment attached while it runs, and another server that sees the segment of its
//! data directory exits. Each container keeps its own `/dev/shm`, whose size is its own setting.

use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::io::Errno;
use shoal_fs::mount_table;
use shoal_image::ImageStore;
use shoal_runtime::client::{Created, Keeper, KeeperError};
use shoal_runtime::failure::{Failure, Stage};
use shoal_runtime::spec::{ContainerId, ContainerSpec, Mount, MountKind, Namespace, TmpfsMount};

use super::command::data_directories;
use super::installation::Files;
use super::locations::{Location, WritableDirectories, mount_table_of};
use super::paths::{on_host, writes_to_host};
use super::processes::server_directories;
use crate::base::Base;
use crate::containers::Containers;
use crate::keeper::runtime_id;
use crate::plan::ContainerPlan;
use crate::{ContainerError, ContainerRecord, ContainerView, RunState};

const SHM: &str = "/dev/shm";

#[derive(Debug)]
pub(crate) struct SharedIpc {
    containers: Arc<Containers>,
    images: ImageStore,
    turns: Mutex<()>,
}

/// The right to create a container that has the server program. It must be kept until the container table shows the new
/// process, so that the later of two such containers sees the earlier one.
pub(crate) struct Turn<'a> {
    shared: &'a SharedIpc,
    directories: WritableDirectories,
    /// The data directory that the container's settings name.
    named_data: Option<Location>,
    _lock: MutexGuard<'a, ()>,
}

/// Why another container's namespace is the right one, the best reason first. Namespaces cannot be merged, so a
/// container that overlaps several must choose.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    ServesNamedData,
    ServesWritableData,
    /// It runs no server yet, and shares this many directories.
    MayServe(Reverse<usize>),
}

impl SharedIpc {
    pub(crate) fn new(base: &Base) -> Self {
        Self {
            containers: base.containers.clone(),
            images: base.images.clone(),
            turns: Mutex::default(),
        }
    }

    /// Returns `None` for a container that cannot start a server on mounted data, or that has chosen another's IPC
    /// namespace. Blocks.
    pub(crate) fn take_turn(&self, planned: &ContainerPlan) -> Option<Turn<'_>> {
        if planned.spec.namespaces.ipc != Namespace::New || !self.may_run_server(&planned.record) {
            return None;
        }
        // A mount that hangs must do so before the lock is taken.
        let record = &planned.record;
        let host = mount_table::read().unwrap_or_default();
        let locate = |path: &PathBuf| {
            let (_, on_host) = on_host(path, &record.mounts)?;
            Location::of(&fs::canonicalize(on_host).ok()?, &host)
        };
        Some(Turn {
            shared: self,
            directories: WritableDirectories::of_planned(&record.mounts, &host),
            named_data: data_directories(&record.config).iter().find_map(locate),
            _lock: self.turns.lock().unwrap_or_else(PoisonError::into_inner),
        })
    }

    fn may_run_server(&self, record: &ContainerRecord) -> bool {
        if !record.mounts.iter().any(writes_to_host) {
            return false;
        }
        // An image can only be missing or unreadable for a container that already runs. Its mounts are still searched.
        let image = self.images.inspect(&record.image_id);
        let layers = image.and_then(|image| self.images.layers(&image.id));
        let files = Files {
            layers: &layers.unwrap_or_default(),
            mounts: &record.mounts,
        };
        files.have_server(&record.config.env)
    }
}

impl Turn<'_> {
    /// Has the keeper create the process, in a partner's IPC namespace if there is one. Blocks.
    pub(crate) fn create(&self, keeper: &Keeper, planned: &ContainerPlan) -> Result<Created, ContainerError> {
        for partner in self.partners(&planned.record) {
            match keeper.create(&joining(&planned.spec, runtime_id(&partner)?)) {
                Err(KeeperError::Rejected(failure)) if has_partner_exited(&failure) => {}
                result => return Ok(result?),
            }
        }
        Ok(keeper.create(&planned.spec)?)
    }

    /// Returns the IDs of the containers whose namespace the container could share, the best first.
    fn partners(&self, record: &ContainerRecord) -> Vec<String> {
        let mut partners = Vec::new();
        for view in self.shared.containers.all() {
            let other = &view.record;
            let has_same_user_namespace = other.options.id_mappings == record.options.id_mappings;
            if has_same_user_namespace
                && other.mounts.iter().any(writes_to_host)
                && let Some(reason) = self.reason_to_join(&view)
            {
                partners.push((reason, other.id.clone()));
            }
        }
        partners.sort();
        partners.into_iter().map(|(_, id)| id).collect()
    }

    fn reason_to_join(&self, other: &ContainerView) -> Option<Reason> {
        let (RunState::Created { pid: pid @ 1.. } | RunState::Running { pid, .. }) = other.state else {
            return None;
        };
        let table = mount_table_of(pid);
        let writable = WritableDirectories::of_running(&table);
        let shared = self.directories.shared_with(&writable);
        if shared == 0 || !is_isolated_from_host(pid) {
            return None;
        }
        let paths = server_directories(other).into_iter().flat_map(fs::read_link);
        let mut served: Vec<Location> = paths.filter_map(|path| Location::of(&path, &table)).collect();
        // A server that has just started is still in the working directory of its container.
        served.retain(|location| writable.contain(location));
        if served.iter().any(|location| Some(location) == self.named_data.as_ref()) {
            Some(Reason::ServesNamedData)
        } else if served.iter().any(|location| self.directories.contain(location)) {
            Some(Reason::ServesWritableData)
        } else if served.is_empty() && self.shared.may_run_server(&other.record) {
            Some(Reason::MayServe(Reverse(shared)))
        } else {
            None
        }
    }
}

/// The keeper may not have noticed the exit yet, and then the new process fails to enter the namespace.
fn has_partner_exited(failure: &Failure) -> bool {
    if let Failure::Start(failure) = failure {
        return failure.stage == Stage::Namespace && failure.errno == Errno::SRCH.raw_os_error();
    }
    matches!(failure, Failure::NotFound { .. } | Failure::WrongStatus { .. })
}

/// A shared directory must not admit a container to the host's IPC namespace. Blocks.
fn is_isolated_from_host(pid: i32) -> bool {
    let namespace = fs::read_link(format!("/proc/{pid}/ns/ipc"));
    let host = fs::read_link("/proc/self/ns/ipc");
    matches!((namespace, host), (Ok(namespace), Ok(host)) if namespace != host)
}

fn joining(spec: &ContainerSpec, partner: ContainerId) -> ContainerSpec {
    let mut spec = spec.clone();
    spec.namespaces.ipc = Namespace::Container(partner);
    let supplies_shm = |mount: &Mount| Path::new(SHM).starts_with(&mount.target);
    if !spec.mounts.iter().any(supplies_shm) {
        let mut shm = TmpfsMount {
            size: Some(spec.shm_size),
            mode: None,
            options: Vec::new(),
        };
        // The container is meant to have none, but a tmpfs of size zero has no limit.
        if spec.shm_size == 0 {
            shm.options.push("ro".to_owned());
        }
        spec.mounts.push(Mount {
            target: SHM.into(),
            kind: MountKind::Tmpfs(shm),
        });
    }
    spec
}
