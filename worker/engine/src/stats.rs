//! Samples resource usage: that of one container in full detail, or the main counters of all containers.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::Timestamp;
use shoal_runtime::state::Stats;

use crate::engine::runtime_id;
use crate::events::now;
use crate::host_usage::{HostCpu, InterfaceCounters, interfaces};
use crate::threads::Work;
use crate::{ContainerError, ContainerRecord, ContainerUsage, Engine, RunState};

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

impl Engine {
    /// Samples a container, which must be running.
    pub async fn stats(&self, name: &str) -> Result<StatsSample, ContainerError> {
        let view = self.inner.index.find(name)?;
        let id = view.record.id.clone();
        let RunState::Running { pid, .. } = view.state else { return Err(ContainerError::NotRunning(id)) };
        self.blocking(move |inner| {
            let stats = inner.keeper.stats(&runtime_id(&id)?)?;
            let HostCpu { total: system_cpu, online_cpus, .. } = HostCpu::read()?;
            // The file is missing if the container has just exited.
            let links = std::fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default();
            let links = interfaces(&links, |name| name != "lo").map(|(name, counters)| (name.to_owned(), counters));
            Ok(StatsSample { read: now(), stats, system_cpu, online_cpus, interfaces: links.collect() })
        })
        .await
    }

    /// Samples the selected running and paused containers, in the order of their IDs. One that exits meanwhile is
    /// omitted.
    pub async fn usage(
        &self,
        is_selected: impl Fn(&ContainerRecord) -> bool + Send + 'static,
    ) -> Result<Vec<ContainerUsage>, ContainerError> {
        let engine = Arc::downgrade(&self.inner);
        self.inner.sampler.when_idle(move || {
            if let Some(engine) = engine.upgrade() {
                engine.index.drop_meters();
            }
        });
        self.blocking_as(Work::Sample, move |inner| inner.sampler.sample(&inner.index, is_selected)).await
    }
}
