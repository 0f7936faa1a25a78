//! The kernel objects and files that exist once per scope: the bridge, nftables tables, eBPF programs and state files.
//!
//! Each scope has its own directory, and its own tag in the names of its links and tables. Leaving a swarm therefore deletes
//! whole tables and programs without touching those that serve standalone containers. Running hosts have these names, so
//! they must not change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};

use super::Actor;
use super::ipv6_loopback_nat::Ipv6LoopbackNat;
use super::local::LocalNetworks;
use super::mesh::MeshForwarding;
use super::nftables::KnownRules;
use super::port_reservation::PortReservations;
use super::vip::VipState;
use crate::config::Tag;
use crate::executor::Executor;
use crate::plan::{LocalRecord, OverlayRecord, PeerTable};
use crate::state::{EndpointRecord, NetworkState, StateFiles};
use crate::{Fallbacks, NetworkConfig, NetworkError, NetworkScope, SwarmConfig, VirtualService};

/// The default bridge in the local scope, and the gateway bridge in the swarm scope.
#[derive(Debug, Clone)]
pub(super) struct LocalBridge {
    pub(super) name: String,
    pub(super) subnet: Cidr,
    pub(super) gateway: Cidr,
    /// The gateway's IPv6 address.
    pub(super) gateway_ipv6: Option<Cidr>,
    pub(super) mtu: u32,
    /// The address that was allocated last.
    pub(super) last: Option<IpAddr>,
}

/// An open scope.
#[derive(Debug)]
pub(super) struct ScopeState {
    pub(super) tag: Tag,
    pub(super) files: StateFiles,
    pub(super) bridge: LocalBridge,
    /// Whether containers see the source addresses of clients of published ports.
    pub(super) preserves_client_ip: bool,
    pub(super) port_reservations: PortReservations,
    pub(super) rules: KnownRules,
    pub(super) loopback_nat: Ipv6LoopbackNat,
    pub(super) mesh: MeshForwarding,
    pub(super) vip_state: VipState,
    /// `mesh` and `vip_state` use nftables until something needs their eBPF programs.
    pub(super) defers_programs: bool,
}

/// Programs one scope's nftables tables and eBPF maps from the actor's networks and endpoints, which it cannot change.
pub(super) struct DataPath<'a> {
    pub(super) scope: NetworkScope,
    pub(super) tag: Tag,
    pub(super) config: &'a NetworkConfig,
    pub(super) swarm: &'a SwarmConfig,
    pub(super) bridge: &'a LocalBridge,
    pub(super) preserves_client_ip: bool,
    /// The overlay networks of this scope, so empty for the local scope.
    pub(super) networks: &'a BTreeMap<NetworkId, OverlayRecord>,
    /// The VXLAN port, to which containers of neither scope may send.
    pub(super) overlay_port: Option<u16>,
    pub(super) peers: &'a BTreeMap<NetworkId, PeerTable>,
    pub(super) colocated: &'a BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    pub(super) fallbacks: &'a Fallbacks,
    /// The endpoints of both scopes.
    pub(super) all_endpoints: &'a BTreeMap<String, EndpointRecord>,
    all_locals: &'a LocalNetworks,

    pub(super) executor: &'a mut Executor,
    pub(super) port_reservations: &'a mut PortReservations,
    pub(super) rules: &'a mut KnownRules,
    pub(super) loopback_nat: &'a mut Ipv6LoopbackNat,
    pub(super) mesh: &'a mut MeshForwarding,
    pub(super) vip_state: &'a mut VipState,
}

impl DataPath<'_> {
    /// The endpoints of this scope.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &EndpointRecord> {
        self.all_endpoints.values().filter(|record| record.scope == self.scope)
    }

    /// The bridge, macvlan and ipvlan networks of this scope.
    pub(super) fn locals(&self) -> impl Iterator<Item = &LocalRecord> {
        self.all_locals.in_scope(self.scope)
    }
}

impl Actor {
    pub(super) fn scope(&self, scope: NetworkScope) -> Result<&ScopeState, NetworkError> {
        self.scopes.get(&scope).ok_or(NetworkError::ScopeClosed(scope))
    }

    pub(super) fn data_path(&mut self, scope: NetworkScope) -> Result<DataPath<'_>, NetworkError> {
        static NO_NETWORKS: BTreeMap<NetworkId, OverlayRecord> = BTreeMap::new();
        let state = self.scopes.get_mut(&scope).ok_or(NetworkError::ScopeClosed(scope))?;
        let port = self.networks.values().map(|network| network.spec.data_path_port).next();
        Ok(DataPath {
            scope,
            tag: state.tag,
            config: &self.config,
            swarm: &self.swarm,
            bridge: &state.bridge,
            preserves_client_ip: state.preserves_client_ip,
            networks: if scope == NetworkScope::Swarm {
                &self.networks
            } else {
                &NO_NETWORKS
            },
            overlay_port: port.or(self.inherited_port),
            peers: &self.peers,
            colocated: &self.colocated,
            fallbacks: &self.fallbacks,
            all_endpoints: &self.endpoints,
            all_locals: &self.locals,
            executor: &mut self.executor,
            port_reservations: &mut state.port_reservations,
            rules: &mut state.rules,
            loopback_nat: &mut state.loopback_nat,
            mesh: &mut state.mesh,
            vip_state: &mut state.vip_state,
        })
    }

    pub(super) fn swarm_path(&mut self) -> Result<DataPath<'_>, NetworkError> {
        self.data_path(NetworkScope::Swarm)
    }

    /// Calls `apply` for every open scope, even if it fails for one.
    pub(super) fn each_path<T>(
        &mut self,
        apply: impl Fn(&mut DataPath<'_>) -> Result<T, NetworkError>,
    ) -> Result<Vec<T>, NetworkError> {
        let open: Vec<NetworkScope> = self.scopes.keys().copied().collect();
        let results: Vec<_> = open
            .into_iter()
            .map(|scope| apply(&mut self.data_path(scope)?))
            .collect();
        results.into_iter().collect()
    }

    /// Updates the tables of both scopes, after a change to the overlay networks.
    pub(super) fn update_all_rules(&mut self) -> Result<(), NetworkError> {
        self.each_path(|path| path.update_rules()).map(drop)
    }

    /// Updates eBPF forwarding between the ports of overlay bridges, after a change to an endpoint of either scope.
    pub(super) fn update_swarm_fast_path(&mut self) -> Result<(), NetworkError> {
        self.swarm_path().map_or(Ok(()), |mut path| path.update_fast_path())
    }

    /// Sets the virtual IPs for the containers of both scopes.
    pub(super) fn set_vips(&mut self, vips: Vec<VirtualService>) -> Result<(), NetworkError> {
        let result = self.each_path(|path| path.set_virtual_services(&vips));
        self.vips = Some(vips);
        result.map(drop)
    }

    /// Writes `network.json` of every open scope.
    pub(super) fn save_networks(&self) -> Result<(), NetworkError> {
        self.scopes.iter().try_for_each(|(scope, state)| {
            let is_swarm = *scope == NetworkScope::Swarm;
            state.files.save(&NetworkState {
                bridge_subnet: Some(state.bridge.gateway),
                data_path_addr: is_swarm.then_some(self.swarm.data_path_addr),
                networks: if is_swarm {
                    self.networks.clone()
                } else {
                    BTreeMap::new()
                },
                locals: self
                    .locals
                    .in_scope(*scope)
                    .map(|local| (local.spec.id, local.clone()))
                    .collect(),
            })
        })
    }

    pub(super) fn save_endpoint(&self, record: &EndpointRecord) -> Result<(), NetworkError> {
        self.scope(record.scope)?.files.save_endpoint(record)
    }
}
