//! Lets a manager find the node of a standalone container, which the swarm's state does not record.

use std::io;

use serde::{Deserialize, Serialize};
use shoal_engine::{ContainerError, Engine, Owner};
use shoal_peer::Peers;
use shoal_proto::model::NodeId;
use tokio::time::timeout;

use super::messages::{MoveServiceRequest, SERVICE};
use crate::connection::Reply;
use crate::limits::MOVE_REQUEST_TIMEOUT;

/// A standalone container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundContainer {
    /// The full ID.
    pub id: String,
    pub name: String,
}

/// Asks another node for its standalone container with this name, ID or ID prefix. Only managers get an answer.
///
/// # Errors
/// Fails if the node does not answer in time, or if the reference is ambiguous or names an unreadable container.
pub async fn find_container(
    peers: &Peers,
    node: NodeId,
    address: &str,
    reference: &str,
) -> io::Result<Option<FoundContainer>> {
    let ask = async {
        let mut stream = peers.connect(node, address, SERVICE).await.map_err(io::Error::other)?;
        stream
            .send(&MoveServiceRequest::FindContainer(reference.to_owned()))
            .await?;
        stream.receive::<Reply<_>>().await?.map_err(io::Error::other)
    };
    timeout(MOVE_REQUEST_TIMEOUT, ask)
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Like [`find_container`], for this node.
///
/// # Errors
/// Fails if the reference is ambiguous or names an unreadable container.
pub fn find_local_container(engine: &Engine, reference: &str) -> Result<Option<FoundContainer>, ContainerError> {
    match engine.inspect(reference).map(|view| view.record) {
        // The container belongs to a task, so it is not standalone.
        Ok(record) if record.owner == Owner::Client => Ok(None),
        Ok(record) => Ok(Some(FoundContainer {
            id: record.id.clone(),
            name: record.name.clone(),
        })),
        Err(ContainerError::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
