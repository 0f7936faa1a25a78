//! The backend trait for moving images to and from this node: push, save, load, import and search.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{AuthConfig, ProgressMessage, SearchResult};

/// Image transfers. In a progress stream, an error before the first message sets the HTTP status, and a later one
/// becomes the last message. A `platform` is `OS[/ARCHITECTURE[/VARIANT]]`, or empty for any.
#[boxed_async]
pub trait ImageTransferBackend: Send + Sync + 'static {
    async fn push_image(
        &self,
        request: PushRequest,
    ) -> Result<BoxStream<'static, Result<ProgressMessage, ApiError>>, ApiError>;

    /// Returns a tar archive of the images with these names or IDs.
    async fn save_images(
        &self,
        names: Vec<String>,
        platform: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError>;

    /// Loads a Docker or OCI image archive. `quiet` suppresses progress, but not the names of the loaded images.
    async fn load_image(
        &self,
        archive: BoxStream<'static, io::Result<Bytes>>,
        platform: &str,
        quiet: bool,
    ) -> Result<BoxStream<'static, Result<ProgressMessage, ApiError>>, ApiError>;

    /// Creates an image from the tar of a root filesystem. The last message's status is the image ID.
    async fn import_image(
        &self,
        request: ImportRequest,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<BoxStream<'static, Result<ProgressMessage, ApiError>>, ApiError>;

    async fn search_images(&self, query: SearchQuery) -> Result<Vec<SearchResult>, ApiError>;
}

/// `POST /images/{name}/push`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushRequest {
    /// Name, with or without a tag.
    pub image: String,
    /// Overrides a tag in `image`. Without either, all tags are pushed.
    pub tag: String,
    pub platform: String,
    pub auth: AuthConfig,
}

/// `POST /images/create` with `fromSrc`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportRequest {
    /// A URL, or `-` for the request body.
    pub source: String,
    /// Empty for an image without a name.
    pub repository: String,
    pub tag: String,
    /// The comment in the image's history.
    pub message: String,
    /// Dockerfile instructions that change the configuration.
    pub changes: Vec<String>,
    /// Empty means this host's platform.
    pub platform: String,
}

/// `GET /images/search`. The server applies the filters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchQuery {
    /// May start with a registry, as in `registry.example.com/web`.
    pub term: String,
    pub limit: usize,
    pub auth: AuthConfig,
}
