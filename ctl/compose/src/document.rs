//! Reads and edits the parts of a parsed file, which is a JSON [`Value`]. A part that is missing or has another form
//! counts as empty, because `shape` reports such mistakes with their location.

use serde_json::Value;

/// Returns a single value or the elements of a list, as text.
pub fn texts(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(elements) => elements.iter().flat_map(texts).collect(),
        Value::String(text) => vec![text.clone()],
        other => vec![other.to_string()],
    }
}

/// Removes a key from a mapping, and returns its value.
pub fn take(mapping: &mut Value, key: &str) -> Value {
    mapping
        .as_object_mut()
        .and_then(|entries| entries.shift_remove(key))
        .unwrap_or_default()
}

/// Returns each service of a document, with its key.
pub fn services(document: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    document
        .get_mut("services")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten()
}

/// Returns the elements of a list.
pub(crate) fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the elements of the list at a mapping's `key`, without adding that key.
pub(crate) fn elements_at<'a>(mapping: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    mapping.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Returns the keys and values of a mapping.
pub(crate) fn entries(mapping: &Value) -> impl Iterator<Item = (&String, &Value)> {
    mapping.as_object().into_iter().flatten()
}

/// Returns the values of a mapping.
pub(crate) fn values_mut(mapping: &mut Value) -> impl Iterator<Item = &mut Value> {
    mapping
        .as_object_mut()
        .into_iter()
        .flat_map(|entries| entries.values_mut())
}
