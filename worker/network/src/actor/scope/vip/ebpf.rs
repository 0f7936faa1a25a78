//! Translates virtual IPs with eBPF, using one set of maps for all namespaces.
//!
//! Each namespace needs one map entry and no further work when virtual IPs change. The map contents are read from the
//! kernel at startup and after every failure. `crate::ebpf` defines the map layouts and the update order.
//!
//! No eBPF hook sees SCTP connects, so a namespace also gets nftables rules once an SCTP socket is opened in it. The
//! first INIT may be sent before the rules exist; it is then retransmitted (RFC 9260, section 5.1).
//!
//! A *cookie* is the kernel's unique number for a network namespace. A *stale table* is one that a previous run, which
//! used nftables, left in a namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use shoal_proto::model::NetworkId;

use super::nftables::NftablesTranslator;
use super::{ContainerNetns, DesiredVips, VipTranslator, Vips};
use crate::actor::differences::{Trigger, compare};
use crate::ebpf::{
    EbpfError, NetnsEntry, NetworkNumber, Notifier, TableChange, TablePlan, VipBackends, VipPrograms, VipTables,
    remove_programs,
};
use crate::executor::Executor;
use crate::firewall::vip_table;
use crate::plan::OverlayRecord;
use crate::{MacAddress, NetworkError, NetworkScope};

/// The eBPF programs and the contents of their maps.
#[derive(Debug)]
pub(super) struct EbpfTranslator {
    exec_root: PathBuf,
    programs: VipPrograms,
    /// `None` if an update failed part-way and the contents are unknown.
    applied: Option<VipTables>,
    /// Whether programs from a previous build may still be attached as well.
    previous_build_attached: bool,
    /// Containers whose namespaces still have a previous run's nftables table.
    stale_tables: BTreeSet<String>,
    /// Used for namespaces with SCTP sockets.
    nftables: NftablesTranslator,
    /// The bridges that answer pings, by interface index.
    ping_responders: BTreeMap<u32, (MacAddress, NetworkId)>,
}

impl EbpfTranslator {
    pub(super) fn open(exec_root: &Path, executor: &mut Executor) -> Result<Self, NetworkError> {
        let programs = VipPrograms::open(exec_root).map_err(failed("load the eBPF programs for virtual IPs"))?;
        let applied = programs.vips().map_err(failed("read the virtual IP maps"))?;
        executor.register_udp_flows(programs.flows().map_err(failed("open the UDP flow map"))?);
        Ok(Self {
            exec_root: exec_root.to_owned(),
            programs,
            applied: Some(applied),
            previous_build_attached: true,
            stale_tables: BTreeSet::new(),
            nftables: NftablesTranslator::new(exec_root.to_owned(), NetworkScope::Swarm),
            ping_responders: BTreeMap::new(),
        })
    }

    /// Updates the maps to `backends`. A failure leaves `applied` unset, so the next call rereads the maps.
    fn apply(&mut self, backends: &VipBackends) -> Result<(), EbpfError> {
        let applied = match self.applied.take() {
            Some(applied) => applied,
            None => self.programs.vips()?,
        };
        let (changes, updated) = applied.difference(backends);
        self.programs.perform(&changes.into())?;
        self.applied = Some(updated);
        Ok(())
    }

    /// Updates the nftables tables of namespaces that use SCTP.
    fn update_sctp_rules(&mut self, desired: &DesiredVips, executor: &mut Executor) -> Result<(), NetworkError> {
        let sctp_cookies = self
            .programs
            .sctp_namespaces()
            .map_err(failed("list the namespaces that use SCTP"))?;
        let mut sctp_users = Vec::new();
        for (container, netns) in &desired.namespaces {
            if netns.cookie.is_some_and(|cookie| sctp_cookies.contains(&cookie)) {
                self.stale_tables.remove(container);
                sctp_users.push((container.as_str(), netns));
            }
        }
        self.nftables.update(&sctp_users, desired, executor)
    }

    /// Removes the virtual IPs from a previous run's tables. The tables stay, so that established connections keep
    /// working.
    fn clear_stale_tables(&mut self, desired: &DesiredVips, executor: &mut Executor) -> Result<(), NetworkError> {
        while let Some(container) = self.stale_tables.first().cloned() {
            if let Some(netns) = desired.namespaces.get(&container) {
                // Keep one NAT rule; without any, the kernel stops tracking connections in this namespace.
                let empty = vip_table(netns.resolver, &Vips::new());
                if let Err(failure) = executor.commit_inside(&container, &netns.namespace, &empty) {
                    return Err(NetworkError::Kernel {
                        step: format!("clear the virtual IP table of {container}"),
                        source: failure.error,
                    });
                }
                executor.close_inside(&container);
            }
            self.stale_tables.remove(&container);
        }
        Ok(())
    }

    /// Attaches the program that answers pings to a network's bridge, unless it is attached already. Returns the
    /// bridge's interface index, or `None` if the bridge does not exist.
    fn attach_ping_responder(
        &mut self,
        network: &OverlayRecord,
        executor: &mut Executor,
    ) -> Result<Option<u32>, NetworkError> {
        let step = || format!("attach the virtual IP ping responder to {}", network.bridge);
        let found = executor.routes.find_link(&network.bridge);
        let found = found.map_err(|source| NetworkError::Kernel { step: step(), source })?;
        let Some(link) = found else { return Ok(None) };
        let mac = network.host_mac();
        if self.ping_responders.get(&link.index) != Some(&(mac, network.spec.id)) {
            let number = NetworkNumber::from_id(network.spec.id);
            let attached = self.programs.attach_responder(&link.name, link.index, mac, number);
            attached.map_err(|error| NetworkError::Kernel {
                step: step(),
                source: io::Error::other(error),
            })?;
            self.ping_responders.insert(link.index, (mac, network.spec.id));
        }
        Ok(Some(link.index))
    }
}

impl VipTranslator for EbpfTranslator {
    fn set_vips(&mut self, desired: &DesiredVips, executor: &mut Executor) -> Result<(), NetworkError> {
        self.apply(&backend_map(desired))
            .map_err(failed("update the virtual IP backends"))?;
        self.update_sctp_rules(desired, executor)?;
        self.clear_stale_tables(desired, executor)?;
        if self.previous_build_attached {
            self.programs
                .remove_previous_builds()
                .map_err(failed("remove the eBPF programs of a previous build"))?;
            self.previous_build_attached = false;
        }
        Ok(())
    }

    fn add_namespace(
        &mut self,
        container: &str,
        desired: &DesiredVips,
        executor: &mut Executor,
    ) -> Result<(), NetworkError> {
        let Some(netns) = desired.namespaces.get(container) else {
            return Ok(());
        };
        let step = || format!("register the namespace of {container}");
        let Some(cookie) = netns.cookie else {
            return Err(NetworkError::Kernel {
                step: step(),
                source: io::ErrorKind::Unsupported.into(),
            });
        };
        let plan = TablePlan {
            changes: vec![TableChange::Namespace {
                cookie,
                entry: netns_entry(netns),
            }],
        };
        self.programs.perform(&plan).map_err(|error| NetworkError::Kernel {
            step: step(),
            source: io::Error::other(error),
        })?;
        // A namespace from a previous run may have a stale table.
        if netns.inherited {
            let has_table = executor
                .has_vip_table(container, &netns.namespace)
                .map_err(|source| NetworkError::Kernel { step: step(), source })?;
            if has_table {
                self.stale_tables.insert(container.to_owned());
            } else {
                executor.close_inside(container);
            }
        }
        if desired.vips_known {
            self.update_sctp_rules(desired, executor)?;
            self.clear_stale_tables(desired, executor)?;
        }
        Ok(())
    }

    fn remove_namespace(&mut self, container: &str, netns: Option<&ContainerNetns>, executor: &mut Executor) {
        self.stale_tables.remove(container);
        self.nftables.remove_namespace(container, netns, executor);
        let Some(cookie) = netns.and_then(|netns| netns.cookie) else {
            return;
        };
        let plan = TablePlan {
            changes: vec![TableChange::NamespaceRemoved { cookie }],
        };
        if let Err(error) = self.programs.perform(&plan) {
            // This is harmless: namespace cookies are never reused.
            tracing::warn!(
                container,
                error = &error as &dyn std::error::Error,
                "failed to remove a deleted namespace from the eBPF map"
            );
        }
    }

    fn retain_namespaces(&mut self, cookies: &BTreeSet<u64>) {
        let pruned = self.programs.namespaces().and_then(|known| {
            let stale = known.into_keys().filter(|cookie| !cookies.contains(cookie));
            let changes = stale.map(|cookie| TableChange::NamespaceRemoved { cookie }).collect();
            self.programs.perform(&TablePlan { changes })
        });
        if let Err(error) = pruned {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to remove deleted namespaces from the eBPF map"
            );
        }
    }

    fn update_ping_responders(&mut self, networks: &[&OverlayRecord], executor: &mut Executor) {
        let mut indices = BTreeSet::new();
        for network in networks {
            match self.attach_ping_responder(network, executor) {
                Ok(Some(index)) => {
                    indices.insert(index);
                }
                Ok(None) => {}
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(
                        bridge = network.bridge,
                        error,
                        "virtual IPs on this network will not answer ping"
                    );
                }
            }
        }
        self.ping_responders.retain(|index, _| indices.contains(index));
        if let Err(error) = self.programs.retain_bridges(&indices) {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to remove deleted bridges from the ping responder map"
            );
        }
    }

    fn verify(
        &mut self,
        desired: &DesiredVips,
        executor: &mut Executor,
        trigger: Trigger,
    ) -> Result<Vec<String>, NetworkError> {
        let read_failed = || failed("read the virtual IP maps");
        let found = self.programs.vips().map_err(read_failed())?;
        let actual = found.sets();
        let backends = backend_map(desired);
        let mut differences = Vec::new();
        if actual != backends {
            let describe_vip = |vip: &IpAddr| format!("virtual address {vip}");
            differences.extend(compare(
                &tasks_by_vip(&backends),
                &tasks_by_vip(&actual),
                describe_vip,
                IpAddr::to_string,
            ));
            self.applied = Some(found);
            self.apply(&backends)
                .map_err(failed("update the virtual IP backends"))?;
        }
        let registered = self.programs.namespaces().map_err(read_failed())?;
        let mut missing = TablePlan::default();
        for (container, netns) in &desired.namespaces {
            let Some(cookie) = netns.cookie else { continue };
            let entry = netns_entry(netns);
            if registered.get(&cookie) != Some(&entry) {
                differences.push(format!(
                    "container {container}: its namespace entry in the eBPF map was missing or wrong"
                ));
                missing.changes.push(TableChange::Namespace { cookie, entry });
            }
        }
        self.programs.perform(&missing).map_err(failed("register namespaces"))?;
        self.update_sctp_rules(desired, executor)?;
        differences.extend(self.nftables.verify(desired, executor, trigger)?);
        Ok(differences)
    }

    fn read_back(&mut self, desired: &DesiredVips, _: &mut Executor) -> Result<BTreeMap<String, Vips>, NetworkError> {
        let read_failed = || failed("read the virtual IP maps");
        let backends = self.programs.vips().map_err(read_failed())?.sets();
        let entries = self.programs.namespaces().map_err(read_failed())?;
        let mut by_container = BTreeMap::new();
        for (container, netns) in &desired.namespaces {
            let registered = netns.cookie.and_then(|cookie| entries.get(&cookie));
            let mut reachable = Vips::new();
            for (vip, (network, tasks)) in &backends {
                if registered.is_some_and(|entry| entry.networks.contains(network)) {
                    reachable.insert(*vip, tasks.clone());
                }
            }
            by_container.insert(container.clone(), reachable);
        }
        Ok(by_container)
    }

    fn notifier(&self) -> Result<Option<Notifier>, NetworkError> {
        self.programs
            .sctp_notifier()
            .map(Some)
            .map_err(failed("subscribe to SCTP socket notifications"))
    }

    fn remove(&mut self) -> Result<(), NetworkError> {
        remove_programs(&self.exec_root).map_err(failed("remove the eBPF programs for virtual IPs"))
    }
}

/// Converts the desired virtual IPs to their map representation.
fn backend_map(desired: &DesiredVips) -> VipBackends {
    let mut backends = VipBackends::new();
    for (network, vips) in &desired.vips {
        let number = NetworkNumber::from_id(*network);
        for (vip, tasks) in vips {
            backends.insert(*vip, (number, tasks.clone()));
        }
    }
    backends
}

/// Returns each virtual IP's tasks, without its network.
fn tasks_by_vip(backends: &VipBackends) -> Vips {
    backends.iter().map(|(vip, (_, tasks))| (*vip, tasks.clone())).collect()
}

/// Returns a namespace's map entry: its resolver and the networks it may reach.
fn netns_entry(netns: &ContainerNetns) -> NetnsEntry {
    NetnsEntry {
        resolver: Some(netns.resolver),
        networks: netns.networks.iter().copied().map(NetworkNumber::from_id).collect(),
    }
}

fn failed(step: &'static str) -> impl FnOnce(EbpfError) -> NetworkError {
    move |error| NetworkError::Kernel {
        step: step.to_owned(),
        source: io::Error::other(error),
    }
}
