//! Checks whether the managers have what `shoal compose` and `service run` need. Older ones would ignore their
//! labels and fields.

use shoal_api::types::Node;
use shoal_client::Client;
use shoal_console::error::Error;

/// The format version of `shoal.stopped`, `KeepFailed` and a one-off task's `Command`.
const COMPOSE_VERSION: u32 = 13;

/// Returns whether every manager has at least `COMPOSE_VERSION`.
pub(crate) async fn managers_are_current(client: &Client) -> Result<bool, Error> {
    let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
    let mut managers = nodes.iter().filter(|node| node.manager_status.is_some());
    Ok(managers.all(|node| node.description.engine.format_version >= COMPOSE_VERSION))
}
