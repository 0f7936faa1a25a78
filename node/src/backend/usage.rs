//! What containers use and what runs in them, and the removal of what nobody needs.

use std::collections::BTreeSet;

use async_trait::async_trait;
use shoal_api::types::{
    ContainerStats, ContainersPruneResponse, ImagesPruneResponse, ProcessList, StringMap, VolumesPruneResponse,
};
use shoal_api::{ApiError, PruneQuery, UsageBackend};
use shoal_engine::{ContainerError, Owner};
use shoal_proto::model::Timestamp;
use shoal_volume::VolumeError;
use tokio::task::spawn_blocking;

use super::Daemon;
use super::containers::container_error;
use super::control::bad_word;
use super::images::{bytes, image_error, shown_removed};
use super::volumes::volume_error;
use crate::docker;
use crate::host::HostFacts;

#[async_trait]
impl UsageBackend for Daemon {
    async fn container_stats(&self, id: &str) -> Result<ContainerStats, ApiError> {
        let containers = self.worker.containers();
        let view = containers.inspect(id).map_err(container_error)?;
        let sample = match containers.stats(&view.record.id).await {
            Ok(sample) => Some(sample),
            Err(ContainerError::NotRunning(_)) => None,
            Err(error) => return Err(container_error(error)),
        };
        Ok(docker::container_stats(&view.record, sample, HostFacts::gather().memory))
    }

    async fn list_processes(&self, id: &str, ps_arguments: &str) -> Result<ProcessList, ApiError> {
        let processes = self.worker.containers().processes(id).await.map_err(container_error)?;
        let moment = docker::Moment { now: crate::swarm::now(), memory: HostFacts::gather().memory };
        docker::process_list(ps_arguments, &processes, moment).map_err(bad_word)
    }

    async fn prune_containers(&self, query: PruneQuery) -> Result<ContainersPruneResponse, ApiError> {
        let (mut deleted, mut space_reclaimed) = (Vec::new(), 0);
        let views = self.worker.containers().list().into_iter();
        // Those of tasks go by the rules of their service.
        for view in views.filter(|view| view.record.owner != Owner::Client && !view.state.is_running()) {
            let record = &view.record;
            if !is_wanted_gone(record.created_at, record.config.labels.clone().into_iter().collect(), &query) {
                continue;
            }
            let written = self.written_by(&record.id).await;
            match self.worker.containers().remove(&record.id, false, false).await {
                Ok(()) => {
                    deleted.push(record.id.clone());
                    space_reclaimed += written;
                }
                // Somebody started or removed it since it was looked at.
                Err(ContainerError::Running(_) | ContainerError::NotFound(_)) => {}
                Err(error) => return Err(container_error(error)),
            }
        }
        Ok(ContainersPruneResponse { containers_deleted: Some(deleted), space_reclaimed })
    }

    async fn prune_images(&self, query: PruneQuery) -> Result<ImagesPruneResponse, ApiError> {
        let is_dangling_alone = !query.filters.values("dangling").any(|value| matches!(value, "false" | "0"));
        let pruned = self.images().prune(move |image| {
            let built = Timestamp(image.created_seconds().saturating_mul(1_000_000_000));
            (!is_dangling_alone || image.repo_tags.is_empty())
                && is_wanted_gone(built, image.config.labels.clone().into_iter().collect(), &query)
        });
        let pruned = pruned.await.map_err(|error| image_error(&error))?;
        let images_deleted = Some(pruned.removed.into_iter().map(shown_removed).collect());
        Ok(ImagesPruneResponse { images_deleted, space_reclaimed: pruned.bytes })
    }

    async fn prune_volumes(&self, query: PruneQuery, all: bool) -> Result<VolumesPruneResponse, ApiError> {
        self.check_volume_users_are_known()?;
        let volumes = self.worker.volumes().clone();
        let found = volumes.list().map_err(volume_error)?;
        let used: BTreeSet<String> = self.used_volumes().map(|(name, _)| name).collect();
        let unused = found.into_iter().filter(|volume| (all || volume.anonymous) && !used.contains(&volume.name));
        let wanted = unused
            .filter(|volume| is_wanted_gone(volume.created_at, volume.labels.clone().into_iter().collect(), &query));
        let wanted: Vec<_> = wanted.collect();
        let remove = move || {
            let (mut deleted, mut space_reclaimed) = (Vec::new(), 0);
            for volume in wanted {
                let size = volumes.size(&volume);
                match volumes.remove(&volume.name) {
                    Ok(()) => {
                        deleted.push(volume.name);
                        space_reclaimed += size.unwrap_or_default();
                    }
                    // A container began to use it since it was looked at.
                    Err(VolumeError::InUse(_)) => {}
                    Err(error) => return Err(volume_error(error)),
                }
            }
            Ok(VolumesPruneResponse { volumes_deleted: Some(deleted), space_reclaimed })
        };
        spawn_blocking(remove).await.map_err(|error| ApiError::from_source(&error))?
    }
}

impl Daemon {
    /// Bytes that a container wrote, and those with its image's.
    pub(super) async fn container_sizes(&self, container: &str, image: &str) -> (i64, i64) {
        let written = self.written_by(container).await;
        let image = self.images().inspect(image).map_or(0, |image| image.size);
        (bytes(written), bytes(written.saturating_add(image)))
    }

    /// Bytes that a container wrote; of one that is gone, none.
    async fn written_by(&self, container: &str) -> u64 {
        let (images, container) = (self.images().clone(), container.to_owned());
        let written = spawn_blocking(move || images.written_by(&container)).await;
        written.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Volumes of containers, with who uses them.
    pub(super) fn used_volumes(&self) -> impl Iterator<Item = (String, String)> {
        self.worker.containers().list().into_iter().flat_map(|view| {
            let names: Vec<String> = view.record.mounts.iter().filter_map(|mount| mount.name.clone()).collect();
            names.into_iter().map(move |name| (name, view.record.id.clone()))
        })
    }
}

fn is_wanted_gone(made: Timestamp, labels: StringMap, query: &PruneQuery) -> bool {
    query.until.is_none_or(|until| docker::timestamp(made) < until)
        && query.filters.matches_labels("label", &labels)
        && query.filters.matches_no_label("label!", &labels)
}
