//! Serves two peer services, each of which carries one request of the Engine API per stream:
//!
//! - Over `api`, managers reach the containers of this node's tasks and read its usage. Only current managers are
//!   served.
//! - Over `discovery`, workers forward the requests of the read-only API socket that a task gets with the label
//!   `shoal.api`. Only nodes that have such a task are served.
//!
//! The serving node first sends a [`Refusal`]. The request follows only if that is `None`.

use std::io;
use std::sync::Arc;

use shoal_api::PeerServer;
use shoal_peer::{Caller, Handler, PausableStream, Stream};
use shoal_proto::model::{NodeId, TaskState};
use shoal_spawn::boxed;
use shoal_syntax::label::API;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::Daemon;
use crate::limits::FORWARDED_STREAMS_MAX;
use crate::swarm::SwarmView;

pub(super) const SERVICE: &str = "api";
pub(super) const DISCOVERY: &str = "discovery";

/// The reason why the caller is not served, if any.
pub(super) type Refusal = Option<String>;

/// Serves other nodes on the current runtime until `stop` is cancelled, which aborts their streams.
pub(crate) async fn serve_nodes(daemon: Arc<Daemon>, stop: CancellationToken) {
    // The handlers outlive the daemon, so they must not hold the backend. They only queue the streams for this
    // function.
    let (queue, manager_streams) = mpsc::channel(FORWARDED_STREAMS_MAX);
    let callers = Callers::Managers;
    daemon.nodes.peers.serve(SERVICE, Arc::new(Enqueue { queue, callers }));
    let (queue, worker_streams) = mpsc::channel(FORWARDED_STREAMS_MAX);
    let callers = Callers::NodesWithSocket(daemon.nodes.swarm.watch());
    daemon
        .nodes
        .peers
        .serve(DISCOVERY, Arc::new(Enqueue { queue, callers }));
    let server_for_managers = || PeerServer::new(daemon.api(), stop.clone());
    let server_for_workers = || PeerServer::for_workers(daemon.api(), stop.clone());
    tokio::join!(
        serve_all(server_for_managers, manager_streams, &stop),
        serve_all(server_for_workers, worker_streams, &stop)
    );
}

/// Serves the accepted streams, up to a limit at a time. The server is created when the first one arrives.
async fn serve_all(
    create: impl FnOnce() -> PeerServer,
    mut accepted: mpsc::Receiver<Stream>,
    stop: &CancellationToken,
) {
    let server = std::cell::LazyCell::new(create);
    let mut streams = JoinSet::new();
    while let Some(mut stream) = stop.run_until_cancelled(accepted.recv()).await.flatten() {
        // Drop the streams that have ended, so that they do not count against the limit.
        while streams.try_join_next().is_some() {}
        if streams.len() < FORWARDED_STREAMS_MAX {
            streams.spawn(boxed(serve(server.clone(), stream)));
        } else {
            let reason = format!(
                "it already serves {FORWARDED_STREAMS_MAX} streams; end some execs, followed logs or forwarded \
                     connections on it"
            );
            refuse(&mut stream, &reason).await;
        }
    }
}

async fn serve(server: PeerServer, mut stream: Stream) -> io::Result<()> {
    stream.send(&Refusal::None).await?;
    let (stream, closed) = PausableStream::accepted(stream)?;
    tokio::join!(server.serve(Box::new(stream)), closed);
    Ok(())
}

/// Sends the reason for a refusal. A slow caller cannot hold this up, because the message fits in the socket's buffer.
async fn refuse(stream: &mut Stream, reason: &str) {
    let _caller_gone = stream.send(&Some(reason)).await;
}

/// Passes streams to [`serve_nodes`]. A caller that is not among `callers` is refused first, so that it cannot fill the
/// queue.
struct Enqueue {
    queue: mpsc::Sender<Stream>,
    callers: Callers,
}

/// Who may use a service.
enum Callers {
    Managers,
    /// Nodes that run a task with the read-only socket, according to this manager's store.
    NodesWithSocket(watch::Receiver<Arc<SwarmView>>),
}

/// Checks that `node` has a task with the read-only socket. In the errors, "it" is the serving node.
async fn require_socket(view: &watch::Receiver<Arc<SwarmView>>, node: NodeId) -> Result<(), &'static str> {
    let manager = view.borrow().manager.clone().ok_or("it is not a manager")?;
    let tables = manager.tables().await.ok_or("it is stopping")?;
    let has_socket = tables
        .node_tasks(node)
        .any(|task| task.desired < TaskState::Shutdown && task.spec.container.labels.contains_key(API));
    if has_socket && tables.node(node).is_some() {
        Ok(())
    } else {
        Err("no task of this node has the label shoal.api")
    }
}

#[shoal_boxed_async::boxed_async]
impl Handler for Enqueue {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        let checked = match &self.callers {
            Callers::NodesWithSocket(view) => require_socket(view, caller.node()).await,
            Callers::Managers => caller.require_manager().await,
        };
        match checked {
            Ok(()) => {
                let _stopped = self.queue.send(stream).await;
            }
            Err(reason) => refuse(&mut stream, reason).await,
        }
    }
}
