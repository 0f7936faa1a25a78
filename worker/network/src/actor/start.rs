//! Starts the network thread, and opens and closes its scopes. Opening a scope adopts what an earlier run left.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::mpsc::sync_channel;

use shoal_proto::model::Cidr;
use tokio::sync::{mpsc, watch};

use super::bridge_address::bridge_address;
use super::ipv6_loopback_nat::Ipv6LoopbackNat;
use super::local::LocalNetworks;
use super::mesh::MeshForwarding;
use super::nftables::KnownRules;
use super::port_reservation::PortReservations;
use super::scope::{LocalBridge, ScopeState};
use super::verify::NO_RETURN_PATH;
use super::verify::VerifySchedule;
use super::vip::VipState;
use super::wireguard::TunnelState;
use super::{Actor, Job};
use crate::NetworkScope::{self, Local, Swarm};
use crate::executor::{Executor, ipv6_available};
use crate::firewall::ReplyHook;
use crate::limits::{DEFAULT_UNDERLAY_MTU, IPV6_MTU};
use crate::netlink::FoundLink;
use crate::notifications::Notifications;
use crate::plan::{LocalRecord, NetworkPlan, Step, bridge_plan};
use crate::state::{EndpointRecord, NetworkState, StateFiles};
use crate::{Fallbacks, Mechanism, NetworkConfig, NetworkError, SwarmConfig, subnet};

/// Starts the thread, which inherits the caller's network namespace, and waits until its netlink sockets are open.
pub(super) fn start(config: NetworkConfig, inbox: mpsc::Receiver<Job>) -> Result<(), NetworkError> {
    let (ready, started) = sync_channel(1);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| NetworkError::Kernel {
            step: "start the network thread".to_owned(),
            source,
        })?;
    std::thread::Builder::new()
        .name("network".to_owned())
        .spawn(move || match Actor::new(config, inbox) {
            Ok(actor) => {
                if ready.send(Ok(())).is_ok() {
                    runtime.block_on(actor.run());
                }
            }
            Err(error) => drop(ready.send(Err(error))),
        })
        .map_err(|source| NetworkError::Kernel {
            step: "start the network thread".to_owned(),
            source,
        })?;
    started.recv().unwrap_or(Err(NetworkError::Stopped))
}

impl Actor {
    fn new(config: NetworkConfig, inbox: mpsc::Receiver<Job>) -> Result<Self, NetworkError> {
        let tag = config.tag(Swarm);
        let executor = Executor::open(&config, tag.retired_group()).map_err(kernel("open netlink sockets"))?;
        // An unreadable file is reported when the swarm scope is opened.
        let inherited = StateFiles::new(config.directory(Swarm)).load().unwrap_or_default();
        Ok(Self {
            config,
            swarm: SwarmConfig::default(),
            tag,
            inbox,
            executor,
            scopes: BTreeMap::new(),
            networks: BTreeMap::new(),
            locals: LocalNetworks::default(),
            endpoints: BTreeMap::new(),
            inherited_port: inherited
                .networks
                .values()
                .map(|network| network.spec.data_path_port)
                .next(),
            vips: None,
            is_leaving: false,
            last_number: 0,
            reply_hook: ReplyHook::default(),
            held_ports: HashMap::new(),
            peers: BTreeMap::new(),
            colocated: BTreeMap::new(),
            tunnel: TunnelState::default(),
            fallbacks: Fallbacks::default(),
            verify_schedule: VerifySchedule::open().map_err(kernel("subscribe to network changes"))?,
        })
    }

    /// Opens the local scope. A new default bridge avoids the subnets in `reserved`.
    pub(super) fn open_local(&mut self, reserved: &[Cidr]) -> Result<(), NetworkError> {
        self.close(Local);
        let opened = self.open(Local, reserved, watch::Sender::default()).and_then(|_| {
            let vips = self.vips.clone();
            let mut path = self.data_path(Local)?;
            // No service publishes ports in this scope, so the table's whole content is known already.
            path.set_services(&[])?;
            vips.map_or(Ok(()), |vips| path.set_virtual_services(&vips))?;
            self.update_swarm_fast_path()
        });
        opened.inspect_err(|_| self.close(Local))
    }

    /// Opens the swarm scope. A new gateway bridge avoids the subnets in `reserved`.
    pub(super) fn open_swarm(
        &mut self,
        swarm: SwarmConfig,
        reserved: &[Cidr],
        notifications: Notifications,
    ) -> Result<(), NetworkError> {
        self.close(Swarm);
        self.swarm = swarm;
        let opened = self
            .open(Swarm, reserved, notifications.port_conflicts.clone())
            .and_then(|previous| {
                self.tunnel = TunnelState::open(&self.swarm, notifications)?;
                self.resume_overlays(previous)
            });
        opened.inspect_err(|_| self.close(Swarm))
    }

    /// Drops a scope from memory. Its kernel objects and files are left as they are.
    pub(super) fn close(&mut self, scope: NetworkScope) {
        self.scopes.remove(&scope);
        self.endpoints.retain(|_, record| record.scope != scope);
        self.held_ports
            .retain(|container, _| self.endpoints.contains_key(container));
        self.locals.networks.retain(|_, local| local.scope != scope);
        self.executor.release_flow_maps(scope);
        if scope == Swarm {
            self.networks.clear();
            self.peers.clear();
            self.colocated.clear();
            self.tunnel = TunnelState::default();
            self.fallbacks = Fallbacks::default();
            (self.vips, self.is_leaving) = (None, false);
        }
    }

    /// Creates or adopts a scope's bridge, tables and programs. Returns the data path address of the earlier run.
    fn open(
        &mut self,
        scope: NetworkScope,
        reserved: &[Cidr],
        port_conflicts: watch::Sender<BTreeSet<String>>,
    ) -> Result<Option<IpAddr>, NetworkError> {
        let (tag, directory) = (self.config.tag(scope), self.config.directory(scope));
        let files = StateFiles::new(directory.clone());
        files.create_directories()?;
        let state = files.load()?;
        let bridge = self.plan_bridge(scope, reserved, state.bridge_subnet)?;
        let present = link_names(&mut self.executor)?;
        // Persist the subnet first, so that it is reused after a crash.
        files.save(&NetworkState {
            bridge_subnet: Some(bridge.gateway),
            ..state.clone()
        })?;
        if scope == Local && present.contains(&bridge.name) {
            // This comes first, because the bridge's IPv6 settings exist only if its MTU allows IPv6.
            self.executor.perform(&NetworkPlan::on_host([Step::Mtu {
                name: bridge.name.clone(),
                mtu: bridge.mtu,
            }]))?;
        }
        let plan = bridge_plan(
            &bridge.name,
            (bridge.gateway, bridge.gateway_ipv6),
            bridge.mtu,
            &present,
        );
        self.executor.perform(&plan)?;
        let endpoints = files.load_endpoints()?;
        if scope == Swarm {
            let hook = self.executor.find_reply_hook(self.config.use_egress_hook);
            self.reply_hook = hook.map_err(kernel("probe kernel features"))?;
        }
        let defers_programs = scope == Swarm && endpoints.is_empty() && self.can_defer_programs(&state);
        // The daemon's choice of mechanisms applies to services only.
        let (vip_translation, mesh_forwarding) = match scope {
            Local => (Mechanism::Nftables, Mechanism::Auto),
            Swarm if defers_programs => (Mechanism::Nftables, Mechanism::Nftables),
            Swarm => (self.config.vip_translation, self.config.mesh_forwarding),
        };
        let inherited = endpoints.keys().cloned().collect();
        let vip_state = VipState::start(scope, vip_translation, &directory, inherited, &mut self.executor)?;
        let mesh = MeshForwarding::open(scope, mesh_forwarding, &self.config, &mut self.executor)?;
        let preserves_client_ip = scope == Local || self.has_return_path(&mesh);
        let port_reservations = PortReservations::new(port_conflicts, self.config.migration_marker.clone());
        self.scopes.insert(
            scope,
            ScopeState {
                tag,
                files,
                bridge,
                preserves_client_ip,
                port_reservations,
                rules: KnownRules::default(),
                loopback_nat: Ipv6LoopbackNat::default(),
                mesh,
                vip_state,
                defers_programs,
            },
        );

        let links = endpoints
            .values()
            .flat_map(|record| &record.layout.interfaces)
            .map(|item| item.link.as_str());
        self.last_number = links
            .filter_map(|link| tag.endpoint_number(link))
            .fold(self.last_number, u32::max);
        self.endpoints.extend(
            endpoints
                .into_iter()
                .map(|(id, record)| (id, EndpointRecord { scope, ..record })),
        );
        self.locals.networks.extend(
            state
                .locals
                .into_iter()
                .map(|(id, local)| (id, LocalRecord { scope, ..local })),
        );
        if scope == Swarm {
            self.networks = state
                .networks
                .into_iter()
                .filter(|(_, item)| present.contains(&item.bridge))
                .collect();
            self.inherited_port = None;
            self.networks
                .clone()
                .values()
                .try_for_each(|network| self.load_peers(network))?;
            self.restore_return_path()?;
            self.apply_offloads();
            self.swarm_path()?.apply_fallback_rules()?;
        }
        self.update_adopted_links(scope, &present)?;
        self.restore_ports(scope);
        let mut path = self.data_path(scope)?;
        path.detach_stale_mesh()?;
        path.start_rules()?;
        if path.rules.lacks_bridge_table && !self.config.bridges.inter_container {
            let remedy = "isolating containers needs a kernel with NF_TABLES_BRIDGE";
            return Err(NetworkError::Invalid {
                field: "--icc",
                value: "false".to_owned(),
                remedy,
            });
        }
        self.start_forwarding()?;
        Ok(state.data_path_addr)
    }

    /// Resumes the tunnels of adopted overlay networks. `previous` is the data path address of the earlier run.
    fn resume_overlays(&mut self, previous: Option<IpAddr>) -> Result<(), NetworkError> {
        self.swarm_path()?.update_ping_responders();
        let encrypted = self.networks.values().filter(|network| network.spec.encrypted);
        self.tunnel.adopted = encrypted.map(|network| network.spec.id).collect();
        if previous.is_some_and(|before| before != self.swarm.data_path_addr) {
            self.recreate_tunnels()?;
        }
        let encrypted = self
            .networks
            .values()
            .find(|network| network.spec.encrypted && network.tunnel.is_some());
        if let Some(port) = encrypted.map(|network| network.spec.data_path_port)
            && let Err(error) = self.ensure_tunnel(port)
        {
            // This is retried with the network. Unencrypted networks do not depend on it.
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to start the tunnel for encrypted networks"
            );
        }
        Ok(())
    }

    /// Returns whether tasks' replies return to the host that forwarded the request, so that tasks can see the source
    /// addresses of clients of published ports.
    fn has_return_path(&self, mesh: &MeshForwarding) -> bool {
        let is_possible = mesh.has_programs() || self.reply_hook != ReplyHook::Missing;
        if !is_possible {
            tracing::warn!("{NO_RETURN_PATH}");
        }
        self.config.keep_client_addresses.unwrap_or(is_possible)
    }

    /// Chooses the addresses and MTU of a scope's bridge.
    fn plan_bridge(
        &mut self,
        scope: NetworkScope,
        reserved: &[Cidr],
        stored: Option<Cidr>,
    ) -> Result<LocalBridge, NetworkError> {
        let name = self.config.tag(scope).local_bridge();
        let gateway = bridge_address(&self.config, scope, &mut self.executor, reserved, stored)?;
        let address = self.swarm.data_path_addr;
        let underlay = if scope == Swarm {
            underlay_link(&mut self.executor, address)?
        } else {
            None
        };
        if scope == Swarm && underlay.is_none() {
            tracing::warn!(%address, "no interface has the data path address; overlay traffic leaves by the route to each host");
        }
        let mtu = self
            .config
            .bridges
            .mtu
            .filter(|_| scope == Local)
            .unwrap_or_else(|| underlay_mtu(underlay.as_ref()));
        let own = if scope == Swarm {
            subnet::BRIDGE_IPV6
        } else {
            subnet::LOCAL_BRIDGE_IPV6
        };
        let ipv6 = own
            .with_tail_of(gateway.address)
            .filter(|_| ipv6_available() && mtu >= IPV6_MTU);
        Ok(LocalBridge {
            name,
            subnet: gateway.network(),
            gateway,
            gateway_ipv6: ipv6,
            mtu,
            last: None,
        })
    }
}

/// Returns the interface that has the data path address, or `None` if the address belongs to a NAT device in front of
/// this host.
pub(super) fn underlay_link(executor: &mut Executor, address: IpAddr) -> Result<Option<FoundLink>, NetworkError> {
    executor
        .routes
        .link_of_address(address)
        .map_err(kernel("list addresses"))
}

/// Returns the underlay MTU in bytes.
pub(super) fn underlay_mtu(link: Option<&FoundLink>) -> u32 {
    match link {
        Some(link) if link.name != "lo" => link.mtu,
        // The loopback MTU is far larger than that of any real interface.
        _ => DEFAULT_UNDERLAY_MTU,
    }
}

pub(super) fn link_names(executor: &mut Executor) -> Result<BTreeSet<String>, NetworkError> {
    let links = executor.routes.links().map_err(kernel("list links"))?;
    Ok(links.into_iter().map(|link| link.name).collect())
}

pub(super) fn kernel(step: &'static str) -> impl FnOnce(io::Error) -> NetworkError {
    move |source| NetworkError::Kernel {
        step: step.to_owned(),
        source,
    }
}
