//! Classifies the outcome of one attempt at a request, which decides whether it is retried.

use shoal_proto::model::{ControlError, ControlErrorKind};
use tonic::{Code, Status};

use crate::leader_client::ForwardError;

/// The outcome of one attempt at a request.
pub(super) enum Attempt<T> {
    Completed(Result<T, ControlError>),
    /// The request had no effect and can be retried.
    NotApplied(ControlError),
    /// The request may have taken effect.
    Lost(ControlError),
}

/// The error of a request after all attempts.
pub(super) struct RequestFailure {
    pub(super) error: ControlError,
    /// An earlier attempt may have taken effect.
    pub(super) lost: bool,
}

/// Classifies a control plane's reply.
pub(super) fn local_attempt<T>(result: Result<T, ControlError>) -> Attempt<T> {
    match result {
        // This manager lost leadership, and the next leader may still commit the request.
        Err(error) if error.kind == ControlErrorKind::Unavailable => Attempt::Lost(error),
        result => Attempt::Completed(result),
    }
}

/// Classifies a forwarded control request. The outer error means that no reply arrived, and the inner result is the
/// leader's reply.
pub(super) fn forwarded_attempt<T>(result: Result<Result<T, ControlError>, ForwardError>) -> Attempt<T> {
    match result {
        Ok(result) => local_attempt(result),
        Err(ForwardError::Unreachable(_) | ForwardError::NotLeader(_)) => {
            Attempt::NotApplied(ControlError::no_leader())
        }
        Err(ForwardError::Lost { .. }) => Attempt::Lost(ControlError::no_leader()),
        Err(error @ ForwardError::Codec(_)) => {
            let text = format!("{error}: the leader runs a different Shoal version");
            Attempt::Completed(Err(ControlError::new(ControlErrorKind::Internal, text)))
        }
    }
}

/// Classifies the failure of a forwarded request to remove a Raft member.
pub(super) fn leave_attempt<T>(status: &Status) -> Attempt<T> {
    let error = |kind| ControlError::new(kind, status.message());
    match status.code() {
        Code::Unavailable | Code::Cancelled | Code::Unknown => Attempt::Lost(ControlError::no_leader()),
        // The receiver is not the leader, and has named the manager that is.
        Code::FailedPrecondition if status.metadata().contains_key(crate::leader_client::LEADER) => {
            Attempt::NotApplied(ControlError::no_leader())
        }
        Code::FailedPrecondition => Attempt::Completed(Err(error(ControlErrorKind::FailedPrecondition))),
        Code::NotFound => Attempt::Completed(Err(error(ControlErrorKind::NotFound))),
        Code::InvalidArgument => Attempt::Completed(Err(error(ControlErrorKind::Invalid))),
        _ => Attempt::Completed(Err(error(ControlErrorKind::Internal))),
    }
}

impl RequestFailure {
    pub(super) fn into_error(self) -> ControlError {
        let Self { mut error, lost } = self;
        if lost {
            error.message.push_str(
                " (an earlier attempt of this request was lost with its leader and may have taken effect: check before \
                 retrying)",
            );
        }
        error
    }
}

pub(super) fn unavailable(text: &str) -> ControlError {
    ControlError::new(ControlErrorKind::Unavailable, text)
}
