//! Logs in to every host of Docker's swarm, and connects to both daemons on each.

use std::net::SocketAddr;

use futures_util::future::join_all;
use shoal_api::types::{LocalNodeState, Node, SystemInfo};
use shoal_client::Client;
use shoal_client::nodes::list_nodes;
use shoal_console::error::Error;
use shoal_hosts::limits::HOSTS_AT_ONCE_MAX;
use shoal_hosts::{Destination, Locator, Ssh, SurveyedHost, runner};
use shoal_syntax::label::SSH;

use crate::step::System;

/// The hosts of one migration. They are identified by their host names, which are the same in both systems.
#[derive(Debug)]
pub struct Fleet {
    /// Starts with the destination that the user has named.
    pub(crate) hosts: Vec<SurveyedHost>,
}

impl Fleet {
    /// Logs in to the destination, and then to the other nodes of its swarm.
    ///
    /// # Errors
    /// Fails with every host that cannot be reached.
    pub async fn connect(ssh: &Ssh, destination: &Destination, locator: &Locator) -> Result<Self, Error> {
        let (fleet, unreached) = Self::connect_some(ssh, destination, locator).await?;
        Error::all(unreached)?;
        Ok(fleet)
    }

    /// Returns the hosts that can be reached, and an error for each of the others.
    pub(crate) async fn connect_some(
        ssh: &Ssh,
        destination: &Destination,
        locator: &Locator,
    ) -> Result<(Self, Vec<Error>), Error> {
        let first = survey(ssh, destination).await?;
        let nodes = nodes_of(&first).await?;
        locator.check(&nodes)?;
        if nodes.len() > HOSTS_AT_ONCE_MAX {
            return Err(Error::Task {
                message: format!(
                    "the swarm has {} nodes, and at most {HOSTS_AT_ONCE_MAX} can move",
                    nodes.len()
                ),
                hint: "drain and remove the others, and add them with `shoal node add` afterwards".to_owned(),
            });
        }
        let others = nodes.iter().filter(|node| node.description.hostname != first.name());
        let outcomes = join_all(others.map(|node| survey_node(ssh, locator, &first, node))).await;
        let mut hosts = vec![first];
        let mut unreached = Vec::new();
        hosts.extend(runner::keep_failures(outcomes, &mut unreached));
        Ok((Self { hosts }, unreached))
    }

    /// Returns the host with this host name.
    pub(crate) fn host(&self, name: &str) -> Result<&SurveyedHost, Error> {
        let found = self.hosts.iter().find(|host| host.name() == name);
        found.ok_or_else(|| Error::NotFound {
            kind: "node",
            name: name.to_owned(),
        })
    }

    /// Returns the host that the user has named, which is a manager in both systems.
    pub(crate) fn first_host(&self) -> &SurveyedHost {
        &self.hosts[0]
    }

    /// Returns a manager of one of the two systems.
    pub(crate) fn manager(&self, system: System) -> Result<&Client, Error> {
        daemon(self.first_host(), system)
    }

    /// Returns a manager of Docker's swarm, or the single host's dockerd.
    pub(crate) fn docker(&self) -> Result<&Client, Error> {
        self.manager(System::Docker)
    }

    /// Returns a manager of Shoal's swarm.
    pub(crate) fn shoal(&self) -> Result<&Client, Error> {
        self.manager(System::Shoal)
    }

    /// Returns a manager of Shoal's swarm, or `None` if Shoal had no swarm when the command logged in.
    pub(crate) fn existing_swarm(&self) -> Option<&Client> {
        if is_shoal_manager(self.first_host()) {
            self.shoal().ok()
        } else {
            None
        }
    }
}

/// Returns a client of the host's dockerd or shoald.
pub(crate) fn daemon(host: &SurveyedHost, system: System) -> Result<&Client, Error> {
    match system {
        System::Docker => host.docker(),
        System::Shoal => host.shoal(),
    }
}

fn is_shoal_manager(host: &SurveyedHost) -> bool {
    host.facts.swarm.as_ref().is_some_and(|swarm| swarm.control_available)
}

/// Surveys the host, and connects to its dockerd if one runs.
async fn survey(ssh: &Ssh, destination: &Destination) -> Result<SurveyedHost, Error> {
    let mut host = SurveyedHost::survey(ssh, destination).await?;
    if let Ok(docker) = host.connection.docker_client().await {
        let info: SystemInfo = docker.get("/info", "ask dockerd").fetch().await?;
        // After `finish`, Docker's socket leads to shoald. Only shoald reports a format version.
        if info.format_version == 0 {
            host.docker = Some(docker);
        }
    }
    Ok(host)
}

/// Surveys the host of a node that the `first` host has listed, and checks that it is the right one.
async fn survey_node(ssh: &Ssh, locator: &Locator, first: &SurveyedHost, node: &Node) -> Result<SurveyedHost, Error> {
    let name = &node.description.hostname;
    let failed = |problem: String| Error::Task {
        message: format!("node {name}: {problem}"),
        hint: "say how ssh reaches it with --ssh NODE=DESTINATION, or remove a lost node with `docker node rm`"
            .to_owned(),
    };
    // The locator uses the client only to learn the SSH user of the first login, so either daemon's client will do.
    let client = first.docker().or(first.shoal())?;
    let destination = locator.destination(client, node)?;
    let host = survey(ssh, &destination)
        .await
        .map_err(|error| failed(error.to_string()))?;
    if host.name() != name {
        return Err(failed(format!("{destination} has the host name {}", host.name())));
    }
    Ok(host)
}

/// Returns the nodes of Docker's swarm or, once that is gone, of Shoal's. A single Docker host has none.
async fn nodes_of(host: &SurveyedHost) -> Result<Vec<Node>, Error> {
    let has_shoal_swarm = is_shoal_manager(host);
    let in_shoal = if has_shoal_swarm {
        list_nodes(host.shoal()?).await?
    } else {
        Vec::new()
    };
    if has_shoal_swarm && host.docker.is_none() {
        return Ok(in_shoal);
    }
    let docker = host.docker()?;
    let SystemInfo { swarm, .. } = docker.get("/info", "ask dockerd").fetch().await?;
    if swarm.local_node_state == LocalNodeState::Inactive {
        return Ok(in_shoal);
    }
    if !swarm.control_available {
        return Err(Error::Task {
            message: format!("{} is not a working manager of Docker's swarm", host.name()),
            hint: "name a host on which `docker node ls` works".to_owned(),
        });
    }
    let mut in_docker = match list_nodes(docker).await {
        Ok(nodes) => nodes,
        // An interrupted `finish` may have cost Docker its quorum. Shoal's swarm has the same hosts, so its list
        // serves.
        Err(_) if has_shoal_swarm => return Ok(in_shoal),
        Err(error) => return Err(error),
    };
    for node in &mut in_docker {
        complete_destination(node, &in_shoal);
    }
    Ok(in_docker)
}

/// Gives one of Docker's nodes what a [`Locator`] needs: a real address, and the destination that Shoal has stored for
/// it.
fn complete_destination(node: &mut Node, in_shoal: &[Node]) {
    // Docker may report a leader's address as 0.0.0.0, so a manager's Raft address is used instead.
    if let Some(status) = &node.manager_status
        && let Ok(address) = status.addr.parse::<SocketAddr>()
    {
        node.status.addr = address.ip().to_string();
    }
    let shoal_node = in_shoal
        .iter()
        .find(|other| other.description.hostname == node.description.hostname);
    if let Some(destination) = shoal_node.and_then(|shoal_node| shoal_node.spec.labels.get(SSH)) {
        node.spec.labels.insert(SSH.to_owned(), destination.clone());
    }
}
