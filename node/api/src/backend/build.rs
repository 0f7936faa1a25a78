//! The backend trait for `POST /build`.

use std::collections::BTreeMap;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{AuthConfig, HostConfig, ProgressMessage};

/// Runs and cancels builds.
#[boxed_async]
pub trait BuildBackend: Send + Sync + 'static {
    /// Reads the context and checks the request. The returned stream runs the build, and dropping it cancels the build.
    /// If a step fails, its last message says so.
    async fn build_image(
        &self,
        query: BuildQuery,
        context: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<BoxStream<'static, ProgressMessage>, ApiError>;

    /// Cancels the build with this [`BuildQuery::id`], if it is running.
    fn cancel_build(&self, id: &str);
}

/// Determines the rules of a build and the form of its progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BuildClient {
    /// The classic builder's rules, and text.
    #[default]
    Classic,
    /// BuildKit's rules. With a session, BuildKit's traces replace the text.
    BuildKit,
    /// BuildKit's rules, and text.
    Shoal,
}

/// The parameters and headers of a build request. An empty string means that a parameter is absent.
#[derive(Clone, Default)]
pub struct BuildQuery {
    pub client: BuildClient,
    /// The ID by which later requests refer to a build with a session. With the prefix `upload-request:`, this request
    /// only carries that build's context.
    pub id: String,
    pub session: String,
    /// The type and the options of each output of a build with a session.
    pub outputs: Vec<(String, BTreeMap<String, String>)>,
    /// A URL or `docker-image://IMAGE` for each named context.
    pub contexts: BTreeMap<String, String>,
    /// The Dockerfile's name in error messages, if it differs from its path in the context.
    pub dockerfile_name: String,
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
        out.debug_struct("BuildQuery")
            .field("tags", &self.tags)
            .finish_non_exhaustive()
    }
}
