//! The fake's managed plugins: one enabled volume plugin, `acme/disk:latest`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use shoal_api::types::{AuthConfig, Plugin, PluginPrivilege, ProgressMessage};
use shoal_api::{ApiError, PluginBackend, PluginPullRequest};
use shoal_boxed_async::boxed_async;

use super::Fake;

type Messages = BoxStream<'static, Result<ProgressMessage, ApiError>>;

const NAME: &str = "acme/disk:latest";

fn plugin() -> Plugin {
    let mut plugin = Plugin {
        id: "d15c".repeat(16),
        name: NAME.into(),
        enabled: true,
        ..Plugin::default()
    };
    plugin.config.interface.types = vec!["docker.volumedriver/1.0".into()];
    plugin
}

fn done() -> Messages {
    stream::iter([Ok(ProgressMessage::status("done"))]).boxed()
}

#[boxed_async]
impl PluginBackend for Fake {
    async fn list_plugins(&self) -> Result<Vec<Plugin>, ApiError> {
        Ok(vec![plugin()])
    }

    async fn inspect_plugin(&self, name: &str) -> Result<Plugin, ApiError> {
        (name == NAME)
            .then(plugin)
            .ok_or_else(|| ApiError::not_found(format!("plugin {name:?} not found")))
    }

    async fn plugin_privileges(&self, remote: &str, _: AuthConfig) -> Result<Vec<PluginPrivilege>, ApiError> {
        self.record(format!("plugin_privileges({remote})"));
        Ok(vec![PluginPrivilege {
            name: "network".into(),
            description: "access".into(),
            value: vec!["host".into()],
        }])
    }

    async fn pull_plugin(&self, request: PluginPullRequest) -> Result<(String, Messages), ApiError> {
        let PluginPullRequest {
            remote,
            name,
            is_upgrade,
            privileges,
            ..
        } = request;
        let granted: Vec<_> = privileges
            .iter()
            .map(|privilege| format!("{}={}", privilege.name, privilege.value.join(",")))
            .collect();
        self.record(format!("pull_plugin({remote}, {name}, {is_upgrade}, {granted:?})"));
        Ok((NAME.into(), done()))
    }

    async fn create_plugin(
        &self,
        name: &str,
        archive: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<(), ApiError> {
        let size = archive
            .fold(0, |size, chunk| async move { size + chunk.unwrap().len() })
            .await;
        self.record(format!("create_plugin({name}, {size} bytes)"));
        Ok(())
    }

    async fn push_plugin(&self, name: &str, _: AuthConfig) -> Result<Messages, ApiError> {
        self.record(format!("push_plugin({name})"));
        Ok(done())
    }

    async fn set_plugin(&self, name: &str, assignments: Vec<String>) -> Result<(), ApiError> {
        self.record(format!("set_plugin({name}, {assignments:?})"));
        Ok(())
    }

    async fn enable_plugin(&self, name: &str, timeout: Option<Duration>) -> Result<(), ApiError> {
        self.record(format!("enable_plugin({name}, {timeout:?})"));
        Ok(())
    }

    async fn disable_plugin(&self, name: &str, force: bool) -> Result<(), ApiError> {
        self.record(format!("disable_plugin({name}, {force})"));
        Ok(())
    }

    async fn remove_plugin(&self, name: &str, force: bool) -> Result<(), ApiError> {
        self.record(format!("remove_plugin({name}, {force})"));
        Ok(())
    }
}
