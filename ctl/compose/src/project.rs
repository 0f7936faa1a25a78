//! Combines the parts of a project: included files, and the services of the active profiles.

use serde_json::Value;

use super::DECLARATIONS;
use super::merge::merge_projects;
use super::scope::Dialect;
use crate::error::StackError;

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

pub fn services(document: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    document
        .get_mut("services")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten()
}

/// Adds the objects of an included project. The same file may be included along several paths. In a project, an
/// object that `document` already has is merged over the included one.
pub fn include(document: &mut Value, included: &Value, dialect: Dialect) -> Result<(), StackError> {
    for section in DECLARATIONS.into_iter().chain(["services"]) {
        for (name, object) in included[section].as_object().into_iter().flatten() {
            if let Some(known) = document[section].get(name).filter(|known| *known != object) {
                if dialect == Dialect::Project {
                    document[section][name] = merge_projects(object.clone(), known.clone());
                    continue;
                }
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
pub fn select_profiles(document: &mut Value, active: &[String]) -> Vec<String> {
    let mut inactive = Vec::new();
    if let Some(Value::Object(services)) = document.get_mut("services") {
        services.retain(|name, service| {
            let profiles = texts(&take(service, "profiles"));
            let is_active = profiles.is_empty()
                || active
                    .iter()
                    .any(|profile| profile == "*" || profiles.contains(profile));
            inactive.extend((!is_active).then(|| name.clone()));
            is_active
        });
    }
    inactive
}
