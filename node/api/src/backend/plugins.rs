//! The backend trait for managed plugins. A `name` is a plugin's name, with or without `:latest`, or a prefix of its
//! ID.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{AuthConfig, Plugin, PluginPrivilege, ProgressMessage};

/// Managed plugins.
#[boxed_async]
pub trait PluginBackend: Send + Sync + 'static {
    /// Returns all plugins. The server applies the filters.
    async fn list_plugins(&self) -> Result<Vec<Plugin>, ApiError>;

    async fn inspect_plugin(&self, name: &str) -> Result<Plugin, ApiError>;

    /// Returns the privileges that a plugin in a registry requires.
    async fn plugin_privileges(&self, remote: &str, auth: AuthConfig) -> Result<Vec<PluginPrivilege>, ApiError>;

    /// Installs a plugin, disabled, or upgrades one. Returns its local name and the progress.
    async fn pull_plugin(
        &self,
        request: PluginPullRequest,
    ) -> Result<(String, BoxStream<'static, Result<ProgressMessage, ApiError>>), ApiError>;

    /// Creates a plugin from a tar of `config.json` and `rootfs`.
    async fn create_plugin(&self, name: &str, archive: BoxStream<'static, io::Result<Bytes>>) -> Result<(), ApiError>;

    async fn push_plugin(
        &self,
        name: &str,
        auth: AuthConfig,
    ) -> Result<BoxStream<'static, Result<ProgressMessage, ApiError>>, ApiError>;

    /// Applies assignments of the form `NAME[.FIELD]=VALUE`.
    async fn set_plugin(&self, name: &str, assignments: Vec<String>) -> Result<(), ApiError>;

    /// Starts a plugin, and waits up to `timeout` for it to listen.
    async fn enable_plugin(&self, name: &str, timeout: Option<Duration>) -> Result<(), ApiError>;

    async fn disable_plugin(&self, name: &str, force: bool) -> Result<(), ApiError>;

    async fn remove_plugin(&self, name: &str, force: bool) -> Result<(), ApiError>;
}

/// `POST /plugins/pull` and `POST /plugins/{name}/upgrade`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PluginPullRequest {
    pub remote: String,
    /// The plugin to upgrade, or the name of the new one. Empty derives it from `remote`.
    pub name: String,
    pub is_upgrade: bool,
    /// What the user has granted.
    pub privileges: Vec<PluginPrivilege>,
    pub auth: AuthConfig,
}
