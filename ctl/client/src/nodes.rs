//! Finds the nodes of the swarm.

use shoal_api::types::{Node, SystemInfo};
use shoal_console::error::Error;

use crate::Client;

/// Resolves `self` to the ID of the daemon's own node. Other names are returned unchanged.
pub async fn resolve(client: &Client, name: &str) -> Result<String, Error> {
    if name != "self" {
        return Ok(name.to_owned());
    }
    let info: SystemInfo = client.get("/info", "find this node").fetch().await?;
    if info.swarm.node_id.is_empty() {
        // An empty ID would list all nodes. Make a swarm call instead, so that the daemon reports the real error.
        client.get("/nodes", "find this node").done().await?;
        return Err(Error::NotFound {
            kind: "node",
            name: name.to_owned(),
        });
    }
    Ok(info.swarm.node_id)
}

/// Like [`resolve`], for a command that changes the node. `self` must then be the context's own host.
pub async fn resolve_for_change(client: &Client, name: &str) -> Result<String, Error> {
    if name == "self" {
        client.require_own_host()?;
    }
    resolve(client, name).await
}

/// Lists all nodes of the swarm.
pub async fn list_nodes(client: &Client) -> Result<Vec<Node>, Error> {
    client.get("/nodes", "list the nodes").fetch().await
}
