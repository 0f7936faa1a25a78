//! Sets up virtual IP load balancing and DNS redirection inside container namespaces.
//!
//! Holds the desired state and applies it through one of two *translators*, chosen at startup: `ebpf` (translates when
//! a socket connects) or `nftables` (one table per namespace). A *backend* is a task behind a virtual IP. Invariant:
//! the previous run's translations keep working until the virtual IPs are set for the first time.

mod ebpf;
mod nftables;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_proto::model::NetworkId;

use super::DataPath;
use crate::actor::differences::Trigger;
use crate::config::Mechanism;
use crate::ebpf::Notifier;
use crate::executor::Executor;
use crate::firewall::{ResolverPorts, Vips};
use crate::netlink::namespace_cookie;
use crate::plan::OverlayRecord;
use crate::{NetworkError, NetworkKind, NetworkScope, ResolverSockets, VirtualService};

/// The desired virtual IP state and the translator that applies it.
#[derive(Debug)]
pub(super) struct VipState {
    desired: DesiredVips,
    translator: Box<dyn VipTranslator>,
    notifier: Option<Notifier>,
    /// Virtual IPs that just gained their first backends. With eBPF, a UDP socket that connected to one of them earlier
    /// was not translated, and must be reconnected.
    newly_backed: Vec<IpAddr>,
}

/// The desired virtual IPs and the namespaces that use them.
#[derive(Debug, Default)]
pub(super) struct DesiredVips {
    vips: BTreeMap<NetworkId, Vips>,
    /// Whether `vips` has been set since startup.
    vips_known: bool,
    namespaces: BTreeMap<String, ContainerNetns>,
    /// Containers from a previous run whose resolver has not been reopened yet.
    inherited: BTreeSet<String>,
}

/// A container's namespace.
#[derive(Debug, Clone)]
pub(super) struct ContainerNetns {
    namespace: PathBuf,
    /// The kernel's network namespace cookie. `None` before Linux 5.14.
    cookie: Option<u64>,
    networks: Vec<NetworkId>,
    resolver: ResolverPorts,
    /// Whether a previous run created the namespace.
    inherited: bool,
}

/// A mechanism that translates virtual IPs.
pub(super) trait VipTranslator: fmt::Debug + Send {
    /// Applies the virtual IPs to all namespaces. A failure in one does not stop the others.
    fn set_vips(&mut self, desired: &DesiredVips, executor: &mut Executor) -> Result<(), NetworkError>;
    /// Sets up DNS redirection and virtual IPs for one namespace.
    fn add_namespace(
        &mut self,
        container: &str,
        desired: &DesiredVips,
        executor: &mut Executor,
    ) -> Result<(), NetworkError>;
    /// Forgets a namespace that is being removed.
    fn remove_namespace(&mut self, container: &str, netns: Option<&ContainerNetns>, executor: &mut Executor);
    /// Forgets every namespace whose cookie is not in `cookies`, which lists all of this daemon's existing namespaces.
    fn retain_namespaces(&mut self, cookies: &BTreeSet<u64>);
    /// Makes the bridges of `networks` answer pings to virtual IPs. Only eBPF needs this, because nftables translates
    /// pings like any other packet.
    fn update_ping_responders(&mut self, networks: &[&OverlayRecord], executor: &mut Executor);
    /// Reads the kernel state back and repairs it. Returns the differences found.
    fn verify(
        &mut self,
        desired: &DesiredVips,
        executor: &mut Executor,
        trigger: Trigger,
    ) -> Result<Vec<String>, NetworkError>;
    /// Returns the virtual IPs programmed in the kernel, by container.
    fn read_back(
        &mut self,
        desired: &DesiredVips,
        executor: &mut Executor,
    ) -> Result<BTreeMap<String, Vips>, NetworkError>;
    /// Returns a notifier that fires when a namespace starts to use SCTP, or `None` if the translator handles SCTP
    /// anyway. After a notification, the caller must reapply the virtual IPs.
    fn notifier(&self) -> Result<Option<Notifier>, NetworkError>;
    /// Removes all kernel state that is not deleted along with the namespaces and bridges.
    fn remove(&mut self) -> Result<(), NetworkError>;
}

impl VipState {
    /// Chooses the translator. `inherited` lists the containers from a previous run.
    pub(super) fn start(
        scope: NetworkScope,
        mechanism: Mechanism,
        directory: &Path,
        inherited: BTreeSet<String>,
        executor: &mut Executor,
    ) -> Result<Self, NetworkError> {
        let with_nftables = || Box::new(nftables::NftablesTranslator::new(directory.to_owned(), scope));
        let translator: Box<dyn VipTranslator> = match mechanism {
            Mechanism::Nftables => with_nftables(),
            Mechanism::Ebpf => Box::new(ebpf::EbpfTranslator::open(directory, executor)?),
            Mechanism::Auto => match ebpf::EbpfTranslator::open(directory, executor) {
                Ok(translator) => Box::new(translator),
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::info!(error, "eBPF is unavailable; translating virtual IPs with nftables");
                    with_nftables()
                }
            },
        };
        let desired = DesiredVips {
            inherited,
            ..DesiredVips::default()
        };
        Ok(Self {
            desired,
            notifier: translator.notifier()?,
            translator,
            newly_backed: Vec::new(),
        })
    }

    /// Waits until a namespace needs additional rules. Cancel safe.
    pub(super) async fn update_needed(&mut self) -> std::io::Result<()> {
        match &mut self.notifier {
            Some(notifier) if self.desired.vips_known => notifier.notified().await,
            _ => std::future::pending().await,
        }
    }
}

impl DataPath<'_> {
    /// Sets the backends of all virtual IPs in every namespace.
    pub(in crate::actor) fn set_virtual_services(&mut self, services: &[VirtualService]) -> Result<(), NetworkError> {
        let mut vips: BTreeMap<NetworkId, Vips> = BTreeMap::new();
        for service in services {
            // A backend in the other IP family is not reachable through this address.
            let is_same_family = |task: &IpAddr| task.is_ipv4() == service.address.is_ipv4();
            let tasks: BTreeSet<IpAddr> = service.tasks.iter().copied().filter(is_same_family).collect();
            vips.entry(service.network)
                .or_default()
                .insert(service.address, tasks.into_iter().collect());
        }
        let previous = std::mem::replace(&mut self.vip_state.desired.vips, vips);
        self.vip_state.desired.vips_known = true;
        // After a restart the previous state is unknown, so every virtual IP counts as newly backed.
        let newly_backed = newly_backed_vips(&previous, &self.vip_state.desired.vips);
        self.vip_state.newly_backed.extend(newly_backed);
        self.vip_state
            .translator
            .set_vips(&self.vip_state.desired, self.executor)?;
        if self.scope == NetworkScope::Local {
            // Standalone containers always use nftables, so none of their sockets waits for a backend.
            self.vip_state.newly_backed.clear();
        } else if !self.vip_state.newly_backed.is_empty() {
            let namespaces = self.endpoints().map(|record| record.layout.namespace.clone()).collect();
            self.executor
                .reconnect_waiting(std::mem::take(&mut self.vip_state.newly_backed), namespaces);
        }
        Ok(())
    }

    /// Reapplies the virtual IPs after a notification. If this fails, the next verification retries.
    pub(in crate::actor) fn reapply_vips(&mut self) {
        if let Err(error) = self
            .vip_state
            .translator
            .set_vips(&self.vip_state.desired, self.executor)
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to set up virtual IPs for SCTP; will retry"
            );
        }
    }

    /// Redirects port 53 to a container's DNS sockets, which are opened on first use.
    pub(in crate::actor) fn open_resolver(&mut self, container: &str) -> Result<Arc<ResolverSockets>, NetworkError> {
        let layout = &self.all_endpoints.require(container)?.layout;
        let failed = |source| NetworkError::Kernel {
            step: format!("open the resolver of {container}"),
            source,
        };
        let sockets = self
            .config
            .dns_sockets
            .open(container, &layout.namespace)
            .map_err(failed)?;
        let networks = layout.interfaces.iter().filter_map(|interface| interface.network.id());
        let netns = ContainerNetns {
            namespace: layout.namespace.clone(),
            cookie: sockets.cookie,
            networks: networks.collect(),
            resolver: sockets.ports,
            inherited: self.vip_state.desired.inherited.remove(container),
        };
        self.vip_state.desired.namespaces.insert(container.to_owned(), netns);
        self.vip_state
            .translator
            .add_namespace(container, &self.vip_state.desired, self.executor)?;
        Ok(sockets)
    }

    /// Forgets a container whose namespace is being removed.
    pub(in crate::actor) fn forget_vip_namespace(&mut self, container: &str) {
        self.vip_state.desired.inherited.remove(container);
        let netns = self.vip_state.desired.namespaces.remove(container);
        self.vip_state
            .translator
            .remove_namespace(container, netns.as_ref(), self.executor);
    }

    /// After a restart, forgets the namespaces that belong to no existing endpoint.
    pub(in crate::actor) fn prune_vip_namespaces(&mut self) {
        let namespaces = self.endpoints().map(|record| &record.layout.namespace);
        let cookies: Result<BTreeSet<u64>, _> = namespaces.map(|namespace| namespace_cookie(namespace)).collect();
        match cookies {
            Ok(cookies) => self.vip_state.translator.retain_namespaces(&cookies),
            Err(error) => tracing::debug!(%error, "failed to prune deleted namespaces from the virtual IP state"),
        }
    }

    /// Sets up ping replies for virtual IPs on the current overlay bridges.
    pub(in crate::actor) fn update_ping_responders(&mut self) {
        let overlays: Vec<&OverlayRecord> = self
            .networks
            .values()
            .filter(|network| network.spec.kind == NetworkKind::Overlay)
            .collect();
        self.vip_state
            .translator
            .update_ping_responders(&overlays, self.executor);
    }

    /// Returns the virtual IPs programmed in the kernel for each container that has a resolver.
    pub(in crate::actor) fn programmed_vips(&mut self) -> Result<BTreeMap<String, Vips>, NetworkError> {
        self.vip_state
            .translator
            .read_back(&self.vip_state.desired, self.executor)
    }

    /// Verifies and repairs the virtual IP translations. Returns the differences found.
    pub(in crate::actor) fn verify_vips(&mut self, trigger: Trigger) -> Result<Vec<String>, NetworkError> {
        if !self.vip_state.desired.vips_known {
            return Ok(Vec::new());
        }
        self.vip_state
            .translator
            .verify(&self.vip_state.desired, self.executor, trigger)
    }

    /// Removes the translator during teardown.
    pub(in crate::actor) fn remove_vips(&mut self) -> Result<(), NetworkError> {
        self.vip_state.translator.remove()
    }

    /// Returns the backend addresses of all virtual IPs.
    pub(super) fn vip_backends(&self) -> impl Iterator<Item = IpAddr> {
        self.vip_state
            .desired
            .vips
            .values()
            .flat_map(BTreeMap::values)
            .flatten()
            .copied()
    }
}

impl DesiredVips {
    /// Returns the virtual IPs that a namespace should be able to reach.
    fn vips_of(&self, netns: &ContainerNetns) -> Vips {
        let networks = netns.networks.iter().filter_map(|network| self.vips.get(network));
        networks.flatten().map(|(vip, tasks)| (*vip, tasks.clone())).collect()
    }
}

/// Returns the virtual IPs that have backends now but had none before.
fn newly_backed_vips(previous: &BTreeMap<NetworkId, Vips>, now: &BTreeMap<NetworkId, Vips>) -> Vec<IpAddr> {
    let mut newly_backed = Vec::new();
    for (network, vips) in now {
        for (vip, tasks) in vips {
            let previous_tasks = previous.get(network).and_then(|vips| vips.get(vip));
            if !tasks.is_empty() && previous_tasks.is_none_or(Vec::is_empty) {
                newly_backed.push(*vip);
            }
        }
    }
    newly_backed
}
