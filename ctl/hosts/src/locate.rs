//! Logs in to the host of a node that is already in the swarm.

use shoal_api::types::{LocalNodeState, Node, SystemInfo};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_syntax::label::SSH;

use crate::connection::Connection;
use crate::destination::Destination;
use crate::ssh::Ssh;

/// Says how ssh reaches the nodes. By default, that is a node's label `shoal.ssh`, or else its address.
#[derive(Clone, Debug, Default)]
pub struct Locator {
    /// The values of `--ssh`: a node's name or ID, and its destination.
    pub destinations: Vec<(String, Destination)>,
    /// The value of `--ssh-user`, for the other nodes.
    pub user: Option<String>,
}

/// A login on a node's host.
#[derive(Debug)]
pub(crate) struct NodeLogin {
    pub(crate) connection: Connection,
    /// A client of the host's own daemon. It works only while the connection lasts.
    pub(crate) daemon: Client,
}

fn is_named(node: &Node, name: &str) -> bool {
    node.id == name || node.description.hostname == name
}

impl Locator {
    /// Fails if `--ssh` names a node that is not among all `nodes` of the swarm.
    pub fn check(&self, nodes: &[Node]) -> Result<(), Error> {
        for (name, _) in &self.destinations {
            if !nodes.iter().any(|node| is_named(node, name)) {
                return Err(Error::NotFound {
                    kind: "node",
                    name: name.clone(),
                });
            }
        }
        Ok(())
    }

    /// Returns the SSH destination of a node's host. It comes from `--ssh`, or else from the node's label `shoal.ssh`,
    /// or else from the node's address.
    ///
    /// For the last two, `--ssh-user` sets the user. Without that flag, a plain address gets the user with which
    /// `client` logs in.
    pub fn destination(&self, client: &Client, node: &Node) -> Result<Destination, Error> {
        if let Some((_, destination)) = self.destinations.iter().find(|(name, _)| is_named(node, name)) {
            return Ok(destination.clone());
        }
        let parse = |text: &str| {
            text.parse::<Destination>().map_err(|error| Error::Task {
                message: format!("cannot reach node {} at {text:?}: {error}", node.description.hostname),
                hint: hint(node),
            })
        };
        let label = node.spec.labels.get(SSH);
        let mut destination = parse(label.unwrap_or(&node.status.addr))?;
        if let Some(user) = &self.user {
            // Parsing checks that the user's name cannot become an option or shell syntax.
            let with_user = parse(&format!("{user}@{}", destination.host.name))?;
            destination.host.user = with_user.host.user;
        } else if label.is_none() {
            destination.host.user = client.endpoint().ssh_host().and_then(|host| host.user.clone());
        }
        Ok(destination)
    }

    /// Logs in, and confirms that the host's daemon is that node.
    pub(crate) async fn connect(&self, ssh: &Ssh, client: &Client, node: &Node) -> Result<NodeLogin, Error> {
        let destination = self.destination(client, node)?;
        let connection = ssh.connect(&destination).await.map_err(|error| match error {
            Error::Handshake { .. } => Error::Task {
                message: error.to_string(),
                hint: hint(node),
            },
            other => other,
        })?;
        let daemon = connection.client().await?;
        let info: SystemInfo = daemon.get("/info", "identify the host").fetch().await?;
        if info.swarm.node_id != node.id {
            let found = if info.swarm.local_node_state == LocalNodeState::Inactive {
                "in no swarm"
            } else {
                "another node"
            };
            let message = format!("{destination} is not node {}: it is {found}", node.description.hostname);
            return Err(Error::Task {
                message,
                hint: hint(node),
            });
        }
        Ok(NodeLogin { connection, daemon })
    }
}

fn hint(node: &Node) -> String {
    format!(
        "say how ssh reaches it with --ssh {}=DESTINATION, or name the user with --ssh-user",
        node.description.hostname
    )
}
