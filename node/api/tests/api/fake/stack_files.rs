//! The fake's volume files and host paths. The node `remote` is the other fake, and the volume `moving` cannot be edited.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use shoal_api::types::{FileStatRequest, FileStatResponse, FileState, HostPath, NodeHostPaths};
use shoal_api::{ApiError, RemoteNode, StackFilesBackend};
use shoal_boxed_async::boxed_async;

use super::{Fake, NODE_ID};

#[boxed_async]
impl StackFilesBackend for Fake {
    async fn locate_volume(&self, _: &str, _: &str, node: &str) -> Result<Option<Arc<dyn RemoteNode>>, ApiError> {
        if node != "remote" {
            return Ok(None);
        }
        Ok(self.lock().other_node.clone())
    }

    async fn check_editable(&self, volume: &str, node: &str) -> Result<(), ApiError> {
        self.lock().calls.push(format!("check_editable({volume:?}, {node:?})"));
        if volume == "moving" {
            Err(ApiError::conflict("volume moving is being moved"))
        } else {
            Ok(())
        }
    }

    async fn stat_files(
        &self,
        stack: &str,
        volume: &str,
        request: FileStatRequest,
    ) -> Result<FileStatResponse, ApiError> {
        self.lock()
            .calls
            .push(format!("stat_files({stack:?}, {volume:?}, {request:?})"));
        let files = request.paths.into_iter().map(|path| {
            (
                path,
                FileState {
                    mode: 0o644,
                    ..FileState::default()
                },
            )
        });
        Ok(FileStatResponse {
            files: files.collect(),
            ..FileStatResponse::default()
        })
    }

    async fn archive_files(
        &self,
        stack: &str,
        volume: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        self.lock()
            .calls
            .push(format!("archive_files({stack:?}, {volume:?}, {path:?})"));
        Ok(stream::iter([Ok(Bytes::from_static(b"archive"))]).boxed())
    }

    async fn edit_files(
        &self,
        stack: &str,
        volume: &str,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ApiError> {
        let chunks: Vec<Bytes> = body.try_collect().await.unwrap();
        let body = String::from_utf8(chunks.concat()).unwrap();
        self.lock()
            .calls
            .push(format!("edit_files({stack:?}, {volume:?}, {body:?})"));
        Ok(())
    }

    async fn swarm_host_paths(&self, paths: Vec<String>) -> Result<Vec<NodeHostPaths>, ApiError> {
        let own = self.node_host_paths(paths).await?;
        Ok(vec![NodeHostPaths {
            node_id: NODE_ID.to_owned(),
            hostname: "a".to_owned(),
            ..own
        }])
    }

    async fn node_host_paths(&self, paths: Vec<String>) -> Result<NodeHostPaths, ApiError> {
        self.lock().calls.push(format!("node_host_paths({paths:?})"));
        let found = paths.into_iter().map(|path| {
            (
                path,
                HostPath {
                    is_empty: false,
                    identity: "2-1".to_owned(),
                },
            )
        });
        Ok(NodeHostPaths {
            paths: found.collect(),
            ..NodeHostPaths::default()
        })
    }
}
