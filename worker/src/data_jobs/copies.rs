//! Owns the directories of this node's standby copies, restored copies and snapshots, and their manifests.
//!
//! A copy holds the trees of one slot, which are its volumes and bind-mounted directories. It is complete once it has a
//! manifest. A workspace is a directory that only lasts for one job.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_fs::remove_tree;
use shoal_proto::model::{DataIdentities, DataJobId, Tree};
use shoal_transfer::{Progress, Replica, copy_tree};
use shoal_volume::{VolumeDefinition, Volumes};
use tokio_util::sync::CancellationToken;

use crate::connection::StepError;
use crate::limits::DIRECTORY_LOCK_POLL;

/// Describes a snapshot. It is stored in standby copies and in backups, so its field names never change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// `SERVICE.SLOT`.
    pub(super) subject: String,
    /// The job that took the snapshot.
    pub(super) job: DataJobId,
    pub(super) trees: Vec<Tree>,
    pub(super) volumes: Vec<VolumeDefinition>,
    #[serde(rename = "origins")]
    pub(super) identities: DataIdentities,
}

impl Manifest {
    /// Returns `None` if the copy is incomplete.
    pub(super) fn of(replica: &Replica) -> io::Result<Option<Self>> {
        let Some(bytes) = replica.manifest()? else {
            return Ok(None);
        };
        Ok(Some(serde_json::from_slice(&bytes)?))
    }

    pub(super) fn volume(&self, name: &str) -> Option<&VolumeDefinition> {
        self.volumes.iter().find(|volume| volume.name == name)
    }
}

/// The directory of this node's copies. All methods block. Nothing is on disk until a job needs it.
#[derive(Debug, Clone)]
pub(crate) struct Copies {
    pub(crate) volumes: Volumes,
}

/// A directory that no other job uses.
#[derive(Debug)]
pub(super) struct LockedDirectory {
    pub(super) path: PathBuf,
    /// A child process that inherits it holds the lock too, even if the daemon dies.
    pub(super) lock: File,
}

impl Copies {
    /// The prefix of the names of workspaces.
    pub(super) const WORKSPACE: &str = "work-";

    pub(crate) fn restic_cache(&self) -> PathBuf {
        self.volumes.copies_directory().join("restic-cache")
    }

    /// Creates a directory if necessary, and waits for its lock.
    pub(super) fn lock(&self, name: &str, cancel: &CancellationToken) -> io::Result<LockedDirectory> {
        let path = self.volumes.copies_directory().join(name);
        while !cancel.is_cancelled() {
            DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            let lock = File::open(&path)?;
            match lock.try_lock() {
                // The previous holder may have deleted the directory, so the path must still lead to the locked inode.
                Ok(()) if leads_to(&path, &lock)? => {
                    return Ok(LockedDirectory { path, lock });
                }
                Ok(()) | Err(TryLockError::WouldBlock) => std::thread::sleep(DIRECTORY_LOCK_POLL),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Err(io::Error::other("it was cancelled"))
    }

    /// Returns the names of all copies and workspaces. Whatever cannot be read is left out.
    fn names(&self) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.volumes.copies_directory()) else {
            return Vec::new();
        };
        entries
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect()
    }

    /// Deletes the snapshots of an earlier daemon in the background.
    pub(super) fn remove_leftovers(&self) {
        let mut workspaces = self.names();
        workspaces.retain(|name| name.starts_with(Self::WORKSPACE));
        for name in workspaces {
            let copies = self.clone();
            std::thread::spawn(move || {
                let locked = copies.lock(&name, &CancellationToken::new());
                if let Err(error) = locked.and_then(LockedDirectory::remove) {
                    tracing::warn!(name, %error, "failed to remove an old snapshot");
                }
            });
        }
    }

    /// Gives a move a head start: fills its volumes from this node's standby copy of the slot that moves. Returns false
    /// if this node has no such copy.
    ///
    /// `is_moved` says whether a `SERVICE.SLOT` is part of the move. `volumes` has each volume's name and destination.
    pub(crate) fn seed(
        &self,
        is_moved: &dyn Fn(&str) -> bool,
        volumes: &[(String, PathBuf)],
        progress: &Progress,
        cancel: &CancellationToken,
    ) -> Result<bool, StepError> {
        let is_wanted = |name: &String| {
            let bytes =
                fs::read(self.volumes.copies_directory().join(name).join(Replica::MANIFEST)).unwrap_or_default();
            serde_json::from_slice::<Manifest>(&bytes).is_ok_and(|manifest| is_moved(&manifest.subject))
        };
        let Some(name) = self.names().into_iter().find(is_wanted) else {
            return Ok(false);
        };
        let directory = self.lock(&name, cancel)?;
        let Ok(replica) = Replica::open(directory.path.clone()) else {
            return Ok(false);
        };
        for (volume, path) in volumes.iter().filter(|(volume, _)| replica.tree(volume).exists()) {
            copy_tree(&replica.tree(volume), path, progress)?;
        }
        Ok(true)
    }

    /// For a node that has left its swarm: turns each complete copy into volumes, because it may be the only one left.
    pub(crate) fn release(&self) -> Result<(), StepError> {
        // Every copy is tried before the first error is returned.
        let results: Vec<_> = self
            .names()
            .iter()
            .map(|name| self.release_copy(name, &CancellationToken::new()))
            .collect();
        results.into_iter().collect()
    }

    /// Turns each tree of a complete copy into a volume named `TREE.standby-COPY`, and deletes the copy's directory.
    pub(super) fn release_copy(&self, name: &str, cancel: &CancellationToken) -> Result<(), StepError> {
        let directory = self.lock(name, cancel)?;
        let replica = Replica::open(directory.path.clone())?;
        let trees = Manifest::of(&replica)?
            .map(|manifest| manifest.trees)
            .unwrap_or_default();
        for tree in trees.iter().map(Tree::name).filter(|tree| replica.tree(tree).exists()) {
            // A directory's name may have characters that a volume's name cannot.
            let stem = tree.replace(
                |letter: char| !letter.is_ascii_alphanumeric() && !"_.".contains(letter),
                "-",
            );
            let volume = VolumeDefinition {
                name: format!("{stem:.200}.standby-{name}"),
                created_at: shoal_engine::events::now(),
                ..Default::default()
            };
            self.volumes.replace(&volume, &replica.tree(tree), "old")?;
            tracing::warn!(volume = volume.name, "kept a standby copy as a volume");
        }
        Ok(directory.remove()?)
    }
}

impl LockedDirectory {
    /// Returns the directory with a symlink to each tree that was staged on another file system.
    pub(super) fn staged(&self) -> PathBuf {
        self.path.join("staged")
    }

    /// Deletes the directory's content, and the trees that it has staged on other file systems.
    pub(super) fn clear(&self) -> io::Result<()> {
        // The manifest goes first, so that a crash cannot leave a partial copy that counts as complete.
        remove_tree(&self.path.join(Replica::MANIFEST))?;
        self.lock.sync_all()?;
        if let Ok(links) = fs::read_dir(self.staged()) {
            for link in links {
                let staged_tree = link?.path().read_link()?;
                remove_tree(&staged_tree)?;
            }
        }

        fs::read_dir(&self.path)?.try_for_each(|entry| remove_tree(&entry?.path()))
    }

    pub(super) fn remove(self) -> io::Result<()> {
        self.clear()?;
        fs::remove_dir(&self.path)
    }
}

/// Returns whether `path` exists, and has the inode of the open `file`.
fn leads_to(path: &Path, file: &File) -> io::Result<bool> {
    let inode_at_path = path.metadata().ok().map(|metadata| metadata.ino());
    Ok(inode_at_path == Some(file.metadata()?.ino()))
}

/// Adds a path to an error.
pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> StepError {
    move |error| StepError(format!("{}: {error}", path.display()))
}

/// Returns whether a directory contains a file or a directory. Sockets and pipes hold no data.
pub(super) fn has_files(directory: &Path) -> bool {
    let Ok(entries) = fs::read_dir(directory) else {
        return false;
    };
    entries
        .flatten()
        .any(|entry| entry.file_type().is_ok_and(|kind| kind.is_file() || kind.is_dir()))
}

#[cfg(test)]
mod formats {
    #[test]
    fn manifest() {
        shoal_format_tests::Json.check_samples::<super::Manifest>("snapshot-manifest");
    }
}
