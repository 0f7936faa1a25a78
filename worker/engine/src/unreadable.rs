//! Containers whose record or stored spec cannot be read.
//!
//! Such a container keeps its processes, files, image, volumes and network endpoint, and every request for it fails
//! with an error that names the file. It returns when the file is repaired and the daemon restarts. Only `docker rm
//! --force` deletes it. If it has an owner, the owner still learns its state and can stop it, and so need not start a
//! second copy.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Deserialize;
use serde_json::Value;
use shoal_fs::state_file::unreadable;
use shoal_network::EndpointConfig;
use shoal_proto::model::{ContainerKey, container_id};
use shoal_runtime::state::Event;
use tokio::sync::watch;

use crate::engine::Inner;
use crate::networks::endpoints;
use crate::record::{ContainerDir, RECORD_FILE};
use crate::runtime_events::state_of;
use crate::stored::{SPEC_FILE, StoredSpec};
use crate::{ContainerError, Engine, ExitInfo, Notification, RunState};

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
    fn find(&self, reference: &str) -> Option<(String, ContainerError)> {
        let reference = reference.strip_prefix('/').unwrap_or(reference);
        let entries = self.lock();
        let mut matches = entries.iter().filter(|(id, entry)| {
            entry.name.as_deref() == Some(reference) || (!reference.is_empty() && id.starts_with(reference))
        });
        let (id, entry) = matches.next().filter(|_| matches.next().is_none())?;
        Some((id.clone(), entry.error()))
    }

    /// Replaces "no such container" with the real cause if the reference names an unreadable container.
    pub(crate) fn explain(&self, error: ContainerError) -> ContainerError {
        let ContainerError::NotFound(reference) = &error else { return error };
        self.find(reference).map_or(error, |(_, cause)| cause)
    }

    /// Fails if an unreadable container has this name.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), ContainerError> {
        match self.lock().iter().find(|(_, entry)| entry.name.as_deref() == Some(name)) {
            Some((id, _)) => Err(ContainerError::NameTaken { name: name.to_owned(), holder: id.clone() }),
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
        self.lock().iter().filter(|(_, entry)| !entry.state.borrow().is_finished()).map(|(id, _)| id.clone()).collect()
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

impl Engine {
    /// One message for each unreadable container, with the file, the cause and the remedy.
    #[must_use]
    pub fn unreadable(&self) -> Vec<String> {
        self.inner.unreadable.lock().values().map(|entry| entry.message.clone()).collect()
    }

    /// The IDs of the unreadable containers that have not exited.
    #[must_use]
    pub fn live_unreadable(&self) -> Vec<String> {
        self.inner.unreadable.live()
    }

    /// Tells the engine which keys have an owner, because an unreadable record cannot say so.
    pub fn claim_unreadable(&self, keys: impl IntoIterator<Item = ContainerKey>) {
        let mut entries = self.inner.unreadable.lock();
        for key in keys {
            if let Some(entry) = entries.get_mut(&container_id(key)) {
                entry.owner = Some(key);
            }
        }
    }

    /// Kills and deletes an unreadable container. Its anonymous volumes stay, because only the record lists them.
    /// Returns false if the reference is not to an unreadable container.
    pub async fn remove_unreadable(&self, reference: &str) -> Result<bool, ContainerError> {
        let Err(ContainerError::NotFound(_)) = self.inner.index.find(reference) else { return Ok(false) };
        let Some((id, _)) = self.inner.unreadable.find(reference) else { return Ok(false) };
        let _lock = self.lock(&id).await;
        let deleted = self.blocking(move |inner| {
            inner.delete_process(&id)?;
            inner.refresh_unreadable()?;
            inner.delete_files(&id)?;
            Ok(inner.unreadable.lock().remove(&id).filter(|entry| entry.owner.is_none()).map(|_| id))
        });
        // An owner removes the endpoint itself.
        if let Some(id) = deleted.await? {
            self.leave_networks(&id).await?;
        }
        Ok(true)
    }

    /// The ID, name and networks of each live unreadable container whose endpoint the engine created. If its spec cannot
    /// be read either, it keeps its interfaces and ports but has no DNS names.
    pub(crate) fn unreadable_endpoints(&self) -> Vec<(String, String, Vec<EndpointConfig>)> {
        let endpoint = |id: String| match StoredSpec::load(&self.inner.roots.dir(&id).file(SPEC_FILE)) {
            Ok(stored) => {
                let spec = stored?.spec;
                spec.has_endpoint().then(|| (id, spec.name.clone(), endpoints(&spec)))
            }
            Err(_) => Some((id.clone(), id, Vec::new())),
        };
        self.live_unreadable().into_iter().filter_map(endpoint).collect()
    }
}

impl Inner {
    pub(crate) fn add_unreadable(&self, id: &str, path: &Path, reason: impl Display, state: RunState) {
        let name = salvage_name(&self.roots.dir(id));
        let cause = unreadable(reason, &format!("delete the container with 'docker rm --force {id}'"));
        let message = format!(
            "container {} is unavailable until shoald restarts with a readable {}: {cause}",
            name.as_deref().unwrap_or(id),
            path.display()
        );
        tracing::error!("{message}");
        let entry = Entry { message, name, owner: None, state: watch::Sender::new(state) };
        self.unreadable.lock().insert(id.to_owned(), entry);
    }

    /// Notices when an unreadable container exits.
    pub(crate) fn observe_unreadable(&self, event: &Event) {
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
            let exit = match state_of(states.iter().find(|state| state.id.as_str() == id).cloned(), None) {
                RunState::Exited(exit) => exit,
                RunState::Lost => ExitInfo::unobserved(""),
                _ => continue,
            };
            let entry = self.unreadable.lock().get(&id).map(|entry| (entry.owner, entry.state.clone()));
            let Some((owner, state)) = entry else { continue };
            self.release_mounts(&id);
            if let Some(key) = owner {
                self.notify(key, Notification::Exited(exit.clone()));
            }
            state.send_replace(RunState::Exited(exit));
        }
        Ok(())
    }
}

/// Takes the container's name from whichever of its files is still valid JSON.
fn salvage_name(dir: &ContainerDir) -> Option<String> {
    [(RECORD_FILE, "/name"), (SPEC_FILE, "/spec/name")].into_iter().find_map(|(file, pointer)| {
        let bytes = fs::read(dir.file(file)).ok()?;
        let value = Value::deserialize(&mut serde_json::Deserializer::from_slice(&bytes)).ok()?;
        Some(value.pointer(pointer)?.as_str()?.to_owned())
    })
}
