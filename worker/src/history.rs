//! Samples the host, its containers and its routes while the node is in a swarm, and follows the containers' exits and
//! out-of-memory kills. `shoal-history` makes the frames and the health report, and keeps the files.
//!
//! A reading is the raw counters at one time. A frame is what the recorder makes of it: the usage during one period.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::io::Errno;
use shoal_engine::events::{LocalEvent, LocalEventKind, now};
use shoal_engine::{ContainerRecord, ContainerUsage, Engine, HostCpu, HostMemory, Owner};
use shoal_fs::disk::space::Disk;
use shoal_history::limits::SAMPLE_SECONDS;
use shoal_history::{ContainerReading, Frame, Grid, ProxyReading, Reading, Recorder, RouteReading, Sample, Store};
use shoal_network::BlockedPorts;
use shoal_network::FloatingProbes;
use shoal_proto::model::{
    AssignmentSet, DiskFault, HealthReport, RestartCondition, ServiceId, ShippingFailure, TaskActivity, TaskState,
    Timestamp, Workload,
};
use shoal_proxy::control::{ProbeResults, ProxyRequest, Traffic};
use shoal_spawn::spawn_blocking;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::executor::{SERVICE_LABEL, task_of};
use crate::limits::{CERTIFICATE_NOTICE, DISK_STALL, FIREWALL_CHECK_PERIOD, HEALTH_REPORT_GAP, SAMPLE_GAP};
use crate::proxy::ProxyHandle;

/// The usage that this node has recorded in its present swarm. Clones share it.
#[derive(Debug, Clone)]
pub struct History {
    data_root: PathBuf,
    /// Empty outside a swarm. Queries take turns, so they use at most one core.
    store: Arc<tokio::sync::Mutex<Option<Store>>>,
    certificate: watch::Sender<Option<CertificateTimes>>,
}

/// When the node's certificate should be renewed, and when it expires.
#[derive(Debug, Clone, Copy)]
struct CertificateTimes {
    renewal: Timestamp,
    expiry: Timestamp,
}

impl CertificateTimes {
    /// Returns the expiry if it is near and the renewal is overdue.
    fn expiry_to_report(self, now: Timestamp) -> Option<Timestamp> {
        let is_renewal_overdue = self.renewal < now;
        let expires_soon = self.expiry < now + CERTIFICATE_NOTICE;
        (is_renewal_overdue && expires_soon).then_some(self.expiry)
    }
}

impl History {
    pub(crate) fn new(data_root: &Path) -> Self {
        Self {
            data_root: data_root.to_owned(),
            store: Arc::default(),
            certificate: watch::Sender::default(),
        }
    }

    /// See [`Store::query`].
    pub async fn query(&self, series: String, grid: Grid) -> Vec<Sample> {
        self.with_store(move |store| Some(store.as_ref()?.query(&series, grid)))
            .await
            .unwrap_or_default()
    }

    /// Replaces the node's certificate, whose expiry is reported once it is near and the renewal is overdue.
    pub fn watch_certificate(&self, renewal: Timestamp, expiry: Timestamp) {
        self.certificate
            .send_replace(Some(CertificateTimes { renewal, expiry }));
    }

    /// Deletes the history when the node leaves its swarm, because another swarm must not read it.
    pub(crate) async fn clear(&self) {
        let directory = self.directory();
        let remove = move |store: &mut Option<Store>| {
            *store = None;
            shoal_fs::remove_tree(&directory).err()
        };
        if let Some(error) = self.with_store(remove).await {
            tracing::error!(%error, "failed to delete the usage history");
        }
    }

    fn directory(&self) -> PathBuf {
        self.data_root.join("history")
    }

    /// Stores a frame, and keeps `fault` up to date. This is the daemon's only regular write, so it also shows whether
    /// the disk still works.
    async fn append(&self, frame: Frame, fault: &watch::Sender<Option<DiskFault>>) -> io::Result<()> {
        let fault_with = |error: Option<String>| DiskFault {
            path: self.data_root.display().to_string(),
            error,
        };
        let mut write = pin!(self.with_store(move |store| store.as_mut()?.append(&frame).err()));
        let error = if let Ok(error) = timeout(DISK_STALL, &mut write).await {
            error
        } else {
            fault.send_replace(Some(fault_with(None)));
            write.await
        };
        let disk_error = error.as_ref().filter(|error| is_disk_error(error));
        fault.send_replace(disk_error.map(|error| fault_with(Some(error.to_string()))));
        error.map_or(Ok(()), Err)
    }

    /// Runs `work` on a thread that may block, while it holds the lock of the store. Returns what `work` returns, or
    /// `None` if the thread did not finish.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Option<Store>) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let mut store = Arc::clone(&self.store).lock_owned().await;
        spawn_blocking(move || work(&mut store)).await.unwrap_or_default()
    }
}

/// The task that records this node's usage and publishes its health report.
#[derive(Debug)]
pub(crate) struct HistorySampler {
    pub(crate) history: History,
    pub(crate) engine: Engine,
    pub(crate) proxy: ProxyHandle,
    pub(crate) assignments: watch::Receiver<Arc<AssignmentSet>>,
    pub(crate) disks: watch::Receiver<Vec<Disk>>,
    pub(crate) floating_error: watch::Receiver<Option<String>>,
    pub(crate) floating_probes: watch::Receiver<FloatingProbes>,
    pub(crate) route_probes: watch::Receiver<ProbeResults>,
    pub(crate) task_activity: watch::Receiver<Vec<TaskActivity>>,
    /// From the proxy's last answer.
    pub(crate) headerless_peer: watch::Sender<Option<IpAddr>>,
    /// `None` until the previous daemon's report has been read.
    pub(crate) health: watch::Sender<Option<HealthReport>>,
}

impl HistorySampler {
    /// Runs until the future is dropped.
    pub(crate) async fn run(self, events: broadcast::Receiver<LocalEvent>) {
        let directory = self.history.directory();
        let open_store = move |store: &mut Option<Store>| {
            let opened = store.insert(Store::open(&directory));
            let unix_seconds = now().since(Timestamp(0)).as_secs();
            opened.saved_report(unix_seconds)
        };
        let saved_report = self.history.with_store(open_store).await;
        let recorder = Mutex::new(Recorder::new(saved_report));
        // Wakes `publish` when the health report may have changed.
        let changed = Notify::new();
        let blocked_ports = watch::Sender::default();
        let disk_fault = watch::Sender::default();
        tokio::join!(
            self.watch_firewall(&blocked_ports),
            self.sample(&recorder, &changed, &disk_fault),
            self.follow(events, &recorder, &changed),
            self.publish(&recorder, &changed, blocked_ports.subscribe(), disk_fault.subscribe()),
            self.save_reports()
        );
    }

    /// Samples at the multiples of the period, so that the frames of all nodes cover the same intervals.
    async fn sample(
        &self,
        recorder: &Mutex<Recorder>,
        changed: &Notify,
        disk_fault: &watch::Sender<Option<DiskFault>>,
    ) {
        let mut previous = Instant::now();
        let mut is_failing = false;
        loop {
            let elapsed = previous.elapsed();
            previous += elapsed;
            let reading = self.read(elapsed).await;
            let frame = lock(recorder).record(&reading);
            drop(reading);
            changed.notify_one();
            let error = match frame {
                Some(frame) => self.history.append(frame, disk_fault).await.err(),
                None => None,
            };
            // Warn only about the first of consecutive failures.
            if !is_failing && let Some(error) = &error {
                tracing::warn!(%error, "failed to write the usage history; it will have a gap");
            }
            is_failing = error.is_some();
            sleep(time_until_next_sample()).await;
        }
    }

    /// Reads all counters. `elapsed` is the time since the previous reading.
    async fn read(&self, elapsed: Duration) -> Reading {
        let at = now();
        let memory = HostMemory::read().unwrap_or_default();
        let cpu_micros = HostCpu::read().unwrap_or_default().busy / 1000;
        let usage = self.engine.main_usage().await;
        let usage = usage.inspect_err(|error| tracing::debug!(%error, "failed to sample the containers"));
        let containers = usage.unwrap_or_default().iter().map(container_reading).collect();
        let proxy = self.read_proxy().await;
        let certificate = *self.history.certificate.borrow();
        Reading {
            at,
            elapsed,
            host: Sample {
                cpu_micros,
                memory_peak: memory.used,
                memory_limit: memory.total,
                ..Sample::default()
            },
            disks: self.disks.borrow().clone(),
            containers,
            proxy,
            certificate_expiry: certificate.and_then(|times| times.expiry_to_report(at)),
        }
    }

    async fn read_proxy(&self) -> ProxyReading {
        if self.proxy.routes().borrow().is_none() {
            return ProxyReading::Unknown;
        }
        if !self.proxy.is_wanted() {
            self.headerless_peer.send_replace(None);
            return ProxyReading::Routes(Vec::new());
        }
        let Ok(reply) = timeout(SAMPLE_GAP, self.proxy.query(ProxyRequest::RouteStats)).await else {
            return ProxyReading::Unknown;
        };
        match reply {
            Ok(reply) => {
                self.headerless_peer.send_replace(reply.headerless_peer);
                let routes = reply.service_routes.into_iter();
                ProxyReading::Routes(
                    routes
                        .map(|(service, traffic)| route_reading(service, traffic))
                        .collect(),
                )
            }
            Err(reason) => ProxyReading::Failed(reason),
        }
    }

    /// Counts out-of-memory kills and unwanted exits. It waits for nothing but events, so it sees a task's exit before
    /// the leader can react to it.
    async fn follow(&self, mut events: broadcast::Receiver<LocalEvent>, recorder: &Mutex<Recorder>, changed: &Notify) {
        loop {
            let event = match events.recv().await {
                Ok(event) => event,
                Err(RecvError::Lagged(missed)) => {
                    tracing::warn!(missed, "the usage history missed some events");
                    continue;
                }
                Err(RecvError::Closed) => return,
            };
            if event.kind != LocalEventKind::Container || !matches!(event.action.as_str(), "oom" | "die") {
                continue;
            }
            let Ok(view) = self.engine.inspect(&event.id) else {
                continue;
            };
            if event.action == "oom" {
                lock(recorder).count_kills(&workload(&view.record), 1, memory_limit(&view.record), event.time);
                changed.notify_one();
            } else if let Some(assigned) = self.assignments.borrow().tasks.get(&task_of(view.record.key)) {
                let task = &assigned.task;
                let has_failed = event.attributes.get("exitCode").is_some_and(|code| code != "0");
                let should_never_exit =
                    task.spec.restart.condition == RestartCondition::Any && task.job_iteration.is_none();
                let is_still_wanted = task.desired <= TaskState::Complete;
                if is_still_wanted && (has_failed || should_never_exit) {
                    lock(recorder).count_restart(task.service);
                }
            }
        }
    }

    /// Checks whether the host firewall closes or diverts the proxy's ports, while the node serves routes.
    async fn watch_firewall(&self, blocked_ports: &watch::Sender<BlockedPorts>) {
        loop {
            let mut blocked = BlockedPorts::default();
            if let Some(ports) = self.proxy.ports() {
                match spawn_blocking(move || shoal_network::blocked_ports(&ports)).await {
                    Ok(Ok(found)) => blocked = found,
                    failure => tracing::debug!(?failure, "failed to read the host firewall"),
                }
            }
            if *blocked_ports.borrow() != blocked {
                blocked_ports.send_replace(blocked);
            }
            sleep(FIREWALL_CHECK_PERIOD).await;
        }
    }

    fn shipping_failure(&self) -> Option<ShippingFailure> {
        let (id, reason) = self.engine.shipping_failure()?;
        let view = self.engine.inspect(&id).ok()?;
        Some(ShippingFailure {
            workload: workload(&view.record),
            reason,
        })
    }

    /// Passes each change of the health report to the session. It never waits for the disk, whose stall it reports.
    async fn publish(
        &self,
        recorder: &Mutex<Recorder>,
        changed: &Notify,
        mut blocked_ports: watch::Receiver<BlockedPorts>,
        mut disk_fault: watch::Receiver<Option<DiskFault>>,
    ) {
        let mut floating_error = self.floating_error.clone();
        let mut floating_probes = self.floating_probes.clone();
        let mut route_probes = self.route_probes.clone();
        let mut task_activity = self.task_activity.clone();
        loop {
            let mut report = lock(recorder).report().clone();
            let blocked = blocked_ports.borrow_and_update().clone();
            report.closed_route_ports = blocked.closed;
            report.diverted_route_ports = blocked.diverted;
            report.disk_fault = disk_fault.borrow_and_update().clone().map(Box::new);
            report.floating_error.clone_from(&floating_error.borrow_and_update());
            let probes = floating_probes.borrow_and_update().clone();
            report.floating_conflicts = probes.conflicts;
            report.floating_free = probes.free;
            let results = route_probes.borrow_and_update().clone();
            report.route_probes = results.findings;
            report.probe_verdicts = results.verdicts;
            report.task_activity.clone_from(&task_activity.borrow_and_update());
            // Every sample wakes this loop, so the proxy and the shippers need not.
            report.headerless_peer = *self.headerless_peer.borrow();
            report.shipping_failure = self.shipping_failure().map(Box::new);
            if self.health.borrow().as_ref() != Some(&report) {
                self.health.send_replace(Some(report));
                sleep(HEALTH_REPORT_GAP).await;
            }
            tokio::select! {
                () = changed.notified() => {}
                Ok(()) = blocked_ports.changed() => {}
                Ok(()) = disk_fault.changed() => {}
                Ok(()) = floating_error.changed() => {}
                Ok(()) = floating_probes.changed() => {}
                Ok(()) = route_probes.changed() => {}
                Ok(()) = task_activity.changed() => {}
            }
        }
    }

    /// Saves the latest health report for the next daemon.
    async fn save_reports(&self) {
        let mut health = self.health.subscribe();
        loop {
            let report = health.borrow_and_update().clone();
            if let Some(report) = report {
                // A failure is ignored here, because writing the next frame will fail too, and warn.
                self.history
                    .with_store(move |store| store.as_ref()?.save_report(&report).ok())
                    .await;
            }
            if health.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Returns whether the disk or its file system has failed. A lack of space has its own report.
fn is_disk_error(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::ROFS | Errno::IO | Errno::UCLEAN)
    )
}

/// Returns the time until the first multiple of the period that is more than [`SAMPLE_GAP`] away.
fn time_until_next_sample() -> Duration {
    let unix_time = now().since(Timestamp(0));
    let earliest_seconds = (unix_time + SAMPLE_GAP).as_secs();
    let next_period = earliest_seconds / SAMPLE_SECONDS + 1;
    Duration::from_secs(next_period * SAMPLE_SECONDS).saturating_sub(unix_time)
}

fn lock(recorder: &Mutex<Recorder>) -> MutexGuard<'_, Recorder> {
    recorder.lock().unwrap_or_else(PoisonError::into_inner)
}

fn workload(record: &ContainerRecord) -> Workload {
    match record.config.labels.get(SERVICE_LABEL).map(|service| service.parse()) {
        Some(Ok(service)) if record.owner == Owner::Client => Workload::Service(service),
        Some(_) | None => Workload::Container(record.name.clone()),
    }
}

/// Returns the container's memory limit in bytes, or zero if it has none.
fn memory_limit(record: &ContainerRecord) -> u64 {
    record.resources.limits.memory_bytes.try_into().unwrap_or(0)
}

fn container_reading(usage: &ContainerUsage) -> ContainerReading {
    let ContainerUsage {
        record,
        started_at,
        cgroup,
        ..
    } = usage;
    let throttling = cgroup.throttling.unwrap_or_default();
    let totals = Sample {
        memory_peak: cgroup.working_set(),
        memory_limit: memory_limit(record),
        cpu_micros: cgroup.cpu_total / 1000,
        block_read: cgroup.bytes_read,
        block_written: cgroup.bytes_written,
        cpu_periods: throttling.periods,
        throttled_periods: throttling.throttled_periods,
        oom_kills: cgroup.oom_kills,
        ..Sample::default()
    };
    ContainerReading {
        id: record.id.clone(),
        workload: workload(record),
        started_at: *started_at,
        totals,
    }
}

fn route_reading(service: ServiceId, traffic: Traffic) -> RouteReading {
    let Traffic {
        // The last status class is 5xx.
        responses: [.., server_errors],
        abandoned,
        truncated,
        latencies,
        total_micros: latency_micros,
        ..
    } = traffic;
    let totals = Sample {
        errors: server_errors + abandoned + truncated,
        latency_micros,
        latencies,
        ..Sample::default()
    };
    RouteReading {
        service,
        service_name: traffic.service,
        url: traffic.name,
        connect_fault: traffic.connect_fault,
        failures: traffic.failures,
        rate_limited: traffic.rate_limited,
        lost_pages: traffic.lost_pages,
        refused: traffic.refused,
        totals,
    }
}
