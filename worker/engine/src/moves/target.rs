//! The target host's steps in moving a container or volumes (the *subject*) from another host.
//!
//! The target first *stages* a copy that no request can see, and then *publishes* it as a real container and volumes.
//! Meanwhile the move's *fence* keeps requests away from their names. The steps run in this order:
//!
//! | Step | [`MoveStage`] afterwards |
//! |---|---|
//! | `stage_move` | `Staged` |
//! | `prepare_move` | `Staged` |
//! | `verify_move` | `Verified` |
//! | `publish_move` | `Published`, with `awaits_start` if the container was running |
//! | `start_moved` | `Published`, without `awaits_start` |
//! | `discard_move` | None, because the move's record is deleted |
//!
//! `discard_move` ends every move, also a successful one. An aborted move skips to it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use shoal_fs::sync_directory;
use shoal_image::Platform;
use shoal_proto::model::{MoveId, MoveSubject, container_id};

use super::{LOG_DIRECTORY, Moves, RECORD_FILE, WRITABLE_LAYER, directory_name, is_log_file, refusal};
use crate::create::Origin;
use crate::move_manifest::{ContainerDescription, MoveRecord};
use crate::stored::StoredSpec;
use crate::{ContainerError, FinalState, MoveManifest, MoveStage, Owner, RunState};

impl Moves {
    /// Checks that this host can take the subject, and reserves its names until the move ends. Returns the directories
    /// to copy into, in the order of [`Self::move_sources`]. They may not exist yet.
    pub async fn stage_move(
        self: &Arc<Self>,
        id: MoveId,
        subject: MoveSubject,
        manifest: MoveManifest,
    ) -> Result<Vec<PathBuf>, ContainerError> {
        for plugin in manifest.volumes.iter().filter_map(|volume| volume.plugin.as_ref()) {
            self.checks.check_volume_driver(plugin).await?;
        }
        if let Some(container) = &manifest.container {
            self.checks.check_requirements(container.spec.clone()).await?;
        }
        self.threads
            .run(self, move |this| this.stage(id, subject, manifest))
            .await
    }

    /// Completes the checks once the images are here, and keeps the images from being removed.
    pub async fn prepare_move(self: &Arc<Self>, id: MoveId) -> Result<(), ContainerError> {
        let Some(container) = self.staged(id)?.manifest.container.clone() else {
            return Ok(());
        };
        self.threads
            .run(self, move |this| {
                this.planner
                    .plan_staged(&directory_name(id), &container.stored(), container.created_at)
            })
            .await
    }

    /// Records that the copy is complete and on disk. Fails if this host can no longer run the container.
    pub async fn verify_move(self: &Arc<Self>, id: MoveId, state: FinalState) -> Result<(), ContainerError> {
        let record = self.staged(id)?;
        self.threads
            .run(self, move |this| {
                this.checks.check_host(&record.manifest)?;
                this.advance(id, &record, MoveStage::Verified(state))
            })
            .await
    }

    /// Turns the verified copy into the container and its volumes.
    pub async fn publish_move(self: &Arc<Self>, id: MoveId) -> Result<(), ContainerError> {
        let record = self
            .fences
            .get(id)
            .ok_or_else(|| refusal("the copy has been discarded"))?;
        let state = match &record.stage {
            MoveStage::Verified(state) => state.clone(),
            MoveStage::Published { .. } => return Ok(()),
            MoveStage::Fenced { .. } | MoveStage::Staged => return Err(refusal("the copy is incomplete")),
        };
        for volume in &record.manifest.volumes {
            let Some(plugin) = &volume.plugin else { continue };
            let options = volume.options.clone().into_labels();
            self.volumes
                .create_in_plugin(&volume.name, plugin, &volume.labels, &options)
                .await?;
        }
        self.threads
            .run(self, move |this| {
                let stage = MoveStage::Published {
                    awaits_start: state.was_running,
                };
                this.volumes.publish_staged(id, &record.manifest.volumes)?;
                if let Some(container) = &record.manifest.container {
                    this.install(id, container, state)?;
                }
                this.advance(id, &record, stage)
            })
            .await
    }

    /// Starts the published container if the move has stopped it.
    pub async fn start_moved(self: &Arc<Self>, id: MoveId) -> Result<(), ContainerError> {
        let record = self.fences.get(id);
        let Some(record) = record.filter(|record| record.stage == MoveStage::Published { awaits_start: true }) else {
            return Ok(());
        };
        self.resume(id).await?;
        self.threads
            .run(self, move |this| {
                this.advance(id, &record, MoveStage::Published { awaits_start: false })
            })
            .await
    }

    /// Ends a successful or aborted move on the target: deletes its record and whatever has not been published. A
    /// container that still awaits its start stays stopped until a user starts it.
    pub async fn discard_move(self: &Arc<Self>, id: MoveId) -> Result<(), ContainerError> {
        if let Some(container) = self.fences.stopped_by(id) {
            let _lock = self.containers.lock(&container).await;
            // Once the fence is gone, neither its restart policy nor auto-removal may act on the stopped container.
            self.lifecycle.park(&container).await?;
        }
        self.threads
            .run(self, move |this| {
                // The record goes first, so that a crash cannot leave a partly deleted copy that counts as verified.
                let directory = this.roots.dir(&directory_name(id)).data;
                let path = this.move_path(id, RECORD_FILE);
                match fs::remove_file(&path).and_then(|()| sync_directory(&directory)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        Err(ContainerError::file("remove", path, error))
                    }
                    _ => this.end_move(id),
                }
            })
            .await
    }

    fn stage(
        &self,
        id: MoveId,
        subject: MoveSubject,
        mut manifest: MoveManifest,
    ) -> Result<Vec<PathBuf>, ContainerError> {
        let platform = Platform::host();
        if manifest.platform != platform {
            return Err(refusal(format!(
                "the platform is {platform}, but the source's is {}",
                manifest.platform
            )));
        }
        let mut trees = Vec::new();
        if let Some(moved) = &mut manifest.container {
            let container = container_id(moved.key);
            self.checks.localize_networks(moved)?;
            self.containers.unreadable().check_id(&container)?;
            self.containers.unreadable().check_name(&moved.spec.name)?;
            if self.containers.get(&container).is_some() {
                return Err(refusal(format!("container {container} already exists")));
            }
            trees.extend([WRITABLE_LAYER, LOG_DIRECTORY].map(|name| self.move_path(id, name)));
        }
        let record = MoveRecord {
            subject,
            manifest,
            stage: MoveStage::Staged,
        };
        // `enforce` reserves the container's and the volumes' names, so that nothing can take them after the check.
        self.enforce(id, &record)?;
        self.checks.check_host(&record.manifest)?;
        self.save_move(id, &record)?;
        trees.extend(self.volumes.stage(id, &record.manifest.volumes)?);
        Ok(trees)
    }

    /// Saves the move's next stage. Once a container is published and awaits no start, this unlocks it and its volumes.
    /// Volumes that move without a container stay locked until [`Self::discard_move`].
    fn advance(&self, id: MoveId, record: &MoveRecord, stage: MoveStage) -> Result<(), ContainerError> {
        let record = MoveRecord {
            stage,
            ..record.clone()
        };
        self.save_move(id, &record)?;
        self.fences.insert(id, &record)?;
        let is_last_stage = record.stage == MoveStage::Published { awaits_start: false };
        if is_last_stage && record.manifest.container.is_some() {
            self.volumes.unlock(id);
            self.fences.lift_fence(id);
        }
        Ok(())
    }

    fn staged(&self, id: MoveId) -> Result<Arc<MoveRecord>, ContainerError> {
        let record = self.fences.get(id).filter(|record| record.stage == MoveStage::Staged);
        record.ok_or_else(|| refusal("the copy has been discarded"))
    }

    /// Creates the container and gives it the staged files. The writable layer is renamed last, so if it is no longer
    /// in the staging directory, an earlier attempt has already done this.
    fn install(&self, id: MoveId, moved: &ContainerDescription, state: FinalState) -> Result<(), ContainerError> {
        let container = container_id(moved.key);
        let staging = self.roots.dir(&directory_name(id)).data;
        let directory = self.roots.dir(&container).data;
        if staging.join(WRITABLE_LAYER).exists() {
            if self.containers.stored(&container).is_none() {
                let mut stored = moved.stored();
                stored.should_run = state.should_run;
                stored.restart_count = state.restart_count;
                self.creator.register(&container, stored.clone(), Origin::Move)?;
                // After a crash between saving the record and the spec, the container is already in the table without a
                // spec, and `register` does not add one to an existing entry.
                self.containers.set_stored(&container, stored);
            }
            let has_run = state.exit.is_some();
            let owner = Owner::User { prepared: has_run };
            if let Some(exit) = state.exit {
                // The container has not run on this host, so the source's exit replaces whatever state it has here.
                let from_any_state = |_: &RunState| true;
                self.containers
                    .transition(&container, from_any_state, RunState::Exited(exit));
            }
            self.containers.update_record(&container, |record| {
                record.created_at = moved.created_at;
                record.owner = owner;
            })?;
            let renamed = rename_staged(&container, &staging, &directory);
            renamed.map_err(|error| ContainerError::file("rename the files in", &staging, error))?;
        }
        match sync_directory(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(ContainerError::file("sync", directory, error))
            }
            _ => Ok(()),
        }
    }
}

impl ContainerDescription {
    fn stored(&self) -> StoredSpec {
        StoredSpec::new(self.key, self.image_id.clone(), self.spec.clone())
    }
}

fn rename_staged(container: &str, staging: &Path, directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(staging.join(LOG_DIRECTORY))? {
        let entry = entry?;
        // Take only regular files. A symbolic link from the source would make the keeper write to any file of this
        // host.
        if entry.file_type()?.is_file() && is_log_file(container, &entry.file_name().to_string_lossy()) {
            fs::rename(entry.path(), directory.join(entry.file_name()))?;
        }
    }
    // The overlay's work directory moves too, because it is under the same disk quota as the layer.
    for name in ["work", WRITABLE_LAYER] {
        if staging.join(name).exists() {
            fs::rename(staging.join(name), directory.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_layer_and_regular_log_files_leave_the_staging_directory() {
        let root = tempfile::tempdir().unwrap();
        let (staging, directory) = (root.path().join("move"), root.path().join("c"));
        for path in [staging.join("log"), staging.join("upper/etc"), directory.join("upper")] {
            fs::create_dir_all(path).unwrap();
        }
        for name in ["c-json.log.1", "record.json"] {
            fs::write(staging.join("log").join(name), "").unwrap();
        }
        std::os::unix::fs::symlink(root.path().join("host-file"), staging.join("log/c-json.log")).unwrap();
        for _ in 0..2 {
            rename_staged("c", &staging, &directory).unwrap();
        }
        let mut names: Vec<_> = fs::read_dir(&directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        names.sort();
        assert_eq!(names, ["c-json.log.1", "upper"]);
        assert!(directory.join("upper/etc").is_dir());
    }
}
