//! Adds details to the audit entry of the current API request: the name of the object that a control request changes,
//! and the names of the changed fields.

use shoal_api::Caller;
use shoal_manager::{ManagerHandle, Tables};
use shoal_proto::model::{ControlRequest, SecretOrConfigSpec};

use crate::convert::changed_fields;

/// Adds the details of a request that updates or removes an object, or runs a task. Other requests get none.
pub(super) async fn note(manager: &ManagerHandle, request: &ControlRequest) {
    let names_object = matches!(
        request,
        ControlRequest::UpdateCluster { .. }
            | ControlRequest::UpdateNode { .. }
            | ControlRequest::UpdateSecretOrConfig { .. }
            | ControlRequest::RemoveNode { .. }
            | ControlRequest::RemoveService { .. }
            | ControlRequest::RemoveNetwork { .. }
            | ControlRequest::RemoveSecretOrConfig { .. }
            | ControlRequest::RunTask { .. }
    );
    if names_object
        && let Some(tables) = manager.tables().await
        && let Some((object, fields)) = describe(&tables, request)
    {
        Caller::note(|entry| {
            // A prune removes several objects in one API request, so the name is appended.
            entry.object = format!("{} {object}", entry.object).trim_start().to_owned();
            entry.fields.extend(fields);
        });
    }
}

/// Returns the object's name and the changed fields. Returns `None` if the object is not found by its ID: the request's
/// own reference is then already a name, or as good as one.
fn describe(tables: &Tables, request: &ControlRequest) -> Option<(String, Vec<String>)> {
    let mut fields = Vec::new();
    let name = match request {
        ControlRequest::UpdateCluster { spec, rotation, .. } => {
            fields = changed_fields(&tables.cluster()?.spec, spec);
            fields.extend(
                changed_fields(&Default::default(), rotation)
                    .iter()
                    .map(|name| format!("rotation.{name}")),
            );
            "swarm"
        }
        ControlRequest::UpdateNode { node, spec, .. } => {
            let node = tables.node(*node)?;
            fields = changed_fields(&node.spec, spec);
            &node.description.hostname
        }
        ControlRequest::UpdateSecretOrConfig { kind, spec, .. } => {
            let stored = &tables.secret_or_config_named(*kind, &spec.name)?.spec;
            // The data is compared separately, because an update without data keeps the stored data.
            let [old, new] = [stored, spec].map(|spec| SecretOrConfigSpec {
                data: Default::default(),
                ..spec.clone()
            });
            fields = changed_fields(&old, &new);
            if !spec.data.is_empty() && spec.data != stored.data {
                fields.push("data".to_owned());
            }
            &stored.name
        }
        ControlRequest::RemoveNode { reference, .. } => {
            let id = reference.parse().ok()?;
            &tables.node(id)?.description.hostname
        }
        ControlRequest::RemoveService { reference } | ControlRequest::RunTask { reference, .. } => {
            let id = reference.parse().ok()?;
            &tables.service(id)?.spec.name
        }
        ControlRequest::RemoveNetwork { reference } => {
            let id = reference.parse().ok()?;
            &tables.network(id)?.spec.name
        }
        ControlRequest::RemoveSecretOrConfig { reference, .. } => {
            let id = reference.parse().ok()?;
            &tables.secret_or_config(id)?.spec.name
        }
        _ => return None,
    };
    Some((name.to_owned(), fields))
}
