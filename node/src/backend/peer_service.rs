//! The peer service `api`, over which managers reach the containers of this node's tasks and read its usage.
//!
//! The node first sends a [`Refusal`]. If there is none, the stream carries one request of the Engine API.
//!
//! Only current managers are served. A certificate stays valid after its holder is demoted or removed, so the caller
//! must also be in this node's list of managers. A worker's list has only addresses, so it connects to them to see
//! whether the caller is at one.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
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
    /// Serves managers on the current runtime until `stop` is cancelled, which aborts their streams.
    pub async fn serve_managers(self: Arc<Self>, stop: CancellationToken) {
        // The handler outlives the daemon, so it must not hold the backend.
        let (queue, mut accepted) = mpsc::channel(FORWARDED_STREAMS_MAX);
        self.peers.serve(SERVICE, Arc::new(Enqueue(queue)));
        let check =
            Arc::new(ManagerCheck { swarm: self.swarm.clone(), peers: self.peers.clone(), found: Mutex::default() });
        let server = PeerServer::new(self, stop.clone());
        let mut streams = JoinSet::new();
        while let Some(Some((caller, mut stream))) = stop.run_until_cancelled(accepted.recv()).await {
            while streams.try_join_next().is_some() {}
            if streams.len() < FORWARDED_STREAMS_MAX {
                streams.spawn(serve(Arc::clone(&check), server.clone(), caller, stream));
            } else {
                let reason = format!(
                    "it already serves {FORWARDED_STREAMS_MAX} streams; end some execs, followed logs or forwarded \
                     connections on it"
                );
                refuse(&mut stream, &reason).await;
            }
        }
    }
}

async fn serve(check: Arc<ManagerCheck>, server: PeerServer, caller: Caller, mut stream: Stream) -> io::Result<()> {
    if !check.is_current_manager(caller.node, stream.peer_address()?.ip()).await {
        tracing::warn!(node = %caller.node, "refused a request from a node that is not a current manager");
        let reason = "it could not reach this manager at the advertised address of any current manager; check that \
                      this is still a manager, and that the node can connect to its TCP port 2377";
        refuse(&mut stream, reason).await;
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
struct ManagerCheck {
    swarm: SwarmHandle,
    peers: Peers,
    found: Mutex<FoundManagers>,
}

impl ManagerCheck {
    async fn is_current_manager(&self, node: NodeId, source: IpAddr) -> bool {
        let view = self.swarm.view();
        if let Some(manager) = &view.manager {
            return manager.local_status().members.iter().any(|status| status.member.node == node);
        }
        if self.found().in_list(&view.managers, Instant::now()).contains(&node) {
            return true;
        }
        // Other managers log the failed handshake, so they are tried only for a caller with several addresses or NAT.
        let (likely, others) = split_by_ip(&view.managers, source);
        let is_listed = is_at_any(&self.peers, node, &likely).await || is_at_any(&self.peers, node, &others).await;
        if is_listed {
            self.found().in_list(&view.managers, Instant::now()).insert(node);
        }
        is_listed
    }

    fn found(&self) -> MutexGuard<'_, FoundManagers> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the addresses (host:port) that have this IP address, and the others.
fn split_by_ip(addresses: &[String], ip: IpAddr) -> (Vec<&str>, Vec<&str>) {
    let has_ip = |address: &&str| address.parse().is_ok_and(|address: SocketAddr| address.ip() == ip.to_canonical());
    addresses.iter().map(String::as_str).partition(has_ip)
}

async fn is_at_any(peers: &Peers, node: NodeId, addresses: &[&str]) -> bool {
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
    fn the_source_address_of_the_caller_is_tried_first() {
        let list = ["10.0.0.1:2377", "10.0.0.11:2377", "manager:2377"].map(str::to_owned);
        for source in ["10.0.0.1", "::ffff:10.0.0.1"] {
            let expected = (vec!["10.0.0.1:2377"], vec!["10.0.0.11:2377", "manager:2377"]);
            assert_eq!(split_by_ip(&list, source.parse().unwrap()), expected);
        }
    }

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
