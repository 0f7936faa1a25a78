//! Finds the data directories that are in no setting, because a start script chooses them. A server leaves a file in
//! its directory, which is still there while it restarts.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use crate::limits::{POSTGRES_SEARCH_DEPTH, POSTGRES_SEARCH_ENTRIES};
use crate::{ContainerRecord, MountPoint};

/// The server writes this file at each start, and keeps it when it stops. A base backup lacks it.
const OPTIONS_FILE: &str = "postmaster.opts";

/// Returns whether both containers write to one volume or host path.
pub(super) fn share_mount(one: &ContainerRecord, other: &ContainerRecord) -> bool {
    written_mounts(one).any(|mount| writes_to(other, mount))
}

/// Returns the directories, as paths in the container, on which its script may start a server. `others` are the
/// containers that share a mount with it. Blocks on the file system.
pub(super) fn directories(record: &ContainerRecord, others: &[&ContainerRecord]) -> Vec<String> {
    let mut found = Vec::new();
    for mount in written_mounts(record) {
        if others.iter().any(|other| writes_to(other, mount)) {
            let paths = search(&mount.source)
                .into_iter()
                .map(|path| Path::new(&mount.target).join(path));
            found.extend(paths.map(|path| path.to_string_lossy().into_owned()));
        }
    }
    // One script may give each container its own directory, by a variable, an argument or the host name.
    if found.iter().any(|directory| has_name_of(record, directory)) {
        found.retain(|directory| has_name_of(record, directory));
    } else {
        found.retain(|directory| !others.iter().any(|other| has_name_of(other, directory)));
    }
    found
}

/// A tmpfs has no path on the host.
pub(super) fn written_mounts(record: &ContainerRecord) -> impl Iterator<Item = &MountPoint> {
    let mounts = record.mounts.iter();
    mounts.filter(|mount| mount.writable && !mount.source.as_os_str().is_empty())
}

fn writes_to(record: &ContainerRecord, mount: &MountPoint) -> bool {
    written_mounts(record).any(|own| own.source == mount.source)
}

/// Returns the directories near the top of `root` in which a server has run, relative to it. It follows no link to a
/// directory.
fn search(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut queue = VecDeque::from([PathBuf::new()]);
    let mut entries_left = POSTGRES_SEARCH_ENTRIES;
    while let Some(directory) = queue.pop_front() {
        let on_host = root.join(&directory);
        if on_host.join(OPTIONS_FILE).symlink_metadata().is_ok() {
            found.push(directory);
            continue;
        }
        if directory.components().count() == POSTGRES_SEARCH_DEPTH {
            continue;
        }
        for entry in fs::read_dir(on_host).into_iter().flatten().flatten().take(entries_left) {
            entries_left -= 1;
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                queue.push_back(directory.join(entry.file_name()));
            }
        }
    }
    found
}

/// Returns whether the directory's name is the container's host name, or a word of its variables or arguments.
fn has_name_of(record: &ContainerRecord, directory: &str) -> bool {
    let name = directory.rsplit('/').next().unwrap_or_default();
    let settings = record
        .config
        .env
        .iter()
        .chain(&record.command)
        .chain([&record.hostname]);
    let mut words = settings.flat_map(|setting| setting.split(['=', '/', ' ']));
    !name.is_empty() && words.any(|word| word == name)
}
