//! Requests admission to a swarm's Raft group, or the removal of a node that was not admitted.

use std::sync::Arc;
use std::time::Instant;

use shoal_proto::codec::{decode, encode};
use shoal_proto::format::FORMAT_VERSION;
use shoal_proto::grpc::control_client::ControlClient;
use shoal_proto::grpc::control_response::Outcome;
use shoal_proto::grpc::raft_client::RaftClient;
use shoal_proto::grpc::{ControlCall, JoinRequest};
use shoal_proto::model::{ControlError, ControlErrorKind, ControlRequest};
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Status};

use crate::config::ManagerConfig;
use crate::error::ManagerError;
use crate::limits::{JOIN_RETRY, JOIN_TIMEOUT, REQUEST_TIMEOUT};
use crate::tls::ManagerConnector;

/// Tries each of `remotes` in turn, retrying for a while, and returns this manager's Raft ID.
pub(super) async fn request_join(
    config: &ManagerConfig,
    advertise: &str,
    remotes: &[String],
) -> Result<u64, ManagerError> {
    let connector = ManagerConnector::new(&config.tls.client);
    let until = Instant::now() + JOIN_TIMEOUT;
    loop {
        let mut last_error = Status::unavailable("no manager address is known");
        for remote in remotes {
            match try_to_join(&connector, remote, config, advertise).await {
                Ok(raft_id) => return Ok(raft_id),
                Err(status) => last_error = status,
            }
        }
        let is_transient = matches!(
            last_error.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled
        );
        if !is_transient || Instant::now() >= until {
            let kind = if is_transient {
                ControlErrorKind::Unavailable
            } else {
                ControlErrorKind::FailedPrecondition
            };
            return Err(ManagerError::Join {
                remotes: remotes.join(", "),
                source: ControlError::new(kind, last_error.message()),
            });
        }
        sleep(JOIN_RETRY).await;
    }
}

async fn try_to_join(
    connector: &ManagerConnector,
    remote: &str,
    config: &ManagerConfig,
    advertise: &str,
) -> Result<u64, Status> {
    let channel = connector.connect(remote).await.map_err(|error| {
        let mut status = Status::unavailable(error.to_string());
        status.set_source(Arc::new(error));
        status
    })?;
    let mut request = Request::new(JoinRequest {
        node_id: config.node.to_string(),
        address: advertise.to_owned(),
        format_version: FORMAT_VERSION,
    });
    request.set_timeout(REQUEST_TIMEOUT);
    Ok(RaftClient::new(channel).join(request).await?.into_inner().raft_id)
}

/// Asks the manager at `remote` to remove this node. The leader refuses if the node has become a Raft member.
pub(super) async fn request_removal(config: &ManagerConfig, remote: &str) -> Result<(), Status> {
    let removal = ControlRequest::RemoveNode {
        reference: config.node.to_string(),
        force: false,
    };
    let request = encode(&removal)
        .map_err(|error| Status::internal(error.to_string()))?
        .into();
    let call = async {
        let channel = ManagerConnector::new(&config.tls.client).connect(remote).await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        ControlClient::new(channel)
            .call(ControlCall {
                request,
                forwarded: false,
                ..Default::default()
            })
            .await
    };
    let response = timeout(REQUEST_TIMEOUT, call)
        .await
        .map_err(|_| Status::deadline_exceeded("timed out"))??;
    match response.into_inner().outcome {
        Some(Outcome::Refusal(bytes)) => {
            let message = decode::<ControlError>(&bytes).map(|error| error.message);
            Err(Status::failed_precondition(message.unwrap_or_default()))
        }
        _ => Ok(()),
    }
}
