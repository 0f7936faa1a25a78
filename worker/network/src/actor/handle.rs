//! Provides the handles to the network actor. Each method sends the actor a job, and returns once the change is applied
//! in the kernel.
//!
//! [`NetworkActor`] opens the two scopes: the local one for standalone containers, and the swarm's for tasks. Each
//! [`Networks`] works within one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_proto::model::{Cidr, NetworkId};
use tokio::sync::{mpsc, oneshot, watch};

use super::differences::Trigger;
use super::local_networks::NetworkFamily;
use super::probe_sockets::open_probe_sockets;
use super::start::start;
use super::wireguard::open_tunnel;
use super::{Actor, Job};
use crate::firewall::PortKey;
use crate::limits::COMMAND_QUEUE_LENGTH;
use crate::notifications::Notifications;
use crate::port_traffic::PortCounters;
use crate::{
    Attachment, AttachmentNetwork, BridgeLink, Endpoint, EndpointRequest, Fallbacks, LocalNetwork, NetworkConfig,
    NetworkError, NetworkPlanInput, NetworkScope, Peer, ProbeSockets, PublishedService, ResolverSockets, SwarmConfig,
    TunnelConfig, TunnelKeys, TunnelSetup, TunnelStatus, VirtualService,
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
        let (jobs, inbox) = mpsc::channel(COMMAND_QUEUE_LENGTH);
        start(config, inbox)?;
        Ok(Self { jobs })
    }

    /// Opens the local scope: creates or adopts the default bridge and its firewall rules. A new bridge avoids the subnets
    /// in `reserved`, which may have no route yet after a reboot.
    ///
    /// # Errors
    /// Fails if the state files cannot be used, no subnet is free, or the kernel rejects the bridge or the rules.
    pub async fn open_local(&self, reserved: Vec<Cidr>) -> Result<Networks, NetworkError> {
        let networks = self.handle(NetworkScope::Local, &Notifications::default());
        self.call(move |actor| actor.open_local(&reserved)).await?;
        Ok(networks)
    }

    /// Opens the swarm scope: creates or adopts the gateway bridge, its firewall rules and existing overlay networks.
    ///
    /// # Errors
    /// As [`NetworkActor::open_local`].
    pub async fn open_swarm(&self, swarm: SwarmConfig, reserved: Vec<Cidr>) -> Result<Networks, NetworkError> {
        let notifications = Notifications::default();
        let networks = self.handle(NetworkScope::Swarm, &notifications);
        self.call(move |actor| actor.open_swarm(swarm, &reserved, notifications))
            .await?;
        Ok(networks)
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

    /// Reads the counters of the routing mesh's ports. There are none while the swarm scope is closed.
    pub(crate) async fn port_counters(&self) -> Result<BTreeMap<PortKey, PortCounters>, NetworkError> {
        self.call(|actor| match actor.swarm_path() {
            Ok(mut path) => path.read_counters(),
            Err(_) => Ok(BTreeMap::new()),
        })
        .await
    }

    fn handle(&self, scope: NetworkScope, notifications: &Notifications) -> Networks {
        Networks {
            actor: self.clone(),
            scope,
            tunnel_keys: notifications.keys.subscribe(),
            tunnel_setup: notifications.tunnel_setup.subscribe(),
            unreachable_peers: notifications.unreachable_peers.subscribe(),
            tunnel_blocked: notifications.tunnel_blocked.subscribe(),
            port_conflicts: notifications.port_conflicts.subscribe(),
        }
    }

    async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Actor) -> Result<T, NetworkError> + Send + 'static,
    ) -> Result<T, NetworkError> {
        let (reply, result) = oneshot::channel();
        // Sending the reply fails only if the caller has been cancelled, and then nobody needs it.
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
    tunnel_setup: watch::Receiver<Option<Arc<TunnelSetup>>>,
    unreachable_peers: watch::Receiver<BTreeSet<IpAddr>>,
    tunnel_blocked: watch::Receiver<bool>,
    port_conflicts: watch::Receiver<BTreeSet<String>>,
}

impl Networks {
    /// Returns this node's public WireGuard keys.
    #[must_use]
    pub fn tunnel_keys(&self) -> TunnelKeys {
        self.tunnel_keys.clone()
    }

    /// Watches what the WireGuard tunnel must do, which is `None` while no network needs it. Closes with the scope.
    #[must_use]
    pub fn tunnel_setup(&self) -> watch::Receiver<Option<Arc<TunnelSetup>>> {
        self.tunnel_setup.clone()
    }

    /// Opens the descriptors for a new [`Tunnel`](crate::Tunnel). If another tunnel is still running, the new
    /// descriptors take packets away from it.
    ///
    /// # Errors
    /// Fails if the device is gone or the port is in use.
    pub async fn open_tunnel(&self, config: TunnelConfig) -> Result<Vec<OwnedFd>, NetworkError> {
        self.call(move |actor, _| open_tunnel(&config, &mut actor.executor))
            .await
    }

    /// Passes on the tunnel's latest status, for key rotation and the reports of faults.
    pub async fn set_tunnel_status(&self, status: TunnelStatus) {
        let job: Job = Box::new(move |actor| actor.tunnel.set_status(status, &actor.overlays));
        // If the network thread has ended, nothing needs the status.
        let _stopped = self.actor.jobs.send(job).await;
    }

    /// Watches the hosts that do not respond through the WireGuard tunnel.
    pub(crate) fn unreachable_peers(&self) -> watch::Receiver<BTreeSet<IpAddr>> {
        self.unreachable_peers.clone()
    }

    /// Watches whether the host firewall drops packets that arrive through the WireGuard tunnel.
    pub(crate) fn tunnel_blocked(&self) -> watch::Receiver<bool> {
        self.tunnel_blocked.clone()
    }

    /// Watches the service ports that other processes on this host already use, formatted as `PORT/PROTOCOL (HOLDER)`.
    pub(crate) fn port_conflicts(&self) -> watch::Receiver<BTreeSet<String>> {
        self.port_conflicts.clone()
    }

    /// Returns the overlay networks on this host, including those from a previous run.
    pub async fn networks(&self) -> Result<Vec<NetworkId>, NetworkError> {
        self.call(move |actor, _| Ok(actor.overlays.by_id().keys().copied().collect()))
            .await
    }

    /// Creates a network on this host, or changes its node address.
    ///
    /// # Errors
    /// Fails if a field is invalid or the kernel rejects a change.
    pub async fn ensure_network(&self, network: NetworkPlanInput) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.ensure_network(network)).await
    }

    /// Removes a network and its peers from this host.
    ///
    /// # Errors
    /// Fails if endpoints are attached to it or the kernel rejects a change.
    pub async fn remove_network(&self, network: NetworkId) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.remove_network(network)).await
    }

    /// Creates a container's namespace with its interfaces and host ports. A repeated call returns the existing
    /// endpoint.
    ///
    /// # Errors
    /// Fails if a host port is in use (the error names its holder), a network is unknown, no address is free, or the
    /// kernel rejects a change. Nothing is left behind.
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
            for network in overlays {
                actor.ensure_network(network)?;
            }
            actor.create_endpoint(scope, request)
        })
        .await
    }

    /// Removes a container's interfaces, host ports and namespace file. Succeeds if there is no such endpoint.
    pub async fn remove_endpoint(&self, container_id: &str) -> Result<(), NetworkError> {
        let container = container_id.to_owned();
        self.call(move |actor, _| actor.remove_endpoint(&container)).await
    }

    /// Returns a subnet of one IP family from the address pools that overlaps no route or network of this host and none
    /// of `taken`.
    ///
    /// # Errors
    /// Fails if the pools are exhausted.
    pub async fn free_subnet(&self, ipv4: bool, taken: Vec<Cidr>) -> Result<Cidr, NetworkError> {
        self.call(move |actor, scope| actor.free_subnet(scope, ipv4, taken))
            .await
    }

    /// Returns the subnet of the local network that represents a swarm-scoped network on this host (its instance). The
    /// subnet is chosen as by [`Networks::free_subnet`], and stays the same until the instance is removed.
    pub(crate) async fn instance_subnet(
        &self,
        network: NetworkId,
        ipv4: bool,
        taken: Vec<Cidr>,
    ) -> Result<Cidr, NetworkError> {
        let family = NetworkFamily { network, is_ipv4: ipv4 };
        self.call(move |actor, scope| actor.instance_subnet(scope, family, taken))
            .await
    }

    /// Replaces a container's links on the default bridge. Succeeds if it has no endpoint.
    pub(crate) async fn set_bridge_links(
        &self,
        container_id: &str,
        links: Vec<BridgeLink>,
    ) -> Result<(), NetworkError> {
        let container = container_id.to_owned();
        self.call(move |actor, _| actor.set_bridge_links(&container, links))
            .await
    }

    /// Creates a host-local network and returns the name of its bridge.
    ///
    /// # Errors
    /// Fails if a field is invalid, a subnet overlaps another network, or the kernel rejects a change. Nothing is left
    /// behind.
    pub async fn ensure_local(&self, network: LocalNetwork) -> Result<String, NetworkError> {
        self.call(move |actor, scope| actor.ensure_local(scope, network)).await
    }

    /// Removes a host-local network. Succeeds if it does not exist.
    ///
    /// # Errors
    /// Fails if endpoints are attached to it or the kernel rejects a change.
    pub async fn remove_local(&self, network: NetworkId) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.remove_local(network)).await
    }

    /// Returns the name, subnet and gateway address of the default bridge.
    pub async fn bridge(&self) -> Result<(String, Cidr, Cidr), NetworkError> {
        self.call(move |actor, scope| {
            let bridge = actor.scopes.get(scope)?.bridge();
            Ok((bridge.name.clone(), bridge.subnet, bridge.gateway))
        })
        .await
    }

    /// Adds an interface to a running container.
    ///
    /// # Errors
    /// Fails if the container or the network is unknown, the container is already connected, no address is free, or the
    /// kernel rejects a change.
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
            if let Some(network) = overlay {
                actor.ensure_network(network)?;
            }
            actor.connect(&container, attachment)
        })
        .await
    }

    /// Removes a running container's interface on a network. Its host ports move to a remaining network.
    ///
    /// # Errors
    /// Fails if the container is not connected to the network or the kernel rejects a change.
    pub async fn disconnect(&self, container_id: &str, network: AttachmentNetwork) -> Result<Endpoint, NetworkError> {
        let container = container_id.to_owned();
        self.call(move |actor, _| actor.disconnect(&container, network)).await
    }

    /// After a restart, keeps the endpoints of these containers unchanged and removes all others in this scope. Returns
    /// the kept endpoints that are still intact.
    ///
    /// # Errors
    /// Fails if the kernel rejects a change.
    pub async fn adopt(&self, container_ids: Vec<String>) -> Result<Vec<(String, Endpoint)>, NetworkError> {
        self.call(move |actor, scope| actor.adopt(scope, &container_ids)).await
    }

    /// Sets the complete list of other hosts on a network, with their addresses.
    ///
    /// # Errors
    /// Fails if the network is unknown or the kernel rejects a change.
    pub async fn set_peers(&self, network: NetworkId, peers: Vec<Peer>) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.set_peers(network, &peers)).await
    }

    /// Sets all published services in one transaction, and all virtual IPs in one transaction per container.
    /// Established connections are unaffected.
    ///
    /// # Errors
    /// Fails if two services publish the same port or the kernel rejects a change. The previous services then stay in
    /// effect.
    pub async fn set_services(
        &self,
        published: Vec<PublishedService>,
        virtuals: Vec<VirtualService>,
    ) -> Result<(), NetworkError> {
        self.call(move |actor, scope| actor.set_services(scope, &published, virtuals))
            .await
    }

    /// Redirects 127.0.0.11:53 to a container's DNS sockets, which are opened on first use.
    ///
    /// # Errors
    /// Fails if the container has no endpoint or the kernel rejects a change.
    pub async fn open_resolver(&self, container_id: &str) -> Result<Arc<ResolverSockets>, NetworkError> {
        let container = container_id.to_owned();
        self.call(move |actor, scope| actor.data_path(scope)?.open_resolver(&container))
            .await
    }

    /// Opens the sockets for probing other hosts on a network. They must be reopened if the network is recreated.
    ///
    /// # Errors
    /// Fails if the network is unknown or a socket cannot be opened.
    pub async fn open_probe(&self, network: NetworkId) -> Result<ProbeSockets, NetworkError> {
        self.call(move |actor, _| {
            let network = actor.overlays.require(network)?;
            open_probe_sockets(network, &actor.swarm, &actor.tunnel, &mut actor.executor)
        })
        .await
    }

    /// Sets the complete list of workarounds for faulty paths between hosts.
    pub async fn set_fallbacks(&self, fallbacks: Fallbacks) -> Result<(), NetworkError> {
        self.call(move |actor, scope| {
            actor.scopes.require_open(scope)?;
            actor.set_fallbacks(fallbacks)
        })
        .await
    }

    /// Reads the virtual IP translations back from the kernel.
    pub async fn programmed_vips(&self) -> Result<ProgrammedVips, NetworkError> {
        self.call(move |actor, scope| actor.data_path(scope)?.programmed_vips())
            .await
    }

    #[cfg(test)]
    pub(crate) async fn port_counters(&self) -> BTreeMap<PortKey, PortCounters> {
        self.actor.port_counters().await.unwrap()
    }

    /// Changes the address at which other hosts reach this one. The probe sockets must be reopened afterwards.
    pub async fn set_data_path_addr(&self, address: IpAddr) -> Result<(), NetworkError> {
        self.call(move |actor, _| actor.set_data_path_addr(address)).await
    }

    /// Compares the kernel state with the desired state and repairs it. Returns one line for each difference.
    pub async fn verify(&self) -> Result<Vec<String>, NetworkError> {
        self.call(move |actor, _| actor.verify(Trigger::Requested)).await
    }

    /// Removes this scope with its networks and endpoints, and returns the endpoints' container IDs. The handle must
    /// not be used afterwards.
    ///
    /// # Errors
    /// Fails if the kernel rejects a change.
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

/// The sorted backends of each virtual IP, for each container that has a resolver.
pub type ProgrammedVips = BTreeMap<String, BTreeMap<IpAddr, Vec<IpAddr>>>;
