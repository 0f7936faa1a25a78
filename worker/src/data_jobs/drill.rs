//! Performs a restore drill: downloads the latest backup, tests a container on it, and removes both.
//!
//! All drills of a node use one directory, and only the holder of its lock has a container. Any other container of a
//! drill is therefore left from a crash. The directory never has a manifest, so nothing takes it for a standby copy.

mod mounts;
mod room;
mod verdict;

use std::path::Path;

use shoal_engine::{ContainerSpec, Engine};
use shoal_proto::model::{DataJobSuccess, DrillPlan, Tree};
use shoal_syntax::label::DRILL_COMMAND;
use shoal_transfer::Replica;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::backups;
use super::copies::{Copies, LockedDirectory, has_files};
use super::job::{Job, display_name};
use super::publish;
use crate::connection::StepError;
use crate::executor::is_drill;

const DIRECTORY: &str = "drill";

pub(super) fn run(job: &Job) -> Result<DataJobSuccess, StepError> {
    let Some(plan) = &job.assignment.drill else {
        return Err(StepError("the job has no container".to_owned()));
    };
    let scratch = job.resources.copies.lock(DIRECTORY, &job.cancel)?;
    Handle::current().block_on(remove_containers(&job.resources.engine))?;
    scratch.clear()?;
    let result = restore_and_test(job, plan, &scratch);
    let removed = scratch.remove();
    if removed.is_err() {
        // A restic that was killed may still have been writing. This waits for it, because it shares the lock.
        remove_leftovers(&job.resources.engine, &job.resources.copies);
    }
    let success = result?;
    removed?;
    Ok(success)
}

/// Removes the container and the data of an interrupted drill, in the background.
pub(super) fn remove_leftovers(engine: &Engine, copies: &Copies) {
    let has_directory = copies.volumes.copies_directory().join(DIRECTORY).exists();
    if !has_directory && !engine.list().iter().any(|view| is_drill(&view.record)) {
        return;
    }
    let engine = engine.clone();
    let copies = copies.clone();
    let runtime = Handle::current();
    let remove = move || -> Result<(), StepError> {
        let scratch = copies.lock(DIRECTORY, &CancellationToken::new())?;
        runtime.block_on(remove_containers(&engine))?;
        Ok(scratch.remove()?)
    };
    std::thread::spawn(move || {
        if let Err(StepError(reason)) = remove() {
            tracing::warn!(reason, "failed to remove an interrupted drill");
        }
    });
}

async fn remove_containers(engine: &Engine) -> Result<(), StepError> {
    for view in engine.list().into_iter().filter(|view| is_drill(&view.record)) {
        let force = true;
        let removes_volumes = true;
        engine.remove(&view.record.id, force, removes_volumes).await?;
    }
    Ok(())
}

fn restore_and_test(job: &Job, plan: &DrillPlan, scratch: &LockedDirectory) -> Result<DataJobSuccess, StepError> {
    // A missing image or a lack of memory shows before the download.
    let mut spec = None;
    if plan.starts_service || plan.command.is_some() {
        room::check_memory(plan)?;
        let built = job.resources.containers.drill_spec(plan);
        spec = Some(built.map_err(|failure| StepError(failure.message))?);
    }
    let backup = backups::choose(job, None)?;
    let spare_bytes = room::spare_bytes(&scratch.path)?;
    let abort = room::until_disk_is_short(&scratch.path);
    let download = backups::download(job, &backup, scratch, spare_bytes, abort)?;
    let manifest = backups::open_download(job, &download, &backup.id)?;
    let data = download.join(Replica::DATA);
    for tree in job.trees() {
        let is_directory = data
            .join(tree.name())
            .symlink_metadata()
            .is_ok_and(|metadata| metadata.is_dir());
        if !is_directory || !manifest.trees.contains(tree) {
            return Err(StepError(format!(
                "backup {} has no data for {}: run shoal backup create",
                backup.id,
                display_name(tree)
            )));
        }
    }

    let mut success = DataJobSuccess {
        backup: Some((backup.id, backup.time)),
        ..DataJobSuccess::default()
    };
    let tested = tested_trees(job.trees(), spec.as_ref(), &mut success)?;
    check_content(job, plan, &tested, &data, &mut success)?;
    if let Err(StepError(reason)) = publish::check_replaceable(job.trees()) {
        success.warn(&format!("a restore on this node would be refused: {reason}"));
    }
    let Some(mut spec) = spec else {
        success.warn("the data was restored, but no container tested it");
        return Ok(success);
    };
    let left_out = mounts::redirect(&mut spec, job.trees(), &data)?;
    if !left_out.is_empty() {
        success.warn(&format!(
            "these mounts are not in the backup, and were empty or absent: {}",
            left_out.join(", ")
        ));
    }
    success.warn(&test_container(job, plan, spec, &data)?);
    Ok(success)
}

/// Returns the trees that the container mounts, and warns about the others. Without a container, it returns all.
fn tested_trees<'a>(
    trees: &'a [Tree],
    spec: Option<&ContainerSpec>,
    success: &mut DataJobSuccess,
) -> Result<Vec<&'a Tree>, StepError> {
    let mut tested = Vec::new();
    for tree in trees {
        if spec.is_none_or(|spec| mounts::is_mounted(spec, tree)) {
            tested.push(tree);
        } else {
            success.warn(&format!(
                "{} was not tested, because the service does not mount it",
                display_name(tree)
            ));
        }
    }
    if tested.is_empty() {
        return Err(StepError(format!(
            "the service mounts none of the backup's data: set the label {DRILL_COMMAND} on a service that does"
        )));
    }
    Ok(tested)
}

/// Fails if the backup is empty and the live data is not, because a database that starts empty is healthy too. The
/// user's command decides by itself.
fn check_content(
    job: &Job,
    plan: &DrillPlan,
    trees: &[&Tree],
    data: &Path,
    success: &mut DataJobSuccess,
) -> Result<(), StepError> {
    let is_empty = !trees.iter().any(|tree| has_files(&data.join(tree.name())));
    if is_empty {
        success.warn("the backup has no files");
    }
    for tree in trees {
        let name = tree.name();
        let has_live_files = match tree {
            Tree::Volume(_) => job
                .volumes()
                .inspect(name)
                .is_ok_and(|volume| has_files(&volume.mountpoint)),
            Tree::Directory { path, .. } => has_files(Path::new(path)),
        };
        if has_live_files && !has_files(&data.join(name)) {
            let text = format!(
                "{} has files, but is empty in the backup: run shoal backup create",
                display_name(tree)
            );
            if is_empty && plan.command.is_none() {
                return Err(StepError(text));
            }
            success.warn(&text);
        }
    }
    Ok(())
}

/// Runs the container until it has passed or failed, and removes it. Returns a warning, which may be empty.
///
/// Only the wait for the verdict can be cancelled. Any other step would leave something behind.
fn test_container(job: &Job, plan: &DrillPlan, mut spec: ContainerSpec, data: &Path) -> Result<String, StepError> {
    let engine = &job.resources.engine;
    let runtime = Handle::current();
    engine.background().confine_drill(&mut spec);
    // The spec has no networks, so the namespace has only loopback. After a crash, the engine removes it.
    let network = runtime.block_on(engine.build_steps().open_step_network(&spec))?;
    spec.sandbox = network.sandbox().cloned();
    let result = start_and_wait(job, plan, spec, data);
    let removed = runtime.block_on(remove_containers(engine));
    let closed = runtime.block_on(engine.build_steps().close_step_network(network));
    let warning = result?;
    removed?;
    closed?;
    Ok(warning)
}

fn start_and_wait(job: &Job, plan: &DrillPlan, spec: ContainerSpec, data: &Path) -> Result<String, StepError> {
    let engine = &job.resources.engine;
    let runtime = Handle::current();
    let id = runtime.block_on(engine.create(spec))?;
    runtime.block_on(engine.start(&id))?;
    job.wait(async {
        tokio::select! {
            result = verdict::wait(engine, &id, plan) => result,
            error = room::until_disk_is_short(data) => Err(error),
            // The container's layer may be on another file system than the volumes.
            error = room::until_disk_is_short(&job.resources.containers.data_root) => Err(error),
        }
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_name_a_directory_by_its_path() {
        let trees = [Tree::Directory {
            name: "bind:d".to_owned(),
            path: "/srv/data".to_owned(),
        }];
        let mut success = DataJobSuccess::default();
        assert!(tested_trees(&trees, Some(&ContainerSpec::default()), &mut success).is_err());
        assert!(success.warning.starts_with("/srv/data was not tested"));
    }

    #[test]
    fn a_container_without_the_data_proves_nothing() {
        let trees = [Tree::Volume("db".to_owned())];
        let mut success = DataJobSuccess::default();
        assert!(tested_trees(&trees, None, &mut success).is_ok());
        assert!(tested_trees(&trees, Some(&ContainerSpec::default()), &mut success).is_err());
    }
}
