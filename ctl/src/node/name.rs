//! Resolves a node name given on the command line, including `self`.

use shoal_api::types::SystemInfo;

use crate::error::Error;
use crate::transport::Client;

/// The name to ask for: `self` is the node that answers.
pub(crate) async fn resolve(client: &Client, name: &str) -> Result<String, Error> {
    if name != "self" {
        return Ok(name.to_owned());
    }
    let info: SystemInfo = client.get("/info", "find this node").fetch().await?;
    if info.swarm.node_id.is_empty() {
        // Asking for an empty identifier would list all nodes; a call of the swarm says what is the matter.
        client.get("/nodes", "find this node").done().await?;
        return Err(Error::NotFound { kind: "node", name: name.to_owned() });
    }
    Ok(info.swarm.node_id)
}
