//! The actor's jobs on containers: creating and removing their endpoints, and connecting them to networks while they
//! run.
//!
//! A record is saved before the kernel objects that it describes are created, and removed after they are deleted. A job
//! that fails undoes its own changes.
//!
//! A *legacy link* is Docker's `--link` on the default bridge. An interface's *position* is its number within its
//! container, as in `eth1`. A *scope* is either the local one, for standalone containers, or the swarm's, for tasks.
//! Its *data path* maintains its firewall rules and eBPF maps.

use std::collections::BTreeSet;

use super::Actor;
use super::endpoints::is_intact;
use super::validate::{check_interfaces, check_request, invalid, too_many_attachments};
use crate::limits::ATTACHMENTS_MAX;
use crate::plan::{
    EndpointLayout, Interface, NetworkPlan, Step, endpoint_plan, endpoint_removal, interface_plan, interface_removal,
};
use crate::ports::{self, HeldPort};
use crate::state::EndpointRecord;
use crate::{
    Attachment, AttachmentNetwork, BridgeLink, Endpoint, EndpointRequest, HostPort, NetworkError, NetworkScope,
};

/// A container's host ports with their final numbers and addresses, and the sockets that hold them.
struct ReservedPorts {
    ports: Vec<HostPort>,
    held: Vec<HeldPort>,
}

impl Actor {
    pub(super) fn create_endpoint(
        &mut self,
        scope: NetworkScope,
        request: EndpointRequest,
    ) -> Result<Endpoint, NetworkError> {
        check_request(&request)?;
        if scope == NetworkScope::Swarm {
            self.load_deferred_programs()?;
        }
        let result = self.create_or_reuse_endpoint(scope, request);
        // Remove the on-demand networks that were created for this endpoint alone.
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
        for network in &request.on_demand_networks {
            self.ensure_local(scope, network.clone())?;
        }
        let container = request.container_id.clone();
        if let Some(known) = self.endpoints.get(&container) {
            if known.request != request {
                let remedy = "its endpoint already exists with different attachments or ports; remove it first";
                return Err(invalid("container id", container, remedy));
            }
            if is_intact(known) {
                return Ok(known.endpoint.clone());
            }
            self.remove_endpoint(&container)?;
        }
        let layout = self.endpoint_layout(scope, &request)?;
        let reserved = self.reserve_ports(scope, &request, &layout)?;
        let record = EndpointRecord::new(scope, request, layout, reserved.ports);
        self.scopes.save_endpoint(&record)?;
        let plan = self.prepare_namespace(&record);
        self.endpoints.add(record.clone(), reserved.held);
        if let Err(error) = self.set_up_endpoint(&record, &plan) {
            if let Err(cleanup_error) = self.remove_endpoint(&container) {
                tracing::warn!(
                    container,
                    error = &cleanup_error as &dyn std::error::Error,
                    "failed to remove a partially created endpoint"
                );
            }
            return Err(error);
        }
        Ok(record.endpoint)
    }

    /// Returns the plan that sets up a new endpoint. If the container asks for its previous namespace, this mounts it,
    /// and the plan enters that namespace instead of creating one.
    fn prepare_namespace(&mut self, record: &EndpointRecord) -> NetworkPlan {
        let mut plan = endpoint_plan(&record.layout, self.reply_hook);
        let Some(previous) = &record.request.previous_namespace else {
            return plan;
        };
        let path = &record.layout.namespace;
        match self.endpoints.reuse_namespace(previous, path, &mut self.executor) {
            Ok(()) => {
                // The first step of an endpoint's plan creates the namespace.
                let (_, first_step) = &mut plan.steps[0];
                *first_step = Step::EnterNamespace { path: path.clone() };
                plan.steps
                    .retain(|(_, step)| !matches!(step, Step::NamespaceMounted { .. }));
            }
            Err(error) => {
                let container = record.container_id();
                tracing::warn!(container, %error, "containers that share this one's network stay disconnected");
            }
        }
        plan
    }

    fn set_up_endpoint(&mut self, record: &EndpointRecord, plan: &NetworkPlan) -> Result<(), NetworkError> {
        let container = record.container_id();
        let interfaces = &record.layout.interfaces;
        self.update_networks_of(interfaces)?;
        let addresses = interfaces.iter().map(|interface| interface.address.address);
        self.executor.finish_flush(addresses)?;
        self.executor.perform(plan)?;
        if !record.endpoint.host_ports.is_empty() || self.has_link_rules(container) {
            self.data_path(record.scope)?.update_rules()?;
        }
        if let Some(completed) = self.endpoints.mark_complete(container) {
            self.scopes.save_endpoint(completed)?;
        }
        self.if_in_swarm(|path| path.add_to_fast_path(&record.layout.interfaces))
    }

    pub(super) fn remove_endpoint(&mut self, container: &str) -> Result<(), NetworkError> {
        self.config.dns_sockets.remove(container);
        let has_link_rules = self.has_link_rules(container);
        let Some(record) = self.endpoints.remove(container) else {
            return Ok(());
        };
        self.data_path(record.scope)?.forget_vip_namespace(container);
        let has_rules = has_link_rules || !record.endpoint.host_ports.is_empty();
        if let Err(error) = self.tear_down_endpoint(&record, has_rules) {
            // Keep the record so that a retry finds it.
            self.endpoints.put(record);
            return Err(error);
        }
        let addresses = record
            .layout
            .interfaces
            .iter()
            .map(|interface| interface.address.address);
        self.data_path(record.scope)?.flush_connections(addresses);
        self.scopes.get(record.scope)?.files().remove_endpoint(container)?;
        self.remove_unused_locals()
    }

    /// Deletes the kernel objects of an endpoint that is no longer among the endpoints.
    fn tear_down_endpoint(&mut self, record: &EndpointRecord, has_rules: bool) -> Result<(), NetworkError> {
        if has_rules {
            self.data_path(record.scope)?.update_rules()?;
        }
        self.if_in_swarm(|path| path.remove_from_fast_path(&record.layout.interfaces))?;
        self.executor.perform(&endpoint_removal(&record.layout))?;
        self.update_networks_of(&record.layout.interfaces)
    }

    /// Updates the networks that may have gained their first container with these interfaces, or lost their last.
    fn update_networks_of(&mut self, interfaces: &[Interface]) -> Result<(), NetworkError> {
        for id in interfaces.iter().filter_map(|interface| interface.network.id()) {
            self.update_migrated(id)?;
        }
        Ok(())
    }

    pub(super) fn connect(&mut self, container: &str, attachment: Attachment) -> Result<Endpoint, NetworkError> {
        let mut record = self.endpoints.require(container)?.clone();
        let scope = record.scope;
        let network = attachment.network;
        if record.is_on(network) {
            return Err(already_connected(container, network));
        }
        let position = free_position(&record.layout.interfaces)?;
        let tag = self.scopes.get(scope)?.tag();
        let link = tag.endpoint_link(self.endpoints.next_number(tag), position);
        let new_index = record.layout.interfaces.len();
        let unnamed = self.new_interface(scope, &attachment, link)?;
        record.layout.interfaces.push(unnamed);
        self.locals.name_interfaces(&mut record.layout.interfaces, new_index);
        check_interfaces(&record.layout.interfaces)?;
        let interface = record.layout.interfaces[new_index].clone();
        record.note_connected(attachment, &interface);
        self.scopes.save_endpoint(&record)?;
        let endpoint = record.endpoint.clone();
        let plan = interface_plan(&record.layout, &interface);
        self.endpoints.put(record);
        if let Err(error) = self.set_up_interface(scope, &interface, &plan) {
            self.disconnect(container, network)?;
            return Err(error);
        }
        Ok(endpoint)
    }

    fn set_up_interface(
        &mut self,
        scope: NetworkScope,
        interface: &Interface,
        plan: &NetworkPlan,
    ) -> Result<(), NetworkError> {
        self.update_networks_of(std::slice::from_ref(interface))?;
        self.executor.finish_flush([interface.address.address])?;
        self.executor.perform(plan)?;
        self.data_path(scope)?.update_rules()?;
        self.update_swarm_fast_path()
    }

    pub(super) fn disconnect(&mut self, container: &str, network: AttachmentNetwork) -> Result<Endpoint, NetworkError> {
        let mut record = self.endpoints.require(container)?.clone();
        let interface = record
            .remove_interface(network)
            .ok_or_else(|| not_connected(container, network))?;
        self.executor.perform(&interface_removal(&record.layout, &interface))?;
        self.scopes.save_endpoint(&record)?;
        let scope = record.scope;
        let endpoint = record.endpoint.clone();
        self.endpoints.put(record);
        self.update_networks_of(std::slice::from_ref(&interface))?;
        self.update_swarm_fast_path()?;
        let mut path = self.data_path(scope)?;
        path.update_rules()?;
        path.flush_connections([interface.address.address]);
        Ok(endpoint)
    }

    /// Replaces a container's legacy links. They are recorded whatever `--icc` is, because a restart of the daemon can
    /// change it for running containers.
    pub(super) fn set_bridge_links(&mut self, container: &str, links: Vec<BridgeLink>) -> Result<(), NetworkError> {
        let Some(record) = self.endpoints.set_bridge_links(container, links) else {
            return Ok(());
        };
        let scope = record.scope;
        self.scopes.save_endpoint(record)?;
        if !self.config.bridges.inter_container {
            self.data_path(scope)?.update_rules()?;
        }
        Ok(())
    }

    /// Returns whether the firewall depends on this endpoint because it is one end of a legacy link.
    fn has_link_rules(&self, container: &str) -> bool {
        !self.config.bridges.inter_container && self.endpoints.is_linked(container)
    }

    fn endpoint_layout(
        &mut self,
        scope: NetworkScope,
        request: &EndpointRequest,
    ) -> Result<EndpointLayout, NetworkError> {
        let tag = self.scopes.get(scope)?.tag();
        let number = self.endpoints.next_number(tag);
        let mut interfaces = Vec::new();
        for (position, attachment) in request.attachments.iter().enumerate() {
            let link = tag.endpoint_link(number, position);
            interfaces.push(self.new_interface(scope, attachment, link)?);
        }
        self.locals.name_interfaces(&mut interfaces, 0);
        check_interfaces(&interfaces)?;
        Ok(EndpointLayout {
            namespace: self.scopes.get(scope)?.files().namespace(&request.container_id),
            interfaces,
        })
    }

    /// Asks the owner of the attachment's network for an interface. `link` is the interface's name on the host.
    fn new_interface(
        &mut self,
        scope: NetworkScope,
        attachment: &Attachment,
        link: String,
    ) -> Result<Interface, NetworkError> {
        match attachment.network {
            AttachmentNetwork::Bridge => {
                let taken = self.endpoints.addresses_on(attachment.network);
                let bridge = self.scopes.bridge_mut(scope)?;
                bridge.new_interface(attachment, link, taken, &self.config.bridges)
            }
            AttachmentNetwork::Overlay(id) => {
                let tracks_return_path = self.scopes.namespaces_track_return_path();
                self.overlays.new_interface(id, attachment, link, tracks_return_path)
            }
            AttachmentNetwork::Local(id) => {
                let taken = self.endpoints.addresses_on(attachment.network);
                self.locals.new_interface(id, attachment, link, taken)
            }
        }
    }

    /// Fills in each host port's address and number, and binds the port so that no other process can take it.
    fn reserve_ports(
        &mut self,
        scope: NetworkScope,
        request: &EndpointRequest,
        layout: &EndpointLayout,
    ) -> Result<ReservedPorts, NetworkError> {
        let port_interface = layout.port_interface();
        let is_on_bridge = port_interface.is_some_and(|interface| interface.network == AttachmentNetwork::Bridge);
        // The daemon's `--ip` applies only to members of the bridge's own network.
        let default_ip = if is_on_bridge && !request.uses_bridge_as_gateway() {
            self.config.bridges.default_host_ip
        } else {
            None
        };
        let mut ports = request.host_ports.clone();
        let mut held = Vec::new();
        for port in &mut ports {
            // An explicit 0.0.0.0 or :: overrides `--ip` and means all addresses, which is stored as `None`.
            port.host_ip = port.host_ip.or(default_ip).filter(|address| !address.is_unspecified());
            if let Some(holder) = self.endpoints.container_publishing(port) {
                return Err(NetworkError::port_allocated(port, &format!("container {holder}")));
            }
            // Release any reservation for a service. That service is being removed, or the managers would not have
            // assigned its port to a container.
            self.data_path(scope)?.release_service_port(port);
            held.push(ports::hold(port)?);
        }
        Ok(ReservedPorts { ports, held })
    }
}

/// Returns the lowest position that none of an endpoint's interfaces has.
fn free_position(interfaces: &[Interface]) -> Result<usize, NetworkError> {
    let taken: BTreeSet<usize> = interfaces
        .iter()
        .map(|interface| interface.position() as usize)
        .collect();
    let free = (0..ATTACHMENTS_MAX).find(|position| !taken.contains(position));
    free.ok_or_else(|| too_many_attachments(interfaces.len() + 1))
}

fn already_connected(container: &str, network: AttachmentNetwork) -> NetworkError {
    match network.id() {
        Some(network) => NetworkError::Attachment {
            container: container.to_owned(),
            network,
            attached: true,
        },
        None => invalid("network", "bridge", "the container is already connected to it"),
    }
}

fn not_connected(container: &str, network: AttachmentNetwork) -> NetworkError {
    match network.id() {
        Some(network) => NetworkError::Attachment {
            container: container.to_owned(),
            network,
            attached: false,
        },
        None => invalid("network", "bridge", "the container is not connected to it"),
    }
}
