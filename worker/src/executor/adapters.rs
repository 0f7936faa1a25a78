//! The image store and the networks, as the executor works with them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use shoal_image::{ImageStore, Progress, PullOptions, PullTally, Reference, RegistryAuth};
use shoal_network::probe::Prober;
use shoal_network::resolver::{NamedNetwork, Resolver, Scope, Zones};
use shoal_network::{
    Attachment, AttachmentNetwork, Backend, Endpoint, EndpointRequest, HostPort, InterfaceWish, NetworkError,
    NetworkPlanInput, Networks, Peer, PortsHeard, PublishedPort, PublishedService, TunnelEnd, VirtualService,
    await_listeners, bound_addresses, count_traffic,
};
use shoal_proto::model::{
    EndpointOptions, HostAttachment, HostBinding, NetworkAssignment, NetworkId, NetworkService, NetworkTask, NodeId,
    Peers, PortConfig, PublishMode, PullCredentials, ServiceEndpoints, ServiceId, ServiceSet, TaskId, TaskTraffic,
};
use shoal_worker_core::{EndpointInfo, EndpointPlan, Failure, Input, ProbedHost};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at};

use super::contract::{Endpoints, Images, StandingEndpoint};
use super::failure::{fatal, temporary};
use crate::container::ContainerInterface;
use crate::events::{LocalEvent, LocalEventKind, LocalEvents, now};
use crate::limits::{PULL_MESSAGES, PULL_TOLD_EVERY};
use crate::persons::LocalNetworks;

/// The image store, with the pull policy of swarm services.
#[derive(Debug, Clone)]
pub(crate) struct StoreImages {
    pub(crate) store: ImageStore,
    /// Ask a local image before the registry.
    pub(crate) prefer_offline: bool,
    pub(crate) events: LocalEvents,
}

#[async_trait]
impl Images for StoreImages {
    async fn ensure(
        &self,
        image: &str,
        credentials: Option<&PullCredentials>,
        tell: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, Failure> {
        let reference = Reference::parse(image).map_err(|error| fatal(&error))?;
        let local = || self.store.resolve_local(&reference).map(|record| record.id.to_string());
        // What a digest names never changes: no registry is needed for what is here.
        if (self.prefer_offline || reference.digest().is_some())
            && let Some(id) = local()
        {
            return Ok(id);
        }
        let auth = credentials.and_then(|credentials| RegistryAuth::decode(&credentials.registry_auth.0));
        let (progress, told) = mpsc::channel(PULL_MESSAGES);
        let pull = self.store.pull(&reference, PullOptions { auth, platform: None }, Some(progress));
        let (pulled, ()) = tokio::join!(pull, tell_progress(told, tell));
        match pulled {
            Ok(pulled) => {
                if !pulled.up_to_date {
                    self.events.publish(pull_event(&pulled.name));
                }
                Ok(pulled.id.to_string())
            }
            Err(error) => match local() {
                Some(id) => {
                    let reason = super::chain(&error);
                    tracing::warn!(image, %reason, "the registry did not serve the image; the local one is used");
                    Ok(id)
                }
                None if error.is_unreachable() => Err(temporary(&error)),
                None => Err(fatal(&error)),
            },
        }
    }
}

/// Tells now and then how far a pull is, until it ends.
async fn tell_progress(mut told: mpsc::Receiver<Progress>, tell: &(dyn Fn(String) + Send + Sync)) {
    let mut tally = PullTally::default();
    let mut due = interval_at(Instant::now() + PULL_TOLD_EVERY, PULL_TOLD_EVERY);
    loop {
        tokio::select! {
            progress = told.recv() => match progress {
                Some(progress) => tally.count(progress),
                None => return,
            },
            _ = due.tick() => tell(tally.tell(PULL_TOLD_EVERY).to_string()),
        }
    }
}

fn pull_event(name: &str) -> LocalEvent {
    LocalEvent {
        time: now(),
        kind: LocalEventKind::Image,
        action: "pull".to_owned(),
        id: name.to_owned(),
        attributes: BTreeMap::from([("name".to_owned(), name.to_owned())]),
    }
}

/// The networks of this host, as assignments name them, and the resolver of those who are on them.
#[derive(Debug, Clone)]
pub(crate) struct SwarmEndpoints {
    networks: Networks,
    node: NodeId,
    resolver: Resolver,
    /// What networks are called, and which addresses they have.
    names: Arc<Mutex<BTreeMap<NetworkId, NamedNetwork>>>,
    /// Started with the core that it reports to.
    prober: Arc<OnceLock<Prober>>,
    /// Where persons' containers are, some of them on networks of the swarm.
    persons: LocalNetworks,
}

impl SwarmEndpoints {
    pub(crate) fn new(networks: Networks, node: NodeId, resolver: Resolver, persons: LocalNetworks) -> Self {
        Self { networks, node, resolver, names: Arc::default(), prober: Arc::default(), persons }
    }

    /// Other hosts reach this one at another address from now on.
    pub(crate) async fn move_to(&self, address: IpAddr) -> Result<(), NetworkError> {
        self.networks.move_to(address).await?;
        if let Some(prober) = self.prober.get() {
            prober.moved();
        }
        Ok(())
    }

    /// What is known of networks.
    fn names(&self) -> BTreeMap<NetworkId, NamedNetwork> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Has the resolver serve a container, whose endpoint stands.
    async fn serve_names(&self, container: &str, endpoint: &Endpoint) -> Result<(), Failure> {
        let sockets = self.networks.open_resolver(container).await.map_err(|error| failure(&error))?;
        let overlay = |(network, _): &(AttachmentNetwork, _)| match network {
            AttachmentNetwork::Overlay(id) | AttachmentNetwork::Local(id) => Some(*id),
            AttachmentNetwork::Bridge => None,
        };
        let scope = Scope {
            networks: endpoint.addresses.iter().filter_map(overlay).collect(),
            nameservers: endpoint.nameservers.clone(),
            outside: !endpoint.closed
                && endpoint.addresses.iter().any(|(network, _)| !matches!(network, AttachmentNetwork::Overlay(_))),
        };
        self.resolver.attach(container, sockets, scope).await;
        Ok(())
    }
}

#[async_trait]
impl Endpoints for SwarmEndpoints {
    async fn networks_found(&self) -> Result<Vec<NetworkId>, Failure> {
        self.networks.networks().await.map_err(|error| failure(&error))
    }

    async fn ensure_network(&self, network: NetworkId, assignment: &NetworkAssignment) -> Result<(), Failure> {
        let input = NetworkPlanInput::assigned(network, assignment);
        let named = NamedNetwork { name: assignment.name.clone(), subnets: assignment.subnets().collect() };
        self.names.lock().unwrap_or_else(PoisonError::into_inner).insert(network, named);
        self.networks.ensure_network(input).await.map_err(|error| failure(&error))
    }

    async fn remove_network(&self, network: NetworkId) -> Result<(), Failure> {
        self.networks.remove_network(network).await.map_err(|error| failure(&error))?;
        self.names.lock().unwrap_or_else(PoisonError::into_inner).remove(&network);
        Ok(())
    }

    async fn set_peers(&self, network: NetworkId, peers: &Peers) -> Result<(), Failure> {
        let peers = peers.iter().map(|(node, peer)| Peer {
            host: peer.host,
            addresses: peer.addresses.clone(),
            own: peer.own,
            tunnel: (!peer.tunnel_keys.is_empty()).then(|| TunnelEnd::of(*node, peer.tunnel_keys.clone())),
        });
        let peers = peers.collect();
        self.networks.set_peers(network, peers).await.map_err(|error| failure(&error))
    }

    fn watch(&self, inputs: mpsc::Sender<Input>) {
        self.prober.get_or_init(|| Prober::spawn(self.networks.clone(), inputs));
    }

    fn probe(&self, network: Option<NetworkId>, hosts: BTreeMap<NodeId, ProbedHost>) {
        if let Some(prober) = self.prober.get() {
            prober.set(network, hosts);
        }
    }

    async fn set_services(&self, services: &ServiceSet) -> Result<(), Failure> {
        let published = services.published.iter().map(|(id, service)| self.published(*id, service)).collect();
        let names = self.names();
        let of_vips = |((network, _), service): (&(NetworkId, ServiceId), &Arc<NetworkService>)| {
            let known = names.get(network);
            let both = |given: IpAddr| std::iter::once(given).chain(known.and_then(|known| known.beside(given)));
            let answers = |address: &IpAddr, task: &NetworkTask| task.listening.hears(address.is_ipv4());
            let all = || service.tasks.values().flat_map(|task| both(task.address).map(move |own| (own, task)));
            // Where nobody answers a family, each refuses at once.
            let is_answered =
                [true, false].map(|ipv4| all().any(|(own, task)| own.is_ipv4() == ipv4 && answers(&own, task)));
            let is_led =
                |own: &IpAddr, task: &NetworkTask| answers(own, task) || !is_answered[usize::from(own.is_ipv6())];
            let tasks: Vec<IpAddr> = all().filter(|(own, task)| is_led(own, task)).map(|(own, _)| own).collect();
            let led = |address: IpAddr| VirtualService { network: *network, address, tasks: tasks.clone() };
            service.vip.into_iter().flat_map(both).map(led).collect::<Vec<_>>()
        };
        let virtuals: Vec<VirtualService> = services.names.iter().flat_map(of_vips).collect();
        let zones = Arc::new(Zones::new(services, &names));
        self.resolver.set_zones(Arc::clone(&zones));
        let own = self.networks.set_services(published, virtuals.clone()).await;
        let ports =
            services.published.values().flat_map(|service| service.ports.iter().map(move |port| (port, service)));
        let ports = ports.map(|(port, service)| ((port.protocol, port.published_port), service.name.clone())).collect();
        let persons = self.persons.follow_swarm(zones, virtuals, ports).await;
        own.and(persons).map_err(|error| failure(&error))
    }

    async fn create(&self, container: &str, plan: &EndpointPlan) -> Result<StandingEndpoint, Failure> {
        let mut attachments = Vec::new();
        for attachment in &plan.attachments {
            let (network, address) = (AttachmentNetwork::Overlay(attachment.network), Some(attachment.address));
            attachments.push(Attachment { network, address, wish: interface_wish(plan, attachment.network)? });
        }
        let (mut passing, mut default_ip) = (Vec::new(), None);
        for own in &plan.per_host {
            passing.push(self.persons.own_of(own).map_err(|error| fatal(&error))?);
            default_ip = default_ip.or(self.persons.default_host_ip(own).map_err(|error| fatal(&error))?);
            let (network, address) = (AttachmentNetwork::Local(own.network), None);
            attachments.push(Attachment { network, address, wish: interface_wish(plan, own.network)? });
        }
        if plan.bridge {
            let is_all = attachments.is_empty();
            attachments.push(if is_all {
                Attachment::plain(AttachmentNetwork::Bridge, None)
            } else {
                Attachment::way_out()
            });
        }
        let request = EndpointRequest {
            container_id: container.to_owned(),
            attachments,
            host_ports: host_ports(plan, default_ip)?,
            nameservers: plan.nameservers.iter().filter_map(|text| text.parse().ok()).collect(),
            passing,
        };
        let endpoint = self.networks.create_endpoint(request).await.map_err(|error| failure(&error))?;
        self.serve_names(container, &endpoint).await?;
        let mut names = self.names();
        let named = |own: &HostAttachment| (own.network, NamedNetwork { name: own.name.clone(), subnets: Vec::new() });
        names.extend(plan.per_host.iter().map(named));
        Ok(standing(endpoint, &names))
    }

    async fn remove(&self, container: &str) -> Result<(), Failure> {
        self.resolver.detach(container).await;
        self.networks.remove_endpoint(container).await.map_err(|error| failure(&error))
    }

    async fn await_ports(
        &self,
        namespace: &Path,
        ports: &BTreeSet<u16>,
        limit: Duration,
    ) -> Result<PortsHeard, Failure> {
        await_listeners(namespace, ports, limit).await.map_err(|error| temporary(&error))
    }

    async fn adopt(&self, containers: Vec<String>) -> Result<Vec<(String, StandingEndpoint)>, Failure> {
        let kept = self.networks.adopt(containers).await.map_err(|error| failure(&error))?;
        for (container, endpoint) in &kept {
            self.serve_names(container, endpoint).await?;
        }
        let names = self.names();
        Ok(kept.into_iter().map(|(container, endpoint)| (container, standing(endpoint, &names))).collect())
    }

    async fn verify(&self) -> Result<Vec<String>, Failure> {
        let both = tokio::try_join!(self.networks.verify(), self.persons.verify());
        both.map(|(own, of_persons)| [own, of_persons].concat()).map_err(|error| failure(&error))
    }

    async fn traffic(&self, namespaces: BTreeMap<TaskId, PathBuf>) -> BTreeMap<TaskId, TaskTraffic> {
        count_traffic(namespaces).await
    }

    async fn teardown(&self) -> Result<(), Failure> {
        self.networks.teardown().await.map_err(|error| failure(&error))
    }
}

impl SwarmEndpoints {
    fn published(&self, service_id: ServiceId, service: &ServiceEndpoints) -> PublishedService {
        let ports = service.ports.iter().filter(|port| port.mode == PublishMode::Ingress).map(|port| PublishedPort {
            protocol: port.protocol,
            published: port.published_port,
            target: port.target_port,
        });
        let backends = service.backends.iter().map(|(task, backend)| Backend {
            task_id: *task,
            address: backend.address,
            local: backend.node == self.node,
            listening: backend.listening,
        });
        PublishedService { service_id, ports: ports.collect(), backends: backends.collect() }
    }
}

/// What a service's spec wishes of the interfaces on a network.
fn interface_wish(plan: &EndpointPlan, network: NetworkId) -> Result<InterfaceWish, Failure> {
    let Some(options) = plan.options.get(&network) else { return Ok(InterfaceWish::default()) };
    let EndpointOptions { name, settings } = EndpointOptions::read(options).map_err(|error| fatal(&error))?;
    Ok(InterfaceWish { name, settings, ..InterfaceWish::default() })
}

/// A task's ports in host mode, each once for every address that it is bound to.
fn host_ports(plan: &EndpointPlan, default_ip: Option<IpAddr>) -> Result<Vec<HostPort>, Failure> {
    let mut ports = Vec::new();
    for port in &plan.host_ports {
        let (protocol, published, target) = (port.protocol, port.published_port, port.target_port);
        let at = |host_ip| HostPort { protocol, host_ip, published, target };
        match port.host_address.as_ref().map(bound_addresses).transpose().map_err(|error| fatal(&error))? {
            None => ports.push(at(default_ip)),
            Some(addresses) => ports.extend(addresses.into_iter().map(Some).map(at)),
        }
    }
    Ok(ports)
}

/// `names` are those of networks, as far as they are known.
fn standing(endpoint: Endpoint, names: &BTreeMap<NetworkId, NamedNetwork>) -> StandingEndpoint {
    let ports = endpoint.host_ports.iter().map(|port| PortConfig {
        name: String::new(),
        protocol: port.protocol,
        target_port: port.target,
        published_port: port.published,
        mode: PublishMode::Host,
        host_address: port.host_ip.map(HostBinding::Address),
    });
    let interfaces = endpoint.addresses.iter().map(|(network, address)| {
        let beside = endpoint.beside.iter().find(|(one, _)| one == network).map(|(_, address)| *address);
        let (network, name) = match network {
            AttachmentNetwork::Bridge => (BRIDGE.to_owned(), BRIDGE.to_owned()),
            AttachmentNetwork::Overlay(id) | AttachmentNetwork::Local(id) => {
                (id.to_string(), names.get(id).map_or_else(|| id.to_string(), |known| known.name.clone()))
            }
        };
        let (gateway, gateway_beside, aliases, mac) = (None, None, Vec::new(), None);
        ContainerInterface { network, name, address: *address, beside, gateway, gateway_beside, aliases, mac }
    });
    StandingEndpoint {
        info: EndpointInfo { ports: ports.collect() },
        namespace: endpoint.netns_path,
        interfaces: interfaces.collect(),
        host: endpoint.host,
    }
}

/// What the host's own network for the way out is called.
const BRIDGE: &str = "bridge";

/// What the request itself asks wrongly stays wrong; a port that is taken or a kernel that refuses may change its mind.
fn failure(error: &NetworkError) -> Failure {
    match error {
        NetworkError::Invalid { .. } => fatal(error),
        _ => temporary(error),
    }
}
