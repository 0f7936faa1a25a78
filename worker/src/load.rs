//! Takes the load samples that the leader needs for canaries and autoscaling: requests from the proxy, and CPU use from
//! the engine. No timer runs while the leader needs no samples, or while all such services are scaled to zero.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_engine::{ContainerUsage, Engine};
use shoal_proto::model::{AssignmentSet, LoadReport, RouteTable, Share, TaskId};
use shoal_proxy::control::ProxyRequest;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::executor::task_of;
use crate::limits::{CANARY_PERIOD, LOAD_PERIOD, LOAD_REPORT_GAP};
use crate::proxy::ProxyHandle;

#[derive(Debug)]
pub(crate) struct LoadSampler {
    pub(crate) engine: Engine,
    pub(crate) proxy: ProxyHandle,
    pub(crate) assignments: watch::Receiver<Arc<AssignmentSet>>,
    pub(crate) reports: broadcast::Sender<LoadReport>,
}

impl LoadSampler {
    /// Runs until the future is dropped.
    pub(crate) async fn run(mut self) {
        let mut routes = self.proxy.routes();
        let mut sampled_at = Instant::now();
        let mut last_cpu = CpuReading {
            at: sampled_at,
            nanos: BTreeMap::new(),
        };
        // A request may be waiting for a service that is scaled to zero. Keep reporting it, in case no leader got the
        // first report.
        let mut has_active_requests = false;
        loop {
            let wants_cpu = self.is_cpu_wanted();
            let mut period = routes.borrow().as_deref().and_then(proxy_period);
            if wants_cpu || has_active_requests {
                period.get_or_insert(LOAD_PERIOD);
            }
            tokio::select! {
                biased;
                () = sleep_until(sampled_at + period.unwrap_or_default()), if period.is_some() => {}
                () = self.proxy.until_urgent() => {}
                Ok(()) = routes.changed() => continue,
                Ok(()) = self.assignments.changed() => continue,
            }
            sampled_at = Instant::now();
            let wants_proxy_sample = routes.borrow().as_deref().is_some_and(needs_proxy_samples);
            let mut report = LoadReport::default();
            // A failed query is ignored: `shoal doctor` reports a proxy that does not answer, and the leader notices
            // the missing samples.
            if wants_proxy_sample && let Ok(reply) = self.proxy.query(ProxyRequest::Sample).await {
                report = reply.load;
            }
            has_active_requests = report.requests.as_ref().is_some_and(|active| !active.is_empty());
            // The proxy may be sampled more often, but CPU use is read about once per period. The factor allows for a
            // timer that fires just before a full period since the last reading.
            if wants_cpu && sampled_at >= last_cpu.at + LOAD_PERIOD.mul_f32(0.8) {
                let usage = self.read_usage().await;
                let next = CpuReading::new(&usage);
                report.anonymous_volumes = usage.iter().filter_map(anonymous_volume).collect();
                report.cpu = next.millicores_since(&last_cpu);
                last_cpu = next;
            }
            if report != LoadReport::default() {
                let _no_session = self.reports.send(report);
            }
            sleep(LOAD_REPORT_GAP).await;
        }
    }

    fn is_cpu_wanted(&self) -> bool {
        self.assignments
            .borrow()
            .tasks
            .values()
            .any(|assigned| assigned.reports_cpu)
    }

    async fn read_usage(&self) -> Vec<ContainerUsage> {
        let set = Arc::clone(&self.assignments.borrow());
        let usage = self
            .engine
            .usage(move |record| {
                set.tasks
                    .get(&task_of(record.key))
                    .is_some_and(|assigned| assigned.reports_cpu)
            })
            .await;
        usage
            .inspect_err(|error| tracing::debug!(%error, "failed to read the CPU use of tasks"))
            .unwrap_or_default()
    }
}

/// Returns the task and the mount point of its first writable anonymous volume. The managers cannot find it themselves,
/// because only the node knows the volumes that an image declares.
fn anonymous_volume(usage: &ContainerUsage) -> Option<(TaskId, String)> {
    let record = &usage.record;
    let mount = record
        .mounts
        .iter()
        .find(|mount| mount.writable && mount.is_anonymous_volume_of(record.key))?;
    Some((task_of(record.key), mount.target.clone()))
}

fn needs_proxy_samples(routes: &RouteTable) -> bool {
    routes
        .services()
        .any(|service| service.is_measured || service.canary.is_some())
}

/// Returns how often the proxy is sampled, or `None` if no canary or measured service has a backend.
fn proxy_period(routes: &RouteTable) -> Option<Duration> {
    let mut canaries = routes.services().filter_map(|service| service.canary.as_ref());
    if canaries.any(|canary| canary.share != Share::NONE && !canary.backends.is_empty()) {
        return Some(CANARY_PERIOD);
    }
    routes
        .services()
        .any(|service| service.is_measured && !service.backends.is_empty())
        .then_some(LOAD_PERIOD)
}

/// The CPU time that each task has used so far.
struct CpuReading {
    at: Instant,
    nanos: BTreeMap<TaskId, u64>,
}

impl CpuReading {
    fn new(usage: &[ContainerUsage]) -> Self {
        let nanos = usage
            .iter()
            .map(|container| (task_of(container.record.key), container.cgroup.cpu_total))
            .collect();
        Self {
            at: Instant::now(),
            nanos,
        }
    }

    /// Returns each task's average CPU use since the earlier reading. Tasks that it lacks are left out.
    fn millicores_since(&self, earlier: &Self) -> BTreeMap<TaskId, u64> {
        let micros = (self.at - earlier.at).as_micros() as u64;
        let mut millicores = BTreeMap::new();
        for (task, nanos) in &self.nanos {
            // Nanoseconds of CPU time per microsecond are thousandths of a core.
            if let Some(earlier_nanos) = earlier.nanos.get(task)
                && let Some(used) = nanos.checked_sub(*earlier_nanos)
                && let Some(rate) = used.checked_div(micros)
            {
                millicores.insert(*task, rate);
            }
        }
        millicores
    }
}
