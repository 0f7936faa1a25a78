//! Translates virtual IPs with nftables, using one table in each namespace.
//!
//! Tables are updated incrementally. A table is rebuilt if an update is rejected or its contents are unknown.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;

use shoal_collections::{SortedMap, SortedSet};

use super::super::verify::compare;
use super::{ContainerNetns, DesiredVips, VipTranslator, Vips};
use crate::ebpf::{EbpfError, Notifier, remove_programs, remove_vip_programs};
use crate::executor::Executor;
use crate::firewall::VipRules;
use crate::plan::OverlayRecord;
use crate::{NetworkError, NetworkScope};

/// The rules applied to each namespace.
#[derive(Debug)]
pub(super) struct NftablesTranslator {
    exec_root: PathBuf,
    /// The rules in the kernel, by container. If a container has no entry, its rules are unknown.
    applied: HashMap<String, VipRules>,
    /// Each namespace's ruleset generation when its table was last verified.
    generations: HashMap<String, Option<u32>>,
    /// Whether a previous run may have left eBPF programs attached.
    stale_programs: bool,
}

impl NftablesTranslator {
    pub(super) fn new(exec_root: PathBuf, scope: NetworkScope) -> Self {
        // The local scope never had eBPF programs for virtual IPs.
        let stale_programs = scope == NetworkScope::Swarm;
        Self { exec_root, applied: HashMap::new(), generations: HashMap::new(), stale_programs }
    }

    /// Brings one namespace's table to the desired state.
    pub(super) fn update(
        &mut self,
        (container, netns): (&str, &ContainerNetns),
        desired: &DesiredVips,
        executor: &mut Executor,
    ) -> Result<(), NetworkError> {
        let rules = VipRules { resolver: Some(netns.resolver), vips: desired.vips_of(netns) };
        if let Some(applied) = self.applied.remove(container) {
            let mut steps = applied.difference(&rules).into_iter();
            if steps.all(|step| executor.commit_inside(container, &netns.namespace, &step).is_ok()) {
                self.applied.insert(container.to_owned(), rules);
                return Ok(());
            }
            tracing::warn!(container, "the virtual IP table was modified externally; rebuilding it");
        }
        executor.commit_inside(container, &netns.namespace, &rules.rebuild()).map_err(|failure| {
            NetworkError::Kernel { step: format!("create the virtual IP table of {container}"), source: failure.error }
        })?;
        self.applied.insert(container.to_owned(), rules);
        Ok(())
    }
}

impl VipTranslator for NftablesTranslator {
    fn set_vips(&mut self, desired: &DesiredVips, executor: &mut Executor) -> Result<(), NetworkError> {
        let all = desired.namespaces.iter();
        all.map(|(container, netns)| self.update((container, netns), desired, executor)).fold(Ok(()), Result::and)?;
        if self.stale_programs {
            // The programs for published ports are pinned next to these, and are still in use.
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
        let Some(netns) = desired.namespaces.get(container) else { return Ok(()) };
        if netns.inherited && !desired.vips_known {
            // The previous run's table keeps translating until the virtual IPs are set.
            let resolver = VipRules::redirect_dns(netns.resolver);
            if executor.commit_inside(container, &netns.namespace, &resolver).is_ok() {
                return Ok(());
            }
        }
        self.update((container, netns), desired, executor)
    }

    fn remove_namespace(&mut self, container: &str, _: Option<&ContainerNetns>, executor: &mut Executor) {
        self.applied.remove(container);
        self.generations.remove(container);
        executor.close_inside(container);
    }

    fn retain_namespaces(&mut self, _: &SortedSet<u64>) {
        // Tables are deleted along with their namespaces.
    }

    fn update_ping_responders(&mut self, _: &[&OverlayRecord], _: &mut Executor) {
        // Echo requests are translated like any other packet.
    }

    fn verify(&mut self, desired: &DesiredVips, executor: &mut Executor) -> Result<Vec<String>, NetworkError> {
        let mut differences = Vec::new();
        for (container, netns) in &desired.namespaces {
            if !self.applied.contains_key(container) {
                continue;
            }
            let read =
                |source| NetworkError::Kernel { step: format!("read the virtual IP table of {container}"), source };
            let now = executor.generation_inside(container, &netns.namespace).map_err(read)?;
            if self.generations.get(container) == Some(&now) {
                continue;
            }
            let actual = executor.translations_inside(container, &netns.namespace).map_err(read)?;
            let name = |vip: &IpAddr| format!("virtual address {vip} in container {container}");
            let found = compare(&desired.vips_of(netns), &actual, name, IpAddr::to_string);
            if !found.is_empty() {
                differences.extend(found);
                self.applied.remove(container);
                self.update((container, netns), desired, executor)?;
            }
            let now = executor.generation_inside(container, &netns.namespace).map_err(read)?;
            self.generations.insert(container.clone(), now);
        }
        Ok(differences)
    }

    fn read_back(
        &mut self,
        desired: &DesiredVips,
        executor: &mut Executor,
    ) -> Result<SortedMap<String, Vips>, NetworkError> {
        let of_container = |(container, netns): (&String, &ContainerNetns)| {
            let actual = executor.translations_inside(container, &netns.namespace);
            let step = || format!("read the virtual IP table of {container}");
            let actual = actual.map_err(|source| NetworkError::Kernel { step: step(), source })?;
            Ok((container.clone(), actual))
        };
        desired.namespaces.iter().map(of_container).collect()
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
    NetworkError::Kernel { step, source: std::io::Error::other(error) }
}
