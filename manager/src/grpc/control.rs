//! `Control`: what the doors of one manager ask of the leader.

use prost::Message as _;
use shoal_proto::codec::{CodecError, decode, encode};
use shoal_proto::grpc::control_answer::Outcome;
use shoal_proto::grpc::control_server::Control;
use shoal_proto::grpc::{ControlAnswer, ControlCall};
use shoal_proto::model::{ControlError, ControlErrorKind, ControlReply, ControlRequest};
use tonic::{Request, Response, Status, async_trait};

use super::{Services, not_leader};
use crate::limits::MESSAGE_BYTES;

#[async_trait]
impl Control for Services {
    async fn call(&self, request: Request<ControlCall>) -> Result<Response<ControlAnswer>, Status> {
        self.standing_manager(&request).await?;
        let call = request.into_inner();
        let asked: ControlRequest = decode(&call.request)
            .map_err(|error| Status::invalid_argument(format!("the request is of another version: {error}")))?;
        let outcome = if call.forwarded {
            let view = self.manager.view();
            if !view.is_leader() {
                return Err(not_leader(view.leader_address()));
            }
            let outcome = self.manager.call_here(asked).await;
            if outcome.is_err() && self.manager.mailbox().has_stopped() {
                // Another leads soon, and may be asked.
                return Err(Status::unavailable("this manager has stopped"));
            }
            outcome
        } else {
            self.manager.call(asked).await
        };
        let answer = written(outcome).map_err(|_| Status::internal("the answer could not be written"))?;
        Ok(Response::new(answer))
    }
}

fn written(outcome: Result<(ControlReply, u64), ControlError>) -> Result<ControlAnswer, CodecError> {
    let answer = match outcome {
        Ok((reply, index)) => ControlAnswer { outcome: Some(Outcome::Reply(encode(&reply)?.into())), index },
        Err(refusal) => ControlAnswer { outcome: Some(Outcome::Refusal(encode(&refusal)?.into())), index: 0 },
    };
    if answer.encoded_len() <= MESSAGE_BYTES {
        return Ok(answer);
    }
    // Refused by the transport, it would count as lost and be asked for again and again.
    let text = "the answer is too large to be carried between managers: ask the leader, or narrow it with --filter";
    written(Err(ControlError::new(ControlErrorKind::Invalid, text)))
}
