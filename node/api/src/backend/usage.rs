//! The backend trait for resource usage and pruning on this node.

use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{
    BuildCachePruneResponse, ContainerStats, ContainersPruneResponse, DiskUsage, Filters, ImagesPruneResponse,
    ProcessList, Timestamp, VolumesPruneResponse,
};

/// Container stats, process lists, disk usage and pruning.
#[boxed_async]
pub trait UsageBackend: Send + Sync + 'static {
    /// Returns a container's current stats, or only its ID and name if it is not running. The server adds the previous
    /// sample.
    async fn container_stats(&self, id: &str) -> Result<ContainerStats, ApiError>;

    /// Lists a container's processes, with the columns that `ps_arguments` selects.
    async fn list_processes(&self, id: &str, ps_arguments: &str) -> Result<ProcessList, ApiError>;

    async fn disk_usage(&self, query: DiskUsageQuery) -> Result<DiskUsage, ApiError>;

    /// Removes stopped standalone containers.
    async fn prune_containers(&self, query: PruneQuery) -> Result<ContainersPruneResponse, ApiError>;

    /// Removes images that no container uses. Tagged images are kept unless the filter `dangling` is false.
    async fn prune_images(&self, query: PruneQuery) -> Result<ImagesPruneResponse, ApiError>;

    /// Removes volumes that no container uses: only anonymous ones, unless `all` is set.
    async fn prune_volumes(&self, query: PruneQuery, all: bool) -> Result<VolumesPruneResponse, ApiError>;

    /// Removes build cache that no build uses, least recently used first.
    async fn prune_build_cache(&self, query: BuildCachePruneQuery) -> Result<BuildCachePruneResponse, ApiError>;
}

/// Which objects `GET /system/df` measures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsageQuery {
    pub images: bool,
    pub containers: bool,
    pub volumes: bool,
    pub build_cache: bool,
}

/// `POST /build/prune`. Sizes are in bytes, and 0 means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BuildCachePruneQuery {
    /// Include entries that are shared with images.
    pub all: bool,
    /// Only entries that were last used before this time.
    pub until: Option<Timestamp>,
    /// Keys: description, id, inuse, parent, private, shared, type.
    pub filters: Vec<(String, String)>,
    /// Always keep this much.
    pub reserved_space: u64,
    pub max_used_space: u64,
    /// Prune until the disk has this much free space.
    pub min_free_space: u64,
}

/// Selects which unused objects to prune.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneQuery {
    /// Only objects created before this time.
    pub until: Option<Timestamp>,
    /// Keys: label, `label!`.
    pub filters: Filters,
}
