//! The local side of `shoal compose fetch`: downloads a copy's files into staging directories, and moves them into the
//! checkout. The caller says which files change.

// tidy: allow remove-tree: a staging directory has no mounts, and `shoal_fs::remove_tree` needs Linux

use std::fs::{self, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::edits::{Comparison, Fetch, RemoteFiles};
use shoal_plan::{CopyUpdate, Directory, SentRecord};

use crate::stack::copy::RemoteCopy;
use crate::stack::disk::describe_tree;
use crate::stack::tree::Tree;
use crate::staging::STAGING_PREFIX;

/// The name of a download in its staging directory.
const DOWNLOAD: &str = "download";
/// The permission bit that lets a directory's owner add and remove entries.
const OWNER_WRITE: u32 = 0o200;

/// Downloads the update's paths into staging directories. Also returns the state of the files that the copy has there.
pub(super) async fn download(
    remote: RemoteCopy<'_>,
    update: &CopyUpdate,
) -> Result<(Vec<Download>, RemoteFiles), Error> {
    let mut downloads = Vec::new();
    let mut found = RemoteFiles::new();
    for root in update.outermost_paths() {
        let download = Download::new(root)?;
        let exists = remote
            .download(&update.volume.key(root), &download.staging, DOWNLOAD)
            .await?;
        if exists {
            found.extend(download.list_files(update)?);
        }
        downloads.push(download);
    }
    // The downloaded files belong to this user. The record keeps their owners in the copy, for `replace`.
    for (path, in_copy) in remote.examine(found.keys().cloned().collect()).await? {
        if let Some(state) = found.get_mut(&path) {
            state.uid = in_copy.uid;
            state.gid = in_copy.gid;
        }
    }
    Ok((downloads, found))
}

/// The swarm's version of one local path, in a temporary directory on the same file system.
pub(super) struct Download {
    /// The local path.
    root: PathBuf,
    /// The temporary directory, which is removed on drop.
    staging: PathBuf,
}

impl Download {
    fn new(root: &Path) -> Result<Self, Error> {
        let parent = if root.is_dir() {
            root
        } else {
            root.parent().unwrap_or(root)
        };
        let staging = parent.join(format!("{STAGING_PREFIX}{:016x}", random_number()));
        with_writable_parent(&staging, || fs::create_dir_all(&staging)).map_err(Error::file("create", &staging))?;
        Ok(Self {
            root: root.to_owned(),
            staging,
        })
    }

    /// Returns the staged version of a local path, if that is at or below the root.
    fn staged(&self, local: &Path) -> Option<PathBuf> {
        let mut staged = self.staging.join(DOWNLOAD);
        staged.extend(local.strip_prefix(&self.root).ok()?);
        Some(staged)
    }

    /// Returns the downloaded files, by their paths in the volume.
    fn list_files(&self, update: &CopyUpdate) -> Result<RemoteFiles, Error> {
        let mut tree = self.scan()?;
        self.skip_non_utf8_names(&mut tree);
        let path_in_volume = |staged: &Path| {
            let mut path = update.volume.inner_path(&self.root);
            path.extend(self.relative(staged));
            path
        };
        let files = describe_tree(&tree, &path_in_volume, &SentRecord::default())?;
        Ok(files.into_iter().map(|(path, file)| (path, file.state)).collect())
    }

    /// Lists the staged files.
    fn scan(&self) -> Result<Tree, Error> {
        // The staging directory stands in for the project's directory. A scan needs no stack name.
        let directory = Directory {
            stack: String::new(),
            path: self.staging.clone(),
        };
        Tree::scan(&directory, &self.staging.join(DOWNLOAD), &[])
            .map_err(|reason| Error::file("fetch", &self.root)(io::Error::other(reason)))
    }

    fn skip_non_utf8_names(&self, tree: &mut Tree) {
        let skipped = tree
            .entries
            .extract_if(.., |(staged, _)| self.relative(staged).to_str().is_none());
        for (staged, _) in skipped {
            let local = self.root.join(self.relative(&staged));
            note(&format!(
                "WARNING: {} is not fetched, because its name is not UTF-8; rename it in a container",
                local.display()
            ));
        }
    }

    /// Returns a staged file's path within the download.
    fn relative<'p>(&self, staged: &'p Path) -> &'p Path {
        staged.strip_prefix(self.staging.join(DOWNLOAD)).unwrap_or(staged)
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        if let Err(error) = remove_staging(&self.staging) {
            note(&format!(
                "WARNING: failed to remove {}: {error}",
                self.staging.display()
            ));
        }
    }
}

fn random_number() -> u64 {
    RandomState::new().hash_one(0)
}

/// Moves local files to a new directory in the project, so that the fetch does not overwrite or delete them. That
/// directory is never sent.
pub(super) fn set_aside(comparison: &Comparison<'_>, paths: &[String]) -> Result<(), Error> {
    if paths.is_empty() {
        return Ok(());
    }
    let name = format!("{STAGING_PREFIX}set-aside-{:08x}", random_number() as u32);
    let directory = comparison.directory.path.join(&name);
    note(&format!(
        "Moving the local version of {} to ./{name}",
        comparison.list(paths)
    ));
    for path in paths {
        let local = comparison.update.volume.local_path(path);
        // Only the paths in the volume are unique: `./a` and `../a` must not overwrite each other.
        let aside = directory.join(path);
        let parent = aside.parent().unwrap_or(&directory);
        fs::create_dir_all(parent).map_err(Error::file("create", parent))?;
        with_writable_parent(&local, || move_file(&local, &aside)).map_err(Error::file("move", &local))?;
    }
    Ok(())
}

/// Moves a file or a symlink, even to another file system.
fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => copy_and_remove(from, to),
        outcome => outcome,
    }
}

fn copy_and_remove(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else {
        fs::copy(from, to)?;
    }
    fs::remove_file(from)
}

/// Deletes the files that the copy no longer has from the checkout, and moves the downloaded ones into it.
pub(super) fn apply_to_checkout(fetch: &Fetch, update: &CopyUpdate, downloads: &[Download]) -> Result<(), Error> {
    for download in downloads {
        create_missing_root(update, download)?;
    }
    // The reverse order deletes the entries of a directory before the directory.
    for path in fetch.deleted.iter().rev().map(|path| update.volume.local_path(path)) {
        with_writable_parent(&path, || remove_entry(&path)).map_err(Error::file("delete", &path))?;
    }
    for path in fetch.taken.iter().map(|path| update.volume.local_path(path)) {
        if let Some(staged) = downloads.iter().find_map(|download| download.staged(&path)) {
            with_writable_parent(&path, || take_entry(&staged, &path)).map_err(Error::file("write", &path))?;
        }
    }
    Ok(())
}

/// Creates a download's local path if it is missing and stands for the root of the volume, as it can in a volume from
/// before format version 17. A volume's root is never compared, so it is not among the paths that a fetch takes.
fn create_missing_root(update: &CopyUpdate, download: &Download) -> Result<(), Error> {
    let is_volume_root = update.volume.key(&download.root).is_empty();
    if is_volume_root && !download.root.exists() {
        let staged = download.staging.join(DOWNLOAD);
        take_entry(&staged, &download.root).map_err(Error::file("create", &download.root))?;
    }
    Ok(())
}

/// Gives the fetched files the owners that they have in the swarm, so that they can serve as a backup. Only root can do
/// that, and other users get a note. Files of root are left to the user, because a service that runs as root can read
/// any.
pub(super) fn keep_owners(comparison: &Comparison<'_>, taken: &[String], found: &RemoteFiles) {
    let mut chown_failed = Vec::new();
    // The reverse order gives a directory away only after its entries.
    for path in taken.iter().rev() {
        let Some(state) = found.get(path) else { continue };
        let local = comparison.update.volume.local_path(path);
        let has_same_owner = local.symlink_metadata().is_ok_and(|file| file.uid() == state.uid);
        let needs_owner = state.uid != 0 && !has_same_owner;
        // A service may read a file through its group alone, such as one of `root:app` with mode 0640.
        let needs_group = state.gid != 0;
        if !needs_owner && !needs_group {
            continue;
        }
        let outcome = lchown(&local, needs_owner.then_some(state.uid), Some(state.gid));
        if outcome.is_err() {
            chown_failed.push(path);
        }
    }
    if !chown_failed.is_empty() {
        note(&format!(
            "You own {} here. Only the swarm's copy records the original owners and groups; fetch as root to keep \
             them in a backup",
            comparison.list(&chown_failed)
        ));
    }
}

/// Runs `change`, which creates or removes `path`. If the parent directory is read-only, as in Go's module cache, it is
/// made writable for that time.
fn with_writable_parent(path: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let parent = path.parent().unwrap_or(path);
    let original = make_writable(parent);
    let outcome = change();
    if let Some(original) = original {
        fs::set_permissions(parent, original)?;
    }
    outcome
}

/// Tries to make a directory writable for its owner. Returns its original permissions if they were changed.
fn make_writable(directory: &Path) -> Option<Permissions> {
    let original = directory.metadata().ok()?.permissions();
    if original.mode() & OWNER_WRITE != 0 {
        return None;
    }
    fs::set_permissions(directory, Permissions::from_mode(original.mode() | OWNER_WRITE)).ok()?;
    Some(original)
}

/// Removes a staging directory, which may contain read-only directories.
fn remove_staging(staging: &Path) -> io::Result<()> {
    let mut pending = vec![staging.to_owned()];
    while let Some(directory) = pending.pop() {
        make_writable(&directory);
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    with_writable_parent(staging, || fs::remove_dir_all(staging))
}

fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_dir())
}

/// Removes a file, a symlink or an empty directory. A directory that still has entries stays.
fn remove_entry(path: &Path) -> io::Result<()> {
    let removed = if is_directory(path) {
        fs::remove_dir(path)
    } else {
        fs::remove_file(path)
    };
    match removed {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => Ok(()),
        removed => removed,
    }
}

/// Moves a file or a symlink into the checkout, or creates a directory there.
fn take_entry(staged: &Path, local: &Path) -> io::Result<()> {
    let metadata = staged.symlink_metadata()?;
    // A rename replaces only a file with a file. If either side is a directory, the local entry must be removed first.
    if metadata.is_dir() || is_directory(local) {
        remove_entry(local)?;
    }
    if !metadata.is_dir() {
        if is_directory(local) {
            return Err(io::Error::other(
                "it is no longer a directory in the swarm, but has files here that were not sent; move them elsewhere",
            ));
        }
        return with_writable_parent(staged, || fs::rename(staged, local));
    }
    fs::create_dir_all(local)?;
    fs::set_permissions(local, metadata.permissions())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_only_directory_is_fetched_and_keeps_its_mode() {
        let checkout = tempfile::tempdir().unwrap();
        let local = checkout.path().join("cache");
        let download = Download::new(&local).unwrap();
        let staged = download.staged(&local).unwrap();
        fs::create_dir(&staged).unwrap();
        fs::write(staged.join("taken"), "new").unwrap();
        fs::write(staged.join("left"), "").unwrap();
        fs::set_permissions(&staged, Permissions::from_mode(0o555)).unwrap();

        take_entry(&staged, &local).unwrap();
        let file = local.join("taken");
        with_writable_parent(&file, || {
            // Root could write in any case, so check the mode too.
            assert_eq!(local.metadata()?.mode() & 0o777, 0o755);
            take_entry(&staged.join("taken"), &file)
        })
        .unwrap();
        drop(download);

        assert_eq!(fs::read_to_string(file).unwrap(), "new");
        assert_eq!(local.metadata().unwrap().mode() & 0o777, 0o555);
        assert!(!staged.exists());
        make_writable(&local);
    }

    #[test]
    fn a_move_by_copying_keeps_files_and_symlinks() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("file"), "edit").unwrap();
        symlink("file", path("link")).unwrap();
        copy_and_remove(&path("file"), &path("moved-file")).unwrap();
        copy_and_remove(&path("link"), &path("moved-link")).unwrap();
        assert_eq!(fs::read_to_string(path("moved-file")).unwrap(), "edit");
        assert_eq!(fs::read_link(path("moved-link")).unwrap(), Path::new("file"));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
