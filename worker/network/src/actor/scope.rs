//! The kernel objects and files that exist once per scope: the bridge, nftables tables, eBPF programs and state files.
//!
//! Each scope has its own directory, and its own tag in the names of its links and tables. Leaving a swarm therefore deletes
//! whole tables and programs without touching those that serve standalone containers. Running hosts have these names, so
//! they must not change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Cidr, NetworkId};

use super::Actor;
use super::fronts::Fronts;
use super::homing::Homing;
use super::local::Locals;
use super::mesh::MeshForwarding;
use super::names::Names;
use super::rules::KnownRules;
use crate::config::Tag;
use crate::executor::Executor;
use crate::plan::{PeerTable, PlacedLocal, PlacedNetwork};
use crate::state::{NetworkState, PlacedEndpoint, StateFiles};
use crate::{NetworkConfig, NetworkError, NetworkScope, SwarmConfig, VirtualService, Workarounds};

/// The default bridge in the local scope, and the gateway bridge in the swarm scope.
#[derive(Debug, Clone)]
pub(super) struct LocalBridge {
    pub(super) name: String,
    pub(super) subnet: Cidr,
    pub(super) gateway: Cidr,
    /// The gateway's IPv6 address.
    pub(super) beside: Option<Cidr>,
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
    pub(super) keeps_clients: bool,
    pub(super) fronts: Fronts,
    pub(super) rules: KnownRules,
    pub(super) homing: Homing,
    pub(super) mesh: MeshForwarding,
    pub(super) names: Names,
}

/// Programs one scope's nftables tables and eBPF maps from the actor's networks and endpoints, which it cannot change.
pub(super) struct DataPath<'a> {
    pub(super) scope: NetworkScope,
    pub(super) tag: Tag,
    pub(super) config: &'a NetworkConfig,
    pub(super) swarm: &'a SwarmConfig,
    pub(super) bridge: &'a LocalBridge,
    pub(super) keeps_clients: bool,
    /// The overlay networks of this scope, so empty for the local scope.
    pub(super) networks: &'a BTreeMap<NetworkId, PlacedNetwork>,
    /// The VXLAN port, to which containers of neither scope may send.
    pub(super) overlay_port: Option<u16>,
    pub(super) peers: &'a BTreeMap<NetworkId, PeerTable>,
    pub(super) beside: &'a BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    pub(super) workarounds: &'a Workarounds,
    /// The endpoints of both scopes.
    pub(super) all_endpoints: &'a BTreeMap<String, PlacedEndpoint>,
    all_locals: &'a Locals,

    pub(super) executor: &'a mut Executor,
    pub(super) fronts: &'a mut Fronts,
    pub(super) rules: &'a mut KnownRules,
    pub(super) homing: &'a mut Homing,
    pub(super) mesh: &'a mut MeshForwarding,
    pub(super) names: &'a mut Names,
}

impl DataPath<'_> {
    /// The endpoints of this scope.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &PlacedEndpoint> {
        self.all_endpoints.values().filter(|placed| placed.scope == self.scope)
    }

    /// The bridge, macvlan and ipvlan networks of this scope.
    pub(super) fn locals(&self) -> impl Iterator<Item = &PlacedLocal> {
        self.all_locals.in_scope(self.scope)
    }
}

impl Actor {
    pub(super) fn scope(&self, scope: NetworkScope) -> Result<&ScopeState, NetworkError> {
        self.scopes.get(&scope).ok_or(NetworkError::ScopeClosed(scope))
    }

    pub(super) fn data_path(&mut self, scope: NetworkScope) -> Result<DataPath<'_>, NetworkError> {
        static NO_NETWORKS: BTreeMap<NetworkId, PlacedNetwork> = BTreeMap::new();
        let state = self.scopes.get_mut(&scope).ok_or(NetworkError::ScopeClosed(scope))?;
        let port = self.networks.values().map(|network| network.wish.data_path_port).next();
        Ok(DataPath {
            scope,
            tag: state.tag,
            config: &self.config,
            swarm: &self.swarm,
            bridge: &state.bridge,
            keeps_clients: state.keeps_clients,
            networks: if scope == NetworkScope::Swarm { &self.networks } else { &NO_NETWORKS },
            overlay_port: port.or(self.inherited_port),
            peers: &self.peers,
            beside: &self.beside,
            workarounds: &self.workarounds,
            all_endpoints: &self.endpoints,
            all_locals: &self.locals,
            executor: &mut self.executor,
            fronts: &mut state.fronts,
            rules: &mut state.rules,
            homing: &mut state.homing,
            mesh: &mut state.mesh,
            names: &mut state.names,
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
        let results: Vec<_> = open.into_iter().map(|scope| apply(&mut self.data_path(scope)?)).collect();
        results.into_iter().collect()
    }

    /// Updates the tables of both scopes, after a change to the overlay networks.
    pub(super) fn update_all_rules(&mut self) -> Result<(), NetworkError> {
        self.each_path(|path| path.update_rules()).map(drop)
    }

    /// Updates eBPF forwarding between the ports of overlay bridges, after a change to an endpoint of either scope.
    pub(super) fn update_relays(&mut self) -> Result<(), NetworkError> {
        self.swarm_path().map_or(Ok(()), |mut path| path.update_relays())
    }

    /// Sets the virtual IPs for the containers of both scopes.
    pub(super) fn set_vips(&mut self, vips: Vec<VirtualService>) -> Result<(), NetworkError> {
        let result = self.each_path(|path| path.set_names(&vips));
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
                networks: if is_swarm { self.networks.clone() } else { BTreeMap::new() },
                locals: self.locals.in_scope(*scope).map(|local| (local.wish.id, local.clone())).collect(),
            })
        })
    }

    pub(super) fn save_endpoint(&self, placed: &PlacedEndpoint) -> Result<(), NetworkError> {
        self.scope(placed.scope)?.files.save_endpoint(placed)
    }
}
