//! This host's part in moving a container, or its volumes, to another host. It owns the moves' records on disk and
//! their staged copies.
//!
//! The *subject* is the container or the volumes that move. `source` describes and *fences* it (see below). Later it
//! either *releases* the subject, which then stays on this host, or *drops* it, which deletes it here. `target` checks
//! that this host can run the subject, and *stages* a copy that no request can see. Later it either *publishes* that
//! copy as a real container and volumes, or discards it.
//!
//! The caller copies the directory trees and decides the outcome. It must not run two steps of one move at a time.
//! Every step can be repeated, also after a crash.
//!
//! `<data-root>/container/move-<id>/` holds the move's record and, on the target, the staged writable layer and log. It
//! is next to the containers' directories so that publishing only has to rename.
//!
//! Invariant: from the moment that a record is on disk until the move ends, no request starts, changes or removes the
//! container or its volumes on this host. This restriction is called the fence.

mod refusals;
mod source;
mod target;

use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use shoal_fs::disk::reserve;
use shoal_fs::state_file::{self, unreadable};
use shoal_fs::sync_directory;
use shoal_network::HostNetworks;
use shoal_proto::model::{MoveId, MoveSubject};
use shoal_volume::{VolumeLock, Volumes};

use self::refusals::MoveChecks;
use crate::base::Base;
use crate::containers::Containers;
use crate::create::Creator;
use crate::fences::Fences;
use crate::files::Files;
use crate::gate::StartGate;
use crate::lifecycle::Lifecycle;
use crate::move_manifest::MoveRecord;
use crate::networking::Networking;
use crate::planner::Planner;
use crate::record::Roots;
use crate::rootfs::RootFilesystems;
use crate::stop::Stopper;
use crate::subsystems::Subsystems;
use crate::threads::Threads;
use crate::{ContainerError, ContainerSpec, MoveStage};

const DIRECTORY_PREFIX: &str = "move-";
const RECORD_FILE: &str = "move.json";
const LOG_DIRECTORY: &str = "log";
const WRITABLE_LAYER: &str = "upper";

/// This host's steps of all moves.
#[derive(Debug)]
pub struct Moves {
    checks: Arc<MoveChecks>,
    containers: Arc<Containers>,
    fences: Arc<Fences>,
    roots: Roots,
    volumes: Volumes,
    networks: HostNetworks,
    rootfs: Arc<RootFilesystems>,
    gate: Arc<StartGate>,
    threads: Threads,
    networking: Arc<Networking>,
    planner: Arc<Planner>,
    files: Arc<Files>,
    creator: Arc<Creator>,
    stopper: Arc<Stopper>,
    lifecycle: Arc<Lifecycle>,
}

impl Moves {
    pub(crate) fn new(
        base: &Base,
        subsystems: &Subsystems,
        creator: Arc<Creator>,
        stopper: Arc<Stopper>,
        lifecycle: Arc<Lifecycle>,
    ) -> Self {
        Self {
            checks: Arc::new(MoveChecks::new(base, subsystems)),
            containers: base.containers.clone(),
            fences: base.fences.clone(),
            roots: base.roots.clone(),
            volumes: base.volumes.clone(),
            networks: base.networks.clone(),
            rootfs: base.rootfs.clone(),
            gate: base.gate.clone(),
            threads: base.threads.clone(),
            networking: subsystems.networking.clone(),
            planner: subsystems.planner.clone(),
            files: subsystems.files.clone(),
            creator,
            stopper,
            lifecycle,
        }
    }

    /// The moves that have not ended on this host.
    #[must_use]
    pub fn list(&self) -> Vec<(MoveId, MoveSubject, MoveStage)> {
        self.fences.list()
    }

    /// Fails if this host lacks a bind source, a device or a driver that the spec names.
    pub async fn check_requirements(&self, spec: ContainerSpec) -> Result<(), ContainerError> {
        self.checks.check_requirements(spec).await
    }

    /// Lifts the fence, and starts the container that the move has stopped.
    async fn resume(&self, id: MoveId) -> Result<(), ContainerError> {
        let Some(container) = self.fences.stopped_by(id) else {
            return Ok(());
        };
        self.gate.check_not_shutting_down()?;
        self.volumes.unlock(id);
        let acquired = self.creator.acquire_remote_resources(&container).await;
        let _lock = self.containers.lock(&container).await;
        // A user may have stopped it while it waited for its resources.
        if self.fences.stopped_by(id).is_none() {
            return self.stopper.release_unused_resources(&container).await;
        }
        self.fences.lift_fence(id);
        match self.lifecycle.start_on_request(&container, acquired).await {
            // After a failed attempt, a user may have started it.
            Ok(()) | Err(ContainerError::Unchanged(_)) => Ok(()),
            // A removal, such as a prune, must not count as a start: the source would drop the only copy.
            Err(ContainerError::NotFound(_)) => Err(refusal("the container was removed before it could start")),
            Err(error) => {
                // Keep auto-removal from deleting the container after the failed start.
                if self.containers.spec(&container).is_some_and(|spec| spec.auto_remove) {
                    self.lifecycle.park(&container).await?;
                }
                Err(error)
            }
        }
    }

    /// Restores the fences and reservations of the moves that have a directory.
    pub(crate) fn load_moves(&self, moves: Vec<MoveId>) -> Result<(), ContainerError> {
        for id in moves {
            let path = self.move_path(id, RECORD_FILE);
            match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
                Ok(record) => self.enforce(id, &record)?,
                // The record was not written yet or is already deleted, so the directory holds only leftovers.
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.end_move(id)?,
                // Refuse to start: without its fence, the container could run on two hosts.
                Err(error) => {
                    let reason = unreadable(error, "delete it to abandon the move on this host");
                    return Err(ContainerError::file("read", path, reason));
                }
            }
        }
        Ok(())
    }

    /// Applies a record in memory: fences the container and locks its volumes. On the target, it also reserves the
    /// container's name. [`Self::end_move`] undoes this, also after a failure.
    fn enforce(&self, id: MoveId, record: &MoveRecord) -> Result<(), ContainerError> {
        self.fences.insert(id, record)?;
        let is_source = matches!(record.stage, MoveStage::Fenced { .. });
        if let Some(moved) = &record.manifest.container {
            let Some(container) = self.fences.fenced_by(id) else {
                // The container is published and awaits no start, so neither it nor its volumes are restricted.
                return Ok(());
            };
            let container_exists = self
                .containers
                .with_restart(&container, |restart| restart.is_fenced = true)
                .is_some();
            if !container_exists && !is_source {
                self.containers.reserve_name(&moved.spec.name, &container)?.keep();
            }
        }
        let lock = if is_source {
            VolumeLock::Fenced
        } else {
            VolumeLock::Reserved
        };
        for name in record.manifest.copied_volumes() {
            self.volumes.lock(id, name, lock)?;
        }
        Ok(())
    }

    fn save_move(&self, id: MoveId, record: &MoveRecord) -> Result<(), ContainerError> {
        let directory = self.roots.dir(&directory_name(id)).data;
        let path = self.move_path(id, RECORD_FILE);
        let save = || {
            reserve::create_directory(&directory)?;
            state_file::replace_essential(&path, &serde_json::to_vec(record)?)
        };
        save().map_err(|error| ContainerError::file("write", &path, error))?;
        self.sync_container_directory()
    }

    /// Deletes whatever is staged, then the record, and frees the names.
    fn end_move(&self, id: MoveId) -> Result<(), ContainerError> {
        self.volumes.discard_staged(id)?;
        self.rootfs.delete_files(&directory_name(id))?;
        self.sync_container_directory()?;
        // The move may have used the disk space that is reserved for essential writes.
        reserve::refill();
        self.volumes.unlock(id);
        self.fences.lift_fence(id);
        if let Some(record) = self.fences.remove(id)
            && let Some(container) = record.manifest.container_id()
            && let Some(moved) = &record.manifest.container
        {
            // Dropping a new reservation frees the name that `enforce` has kept reserved.
            drop(self.containers.reserve_name(&moved.spec.name, &container));
        }
        Ok(())
    }

    fn sync_container_directory(&self) -> Result<(), ContainerError> {
        let [parent, _exec_parent] = self.roots.parents();
        sync_directory(&parent).map_err(|error| ContainerError::file("sync", parent, error))
    }

    fn move_path(&self, id: MoveId, name: &str) -> PathBuf {
        self.roots.dir(&directory_name(id)).file(name)
    }
}

/// The name of a move's directory. The image store keeps the staged layer and its images under the same name.
fn directory_name(id: MoveId) -> String {
    format!("{DIRECTORY_PREFIX}{id}")
}

/// Returns the move's ID if `directory` is the name of a move's directory, and `None` if it is a container's.
pub(crate) fn move_of(directory: &str) -> Option<MoveId> {
    directory.strip_prefix(DIRECTORY_PREFIX)?.parse().ok()
}

/// Whether a file in a container's directory is part of its log, or the cursor of its collector.
fn is_log_file(container: &str, name: &str) -> bool {
    name == "shipped"
        || name
            .strip_prefix(container)
            .is_some_and(|rest| rest.starts_with("-json.log"))
}

fn refusal(reason: impl Into<String>) -> ContainerError {
    ContainerError::Conflict(reason.into())
}
