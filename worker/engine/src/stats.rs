//! Samples resource usage: that of one container in full detail, or the main counters of all containers. It owns the
//! sampler, changes no container and takes no container's lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::Timestamp;
use shoal_runtime::client::Keeper;
use shoal_runtime::state::Stats;

use crate::base::Base;
use crate::containers::Containers;
use crate::events::now;
use crate::host_usage::{HostCpu, InterfaceCounters, interfaces};
use crate::keeper::runtime_id;
use crate::meter::Detail;
use crate::ps::list_processes;
use crate::sampler::Sampler;
use crate::threads::{Threads, Work};
use crate::{ContainerError, ContainerRecord, ContainerUsage, Process, RunState};

/// A container's resource usage at one point in time, with the host totals that a client needs to compute percentages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatsSample {
    pub read: Timestamp,
    /// The cgroup's counters.
    pub stats: Stats,
    /// The host's total CPU time since boot, in nanoseconds.
    pub system_cpu: u64,
    pub online_cpus: u32,
    /// Counters by interface name. A container on the host's network reports the host's interfaces.
    pub interfaces: BTreeMap<String, InterfaceCounters>,
}

#[derive(Debug)]
pub(crate) struct Statistics {
    sampler: Sampler,
    containers: Arc<Containers>,
    keeper: Keeper,
    threads: Threads,
}

impl Statistics {
    pub(crate) fn new(base: &Base) -> Self {
        Self {
            sampler: Sampler::default(),
            containers: base.containers.clone(),
            keeper: base.keeper.clone(),
            threads: base.threads.clone(),
        }
    }

    pub(crate) async fn stats(&self, name: &str) -> Result<StatsSample, ContainerError> {
        let view = self.containers.find(name)?;
        let id = view.record.id.clone();
        let RunState::Running { pid, .. } = view.state else {
            return Err(ContainerError::NotRunning(id));
        };
        self.threads
            .run(&self.keeper, move |keeper| {
                let stats = keeper.stats(&runtime_id(&id)?)?;
                let HostCpu {
                    total: system_cpu,
                    online_cpus,
                    ..
                } = HostCpu::read()?;
                // The file is missing if the container has just exited.
                let links = std::fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default();
                let links = interfaces(&links, |name| name != "lo").map(|(name, counters)| (name.to_owned(), counters));
                Ok(StatsSample {
                    read: now(),
                    stats,
                    system_cpu,
                    online_cpus,
                    interfaces: links.collect(),
                })
            })
            .await
    }

    pub(crate) async fn usage(
        self: &Arc<Self>,
        detail: Detail,
        is_selected: impl Fn(&ContainerRecord) -> bool + Send + 'static,
    ) -> Result<Vec<ContainerUsage>, ContainerError> {
        let containers = Arc::downgrade(&self.containers);
        self.sampler.when_idle(detail, move || {
            if let Some(containers) = containers.upgrade() {
                containers.drop_meters();
            }
        });
        self.threads
            .run_as(Work::Sample, self, move |this| {
                this.sampler.sample(&this.containers, detail, is_selected)
            })
            .await
    }

    pub(crate) async fn processes(&self, name: &str) -> Result<Vec<Process>, ContainerError> {
        let view = self.containers.find(name)?;
        let id = view.record.id.clone();
        if view.restarting.is_some() {
            return Err(ContainerError::Restarting(id));
        }
        let RunState::Running { pid, .. } = view.state else {
            return Err(ContainerError::NotRunning(id));
        };
        self.containers.publish_for(&view.record, "top", BTreeMap::new());
        self.threads.run(&id, move |id| list_processes(id, pid)).await
    }
}
