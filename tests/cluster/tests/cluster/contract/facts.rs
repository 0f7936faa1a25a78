//! Reduces a result to the facts that a program can rely on: types instead of values, and text without IDs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// Maps a path, such as `status` or `json/State/Running`, to what was found there. The elements of an array share the
/// path `[]`, so one path can have several types.
pub(super) type Facts = BTreeMap<String, BTreeSet<String>>;

/// Fields that hold one of a fixed set of words, which programs compare with. The words are recorded too.
const ENUMS: &[&str] = &[
    "Action",
    "Availability",
    "Change",
    "DesiredState",
    "Filter",
    "Kind",
    "LocalNodeState",
    "Phase",
    "Reachability",
    "Role",
    "Scope",
    "Stage",
    "State",
    "Status",
    "Type",
];

pub(super) fn add(facts: &mut Facts, path: &str, value: &str) {
    facts.entry(path.to_owned()).or_default().insert(value.to_owned());
}

/// Adds the shape of `output` if it is a sequence of JSON objects or arrays, and returns whether it is.
pub(super) fn add_json(facts: &mut Facts, output: &[u8]) -> bool {
    let values: Result<Vec<Value>, _> = serde_json::Deserializer::from_slice(output).into_iter().collect();
    let values = values.unwrap_or_default();
    if values.is_empty() || !values.iter().all(|value| value.is_object() || value.is_array()) {
        return false;
    }
    // Programs read such output line by line.
    if output.trim_ascii().split(|byte| *byte == b'\n').count() == values.len() {
        add(facts, "layout", "lines");
    }
    for value in &values {
        add_value(facts, "json", value);
    }
    true
}

/// Adds the whole of `output`, on one line and without IDs.
pub(super) fn add_text(facts: &mut Facts, output: &[u8]) {
    let text = without_ids(&String::from_utf8_lossy(output));
    add(facts, "text", &format!("{text:?}").replace('|', "\\x7c"));
}

fn add_value(facts: &mut Facts, path: &str, value: &Value) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(text) if is_time(text) => "time",
        Value::String(text) => {
            let is_word = !text.is_empty() && text.chars().all(|letter| letter.is_ascii_lowercase() || letter == '-');
            if is_word && path.rsplit('/').next().is_some_and(|field| ENUMS.contains(&field)) {
                add(facts, &format!("{path}:{text}"), "seen");
            }
            "string"
        }
        Value::Array(elements) => {
            for element in elements {
                add_value(facts, &format!("{path}/[]"), element);
            }
            "array"
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                add_value(facts, &format!("{path}/{}", without_ids(name)), field);
            }
            "object"
        }
    };
    add(facts, path, kind);
}

/// Returns whether `text` starts like an RFC 3339 time.
fn is_time(text: &str) -> bool {
    let pattern = text
        .chars()
        .take(19)
        .map(|letter| if letter.is_ascii_digit() { '0' } else { letter });
    pattern.eq("0000-00-00T00:00:00".chars())
}

/// Replaces each ID or token with its length.
fn without_ids(text: &str) -> String {
    let mut result = String::new();
    for part in text.split_inclusive(|letter: char| !letter.is_ascii_alphanumeric()) {
        let word = part.trim_end_matches(|letter: char| !letter.is_ascii_alphanumeric());
        let is_lowercase = !word.contains(|letter: char| letter.is_ascii_uppercase());
        if is_lowercase && (word.len() == 12 || word.len() >= 25) {
            result.push_str(&format!("<{}>{}", word.len(), &part[word.len()..]));
        } else {
            result.push_str(part);
        }
    }
    result
}

#[test]
fn text_keeps_everything_but_ids() {
    let mut facts = Facts::new();
    add_text(&mut facts, b"web.1.0123456789abcdefghijklmno\t0123456789ab|up\n");
    assert_eq!(Vec::from_iter(&facts["text"]), [r#""web.1.<25>\t<12>\x7cup\n""#]);
}
