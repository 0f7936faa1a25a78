//! Managed plugins. [`PluginConfig`] is also the format of a plugin's `config.json` and of its configuration in a
//! registry.

use serde::{Deserialize, Serialize};

use super::json::unset;

/// An installed plugin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Plugin {
    pub config: PluginConfig,
    pub enabled: bool,
    pub id: String,
    pub name: String,
    /// Where the plugin was pulled from.
    #[serde(skip_serializing_if = "unset")]
    pub plugin_reference: String,
    pub settings: PluginSettings,
}

/// What the plugin's author declares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginConfig {
    pub args: PluginArgs,
    pub description: String,
    #[serde(skip_serializing_if = "unset")]
    pub docker_version: String,
    pub documentation: String,
    pub entrypoint: Vec<String>,
    pub env: Vec<PluginEnv>,
    pub interface: PluginInterface,
    pub ipc_host: bool,
    pub linux: PluginLinux,
    pub mounts: Vec<PluginMount>,
    pub network: PluginNetwork,
    pub pid_host: bool,
    /// A directory in the plugin. What the plugin mounts below it is visible on the host.
    pub propagated_mount: String,
    pub user: PluginUser,
    pub work_dir: String,
    #[serde(rename = "rootfs", skip_serializing_if = "unset")]
    pub rootfs: Option<PluginRootFs>,
}

/// The arguments that follow the entrypoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginArgs {
    pub description: String,
    pub name: String,
    /// The fields that `plugin set` may change.
    pub settable: Vec<String>,
    pub value: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginEnv {
    pub description: String,
    pub name: String,
    pub settable: Vec<String>,
    /// `None` leaves the variable unset.
    pub value: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginInterface {
    #[serde(skip_serializing_if = "unset")]
    pub protocol_scheme: String,
    /// The socket's name in the plugin's `/run/docker/plugins`.
    pub socket: String,
    /// Such as `docker.volumedriver/1.0`.
    pub types: Vec<String>,
}

impl PluginInterface {
    /// Returns the capability of each type, such as `volumedriver`.
    pub fn capabilities(&self) -> impl Iterator<Item = &str> {
        self.types
            .iter()
            .filter_map(|kind| kind.split('/').next()?.rsplit('.').next())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginLinux {
    pub allow_all_devices: bool,
    /// In addition to a container's default capabilities.
    pub capabilities: Vec<String>,
    pub devices: Vec<PluginDevice>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginDevice {
    pub description: String,
    pub name: String,
    pub path: Option<String>,
    pub settable: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginMount {
    pub description: String,
    pub destination: String,
    pub name: String,
    /// As for mount(8).
    pub options: Vec<String>,
    pub settable: Vec<String>,
    pub source: Option<String>,
    #[serde(rename = "Type")]
    pub kind: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PluginNetwork {
    #[serde(rename = "Type")]
    pub kind: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE", default)]
pub struct PluginUser {
    #[serde(skip_serializing_if = "unset")]
    pub gid: u32,
    #[serde(skip_serializing_if = "unset")]
    pub uid: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PluginRootFs {
    pub diff_ids: Vec<String>,
    #[serde(rename = "type", skip_serializing_if = "unset")]
    pub kind: String,
}

/// The configuration's values after `plugin set`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginSettings {
    pub args: Vec<String>,
    pub devices: Vec<PluginDevice>,
    /// `NAME=VALUE` pairs.
    pub env: Vec<String>,
    pub mounts: Vec<PluginMount>,
}
