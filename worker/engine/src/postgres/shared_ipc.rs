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
use super::processes::{ipc_namespace, served_directories};
use crate::base::Base;
use crate::containers::Containers;
use crate::host_paths::{on_host, writes_to_host};
use crate::keeper::runtime_id;
use crate::plan::ContainerPlan;
use crate::{ContainerError, ContainerRecord, ContainerView, RunState};

const SHM: &str = "/dev/shm";

/// `initdb` writes this file into the data directory.
const VERSION_FILE: &str = "PG_VERSION";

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
    own_data: Option<Location>,
    _lock: MutexGuard<'a, ()>,
}

/// Why another container's namespace is the right one, the best reason first. Namespaces cannot be merged, so a
/// container that overlaps several must choose.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    ServesOwnData,
    /// It runs no server yet, and can write to the new container's data.
    MayServeOwnData,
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
        if planned.spec.namespaces.ipc != Namespace::New || !planned.record.options.may_run_postgres {
            return None;
        }
        // A mount that hangs must do so before the lock is taken.
        let record = &planned.record;
        let host = mount_table::read().unwrap_or_default();
        Some(Turn {
            shared: self,
            directories: WritableDirectories::of_planned(&record.mounts, &host),
            own_data: likely_data(record).and_then(|path| Location::of_host_path(&path, &host)),
            _lock: self.turns.lock().unwrap_or_else(PoisonError::into_inner),
        })
    }

    /// Blocks on the container's mounts. The result is stored, so that no other container's start has to search them.
    pub(crate) fn may_run_server(&self, record: &ContainerRecord) -> bool {
        if !record.mounts.iter().any(writes_to_host) {
            return false;
        }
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
        let served = served_directories(other, &table);
        let own_data = self.own_data.as_ref();
        let is_idle = served.is_empty() && other.record.options.may_run_postgres;
        if served.iter().any(|data| Some(&data.location) == own_data) {
            Some(Reason::ServesOwnData)
        } else if served.iter().any(|data| self.directories.contain(&data.location)) {
            Some(Reason::ServesWritableData)
        } else if is_idle && own_data.is_some_and(|data| writable.contain(data)) {
            Some(Reason::MayServeOwnData)
        } else if is_idle {
            Some(Reason::MayServe(Reverse(shared)))
        } else {
            None
        }
    }
}

/// Returns the host's path of the directory on which the container would most likely start a server. Its settings may
/// name a directory that a script does not use, so a mount with a database counts for more. Blocks.
fn likely_data(record: &ContainerRecord) -> Option<PathBuf> {
    let named = data_directories(&record.config);
    let named = named.iter().find_map(|path| on_host(path, &record.mounts));
    let named = named.map(|(_, path)| path);
    let mounts = record.mounts.iter().filter(|mount| writes_to_host(mount));
    let mut candidates = named.iter().chain(mounts.map(|mount| &mount.source));
    let with_database = candidates.find(|path| path.join(VERSION_FILE).exists()).cloned();
    with_database.or(named)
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
    let host = fs::read_link("/proc/self/ns/ipc");
    matches!((ipc_namespace(pid), host), (Some(namespace), Ok(host)) if namespace != host)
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
