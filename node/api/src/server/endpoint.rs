//! A row of the table of endpoints.

use axum::http::Method;
use futures_util::future::BoxFuture;
use shoal_syntax::access::Right;

use super::app::App;
use super::call::Call;
use super::response::HandlerResult;

/// A method and a path of the API, with its permission and its handler.
pub(super) struct Endpoint {
    pub(super) method: Method,
    pub(super) path: &'static str,
    pub(super) right: Right,
    pub(super) target: Target,
    pub(super) mode: Mode,
    pub(super) handler: for<'a> fn(&'a App, &'a Call) -> BoxFuture<'a, HandlerResult>,
}

/// The object of a request. This decides where the caller needs the right, and which node serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// Needs no certificate.
    Public,
    /// Needs no role.
    Caller,
    /// Needs the right for the whole swarm.
    Swarm,
    /// Like `Swarm`. Managers may ask other nodes for it.
    Node,
    /// Needs the right for any stack. The leader or the backend then checks each object.
    Stacks,
    /// Like `Stacks`, but a worker answers it too.
    Local,
    /// Like `Local`, but a worker adds the swarm's events, which it gets from a manager.
    Events,
    /// Needs the right for the stack in the path. A manager's handler relays it to the volume's node.
    StackVolume,
    /// Needs the right for the container in the path, and is relayed to its node.
    Container(Exchange),
    /// Like `Container`, for the container of the exec in the path.
    Exec(Exchange),
}

/// The kinds of request that the relay treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exchange {
    Plain,
    Inspect,
    Logs,
    Stats,
    Upload,
    CreateExec,
    Attach,
    InspectExec,
    PortForward,
}

/// How an endpoint's requests are read and recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Usual,
    /// The read-only socket serves it.
    Discovery,
    /// The handler reads the body itself, without a limit.
    Streamed,
    /// It is recorded even if it changes nothing.
    Audited,
    /// It is recorded only if it is refused.
    Quiet,
}

impl Endpoint {
    /// Returns whether every request is recorded, and not only refused ones.
    pub(super) fn is_audited(&self) -> bool {
        match self.mode {
            Mode::Audited => true,
            Mode::Quiet => false,
            Mode::Usual | Mode::Discovery | Mode::Streamed => !self.method.is_safe(),
        }
    }

    /// Returns the name of the endpoint in messages and in the audit log.
    pub(super) fn action(&self) -> String {
        format!("{} {}", self.method, self.path)
    }
}
