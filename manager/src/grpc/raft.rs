//! The `Raft` service: Raft messages and membership changes. Only managers may call it.

use std::net::IpAddr;

use bytes::{Bytes, BytesMut};
use shoal_manager_core::{Answer, Input, Member};
use shoal_proto::format::FormatVersion;
use shoal_proto::grpc::raft_server::Raft;
use shoal_proto::grpc::{
    JoinReply, JoinRequest, LeaveReply, LeaveRequest, RaftBatch, RaftDone, RaftMember, SnapshotChunk,
};
use shoal_proto::model::{NodeId, Role};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, Streaming, async_trait};

use super::status::{parse_node, to_status};
use super::{Services, deadline, mark_removed, reject_unknown, require_manager, with_timeout};
use crate::driver::{Message, PlaneRequest};
use crate::leader_client::FORWARDED;
use crate::limits::{DIAL_BACK_TIMEOUT, REQUEST_TIMEOUT, SNAPSHOT_BYTES, SNAPSHOT_TIMEOUT};

#[async_trait]
impl Raft for Services {
    async fn deliver(&self, request: Request<Streaming<RaftBatch>>) -> Result<Response<RaftDone>, Status> {
        let caller = self.authorize_peer(&request).await?;
        let mut batches = request.into_inner();
        // The first batch names the sender's Raft ID. The channel passes it to the check for the sender's removal.
        let (sender, sender_id) = watch::channel(None);
        let receive = async {
            while let Some(batch) = batches.message().await? {
                if let Some(member) = batch.sender {
                    sender.send_replace(Some(member.raft_id));
                    self.record_sender(member, caller).await?;
                } else if sender.borrow().is_none() {
                    return Err(Status::invalid_argument("the first batch must identify its sender"));
                }
                let inputs = batch
                    .messages
                    .into_iter()
                    .map(|message| Input::RaftMessage {
                        message,
                        snapshot: None,
                    })
                    .collect();
                self.feed(inputs).await?;
            }
            Ok(Response::new(RaftDone {}))
        };
        tokio::select! {
            () = self.stop.cancelled() => Err(Status::unavailable("this manager is stopping")),
            error = self.wait_for_sender_removal(sender_id) => Err(error),
            done = receive => done,
        }
    }

    async fn install(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<RaftDone>, Status> {
        self.authorize_peer(&request).await?;
        let receive = with_timeout(SNAPSHOT_TIMEOUT, async {
            let (message, data) = receive_snapshot(request.into_inner()).await?;
            self.feed(vec![Input::RaftMessage {
                message,
                snapshot: Some(data),
            }])
            .await?;
            Ok(Response::new(RaftDone {}))
        });
        tokio::select! {
            () = self.stop.cancelled() => Err(Status::unavailable("this manager is stopping")),
            done = receive => done,
        }
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let (caller, from) = self.authorize_manager(&request).await?;
        let time_limit = deadline(&request, REQUEST_TIMEOUT);
        with_timeout(time_limit, async {
            let forwarded = request.metadata().contains_key(FORWARDED);
            let leader = self.forward_target(&request).await?;
            let mut body = request.into_inner();
            let node = parse_node(&body.node_id)?;
            // A manager that forwards the request has already checked this.
            if !forwarded {
                require_caller(node, caller)?;
            }
            body.address = reachable_address(&body.address, from.remote.ip())?;
            if let Some(leader) = leader {
                let reply = self.manager.leader().join(&leader, body, time_limit).await?;
                return Ok(Response::new(reply));
            }
            self.dial_back(node, &body.address).await?;
            // A release that does not send its format version leaves the field at zero, which means version 1.
            let format_version = FormatVersion(body.format_version).max(FormatVersion::V1);
            let join = PlaneRequest::Join {
                node,
                address: body.address,
                format_version,
            };
            match self.manager.mailbox().request(join).await {
                Ok((Answer::Joined { raft_id, members }, _)) => Ok(Response::new(JoinReply {
                    raft_id,
                    members: members.into_iter().map(raft_member).collect(),
                })),
                Ok(_) => Err(Status::internal("unexpected reply type")),
                Err(error) => Err(to_status(error)),
            }
        })
        .await
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Result<Response<LeaveReply>, Status> {
        self.authorize_manager(&request).await?;
        let time_limit = deadline(&request, REQUEST_TIMEOUT);
        with_timeout(time_limit, async {
            let leader = self.forward_target(&request).await?;
            let body = request.into_inner();
            let node = parse_node(&body.node_id)?;
            if let Some(leader) = leader {
                let reply = self.manager.leader().leave(&leader, body, time_limit).await?;
                return Ok(Response::new(reply));
            }
            match self.manager.mailbox().request(PlaneRequest::Leave { node }).await {
                Ok((Answer::Left, _)) => Ok(Response::new(LeaveReply {})),
                Ok(_) => Err(Status::internal("unexpected reply type")),
                Err(error) => Err(to_status(error)),
            }
        })
        .await
    }
}

impl Services {
    /// Authorizes the caller as a Raft peer. Only the leader's store is current enough to reject one: a lagging
    /// follower may know less than the manager that sends it the log.
    async fn authorize_peer<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let is_leader = self.manager.view().is_leader();
        let authorized = async {
            let (cert, caller) = self.authenticate_allow_expired(request).await?;
            let node = require_manager(cert.holder).map_err(|status| self.reject(&caller, status))?;
            // An expired certificate is not enough by itself, so even a follower then checks the role in its store.
            if is_leader || cert.is_expired {
                self.require_manager_role(node, &caller).await?;
            }
            Ok(node)
        };
        // Only the leader's rejection tells the peer that it has been removed.
        authorized.await.map_err(|status: Status| match status.code() {
            Code::PermissionDenied if is_leader => mark_removed(status),
            _ => status,
        })
    }

    /// Passes a peer's Raft messages to the driver, ahead of other messages.
    async fn feed(&self, inputs: Vec<Input>) -> Result<(), Status> {
        let stopped = |_| Status::unavailable("this manager has stopped");
        self.manager
            .mailbox()
            .send_priority(Message::Inputs(inputs))
            .await
            .map_err(stopped)
    }

    /// Resolves once this manager is the leader and the sender is not a Raft member. This is the only way that a
    /// removed manager learns of its removal.
    async fn wait_for_sender_removal(&self, mut sender_id: watch::Receiver<Option<u64>>) -> Status {
        // Both waits fail only when the call or this manager is ending, which must not be reported as a removal.
        let Ok(Some(raft_id)) = sender_id.wait_for(Option::is_some).await.map(|sender_id| *sender_id) else {
            return std::future::pending().await;
        };
        if self.manager.wait_until_removed(raft_id).await.is_none() {
            return std::future::pending().await;
        }
        let status = Status::permission_denied("this manager is not a Raft member");
        reject_unknown(&self.manager, status)
    }

    async fn record_sender(&self, sender: RaftMember, caller: NodeId) -> Result<(), Status> {
        let node = parse_node(&sender.node_id)?;
        require_caller(node, caller)?;
        let member = Member {
            raft_id: sender.raft_id,
            node,
            address: sender.address,
        };
        let stopped = |_| Status::unavailable("this manager has stopped");
        self.manager
            .mailbox()
            .send_priority(Message::Sender(member))
            .await
            .map_err(stopped)
    }

    /// Connects back to a joining manager before adding it, because an unreachable member could cost the swarm its
    /// quorum.
    async fn dial_back(&self, node: NodeId, address: &str) -> Result<(), Status> {
        let unreachable = |reason: String| {
            Status::failed_precondition(format!(
                "could not connect back to node {node} at {address}: {reason}; check --advertise-addr and that the port is open"
            ))
        };
        let answered = timeout(DIAL_BACK_TIMEOUT, self.manager.connector().identify(address)).await;
        let identity = answered.map_err(|_| unreachable("timed out".to_owned()))?;
        let identity = identity.map_err(|error| unreachable(shoal_fs::chain(&error)))?;
        if identity.node != node || identity.role != Role::Manager || identity.cluster != self.manager.cluster() {
            return Err(unreachable(format!("that address belongs to node {}", identity.node)));
        }
        Ok(())
    }
}

/// Fails unless the node that a request names is the caller.
fn require_caller(named: NodeId, caller: NodeId) -> Result<(), Status> {
    if named == caller {
        Ok(())
    } else {
        Err(Status::permission_denied(format!(
            "node {caller} cannot act on behalf of node {named}"
        )))
    }
}

/// Validates a host:port and replaces an unspecified host (0.0.0.0 or ::) with the caller's IP address.
fn reachable_address(address: &str, observed: IpAddr) -> Result<String, Status> {
    let invalid = || {
        Status::invalid_argument(format!(
            "invalid address '{address}': expected host:port, such as 192.0.2.1:2377"
        ))
    };
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let port: u16 = port.parse().map_err(|_| invalid())?;
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Ok(std::net::SocketAddr::new(observed.to_canonical(), port).to_string()),
        Ok(ip) => Ok(std::net::SocketAddr::new(ip, port).to_string()),
        Err(_) if host.is_empty() => Err(invalid()),
        Err(_) => Ok(address.to_owned()),
    }
}

/// Joins the chunks. Returns the Raft message that announces the snapshot, and the snapshot's data.
async fn receive_snapshot(mut chunks: Streaming<SnapshotChunk>) -> Result<(Bytes, Bytes), Status> {
    let mut message = Bytes::new();
    let mut data = BytesMut::new();
    while let Some(chunk) = chunks.message().await? {
        if message.is_empty() {
            message = chunk.message;
        }
        if data.len() + chunk.data.len() > SNAPSHOT_BYTES {
            return Err(Status::resource_exhausted(format!(
                "the snapshot exceeds {SNAPSHOT_BYTES} bytes"
            )));
        }
        data.extend_from_slice(&chunk.data);
        if chunk.last {
            return Ok((message, data.freeze()));
        }
    }
    Err(Status::data_loss("the snapshot ended before its last chunk"))
}

fn raft_member(member: Member) -> RaftMember {
    RaftMember {
        raft_id: member.raft_id,
        node_id: member.node.to_string(),
        address: member.address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_an_unspecified_host() {
        let observed: IpAddr = "::ffff:192.0.2.7".parse().unwrap();
        let address = |text| reachable_address(text, observed).map_err(|status| status.code());
        assert_eq!(address("0.0.0.0:2377").unwrap(), "192.0.2.7:2377");
        assert_eq!(address("[::]:2377").unwrap(), "192.0.2.7:2377");
        assert_eq!(address("192.0.2.1:2377").unwrap(), "192.0.2.1:2377");
        assert_eq!(address("[2001:db8::1]:2377").unwrap(), "[2001:db8::1]:2377");
        assert_eq!(address("manager:2377").unwrap(), "manager:2377");
        for bad in ["", "192.0.2.1", ":2377", "192.0.2.1:port"] {
            assert_eq!(address(bad).unwrap_err(), Code::InvalidArgument, "{bad}");
        }
    }
}
