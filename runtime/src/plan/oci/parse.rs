//! Parses `config.json` and process files with `oci-spec`, including the valid ones that it rejects.
//!
//! `oci-spec` ignores unknown keys, as the specification requires. It also fills in missing required fields: the
//! version, the root's path, a device's path and a mapping's size are then empty and refused by the plan, while a missing
//! user, UID, GID, device number or rlimit is zero, as in runc.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::capability::CapabilitySet;

/// Parses a `Spec` or a `Process`. Unknown capabilities are dropped with a warning, as the specification asks.
pub(crate) fn parse<T: DeserializeOwned>(json: &[u8], warnings: &mut Vec<String>) -> serde_json::Result<T> {
    let first_error = match serde_json::from_slice(json) {
        Ok(parsed) => return Ok(parsed),
        Err(error) => error,
    };
    let original: Value = serde_json::from_slice(json)?;
    let mut document = original.clone();
    // A `Spec` has its process under this key. A process file is the process itself.
    match document.get_mut("process") {
        Some(process) => adapt(process, warnings),
        None => adapt(&mut document, warnings),
    }
    if document == original {
        // Nothing was rewritten, so parsing would fail again. Report the first error, which has a line number.
        return Err(first_error);
    }
    serde_json::from_value(document)
}

/// Rewrites the parts of a process that the specification allows and `oci-spec` rejects.
fn adapt(process: &mut Value, warnings: &mut Vec<String>) {
    // `user` is optional. Only a process has `cwd`, so no other kind of document gets a user here.
    if let Some(fields) = process.as_object_mut()
        && fields.contains_key("cwd")
    {
        fields
            .entry("user")
            .or_insert_with(|| Value::Object(serde_json::Map::new()));
    }
    if let Some(Value::Object(sets)) = process.get_mut("capabilities") {
        for set in sets.values_mut().filter_map(Value::as_array_mut) {
            drop_unknown_capabilities(set, warnings);
        }
    }
    if let Some(Value::Array(flags)) = process.pointer_mut("/scheduler/flags") {
        // `oci-spec` spells two flags differently.
        for flag in flags {
            match flag.as_str() {
                Some("SCHED_FLAG_RESET_ON_FORK") => *flag = "SCHED_RESET_ON_FORK".into(),
                Some("SCHED_FLAG_DL_OVERRUN") => *flag = "SCHED_FLAG_D_L_OVERRUN".into(),
                _ => {}
            }
        }
    }
    if let Some(Value::Object(affinity)) = process.get_mut("execCPUAffinity") {
        // An empty list of CPUs means that the field is unset.
        affinity.retain(|_, cpus| cpus != "");
    }
}

fn drop_unknown_capabilities(set: &mut Vec<Value>, warnings: &mut Vec<String>) {
    let is_unknown = |name: &Value| name.as_str().is_some_and(|name| CapabilitySet::parse(name).is_err());
    for name in set.iter().filter(|name| is_unknown(name)) {
        warnings.push(format!("ignoring unknown capability {name}"));
    }
    set.retain(|name| !is_unknown(name));
}
