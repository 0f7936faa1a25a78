//! The target's steps of a move: stage a copy that no request can see, and then publish or discard it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_fs::sync_directory;
use shoal_image::Platform;
use shoal_proto::model::{MoveId, MoveSubject, container_id};

use super::manifest::ContainerDescription;
use super::{
    FinalState, LOG_DIRECTORY, MoveManifest, MoveRecord, MoveStage, RECORD_FILE, WRITABLE_LAYER, directory_name,
    is_log_file, refusal,
};
use crate::engine::{Inner, host_name};
use crate::plan::{HostResources, PlanInput, limit_rootfs, plan};
use crate::stored::StoredSpec;
use crate::{ContainerError, Engine, Owner, RunState, Sandbox};

impl Engine {
    /// Checks that this host can take the subject, and reserves its names until the move ends. Returns the directories
    /// to copy into, in the order of [`Self::move_sources`]. They may not exist yet.
    pub async fn stage_move(
        &self,
        id: MoveId,
        subject: MoveSubject,
        manifest: MoveManifest,
    ) -> Result<Vec<PathBuf>, ContainerError> {
        for plugin in manifest.volumes.iter().filter_map(|volume| volume.plugin.as_ref()) {
            self.check_volume_driver(plugin).await?;
        }
        if let Some(container) = &manifest.container {
            self.check_requirements(container.spec.clone()).await?;
        }
        self.blocking(move |inner| inner.stage(id, subject, manifest)).await
    }

    /// Completes the checks once the images are here, and keeps the images from being removed.
    pub async fn prepare_move(&self, id: MoveId) -> Result<(), ContainerError> {
        let Some(container) = self.inner.staged(id)?.manifest.container.clone() else { return Ok(()) };
        self.blocking(move |inner| inner.plan_staged(id, &container)).await
    }

    /// Records that the copy is complete and on disk. Fails if this host can no longer run the container.
    pub async fn verify_move(&self, id: MoveId, state: FinalState) -> Result<(), ContainerError> {
        let record = self.inner.staged(id)?;
        self.blocking(move |inner| {
            inner.check_host(&record.manifest)?;
            inner.advance(id, &record, MoveStage::Verified(state))
        })
        .await
    }

    /// Turns the verified copy into the container and its volumes.
    pub async fn publish_move(&self, id: MoveId) -> Result<(), ContainerError> {
        let record = self.inner.moves.get(id).ok_or_else(|| refusal("the copy has been discarded"))?;
        let state = match &record.stage {
            MoveStage::Verified(state) => state.clone(),
            MoveStage::Published { .. } => return Ok(()),
            MoveStage::Fenced { .. } | MoveStage::Staged => return Err(refusal("the copy is incomplete")),
        };
        for volume in &record.manifest.volumes {
            let Some(plugin) = &volume.plugin else { continue };
            let options = volume.options.clone().into_labels();
            self.inner.volumes.create_in_plugin(&volume.name, plugin, &volume.labels, &options).await?;
        }
        self.blocking(move |inner| {
            let stage = MoveStage::Published { awaits_start: state.was_running };
            inner.volumes.publish_staged(id, &record.manifest.volumes)?;
            record.manifest.container.as_ref().map_or(Ok(()), |container| inner.install(id, container, state))?;
            inner.advance(id, &record, stage)
        })
        .await
    }

    /// Starts the published container if the move has stopped it.
    pub async fn start_moved(&self, id: MoveId) -> Result<(), ContainerError> {
        let record = self.inner.moves.get(id);
        let Some(record) = record.filter(|record| record.stage == MoveStage::Published { awaits_start: true }) else {
            return Ok(());
        };
        self.resume(id).await?;
        self.blocking(move |inner| inner.advance(id, &record, MoveStage::Published { awaits_start: false })).await
    }

    /// Ends a move on the target: deletes what has not been published. A container that still awaits its start stays
    /// stopped until a user starts it.
    pub async fn discard_move(&self, id: MoveId) -> Result<(), ContainerError> {
        if let Some(container) = self.inner.moves.stopped_by(id) {
            let _lock = self.lock(&container).await;
            self.park(&container).await?;
        }
        self.blocking(move |inner| {
            // The record goes first, so that a crash cannot leave a partly deleted copy that counts as verified.
            let (directory, path) = (inner.roots.dir(&directory_name(id)).data, inner.move_path(id, RECORD_FILE));
            match fs::remove_file(&path).and_then(|()| sync_directory(&directory)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    Err(ContainerError::file("remove", path, error))
                }
                _ => inner.end_move(id),
            }
        })
        .await
    }
}

impl Inner {
    fn stage(
        &self,
        id: MoveId,
        subject: MoveSubject,
        mut manifest: MoveManifest,
    ) -> Result<Vec<PathBuf>, ContainerError> {
        let platform = Platform::host();
        if manifest.platform != platform {
            return Err(refusal(format!("the platform is {platform}, but the source's is {}", manifest.platform)));
        }
        let mut trees = Vec::new();
        if let Some(moved) = &mut manifest.container {
            let container = container_id(moved.key);
            self.localize_networks(moved)?;
            self.unreadable.check_id(&container)?;
            self.unreadable.check_name(&moved.spec.name)?;
            if self.index.get(&container).is_some() {
                return Err(refusal(format!("container {container} already exists")));
            }
            trees.extend([WRITABLE_LAYER, LOG_DIRECTORY].map(|name| self.move_path(id, name)));
        }
        let record = MoveRecord { subject, manifest, stage: MoveStage::Staged };
        // The names are reserved first, so that nothing can take them after the check.
        self.enforce(id, &record)?;
        self.check_host(&record.manifest)?;
        self.save_move(id, &record)?;
        trees.extend(self.volumes.stage(id, &record.manifest.volumes)?);
        Ok(trees)
    }

    fn advance(&self, id: MoveId, record: &MoveRecord, stage: MoveStage) -> Result<(), ContainerError> {
        let record = MoveRecord { stage, ..record.clone() };
        self.save_move(id, &record)?;
        self.moves.insert(id, &record)?;
        if record.manifest.container.is_some() && self.moves.fenced_by(id).is_none() {
            self.volumes.unlock(id);
            self.lift_fence(id);
        }
        Ok(())
    }

    fn staged(&self, id: MoveId) -> Result<Arc<MoveRecord>, ContainerError> {
        let record = self.moves.get(id).filter(|record| record.stage == MoveStage::Staged);
        record.ok_or_else(|| refusal("the copy has been discarded"))
    }

    /// Validates the spec by planning the container on the staged layer, without its mounts.
    fn plan_staged(&self, id: MoveId, container: &ContainerDescription) -> Result<(), ContainerError> {
        let (holder, stored) = (directory_name(id), &container.stored());
        let image = &self.images.inspect(&container.image_id)?;
        let rootfs = self.images.prepare_rootfs(&holder, &image.id)?;
        limit_rootfs(&rootfs, &stored.spec.storage_opt)?;
        self.image_mounts(&holder, &stored.spec)?;
        let (id, placeholder) = (&container_id(container.key), stored.spec.has_endpoint().then(Sandbox::default));
        let (dir, defaults, host_name) = (&self.roots.dir(id), &self.defaults, &host_name());
        let (mounts, sandbox, host) = (Vec::new(), placeholder.as_ref(), HostResources::default());
        let created_at = container.created_at;
        plan(PlanInput { id, stored, image, rootfs, mounts, sandbox, host, dir, defaults, host_name, created_at })?;
        Ok(())
    }

    /// Creates the container and gives it the staged files. The writable layer comes last, and marks the end.
    fn install(&self, id: MoveId, moved: &ContainerDescription, state: FinalState) -> Result<(), ContainerError> {
        let (container, staging) = (container_id(moved.key), self.roots.dir(&directory_name(id)).data);
        let directory = self.roots.dir(&container).data;
        if staging.join(WRITABLE_LAYER).exists() {
            if self.index.stored(&container).is_none() {
                let mut stored = moved.stored();
                (stored.should_run, stored.restart_count) = (state.should_run, state.restart_count);
                self.register(&container, stored.clone())?;
                // After a crash between its two files, the container is already in the index.
                self.index.set_stored(&container, stored);
            }
            let owner = Owner::User { prepared: state.exit.is_some() };
            if let Some(exit) = state.exit {
                self.index.transition(&container, |_| true, RunState::Exited(exit));
            }
            self.update_record(&container, |record| (record.created_at, record.owner) = (moved.created_at, owner))?;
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
        // A symbolic link from the source would make the keeper write to any file of this host.
        if entry.file_type()?.is_file() && is_log_file(container, &entry.file_name().to_string_lossy()) {
            fs::rename(entry.path(), directory.join(entry.file_name()))?;
        }
    }
    // The overlay's work directory has the same disk quota as the layer.
    let mut staged = ["work", WRITABLE_LAYER].into_iter().filter(|name| staging.join(name).exists());
    staged.try_for_each(|name| fs::rename(staging.join(name), directory.join(name)))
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
        let mut names: Vec<_> = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["c-json.log.1", "upper"]);
        assert!(directory.join("upper/etc").is_dir());
    }
}
