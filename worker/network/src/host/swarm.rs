//! The agent's interface to the *swarm scope*, which is the part of a host's networking that belongs to the swarm:
//! overlay networks, services, and the endpoints of tasks with their DNS.
//!
//! A swarm-scoped bridge, macvlan or ipvlan network is created separately on each host that needs it. That local
//! network is the host's *instance* of it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_proto::model::{
    AttachmentId, Cidr, HostAttachment, NetworkAssignment, NetworkId, NetworkService, NetworkTask, NodeId, PublishMode,
    ServiceEndpoints, ServiceId, ServiceSet, StandaloneAttachment, Task,
};
use tokio::sync::watch;

use super::attachments::RequestedAttachments;
use super::driver_options::DriverOptions;
use super::error::HostNetworkError;
use super::spec::{LocalNetworkRecord, LocalNetworkSpec, random_ipv6_subnet};
use super::{HostNetworks, IPV4, IPV6, now};
use crate::resolver::{AskingTask, NamedNetwork, Resolver, Scope, Zones};
use crate::{
    AttachmentNetwork, Backend, Endpoint, EndpointRequest, LocalNetwork, NetworkError, NetworkPlanInput, Networks,
    PortTraffic, PublishedPort, PublishedService, SwarmConfig, VirtualService,
};

/// The swarm scope of this host's networks, from joining a swarm until [`SwarmNetworks::teardown`].
///
/// The methods keep the kernel and the DNS resolver in step. They fail as those of [`Networks`] with the same name do.
#[derive(Debug, Clone)]
pub struct SwarmNetworks {
    host: HostNetworks,
    networks: Networks,
    resolver: Resolver,
    node: NodeId,
    names: Arc<Mutex<BTreeMap<NetworkId, NamedNetwork>>>,
}

impl HostNetworks {
    /// Opens the swarm scope, adopting what an earlier run left in it.
    ///
    /// # Errors
    /// Fails if the gateway bridge, its firewall rules or the state files cannot be set up.
    pub async fn join_swarm(&self, config: SwarmConfig) -> Result<SwarmNetworks, NetworkError> {
        let running = self.running().await?;
        let node = config.node_id;
        let resolver = running.resolver.clone();
        let networks = running.actor.open_swarm(config, self.subnets()).await?;
        // The swarm's DNS records are unknown until `set_services` is called.
        resolver.set_swarm_zones(None);
        Ok(SwarmNetworks {
            host: self.clone(),
            networks,
            resolver,
            node,
            names: Arc::default(),
        })
    }

    /// Lets standalone containers attach to overlay networks, and returns the requests that the agent must send to the
    /// leader. `stored` are the attachments from before a restart, which are kept for containers that `may_run`.
    pub fn request_attachments(
        &self,
        stored: &BTreeMap<AttachmentId, StandaloneAttachment>,
        may_run: impl Fn(&str) -> bool,
    ) -> watch::Receiver<Option<RequestedAttachments>> {
        self.inner.attachments.join(stored, may_run)
    }

    /// Reads the traffic counters of the routing mesh's ports, sorted by protocol and port. There are none outside a
    /// swarm, or without [`count_port_traffic`](crate::NetworkConfig::count_port_traffic).
    ///
    /// # Errors
    /// Fails if the kernel's counters cannot be read.
    pub async fn port_traffic(&self) -> Result<Vec<PortTraffic>, NetworkError> {
        let Some(running) = self.inner.running.get() else {
            return Ok(Vec::new());
        };
        let counted = running.actor.port_counters().await?;
        let state = self.state();
        let mut traffic = Vec::new();
        for ((protocol, port), counters) in counted {
            let Some(service) = state.service_ports.get(&(protocol, port)) else {
                continue;
            };
            traffic.push(PortTraffic {
                service: service.clone(),
                protocol,
                port,
                connections: counters.connections,
                received_bytes: counters.received_bytes,
                sent_bytes: counters.sent_bytes,
            });
        }
        Ok(traffic)
    }

    /// Withdraws all attachments, so that standalone containers do not keep the node from leaving the swarm.
    ///
    /// # Errors
    /// Fails if the network thread has ended.
    pub async fn begin_leave(&self) -> Result<(), NetworkError> {
        self.inner.attachments.leave();
        self.running().await?.actor.begin_leave().await
    }
}

impl SwarmNetworks {
    /// The actor's handle, for operations that do not concern DNS.
    #[must_use]
    pub fn actor(&self) -> &Networks {
        &self.networks
    }

    #[must_use]
    pub fn host(&self) -> &HostNetworks {
        &self.host
    }

    /// The name of an overlay network that has been ensured.
    #[must_use]
    pub fn name_of(&self, network: NetworkId) -> Option<String> {
        self.names().get(&network).map(|known| known.name.clone())
    }

    /// Creates or updates an overlay network.
    pub async fn ensure_network(&self, network: NetworkId, assignment: &NetworkAssignment) -> Result<(), NetworkError> {
        let named = NamedNetwork {
            name: assignment.name.clone(),
            subnets: assignment.subnets().collect(),
        };
        self.names().insert(network, named);
        self.networks
            .ensure_network(NetworkPlanInput::from_assignment(network, assignment))
            .await
    }

    /// Removes an overlay network.
    pub async fn remove_network(&self, network: NetworkId) -> Result<(), NetworkError> {
        self.networks.remove_network(network).await?;
        self.names().remove(&network);
        Ok(())
    }

    /// Sets the DNS names, virtual IPs and published ports of all services, for tasks and standalone containers.
    pub async fn set_services(&self, services: &ServiceSet) -> Result<(), NetworkError> {
        let names = self.names().clone();
        let published = services
            .published
            .iter()
            .map(|(id, service)| published(self.node, *id, service))
            .collect();
        let vips = services
            .discovery
            .iter()
            .flat_map(|((network, _), service)| virtual_ips(*network, names.get(network), service))
            .collect();
        let ports = services.published.values().flat_map(|service| {
            service
                .ports
                .iter()
                .map(|port| ((port.protocol, port.published_port), service.name.clone()))
        });
        self.host.state().service_ports = ports.collect();
        self.resolver.set_swarm_zones(Some(Zones::new(services, &names)));
        self.networks.set_services(published, vips).await
    }

    /// Describes this host's instance of a swarm-scoped bridge, macvlan or ipvlan network. Also returns the network's
    /// `host_binding_ipv4` option.
    ///
    /// # Errors
    /// Fails if its config-only network is missing or has no subnet, or if its subnet overlaps a local network.
    pub async fn instantiate(
        &self,
        attachment: &HostAttachment,
    ) -> Result<(LocalNetwork, Option<IpAddr>), HostNetworkError> {
        let id = attachment.network;
        let spec = self.instance_spec(attachment)?;
        let ipv4 = self.missing_subnet(id, &spec, IPV4).await?;
        let ipv6 = self.missing_subnet(id, &spec, IPV6).await?;
        let subnets = spec.subnets(ipv4, ipv6);
        for taken in self.host.subnets() {
            if let Some(overlapping) = subnets.iter().find(|part| part.subnet.overlaps(&taken)) {
                return Err(NetworkError::Overlap {
                    wanted: overlapping.subnet,
                    taken,
                }
                .into());
            }
        }
        let host_ip = DriverOptions::parse(&spec)?.host_binding.map(IpAddr::V4);
        Ok((LocalNetworkRecord::new(id, now(), spec, &subnets).desired()?, host_ip))
    }

    /// Returns the settings of this host's instance of a network. They come from the swarm if the attachment has a
    /// spec, and otherwise from the config-only network on this host that it names.
    fn instance_spec(&self, attachment: &HostAttachment) -> Result<LocalNetworkSpec, HostNetworkError> {
        let spec = LocalNetworkSpec {
            name: attachment.name.clone(),
            driver: attachment.config.driver,
            internal: attachment.internal,
            ..LocalNetworkSpec::default()
        };
        if let Some(swarm_spec) = &attachment.spec {
            return Ok(LocalNetworkSpec {
                options: swarm_spec.driver_options.clone(),
                extra_subnets: swarm_spec.ipam.clone(),
                families: swarm_spec.families,
                reserved: swarm_spec.reserved.clone(),
                ..spec
            });
        }
        let name = &attachment.config.configuration;
        let spec = spec.with_config(&self.host.config_only_network(name)?)?;
        if spec.needs_subnet(IPV4) || spec.needs_subnet(IPV6) {
            return Err(HostNetworkError::Configuration(format!(
                "configuration network {name:?} needs a subnet for each of its IP versions: create it again with --subnet"
            )));
        }
        Ok(spec)
    }

    /// Chooses a subnet if the spec lacks one for an IP version that it has. All tasks on this host get the same one.
    async fn missing_subnet(
        &self,
        id: NetworkId,
        spec: &LocalNetworkSpec,
        ipv4: bool,
    ) -> Result<Option<Cidr>, NetworkError> {
        if !spec.needs_subnet(ipv4) {
            return Ok(None);
        }
        if self.host.settings().pools(ipv4).is_empty() {
            // Only IPv6 can lack pools. The network's ID is random, so it can serve as the random part of the subnet.
            let bits = id
                .to_string()
                .bytes()
                .fold(0, |bits: u64, byte| bits.rotate_left(5) ^ u64::from(byte));
            return Ok(Some(random_ipv6_subnet(bits)));
        }
        let mut taken = self.host.subnets();
        for overlay in self.names().values() {
            taken.extend(overlay.subnets.iter().copied());
        }
        self.networks.instance_subnet(id, ipv4, taken).await.map(Some)
    }

    /// Creates a task's endpoint and starts answering its DNS queries.
    pub async fn create_endpoint(
        &self,
        request: EndpointRequest,
        task: Option<&Task>,
    ) -> Result<Endpoint, NetworkError> {
        let container = request.container_id.clone();
        let endpoint = self.networks.create_endpoint(request).await?;
        self.serve_dns(&container, &endpoint, task).await?;
        Ok(endpoint)
    }

    /// Records that the container of an endpoint has a health check, so that `tasks.SERVICE` gives it only ready tasks.
    pub fn note_health_check(&self, container: &str) {
        self.resolver.note_health_check(container);
    }

    /// Removes a task's endpoint.
    pub async fn remove_endpoint(&self, container: &str) -> Result<(), NetworkError> {
        self.resolver.detach(container).await;
        self.networks.remove_endpoint(container).await
    }

    /// After a restart, keeps and returns the endpoints of these containers, and removes those of all other tasks.
    /// `tasks` has the assigned tasks by container.
    pub async fn adopt(
        &self,
        containers: Vec<String>,
        tasks: &BTreeMap<String, &Task>,
    ) -> Result<Vec<(String, Endpoint)>, NetworkError> {
        let kept = self.networks.adopt(containers).await?;
        for (container, endpoint) in &kept {
            self.serve_dns(container, endpoint, tasks.get(container).copied())
                .await?;
        }
        Ok(kept)
    }

    /// Removes the swarm scope. Local networks and standalone containers are not affected.
    pub async fn teardown(&self) -> Result<(), NetworkError> {
        self.host.state().service_ports.clear();
        self.resolver.set_swarm_zones(Some(Zones::default()));
        for container in self.networks.teardown().await? {
            self.resolver.detach(&container).await;
        }
        Ok(())
    }

    async fn serve_dns(&self, container: &str, endpoint: &Endpoint, task: Option<&Task>) -> Result<(), NetworkError> {
        let sockets = self.networks.open_resolver(container).await?;
        let networks = || endpoint.addresses.iter().map(|(network, _)| *network);
        let scope = Scope {
            networks: networks().filter_map(AttachmentNetwork::id).collect(),
            links: Vec::new(),
            task: task.map(|task| AskingTask::new(container, task)),
            nameservers: endpoint.nameservers.clone(),
            has_egress: !endpoint.no_egress
                && networks().any(|network| !matches!(network, AttachmentNetwork::Overlay(_))),
        };
        self.resolver.attach(container, sockets, scope).await;
        Ok(())
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<NetworkId, NamedNetwork>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A service's ports in the routing mesh, and their backends.
fn published(node: NodeId, service_id: ServiceId, service: &ServiceEndpoints) -> PublishedService {
    let ports = service
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress)
        .map(|port| PublishedPort {
            protocol: port.protocol,
            published: port.published_port,
            target: port.target_port,
        });
    let backends = service.backends.iter().map(|(task, backend)| Backend {
        task_id: *task,
        address: backend.address,
        local: backend.node == node,
        listening: backend.listening,
    });
    PublishedService {
        service_id,
        ports: ports.collect(),
        backends: backends.collect(),
    }
}

/// A service's virtual IPs on one network, one per IP version, with their backends.
fn virtual_ips(network: NetworkId, named: Option<&NamedNetwork>, service: &NetworkService) -> Vec<VirtualService> {
    let tasks = backend_addresses(named, service);
    let vips = service.vip.into_iter().flat_map(|vip| dual_stack(named, vip));
    vips.map(|address| VirtualService {
        network,
        address,
        tasks: tasks.clone(),
    })
    .collect()
}

/// Returns the addresses on which a service's tasks listen. If no task listens on an IP version, all addresses of that
/// version are included, so that clients are refused at once.
fn backend_addresses(network: Option<&NamedNetwork>, service: &NetworkService) -> Vec<IpAddr> {
    let task_addresses = || {
        service
            .tasks
            .values()
            .flat_map(|task| dual_stack(network, task.address).map(move |address| (address, task)))
    };
    let has_ipv4_listener = task_addresses().any(|(address, task)| address.is_ipv4() && listens_on(task, address));
    let has_ipv6_listener = task_addresses().any(|(address, task)| address.is_ipv6() && listens_on(task, address));
    let mut backends = Vec::new();
    for (address, task) in task_addresses() {
        let has_listener = if address.is_ipv4() {
            has_ipv4_listener
        } else {
            has_ipv6_listener
        };
        if listens_on(task, address) || !has_listener {
            backends.push(address);
        }
    }
    backends
}

/// Returns whether a task accepts connections in the IP version of `address`.
fn listens_on(task: &NetworkTask, address: IpAddr) -> bool {
    task.listening.accepts(address.is_ipv4())
}

/// Returns an allocated address and, on a dual-stack network, the IPv6 address that is paired with it.
fn dual_stack(network: Option<&NamedNetwork>, address: IpAddr) -> impl Iterator<Item = IpAddr> + use<> {
    let ipv6 = network.and_then(|network| network.paired_ipv6(address));
    std::iter::once(address).chain(ipv6)
}
