//! Refuses the fields of container-create and service requests that Shoal does not support.
//!
//! `table` classifies every field of those schemas; this module checks a JSON document against it. Keys match
//! case-insensitively, as in Go. Keys that are in no schema are ignored, as dockerd ignores them. A zero value is
//! never refused, because clients send zero values for all the options that the user left out.

mod table;

use serde_json::Value;

use crate::limits::{REFUSED_FIELDS_MAX, REFUSED_VALUE_CHARS_MAX};

pub use table::{CONTAINER_CREATE, CONTAINER_UPDATE, NETWORK_CONNECT, SERVICE_SPEC};

/// The fields of one JSON object, by Docker's names.
pub type Schema = &'static [(&'static str, Handling)];

/// What Shoal does with a non-zero value of a field.
///
/// If the field is an array, each element is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// Takes effect. The code that converts it still validates the value.
    Applied,
    /// The listed values take effect; all others are refused.
    AppliedOnly(&'static [&'static str]),
    /// Refused.
    Refused,
    /// Refused, except for the listed values, which describe what Shoal does anyway.
    RefusedExcept(&'static [&'static str]),
    /// Accepted, although there is nothing for the daemon to do, for the given reason.
    NoEffect(&'static str),
    /// An object with these fields, or an array of such objects.
    Object(Schema),
    /// An object whose keys the user chooses. Each value is an `Object` with these fields.
    Map(Schema),
}

/// Returns an error message for each refused field in `document`. Values of the wrong type are left to the decoder.
#[must_use]
pub fn refusals(schema: Schema, document: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    check("", Handling::Object(schema), document, &mut messages);
    messages
}

/// Checks the field at the dotted `path` and everything inside it, and adds a message for each refused value.
fn check(path: &str, handling: Handling, value: &Value, messages: &mut Vec<String>) {
    if is_zero(value) || messages.len() >= REFUSED_FIELDS_MAX {
        return;
    }
    let remedy = match (handling, value) {
        (Handling::Applied | Handling::NoEffect(_), _) => return,
        (Handling::Refused, _) => "Shoal does not support this field; leave it out".to_owned(),
        (_, Value::Array(elements)) => {
            for element in elements {
                check(path, handling, element, messages);
            }
            return;
        }
        (Handling::Object(schema), _) => {
            let Some(members) = value.as_object() else { return };
            for (key, member) in members {
                if let Some((name, handling)) = schema.iter().find(|(name, _)| name.eq_ignore_ascii_case(key)) {
                    let member_path = format!("{path}.{name}");
                    check(member_path.trim_start_matches('.'), *handling, member, messages);
                }
            }
            return;
        }
        (Handling::Map(schema), _) => {
            let Some(members) = value.as_object() else { return };
            for (key, member) in members {
                let member_path = format!("{path}.{}", printable(key));
                check(&member_path, Handling::Object(schema), member, messages);
            }
            return;
        }
        (Handling::AppliedOnly(values) | Handling::RefusedExcept(values), _) => {
            if values.iter().any(|accepted| value == accepted) {
                return;
            }
            format!("Shoal supports only {}", values.join(", "))
        }
    };
    let text = match value.as_str() {
        Some(unquoted) => printable(unquoted),
        None => printable(&value.to_string()),
    };
    messages.push(format!(
        "{}invalid value '{text}' for {path}: {remedy}",
        dockerd_prefix(path, &text)
    ));
}

/// Returns the start of the message for a value that dockerd refuses too: dockerd's own text.
fn dockerd_prefix(path: &str, value: &str) -> String {
    let unsupported = |what| format!("invalid option: QoS maximum {what} configuration is not supported on linux: ");
    match path {
        "HostConfig.Runtime" => format!("unknown or invalid runtime name: {value}: "),
        "HostConfig.Isolation" => format!("invalid isolation ({value}): linux only supports 'default': "),
        "HostConfig.IOMaximumBandwidth" => unsupported("bandwidth"),
        "HostConfig.IOMaximumIOps" => unsupported("IOPs"),
        _ => String::new(),
    }
}

/// Whether `value` is Go's zero value for its type, or an empty collection.
fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(elements) => elements.is_empty(),
        Value::Object(members) => members.is_empty(),
    }
}

/// Shortens client input and replaces its control characters, for use in an error message.
fn printable(text: &str) -> String {
    text.chars()
        .take(REFUSED_VALUE_CHARS_MAX)
        .map(|char| if char.is_control() { '?' } else { char })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_match_in_any_case_and_unknown_keys_are_ignored() {
        let request = json!({ "Colour": 1, "hostconfig": { "CPUCOUNT": 2, "CpuCount": 0, "Colour": 1 } });
        assert_eq!(
            refusals(CONTAINER_CREATE, &request),
            ["invalid value '2' for HostConfig.CpuCount: Shoal does not support this field; leave it out"]
        );
    }

    #[test]
    fn messages_are_bounded_and_printable() {
        let options = vec![format!("\n{}", "x".repeat(1000)); 100];
        let messages = refusals(CONTAINER_CREATE, &json!({ "HostConfig": { "UsernsMode": options } }));
        assert_eq!(messages.len(), REFUSED_FIELDS_MAX);
        assert!(
            messages[0].len() < 400 && messages[0].contains("'?xxx"),
            "{}",
            messages[0]
        );
    }
}
