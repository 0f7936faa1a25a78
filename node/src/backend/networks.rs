//! API backend for networks: swarm networks, local networks, and the three predefined ones.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use shoal_api::types::{
    EndpointResource, Filters, HostVerification, IpamConfig, NetworkCreateRequest, NetworkCreateResponse,
    NetworkPruneResponse, NetworkResource,
};
use shoal_api::{ApiError, Caller, ErrorKind, NetworkBackend, NetworkInspectQuery, PruneQuery};
use shoal_boxed_async::boxed_async;
use shoal_network::{AttachmentNetwork, HostNetworkError, NetworkError};
use shoal_proto::model::{Cidr, ControlRequest, LocalDriver, Network, NetworkAssignment, NetworkId, TaskFilter};
use shoal_syntax::access::Right;
use shoal_worker::WorkerHandle;

use super::control::{ControlClient, bad_request};
use crate::convert;
use crate::settings::Settings;
use crate::swarm::SwarmHandle;

/// The name and driver of the predefined networks, which exist whether or not the node is in a swarm.
const PREDEFINED: [(&str, &str); 3] = [("bridge", "bridge"), ("host", "host"), ("none", "null")];

/// Manages networks, and resolves the names by which containers join them.
pub(super) struct Networks {
    pub(super) settings: Arc<Settings>,
    pub(super) swarm: SwarmHandle,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl NetworkBackend for Networks {
    async fn list_networks(&self, filters: Filters) -> Result<Vec<NetworkResource>, ApiError> {
        check_filters(&filters)?;
        self.create_bridge_if_listed(&filters).await;
        let dangling = filters
            .values("dangling")
            .next()
            .map(|value| matches!(value, "true" | "1"));
        let with_containers = false;
        let mut networks: Vec<NetworkResource> = Vec::new();
        // The predefined networks are never dangling.
        if dangling != Some(true) {
            for (name, driver) in self.predefined() {
                networks.push(self.predefined_network(name, driver, with_containers));
            }
        }
        networks.extend(self.list_swarm_networks(dangling).await?);
        let local_networks = self.worker.networks().list().into_iter();
        let local_networks =
            local_networks.filter(|view| dangling.is_none_or(|dangling| view.members.is_empty() == dangling));
        networks.extend(local_networks.map(|view| convert::local_network_resource(view, with_containers)));
        networks.retain(|network| matches_filters(network, &filters));
        Ok(networks)
    }

    async fn inspect_network(&self, id: &str, query: NetworkInspectQuery) -> Result<NetworkResource, ApiError> {
        let allows_scope = |scope: &str| query.scope.is_empty() || query.scope == scope;
        if allows_scope("local") {
            let with_containers = true;
            if let Some((name, driver)) = self.predefined().find(|(name, _)| *name == id) {
                if name == "bridge" {
                    // The bridge is created now, because clients bind to its gateway address before they start a
                    // container.
                    self.worker
                        .networks()
                        .ensure_bridge()
                        .await
                        .map_err(|error| network_error(&error))?;
                }
                let resource = self.predefined_network(name, driver, with_containers);
                return Ok(convert::with_local_status(resource));
            }
            match self.worker.networks().find(id) {
                Ok(view) => {
                    let resource = convert::local_network_resource(view, with_containers);
                    return Ok(convert::with_local_status(resource));
                }
                Err(HostNetworkError::NotFound(_)) => {}
                Err(error) => return Err(network_error(&error)),
            }
        }
        // The managers also have a network named `bridge`. Without a scope, that name means this host's, which is
        // disabled if it was not found above.
        if !allows_scope("swarm") || (query.scope.is_empty() && id == "bridge") {
            return Err(not_found(id));
        }
        let Ok(control) = self.swarm.control() else {
            return self.inspect_assigned(id);
        };
        let network = control.network(id).await?;
        let mut resource = convert::network_resource(network.clone());
        if query.verbose {
            let services = control.services().await?;
            let nodes = control.nodes().await?;
            let tasks = control.tasks(TaskFilter::default()).await?;
            resource.services = convert::network_services(&network, &services, &tasks, &nodes);
            // Only on request, because it needs all tasks, and clients inspect a network for each service they create.
            resource.status = convert::overlay_status(&network, &resource.ipam, &services, &tasks, &nodes);
        }
        self.add_local_details(network.id, &mut resource);
        Ok(resource)
    }

    async fn create_network(&self, mut request: NetworkCreateRequest) -> Result<NetworkCreateResponse, ApiError> {
        let driver = request.driver.as_str();
        let is_local_driver = driver.is_empty() || LocalDriver::from_name(driver).is_some();
        if !is_local_driver && !matches!(driver, "host" | "overlay") {
            let message = format!("plugin {driver:?} not found: use the driver bridge, overlay, macvlan or ipvlan");
            return Err(ApiError::not_found(message));
        }
        self.settings.network_defaults.apply(&mut request);
        let has_local_scope = is_local_driver && request.scope != "swarm";
        if request.config_only || has_local_scope {
            Caller::current().require(Right::Administer, "a network of one host")?;
            return self.create_local(request).await;
        }
        check_name_unused(
            &request.name,
            self.worker.networks().list().iter().map(|view| &view.record.spec.name),
        )?;
        let spec = convert::network_spec(request).map_err(bad_request)?;
        let request = ControlRequest::CreateNetwork { spec: Box::new(spec) };
        // As in Docker, creating a swarm network on a node that is not a manager is forbidden.
        let control = self
            .swarm
            .control()
            .map_err(|error| ApiError::forbidden(error.message))?;
        let id = control.create_network(request).await?;
        Ok(NetworkCreateResponse {
            id: id.to_string(),
            ..NetworkCreateResponse::default()
        })
    }

    async fn remove_network(&self, id: &str) -> Result<(), ApiError> {
        if PREDEFINED.iter().any(|(name, _)| *name == id) {
            return Err(ApiError::forbidden(format!(
                "{id} is a pre-defined network and cannot be removed"
            )));
        }
        // Only an administrator may remove a host's own networks, so for other users the name means a swarm network.
        if !Caller::current().is_admin() {
            return self
                .swarm
                .control()?
                .execute(ControlRequest::RemoveNetwork {
                    reference: id.to_owned(),
                })
                .await;
        }
        self.check_config_network_unused(id)?;
        match self.worker.networks().remove(id).await {
            Ok(_) => return Ok(()),
            Err(HostNetworkError::NotFound(_)) => {}
            Err(error) => return Err(network_error(&error)),
        }
        match self.swarm.control() {
            Ok(control) => {
                control
                    .execute(ControlRequest::RemoveNetwork {
                        reference: id.to_owned(),
                    })
                    .await
            }
            // Outside a swarm there are no other networks to try.
            Err(_) if self.swarm.view().node.is_none() => Err(not_found(id)),
            Err(error) => Err(error),
        }
    }

    async fn verify_networks(&self) -> Result<Vec<HostVerification>, ApiError> {
        let hosts = self.swarm.control()?.verify_networks().await?;
        Ok(hosts.into_iter().map(convert::host_verification).collect())
    }

    async fn prune_networks(&self, query: PruneQuery) -> Result<NetworkPruneResponse, ApiError> {
        let mut deleted = self.prune_local(&query).await?;
        // Only a manager can remove swarm networks.
        let Ok(control) = self.swarm.control() else {
            return Ok(NetworkPruneResponse {
                networks_deleted: Some(deleted),
            });
        };
        let networks = swarm_networks(&control).await?;
        let unused = self.unused_ids(&control, &networks).await?;
        for network in networks.into_iter().filter(|network| unused.contains(&network.id)) {
            let resource = convert::network_resource(network);
            if !matches_prune_query(&resource, &query) {
                continue;
            }
            match control
                .execute(ControlRequest::RemoveNetwork { reference: resource.id })
                .await
            {
                Ok(()) => deleted.push(resource.name),
                // The network came into use, or was removed, since it was listed.
                Err(error) if matches!(error.kind, ErrorKind::InvalidParameter | ErrorKind::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(NetworkPruneResponse {
            networks_deleted: Some(deleted),
        })
    }
}

impl Networks {
    /// Creates the default bridge if a list with these filters shows it, because it has no subnet until then. A failure
    /// is only logged, so that the networks are still listed.
    async fn create_bridge_if_listed(&self, filters: &Filters) {
        let is_listed = self
            .predefined()
            .any(|(name, driver)| name == "bridge" && matches_filters(&predefined_summary(name, driver), filters));
        if is_listed && let Err(error) = self.worker.networks().ensure_bridge().await {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to create the default bridge"
            );
        }
    }

    /// Lists the swarm networks that this node knows. `dangling` selects only the unused or only the used ones.
    async fn list_swarm_networks(&self, dangling: Option<bool>) -> Result<Vec<NetworkResource>, ApiError> {
        let Ok(control) = self.swarm.control() else {
            // A worker knows a swarm network only because one of its tasks uses it, so none is dangling.
            if dangling == Some(true) {
                return Ok(Vec::new());
            }
            let assignments = self.worker.assignments();
            let assigned = assignments.networks.iter();
            return Ok(assigned
                .map(|(id, network)| convert::assigned_network(*id, network))
                .collect());
        };
        let mut networks = swarm_networks(&control).await?;
        if let Some(wants_unused) = dangling {
            let unused = self.unused_ids(&control, &networks).await?;
            networks.retain(|network| unused.contains(&network.id) == wants_unused);
        }
        Ok(networks.into_iter().map(convert::network_resource).collect())
    }

    /// The name and driver of the predefined networks that this daemon has.
    fn predefined(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let has_bridge = self.worker.networks().settings().has_default_network;
        PREDEFINED
            .into_iter()
            .filter(move |(name, _)| has_bridge || *name != "bridge")
    }

    /// Describes a predefined network. `with_containers` includes the attached containers.
    fn predefined_network(&self, name: &str, driver: &str, with_containers: bool) -> NetworkResource {
        let mut resource = predefined_summary(name, driver);
        let networks = self.worker.networks();
        resource.ipam.driver = "default".to_owned();
        if name != "bridge" {
            if with_containers {
                self.add_containers_in_mode(name, &mut resource);
            }
            return resource;
        }
        let settings = networks.settings();
        let host_ip = settings.default_host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let mut options = vec![
            ("bridge.default_bridge", true.to_string()),
            ("bridge.enable_icc", settings.inter_container.to_string()),
            ("bridge.enable_ip_masquerade", true.to_string()),
            ("bridge.host_binding_ipv4", host_ip.to_string()),
        ];
        if let Some(mtu) = settings.mtu {
            options.push(("driver.mtu", mtu.to_string()));
        }
        if let Some((bridge, subnet, gateway)) = networks.bridge() {
            let subnet = subnet.to_string();
            let gateway = gateway.address.to_string();
            resource.ipam.config = vec![IpamConfig {
                subnet,
                gateway,
                ..IpamConfig::default()
            }];
            options.push(("bridge.name", bridge));
        }
        resource.options = options
            .into_iter()
            .map(|(key, value)| (format!("com.docker.network.{key}"), value))
            .collect();
        if with_containers {
            resource.containers = networks.bridge_members().into_iter().map(convert::member).collect();
        }
        resource
    }

    /// Adds the running containers whose network mode is `host` or `none`.
    fn add_containers_in_mode(&self, mode: &str, resource: &mut NetworkResource) {
        for view in self.worker.containers().list() {
            let record = &view.record;
            if view.state.is_running() && record.network.mode == mode {
                let endpoint = EndpointResource {
                    name: record.name.clone(),
                    endpoint_id: record.id.clone(),
                    ..EndpointResource::default()
                };
                resource.containers.insert(record.id.clone(), endpoint);
            }
        }
    }

    async fn create_local(&self, request: NetworkCreateRequest) -> Result<NetworkCreateResponse, ApiError> {
        if PREDEFINED.iter().any(|(name, _)| *name == request.name) {
            let message = format!("operation is not permitted on predefined {} network ", request.name);
            return Err(ApiError::forbidden(message));
        }
        let spec = convert::local_network_spec(request).map_err(bad_request)?;
        let mut swarm_subnets: Vec<Cidr> = self
            .worker
            .assignments()
            .networks
            .values()
            .flat_map(NetworkAssignment::subnets)
            .collect();
        check_name_unused(
            &spec.name,
            self.worker.assignments().networks.values().map(|network| &network.name),
        )?;
        if let Ok(control) = self.swarm.control() {
            let networks = swarm_networks(&control).await?;
            check_name_unused(&spec.name, networks.iter().map(|network| &network.spec.name))?;
            swarm_subnets.extend(networks.iter().flat_map(Network::subnets));
        }
        let ignored = shoal_network::ignored_options(&spec);
        let warning = if ignored.is_empty() {
            String::new()
        } else {
            format!("the unknown options {ignored:?} are stored, but have no effect")
        };
        let record = self
            .worker
            .networks()
            .create(spec, swarm_subnets)
            .await
            .map_err(|error| network_error(&error))?;
        Ok(NetworkCreateResponse {
            id: record.id.to_string(),
            warning,
        })
    }

    /// Rejects removing a config-only network while tasks on this node use networks that were created from it.
    fn check_config_network_unused(&self, reference: &str) -> Result<(), ApiError> {
        let Ok(view) = self.worker.networks().find(reference) else {
            return Ok(());
        };
        let spec = &view.record.spec;
        if !spec.config_only {
            return Ok(());
        }
        let assignments = self.worker.assignments();
        for assigned in assignments.tasks.values() {
            if assigned
                .per_host
                .iter()
                .any(|network| network.config.configuration == spec.name)
            {
                return Err(ApiError::forbidden(format!(
                    "configuration network {:?} is in use by service {}: remove the service first",
                    spec.name, assigned.task.service_name
                )));
            }
        }
        Ok(())
    }

    async fn prune_local(&self, query: &PruneQuery) -> Result<Vec<String>, ApiError> {
        let mut deleted = Vec::new();
        for view in self.worker.networks().list() {
            if !view.members.is_empty() || view.record.spec.config_only {
                continue;
            }
            let with_containers = false;
            let resource = convert::local_network_resource(view, with_containers);
            if !matches_prune_query(&resource, query) {
                continue;
            }
            match self.worker.networks().remove(&resource.id).await {
                Ok(_) => deleted.push(resource.name),
                // The network came into use, or was removed, since it was listed.
                Err(HostNetworkError::InUse { .. } | HostNetworkError::NotFound(_)) => {}
                Err(error) => return Err(network_error(&error)),
            }
        }
        Ok(deleted)
    }

    /// Inspects a swarm network on a worker, using its assignments.
    fn inspect_assigned(&self, reference: &str) -> Result<NetworkResource, ApiError> {
        let assignments = self.worker.assignments();
        // As on a manager, an exact name takes precedence over an ID prefix.
        let is_name = assignments.networks.values().any(|network| network.name == reference);
        let is_match = |(id, network): &(&NetworkId, &NetworkAssignment)| {
            if is_name {
                network.name == reference
            } else {
                id.to_string().starts_with(reference)
            }
        };
        let mut found = assignments.networks.iter().filter(is_match);
        match (found.next(), found.next()) {
            (Some((id, network)), None) => {
                let mut resource = convert::assigned_network(*id, network);
                self.add_local_details(*id, &mut resource);
                Ok(resource)
            }
            (Some(_), Some(_)) => Err(ApiError::invalid_parameter(format!(
                "network {reference} is ambiguous: several IDs have this prefix, use a longer one"
            ))),
            (None, _) => Err(not_found(reference)),
        }
    }

    /// Adds what only this node knows: its containers on the network, and its peers.
    fn add_local_details(&self, id: NetworkId, resource: &mut NetworkResource) {
        resource.containers = convert::network_containers(id, &self.worker.containers().list());
        let view = self.swarm.view();
        if let Some(node) = view.node {
            let address = view.address.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            resource.peers = convert::network_peers(id, (node, address), &self.worker.assignments());
        }
    }

    /// Returns the networks that are not in use, excluding the ingress network.
    async fn unused_ids(&self, control: &ControlClient, networks: &[Network]) -> Result<Vec<NetworkId>, ApiError> {
        let services = control.services().await?;
        let nodes = control.nodes().await?;
        let tasks = control.tasks(TaskFilter::default()).await?;
        let is_used = |network: &Network| convert::is_used(network, &services, &tasks, &nodes);
        let unused = networks
            .iter()
            .filter(|network| !network.spec.ingress && !is_used(network));
        Ok(unused.map(|network| network.id).collect())
    }

    /// Resolves a network name or ID to a network that a standalone container may join.
    pub(super) async fn attachment_network(&self, reference: &str) -> Result<AttachmentNetwork, ApiError> {
        match reference {
            "bridge" => return Ok(AttachmentNetwork::Bridge),
            "host" => {
                return Err(ApiError::forbidden(
                    "container cannot be disconnected from host network or connected to host network",
                ));
            }
            "none" => {
                return Err(ApiError::forbidden(
                    "container cannot be connected to multiple networks with one of the networks in private (none) mode",
                ));
            }
            _ => {}
        }
        match self.worker.networks().find(reference) {
            Ok(view) => Ok(AttachmentNetwork::Local(view.record.id)),
            Err(HostNetworkError::NotFound(name)) => self.attachable_swarm_network(&name).await,
            Err(error) => Err(network_error(&error)),
        }
    }

    /// Resolves a name or ID to an attachable swarm network.
    async fn attachable_swarm_network(&self, reference: &str) -> Result<AttachmentNetwork, ApiError> {
        // Clients match on "Could not attach to network" and on "not manually attachable".
        let not_attachable = || {
            ApiError::forbidden(format!(
                "Could not attach to network {reference}: network {reference} not manually attachable: create it with \
                 --attachable"
            ))
        };
        if let Ok(control) = self.swarm.control() {
            let network = control.network(reference).await?;
            let is_attachable = network.spec.attachable && !network.spec.ingress;
            return if is_attachable {
                Ok(AttachmentNetwork::Overlay(network.id))
            } else {
                Err(not_attachable())
            };
        }
        // A worker knows the attachable networks from its assignments.
        let assignments = self.worker.assignments();
        let is_match = |id: &NetworkId, name: &str| name == reference || id.to_string() == reference;
        if let Some((id, _)) = assignments.attachable.iter().find(|(id, name)| is_match(id, name)) {
            return Ok(AttachmentNetwork::Overlay(*id));
        }
        let exists = assignments
            .networks
            .iter()
            .any(|(id, network)| is_match(id, &network.name));
        Err(if exists {
            not_attachable()
        } else {
            ApiError::not_found(format!("network {reference} not found"))
        })
    }
}

/// Returns the swarm's user-defined networks, whatever their driver, and its ingress network.
async fn swarm_networks(control: &ControlClient) -> Result<Vec<Network>, ApiError> {
    let networks = control.networks().await?.into_values();
    Ok(networks
        .filter(|network| network.is_user_defined() || network.spec.ingress)
        .collect())
}

fn matches_prune_query(network: &NetworkResource, query: &PruneQuery) -> bool {
    query.until.is_none_or(|until| network.created.0 < until.0)
        && query.filters.matches_labels("label", &network.labels)
        && query.filters.matches_no_label("label!", &network.labels)
}

/// Rejects invalid values of the `type` and `dangling` filters.
fn check_filters(filters: &Filters) -> Result<(), ApiError> {
    check_filter_values(filters, "type", &["custom", "builtin"])?;
    check_filter_values(filters, "dangling", &["true", "false", "1", "0"])
}

fn check_filter_values(filters: &Filters, key: &str, known: &[&str]) -> Result<(), ApiError> {
    if let Some(other) = filters.values(key).find(|value| !known.contains(value)) {
        let expected = known.join(" or ");
        return Err(ApiError::invalid_parameter(format!(
            "invalid filter '{key}={other}': expected {expected}"
        )));
    }
    Ok(())
}

fn matches_filters(network: &NetworkResource, filters: &Filters) -> bool {
    let is_builtin = network.ingress || PREDEFINED.iter().any(|(name, _)| *name == network.name);
    let kind = if is_builtin { "builtin" } else { "custom" };
    filters.matches_name("name", &network.name)
        && filters.matches_prefix("id", &network.id)
        && filters.matches_exact("driver", &network.driver)
        && filters.matches_exact("scope", &network.scope)
        && filters.matches_exact("type", kind)
        && filters.matches_labels("label", &network.labels)
}

/// Rejects a duplicate name. A name must be unique on a node across local and swarm networks.
pub(super) fn check_name_unused<'a>(name: &str, mut others: impl Iterator<Item = &'a String>) -> Result<(), ApiError> {
    if others.any(|other| other == name) {
        return Err(ApiError::conflict(format!(
            "network with name {name} already exists: choose another name"
        )));
    }
    Ok(())
}

fn not_found(id: &str) -> ApiError {
    ApiError::not_found(format!("network {id} not found"))
}

/// Returns the basic description of a predefined network, whose ID is its name.
fn predefined_summary(name: &str, driver: &str) -> NetworkResource {
    NetworkResource {
        name: name.to_owned(),
        id: name.to_owned(),
        scope: "local".to_owned(),
        driver: driver.to_owned(),
        enable_ipv4: true,
        ..NetworkResource::default()
    }
}

/// Converts a network error to an API error with the status that Docker uses.
pub(super) fn network_error(error: &HostNetworkError) -> ApiError {
    use HostNetworkError as E;
    let kind = match error {
        E::NotFound(_) => ErrorKind::NotFound,
        E::NameTaken(_) => ErrorKind::Conflict,
        E::Ambiguous(_)
        | E::Invalid { .. }
        | E::AddressNeedsSubnet
        | E::AddressNeedsNetwork
        | E::AddressOutsideSubnet { .. }
        | E::AliasNeedsNetwork
        | E::Kernel(NetworkError::Invalid { .. } | NetworkError::PoolsExhausted(_)) => ErrorKind::InvalidParameter,
        E::InUse { .. }
        | E::AttachFailed { .. }
        | E::Configuration(_)
        | E::Kernel(NetworkError::Overlap { .. } | NetworkError::AddressTaken(_) | NetworkError::Attached { .. }) => {
            ErrorKind::Forbidden
        }
        E::Kernel(_) | E::Publish { .. } | E::File { .. } => ErrorKind::System,
    };
    ApiError::new(kind, ApiError::from_source(error).message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_select_networks() {
        let ingress = NetworkResource {
            name: "ingress".into(),
            ingress: true,
            ..predefined_summary("a1", "overlay")
        };
        let mut net = NetworkResource {
            scope: "swarm".into(),
            ..predefined_summary("net", "overlay")
        };
        net.labels.insert("tier".into(), "front".into());
        let all = [predefined_summary("host", "host"), ingress, net];
        for (text, expected) in [
            (r#"{}"#, vec!["host", "ingress", "net"]),
            (r#"{"type":["custom"]}"#, vec!["net"]),
            (r#"{"type":["builtin"]}"#, vec!["host", "ingress"]),
            (r#"{"driver":["overlay"],"scope":["swarm"]}"#, vec!["net"]),
            (r#"{"name":["ost","et"]}"#, vec!["host", "net"]),
            (r#"{"label":["tier=front"]}"#, vec!["net"]),
            (r#"{"id":["ne"]}"#, vec!["net"]),
        ] {
            let filters = Filters::parse(text).unwrap();
            let chosen: Vec<&str> = all
                .iter()
                .filter(|network| matches_filters(network, &filters))
                .map(|network| network.name.as_str())
                .collect();
            assert_eq!(chosen, expected, "{text}");
        }
        let error = check_filters(&Filters::parse(r#"{"type":["odd"]}"#).unwrap()).unwrap_err();
        assert_eq!(error.message, "invalid filter 'type=odd': expected custom or builtin");
        assert!(check_filters(&Filters::parse(r#"{"dangling":["maybe"]}"#).unwrap()).is_err());
    }
}
