//! Attaches standalone containers to networks. It owns their endpoints, their legacy links and their `/etc/hosts`. A
//! client that supervises its own containers, such as the agent, sets up their networks itself.
//!
//! An endpoint is a container's network namespace with its interfaces and host ports; a [`Sandbox`] describes it. It is
//! created, changed and released under its container's lock. Overlay addresses come from other hosts, so they
//! are allocated before the lock is taken.

mod hosts_file;
mod links;

use std::sync::Arc;

use shoal_network::{AttachmentNetwork, ContainerInterface, ContainerRef, EndpointConfig, HostNetworks};

pub(crate) use self::hosts_file::write_etc_files;
pub(crate) use self::links::Link;
use crate::base::Base;
use crate::containers::Containers;
use crate::etc_files::{entries, own_addresses, own_names};
use crate::fences::Fences;
use crate::stored::{SPEC_FILE, StoredSpec};
use crate::threads::Threads;
use crate::{ContainerError, ContainerRecord, ContainerSpec, Sandbox};

#[derive(Debug)]
pub(crate) struct Networking {
    containers: Arc<Containers>,
    fences: Arc<Fences>,
    networks: HostNetworks,
    threads: Threads,
}

impl Networking {
    pub(crate) fn new(base: &Base) -> Self {
        Self {
            containers: base.containers.clone(),
            fences: base.fences.clone(),
            networks: base.networks.clone(),
            threads: base.threads.clone(),
        }
    }

    /// Adds a network to the stored spec, and attaches it at once if the container has a process. If a container
    /// without a process already has the network, its settings are replaced.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        reference: &str,
        config: EndpointConfig,
    ) -> Result<(), ContainerError> {
        let id = &self.containers.resolve(reference)?;
        let networks = &self.networks;
        let spec = self.check_connect(id, &config)?;
        let new = with_hostname(&spec, &config);
        if self.containers.has_process(id) {
            networks
                .allocate_addresses(ContainerRef { id, name: &spec.name }, std::slice::from_ref(&new))
                .await?;
        }
        let _lock = self.fences.lock_unfenced(id).await?;
        // Another request may have connected it in the meantime.
        let mut spec = self.check_connect(id, &config)?;
        if self.containers.has_process(id) {
            let connected = networks
                .connect(ContainerRef { id, name: &spec.name }, &endpoints(&spec), &new)
                .await;
            let interfaces = connected.inspect_err(|_| networks.release_addresses(id, Some(config.network)))?;
            self.set_interfaces(id, interfaces).await?;
        }
        match spec.networks.iter_mut().find(|known| known.network == config.network) {
            Some(known) => {
                // The old settings may have reserved an address for a restart, so release it.
                networks.release_addresses(id, Some(config.network));
                *known = config;
            }
            None => spec.networks.push(config),
        }
        self.containers
            .update_stored(id, |stored| stored.spec.networks = spec.networks)
            .await
    }

    pub(crate) async fn disconnect(
        self: &Arc<Self>,
        reference: &str,
        network: AttachmentNetwork,
    ) -> Result<(), ContainerError> {
        let id = &self.containers.resolve(reference)?;
        let networks = &self.networks;
        let _lock = self.fences.lock_unfenced(id).await?;
        let spec = self.connectable_spec(id)?;
        if !spec.networks.iter().any(|config| config.network == network) {
            let network = networks.name_of(network).unwrap_or_default();
            return Err(ContainerError::NotConnected {
                container: spec.name,
                network,
            });
        }
        if self.containers.has_process(id) {
            let container = ContainerRef { id, name: &spec.name };
            let interfaces = networks.disconnect(container, &endpoints(&spec), network).await?;
            self.set_interfaces(id, interfaces).await?;
        }
        networks.release_addresses(id, Some(network));
        self.containers
            .update_stored(id, |stored| {
                stored.spec.networks.retain(|config| config.network != network)
            })
            .await
    }

    pub(crate) async fn disconnect_overlay_networks(self: &Arc<Self>) {
        for view in self.containers.all() {
            if !view.state.has_process() {
                continue;
            }
            let id = &view.record.id;
            let networks = self.containers.spec(id).map(|spec| spec.networks).unwrap_or_default();
            for config in &networks {
                if !matches!(config.network, AttachmentNetwork::Overlay(_)) {
                    continue;
                }
                let network = self.networks.name_of(config.network);
                tracing::warn!(
                    container = view.record.name,
                    network,
                    "disconnecting from an overlay network because the node left the swarm"
                );
                if let Err(error) = self.disconnect(id, config.network).await {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(
                        container = id,
                        error,
                        "failed to disconnect a container from an overlay network"
                    );
                }
            }
        }
    }

    /// Creates the container's endpoint. Returns `None` if it uses the host's network or another container's.
    pub(crate) async fn open_sandbox(&self, id: &str, spec: &ContainerSpec) -> Result<Option<Sandbox>, ContainerError> {
        if !spec.has_endpoint() {
            return Ok(None);
        }
        let nameservers = spec
            .dns
            .nameservers
            .iter()
            .filter_map(|text| text.parse().ok())
            .collect();
        let container = ContainerRef { id, name: &spec.name };
        // A running container that has joined this one still uses the network namespace of the previous run.
        let previous = self
            .containers
            .process_in_network_of(id)
            .map(|pid| format!("/proc/{pid}/ns/net").into());
        let endpoint = self
            .networks
            .open_endpoint(container, &endpoints(spec), &spec.ports, nameservers, previous)
            .await?;
        Ok(Some(Sandbox {
            namespace: endpoint.namespace,
            interfaces: endpoint.interfaces,
            host_gateway: endpoint.host,
            ports: Vec::new(),
            bindings: endpoint.ports,
        }))
    }

    /// Frees the interfaces, ports and DNS names of a standalone container that has no process. The caller must hold
    /// the container's lock.
    pub(crate) async fn release_endpoint(&self, id: &str) -> Result<(), ContainerError> {
        if self.containers.stored(id).is_some() && !self.containers.has_process(id) {
            self.networks.close_endpoint(id).await?;
        }
        Ok(())
    }

    /// Removes the container's endpoint, whatever its state, and releases its overlay addresses.
    pub(crate) async fn leave_networks(&self, id: &str) -> Result<(), ContainerError> {
        let closed = self.networks.close_endpoint(id).await;
        self.networks.release_addresses(id, None);
        Ok(closed?)
    }

    /// Records a container's new interfaces, and updates its addresses in its own `/etc/hosts` and in those of the
    /// containers that link to it.
    async fn set_interfaces(
        self: &Arc<Self>,
        id: &str,
        interfaces: Vec<ContainerInterface>,
    ) -> Result<(), ContainerError> {
        let old_record = self.containers.inspect(id)?.record;
        let domain = self.containers.spec(id).and_then(|spec| spec.domainname);
        self.threads
            .run(self, move |this| {
                let id = &old_record.id;
                this.replace_own_hosts_entries(&old_record, domain.as_deref(), &interfaces);
                this.containers
                    .update_record(id, |record| record.network.interfaces = interfaces)?;
                if let Some(view) = this.containers.get(id) {
                    this.update_links_to(&view.record);
                }
                Ok(())
            })
            .await
    }

    /// In the container's own `/etc/hosts`, replaces the addresses in `old_record` with those of `interfaces`. A
    /// failure is only logged.
    fn replace_own_hosts_entries(
        &self,
        old_record: &ContainerRecord,
        domain: Option<&str>,
        interfaces: &[ContainerInterface],
    ) {
        let id = &old_record.id;
        let container_names = own_names(&old_record.hostname, domain);
        let bridge_is_gateway = false;
        let old_addresses = own_addresses(&old_record.network.interfaces, bridge_is_gateway);
        let is_old = |address: &str, names: &str| {
            names == container_names && address.parse().is_ok_and(|address| old_addresses.contains(&address))
        };
        let new_entries = entries(&container_names, &own_addresses(interfaces, bridge_is_gateway));
        if let Err(error) = self.edit_hosts(id, is_old, &new_entries) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(
                container = id,
                error,
                "failed to update the container's addresses in /etc/hosts"
            );
        }
    }

    /// Returns the stored spec if the container may be connected to this network.
    fn check_connect(&self, id: &str, config: &EndpointConfig) -> Result<ContainerSpec, ContainerError> {
        let spec = self.connectable_spec(id)?;
        self.networks.check(config)?;
        if self.containers.has_process(id) && spec.networks.iter().any(|known| known.network == config.network) {
            let network = self.networks.name_of(config.network).unwrap_or_default();
            return Err(ContainerError::Connected {
                container: spec.name,
                network,
            });
        }
        Ok(spec)
    }

    /// The stored spec, if its network mode allows the networks to change.
    fn connectable_spec(&self, id: &str) -> Result<ContainerSpec, ContainerError> {
        let spec = self
            .containers
            .spec(id)
            .ok_or_else(|| ContainerError::NotFound(id.to_owned()))?;
        if spec.network_container().is_some() {
            return Err(ContainerError::FixedNetworkMode(
                "container sharing network namespace with another container or host cannot be connected to any other \
                 network",
            ));
        }
        match spec.network_mode.as_str() {
            "host" => Err(ContainerError::FixedNetworkMode(
                "container cannot be disconnected from host network or connected to host network",
            )),
            "none" => Err(ContainerError::FixedNetworkMode(
                "container cannot be connected to multiple networks with one of the networks in private (none) mode",
            )),
            _ => Ok(spec),
        }
    }

    /// The ID, name and networks of each live standalone container whose record cannot be read. If its spec cannot
    /// be read either, it keeps its interfaces and ports but has no DNS names.
    pub(crate) fn unreadable_endpoints(&self) -> Vec<(String, String, Vec<EndpointConfig>)> {
        let mut found = Vec::new();
        for id in self.containers.unreadable().live() {
            let spec_path = self.containers.dir(&id).file(SPEC_FILE);
            match StoredSpec::load(&spec_path) {
                Ok(Some(stored)) if stored.spec.has_endpoint() => {
                    found.push((id, stored.spec.name.clone(), endpoints(&stored.spec)));
                }
                // The container has no endpoint, or it has no stored spec because its owner has created the endpoint.
                Ok(_) => {}
                Err(_) => found.push((id.clone(), id, Vec::new())),
            }
        }
        found
    }
}

/// Returns the spec's networks, each with the container's host name among its aliases.
pub(crate) fn endpoints(spec: &ContainerSpec) -> Vec<EndpointConfig> {
    spec.networks.iter().map(|config| with_hostname(spec, config)).collect()
}

/// Adds the container's host name to the aliases, unless it already resolves as the name or as an alias.
fn with_hostname(spec: &ContainerSpec, config: &EndpointConfig) -> EndpointConfig {
    let mut config = config.clone();
    if let Some(hostname) = &spec.hostname {
        let already_resolves = *hostname == spec.name || config.aliases.contains(hostname);
        if !already_resolves {
            config.aliases.push(hostname.clone());
        }
    }
    config
}
