//! Turns Docker's objects into requests for Shoal. Does no I/O.
//!
//! A service's task spec becomes exactly what `docker stack deploy` will send to Shoal for the same file, so that such a
//! deploy restarts nothing. Only placement and published ports may differ, because they do not replace tasks.

use std::collections::BTreeMap;

use shoal_api::types::{
    ContainerCreateRequest, ContainerInspect, Ipam, Mount, MountType, NetworkCreateRequest, NetworkResource,
    NetworkingConfig, Platform, PublishMode, Service, ServiceSpec,
};
use shoal_client::registry_auth::registry_of;
use shoal_console::human::short_id;
use shoal_syntax::label::{COMPLETED, STOPPED};

use crate::groups::{is_anonymous, is_predefined};
use crate::inventory::Inventory;

/// Docker's own bookkeeping, and the name of an interface that Docker still has.
const DROPPED_OPTIONS: [&str; 4] = [
    "com.docker.network.driver.overlay.vxlanid_list",
    "com.docker.network.enable_ipv4",
    "com.docker.network.enable_ipv6",
    BRIDGE_NAME,
];
pub(crate) const BRIDGE_NAME: &str = "com.docker.network.bridge.name";

/// Compose creates a container again if this label is not the ID of its image.
const COMPOSE_IMAGE: &str = "com.docker.compose.image";

#[derive(Debug, Default)]
pub(crate) struct Translator {
    /// By Docker's ID: the name of a network or a container, and Shoal's ID of a node, a secret or a config.
    pub(crate) ids: BTreeMap<String, String>,
    /// By a service's image, for those that were copied from Docker: Shoal's ID and the platform.
    pub(crate) pins: BTreeMap<String, (String, Platform)>,
    /// By a container's ID: how to name its image, and that image's ID, in Shoal.
    pub(crate) container_images: BTreeMap<String, (String, String)>,
    /// By registry.
    pub(crate) credentials: BTreeMap<String, String>,
}

impl Translator {
    pub(crate) fn new(inventory: &Inventory) -> Self {
        let mut ids = BTreeMap::new();
        for network in inventory
            .hosts
            .iter()
            .flat_map(|host| &host.networks)
            .chain(&inventory.networks)
        {
            ids.insert(network.id.clone(), network.name.clone());
        }
        for container in inventory.hosts.iter().flat_map(|host| &host.containers) {
            for id in [&container.id, short_id(&container.id)] {
                ids.insert(id.to_owned(), container.name.trim_start_matches('/').to_owned());
            }
        }
        Self { ids, ..Self::default() }
    }

    fn in_shoal(&self, id: &str) -> String {
        self.ids.get(id).map_or(id, String::as_str).to_owned()
    }

    pub(crate) fn service(&self, service: &Service) -> ServiceSpec {
        let mut spec = service.spec.clone();
        let task = &mut spec.task_template;
        let old_style = std::mem::take(&mut spec.networks);
        if task.networks.is_empty() {
            task.networks = old_style;
        }
        for network in &mut task.networks {
            network.target = self.in_shoal(&network.target);
        }
        for constraint in task
            .placement
            .iter_mut()
            .flat_map(|placement| &mut placement.constraints)
        {
            if let Some(id) = constrained_node(constraint) {
                *constraint = constraint.replace(id, &self.in_shoal(id));
            }
        }
        if let Some(container) = &mut task.container_spec {
            container
                .secrets
                .iter_mut()
                .for_each(|secret| secret.secret_id = self.in_shoal(&secret.secret_id));
            container
                .configs
                .iter_mut()
                .for_each(|config| config.config_id = self.in_shoal(&config.config_id));
            if let Some((id, platform)) = self.pins.get(&container.image) {
                let is_id = container.image.starts_with("sha256:");
                let name = container.image.split('@').next().unwrap_or_default();
                container.image = if is_id {
                    id.clone()
                } else {
                    format!("{}@{id}", shoal_client::images::with_tag(name))
                };
                task.placement.get_or_insert_default().platforms = vec![platform.clone()];
            }
        }
        let mut assigned = service.endpoint.ports.clone();
        let ports = spec.endpoint_spec.iter_mut().flat_map(|endpoint| &mut endpoint.ports);
        let (dynamic, fixed): (Vec<_>, Vec<_>) = ports.partition(|port| port.published_port == 0);
        assigned.retain(|it| !fixed.iter().any(|port| **port == *it));
        for port in dynamic
            .into_iter()
            .filter(|port| port.publish_mode == PublishMode::Ingress)
        {
            let wanted = (port.target_port, port.protocol, port.publish_mode);
            if let Some(index) = assigned
                .iter()
                .position(|it| (it.target_port, it.protocol, it.publish_mode) == wanted)
            {
                port.published_port = assigned.remove(index).published_port;
            }
        }
        spec
    }

    /// Returns the value of `X-Registry-Auth` for a service, if the user has asked for one.
    pub(crate) fn registry_auth(&self, spec: &ServiceSpec) -> Option<&str> {
        let container = spec.task_template.container_spec.as_ref()?;
        self.credentials.get(registry_of(&container.image)).map(String::as_str)
    }

    /// Returns the request for an equal container, on all its networks and with the same anonymous volumes.
    pub(crate) fn container(&self, container: &ContainerInspect) -> ContainerCreateRequest {
        let mut config = container.config.clone();
        let mut host = container.host_config.clone();
        if let Some((name, id)) = self.container_images.get(&container.id) {
            config.image.clone_from(name);
            if config.labels.get(COMPOSE_IMAGE) == Some(&container.image) {
                config.labels.insert(COMPOSE_IMAGE.to_owned(), id.clone());
            }
        }
        let is_guest = host.network_mode.starts_with("container:");
        if is_guest || host.uts_mode == "host" || config.hostname == short_id(&container.id) {
            config.hostname.clear();
            config.domainname.clear();
        }
        if is_guest {
            config.exposed_ports.clear();
        }
        host.network_mode = self.in_shoal(&host.network_mode);
        for mode in [&mut host.network_mode, &mut host.pid_mode, &mut host.ipc_mode] {
            if let Some(other) = mode.strip_prefix("container:") {
                *mode = format!("container:{}", self.in_shoal(other));
            }
        }
        for entry in host.volumes_from.iter_mut().flatten() {
            let (other, mode) = entry.split_at(entry.find(':').unwrap_or(entry.len()));
            *entry = self.in_shoal(other) + mode;
        }
        for link in host.links.iter_mut().flatten() {
            // Inspect shows "/db:/web/alias".
            let (other, alias) = link.split_once(':').unwrap_or((link, link));
            *link = format!(
                "{}:{}",
                other.trim_start_matches('/'),
                alias.rsplit('/').next().unwrap_or(alias)
            );
        }
        for point in container
            .mounts
            .iter()
            .filter(|point| point.kind == "volume" && is_anonymous(&point.name))
        {
            let is_bound = host.binds.iter().flatten().any(|bind| bind.starts_with(&point.name));
            match host
                .mounts
                .iter_mut()
                .find(|mount| mount.target.trim_end_matches('/') == point.destination)
            {
                Some(mount) => mount.source.clone_from(&point.name),
                None if is_bound => {}
                None => host.mounts.push(Mount {
                    kind: Some(MountType::Volume),
                    source: point.name.clone(),
                    target: point.destination.clone(),
                    read_only: !point.read_write,
                    ..Mount::default()
                }),
            }
        }
        let mut networking_config = NetworkingConfig::default();
        for (name, endpoint) in &container.network_settings.networks {
            let mut endpoint = endpoint.clone();
            endpoint.network_id.clear();
            endpoint
                .aliases
                .iter_mut()
                .for_each(|aliases| aliases.retain(|alias| alias != short_id(&container.id)));
            if !matches!(name.as_str(), "host" | "none") {
                networking_config.endpoints_config.insert(self.in_shoal(name), endpoint);
            }
        }
        // `network disconnect` leaves the mode as it was.
        let endpoints = &networking_config.endpoints_config;
        if let Some(first) = endpoints.keys().next()
            && !endpoints.contains_key(&host.network_mode)
        {
            host.network_mode = if endpoints.contains_key("bridge") {
                "bridge".to_owned()
            } else {
                first.clone()
            };
        }
        ContainerCreateRequest {
            config,
            host_config: host,
            networking_config,
        }
    }
}

/// Returns the ID in a constraint on `node.id`.
pub(crate) fn constrained_node(constraint: &str) -> Option<&str> {
    let (key, id) = constraint.split_once("==").or_else(|| constraint.split_once("!="))?;
    key.trim().eq_ignore_ascii_case("node.id").then_some(id.trim())
}

/// Keeps a job that has completed in Docker from running again, until its task spec changes.
pub(crate) fn completed(spec: &mut ServiceSpec) {
    for label in [STOPPED, COMPLETED] {
        spec.labels.insert(label.to_owned(), "true".to_owned());
    }
}

/// Returns `None` for the networks that Shoal has by itself.
pub(crate) fn network(network: &NetworkResource) -> Option<NetworkCreateRequest> {
    if network.ingress || is_predefined(&network.name) {
        return None;
    }
    let mut request = NetworkCreateRequest {
        name: network.name.clone(),
        labels: network.labels.clone(),
        config_only: network.config_only,
        attachable: network.attachable,
        ..NetworkCreateRequest::default()
    };
    if !network.config_only {
        request.driver.clone_from(&network.driver);
        request.scope.clone_from(&network.scope);
    }
    if !network.config_from.network.is_empty() {
        request.config_from = Some(network.config_from.clone());
        return Some(request);
    }
    request.internal = network.internal;
    request.enable_ipv6 = Some(network.enable_ipv6);
    // Before version 28, Docker does not report EnableIPv4.
    let subnets = &network.ipam.config;
    request.enable_ipv4 = Some(subnets.is_empty() || subnets.iter().any(|config| !config.subnet.contains(':')));
    request.options = network.options.clone();
    request
        .options
        .retain(|key, _| !DROPPED_OPTIONS.contains(&key.as_str()));
    // The host routes a bridge's subnet to Docker's interface.
    let config = if network.driver == "bridge" {
        Vec::new()
    } else {
        subnets.clone()
    };
    request.ipam = Some(Ipam {
        config,
        ..network.ipam.clone()
    });
    Some(request)
}
