//! Legacy links (`--link`) between containers on the default bridge: entries in `/etc/hosts`, environment variables,
//! and access to the exposed ports despite `--icc=false`.
//!
//! The variables are fixed when the linking container starts. The hosts entry follows the linked container's address.
//! A link to a container that has been removed is ignored. On other networks, links are DNS aliases in `shoal-network`.

use std::net::IpAddr;
use std::sync::Arc;

use shoal_network::{BridgeLink, ContainerInterface, PortRange};
use shoal_proto::model::PortProtocol;

use super::Networking;
use crate::{ContainerError, ContainerRecord, ContainerSpec, ContainerView, Owner, Sandbox};

/// A link to a running container.
#[derive(Debug)]
pub(crate) struct Link {
    alias: String,
    address: IpAddr,
    target: Arc<ContainerRecord>,
}

impl Networking {
    /// Removes a link from the stored spec. If the container has a process, the link's access and hosts entry go too.
    pub(crate) async fn remove_link(self: &Arc<Self>, reference: &str, alias: &str) -> Result<(), ContainerError> {
        let id = self.containers.resolve(reference)?;
        let _lock = self.containers.lock(&id).await;
        let has_alias = |link: &String| link.split_once(':').is_some_and(|(_, link_alias)| link_alias == alias);
        let mut spec = match self.containers.spec(&id) {
            Some(spec) if spec.links.iter().any(has_alias) => spec,
            _ => return Err(ContainerError::NotFound(format!("{reference}/{alias}"))),
        };
        spec.links.retain(|link| !has_alias(link));
        self.containers
            .update_stored(&id, |stored| stored.spec.links.clone_from(&spec.links))
            .await?;
        if !self.containers.has_process(&id) {
            return Ok(());
        }
        self.allow_links(&id, &spec).await?;
        let alias = alias.to_owned();
        self.threads
            .run(self, move |this| {
                let no_new_entries = "";
                this.edit_hosts(&id, |_, names| is_entry_of(&alias, names), no_new_entries)
            })
            .await
    }

    /// Resolves the links of a container that is about to start, and lets it reach their ports.
    pub(crate) async fn open_links(
        &self,
        id: &str,
        spec: &ContainerSpec,
        sandbox: Option<&Sandbox>,
    ) -> Result<Vec<Link>, ContainerError> {
        let is_on_bridge = sandbox.is_some_and(|sandbox| bridge_address(&sandbox.interfaces).is_some());
        if spec.links.is_empty() || !is_on_bridge {
            return Ok(Vec::new());
        }
        let mut links = Vec::new();
        for (alias, target) in self.link_targets(spec) {
            links.push(self.resolve_link(&spec.name, alias, target)?);
        }
        self.allow_links(id, spec).await?;
        Ok(links)
    }

    /// Builds the link from the container named `linking_name` to `target`, which must run on the default bridge.
    fn resolve_link(&self, linking_name: &str, alias: &str, target: ContainerView) -> Result<Link, ContainerError> {
        let name = &target.record.name;
        if !target.state.is_running() {
            return Err(ContainerError::Failed(format!(
                "Cannot link to a non running container: /{name} AS /{linking_name}/{alias}: start {name} first"
            )));
        }
        // A task's container is on the gateway bridge, not on the default one, so it cannot be linked to.
        let holder = self.network_holder(&target.record);
        let is_task = holder.owner == Owner::Client;
        let address = if is_task {
            None
        } else {
            bridge_address(&holder.network.interfaces)
        };
        let Some(address) = address else {
            return Err(ContainerError::Failed(format!(
                "Cannot link to /{name}, as it does not belong to the default network: connect both to one network"
            )));
        };
        Ok(Link {
            alias: alias.to_owned(),
            address,
            target: target.record,
        })
    }

    /// Lets a container reach the exposed ports of exactly the containers that it links to.
    async fn allow_links(&self, id: &str, spec: &ContainerSpec) -> Result<(), ContainerError> {
        let mut links = Vec::new();
        for (_, target) in self.link_targets(spec) {
            links.push(BridgeLink {
                container: self.network_holder(&target.record).id.clone(),
                ports: port_ranges(&target.record.config.exposed_ports),
            });
        }
        Ok(self.networks.set_bridge_links(id, links).await?)
    }

    /// Returns the container that `record` has joined with `--network container:`, or else `record` itself.
    fn network_holder(&self, record: &Arc<ContainerRecord>) -> Arc<ContainerRecord> {
        if let Some(stored) = self.containers.stored(&record.id)
            && let Some(joined) = stored.spec.network_container()
            && let Ok(view) = self.containers.find(joined)
        {
            return view.record;
        }
        record.clone()
    }

    /// Returns the alias and the linked container of each link whose container still exists.
    fn link_targets<'a>(&self, spec: &'a ContainerSpec) -> Vec<(&'a str, ContainerView)> {
        bridge_links(spec)
            .filter_map(|(id, alias)| Some((alias, self.containers.get(id)?)))
            .collect()
    }

    /// Writes a container's current address into `/etc/hosts` of the containers that link to it. Those containers can
    /// write to the file themselves and so break the edit, which is why a failure is only logged.
    pub(crate) fn update_links_to(&self, target: &ContainerRecord) {
        let Some(address) = bridge_address(&target.network.interfaces) else {
            return;
        };
        for (id, stored) in self.containers.live_with_links() {
            for (alias, linked) in self.link_targets(&stored.spec) {
                if self.network_holder(&linked.record).id != target.id {
                    continue;
                }
                let entry = hosts_entry(alias, address, &linked.record);
                if let Err(error) = self.edit_hosts(&id, |_, names| is_entry_of(alias, names), &entry) {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(container = id, error, "failed to update a link's address in /etc/hosts");
                }
            }
        }
    }
}

impl Link {
    pub(crate) fn hosts_entry(&self) -> String {
        hosts_entry(&self.alias, self.address, &self.target)
    }

    /// The variables that the linking container gets. `own_name` is that container's name.
    pub(crate) fn variables(&self, own_name: &str) -> Vec<String> {
        let config = &self.target.config;
        variables(
            own_name,
            &self.alias,
            self.address,
            &port_ranges(&config.exposed_ports),
            &config.env,
        )
    }
}

/// Splits each of the spec's links, which have the form `CONTAINER_ID:ALIAS`. Returns none unless the container is on
/// the default bridge.
fn bridge_links(spec: &ContainerSpec) -> impl Iterator<Item = (&str, &str)> {
    let is_on_bridge = matches!(spec.network_mode.as_str(), "default" | "bridge");
    let links: &[String] = if is_on_bridge { &spec.links } else { &[] };
    links.iter().filter_map(|link| link.split_once(':'))
}

fn bridge_address(interfaces: &[ContainerInterface]) -> Option<IpAddr> {
    interfaces
        .iter()
        .find(|interface| interface.network == "bridge")
        .map(|interface| interface.address.address)
}

/// Formats a link's line of `/etc/hosts`: the address, the alias, and the linked container's host name and name.
fn hosts_entry(alias: &str, address: IpAddr, target: &ContainerRecord) -> String {
    let name = if target.name == alias {
        String::new()
    } else {
        format!(" {}", target.name)
    };
    format!("{address}\t{alias} {}{name}\n", target.hostname)
}

/// Returns whether the `names` of a line in `/etc/hosts` are those of the link `alias`. A link's line always has a
/// second name, which tells it from an `--add-host` entry for the same name.
fn is_entry_of(alias: &str, names: &str) -> bool {
    names.split_once(' ').is_some_and(|(first, _)| first == alias)
}

const PROTOCOLS: [(&str, PortProtocol); 3] = [
    ("tcp", PortProtocol::Tcp),
    ("sctp", PortProtocol::Sctp),
    ("udp", PortProtocol::Udp),
];

/// Parses `PORT[-PORT][/PROTOCOL]`. Returns `None` if it is malformed.
fn parse_exposed(entry: &str) -> Option<PortRange> {
    let (ports, protocol_name) = entry.split_once('/').unwrap_or((entry, "tcp"));
    let (_, protocol) = PROTOCOLS
        .into_iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(protocol_name))?;
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (first <= last).then_some(PortRange { protocol, first, last })
}

/// Merges the exposed ports that overlap or are consecutive. The result is ordered by [`PROTOCOLS`], then by port.
fn port_ranges(exposed: &[String]) -> Vec<PortRange> {
    let mut ranges: Vec<PortRange> = Vec::new();
    for (_, protocol) in PROTOCOLS {
        let parsed = exposed.iter().filter_map(|entry| parse_exposed(entry));
        let mut of_protocol: Vec<PortRange> = parsed.filter(|range| range.protocol == protocol).collect();
        of_protocol.sort_by_key(|range| range.first);
        for range in of_protocol {
            if let Some(previous) = ranges.last_mut()
                && previous.protocol == protocol
                && range.first <= previous.last.saturating_add(1)
            {
                previous.last = previous.last.max(range.last);
            } else {
                ranges.push(range);
            }
        }
    }
    ranges
}

/// Builds Docker's variables for one link. For the alias `db` and the exposed port 5432, they include `DB_PORT`,
/// `DB_PORT_5432_TCP_ADDR` and `DB_NAME`, and `DB_ENV_X` for each variable `X` of the linked container.
fn variables(own_name: &str, alias: &str, address: IpAddr, ports: &[PortRange], env: &[String]) -> Vec<String> {
    let mut variables = Vec::new();
    for &PortRange { protocol, first, last } in ports {
        let scheme = PROTOCOLS
            .iter()
            .find(|(_, known)| *known == protocol)
            .map_or("tcp", |(name, _)| *name);
        let upper_scheme = scheme.to_uppercase();
        // `PORT` describes the first exposed port.
        if variables.is_empty() {
            variables.push(format!("PORT={scheme}://{address}:{first}"));
        }
        for port in first..=last {
            let key = format!("PORT_{port}_{upper_scheme}");
            variables.push(format!("{key}={scheme}://{address}:{port}"));
            variables.push(format!("{key}_ADDR={address}"));
            variables.push(format!("{key}_PORT={port}"));
            variables.push(format!("{key}_PROTO={scheme}"));
        }
        if first < last {
            let key = format!("PORT_{first}_{upper_scheme}");
            variables.push(format!("{key}_START={scheme}://{address}:{first}"));
            variables.push(format!("{key}_PORT_START={first}"));
            variables.push(format!("{key}_END={scheme}://{address}:{last}"));
            variables.push(format!("{key}_PORT_END={last}"));
        }
    }
    variables.push(format!("NAME=/{own_name}/{alias}"));
    for entry in env {
        if let Some((name, _)) = entry.split_once('=')
            && !matches!(name, "HOME" | "PATH")
        {
            variables.push(format!("ENV_{entry}"));
        }
    }
    let prefix = alias.to_uppercase().replace('-', "_");
    variables
        .into_iter()
        .map(|variable| format!("{prefix}_{variable}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_ports_are_joined_and_tcp_comes_first() {
        let ranges = port_ranges(&["53/udp", "81/tcp", "80", "82-90/tcp", "65535/tcp", "http"].map(str::to_owned));
        let found: Vec<_> = ranges
            .iter()
            .map(|range| (range.protocol, range.first, range.last))
            .collect();
        assert_eq!(
            found,
            [
                (PortProtocol::Tcp, 80, 90),
                (PortProtocol::Tcp, 65535, 65535),
                (PortProtocol::Udp, 53, 53)
            ]
        );
    }

    #[test]
    fn variables_describe_the_ports_and_the_environment() {
        let ports = port_ranges(&["80/tcp", "81/tcp"].map(str::to_owned));
        let env = ["PATH=/bin", "USER=a=b", "UNSET"].map(str::to_owned);
        let expected = [
            "MY_DB_PORT=tcp://10.0.0.2:80",
            "MY_DB_PORT_80_TCP=tcp://10.0.0.2:80",
            "MY_DB_PORT_80_TCP_ADDR=10.0.0.2",
            "MY_DB_PORT_80_TCP_PORT=80",
            "MY_DB_PORT_80_TCP_PROTO=tcp",
            "MY_DB_PORT_81_TCP=tcp://10.0.0.2:81",
            "MY_DB_PORT_81_TCP_ADDR=10.0.0.2",
            "MY_DB_PORT_81_TCP_PORT=81",
            "MY_DB_PORT_81_TCP_PROTO=tcp",
            "MY_DB_PORT_80_TCP_START=tcp://10.0.0.2:80",
            "MY_DB_PORT_80_TCP_PORT_START=80",
            "MY_DB_PORT_80_TCP_END=tcp://10.0.0.2:81",
            "MY_DB_PORT_80_TCP_PORT_END=81",
            "MY_DB_NAME=/web/my-db",
            "MY_DB_ENV_USER=a=b",
        ];
        assert_eq!(
            variables("web", "my-db", IpAddr::from([10, 0, 0, 2]), &ports, &env),
            expected
        );
    }
}
