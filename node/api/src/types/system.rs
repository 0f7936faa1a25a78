//! Types for the daemon's version.

use serde::{Deserialize, Serialize};

use super::StringMap;
use super::json::unset;

/// `GET /version`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SystemVersion {
    pub platform: VersionPlatform,
    pub components: Vec<VersionComponent>,
    pub version: String,
    /// Highest API version; the server fills it.
    pub api_version: String,
    /// Lowest API version; the server fills it.
    #[serde(rename = "MinAPIVersion", skip_serializing_if = "unset")]
    pub min_api_version: String,
    pub git_commit: String,
    pub go_version: String,
    pub os: String,
    /// Go's name for it, such as `amd64`.
    pub arch: String,
    #[serde(skip_serializing_if = "unset")]
    pub kernel_version: String,
    #[serde(skip_serializing_if = "unset")]
    pub experimental: bool,
    /// RFC 3339.
    #[serde(skip_serializing_if = "unset")]
    pub build_time: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VersionPlatform {
    pub name: String,
}

/// A component of the daemon. The first one is named `Engine`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VersionComponent {
    pub name: String,
    pub version: String,
    /// `GitCommit`, `ApiVersion`, `MinAPIVersion`, `GoVersion`, `Os`, `Arch`, `BuildTime`, `KernelVersion`,
    /// `Experimental`, and Shoal's `FormatVersion`.
    #[serde(skip_serializing_if = "unset")]
    pub details: StringMap,
}
