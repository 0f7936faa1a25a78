//! Attaches containers to networks: creates and releases their endpoints, and connects and disconnects them.
//!
//! This applies only to containers whose spec is stored. An owner sets up its containers' networks itself.

use shoal_network::{AttachmentNetwork, ContainerInterface, ContainerRef, EndpointConfig};

use crate::etc_files::{entries, own_addresses, own_names};
use crate::{ContainerError, ContainerSpec, Engine, Sandbox};

impl Engine {
    /// Connects a container to a network: immediately if it is running, otherwise when it starts. If it is not running
    /// and already names the network, its settings for that network are replaced.
    pub async fn connect(&self, reference: &str, config: EndpointConfig) -> Result<(), ContainerError> {
        let (id, networks) = (&self.resolve(reference)?, &self.inner.networks);
        let spec = self.check_connect(id, &config)?;
        let new = with_hostname(&spec, &config);
        if self.has_process(id) {
            networks.allocate_addresses(ContainerRef { id, name: &spec.name }, std::slice::from_ref(&new)).await?;
        }
        let _lock = self.lock_unfenced(id).await?;
        // Another request may have connected it in the meantime.
        let mut spec = self.check_connect(id, &config)?;
        if self.has_process(id) {
            let connected = networks.connect(ContainerRef { id, name: &spec.name }, &endpoints(&spec), &new).await;
            let interfaces = connected.inspect_err(|_| networks.release_addresses(id, Some(config.network)))?;
            self.set_interfaces(id, interfaces).await?;
        }
        match spec.networks.iter_mut().find(|known| known.network == config.network) {
            Some(known) => {
                // An address may be reserved for a restart.
                networks.release_addresses(id, Some(config.network));
                *known = config;
            }
            None => spec.networks.push(config),
        }
        self.update_stored(id, |stored| stored.spec.networks = spec.networks).await
    }

    /// Disconnects a container from a network.
    pub async fn disconnect(&self, reference: &str, network: AttachmentNetwork) -> Result<(), ContainerError> {
        let (id, networks) = (&self.resolve(reference)?, &self.inner.networks);
        let _lock = self.lock_unfenced(id).await?;
        let spec = self.connectable_spec(id)?;
        if !spec.networks.iter().any(|config| config.network == network) {
            let network = networks.name_of(network).unwrap_or_default();
            return Err(ContainerError::NotConnected { container: spec.name, network });
        }
        if self.has_process(id) {
            let container = ContainerRef { id, name: &spec.name };
            self.set_interfaces(id, networks.disconnect(container, &endpoints(&spec), network).await?).await?;
        }
        networks.release_addresses(id, Some(network));
        self.update_stored(id, |stored| stored.spec.networks.retain(|config| config.network != network)).await
    }

    /// Disconnects the running containers from overlay networks, before the node leaves its swarm.
    pub async fn disconnect_overlay_networks(&self) {
        for view in self.inner.index.all().into_iter().filter(|view| view.state.has_process()) {
            let id = &view.record.id;
            let networks = self.spec(id).map(|spec| spec.networks).unwrap_or_default();
            for config in networks.iter().filter(|config| matches!(config.network, AttachmentNetwork::Overlay(_))) {
                if let Err(error) = self.disconnect(id, config.network).await {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(container = id, error, "failed to disconnect a container from an overlay network");
                }
            }
        }
    }

    pub(crate) fn has_process(&self, id: &str) -> bool {
        self.inner.index.get(id).is_some_and(|view| view.state.has_process())
    }

    /// Acquires what a start needs from other hosts: overlay addresses and the file systems of volumes. This can take
    /// long, so it is called without the container's lock.
    pub(crate) async fn acquire_remote_resources(&self, id: &str) -> Result<(), ContainerError> {
        let Some(stored) = self.inner.index.stored(id).filter(|_| !self.has_process(id)) else { return Ok(()) };
        let container = ContainerRef { id, name: &stored.spec.name };
        self.inner.networks.allocate_addresses(container, &endpoints(&stored.spec)).await?;
        self.mount_volumes(id, &stored).await
    }

    /// Creates the container's endpoint. Returns `None` if it uses the host's network or another container's.
    pub(crate) async fn open_sandbox(&self, id: &str, spec: &ContainerSpec) -> Result<Option<Sandbox>, ContainerError> {
        if !spec.has_endpoint() {
            return Ok(None);
        }
        let nameservers = spec.dns.nameservers.iter().filter_map(|text| text.parse().ok()).collect();
        let container = ContainerRef { id, name: &spec.name };
        let endpoint = self.inner.networks.open_endpoint(container, &endpoints(spec), &spec.ports, nameservers).await?;
        Ok(Some(Sandbox {
            namespace: endpoint.namespace,
            interfaces: endpoint.interfaces,
            host_gateway: endpoint.host,
            ports: Vec::new(),
            bindings: endpoint.ports,
        }))
    }

    /// Frees the interfaces, ports and DNS names of a container that has no process. Requires the lock.
    pub(crate) async fn release_endpoint(&self, id: &str) -> Result<(), ContainerError> {
        if self.inner.index.stored(id).is_some() && !self.has_process(id) {
            self.inner.networks.close_endpoint(id).await?;
        }
        Ok(())
    }

    /// Removes the container's endpoint, whatever its state, and releases its overlay addresses.
    pub(crate) async fn leave_networks(&self, id: &str) -> Result<(), ContainerError> {
        let closed = self.inner.networks.close_endpoint(id).await;
        self.inner.networks.release_addresses(id, None);
        Ok(closed?)
    }

    async fn set_interfaces(&self, id: &str, interfaces: Vec<ContainerInterface>) -> Result<(), ContainerError> {
        let (before, domain) = (self.inspect(id)?.record, self.spec(id).and_then(|spec| spec.domainname));
        self.blocking(move |inner| {
            let (id, own) = (&before.id, own_names(&before.hostname, domain.as_deref()));
            let old = own_addresses(&before.network.interfaces, false);
            let is_old = |address: &str, names: &str| names == own && address.parse().is_ok_and(|it| old.contains(&it));
            if let Err(error) = inner.edit_hosts(id, is_old, &entries(&own, &own_addresses(&interfaces, false))) {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(container = id, error, "failed to update the container's addresses in /etc/hosts");
            }
            inner.update_record(id, |record| record.network.interfaces = interfaces)?;
            if let Some(view) = inner.index.get(id) {
                inner.update_links_to(&view.record);
            }
            Ok(())
        })
        .await
    }

    fn check_connect(&self, id: &str, config: &EndpointConfig) -> Result<ContainerSpec, ContainerError> {
        let spec = self.connectable_spec(id)?;
        self.inner.networks.check(config)?;
        if self.has_process(id) && spec.networks.iter().any(|known| known.network == config.network) {
            let network = self.inner.networks.name_of(config.network).unwrap_or_default();
            return Err(ContainerError::Connected { container: spec.name, network });
        }
        Ok(spec)
    }

    /// The stored spec, if its network mode allows the networks to change.
    fn connectable_spec(&self, id: &str) -> Result<ContainerSpec, ContainerError> {
        let spec = self.spec(id).ok_or_else(|| ContainerError::NotFound(id.to_owned()))?;
        match spec.network_mode.as_str() {
            "host" => Err(ContainerError::FixedNetworkMode(
                "container cannot be disconnected from host network or connected to host network",
            )),
            "none" => Err(ContainerError::FixedNetworkMode(
                "container cannot be connected to multiple networks with one of the networks in private (none) mode",
            )),
            _ if spec.network_container().is_some() => Err(ContainerError::FixedNetworkMode(
                "container sharing network namespace with another container or host cannot be connected to any other \
                 network",
            )),
            _ => Ok(spec),
        }
    }
}

/// The spec's networks as they are set up.
pub(crate) fn endpoints(spec: &ContainerSpec) -> Vec<EndpointConfig> {
    spec.networks.iter().map(|config| with_hostname(spec, config)).collect()
}

/// A container's host name resolves like one of its aliases.
fn with_hostname(spec: &ContainerSpec, config: &EndpointConfig) -> EndpointConfig {
    let mut config = config.clone();
    let is_new = |name: &String| *name != spec.name && !config.aliases.contains(name);
    let hostname = spec.hostname.clone().filter(is_new);
    config.aliases.extend(hostname);
    config
}
