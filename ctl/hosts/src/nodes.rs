//! The requests and questions about one node that several procedures have in common.

use shoal_api::types::{ContainerSummary, Node, NodeSpec, Reachability, Service, Task};
use shoal_client::{Client, Filters};
use shoal_console::error::Error;

use crate::runner::wait_until;

pub(crate) const TASK_LABEL: &str = "com.docker.swarm.task.id";
pub(crate) const SERVICE_NAME_LABEL: &str = "com.docker.swarm.service.name";

pub(crate) fn is_task(container: &ContainerSummary) -> bool {
    container.labels.contains_key(TASK_LABEL)
}

/// Returns whether the node is a manager that takes part in the quorum.
pub(crate) fn is_reachable_manager(node: &Node) -> bool {
    let status = node.manager_status.as_ref();
    status.is_some_and(|status| status.reachability == Reachability::Reachable)
}

/// Fetches a node by its ID.
pub(crate) async fn inspect_node(client: &Client, id: &str) -> Result<Node, Error> {
    client.get(format!("/nodes/{id}"), "inspect the node").fetch().await
}

/// Lists the tasks that should be running on the node.
pub(crate) async fn list_tasks(client: &Client, node: &Node) -> Result<Vec<Task>, Error> {
    let filter = |key: &str, value: &str| (key.to_owned(), [(value.to_owned(), true)].into());
    let filters = Filters::from([filter("node", &node.id), filter("desired-state", "running")]);
    client.get("/tasks", "list the tasks").filters(&filters).fetch().await
}

/// Lists all tasks of the node that the managers still know, including those that have ended.
pub(crate) async fn task_history(client: &Client, node: &Node) -> Result<Vec<Task>, Error> {
    let filters = Filters::from([("node".to_owned(), [(node.id.clone(), true)].into())]);
    client.get("/tasks", "list the tasks").filters(&filters).fetch().await
}

/// Lists the services with their task counts.
pub(crate) async fn list_services(manager: &Client) -> Result<Vec<Service>, Error> {
    manager
        .get("/services", "list the services")
        .query("status", "true")
        .fetch()
        .await
}

/// Changes a node's spec, unless that makes no difference. After a concurrent update, it reads the spec again and
/// retries.
pub(crate) async fn set_node(client: &Client, id: &str, change: impl Fn(&mut NodeSpec)) -> Result<(), Error> {
    let update = async || {
        let node = inspect_node(client, id).await?;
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
