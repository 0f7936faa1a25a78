//! The stored form of a [`ContainerSpec`], which lets the engine start a container again.
//!
//! The spec is flat, but the released file format spreads its fields over nested JSON objects. [`SECTIONS`] lists where
//! the fields of format version 1 belong. Every other field goes into `options`, so new fields need no change here.

use std::num::NonZeroU32;
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize, Serializer, ser};
use serde_json::{Map, Value, json};
use shoal_proto::model::ContainerKey;

use crate::{ContainerSpec, RestartPolicy};

/// The file's name in the container's directory.
pub(crate) const SPEC_FILE: &str = "person.json";

/// Objects below the file's `spec` key, as JSON pointers, and the space-separated fields that each holds.
const SECTIONS: [(&str, &str); 3] = [
    ("", "name mode networks ports stdin_once auto_remove restart"),
    ("/task", "resources log_driver"),
    (
        "/task/container",
        "image labels command args hostname env dir user groups privileges init stop_signal tty open_stdin read_only \
         mounts stop_grace_period health_check hosts dns sysctls capability_add capability_drop ulimits oom_score_adj",
    ),
];

/// A spec, with what the engine resolved when it created the container.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "File")]
pub(crate) struct StoredSpec {
    pub(crate) key: ContainerKey,
    pub(crate) image_id: String,
    pub(crate) spec: ContainerSpec,
    /// The container was started, and has not been stopped or killed on request since.
    pub(crate) should_run: bool,
    /// The restart count at the latest start.
    pub(crate) restart_count: u32,
    /// The sections without the spec's fields. Earlier releases wrote more keys, which are written back unchanged.
    sections: Value,
}

/// The layout of [`SPEC_FILE`]. `wanted` is [`StoredSpec::should_run`], and a restart count of zero is left out.
#[derive(Serialize, Deserialize)]
struct File {
    #[serde(rename = "task")]
    key: ContainerKey,
    image: String,
    spec: Value,
    wanted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restart_count: Option<NonZeroU32>,
}

impl StoredSpec {
    pub(crate) fn new(key: ContainerKey, image_id: String, spec: ContainerSpec) -> Self {
        Self {
            key,
            image_id,
            spec,
            should_run: false,
            restart_count: 0,
            sections: Value::Null,
        }
    }

    /// The policy for the next exit.
    pub(crate) fn restart_policy(&self) -> RestartPolicy {
        if self.should_run && !self.spec.auto_remove {
            self.spec.restart_policy
        } else {
            RestartPolicy::No
        }
    }

    /// Returns `None` if the file does not exist.
    pub(crate) fn load(path: &Path) -> io::Result<Option<Self>> {
        match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        }
    }
}

impl TryFrom<File> for StoredSpec {
    type Error = String;

    fn try_from(file: File) -> Result<Self, String> {
        let mut sections = file.spec;
        let options = sections
            .as_object_mut()
            .and_then(|spec| spec.remove("options"))
            .unwrap_or(json!({}));
        let mut fields: Map<_, _> = serde_json::from_value(options).map_err(|error| error.to_string())?;
        for (pointer, names) in SECTIONS {
            let section = sections.pointer_mut(pointer).and_then(Value::as_object_mut);
            let section = section.ok_or_else(|| format!("missing object `spec{pointer}`"))?;
            for name in names.split_whitespace() {
                if let Some((key, value)) = section.remove_entry(name) {
                    fields.insert(key, value);
                } else if pointer.is_empty() {
                    // Only the fields of the top-level section are required.
                    return Err(format!("missing field `{name}`"));
                }
            }
        }
        let spec = serde_json::from_value(fields.into()).map_err(|error| error.to_string())?;
        let restart_count = file.restart_count.map_or(0, NonZeroU32::get);
        Ok(Self {
            key: file.key,
            image_id: file.image,
            spec,
            should_run: file.wanted,
            restart_count,
            sections,
        })
    }
}

impl Serialize for StoredSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serde_json::to_value(&self.spec).map_err(ser::Error::custom)?;
        let mut spec = self.sections.clone();
        for (pointer, names) in SECTIONS {
            // Follow the pointer by indexing, which creates the objects that are missing.
            let section = pointer
                .split('/')
                .skip(1)
                .fold(&mut spec, |object, key| &mut object[key]);
            for name in names.split_whitespace() {
                section[name] = fields
                    .as_object_mut()
                    .and_then(|fields| fields.remove(name))
                    .unwrap_or_default();
            }
        }
        // These are the fields that no section has taken.
        spec["options"] = fields;
        let image = self.image_id.clone();
        let restart_count = NonZeroU32::new(self.restart_count);
        File {
            key: self.key,
            image,
            spec,
            wanted: self.should_run,
            restart_count,
        }
        .serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn fields_are_stored_where_released_versions_read_them() {
        let spec = ContainerSpec {
            name: "web".into(),
            cmd: vec!["run".into()],
            shm_size: Some(7),
            ..Default::default()
        };
        let file = json!(StoredSpec::new(
            ContainerKey::from_random(1),
            "sha256:1".into(),
            spec.clone()
        ));
        assert_eq!(file["spec"]["name"], "web");
        assert_eq!(file["spec"]["task"]["container"]["args"], json!(["run"]));
        assert_eq!(file["spec"]["options"]["shm_size"], 7);
        assert_eq!(StoredSpec::deserialize(&file).unwrap().spec, spec);

        for (key, damage) in [
            ("task", json!(null)),
            ("options", json!(1)),
            ("restart", json!("Future")),
        ] {
            let mut damaged = file.clone();
            damaged["spec"][key] = damage;
            StoredSpec::deserialize(&damaged).unwrap_err();
        }
    }
}
