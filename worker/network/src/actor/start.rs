//! The start of the network thread: bridge, table, what a former run left.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::mpsc::sync_channel;
use std::sync::{Mutex, PoisonError};

use tokio::sync::mpsc;

use super::bridge_address::bridge_address;
use super::fronts::Fronts;
use super::homing::Homing;
use super::local::Locals;
use super::mesh::MeshForwarding;
use super::names::Names;
use super::rules::KnownRules;
use super::tunnel::TunnelState;
use super::{Actor, LocalBridge};
use crate::config::NetworkScope;
use crate::executor::{Executor, knows_ipv6};
use crate::handle::Command;
use crate::limits::UNDERLAY_MTU_USUAL;
use crate::netlink::FoundLink;
use crate::news::News;
use crate::plan::bridge_plan;
use crate::state::{NetworkState, StateFiles};
use crate::{NetworkConfig, NetworkError, Workarounds, subnet};

/// Held from choosing a bridge's subnet until its route exists: a daemon starts its two network threads at the same time.
static CHOOSING_SUBNET: Mutex<()> = Mutex::new(());

/// Starts the thread, which inherits the caller's network namespace, and waits until the bridge and the table stand.
pub(crate) fn start(config: NetworkConfig, inbox: mpsc::Receiver<Command>, news: News) -> Result<(), NetworkError> {
    let (ready, started) = sync_channel(1);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| NetworkError::Kernel { step: "start the network thread".to_owned(), source })?;
    std::thread::Builder::new()
        .name("network".to_owned())
        .spawn(move || match runtime.block_on(async { Actor::open(config, inbox, news) }) {
            Ok(actor) => {
                if ready.send(Ok(())).is_ok() {
                    runtime.block_on(actor.run());
                }
            }
            Err(error) => drop(ready.send(Err(error))),
        })
        .map_err(|source| NetworkError::Kernel { step: "start the network thread".to_owned(), source })?;
    started.recv().unwrap_or(Err(NetworkError::Stopped))
}

impl Actor {
    fn open(config: NetworkConfig, inbox: mpsc::Receiver<Command>, news: News) -> Result<Self, NetworkError> {
        let tag = config.tag();
        let files = StateFiles::open(&config.exec_root)?;
        let state = files.load()?;
        let mut executor =
            Executor::open(config.spare_namespaces, tag.retired_group()).map_err(kernel("open netlink sockets"))?;
        let choosing = CHOOSING_SUBNET.lock().unwrap_or_else(PoisonError::into_inner);
        let bridge = local_bridge(&config, &state, &mut executor)?;
        let present = link_names(&mut executor)?;
        // Written down first: a daemon that dies here finds its subnet again.
        files.save(&NetworkState { bridge_subnet: Some(bridge.gateway), ..state.clone() })?;
        executor.perform(&bridge_plan(&bridge.name, (bridge.gateway, bridge.beside), bridge.mtu, &present))?;
        drop(choosing);
        let networks =
            state.networks.clone().into_iter().filter(|(_, network)| present.contains(&network.bridge)).collect();
        let endpoints = files.load_endpoints()?;
        let keeps_clients = match config.keep_client_addresses {
            Some(wish) => wish,
            None => executor.can_address_answers().map_err(kernel("try what the kernel can"))?,
        };
        if !keeps_clients {
            tracing::warn!("tasks will not see the addresses of clients of published ports: that needs Linux 5.16");
        }
        let names = Names::start(&config, endpoints.keys().cloned().collect(), &mut executor)?;
        let mesh = MeshForwarding::open(&config, &mut executor)?;
        let links = endpoints.values().flat_map(|placed| &placed.place.interfaces).map(|one| one.link.as_str());
        let mut actor = Self {
            keeps_clients,
            last_number: links.filter_map(|link| tag.endpoint_number(link)).max().unwrap_or_default(),
            tag,
            inbox,
            executor,
            bridge,
            networks,
            locals: Locals::from_state(state.locals),
            endpoints,
            others_port: None,
            guests: BTreeMap::new(),
            lent: BTreeMap::new(),
            files,
            held_ports: HashMap::new(),
            fronts: Fronts::new(news.taken.clone()),
            peers: BTreeMap::new(),
            beside: BTreeMap::new(),
            rules: KnownRules::default(),
            homing: Homing::default(),
            mesh,
            names,
            tunnel: TunnelState::open(&config, news)?,
            workarounds: Workarounds::default(),
            config,
        };
        actor.resume(&present, state.data_path_addr)?;
        Ok(actor)
    }

    /// Takes over the kernel state of an earlier run, which used the data path address `previous`, and adds what is missing.
    fn resume(&mut self, present: &BTreeSet<String>, previous: Option<IpAddr>) -> Result<(), NetworkError> {
        for network in self.networks.clone().values() {
            self.recall_peers(network)?;
        }
        self.update_adopted_links(present)?;
        self.restore_ports();
        self.remove_former_mesh()?;
        self.restore_recall()?;
        self.tell_offloads();
        self.tell_detours()?;
        self.look_for_tunnels()?;
        self.start_rules()?;
        if self.rules.lacks_bridge_table && !self.config.bridges.inter_container {
            let remedy = "isolating containers needs a kernel with NF_TABLES_BRIDGE";
            return Err(NetworkError::Invalid { field: "--icc", value: "false".to_owned(), remedy });
        }
        self.start_forwarding()?;
        self.serve_bridges();
        if previous.is_some_and(|before| before != self.config.data_path_addr) {
            self.renew_tunnels()?;
        }
        let encrypted = self.networks.values().find(|network| network.wish.encrypted && network.tunnel.is_some());
        if let Some(port) = encrypted.map(|network| network.wish.data_path_port)
            && let Err(error) = self.ensure_tunnel(port)
        {
            // It is tried again with the network; the clear ones don't wait for it.
            tracing::warn!(error = &error as &dyn std::error::Error, "the tunnel for encrypted networks is not up");
        }
        Ok(())
    }
}

fn local_bridge(
    config: &NetworkConfig,
    state: &NetworkState,
    executor: &mut Executor,
) -> Result<LocalBridge, NetworkError> {
    let name = config.bridge_name.clone().unwrap_or_else(|| config.tag().local_bridge());
    if name.is_empty() || name.len() > 15 || name.contains(['/', ' ']) {
        return Err(NetworkError::Invalid {
            field: "bridge name",
            value: name,
            remedy: "give 1 to 15 characters without slash or space",
        });
    }
    let gateway = bridge_address(config, executor, &name, state.bridge_subnet)?;
    let underlay = underlay_link(executor, config.data_path_addr)?;
    if underlay.is_none() {
        let address = config.data_path_addr;
        tracing::warn!(%address, "no interface has the data path address; overlay traffic leaves by the route to each host");
    }
    let mtu = underlay_mtu(underlay.as_ref());
    let own = if config.scope == NetworkScope::Swarm { subnet::BRIDGE_IPV6 } else { subnet::LOCAL_BRIDGE_IPV6 };
    let beside = own.ending_as(gateway.address).filter(|_| knows_ipv6());
    Ok(LocalBridge { name, subnet: gateway.network(), gateway, beside, mtu, last: None })
}

/// The link with the data path address; none where the address is another device's that stands before this host.
pub(super) fn underlay_link(executor: &mut Executor, address: IpAddr) -> Result<Option<FoundLink>, NetworkError> {
    executor.routes.link_of_address(address).map_err(kernel("list addresses"))
}

/// Bytes that a packet may have on the underlay.
pub(super) fn underlay_mtu(link: Option<&FoundLink>) -> u32 {
    match link {
        Some(link) if link.name != "lo" => link.mtu,
        // Loopback takes far more than any link that containers speak to.
        _ => UNDERLAY_MTU_USUAL,
    }
}

pub(super) fn link_names(executor: &mut Executor) -> Result<BTreeSet<String>, NetworkError> {
    let links = executor.routes.links().map_err(kernel("list links"))?;
    Ok(links.into_iter().map(|link| link.name).collect())
}

pub(super) fn kernel(step: &'static str) -> impl FnOnce(io::Error) -> NetworkError {
    move |source| NetworkError::Kernel { step: step.to_owned(), source }
}
