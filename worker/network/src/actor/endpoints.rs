//! Creates and removes container network namespaces, and adopts existing ones after a restart.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use shoal_proto::model::Cidr;

use super::start::link_names;
use super::{Actor, ipv4};
use crate::config::Tag;
use crate::executor::is_namespace;
use crate::limits::{ATTACHMENTS_MAX, CONTAINER_ID_LENGTH_MAX};
use crate::netlink::{Namespace, mount_namespace};
use crate::plan::{
    EndpointLayout, Interface, InterfaceRole, Orphans, Step, endpoint_plan, endpoint_removal, network_removal,
    orphan_removal, return_path_plan,
};
use crate::ports::{self, HeldPort};
use crate::state::EndpointRecord;
use crate::subnet::next_in_range;
use crate::{
    Attachment, AttachmentNetwork, Endpoint, EndpointRequest, Fallbacks, HostPort, InterfaceOptions, NetworkError,
    NetworkKind, NetworkScope,
};

impl Actor {
    pub(super) fn create_endpoint(
        &mut self,
        scope: NetworkScope,
        request: EndpointRequest,
    ) -> Result<Endpoint, NetworkError> {
        validate_request(&request)?;
        if scope == NetworkScope::Swarm {
            self.load_deferred_programs()?;
        }
        let on_demand = request.on_demand_networks.clone();
        let ensured = on_demand
            .into_iter()
            .try_for_each(|network| self.ensure_local(scope, network).map(drop));
        let result = ensured.and_then(|()| self.create_or_reuse_endpoint(scope, request));
        if result.is_err() {
            self.remove_unused_locals()?;
        }
        result
    }

    fn create_or_reuse_endpoint(
        &mut self,
        scope: NetworkScope,
        request: EndpointRequest,
    ) -> Result<Endpoint, NetworkError> {
        if let Some(known) = self.endpoints.get(&request.container_id) {
            if known.request != request {
                return Err(NetworkError::Invalid {
                    field: "container id",
                    value: request.container_id,
                    remedy: "its endpoint already exists with different attachments or ports; remove it first",
                });
            }
            if is_intact(known) {
                return Ok(known.endpoint.clone());
            }
            self.remove_endpoint(&request.container_id)?;
        }
        let layout = self.endpoint_layout(scope, &request)?;
        let (host_ports, held) = self.reserve_ports(scope, &request, &layout)?;
        let record = EndpointRecord {
            endpoint: Endpoint {
                netns_path: layout.namespace.clone(),
                addresses: layout
                    .interfaces
                    .iter()
                    .map(|interface| (interface.network, interface.address))
                    .collect(),
                ipv6_addresses: layout
                    .interfaces
                    .iter()
                    .filter_map(|interface| Some((interface.network, interface.ipv6?)))
                    .collect(),
                host_ports,
                nameservers: request.nameservers.clone(),
                links: layout
                    .interfaces
                    .iter()
                    .map(|interface| interface.link.clone())
                    .collect(),
                no_egress: layout.primary().is_none(),
                host: layout.host_address(),
            },
            complete: request.previous_namespace.is_none(),
            request,
            layout,
            bridge_links: Vec::new(),
            scope,
        };
        let container = record.request.container_id.clone();
        self.save_endpoint(&record)?;
        let mut plan = endpoint_plan(&record.layout, self.reply_hook);
        if let Some(previous) = &record.request.previous_namespace {
            match self.reuse_namespace(previous, &record.layout.namespace) {
                Ok(()) => {
                    plan.steps[0].1 = Step::EnterNamespace {
                        path: record.layout.namespace.clone(),
                    };
                    plan.steps
                        .retain(|(_, step)| !matches!(step, Step::NamespaceMounted { .. }));
                }
                Err(error) => {
                    tracing::warn!(container, %error, "containers that share this one's network stay disconnected")
                }
            }
        }
        let endpoint = record.endpoint.clone();
        self.endpoints.insert(container.clone(), record);
        self.held_ports.insert(container.clone(), held);
        let result = self.executor.perform(&plan);
        let result = if endpoint.host_ports.is_empty() && !self.has_link_rules(&container) {
            result
        } else {
            result.and_then(|()| self.data_path(scope)?.update_rules())
        };
        match result.and_then(|()| self.complete_endpoint(&container)) {
            Ok(()) => Ok(endpoint),
            Err(error) => {
                if let Err(cleanup_error) = self.remove_endpoint(&container) {
                    tracing::warn!(
                        container,
                        error = &cleanup_error as &dyn std::error::Error,
                        "failed to remove a partially created endpoint"
                    );
                }
                Err(error)
            }
        }
    }

    fn reuse_namespace(&mut self, previous: &Path, path: &Path) -> io::Result<()> {
        let namespace = Namespace::open(previous)?;
        // A privileged process can move to any namespace.
        let inode = nix::sys::stat::fstat(&namespace.handle)?.st_ino;
        let endpoints = self.endpoints.values().map(|record| record.layout.namespace.as_path());
        let mut in_use = endpoints.chain(["/proc/thread-self/ns/net", "/proc/1/ns/net"].map(Path::new));
        if in_use.any(|other| other.metadata().is_ok_and(|other| other.ino() == inode)) {
            return Err(io::Error::other("they have moved to a namespace that is in use"));
        }
        // The interfaces of the previous run have the same names.
        self.executor.wait_for_retired().map_err(io::Error::other)?;
        mount_namespace(&namespace, path)
    }

    /// Finishes an endpoint whose plan has been applied.
    fn complete_endpoint(&mut self, container: &str) -> Result<(), NetworkError> {
        let Some(record) = self.endpoints.get_mut(container) else {
            return Ok(());
        };
        if !record.complete {
            record.complete = true;
            self.save_endpoint(&self.endpoints[container])?;
        }
        let interfaces = self.endpoints[container].layout.interfaces.clone();
        self.swarm_path()
            .map_or(Ok(()), |mut path| path.add_to_fast_path(&interfaces))
    }

    pub(super) fn remove_endpoint(&mut self, container: &str) -> Result<(), NetworkError> {
        self.config.dns_sockets.remove(container);
        let is_linked = self.has_link_rules(container);
        let Some(known) = self.endpoints.remove(container) else {
            return Ok(());
        };
        self.held_ports.remove(container);
        let mut path = self.data_path(known.scope)?;
        path.forget_vip_namespace(container);
        let rules = if known.endpoint.host_ports.is_empty() && !is_linked {
            Ok(())
        } else {
            path.update_rules()
        };
        let interfaces = &known.layout.interfaces;
        let removed = rules
            .and_then(|()| {
                self.swarm_path()
                    .map_or(Ok(()), |mut path| path.remove_from_fast_path(interfaces))
            })
            .and_then(|()| self.executor.perform(&endpoint_removal(&known.layout)));
        if let Err(error) = removed {
            // Keep the record so that a retry finds it.
            self.endpoints.insert(container.to_owned(), known);
            return Err(error);
        }
        self.data_path(known.scope)?.flush_connections(
            known
                .layout
                .interfaces
                .iter()
                .map(|interface| interface.address.address),
        );
        self.scope(known.scope)?.files.remove_endpoint(container)?;
        self.remove_unused_locals()
    }

    pub(super) fn adopt(
        &mut self,
        scope: NetworkScope,
        container_ids: &[String],
    ) -> Result<Vec<(String, Endpoint)>, NetworkError> {
        let container_ids: BTreeSet<&String> = container_ids.iter().collect();
        let unwanted: Vec<String> = self
            .endpoints
            .iter()
            .filter(|(id, record)| record.scope == scope && (!container_ids.contains(id) || !is_intact(record)))
            .map(|(id, _)| id.clone())
            .collect();
        for container in unwanted {
            self.remove_endpoint(&container)?;
        }
        self.remove_unused_locals()?;
        self.remove_orphans(scope)?;
        let mut path = self.data_path(scope)?;
        path.prune_vip_namespaces();
        Ok(path
            .endpoints()
            .map(|record| (record.request.container_id.clone(), record.endpoint.clone()))
            .collect())
    }

    /// Removes a scope with all its networks, endpoints, kernel objects and files. Returns the endpoints' container IDs.
    /// The scope is closed even if a step fails, because nothing retries and drift repair would restore what is left.
    pub(super) fn teardown(&mut self, scope: NetworkScope) -> Result<Vec<String>, NetworkError> {
        let removed = self.remove_scope_objects(scope);
        self.close(scope);
        if scope == NetworkScope::Local {
            return removed;
        }
        let detached = self.detach_overlay_interfaces();
        let cleared = self.each_path(|path| path.set_virtual_services(&[]).and_then(|()| path.update_rules()));
        removed.and_then(|containers| detached.and(cleared).map(|_| containers))
    }

    /// Marks the overlay interfaces of all remaining endpoints as detached, even if saving one of them fails.
    fn detach_overlay_interfaces(&mut self) -> Result<(), NetworkError> {
        for interface in self
            .endpoints
            .values_mut()
            .flat_map(|record| &mut record.layout.interfaces)
        {
            interface.detached = matches!(interface.network, AttachmentNetwork::Overlay(_));
        }
        self.endpoints
            .values()
            .filter(|record| record.is_on_overlay())
            .try_for_each(|record| self.save_endpoint(record))
    }

    fn remove_scope_objects(&mut self, scope: NetworkScope) -> Result<Vec<String>, NetworkError> {
        let path = self.data_path(scope)?;
        let containers: Vec<String> = path
            .endpoints()
            .map(|record| record.request.container_id.clone())
            .collect();
        let locals: Vec<_> = path.locals().map(|local| local.spec.id).collect();
        containers
            .iter()
            .try_for_each(|container| self.remove_endpoint(container))?;
        locals.into_iter().try_for_each(|id| self.remove_local(id))?;
        if scope == NetworkScope::Swarm {
            for network in std::mem::take(&mut self.networks).into_values() {
                self.executor.perform(&network_removal(&network))?;
            }
            self.release_tunnel()?;
            self.remove_keys()?;
            self.set_fallbacks(Fallbacks::default())?;
        }
        let mut path = self.data_path(scope)?;
        path.remove_mesh();
        path.remove_table()?;
        path.remove_vips()?;
        let bridge = Orphans {
            links: vec![path.bridge.name.clone()],
            ..Orphans::default()
        };
        self.remove_orphans(scope)?;
        self.executor.perform(&orphan_removal(&bridge))?;
        self.scope(scope)?.files.remove_all()?;
        Ok(containers)
    }

    /// Returns whether each container's namespace must track which host forwarded a client's packets, and isolate
    /// the container. With eBPF, the programs do both instead.
    pub(super) fn namespaces_track_return_path(&self) -> bool {
        self.scope(NetworkScope::Swarm)
            .is_ok_and(|swarm| !swarm.preserves_client_ip || !swarm.mesh.has_programs())
    }

    /// Adds the ingress return-path rules to endpoints of a previous run that relied on eBPF, if eBPF is no longer in
    /// use.
    pub(super) fn restore_return_path(&mut self) -> Result<(), NetworkError> {
        let swarm = self
            .scopes
            .get(&NetworkScope::Swarm)
            .filter(|_| self.namespaces_track_return_path());
        let Some(swarm) = swarm else { return Ok(()) };
        for record in self.endpoints.values_mut().filter(|record| is_intact(record)) {
            let roles = record.layout.interfaces.iter_mut().map(|interface| &mut interface.role);
            let lacking = roles.filter_map(|role| match role {
                InterfaceRole::Ingress {
                    tracks_return_path: flag @ false,
                    ..
                } => Some(flag),
                _ => None,
            });
            let lacking: Vec<&mut bool> = lacking.collect();
            if !lacking.is_empty() {
                lacking.into_iter().for_each(|flag| *flag = true);
                self.executor
                    .perform(&return_path_plan(&record.layout, self.reply_hook))?;
                swarm.files.save_endpoint(record)?;
            }
        }
        Ok(())
    }

    /// Reserves the host ports of the previous run's endpoints again.
    pub(super) fn restore_ports(&mut self, scope: NetworkScope) {
        for (container, record) in self.endpoints.iter_mut().filter(|(_, record)| record.scope == scope) {
            for port in &mut record.endpoint.host_ports {
                match ports::hold(port) {
                    Ok(held) => self.held_ports.entry(container.clone()).or_default().push(held),
                    Err(error) => {
                        let error = &error as &dyn std::error::Error;
                        tracing::warn!(
                            container,
                            error,
                            "another process took a host port while the daemon was stopped"
                        );
                    }
                }
            }
        }
    }

    /// Removes a scope's interfaces and namespace files that no record refers to.
    fn remove_orphans(&mut self, scope: NetworkScope) -> Result<(), NetworkError> {
        let state = self.scope(scope)?;
        let (tag, namespaces) = (state.tag, state.files.namespace_files()?);
        let mut referenced = BTreeSet::from([state.bridge.name.clone()]);
        referenced.extend(self.tunnel.is_up().then(|| self.tag.tunnel()));
        for network in self.networks.values() {
            referenced.extend(network.tunnel.iter().chain([&network.bridge]).cloned());
        }
        referenced.extend(self.locals.networks.values().map(|local| local.bridge.clone()));
        let mut files = BTreeSet::new();
        for record in self.endpoints.values() {
            files.insert(record.layout.namespace.clone());
            referenced.extend(record.layout.interfaces.iter().map(|interface| interface.link.clone()));
        }
        self.executor.wait_for_retired()?;
        let links = link_names(&mut self.executor)?;
        let orphaned = links
            .into_iter()
            .filter(|name| tag.owns_link(name) && !referenced.contains(name));
        let (ports, links) = orphaned.partition(|name| tag.endpoint_number(name).is_some());
        let leftovers = Orphans {
            ports,
            links,
            namespaces: namespaces.into_iter().filter(|file| !files.contains(file)).collect(),
        };
        self.executor.perform(&orphan_removal(&leftovers))?;
        self.executor.wait_for_retired()
    }

    fn endpoint_layout(
        &mut self,
        scope: NetworkScope,
        request: &EndpointRequest,
    ) -> Result<EndpointLayout, NetworkError> {
        let mut interfaces = Vec::new();
        let tag = self.scope(scope)?.tag;
        let number = self.next_number(tag);
        for (position, attachment) in request.attachments.iter().enumerate() {
            let link = tag.endpoint_link(number, position);
            interfaces.push(match attachment.network {
                AttachmentNetwork::Bridge => self.bridge_interface(scope, attachment, link)?,
                AttachmentNetwork::Overlay(_) => self.overlay_interface(attachment, link)?,
                AttachmentNetwork::Local(_) => self.local_interface(attachment, link)?,
            });
        }
        self.name_interfaces(&mut interfaces, 0);
        check_interfaces(&interfaces)?;
        Ok(EndpointLayout {
            namespace: self.scope(scope)?.files.namespace(&request.container_id),
            interfaces,
        })
    }

    /// Returns an unused number for interface names. Numbers are reused as late as possible, so that retired interfaces
    /// have been deleted by then.
    pub(super) fn next_number(&mut self, tag: Tag) -> u32 {
        loop {
            self.last_number = self.last_number.wrapping_add(1);
            let number = self.last_number & 0xff_ffff;
            // Until the counter wraps, it is above all numbers in use.
            let mut interfaces = self.endpoints.values().flat_map(|record| &record.layout.interfaces);
            if number == self.last_number || !interfaces.any(|other| tag.endpoint_number(&other.link) == Some(number)) {
                return number;
            }
        }
    }

    pub(super) fn bridge_interface(
        &mut self,
        scope: NetworkScope,
        attachment: &Attachment,
        link: String,
    ) -> Result<Interface, NetworkError> {
        let mut taken = self.addresses_on(AttachmentNetwork::Bridge);
        let bridge = &mut self
            .scopes
            .get_mut(&scope)
            .ok_or(NetworkError::ScopeClosed(scope))?
            .bridge;
        let address = match attachment.address {
            Some(address) => address,
            None => {
                taken.insert(bridge.gateway.address);
                let next = next_in_range(bridge.subnet, None, &taken, bridge.last)
                    .ok_or(NetworkError::AddressesExhausted(bridge.subnet))?;
                bridge.last = Some(next);
                Cidr {
                    address: next,
                    prefix: bridge.subnet.prefix,
                }
            }
        };
        let isolated = attachment.options.isolated || !self.config.bridges.inter_container;
        Ok(Interface {
            network: attachment.network,
            link,
            bridge: bridge.name.clone(),
            address,
            ipv6: bridge.gateway_ipv6.and_then(|own| own.with_tail_of(address.address)),
            other_subnets: Vec::new(),
            mtu: bridge.mtu,
            role: InterfaceRole::Bridge {
                gateway: bridge.gateway.address,
            },
            options: InterfaceOptions {
                isolated,
                ..attachment.options.clone()
            },
            detached: false,
        })
    }

    pub(super) fn overlay_interface(&self, attachment: &Attachment, link: String) -> Result<Interface, NetworkError> {
        let AttachmentNetwork::Overlay(id) = attachment.network else {
            return Err(NetworkError::Stopped);
        };
        let network = self.networks.get(&id).ok_or(NetworkError::UnknownNetwork(id))?;
        let own_subnet = |address: &Cidr| network.spec.subnets().find(|subnet| subnet.contains(address.address));
        let address = attachment.address.filter(|address| own_subnet(address).is_some());
        let address = address.ok_or_else(|| NetworkError::Invalid {
            field: "attachment address",
            value: attachment
                .address
                .map_or_else(|| "none".to_owned(), |address| address.to_string()),
            remedy: "use an address in the network's subnet",
        })?;
        let role = match (network.spec.kind, network.spec.node_address) {
            (NetworkKind::Ingress, Some(gateway)) => {
                let tracks_return_path = self.namespaces_track_return_path();
                InterfaceRole::Ingress {
                    gateway,
                    subnet: network.spec.subnet,
                    metric: network.metric,
                    tracks_return_path,
                }
            }
            _ => InterfaceRole::Overlay,
        };
        let (bridge, mtu) = (network.bridge.clone(), network.mtu);
        let subnets: Vec<Cidr> = network.spec.subnets().collect();
        let (ipv6, other_subnets) = ipv6_and_other_subnets(address.address, &subnets);
        let (network, options) = (attachment.network, attachment.options.clone());
        Ok(Interface {
            network,
            link,
            bridge,
            address,
            ipv6,
            other_subnets,
            mtu,
            role,
            options,
            detached: false,
        })
    }

    fn reserve_ports(
        &mut self,
        scope: NetworkScope,
        request: &EndpointRequest,
        layout: &EndpointLayout,
    ) -> Result<(Vec<HostPort>, Vec<HeldPort>), NetworkError> {
        let is_on_bridge = layout
            .port_interface()
            .is_some_and(|target| target.network == AttachmentNetwork::Bridge);
        let default_ip = self
            .config
            .bridges
            .default_host_ip
            .filter(|_| is_on_bridge && !request.uses_bridge_as_gateway());
        let mut ports = request.host_ports.clone();
        let mut held = Vec::new();
        for port in &mut ports {
            port.host_ip = port.host_ip.or(default_ip).filter(|address| !address.is_unspecified());
            if let Some(holder) = self.container_publishing(port) {
                return Err(NetworkError::port_allocated(port, &format!("container {holder}")));
            }
            // Any service that still publishes this port is being removed; otherwise the managers would not have
            // assigned it to a container.
            self.data_path(scope)?
                .port_reservations
                .release((port.protocol, port.published));
            held.push(ports::hold(port)?);
        }
        Ok((ports, held))
    }

    /// Returns the container that already publishes this host port on an overlapping address.
    fn container_publishing(&self, wanted: &HostPort) -> Option<&str> {
        self.endpoints.values().find_map(|record| {
            let taken = record.endpoint.host_ports.iter().any(|port| {
                wanted.published != 0
                    && (port.protocol, port.published) == (wanted.protocol, wanted.published)
                    && (port.host_ip.is_none() || wanted.host_ip.is_none() || port.host_ip == wanted.host_ip)
            });
            taken.then_some(record.request.container_id.as_str())
        })
    }
}

/// Returns the IPv6 address paired with `allocated`, and the subnets that contain neither address.
fn ipv6_and_other_subnets(allocated: IpAddr, subnets: &[Cidr]) -> (Option<Cidr>, Vec<Cidr>) {
    let ipv6 = Cidr::paired_ipv6(allocated, subnets.iter().copied());
    let is_own = |subnet: &Cidr| subnet.contains(allocated) || ipv6.is_some_and(|it| subnet.contains(it.address));
    (ipv6, subnets.iter().copied().filter(|subnet| !is_own(subnet)).collect())
}

/// Checks that a container's interfaces have unique names and non-overlapping subnets.
pub(super) fn check_interfaces(interfaces: &[Interface]) -> Result<(), NetworkError> {
    for (position, interface) in interfaces.iter().enumerate() {
        let before = interfaces[..position].iter().flat_map(Interface::addresses);
        let mut pairs = before.flat_map(|other| interface.addresses().map(move |own| (own.network(), other.network())));
        if let Some((own, other)) = pairs.find(|(own, other)| own.overlaps(other)) {
            return Err(NetworkError::Invalid {
                field: "network subnet",
                value: format!("{own} and {other}"),
                remedy: "the container's networks have overlapping subnets (one may be the gateway bridge); recreate the network with a different --subnet",
            });
        }
    }
    let mut seen = BTreeSet::new();
    match interfaces
        .iter()
        .map(Interface::name)
        .find(|name| !seen.insert(name.clone()))
    {
        None => Ok(()),
        Some(duplicate) => Err(NetworkError::Invalid {
            field: "interface name",
            value: duplicate,
            remedy: "another interface of the container has this name; choose a different one",
        }),
    }
}

fn validate_request(request: &EndpointRequest) -> Result<(), NetworkError> {
    let id = &request.container_id;
    let is_well_formed = !id.is_empty() && id.len() <= CONTAINER_ID_LENGTH_MAX && !id.starts_with('.');
    if !is_well_formed
        || !id
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    {
        return Err(NetworkError::Invalid {
            field: "container id",
            value: id.clone(),
            remedy: "use 1 to 128 letters, digits, dots, dashes or underscores",
        });
    }
    if request.attachments.len() > ATTACHMENTS_MAX {
        return Err(NetworkError::Invalid {
            field: "attachments",
            value: request.attachments.len().to_string(),
            remedy: "attach at most 62 networks",
        });
    }
    for attachment in request
        .attachments
        .iter()
        .filter(|candidate| candidate.network == AttachmentNetwork::Bridge)
    {
        attachment.address.map_or(Ok(Ipv4Addr::UNSPECIFIED), |address| {
            ipv4("attachment address", address.address)
        })?;
    }
    for port in &request.host_ports {
        if port.target == 0 {
            return Err(NetworkError::Invalid {
                field: "target port",
                value: "0".to_owned(),
                remedy: "specify the container's port, from 1 to 65535",
            });
        }
    }
    Ok(())
}

/// Returns whether the endpoint was fully created and its namespace is still mounted. Neither survives a reboot.
fn is_intact(record: &EndpointRecord) -> bool {
    record.complete && is_namespace(&record.endpoint.netns_path)
}
