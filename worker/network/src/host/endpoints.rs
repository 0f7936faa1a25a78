//! Connects standalone containers to local and overlay networks, and registers their DNS names.
//!
//! A container that is only on overlay networks also gets a hidden interface on the default bridge, which carries its
//! external traffic and published ports. Names such as `needs_gateway` and `gateway_users` refer to that interface.
//!
//! Calls for different containers may run concurrently. The caller must serialize the calls for one container.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use shoal_proto::model::{Cidr, EndpointOptions};

use super::container::{ContainerEndpoint, ContainerInterface, ContainerRef, EndpointConfig};
use super::driver_options::DriverOptions;
use super::error::HostNetworkError;
use super::ports::{PortRequest, first_choice, next_choice};
use super::{HostNetworks, LocalMember};
use crate::resolver::Scope;
use crate::{
    Attachment, AttachmentNetwork, BridgeLink, Endpoint, EndpointRequest, HostPort, InterfaceOptions, LocalMedium,
    NetworkError, NetworkPlanInput, NetworkScope,
};

impl HostNetworks {
    /// Validates a container's settings for a network.
    ///
    /// # Errors
    /// Fails if the network does not exist or does not support the settings.
    pub fn check(&self, config: &EndpointConfig) -> Result<(), HostNetworkError> {
        config.interface_options()?;
        let addresses: Vec<IpAddr> = config.static_addresses().collect();
        let id = match config.network {
            AttachmentNetwork::Local(id) => id,
            // An overlay network allows one static address, which the managers validate.
            AttachmentNetwork::Overlay(_) => {
                if addresses.len() <= 1 && config.mac.is_none() {
                    return Ok(());
                }
                let remedy =
                    "on overlay networks the IPv6 and MAC addresses are derived from the IPv4 address: specify one";
                let value = match config.mac {
                    Some(mac) => mac.to_string(),
                    None => format!("{addresses:?}"),
                };
                return Err(HostNetworkError::invalid("address", value, remedy));
            }
            AttachmentNetwork::Bridge if !addresses.is_empty() => return Err(HostNetworkError::AddressNeedsNetwork),
            AttachmentNetwork::Bridge if !config.aliases.is_empty() => return Err(HostNetworkError::AliasNeedsNetwork),
            AttachmentNetwork::Bridge => return Ok(()),
        };
        let state = self.state();
        let record = state
            .networks
            .get(&id)
            .ok_or_else(|| HostNetworkError::NotFound(id.to_string()))?;
        if record.spec.config_only {
            let reason = format!(
                "{} is a configuration network: containers cannot connect to it",
                record.spec.name
            );
            return Err(HostNetworkError::Configuration(reason));
        }
        let specified = record.spec.specified_subnets();
        for address in addresses {
            let subnets = specified.iter().map(|config| config.subnet);
            let mut subnets = subnets
                .filter(|subnet| subnet.address.is_ipv4() == address.is_ipv4())
                .peekable();
            let first = *subnets.peek().ok_or(HostNetworkError::AddressNeedsSubnet)?;
            if !subnets.any(|subnet| subnet.contains(address)) {
                return Err(HostNetworkError::AddressOutsideSubnet { address, subnet: first });
            }
        }
        Ok(())
    }

    /// Waits until the managers have allocated the container's addresses on overlay networks. Existing ones are kept.
    ///
    /// # Errors
    /// Fails if the managers reject a request or do not reply in time.
    pub async fn allocate_addresses(
        &self,
        container: ContainerRef<'_>,
        configs: &[EndpointConfig],
    ) -> Result<(), HostNetworkError> {
        for config in configs {
            if let Some(request) = config.attachment_request(container, None) {
                self.inner.attachments.allocate(request).await?;
            }
        }
        Ok(())
    }

    /// Keeps the fixed addresses of a container that will be restarted, and requests its overlay addresses without
    /// waiting.
    pub fn reserve_addresses(&self, container: ContainerRef<'_>, configs: &[EndpointConfig]) {
        self.keep_fixed_addresses(container.id, configs);
        for config in configs {
            if let Some(request) = config.attachment_request(container, None) {
                self.inner.attachments.request(request);
            }
        }
    }

    /// Records a container's static addresses, so that they are not allocated to others while it is stopped.
    fn keep_fixed_addresses(&self, container: &str, configs: &[EndpointConfig]) {
        let mut fixed = Vec::new();
        for config in configs {
            fixed.extend(config.static_addresses().map(|address| (config.network, address)));
        }
        if !fixed.is_empty() {
            self.state().fixed_addresses.insert(container.to_owned(), fixed);
        }
    }

    /// Releases a container's addresses on one network, or on all.
    pub fn release_addresses(&self, container: &str, network: Option<AttachmentNetwork>) {
        if network.is_none() {
            self.state().fixed_addresses.remove(container);
        } else if let Some(fixed) = self.state().fixed_addresses.get_mut(container) {
            fixed.retain(|(fixed_on, _)| Some(*fixed_on) != network);
        }
        match network {
            None => self.inner.attachments.withdraw(container, None),
            Some(AttachmentNetwork::Overlay(id)) => self.inner.attachments.withdraw(container, Some(id)),
            Some(AttachmentNetwork::Bridge | AttachmentNetwork::Local(_)) => {}
        }
    }

    /// Creates a container's network namespace with its interfaces, published ports and DNS.
    ///
    /// # Errors
    /// Fails if an address or every port of a range is in use, or the kernel rejects a step. No endpoint is left
    /// behind.
    pub async fn open_endpoint(
        &self,
        container: ContainerRef<'_>,
        configs: &[EndpointConfig],
        ports: &[PortRequest],
        nameservers: Vec<IpAddr>,
        previous_namespace: Option<PathBuf>,
    ) -> Result<ContainerEndpoint, HostNetworkError> {
        let configs = &self.enabled(configs);
        let requests = self.port_requests(configs, ports);
        let mut ports: Vec<HostPort> = requests.iter().map(first_choice).collect();
        loop {
            let attempt = self.try_open_endpoint(
                container,
                configs,
                ports.clone(),
                nameservers.clone(),
                previous_namespace.clone(),
            );
            let error = match attempt.await {
                Ok(endpoint) => return Ok(endpoint),
                Err(error) => error,
            };
            if let HostNetworkError::Kernel(NetworkError::PortTaken { port, protocol, .. }) = &error {
                // If the request allows a range of host ports, try again with the next one.
                let has_next_port = next_choice(&mut ports, &requests, (*protocol, *port));
                if has_next_port {
                    continue;
                }
            }
            self.close_endpoint(container.id).await?;
            return Err(name_endpoint(error, container));
        }
    }

    /// Returns the ports to publish. Those without a host address get that of the network with the highest gateway
    /// priority. As in Docker, a container that is only on internal networks publishes no ports.
    fn port_requests(&self, configs: &[EndpointConfig], ports: &[PortRequest]) -> Vec<PortRequest> {
        let external = configs
            .iter()
            .filter_map(|config| Some((config, self.external_access(config.network)?)));
        // Unlike `max_by_key`, this chooses the first of several networks with the same priority.
        let Some((_, access)) = external.min_by_key(|(config, _)| Reverse(config.gateway_priority)) else {
            return Vec::new();
        };
        let with_host_ip = |port: &PortRequest| PortRequest {
            host_ip: port.host_ip.or(access.host_ip),
            ..*port
        };
        ports.iter().map(with_host_ip).collect()
    }

    /// Removes a container's endpoint, if it has one. Its ports, DNS names and local addresses are free when this
    /// returns. Addresses on overlay networks stay allocated until [`HostNetworks::release_addresses`].
    ///
    /// # Errors
    /// Fails if the kernel rejects a step.
    pub async fn close_endpoint(&self, container: &str) -> Result<(), HostNetworkError> {
        if let Some(local) = self.inner.local.get() {
            self.running().await?.resolver.detach(container).await;
            local.networks.remove_endpoint(container).await?;
        }
        for network in self.remove_member(container) {
            self.publish("disconnect", network, Some(container));
        }
        self.update_dns(container);
        Ok(())
    }

    /// Removes a container from the members of all networks, and returns those that it was on.
    fn remove_member(&self, container: &str) -> Vec<AttachmentNetwork> {
        let mut state = self.state();
        state.gateway_users.remove(container);
        let mut networks = Vec::new();
        for (network, members) in &mut state.members {
            if members.remove(container).is_some() {
                networks.push(*network);
            }
        }
        networks
    }

    /// Replaces the links of a container on the default bridge. They last as long as its endpoint.
    ///
    /// # Errors
    /// Fails if the kernel rejects a step.
    pub async fn set_bridge_links(&self, container: &str, links: Vec<BridgeLink>) -> Result<(), HostNetworkError> {
        Ok(self.local().await?.networks.set_bridge_links(container, links).await?)
    }

    /// Changes a container's DNS name.
    pub fn rename(&self, container: &str, name: &str) {
        for members in self.state().members.values_mut() {
            if let Some(first) = members.get_mut(container).and_then(|member| member.names.first_mut()) {
                name.clone_into(first);
            }
        }
        self.inner.attachments.rename(container, name);
        self.update_dns(container);
    }

    /// Connects a running container to another network, and returns all its interfaces.
    ///
    /// # Errors
    /// Fails if no address is available or the kernel rejects a step.
    pub async fn connect(
        &self,
        container: ContainerRef<'_>,
        current: &[EndpointConfig],
        new: &EndpointConfig,
    ) -> Result<Vec<ContainerInterface>, HostNetworkError> {
        self.check_enabled(new.network)?;
        // The networks that the container will have afterwards.
        let all = [self.enabled(current), vec![new.clone()]].concat();
        // Remove the hidden interface first: the new network may be the default bridge, on which it would be a second
        // interface.
        self.remove_unused_gateway(container.id, &all).await?;
        let (attachment, overlay) = self.attachment(container, new).await?;
        let networks = &self.local().await?.networks;
        let connected = networks.connect_on(overlay, container.id, attachment).await?;
        let endpoint = self.add_missing_gateway(container.id, &all).await?.unwrap_or(connected);
        self.publish("connect", new.network, Some(container.id));
        self.register(container, &all, &endpoint).await?;
        Ok(self.interfaces(&endpoint, &all))
    }

    /// Disconnects a running container from a network, and returns its remaining interfaces.
    ///
    /// # Errors
    /// Fails if it is not connected or the kernel rejects a step.
    pub async fn disconnect(
        &self,
        container: ContainerRef<'_>,
        current: &[EndpointConfig],
        network: AttachmentNetwork,
    ) -> Result<Vec<ContainerInterface>, HostNetworkError> {
        self.check_enabled(network)?;
        let mut rest = self.enabled(current);
        rest.retain(|config| config.network != network);
        let disconnected = self.local().await?.networks.disconnect(container.id, network).await?;
        let removed = self.remove_unused_gateway(container.id, &rest).await?;
        let added = self.add_missing_gateway(container.id, &rest).await?;
        // Each step that changed the endpoint returned its new state. Use the latest.
        let endpoint = added.or(removed).unwrap_or(disconnected);
        self.publish("disconnect", network, Some(container.id));
        if let Some(members) = self.state().members.get_mut(&network) {
            members.remove(container.id);
        }
        self.register(container, &rest, &endpoint).await?;
        Ok(self.interfaces(&endpoint, &rest))
    }

    /// After a restart, creates the stored networks, keeps the endpoints of these containers (ID, name, networks), and
    /// removes those of all other standalone containers. A host that never had a local scope does not get one.
    ///
    /// # Errors
    /// Fails if the state files cannot be read or the kernel rejects a step.
    pub async fn restore(&self, containers: &[(String, String, Vec<EndpointConfig>)]) -> Result<(), HostNetworkError> {
        let is_unused = self.state().networks.is_empty() && containers.is_empty();
        if is_unused && !self.inner.config.directory(NetworkScope::Local).exists() {
            return Ok(());
        }
        let ids = containers.iter().map(|(id, ..)| id.clone()).collect();
        let networks = &self.local().await?.networks;
        let kept: BTreeMap<String, Endpoint> = networks.adopt(ids).await?.into_iter().collect();
        let mut dns_scopes = Vec::new();
        for (id, name, configs) in containers {
            let Some(endpoint) = kept.get(id) else { continue };
            let container = ContainerRef { id, name };
            for config in configs {
                let held = address_on(&endpoint.addresses, config.network).map(|held| held.address);
                if let Some(request) = config.attachment_request(container, held) {
                    self.inner.attachments.request(request);
                }
            }
            let dns_scope = self.add_member(container, &self.enabled(configs), endpoint);
            dns_scopes.push((id, dns_scope));
        }
        // Queries have waited in the sockets, so all names must be known before the first one is answered.
        for (id, scope) in dns_scopes {
            self.serve_dns(id, scope).await?;
        }
        Ok(())
    }

    /// Ends the restore. Only the containers in `active`, which are running or will be restarted, keep overlay
    /// addresses.
    pub fn finish_restore(&self, active: &BTreeSet<String>) {
        self.inner.attachments.finish_restore(active);
    }

    /// Fails for the `bridge` network if the daemon runs with `--bridge none`, which disables it.
    fn check_enabled(&self, network: AttachmentNetwork) -> Result<(), HostNetworkError> {
        if network == AttachmentNetwork::Bridge && !self.settings().has_default_network {
            return Err(HostNetworkError::NotFound("bridge".to_owned()));
        }
        Ok(())
    }

    /// Returns the settings of the networks on which a container gets an interface: all but a disabled default bridge.
    fn enabled(&self, configs: &[EndpointConfig]) -> Vec<EndpointConfig> {
        configs
            .iter()
            .filter(|config| self.check_enabled(config.network).is_ok())
            .cloned()
            .collect()
    }

    async fn try_open_endpoint(
        &self,
        container: ContainerRef<'_>,
        configs: &[EndpointConfig],
        host_ports: Vec<HostPort>,
        nameservers: Vec<IpAddr>,
        previous_namespace: Option<PathBuf>,
    ) -> Result<ContainerEndpoint, HostNetworkError> {
        self.check_service_ports(&host_ports)?;
        let local = self.local().await?;
        let mut attachments = Vec::new();
        let mut overlays = Vec::new();
        for config in configs {
            let (attachment, overlay) = self.attachment(container, config).await?;
            attachments.push(attachment);
            if let Some(overlay) = overlay {
                overlays.push(overlay);
            }
        }
        if self.needs_gateway(configs) {
            attachments.push(Attachment::gateway_bridge());
        }
        let container_id = container.id.to_owned();
        let request = EndpointRequest {
            container_id,
            attachments,
            host_ports,
            nameservers,
            on_demand_networks: Vec::new(),
            previous_namespace,
        };
        let endpoint = local.networks.create_endpoint_on(overlays, request).await?;
        for config in configs {
            self.publish("connect", config.network, Some(container.id));
        }
        self.register(container, configs, &endpoint).await?;
        let interfaces = self.interfaces(&endpoint, configs);
        Ok(ContainerEndpoint {
            namespace: endpoint.netns_path,
            interfaces,
            host: endpoint.host,
            ports: endpoint.host_ports,
        })
    }

    /// Rejects ports of the routing mesh, whose traffic would never reach the container.
    fn check_service_ports(&self, ports: &[HostPort]) -> Result<(), NetworkError> {
        let state = self.state();
        for port in ports {
            if let Some(service) = state.service_ports.get(&(port.protocol, port.published)) {
                return Err(NetworkError::port_allocated(
                    port,
                    &format!("service {service}, which publishes it on every host"),
                ));
            }
        }
        Ok(())
    }

    /// Describes an interface for the actor. For an overlay network, also returns the network's definition.
    async fn attachment(
        &self,
        container: ContainerRef<'_>,
        config: &EndpointConfig,
    ) -> Result<(Attachment, Option<NetworkPlanInput>), HostNetworkError> {
        let EndpointOptions {
            name,
            sysctls: settings,
        } = config.interface_options()?;
        let options = InterfaceOptions {
            extra_addresses: config.link_local.clone(),
            mac: config.mac,
            name,
            settings,
            gateway_priority: config.gateway_priority,
            ..InterfaceOptions::default()
        };
        let mut attachment = Attachment {
            network: config.network,
            address: None,
            options,
        };
        if let Some(request) = config.attachment_request(container, None) {
            let (address, overlay) = self.inner.attachments.allocate(request).await?;
            attachment.address = Some(address);
            return Ok((attachment, Some(overlay)));
        }
        if let AttachmentNetwork::Local(_) = config.network {
            // The actor adds the network's prefix length.
            attachment.address = config.address.map(IpAddr::V4).map(Cidr::host);
            attachment.options.ipv6 = config.address6.map(IpAddr::V6);
            let state = self.state();
            let fixed = state
                .fixed_addresses
                .values()
                .flatten()
                .filter(|(network, _)| *network == config.network);
            attachment.options.avoided = fixed.map(|(_, address)| *address).collect();
        }
        Ok((attachment, None))
    }

    /// Returns `None` if the host routes no traffic for the network, so that ports cannot be published through it.
    fn external_access(&self, network: AttachmentNetwork) -> Option<ExternalAccess> {
        let id = match network {
            AttachmentNetwork::Overlay(id) if self.inner.attachments.is_internal(id) => return None,
            AttachmentNetwork::Overlay(_) | AttachmentNetwork::Bridge => return Some(ExternalAccess { host_ip: None }),
            AttachmentNetwork::Local(id) => id,
        };
        let state = self.state();
        let spec = &state.networks.get(&id)?.spec;
        let options = DriverOptions::parse(spec).ok()?;
        let host_ip = options.host_binding.map(IpAddr::V4);
        if spec.internal || options.medium != LocalMedium::Bridge {
            return None;
        }
        Some(ExternalAccess { host_ip })
    }

    /// Whether a container needs the hidden interface on the default bridge. It does if it has networks with external
    /// access and all of them are overlay networks, which have no gateway.
    fn needs_gateway(&self, configs: &[EndpointConfig]) -> bool {
        let mut external = configs
            .iter()
            .filter(|config| self.external_access(config.network).is_some())
            .peekable();
        external.peek().is_some() && external.all(|config| matches!(config.network, AttachmentNetwork::Overlay(_)))
    }

    /// Adds the hidden interface on the default bridge if it is needed. Returns the new endpoint if it changed.
    async fn add_missing_gateway(
        &self,
        container: &str,
        configs: &[EndpointConfig],
    ) -> Result<Option<Endpoint>, HostNetworkError> {
        let has_gateway = self.state().gateway_users.contains(container);
        if has_gateway || !self.needs_gateway(configs) {
            return Ok(None);
        }
        let networks = &self.local().await?.networks;
        let endpoint = networks.connect(container, Attachment::gateway_bridge()).await?;
        Ok(Some(endpoint))
    }

    /// Removes the hidden interface if it is no longer needed. Returns the new endpoint if it changed.
    async fn remove_unused_gateway(
        &self,
        container: &str,
        configs: &[EndpointConfig],
    ) -> Result<Option<Endpoint>, HostNetworkError> {
        let has_gateway = self.state().gateway_users.contains(container);
        if !has_gateway || self.needs_gateway(configs) {
            return Ok(None);
        }
        let networks = &self.local().await?.networks;
        let endpoint = networks.disconnect(container, AttachmentNetwork::Bridge).await?;
        self.state().gateway_users.remove(container);
        Ok(Some(endpoint))
    }

    /// Records a container as a member of its networks, and starts answering its DNS queries.
    async fn register(
        &self,
        container: ContainerRef<'_>,
        configs: &[EndpointConfig],
        endpoint: &Endpoint,
    ) -> Result<(), HostNetworkError> {
        let scope = self.add_member(container, configs, endpoint);
        self.serve_dns(container.id, scope).await
    }

    /// Records a container as a member of its networks. Returns what it may resolve.
    fn add_member(&self, container: ContainerRef<'_>, configs: &[EndpointConfig], endpoint: &Endpoint) -> Scope {
        self.keep_fixed_addresses(container.id, configs);
        let links = configs.iter().flat_map(EndpointConfig::link_aliases).collect();
        let mut scope = Scope {
            networks: Vec::new(),
            links,
            task: None,
            nameservers: endpoint.nameservers.clone(),
            has_egress: false,
        };
        for &(network, address) in &endpoint.addresses {
            let mut state = self.state();
            if let Some(id) = network.id() {
                scope.networks.push(id);
            }
            scope.has_egress |= match network {
                AttachmentNetwork::Local(id) => state.networks.get(&id).is_some_and(|record| !record.spec.internal),
                AttachmentNetwork::Overlay(_) => false,
                AttachmentNetwork::Bridge => true,
            };
            let Some(config) = configs.iter().find(|config| config.network == network) else {
                // An interface without settings is the hidden one on the default bridge.
                state.gateway_users.insert(container.id.to_owned());
                continue;
            };
            let ipv6 = address_on(&endpoint.ipv6_addresses, network);
            let member = LocalMember {
                names: config.dns_names(container),
                address,
                ipv6,
                mac: config.mac,
            };
            state
                .members
                .entry(network)
                .or_default()
                .insert(container.id.to_owned(), member);
        }
        self.update_dns(container.id);
        scope
    }

    async fn serve_dns(&self, container: &str, scope: Scope) -> Result<(), HostNetworkError> {
        let sockets = self.local().await?.networks.open_resolver(container).await?;
        self.running().await?.resolver.attach(container, sockets, scope).await;
        Ok(())
    }

    /// The interfaces that `docker inspect` shows, which excludes the hidden one on the default bridge.
    fn interfaces(&self, endpoint: &Endpoint, configs: &[EndpointConfig]) -> Vec<ContainerInterface> {
        let mut interfaces = Vec::new();
        for &(network, address) in &endpoint.addresses {
            let Some(config) = configs.iter().find(|config| config.network == network) else {
                continue;
            };
            let ipv6 = address_on(&endpoint.ipv6_addresses, network);
            let (gateway, ipv6_gateway) = match network {
                AttachmentNetwork::Bridge => (self.bridge().map(|(.., gateway)| gateway.address), None),
                AttachmentNetwork::Overlay(_) => (None, None),
                AttachmentNetwork::Local(id) => {
                    let state = self.state();
                    let gateway = |cidr: Cidr| state.networks.get(&id)?.gateway_for(cidr.address.is_ipv4());
                    (gateway(address), ipv6.and_then(gateway))
                }
            };
            let id = network.id().map_or_else(|| "bridge".to_owned(), |id| id.to_string());
            let name = self.name_of(network).unwrap_or_else(|| id.clone());
            interfaces.push(ContainerInterface {
                network: id,
                name,
                address,
                ipv6,
                gateway,
                ipv6_gateway,
                aliases: config.aliases.clone(),
                mac: config.mac,
            });
        }
        interfaces
    }
}

/// How ports are published through a network.
struct ExternalAccess {
    /// The host address for ports that specify none.
    host_ip: Option<IpAddr>,
}

/// Adds the container's name and ID to an error about its ports, as Docker does. Other errors are unchanged.
fn name_endpoint(error: HostNetworkError, ContainerRef { id, name }: ContainerRef<'_>) -> HostNetworkError {
    match error {
        HostNetworkError::Kernel(source @ (NetworkError::PortTaken { .. } | NetworkError::UnknownHostAddress(_))) => {
            HostNetworkError::Publish {
                name: name.to_owned(),
                id: id.to_owned(),
                source: Box::new(source),
            }
        }
        other => other,
    }
}

fn address_on(addresses: &[(AttachmentNetwork, Cidr)], network: AttachmentNetwork) -> Option<Cidr> {
    addresses
        .iter()
        .find(|(other, _)| *other == network)
        .map(|(_, address)| *address)
}
