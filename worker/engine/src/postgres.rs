//! Keeps a second PostgreSQL server from starting on a data directory that another container of this host uses.
//!
//! PostgreSQL's lock file holds a process ID, and its second defence is a System V memory segment. Neither means anything
//! in another container, so both servers start and overwrite each other's commits.
//!
//! Other programs may share the directory, as backup tools do. [`command`] distinguishes them from servers.
//! [`scripted`] finds a directory that only a start script knows.

mod command;
mod data_user;
mod scripted;
mod sharer;
mod shell;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::containers::Containers;
use crate::events::now;
use crate::limits::POSTGRES_START_MAX;
use crate::threads::Threads;
use crate::{ContainerError, ContainerRecord, ContainerView};
use command::named_directory;
use data_user::{DataUser, USUAL_DIRECTORIES, are_alike};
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

fn user_of(record: &ContainerRecord, directory: &str) -> Option<DataUser> {
    DataUser::of(&record.name, &record.config, &record.mounts, directory)
}

/// Returns the container as a user of the directory that its settings name, or of a usual one.
fn known_user(record: &ContainerRecord) -> Option<DataUser> {
    match named_directory(&record.config) {
        Some(directory) => user_of(record, &directory),
        None => USUAL_DIRECTORIES
            .iter()
            .find_map(|directory| user_of(record, directory)),
    }
}

/// Returns whether the container may use a directory that it shares with `other`, although its settings do not name
/// that one. A named directory without a database may be a link, or be overridden by a script or a configuration file.
/// It may also belong to a new server, so this is assumed only if the two are replicas or have the same command. Blocks
/// on the file system.
fn may_use_unnamed_directory(record: &ContainerRecord, other: &ContainerRecord) -> bool {
    if !scripted::share_mount(record, other) || known_user(record).is_some_and(|user| user.has_database()) {
        return false;
    }
    named_directory(&record.config).is_none() || are_alike(&record.config, &other.config)
}

/// Returns the starting container once for each directory that it may use. Blocks.
fn starting_users(record: &ContainerRecord, others: &[Sharer]) -> Vec<DataUser> {
    let suspects: Vec<&Sharer> = others
        .iter()
        .filter(|other| may_use_unnamed_directory(record, &other.record))
        .collect();
    let mut users = Vec::from_iter(known_user(record));
    for directory in scripted::of_starting(record, &suspects) {
        if let Some(mut user) = user_of(record, &directory) {
            user.location += &format!(" (assumed to be in {directory:?}, unless PGDATA names another directory)");
            users.push(user);
        }
    }
    users
}

/// Returns the other container once for each directory that it uses or may be about to use. Blocks.
fn sharing_users(sharer: &Sharer, starting: &ContainerRecord) -> Vec<DataUser> {
    let record = &sharer.record;
    let mut directories = scripted::candidates(record, &[starting]);
    // Without a database in a shared mount, its processes need not be read.
    if !directories.is_empty() {
        if let Some(directory) = sharer.server_directory() {
            directories = vec![directory.to_owned()];
        } else if !may_use_unnamed_directory(record, starting) {
            directories.clear();
        }
    }
    let found = directories.iter().filter_map(|directory| user_of(record, directory));
    known_user(record).into_iter().chain(found).collect()
}

/// Blocks on the file system.
fn check_alone(record: &ContainerRecord, others: Vec<ContainerView>) -> Result<(), ContainerError> {
    let others: Vec<Sharer> = others.into_iter().map(Sharer::new).collect();
    for user in starting_users(record, &others) {
        let mut sharers = Vec::new();
        for sharer in &others {
            let mut users = sharing_users(sharer, record).into_iter();
            if let Some(other) = users.find(|other| user.shares_directory_with(other)) {
                sharers.push((sharer, other));
            }
        }
        check_directory(&user, &sharers)?;
    }
    Ok(())
}

/// `sharers` can write to the directory of `user`.
fn check_directory(user: &DataUser, sharers: &[(&Sharer, DataUser)]) -> Result<(), ContainerError> {
    // While no server runs, a script may be about to start one. That counts only against a container like itself, so
    // that a backup tool does not keep the real server from starting.
    let may_be_starting = || {
        let has_server = sharers.iter().any(|(sharer, _)| sharer.runs_server());
        let is_other_program = sharers
            .iter()
            .any(|(sharer, other)| user.resembles(other) && has_long_run_without_server(sharer, other));
        !user.names_server() && !has_server && !is_other_program
    };
    for (sharer, other) in sharers {
        // A command that was mistaken for a server must not keep the real one down for good.
        let is_idle = || has_long_run_without_server(sharer, other) && !sharer.runs_server();
        if user.conflicts_with(other, || sharer.runs_server() || may_be_starting()) && !is_idle() {
            let verb = if sharer.runs_server() {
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

/// A container that restarts its server, or is about to exit, has no server either, but has started one.
fn has_long_run_without_server(sharer: &Sharer, user: &DataUser) -> bool {
    sharer.started_at().is_some_and(|started_at| {
        let age = now().since(started_at);
        age >= POSTGRES_START_MAX && user.has_no_start_within(age)
    })
}
