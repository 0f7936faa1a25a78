//! Translates virtual IPs with nftables, using one table in each namespace.
//!
//! Tables are updated incrementally. A table is rebuilt if an update is rejected or its contents are unknown.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use super::{ContainerNetns, DesiredVips, VipTranslator, Vips};
use crate::actor::differences::{Trigger, compare};
use crate::ebpf::{EbpfError, Notifier, remove_programs, remove_vip_programs};
use crate::executor::Executor;
use crate::firewall::{ResolverPorts, Transaction, redirect_dns, vip_changes, vip_table};
use crate::plan::OverlayRecord;
use crate::{NetworkError, NetworkScope};

/// The rules applied to each namespace.
#[derive(Debug)]
pub(super) struct NftablesTranslator {
    exec_root: PathBuf,
    /// The tables in the kernel, by container. If a container has no entry, its table is unknown.
    applied: HashMap<String, AppliedTable>,
    /// Whether a previous run may have left eBPF programs attached.
    stale_programs: bool,
}

/// What this run has written to one namespace's table.
#[derive(Debug)]
struct AppliedTable {
    resolver: ResolverPorts,
    vips: Arc<Vips>,
    /// The ruleset generation that the namespace has if no other process has changed its rules. Every transaction
    /// increments the generation by one.
    generation: Option<u32>,
}

/// A change to the virtual IPs `new`. Namespaces on the same networks need the same transactions, so `steps` caches
/// those that lead from `old` to `new`.
struct VipUpdate {
    old: Arc<Vips>,
    new: Arc<Vips>,
    steps: Vec<Transaction>,
}

impl VipUpdate {
    fn to(vips: Vips) -> Self {
        let new = Arc::new(vips);
        Self {
            old: Arc::clone(&new),
            new,
            steps: Vec::new(),
        }
    }

    /// Returns the transactions that turn a table with the virtual IPs `old` into one with the new ones.
    fn steps_from(&mut self, old: Arc<Vips>) -> &[Transaction] {
        if self.old != old {
            self.steps = vip_changes(&old, &self.new);
        }
        // Keep this `Arc` even if the contents are equal. The next namespace probably shares it, and equal pointers
        // compare at once.
        self.old = old;
        &self.steps
    }
}

impl NftablesTranslator {
    pub(super) fn new(exec_root: PathBuf, scope: NetworkScope) -> Self {
        // The local scope never had eBPF programs for virtual IPs.
        let stale_programs = scope == NetworkScope::Swarm;
        Self {
            exec_root,
            applied: HashMap::new(),
            stale_programs,
        }
    }

    /// Brings these containers' tables to the desired state. A failure in one does not stop the others.
    pub(super) fn update(
        &mut self,
        namespaces: &[(&str, &ContainerNetns)],
        desired: &DesiredVips,
        executor: &mut Executor,
    ) -> Result<(), NetworkError> {
        let mut updates = HashMap::new();
        let mut outcome = Ok(());
        for &(container, netns) in namespaces {
            let update = updates
                .entry(&netns.networks)
                .or_insert_with(|| VipUpdate::to(desired.vips_of(netns)));
            let updated = self.update_table(container, netns, update, executor);
            let step = || format!("create the virtual IP table of {container}");
            // Only the first failure is returned.
            if outcome.is_ok() {
                outcome = updated.map_err(|source| NetworkError::Kernel { step: step(), source });
            }
        }
        outcome
    }

    /// Updates one table incrementally if its contents are known, and otherwise rebuilds it.
    fn update_table(
        &mut self,
        container: &str,
        netns: &ContainerNetns,
        update: &mut VipUpdate,
        executor: &mut Executor,
    ) -> std::io::Result<()> {
        let vips = Arc::clone(&update.new);
        // Until the update succeeds, the table's contents are unknown.
        let applied = self.applied.remove(container);
        if let Some(applied) = applied
            && applied.resolver == netns.resolver
        {
            let steps = update.steps_from(applied.vips);
            let committed = steps
                .iter()
                .try_for_each(|step| executor.commit_inside(container, &netns.namespace, step));
            if committed.is_ok() {
                let generation = applied.generation.map(|known| known.wrapping_add(steps.len() as u32));
                self.applied.insert(
                    container.to_owned(),
                    AppliedTable {
                        vips,
                        generation,
                        ..applied
                    },
                );
                return Ok(());
            }
            tracing::warn!(container, "the virtual IP table was modified externally; rebuilding it");
        }
        // The commit below increments the generation.
        let generation = executor
            .generation_inside(container, &netns.namespace)?
            .map(|known| known.wrapping_add(1));
        let table = vip_table(netns.resolver, &vips);
        executor
            .commit_inside(container, &netns.namespace, &table)
            .map_err(|failure| failure.error)?;
        self.applied.insert(
            container.to_owned(),
            AppliedTable {
                resolver: netns.resolver,
                vips,
                generation,
            },
        );
        Ok(())
    }
}

impl VipTranslator for NftablesTranslator {
    fn set_vips(&mut self, desired: &DesiredVips, executor: &mut Executor) -> Result<(), NetworkError> {
        let all: Vec<_> = desired
            .namespaces
            .iter()
            .map(|(container, netns)| (container.as_str(), netns))
            .collect();
        self.update(&all, desired, executor)?;
        if self.stale_programs {
            // Remove only the virtual IP programs. Those for published ports are pinned next to them, and are still in
            // use.
            remove_vip_programs(&self.exec_root).map_err(removal_failed)?;
            self.stale_programs = false;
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
        if netns.inherited && !desired.vips_known {
            // The previous run's table keeps translating until the virtual IPs are set.
            let resolver = redirect_dns(netns.resolver);
            if executor.commit_inside(container, &netns.namespace, &resolver).is_ok() {
                return Ok(());
            }
        }
        self.update(&[(container, netns)], desired, executor)
    }

    fn remove_namespace(&mut self, container: &str, _: Option<&ContainerNetns>, executor: &mut Executor) {
        self.applied.remove(container);
        executor.close_inside(container);
    }

    fn retain_namespaces(&mut self, _: &BTreeSet<u64>) {
        // Tables are deleted along with their namespaces.
    }

    fn update_ping_responders(&mut self, _: &[&OverlayRecord], _: &mut Executor) {
        // Echo requests are translated like any other packet.
    }

    fn verify(
        &mut self,
        desired: &DesiredVips,
        executor: &mut Executor,
        trigger: Trigger,
    ) -> Result<Vec<String>, NetworkError> {
        let mut differences = Vec::new();
        for (container, netns) in &desired.namespaces {
            let Some(applied) = self.applied.get_mut(container) else {
                continue;
            };
            let read_failed = |source| NetworkError::Kernel {
                step: format!("read the virtual IP table of {container}"),
                source,
            };
            let current_generation = executor
                .generation_inside(container, &netns.namespace)
                .map_err(read_failed)?;
            // Skip a table that no other process has changed. Reading them all would hold up the next job.
            if current_generation == applied.generation && trigger == Trigger::Periodic {
                continue;
            }
            let actual = executor
                .translations_inside(container, &netns.namespace)
                .map_err(read_failed)?;
            applied.generation = current_generation;
            let name = |vip: &IpAddr| format!("virtual address {vip} in container {container}");
            let found = compare(&desired.vips_of(netns), &actual, name, IpAddr::to_string);
            if !found.is_empty() {
                differences.extend(found);
                self.applied.remove(container);
                self.update(&[(container, netns)], desired, executor)?;
            }
        }
        Ok(differences)
    }

    fn read_back(
        &mut self,
        desired: &DesiredVips,
        executor: &mut Executor,
    ) -> Result<BTreeMap<String, Vips>, NetworkError> {
        let mut by_container = BTreeMap::new();
        for (container, netns) in &desired.namespaces {
            let actual = executor
                .translations_inside(container, &netns.namespace)
                .map_err(|source| NetworkError::Kernel {
                    step: format!("read the virtual IP table of {container}"),
                    source,
                })?;
            by_container.insert(container.clone(), actual);
        }
        Ok(by_container)
    }

    fn notifier(&self) -> Result<Option<Notifier>, NetworkError> {
        Ok(None)
    }

    fn remove(&mut self) -> Result<(), NetworkError> {
        remove_programs(&self.exec_root).map_err(removal_failed)
    }
}

fn removal_failed(error: EbpfError) -> NetworkError {
    let step = "remove the eBPF programs for virtual IPs".to_owned();
    NetworkError::Kernel {
        step,
        source: std::io::Error::other(error),
    }
}
