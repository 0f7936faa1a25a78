//! The events of a simulation.

use bytes::Bytes;
use shoal_manager_core::{Answer, SessionId, SnapshotOutcome};
use shoal_proto::model::{Availability, ControlError, ControlRequest, NodeId, Role, TaskId, Timestamp};

use crate::host::Requester;
use crate::network::HostId;
use crate::stream::Direction;

/// One simulation event.
#[derive(Debug)]
pub(crate) enum Event {
    /// An event for a daemon. It is dropped if the daemon has restarted since `generation`.
    Daemon {
        host: HostId,
        generation: u64,
        event: DaemonEvent,
    },
    /// A Raft message arrives.
    Message {
        from: HostId,
        to: HostId,
        message: Bytes,
        snapshot: Option<Bytes>,
    },
    /// A worker's request to open a stream arrives at a manager.
    Opening {
        agent: HostId,
        generation: u64,
        attempt: u64,
        manager: HostId,
    },
    /// Frames of a stream arrive.
    Frames { session: SessionId, direction: Direction },
    /// The manager checks whether the other end of a stream is alive.
    KeepAlive { session: SessionId },
    /// A container's process exits, unless it already has. `start` identifies the run of the container that is meant.
    ContainerExits {
        host: HostId,
        task: TaskId,
        start: u64,
        code: i32,
    },
    /// The container supervisor checks whether the host's lease has expired.
    LeaseEnd { host: HostId },
    /// A request arrives at a manager.
    Request { at: HostId, request: Box<RoutedRequest> },
    /// A response arrives.
    Response { requester: Requester, outcome: Outcome },
    /// A client takes its next step, unless it has moved past this attempt.
    Client { client: usize, attempt: u64 },
    /// A host's daemon starts.
    Boot { host: HostId },
    /// A daemon restarts, as for an upgrade.
    Restart { host: HostId },
    /// A daemon that announced a restart exits, unless it already has.
    Exit { host: HostId, generation: u64 },
    /// A host that is shutting down powers off if its tasks have stopped.
    PowerOff { host: HostId },
    /// A fault is injected.
    Fault,
    /// A partition heals.
    Heal { cut: u64 },
    /// Fault injection stops.
    StopFaults,
    /// Clients stop making changes.
    StopClients,
    /// The scenario checks whether the swarm has converged.
    Check,
}

/// An event for one daemon.
#[derive(Debug)]
pub(crate) enum DaemonEvent {
    /// The control plane ticks.
    Tick,
    /// The control plane handles its queued inputs.
    Wake,
    /// The next output is performed.
    Perform,
    /// The write in progress reaches the disk.
    Synced,
    /// A snapshot transfer has ended.
    SnapshotSent { raft_id: u64, outcome: SnapshotOutcome },
    /// The worker has finished discovering existing containers and networks.
    Adopt,
    /// The worker's state has been written to disk.
    Saved,
    /// A worker operation has completed or failed.
    Done { operation: u64 },
    /// A container's health check runs.
    HealthCheck { task: TaskId, start: u64 },
    /// A timer that the worker set fires.
    Timer { at: Timestamp },
    /// The worker tries the next manager.
    Connect { attempt: u64 },
    /// The manager of this connection attempt did not respond, or is no longer a manager.
    ConnectFailed { attempt: u64 },
    /// The manager of this connection attempt is not the leader.
    Redirected { attempt: u64, leader: Option<String> },
    /// The worker sends a heartbeat.
    Heartbeat { session: SessionId },
    /// The worker checks whether the leader is still responding.
    SessionTimeout { session: SessionId },
    /// The node reconciles its membership and role.
    Node,
}

/// The body of a request to a manager.
#[derive(Debug, Clone)]
pub(crate) enum RequestBody {
    Control(ControlRequest),
    Admit {
        node: NodeId,
        role: Role,
        availability: Availability,
    },
    Join {
        node: NodeId,
        address: String,
    },
    /// Renews the node's certificate.
    Renew {
        node: NodeId,
    },
}

/// A request in transit.
#[derive(Debug)]
pub(crate) struct RoutedRequest {
    pub(crate) requester: Requester,
    /// The manager that forwards it to the leader.
    pub(crate) via: Option<HostId>,
    pub(crate) body: RequestBody,
}

/// A successful response.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    /// The control plane's answer, and the log index that it reflects.
    Plane { answer: Answer, index: u64 },
    /// The role of the new certificate.
    Certificate(Role),
}

/// A response or an error.
pub(crate) type Outcome = Result<Reply, ControlError>;
