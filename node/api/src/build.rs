//! The backend trait for `POST /build`, the entry point of Docker's classic builder.

use std::collections::BTreeMap;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;

use crate::error::ApiError;
use crate::types::{AuthConfig, HostConfig, ProgressMessage};

#[async_trait]
pub trait BuildBackend: Send + Sync + 'static {
    /// Reads the context and checks the request. The returned stream runs the build, and dropping it cancels the build.
    /// If a step fails, its last message says so.
    async fn build_image(
        &self,
        query: BuildQuery,
        context: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<BoxStream<'static, ProgressMessage>, ApiError>;
}

/// The parameters and headers of a build request. An empty string means that a parameter is absent.
#[derive(Clone, Default)]
pub struct BuildQuery {
    pub tags: Vec<String>,
    /// The Dockerfile's path in the context.
    pub dockerfile: String,
    /// The URL of a context to use instead of the request's body.
    pub remote: String,
    pub target: String,
    pub platform: String,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    pub cache_from: Vec<String>,
    pub no_cache: bool,
    pub pull: bool,
    pub squash: bool,
    /// Reports only the image's ID, or on failure the end of the output.
    pub quiet: bool,
    /// The network mode, extra hosts and limits of `RUN` steps.
    pub host_config: HostConfig,
    /// By the registry's host or URL.
    pub credentials: BTreeMap<String, AuthConfig>,
    /// Values by ID.
    pub secrets: BTreeMap<String, Vec<u8>>,
}

/// Leaves out the arguments and secrets.
impl fmt::Debug for BuildQuery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("BuildQuery").field("tags", &self.tags).finish_non_exhaustive()
    }
}
