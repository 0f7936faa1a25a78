//! Nodes of the swarm.

use serde::de::{Error as _, IntoDeserializer as _};
use serde::{Deserialize, Deserializer, Serialize};

use super::embedded::Version;
use super::json::unset;
use super::{Base64Bytes, Resources, StringMap, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Node {
    #[serde(rename = "ID")]
    pub id: String,
    pub version: Version,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: NodeSpec,
    pub description: NodeDescription,
    pub status: NodeStatus,
    /// On managers only.
    #[serde(skip_serializing_if = "unset")]
    pub manager_status: Option<ManagerStatus>,
}

/// The user-controlled settings of a node. The body of `POST /nodes/{id}/update`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeSpec {
    #[serde(default, skip_serializing_if = "unset")]
    pub name: String,
    #[serde(default)]
    pub labels: StringMap,
    /// Required, because a default would demote a manager when a client meant to change only a label.
    pub role: NodeRole,
    #[serde(deserialize_with = "required_availability")]
    pub availability: NodeAvailability,
}

/// Deserializes an availability, rejecting the empty string.
fn required_availability<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NodeAvailability, D::Error> {
    let text = String::deserialize(deserializer)?;
    if text.is_empty() {
        return Err(D::Error::custom("invalid Availability: \"\""));
    }
    NodeAvailability::deserialize(text.into_deserializer())
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    #[default]
    Worker,
    Manager,
}

/// Whether the scheduler may use a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeAvailability {
    #[default]
    #[serde(alias = "")]
    Active,
    /// The node keeps its tasks but receives no new ones.
    Pause,
    /// The node's tasks are moved to other nodes.
    Drain,
}

/// What a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeDescription {
    #[serde(rename = "CSIInfo", skip_serializing_if = "unset")]
    pub csi_info: Vec<super::NodeCsiInfo>,
    #[serde(skip_serializing_if = "unset")]
    pub hostname: String,
    pub platform: Platform,
    pub resources: Resources,
    pub engine: EngineDescription,
    #[serde(rename = "TLSInfo")]
    pub tls_info: TlsInfo,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Platform {
    /// The kernel's name (`x86_64`) or Go's (`amd64`).
    #[serde(skip_serializing_if = "unset")]
    pub architecture: String,
    #[serde(rename = "OS", skip_serializing_if = "unset")]
    pub os: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EngineDescription {
    #[serde(skip_serializing_if = "unset")]
    pub engine_version: String,
    /// Shoal extension: the newest format version that the node supports.
    #[serde(skip_serializing_if = "unset")]
    pub format_version: u32,
    #[serde(skip_serializing_if = "unset")]
    pub labels: StringMap,
    #[serde(skip_serializing_if = "unset")]
    pub plugins: Vec<PluginDescription>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PluginDescription {
    /// `Volume`, `Network` or `Log`.
    #[serde(rename = "Type", skip_serializing_if = "unset")]
    pub kind: String,
    #[serde(skip_serializing_if = "unset")]
    pub name: String,
}

/// The certificates that a node or a swarm trusts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TlsInfo {
    /// PEM.
    #[serde(skip_serializing_if = "unset")]
    pub trust_root: String,
    /// DER.
    #[serde(skip_serializing_if = "unset")]
    pub cert_issuer_subject: Base64Bytes,
    /// DER.
    #[serde(skip_serializing_if = "unset")]
    pub cert_issuer_public_key: Base64Bytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeStatus {
    pub state: NodeState,
    #[serde(skip_serializing_if = "unset")]
    pub message: String,
    #[serde(skip_serializing_if = "unset")]
    pub addr: String,
    /// Shoal extension: the resources that are under pressure (`processors`, `memory`, `disk` for I/O, or
    /// `disk-space`).
    #[serde(skip_serializing_if = "unset")]
    pub short_of: Vec<String>,
}

impl NodeStatus {
    /// The entry of `short_of` for a disk that is full or nearly so.
    pub const DISK_SPACE: &str = "disk-space";
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    #[default]
    #[serde(alias = "")]
    Unknown,
    Down,
    Ready,
    Disconnected,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ManagerStatus {
    #[serde(skip_serializing_if = "unset")]
    pub leader: bool,
    pub reachability: Reachability,
    /// `ADDRESS:PORT`.
    #[serde(skip_serializing_if = "unset")]
    pub addr: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reachability {
    #[default]
    #[serde(alias = "")]
    Unknown,
    Unreachable,
    Reachable,
}
