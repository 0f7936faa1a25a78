//! Implements the executor's traits for the image store and the networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use shoal_image::{ImageError, ImageStore, Progress, PullOptions, PullOrigin, PullTotals, Reference, RegistryAuth};
use shoal_network::probe::Prober;
use shoal_network::{
    Attachment, AttachmentNetwork, ContainerInterface, Endpoint, EndpointRequest, HostPort, InterfaceOptions,
    NetworkError, Peer, PortReadiness, SwarmNetworks, TunnelEnd, await_listeners, bound_addresses, count_traffic,
};
use shoal_proto::model::{
    EndpointOptions, HostBinding, NetworkAssignment, NetworkId, NodeId, Peers, PortConfig, PublishMode,
    PullCredentials, ServiceSet, TaskId, TaskTraffic,
};
use shoal_worker_core::{EndpointInfo, EndpointPlan, Failure, Input, ProbedHost};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, interval_at};

use super::failure::{fatal, temporary};
use super::traits::{Endpoints, Images, TaskEndpoint};
use crate::limits::{PULL_PROGRESS_QUEUE_CAPACITY, PULL_REPORT_INTERVAL};

/// The image store, with the pull policy of services.
#[derive(Debug, Clone)]
pub(crate) struct StoreImages {
    pub(crate) store: ImageStore,
    /// Use a local image without contacting the registry.
    pub(crate) prefer_offline: bool,
    /// Wakes the image collector after a download.
    pub(crate) downloaded: Arc<Notify>,
}

#[async_trait]
impl Images for StoreImages {
    async fn ensure(
        &self,
        image: &str,
        credentials: Option<&PullCredentials>,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, Failure> {
        let reference = Reference::parse(image).map_err(|error| fatal(&error))?;
        let local = || self.store.resolve_local(&reference).map(|record| record.id.to_string());
        // A digest is immutable, so a local copy is always current.
        if (self.prefer_offline || reference.digest().is_some())
            && let Some(id) = local()
        {
            return Ok(id);
        }
        let auth = credentials.and_then(|credentials| RegistryAuth::decode(&credentials.registry_auth.0));
        let (progress, updates) = mpsc::channel(PULL_PROGRESS_QUEUE_CAPACITY);
        let pull =
            self.store.pull(&reference, PullOptions { auth, platform: None, origin: PullOrigin::Task }, Some(progress));
        let (pulled, ()) = tokio::join!(pull, report_progress(updates, report));
        match pulled {
            Ok(pulled) => {
                if !pulled.up_to_date {
                    self.downloaded.notify_one();
                }
                Ok(pulled.id.to_string())
            }
            Err(error) => match local() {
                Some(id) => {
                    let reason = super::chain(&error);
                    tracing::warn!(image, %reason, "failed to pull the image; using the local copy");
                    Ok(id)
                }
                None => Err(pull_failure(&error)),
            },
        }
    }
}

/// A name that does not resolve is usually a mistake, and retrying would only delay the report.
fn pull_failure(error: &ImageError) -> Failure {
    if error.is_unreachable() && !error.is_unresolvable() { temporary(error) } else { fatal(error) }
}

/// Reports a pull's progress periodically until it ends.
async fn report_progress(mut updates: mpsc::Receiver<Progress>, report: &(dyn Fn(String) + Send + Sync)) {
    let mut totals = PullTotals::default();
    let mut due = interval_at(Instant::now() + PULL_REPORT_INTERVAL, PULL_REPORT_INTERVAL);
    loop {
        tokio::select! {
            progress = updates.recv() => match progress {
                Some(progress) => totals.record(progress),
                None => return,
            },
            _ = due.tick() => report(totals.sample(PULL_REPORT_INTERVAL).to_string()),
        }
    }
}

/// Implements [`Endpoints`] with the swarm scope of the host's networks.
#[derive(Debug, Clone)]
pub(crate) struct SwarmEndpoints {
    networks: SwarmNetworks,
    /// Started by [`Endpoints::watch`], which provides the channel for its reports.
    prober: Arc<OnceLock<Prober>>,
}

impl SwarmEndpoints {
    pub(crate) fn new(networks: SwarmNetworks) -> Self {
        Self { networks, prober: Arc::default() }
    }

    /// Changes this node's data path address.
    pub(crate) async fn set_data_path_address(&self, address: IpAddr) -> Result<(), NetworkError> {
        self.networks.actor().set_data_path_addr(address).await?;
        if let Some(prober) = self.prober.get() {
            prober.address_changed();
        }
        Ok(())
    }
}

#[async_trait]
impl Endpoints for SwarmEndpoints {
    async fn existing_networks(&self) -> Result<Vec<NetworkId>, Failure> {
        self.networks.actor().networks().await.map_err(failure)
    }

    async fn ensure_network(&self, network: NetworkId, assignment: &NetworkAssignment) -> Result<(), Failure> {
        self.networks.ensure_network(network, assignment).await.map_err(failure)
    }

    async fn remove_network(&self, network: NetworkId) -> Result<(), Failure> {
        self.networks.remove_network(network).await.map_err(failure)
    }

    async fn set_peers(&self, network: NetworkId, peers: &Peers) -> Result<(), Failure> {
        let peers = peers.iter().map(|(node, peer)| Peer {
            host: peer.host,
            addresses: peer.addresses.clone(),
            own: peer.node_address,
            tunnel: (!peer.tunnel_keys.is_empty()).then(|| TunnelEnd::for_node(*node, peer.tunnel_keys.clone())),
        });
        let peers = peers.collect();
        self.networks.actor().set_peers(network, peers).await.map_err(failure)
    }

    fn watch(&self, inputs: mpsc::Sender<Input>) {
        self.prober.get_or_init(|| Prober::spawn(self.networks.actor().clone(), inputs));
    }

    fn probe(&self, network: Option<NetworkId>, hosts: BTreeMap<NodeId, ProbedHost>) {
        if let Some(prober) = self.prober.get() {
            prober.set(network, hosts);
        }
    }

    async fn set_services(&self, services: &ServiceSet) -> Result<(), Failure> {
        self.networks.set_services(services).await.map_err(failure)
    }

    async fn create(&self, container: &str, plan: &EndpointPlan) -> Result<TaskEndpoint, Failure> {
        let mut attachments = Vec::new();
        for attachment in &plan.attachments {
            let (network, address) = (AttachmentNetwork::Overlay(attachment.network), Some(attachment.address));
            attachments.push(Attachment { network, address, options: interface_options(plan, attachment.network)? });
        }
        let (mut on_demand_networks, mut default_ip) = (Vec::new(), None);
        for attachment in &plan.per_host {
            let (instance, host_ip) = self.networks.instantiate(attachment).await.map_err(|error| fatal(&error))?;
            on_demand_networks.push(instance);
            default_ip = default_ip.or(host_ip);
            let (network, address) = (AttachmentNetwork::Local(attachment.network), None);
            attachments.push(Attachment { network, address, options: interface_options(plan, attachment.network)? });
        }
        if plan.bridge && !attachments.is_empty() {
            attachments.push(Attachment::gateway_bridge());
        } else if plan.bridge && self.networks.host().settings().has_default_network {
            attachments.push(Attachment::plain(AttachmentNetwork::Bridge, None));
        }
        let request = EndpointRequest {
            container_id: container.to_owned(),
            attachments,
            host_ports: host_ports(plan, default_ip)?,
            nameservers: plan.nameservers.iter().filter_map(|text| text.parse().ok()).collect(),
            on_demand_networks,
        };
        let endpoint = self.networks.create_endpoint(request).await.map_err(failure)?;
        let per_host = |id| plan.per_host.iter().find(|one| one.network == id).map(|one| one.name.clone());
        Ok(task_endpoint(endpoint, |id| per_host(id).or_else(|| self.networks.name_of(id))))
    }

    async fn remove(&self, container: &str) -> Result<(), Failure> {
        self.networks.remove_endpoint(container).await.map_err(failure)
    }

    async fn await_ports(
        &self,
        namespace: &Path,
        ports: &BTreeSet<u16>,
        limit: Duration,
    ) -> Result<PortReadiness, Failure> {
        await_listeners(namespace, ports, limit).await.map_err(|error| temporary(&error))
    }

    async fn adopt(&self, containers: Vec<String>) -> Result<Vec<(String, TaskEndpoint)>, Failure> {
        let kept = self.networks.adopt(containers).await.map_err(failure)?;
        let name_of = |id| self.networks.name_of(id);
        Ok(kept.into_iter().map(|(container, endpoint)| (container, task_endpoint(endpoint, name_of))).collect())
    }

    async fn verify(&self) -> Result<Vec<String>, Failure> {
        self.networks.actor().verify().await.map_err(failure)
    }

    async fn traffic(&self, namespaces: BTreeMap<TaskId, PathBuf>) -> BTreeMap<TaskId, TaskTraffic> {
        count_traffic(namespaces).await
    }

    async fn teardown(&self) -> Result<(), Failure> {
        self.networks.teardown().await.map_err(failure)
    }
}

/// Returns the driver options that the service specifies for its interface on a network.
fn interface_options(plan: &EndpointPlan, network: NetworkId) -> Result<InterfaceOptions, Failure> {
    let Some(options) = plan.options.get(&network) else { return Ok(InterfaceOptions::default()) };
    let EndpointOptions { name, sysctls: settings } = EndpointOptions::parse(options).map_err(|error| fatal(&error))?;
    Ok(InterfaceOptions { name, settings, ..InterfaceOptions::default() })
}

/// Returns a task's host-mode ports, with one entry for each address that a port is bound to.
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

/// Converts an endpoint for the executor. A network whose name is not known yet is shown by its ID.
fn task_endpoint(endpoint: Endpoint, name_of: impl Fn(NetworkId) -> Option<String>) -> TaskEndpoint {
    let ports = endpoint.host_ports.iter().map(|port| PortConfig {
        name: String::new(),
        protocol: port.protocol,
        target_port: port.target,
        published_port: port.published,
        mode: PublishMode::Host,
        host_address: port.host_ip.map(HostBinding::Address),
    });
    let interfaces = endpoint.addresses.iter().map(|(network, address)| {
        let ipv6 = endpoint.ipv6_addresses.iter().find(|(one, _)| one == network).map(|(_, address)| *address);
        let id = network.id().map_or_else(|| "bridge".to_owned(), |id| id.to_string());
        let name = network.id().and_then(&name_of).unwrap_or_else(|| id.clone());
        let (gateway, ipv6_gateway, aliases, mac) = (None, None, Vec::new(), None);
        ContainerInterface { network: id, name, address: *address, ipv6, gateway, ipv6_gateway, aliases, mac }
    });
    TaskEndpoint {
        info: EndpointInfo { ports: ports.collect() },
        namespace: endpoint.netns_path,
        interfaces: interfaces.collect(),
        host: endpoint.host,
    }
}

/// An invalid request fails permanently. Anything else, such as a port in use or a kernel error, may succeed on a retry.
fn failure(error: NetworkError) -> Failure {
    match error {
        NetworkError::Invalid { .. } | NetworkError::UnknownHostAddress(_) => fatal(&error),
        _ => temporary(&error),
    }
}

#[cfg(test)]
mod tests {
    use shoal_worker_core::FailureKind;

    use super::*;

    #[test]
    fn a_pull_is_not_retried_if_the_name_of_the_registry_does_not_resolve() {
        let kind = |cause: &str| {
            let (registry, url) = ("registry.example".to_owned(), "https://registry.example/v2/".to_owned());
            let source = Arc::new(std::io::Error::other(cause));
            pull_failure(&ImageError::Unreachable { registry, url, hint: "", source }).kind
        };
        assert_eq!(kind("dns error: failed to lookup address information"), FailureKind::Fatal);
        assert_eq!(kind("tcp connect error: Connection refused"), FailureKind::Temporary);
    }
}
