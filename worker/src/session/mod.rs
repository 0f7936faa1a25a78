//! The agent's session with the leader: one long-lived gRPC stream that is reopened while the worker is in the swarm.
//!
//! It sends the driver's reports and assignment acknowledgements from [`Outgoing`], and produces inputs for the core
//! and [`WorkerEvent`](crate::WorkerEvent)s for the node. The core interprets assignments, and
//! [`Connect`](crate::Connect) opens connections. `logs` publishes container logs. Wire types do not leave this module.
//!
//! Invariants: the core receives `SessionUp` before a session's first assignments and `SessionDown` after its last. The
//! outgoing backlog is bounded by the number of tasks.

mod actor;
mod announcer;
mod backoff;
mod connect_warning;
mod logs;
mod manager_picker;
mod outgoing;
mod pressure;
mod stream;

pub(crate) use actor::{Session, SessionParts};
pub(crate) use announcer::Announcer;
pub(crate) use logs::{Lines, LogPublisher, LogSource};
pub(crate) use outgoing::Outgoing;
pub(crate) use pressure::watch_disks;
