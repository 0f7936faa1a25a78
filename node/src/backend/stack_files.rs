//! API backend for the files in a stack's volumes, and for finding host paths. `shoal_volume` decides what may be read
//! and written. This converts the requests, and runs them on threads that may block.

mod convert;
mod host_paths;
mod streams;

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_api::types::{self, FileEdits, FileStatRequest, FileStatResponse, NodeHostPaths};
use shoal_api::{ApiError, Caller, RemoteNode, StackFilesBackend};
use shoal_boxed_async::boxed_async;
use shoal_image::archive::{ArchiveError, Root, TarWriter, Walk};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::NodeState;
use shoal_spawn::spawn_blocking;
use shoal_syntax::access::Right;
use shoal_syntax::human::byte_size;
use shoal_syntax::project_files::SENT_RECORD_PATH;
use shoal_syntax::reason::ErrorCode;
use shoal_volume::{Depth, FileEdit, VolumeFiles};
use shoal_worker::WorkerHandle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::remote::{NodeQueries, PeerNode};
use super::users::current_tables;
use crate::limits::{FILE_EDITS_BYTES_MAX, VOLUME_FILE_REQUESTS_MAX};
use convert::files_error;
use streams::{FromClient, send_to_client};

/// Reads and edits the files in this node's volumes, and finds the node of a request.
pub(super) struct StackFiles {
    nodes: NodeQueries,
    worker: WorkerHandle,
    /// Limits the blocking threads that requests occupy. Each request moves its permit into its thread.
    threads: Arc<Semaphore>,
}

#[boxed_async]
impl StackFilesBackend for StackFiles {
    async fn locate_volume(
        &self,
        stack: &str,
        volume: &str,
        node: &str,
    ) -> Result<Option<Arc<dyn RemoteNode>>, ApiError> {
        let control = self.nodes.swarm.control()?;
        let node = control.node(node).await?.node;
        let caller = Caller::current();
        // The stack's label on the volume is not proof enough, because it stays when an allowance for the volume is
        // withdrawn.
        if !caller.is_admin()
            && !shoal_manager::may_mount_volume(&current_tables(control.manager()).await?, stack, volume)
        {
            let object = format!("volume {volume:?}, which `shoal stack allow` has not allowed stack {stack} to mount");
            return Err(ApiError::forbidden(Right::Administer.refusal(&caller.name, &object)));
        }
        // `None` means that this node serves the request itself.
        if self.nodes.swarm.view().node == Some(node.id) {
            return Ok(None);
        }
        let peer = PeerNode::new(&self.nodes.peers, &node);
        if node.status.state == NodeState::Down {
            return Err(ApiError::unavailable(format!(
                "node {} is down: start it, then try again",
                peer.name()
            )));
        }
        if node.description.format_version < FormatVersion::V17 {
            let text = format!(
                "node {} is too old to serve the files of its volumes: upgrade it",
                peer.name()
            );
            return Err(ApiError::not_implemented(text));
        }
        Ok(Some(Arc::new(peer)))
    }

    async fn check_editable(&self, volume: &str, node: &str) -> Result<(), ApiError> {
        let control = self.nodes.swarm.control()?;
        let node = control.node(node).await?.node;
        let tables = current_tables(control.manager()).await?;
        shoal_manager::check_editable(&tables, node.id, volume).map_err(ApiError::conflict)
    }

    async fn stat_files(
        &self,
        stack: &str,
        volume: &str,
        request: FileStatRequest,
    ) -> Result<FileStatResponse, ApiError> {
        let (mut files, permit) = self.open(stack, volume).await?;
        let depth = if request.recursive {
            Depth::Recursive
        } else {
            Depth::Itself
        };
        blocking(move || {
            let _permit = permit;
            if request.paths.iter().any(|path| path == SENT_RECORD_PATH) {
                files.check_record().map_err(files_error)?;
            }
            let found = files.describe(&request.paths, depth).map_err(files_error)?;
            Ok(FileStatResponse {
                created_at: crate::convert::timestamp(files.created_at()),
                recovered_at: files.recovered_at().map(crate::convert::timestamp),
                files: found
                    .into_iter()
                    .map(|(path, state)| (path, convert::api_state(state)))
                    .collect(),
            })
        })
        .await
    }

    async fn archive_files(
        &self,
        stack: &str,
        volume: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        let (files, permit) = self.open(stack, volume).await?;
        let path = path.to_owned();
        let (walk, root_name, permit) = blocking(move || {
            let (directory, name) = files.locate(&path).map_err(files_error)?;
            let walk = Root::from(directory)
                .walk(Path::new(name))
                .map_err(|error| ApiError::from_source(&error))?;
            Ok((walk, name.to_owned(), permit))
        })
        .await?;
        Ok(send_to_client(move |out| {
            let _permit = permit;
            write_archive(walk, &root_name, out).map_err(|error| ApiError::from_source(&error))
        }))
    }

    async fn edit_files(
        &self,
        stack: &str,
        volume: &str,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ApiError> {
        let (files, permit) = self.open(stack, volume).await?;
        let mut body = BufReader::new(FromClient::new(body));
        blocking(move || {
            let _permit = permit;
            let edits = read_edits(&mut body)?;
            files.edit(&edits, &mut body).map_err(files_error)
        })
        .await
    }

    async fn swarm_host_paths(&self, paths: Vec<String>) -> Result<Vec<NodeHostPaths>, ApiError> {
        host_paths::of_swarm(&self.nodes, &paths, &|| self.node_host_paths(paths.clone())).await
    }

    async fn node_host_paths(&self, paths: Vec<String>) -> Result<NodeHostPaths, ApiError> {
        let permit = self.take_thread()?;
        blocking(move || {
            let _permit = permit;
            host_paths::of_node(paths)
        })
        .await
    }
}

impl StackFiles {
    pub(super) fn new(nodes: NodeQueries, worker: WorkerHandle) -> Self {
        Self {
            nodes,
            worker,
            threads: Arc::new(Semaphore::new(VOLUME_FILE_REQUESTS_MAX)),
        }
    }

    /// Opens a volume of the stack. Also returns the permit that the request must hold while it occupies a thread.
    async fn open(&self, stack: &str, volume: &str) -> Result<(VolumeFiles, OwnedSemaphorePermit), ApiError> {
        let permit = self.take_thread()?;
        let recorded = self
            .worker
            .assignments()
            .local_volumes
            .get(volume)
            .copied()
            .unwrap_or_default();
        let volumes = self.worker.volumes().clone();
        let stack = stack.to_owned();
        let volume = volume.to_owned();
        blocking(move || {
            let files = volumes.open_files(&volume, &stack, recorded).map_err(files_error)?;
            Ok((files, permit))
        })
        .await
    }

    fn take_thread(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.threads).try_acquire_owned().map_err(|_| {
            ApiError::unavailable(format!(
                "the node already serves {VOLUME_FILE_REQUESTS_MAX} requests for files: try again when some have finished"
            ))
        })
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    spawn_blocking(work)
        .await
        .map_err(|error| ApiError::from_source(&error))?
}

/// Reads the list of edits, which is the first line of the body.
fn read_edits(body: &mut BufReader<FromClient>) -> Result<Vec<FileEdit>, ApiError> {
    let mut line = Vec::new();
    let read = body.take(FILE_EDITS_BYTES_MAX + 1).read_until(b'\n', &mut line);
    read.map_err(|error| ApiError::invalid_parameter(format!("the request body was interrupted: {error}")))?;
    if line.len() as u64 > FILE_EDITS_BYTES_MAX {
        let limit = byte_size(FILE_EDITS_BYTES_MAX);
        let text = format!("the list of edits exceeds the limit of {limit}: send them in several requests");
        return Err(ApiError::invalid_parameter(text).with_code(ErrorCode::TooLarge));
    }
    let FileEdits { edits } = types::decode(&line).map_err(|error| {
        let cause = shoal_fs::chain(&error);
        ApiError::invalid_parameter(format!(
            "the body must begin with the edits as one line of JSON: {cause}"
        ))
    })?;
    Ok(edits.into_iter().map(convert::edit).collect())
}

/// Writes the walked entries as a tar archive. As in `docker cp`, their paths begin with `root_name`, the last
/// component of the requested path.
fn write_archive(mut walk: Walk, root_name: &str, out: &mut dyn io::Write) -> Result<(), ArchiveError> {
    let mut writer = TarWriter::new(out);
    while let Some(mut found) = walk.next_entry()? {
        let separator: &[u8] = if found.entry.path.is_empty() { b"" } else { b"/" };
        found.entry.path = [root_name.as_bytes(), separator, &found.entry.path].concat();
        // Docker's client fails on an attribute that its file system does not support, so Docker sends only this one.
        found.entry.xattrs.retain(|(key, _)| key == b"security.capability");
        writer.append_found(found)?;
    }
    writer.finish().map(drop)
}
