//! Combines the parts of a project: included files, and the services of the active profiles.

use serde_json::Value;

use super::DECLARATIONS;
use super::document::{entries, take, texts};
use super::merge::merge_projects;
use super::scope::Dialect;
use crate::error::StackError;

/// Adds the services and declarations of an `included` file to `document`.
///
/// An object that both define identically is accepted, because the same file may be included along several paths. If
/// the definitions differ, a project merges that of `document` over the included one, and a stack fails.
pub fn include(document: &mut Value, included: &Value, dialect: Dialect) -> Result<(), StackError> {
    for section in DECLARATIONS.into_iter().chain(["services"]) {
        for (name, object) in entries(&included[section]) {
            if let Some(known) = document[section].get(name).filter(|known| *known != object) {
                if dialect == Dialect::Project {
                    document[section][name] = merge_projects(object.clone(), known.clone());
                    continue;
                }
                let reason = "an included file defines it differently: rename one, or change it in an override file";
                return Err(StackError::at(format!("{section}.{name}"), reason));
            }
            // Assigning by key turns null into a mapping, but would panic on a list or a single value.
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
            let is_selected = active
                .iter()
                .any(|profile| profile == "*" || profiles.contains(profile));
            let is_active = profiles.is_empty() || is_selected;
            if !is_active {
                inactive.push(name.clone());
            }
            is_active
        });
    }
    inactive
}
