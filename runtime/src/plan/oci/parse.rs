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
    serde_json::from_slice(json).or_else(|error| {
        let original: Value = serde_json::from_slice(json)?;
        let mut document = original.clone();
        match document.get_mut("process") {
            Some(process) => adapt(process, warnings),
            None => adapt(&mut document, warnings),
        }
        // Only the first error has a line number.
        if document == original {
            Err(error)
        } else {
            serde_json::from_value(document)
        }
    })
}

fn adapt(process: &mut Value, warnings: &mut Vec<String>) {
    if let Some(fields) = process.as_object_mut().filter(|fields| fields.contains_key("cwd")) {
        fields
            .entry("user")
            .or_insert_with(|| Value::Object(serde_json::Map::new()));
    }
    let sets = process.get_mut("capabilities").and_then(Value::as_object_mut);
    for set in sets
        .into_iter()
        .flat_map(|sets| sets.values_mut())
        .filter_map(Value::as_array_mut)
    {
        set.retain(|name| {
            let is_unknown = name.as_str().is_some_and(|name| CapabilitySet::parse(name).is_err());
            warnings.extend(is_unknown.then(|| format!("ignoring unknown capability {name}")));
            !is_unknown
        });
    }
    for flag in process
        .pointer_mut("/scheduler/flags")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        match flag.as_str() {
            Some("SCHED_FLAG_RESET_ON_FORK") => *flag = "SCHED_RESET_ON_FORK".into(),
            Some("SCHED_FLAG_DL_OVERRUN") => *flag = "SCHED_FLAG_D_L_OVERRUN".into(),
            _ => {}
        }
    }
    if let Some(affinity) = process.get_mut("execCPUAffinity").and_then(Value::as_object_mut) {
        affinity.retain(|_, cpus| cpus != "");
    }
}
