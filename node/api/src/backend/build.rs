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

/// The kind of client that requests a build. It determines whose rules the build follows, and how progress is reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BuildClient {
    /// Follows the rules of Docker's classic builder, and reports progress as text.
    #[default]
    Classic,
    /// Follows BuildKit's rules. Reports progress as BuildKit's traces if the client has a session, and otherwise as
    /// text.
    BuildKit,
    /// Follows BuildKit's rules, and reports progress as text.
    Shoal,
}

/// The parameters and headers of a build request. An empty string means that a parameter is absent.
#[derive(Clone, Default)]
pub struct BuildQuery {
    pub client: BuildClient,
    /// The ID by which later requests refer to a build with a session. With the prefix `upload-request:`, this request
    /// only carries that build's context.
    pub id: String,
    /// The ID of the BuildKit session through which the client offers files, secrets and credentials.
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
    /// Registry credentials, keyed by the registry's host or URL.
    pub credentials: BTreeMap<String, AuthConfig>,
    /// The values of the build's secrets, keyed by their IDs.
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
