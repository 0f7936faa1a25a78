//! The `Control` service, which handles API requests that other managers forward to the leader.

use prost::Message as _;
use shoal_proto::codec::{CodecError, decode, encode};
use shoal_proto::grpc::control_response::Outcome;
use shoal_proto::grpc::control_server::Control;
use shoal_proto::grpc::{ControlCall, ControlResponse};
use shoal_proto::model::{ControlError, ControlErrorKind, ControlReply, ControlRequest};
use tonic::{Request, Response, Status, async_trait};

use super::{Services, not_leader};
use crate::limits::MESSAGE_BYTES;

#[async_trait]
impl Control for Services {
    async fn call(&self, request: Request<ControlCall>) -> Result<Response<ControlResponse>, Status> {
        self.authorize_manager(&request).await?;
        let call = request.into_inner();
        let control_request: ControlRequest = decode(&call.request).map_err(|error| {
            Status::invalid_argument(format!(
                "cannot decode the request, which may be from a different Shoal version: {error}"
            ))
        })?;
        let invalid_actor = |error: CodecError| Status::invalid_argument(format!("cannot decode the caller: {error}"));
        let actor = if call.actor.is_empty() {
            None
        } else {
            Some(decode(&call.actor).map_err(invalid_actor)?)
        };
        // A forwarded call is served here or rejected, so that it cannot circle between managers. Any other call may
        // still be forwarded to the leader.
        let outcome = if call.forwarded {
            let view = self.manager.view();
            if !view.is_leader() {
                return Err(not_leader(view.leader_address()));
            }
            let outcome = self.manager.call_locally(control_request, actor).await;
            if outcome.is_err() && self.manager.mailbox().has_stopped() {
                // Another manager will soon be the leader, so the caller can retry.
                return Err(Status::unavailable("this manager has stopped"));
            }
            outcome
        } else {
            self.manager.call_as(actor.as_ref(), control_request).await
        };
        let answer = encode_reply(outcome).map_err(|_| Status::internal("failed to encode the reply"))?;
        Ok(Response::new(answer))
    }
}

fn encode_reply(outcome: Result<(ControlReply, u64), ControlError>) -> Result<ControlResponse, CodecError> {
    let answer = match outcome {
        Ok((reply, index)) => ControlResponse {
            outcome: Some(Outcome::Reply(encode(&reply)?.into())),
            index,
        },
        Err(error) => ControlResponse {
            outcome: Some(Outcome::Refusal(encode(&error)?.into())),
            index: 0,
        },
    };
    if answer.encoded_len() <= MESSAGE_BYTES {
        return Ok(answer);
    }
    // The transport would reject this reply, and the caller would treat it as lost and retry repeatedly.
    let text = "the reply is too large to forward between managers: send the request to the leader, or narrow it with --filter";
    encode_reply(Err(ControlError::new(ControlErrorKind::Invalid, text)))
}
