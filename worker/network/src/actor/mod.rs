//! The network thread: owns the doors to the kernel and what the kernel was told.
//!
//! `start` makes the bridge and the table, `networks`, `local`, `endpoints`, `guests`, `rules`, `fronts`, `homing`, `mesh`, `names`,
//! `workarounds` and `tunnel` carry out one kind of wish each. The thread runs in the namespace of whoever started it and never leaves.
//! Invariant: between two commands the files on disk, the fields here and the kernel agree, or the command was answered with an
//! error and left nothing behind.

mod adopted;
mod bridge_address;
mod endpoints;
mod forwarding;
mod fronts;
mod guests;
mod homing;
mod local;
mod mesh;
mod moved;
mod names;
mod networks;
mod rules;
mod sharing;
mod standing;
mod start;
mod tunnel;
mod verify;
mod workarounds;

pub(super) use start::start;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::{Cidr, NetworkId};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::config::Tag;
use super::executor::Executor;
use super::handle::Command;
use super::limits::TUNNEL_KNOCK;
use super::plan::{PeerTable, PlacedNetwork};
use super::ports::HeldPort;
use super::state::{NetworkState, PlacedEndpoint, StateFiles};
use super::{GuestPorts, LentNetwork, NetworkConfig, NetworkError, Workarounds};

/// The bridge for local egress.
#[derive(Debug, Clone)]
struct LocalBridge {
    name: String,
    subnet: Cidr,
    gateway: Cidr,
    /// The host's own IPv6 address there, beside the gateway's.
    beside: Option<Cidr>,
    /// Bytes.
    mtu: u32,
    /// The last address given out.
    last: Option<IpAddr>,
}

/// All that the network thread owns.
#[derive(Debug)]
pub(super) struct Actor {
    config: NetworkConfig,
    tag: Tag,
    inbox: mpsc::Receiver<Command>,
    executor: Executor,
    files: StateFiles,
    bridge: LocalBridge,
    networks: BTreeMap<NetworkId, PlacedNetwork>,
    locals: local::Locals,
    endpoints: BTreeMap<String, PlacedEndpoint>,
    /// Containers of another thread on the networks of this one.
    guests: GuestPorts,
    /// Networks of another thread that containers of this one may be on.
    lent: BTreeMap<NetworkId, LentNetwork>,
    /// The port of that thread's tunnels.
    others_port: Option<u16>,
    keeps_clients: bool,
    /// In the name of the last endpoint's links.
    last_number: u32,
    held_ports: HashMap<String, Vec<HeldPort>>,
    fronts: fronts::Fronts,
    /// What the kernel was told; of a network without entry it is unknown, because telling it failed half-way.
    peers: BTreeMap<NetworkId, PeerTable>,
    /// What other daemons of this very host have on networks: reached without a tunnel.
    beside: BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    rules: rules::KnownRules,
    homing: homing::Homing,
    mesh: mesh::MeshForwarding,
    names: names::Names,
    tunnel: tunnel::TunnelState,
    workarounds: Workarounds,
}

impl Actor {
    /// Serves commands until every handle is gone. What stands in the kernel stays.
    pub(super) async fn run(mut self) {
        let mut verify = interval(self.config.verify_period);
        verify.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut knock = interval(TUNNEL_KNOCK);
        knock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                command = self.inbox.recv() => match command {
                    Some(command) => self.serve(command),
                    None => return,
                },
                Ok(()) = self.names.needed() => self.serve_needs(),
                _ = knock.tick() => self.try_filters(),
                _ = verify.tick() => {
                    self.verify_quietly();
                    self.tend_keys();
                }
            }
        }
    }

    /// Carries out the commands that wait now.
    fn serve_waiting(&mut self) {
        for _ in 0..self.inbox.len() {
            if let Ok(command) = self.inbox.try_recv() {
                self.serve(command);
            }
        }
    }

    /// Carries out one command. Who asked may have gone: then the reply is dropped.
    fn serve(&mut self, command: Command) {
        match command {
            Command::Networks(reply) => drop(reply.send(Ok(self.networks.keys().copied().collect()))),
            Command::EnsureNetwork(wish, reply) => drop(reply.send(self.ensure_network(wish))),
            Command::RemoveNetwork(id, reply) => drop(reply.send(self.remove_network(id))),
            Command::CreateEndpoint(request, reply) => drop(reply.send(self.create_endpoint(request))),
            Command::RemoveEndpoint(id, reply) => drop(reply.send(self.remove_endpoint(&id))),
            Command::FreeSubnet(ipv4, taken, reply) => drop(reply.send(self.free_subnet(ipv4, taken))),
            Command::EnsureLocal(wish, reply) => drop(reply.send(self.ensure_local(wish))),
            Command::RemoveLocal(id, reply) => drop(reply.send(self.remove_local(id))),
            Command::Bridge(reply) => {
                let LocalBridge { name, subnet, gateway, .. } = self.bridge.clone();
                drop(reply.send(Ok((name, subnet, gateway))));
            }
            Command::Connect(id, attachment, reply) => drop(reply.send(self.connect(&id, attachment))),
            Command::Disconnect(id, network, reply) => drop(reply.send(self.disconnect(&id, network))),
            Command::Lend(id, reply) => drop(reply.send(self.lend(id))),
            Command::SetGuests(guests, reply) => drop(reply.send(self.set_guests(guests))),
            Command::Borrow(id, lent, reply) => {
                self.executor.routes.forget_link(&lent.bridge);
                self.lent.insert(id, lent);
                drop(reply.send(Ok(())));
            }
            Command::Adopt(kept, reply) => drop(reply.send(self.adopt(&kept))),
            Command::SetPeers(id, peers, reply) => drop(reply.send(self.set_peers(id, &peers))),
            Command::SetServices(published, virtuals, reply) => {
                let names = self.set_names(&virtuals);
                drop(reply.send(self.set_services(&published).and(names)));
            }
            Command::OpenResolver(container, reply) => drop(reply.send(self.open_resolver(&container))),
            Command::OpenProbe(network, reply) => drop(reply.send(self.open_probe(network))),
            Command::WorkAround(wished, reply) => drop(reply.send(self.work_around(wished))),
            Command::ShownVips(reply) => drop(reply.send(self.shown_vips())),
            Command::MoveTo(address, reply) => drop(reply.send(self.move_to(address))),
            Command::Verify(reply) => drop(reply.send(self.verify(verify::Occasion::Asked))),
            Command::Teardown(reply) => drop(reply.send(self.teardown())),
        }
    }

    fn state(&self) -> NetworkState {
        NetworkState {
            bridge_subnet: Some(self.bridge.gateway),
            data_path_addr: Some(self.config.data_path_addr),
            networks: self.networks.clone(),
            locals: self.locals.networks.clone(),
        }
    }

    /// Bytes that a packet of containers may have on the underlay's link, tunnel included.
    fn underlay_mtu(&mut self) -> Result<u32, NetworkError> {
        let link = start::underlay_link(&mut self.executor, self.config.data_path_addr)?;
        Ok(start::underlay_mtu(link.as_ref()))
    }
}

fn ipv4(field: &'static str, address: IpAddr) -> Result<Ipv4Addr, NetworkError> {
    match address {
        IpAddr::V4(address) => Ok(address),
        IpAddr::V6(_) => Err(NetworkError::Invalid {
            field,
            value: address.to_string(),
            remedy: "give an IPv4 address: the data path does not carry IPv6 yet",
        }),
    }
}
