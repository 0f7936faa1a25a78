//! Defines the columns of the table of endpoints: who may call an endpoint, which node serves it, and how its requests
//! are read and audited. The rows are in `endpoints`, and `guard` enforces them.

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
    /// Anyone may call it, even without a certificate.
    Public,
    /// Any identified caller may call it, even one without a role.
    Caller,
    /// Needs the right for the whole swarm.
    Swarm,
    /// Like `Swarm`. Managers may ask other nodes for it.
    Node,
    /// Needs the right for any stack. The leader or the backend then checks each object.
    Stacks,
    /// Needs the same right as `Stacks`, but each node answers from its own state, so it also works on a worker.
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

/// The kinds of request that `relay` treats differently when it forwards them to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exchange {
    /// The response is passed on unchanged.
    Plain,
    /// The container's ID in the response is replaced with the one that the manager knows.
    Inspect,
    /// A stream that ends with a message if the node is lost.
    Logs,
    /// A stream that is aborted if the node is lost.
    Stats,
    /// The request's body is streamed, and the response has no timeout.
    Upload,
    /// The manager remembers the node of the new exec.
    CreateExec,
    /// The connection is hijacked for a process's streams.
    Attach,
    /// The manager answers itself if it has lost the exec's stream.
    InspectExec,
    /// The connection becomes a tunnel to a port in the container.
    PortForward,
}

/// How an endpoint's requests are read and recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The body is read before the handler runs. The request is audited if its method can change something.
    Usual,
    /// Like `Usual`, and containers may also call it through the read-only socket, to discover services.
    Discovery,
    /// The handler reads the body itself, without a limit.
    Streamed,
    /// The request is audited even if it changes nothing.
    Audited,
    /// The request is audited only if it is refused.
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
