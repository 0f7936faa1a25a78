//! The whole configuration document of an image, for deriving a new image from it. No I/O.
//!
//! Fields that Shoal does not know are kept. Serialization is deterministic, so equal inputs give the same image ID.

use serde::Serialize;
use serde_json::{Map, Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    digest::Digest,
    error::ImageError,
    platform::Platform,
    record::{self, ConfigDocument, ContainerConfig, HistoryEntry},
};

/// An image's configuration, except for its list of layers.
#[derive(Debug, Clone, PartialEq)]
pub struct ImageConfig {
    /// RFC 3339.
    pub created: Option<String>,
    pub author: String,
    pub comment: String,
    pub platform: Platform,
    pub config: ContainerConfig,
    /// Oldest first. Each layer has one entry without `empty_layer`.
    pub history: Vec<HistoryEntry>,
    /// Other top-level fields.
    pub extra: Map<String, Value>,
    /// Other fields of `config`.
    pub config_extra: Map<String, Value>,
}

/// Returns the current time in the format of `created`.
#[must_use]
pub fn timestamp_now() -> String {
    OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default()
}

impl ImageConfig {
    /// Returns the configuration of an image that has no base.
    #[must_use]
    pub fn scratch(platform: Platform) -> Self {
        Self {
            created: None,
            author: String::new(),
            comment: String::new(),
            platform,
            config: ContainerConfig::default(),
            history: Vec::new(),
            extra: Map::new(),
            config_extra: Map::new(),
        }
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, ImageError> {
        let json = record::normalized_json(bytes)?;
        let ConfigDocument {
            created,
            author,
            comment,
            platform,
            config,
            rootfs,
            history,
        } = ConfigDocument::from_json(json.clone())?;
        let mut extra = object(&json);
        let mut config_extra = extra.get("config").map(object).unwrap_or_default();
        let typed = object(&config);
        config_extra.retain(|key, _| !typed.contains_key(key));
        extra.retain(|key, _| !TYPED_FIELDS.contains(&key.as_str()) && !describes_the_build(key));
        let mut parsed = Self {
            created,
            author,
            comment,
            platform,
            config,
            history,
            extra,
            config_extra,
        };
        parsed.align_history(rootfs.diff_ids.len());
        Ok(parsed)
    }

    pub(super) fn into_json(mut self, diff_ids: &[Digest]) -> Vec<u8> {
        self.align_history(diff_ids.len());
        let mut config = self.config_extra;
        config.extend(without_defaults(&self.config));
        let history: Vec<_> = self.history.iter().map(without_defaults).collect();
        let mut document = self.extra;
        document.extend(object(&self.platform));
        document.extend(without_defaults(
            &json!({"created": self.created, "author": self.author, "comment": self.comment, "history": history}),
        ));
        document.insert("config".to_owned(), config.into());
        document.insert("rootfs".to_owned(), json!({"type": "layers", "diff_ids": diff_ids}));
        Value::Object(document).to_string().into_bytes()
    }

    /// Makes exactly `layers` history entries claim a layer, because Docker refuses to load an image with more. Surplus
    /// entries are marked as `empty_layer`, and blank entries are added for layers that have none.
    fn align_history(&mut self, layers: usize) {
        let mut entries = 0;
        for entry in self.history.iter_mut().filter(|entry| !entry.empty_layer) {
            entries += 1;
            entry.empty_layer = entries > layers;
        }
        self.history.extend((entries..layers).map(|_| HistoryEntry::default()));
    }
}

/// Returns whether a field records how this very image was built, which is not true of an image derived from it.
fn describes_the_build(key: &str) -> bool {
    matches!(
        key,
        "container" | "container_config" | "docker_version" | "id" | "parent"
    ) || key.starts_with("moby.buildkit.")
}

/// Returns the fields of a value as a JSON object, or no fields if it does not serialize to an object.
fn object(value: &impl Serialize) -> Map<String, Value> {
    match serde_json::to_value(value) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    }
}

/// Leaves out empty fields, as Go's `omitempty` does.
fn without_defaults(value: &impl Serialize) -> Map<String, Value> {
    let mut fields = object(value);
    fields.retain(|_, value| match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(true) | Value::Number(_) => true,
    });
    fields
}

/// The top-level fields that are parsed or regenerated, and so do not belong in `extra`.
const TYPED_FIELDS: [&str; 9] = [
    "created",
    "author",
    "comment",
    "architecture",
    "os",
    "variant",
    "config",
    "rootfs",
    "history",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_fields_are_kept_and_each_layer_gets_a_history_entry() {
        let layers = [Digest::sha256(b"a"), Digest::sha256(b"b")];
        let base = json!({
            "architecture": "arm", "os": "linux", "variant": "v7", "os.version": "1", "docker_version": "20",
            "config": {"user": "app", "ArgsEscaped": true, "Labels": {"empty": ""}, "StopTimeout": 0, "Cmd": ["a"]},
            "rootfs": {"type": "layers", "diff_ids": layers},
            "history": [{"created_by": "ADD"}, {"created_by": "ENV", "empty_layer": true}],
        });
        let mut config = ImageConfig::parse(base.to_string().as_bytes()).unwrap();
        config.config.cmd = None;
        let written = config.clone().into_json(&layers);
        let expected = json!({
            "architecture": "arm", "os": "linux", "variant": "v7", "os.version": "1",
            "config": {"User": "app", "ArgsEscaped": true, "Labels": {"empty": ""}, "StopTimeout": 0},
            "rootfs": {"type": "layers", "diff_ids": layers},
            "history": [{"created_by": "ADD"}, {"created_by": "ENV", "empty_layer": true}, {}],
        });
        assert_eq!(serde_json::from_slice::<Value>(&written).unwrap(), expected);
        assert_eq!(ImageConfig::parse(&written).unwrap(), config);
    }
}
