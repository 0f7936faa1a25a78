//! Turns a copy into a slot's current data, and sets the old data aside.
//!
//! `prepare` does all that can take long or fail, before the managers commit. `publish` then only renames.
//!
//! A tree is one of the slot's volumes or bind-mounted directories. The copy is a standby copy or a restored backup.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use shoal_engine::{ContainerView, MountPoint, Owner};
use shoal_fs::{mount_table, remove_tree, rename_aside, sync_parent};
use shoal_proto::model::{DataJobSuccess, Tree};
use shoal_transfer::{Replica, copy_tree};

use super::copies::{LockedDirectory, Manifest, at, has_files};
use super::job::{Job, display_name};
use super::snapshot::{is_inside, overlaps, resolve};
use crate::connection::StepError;
use crate::executor::host_paths;

/// Checks that each directory among the trees can be replaced by a rename. It must have no mount point in it, and must
/// not lie in another of the directories, whose copy could redirect it with a symlink.
pub(super) fn check_replaceable(trees: &[Tree]) -> Result<(), StepError> {
    let mut directories = Vec::new();
    for tree in trees {
        if let Tree::Directory { path, .. } = tree {
            directories.push(path);
        }
    }
    for &path in &directories {
        // Each directory contains itself, so one match is expected.
        let containing = directories.iter().filter(|directory| leads_through(path, directory));
        if containing.count() > 1 {
            return Err(StepError(format!(
                "{path} is part of another directory of the snapshot: include only that one"
            )));
        }
        if let Some(point) = mount_table::points_in(&resolve(Path::new(path)))?.first() {
            return Err(StepError(format!(
                "{path} cannot be replaced, because {} is a mount point: bind a directory below that",
                point.display()
            )));
        }
    }
    Ok(())
}

/// Returns whether `path` or one of its ancestors lies in `directory`, after symlinks are resolved.
fn leads_through(path: &str, directory: &str) -> bool {
    Path::new(path)
        .ancestors()
        .any(|ancestor| resolve(ancestor).starts_with(resolve(Path::new(directory))))
}

/// Checks that the copy has these trees, and that a rename can publish each.
pub(super) fn prepare(job: &Job, copy: &LockedDirectory, trees: &[Tree]) -> Result<(), StepError> {
    let replica = Replica::open(copy.path.clone())?;
    let manifest = Manifest::of(&replica)?.ok_or_else(|| StepError("the copy is missing or incomplete".to_owned()))?;
    check_replaceable(trees)?;
    // Only standalone containers matter here, because the managers stop the tasks before the copy is published.
    check_unused(job, |view| {
        view.record.owner != Owner::Client && view.state.is_running()
    })?;
    for tree in trees {
        let name = tree.name();
        let data = replica.tree(name);
        let has_data = data.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
        let is_in_manifest = manifest.trees.iter().any(|tree| tree.name() == name);
        if !has_data || !is_in_manifest {
            return Err(StepError(format!(
                "the copy has no data for {}: remove that mount first, or choose another backup",
                display_name(tree)
            )));
        }
        match tree {
            Tree::Directory { path, .. } => {
                // Mounting the disk afterwards would hide the restored files.
                host_paths::check_paths(&[path.into()], &job.resources.containers.data_root)
                    .map_err(|failure| StepError(failure.message))?;
                stage(job, copy, &data, &resolve(Path::new(path)))?;
            }
            Tree::Volume(_) => {
                if let Ok(volume) = job.volumes().definition(name)
                    && !volume.has_local_data()
                {
                    return Err(StepError(format!(
                        "this node's volume {name} has a driver or options: remove it"
                    )));
                }
            }
        }
    }
    Ok(())
}

/// Ensures that a tree can be renamed to its destination. If an empty probe directory cannot be renamed there, the
/// destination is on another file system. The tree is then copied next to it, and a symlink in the copy records where.
fn stage(job: &Job, copy: &LockedDirectory, data: &Path, destination: &Path) -> Result<(), StepError> {
    let copy_name = copy.path.file_name().unwrap_or_default();
    let staging = destination.with_added_extension(format!("shoal-{}", copy_name.display()));
    let link = copy.staged().join(data.file_name().unwrap_or_default());
    let probe = copy.path.join("probe");
    let parent = destination.parent().unwrap_or(destination);
    create_directories(parent).map_err(at(parent))?;
    for directory in [&copy.staged(), &probe] {
        fs::create_dir_all(directory).map_err(at(directory))?;
    }
    remove_tree(&link)?;
    remove_tree(&staging)?;
    match fs::rename(&probe, &staging) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            std::os::unix::fs::symlink(&staging, &link)?;
            // Make both the symlink and its directory durable.
            link.ancestors().take(2).try_for_each(sync_parent)?;
            Ok(copy_tree(data, &staging, &job.progress)?)
        }
        renamed => renamed.and_then(|()| fs::remove_dir(&staging)).map_err(at(&staging)),
    }
}

/// Creates the missing directories of a path. Each gets its parent's owner, so that a user whose project was in their
/// home directory can put its checkout back.
fn create_directories(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
    for directory in missing.into_iter().rev() {
        let parent = directory.with_file_name("").metadata()?;
        // Another restore may be creating it too.
        fs::create_dir_all(directory)?;
        lchown(directory, Some(parent.uid()), Some(parent.gid()))?;
    }
    Ok(())
}

/// Renames each tree of the copy into place, and keeps the data that was there under a name with `suffix`. It can be
/// repeated after a crash.
pub(super) fn publish(job: &Job, copy: &LockedDirectory, suffix: &str) -> Result<DataJobSuccess, StepError> {
    let replica = Replica::open(copy.path.clone())?;
    let manifest = Manifest::of(&replica)?;
    let mut success = DataJobSuccess::default();
    for tree in job.trees() {
        // A tree that was staged on another file system is published from there.
        let staged_link = copy.staged().join(tree.name());
        let data = staged_link.read_link().unwrap_or_else(|_| replica.tree(tree.name()));
        let has_data = data.try_exists()?;
        let manifest = match &manifest {
            Some(manifest) if has_data => manifest,
            _ => {
                // The copy no longer has the tree, so an earlier attempt must have published it.
                let is_published = root_of(job, tree).is_some_and(|root| root.exists());
                if !is_published {
                    return Err(StepError(format!("the copy of {} is missing", display_name(tree))));
                }
                continue;
            }
        };
        check_unused(job, holds_mounts)?;
        // A program that saves only now and then, such as Redis, may have had all of its data in memory.
        if !has_files(&data) && root_of(job, tree).is_some_and(|root| has_files(&root)) {
            success.warn(&format!(
                "{} is now empty, because the copy had no files for it; its earlier files are set aside",
                display_name(tree)
            ));
        }
        match tree {
            Tree::Volume(name) => {
                let mut volume = manifest.volume(name).cloned().unwrap_or_default();
                volume.name.clone_from(name);
                job.volumes().replace(&volume, &data, suffix)?;
            }
            Tree::Directory { name, path } => {
                replace_directory(Path::new(path), &data, suffix)?;
                // If a volume binds the directory, the managers must not learn the identity of the replaced one.
                if job.volumes().definition(name).is_ok() {
                    job.volumes().identify(name)?;
                }
            }
        }
    }
    mark_directories(job);
    for tree in job.trees() {
        if let Some(warning) = parent_warning(job, tree, suffix) {
            success.warn(&warning);
        }
    }
    Ok(success)
}

/// Warns if a running container mounts a parent of a directory that was set aside. It is not restarted, because it may
/// be a job, or a tool such as a file manager that keeps nothing open.
fn parent_warning(job: &Job, tree: &Tree, suffix: &str) -> Option<String> {
    let Tree::Directory { path, .. } = tree else {
        return None;
    };
    let root = resolve(Path::new(path));
    let old = root.with_added_extension(suffix);
    if !old.exists() {
        return None;
    }
    let can_write = |mount: &MountPoint| mount.writable && overlaps(job.volumes(), mount, &root);
    let mut containers = job.resources.engine.list().into_iter();
    let view = containers.find(|view| view.state.is_running() && view.record.mounts.iter().any(can_write))?;
    Some(format!(
        "container {} can write to {path} through a parent directory, and may still use the old files in {}: if it uses \
         them, restart it, and check that it has not written its old state back",
        view.record.name,
        old.display()
    ))
}

/// Lets the backups of the published directories continue, although those have new identities.
fn mark_directories(job: &Job) {
    for tree in job.trees() {
        if let Tree::Directory { path, .. } = tree
            && let Err(error) = job.volumes().mark_restored(Path::new(path))
        {
            // A full disk must not keep the task from starting. The next backup then asks the user.
            tracing::warn!(path, %error, "failed to record that a directory was restored");
        }
    }
}

/// Renames `data` to `destination`, and keeps what was there under a name with `suffix`.
fn replace_directory(destination: &Path, data: &Path, suffix: &str) -> Result<(), StepError> {
    let resolved = resolve(destination);
    // If the destination is a symlink, a crash between the two renames below leaves it dangling. `resolve` cannot
    // follow it then, so follow it here, relative to its directory.
    let path = match resolved.read_link() {
        Ok(target) => resolved.with_file_name("").join(target),
        Err(_) => resolved,
    };
    if path.exists() {
        rename_aside(&path, &path.with_added_extension(suffix)).map_err(at(&path))?;
    }
    fs::rename(data, &path).map_err(at(&path))?;
    sync_parent(&path).map_err(at(&path))?;
    Ok(())
}

/// Keeps the job's volumes under names with `suffix`, so that no task uses their outdated data.
pub(super) fn set_aside(job: &Job, suffix: &str) -> Result<(), StepError> {
    check_unused(job, holds_mounts)?;
    for tree in job.trees() {
        job.volumes().set_aside(tree.name(), suffix)?;
    }
    Ok(())
}

/// Returns whether a container has its volumes mounted. A task's container (`Owner::Client`) has them from its
/// creation, and a standalone container only while it runs.
fn holds_mounts(view: &ContainerView) -> bool {
    view.state.is_running() || (view.record.owner == Owner::Client && !view.state.is_finished())
}

/// Fails if a container for which `is_relevant` holds has a mount inside one of the job's trees.
fn check_unused(job: &Job, is_relevant: impl Fn(&ContainerView) -> bool) -> Result<(), StepError> {
    let containers = job.resources.engine.list();
    for tree in job.trees() {
        let Some(root) = root_of(job, tree) else { continue };
        let uses = |view: &&ContainerView| {
            view.record
                .mounts
                .iter()
                .any(|mount| is_inside(job.volumes(), mount, &root))
        };
        if let Some(view) = containers.iter().filter(|view| is_relevant(view)).find(uses) {
            return Err(StepError(format!(
                "container {} uses {}, and must stop first",
                view.record.name,
                display_name(tree)
            )));
        }
    }
    Ok(())
}

/// Returns the resolved path of a tree's current data on this host, or `None` if the volume cannot be found.
fn root_of(job: &Job, tree: &Tree) -> Option<PathBuf> {
    match tree {
        Tree::Volume(name) => Some(resolve(&job.volumes().inspect(name).ok()?.mountpoint)),
        Tree::Directory { path, .. } => Some(resolve(Path::new(path))),
    }
}
