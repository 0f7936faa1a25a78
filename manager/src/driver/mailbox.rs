//! The messages that other tasks send to the driver, and the channels that carry them. The *driver* is the thread that
//! runs the control plane's state machine and performs its outputs.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::StoreSnapshot;
use shoal_manager_core::{Answer, CloseReason, Input, Member, NewSwarm, RequestId};
use shoal_proto::format::FormatVersion;
use shoal_proto::grpc::LogsWanted;
use shoal_proto::model::{
    Actor, AssignmentDiff, Availability, ControlError, ControlErrorKind, ControlRequest, ImagePlan, Node, NodeId, Role,
    Timestamp,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::write_throttle::WriteThrottle;
use crate::encryption::DataKey;
use crate::limits::{INBOX, REQUEST_TIMEOUT};
use crate::wal::LogError;

/// The reply to a [`PlaneRequest`], with the log index that it reflects.
pub(crate) type RequestResult = Result<(Answer, u64), ControlError>;

/// A message to the driver.
#[derive(Debug)]
pub(crate) enum Message {
    /// Control plane inputs that need no reply.
    Inputs(Vec<Input>),
    /// A request to the control plane.
    Request {
        request: PlaneRequest,
        reply: oneshot::Sender<RequestResult>,
    },
    /// A worker has opened a session stream.
    OpenSession {
        /// Always [`Input::SessionOpened`].
        opened: Box<Input>,
        events: mpsc::Sender<SessionEvent>,
    },
    /// Records the address of a Raft peer that has connected or was discovered.
    Sender(Member),
    /// Looks up a node's authorization state; `None` if the node is not in the swarm.
    NodeAuth {
        node: NodeId,
        reply: oneshot::Sender<Option<NodeAuth>>,
    },
    /// Looks up a node in this manager's copy of the store.
    Node {
        node: NodeId,
        reply: oneshot::Sender<Option<Arc<Node>>>,
    },
    /// Checks whether a request deletes an object that exists in this manager's copy of the store.
    DeletesExisting {
        request: ControlRequest,
        reply: oneshot::Sender<bool>,
    },
    /// Sends a log request to a node's session. Replies false if no session can accept it now.
    RequestLogs {
        node: NodeId,
        wanted: LogsWanted,
        reply: oneshot::Sender<bool>,
    },
    /// Takes a snapshot of the store. Replies `None` if the store has not reached index `at_least`.
    Snapshot {
        at_least: u64,
        reply: oneshot::Sender<Option<StoreSnapshot>>,
    },
    /// Switches the write-ahead log to this encryption key.
    Rekey {
        key: DataKey,
        reply: oneshot::Sender<Result<(), LogError>>,
    },
    /// Transfers leadership, then exits.
    Stop,
}

/// A request to the control plane.
#[derive(Debug)]
pub(crate) enum PlaneRequest {
    Control(ControlRequest, Option<Actor>),
    Bootstrap(Box<NewSwarm>),
    Admit {
        node: NodeId,
        role: Role,
        availability: Availability,
    },
    Join {
        node: NodeId,
        address: String,
        format_version: FormatVersion,
    },
    Leave {
        node: NodeId,
    },
}

/// An event for a worker's session.
#[derive(Debug, Clone)]
pub(crate) enum SessionEvent {
    Assign(Box<AssignmentDiff>),
    SwarmInfo(SwarmInfo),
    /// The lease was renewed; holds the renewal's sequence number.
    Renewed(u64),
    ImagePlan(ImagePlan),
    Logs(LogsWanted),
    Close(CloseReason),
}

/// The stored state of a node that is needed to authorize its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeAuth {
    /// The role that its certificate should currently have.
    pub(crate) role: Role,
    /// The `not_before` time of the certificate that it presented most recently.
    pub(crate) certificate_since: Timestamp,
}

/// The swarm state that a worker needs to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SwarmInfo {
    /// The managers' host:port addresses, leader first.
    pub(crate) managers: Arc<[String]>,
    /// The role that the worker's certificate should have.
    pub(crate) role: Role,
    pub(crate) root_pem: String,
    /// The fingerprint of the root CA that currently signs certificates.
    pub(crate) issuer: String,
    /// The heartbeat interval.
    pub(crate) heartbeat: Duration,
}

/// Sends messages to the driver. Raft peers have a separate priority channel, so that a burst from a thousand workers
/// cannot delay Raft messages.
#[derive(Debug, Clone)]
pub(crate) struct Mailbox {
    normal: mpsc::Sender<Message>,
    priority: mpsc::Sender<Message>,
    throttle: WriteThrottle,
}

/// The driver's end of a [`Mailbox`].
#[derive(Debug)]
pub(crate) struct Inbox {
    pub(super) normal: mpsc::Receiver<Message>,
    pub(super) priority: mpsc::Receiver<Message>,
}

/// The driver has exited.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this manager has stopped")]
pub(crate) struct Stopped;

impl Mailbox {
    pub(crate) fn new() -> (Self, Inbox) {
        let (normal, normal_receiver) = mpsc::channel(INBOX);
        let (priority, priority_receiver) = mpsc::channel(INBOX);
        let mailbox = Self {
            normal,
            priority,
            throttle: WriteThrottle::new(),
        };
        let inbox = Inbox {
            normal: normal_receiver,
            priority: priority_receiver,
        };
        (mailbox, inbox)
    }

    /// Sends a message, waiting for channel capacity. This applies backpressure to senders.
    pub(crate) async fn send(&self, message: Message) -> Result<(), Stopped> {
        self.normal.send(message).await.map_err(|_| Stopped)
    }

    /// Sends a message from a Raft peer, which is handled before other messages.
    pub(crate) async fn send_priority(&self, message: Message) -> Result<(), Stopped> {
        self.priority.send(message).await.map_err(|_| Stopped)
    }

    /// Sends a request to the local control plane and waits for the reply, with a timeout.
    pub(crate) async fn request(&self, plane_request: PlaneRequest) -> RequestResult {
        let (reply, answer) = oneshot::channel();
        let is_bulk = matches!(&plane_request, PlaneRequest::Control(request, _) if WriteThrottle::applies_to(request));
        let exchange = async {
            self.send(Message::Request {
                request: plane_request,
                reply,
            })
            .await?;
            answer.await.map_err(|_| Stopped)
        };
        let throttled = async {
            if is_bulk {
                self.throttle.run(exchange).await
            } else {
                exchange.await
            }
        };
        match timeout(REQUEST_TIMEOUT, throttled).await {
            Ok(Ok(result)) => result,
            // This is permanent, so the error kind must not invite a retry.
            Ok(Err(Stopped)) => Err(ControlError::new(ControlErrorKind::Internal, Stopped.to_string())),
            Err(_) => Err(ControlError::new(
                ControlErrorKind::Unavailable,
                "timed out waiting for a quorum, and the request may still take effect: check before \
                 retrying; make sure that more than half of the managers are online",
            )),
        }
    }

    /// Returns whether the driver has exited.
    pub(crate) fn has_stopped(&self) -> bool {
        self.normal.is_closed()
    }

    /// Sends a log request to a node's session. Returns false if no session can accept it now.
    pub(crate) async fn request_logs(&self, node: NodeId, wanted: LogsWanted) -> Result<bool, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::RequestLogs { node, wanted, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// Returns whether a request deletes an object that exists in this manager's copy of the store.
    pub(crate) async fn deletes_existing(&self, request: ControlRequest) -> Result<bool, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::DeletesExisting { request, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// Returns a snapshot of the store, or `None` if the store has not reached index `at_least`.
    pub(crate) async fn snapshot(&self, at_least: u64) -> Result<Option<StoreSnapshot>, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::Snapshot { at_least, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// Switches the write-ahead log to this encryption key.
    pub(crate) async fn rekey(&self, key: DataKey) -> Result<Result<(), LogError>, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::Rekey { key, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// Looks up a node in this manager's copy of the store.
    pub(crate) async fn node(&self, node: NodeId) -> Result<Option<Arc<Node>>, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::Node { node, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// Returns a node's authorization state, or `None` if the node is not in the swarm.
    pub(crate) async fn node_auth(&self, node: NodeId) -> Result<Option<NodeAuth>, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::NodeAuth { node, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }
}

impl Inbox {
    /// Returns the next queued message, if any, taking Raft peers' messages first.
    pub(super) fn try_next(&mut self) -> Option<Message> {
        self.priority.try_recv().or_else(|_| self.normal.try_recv()).ok()
    }
}

impl PlaneRequest {
    pub(super) fn into_input(self, id: RequestId) -> Input {
        match self {
            Self::Control(request, None) => Input::Request { id, request },
            Self::Control(request, Some(actor)) => Input::ClientRequest { id, request, actor },
            Self::Bootstrap(swarm) => Input::Bootstrap { id, swarm },
            Self::Admit {
                node,
                role,
                availability,
            } => Input::AdmitNode {
                id,
                node,
                role,
                availability,
            },
            Self::Join {
                node,
                address,
                format_version,
            } => Input::JoinMember {
                id,
                node,
                address,
                format_version,
            },
            Self::Leave { node } => Input::LeaveMember { id, node },
        }
    }
}
