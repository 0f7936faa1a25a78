//! Turns `network_mode`, `pid` and `ipc` into the container label `shoal.namespaces`.

use serde_json::{Map, Value};
use shoal_syntax::label::NAMESPACES;

use super::set_label;
use crate::error::StackError;
use crate::schema::STANDALONE;
use crate::service_name;

/// Returns the service whose namespace a value of `key` names, if it names one.
pub(super) fn owner(keys: &Map<String, Value>, name: &str, key: &str) -> Result<Option<String>, StackError> {
    let value = keys[name][key].as_str().unwrap_or_default();
    let (found, fix) = match value.split_once(':') {
        Some(("service", other)) => (keys.keys().find(|known| *known == other), "add it or its --profile"),
        Some(("container", other)) => {
            let named = keys.iter().find(|(_, known)| known["container_name"] == other);
            (
                named.map(|(known, _)| known),
                "write service:NAME, or give a service this container_name",
            )
        }
        _ => return Ok(None),
    };
    let missing = || {
        StackError::at(
            format!("services.{name}.{key}"),
            format!("{value:?} is not among the active services: {fix}"),
        )
    };
    found.cloned().map(Some).ok_or_else(missing)
}

/// Labels the service `name`, and makes it depend on the services that it joins. Returns those.
pub(super) fn join(
    service: &mut Value,
    keys: &mut Map<String, Value>,
    name: &str,
    stack: &str,
) -> Result<Vec<String>, StackError> {
    let mut entries = Vec::new();
    let mut owners = Vec::new();
    for (key, kind) in [("network_mode", "network"), ("pid", "pid"), ("ipc", "ipc")] {
        if let Some(owner) = owner(keys, name, key)? {
            entries.push(format!("{kind}=service:{}", service_name(stack, &owner)));
            add_dependency(&mut keys[name]["depends_on"], &owner);
            owners.push(owner);
            continue;
        }
        match (kind, &keys[name][key]) {
            ("network", _) | (_, Value::Null) => {}
            (_, value) if value == "host" => entries.push(format!("{kind}=host")),
            // A service's IPC namespace can always be joined.
            (_, value) if value == "" || value == "private" || (kind == "ipc" && value == "shareable") => {}
            (_, value) => {
                let reason = format!("a service cannot have {value}: use host or service:NAME; otherwise {STANDALONE}");
                return Err(StackError::at(format!("services.{name}.{key}"), reason));
            }
        }
    }
    if !entries.is_empty() {
        set_label(&mut service["labels"], NAMESPACES, &entries.join(","));
    }
    Ok(owners)
}

/// Keeps the condition that the file gives.
fn add_dependency(depends_on: &mut Value, owner: &str) {
    match depends_on {
        Value::Null => *depends_on = vec![owner].into(),
        Value::Array(names) => names.push(owner.into()),
        Value::Object(conditions) => drop(conditions.entry(owner).or_insert(Value::Null)),
        // It is reported when the dependencies are read.
        _ => {}
    }
}
