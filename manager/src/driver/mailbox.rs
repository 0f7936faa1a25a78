//! How others speak to the driver.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::Image;
use shoal_manager_core::{Answer, CloseReason, Input, Member, NewSwarm, RequestId};
use shoal_proto::format::FormatVersion;
use shoal_proto::grpc::LogsWanted;
use shoal_proto::model::{
    AssignmentDiff, Availability, ControlError, ControlErrorKind, ControlRequest, Node, NodeId, Role, Timestamp,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::bulk::BulkLane;
use crate::limits::{INBOX, REQUEST_TIMEOUT};
use crate::log::LogError;
use crate::seal::DataKey;

/// The answer to an [`Ask`], with the log index that it reflects.
pub(crate) type Replied = Result<(Answer, u64), ControlError>;

/// Said to the driver.
#[derive(Debug)]
pub(crate) enum Message {
    /// Things that happened, which need no answer.
    Inputs(Vec<Input>),
    /// A question to the plane.
    Ask { ask: Ask, reply: oneshot::Sender<Replied> },
    /// A worker's stream has opened.
    OpenSession {
        /// Always [`Input::SessionOpened`].
        opened: Box<Input>,
        events: mpsc::Sender<SessionEvent>,
    },
    /// A peer has called.
    Sender(Member),
    /// What is held of a node; `None` for one that is not of the swarm.
    Standing { node: NodeId, reply: oneshot::Sender<Option<Standing>> },
    /// A node, as far as this manager knows.
    Node { node: NodeId, reply: oneshot::Sender<Option<Arc<Node>>> },
    /// Whether a request removes something that is there, as far as this manager knows.
    HasToRemove { request: ControlRequest, reply: oneshot::Sender<bool> },
    /// Logs of a node are wanted: its session is to say so. False when it has none that takes it now.
    WantLogs { node: NodeId, wanted: LogsWanted, reply: oneshot::Sender<bool> },
    /// The tables as a whole, once they reflect this entry; `None` before.
    Image { at_least: u64, reply: oneshot::Sender<Option<Image>> },
    /// The log lies under this key from now on.
    Rekey { key: DataKey, reply: oneshot::Sender<Result<(), LogError>> },
    /// Hand over leadership, then end.
    Stop,
}

/// A question to the plane.
#[derive(Debug)]
pub(crate) enum Ask {
    Control(ControlRequest),
    Bootstrap(Box<NewSwarm>),
    Admit { node: NodeId, role: Role, availability: Availability },
    Join { node: NodeId, address: String, format_version: FormatVersion },
    Leave { node: NodeId },
}

/// Said to a worker's session.
#[derive(Debug, Clone)]
pub(crate) enum SessionEvent {
    Assign(Box<AssignmentDiff>),
    News(SessionNews),
    /// The lease, by the number of its renewal.
    Renewed(u64),
    Logs(LogsWanted),
    Close(CloseReason),
}

/// What the managers hold of a node, for those who judge its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    /// What its certificate should say now.
    pub(crate) role: Role,
    /// When the certificate began that it showed last.
    pub(crate) certificate_since: Timestamp,
}

/// What a worker should know of the swarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SessionNews {
    /// host:port, the leader first.
    pub(crate) managers: Arc<[String]>,
    /// What its certificate should say.
    pub(crate) role: Role,
    pub(crate) root_pem: String,
    /// Fingerprint of the root that signs now.
    pub(crate) issuer: String,
    /// Between heartbeats.
    pub(crate) heartbeat: Duration,
}

/// The driver's letter box, with a lane for what managers say to each other: a thousand workers that speak at once must not
/// make a leader deaf.
#[derive(Debug, Clone)]
pub(crate) struct Mailbox {
    lane: mpsc::Sender<Message>,
    of_members: mpsc::Sender<Message>,
    bulk: BulkLane,
}

/// The driver's end of a [`Mailbox`].
#[derive(Debug)]
pub(crate) struct Inbox {
    pub(super) lane: mpsc::Receiver<Message>,
    pub(super) of_members: mpsc::Receiver<Message>,
}

/// The driver has ended.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this manager has stopped")]
pub(crate) struct Stopped;

impl Mailbox {
    pub(crate) fn new() -> (Self, Inbox) {
        let ((sender, lane), (member, of_members)) = (mpsc::channel(INBOX), mpsc::channel(INBOX));
        (Self { lane: sender, of_members: member, bulk: BulkLane::new() }, Inbox { lane, of_members })
    }

    /// Waits for room, which is what slows down those who say too much.
    pub(crate) async fn send(&self, message: Message) -> Result<(), Stopped> {
        self.lane.send(message).await.map_err(|_| Stopped)
    }

    /// The same for what another member of the consensus says: it is heard before the rest.
    pub(crate) async fn send_of_member(&self, message: Message) -> Result<(), Stopped> {
        self.of_members.send(message).await.map_err(|_| Stopped)
    }

    /// Asks the plane of this manager and waits for its answer, for a bounded time.
    pub(crate) async fn ask(&self, ask: Ask) -> Replied {
        let (reply, answer) = oneshot::channel();
        let is_bulk = matches!(&ask, Ask::Control(request) if BulkLane::is_for(request));
        let exchange = async {
            self.send(Message::Ask { ask, reply }).await?;
            answer.await.map_err(|_| Stopped)
        };
        let in_turn = async { if is_bulk { self.bulk.pass(exchange).await } else { exchange.await } };
        match timeout(REQUEST_TIMEOUT, in_turn).await {
            Ok(Ok(replied)) => replied,
            // For good, so that it is no use to ask again.
            Ok(Err(Stopped)) => Err(ControlError::new(ControlErrorKind::Internal, Stopped.to_string())),
            Err(_) => Err(ControlError::new(
                ControlErrorKind::Unavailable,
                "the managers did not agree in time, and the request may still take effect: look before making it \
                 again; make sure that more than half of the managers are online",
            )),
        }
    }

    /// Whether nobody will answer any more.
    pub(crate) fn has_stopped(&self) -> bool {
        self.lane.is_closed()
    }

    /// Has a node's session say that logs are wanted. False when it has none that takes it now.
    pub(crate) async fn want_logs(&self, node: NodeId, wanted: LogsWanted) -> Result<bool, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::WantLogs { node, wanted, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// Whether a request removes something that is there, as far as this manager knows.
    pub(crate) async fn has_to_remove(&self, request: ControlRequest) -> Result<bool, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::HasToRemove { request, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// The tables as a whole, once they reflect this entry; `None` before.
    pub(crate) async fn image(&self, at_least: u64) -> Result<Option<Image>, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::Image { at_least, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// Has the log lie under this key.
    pub(crate) async fn rekey(&self, key: DataKey) -> Result<Result<(), LogError>, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::Rekey { key, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// A node, as far as this manager knows.
    pub(crate) async fn node(&self, node: NodeId) -> Result<Option<Arc<Node>>, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::Node { node, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }

    /// What is held of a node; `None` for one that is not of the swarm.
    pub(crate) async fn standing(&self, node: NodeId) -> Result<Option<Standing>, Stopped> {
        let (reply, answer) = oneshot::channel();
        self.send(Message::Standing { node, reply }).await?;
        answer.await.map_err(|_| Stopped)
    }
}

impl Inbox {
    /// What waits, if anything does.
    pub(super) fn try_next(&mut self) -> Option<Message> {
        self.of_members.try_recv().or_else(|_| self.lane.try_recv()).ok()
    }
}

impl Ask {
    pub(super) fn into_input(self, id: RequestId) -> Input {
        match self {
            Self::Control(request) => Input::Request { id, request },
            Self::Bootstrap(swarm) => Input::Bootstrap { id, swarm },
            Self::Admit { node, role, availability } => Input::AdmitNode { id, node, role, availability },
            Self::Join { node, address, format_version } => Input::JoinMember { id, node, address, format_version },
            Self::Leave { node } => Input::LeaveMember { id, node },
        }
    }
}
