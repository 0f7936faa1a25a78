//! Keeps a second PostgreSQL server from starting on a data directory that another container of this host uses.
//!
//! PostgreSQL's lock file holds a process ID, and its second defence is a System V memory segment. Neither means anything
//! in another container, so both servers start and overwrite each other's commits.
//!
//! Other programs may share the directory, as backup tools do. [`data_user`] distinguishes them from servers.
//! [`scripted`] finds a directory that only a start script knows.

mod data_user;
mod scripted;
mod sharer;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::containers::Containers;
use crate::threads::Threads;
use crate::{ContainerError, ContainerRecord, ContainerView};
use data_user::{DataUser, USUAL_DIRECTORIES};
use sharer::Sharer;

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
        if scripted::written_mounts(record).next().is_none() {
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
        // A known directory may also be reached through another mount.
        let has_known_directory = known_user(record).is_some();
        others.retain(|view| has_known_directory || scripted::share_mount(record, &view.record));
        if !others.is_empty() {
            let record = record.clone();
            self.threads.run(&(), move |()| check_alone(&record, others)).await?;
        }
        Ok(Some(claim))
    }

    fn starting(&self) -> MutexGuard<'_, Vec<String>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the container as a user of the directory that its settings name, or of a usual one.
fn known_user(record: &ContainerRecord) -> Option<DataUser> {
    DataUser::of(&record.name, &record.config, &record.mounts, &USUAL_DIRECTORIES)
}

/// Returns the container once for each directory that it may use. `search` is called only if its settings name none.
fn data_users(record: &ContainerRecord, search: impl FnOnce() -> Vec<String>) -> Vec<DataUser> {
    if let Some(user) = known_user(record) {
        return vec![user];
    }
    let user_of = |directory: &String| {
        let mut user = DataUser::of(&record.name, &record.config, &record.mounts, &[directory])?;
        user.location += &format!(" (directory {directory:?}; set PGDATA if this container uses another)");
        Some(user)
    };
    search().iter().filter_map(user_of).collect()
}

/// Blocks on the file system.
fn check_alone(record: &ContainerRecord, others: Vec<ContainerView>) -> Result<(), ContainerError> {
    let others: Vec<Sharer> = others.into_iter().map(Sharer::new).collect();
    for user in data_users(record, || scripted::of_starting(record, &others)) {
        let mut sharers = Vec::new();
        for sharer in &others {
            let users = data_users(&sharer.record, || scripted::of_sharer(sharer, record)).into_iter();
            sharers.extend(
                users
                    .filter(|other| user.shares_directory_with(other))
                    .map(|other| (sharer, other)),
            );
        }
        check_directory(&user, &sharers)?;
    }
    Ok(())
}

/// `sharers` can write to the directory of `user`.
fn check_directory(user: &DataUser, sharers: &[(&Sharer, DataUser)]) -> Result<(), ContainerError> {
    // While no server runs, a script may be about to start one. That counts only against a container like itself, so
    // that a backup tool does not keep the real server from starting.
    let may_be_starting = || !user.names_server() && !sharers.iter().any(|(sharer, _)| sharer.runs_server());
    for (sharer, other) in sharers {
        if user.conflicts_with(other, || sharer.runs_server() || may_be_starting()) {
            let verb = if other.names_server() || sharer.runs_server() {
                "already runs"
            } else {
                "may be about to start"
            };
            let conflict = format!(
                "container {} {verb} PostgreSQL on the data in {}",
                other.container, user.location
            );
            return Err(ContainerError::DataInUse { conflict });
        }
    }
    Ok(())
}
