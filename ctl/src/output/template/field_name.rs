//! Matches the field names in a template, which are Go's, with the keys of a JSON object.

use serde_json::{Map, Value};

/// Returns the key for a field name, falling back to a case-insensitive match (`.ID` for `Id`).
pub(super) fn find_key<'a>(map: &'a Map<String, Value>, name: &str) -> Option<&'a str> {
    let exact = map.get_key_value(name).map(|(key, _)| key);
    exact
        .or_else(|| map.keys().find(|key| key.eq_ignore_ascii_case(name)))
        .map(String::as_str)
}
