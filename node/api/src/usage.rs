//! The backend trait for resource usage and pruning on this node.

use async_trait::async_trait;

use crate::error::ApiError;
use crate::types::{
    ContainerStats, ContainersPruneResponse, Filters, ImagesPruneResponse, ProcessList, Timestamp, VolumesPruneResponse,
};

/// Container stats, process lists and pruning.
#[async_trait]
pub trait UsageBackend: Send + Sync + 'static {
    /// Returns a container's current stats, or only its ID and name if it is not running. The server adds the previous
    /// sample.
    async fn container_stats(&self, id: &str) -> Result<ContainerStats, ApiError>;

    /// Lists a container's processes, with the columns that `ps_arguments` selects.
    async fn list_processes(&self, id: &str, ps_arguments: &str) -> Result<ProcessList, ApiError>;

    /// Removes stopped standalone containers.
    async fn prune_containers(&self, query: PruneQuery) -> Result<ContainersPruneResponse, ApiError>;

    /// Removes images that no container uses. The extra filter key `dangling`, which defaults to true, keeps tagged
    /// images.
    async fn prune_images(&self, query: PruneQuery) -> Result<ImagesPruneResponse, ApiError>;

    /// Removes volumes that no container uses: only anonymous ones, unless `all` is set.
    async fn prune_volumes(&self, query: PruneQuery, all: bool) -> Result<VolumesPruneResponse, ApiError>;
}

/// Selects which unused objects to prune.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneQuery {
    /// Only objects created before this time.
    pub until: Option<Timestamp>,
    /// Keys: label, `label!`.
    pub filters: Filters,
}
