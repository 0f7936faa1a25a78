//! A manager's gRPC services, served over mutual TLS on one port.
//!
//! Each service decodes its requests, authenticates and authorizes the caller, and passes model types to the driver. A
//! follower forwards a leader-only call at most once, or rejects it with the leader's address.

mod auth;
mod ca;
mod control;
mod dispatcher;
mod listener;
mod log_dedup;
mod logs;
mod raft;
mod session;
mod skew;
mod status;

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::Leadership;
use shoal_proto::grpc::certificate_authority_server::CertificateAuthorityServer;
use shoal_proto::grpc::control_server::ControlServer;
use shoal_proto::grpc::dispatcher_server::DispatcherServer;
use shoal_proto::grpc::logs_server::LogsServer;
use shoal_proto::grpc::raft_server::RaftServer;
use shoal_proto::model::{ControlError, NodeId, Role};
use shoal_spawn::boxed;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::metadata::MetadataValue;
use tonic::transport::Server;
use tonic::{Request, Status};

use crate::ca::Identity;
use crate::config::ManagerConfig;
use crate::driver::NodeAuth;
use crate::handle::ManagerHandle;
use crate::leader_client::{FORWARDED, LEADER};
use crate::limits::{
    DRAIN_TIMEOUT, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, LEADER_WAIT, LOG_BATCH_BYTES_MAX, MESSAGE_BYTES,
    STREAM_WINDOW_BYTES, WORKER_KEEP_ALIVE_INTERVAL, WORKER_MESSAGE_BYTES,
};
use crate::transport::PeerRuntime;
use auth::{Caller, PeerCert, require_manager};
use listener::{Accepted, Connections, Listener};
use log_dedup::RejectionLog;

/// The metadata key that marks a leader's rejection of a node that is not in the swarm, or of a manager that is not a
/// Raft member.
pub(crate) const REMOVED: &str = "shoal-removed";

/// A manager's gRPC server. It accepts TLS handshakes immediately and serves calls once the manager has started.
/// Connections from other managers are served on a dedicated thread.
#[derive(Debug)]
pub(crate) struct GrpcServer {
    connections: Connections,
    peers: PeerRuntime,
    rejections: Arc<RejectionLog>,
    listening: JoinHandle<()>,
    /// Stops the listener if the manager fails to start.
    stop: DropGuard,
}

impl GrpcServer {
    /// Starts accepting connections on a bound socket. Calls wait until [`GrpcServer::serve`].
    pub(crate) fn open(
        listener: TcpListener,
        config: &ManagerConfig,
        stop: CancellationToken,
    ) -> std::io::Result<Self> {
        let rejections = Arc::new(RejectionLog::default());
        let peers = PeerRuntime::start(config.on_idle)?;
        let (listener, connections) =
            Listener::new(listener, config, Arc::clone(&rejections), peers.handle(), stop.clone());
        let listening = shoal_spawn::spawn(listener.run());
        Ok(Self {
            connections,
            peers,
            rejections,
            listening,
            stop: stop.drop_guard(),
        })
    }

    /// Returns the runtime for tasks that talk to other managers. It lives as long as the server.
    pub(crate) fn peers(&self) -> Handle {
        self.peers.handle()
    }

    /// Serves until stopped, then briefly drains calls in progress. The port is free when this returns.
    pub(crate) async fn serve(self, manager: ManagerHandle) -> Result<(), tonic::transport::Error> {
        let stop = self.stop.disarm();
        let services = Services {
            manager,
            rejections: self.rejections,
            stop: stop.clone(),
        };
        let Connections { managers, others } = self.connections;
        // Managers and other callers have a server each. If either exits, its guard is dropped, which stops the other.
        let serve = |connections, keep_alive| {
            let served = services.clone().serve(connections, keep_alive);
            let stop = stop.clone().drop_guard();
            async move {
                let _stop = stop;
                served.await
            }
        };
        let manager_server = self.peers.handle().spawn(boxed(serve(managers, KEEP_ALIVE_INTERVAL)));
        let serving = async {
            let (worker_server, manager_server) =
                tokio::join!(serve(others, WORKER_KEEP_ALIVE_INTERVAL), manager_server);
            // The join fails only if the task panicked, which the panic hook has already reported.
            worker_server.and(manager_server.unwrap_or(Ok(())))
        };
        let drain_timeout = async {
            stop.cancelled().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        let served = tokio::select! {
            result = serving => result,
            () = drain_timeout => Ok(()),
        };
        stop.cancel();
        // Fails only if the task panicked, which also frees the port.
        let _ = self.listening.await;
        served
    }
}

/// The state shared by all gRPC services.
#[derive(Debug, Clone)]
struct Services {
    manager: ManagerHandle,
    rejections: Arc<RejectionLog>,
    stop: CancellationToken,
}

impl Services {
    /// Serves calls on these connections until stopped.
    async fn serve(self, connections: Accepted, keep_alive: Duration) -> Result<(), tonic::transport::Error> {
        let stop = self.stop.clone();
        let raft = RaftServer::new(self.clone())
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
        let control = ControlServer::new(self.clone())
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
        let dispatcher = DispatcherServer::new(self.clone())
            .max_decoding_message_size(WORKER_MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
        let logs = LogsServer::new(self.clone()).max_decoding_message_size(LOG_BATCH_BYTES_MAX);
        Server::builder()
            .http2_keepalive_interval(Some(keep_alive))
            .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(STREAM_WINDOW_BYTES)
            .add_service(CertificateAuthorityServer::new(self))
            .add_service(raft)
            .add_service(control)
            .add_service(dispatcher)
            .add_service(logs)
            .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop.cancelled_owned())
            .await
    }

    /// Authenticates the caller as a node of this swarm.
    fn authenticate_node<T>(&self, request: &Request<T>) -> Result<(Identity, Caller), Status> {
        let caller = Caller::from_request(request)?;
        match caller.node(self.manager.cluster()) {
            Ok(identity) => Ok((identity, caller)),
            Err(status) => Err(self.reject(&caller, status)),
        }
    }

    /// Authenticates the caller as a manager of this swarm, by its certificate alone.
    fn authenticate_manager<T>(&self, request: &Request<T>) -> Result<(NodeId, Caller), Status> {
        let caller = Caller::from_request(request)?;
        match caller.manager(self.manager.cluster()) {
            Ok(node) => Ok((node, caller)),
            Err(status) => Err(self.reject(&caller, status)),
        }
    }

    /// Requires the caller to be a manager according to both its certificate and the store, because a certificate
    /// remains valid after its node is removed.
    async fn authorize_manager<T>(&self, request: &Request<T>) -> Result<(NodeId, Caller), Status> {
        let (node, caller) = self.authenticate_manager(request)?;
        self.require_manager_role(node, &caller).await?;
        Ok((node, caller))
    }

    async fn require_manager_role(&self, node: NodeId, caller: &Caller) -> Result<(), Status> {
        match self.node_auth(node, caller).await?.role {
            Role::Manager => Ok(()),
            Role::Worker => {
                let error = Status::permission_denied(format!("node {node} is no longer a manager"));
                Err(self.reject(caller, error))
            }
        }
    }

    /// Authenticates the caller, accepting a certificate that expired while the node was offline if the node is still
    /// in the swarm. This is used for renewals and for Raft messages: after all managers were offline, one must become
    /// leader before any certificate can be signed.
    ///
    /// An expired certificate grants nothing else, and only the newest one that the node has presented is accepted. A
    /// leaked key that was replaced is therefore useless once its certificate expires. Accepting Raft messages adds no
    /// risk, because any caller that passes this check could obtain a valid certificate by renewing.
    async fn authenticate_allow_expired<T>(&self, request: &Request<T>) -> Result<(PeerCert, Caller), Status> {
        let caller = Caller::from_request(request)?;
        let cert = caller
            .peer_cert(self.manager.cluster())
            .map_err(|status| self.reject(&caller, status))?;
        let node = cert.holder.node;
        if !cert.is_expired {
            return Ok((cert, caller));
        }
        let newest_not_before = self.node_auth(node, &caller).await?.certificate_since;
        if cert.not_before >= newest_not_before {
            return Ok((cert, caller));
        }
        let text = format!("the certificate of node {node} has expired, and the node has since presented a newer one");
        // Not `PermissionDenied`, which a manager takes to mean that it is not a Raft member.
        Err(self.reject(&caller, Status::unauthenticated(text)))
    }

    /// Looks up a node's authorization state, and rejects unknown nodes.
    async fn node_auth(&self, node: NodeId, caller: &Caller) -> Result<NodeAuth, Status> {
        let stopped = |_| Status::unavailable("this manager has stopped");
        match self.manager.mailbox().node_auth(node).await.map_err(stopped)? {
            Some(auth) => Ok(auth),
            None if self.manager.view().is_leader() => {
                let text = format!("node {node} was removed from the swarm: leave the swarm and join it again");
                let status = reject_unknown(&self.manager, Status::permission_denied(text));
                Err(self.reject(caller, status))
            }
            // This follower's store may not include the node's join yet.
            None => Err(Status::unavailable(format!(
                "this manager does not know node {node}; try again"
            ))),
        }
    }

    /// Logs a rejection, and returns its status.
    fn reject(&self, caller: &Caller, status: Status) -> Status {
        self.rejections
            .log(caller.remote.ip(), status.message(), "rejected a call");
        status
    }

    /// Returns the address to forward a leader-only call to, or `None` if this manager is the leader. Waits for an
    /// election in progress.
    async fn forward_target<T>(&self, request: &Request<T>) -> Result<Option<String>, Status> {
        let forwarded = request.metadata().contains_key(FORWARDED);
        let mut leadership = self.manager.leadership();
        let is_known = |leadership: &Leadership| !matches!(leadership, Leadership::Follower { leader: None });
        let known = match timeout(LEADER_WAIT, leadership.wait_for(is_known)).await {
            Ok(Ok(known)) => known.clone(),
            Ok(Err(_)) | Err(_) => return Err(not_leader(None)),
        };
        match known {
            Leadership::Leader => Ok(None),
            Leadership::Follower { leader: Some(leader) } if !forwarded => Ok(Some(leader.address)),
            Leadership::Follower { leader } => Err(not_leader(leader.as_ref().map(|leader| &*leader.address))),
        }
    }
}

fn is_drill(manager: &ManagerHandle) -> bool {
    manager.view().cluster.is_some_and(|cluster| cluster.is_drill())
}

/// Builds the rejection of a node that this leader's swarm does not have.
///
/// A recovery drill has production's ID and CA, and may have the address of a manager that production has lost. Its
/// rejection is therefore not permanent, or production's nodes would stop their tasks and leave their Raft group.
fn reject_unknown(manager: &ManagerHandle, status: Status) -> Status {
    if is_drill(manager) {
        return Status::unavailable("this manager belongs to a recovery drill, which does not have this node");
    }
    mark_removed(status)
}

/// Marks a rejection as permanent: the node must join the swarm again.
fn mark_removed(mut status: Status) -> Status {
    status.metadata_mut().insert(REMOVED, MetadataValue::from_static("1"));
    status
}

/// Builds a follower's rejection of a leader-only call.
fn not_leader(leader: Option<&str>) -> Status {
    let Some(leader) = leader else {
        return Status::unavailable(ControlError::no_leader().message);
    };
    let mut status = Status::failed_precondition(format!(
        "this manager is not the leader; send the request to the leader at {leader}"
    ));
    if let Ok(value) = MetadataValue::try_from(leader) {
        status.metadata_mut().insert(LEADER, value);
    }
    status
}

/// Returns the caller's `grpc-timeout`, capped at `limit`.
fn deadline<T>(request: &Request<T>, limit: Duration) -> Duration {
    let requested = request
        .metadata()
        .get("grpc-timeout")
        .and_then(|value| value.to_str().ok())
        .and_then(parse_timeout);
    requested.map_or(limit, |requested| requested.min(limit))
}

/// Parses a `grpc-timeout` value: digits followed by a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(number.saturating_mul(3600))),
        "M" => Some(Duration::from_secs(number.saturating_mul(60))),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

/// Runs `work` with a timeout.
async fn with_timeout<T>(limit: Duration, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(limit, work)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out waiting for the managers")))
}
