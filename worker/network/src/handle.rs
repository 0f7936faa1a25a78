//! The handle to the network thread: one method a wish, each answered when the kernel holds it.
//!
//! Cheap to clone. Leaves everything to `actor`; only carries commands and replies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};
use tokio::sync::{mpsc, oneshot, watch};

use super::limits::COMMANDS_WAITING;
use super::news::News;
use super::tunnel_keys::tunnel_keys;
use super::{
    Attachment, AttachmentNetwork, Endpoint, EndpointRequest, GuestPorts, LentNetwork, LocalNetwork, NetworkConfig,
    NetworkError, NetworkPlanInput, Peer, ProbeSockets, PublishedService, ResolverSockets, TunnelKeys, VirtualService,
    Workarounds, actor,
};

/// The data path of one daemon. Every method may be repeated: what stands already is left as it is.
#[derive(Debug, Clone)]
pub struct Networks {
    commands: mpsc::Sender<Command>,
    tunnel_keys: TunnelKeys,
    unheard: watch::Receiver<BTreeSet<IpAddr>>,
    filtered: watch::Receiver<bool>,
    taken: watch::Receiver<BTreeSet<String>>,
}

impl Networks {
    /// Starts the network thread in the network namespace of the calling thread, and makes the bridge and the table.
    ///
    /// # Errors
    /// Fails when the exec-root can't be used, no subnet is free, or the kernel refuses the bridge or the table.
    pub fn start(config: NetworkConfig) -> Result<Self, NetworkError> {
        let (commands, inbox) = mpsc::channel(COMMANDS_WAITING);
        let (keys, tunnel_keys) = tunnel_keys();
        let (unheard_told, unheard) = watch::channel(BTreeSet::new());
        let (filtered_told, filtered) = watch::channel(false);
        let (taken_told, taken) = watch::channel(BTreeSet::new());
        actor::start(config, inbox, News { keys, unheard: unheard_told, filtered: filtered_told, taken: taken_told })?;
        Ok(Self { commands, tunnel_keys, unheard, filtered, taken })
    }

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
        self.ask(Command::Networks).await
    }

    /// Makes a network on this host, or changes its node address.
    ///
    /// # Errors
    /// Fails when a field can't be used or the kernel refuses.
    pub async fn ensure_network(&self, network: NetworkPlanInput) -> Result<(), NetworkError> {
        self.ask(|reply| Command::EnsureNetwork(network, reply)).await
    }

    /// Removes a network from this host, its peers with it.
    ///
    /// # Errors
    /// Fails while endpoints are attached to it, or when the kernel refuses.
    pub async fn remove_network(&self, network: NetworkId) -> Result<(), NetworkError> {
        self.ask(|reply| Command::RemoveNetwork(network, reply)).await
    }

    /// Makes a container's namespace with its interfaces and host ports. Repeated for the same container it returns
    /// what stands.
    ///
    /// # Errors
    /// Fails when a host port is taken (the text names the holder), a network is unknown, no address is free, or the
    /// kernel refuses; then nothing is left behind.
    pub async fn create_endpoint(&self, request: EndpointRequest) -> Result<Endpoint, NetworkError> {
        self.ask(|reply| Command::CreateEndpoint(request, reply)).await
    }

    /// Removes a container's interfaces, host ports and namespace file; no error when there is none.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn remove_endpoint(&self, container_id: &str) -> Result<(), NetworkError> {
        self.ask(|reply| Command::RemoveEndpoint(container_id.to_owned(), reply)).await
    }

    /// A subnet of one family from the address pools that overlaps no route or network of this host and none of `taken`.
    ///
    /// # Errors
    /// Fails when none is left.
    pub async fn free_subnet(&self, ipv4: bool, taken: Vec<Cidr>) -> Result<Cidr, NetworkError> {
        self.ask(|reply| Command::FreeSubnet(ipv4, taken, reply)).await
    }

    /// Makes a bridge of this host's own; the bridge's name.
    ///
    /// # Errors
    /// Fails when a field can't be used, its addresses are another network's, or the kernel refuses; then nothing is
    /// left behind.
    pub async fn ensure_local(&self, network: LocalNetwork) -> Result<String, NetworkError> {
        self.ask(|reply| Command::EnsureLocal(network, reply)).await
    }

    /// Removes it; no error when there is none.
    ///
    /// # Errors
    /// Fails while endpoints are attached to it, or when the kernel refuses.
    pub async fn remove_local(&self, network: NetworkId) -> Result<(), NetworkError> {
        self.ask(|reply| Command::RemoveLocal(network, reply)).await
    }

    /// The bridge that every container gets that names no network: its name, its addresses, its own address.
    ///
    /// # Errors
    /// Fails when the network thread has ended.
    pub async fn bridge(&self) -> Result<(String, Cidr, Cidr), NetworkError> {
        self.ask(Command::Bridge).await
    }

    /// Gives a container that stands a further interface, while it runs.
    ///
    /// # Errors
    /// Fails when the container or the network is unknown, it is there already, no address is free, or the kernel
    /// refuses.
    pub async fn connect(&self, container_id: &str, attachment: Attachment) -> Result<Endpoint, NetworkError> {
        self.ask(|reply| Command::Connect(container_id.to_owned(), attachment, reply)).await
    }

    /// Takes it away again. Host ports go on by the network that is left.
    ///
    /// # Errors
    /// Fails when the container is not on the network, or the kernel refuses.
    pub async fn disconnect(&self, container_id: &str, network: AttachmentNetwork) -> Result<Endpoint, NetworkError> {
        self.ask(|reply| Command::Disconnect(container_id.to_owned(), network, reply)).await
    }

    /// What another network thread of this host needs to put its containers on a network.
    ///
    /// # Errors
    /// Fails when the network does not stand here.
    pub async fn lend(&self, network: NetworkId) -> Result<LentNetwork, NetworkError> {
        self.ask(|reply| Command::Lend(network, reply)).await
    }

    /// Sets which containers of another network thread are on networks of this one: all of them. Those stay meanwhile.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn set_guests(&self, guests: GuestPorts) -> Result<(), NetworkError> {
        self.ask(|reply| Command::SetGuests(guests, reply)).await
    }

    /// Has containers of this thread put on a network that another one carries, from now on.
    ///
    /// # Errors
    /// Fails when the network thread has ended.
    pub async fn borrow(&self, network: NetworkId, lent: LentNetwork) -> Result<(), NetworkError> {
        self.ask(|reply| Command::Borrow(network, lent, reply)).await
    }

    /// After a restart: keeps the endpoints of these containers as they are, removes all others of this daemon, and
    /// returns those kept that still stand.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn adopt(&self, container_ids: Vec<String>) -> Result<Vec<(String, Endpoint)>, NetworkError> {
        self.ask(|reply| Command::Adopt(container_ids, reply)).await
    }

    /// Sets all other hosts of a network and what they have there. This host itself is not among them.
    ///
    /// # Errors
    /// Fails when the network is unknown or the kernel refuses.
    pub async fn set_peers(&self, network: NetworkId, peers: Vec<Peer>) -> Result<(), NetworkError> {
        self.ask(|reply| Command::SetPeers(network, peers, reply)).await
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
        self.ask(|reply| Command::SetServices(published, virtuals, reply)).await
    }

    /// Opens the sockets of a container's resolver in its namespace, and leads port 53 of 127.0.0.11 there.
    ///
    /// # Errors
    /// Fails when the container has no endpoint, or when the kernel refuses.
    pub async fn open_resolver(&self, container_id: &str) -> Result<ResolverSockets, NetworkError> {
        self.ask(|reply| Command::OpenResolver(container_id.to_owned(), reply)).await
    }

    /// Opens the sockets for probes to other hosts on a network. They are of no use once the network is made anew.
    ///
    /// # Errors
    /// Fails when the network is unknown, or when the kernel refuses.
    pub async fn open_probe(&self, network: NetworkId) -> Result<ProbeSockets, NetworkError> {
        self.ask(|reply| Command::OpenProbe(network, reply)).await
    }

    /// Has packets get round faults of their way so, and in no other way.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn work_around(&self, wished: Workarounds) -> Result<(), NetworkError> {
        self.ask(|reply| Command::WorkAround(wished, reply)).await
    }

    /// What the kernel shows of virtual addresses, read back from it.
    ///
    /// # Errors
    /// Fails when the kernel can't be read.
    pub async fn shown_vips(&self) -> Result<ShownVips, NetworkError> {
        self.ask(Command::ShownVips).await
    }

    /// Has other hosts reach this one at another address of it. Probes need their sockets opened anew.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn move_to(&self, address: IpAddr) -> Result<(), NetworkError> {
        self.ask(|reply| Command::MoveTo(address, reply)).await
    }

    /// Compares what the kernel shows with what it was told, and tells it anew what differs. Returns what differed, a
    /// line each.
    ///
    /// # Errors
    /// Fails when the kernel can't be read, or refuses.
    pub async fn verify(&self) -> Result<Vec<String>, NetworkError> {
        self.ask(Command::Verify).await
    }

    /// Removes everything of this daemon: for leaving the swarm. Nothing but dropping the handle may follow.
    ///
    /// # Errors
    /// Fails when the kernel refuses.
    pub async fn teardown(&self) -> Result<(), NetworkError> {
        self.ask(Command::Teardown).await
    }

    async fn ask<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, NetworkError> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(command(reply)).await.map_err(|_| NetworkError::Stopped)?;
        answer.await.map_err(|_| NetworkError::Stopped)?
    }
}

/// For each container with a resolver: virtual address -> who answers for it, sorted.
pub type ShownVips = BTreeMap<String, BTreeMap<IpAddr, Vec<IpAddr>>>;

pub(super) type Reply<T> = oneshot::Sender<Result<T, NetworkError>>;

/// What the network thread is asked.
#[derive(Debug)]
pub(super) enum Command {
    Networks(Reply<Vec<NetworkId>>),
    EnsureNetwork(NetworkPlanInput, Reply<()>),
    RemoveNetwork(NetworkId, Reply<()>),
    CreateEndpoint(EndpointRequest, Reply<Endpoint>),
    RemoveEndpoint(String, Reply<()>),
    FreeSubnet(bool, Vec<Cidr>, Reply<Cidr>),
    EnsureLocal(LocalNetwork, Reply<String>),
    RemoveLocal(NetworkId, Reply<()>),
    Bridge(Reply<(String, Cidr, Cidr)>),
    Connect(String, Attachment, Reply<Endpoint>),
    Disconnect(String, AttachmentNetwork, Reply<Endpoint>),
    Lend(NetworkId, Reply<LentNetwork>),
    SetGuests(GuestPorts, Reply<()>),
    Borrow(NetworkId, LentNetwork, Reply<()>),
    Adopt(Vec<String>, Reply<Vec<(String, Endpoint)>>),
    SetPeers(NetworkId, Vec<Peer>, Reply<()>),
    SetServices(Vec<PublishedService>, Vec<VirtualService>, Reply<()>),
    OpenResolver(String, Reply<ResolverSockets>),
    OpenProbe(NetworkId, Reply<ProbeSockets>),
    WorkAround(Workarounds, Reply<()>),
    ShownVips(Reply<ShownVips>),
    MoveTo(IpAddr, Reply<()>),
    Verify(Reply<Vec<String>>),
    Teardown(Reply<()>),
}
