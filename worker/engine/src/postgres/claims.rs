//! Refuses to start a container that is certain to run a second PostgreSQL server on a data directory.
//!
//! It touches only the new container's file systems, so that one that hangs blocks no other database.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_fs::mount_table;

use super::command::{data_directories, is_server};
use super::locations::{Location, mount_table_of};
use super::processes::served_directories;
use crate::containers::Containers;
use crate::host_paths::{on_host, writes_to_host};
use crate::threads::Threads;
use crate::{ContainerError, ContainerRecord, ContainerView, RunState};

/// Docker's labels on the container of a service's task.
const SERVICE_LABEL: &str = "com.docker.swarm.service.id";
const TASK_NAME_LABEL: &str = "com.docker.swarm.task.name";

#[derive(Debug)]
pub(crate) struct PostgresServers {
    containers: Arc<Containers>,
    threads: Threads,
    starting: Mutex<Vec<Starting>>,
}

/// A server that is being started, and so does not count as running yet.
#[derive(Debug, Clone)]
struct Starting {
    id: String,
    name: String,
    data: Location,
}

/// Counts a server as running until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim<'a> {
    servers: &'a PostgresServers,
    id: String,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.servers.starting().retain(|server| server.id != self.id);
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
        let claim = self.claim_among_starting(record).await?;
        let mut others = self.containers.all();
        others.retain(|view| view.state.is_running() && may_conflict(record, &view.record));
        if !others.is_empty() {
            let record = record.clone();
            let check = move |(): &()| others.iter().try_for_each(|other| check_against(&record, other));
            self.threads.run(&(), check).await?;
        }
        Ok(claim)
    }

    /// Of two servers that start at once, only the later one sees the other, so exactly one is refused.
    async fn claim_among_starting(&self, record: &ContainerRecord) -> Result<Option<Claim<'_>>, ContainerError> {
        if !is_server(&record.config) {
            return Ok(None);
        }
        let Some(wanted) = DataDirectory::from_settings(record) else {
            return Ok(None);
        };
        let locate = {
            let wanted = wanted.clone();
            move |(): &()| Ok::<_, ContainerError>(wanted.locate())
        };
        let Some(data) = self.threads.run(&(), locate).await? else {
            return Ok(None);
        };
        let mut starting = self.starting();
        if let Some(earlier) = starting.iter().find(|server| server.data == data) {
            return Err(wanted.in_use_by(&earlier.name));
        }
        starting.push(Starting {
            id: record.id.clone(),
            name: record.name.clone(),
            data,
        });
        Ok(Some(Claim {
            servers: self,
            id: record.id.clone(),
        }))
    }

    fn starting(&self) -> MutexGuard<'_, Vec<Starting>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A data directory in a writable mount.
#[derive(Clone)]
struct DataDirectory {
    /// The name of the volume or the mount's path on the host, for messages.
    description: String,
    on_host: PathBuf,
}

impl DataDirectory {
    /// `path` is a path in the container.
    fn of(record: &ContainerRecord, path: &Path) -> Option<Self> {
        let (mount, on_host) = on_host(path, &record.mounts)?;
        let description = match &mount.name {
            Some(volume) => format!("volume {volume}"),
            None => mount.source.display().to_string(),
        };
        mount.writable.then_some(Self { description, on_host })
    }

    fn from_settings(record: &ContainerRecord) -> Option<Self> {
        let paths = data_directories(&record.config);
        paths.iter().find_map(|path| Self::of(record, path))
    }

    /// Blocks.
    fn locate(&self) -> Option<Location> {
        Location::of_host_path(&self.on_host, &mount_table::read().ok()?)
    }

    fn in_use_by(&self, container: &str) -> ContainerError {
        let conflict = format!(
            "container {container} already runs PostgreSQL on the data in {}",
            self.description
        );
        ContainerError::DataInUse { conflict }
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
    let RunState::Running { pid, .. } = other.state else {
        return Ok(());
    };
    let table = mount_table_of(pid);
    let served = served_directories(other, &table);
    let mut used: Vec<Location> = served.iter().map(|data| data.location.clone()).collect();
    // Its entry point may still be creating the database.
    if served.is_empty() && is_server(&other.record.config) {
        let named = data_directories(&other.record.config);
        used.extend(named.iter().filter_map(|path| Location::of(path, &table)));
    }
    let names_other_data =
        is_server(&new.config) && data_directories(&new.config) != data_directories(&other.record.config);
    let wanted = match served.first() {
        // Whatever chose the directory of the old task will choose it again.
        Some(data) if is_replacement(new, &other.record) && !names_other_data => DataDirectory::of(new, &data.path),
        Some(_) | None => DataDirectory::from_settings(new),
    };
    if let Some(wanted) = wanted
        && wanted.locate().is_some_and(|location| used.contains(&location))
    {
        return Err(wanted.in_use_by(&other.record.name));
    }
    Ok(())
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
