//! Handles to the network actor. Each method sends it a job and returns when the kernel has the result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};
use tokio::sync::{mpsc, oneshot, watch};

use super::start::start;
use super::verify::Occasion;
use super::{Actor, Job};
use crate::limits::COMMANDS_WAITING;
use crate::news::News;
use crate::{
    Attachment, AttachmentNetwork, Endpoint, EndpointRequest, LocalNetwork, NetworkConfig, NetworkError,
    NetworkPlanInput, NetworkScope, Peer, ProbeSockets, PublishedService, ResolverSockets, SwarmConfig, TunnelKeys,
    VirtualService, Workarounds,
};

/// The network thread of a daemon. It ends when this handle and all its [`Networks`] are dropped.
#[derive(Debug, Clone)]
pub struct NetworkActor {
    jobs: mpsc::Sender<Job>,
}

impl NetworkActor {
    /// Starts the thread in the caller's network namespace, with no scope open. This blocks.
    ///
    /// # Errors
    /// Fails if the thread or its netlink sockets cannot be created.
    pub fn start(config: NetworkConfig) -> Result<Self, NetworkError> {
        let (jobs, inbox) = mpsc::channel(COMMANDS_WAITING);
        start(config, inbox)?;
        Ok(Self { jobs })
    }

    /// Opens the local scope: creates or adopts the default bridge and its firewall rules. A new bridge avoids the subnets
    /// in `reserved`, which may have no route yet after a reboot.
    ///
    /// # Errors
    /// Fails if the state files cannot be used, no subnet is free, or the kernel rejects the bridge or the rules.
    pub async fn open_local(&self, reserved: Vec<Cidr>) -> Result<Networks, NetworkError> {
        let networks = self.handle(NetworkScope::Local, &News::default());
        self.call(move |actor| actor.open_local(&reserved)).await.map(|()| networks)
    }

    /// Opens the swarm scope: creates or adopts the gateway bridge, its firewall rules and existing overlay networks.
    ///
    /// # Errors
    /// As [`NetworkActor::open_local`].
    pub async fn open_swarm(&self, swarm: SwarmConfig, reserved: Vec<Cidr>) -> Result<Networks, NetworkError> {
        let news = News::default();
        let networks = self.handle(NetworkScope::Swarm, &news);
        self.call(move |actor| actor.open_swarm(swarm, &reserved, news)).await.map(|()| networks)
    }

    /// Allows the removal of overlay networks that only standalone containers are attached to, until the swarm scope is
    /// opened again. Those containers keep their interfaces.
    pub(crate) async fn begin_leave(&self) -> Result<(), NetworkError> {
        self.call(|actor| {
            actor.is_leaving = true;
            Ok(())
        })
        .await
    }

    fn handle(&self, scope: NetworkScope, news: &News) -> Networks {
        Networks {
            actor: self.clone(),
            scope,
            tunnel_keys: news.keys.subscribe(),
            unheard: news.unheard.subscribe(),
            filtered: news.filtered.subscribe(),
            taken: news.taken.subscribe(),
        }
    }

    async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Actor) -> Result<T, NetworkError> + Send + 'static,
    ) -> Result<T, NetworkError> {
        let (reply, result) = oneshot::channel();
        // The reply is dropped if the caller has been cancelled.
        let job: Job = Box::new(move |actor| drop(reply.send(job(actor))));
        self.jobs.send(job).await.map_err(|_| NetworkError::Stopped)?;
        result.await.map_err(|_| NetworkError::Stopped)?
    }
}

/// A handle that creates networks and endpoints in one scope. Every method is idempotent.
#[derive(Debug, Clone)]
pub struct Networks {
    actor: NetworkActor,
    scope: NetworkScope,
    tunnel_keys: TunnelKeys,
    unheard: watch::Receiver<BTreeSet<IpAddr>>,
    filtered: watch::Receiver<bool>,
    taken: watch::Receiver<BTreeSet<String>>,
}

impl Networks {
    /// This node's public keys of the tunnel that encrypted networks go through.
    #[must_use]
    pub fn tunnel_keys(&self) -> TunnelKeys {
        self.tunnel_keys.clone()
    }

    /// Hosts that answer nothing in the tunnel that encrypted networks go through.
    pub(crate) fn unheard(&self) -> watch::Receiver<BTreeSet<IpAddr>> {
        self.unheard.clone()
    }

    /// Whether a filter of this host drops what comes out of that tunnel.
    pub(crate) fn filtered(&self) -> watch::Receiver<bool> {
        self.filtered.clone()
    }

    /// Ports that services publish and others had before on this host: `PORT/PROTOCOL (HOLDER)`.
    pub(crate) fn taken_ports(&self) -> watch::Receiver<BTreeSet<String>> {
        self.taken.clone()
    }

    /// The overlay networks that this host carries, those of a former run included.
    ///
    /// # Errors
    /// Fails when the network thread has ended.
    pub async fn networks(&self) -> Result<Vec<NetworkId>, NetworkError> {
        self.call(move |actor, _| Ok(actor.networks.keys().copied().collect())).await
    }

    /// Makes a network on this host, or changes its node address.
    ///
    /// # Errors
    /// Fails when a field can't be used or the kernel refuses.
    pub async fn ensure_network(&self, network: NetworkPlanInput) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.ensure_network(network)).await
    }

    /// Removes a network from this host, its peers with it.
    ///
    /// # Errors
    /// Fails while endpoints are attached to it, or when the kernel refuses.
    pub async fn remove_network(&self, network: NetworkId) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.remove_network(network)).await
    }

    /// Makes a container's namespace with its interfaces and host ports. Repeated for the same container it returns
    /// what stands.
    ///
    /// # Errors
    /// Fails when a host port is taken (the text names the holder), a network is unknown, no address is free, or the
    /// kernel refuses; then nothing is left behind.
    pub async fn create_endpoint(&self, request: EndpointRequest) -> Result<Endpoint, NetworkError> {
        self.create_endpoint_on(Vec::new(), request).await
    }

    /// Like [`Networks::create_endpoint`], but first ensures these overlay networks. Both happen in one job, so that the
    /// agent cannot remove a network as unused in between.
    pub(crate) async fn create_endpoint_on(
        &self,
        overlays: Vec<NetworkPlanInput>,
        request: EndpointRequest,
    ) -> Result<Endpoint, NetworkError> {
        self.call(move |actor, scope| {
            overlays.into_iter().try_for_each(|network| actor.ensure_network(network))?;
            actor.create_endpoint(scope, request)
        })
        .await
    }

    /// Removes a container's interfaces, host ports and namespace file; no error when there is none.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn remove_endpoint(&self, container_id: &str) -> Result<(), NetworkError> {
        let container = container_id.to_owned();
        self.call(move |actor, _| actor.remove_endpoint(&container)).await
    }

    /// A subnet of one family from the address pools that overlaps no route or network of this host and none of `taken`.
    ///
    /// # Errors
    /// Fails when none is left.
    pub async fn free_subnet(&self, ipv4: bool, taken: Vec<Cidr>) -> Result<Cidr, NetworkError> {
        self.call(move |actor, scope| actor.free_subnet(scope, ipv4, taken)).await
    }

    /// Makes a bridge of this host's own; the bridge's name.
    ///
    /// # Errors
    /// Fails when a field can't be used, its addresses are another network's, or the kernel refuses; then nothing is
    /// left behind.
    pub async fn ensure_local(&self, network: LocalNetwork) -> Result<String, NetworkError> {
        self.call(move |actor, scope| actor.ensure_local(scope, network)).await
    }

    /// Removes it; no error when there is none.
    ///
    /// # Errors
    /// Fails while endpoints are attached to it, or when the kernel refuses.
    pub async fn remove_local(&self, network: NetworkId) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.remove_local(network)).await
    }

    /// The bridge that every container gets that names no network: its name, its addresses, its own address.
    ///
    /// # Errors
    /// Fails when the network thread has ended.
    pub async fn bridge(&self) -> Result<(String, Cidr, Cidr), NetworkError> {
        self.call(move |actor, scope| {
            let bridge = &actor.scope(scope)?.bridge;
            Ok((bridge.name.clone(), bridge.subnet, bridge.gateway))
        })
        .await
    }

    /// Gives a container that stands a further interface, while it runs.
    ///
    /// # Errors
    /// Fails when the container or the network is unknown, it is there already, no address is free, or the kernel
    /// refuses.
    pub async fn connect(&self, container_id: &str, attachment: Attachment) -> Result<Endpoint, NetworkError> {
        self.connect_on(None, container_id, attachment).await
    }

    /// Like [`Networks::connect`], but first ensures an overlay network in the same job.
    pub(crate) async fn connect_on(
        &self,
        overlay: Option<NetworkPlanInput>,
        container_id: &str,
        attachment: Attachment,
    ) -> Result<Endpoint, NetworkError> {
        let container = container_id.to_owned();
        self.call(move |actor, _| {
            overlay.map_or(Ok(()), |network| actor.ensure_network(network))?;
            actor.connect(&container, attachment)
        })
        .await
    }

    /// Takes it away again. Host ports go on by the network that is left.
    ///
    /// # Errors
    /// Fails when the container is not on the network, or the kernel refuses.
    pub async fn disconnect(&self, container_id: &str, network: AttachmentNetwork) -> Result<Endpoint, NetworkError> {
        let container = container_id.to_owned();
        self.call(move |actor, _| actor.disconnect(&container, network)).await
    }

    /// After a restart: keeps the endpoints of these containers as they are, removes all others of this scope, and
    /// returns those kept that still stand.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn adopt(&self, container_ids: Vec<String>) -> Result<Vec<(String, Endpoint)>, NetworkError> {
        self.call(move |actor, scope| actor.adopt(scope, &container_ids)).await
    }

    /// Sets all other hosts of a network and what they have there. This host itself is not among them.
    ///
    /// # Errors
    /// Fails when the network is unknown or the kernel refuses.
    pub async fn set_peers(&self, network: NetworkId, peers: Vec<Peer>) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.set_peers(network, &peers)).await
    }

    /// Sets all published services, in one transaction, and all virtual addresses, in one transaction for each
    /// container. Established connections go on.
    ///
    /// # Errors
    /// Fails when two services publish one port, or when the kernel refuses; where it does, the old set still serves.
    pub async fn set_services(
        &self,
        published: Vec<PublishedService>,
        virtuals: Vec<VirtualService>,
    ) -> Result<(), NetworkError> {
        self.call(move |actor, scope| {
            actor.scope(scope)?;
            let vips = actor.set_vips(virtuals);
            actor.data_path(scope)?.set_services(&published).and(vips)
        })
        .await
    }

    /// Opens the sockets of a container's resolver in its namespace, and leads port 53 of 127.0.0.11 there.
    ///
    /// # Errors
    /// Fails when the container has no endpoint, or when the kernel refuses.
    pub async fn open_resolver(&self, container_id: &str) -> Result<ResolverSockets, NetworkError> {
        let container = container_id.to_owned();
        self.call(move |actor, scope| actor.data_path(scope)?.open_resolver(&container)).await
    }

    /// Opens the sockets for probes to other hosts on a network. They are of no use once the network is made anew.
    ///
    /// # Errors
    /// Fails when the network is unknown, or when the kernel refuses.
    pub async fn open_probe(&self, network: NetworkId) -> Result<ProbeSockets, NetworkError> {
        self.call(move |actor, _| actor.open_probe(network)).await
    }

    /// Has packets get round faults of their way so, and in no other way.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn work_around(&self, wished: Workarounds) -> Result<(), NetworkError> {
        self.call(move |actor, scope| actor.scope(scope).map(drop).and_then(|()| actor.work_around(wished))).await
    }

    /// What the kernel shows of virtual addresses, read back from it.
    ///
    /// # Errors
    /// Fails when the kernel can't be read.
    pub async fn shown_vips(&self) -> Result<ShownVips, NetworkError> {
        self.call(move |actor, scope| actor.data_path(scope)?.shown_vips()).await
    }

    /// Has other hosts reach this one at another address of it. Probes need their sockets opened anew.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn move_to(&self, address: IpAddr) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.move_to(address)).await
    }

    /// Compares what the kernel shows with what it was told, and tells it anew what differs. Returns what differed, a
    /// line each.
    ///
    /// # Errors
    /// Fails when the kernel can't be read, or refuses.
    pub async fn verify(&self) -> Result<Vec<String>, NetworkError> {
        self.call(move |actor, _| actor.verify(Occasion::Asked)).await
    }

    /// Removes this scope with its networks and endpoints, and returns the endpoints' container IDs. The handle must not
    /// be used afterwards.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn teardown(&self) -> Result<Vec<String>, NetworkError> {
        self.call(move |actor, scope| actor.teardown(scope)).await
    }

    /// Stops maintaining this scope, and leaves its kernel objects and files for the next open to adopt.
    ///
    /// # Errors
    /// Fails if the network thread has ended.
    pub async fn close(&self) -> Result<(), NetworkError> {
        self.call(|actor, scope| {
            actor.close(scope);
            Ok(())
        })
        .await
    }

    async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Actor, NetworkScope) -> Result<T, NetworkError> + Send + 'static,
    ) -> Result<T, NetworkError> {
        let scope = self.scope;
        self.actor.call(move |actor| job(actor, scope)).await
    }
}

/// For each container with a resolver: virtual address -> who answers for it, sorted.
pub type ShownVips = BTreeMap<String, BTreeMap<IpAddr, Vec<IpAddr>>>;
