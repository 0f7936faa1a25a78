//! Samples all running containers at once, without the keeper.
//!
//! A meter holds the open kernel files from which a container's counters are read. It is kept in the container table,
//! which drops it when the run ends. An idle timer drops all meters when samples with [`Detail::All`] stop. A host that
//! nobody monitors therefore keeps only the files of [`Detail::Main`] open, which it samples for its own usage history.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use rustix::process::{Resource, getrlimit};
use shoal_proto::model::Timestamp;
use shoal_runtime::meter::{CgroupUsage, Cgroups};
use shoal_spawn::spawn_blocking;
use tokio::task::AbortHandle;

use crate::containers::Containers;
use crate::limits::{METER_FILES_PERCENT, METER_IDLE_TIMEOUT};
use crate::meter::{ContainerMeter, Detail, NetworkUsage};
use crate::{ContainerError, ContainerRecord, RunState};

/// The counters of a running or paused container.
#[derive(Debug, Clone)]
pub struct ContainerUsage {
    pub record: Arc<ContainerRecord>,
    pub started_at: Timestamp,
    pub paused: bool,
    pub cgroup: CgroupUsage,
    /// `None` if the container uses the network of the host or of another container.
    pub network: Option<NetworkUsage>,
}

#[derive(Debug, Default)]
pub(crate) struct Sampler {
    /// Detected once, because that can mean reading the mount table.
    cgroups: OnceLock<Cgroups>,
    idle_timer: Mutex<Option<AbortHandle>>,
}

impl Sampler {
    /// Restarts the idle timer, which calls `release` after [`METER_IDLE_TIMEOUT`] on a thread that may block.
    ///
    /// [`Detail::Main`] leaves a running timer alone. Those samples never stop, so the files that only [`Detail::All`]
    /// reads would otherwise stay open for ever.
    pub(crate) fn when_idle(&self, detail: Detail, release: impl FnOnce() + Send + 'static) {
        let mut pending = self.idle_timer.lock().unwrap_or_else(PoisonError::into_inner);
        if detail == Detail::Main && pending.as_ref().is_some_and(|timer| !timer.is_finished()) {
            return;
        }
        let timer = shoal_spawn::spawn(async move {
            tokio::time::sleep(METER_IDLE_TIMEOUT).await;
            spawn_blocking(release);
        });
        if let Some(previous) = pending.replace(timer.abort_handle()) {
            previous.abort();
        }
    }

    /// Reads the counters of the selected running containers. A container that cannot be read is left out.
    pub(crate) fn sample(
        &self,
        containers: &Containers,
        detail: Detail,
        is_selected: impl Fn(&ContainerRecord) -> bool,
    ) -> Result<Vec<ContainerUsage>, ContainerError> {
        let cgroups = self.cgroups()?;
        let mut files_left = open_file_budget();
        let mut samples = Vec::new();
        let mut buffer = Vec::new();
        for (view, meter) in containers.meters() {
            let RunState::Running { pid, started_at } = view.state else {
                continue;
            };
            let mut meter = meter.lock().unwrap_or_else(PoisonError::into_inner);
            if is_selected(&view.record) {
                if meter.is_none() {
                    *meter = ContainerMeter::new(cgroups, &view.record, pid);
                }
                let Some(open) = meter.as_mut() else { continue };
                match open.read(detail, &mut buffer) {
                    Ok((cgroup, network)) => {
                        samples.push(ContainerUsage {
                            record: view.record,
                            started_at,
                            paused: view.paused,
                            cgroup,
                            network,
                        });
                    }
                    Err(error) => {
                        tracing::debug!(container = %view.record.id, %error, "failed to sample a container");
                        *meter = None;
                    }
                }
            }
            // Keep the meter's files open for the next sample only if they fit into the budget.
            match files_left.checked_sub(meter.as_ref().map_or(0, ContainerMeter::open_files)) {
                Some(left) => files_left = left,
                None => *meter = None,
            }
        }
        Ok(samples)
    }

    fn cgroups(&self) -> Result<&Cgroups, ContainerError> {
        if let Some(cgroups) = self.cgroups.get() {
            return Ok(cgroups);
        }
        let found = Cgroups::of_host().map_err(|error| ContainerError::file("read", "/sys/fs/cgroup", error))?;
        Ok(self.cgroups.get_or_init(|| found))
    }
}

/// Returns how many files all meters together may keep open between samples.
fn open_file_budget() -> usize {
    let file_limit = getrlimit(Resource::Nofile)
        .current
        .and_then(|limit| usize::try_from(limit).ok());
    file_limit.unwrap_or(usize::MAX) / 100 * METER_FILES_PERCENT
}
