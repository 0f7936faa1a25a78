//! The network actor: one thread that owns all networks and endpoints of this daemon, local and swarm.
//!
//! Every network and endpoint has a [`NetworkScope`]. The local scope is opened when the first standalone container or
//! local network needs it. The swarm scope is opened when the node joins a swarm, and removed when it leaves. An endpoint of
//! the local scope may have interfaces on overlay networks. `scope` has the kernel objects that exist once per scope.
//!
//! The thread stays in the network namespace of the thread that started it. Between two jobs, the state files, the fields
//! of [`Actor`] and the kernel agree. A job that fails leaves nothing behind.

mod address_change;
mod adopted;
mod bridge_address;
mod bridge_links;
mod drift;
mod endpoints;
mod fallbacks;
mod forwarding;
mod handle;
mod ipv6_loopback_nat;
mod local;
mod macvlan;
mod mesh;
mod networks;
mod nftables;
mod port_counters;
mod port_groups;
mod port_reservation;
mod probe_replies;
mod programs;
mod scope;
mod start;
mod verify;
mod vip;
mod wireguard;

pub use handle::{NetworkActor, Networks, ProgrammedVips};

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::NetworkId;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::config::Tag;
use super::executor::Executor;
use super::firewall::ReplyHook;
use super::limits::{DOCKER_PORT_RETRY, VERIFY_PERIOD};
use super::plan::{OverlayRecord, PeerTable};
use super::ports::HeldPort;
use super::state::EndpointRecord;
use super::{Fallbacks, NetworkConfig, NetworkError, NetworkScope, SwarmConfig, VirtualService};
use scope::{DataPath, ScopeState};

/// A request from a handle. It sends its own reply.
type Job = Box<dyn FnOnce(&mut Actor) + Send>;

/// The state of the network thread.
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
    networks: BTreeMap<NetworkId, OverlayRecord>,
    locals: local::LocalNetworks,
    endpoints: BTreeMap<String, EndpointRecord>,
    /// The VXLAN port of the overlay networks that an earlier run left, until the swarm scope adopts them.
    inherited_port: Option<u16>,
    /// The swarm's virtual IPs, once they are known. Kept for a local scope that opens later.
    vips: Option<Vec<VirtualService>>,
    /// The node is leaving the swarm, so standalone containers no longer prevent the removal of an overlay network.
    is_leaving: bool,
    /// The number in the interface names of the most recent endpoint.
    last_number: u32,
    /// What the kernel offers to readdress replies inside tasks' namespaces.
    reply_hook: ReplyHook,
    held_ports: HashMap<String, Vec<HeldPort>>,
    /// The peers programmed into the kernel. A network has no entry if an update failed part-way and the kernel's state
    /// is unknown.
    peers: BTreeMap<NetworkId, PeerTable>,
    /// Addresses that belong to other daemons on this same host. They are reached without a tunnel.
    colocated: BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    tunnel: wireguard::TunnelState,
    fallbacks: Fallbacks,
    verify_schedule: verify::VerifySchedule,
}

impl Actor {
    /// Runs jobs until every handle is dropped. Kernel objects are left in place.
    async fn run(mut self) {
        let mut verify = interval(self.config.verify_period.unwrap_or(VERIFY_PERIOD));
        let is_periodic = self.config.verify_period.is_some();
        verify.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut retry = interval(DOCKER_PORT_RETRY);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let open_scopes = self.scopes.len();
            let awaits_docker = self
                .scopes
                .values()
                .any(|it| it.port_reservations.taken_by_docker().next().is_some());
            tokio::select! {
                job = self.inbox.recv() => match job {
                    Some(job) => job(&mut self),
                    None => return,
                },
                Ok(()) = sctp_socket_opened(&mut self.scopes) => {
                    if let Ok(mut path) = self.data_path(NetworkScope::Swarm) {
                        path.reapply_vips();
                    }
                }
                _ = retry.tick(), if awaits_docker => {
                    if let Err(error) = self.each_path(|path| path.take_over_from_docker()) {
                        tracing::warn!(%error, "failed to forward a port that Docker has freed");
                    }
                }
                _ = verify.tick(), if is_periodic && open_scopes > 0 => {
                    self.verify_periodically();
                    self.rotate_keys();
                }
            }
            if self.scopes.len() > open_scopes {
                verify.reset_immediately();
            }
        }
    }

    /// Runs the jobs that are queued now.
    fn serve_queued(&mut self) {
        for _ in 0..self.inbox.len() {
            if let Ok(job) = self.inbox.try_recv() {
                job(self);
            }
        }
    }

    /// Returns the MTU of the underlay interface in bytes. The tunnel headers must fit within it too.
    fn underlay_mtu(&mut self) -> Result<u32, NetworkError> {
        let link = start::underlay_link(&mut self.executor, self.swarm.data_path_addr)?;
        Ok(start::underlay_mtu(link.as_ref()))
    }
}

/// Completes when a task opens its first SCTP socket. Only the swarm scope has the eBPF program that reports this.
async fn sctp_socket_opened(scopes: &mut BTreeMap<NetworkScope, ScopeState>) -> std::io::Result<()> {
    match scopes.get_mut(&NetworkScope::Swarm) {
        Some(swarm) => swarm.vip_state.update_needed().await,
        None => std::future::pending().await,
    }
}

fn ipv4(field: &'static str, address: IpAddr) -> Result<Ipv4Addr, NetworkError> {
    match address {
        IpAddr::V4(address) => Ok(address),
        IpAddr::V6(_) => Err(NetworkError::Invalid {
            field,
            value: address.to_string(),
            remedy: "use an IPv4 address; the data path does not support IPv6 yet",
        }),
    }
}
