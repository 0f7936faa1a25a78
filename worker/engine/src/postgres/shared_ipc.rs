//! Gives one IPC namespace to the containers that have PostgreSQL's server program and can write to the same directory.
//!
//! A server keeps a System V memory segment attached while it runs, and another server that sees the segment of its data
//! directory exits. Each container keeps its own `/dev/shm`, whose size is its own setting.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_image::ImageStore;
use shoal_runtime::client::{Created, Keeper, KeeperError};
use shoal_runtime::failure::Failure;
use shoal_runtime::spec::{ContainerId, ContainerSpec, Mount, MountKind, Namespace, TmpfsMount};

use super::installation::Files;
use super::paths::{WritableDirectories, writes_to_host};
use crate::base::Base;
use crate::containers::Containers;
use crate::keeper::runtime_id;
use crate::plan::ContainerPlan;
use crate::{ContainerError, ContainerRecord, RunState};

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
    _lock: MutexGuard<'a, ()>,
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
        Some(Turn {
            shared: self,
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

    /// Returns the IDs of the containers whose namespace the container could share. Those with the most similar mounts
    /// come first, because a tool that mounts the volumes of two servers is in the namespace of only one of them.
    fn partners(&self, record: &ContainerRecord) -> Vec<String> {
        let directories = WritableDirectories::of(&record.mounts);
        let mut partners = Vec::new();
        for view in self.containers.all() {
            let other = &view.record;
            let has_same_user_namespace = other.options.id_mappings == record.options.id_mappings;
            if !view.state.has_process() || !has_same_user_namespace || !self.may_run_server(other) {
                continue;
            }
            let other_directories = WritableDirectories::of(&other.mounts);
            if directories.overlap(&other_directories) && is_isolated_from_host(&view.state) {
                partners.push((directories.differences(&other_directories), other.id.clone()));
            }
        }
        partners.sort();
        partners.into_iter().map(|(_, id)| id).collect()
    }
}

impl Turn<'_> {
    /// Has the keeper create the process, in a partner's IPC namespace if there is one. Blocks.
    pub(crate) fn create(&self, keeper: &Keeper, planned: &ContainerPlan) -> Result<Created, ContainerError> {
        for partner in self.shared.partners(&planned.record) {
            match keeper.create(&joining(&planned.spec, runtime_id(&partner)?)) {
                // The partner has just exited.
                Err(KeeperError::Rejected(Failure::NotFound { .. } | Failure::WrongStatus { .. })) => {}
                result => return Ok(result?),
            }
        }
        Ok(keeper.create(&planned.spec)?)
    }
}

/// A shared directory must not admit a container to the host's IPC namespace. Blocks.
fn is_isolated_from_host(state: &RunState) -> bool {
    let (RunState::Created { pid } | RunState::Running { pid, .. }) = state else {
        return false;
    };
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
