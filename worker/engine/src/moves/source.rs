//! The source host's steps in moving a container or volumes (the *content*) to another host.
//!
//! The source describes the content, and then *fences* it, so that no request can start, change or remove it. In the
//! end, it either releases the content to stay on this host, or drops it because the target has taken over.
//!
//! The caller may copy the files to the target several times, to catch up with changes. Each such copy is a *pass*.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use shoal_fs::disk::reserve;
use shoal_image::Platform;
use shoal_proto::model::{MoveId, MoveSubject, container_id};
use shoal_volume::VolumeLock;
use tokio::time::timeout;

use super::{LOG_DIRECTORY, Moves, WRITABLE_LAYER, is_log_file, refusal};
use crate::lifecycle::Removal;
use crate::limits::MOVE_EXIT_TIMEOUT;
use crate::move_manifest::{ContainerDescription, MoveRecord};
use crate::{
    ContainerError, ContainerRecord, FinalState, MountPoint, MoveContent, MoveManifest, MoveStage, Owner, RunState,
};

impl Moves {
    /// Describes the content, or fails with the reason why it cannot leave this host.
    pub async fn describe_move(self: &Arc<Self>, content: MoveContent) -> Result<MoveManifest, ContainerError> {
        self.threads.run(self, move |this| this.describe(&content)).await
    }

    /// Returns the directories to copy, in the order of [`Self::stage_move`]. Call it before each pass, because the
    /// log's directory is a snapshot of hard links.
    pub async fn move_sources(
        self: &Arc<Self>,
        id: MoveId,
        manifest: &MoveManifest,
    ) -> Result<Vec<PathBuf>, ContainerError> {
        let manifest = manifest.clone();
        self.threads
            .run(self, move |this| {
                let mut trees = Vec::new();
                if let Some(container) = manifest.container_id() {
                    let dir = this.roots.dir(&container);
                    let links = this.move_path(id, LOG_DIRECTORY);
                    link_log(&container, &dir.data, &links)
                        .map_err(|error| ContainerError::file("write", &links, error))?;
                    trees.extend([dir.file(WRITABLE_LAYER), links]);
                }
                for name in manifest.copied_volumes() {
                    trees.push(this.volumes.inspect(name)?.mountpoint);
                }
                Ok(trees)
            })
            .await
    }

    /// Writes the fence to disk, and then stops a container that moves.
    pub async fn fence_move(
        self: &Arc<Self>,
        id: MoveId,
        subject: MoveSubject,
        content: MoveContent,
    ) -> Result<(), ContainerError> {
        let MoveContent::Container(container) = content.clone() else {
            return self
                .threads
                .run(self, move |this| this.fence(id, subject, &content))
                .await;
        };
        let lock = self.containers.lock(&container).await;
        self.threads
            .run(self, move |this| this.fence(id, subject, &content))
            .await?;
        drop(lock);
        self.stop_fenced(&container).await
    }

    /// Waits briefly until the containers that use the content are recorded as stopped. The caller is notified of an
    /// exit just before the container's state changes, so it could otherwise call [`Self::final_state`] too early.
    pub async fn wait_for_move_exits(&self, content: &MoveContent) {
        for user in content.users().iter() {
            if let Ok(mut state) = self.containers.watch(user) {
                // If the time runs out, `final_state` names the container.
                let _ = timeout(MOVE_EXIT_TIMEOUT, state.wait_for(|state| !state.is_running())).await;
            }
        }
    }

    /// Returns the state in which the container arrives on the target. Fails unless the content is fenced, nothing can
    /// write to it, and it is still as described by `sent`.
    pub fn final_state(
        &self,
        id: MoveId,
        content: &MoveContent,
        sent: &MoveManifest,
    ) -> Result<FinalState, ContainerError> {
        let record = self.fences.get(id);
        let Some(MoveRecord {
            manifest,
            stage: MoveStage::Fenced { was_running },
            ..
        }) = record.as_deref()
        else {
            return Err(refusal("the container has not been stopped"));
        };
        if manifest != sent {
            return Err(refusal(
                "the container or its volumes were changed during the move: move it again",
            ));
        }
        self.check_users(content, manifest)?;
        let mut users = content.users().iter().filter_map(|user| self.containers.get(user));
        if let Some(user) = users.find(|view| view.state.is_running()) {
            return Err(refusal(format!("container {} is still running", user.record.name)));
        }
        let container = manifest.container_id();
        let Some(stored) = container.and_then(|container| self.containers.stored(&container)) else {
            // Only volumes move.
            return Ok(FinalState::default());
        };
        let exit = match self.containers.inspect(&container_id(stored.key))?.state {
            RunState::Exited(exit) => Some(exit),
            _ => None,
        };
        Ok(FinalState {
            was_running: *was_running,
            should_run: stored.should_run,
            restart_count: stored.restart_count,
            exit,
        })
    }

    /// Ends a move after which this host keeps its copy. With `restart`, a container that the move has stopped is
    /// started again. Otherwise it stays stopped until a user starts it.
    ///
    /// If the start fails, the fence is lifted but the move does not end, so that the caller tries again.
    pub async fn release_move(self: &Arc<Self>, id: MoveId, restart: bool) -> Result<(), ContainerError> {
        // This finds the move's container while the fence is in force, whether or not it was running before the move.
        if let Some(container) = self.fences.fenced_by(id) {
            self.finish_stop(&container).await?;
            let _lock = self.containers.lock(&container).await;
            if !restart {
                // Parking keeps the restart policy and auto-removal from acting on the stopped container.
                self.lifecycle.park(&container).await?;
            }
        }
        // This finds the container only if it was running before the move, even if a failed start has lifted the fence.
        if restart && let Some(container) = self.fences.stopped_by(id) {
            self.restart_on_source(id, &container).await?;
        }
        self.threads.run(self, move |this| this.end_move(id)).await
    }

    /// Stops a fenced container that still has a process. An earlier daemon may have sent the stop signal without
    /// seeing the exit.
    async fn finish_stop(&self, container: &str) -> Result<(), ContainerError> {
        if self.containers.has_process(container) {
            self.stop_fenced(container).await?;
        }
        Ok(())
    }

    /// Lifts the fence, and starts the container that the move has stopped.
    async fn restart_on_source(&self, id: MoveId, container: &str) -> Result<(), ContainerError> {
        let resumed = self.resume(id).await;
        // The failure does not matter if a user has removed the container after an earlier attempt.
        if let (Err(error), Some(view)) = (resumed, self.containers.get(container)) {
            let name = &view.record.name;
            return Err(ContainerError::Failed(format!(
                "failed to restart container {name} on the source, which keeps trying until you run `shoal stop \
                 {name}` there: {}",
                shoal_fs::chain(&error)
            )));
        }
        Ok(())
    }

    /// Ends a committed move: removes the container and the volumes that were copied.
    pub async fn drop_move(self: &Arc<Self>, id: MoveId) -> Result<(), ContainerError> {
        let record = self
            .fences
            .get(id)
            .filter(|record| matches!(record.stage, MoveStage::Fenced { .. }));
        if let Some(container) = record.as_ref().and_then(|record| record.manifest.container_id()) {
            let _lock = self.containers.lock(&container).await;
            self.lifecycle.remove_locked(&container, Removal::KeepVolumes).await?;
        }
        self.threads
            .run(self, move |this| {
                if let Some(record) = &record {
                    for name in record.manifest.copied_volumes() {
                        this.volumes.lock(id, name, VolumeLock::Moved)?;
                        this.volumes.remove(name)?;
                    }
                }
                this.end_move(id)
            })
            .await
    }

    /// Stops a fenced container. Unlike a stop request, this leaves the stored spec as it is.
    async fn stop_fenced(&self, id: &str) -> Result<(), ContainerError> {
        let lock = self.containers.lock(id).await;
        self.containers.cancel_restart(id);
        match self.stopper.stop_locked(id, lock, None, None).await {
            Ok(()) | Err(ContainerError::Unchanged(_)) => {}
            Err(error) => return Err(error),
        }
        let _lock = self.containers.lock(id).await;
        self.files.close_files(id).await?;
        if self.containers.has_process(id) {
            // A container keeps its network endpoints for as long as it has a process.
            return Ok(());
        }
        // Leave the networks, because the target may need the container's static addresses.
        self.networking.leave_networks(id).await
    }

    /// Applies and saves the fence, unless the move already has one. If a container moves, the caller must hold its
    /// lock.
    fn fence(&self, id: MoveId, subject: MoveSubject, content: &MoveContent) -> Result<(), ContainerError> {
        if self.fences.get(id).is_some() {
            return Ok(());
        }
        let manifest = self.describe(content)?;
        let was_running = manifest
            .container_id()
            .is_some_and(|container| self.containers.is_running_or_restarting(&container));
        let record = MoveRecord {
            subject,
            manifest,
            stage: MoveStage::Fenced { was_running },
        };
        let fenced = self.enforce(id, &record).and_then(|()| self.save_move(id, &record));
        if fenced.is_err() {
            self.end_move(id)?;
        }
        fenced
    }

    fn describe(&self, content: &MoveContent) -> Result<MoveManifest, ContainerError> {
        let (container, names) = match content {
            MoveContent::Volumes { names, .. } => (None, names.clone()),
            MoveContent::Container(id) => {
                let (container, names) = self.describe_container(id)?;
                (Some(container), names)
            }
        };
        let volumes = names
            .iter()
            .map(|name| self.volumes.definition(name))
            .collect::<Result<_, _>>()?;
        let manifest = MoveManifest {
            platform: Platform::host(),
            container,
            volumes,
        };
        self.check_users(content, &manifest)?;
        self.checks.check_no_mounts(&manifest)?;
        Ok(manifest)
    }

    /// Returns the description of a container that can move, and the names of its volumes.
    fn describe_container(&self, id: &str) -> Result<(ContainerDescription, Vec<String>), ContainerError> {
        self.containers.unreadable().check_id(id)?;
        self.fences.check_unfenced(id)?;
        let view = self
            .containers
            .get(id)
            .ok_or_else(|| ContainerError::NotFound(id.to_owned()))?;
        let spec = self.checks.movable_spec(&view)?;
        let networks = spec.networks.iter().map(|config| config.network);
        let networks = networks
            .filter_map(|network| network.id().zip(self.networks.name_of(network)))
            .collect();
        let ContainerRecord {
            key,
            image_id,
            created_at,
            mounts,
            ..
        } = Arc::unwrap_or_clone(view.record);
        let names: BTreeSet<&str> = mounts.iter().filter_map(MountPoint::volume).collect();
        let description = ContainerDescription {
            key,
            image_id,
            created_at,
            spec,
            networks,
        };
        Ok((description, names.into_iter().map(str::to_owned).collect()))
    }

    /// Fails if another container uses a volume that is copied. A task's finished container does not count, because it
    /// never runs again.
    fn check_users(&self, content: &MoveContent, manifest: &MoveManifest) -> Result<(), ContainerError> {
        for other in self.containers.all() {
            let is_part_of_move = content.users().contains(&other.record.id);
            if is_part_of_move || is_finished_task(&other.record, &other.state) {
                continue;
            }
            let mut used = other.record.mounts.iter().filter_map(MountPoint::volume);
            if let Some(volume) = used.find(|name| manifest.copied_volumes().any(|copied| copied == *name)) {
                let name = &other.record.name;
                return Err(refusal(format!(
                    "volume {volume} is also used by container {name}: remove it first"
                )));
            }
        }
        let copies_volumes = manifest.copied_volumes().next().is_some();
        if copies_volumes && let Some(other) = self.containers.unreadable().live().first() {
            return Err(refusal(format!(
                "unreadable container {other} may use the volumes: remove it first"
            )));
        }
        Ok(())
    }
}

/// Returns whether the container belongs to a task and has finished. `Owner::Client` is the agent that runs tasks.
fn is_finished_task(record: &ContainerRecord, state: &RunState) -> bool {
    record.owner == Owner::Client && state.is_finished()
}

/// Returns the inode numbers of a container's log files in `directory`, by file name.
fn log_inodes(container: &str, directory: &Path) -> io::Result<BTreeMap<OsString, u64>> {
    let mut inodes = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_log_file(container, &entry.file_name().to_string_lossy()) {
            inodes.insert(entry.file_name(), entry.ino());
        }
    }
    Ok(inodes)
}

/// Makes `links` hold a hard link to each file of a container's log, and nothing else.
fn link_log(container: &str, directory: &Path, links: &Path) -> io::Result<()> {
    reserve::create_directory(links.parent().unwrap_or(links))?;
    reserve::create_directory(links)?;
    let wanted = log_inodes(container, directory)?;
    let linked = log_inodes(container, links)?;
    let stale = linked.iter().filter(|(name, inode)| wanted.get(*name) != Some(inode));
    for (name, _) in stale {
        fs::remove_file(links.join(name))?;
    }
    let missing = wanted.iter().filter(|(name, inode)| linked.get(*name) != Some(inode));
    for (name, _) in missing {
        match reserve::retry(|| fs::hard_link(directory.join(name), links.join(name))) {
            // The log was rotated. The next pass finds the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_links_follow_a_rotation_and_leave_out_other_files() {
        let root = tempfile::tempdir().unwrap();
        let (path, links) = (|name: &str| root.path().join(name), root.path().join("links"));
        fs::write(path("record.json"), "").unwrap();
        fs::write(path("c-json.log"), "old").unwrap();
        link_log("c", root.path(), &links).unwrap();
        fs::rename(path("c-json.log"), path("c-json.log.1")).unwrap();
        fs::write(path("c-json.log"), "new").unwrap();
        link_log("c", root.path(), &links).unwrap();
        let read = |name| fs::read_to_string(links.join(name)).unwrap();
        assert_eq!([read("c-json.log"), read("c-json.log.1")], ["new", "old"]);
        assert_eq!(fs::read_dir(&links).unwrap().count(), 2);
    }
}
