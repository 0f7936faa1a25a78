//! API backend for managed plugins.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_api::types::{AuthConfig, Plugin, PluginConfig, PluginPrivilege, PluginRootFs, ProgressMessage};
use shoal_api::{ApiError, ErrorKind, PluginBackend, PluginPullRequest};
use shoal_boxed_async::boxed_async;
use shoal_engine::events::{LocalEvent, LocalEventKind, now};
use shoal_image::{Reference, RemotePlugin, StagedPlugin};
use shoal_plugin::Capability;
use shoal_proto::model::{LOG_DRIVERS, LogDriver};
use shoal_spawn::spawn_blocking;
use shoal_worker::WorkerHandle;
use tokio_util::io::StreamReader;

use super::control::ControlClient;
use super::images::{Messages, image_error, parse, registry_auth, with_progress};
use crate::limits::PLUGIN_START_TIMEOUT;
use crate::plugins::{Installed, ManagedPluginError, ManagedPlugins, config};

/// Installs and changes this node's managed plugins.
#[derive(Clone)]
pub(super) struct Plugins {
    pub(super) managed: ManagedPlugins,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl PluginBackend for Plugins {
    async fn list_plugins(&self) -> Result<Vec<Plugin>, ApiError> {
        Ok(self.managed.list().iter().map(Installed::describe).collect())
    }

    async fn inspect_plugin(&self, name: &str) -> Result<Plugin, ApiError> {
        Ok(self.managed.find(name)?.describe())
    }

    async fn plugin_privileges(&self, remote: &str, auth: AuthConfig) -> Result<Vec<PluginPrivilege>, ApiError> {
        let (_, config) = self.resolve_plugin(&parse(remote)?, auth).await?;
        Ok(config::privileges(&config))
    }

    async fn pull_plugin(&self, request: PluginPullRequest) -> Result<(String, Messages), ApiError> {
        let remote = parse(&request.remote)?;
        let (name, upgraded) = if request.is_upgrade {
            let plugin = self.managed.find_for_upgrade(&request.name)?;
            (plugin.name().to_owned(), Some(plugin.id().to_owned()))
        } else if request.name.is_empty() {
            let tagged = format!("{}:{}", remote.name(), remote.tag().unwrap_or("latest"));
            (self.new_plugin_name(&tagged)?, None)
        } else {
            (self.new_plugin_name(&request.name)?, None)
        };
        let (found, config) = self.resolve_plugin(&remote, request.auth).await?;
        config::check_granted(&config, &request.privileges)?;
        let plugins = self.clone();
        let pull = Pull {
            remote,
            name: name.clone(),
            upgraded,
            config,
        };
        let messages = with_progress(move |progress| async move {
            let content = found.download(plugins.managed.staging_path(), progress).await?;
            let outcome = plugins.finish_pull(pull, content).await;
            Ok(outcome.unwrap_or_else(|error| vec![ProgressMessage::failure(error.message)]))
        });
        Ok((name, messages))
    }

    async fn create_plugin(&self, name: &str, archive: BoxStream<'static, io::Result<Bytes>>) -> Result<(), ApiError> {
        let name = self.new_plugin_name(name)?;
        let upload = self
            .worker
            .images()
            .receive_plugin(StreamReader::new(archive), self.managed.staging_path())
            .await;
        let upload = upload.map_err(|error| image_error(&error))?;
        let created = self.change_plugins(move |plugins| {
            let mut config = config::parse(&upload.config)?;
            // This is the digest of the compressed layer, despite the name of the field. dockerd does the same.
            config.rootfs = Some(PluginRootFs {
                diff_ids: vec![upload.layer.digest.to_string()],
                kind: "layers".into(),
            });
            let content = upload.finish(serde_json::json!(config).to_string().as_bytes())?;
            plugins.add(&name, &name, config, content)
        });
        let plugin = created.await?;
        self.publish_plugin_event("create", plugin.id(), plugin.name());
        Ok(())
    }

    async fn push_plugin(&self, name: &str, auth: AuthConfig) -> Result<Messages, ApiError> {
        let plugin = self.managed.find(name)?;
        let images = self.worker.images().clone();
        let reference = parse(plugin.name())?;
        Ok(with_progress(move |progress| async move {
            images
                .push_plugin(&reference, registry_auth(auth), &plugin.content(), progress)
                .await
                .map(|()| Vec::new())
        }))
    }

    async fn set_plugin(&self, name: &str, assignments: Vec<String>) -> Result<(), ApiError> {
        let name = name.to_owned();
        self.change_plugins(move |plugins| plugins.set(&name, &assignments))
            .await
    }

    async fn enable_plugin(&self, name: &str, timeout: Option<Duration>) -> Result<(), ApiError> {
        let name = name.to_owned();
        let timeout = timeout.unwrap_or(PLUGIN_START_TIMEOUT);
        let plugin = self
            .change_plugins(move |plugins| plugins.enable(&name, timeout))
            .await?;
        self.publish_plugin_event("enable", plugin.id(), plugin.name());
        Ok(())
    }

    async fn disable_plugin(&self, name: &str, force: bool) -> Result<(), ApiError> {
        let name = name.to_owned();
        let plugin = self
            .change_plugins(move |plugins| plugins.disable(&name, force))
            .await?;
        self.publish_plugin_event("disable", plugin.id(), plugin.name());
        Ok(())
    }

    async fn remove_plugin(&self, name: &str, force: bool) -> Result<(), ApiError> {
        let name = name.to_owned();
        let plugin = self.change_plugins(move |plugins| plugins.remove(&name, force)).await?;
        self.publish_plugin_event("remove", plugin.id(), plugin.name());
        Ok(())
    }
}

/// An install or an upgrade whose privileges were granted.
struct Pull {
    remote: Reference,
    name: String,
    /// The ID of the plugin to upgrade.
    upgraded: Option<String>,
    config: PluginConfig,
}

impl Plugins {
    /// Stops the plugins for a host shutdown. Call it after the containers have stopped.
    pub(super) async fn stop_plugins(&self) -> Result<(), ApiError> {
        self.change_plugins(|plugins| {
            plugins.shut_down();
            Ok(())
        })
        .await
    }

    /// Normalizes the name of a new plugin, and checks that it is free.
    fn new_plugin_name(&self, text: &str) -> Result<String, ApiError> {
        let name = parse(text)?;
        if name.digest().is_some() {
            return Err(ApiError::invalid_parameter(format!(
                "cannot use digest in plugin tag: {text}: use a tag"
            )));
        }
        self.managed.check_unused(&name.familiar())?;
        Ok(name.familiar())
    }

    async fn resolve_plugin(
        &self,
        remote: &Reference,
        auth: AuthConfig,
    ) -> Result<(RemotePlugin, PluginConfig), ApiError> {
        let found = self
            .worker
            .images()
            .resolve_plugin(remote, registry_auth(auth))
            .await
            .map_err(|error| image_error(&error))?;
        let found = found.ok_or_else(|| {
            ApiError::invalid_parameter(format!(
                "did not find plugin config for specified reference {remote}: to get an image, use 'pull'"
            ))
        })?;
        let config = config::parse(&found.config)?;
        Ok((found, config))
    }

    /// Installs or upgrades the plugin from the downloaded content, and returns the last messages of the pull.
    async fn finish_pull(&self, pull: Pull, content: StagedPlugin) -> Result<Vec<ProgressMessage>, ApiError> {
        let Pull {
            remote,
            name,
            upgraded,
            config,
        } = pull;
        let reference = remote.to_string();
        let local_name = name.clone();
        let discarded_settings = self.change_plugins(move |plugins| match upgraded {
            Some(id) => plugins.upgrade(&id, &reference, config, content),
            None => plugins
                .add(&local_name, &reference, config, content)
                .map(|_| Vec::new()),
        });
        let warn = |name| format!("Warning: the new version has no setting {name:?}, so its value was discarded");
        let mut lines: Vec<String> = discarded_settings.await?.into_iter().map(warn).collect();
        lines.push(format!("Status: Downloaded newer image for {}", remote.familiar()));
        self.publish_plugin_event("pull", &remote.familiar(), &name);
        Ok(lines.into_iter().map(ProgressMessage::status).collect())
    }

    /// Runs `work` on a thread that may block. It completes even if the request is cancelled.
    async fn change_plugins<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ManagedPlugins) -> Result<T, ManagedPluginError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let plugins = self.managed.clone();
        let outcome = spawn_blocking(move || work(&plugins)).await;
        Ok(outcome.map_err(|error| ApiError::from_source(&error))??)
    }

    fn publish_plugin_event(&self, action: &str, id: &str, name: &str) {
        let action = action.to_owned();
        let id = id.to_owned();
        let attributes = [("name".to_owned(), name.to_owned())].into();
        self.worker.publish_event(LocalEvent {
            time: now(),
            kind: LocalEventKind::Plugin,
            action,
            id,
            attributes,
        });
    }
}

impl From<ManagedPluginError> for ApiError {
    fn from(error: ManagedPluginError) -> Self {
        use ManagedPluginError as E;
        let kind = match &error {
            E::Content(error) => return image_error(error),
            E::NotFound(_) => ErrorKind::NotFound,
            E::Exists(_)
            | E::InUse(_)
            | E::AlreadyEnabled(_)
            | E::AlreadyDisabled(_)
            | E::RemoveEnabled(_)
            | E::UpgradeEnabled(_)
            | E::SetEnabled(_) => ErrorKind::Conflict,
            E::Ambiguous(_)
            | E::Privileges(_)
            | E::Parse(_)
            | E::Config { .. }
            | E::Unsupported(_)
            | E::Setting(_)
            | E::HostPath { .. } => ErrorKind::InvalidParameter,
            E::ShuttingDown => ErrorKind::Unavailable,
            E::NotListening { .. } | E::Keeper(_) | E::File { .. } => ErrorKind::System,
        };
        Self::new(kind, shoal_fs::chain(&error))
    }
}

/// Refuses a new log driver that is neither built in nor a plugin of any node, because it is probably mistyped.
pub(super) async fn check_log_plugin(
    control: &ControlClient,
    worker: &WorkerHandle,
    wanted: Option<&LogDriver>,
    current: Option<&LogDriver>,
) -> Result<(), ApiError> {
    let is_new = |driver: &&LogDriver| driver.is_plugin() && current.is_none_or(|current| current.name != driver.name);
    let Some(LogDriver { name, .. }) = wanted.filter(is_new) else {
        return Ok(());
    };
    let nodes = control.nodes().await?;
    let is_reported = nodes.iter().any(|view| view.node.description.has_plugin("Log", name));
    // This node may have a plugin that it has not reported yet.
    if is_reported || worker.plugins().get(name, Capability::Log).await.is_ok() {
        return Ok(());
    }
    Err(ApiError::invalid_parameter(format!(
        "unsupported log driver '{name}': use one of {}, or first enable that log plugin on a node",
        LOG_DRIVERS.join(", ")
    )))
}
