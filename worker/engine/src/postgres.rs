//! Keeps a second PostgreSQL server from starting on a data directory that another container of this host uses.
//!
//! PostgreSQL's lock file holds a process ID, and its second defence is a System V memory segment. Neither means anything
//! in another container, so both servers start and overwrite each other's commits.
//!
//! Other programs may share the directory, as backup tools do. [`data_user`] distinguishes them from servers.
//! [`scripted`] finds a directory that only a start script knows.

mod data_user;
mod scripted;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::containers::Containers;
use crate::ps::list_processes;
use crate::threads::Threads;
use crate::{ContainerError, ContainerRecord, ContainerView, RunState};
use data_user::{DataUser, SERVER, USUAL_DIRECTORIES};

#[derive(Debug)]
pub(crate) struct PostgresServers {
    containers: Arc<Containers>,
    threads: Threads,
    /// The IDs of the possible servers that are being started, and so do not count as running yet.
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
        let Some(user) = data_user(record) else {
            return self.check_scripted(record).await.map(|()| None);
        };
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
        self.threads.run(&(), move |()| check_alone(&user, &others)).await?;
        Ok(Some(claim))
    }

    async fn check_scripted(&self, record: &ContainerRecord) -> Result<(), ContainerError> {
        if !record.mounts.iter().any(|mount| mount.writable) {
            return Ok(());
        }
        let sharers = scripted::sharers(record, self.containers.all());
        if sharers.is_empty() {
            return Ok(());
        }
        let record = record.clone();
        self.threads
            .run(&(), move |()| scripted::check(&record, &sharers))
            .await
    }

    fn starting(&self) -> MutexGuard<'_, Vec<String>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn data_user(record: &ContainerRecord) -> Option<DataUser> {
    DataUser::of(&record.name, &record.config, &record.mounts, &USUAL_DIRECTORIES)
}

/// Blocks on the file system.
fn check_alone(user: &DataUser, others: &[ContainerView]) -> Result<(), ContainerError> {
    let mut sharers = Vec::new();
    for view in others {
        if let Some(other) = data_user(&view.record)
            && user.shares_directory_with(&other)
        {
            sharers.push((view, other));
        }
    }
    // While no server runs, a script may be about to start one. That counts only against a container like itself, so
    // that a backup tool does not keep the real server from starting.
    let may_be_starting = || !user.names_server() && !sharers.iter().any(|(view, _)| runs_server(view));
    for (view, other) in &sharers {
        if user.conflicts_with(other, || runs_server(view) || may_be_starting()) {
            return Err(ContainerError::DataInUse {
                location: user.location.clone(),
                holder: other.container.clone(),
            });
        }
    }
    Ok(())
}

/// A container whose processes cannot be read counts as a server.
fn runs_server(view: &ContainerView) -> bool {
    let RunState::Running { pid, .. } = view.state else {
        return false;
    };
    match list_processes(&view.record.id, pid) {
        Ok(processes) => processes.iter().any(|process| process.name == SERVER),
        Err(error) => !matches!(error, ContainerError::NotRunning(_)),
    }
}
