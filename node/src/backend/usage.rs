//! API backend for container stats, process lists, disk usage and pruning.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_api::types::{
    self, BuildCachePruneResponse, BuildCacheRecord, ContainerStats, ContainersPruneResponse, DiskUsage,
    ImagesPruneResponse, LogUsage, ProcessList, StringMap, VolumesPruneResponse,
};
use shoal_api::{
    ApiError, BuildCachePruneQuery, ContainerBackend as _, ContainerListQuery, DiskUsageQuery, ImageBackend as _,
    ImageListQuery, PruneQuery, UsageBackend,
};
use shoal_boxed_async::boxed_async;
use shoal_engine::events::{LocalEvent, LocalEventKind, now};
use shoal_engine::{ContainerError, ContainerView, Owner, log_size};
use shoal_image::{CacheEntry, CachePrune};
use shoal_proto::model::Timestamp;
use shoal_spawn::spawn_blocking;
use shoal_syntax::label::FILL_FROM;
use shoal_volume::{VolumeError, is_kept_copy};
use shoal_worker::WorkerHandle;

use super::containers::{Containers, container_error};
use super::control::bad_request;
use super::images::{Images, bytes, delete_item, image_error};
use super::volumes::{Volumes, volume_error};
use crate::convert;
use crate::host::HostFacts;

/// Measures and prunes this node's objects.
pub(super) struct Usage {
    pub(super) worker: WorkerHandle,
    pub(super) images: Arc<Images>,
    pub(super) containers: Arc<Containers>,
    pub(super) volumes: Arc<Volumes>,
}

#[boxed_async]
impl UsageBackend for Usage {
    async fn container_stats(&self, id: &str) -> Result<ContainerStats, ApiError> {
        let containers = self.worker.containers();
        let view = containers.inspect(id).map_err(container_error)?;
        let sample = match containers.stats(&view.record.id).await {
            Ok(sample) => Some(sample),
            Err(ContainerError::NotRunning(_)) => None,
            Err(error) => return Err(container_error(error)),
        };
        Ok(convert::container_stats(
            &view.record,
            sample,
            HostFacts::gather().memory,
        ))
    }

    async fn list_processes(&self, id: &str, ps_arguments: &str) -> Result<ProcessList, ApiError> {
        let processes = self.worker.containers().processes(id).await.map_err(container_error)?;
        let context = convert::PsContext {
            now: crate::swarm::now(),
            memory: HostFacts::gather().memory,
        };
        convert::process_list(ps_arguments, &processes, context).map_err(bad_request)
    }

    async fn disk_usage(&self, query: DiskUsageQuery) -> Result<DiskUsage, ApiError> {
        let mut usage = DiskUsage::default();
        if query.images {
            usage.layers_size = bytes(self.worker.images().layers_size());
            let with_shared_size = ImageListQuery {
                shared_size: true,
                ..Default::default()
            };
            usage.images = Some(self.images.list_images(with_shared_size).await?);
        }
        if query.containers {
            let all = ContainerListQuery {
                all: true,
                size: true,
                ..Default::default()
            };
            usage.containers = Some(self.containers.list_containers(all).await?);
            usage.logs = Some(self.log_usage().await?);
        }
        if query.volumes {
            usage.volumes = Some(self.volumes.measured_volumes().await?);
        }
        if query.build_cache {
            let entries = self
                .worker
                .images()
                .cache_entries()
                .await
                .map_err(|error| image_error(&error))?;
            usage.build_cache = Some(entries.into_iter().map(build_cache_record).collect());
        }
        Ok(usage)
    }

    async fn prune_containers(&self, query: PruneQuery) -> Result<ContainersPruneResponse, ApiError> {
        let mut deleted = Vec::new();
        let mut space_reclaimed = 0;
        for view in self.worker.containers().list() {
            let record = &view.record;
            // Task containers are removed by their service's rules, not by prune.
            let is_task = record.owner == Owner::Client;
            if is_task || view.is_active() {
                continue;
            }
            let labels = record.config.labels.clone().into_iter().collect();
            if !matches_prune_query(record.created_at, labels, &query) {
                continue;
            }
            let written = self.containers.writable_layer_size(&record.id).await;
            let force = false;
            let with_volumes = false;
            match self.worker.containers().remove(&record.id, force, with_volumes).await {
                Ok(()) => {
                    deleted.push(record.id.clone());
                    space_reclaimed += written;
                }
                // The container was started or removed since it was listed.
                Err(ContainerError::Conflict(_) | ContainerError::NotFound(_)) => {}
                Err(error) => return Err(container_error(error)),
            }
        }
        self.publish_prune(LocalEventKind::Container, space_reclaimed);
        Ok(ContainersPruneResponse {
            containers_deleted: Some(deleted),
            space_reclaimed,
        })
    }

    async fn prune_images(&self, query: PruneQuery) -> Result<ImagesPruneResponse, ApiError> {
        let dangling_only = !query
            .filters
            .values("dangling")
            .any(|value| matches!(value, "false" | "0"));
        let kept = self.images.kept_for_swarm();
        let pruned = self.worker.images().prune(move |image| {
            let built = Timestamp(image.created_seconds().saturating_mul(1_000_000_000));
            // The images that hold a project's files have no tag, but are not dangling: a release that uses them may be
            // on its way. They expire on their own.
            let is_dangling = image.repo_tags.is_empty() && image.project_stack().is_none();
            let is_candidate = is_dangling || !dangling_only;
            is_candidate
                && !kept.contains(&image.id)
                && matches_prune_query(built, image.config.labels.clone().into_iter().collect(), &query)
        });
        let pruned = pruned.await.map_err(|error| image_error(&error))?;
        self.publish_prune(LocalEventKind::Image, pruned.bytes);
        let images_deleted = Some(pruned.removed.into_iter().map(delete_item).collect());
        Ok(ImagesPruneResponse {
            images_deleted,
            space_reclaimed: pruned.bytes,
        })
    }

    async fn prune_volumes(&self, query: PruneQuery, all: bool) -> Result<VolumesPruneResponse, ApiError> {
        self.volumes.check_volume_users_are_known()?;
        let volumes = self.worker.volumes().clone();
        let found = volumes.list().map_err(volume_error)?;
        let mut used: BTreeSet<String> = self.volumes.used_volumes().map(|(name, _)| name).collect();
        // The managers' records also protect volumes, because a service that sleeps or is scaled to zero has no
        // container.
        let assignments = self.worker.assignments();
        for (name, record) in &assignments.local_volumes {
            if record.is_in_use {
                used.insert(name.clone());
            }
        }
        let selected: Vec<_> = found
            .into_iter()
            .filter(|volume| all || volume.anonymous)
            .filter(|volume| !used.contains(&volume.name) && !is_kept_copy(&volume.name))
            // Such a volume stands for a project's bind mounts, which no prune deletes in Docker.
            .filter(|volume| !volume.labels.contains_key(FILL_FROM))
            .filter(|volume| {
                matches_prune_query(volume.created_at, volume.labels.clone().into_iter().collect(), &query)
            })
            .collect();
        let pruned = spawn_blocking(move || remove_volumes(&volumes, selected))
            .await
            .map_err(|error| ApiError::from_source(&error))??;
        self.publish_prune(LocalEventKind::Volume, pruned.space_reclaimed);
        Ok(pruned)
    }

    async fn prune_build_cache(&self, query: BuildCachePruneQuery) -> Result<BuildCachePruneResponse, ApiError> {
        let BuildCachePruneQuery {
            all,
            until,
            filters,
            reserved_space,
            max_used_space,
            min_free_space,
        } = query;
        let nanos = |time: types::Timestamp| i64::try_from(time.unix_nanos().max(0)).unwrap_or(i64::MAX);
        let options = CachePrune {
            all,
            unused_since: until.map(nanos),
            reserved_space,
            max_used_space,
            min_free_space,
        };
        let matches = move |entry: &CacheEntry| filters.iter().all(|(field, value)| entry.matches(field, value));
        let pruned = self
            .worker
            .images()
            .prune_cache(options, matches)
            .await
            .map_err(|error| image_error(&error))?;
        let space_reclaimed = pruned.iter().map(CacheEntry::reclaimable).sum();
        self.publish_prune(LocalEventKind::Builder, space_reclaimed);
        let caches_deleted = (!pruned.is_empty()).then(|| pruned.into_iter().map(|entry| entry.id).collect());
        Ok(BuildCachePruneResponse {
            caches_deleted,
            space_reclaimed,
        })
    }
}

impl Usage {
    fn publish_prune(&self, kind: LocalEventKind, reclaimed: u64) {
        let attributes = [("reclaimed".to_owned(), reclaimed.to_string())].into();
        self.worker.publish_event(LocalEvent {
            time: now(),
            kind,
            action: "prune".to_owned(),
            id: String::new(),
            attributes,
        });
    }

    /// Measures the logs that are not empty, largest first.
    async fn log_usage(&self) -> Result<Vec<LogUsage>, ApiError> {
        let views = self.worker.containers().list();
        let measure = |view: &ContainerView| LogUsage {
            container_id: view.record.id.clone(),
            name: view.record.name.clone(),
            active: view.is_active(),
            size: bytes(view.record.log.path.as_deref().map_or(0, log_size)),
        };
        let measured = spawn_blocking(move || views.iter().map(measure).collect()).await;
        let mut logs: Vec<LogUsage> = measured.map_err(|error| ApiError::from_source(&error))?;
        // The entry without a container stands for the logs that the node keeps of removed tasks.
        logs.push(LogUsage {
            size: bytes(self.worker.archived_log_size().await),
            ..LogUsage::default()
        });
        logs.retain(|log| log.size > 0);
        logs.sort_by_key(|log| std::cmp::Reverse(log.size));
        Ok(logs)
    }
}

/// Removes the selected volumes, except those that have come into use. Blocks on file I/O.
fn remove_volumes(
    volumes: &shoal_volume::Volumes,
    selected: Vec<shoal_volume::Volume>,
) -> Result<VolumesPruneResponse, ApiError> {
    // Check all volumes first, so that a mount inside one of them fails the prune before anything is deleted.
    for volume in &selected {
        volumes.check_no_mounts(&volume.name).map_err(volume_error)?;
    }
    let mut deleted = Vec::new();
    let mut space_reclaimed = 0;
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
    Ok(VolumesPruneResponse {
        volumes_deleted: Some(deleted),
        space_reclaimed,
    })
}

fn build_cache_record(entry: CacheEntry) -> BuildCacheRecord {
    BuildCacheRecord {
        id: entry.id,
        parents: Vec::from_iter(entry.parent),
        kind: entry.kind.as_str().to_owned(),
        description: entry.description,
        in_use: entry.in_use,
        shared: entry.shared,
        size: bytes(entry.size),
        created_at: convert::timestamp(Timestamp(entry.created)),
        last_used_at: Some(convert::timestamp(Timestamp(entry.last_used))),
        usage_count: bytes(entry.usage_count),
    }
}

fn matches_prune_query(created_at: Timestamp, labels: StringMap, query: &PruneQuery) -> bool {
    query.until.is_none_or(|until| convert::timestamp(created_at) < until)
        && query.filters.matches_labels("label", &labels)
        && query.filters.matches_no_label("label!", &labels)
}
