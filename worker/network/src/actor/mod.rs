//! The network actor: one thread that owns all networks and endpoints of this daemon, local and swarm.
//!
//! Every network and endpoint has a [`NetworkScope`]. The local scope is opened when the first standalone container or
//! local network needs it. The swarm scope is opened when the node joins a swarm, and removed when it leaves. An endpoint of
//! the local scope may have interfaces on overlay networks. `scope` has the kernel objects that exist once per scope.
//!
//! The thread stays in the network namespace of the thread that started it. Between two jobs, the state files, the fields
//! of [`Actor`] and the kernel agree. A job that fails leaves nothing behind.

mod adopted;
mod bridge_address;
mod endpoints;
mod forwarding;
mod fronts;
mod handle;
mod homing;
mod local;
mod mesh;
mod moved;
mod names;
mod networks;
mod rules;
mod scope;
mod sharing;
mod standing;
mod start;
mod tunnel;
mod verify;
mod workarounds;

pub use handle::{NetworkActor, Networks, ShownVips};

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::NetworkId;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::config::Tag;
use super::executor::Executor;
use super::limits::TUNNEL_KNOCK;
use super::plan::{PeerTable, PlacedNetwork};
use super::ports::HeldPort;
use super::state::PlacedEndpoint;
use super::{NetworkConfig, NetworkError, NetworkScope, SwarmConfig, VirtualService, Workarounds};
use scope::{DataPath, ScopeState};

/// A request from a handle. It sends its own reply.
type Job = Box<dyn FnOnce(&mut Actor) + Send>;

/// All that the network thread owns.
#[derive(Debug)]
struct Actor {
    config: NetworkConfig,
    /// Placeholder values while the swarm scope is closed.
    swarm: SwarmConfig,
    /// The swarm scope's tag, which names the links of overlay networks.
    tag: Tag,
    inbox: mpsc::Receiver<Job>,
    executor: Executor,
    /// The scopes that are open.
    scopes: BTreeMap<NetworkScope, ScopeState>,
    /// Overlay networks. All have swarm scope.
    networks: BTreeMap<NetworkId, PlacedNetwork>,
    locals: local::Locals,
    endpoints: BTreeMap<String, PlacedEndpoint>,
    /// The VXLAN port of the overlay networks that an earlier run left, until the swarm scope adopts them.
    inherited_port: Option<u16>,
    /// The swarm's virtual IPs, once they are known. Kept for a local scope that opens later.
    vips: Option<Vec<VirtualService>>,
    /// The node is leaving the swarm, so standalone containers no longer prevent the removal of an overlay network.
    is_leaving: bool,
    /// In the name of the last endpoint's links.
    last_number: u32,
    held_ports: HashMap<String, Vec<HeldPort>>,
    /// What the kernel was told; of a network without entry it is unknown, because telling it failed half-way.
    peers: BTreeMap<NetworkId, PeerTable>,
    /// What other daemons of this very host have on networks: reached without a tunnel.
    beside: BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    tunnel: tunnel::TunnelState,
    workarounds: Workarounds,
}

impl Actor {
    /// Runs jobs until every handle is dropped. Kernel objects are left in place.
    async fn run(mut self) {
        let mut verify = interval(self.config.verify_period);
        verify.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut knock = interval(TUNNEL_KNOCK);
        knock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let open_scopes = self.scopes.len();
            tokio::select! {
                job = self.inbox.recv() => match job {
                    Some(job) => job(&mut self),
                    None => return,
                },
                Ok(()) = sctp_socket_opened(&mut self.scopes) => {
                    if let Ok(mut path) = self.data_path(NetworkScope::Swarm) {
                        path.serve_needs();
                    }
                }
                _ = knock.tick() => self.try_filters(),
                _ = verify.tick(), if open_scopes > 0 => {
                    self.verify_quietly();
                    self.tend_keys();
                }
            }
            if self.scopes.len() > open_scopes {
                verify.reset_immediately();
            }
        }
    }

    /// Runs the jobs that are queued now.
    fn serve_waiting(&mut self) {
        for _ in 0..self.inbox.len() {
            if let Ok(job) = self.inbox.try_recv() {
                job(self);
            }
        }
    }

    /// Bytes that a packet of containers may have on the underlay's link, tunnel included.
    fn underlay_mtu(&mut self) -> Result<u32, NetworkError> {
        let link = start::underlay_link(&mut self.executor, self.swarm.data_path_addr)?;
        Ok(start::underlay_mtu(link.as_ref()))
    }
}

/// Completes when a task opens its first SCTP socket. Only the swarm scope has the eBPF program that reports this.
async fn sctp_socket_opened(scopes: &mut BTreeMap<NetworkScope, ScopeState>) -> std::io::Result<()> {
    match scopes.get_mut(&NetworkScope::Swarm) {
        Some(swarm) => swarm.names.needed().await,
        None => std::future::pending().await,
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
