//! Finds the PostgreSQL servers of a running container.

use std::path::PathBuf;

use super::command::SERVER;
use crate::ps::list_processes;
use crate::{ContainerView, RunState};

/// Returns a link to the working directory of each of the container's server processes. That is the data directory,
/// once the server has read its configuration. Each link's text is a path in the container. Blocks.
pub(super) fn server_directories(view: &ContainerView) -> Vec<PathBuf> {
    let RunState::Running { pid, .. } = view.state else {
        return Vec::new();
    };
    let processes = list_processes(&view.record.id, pid).unwrap_or_default();
    let servers = processes.iter().filter(|process| process.name == SERVER);
    servers
        .map(|server| PathBuf::from(format!("/proc/{}/cwd", server.pid)))
        .collect()
}
