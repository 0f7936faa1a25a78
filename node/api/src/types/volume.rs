//! Types for local volumes and cluster volumes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::json::unset;
use super::{Empty, NodeAvailability, StringMap, Timestamp, Version};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Volume {
    #[serde(skip_serializing_if = "unset")]
    pub cluster_volume: Option<ClusterVolume>,
    /// RFC 3339.
    #[serde(skip_serializing_if = "unset")]
    pub created_at: String,
    pub driver: String,
    pub labels: StringMap,
    pub mountpoint: String,
    pub name: String,
    pub options: Option<StringMap>,
    /// `local` or `global`.
    pub scope: String,
    /// What a volume plugin reports. For a cluster volume, the `Error` key holds the CSI plugin's last error.
    #[serde(skip_serializing_if = "unset")]
    pub status: BTreeMap<String, serde_json::Value>,
    #[serde(skip_serializing_if = "unset")]
    pub usage_data: Option<VolumeUsage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeUsage {
    /// -1 when not known.
    pub ref_count: i64,
    /// Bytes; -1 when not known.
    pub size: i64,
}

/// `GET /volumes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeListResponse {
    pub volumes: Vec<Volume>,
    pub warnings: Option<Vec<String>>,
}

/// `POST /volumes/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeCreateRequest {
    #[serde(skip_serializing_if = "unset")]
    pub name: String,
    #[serde(skip_serializing_if = "unset")]
    pub driver: String,
    #[serde(skip_serializing_if = "unset")]
    pub driver_opts: StringMap,
    #[serde(skip_serializing_if = "unset")]
    pub labels: StringMap,
    /// Set to create a cluster volume through a CSI plugin.
    #[serde(skip_serializing_if = "unset")]
    pub cluster_volume_spec: Option<ClusterVolumeSpec>,
}

/// `PUT /volumes/{name}`. Only the availability is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeUpdateRequest {
    pub spec: Option<ClusterVolumeSpec>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterVolume {
    #[serde(rename = "ID")]
    pub id: String,
    pub version: Version,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: ClusterVolumeSpec,
    #[serde(skip_serializing_if = "unset")]
    pub publish_status: Vec<PublishStatus>,
    /// Set once the plugin has created the volume.
    #[serde(skip_serializing_if = "unset")]
    pub info: Option<ClusterVolumeInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterVolumeSpec {
    #[serde(skip_serializing_if = "unset")]
    pub group: String,
    pub access_mode: AccessMode,
    #[serde(skip_serializing_if = "unset")]
    pub accessibility_requirements: TopologyRequirement,
    #[serde(skip_serializing_if = "unset")]
    pub capacity_range: CapacityRange,
    #[serde(skip_serializing_if = "unset")]
    pub secrets: Vec<VolumeSecret>,
    pub availability: NodeAvailability,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AccessMode {
    pub scope: VolumeScope,
    pub sharing: VolumeSharing,
    #[serde(skip_serializing_if = "unset")]
    pub mount_volume: Option<MountVolume>,
    #[serde(skip_serializing_if = "unset")]
    pub block_volume: Option<Empty>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeScope {
    #[default]
    Single,
    Multi,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeSharing {
    #[default]
    None,
    ReadOnly,
    OneWriter,
    All,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MountVolume {
    #[serde(skip_serializing_if = "unset")]
    pub fs_type: String,
    #[serde(skip_serializing_if = "unset")]
    pub mount_flags: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TopologyRequirement {
    #[serde(skip_serializing_if = "unset")]
    pub requisite: Vec<Topology>,
    #[serde(skip_serializing_if = "unset")]
    pub preferred: Vec<Topology>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Topology {
    pub segments: StringMap,
}

/// Zero means unset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CapacityRange {
    pub required_bytes: i64,
    pub limit_bytes: i64,
}

/// A swarm secret, and the key under which the plugin receives it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeSecret {
    pub key: String,
    pub secret: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PublishStatus {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// `pending-publish`, `published`, `pending-node-unpublish` or `pending-controller-unpublish`.
    pub state: String,
    #[serde(skip_serializing_if = "unset")]
    pub publish_context: StringMap,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterVolumeInfo {
    #[serde(skip_serializing_if = "unset")]
    pub capacity_bytes: i64,
    #[serde(skip_serializing_if = "unset")]
    pub volume_context: StringMap,
    #[serde(rename = "VolumeID")]
    pub volume_id: String,
    #[serde(skip_serializing_if = "unset")]
    pub accessible_topology: Vec<Topology>,
}

/// What a CSI plugin reports about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeCsiInfo {
    pub plugin_name: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    #[serde(skip_serializing_if = "unset")]
    pub max_volumes_per_node: u64,
    #[serde(skip_serializing_if = "unset")]
    pub accessible_topology: Topology,
}
