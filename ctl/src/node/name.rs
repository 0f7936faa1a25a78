//! Resolves a node name given on the command line, including `self`.

use shoal_api::types::SystemInfo;
use shoal_client::Client;
use shoal_console::error::Error;

/// Resolves `self` to the ID of the daemon's own node. Other names are returned unchanged.
pub(crate) async fn resolve(client: &Client, name: &str) -> Result<String, Error> {
    if name != "self" {
        return Ok(name.to_owned());
    }
    let info: SystemInfo = client.get("/info", "find this node").fetch().await?;
    if info.swarm.node_id.is_empty() {
        // An empty ID would list all nodes. Make a swarm call instead, so that the daemon reports the real error.
        client.get("/nodes", "find this node").done().await?;
        return Err(Error::NotFound { kind: "node", name: name.to_owned() });
    }
    Ok(info.swarm.node_id)
}
