//! The model of a stored image, used by inspect, list and container configuration.
//!
//! It is parsed once from the image configuration, whose format OCI and Docker share; later code never reads the JSON.
//! Unknown fields are ignored and missing fields get Docker's defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use super::{
    digest::{Digest, ImageId},
    error::ImageError,
    json::{null_is_default, string_map},
    platform::Platform,
};

/// An image in the store.
#[derive(Debug, Clone, PartialEq)]
pub struct ImageRecord {
    /// The digest of the configuration.
    pub id: ImageId,
    /// The image that it was built or committed from on this host, while that exists.
    pub parent: Option<ImageId>,
    /// Names with tags, familiar form, sorted.
    pub repo_tags: Vec<String>,
    /// Names with digests, familiar form, sorted.
    pub repo_digests: Vec<String>,
    /// The manifest that the image was pulled with. `None` for some loaded images.
    pub manifest: Option<Descriptor>,
    /// Build time in RFC 3339 format, as the builder wrote it. `None` if unknown.
    pub created: Option<String>,
    /// Total unpacked size of all layers in bytes.
    pub size: u64,
    /// Unpacked size of each layer, bottom first.
    pub layer_sizes: Vec<u64>,
    pub platform: Platform,
    pub author: String,
    /// The builder's comment.
    pub comment: String,
    /// Default configuration for the image's containers.
    pub config: ContainerConfig,
    /// Digests of the uncompressed layers, bottom first.
    pub diff_ids: Vec<Digest>,
    /// Build history, oldest first.
    pub history: Vec<HistoryEntry>,
    /// Unix time, in seconds, when the image was last tagged.
    pub last_tag_time: i64,
}

impl HistoryEntry {
    /// Returns the creation time in Unix seconds, or 0 if unknown.
    #[must_use]
    pub fn created_seconds(&self) -> i64 {
        unix_seconds(self.created.as_deref().unwrap_or_default())
    }
}

impl ImageRecord {
    /// Returns the build time in Unix seconds, or 0 if unknown.
    #[must_use]
    pub fn created_seconds(&self) -> i64 {
        unix_seconds(self.created.as_deref().unwrap_or_default())
    }

    /// Returns the build time in Unix nanoseconds, if it is known.
    pub(super) fn created_nanos(&self) -> Option<i128> {
        parse_time(self.created.as_deref()?).map(time::OffsetDateTime::unix_timestamp_nanos)
    }
}

/// An OCI content descriptor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    pub media_type: String,
    pub digest: Digest,
    /// Size in bytes.
    pub size: u64,
}

/// Container defaults: the `config` field of the image configuration, serialized with Docker's field names.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerConfig {
    /// User and group, by name or number; empty is root.
    #[serde(deserialize_with = "null_is_default")]
    pub user: String,
    /// Exposed ports, such as `80/tcp`.
    #[serde(deserialize_with = "keys_or_null", serialize_with = "keys_as_objects")]
    pub exposed_ports: Vec<String>,
    /// Environment, `NAME=value`.
    #[serde(deserialize_with = "null_is_default")]
    pub env: Vec<String>,
    /// Command prefix; `None` when the image sets none.
    #[serde(deserialize_with = "words_or_null")]
    pub entrypoint: Option<Vec<String>>,
    /// Default arguments; `None` when the image sets none.
    #[serde(deserialize_with = "words_or_null")]
    pub cmd: Option<Vec<String>>,
    /// Paths that get a volume.
    #[serde(deserialize_with = "keys_or_null", serialize_with = "keys_as_objects")]
    pub volumes: Vec<String>,
    /// Working directory; empty is `/`.
    #[serde(deserialize_with = "null_is_default")]
    pub working_dir: String,
    #[serde(deserialize_with = "string_map")]
    pub labels: BTreeMap<String, String>,
    /// Signal that stops the container. Empty means SIGTERM.
    #[serde(deserialize_with = "null_is_default")]
    pub stop_signal: String,
    /// Seconds to wait after the stop signal.
    pub stop_timeout: Option<i64>,
    pub healthcheck: Option<Healthcheck>,
    /// Shell of shell-form instructions.
    #[serde(deserialize_with = "words_or_null")]
    pub shell: Option<Vec<String>>,
    /// Build triggers.
    #[serde(deserialize_with = "words_or_null")]
    pub on_build: Option<Vec<String>>,
}

/// Health check settings. Times are in nanoseconds; 0 means inherit or use the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Healthcheck {
    /// `["NONE"]`, `["CMD", ...]` or `["CMD-SHELL", command]`.
    #[serde(deserialize_with = "null_is_default")]
    pub test: Vec<String>,
    /// Time between checks.
    #[serde(deserialize_with = "null_is_default")]
    pub interval: i64,
    /// Timeout for one check.
    #[serde(deserialize_with = "null_is_default")]
    pub timeout: i64,
    /// Time after start in which failures do not count.
    #[serde(deserialize_with = "null_is_default")]
    pub start_period: i64,
    /// Time between checks while starting.
    #[serde(deserialize_with = "null_is_default")]
    pub start_interval: i64,
    /// Consecutive failures after which the container is unhealthy.
    #[serde(deserialize_with = "null_is_default")]
    pub retries: i64,
}

/// One step of an image's build.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryEntry {
    /// RFC 3339.
    pub created: Option<String>,
    /// The instruction.
    #[serde(deserialize_with = "null_is_default")]
    pub created_by: String,
    #[serde(deserialize_with = "null_is_default")]
    pub author: String,
    #[serde(deserialize_with = "null_is_default")]
    pub comment: String,
    /// The step did not create a layer.
    #[serde(deserialize_with = "null_is_default")]
    pub empty_layer: bool,
}

/// An image configuration as stored in a registry.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct ConfigDocument {
    #[serde(default)]
    pub(super) created: Option<String>,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) author: String,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) comment: String,
    #[serde(flatten)]
    pub(super) platform: Platform,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) config: ContainerConfig,
    pub(super) rootfs: RootFs,
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) history: Vec<HistoryEntry>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct RootFs {
    #[serde(default, deserialize_with = "null_is_default")]
    pub(super) diff_ids: Vec<Digest>,
}

impl ConfigDocument {
    /// Parses a configuration.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, ImageError> {
        Self::from_json(normalized_json(bytes)?)
    }

    pub(super) fn from_json(json: serde_json::Value) -> Result<Self, ImageError> {
        let mut document: Self = serde_json::from_value(json).map_err(malformed)?;
        if document.platform.os.is_empty() {
            document.platform.os = "linux".into();
        }
        if document.rootfs.diff_ids.len() > super::limits::LAYERS_MAX {
            let limit = format!("{} layers", super::limits::LAYERS_MAX);
            return Err(ImageError::TooLarge { what: "image", limit });
        }
        Ok(document)
    }
}

/// Parses a configuration and gives the known keys their usual case, because Go matches keys in any case.
pub(super) fn normalized_json(bytes: &[u8]) -> Result<serde_json::Value, ImageError> {
    let fields = "created author comment architecture os variant rootfs diff_ids history created_by empty_layer \
                  config User Env Entrypoint Cmd WorkingDir StopSignal StopTimeout Shell OnBuild Healthcheck Test \
                  Interval Timeout StartPeriod StartInterval Retries";
    let mut json = serde_json::from_slice(bytes).map_err(malformed)?;
    // The keys inside these fields are the user's data, so their case must not change.
    let maps = ["ExposedPorts", "Volumes", "Labels"];
    shoal_syntax::json_keys::normalize(&mut json, &Vec::from_iter(fields.split(' ')), &maps);
    Ok(json)
}

fn malformed(error: serde_json::Error) -> ImageError {
    ImageError::malformed("image configuration", error.to_string())
}

/// Converts an RFC 3339 timestamp to Unix seconds. Returns 0, like Docker's zero time, if it is invalid.
pub(super) fn unix_seconds(text: &str) -> i64 {
    parse_time(text).map_or(0, time::OffsetDateTime::unix_timestamp)
}

fn parse_time(text: &str) -> Option<time::OffsetDateTime> {
    time::OffsetDateTime::parse(text, &time::format_description::well_known::Rfc3339).ok()
}

/// Reads a set as Go writes it, such as `{"80/tcp": {}}`, as the list of its keys. `null` is the empty set.
fn keys_or_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let map = Option::<BTreeMap<String, serde::de::IgnoredAny>>::deserialize(deserializer)?;
    Ok(map.unwrap_or_default().into_keys().collect())
}

/// Writes a list in the form that [`keys_or_null`] reads.
fn keys_as_objects<S: serde::Serializer>(keys: &[String], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(keys.iter().map(|key| (key, serde_json::Map::new())))
}

/// Accepts a list, null, or a single string as found in very old images.
fn words_or_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum StringOrList {
        Many(Vec<String>),
        One(String),
    }
    Ok(
        Option::<StringOrList>::deserialize(deserializer)?.map(|words| match words {
            StringOrList::Many(words) => words,
            StringOrList::One(word) => vec![word],
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_in_any_case() {
        let json =
            br#"{"Config": {"user": "app", "HealthCheck": {"test": ["NONE"]}, "labels": {"USER": "x"}}, "RootFS": {}}"#;
        let config = ConfigDocument::parse(json).unwrap().config;
        assert_eq!((config.user.as_str(), config.labels["USER"].as_str()), ("app", "x"));
        assert_eq!(config.healthcheck.unwrap().test, ["NONE"]);
    }

    #[test]
    fn null_means_the_default() {
        let json =
            br#"{"os": null, "architecture": null, "variant": null, "rootfs": {}, "history": [{"empty_layer": null}],
            "config": {"Labels": {"a": null}, "Healthcheck": {"Interval": null, "Timeout": null, "Retries": null}}}"#;
        let document = ConfigDocument::parse(json).unwrap();
        assert_eq!(
            (
                document.platform.to_string().as_str(),
                document.config.labels["a"].as_str()
            ),
            ("linux", "")
        );
        assert_eq!(document.config.healthcheck, Some(Healthcheck::default()));
    }

    #[test]
    fn docker_configuration_is_parsed() {
        let text = r#"{"architecture":"arm64","os":"linux","variant":"v8","created":"2024-05-01T10:00:00.5Z","author":null,
            "config":{"User":"1000:1000","ExposedPorts":{"80/tcp":{},"53/udp":{}},"Env":["A=b"],"Entrypoint":["/e"],"Cmd":null,
            "Volumes":null,"WorkingDir":"/w","Labels":null,"StopSignal":"SIGINT","Unknown":1,
            "Healthcheck":{"Test":["CMD","true"],"Interval":1000000000}},
            "rootfs":{"type":"layers","diff_ids":["sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"]},
            "history":[{"created_by":"ADD x","empty_layer":true}]}"#;
        let document = ConfigDocument::parse(text.as_bytes()).unwrap();
        assert_eq!(document.platform.to_string(), "linux/arm64/v8");
        assert_eq!(document.config.exposed_ports, ["53/udp", "80/tcp"]);
        assert_eq!(
            (document.config.entrypoint.as_deref(), document.config.cmd.as_deref()),
            (Some(&["/e".to_owned()][..]), None)
        );
        assert_eq!(document.config.healthcheck.as_ref().unwrap().interval, 1_000_000_000);
        assert_eq!(unix_seconds(document.created.as_deref().unwrap()), 1_714_557_600);
        assert!(document.history[0].empty_layer);
        let json = serde_json::to_value(&document.config).unwrap();
        assert_eq!(json["ExposedPorts"], serde_json::json!({"53/udp": {}, "80/tcp": {}}));
        assert_eq!(json["StopSignal"], "SIGINT");
    }

    #[test]
    fn configuration_without_rootfs_is_rejected() {
        for text in ["", "{}", "[]", r#"{"rootfs":{"diff_ids":["sha256:zz"]}}"#] {
            assert!(
                matches!(
                    ConfigDocument::parse(text.as_bytes()),
                    Err(ImageError::Malformed { .. })
                ),
                "{text}"
            );
        }
        assert!(ConfigDocument::parse(br#"{"rootfs":{}}"#).is_ok());
    }
}
