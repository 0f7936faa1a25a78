//! Refuses to start a container that is certain to run a second PostgreSQL server on a data directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::command::{data_directories, is_server};
use super::paths::{is_same_directory, on_host, writes_to_host};
use super::processes::server_directories;
use crate::containers::Containers;
use crate::threads::Threads;
use crate::{ContainerError, ContainerRecord, ContainerView};

/// `initdb` writes this file into the data directory.
const VERSION_FILE: &str = "PG_VERSION";

/// Docker's labels on the container of a service's task.
const SERVICE_LABEL: &str = "com.docker.swarm.service.id";
const TASK_NAME_LABEL: &str = "com.docker.swarm.task.name";

#[derive(Debug)]
pub(crate) struct PostgresServers {
    containers: Arc<Containers>,
    threads: Threads,
    /// The IDs of the containers with writable mounts that are being started, and so do not count as running yet.
    starting: Mutex<Vec<String>>,
}

/// Counts a server as running until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim<'a> {
    servers: &'a PostgresServers,
    id: String,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.servers.starting().retain(|id| *id != self.id);
    }
}

impl PostgresServers {
    pub(crate) fn new(containers: Arc<Containers>, threads: Threads) -> Self {
        Self {
            containers,
            threads,
            starting: Mutex::default(),
        }
    }

    /// Fails if the container is a server whose data another server uses. Otherwise the caller must keep the result
    /// until the container runs, or its start has failed. Requires the container's lock.
    pub(crate) async fn claim(&self, record: &ContainerRecord) -> Result<Option<Claim<'_>>, ContainerError> {
        if !record.mounts.iter().any(writes_to_host) {
            return Ok(None);
        }
        // Of two servers that start at once, only the later one sees the other, so exactly one is refused.
        let earlier = {
            let mut starting = self.starting();
            let earlier = starting.clone();
            starting.push(record.id.clone());
            earlier
        };
        let claim = Claim {
            servers: self,
            id: record.id.clone(),
        };
        let mut others = self.containers.all();
        others.retain(|view| view.state.is_running() || earlier.contains(&view.record.id));
        others.retain(|view| may_conflict(record, &view.record));
        if !others.is_empty() {
            let record = record.clone();
            let check = move |(): &()| others.iter().try_for_each(|other| check_against(&record, other));
            self.threads.run(&(), check).await?;
        }
        Ok(Some(claim))
    }

    fn starting(&self) -> MutexGuard<'_, Vec<String>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A data directory in a writable mount.
struct DataDirectory {
    /// The name of the volume or the mount's path on the host, for messages.
    location: String,
    on_host: PathBuf,
}

impl DataDirectory {
    /// `path` is a path in the container.
    fn of(record: &ContainerRecord, path: &Path) -> Option<Self> {
        let (mount, on_host) = on_host(path, &record.mounts)?;
        let location = match &mount.name {
            Some(volume) => format!("volume {volume}"),
            None => mount.source.display().to_string(),
        };
        mount.writable.then_some(Self { location, on_host })
    }

    fn from_settings(record: &ContainerRecord) -> Option<Self> {
        let paths = data_directories(&record.config);
        paths.iter().find_map(|path| Self::of(record, path))
    }
}

/// Rules out most pairs without I/O. Another task of a service, or a container with the same command, runs a server if
/// the first does.
fn may_conflict(new: &ContainerRecord, other: &ContainerRecord) -> bool {
    let would_repeat_server = is_server(&new.config) || have_same_service(new, other) || new.command == other.command;
    let has_data = DataDirectory::from_settings(new).is_some() && other.mounts.iter().any(writes_to_host);
    is_replacement(new, other) || (would_repeat_server && has_data)
}

/// Blocks.
fn check_against(new: &ContainerRecord, other: &ContainerView) -> Result<(), ContainerError> {
    let server_path = directory_of_running_server(other);
    let used = match &server_path {
        Some(path) => DataDirectory::of(&other.record, path),
        None if is_server(&other.record.config) => DataDirectory::from_settings(&other.record),
        None => None,
    };
    let wanted = match &server_path {
        // Whatever chose the directory of the old task will choose it again.
        Some(path) if is_replacement(new, &other.record) && !is_server(&new.config) => DataDirectory::of(new, path),
        Some(_) | None => DataDirectory::from_settings(new),
    };
    let (Some(used), Some(wanted)) = (used, wanted) else {
        return Ok(());
    };
    if !is_same_directory(&used.on_host, &wanted.on_host) {
        return Ok(());
    }
    let conflict = format!(
        "container {} already runs PostgreSQL on the data in {}",
        other.record.name, wanted.location
    );
    Err(ContainerError::DataInUse { conflict })
}

/// Returns the data directory of the container's server, as a path in the container. Blocks.
fn directory_of_running_server(view: &ContainerView) -> Option<PathBuf> {
    let mut links = server_directories(view).into_iter();
    fs::read_link(links.find(|link| link.join(VERSION_FILE).exists())?).ok()
}

fn is_replacement(new: &ContainerRecord, old: &ContainerRecord) -> bool {
    have_same_service(new, old) && slot_of(new) == slot_of(old)
}

/// A one-off task has no service of its own.
fn have_same_service(one: &ContainerRecord, other: &ContainerRecord) -> bool {
    let service = one.config.labels.get(SERVICE_LABEL);
    service.is_some() && service == other.config.labels.get(SERVICE_LABEL)
}

/// Returns a task's name without its ID.
fn slot_of(record: &ContainerRecord) -> Option<&str> {
    let (slot, _) = record.config.labels.get(TASK_NAME_LABEL)?.rsplit_once('.')?;
    Some(slot)
}
