//! Removals that are made again because their answer was lost.

use shoal_proto::model::{ControlReply, ControlRequest};

use super::lookup::find_volume;
use super::{find_network, find_node, find_payload, find_service};
use crate::store::Tables;

/// What is answered when a removal is done; `None`: the request is for something else.
#[must_use]
pub fn removed(request: &ControlRequest) -> Option<ControlReply> {
    match request {
        ControlRequest::RemoveService { .. } => Some(ControlReply::ServiceRemoved { warnings: Vec::new() }),
        ControlRequest::RemoveNode { .. }
        | ControlRequest::RemoveNetwork { .. }
        | ControlRequest::RemoveVolume { .. }
        | ControlRequest::RemovePayload { .. } => Some(ControlReply::Done),
        _ => None,
    }
}

/// Whether the request removes something that is there.
#[must_use]
pub fn has_to_remove(tables: &Tables, request: &ControlRequest) -> bool {
    match request {
        ControlRequest::RemoveService { reference } => find_service(tables, reference).is_ok(),
        ControlRequest::RemoveNode { reference, .. } => find_node(tables, reference).is_ok(),
        ControlRequest::RemoveNetwork { reference } => find_network(tables, reference).is_ok(),
        ControlRequest::RemovePayload { kind, reference } => find_payload(tables, *kind, reference).is_ok(),
        ControlRequest::RemoveVolume { reference, .. } => find_volume(tables, reference).is_ok(),
        _ => false,
    }
}
