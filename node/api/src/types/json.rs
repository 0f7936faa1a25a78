//! How Go reads and writes JSON where it differs from serde: `null` means "not given" for every field, and a field
//! marked `omitempty` is left out when it holds its type's zero value.

use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_path_to_error::{Path, Segment};

use super::json_keys::{EMBEDDED, KeyCase, Reader};

/// Why a JSON document could not be read as an API object.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// Not JSON, or cut short; the source names line and column.
    #[error("malformed JSON")]
    Syntax(#[source] serde_json::Error),
    /// JSON, but a field has the wrong shape.
    #[error("field {path}")]
    Field {
        /// Dotted path of the field, such as `TaskTemplate.Resources.Limits.NanoCPUs`; `.` is the whole document.
        path: String,
        /// What is wrong with it.
        #[source]
        source: serde_json::Error,
    },
}

/// Reads an API object: field names match in any letter case, unknown fields are ignored, `null` counts as absent.
///
/// # Errors
/// [`DecodeError::Syntax`] for text that is not one JSON document, [`DecodeError::Field`] for a value of the wrong type.
pub fn decode<T: DeserializeOwned>(document: &[u8]) -> Result<T, DecodeError> {
    decode_rest(document, 0).map(|(object, _)| object)
}

/// Like [`decode`], but field names must match exactly. For input that Docker does not read with `encoding/json`, such as
/// Compose files.
///
/// # Errors
/// As [`decode`].
pub fn decode_exact<T: DeserializeOwned>(document: &[u8]) -> Result<T, DecodeError> {
    decode_with(document, 0, KeyCase::Exact).map(|(object, _)| object)
}

/// Like [`decode`], without fields that can't be read, and what is wrong with each of these.
///
/// # Errors
/// As [`decode`], when more than `left_out_max` are wrong, or what is wrong can't be left out.
pub fn decode_rest<T: DeserializeOwned>(
    document: &[u8],
    left_out_max: usize,
) -> Result<(T, Vec<DecodeError>), DecodeError> {
    decode_with(document, left_out_max, KeyCase::Ignored)
}

fn decode_with<T: DeserializeOwned>(
    document: &[u8],
    left_out_max: usize,
    case: KeyCase,
) -> Result<(T, Vec<DecodeError>), DecodeError> {
    let mut value: Value = serde_json::from_slice(document).map_err(DecodeError::Syntax)?;
    drop_nulls(&mut value);
    let mut wrong = Vec::new();
    loop {
        let error = match serde_path_to_error::deserialize(Reader { value: &mut value, case }) {
            Ok(object) => return Ok((object, wrong)),
            Err(error) => error,
        };
        let goes_on = wrong.len() < left_out_max && leave_out(&mut value, error.path()).is_some();
        wrong.push(DecodeError::Field { path: display_path(error.path()), source: error.into_inner() });
        if !goes_on {
            return Err(wrong.swap_remove(0));
        }
    }
}

/// The path as the client wrote it: a top-level embedded struct has no key of its own.
fn display_path(path: &Path) -> String {
    let path = path.to_string();
    path.strip_prefix(&format!("{EMBEDDED}.")).unwrap_or(&path).to_owned()
}

fn leave_out(document: &mut Value, path: &Path) -> Option<Value> {
    let mut way = path.iter();
    let Segment::Map { key } = way.next_back()? else { return None };
    let object = way.try_fold(document, |value, segment| match segment {
        Segment::Map { key } => value.get_mut(key),
        Segment::Seq { index } => value.get_mut(index),
        Segment::Enum { .. } | Segment::Unknown => None,
    })?;
    object.as_object_mut()?.remove(key)
}

/// What dockerd says of a word that a field does not know.
#[must_use]
pub fn unknown_word(field: &str, word: &str) -> String {
    match field {
        "Order" => format!("unrecognized update order {word}"),
        "FailureAction" => format!("unrecognized update failure action {word}"),
        "Condition" => format!("invalid RestartCondition: {word:?}"),
        "Mode" => format!("invalid resolution mode: {word:?}"),
        field => format!("invalid {field}: {word:?}"),
    }
}

/// Removes the members of objects that are `null`; `null` elements of lists keep their place.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(drop_nulls);
        }
        Value::Array(elements) => elements.iter_mut().for_each(drop_nulls),
        _ => {}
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
    fn errors_name_the_place() {
        let cut = decode::<ServiceSpec>(br#"{"Name":"web","#).unwrap_err();
        let DecodeError::Syntax(source) = cut else { panic!("{cut}") };
        assert!(source.to_string().contains("line 1 column 14"), "{source}");

        let wrong =
            decode::<ServiceSpec>(br#"{"TaskTemplate":{"Resources":{"Limits":{"NanoCPUs":"two"}}}}"#).unwrap_err();
        let DecodeError::Field { path, source } = wrong else { panic!("{wrong}") };
        assert_eq!(path, "TaskTemplate.Resources.Limits.NanoCPUs");
        assert!(source.to_string().contains("expected i64"), "{source}");
    }
}
