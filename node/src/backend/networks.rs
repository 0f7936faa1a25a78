//! Networks: the swarm's, and the three that every host has.

use std::net::{IpAddr, Ipv4Addr};

use async_trait::async_trait;
use shoal_api::types::{
    Filters, HostVerification, IpamConfig, NetworkCreateRequest, NetworkCreateResponse, NetworkPruneResponse,
    NetworkResource, NodeAvailability, Volume, VolumeCreateRequest, VolumeListResponse,
};
use shoal_api::{ApiError, ErrorKind, NetworkBackend, NetworkInspectQuery, PruneQuery};
use shoal_network::{HostNetworkError, NetworkError};
use shoal_proto::model::{
    Cidr, ControlRequest, LocalDriver, Network, NetworkAssignment, NetworkId, TaskFilter, Version,
};

use super::Daemon;
use super::control::{Control, bad_word};
use crate::docker;

/// Every host has these, in a swarm or not.
const LOCAL: [(&str, &str); 3] = [("bridge", "bridge"), ("host", "host"), ("none", "null")];

#[async_trait]
impl NetworkBackend for Daemon {
    async fn list_networks(&self, filters: Filters) -> Result<Vec<NetworkResource>, ApiError> {
        check(&filters)?;
        let mut networks: Vec<NetworkResource> =
            LOCAL.iter().map(|(name, driver)| self.usual_network(name, driver, false)).collect();
        let dangling = filters.values("dangling").next().map(|value| matches!(value, "true" | "1"));
        match self.control() {
            Ok(control) => {
                let overlays = overlays(&control).await?;
                let unused = match dangling {
                    Some(_) => self.unused(&control, &overlays).await?,
                    None => Vec::new(),
                };
                let wanted =
                    |network: &Network| dangling.is_none_or(|dangling| unused.contains(&network.id) == dangling);
                networks.extend(overlays.into_iter().filter(wanted).map(docker::network_resource));
            }
            // A network is on a host that is no manager because a task there uses it.
            Err(_) if dangling == Some(true) => {}
            Err(_) => {
                let told = self.worker.assignments();
                networks.extend(told.networks.iter().map(|(id, network)| docker::standing_network(*id, network)));
            }
        }
        if dangling == Some(true) {
            networks.retain(|network| network.scope == "swarm");
        }
        let own = self.worker.networks().list().into_iter();
        let own = own.filter(|view| dangling.is_none_or(|dangling| view.members.is_empty() == dangling));
        networks.extend(own.map(|view| docker::local_network_resource(view, false)));
        networks.retain(|network| is_wanted(network, &filters));
        Ok(networks)
    }

    async fn inspect_network(&self, id: &str, query: NetworkInspectQuery) -> Result<NetworkResource, ApiError> {
        let local = LOCAL.iter().find(|(name, _)| *name == id);
        if let Some((name, driver)) = local.filter(|_| query.scope != "swarm") {
            return Ok(self.usual_network(name, driver, true));
        }
        if query.scope != "swarm" {
            match self.worker.networks().find(id) {
                Ok(view) => return Ok(docker::local_network_resource(view, true)),
                Err(HostNetworkError::NotFound(_)) => {}
                Err(error) => return Err(network_error(&error)),
            }
        }
        let control = match self.control() {
            Ok(control) if query.scope != "local" => control,
            Ok(_) => return Err(not_found(id)),
            Err(_) => return self.inspect_standing(id),
        };
        let network = control.network(id).await?;
        let mut shown = docker::network_resource(network.clone());
        if query.verbose {
            let (services, nodes) = (control.services().await?, control.nodes().await?);
            let tasks = control.tasks(TaskFilter::default()).await?;
            shown.services = docker::network_services(&network, &services, &tasks, &nodes);
        }
        self.add_this_host(network.id, &mut shown);
        Ok(shown)
    }

    async fn create_network(&self, request: NetworkCreateRequest) -> Result<NetworkCreateResponse, ApiError> {
        let driver = request.driver.as_str();
        let is_hosts_own = driver.is_empty() || LocalDriver::named(driver).is_some();
        let is_unknown = !is_hosts_own && !matches!(driver, "host" | "overlay");
        if request.config_only || is_unknown || (is_hosts_own && request.scope != "swarm") {
            return self.create_local(request).await;
        }
        refuse_twice(&request.name, self.worker.networks().list().iter().map(|view| &view.record.spec.name))?;
        let spec = docker::network_spec(request).map_err(bad_word)?;
        let request = ControlRequest::CreateNetwork { spec: Box::new(spec) };
        // As docker has it: a network of the swarm is not this host's to make.
        let control = self.control().map_err(|error| ApiError::forbidden(error.message))?;
        let id = control.create_network(request).await?;
        Ok(NetworkCreateResponse { id: id.to_string(), ..NetworkCreateResponse::default() })
    }

    async fn remove_network(&self, id: &str) -> Result<(), ApiError> {
        if LOCAL.iter().any(|(name, _)| *name == id) {
            return Err(ApiError::forbidden(format!("{id} is a pre-defined network and cannot be removed")));
        }
        self.refuse_used_configuration(id)?;
        match self.worker.networks().remove(id).await {
            Ok(_) => return Ok(()),
            Err(HostNetworkError::NotFound(_)) => {}
            Err(error) => return Err(network_error(&error)),
        }
        match self.control() {
            Ok(control) => control.done(ControlRequest::RemoveNetwork { reference: id.to_owned() }).await,
            // Outside of a swarm there is no other.
            Err(_) if self.swarm.view().node.is_none() => Err(not_found(id)),
            Err(error) => Err(error),
        }
    }

    async fn verify_networks(&self) -> Result<Vec<HostVerification>, ApiError> {
        let hosts = self.control()?.verify_networks().await?;
        Ok(hosts.into_iter().map(docker::host_verification).collect())
    }

    async fn prune_networks(&self, query: PruneQuery) -> Result<NetworkPruneResponse, ApiError> {
        let mut deleted = self.prune_local(&query).await?;
        // Who manages nothing has no other network that it could remove.
        let Ok(control) = self.control() else {
            return Ok(NetworkPruneResponse { networks_deleted: Some(deleted) });
        };
        let overlays = overlays(&control).await?;
        let unused = self.unused(&control, &overlays).await?;
        for network in overlays.into_iter().filter(|network| unused.contains(&network.id)) {
            let shown = docker::network_resource(network);
            if !is_to_prune(&shown, &query) {
                continue;
            }
            match control.done(ControlRequest::RemoveNetwork { reference: shown.id }).await {
                Ok(()) => deleted.push(shown.name),
                // Somebody uses it, or removed it, since it was looked at.
                Err(error) if matches!(error.kind, ErrorKind::InvalidParameter | ErrorKind::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(NetworkPruneResponse { networks_deleted: Some(deleted) })
    }

    async fn create_volume(&self, request: VolumeCreateRequest) -> Result<Volume, ApiError> {
        if request.cluster_volume_spec.is_none() {
            return self.create_local_volume(request);
        }
        let spec = docker::volume_spec(request).map_err(bad_word)?;
        self.control()?.create_volume(spec).await.map(docker::cluster_volume)
    }

    async fn update_volume(&self, name: &str, version: u64, availability: NodeAvailability) -> Result<(), ApiError> {
        let (reference, version, availability) =
            (name.to_owned(), Version(version), docker::availability(availability));
        self.control()?.done(ControlRequest::UpdateVolume { reference, version, availability }).await
    }

    async fn remove_volume(&self, name: &str, force: bool) -> Result<(), ApiError> {
        let removed = match (self.remove_local_volume(name).await, self.control()) {
            (Err(error), Ok(control)) if error.kind == ErrorKind::NotFound => {
                control.done(ControlRequest::RemoveVolume { reference: name.to_owned(), force }).await
            }
            (removed, _) => removed,
        };
        removed.or_else(|error| if force && error.kind == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    async fn list_volumes(&self, filters: Filters) -> Result<VolumeListResponse, ApiError> {
        self.all_volumes(&filters).await
    }
}

impl Daemon {
    /// One of those that every host has.
    fn usual_network(&self, name: &str, driver: &str, whole: bool) -> NetworkResource {
        let mut shown = local_network(name, driver);
        let networks = self.worker.networks();
        if name != "bridge" {
            return shown;
        }
        if let Some((bridge, subnet, gateway)) = networks.bridge() {
            let (subnet, gateway) = (subnet.to_string(), gateway.address.to_string());
            shown.ipam.driver = "default".to_owned();
            shown.ipam.config = vec![IpamConfig { subnet, gateway, ..IpamConfig::default() }];
            shown.options.insert("com.docker.network.bridge.name".to_owned(), bridge);
        }
        if whole {
            shown.containers = networks.bridge_members().into_iter().map(docker::member).collect();
        }
        shown
    }

    async fn create_local(&self, request: NetworkCreateRequest) -> Result<NetworkCreateResponse, ApiError> {
        if LOCAL.iter().any(|(name, _)| *name == request.name) {
            let message = format!("operation is not permitted on predefined {} network ", request.name);
            return Err(ApiError::forbidden(message));
        }
        let spec = docker::local_network_spec(request).map_err(bad_word)?;
        let mut taken: Vec<Cidr> =
            self.worker.assignments().networks.values().flat_map(NetworkAssignment::subnets).collect();
        refuse_twice(&spec.name, self.worker.assignments().networks.values().map(|network| &network.name))?;
        if let Ok(control) = self.control() {
            let overlays = overlays(&control).await?;
            refuse_twice(&spec.name, overlays.iter().map(|network| &network.spec.name))?;
            taken.extend(overlays.iter().flat_map(Network::subnets));
        }
        let record = self.worker.networks().create(spec, taken).await.map_err(|error| network_error(&error))?;
        Ok(NetworkCreateResponse { id: record.id.to_string(), ..NetworkCreateResponse::default() })
    }

    /// Tasks of this host may be on networks that were made by it.
    fn refuse_used_configuration(&self, reference: &str) -> Result<(), ApiError> {
        let Ok(view) = self.worker.networks().find(reference) else { return Ok(()) };
        let spec = &view.record.spec;
        let told = self.worker.assignments();
        let mut uses = told.tasks.values().filter(|_| spec.config_only);
        let user = uses.find(|task| task.per_host.iter().any(|own| own.made.configuration == spec.name));
        user.map_or(Ok(()), |user| {
            let (name, service) = (&spec.name, &user.task.service_name);
            let text = format!("configuration network {name:?} is in use by service {service}: remove that first");
            Err(ApiError::forbidden(text))
        })
    }

    async fn prune_local(&self, query: &PruneQuery) -> Result<Vec<String>, ApiError> {
        let mut deleted = Vec::new();
        let unused = self.worker.networks().list().into_iter().filter(|view| view.members.is_empty());
        for view in unused.filter(|view| !view.record.spec.config_only) {
            let shown = docker::local_network_resource(view, false);
            if !is_to_prune(&shown, query) {
                continue;
            }
            match self.worker.networks().remove(&shown.id).await {
                Ok(_) => deleted.push(shown.name),
                // Somebody uses it, or removed it, since it was looked at.
                Err(HostNetworkError::InUse { .. } | HostNetworkError::NotFound(_)) => {}
                Err(error) => return Err(network_error(&error)),
            }
        }
        Ok(deleted)
    }

    /// A network that stands on this host, which manages nothing: what it was told of it.
    fn inspect_standing(&self, reference: &str) -> Result<NetworkResource, ApiError> {
        let told = self.worker.assignments();
        let is_it = |(id, network): &(&NetworkId, &NetworkAssignment)| {
            network.name == reference || id.to_string().starts_with(reference)
        };
        let mut found = told.networks.iter().filter(is_it);
        match (found.next(), found.next()) {
            (Some((id, network)), None) => {
                let mut shown = docker::standing_network(*id, network);
                self.add_this_host(*id, &mut shown);
                Ok(shown)
            }
            (Some(_), Some(_)) => Err(ApiError::invalid_parameter(format!(
                "network {reference} is ambiguous: several begin so, give more characters"
            ))),
            (None, _) => Err(not_found(reference)),
        }
    }

    /// What only this host knows: its containers on the network, and with whom it shares it.
    fn add_this_host(&self, id: NetworkId, shown: &mut NetworkResource) {
        shown.containers = docker::network_containers(id, &self.worker.containers().list());
        let view = self.swarm.view();
        if let Some(node) = view.node {
            let address = view.address.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            shown.peers = docker::network_peers(id, (node, address), &self.worker.assignments());
        }
    }

    /// Those that nobody uses; the routing mesh's is not among them.
    async fn unused(&self, control: &Control, networks: &[Network]) -> Result<Vec<NetworkId>, ApiError> {
        let (services, nodes) = (control.services().await?, control.nodes().await?);
        let tasks = control.tasks(TaskFilter::default()).await?;
        let is_used = |network: &Network| docker::is_used(network, &services, &tasks, &nodes);
        let unused = networks.iter().filter(|network| !network.spec.ingress && !is_used(network));
        Ok(unused.map(|network| network.id).collect())
    }
}

async fn overlays(control: &Control) -> Result<Vec<Network>, ApiError> {
    let networks = control.networks().await?.into_values();
    Ok(networks.filter(|network| network.is_users() || network.spec.ingress).collect())
}

fn is_to_prune(network: &NetworkResource, query: &PruneQuery) -> bool {
    query.until.is_none_or(|until| network.created.0 < until.0)
        && query.filters.matches_labels("label", &network.labels)
        && query.filters.matches_no_label("label!", &network.labels)
}

/// Refuses words that these filters do not have.
fn check(filters: &Filters) -> Result<(), ApiError> {
    for (key, known) in [("type", &["custom", "builtin"][..]), ("dangling", &["true", "false", "1", "0"])] {
        if let Some(other) = filters.values(key).find(|value| !known.contains(value)) {
            let words = known.join(" or ");
            return Err(ApiError::invalid_parameter(format!("invalid filter '{key}={other}': {words} is expected")));
        }
    }
    Ok(())
}

fn is_wanted(network: &NetworkResource, filters: &Filters) -> bool {
    let is_builtin = network.ingress || LOCAL.iter().any(|(name, _)| *name == network.name);
    let kind = if is_builtin { "builtin" } else { "custom" };
    filters.matches_name("name", &network.name)
        && filters.matches_prefix("id", &network.id)
        && filters.matches_exact("driver", &network.driver)
        && filters.matches_exact("scope", &network.scope)
        && filters.matches_exact("type", kind)
        && filters.matches_labels("label", &network.labels)
}

/// A name means one network on a host, be it the host's own or the swarm's.
fn refuse_twice<'a>(name: &str, mut others: impl Iterator<Item = &'a String>) -> Result<(), ApiError> {
    if others.any(|other| other == name) {
        return Err(ApiError::conflict(format!("network with name {name} already exists: choose another name")));
    }
    Ok(())
}

fn not_found(id: &str) -> ApiError {
    ApiError::not_found(format!("network {id} not found"))
}

fn local_network(name: &str, driver: &str) -> NetworkResource {
    NetworkResource {
        name: name.to_owned(),
        id: name.to_owned(),
        scope: "local".to_owned(),
        driver: driver.to_owned(),
        enable_ipv4: true,
        ..NetworkResource::default()
    }
}

/// Converts an error to the status that Docker gives it.
pub(super) fn network_error(error: &HostNetworkError) -> ApiError {
    use HostNetworkError as E;
    let kind = match error {
        E::NotFound(_) => ErrorKind::NotFound,
        E::NameTaken(_) => ErrorKind::Conflict,
        E::Ambiguous(_)
        | E::Invalid { .. }
        | E::AddressNeedsSubnet
        | E::AliasNeedsNetwork
        | E::Kernel(NetworkError::Invalid { .. }) => ErrorKind::InvalidParameter,
        E::InUse { .. }
        | E::AttachFailed { .. }
        | E::Configuration(_)
        | E::Kernel(NetworkError::Overlap { .. } | NetworkError::AddressTaken(_) | NetworkError::Attached { .. }) => {
            ErrorKind::Forbidden
        }
        E::Kernel(_) | E::File { .. } => ErrorKind::System,
    };
    ApiError::new(kind, ApiError::from_source(error).message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_choose_networks() {
        let ingress = NetworkResource { name: "ingress".into(), ingress: true, ..local_network("a1", "overlay") };
        let mut net = NetworkResource { scope: "swarm".into(), ..local_network("net", "overlay") };
        net.labels.insert("tier".into(), "front".into());
        let all = [local_network("host", "host"), ingress, net];
        for (text, wanted) in [
            (r#"{}"#, vec!["host", "ingress", "net"]),
            (r#"{"type":["custom"]}"#, vec!["net"]),
            (r#"{"type":["builtin"]}"#, vec!["host", "ingress"]),
            (r#"{"driver":["overlay"],"scope":["swarm"]}"#, vec!["net"]),
            (r#"{"name":["ost","et"]}"#, vec!["host", "net"]),
            (r#"{"label":["tier=front"]}"#, vec!["net"]),
            (r#"{"id":["ne"]}"#, vec!["net"]),
        ] {
            let filters = Filters::parse(text).unwrap();
            let chosen: Vec<&str> =
                all.iter().filter(|one| is_wanted(one, &filters)).map(|one| one.name.as_str()).collect();
            assert_eq!(chosen, wanted, "{text}");
        }
        let refused = check(&Filters::parse(r#"{"type":["odd"]}"#).unwrap()).unwrap_err();
        assert_eq!(refused.message, "invalid filter 'type=odd': custom or builtin is expected");
        assert!(check(&Filters::parse(r#"{"dangling":["maybe"]}"#).unwrap()).is_err());
    }
}
