//! Helpers for retrying a removal idempotently after its response was lost.

use shoal_proto::model::{ControlReply, ControlRequest};

use crate::lookup::{find_network, find_node_strictly, find_secret_or_config, find_service, find_volume};
use crate::store::Tables;

/// Returns the success reply for a removal request, or `None` for any other request.
#[must_use]
pub fn removal_reply(request: &ControlRequest) -> Option<ControlReply> {
    match request {
        ControlRequest::RemoveService { .. } => Some(ControlReply::ServiceRemoved { warnings: Vec::new() }),
        ControlRequest::RemoveNode { .. }
        | ControlRequest::RemoveNetwork { .. }
        | ControlRequest::RemoveVolume { .. }
        | ControlRequest::RemoveSecretOrConfig { .. } => Some(ControlReply::Done),
        _ => None,
    }
}

/// Returns whether the request is a removal whose target still exists.
#[must_use]
pub fn removal_target_exists(tables: &Tables, request: &ControlRequest) -> bool {
    match request {
        ControlRequest::RemoveService { reference } => find_service(tables, reference).is_ok(),
        ControlRequest::RemoveNode { reference, .. } => find_node_strictly(tables, reference).is_ok(),
        ControlRequest::RemoveNetwork { reference } => find_network(tables, reference).is_ok(),
        ControlRequest::RemoveSecretOrConfig { kind, reference } => {
            find_secret_or_config(tables, *kind, reference).is_ok()
        }
        ControlRequest::RemoveVolume { reference, .. } => find_volume(tables, reference).is_ok(),
        _ => false,
    }
}
