//! The peer service `api`, over which managers reach the containers of this node's tasks and read its usage.
//!
//! The node first sends a [`Refusal`]. If there is none, the stream carries one request of the Engine API.
//!
//! Only current managers are served. A certificate stays valid after its holder is demoted or removed, so the caller
//! must also be in this node's list of managers. A worker's list has only addresses, so it connects to them to see
//! whether the caller is at one.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use shoal_api::PeerServer;
use shoal_peer::{Caller, Handler, PausableStream, Peers, Stream};
use shoal_proto::model::{NodeId, Role};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::Daemon;
use crate::limits::{FORWARDED_STREAMS_MAX, MANAGER_CHECK_LIFETIME};
use crate::swarm::SwarmHandle;

pub(super) const SERVICE: &str = "api";

/// The reason why the caller is not served, if any.
pub(super) type Refusal = Option<String>;

impl Daemon {
    /// Serves managers on the current runtime until `stop` is cancelled, which breaks their streams.
    pub async fn serve_managers(self: Arc<Self>, stop: CancellationToken) {
        // The handler outlives the daemon, so it must not hold the backend.
        let (queue, mut accepted) = mpsc::channel(FORWARDED_STREAMS_MAX);
        self.peers.serve(SERVICE, Arc::new(Enqueue(queue)));
        let gate = Arc::new(Gate { swarm: self.swarm.clone(), peers: self.peers.clone(), found: Mutex::default() });
        let server = PeerServer::new(self, stop.clone());
        let mut streams = JoinSet::new();
        while let Some(Some((caller, mut stream))) = stop.run_until_cancelled(accepted.recv()).await {
            while streams.try_join_next().is_some() {}
            if streams.len() < FORWARDED_STREAMS_MAX {
                streams.spawn(serve(Arc::clone(&gate), server.clone(), caller, stream));
            } else {
                refuse(&mut stream, &format!("it already serves {FORWARDED_STREAMS_MAX} streams; close some")).await;
            }
        }
    }
}

async fn serve(gate: Arc<Gate>, server: PeerServer, caller: Caller, mut stream: Stream) -> io::Result<()> {
    if !gate.admits(caller).await {
        tracing::warn!(node = %caller.node, "refused a request from a node that is not a current manager");
        refuse(&mut stream, "the caller is not at the address of any current manager").await;
        return Ok(());
    }
    stream.send(&Refusal::None).await?;
    let (stream, closed) = PausableStream::accepted(stream)?;
    tokio::join!(server.serve(Box::new(stream)), closed);
    Ok(())
}

/// Does not block, because the message fits in the socket's buffer.
async fn refuse(stream: &mut Stream, reason: &str) {
    let _caller_gone = stream.send(&Some(reason)).await;
}

/// Passes streams to [`Daemon::serve_managers`]. Workers are refused first, so that they cannot fill the queue.
struct Enqueue(mpsc::Sender<(Caller, Stream)>);

#[async_trait::async_trait]
impl Handler for Enqueue {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        if caller.role == Role::Manager {
            let _stopped = self.0.send((caller, stream)).await;
        } else {
            refuse(&mut stream, "only managers may use this service").await;
        }
    }
}

/// Decides whether the holder of a manager's certificate is a current manager.
struct Gate {
    swarm: SwarmHandle,
    peers: Peers,
    found: Mutex<FoundManagers>,
}

impl Gate {
    async fn admits(&self, Caller { node, .. }: Caller) -> bool {
        let view = self.swarm.view();
        if let Some(manager) = &view.manager {
            return manager.local_status().members.iter().any(|status| status.member.node == node);
        }
        if self.found().in_list(&view.managers, Instant::now()).contains(&node) {
            return true;
        }
        let is_listed = is_at_any(&self.peers, node, &view.managers).await;
        if is_listed {
            self.found().in_list(&view.managers, Instant::now()).insert(node);
        }
        is_listed
    }

    fn found(&self) -> MutexGuard<'_, FoundManagers> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn is_at_any(peers: &Peers, node: NodeId, addresses: &[String]) -> bool {
    let checks = FuturesUnordered::new();
    for address in addresses {
        checks.push(peers.is_at(node, address));
    }
    checks.any(std::future::ready).await
}

/// The nodes that were found at the addresses of one list of managers.
#[derive(Default)]
struct FoundManagers {
    list: Vec<String>,
    expires: Option<Instant>,
    nodes: BTreeSet<NodeId>,
}

impl FoundManagers {
    /// Returns the nodes, after forgetting them if they were found for another list or too long ago.
    fn in_list(&mut self, list: &[String], now: Instant) -> &mut BTreeSet<NodeId> {
        if self.list != list || self.expires.is_none_or(|expires| expires <= now) {
            *self = Self { list: list.to_vec(), expires: Some(now + MANAGER_CHECK_LIFETIME), nodes: BTreeSet::new() };
        }
        &mut self.nodes
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn a_manager_is_checked_again_after_a_demotion_and_after_a_while() {
        let (node, now) = (NodeId::from_random(1), Instant::now());
        let list = ["10.0.0.1:2377".to_owned(), "10.0.0.2:2377".to_owned()];
        let mut found = FoundManagers::default();
        found.in_list(&list, now).insert(node);
        assert!(found.in_list(&list, now + MANAGER_CHECK_LIFETIME / 2).contains(&node));
        assert!(found.in_list(&list, now + MANAGER_CHECK_LIFETIME).is_empty());

        found.in_list(&list, now).insert(node);
        assert!(found.in_list(&list[..1], now).is_empty());
        assert!(found.in_list(&list, now).is_empty());
    }
}
