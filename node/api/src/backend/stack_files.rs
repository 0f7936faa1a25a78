//! The backend trait for the files in a stack's volumes, and for the host paths that a stack may mount.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_boxed_async::boxed_async;

use crate::types::{FileStatRequest, FileStatResponse, NodeHostPaths};
use crate::{ApiError, RemoteNode};

/// Reads and edits the files in a stack's volumes, and examines host paths.
///
/// The server has already checked that the caller may deploy the stack. The methods for files act on this node, and
/// only on a plain local volume that has the stack's label.
#[boxed_async]
pub trait StackFilesBackend: Send + Sync + 'static {
    /// Checks that the caller could mount the volume in the stack, and looks up `node` by its name or ID. Returns
    /// `None` if that is this node. Works only on a manager.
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

    /// Applies the edits in `body`, whose format [`FileEdits`](crate::types::FileEdits) describes.
    async fn edit_files(
        &self,
        stack: &str,
        volume: &str,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ApiError>;

    /// Asks every node what it has at these host paths. Works only on a manager.
    async fn swarm_host_paths(&self, paths: Vec<String>) -> Result<Vec<NodeHostPaths>, ApiError>;

    /// Examines these paths on this host. The node's ID and name are left empty in the result.
    async fn node_host_paths(&self, paths: Vec<String>) -> Result<NodeHostPaths, ApiError>;
}
