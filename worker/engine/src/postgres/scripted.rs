//! Finds the data directories that are in no setting, because a start script chooses them. A server leaves a file in
//! its directory, which is still there while it restarts.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use super::data_user::OPTIONS_FILE;
use super::sharer::Sharer;
use crate::limits::{POSTGRES_SEARCH_DEPTH, POSTGRES_SEARCH_ENTRIES};
use crate::{ContainerRecord, MountPoint};

/// Docker's label on the container of a service's task.
const TASK_NAME_LABEL: &str = "com.docker.swarm.task.name";

/// Returns whether both containers write to one volume or host path, or one of them to a part of the other's.
pub(super) fn share_mount(one: &ContainerRecord, other: &ContainerRecord) -> bool {
    written_mounts(one).any(|mount| writes_to(other, mount))
}

/// Returns the directories, as paths in the container, on which the script of a starting container may start a server.
/// `sharers` are the other containers on its mounts. Blocks.
pub(super) fn of_starting(record: &ContainerRecord, sharers: &[&Sharer]) -> Vec<String> {
    let records: Vec<&ContainerRecord> = sharers.iter().map(|sharer| &*sharer.record).collect();
    let mut directories = candidates(record, &records);
    directories.retain(|directory| {
        let mut owners = sharers
            .iter()
            .filter(|sharer| is_given_only_to(&sharer.record, record, directory));
        !owners.any(|owner| owner.server_directory() == Some(directory))
    });
    directories
}

/// Returns the data directories in the mounts that the container shares with the others. If its settings name some of
/// them, it returns only those. Blocks.
pub(super) fn candidates(record: &ContainerRecord, others: &[&ContainerRecord]) -> Vec<String> {
    let mut found = Vec::new();
    for mount in written_mounts(record) {
        if others.iter().any(|other| writes_to(other, mount)) {
            for path in search(&mount.source) {
                let in_container: PathBuf = Path::new(&mount.target).join(path).components().collect();
                found.push(in_container.to_string_lossy().into_owned());
            }
        }
    }
    let is_named = |directory: &String| naming_setting(record, directory).is_some();
    if found.iter().any(is_named) {
        found.retain(is_named);
    }
    found
}

/// Returns whether a variable, an argument or the host name gives `owner` the directory, and has another value for
/// `other`. One script can give each container its own directory in that way.
fn is_given_only_to(owner: &ContainerRecord, other: &ContainerRecord, directory: &str) -> bool {
    let Some(setting) = naming_setting(owner, directory) else {
        return false;
    };
    let has_same_key = match setting.split_once('=') {
        Some((key, _)) => settings(other).any(|own| own.starts_with(&format!("{key}="))),
        None => true,
    };
    // An update may change a setting that has the directory's name by chance, such as `DB_HOST=db`.
    let is_replacement = slot_of(owner).is_some() && slot_of(owner) == slot_of(other);
    has_same_key && !is_replacement && naming_setting(other, directory).is_none()
}

/// Returns a task's name without its ID.
fn slot_of(record: &ContainerRecord) -> Option<&str> {
    let (slot, _) = record.config.labels.get(TASK_NAME_LABEL)?.rsplit_once('.')?;
    Some(slot)
}

/// A tmpfs has no path on the host.
pub(super) fn written_mounts(record: &ContainerRecord) -> impl Iterator<Item = &MountPoint> {
    let mounts = record.mounts.iter();
    mounts.filter(|mount| mount.writable && !mount.source.as_os_str().is_empty())
}

fn writes_to(record: &ContainerRecord, mount: &MountPoint) -> bool {
    written_mounts(record).any(|own| own.source.starts_with(&mount.source) || mount.source.starts_with(&own.source))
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

/// Returns a setting that has the directory's name as a word.
fn naming_setting<'a>(record: &'a ContainerRecord, directory: &str) -> Option<&'a String> {
    let name = Path::new(directory).file_name()?;
    settings(record).find(|setting| setting.split(['=', '/', ' ']).any(|word| name == word))
}

/// Returns the container's variables, its arguments and its host name.
fn settings(record: &ContainerRecord) -> impl Iterator<Item = &String> {
    record
        .config
        .env
        .iter()
        .chain(&record.command)
        .chain([&record.hostname])
}
