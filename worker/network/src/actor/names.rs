//! Names inside of containers' namespaces: virtual addresses, and the way to the resolver.
//!
//! Keeps what is wished; leads it to the kernel by one of two ways, chosen at the start: `programs` (eBPF, where a socket
//! is connected) or `rules` (nftables, a table in every namespace). Invariant: until the virtual addresses were told
//! for the first time, what a former run told the kernel of them goes on serving.

mod programs;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use shoal_proto::model::NetworkId;

use super::DataPath;
use crate::config::Mechanism;
use crate::ebpf::Bell;
use crate::executor::Executor;
use crate::firewall::ResolverPorts;
use crate::netlink::namespace_cookie;
use crate::plan::PlacedNetwork;
use crate::{NetworkError, NetworkKind, NetworkScope, ResolverSockets, VirtualService};

/// Virtual address -> who answers for it, sorted. None: connections are refused.
pub(super) type Vips = BTreeMap<IpAddr, Vec<IpAddr>>;

/// What is wished of names, and the way to the kernel.
#[derive(Debug)]
pub(super) struct Names {
    wished: WishedNames,
    way: Box<dyn Translation>,
    bell: Option<Bell>,
    /// Virtual addresses that have their first tasks, and sockets may wait for them.
    served: Vec<IpAddr>,
}

/// What is wished of names.
#[derive(Debug, Default)]
pub(super) struct WishedNames {
    vips: BTreeMap<NetworkId, Vips>,
    /// They were told since the start.
    vips_known: bool,
    spaces: BTreeMap<String, NamedSpace>,
    /// Containers of a former run that were not seen to since.
    inherited: BTreeSet<String>,
}

/// A container's namespace.
#[derive(Debug, Clone)]
pub(super) struct NamedSpace {
    namespace: PathBuf,
    /// What the kernel calls it; none before Linux 5.14.
    cookie: Option<u64>,
    networks: Vec<NetworkId>,
    resolver: ResolverPorts,
    /// A former run made it.
    inherited: bool,
}

/// A way to translate virtual addresses.
pub(super) trait Translation: fmt::Debug + Send {
    /// Leads virtual addresses to tasks in all namespaces. All are tried, whatever comes of one.
    fn set_vips(&mut self, names: &WishedNames, executor: &mut Executor) -> Result<(), NetworkError>;
    /// Makes one namespace as wished: its resolver, its virtual addresses.
    fn open_space(&mut self, container: &str, names: &WishedNames, executor: &mut Executor)
    -> Result<(), NetworkError>;
    /// Forgets a namespace that goes.
    fn close_space(&mut self, container: &str, space: Option<&NamedSpace>, executor: &mut Executor);
    /// Forgets all namespaces but these: none other of this daemon stands.
    fn keep_spaces(&mut self, cookies: &BTreeSet<u64>);
    /// Answers ping where no rule or program in the namespace does, on the bridges of all networks there are.
    fn serve_bridges(&mut self, networks: &[&PlacedNetwork], executor: &mut Executor);
    /// Reads all of it back, and tells anew what differs. Says what differed.
    fn verify(&mut self, names: &WishedNames, executor: &mut Executor) -> Result<Vec<String>, NetworkError>;
    /// What the kernel shows, for each container.
    fn shown(&mut self, names: &WishedNames, executor: &mut Executor) -> Result<BTreeMap<String, Vips>, NetworkError>;
    /// What rings when a namespace needs more than it was given: virtual addresses are to be led anew then.
    fn bell(&self) -> Result<Option<Bell>, NetworkError>;
    /// Leaves nothing in the kernel but what goes with namespaces and bridges.
    fn remove(&mut self) -> Result<(), NetworkError>;
}

impl Names {
    /// Chooses the way. `inherited` are the containers of a former run.
    pub(super) fn start(
        scope: NetworkScope,
        mechanism: Mechanism,
        directory: &Path,
        inherited: BTreeSet<String>,
        executor: &mut Executor,
    ) -> Result<Self, NetworkError> {
        let rules = || Box::new(rules::RulesWay::new(directory.to_owned(), scope));
        let way: Box<dyn Translation> = match mechanism {
            Mechanism::Nftables => rules(),
            Mechanism::Ebpf => Box::new(programs::ProgramsWay::open(directory, executor)?),
            Mechanism::Auto => match programs::ProgramsWay::open(directory, executor) {
                Ok(way) => Box::new(way),
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::info!(error, "virtual addresses are translated by nftables: eBPF can't do it here");
                    rules()
                }
            },
        };
        let wished = WishedNames { inherited, ..WishedNames::default() };
        Ok(Self { wished, bell: way.bell()?, way, served: Vec::new() })
    }

    /// Returns when a namespace needs more than it was given. May be cancelled.
    pub(super) async fn needed(&mut self) -> std::io::Result<()> {
        match self.bell.as_mut().filter(|_| self.wished.vips_known) {
            Some(bell) => bell.rung().await,
            None => std::future::pending().await,
        }
    }
}

impl DataPath<'_> {
    /// Sets who answers for virtual addresses, in every namespace.
    pub(super) fn set_names(&mut self, services: &[VirtualService]) -> Result<(), NetworkError> {
        let mut vips: BTreeMap<NetworkId, Vips> = BTreeMap::new();
        for service in services {
            // What is of another family can't be reached by that address.
            let is_alike = |task: &IpAddr| task.is_ipv4() == service.address.is_ipv4();
            let tasks: BTreeSet<IpAddr> = service.tasks.iter().copied().filter(is_alike).collect();
            vips.entry(service.network).or_default().insert(service.address, tasks.into_iter().collect());
        }
        let former = std::mem::replace(&mut self.names.wished.vips, vips);
        self.names.wished.vips_known = true;
        // After a restart those that waited are not known: all are looked for.
        let first = newly_served(&former, &self.names.wished.vips);
        self.names.served.extend(first);
        self.names.way.set_vips(&self.names.wished, self.executor)?;
        if self.scope == NetworkScope::Local {
            // Standalone containers always use nftables, so none of their sockets waits for a backend.
            self.names.served.clear();
        } else if !self.names.served.is_empty() {
            let namespaces = self.endpoints().map(|placed| placed.place.namespace.clone()).collect();
            self.executor.lead_waiting(std::mem::take(&mut self.names.served), namespaces);
        }
        Ok(())
    }

    /// Gives namespaces what they have come to need. The next comparison makes up for a failure.
    pub(super) fn serve_needs(&mut self) {
        if let Err(error) = self.names.way.set_vips(&self.names.wished, self.executor) {
            tracing::warn!(error = &error as &dyn std::error::Error, "virtual addresses are not led for SCTP yet");
        }
    }

    /// Opens the sockets of a container's resolver and leads port 53 there. Called again, it opens others.
    pub(super) fn open_resolver(&mut self, container: &str) -> Result<ResolverSockets, NetworkError> {
        let unknown = || NetworkError::UnknownEndpoint(container.to_owned());
        let place = &self.all_endpoints.get(container).ok_or_else(unknown)?.place;
        let failed = |source| NetworkError::Kernel { step: format!("open the resolver of {container}"), source };
        let sockets = ResolverSockets::open(&place.namespace).map_err(failed)?;
        let networks = place.interfaces.iter().filter_map(|interface| interface.network.id());
        let space = NamedSpace {
            namespace: place.namespace.clone(),
            cookie: sockets.cookie,
            networks: networks.collect(),
            resolver: sockets.ports,
            inherited: self.names.wished.inherited.remove(container),
        };
        self.names.wished.spaces.insert(container.to_owned(), space);
        self.names.way.open_space(container, &self.names.wished, self.executor)?;
        Ok(sockets)
    }

    /// Forgets a container whose namespace goes.
    pub(super) fn forget_names(&mut self, container: &str) {
        self.names.wished.inherited.remove(container);
        let space = self.names.wished.spaces.remove(container);
        self.names.way.close_space(container, space.as_ref(), self.executor);
    }

    /// After a restart: forgets all namespaces that are no standing endpoint's.
    pub(super) fn sweep_names(&mut self) {
        let namespaces = self.endpoints().map(|placed| &placed.place.namespace);
        let cookies: Result<BTreeSet<u64>, _> = namespaces.map(|namespace| namespace_cookie(namespace)).collect();
        match cookies {
            Ok(cookies) => self.names.way.keep_spaces(&cookies),
            Err(error) => tracing::debug!(%error, "namespaces that are gone stay among those with names"),
        }
    }

    /// Has ping answered on the bridges of the networks that there are now.
    pub(super) fn serve_bridges(&mut self) {
        let overlays: Vec<&PlacedNetwork> =
            self.networks.values().filter(|network| network.wish.kind == NetworkKind::Overlay).collect();
        self.names.way.serve_bridges(&overlays, self.executor);
    }

    /// What the kernel shows of virtual addresses, for each container with a resolver.
    pub(super) fn shown_vips(&mut self) -> Result<BTreeMap<String, Vips>, NetworkError> {
        self.names.way.shown(&self.names.wished, self.executor)
    }

    /// Reads back where virtual addresses lead, and tells anew what differs. Says what differed.
    pub(super) fn verify_names(&mut self) -> Result<Vec<String>, NetworkError> {
        if !self.names.wished.vips_known {
            return Ok(Vec::new());
        }
        self.names.way.verify(&self.names.wished, self.executor)
    }

    /// Removes the way to translate, when nothing of this daemon is to stay.
    pub(super) fn remove_names(&mut self) -> Result<(), NetworkError> {
        self.names.way.remove()
    }

    /// The addresses that virtual ones lead to.
    pub(super) fn addresses_named(&self) -> impl Iterator<Item = IpAddr> {
        self.names.wished.vips.values().flat_map(BTreeMap::values).flatten().copied()
    }
}

impl WishedNames {
    /// The virtual addresses that a namespace should reach.
    fn vips_of(&self, space: &NamedSpace) -> Vips {
        let networks = space.networks.iter().filter_map(|network| self.vips.get(network));
        networks.flatten().map(|(vip, tasks)| (*vip, tasks.clone())).collect()
    }
}

/// Virtual addresses that lead to tasks now, and to none before.
fn newly_served(former: &BTreeMap<NetworkId, Vips>, now: &BTreeMap<NetworkId, Vips>) -> Vec<IpAddr> {
    let had_tasks = |network, vip| {
        let tasks = former.get(network).and_then(|vips| vips.get(vip));
        tasks.is_some_and(|tasks| !tasks.is_empty())
    };
    let served = now.iter().flat_map(|(network, vips)| vips.iter().map(move |(vip, tasks)| (network, vip, tasks)));
    let first = served.filter(|(network, vip, tasks)| !tasks.is_empty() && !had_tasks(network, vip));
    first.map(|(_, vip, _)| *vip).collect()
}
