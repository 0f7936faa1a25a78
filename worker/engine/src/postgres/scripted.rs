//! Finds a second server whose data directory is in no setting, because a start script chooses it. The running server
//! shows that directory: it is its working directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::data_user::{DataUser, SERVER};
use crate::ps::list_processes;
use crate::{ContainerError, ContainerRecord, ContainerView, RunState};

/// Returns the running containers that write to one of this container's mounts. Of those with equal commands it
/// returns only one, because each costs a look at all processes.
pub(super) fn sharers(record: &ContainerRecord, mut containers: Vec<ContainerView>) -> Vec<ContainerView> {
    let own: Vec<&Path> = written_paths(record).collect();
    let mut commands = BTreeSet::new();
    containers.retain(|view| {
        let shares_mount = view.state.is_running() && written_paths(&view.record).any(|path| own.contains(&path));
        shares_mount && commands.insert(view.record.command.clone())
    });
    containers
}

/// Fails if the container would start a server in the directory of one that a sharer runs. Blocks.
pub(super) fn check(record: &ContainerRecord, sharers: &[ContainerView]) -> Result<(), ContainerError> {
    for view in sharers {
        let Some(directory) = server_directory(view) else {
            continue;
        };
        // One script may give each container its own directory, by a variable, an argument or the host name.
        if has_name_of(&view.record, &directory) && !has_name_of(record, &directory) {
            continue;
        }
        let user_of =
            |record: &ContainerRecord| DataUser::of(&record.name, &record.config, &record.mounts, &[&directory]);
        if let Some(user) = user_of(record)
            && let Some(running) = user_of(&view.record)
            && user.conflicts_with(&running, || true)
        {
            return Err(ContainerError::DataInUse {
                location: user.location,
                holder: running.container,
            });
        }
    }
    Ok(())
}

/// Returns the host's paths of the writable mounts. A tmpfs has none.
fn written_paths(record: &ContainerRecord) -> impl Iterator<Item = &Path> {
    let writable = record.mounts.iter().filter(|mount| mount.writable);
    writable
        .map(|mount| mount.source.as_path())
        .filter(|path| !path.as_os_str().is_empty())
}

/// Returns the data directory of the container's server, as a path in that container.
fn server_directory(view: &ContainerView) -> Option<String> {
    let RunState::Running { pid, .. } = view.state else {
        return None;
    };
    let processes = list_processes(&view.record.id, pid).ok()?;
    let mut servers = processes.iter().filter(|process| process.name == SERVER);
    let directory = servers.find_map(|server| fs::read_link(format!("/proc/{}/cwd", server.pid)).ok())?;
    directory.into_os_string().into_string().ok()
}

/// Returns whether the directory's name has the container's host name, or is a word of its variables or arguments.
fn has_name_of(record: &ContainerRecord, directory: &str) -> bool {
    let name = directory.rsplit('/').next().unwrap_or_default();
    let mut settings = record.config.env.iter().chain(&record.command);
    name.contains(&record.hostname) || settings.any(|setting| setting.split(['=', '/', ' ']).any(|word| word == name))
}
