//! Logs in to the host of a node that is already in the swarm.

use shoal_api::types::{LocalNodeState, Node};
use shoal_client::{Client, Destination};
use shoal_console::error::Error;
use shoal_syntax::label::SSH;

use crate::connection::Connection;
use crate::ssh::Ssh;

/// What OpenSSH prints if a server has answered, but the login has failed. Its exit code is the same for a dead host.
const SSH_REFUSALS: [&str; 4] = [
    "Permission denied (",
    "Too many authentication failures",
    "Host key verification failed",
    "Unable to negotiate",
];

/// What OpenSSH prints, before one of [`SSH_REFUSALS`], if the host key differs from the known one. Another machine then
/// has the address. A key that is merely unknown does not show that.
const SSH_KEY_CHANGED: &str = "REMOTE HOST IDENTIFICATION HAS CHANGED";

/// Says how ssh reaches the nodes. By default, that is a node's label `shoal.ssh` or its address.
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

/// The outcome of a search for the host of a node that is down.
pub(crate) enum HostSearch {
    Found(Box<Connection>),
    /// A machine answers, but runs no command as root, so it may be the host.
    Refused,
    /// Only machines with other names or host keys answer.
    OtherMachine,
    /// Nothing answers.
    Gone,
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

    /// Returns whether `--ssh` names the node's destination.
    pub(crate) fn is_explicit(&self, node: &Node) -> bool {
        self.destinations.iter().any(|(name, _)| is_named(node, name))
    }

    /// Returns the destinations to try for a node. Only those that `--ssh` names are certain.
    fn candidates(&self, client: &Client, node: &Node) -> Result<Vec<Destination>, Error> {
        let usual = self.destination(client, node)?;
        if self.is_explicit(node) {
            return Ok(vec![usual]);
        }
        let Some(user) = &self.user else {
            return Ok(Destination::candidates(node, client.endpoint().ssh_host()));
        };
        let mut candidates = Destination::candidates(node, Some(&usual.host));
        candidates.retain(|candidate| candidate.host.user.as_ref() == Some(user));
        Ok(candidates)
    }

    /// Logs in, and confirms that the host's daemon is that node.
    pub(crate) async fn connect(&self, ssh: &Ssh, client: &Client, node: &Node) -> Result<NodeLogin, Error> {
        let identify = async |connection: Connection| {
            let (daemon, info) = connection.ask_daemon().await?;
            if info.swarm.node_id == node.id {
                return Ok(NodeLogin { connection, daemon });
            }
            let found = if info.swarm.local_node_state == LocalNodeState::Inactive {
                "in no swarm"
            } else {
                "another node"
            };
            Err(wrong_host(&connection, node, found))
        };
        let candidates = self.candidates(client, node)?;
        ssh.connect_to_any(&candidates, identify)
            .await
            .map_err(|error| with_hint(error, node))
    }

    /// Logs in to the host of a node whose daemon may not answer. Only its host name shows that it is the right one.
    pub(crate) async fn connect_by_name(&self, ssh: &Ssh, client: &Client, node: &Node) -> Result<Connection, Error> {
        let identify = async |connection: Connection| {
            let name = host_name(&connection).await?;
            if name == node.description.hostname {
                Ok(connection)
            } else {
                Err(wrong_host(&connection, node, &name))
            }
        };
        let candidates = self.candidates(client, node)?;
        ssh.connect_to_any(&candidates, identify)
            .await
            .map_err(|error| with_hint(error, node))
    }

    /// Like [`Self::connect_by_name`], for a host that may no longer exist.
    pub(crate) async fn search(&self, ssh: &Ssh, client: &Client, node: &Node) -> HostSearch {
        let identify = async |connection: Connection| {
            let name = node.description.hostname.clone();
            if host_name(&connection).await? == name {
                Ok(connection)
            } else {
                Err(Error::NotFound { kind: "host", name })
            }
        };
        let Ok(candidates) = self.candidates(client, node) else {
            return HostSearch::Gone;
        };
        match ssh.connect_to_any(&candidates, identify).await {
            Ok(connection) => HostSearch::Found(Box::new(connection)),
            Err(error) if is_refusal(&error) => HostSearch::Refused,
            Err(error) if is_other_machine(&error) => HostSearch::OtherMachine,
            Err(_) => HostSearch::Gone,
        }
    }
}

async fn host_name(connection: &Connection) -> Result<String, Error> {
    let output = connection.run("read the host name", "uname -n").await?;
    Ok(output.trim().to_owned())
}

/// Returns whether a failure of [`Locator::search`] comes from a running machine that could not be identified.
fn is_refusal(error: &Error) -> bool {
    match error {
        Error::Handshake { reason, .. } if reason.contains(SSH_KEY_CHANGED) => false,
        Error::Handshake { reason, .. } => SSH_REFUSALS.iter().any(|phrase| reason.contains(*phrase)),
        Error::Several(failures) => failures.iter().any(is_refusal),
        Error::NotFound { .. } | Error::SshProgram { .. } => false,
        // All other failures, such as those of sudo, come after a login.
        _ => true,
    }
}

/// Returns whether a failure of [`Locator::search`] comes from a machine with another name or host key.
fn is_other_machine(error: &Error) -> bool {
    match error {
        Error::Handshake { reason, .. } => reason.contains(SSH_KEY_CHANGED),
        Error::Several(failures) => failures.iter().any(is_other_machine),
        other => matches!(other, Error::NotFound { .. }),
    }
}

fn wrong_host(connection: &Connection, node: &Node, found: &str) -> Error {
    Error::Task {
        message: format!(
            "{} is not node {}: it is {found}",
            connection.destination, node.description.hostname
        ),
        hint: hint(node),
    }
}

/// Makes one error of the failed logins, with the advice on how to name another destination.
fn with_hint(error: Error, node: &Node) -> Error {
    let message = match error {
        Error::Handshake { .. } => error.to_string(),
        Error::Several(failures) => failures.iter().map(Error::to_string).collect::<Vec<_>>().join("; "),
        other => return other,
    };
    Error::Task {
        message,
        hint: hint(node),
    }
}

fn hint(node: &Node) -> String {
    format!(
        "say how ssh reaches it with --ssh {}=DESTINATION, or name the user with --ssh-user",
        node.description.hostname
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_login(reason: &str) -> Error {
        Error::Handshake {
            host: "web1".to_owned(),
            reason: reason.to_owned(),
            hint: "",
        }
    }

    #[test]
    fn another_machine_is_told_from_a_dead_host() {
        let name = "web1".to_owned();
        assert!(is_other_machine(&Error::NotFound { kind: "host", name }));
        assert!(is_other_machine(&failed_login(SSH_KEY_CHANGED)));
        assert!(!is_other_machine(&failed_login("No route to host")));
    }

    #[test]
    fn a_host_that_refuses_the_login_is_not_taken_for_dead() {
        assert!(is_refusal(&failed_login("Host key verification failed.")));
        let dead = failed_login("ssh: connect to host web1 port 22: No route to host");
        assert!(!is_refusal(&dead));
        let denied = failed_login("ann@web1: Permission denied (publickey).");
        assert!(is_refusal(&Error::Several(vec![dead, denied])));
    }

    #[test]
    fn a_different_host_key_means_another_machine() {
        let changed = |end: &str| failed_login(&format!("@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\n{end}"));
        let denied = "ann@web1: Permission denied (publickey).";
        assert!(!is_refusal(&changed("Host key verification failed.")));
        assert!(!is_refusal(&changed(denied)));
        assert!(is_refusal(&Error::Several(vec![changed(denied), failed_login(denied)])));
    }
}
