//! Types for local images and registry lookups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::container::GraphDriver;
use super::container_spec::HealthConfig;
use super::embedded::Empty;
use super::json::unset;
use super::{StringMap, Timestamp};

/// An entry of `GET /images/json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageSummary {
    /// `sha256:...`.
    pub id: String,
    pub parent_id: String,
    /// `NAME:TAG`; empty for an untagged image.
    pub repo_tags: Vec<String>,
    /// `NAME@sha256:...`.
    pub repo_digests: Vec<String>,
    /// Unix timestamp in seconds.
    pub created: i64,
    /// Bytes.
    pub size: i64,
    /// Bytes shared with other images; -1 when not computed.
    pub shared_size: i64,
    /// The same as `size`. The server sets it for clients before API 1.44.
    #[serde(skip_serializing_if = "unset")]
    pub virtual_size: Option<i64>,
    pub labels: StringMap,
    /// -1 when not computed.
    pub containers: i64,
    #[serde(skip_serializing_if = "unset")]
    pub descriptor: Option<Descriptor>,
}

/// `GET /images/{name}/json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageInspect {
    pub id: String,
    pub repo_tags: Vec<String>,
    pub repo_digests: Vec<String>,
    pub parent: String,
    pub comment: String,
    #[serde(skip_serializing_if = "unset")]
    pub created: Option<Timestamp>,
    /// The same as `config`. The server sets it for clients before API 1.45.
    #[serde(skip_serializing_if = "unset")]
    pub container_config: Option<ImageConfig>,
    pub docker_version: String,
    pub author: String,
    pub config: ImageConfig,
    pub architecture: String,
    #[serde(skip_serializing_if = "unset")]
    pub variant: String,
    pub os: String,
    /// Bytes.
    pub size: i64,
    /// The same as `size`. The server sets it for clients before API 1.44.
    #[serde(skip_serializing_if = "unset")]
    pub virtual_size: Option<i64>,
    pub graph_driver: GraphDriver,
    #[serde(rename = "RootFS")]
    pub root_fs: RootFs,
    pub metadata: ImageMetadata,
    #[serde(skip_serializing_if = "unset")]
    pub descriptor: Option<Descriptor>,
}

/// The defaults that an image provides for its containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    pub user: String,
    /// `80/tcp`.
    #[serde(skip_serializing_if = "unset")]
    pub exposed_ports: BTreeMap<String, Empty>,
    pub env: Option<Vec<String>>,
    pub entrypoint: Option<Vec<String>>,
    pub cmd: Option<Vec<String>>,
    #[serde(skip_serializing_if = "unset")]
    pub healthcheck: Option<HealthConfig>,
    pub volumes: Option<BTreeMap<String, Empty>>,
    pub working_dir: String,
    pub labels: StringMap,
    #[serde(skip_serializing_if = "unset")]
    pub stop_signal: String,
    #[serde(skip_serializing_if = "unset")]
    pub shell: Vec<String>,
    pub on_build: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootFs {
    /// `layers`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Digests of the unpacked layers.
    #[serde(skip_serializing_if = "unset")]
    pub layers: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageMetadata {
    #[serde(skip_serializing_if = "unset")]
    pub last_tag_time: Option<Timestamp>,
}

/// An OCI content descriptor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Descriptor {
    #[serde(skip_serializing_if = "unset")]
    pub media_type: String,
    #[serde(skip_serializing_if = "unset")]
    pub digest: String,
    /// Bytes.
    #[serde(skip_serializing_if = "unset")]
    pub size: i64,
    #[serde(skip_serializing_if = "unset")]
    pub annotations: StringMap,
    #[serde(skip_serializing_if = "unset")]
    pub platform: Option<OciPlatform>,
}

/// An OCI platform.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OciPlatform {
    /// Go's name for it, such as `amd64`.
    pub architecture: String,
    pub os: String,
    #[serde(rename = "os.version", skip_serializing_if = "unset")]
    pub os_version: String,
    #[serde(rename = "os.features", skip_serializing_if = "unset")]
    pub os_features: Vec<String>,
    #[serde(skip_serializing_if = "unset")]
    pub variant: String,
}

/// The response to `GET /distribution/{name}/json`: the registry's descriptor and platforms for an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DistributionInspect {
    pub descriptor: Descriptor,
    pub platforms: Vec<OciPlatform>,
    /// The paths of the image's `VOLUME`s, if the client has asked for them and they are known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<Vec<String>>,
}

/// The response to `GET` and `PUT /shoal/stacks/{name}/files/{digest}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ProjectFiles {
    /// The pinned reference of the image that has, or would have, these files.
    pub image: String,
    /// A release can use the image without sending the files.
    pub present: bool,
}

/// An entry in the response to `DELETE /images/{name}`. Exactly one field is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageDeleteItem {
    #[serde(skip_serializing_if = "unset")]
    pub untagged: String,
    #[serde(skip_serializing_if = "unset")]
    pub deleted: String,
}

/// An entry of `GET /images/{name}/history`: one build step. The newest comes first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageHistoryItem {
    /// The image ID for the final step, and `<missing>` for all others.
    pub id: String,
    /// Unix timestamp in seconds.
    pub created: i64,
    pub created_by: String,
    pub tags: Vec<String>,
    /// Size of the step's layer in bytes.
    pub size: i64,
    pub comment: String,
}

/// An entry of `GET /images/search`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SearchResult {
    pub star_count: i64,
    pub is_official: bool,
    pub name: String,
    /// Always false: Docker has deprecated it.
    pub is_automated: bool,
    pub description: String,
}
