//! The backend trait for the files in a stack's volumes, and for the host paths that a stack may mount.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_boxed_async::boxed_async;

use crate::types::{FileStatRequest, FileStatResponse, NodeHostPaths};
use crate::{ApiError, RemoteNode};

/// The server has checked that the caller may deploy the stack. The methods for files act on this node, and only on a plain
/// local volume with the stack's label.
#[boxed_async]
pub trait StackFilesBackend: Send + Sync + 'static {
    /// Checks that the caller could mount the volume in the stack, and finds the node by its name or ID. Returns `None` for
    /// this node. Needs a manager.
    async fn locate_volume(
        &self,
        stack: &str,
        volume: &str,
        node: &str,
    ) -> Result<Option<Arc<dyn RemoteNode>>, ApiError>;

    /// Fails if a move, a restore or a failover would lose an edit of the node's copy of the volume. Needs a manager.
    async fn check_editable(&self, volume: &str, node: &str) -> Result<(), ApiError>;

    async fn stat_files(
        &self,
        stack: &str,
        volume: &str,
        request: FileStatRequest,
    ) -> Result<FileStatResponse, ApiError>;

    /// Returns a tar archive. If it is incomplete, the last item is an error.
    async fn archive_files(
        &self,
        stack: &str,
        volume: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError>;

    /// `body` is as [`FileEdits`](crate::types::FileEdits) describes.
    async fn edit_files(
        &self,
        stack: &str,
        volume: &str,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ApiError>;

    /// Asks every node. Needs a manager.
    async fn swarm_host_paths(&self, paths: Vec<String>) -> Result<Vec<NodeHostPaths>, ApiError>;

    /// Leaves the node's ID and name empty.
    async fn node_host_paths(&self, paths: Vec<String>) -> Result<NodeHostPaths, ApiError>;
}
