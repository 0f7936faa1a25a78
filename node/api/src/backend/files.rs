//! The backend trait for a container's files: `cp`, `diff`, `export` and `commit`.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{ContainerConfig, FilesystemChange, PathStat};

/// Reads and writes the files of a container, whether it is running or not. An archive that is incomplete ends with an
/// error.
#[boxed_async]
pub trait FilesBackend: Send + Sync + 'static {
    async fn stat_path(&self, id: &str, path: &str) -> Result<PathStat, ApiError>;

    /// Returns a tar archive of a file or directory.
    async fn read_archive(
        &self,
        id: &str,
        path: &str,
    ) -> Result<(PathStat, BoxStream<'static, Result<Bytes, ApiError>>), ApiError>;

    /// Extracts a tar archive, which may be compressed, into a directory.
    async fn extract_archive(
        &self,
        id: &str,
        query: ExtractQuery,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ApiError>;

    /// Lists how the root file system differs from the image.
    async fn container_changes(&self, id: &str) -> Result<Vec<FilesystemChange>, ApiError>;

    /// Returns a tar archive of the root file system.
    async fn export_container(&self, id: &str) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError>;

    /// Creates an image from a container, and returns the image's ID.
    async fn commit_container(&self, request: CommitRequest) -> Result<String, ApiError>;
}

/// The query of `PUT /containers/{id}/archive`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtractQuery {
    pub path: String,
    /// Refuses to replace a directory with another kind of file, or the reverse.
    pub no_overwrite_dir_non_dir: bool,
    /// Gives the files to the container's user.
    pub copy_uid_gid: bool,
}

/// The query and the body of `POST /commit`.
#[derive(Clone, Debug, Default)]
pub struct CommitRequest {
    pub container: String,
    /// May include a tag. If it is empty, the image gets no name.
    pub repository: String,
    pub tag: String,
    pub author: String,
    pub comment: String,
    pub pause: bool,
    /// Overrides the container's configuration.
    pub config: ContainerConfig,
    /// Dockerfile instructions, which apply after `config`.
    pub changes: Vec<String>,
}
