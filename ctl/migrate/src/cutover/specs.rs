//! Edits the specs of services and nodes, above all to stop a service in Docker and to undo that.
//!
//! Docker has no stopped state for a service. A stop sets its replicas to 0, and adds a constraint that no node meets.
//! It also stores the replicas in a label, so that the service alone says how to undo the stop. Specs are edited as
//! JSON, so that the fields of any version of Docker survive.

use serde_json::{Value, json};
use shoal_api::types::{Service, TaskSpec};
use shoal_client::Client;
use shoal_console::error::Error;

/// A placement constraint that no node meets. It stops even a global service in Docker, and keeps `docker service
/// scale` from starting a replicated one.
pub(super) const STOP_CONSTRAINT: &str = "node.id==moved-to-shoal";

/// The label that holds the original number of replicas of a service in Docker, from its stop until it is restored. Its
/// value is empty for a global service.
pub(super) const REPLICAS_LABEL: &str = "shoal-migration.replicas";

/// A change of a spec.
type Change<'a> = &'a dyn Fn(&mut Value);

/// Changes the current spec of a service.
pub(super) async fn edit_service(manager: &Client, service: &Service, change: Change<'_>) -> Result<(), Error> {
    edit(manager, &format!("/services/{}", service.id), None, change).await
}

/// Like [`edit_service`], but fails if the service has changed since it was read.
pub(super) async fn edit_unchanged_service(
    manager: &Client,
    service: &Service,
    change: Change<'_>,
) -> Result<(), Error> {
    let path = format!("/services/{}", service.id);
    edit(manager, &path, Some(service.version.index), change).await
}

/// Changes the current spec of a node.
pub(super) async fn edit_node(manager: &Client, id: &str, change: Change<'_>) -> Result<(), Error> {
    edit(manager, &format!("/nodes/{id}"), None, change).await
}

async fn edit(manager: &Client, path: &str, expected_version: Option<u64>, change: Change<'_>) -> Result<(), Error> {
    let mut object: Value = manager.get(path, "inspect a service or node").fetch().await?;
    let version = match expected_version {
        Some(index) => index.to_string(),
        None => object["Version"]["Index"].to_string(),
    };
    let spec = &mut object["Spec"];
    change(spec);
    let call = manager.post(format!("{path}/update"), "update a service or node");
    call.query("version", version).json(spec).done().await
}

pub(super) fn set_label(spec: &mut Value, key: &str, value: &str) {
    spec["Labels"][key] = json!(value);
}

pub(super) fn remove_label(spec: &mut Value, key: &str) {
    if let Some(labels) = spec["Labels"].as_object_mut() {
        labels.remove(key);
    }
}

pub(super) fn has_stop_constraint(spec: &TaskSpec) -> bool {
    let Some(placement) = &spec.placement else { return false };
    placement
        .constraints
        .iter()
        .any(|constraint| constraint == STOP_CONSTRAINT)
}

/// Returns the replicas in the spec, or `None` unless the service is a replicated one.
pub(super) fn replicas(service: &Service) -> Option<u64> {
    let mode = service.spec.mode.replicated.as_ref()?;
    Some(mode.replicas.unwrap_or(1))
}

/// Returns the replicas that a service had in Docker before the stop, or those that someone has scaled it to since.
pub(super) fn original_replicas(service: &Service) -> Option<u64> {
    let current = replicas(service)?;
    let is_scaled_since_stop = has_stop_constraint(&service.spec.task_template) && current > 0;
    if is_scaled_since_stop {
        return Some(current);
    }
    let stored = service
        .spec
        .labels
        .get(REPLICAS_LABEL)
        .and_then(|text| text.parse().ok());
    Some(stored.unwrap_or(current))
}

/// Stops a service: moves its number of replicas to [`REPLICAS_LABEL`], and adds [`STOP_CONSTRAINT`].
pub(super) fn stop_in_docker(spec: &mut Value) {
    let mut stored_replicas = String::new();
    if let Some(replicas) = spec.pointer_mut("/Mode/Replicated/Replicas") {
        stored_replicas = replicas.to_string();
        *replicas = json!(0);
    }
    set_label(spec, REPLICAS_LABEL, &stored_replicas);
    let constraints = &mut spec["TaskTemplate"]["Placement"]["Constraints"];
    let mut all = constraints.as_array().cloned().unwrap_or_default();
    all.push(json!(STOP_CONSTRAINT));
    *constraints = json!(all);
}

/// Lets Docker run the service again. `replicas` is `None` for a global service. [`REPLICAS_LABEL`] stays, until the
/// caller has restored the service completely.
pub(super) fn enable_in_docker(spec: &mut Value, replicas: Option<u64>) {
    if let Some(Value::Array(constraints)) = spec.pointer_mut("/TaskTemplate/Placement/Constraints") {
        constraints.retain(|constraint| constraint != STOP_CONSTRAINT);
    }
    if let Some(count) = replicas {
        spec["Mode"]["Replicated"]["Replicas"] = json!(count);
    }
}

/// Returns Docker's service as it was before the stop.
pub(super) fn original(stopped: &Service) -> Service {
    let mut service = stopped.clone();
    service.spec.labels.remove(REPLICAS_LABEL);
    if let Some(mode) = &mut service.spec.mode.replicated {
        mode.replicas = original_replicas(stopped);
    }
    if let Some(placement) = &mut service.spec.task_template.placement {
        placement.constraints.retain(|constraint| constraint != STOP_CONSTRAINT);
    }
    service
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_is_undone_from_the_service_alone() {
        let service = |spec: &Value| serde_json::from_value::<Service>(json!({"Spec": spec})).unwrap();
        for mode in [
            json!({"Replicated": {"Replicas": 3}}),
            json!({"Replicated": {"Replicas": 0}}),
            json!({"Global": {}}),
        ] {
            let template = json!({"Placement": {"Constraints": ["node.role==worker"]}, "NewField": 1});
            let before = json!({"Labels": {"a": "b"}, "Mode": mode, "TaskTemplate": template});
            let mut spec = before.clone();
            stop_in_docker(&mut spec);
            let stopped = service(&spec);
            assert!(has_stop_constraint(&stopped.spec.task_template) && replicas(&stopped).unwrap_or(0) == 0);
            assert_eq!(original(&stopped), service(&before));
            enable_in_docker(&mut spec, original_replicas(&stopped));
            remove_label(&mut spec, REPLICAS_LABEL);
            assert_eq!(spec, before);
        }
    }
}
