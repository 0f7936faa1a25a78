//! What a caller gives the builder: the request, and the session that supplies files, secrets and credentials.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_boxed_async::boxed_async;
use shoal_engine::ContainerSpec;
use shoal_image::{Platform, RegistryAuth};
use shoal_proto::model::SensitiveBytes;
use tokio::net::UnixStream;

use crate::context::Context;
use crate::error::BuildError;

#[derive(Debug, Clone, Default)]
pub struct BuildRequest {
    /// The Dockerfile's text.
    pub dockerfile: String,
    /// For error messages. Empty means `Dockerfile`.
    pub dockerfile_name: String,
    /// The stage to build. `None` means the last one.
    pub target: Option<String>,
    pub args: BTreeMap<String, String>,
    /// Added to the target stage's labels.
    pub labels: BTreeMap<String, String>,
    /// `None` means the host's platform. A base image that is available only for another platform is then accepted too.
    pub platform: Option<Platform>,
    /// Pulls base images even if they are in the store.
    pub pull: bool,
    /// Merges the layers that the build adds to its base image into one.
    pub squash: bool,
    pub cache: CacheMode,
    /// Stages whose steps always run.
    pub no_cache_stages: Vec<String>,
    /// Local images whose steps may be reused. Those that do not exist are skipped.
    pub cache_from: Vec<String>,
    /// Replaces the stage or image of the same name in `FROM`, `COPY --from` and `RUN --mount`.
    pub contexts: BTreeMap<String, NamedContext>,
    /// The network, extra hosts and limits of `RUN` steps. Without a network, they use the default bridge.
    pub container: ContainerSpec,
    /// Lets the Dockerfile use `RUN --network=host` although the build itself is not on the host's network.
    pub allow_host_network: bool,
    /// Follows Docker's classic builder where it contradicts BuildKit: `ENV` hides every `ARG`, the history shows `ARG`
    /// as written, `RUN` finds the directories of volumes, and `COPY` may replace a directory with a file.
    pub is_classic: bool,
}

impl BuildRequest {
    /// Returns whether a Git repository as the main context keeps its `.git` directory. Unless a build argument
    /// decides, only the classic builder keeps it.
    #[must_use]
    pub fn keeps_git_dir(&self) -> bool {
        let value = self.args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR");
        value.map_or(self.is_classic, |value| {
            matches!(value.to_ascii_lowercase().as_str(), "1" | "t" | "true")
        })
    }
}

/// Where a build may take the results of steps from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CacheMode {
    /// The build cache and the images in [`BuildRequest::cache_from`].
    #[default]
    Use,
    /// Only the images in [`BuildRequest::cache_from`].
    ImagesOnly,
    Ignore,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamedContext {
    /// An image reference.
    Image(String),
    /// The name or URL to pass to [`Session::context`].
    Session(String),
}

/// The client's side of a build.
#[boxed_async]
pub trait Session: Send + Sync {
    /// Returns a context, with `.dockerignore` applied. `None` names the main one.
    ///
    /// Called at most once for each name, and only if a step reads it. `paths` are the relative paths and wildcards that
    /// the steps read; an empty list means everything.
    async fn context(&self, name: Option<&str>, paths: &[String]) -> Result<Arc<Context>, BuildError>;

    fn services(&self) -> Arc<dyn ClientServices>;

    /// Fails unless the client's build policy, if it has one, allows the source.
    async fn check_policy(&self, source: Source<'_>) -> Result<(), BuildError>;

    /// Returns the credentials for a registry such as `docker.io`.
    async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError>;
}

/// Something that a build reads.
#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    Image {
        reference: &'a str,
        platform: &'a Platform,
    },
    /// A download.
    Url(&'a str),
    Git {
        remote: &'a str,
        reference: &'a str,
        subdirectory: &'a str,
    },
    /// The client's name for one of its directories.
    Directory(&'a str),
}

/// The client's services that are available before the build context is read.
#[boxed_async]
pub trait ClientServices: Send + Sync {
    async fn secret(&self, id: &str) -> Result<Option<SensitiveBytes>, BuildError>;

    async fn has_ssh_agent(&self, id: &str) -> Result<bool, BuildError>;

    /// Relays a connection to an agent until either side closes it.
    async fn forward_ssh_agent(&self, id: &str, connection: UnixStream) -> Result<(), BuildError>;

    /// Returns an archive that the client has announced with the URL `http://buildkit-session/ID`.
    async fn upload(&self, id: &str) -> Result<BoxStream<'static, std::io::Result<Bytes>>, BuildError>;
}
