//! Containers whose record cannot be read.
//!
//! Such a container keeps its processes, files, image, volumes and network endpoint, and every request for it fails with
//! an error that names the file. It returns when the file is repaired and the daemon restarts. Only `docker rm --force`
//! deletes it. If it belongs to a task, the worker core still learns its state and can stop it, so that the managers do
//! not start a second copy while it runs.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Deserialize;
use serde_json::Value;
use shoal_fs::state_file::unreadable;
use shoal_proto::model::{TaskId, Timestamp};
use shoal_runtime::state::Event;
use shoal_worker_core::{Failure, FailureKind, Input, Saved};
use tokio::sync::watch;

use super::plan::container_id;
use super::record::{Folder, RECORD, STANDALONE_OPTIONS};
use super::store::{Inner, life_of};
use super::{ContainerEnd, ContainerError, ContainerLife, LocalContainers};
use crate::events::now;

/// The unreadable containers, by ID.
#[derive(Debug, Default)]
pub(super) struct UnreadableContainers(Mutex<BTreeMap<String, Entry>>);

#[derive(Debug)]
struct Entry {
    /// Names the file, the cause and the remedy.
    message: String,
    /// `None` if neither of its files has a usable name.
    name: Option<String>,
    /// `None` unless the container belongs to an assigned task.
    task: Option<TaskId>,
    life: watch::Sender<ContainerLife>,
}

impl UnreadableContainers {
    /// Finds one by ID, name or unique ID prefix, and returns its ID and the error for requests.
    fn find(&self, reference: &str) -> Option<(String, ContainerError)> {
        let reference = reference.strip_prefix('/').unwrap_or(reference);
        let entries = self.lock();
        let mut matches = entries.iter().filter(|(id, entry)| {
            entry.name.as_deref() == Some(reference) || (!reference.is_empty() && id.starts_with(reference))
        });
        let (id, entry) = matches.next().filter(|_| matches.next().is_none())?;
        Some((id.clone(), entry.error(id)))
    }

    /// Replaces "no such container" with the real cause if the reference is to an unreadable container.
    pub(super) fn explain(&self, error: ContainerError) -> ContainerError {
        let ContainerError::NotFound(reference) = &error else { return error };
        self.find(reference).map_or(error, |(_, cause)| cause)
    }

    /// Fails if an unreadable container has this name.
    pub(super) fn check_name(&self, name: &str) -> Result<(), ContainerError> {
        match self.lock().iter().find(|(_, entry)| entry.name.as_deref() == Some(name)) {
            Some((id, _)) => Err(ContainerError::NameTaken { name: name.to_owned(), holder: id.clone() }),
            None => Ok(()),
        }
    }

    /// Fails if creating the task's container would overwrite an unreadable one.
    pub(super) fn check_task(&self, task: TaskId) -> Result<(), Failure> {
        match self.lock().get(&container_id(task)) {
            Some(entry) => Err(Failure { message: entry.message.clone(), kind: FailureKind::Fatal }),
            None => Ok(()),
        }
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.lock().contains_key(id)
    }

    pub(super) fn watch(&self, id: &str) -> Option<watch::Receiver<ContainerLife>> {
        self.lock().get(id).map(|entry| entry.life.subscribe())
    }

    /// The ID, task and state of each one that belongs to a task.
    pub(super) fn tasks(&self) -> Vec<(String, TaskId, ContainerLife)> {
        self.lock()
            .iter()
            .filter_map(|(id, entry)| Some((id.clone(), entry.task?, entry.life.borrow().clone())))
            .collect()
    }

    /// The IDs of those that have not exited.
    pub(super) fn live(&self) -> Vec<String> {
        self.lock().iter().filter(|(_, entry)| !entry.life.borrow().is_over()).map(|(id, _)| id.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn error(&self, id: &str) -> ContainerError {
        ContainerError::Failed { container: id.to_owned(), reason: self.message.clone() }
    }
}

impl LocalContainers {
    /// One message for each unreadable container, with the file, the cause and the remedy.
    #[must_use]
    pub fn unreadable(&self) -> Vec<String> {
        self.inner.unreadable.lock().values().map(|entry| entry.message.clone()).collect()
    }

    /// The IDs of the unreadable containers that have not exited.
    pub(crate) fn live_unreadable(&self) -> Vec<String> {
        self.inner.unreadable.live()
    }

    /// Makes a container unavailable because one of its other files cannot be read.
    pub(crate) fn mark_unreadable(&self, id: &str, path: &Path, reason: impl Display) {
        let Some(view) = self.inner.registry.get(id) else { return };
        self.inner.add_unreadable(id, path, reason, view.life);
        self.inner.registry.remove(id);
    }

    /// Matches unreadable containers to assigned tasks. A container's ID is derived from its task's ID.
    pub(crate) fn match_unreadable_to_tasks(&self, saved: &Saved) {
        let mut entries = self.inner.unreadable.lock();
        for task in saved.assignments.iter().flat_map(|set| set.tasks.keys()) {
            if let Some(entry) = entries.get_mut(&container_id(*task)) {
                entry.task = Some(*task);
            }
        }
    }

    /// Kills and deletes an unreadable container, and returns its ID. Its anonymous volumes stay, because only the
    /// record lists them. Returns `None` if the reference is not to an unreadable container.
    pub(crate) async fn remove_unreadable(&self, reference: &str) -> Result<Option<String>, ContainerError> {
        let Err(ContainerError::NotFound(_)) = self.inner.registry.find(reference) else { return Ok(None) };
        let Some((id, _)) = self.inner.unreadable.find(reference) else { return Ok(None) };
        self.blocking(move |inner| {
            inner.delete_kept(&id)?;
            inner.refresh_unreadable()?;
            inner.discard(&id)?;
            inner.unreadable.lock().remove(&id);
            Ok(Some(id))
        })
        .await
    }
}

impl Inner {
    pub(super) fn add_unreadable(&self, id: &str, path: &Path, reason: impl Display, life: ContainerLife) {
        let name = salvage_name(&self.roots.folder(id));
        let cause = unreadable(reason, &format!("delete the container with 'docker rm --force {id}'"));
        let message = format!(
            "container {} is unavailable until shoald restarts with a readable {}: {cause}",
            name.as_deref().unwrap_or(id),
            path.display()
        );
        tracing::error!("{message}");
        let entry = Entry { message, name, task: None, life: watch::Sender::new(life) };
        self.unreadable.lock().insert(id.to_owned(), entry);
    }

    /// Notices when an unreadable container exits.
    pub(super) fn observe_unreadable(&self, event: &Event) {
        let is_relevant = match event {
            Event::Exited { id, .. } => self.unreadable.contains(id.as_str()),
            event => matches!(event, Event::Lagged),
        };
        if is_relevant && let Err(error) = self.refresh_unreadable() {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to get the state of unreadable containers"
            );
        }
    }

    fn refresh_unreadable(&self) -> Result<(), ContainerError> {
        let live = self.unreadable.live();
        if live.is_empty() {
            return Ok(());
        }
        let states = self.keeper.list()?;
        for id in live {
            let end = match life_of(states.iter().find(|state| state.id.as_str() == id).cloned(), None) {
                ContainerLife::Exited(end) => end,
                ContainerLife::Lost => unknown_exit(),
                _ => continue,
            };
            let entry = self.unreadable.lock().get(&id).map(|entry| (entry.task, entry.life.clone()));
            let Some((task, life)) = entry else { continue };
            self.release(&id);
            if let Some(task) = task {
                self.tell(Input::ContainerExited { task, exit: end.exit() });
            }
            life.send_replace(ContainerLife::Exited(end));
        }
        Ok(())
    }
}

fn unknown_exit() -> ContainerEnd {
    let (started_at, finished_at) = (Timestamp::default(), now());
    ContainerEnd { code: 255, signal: None, oom_killed: false, started_at, finished_at, error: String::new() }
}

/// Takes the container's name from whichever of its files is still valid JSON.
fn salvage_name(folder: &Folder) -> Option<String> {
    [(RECORD, "/name"), (STANDALONE_OPTIONS, "/spec/name")].into_iter().find_map(|(file, pointer)| {
        let bytes = fs::read(folder.file(file)).ok()?;
        let value = Value::deserialize(&mut serde_json::Deserializer::from_slice(&bytes)).ok()?;
        Some(value.pointer(pointer)?.as_str()?.to_owned())
    })
}
