//! `shoal compose fetch` and `replace`, which copy between a checkout and the swarm's copy of its paths.
//!
//! The *checkout* is the project's directory on this machine. A *copy* is a volume on a node, with a *record* of what
//! was last sent to it. An *update* (`CopyUpdate`) is one such volume together with the local paths in it that the
//! command works on.
//!
//! `shoal_plan::edits` decides which files change. This module reads both sides, and applies that decision to the
//! checkout or to the volume.

// tidy: allow remove-tree: a staging directory has no mounts, and `shoal_fs::remove_tree` needs Linux

use std::fs::{self, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use clap::Args;
use shoal_api::types::FileKind;
use shoal_client::Client;
use shoal_compose::{DeclaredBind, Stack};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print_line};
use shoal_plan::edits::{Comparison, Fetch, RemoteFiles, parts_of};
use shoal_plan::{CopyOnNode, CopyUpdate, Directory, Disk, Input, SentRecord, SwarmFacts, check_namesake, normalize};
use shoal_syntax::human::counted;

use crate::limits::FILE_TIME_RESOLUTION;
use crate::stack::copy::RemoteCopy;
use crate::stack::disk::{LocalDisk, describe_tree};
use crate::stack::members::stack_services;
use crate::stack::project::ProjectFlags;
use crate::stack::tree::Tree;
use crate::stack::{edits, facts};
use crate::staging::STAGING_PREFIX;

/// The name of a download in its staging directory.
const DOWNLOAD: &str = "download";
/// The permission bit that lets a directory's owner add and remove entries.
const OWNER_WRITE: u32 = 0o200;

#[derive(Args, Debug)]
pub(super) struct PathArgs {
    /// Only the copy on this node, if several nodes have one
    #[arg(long, value_name = "string")]
    node: Option<String>,
    /// Files or directories, relative to the project's directory as in the Compose file
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
}

pub(super) async fn fetch(args: PathArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    for path in &args.paths {
        let copies = Copies::find(client, project, path, args.node.as_deref()).await?;
        for update in &copies.updates {
            let [copy] = copies.on_nodes(update)[..] else {
                let problem = format!("several nodes have their own copy of {}", path.display());
                return Err(Error::usage(problem, "choose one with --node"));
            };
            copies.fetch(update, copy).await?;
        }
    }
    Ok(EXIT_SUCCESS)
}

pub(super) async fn replace(args: PathArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    for path in &args.paths {
        let copies = Copies::find(client, project, path, args.node.as_deref()).await?;
        for update in &copies.updates {
            for copy in copies.on_nodes(update) {
                copies.replace(update, copy).await?;
            }
        }
    }
    Ok(EXIT_SUCCESS)
}

/// What the swarm has at and below one local path.
struct Copies<'a> {
    client: &'a Client,
    disk: LocalDisk,
    /// With `--node`, `swarm.copies` has only the copies on that node. `find` has checked that all the copies of
    /// `updates` are readable.
    swarm: SwarmFacts,
    /// One for each volume that has a part of the path.
    updates: Vec<CopyUpdate>,
}

impl<'a> Copies<'a> {
    /// Finds the volumes that hold a local path or parts of it. Fails if there is none, or if one cannot be read.
    async fn find(client: &'a Client, project: &ProjectFlags, path: &Path, node: Option<&str>) -> Result<Self, Error> {
        let mut stack = load_mounts(project)?;
        let disk = LocalDisk::of(&stack);
        let source = stack.directory.join(path);
        let local = normalize(&source);
        // The files may no longer mount the path. A placeholder for a mount lets the planner find its volume anyway.
        stack.binds.push(DeclaredBind {
            service: String::new(),
            source,
            target: String::new(),
            is_writable: false,
        });
        let intent = edits::only_edits();
        let services = stack_services(client, &stack.name).await?;
        let (mut swarm, asked) = facts::gather(client, &stack, &intent, services).await?;
        let volumes = asked.copies;
        if !swarm.is_current() {
            return Err(Error::usage(
                "some nodes are too old to read or edit a copy",
                swarm.upgrade_advice(),
            ));
        }
        if let Some(node) = node {
            keep_copies_on(&mut swarm, node);
        }
        let input = Input {
            stack: &stack,
            intent: &intent,
            swarm: &swarm,
            disk: &disk,
        };
        let mut updates = parts_of(input, &volumes, &local);
        // The path may lead through a symlink, so try again with the symlinks resolved.
        if updates.is_empty() {
            updates = parts_of(input, &volumes, &disk.resolve(&local));
        }
        updates.retain(|update| update.volume.on_nodes(&swarm).next().is_some());
        if updates.is_empty() {
            let on_node = node.map(|node| format!(" on {node}")).unwrap_or_default();
            return Err(Error::usage(
                format!("stack {} has no copy of {}{on_node}", stack.name, path.display()),
                "only paths that `up` has copied to a volume have one; `shoal compose cp` reads a container's files",
            ));
        }
        check_readable(&updates, &swarm)?;
        // Another project directory may have claimed a path with the same spelling.
        for update in &updates {
            for path in update.paths.keys() {
                check_namesake(input, path)?;
            }
        }
        Ok(Self {
            client,
            disk,
            swarm,
            updates,
        })
    }

    fn on_nodes<'c>(&'c self, update: &'c CopyUpdate) -> Vec<&'c CopyOnNode> {
        update.volume.on_nodes(&self.swarm).collect()
    }

    /// Lists the update's paths for a message.
    fn describe(&self, update: &CopyUpdate) -> String {
        let paths = update
            .outermost_paths()
            .map(|path| self.disk.directory.relative(path).display().to_string());
        paths.collect::<Vec<_>>().join(", ")
    }

    /// Makes one node's copy equal to the checkout. It refuses to delete a whole mounted path.
    async fn replace(&self, update: &CopyUpdate, copy: &CopyOnNode) -> Result<(), Error> {
        let directory = &self.disk.directory;
        let remote = RemoteCopy::new(self.client, &directory.stack, copy);
        let local = self
            .disk
            .local_files(update, copy.record.as_ref().unwrap_or(&SentRecord::default()))?;
        let record = remote.record(copy, update, &local).await?;
        let found = remote.examine_all(update).await?;
        let comparison = Comparison {
            directory,
            update,
            record: &record,
            local: &local,
        };
        comparison.check_replacement(&found)?;
        // A directory may hold a database, whose files must not change under it. Replacing a single file is how the
        // user resolves a conflict, so that needs no stop.
        if names_directory(update, &found) {
            self.check_writers_are_stopped(update)?;
        }
        let writers = update.running_writers(&self.swarm);
        if !writers.is_empty() {
            note(&format!(
                "WARNING: {} can still write to {}; restart it, and never restore a database file by file",
                writers.join(", "),
                self.describe(update)
            ));
        }
        let outcome = comparison.replace(&found);
        let deleted = outcome.edits.iter().filter(|edit| edit.new.is_none()).count();
        let sent = outcome.edits.len() - deleted;
        remote
            .apply(copy, &update.volume, outcome.edits, &outcome.record)
            .await?;
        let node = self.swarm.hostname(&copy.node_id);
        print_line(&format!(
            "Replaced {} on {node}: sent {}, deleted {deleted}",
            self.describe(update),
            counted(sent, "path")
        ))
    }

    fn check_writers_are_stopped(&self, update: &CopyUpdate) -> Result<(), Error> {
        let paths = self.describe(update);
        let writers = update.running_writers(&self.swarm);
        if writers.is_empty() {
            return Ok(());
        }
        Err(Error::usage(
            format!(
                "{paths} cannot be replaced while {} can write to it",
                writers.join(", ")
            ),
            "run `shoal compose stop` first, or name single files",
        ))
    }

    /// Brings the changes in one node's copy into the checkout. It downloads into a staging directory first, so that an
    /// interruption leaves no file half written.
    async fn fetch(&self, update: &CopyUpdate, copy: &CopyOnNode) -> Result<(), Error> {
        let directory = &self.disk.directory;
        let remote = RemoteCopy::new(self.client, &directory.stack, copy);
        let local = self
            .disk
            .local_files(update, copy.record.as_ref().unwrap_or(&SentRecord::default()))?;
        let record = remote.record(copy, update, &local).await?;
        let (downloads, found) = download(remote, update).await?;
        let comparison = Comparison {
            directory,
            update,
            record: &record,
            local: &local,
        };
        let fetch = comparison.fetch(&found);

        // The record lists the new files first. If the fetch is interrupted, they then do not look like the user's own.
        let planned_record = comparison.before_fetch(&found, &fetch);
        remote.apply(copy, &update.volume, Vec::new(), &planned_record).await?;
        let recorded_copy = self.reread_copy(remote, &planned_record).await?;

        set_aside(&comparison, &fetch.set_aside)?;
        apply_to_checkout(&fetch, update, &downloads)?;
        keep_owners(&comparison, &fetch.taken, &found);
        // This removes the staging directories.
        drop(downloads);

        // `local_files` records a file's change time only once that clock tick is over. Wait for it, so that `up` can
        // notice a file that is later restored from a backup.
        tokio::time::sleep(FILE_TIME_RESOLUTION).await;
        // The copy gets no edits, only a new record of what the checkout has now.
        let local_after_fetch = self.disk.local_files(update, &record)?;
        let new_record = comparison.after_fetch(&found, &local_after_fetch);
        remote
            .apply(&recorded_copy, &update.volume, Vec::new(), &new_record)
            .await?;
        self.report_fetch(&comparison, &fetch, &found, copy)
    }

    /// Reads a copy again after its record was stored, because [`RemoteCopy::apply`] refuses a copy that has changed
    /// since it was read. Fails unless the copy has the `expected` record.
    async fn reread_copy(&self, remote: RemoteCopy<'_>, expected: &SentRecord) -> Result<CopyOnNode, Error> {
        match remote.describe(&self.swarm).await {
            Some(copy) if copy.record.as_ref() == Some(expected) => Ok(copy),
            Some(_) | None => Err(Error::Task {
                message: "another command has changed the swarm's copy meanwhile".to_owned(),
                hint: "run the command again".to_owned(),
            }),
        }
    }

    /// Prints the warnings and the summary of a finished fetch. `found` has the files of the copy.
    fn report_fetch(
        &self,
        comparison: &Comparison<'_>,
        fetch: &Fetch,
        found: &RemoteFiles,
        copy: &CopyOnNode,
    ) -> Result<(), Error> {
        let update = comparison.update;
        if !fetch.unsent.is_empty() {
            note(&format!(
                "Keeping the edits of {}, which are not sent yet",
                comparison.list(&fetch.unsent)
            ));
        }
        let writers = update.running_writers(&self.swarm);
        // A single file that the user has named is usually a configuration file with a conflict.
        let may_be_database = match fetch.taken.len() {
            0 => false,
            1 => names_directory(update, found),
            _ => true,
        };
        let may_be_inconsistent = may_be_database && !writers.is_empty();
        if may_be_inconsistent {
            note(&format!(
                "WARNING: {} ran meanwhile, so a database's files may be inconsistent",
                writers.join(", ")
            ));
        }
        let node = self.swarm.hostname(&copy.node_id);
        let received = counted(fetch.taken.len(), "path");
        let deleted = fetch.deleted.len();
        print_line(&format!(
            "Fetched {} from {node}: received {received}, deleted {deleted}",
            self.describe(update)
        ))
    }
}

/// Loads enough of the project to know its bind mounts.
fn load_mounts(project: &ProjectFlags) -> Result<Stack, Error> {
    // An outline is preferred, because it needs no values for the variables outside `volumes`.
    if let Some(stack) = edits::outline(project)? {
        return Ok(stack);
    }
    // With only `--project-name`, an outline ignores the Compose files in the current directory. The full loader finds
    // them, or reports that there are none.
    let reads_builds = false;
    project.load(&[], reads_builds)
}

/// Returns whether the command works on a whole directory of the copy, and not only on single files.
fn names_directory(update: &CopyUpdate, found: &RemoteFiles) -> bool {
    update
        .outermost_paths()
        .filter_map(|path| found.get(&update.volume.key(path)))
        .any(|state| state.kind == FileKind::Directory)
}

/// Forgets the copies on all other nodes than the one with this ID or host name.
fn keep_copies_on(swarm: &mut SwarmFacts, node: &str) {
    let mut copies = std::mem::take(&mut swarm.copies);
    copies.retain(|copy| copy.node_id == node || swarm.hostname(&copy.node_id) == node);
    swarm.copies = copies;
}

/// Fails if a node that has one of the updates' volumes has not answered.
fn check_readable(updates: &[CopyUpdate], swarm: &SwarmFacts) -> Result<(), Error> {
    for copy in updates.iter().flat_map(|update| update.volume.on_nodes(swarm)) {
        if let Some(error) = &copy.error {
            let problem = format!("the copy on {} cannot be read: {error}", swarm.hostname(&copy.node_id));
            return Err(Error::usage(problem, "run the command again when that node is back"));
        }
    }
    Ok(())
}

/// Downloads the update's paths into staging directories. Also returns the state of the files that the copy has there.
async fn download(remote: RemoteCopy<'_>, update: &CopyUpdate) -> Result<(Vec<Download>, RemoteFiles), Error> {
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
struct Download {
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
fn set_aside(comparison: &Comparison<'_>, paths: &[String]) -> Result<(), Error> {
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
fn apply_to_checkout(fetch: &Fetch, update: &CopyUpdate, downloads: &[Download]) -> Result<(), Error> {
    // The root of a volume from before format version 17 is not among the compared paths.
    for download in downloads {
        let staged = download.staging.join(DOWNLOAD);
        if update.volume.key(&download.root).is_empty() && !download.root.exists() {
            take_entry(&staged, &download.root).map_err(Error::file("create", &download.root))?;
        }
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

/// Gives the fetched files the owners that they have in the swarm, so that they can serve as a backup. Only root can do
/// that, and other users get a note. Files of root are left to the user, because a service that runs as root can read
/// any.
fn keep_owners(comparison: &Comparison<'_>, taken: &[String], found: &RemoteFiles) {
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
        if needs_owner && outcome.is_err() {
            chown_failed.push(path);
        }
    }
    if !chown_failed.is_empty() {
        note(&format!(
            "You own {} here. Only the swarm's copy records the original owners; fetch as root to keep them in a backup",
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
