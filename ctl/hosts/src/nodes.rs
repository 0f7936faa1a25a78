//! The requests about one node that several procedures make.

use shoal_api::types::{Node, NodeSpec, Task};
use shoal_client::{Client, Filters};
use shoal_console::error::Error;

use crate::runner::wait_until;

/// Lists the tasks that should be running on the node.
pub(crate) async fn list_tasks(client: &Client, node: &Node) -> Result<Vec<Task>, Error> {
    let filter = |key: &str, value: &str| (key.to_owned(), [(value.to_owned(), true)].into());
    let filters = Filters::from([filter("node", &node.id), filter("desired-state", "running")]);
    client.get("/tasks", "list the tasks").filters(&filters).fetch().await
}

/// Changes a node's spec, unless that makes no difference.
pub(crate) async fn set_node(client: &Client, id: &str, change: impl Fn(&mut NodeSpec)) -> Result<(), Error> {
    let update = async || {
        let node: Node = client.get(format!("/nodes/{id}"), "inspect the node").fetch().await?;
        let mut spec = node.spec.clone();
        change(&mut spec);
        if spec != node.spec {
            let call = client.post(format!("/nodes/{id}/update"), "update the node");
            call.query("version", node.version.index.to_string())
                .json(&spec)
                .done()
                .await?;
        }
        Ok(true)
    };
    wait_until("the node is updated", update).await
}
