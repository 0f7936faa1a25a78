//! Tracks this host's moves in memory, with the fences that they put on containers. A move transfers a container or
//! volumes to another host. The `moves` module runs its steps and writes its record to disk.
//!
//! A fence keeps a container from being started, changed or removed: [`Fences::lock_unfenced`] fails for it. A
//! container belongs to at most one move.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_proto::model::{MoveId, MoveSubject};
use tokio::sync::OwnedMutexGuard;

use crate::containers::Containers;
use crate::move_manifest::MoveRecord;
use crate::{ContainerError, MoveStage};

#[derive(Debug)]
pub(crate) struct Fences {
    entries: Mutex<BTreeMap<MoveId, Entry>>,
    containers: Arc<Containers>,
}

#[derive(Debug)]
struct Entry {
    record: Arc<MoveRecord>,
    /// The ID of the container that moves; `None` if only volumes move.
    container: Option<String>,
    /// False once the container may run on this host. The entry itself stays until the move ends.
    is_fenced: bool,
}

impl Entry {
    /// Whether the move has stopped a running container, and has not started it on this host yet.
    fn awaits_start(&self) -> bool {
        matches!(
            self.record.stage,
            MoveStage::Fenced { was_running: true } | MoveStage::Published { awaits_start: true }
        )
    }
}

impl Fences {
    pub(crate) fn new(containers: Arc<Containers>) -> Self {
        Self {
            entries: Mutex::default(),
            containers,
        }
    }

    /// Fails if a move keeps the container from being started, changed or removed.
    pub(crate) fn check_unfenced(&self, container: &str) -> Result<(), ContainerError> {
        let fences = |entry: &Entry| entry.is_fenced && entry.container.as_deref() == Some(container);
        if self.entries().values().any(fences) {
            Err(moving_error(container))
        } else {
            Ok(())
        }
    }

    /// Whether a move has stopped the container and has yet to start it.
    pub(crate) fn has_stopped(&self, container: &str) -> bool {
        self.entries()
            .values()
            .any(|entry| entry.container.as_deref() == Some(container) && entry.awaits_start())
    }

    /// Ends the attempts of an aborted move to start the container again. The container must not be fenced.
    pub(crate) fn cancel_restart(&self, container: &str) {
        for entry in self
            .entries()
            .values_mut()
            .filter(|entry| entry.container.as_deref() == Some(container))
        {
            if let MoveStage::Fenced { was_running } = &mut Arc::make_mut(&mut entry.record).stage {
                *was_running = false;
            }
        }
    }

    pub(crate) fn get(&self, id: MoveId) -> Option<Arc<MoveRecord>> {
        self.entries().get(&id).map(|entry| Arc::clone(&entry.record))
    }

    /// Adds or replaces a record, unless another move has the same container.
    pub(crate) fn insert(&self, id: MoveId, record: &MoveRecord) -> Result<(), ContainerError> {
        let mut entries = self.entries();
        let container = record.manifest.container_id();
        if let Some(moved) = &container {
            let is_in_other_move = entries
                .iter()
                .any(|(other, entry)| *other != id && entry.container == container);
            if is_in_other_move {
                return Err(moving_error(moved));
            }
        }
        let is_fenced = record.stage != MoveStage::Published { awaits_start: false };
        entries.insert(
            id,
            Entry {
                record: Arc::new(record.clone()),
                container,
                is_fenced,
            },
        );
        Ok(())
    }

    /// The container that the move has stopped and has yet to start.
    pub(crate) fn stopped_by(&self, id: MoveId) -> Option<String> {
        self.entries()
            .get(&id)
            .filter(|entry| entry.awaits_start())?
            .container
            .clone()
    }

    /// The container that the move has fenced.
    pub(crate) fn fenced_by(&self, id: MoveId) -> Option<String> {
        self.entries()
            .get(&id)
            .filter(|entry| entry.is_fenced)?
            .container
            .clone()
    }

    pub(crate) fn remove(&self, id: MoveId) -> Option<Arc<MoveRecord>> {
        self.entries().remove(&id).map(|entry| entry.record)
    }

    pub(crate) fn list(&self) -> Vec<(MoveId, MoveSubject, MoveStage)> {
        let entries = self.entries();
        entries
            .iter()
            .map(|(id, entry)| (*id, entry.record.subject.clone(), entry.record.stage.clone()))
            .collect()
    }

    /// Takes the container's lock for a change. Fails if the container is fenced, because the move would lose the
    /// change.
    pub(crate) async fn lock_unfenced(&self, id: &str) -> Result<OwnedMutexGuard<()>, ContainerError> {
        let lock = self.containers.lock(id).await;
        self.check_unfenced(id)?;
        Ok(lock)
    }

    /// Lets the move's container run on this host. The move keeps its record.
    pub(crate) fn lift_fence(&self, id: MoveId) {
        let container = self.entries().get_mut(&id).and_then(|entry| {
            entry.is_fenced = false;
            entry.container.clone()
        });
        if let Some(container) = container {
            self.containers
                .with_restart(&container, |restart| restart.is_fenced = false);
        }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<MoveId, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn moving_error(container: &str) -> ContainerError {
    ContainerError::Conflict(format!(
        "container {container} is being moved to another node: wait for the move to end"
    ))
}
