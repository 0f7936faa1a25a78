//! What a caller gives the builder: the request, and the session that supplies files, secrets and credentials.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use shoal_engine::ContainerSpec;
use shoal_image::{Platform, RegistryAuth};
use shoal_proto::model::SensitiveBytes;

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
    /// `None` means the host's platform, or that of a base image that is already in the store.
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
    /// The name to pass to [`Session::context`].
    Session(String),
}

/// The client's side of a build.
#[async_trait]
pub trait Session: Send + Sync {
    /// Returns a context, with `.dockerignore` applied. `None` names the main one.
    ///
    /// Called at most once for each name, and only if a step reads it. `paths` are the relative paths and wildcards that
    /// the steps read; an empty list means everything.
    async fn context(&self, name: Option<&str>, paths: &[String]) -> Result<Arc<Context>, BuildError>;

    async fn secret(&self, id: &str) -> Result<Option<SensitiveBytes>, BuildError>;

    /// Returns the credentials for a registry such as `docker.io`.
    async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError>;
}
