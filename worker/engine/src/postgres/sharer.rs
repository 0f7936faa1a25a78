//! Finds out whether another container runs a PostgreSQL server, and on which directory.
//!
//! A check reads each container's processes at most once. A server may start at any moment, and two answers that
//! contradict each other could admit a second one.

use std::cell::OnceCell;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_proto::model::Timestamp;

use super::command::SERVER_NAMES;
use super::data_user::VERSION_FILE;
use crate::ps::{Process, list_processes};
use crate::{ContainerError, ContainerRecord, ContainerView, RunState};

/// A running or starting container that may use the same data as the one that is being checked.
pub(super) struct Sharer {
    pub(super) record: Arc<ContainerRecord>,
    state: RunState,
    server: OnceCell<Server>,
}

enum Server {
    Absent,
    /// The server has not entered its data directory yet, or the container's processes cannot be read.
    InUnknownDirectory,
    /// The data directory, as a path in the container.
    InDirectory(String),
}

impl Sharer {
    pub(super) fn new(view: ContainerView) -> Self {
        Self {
            record: view.record,
            state: view.state,
            server: OnceCell::new(),
        }
    }

    /// Returns `None` if the container is still being started.
    pub(super) fn started_at(&self) -> Option<Timestamp> {
        let RunState::Running { started_at, .. } = self.state else {
            return None;
        };
        Some(started_at)
    }

    /// Blocks at first.
    pub(super) fn runs_server(&self) -> bool {
        !matches!(self.server(), Server::Absent)
    }

    /// Blocks at first.
    pub(super) fn server_directory(&self) -> Option<&str> {
        match self.server() {
            Server::InDirectory(directory) => Some(directory),
            Server::Absent | Server::InUnknownDirectory => None,
        }
    }

    fn server(&self) -> &Server {
        self.server.get_or_init(|| self.find_server())
    }

    fn find_server(&self) -> Server {
        let RunState::Running { pid, .. } = self.state else {
            return Server::Absent;
        };
        let mut processes = match list_processes(&self.record.id, pid) {
            Ok(processes) => processes,
            Err(ContainerError::NotRunning(_)) => return Server::Absent,
            Err(_) => return Server::InUnknownDirectory,
        };
        processes.retain(|process| SERVER_NAMES.contains(&process.name.as_str()));
        if processes.is_empty() {
            return Server::Absent;
        }
        match processes.iter().find_map(data_directory) {
            Some(directory) => Server::InDirectory(directory),
            None => Server::InUnknownDirectory,
        }
    }
}

/// Returns the server's working directory, if that is a data directory. Until the server has read its configuration,
/// it is still in the directory of its start script.
fn data_directory(server: &Process) -> Option<String> {
    let link = PathBuf::from(format!("/proc/{}/cwd", server.pid));
    // The server changes its directory only once, so the link is read after the test.
    if !link.join(VERSION_FILE).exists() {
        return None;
    }
    fs::read_link(link).ok()?.into_os_string().into_string().ok()
}
