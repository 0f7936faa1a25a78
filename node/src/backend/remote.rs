//! A manager's access to other nodes: finds the node of a task's container, and connects to its peer service.
//!
//! [`AnyManager`] is the opposite direction: a worker's connection to a manager.
//!
//! The lookup uses this manager's copy of the store, so it works without a quorum.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use serde::de::DeserializeOwned;
use shoal_api::{ApiError, Caller, NodeError, RemoteBackend, RemoteContainer, RemoteNode, UpgradedConnection, types};
use shoal_boxed_async::boxed_async;
use shoal_engine::{ContainerError, Owner};
use shoal_manager::Tables;
use shoal_peer::{PausableStream, PeerError, Peers, Stream};
use shoal_proto::model::{Network, Node, NodeId, NodeState, SHORT_ID, STACK_LABEL, Task, TaskId, Volume, container_id};
use shoal_syntax::access::Right;
use shoal_worker::WorkerHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::peer_service::{DISCOVERY, Refusal, SERVICE};
use super::port_forward;
use crate::convert;
use crate::limits::{AUTHORIZATION_TIMEOUT, NEXT_MANAGER_DELAY, NODES_ASKED_AT_ONCE};
use crate::swarm::SwarmHandle;

/// Finds the containers of tasks on any node, and connects to ports in those on this one.
pub(super) struct Remote {
    pub(super) nodes: NodeQueries,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl RemoteBackend for Remote {
    async fn locate_container(&self, reference: &str) -> Result<Option<RemoteContainer>, ApiError> {
        let Some(wanted) = Reference::parse(reference) else {
            return Ok(None);
        };
        let Some(manager) = self.nodes.swarm.view().manager.clone() else {
            return Ok(None);
        };
        let is_unknown_here = matches!(
            self.worker.containers().inspect(reference),
            Err(ContainerError::NotFound(_))
        );
        if !is_unknown_here {
            return Ok(None);
        }
        let Some(tables) = manager.tables().await else {
            return Ok(None);
        };
        let Some(task) = task_of_container(&tables, reference) else {
            return Ok(None);
        };
        let Some(node) = task.node.and_then(|node| tables.node(node)) else {
            return Ok(None);
        };
        if node.id == manager.node() {
            return Ok(None);
        }
        let peer = PeerNode::new(&self.nodes.peers, node);
        if node.status.state == NodeState::Down {
            return Err(match wanted {
                // The name is also the task's, and `docker inspect` goes on to tasks only after a 404.
                Reference::Name(_) => {
                    ApiError::no_such_container(&format!("{reference}: its node {} is down", peer.name))
                }
                Reference::IdPrefix => {
                    ApiError::unavailable(format!("container {reference} is on node {}, which is down", peer.name))
                }
            });
        }
        let stack = task.service_labels.get(STACK_LABEL).map(String::as_str);
        // A container's name is also its task's, so the result includes the task if the caller may read its spec.
        // The right to read logs includes that.
        let sees_spec = Caller::current().rights.has(Right::Logs, stack);
        let is_named = matches!(wanted, Reference::Name(_));
        Ok(Some(RemoteContainer {
            id: container_id(task.id),
            node: Arc::new(peer),
            named_task: (sees_spec && is_named).then(|| api_task(&tables, task)),
        }))
    }

    fn is_task_container(&self, id: &str) -> bool {
        let view = self.worker.containers().inspect(id);
        view.is_ok_and(|view| view.record.id == id && view.record.owner == Owner::Client)
    }

    async fn connect_to_port(&self, container: &str, port: u16) -> Result<Box<dyn UpgradedConnection>, ApiError> {
        Ok(Box::new(
            port_forward::connect(self.worker.containers(), container, port).await?,
        ))
    }
}

/// Converts a task, with the networks and volumes that this manager's store has for it.
fn api_task(tables: &Tables, task: &Task) -> types::Task {
    let networks = task
        .attachments
        .iter()
        .filter_map(|attachment| tables.network(attachment.network))
        .map(|network| (network.id, Network::clone(network)))
        .collect();
    let volumes: Vec<_> = tables.task_volumes(task).map(|volume| Volume::clone(volume)).collect();
    types::Task {
        volumes: convert::task_volumes(task, &volumes),
        ..convert::task(task.clone(), &networks)
    }
}

/// Finds the task whose container has this name, or an ID with this prefix.
pub(super) fn task_of_container<'a>(tables: &'a Tables, reference: &str) -> Option<&'a Arc<Task>> {
    match Reference::parse(reference)? {
        Reference::Name(id) => tables.task(id).filter(|task| task.name() == reference),
        Reference::IdPrefix => tables.tasks().find(|task| has_container_prefix(task, reference)),
    }
}

/// A worker's connection to whichever manager answers first. The attempts start [`NEXT_MANAGER_DELAY`] apart.
#[derive(Debug)]
pub(super) struct AnyManager {
    pub(super) peers: Peers,
    pub(super) addresses: Vec<String>,
}

#[boxed_async]
impl RemoteNode for AnyManager {
    fn name(&self) -> &str {
        "(a manager)"
    }

    async fn connect(&self) -> Result<Box<dyn UpgradedConnection>, ApiError> {
        let mut attempts = FuturesUnordered::new();
        for (index, address) in (0_u32..).zip(&self.addresses) {
            let delay = NEXT_MANAGER_DELAY * index;
            attempts.push(async move {
                tokio::time::sleep(delay).await;
                let connected = self.peers.connect_to_manager(address, DISCOVERY).await;
                await_consent(connected.map_err(|error| error.to_string())?).await
            });
        }
        let mut cause = "none is known".to_owned();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(stream) => return Ok(Box::new(stream)),
                Err(error) => cause = error,
            }
        }
        Err(ApiError::unavailable(format!("failed to reach a manager: {cause}")))
    }
}

/// Asks many nodes at once.
#[derive(Debug, Clone)]
pub(super) struct NodeQueries {
    pub(super) swarm: SwarmHandle,
    pub(super) peers: Peers,
}

impl NodeQueries {
    /// Gets a JSON document from each node, or calls `local` for this one. The results are sorted by hostname.
    pub(super) async fn ask<'a, T: DeserializeOwned + Send>(
        &self,
        mut nodes: Vec<Node>,
        path: &(dyn Fn(NodeId) -> String + Sync),
        local: &(dyn Fn(NodeId) -> BoxFuture<'a, Result<T, ApiError>> + Sync),
        timeout: Duration,
    ) -> Vec<(Node, Result<T, NodeError>)> {
        sort_by_hostname(&mut nodes);
        let this_node = self.swarm.view().node;
        // Each query writes its own element. An element is still `None` at the deadline if its node has not answered.
        let mut responses: Vec<Option<Result<T, NodeError>>> = nodes.iter().map(|_| None).collect();
        let mut queries = Vec::new();
        for (node, response) in nodes.iter().zip(&mut responses) {
            let query = async move {
                let result = if Some(node.id) == this_node {
                    local(node.id).await.map_err(NodeError::Local)
                } else if node.status.state == NodeState::Down {
                    Err(NodeError::Unavailable(format!(
                        "node {} is down",
                        node.description.hostname
                    )))
                } else {
                    shoal_api::get_from_node(&PeerNode::new(&self.peers, node), &path(node.id)).await
                };
                *response = Some(result);
            };
            queries.push(query.boxed());
        }
        run_until(Instant::now() + timeout, queries).await;
        let mut results = Vec::new();
        for (node, response) in nodes.into_iter().zip(responses) {
            let result = response.unwrap_or_else(|| Err(too_late(&node, timeout)));
            results.push((node, result));
        }
        results
    }
}

fn sort_by_hostname(nodes: &mut [Node]) {
    nodes.sort_by(|a, b| (&a.description.hostname, a.id).cmp(&(&b.description.hostname, b.id)));
}

/// Runs a bounded number of queries at a time, and abandons those that have not finished at the deadline.
async fn run_until(deadline: Instant, queries: Vec<BoxFuture<'_, ()>>) {
    let mut running = FuturesUnordered::new();
    for query in queries {
        if running.len() == NODES_ASKED_AT_ONCE {
            running.next().await;
        }
        running.push(timeout_at(deadline, query));
    }
    while running.next().await.is_some() {}
}

fn too_late(node: &Node, timeout: Duration) -> NodeError {
    NodeError::Unavailable(format!(
        "node {} did not respond within {} s",
        node.description.hostname,
        timeout.as_secs()
    ))
}

/// A reference that can name a task's container on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reference {
    /// `SERVICE.SLOT.TASK`.
    Name(TaskId),
    /// A prefix of the container's ID. It must be long enough not to match by chance, because the containers of other
    /// nodes must not shadow images or networks.
    IdPrefix,
}

impl Reference {
    fn parse(text: &str) -> Option<Self> {
        if let Some((_, task)) = text.rsplit_once('.') {
            return task.parse().ok().map(Self::Name);
        }
        let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        (is_hex && (SHORT_ID..=64).contains(&text.len())).then_some(Self::IdPrefix)
    }
}

/// Returns whether the ID of the task's container begins with `prefix`. That ID is a hash of the task's ID. The ID that
/// the worker reported is used only to rule tasks out without hashing, because it is not trusted and a follower may
/// lack it.
fn has_container_prefix(task: &Task, prefix: &str) -> bool {
    task.node.is_some()
        && task
            .status
            .container_id
            .as_ref()
            .is_none_or(|reported| reported.starts_with(prefix))
        && container_id(task.id).starts_with(prefix)
}

/// Another node, as the target of forwarded API requests.
#[derive(Debug)]
pub(super) struct PeerNode {
    peers: Peers,
    id: NodeId,
    name: String,
    address: Option<String>,
}

impl PeerNode {
    pub(super) fn new(peers: &Peers, node: &Node) -> Self {
        let name = match node.description.hostname.as_str() {
            "" => node.id.to_string(),
            hostname => hostname.escape_debug().to_string(),
        };
        Self {
            peers: peers.clone(),
            id: node.id,
            name,
            address: node.description.peer_address.clone(),
        }
    }

    async fn open(&self) -> Result<PausableStream, String> {
        let address = self.address.as_deref().ok_or(
            "it does not listen for other nodes; upgrade shoald there, or look in its log for a port that is in use",
        )?;
        let stream = self
            .peers
            .connect(self.id, address, SERVICE)
            .await
            .map_err(|error| match error {
                PeerError::Refused { .. } => "its version of shoald lacks this feature; upgrade it".to_owned(),
                PeerError::Unreachable { source, .. } => format!(
                    "{source}; check that it is running, and that firewalls allow TCP to {} from this manager",
                    address.escape_debug()
                ),
                PeerError::NotInSwarm => error.to_string(),
            })?;
        await_consent(stream).await
    }
}

/// Reads the other node's first message, which says whether it serves this stream.
async fn await_consent(mut stream: Stream) -> Result<PausableStream, String> {
    let response = timeout(AUTHORIZATION_TIMEOUT, stream.receive::<Refusal>()).await;
    let response = response.map_err(|_| "it did not respond in time")?;
    match response.map_err(|error| error.to_string())? {
        Some(reason) => Err(format!("it refused the request: {}", reason.escape_debug())),
        None => PausableStream::opened(stream).map_err(|error| error.to_string()),
    }
}

#[boxed_async]
impl RemoteNode for PeerNode {
    fn name(&self) -> &str {
        &self.name
    }

    async fn connect(&self) -> Result<Box<dyn UpgradedConnection>, ApiError> {
        match self.open().await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(cause) => Err(ApiError::unavailable(format!(
                "failed to reach node {}: {cause}",
                self.name
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id, TaskState};

    use super::*;

    #[test]
    fn a_worker_cannot_claim_the_id_of_another_container() {
        let mut task = convert::testing::task(TaskState::Running);
        let own = container_id(task.id);
        let other = container_id("other");
        assert!(has_container_prefix(&task, &own[..12]));
        task.status.container_id = Some(other.clone());
        assert!(!has_container_prefix(&task, &other));
    }

    #[test]
    fn only_full_names_and_long_prefixes_are_looked_up() {
        let task = TaskId::from_random(u128::MAX);
        let id = container_id(task);
        assert_eq!(
            Reference::parse(&format!("my.web.1.{task}")),
            Some(Reference::Name(task))
        );
        assert_eq!([&id[..12], &id].map(Reference::parse), [Some(Reference::IdPrefix); 2]);
        for other in [
            "",
            "web",
            "web.1",
            "alpine:3.20",
            &task.to_string(),
            &id[..11],
            &format!("{id}0"),
        ] {
            assert_eq!(Reference::parse(other), None, "{other}");
        }
    }
}
