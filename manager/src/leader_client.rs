//! Forwards calls from a follower to the leader, over a channel that is reused while the leader stays the same.
//!
//! Every forwarded call is marked as such, so it is never forwarded again.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use shoal_proto::codec::{CodecError, decode, encode};
use shoal_proto::grpc::certificate_authority_client::CertificateAuthorityClient;
use shoal_proto::grpc::control_client::ControlClient;
use shoal_proto::grpc::control_response::Outcome;
use shoal_proto::grpc::logs_client::LogsClient;
use shoal_proto::grpc::raft_client::RaftClient;
use shoal_proto::grpc::{
    ControlCall, IssueReply, IssueRequest, JoinReply, JoinRequest, LeaveReply, LeaveRequest, LogsWantedOfNode,
};
use shoal_proto::model::{Actor, ControlError, ControlReply, ControlRequest};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::limits::MESSAGE_BYTES;
use crate::tls::{ConnectError, ManagerConnector};

/// The metadata key that marks a forwarded call. The receiver must serve or reject it, and never forward it again.
pub(crate) const FORWARDED: &str = "shoal-forwarded";

/// The metadata key under which a follower's rejection carries the leader's host:port, if known.
pub(crate) const LEADER: &str = "shoal-leader";

/// Forwards calls to the leader.
#[derive(Debug)]
pub(crate) struct LeaderClient {
    connector: ManagerConnector,
    /// The last leader's address and a channel to it.
    channel: Mutex<Option<(String, Channel)>>,
}

/// A forwarded call did not produce a reply from the leader.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForwardError {
    /// The call was never sent, so it can be retried.
    #[error("failed to connect to the leader")]
    Unreachable(#[source] ConnectError),
    /// The receiver is not the leader. The call had no effect.
    #[error("the manager at {0} is not the leader")]
    NotLeader(String),
    /// The call was sent, and it is unknown whether it took effect.
    #[error("no reply from the leader at {address}")]
    Lost {
        /// host:port.
        address: String,
        #[source]
        source: Box<Status>,
    },
    /// A message could not be encoded or decoded, usually because the leader runs a different version.
    #[error("failed to encode the request or decode the leader's reply")]
    Codec(#[from] CodecError),
}

impl LeaderClient {
    pub(crate) fn new(connector: ManagerConnector) -> Self {
        Self {
            connector,
            channel: Mutex::new(None),
        }
    }

    /// Forwards a control API request. The outer error means that no reply arrived. The inner result is the leader's
    /// reply with its log index, or the leader's refusal.
    pub(crate) async fn call(
        &self,
        address: &str,
        request: &ControlRequest,
        actor: Option<&Actor>,
        deadline: Duration,
    ) -> Result<Result<(ControlReply, u64), ControlError>, ForwardError> {
        // An empty field means that the request has no actor.
        let actor = actor.map(encode).transpose()?.unwrap_or_default().into();
        let call = ControlCall {
            request: encode(request)?.into(),
            forwarded: true,
            actor,
        };
        let mut client = ControlClient::new(self.channel(address).await?)
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
        let response = client
            .call(forwarded_request(call, deadline))
            .await
            .map_err(|status| self.forward_error(address, status))?;
        let response = response.into_inner();
        match response.outcome {
            Some(Outcome::Reply(bytes)) => Ok(Ok((decode(&bytes)?, response.index))),
            Some(Outcome::Refusal(bytes)) => Ok(Err(decode(&bytes)?)),
            None => Err(self.forward_error(address, Status::internal("the reply is empty"))),
        }
    }

    /// Forwards a node's certificate request.
    pub(crate) async fn issue(
        &self,
        address: &str,
        request: IssueRequest,
        deadline: Duration,
    ) -> Result<IssueReply, Status> {
        let channel = self.channel(address).await.map_err(unavailable)?;
        let mut client = CertificateAuthorityClient::new(channel);
        let issued = client
            .issue(forwarded_request(request, deadline))
            .await
            .map_err(|status| self.map_unauthenticated(status))?;
        Ok(issued.into_inner())
    }

    /// Forwards a manager's request to join the Raft group.
    pub(crate) async fn join(
        &self,
        address: &str,
        request: JoinRequest,
        deadline: Duration,
    ) -> Result<JoinReply, Status> {
        let channel = self.channel(address).await.map_err(unavailable)?;
        let joined = RaftClient::new(channel)
            .join(forwarded_request(request, deadline))
            .await;
        Ok(joined.map_err(|status| self.map_unauthenticated(status))?.into_inner())
    }

    /// Forwards a request to remove a manager from the Raft group.
    pub(crate) async fn leave(
        &self,
        address: &str,
        request: LeaveRequest,
        deadline: Duration,
    ) -> Result<LeaveReply, Status> {
        let channel = self.channel(address).await.map_err(unavailable)?;
        let left = RaftClient::new(channel)
            .leave(forwarded_request(request, deadline))
            .await;
        Ok(left.map_err(|status| self.map_unauthenticated(status))?.into_inner())
    }

    /// Asks the leader to send a log request to a node.
    pub(crate) async fn request_logs(
        &self,
        address: &str,
        request: LogsWantedOfNode,
        deadline: Duration,
    ) -> Result<(), Status> {
        let channel = self.channel(address).await.map_err(unavailable)?;
        let wanted = LogsClient::new(channel)
            .want(forwarded_request(request, deadline))
            .await;
        wanted.map_err(|status| self.map_unauthenticated(status))?;
        Ok(())
    }

    async fn channel(&self, address: &str) -> Result<Channel, ForwardError> {
        {
            let cached = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some((cached_address, channel)) = &*cached
                && cached_address == address
            {
                return Ok(channel.clone());
            }
        }
        let channel = self
            .connector
            .connect(address)
            .await
            .map_err(ForwardError::Unreachable)?;
        *self.channel.lock().unwrap_or_else(PoisonError::into_inner) = Some((address.to_owned(), channel.clone()));
        Ok(channel)
    }

    /// Maps `Unauthenticated` to a retryable error. The leader rejects a manager whose certificate expired while it was
    /// offline until it has renewed, which the original caller cannot fix. The channel is dropped, because a connection
    /// keeps the certificate that it was opened with.
    fn map_unauthenticated(&self, status: Status) -> Status {
        if status.code() != Code::Unauthenticated {
            return status;
        }
        *self.channel.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Status::unavailable("this manager is waiting for its certificate to be renewed; try again")
    }

    /// Drops the channel, which may be the cause of the failure, and classifies whether the call may have taken effect.
    fn forward_error(&self, address: &str, status: Status) -> ForwardError {
        *self.channel.lock().unwrap_or_else(PoisonError::into_inner) = None;
        match status.code() {
            Code::FailedPrecondition => ForwardError::NotLeader(address.to_owned()),
            _ => ForwardError::Lost {
                address: address.to_owned(),
                source: Box::new(status),
            },
        }
    }
}

fn forwarded_request<T>(message: T, deadline: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(deadline);
    request
        .metadata_mut()
        .insert(FORWARDED, MetadataValue::from_static("1"));
    request
}

fn unavailable(error: ForwardError) -> Status {
    let mut status = Status::unavailable("the leader could not be reached; try again");
    status.set_source(std::sync::Arc::new(error));
    status
}
