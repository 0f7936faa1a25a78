//! Reproduces Go's JSON behavior where it differs from serde's: `null` means unset for every field, and an `omitempty`
//! field is omitted when it has its type's zero value.

use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_syntax::go_json::{self, EMBEDDED, KeyCase, Segment, ValueError, remove_nulls};

/// A JSON document could not be decoded as an API object.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input is not JSON or is truncated. The source error has the line and column.
    #[error("malformed JSON")]
    Syntax(#[source] serde_json::Error),
    /// The input is JSON, but a field has the wrong type.
    #[error("field {path}")]
    Field {
        /// Dotted path of the field, such as `TaskTemplate.Resources.Limits.NanoCPUs`; `.` is the whole document.
        path: String,
        #[source]
        source: serde_json::Error,
    },
}

/// Decodes an API object. Field names are case-insensitive, unknown fields are ignored, and `null` counts as absent.
///
/// # Errors
/// Returns [`DecodeError::Syntax`] if the input is not a single JSON document, and [`DecodeError::Field`] if a value
/// has the wrong type.
pub fn decode<T: DeserializeOwned>(document: &[u8]) -> Result<T, DecodeError> {
    decode_partial(document, 0).map(|(object, _)| object)
}

/// Like [`decode`], but field names must match exactly. For input that Docker does not read with `encoding/json`, such
/// as Compose files.
///
/// # Errors
/// As [`decode`].
pub fn decode_exact<T: DeserializeOwned>(document: &[u8]) -> Result<T, DecodeError> {
    decode_with(document, 0, KeyCase::Exact).map(|(object, _)| object)
}

/// Like [`decode`], but skips fields that cannot be decoded and returns an error for each of them.
///
/// # Errors
/// Fails like [`decode`] if more than `skipped_max` fields are invalid, or an invalid value cannot be skipped.
pub fn decode_partial<T: DeserializeOwned>(
    document: &[u8],
    skipped_max: usize,
) -> Result<(T, Vec<DecodeError>), DecodeError> {
    decode_with(document, skipped_max, KeyCase::Ignored)
}

fn decode_with<T: DeserializeOwned>(
    document: &[u8],
    skipped_max: usize,
    case: KeyCase,
) -> Result<(T, Vec<DecodeError>), DecodeError> {
    let mut document = Document::parse(document, skipped_max)?;
    loop {
        match go_json::decode(&mut document.value, case) {
            Ok(object) => return Ok((object, document.skipped)),
            Err(error) => document.skip(error)?,
        }
    }
}

/// A document that is being decoded. Its methods do not depend on the target type, so they are compiled only once.
struct Document {
    value: Value,
    skipped: Vec<DecodeError>,
    skipped_max: usize,
}

impl Document {
    fn parse(text: &[u8], skipped_max: usize) -> Result<Self, DecodeError> {
        let mut value = serde_json::from_slice(text).map_err(DecodeError::Syntax)?;
        remove_nulls(&mut value);
        Ok(Self {
            value,
            skipped: Vec::new(),
            skipped_max,
        })
    }

    /// Records `error` and removes the field that caused it, so that decoding can be tried again. Fails with the
    /// document's first error if the field cannot be removed, or too many have been skipped.
    fn skip(&mut self, error: ValueError) -> Result<(), DecodeError> {
        let removed = if self.skipped.len() < self.skipped_max {
            remove_field(&mut self.value, &error.path)
        } else {
            None
        };
        self.skipped.push(DecodeError::Field {
            path: display_path(&error.path),
            source: error.source,
        });
        if removed.is_some() {
            Ok(())
        } else {
            Err(self.skipped.swap_remove(0))
        }
    }
}

/// Formats a path as the client wrote it, such as `Mounts[0].Type`. A top-level embedded struct is left out, because it
/// has no key in the document.
fn display_path(path: &[Segment]) -> String {
    if path.is_empty() {
        return ".".to_owned();
    }
    let segments = path.iter().map(|segment| match segment {
        Segment::Key(key) => format!(".{key}"),
        Segment::Index(index) => format!("[{index}]"),
    });
    let text: String = segments.collect();
    let text = text.strip_prefix('.').unwrap_or(&text);
    text.strip_prefix(&format!("{EMBEDDED}.")).unwrap_or(text).to_owned()
}

/// Removes and returns the object member at `path`. Returns `None` if there is none, as for an array's element.
fn remove_field(document: &mut Value, path: &[Segment]) -> Option<Value> {
    let [parents @ .., Segment::Key(key)] = path else {
        return None;
    };
    let mut object = document;
    for segment in parents {
        object = match segment {
            Segment::Key(key) => object.get_mut(key)?,
            Segment::Index(index) => object.get_mut(index)?,
        };
    }
    object.as_object_mut()?.remove(key)
}

/// Returns dockerd's error message for an invalid value of an enum field.
#[must_use]
pub fn invalid_enum_message(field: &str, value: &str) -> String {
    match field {
        "Order" => format!("unrecognized update order {value}"),
        "FailureAction" => format!("unrecognized update failure action {value}"),
        "Condition" => format!("invalid RestartCondition: {value:?}"),
        "Mode" => format!("invalid resolution mode: {value:?}"),
        field => format!("invalid {field}: {value:?}"),
    }
}

/// Go's `omitempty`: whether a field holds its type's zero value.
pub(super) fn unset<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ServiceSpec;

    #[test]
    fn null_counts_as_absent_at_any_depth() {
        let spec: ServiceSpec = decode(
            br#"{"Name":"web","Labels":null,"TaskTemplate":{"ContainerSpec":{"Image":"x","Env":null}},"Mode":{"Replicated":{"Replicas":null}},"Unknown":1}"#,
        )
        .unwrap();
        assert_eq!(spec.name, "web");
        assert!(spec.labels.is_empty());
        assert!(spec.task_template.container_spec.unwrap().env.is_empty());
        assert_eq!(spec.mode.replicated.unwrap().replicas, None);
    }

    #[test]
    fn errors_name_the_position_or_field() {
        let truncated = decode::<ServiceSpec>(br#"{"Name":"web","#).unwrap_err();
        let DecodeError::Syntax(source) = truncated else {
            panic!("{truncated}")
        };
        assert!(source.to_string().contains("line 1 column 14"), "{source}");

        let wrong =
            decode::<ServiceSpec>(br#"{"TaskTemplate":{"Resources":{"Limits":{"NanoCPUs":"two"}}}}"#).unwrap_err();
        let DecodeError::Field { path, source } = wrong else {
            panic!("{wrong}")
        };
        assert_eq!(path, "TaskTemplate.Resources.Limits.NanoCPUs");
        assert!(source.to_string().contains("expected i64"), "{source}");
    }
}
