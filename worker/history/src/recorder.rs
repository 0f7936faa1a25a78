//! Turns readings of counters, and the exits and kills between them, into frames and the health report. It does no I/O.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use shoal_fs::disk::space::Disk;
use shoal_proto::model::{HealthReport, ServiceId, Timestamp, Workload};

use crate::health::Health;
use crate::limits::SAMPLE_SECONDS;
use crate::{Frame, NODE_SERIES, Sample, route_series, service_series};

/// In each of its samples, the sums are counters, and `memory_peak` is the present use.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    pub at: Timestamp,
    /// Since the previous reading, by the monotonic clock.
    pub elapsed: Duration,
    pub host: Sample,
    /// That of the data root is first.
    pub disks: Vec<Disk>,
    pub containers: Vec<ContainerReading>,
    /// The routes that have had a request, or why the proxy does not run. `None` if that is not known.
    pub routes: Option<Result<Vec<RouteReading>, String>>,
    pub certificate_expiry: Option<Timestamp>,
}

#[derive(Debug, Clone)]
pub struct ContainerReading {
    pub id: String,
    pub workload: Workload,
    pub started_at: Timestamp,
    pub totals: Sample,
}

#[derive(Debug, Clone)]
pub struct RouteReading {
    pub service: ServiceId,
    pub service_name: String,
    pub url: String,
    pub totals: Sample,
}

#[derive(Debug)]
pub struct Recorder {
    /// The time and the host's counters of the previous reading.
    previous: Option<(Timestamp, Sample)>,
    /// The start and the counters of each container's run.
    containers: BTreeMap<String, (Timestamp, Sample)>,
    /// `None` until the proxy has answered, because it may have counted for an earlier daemon.
    routes: Option<BTreeMap<String, Sample>>,
    /// It already has the exits and kills since the previous reading.
    next: Frame,
    health: Health,
}

impl Recorder {
    /// Continues from the report of the previous daemon, if one has recorded anything.
    #[must_use]
    pub fn new(saved: Option<HealthReport>) -> Self {
        Self {
            previous: None,
            containers: BTreeMap::new(),
            routes: saved.is_none().then(BTreeMap::new),
            next: Frame::default(),
            health: Health::new(saved.unwrap_or_default()),
        }
    }

    #[must_use]
    pub fn report(&self) -> &HealthReport {
        &self.health.report
    }

    pub fn count_restart(&mut self, service: ServiceId) {
        let restart = Sample {
            restarts: 1,
            ..Sample::default()
        };
        self.next.add(NODE_SERIES, restart);
        self.next.add(&service_series(service), restart);
    }

    /// The kills show that the container has reached its `limit`, even if no reading does.
    pub fn count_kills(&mut self, workload: &Workload, count: u64, limit: u64, at: Timestamp) {
        let kills = Sample {
            oom_kills: count,
            ..Sample::default()
        };
        self.next.add(NODE_SERIES, kills);
        if let Workload::Service(service) = workload {
            self.next.add(
                &service_series(*service),
                Sample {
                    memory_peak: limit,
                    memory_limit: limit,
                    ..kills
                },
            );
        }
        self.health.add_kills(workload, count, limit, at);
    }

    /// Returns the frame since the previous reading, or `None` for the first.
    pub fn record(&mut self, reading: &Reading) -> Option<Frame> {
        let previous = self.previous.replace((reading.at, reading.host));
        let seconds = if previous.is_some() {
            reading.elapsed.as_secs_f64().round() as u64
        } else {
            0
        };
        let workloads = self.add_containers(reading, seconds, previous.map_or(reading.at, |(at, _)| at));
        let routes = match &reading.routes {
            Some(Ok(routes)) => Some(self.add_routes(routes)),
            Some(Err(_)) => Some(Vec::new()),
            None => None,
        };
        let (_, host_before) = previous?;
        let mut host = with_memory(reading.host.since(host_before), seconds);
        if let Some(disk) = reading.disks.first() {
            host.disk_used = disk.bytes.saturating_sub(disk.available_bytes);
            host.disk_total = disk.bytes;
        }
        self.next.add(NODE_SERIES, host);
        self.health.observe(reading, &workloads, routes);
        // The middle of the interval is in the right frame even if a reading is a little early or late.
        let middle = reading
            .at
            .since(Timestamp(0))
            .saturating_sub(reading.elapsed / 2)
            .as_secs();
        Some(Frame {
            start: middle - middle % SAMPLE_SECONDS,
            seconds,
            ..take(&mut self.next)
        })
    }

    fn add_containers(&mut self, reading: &Reading, seconds: u64, since: Timestamp) -> BTreeMap<Workload, Sample> {
        let known = take(&mut self.containers);
        let mut workloads: BTreeMap<Workload, Sample> = BTreeMap::new();
        for ContainerReading {
            id,
            workload,
            started_at,
            totals,
        } in &reading.containers
        {
            self.containers.insert(id.clone(), (*started_at, *totals));
            let before = match known.get(id) {
                Some((run, before)) if run == started_at => *before,
                _ if *started_at > since => Sample::default(),
                _ => *totals,
            };
            let mut sample = with_memory(totals.since(before), seconds);
            // The keeper reports each kill in a container with a limit at once, but does not watch the others.
            let kills = take(&mut sample.oom_kills);
            if kills > 0 && sample.memory_limit == 0 {
                self.count_kills(workload, kills, 0, reading.at);
            }
            if let Workload::Service(service) = workload {
                self.next.add(&service_series(*service), sample);
            }
            workloads.entry(workload.clone()).or_default().add(sample);
        }
        workloads
    }

    fn add_routes<'a>(&mut self, routes: &'a [RouteReading]) -> Vec<(&'a RouteReading, Sample)> {
        let known = self.routes.take();
        let current = self.routes.insert(BTreeMap::new());
        let mut samples = Vec::new();
        for route in routes {
            let series = route_series(route.service, &route.url);
            let mut before = known
                .as_ref()
                .map_or(route.totals, |known| known.get(&series).copied().unwrap_or_default());
            // A new proxy counts from zero.
            if before
                .latencies
                .iter()
                .zip(route.totals.latencies)
                .any(|(before, now)| *before > now)
            {
                before = Sample::default();
            }
            let sample = route.totals.since(before);
            if sample.requests() > 0 {
                self.next.add(&series, sample);
            }
            current.insert(series, route.totals);
            samples.push((route, sample));
        }
        samples
    }
}

fn with_memory(sample: Sample, seconds: u64) -> Sample {
    Sample {
        memory_byte_seconds: sample.memory_peak.saturating_mul(seconds),
        ..sample
    }
}
