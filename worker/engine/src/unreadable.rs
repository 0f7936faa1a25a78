//! The table of containers whose record or stored spec cannot be read. It owns their error messages, names and states.
//!
//! Such a container keeps its processes, files, image, volumes and network endpoint, and every request for it fails
//! with an error that names the file. It returns when the file is repaired and the daemon restarts. Only `docker rm
//! --force` deletes it. If it has an owner, the owner still learns its state and can stop it, and so need not start a
//! second copy.
//!
//! An owner is a caller of the engine that supervises its own containers, such as the agent. An unreadable record
//! cannot say whether it has an owner, so the owner claims its containers by their keys.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Deserialize;
use serde_json::Value;
use shoal_fs::state_file::unreadable;
use shoal_proto::model::{ContainerKey, container_id};
use tokio::sync::watch;

use crate::record::{ContainerDir, RECORD_FILE};
use crate::stored::SPEC_FILE;
use crate::{ContainerError, ExitInfo, RunState};

/// The unreadable containers, by ID.
#[derive(Debug, Default)]
pub(crate) struct UnreadableContainers(Mutex<BTreeMap<String, Entry>>);

#[derive(Debug)]
struct Entry {
    /// Names the file, the cause and the remedy.
    message: String,
    /// `None` if neither of its files has a usable name.
    name: Option<String>,
    /// `None` unless an owner has claimed the container.
    owner: Option<ContainerKey>,
    state: watch::Sender<RunState>,
}

impl UnreadableContainers {
    /// Finds an unreadable container by ID, name or unique ID prefix, and returns its ID and the error for requests.
    pub(crate) fn find(&self, reference: &str) -> Option<(String, ContainerError)> {
        let reference = reference.strip_prefix('/').unwrap_or(reference);
        let entries = self.lock();
        let mut matches = entries.iter().filter(|(id, entry)| {
            let is_name = entry.name.as_deref() == Some(reference);
            let is_id_prefix = !reference.is_empty() && id.starts_with(reference);
            is_name || is_id_prefix
        });
        let (id, entry) = matches.next()?;
        let is_ambiguous = matches.next().is_some();
        if is_ambiguous {
            return None;
        }
        Some((id.clone(), entry.error()))
    }

    /// Replaces "no such container" with the real cause if the reference names an unreadable container.
    pub(crate) fn explain(&self, error: ContainerError) -> ContainerError {
        let ContainerError::NotFound(reference) = &error else {
            return error;
        };
        self.find(reference).map_or(error, |(_, cause)| cause)
    }

    /// Fails if an unreadable container has this name.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), ContainerError> {
        match self
            .lock()
            .iter()
            .find(|(_, entry)| entry.name.as_deref() == Some(name))
        {
            Some((id, _)) => Err(ContainerError::NameTaken {
                name: name.to_owned(),
                holder: id.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Fails if creating a container with this ID would overwrite an unreadable one.
    pub(crate) fn check_id(&self, id: &str) -> Result<(), ContainerError> {
        self.lock().get(id).map_or(Ok(()), |entry| Err(entry.error()))
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        self.lock().contains_key(id)
    }

    pub(crate) fn watch(&self, id: &str) -> Option<watch::Receiver<RunState>> {
        self.lock().get(id).map(|entry| entry.state.subscribe())
    }

    /// Returns the ID, key and state of each unreadable container that an owner has claimed.
    pub(crate) fn claimed(&self) -> Vec<(String, ContainerKey, RunState)> {
        self.lock()
            .iter()
            .filter_map(|(id, entry)| Some((id.clone(), entry.owner?, entry.state.borrow().clone())))
            .collect()
    }

    /// Returns the IDs of the unreadable containers that have not exited.
    pub(crate) fn live(&self) -> Vec<String> {
        self.lock()
            .iter()
            .filter(|(_, entry)| !entry.state.borrow().is_finished())
            .map(|(id, _)| id.clone())
            .collect()
    }

    pub(crate) fn messages(&self) -> Vec<String> {
        self.lock().values().map(|entry| entry.message.clone()).collect()
    }

    /// Marks the unreadable containers with these keys as having an owner. Other keys are ignored.
    pub(crate) fn claim(&self, keys: impl IntoIterator<Item = ContainerKey>) {
        let mut entries = self.lock();
        for key in keys {
            if let Some(entry) = entries.get_mut(&container_id(key)) {
                entry.owner = Some(key);
            }
        }
    }

    /// Registers a container whose `file` cannot be read, and logs the error that requests for it will get.
    pub(crate) fn add(&self, id: &str, dir: &ContainerDir, file: &str, reason: impl Display, state: RunState) {
        let name = salvage_name(dir);
        let cause = unreadable(reason, &format!("delete the container with 'docker rm --force {id}'"));
        let message = format!(
            "container {} is unavailable until shoald restarts with a readable {}: {cause}",
            name.as_deref().unwrap_or(id),
            dir.file(file).display()
        );
        tracing::error!("{message}");
        let entry = Entry {
            message,
            name,
            owner: None,
            state: watch::Sender::new(state),
        };
        self.lock().insert(id.to_owned(), entry);
    }

    /// Publishes the container's exit to its watchers. It first calls `before_publishing` with the owner's key, so that
    /// the caller can clean up. That call may block, because the table is not locked during it.
    pub(crate) fn record_exit(&self, id: &str, exit: ExitInfo, before_publishing: impl FnOnce(Option<ContainerKey>)) {
        let entry = self.lock().get(id).map(|entry| (entry.owner, entry.state.clone()));
        let Some((owner, state)) = entry else { return };
        before_publishing(owner);
        state.send_replace(RunState::Exited(exit));
    }

    /// Forgets a container. Returns whether it existed and had no owner.
    pub(crate) fn remove(&self, id: &str) -> bool {
        self.lock().remove(id).is_some_and(|entry| entry.owner.is_none())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn error(&self) -> ContainerError {
        ContainerError::Unreadable(self.message.clone())
    }
}

/// Takes the container's name from whichever of its files is still valid JSON.
fn salvage_name(dir: &ContainerDir) -> Option<String> {
    [(RECORD_FILE, "/name"), (SPEC_FILE, "/spec/name")]
        .into_iter()
        .find_map(|(file, pointer)| {
            let bytes = fs::read(dir.file(file)).ok()?;
            let value = Value::deserialize(&mut serde_json::Deserializer::from_slice(&bytes)).ok()?;
            Some(value.pointer(pointer)?.as_str()?.to_owned())
        })
}
