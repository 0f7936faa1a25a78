//! Logs in to every host of Docker's swarm, and connects to both daemons on each.

use futures_util::future::join_all;
use shoal_api::types::{LocalNodeState, Node, SystemInfo};
use shoal_client::Client;
use shoal_client::nodes::list_nodes;
use shoal_console::error::Error;
use shoal_syntax::label::SSH;

use crate::hosts::{Destination, Host, LocateFlags, Ssh};
use crate::limits::HOSTS_AT_ONCE_MAX;

/// The hosts of one migration. They are identified by their host names, which are the same in both systems.
pub(super) struct Fleet {
    /// Starts with the destination that the user has named.
    pub(super) hosts: Vec<Host>,
}

impl Fleet {
    /// Fails with every host that cannot be reached.
    pub(super) async fn connect(ssh: &Ssh, destination: &Destination, locate: &LocateFlags) -> Result<Self, Error> {
        let (fleet, unreached) = Self::connect_some(ssh, destination, locate).await?;
        Error::all(unreached).map(|()| fleet)
    }

    /// Returns the hosts that can be reached, and an error for each of the others.
    pub(super) async fn connect_some(
        ssh: &Ssh,
        destination: &Destination,
        locate: &LocateFlags,
    ) -> Result<(Self, Vec<Error>), Error> {
        let first = survey(ssh, destination).await?;
        let nodes = nodes_of(&first).await?;
        locate.check(&nodes)?;
        if nodes.len() > HOSTS_AT_ONCE_MAX {
            return Err(Error::Task {
                message: format!("the swarm has {} nodes, and at most {HOSTS_AT_ONCE_MAX} can move", nodes.len()),
                hint: "drain and remove the others, and add them with `shoal node add` afterwards".to_owned(),
            });
        }
        let reach = async |node: &Node| {
            let name = &node.description.hostname;
            let failed = |problem: String| Error::Task {
                message: format!("node {name}: {problem}"),
                hint: "say how ssh reaches it with --ssh NODE=DESTINATION, or remove a lost node with `docker node rm`"
                    .to_owned(),
            };
            let destination = locate.destination(first.docker().or(first.shoal())?, node)?;
            let host = survey(ssh, &destination).await.map_err(|error| failed(error.to_string()))?;
            if host.name() != name {
                return Err(failed(format!("{destination} has the host name {}", host.name())));
            }
            Ok(host)
        };
        let others = nodes.iter().filter(|node| node.description.hostname != first.name());
        let outcomes = join_all(others.map(reach)).await;
        let mut hosts = vec![first];
        let mut unreached = Vec::new();
        for outcome in outcomes {
            match outcome {
                Ok(host) => hosts.push(host),
                Err(error) => unreached.push(error),
            }
        }
        Ok((Self { hosts }, unreached))
    }

    pub(super) fn host(&self, name: &str) -> Result<&Host, Error> {
        let found = self.hosts.iter().find(|host| host.name() == name);
        found.ok_or_else(|| Error::NotFound { kind: "node", name: name.to_owned() })
    }

    /// Returns a manager of Docker's swarm, or the single host's dockerd.
    pub(super) fn docker(&self) -> Result<&Client, Error> {
        self.hosts[0].docker()
    }

    /// Returns a manager of Shoal's swarm.
    pub(super) fn shoal(&self) -> Result<&Client, Error> {
        self.hosts[0].shoal()
    }

    /// Like [`Self::shoal`], but `None` if there was no swarm when the command logged in.
    pub(super) fn swarm(&self) -> Option<&Client> {
        if is_manager(&self.hosts[0]) { self.shoal().ok() } else { None }
    }
}

fn is_manager(host: &Host) -> bool {
    host.facts.swarm.as_ref().is_some_and(|swarm| swarm.control_available)
}

async fn survey(ssh: &Ssh, destination: &Destination) -> Result<Host, Error> {
    let mut host = Host::survey(ssh, destination).await?;
    if let Ok(docker) = host.connection.docker_client().await {
        let info: SystemInfo = docker.get("/info", "ask dockerd").fetch().await?;
        // Only shoald reports a format version.
        if info.format_version == 0 {
            host.docker = Some(docker);
        }
    }
    Ok(host)
}

/// Returns the nodes of Docker's swarm or, once that is gone, of Shoal's. Each has the destination that Shoal has stored.
async fn nodes_of(host: &Host) -> Result<Vec<Node>, Error> {
    let in_shoal = if is_manager(host) { list_nodes(host.shoal()?).await? } else { Vec::new() };
    if is_manager(host) && host.docker.is_none() {
        return Ok(in_shoal);
    }
    let swarm = host.docker()?.get("/info", "ask dockerd").fetch::<SystemInfo>().await?.swarm;
    if swarm.local_node_state == LocalNodeState::Inactive {
        return Ok(in_shoal);
    }
    if !swarm.control_available {
        return Err(Error::Task {
            message: format!("{} is not a working manager of Docker's swarm", host.name()),
            hint: "name a host on which `docker node ls` works".to_owned(),
        });
    }
    let mut nodes = match list_nodes(host.docker()?).await {
        // An interrupted `finish` may have cost Docker its quorum.
        Err(_) if is_manager(host) => return Ok(in_shoal),
        outcome => outcome?,
    };
    for node in &mut nodes {
        // The status of a leader can have the address 0.0.0.0.
        let manager = node.manager_status.as_ref().and_then(|status| status.addr.parse::<std::net::SocketAddr>().ok());
        if let Some(address) = manager {
            node.status.addr = address.ip().to_string();
        }
        let twin = in_shoal.iter().find(|twin| twin.description.hostname == node.description.hostname);
        if let Some(destination) = twin.and_then(|twin| twin.spec.labels.get(SSH)) {
            node.spec.labels.insert(SSH.to_owned(), destination.clone());
        }
    }
    Ok(nodes)
}
