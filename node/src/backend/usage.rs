//! API backend for container stats, process lists and pruning.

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
use super::control::bad_request;
use super::images::{bytes, delete_item, image_error};
use super::volumes::volume_error;
use crate::convert;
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
        Ok(convert::container_stats(&view.record, sample, HostFacts::gather().memory))
    }

    async fn list_processes(&self, id: &str, ps_arguments: &str) -> Result<ProcessList, ApiError> {
        let processes = self.worker.containers().processes(id).await.map_err(container_error)?;
        let context = convert::PsContext { now: crate::swarm::now(), memory: HostFacts::gather().memory };
        convert::process_list(ps_arguments, &processes, context).map_err(bad_request)
    }

    async fn prune_containers(&self, query: PruneQuery) -> Result<ContainersPruneResponse, ApiError> {
        let (mut deleted, mut space_reclaimed) = (Vec::new(), 0);
        let views = self.worker.containers().list().into_iter();
        // Task containers are removed by their service's rules, not by prune.
        for view in views.filter(|view| view.record.owner != Owner::Client && !view.state.is_running()) {
            let record = &view.record;
            if !matches_prune_query(record.created_at, record.config.labels.clone().into_iter().collect(), &query) {
                continue;
            }
            let written = self.writable_layer_size(&record.id).await;
            match self.worker.containers().remove(&record.id, false, false).await {
                Ok(()) => {
                    deleted.push(record.id.clone());
                    space_reclaimed += written;
                }
                // The container was started or removed since it was listed.
                Err(ContainerError::Running(_) | ContainerError::NotFound(_)) => {}
                Err(error) => return Err(container_error(error)),
            }
        }
        Ok(ContainersPruneResponse { containers_deleted: Some(deleted), space_reclaimed })
    }

    async fn prune_images(&self, query: PruneQuery) -> Result<ImagesPruneResponse, ApiError> {
        let dangling_only = !query.filters.values("dangling").any(|value| matches!(value, "false" | "0"));
        let pruned = self.images().prune(move |image| {
            let built = Timestamp(image.created_seconds().saturating_mul(1_000_000_000));
            (!dangling_only || image.repo_tags.is_empty())
                && matches_prune_query(built, image.config.labels.clone().into_iter().collect(), &query)
        });
        let pruned = pruned.await.map_err(|error| image_error(&error))?;
        let images_deleted = Some(pruned.removed.into_iter().map(delete_item).collect());
        Ok(ImagesPruneResponse { images_deleted, space_reclaimed: pruned.bytes })
    }

    async fn prune_volumes(&self, query: PruneQuery, all: bool) -> Result<VolumesPruneResponse, ApiError> {
        self.check_volume_users_are_known()?;
        let volumes = self.worker.volumes().clone();
        let found = volumes.list().map_err(volume_error)?;
        let used: BTreeSet<String> = self.used_volumes().map(|(name, _)| name).collect();
        let unused = found.into_iter().filter(|volume| (all || volume.anonymous) && !used.contains(&volume.name));
        let selected = unused.filter(|volume| {
            matches_prune_query(volume.created_at, volume.labels.clone().into_iter().collect(), &query)
        });
        let selected: Vec<_> = selected.collect();
        let remove = move || {
            let (mut deleted, mut space_reclaimed) = (Vec::new(), 0);
            for volume in selected {
                let size = volumes.size(&volume);
                match volumes.remove(&volume.name) {
                    Ok(()) => {
                        deleted.push(volume.name);
                        space_reclaimed += size.unwrap_or_default();
                    }
                    // A container started using the volume since it was listed.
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
    /// Returns the size of a container's writable layer, and that size plus its image's, in bytes.
    pub(super) async fn container_sizes(&self, container: &str, image: &str) -> (i64, i64) {
        let written = self.writable_layer_size(container).await;
        let image = self.images().inspect(image).map_or(0, |image| image.size);
        (bytes(written), bytes(written.saturating_add(image)))
    }

    /// Returns the size of a container's writable layer in bytes, or zero if the container no longer exists.
    async fn writable_layer_size(&self, container: &str) -> u64 {
        let (images, container) = (self.images().clone(), container.to_owned());
        let written = spawn_blocking(move || images.writable_layer_size(&container)).await;
        written.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Returns the volume name and container ID of each volume mount.
    pub(super) fn used_volumes(&self) -> impl Iterator<Item = (String, String)> {
        self.worker.containers().list().into_iter().flat_map(|view| {
            let names: Vec<String> = view.record.mounts.iter().filter_map(|mount| mount.name.clone()).collect();
            names.into_iter().map(move |name| (name, view.record.id.clone()))
        })
    }
}

fn matches_prune_query(created_at: Timestamp, labels: StringMap, query: &PruneQuery) -> bool {
    query.until.is_none_or(|until| convert::timestamp(created_at) < until)
        && query.filters.matches_labels("label", &labels)
        && query.filters.matches_no_label("label!", &labels)
}
