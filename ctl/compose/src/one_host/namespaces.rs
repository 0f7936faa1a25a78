//! Turns `network_mode`, `pid` and `ipc` into the container label `shoal.namespaces`.
//!
//! Each of these keys can name another service, the *owner*, whose namespace the service joins.
//!
//! `convert` has already taken these keys out of the services, along with `container_name` and `depends_on`.
//! The argument `late_keys` holds them, as `late_keys[SERVICE][KEY]`.

use serde_json::{Map, Value};
use shoal_syntax::label::NAMESPACES;

use super::set_label;
use crate::error::StackError;
use crate::schema::STANDALONE;
use crate::service_name;

/// Returns the owner that the service `name` names under `key`, or `None` if the value is neither `service:NAME` nor
/// `container:NAME`. Fails if the owner is not an active service.
pub(super) fn owner(late_keys: &Map<String, Value>, name: &str, key: &str) -> Result<Option<String>, StackError> {
    let value = late_keys[name][key].as_str().unwrap_or_default();
    let missing = |fix: &str| {
        let reason = format!("{value:?} is not among the active services: {fix}");
        StackError::at(format!("services.{name}.{key}"), reason)
    };
    match value.split_once(':') {
        Some(("service", owner)) if late_keys.contains_key(owner) => Ok(Some(owner.to_owned())),
        Some(("service", _)) => Err(missing("add it or its --profile")),
        Some(("container", container)) => {
            match late_keys.iter().find(|(_, keys)| keys["container_name"] == container) {
                Some((owner, _)) => Ok(Some(owner.clone())),
                None => Err(missing("write service:NAME, or give a service this container_name")),
            }
        }
        _ => Ok(None),
    }
}

/// Labels the service `name` with its namespaces, and makes it depend on their owners. Returns the owners.
pub(super) fn join(
    service: &mut Value,
    late_keys: &mut Map<String, Value>,
    name: &str,
    stack: &str,
) -> Result<Vec<String>, StackError> {
    let mut entries = Vec::new();
    let mut owners = Vec::new();
    for (key, kind) in [("network_mode", "network"), ("pid", "pid"), ("ipc", "ipc")] {
        if let Some(owner) = owner(late_keys, name, key)? {
            entries.push(format!("{kind}=service:{}", service_name(stack, &owner)));
            add_dependency(&mut late_keys[name]["depends_on"], &owner);
            owners.push(owner);
            continue;
        }
        // The other values of `network_mode` name networks, which the parent module handles.
        if kind == "network" {
            continue;
        }
        let value = &late_keys[name][key];
        if value == "host" {
            entries.push(format!("{kind}=host"));
        } else if !is_own_namespace(kind, value) {
            let reason = format!("a service cannot have {value}: use host or service:NAME; otherwise {STANDALONE}");
            return Err(StackError::at(format!("services.{name}.{key}"), reason));
        }
    }
    if !entries.is_empty() {
        set_label(&mut service["labels"], NAMESPACES, &entries.join(","));
    }
    Ok(owners)
}

/// Returns whether the value asks for the default, which is a namespace of the task's own.
fn is_own_namespace(kind: &str, value: &Value) -> bool {
    // A service's IPC namespace can always be joined.
    let is_shareable = kind == "ipc" && value == "shareable";
    value.is_null() || value == "" || value == "private" || is_shareable
}

/// Adds the owner to `depends_on`, in whichever form that has. A condition that the file gives for it stays.
fn add_dependency(depends_on: &mut Value, owner: &str) {
    match depends_on {
        Value::Null => *depends_on = vec![owner].into(),
        Value::Array(names) => names.push(owner.into()),
        Value::Object(conditions) => {
            conditions.entry(owner).or_insert(Value::Null);
        }
        // The invalid value is reported when the dependencies are read.
        _ => {}
    }
}
