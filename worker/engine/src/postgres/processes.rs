//! Finds the PostgreSQL servers of a running container, without touching its file systems.

use std::fs;
use std::path::PathBuf;

use shoal_fs::mount_table::MountEntry;

use super::command::SERVER;
use super::locations::{Location, WritableDirectories};
use crate::ps::list_processes;
use crate::{ContainerView, RunState};

/// The data directory of a server.
pub(super) struct ServedDirectory {
    /// The path in the server's container.
    pub(super) path: PathBuf,
    pub(super) location: Location,
}

/// Returns the working directories of the container's server processes, as far as they are in writable mounts. A server
/// enters its data directory once it has read its configuration. `table` is the container's own. Blocks.
pub(super) fn served_directories(view: &ContainerView, table: &[MountEntry]) -> Vec<ServedDirectory> {
    let RunState::Running { pid, .. } = view.state else {
        return Vec::new();
    };
    let writable = WritableDirectories::of_running(table);
    let processes = list_processes(&view.record.id, pid).unwrap_or_default();
    let mut served = Vec::new();
    for server in processes.iter().filter(|process| process.name == SERVER) {
        if let Ok(path) = fs::read_link(format!("/proc/{}/cwd", server.pid))
            && let Some(location) = Location::of(&path, table)
            && writable.contain(&location)
        {
            served.push(ServedDirectory { path, location });
        }
    }
    served
}

/// Returns the name of the process's IPC namespace, or `None` if the process has exited.
pub(super) fn ipc_namespace(pid: i32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/ipc")).ok()
}
