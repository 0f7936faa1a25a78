//! Combines the parts of a project: included files, and the services of the active profiles.

use serde_json::Value;

use super::DECLARATIONS;
use crate::error::StackError;

/// Returns a single value or the elements of a list, as text.
pub(crate) fn texts(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(elements) => elements.iter().flat_map(texts).collect(),
        Value::String(text) => vec![text.clone()],
        other => vec![other.to_string()],
    }
}

/// Removes a key from a mapping, and returns its value.
pub(crate) fn take(mapping: &mut Value, key: &str) -> Value {
    mapping.as_object_mut().and_then(|entries| entries.shift_remove(key)).unwrap_or_default()
}

/// Adds the objects of an included project. The same file may be included along several paths.
pub(crate) fn include(document: &mut Value, included: &Value) -> Result<(), StackError> {
    for section in DECLARATIONS.into_iter().chain(["services"]) {
        for (name, object) in included[section].as_object().into_iter().flatten() {
            if document[section].get(name).is_some_and(|known| known != object) {
                let reason = "an included file defines it differently: rename one, or change it in an override file";
                return Err(StackError::at(format!("{section}.{name}"), reason));
            }
            if !document[section].is_object() {
                document[section] = Value::Null;
            }
            document[section][name] = object.clone();
        }
    }
    Ok(())
}

/// Removes the services that have only inactive profiles, and returns their keys.
pub(crate) fn select_profiles(document: &mut Value, active: &[String]) -> Vec<String> {
    let mut inactive = Vec::new();
    if let Some(Value::Object(services)) = document.get_mut("services") {
        services.retain(|name, service| {
            let profiles = texts(&take(service, "profiles"));
            let is_active =
                profiles.is_empty() || active.iter().any(|profile| profile == "*" || profiles.contains(profile));
            inactive.extend((!is_active).then(|| name.clone()));
            is_active
        });
    }
    inactive
}
