//! This host's part in moving a container, or its volumes, to another host.
//!
//! `source` describes and fences the subject, and later releases or drops it. `target` checks that this host can run it,
//! stages the copy, and later publishes or discards it. The caller copies the directory trees and decides the outcome.
//! It must not run two steps of one move at a time. Every step can be repeated, also after a crash.
//!
//! `<data-root>/container/move-<id>/` holds the move's record and, on the target, the staged writable layer and log. It
//! is next to the containers' directories so that publishing only has to rename.
//!
//! Invariant: from the moment that a record is on disk until the move ends, no request starts, changes or removes the
//! container or its volumes on this host.

mod manifest;
mod refusals;
mod source;
mod target;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use shoal_fs::disk::reserve;
use shoal_fs::state_file::{self, unreadable};
use shoal_fs::sync_directory;
use shoal_proto::model::{MoveId, MoveSubject};
use shoal_volume::VolumeLock;
use tokio::sync::OwnedMutexGuard;

pub(crate) use self::manifest::MoveRecord;
pub use self::manifest::{FinalState, MoveContent, MoveManifest, MoveStage};
use crate::engine::Inner;
use crate::{ContainerError, Engine, Owner, RunState};

const DIRECTORY_PREFIX: &str = "move-";
const RECORD_FILE: &str = "move.json";
const LOG_DIRECTORY: &str = "log";
const WRITABLE_LAYER: &str = "upper";

/// The moves that have a record on this host.
#[derive(Debug, Default)]
pub(crate) struct Moves(Mutex<BTreeMap<MoveId, Entry>>);

#[derive(Debug)]
struct Entry {
    record: Arc<MoveRecord>,
    /// The ID of the container that moves.
    container: Option<String>,
    /// False once the container may run here. The record stays until it has been started.
    is_fenced: bool,
}

impl Entry {
    fn awaits_start(&self) -> bool {
        matches!(
            self.record.stage,
            MoveStage::Fenced { was_running: true } | MoveStage::Published { awaits_start: true }
        )
    }
}

impl Moves {
    /// Fails if a move keeps the container from being started, changed or removed.
    pub(crate) fn check_unfenced(&self, container: &str) -> Result<(), ContainerError> {
        let fences = |entry: &Entry| entry.is_fenced && entry.container.as_deref() == Some(container);
        if self.entries().values().any(fences) { Err(is_moving(container)) } else { Ok(()) }
    }

    /// Whether a move has stopped the container and has yet to start it.
    pub(crate) fn has_stopped(&self, container: &str) -> bool {
        self.entries().values().any(|entry| entry.container.as_deref() == Some(container) && entry.awaits_start())
    }

    /// Ends the attempts of an aborted move to start the container again. It must not be fenced.
    pub(crate) fn cancel_restart(&self, container: &str) {
        for entry in self.entries().values_mut().filter(|entry| entry.container.as_deref() == Some(container)) {
            if let MoveStage::Fenced { was_running } = &mut Arc::make_mut(&mut entry.record).stage {
                *was_running = false;
            }
        }
    }

    fn get(&self, id: MoveId) -> Option<Arc<MoveRecord>> {
        self.entries().get(&id).map(|entry| Arc::clone(&entry.record))
    }

    /// Adds or replaces a record, unless another move has the same container.
    fn insert(&self, id: MoveId, record: &MoveRecord) -> Result<(), ContainerError> {
        let (mut entries, container) = (self.entries(), record.manifest.container_id());
        if let Some(moved) = &container
            && entries.iter().any(|(other, entry)| *other != id && entry.container == container)
        {
            return Err(is_moving(moved));
        }
        let is_fenced = record.stage != MoveStage::Published { awaits_start: false };
        entries.insert(id, Entry { record: Arc::new(record.clone()), container, is_fenced });
        Ok(())
    }

    /// The container that the move has stopped and has yet to start.
    fn stopped_by(&self, id: MoveId) -> Option<String> {
        self.entries().get(&id).filter(|entry| entry.awaits_start())?.container.clone()
    }

    /// The container that the move has fenced.
    fn fenced_by(&self, id: MoveId) -> Option<String> {
        self.entries().get(&id).filter(|entry| entry.is_fenced)?.container.clone()
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<MoveId, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Engine {
    /// The moves that have not ended on this host.
    #[must_use]
    pub fn moves(&self) -> Vec<(MoveId, MoveSubject, MoveStage)> {
        let entries = self.inner.moves.entries();
        entries.iter().map(|(id, entry)| (*id, entry.record.subject.clone(), entry.record.stage.clone())).collect()
    }

    /// Takes the container's lock for a change that a move must not miss.
    pub(crate) async fn lock_unfenced(&self, id: &str) -> Result<OwnedMutexGuard<()>, ContainerError> {
        let lock = self.lock(id).await;
        self.inner.moves.check_unfenced(id).map(|()| lock)
    }

    /// Lifts the fence, and starts the container that the move has stopped.
    async fn resume(&self, id: MoveId) -> Result<(), ContainerError> {
        let Some(container) = self.inner.moves.stopped_by(id) else { return Ok(()) };
        self.check_not_shutting_down()?;
        self.inner.volumes.unlock(id);
        let acquired = self.acquire_remote_resources(&container).await;
        let _lock = self.lock(&container).await;
        // A user may have stopped it while it waited for its resources.
        if self.inner.moves.stopped_by(id).is_none() {
            return self.release_unused_resources(&container).await;
        }
        self.inner.lift_fence(id);
        match self.start_on_request(&container, acquired).await {
            // After a failed attempt, a user may have started it.
            Ok(()) | Err(ContainerError::Unchanged(_)) => Ok(()),
            // A removal, such as a prune, must not count as a start: the source would drop the only copy.
            Err(ContainerError::NotFound(_)) => Err(refusal("the container was removed before it could start")),
            Err(error) => {
                if self.spec(&container).is_some_and(|spec| spec.auto_remove) {
                    self.park(&container).await?;
                }
                Err(error)
            }
        }
    }

    /// Makes a stopped container look newly created, so that neither a restart policy nor auto-removal applies to it,
    /// also after a restart of the daemon. Requires the lock.
    async fn park(&self, id: &str) -> Result<(), ContainerError> {
        if !self.inner.index.get(id).is_some_and(|view| view.state.is_finished()) {
            return Ok(());
        }
        self.set_should_run(id, false).await?;
        let id = id.to_owned();
        self.blocking(move |inner| {
            inner.delete_process(&id)?;
            inner.index.transition(&id, RunState::is_finished, RunState::Created { pid: 0 });
            inner.update_record(&id, |record| record.owner = Owner::User { prepared: false })
        })
        .await
    }
}

impl Inner {
    /// Restores the fences and reservations of the moves that have a directory.
    pub(crate) fn load_moves(&self, moves: Vec<MoveId>) -> Result<(), ContainerError> {
        for id in moves {
            let path = self.move_path(id, RECORD_FILE);
            match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
                Ok(record) => self.enforce(id, &record)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.end_move(id)?,
                // Without its fence, a container could run on two hosts.
                Err(error) => {
                    let reason = unreadable(error, "delete it to abandon the move on this host");
                    return Err(ContainerError::file("read", path, reason));
                }
            }
        }
        Ok(())
    }

    /// Puts a record into force in memory. [`Self::end_move`] undoes it, also after a failure.
    fn enforce(&self, id: MoveId, record: &MoveRecord) -> Result<(), ContainerError> {
        self.moves.insert(id, record)?;
        let is_source = matches!(record.stage, MoveStage::Fenced { .. });
        if let Some(moved) = &record.manifest.container {
            let Some(container) = self.moves.fenced_by(id) else { return Ok(()) };
            let exists = self.index.with_entry(&container, |entry| entry.restart.is_fenced = true).is_some();
            if !exists && !is_source {
                self.index.reserve_name(&moved.spec.name, &container)?.keep();
            }
        }
        let lock = if is_source { VolumeLock::Fenced } else { VolumeLock::Reserved };
        record.manifest.copied_volumes().try_for_each(|name| Ok(self.volumes.lock(id, name, lock)?))
    }

    fn save_move(&self, id: MoveId, record: &MoveRecord) -> Result<(), ContainerError> {
        let (directory, path) = (self.roots.dir(&directory_name(id)).data, self.move_path(id, RECORD_FILE));
        let save = || {
            reserve::create_directory(&directory)?;
            state_file::replace_essential(&path, &serde_json::to_vec(record)?)
        };
        save().map_err(|error| ContainerError::file("write", &path, error))?;
        self.sync_container_directory()
    }

    fn lift_fence(&self, id: MoveId) {
        let container = self.moves.entries().get_mut(&id).and_then(|entry| {
            entry.is_fenced = false;
            entry.container.clone()
        });
        if let Some(container) = container {
            self.index.with_entry(&container, |entry| entry.restart.is_fenced = false);
        }
    }

    /// Deletes whatever is staged, then the record, and frees the names.
    fn end_move(&self, id: MoveId) -> Result<(), ContainerError> {
        self.volumes.discard_staged(id)?;
        self.delete_files(&directory_name(id))?;
        self.sync_container_directory()?;
        reserve::refill();
        self.volumes.unlock(id);
        self.lift_fence(id);
        let entry = self.moves.entries().remove(&id);
        if let Some(Entry { record, container: Some(container), .. }) = entry
            && let Some(moved) = &record.manifest.container
        {
            drop(self.index.reserve_name(&moved.spec.name, &container));
        }
        Ok(())
    }

    fn sync_container_directory(&self) -> Result<(), ContainerError> {
        let [parent, _] = self.roots.parents();
        sync_directory(&parent).map_err(|error| ContainerError::file("sync", parent, error))
    }

    fn move_path(&self, id: MoveId, name: &str) -> PathBuf {
        self.roots.dir(&directory_name(id)).file(name)
    }
}

/// Also the name under which the image store keeps the staged layer and its images.
fn directory_name(id: MoveId) -> String {
    format!("{DIRECTORY_PREFIX}{id}")
}

/// The move to which a directory among those of the containers belongs.
pub(crate) fn move_of(directory: &str) -> Option<MoveId> {
    directory.strip_prefix(DIRECTORY_PREFIX)?.parse().ok()
}

/// Whether a file in a container's directory is part of its log, or the cursor of its collector.
fn is_log_file(container: &str, name: &str) -> bool {
    name == "shipped" || name.strip_prefix(container).is_some_and(|rest| rest.starts_with("-json.log"))
}

fn is_moving(container: &str) -> ContainerError {
    ContainerError::Conflict(format!("container {container} is being moved to another node: wait for the move to end"))
}

fn refusal(reason: impl Into<String>) -> ContainerError {
    ContainerError::Conflict(reason.into())
}
