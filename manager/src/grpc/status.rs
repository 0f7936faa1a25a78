//! Converts errors to gRPC statuses and their messages.

use shoal_proto::model::{ControlError, ControlErrorKind, NodeId};
use tonic::Status;

pub(super) fn parse_node(text: &str) -> Result<NodeId, Status> {
    text.parse()
        .map_err(|error| Status::invalid_argument(format!("node id: {error}")))
}

/// Converts a control plane error to a gRPC status.
pub(super) fn to_status(error: ControlError) -> Status {
    match error.kind {
        ControlErrorKind::Invalid => Status::invalid_argument(error.message),
        ControlErrorKind::NotFound | ControlErrorKind::Ambiguous => Status::not_found(error.message),
        ControlErrorKind::Conflict => Status::already_exists(error.message),
        ControlErrorKind::FailedPrecondition => Status::failed_precondition(error.message),
        ControlErrorKind::Forbidden => Status::permission_denied(error.message),
        ControlErrorKind::Unimplemented => Status::unimplemented(error.message),
        ControlErrorKind::OutOfSequence => Status::aborted(error.message),
        ControlErrorKind::Unavailable => Status::unavailable(error.message),
        ControlErrorKind::Internal => Status::internal(error.message),
    }
}
