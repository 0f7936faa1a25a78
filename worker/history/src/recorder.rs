//! Turns readings of counters, and the exits and kills between them, into frames and the health report. It does no I/O.
//!
//! A [`Reading`] holds running totals. The recorder subtracts the previous reading to get the usage of the interval
//! between the two, which is one [`Frame`].

use std::collections::BTreeMap;
use std::mem::take;

use shoal_proto::model::{HealthReport, ServiceId, Timestamp, Workload};

use crate::health::{Health, RouteSample};
use crate::limits::SAMPLE_SECONDS;
use crate::{
    ContainerReading, Frame, NODE_SERIES, ProxyReading, Reading, RouteReading, Sample, route_series, service_series,
};

/// Keeps the totals of the previous reading, and collects the next frame.
#[derive(Debug)]
pub struct Recorder {
    /// `None` until the first reading.
    host: Option<HostTotals>,
    /// By container ID.
    containers: BTreeMap<String, ContainerTotals>,
    /// The previous totals of each route, by series. After a restart of the daemon, it is `None` until the proxy
    /// answers. That first answer is only a baseline, because the previous daemon may have recorded part of its totals.
    routes: Option<BTreeMap<String, RouteTotals>>,
    /// The frame in progress. Exits and kills are added to it as they happen.
    next: Frame,
    health: Health,
}

#[derive(Debug, Clone, Copy)]
struct HostTotals {
    read_at: Timestamp,
    totals: Sample,
}

#[derive(Debug, Clone, Copy, Default)]
struct RouteTotals {
    totals: Sample,
    rate_limited: u64,
    lost_pages: u64,
    refused: u64,
}

#[derive(Debug)]
struct ContainerTotals {
    started_at: Timestamp,
    totals: Sample,
}

impl Recorder {
    /// Continues from the report of the previous daemon, if one has recorded anything.
    #[must_use]
    pub fn new(saved: Option<HealthReport>) -> Self {
        let is_first_daemon = saved.is_none();
        Self {
            host: None,
            containers: BTreeMap::new(),
            routes: if is_first_daemon { Some(BTreeMap::new()) } else { None },
            next: Frame::default(),
            health: Health::new(saved.unwrap_or_default()),
        }
    }

    #[must_use]
    pub fn report(&self) -> &HealthReport {
        &self.health.report
    }

    /// Counts an exit of one of the service's tasks that it was not asked for.
    pub fn count_restart(&mut self, service: ServiceId) {
        let restart = Sample {
            restarts: 1,
            ..Sample::default()
        };
        self.next.add(NODE_SERIES, restart);
        self.next.add(&service_series(service), restart);
    }

    /// Counts out-of-memory kills. They show that the container has reached its memory `limit`, even if no reading
    /// does.
    pub fn count_kills(&mut self, workload: &Workload, count: u64, limit: u64, at: Timestamp) {
        let kills = Sample {
            oom_kills: count,
            ..Sample::default()
        };
        self.next.add(NODE_SERIES, kills);
        if let Workload::Service(service) = workload {
            let at_limit = Sample {
                memory_peak: limit,
                memory_limit: limit,
                ..kills
            };
            self.next.add(&service_series(*service), at_limit);
        }
        self.health.add_kills(workload, count, limit, at);
    }

    /// Returns the frame since the previous reading. The first reading only sets the baseline, and returns `None`.
    pub fn record(&mut self, reading: &Reading) -> Option<Frame> {
        let previous = self.host.replace(HostTotals {
            read_at: reading.at,
            totals: reading.host,
        });
        let (began_at, seconds) = match previous {
            Some(previous) => (previous.read_at, reading.elapsed.as_secs_f64().round() as u64),
            None => (reading.at, 0),
        };
        let workloads = self.add_containers(reading, began_at, seconds);
        let routes = match &reading.proxy {
            ProxyReading::Routes(routes) => Some(self.add_routes(routes)),
            ProxyReading::Failed(_) => Some(Vec::new()),
            ProxyReading::Unknown => None,
        };

        // The first reading has now set the baselines, and yields no frame.
        let previous = previous?;
        self.add_host(reading, previous.totals, seconds);
        self.health.observe(reading, &workloads, routes);
        Some(Frame {
            start: frame_start(reading),
            seconds,
            ..take(&mut self.next)
        })
    }

    fn add_host(&mut self, reading: &Reading, previous_totals: Sample, seconds: u64) {
        let mut sample = with_memory_over_time(reading.host.since(previous_totals), seconds);
        if let Some(disk) = reading.disks.first() {
            sample.disk_used = disk.bytes.saturating_sub(disk.available_bytes);
            sample.disk_total = disk.bytes;
        }
        self.next.add(NODE_SERIES, sample);
    }

    /// Adds the containers' usage since `began_at` to the series of their services. Returns the usage of each workload.
    fn add_containers(&mut self, reading: &Reading, began_at: Timestamp, seconds: u64) -> BTreeMap<Workload, Sample> {
        let previous = take(&mut self.containers);
        let mut workloads: BTreeMap<Workload, Sample> = BTreeMap::new();
        for container in &reading.containers {
            let current = ContainerTotals {
                started_at: container.started_at,
                totals: container.totals,
            };
            self.containers.insert(container.id.clone(), current);
            let baseline = container_baseline(container, previous.get(&container.id), began_at);
            let mut sample = with_memory_over_time(container.totals.since(baseline), seconds);

            // Kills in a container with a limit have been counted already, because the keeper reports them at once.
            let kills = take(&mut sample.oom_kills);
            if kills > 0 && sample.memory_limit == 0 {
                self.count_kills(&container.workload, kills, 0, reading.at);
            }
            if let Workload::Service(service) = &container.workload {
                self.next.add(&service_series(*service), sample);
            }
            workloads.entry(container.workload.clone()).or_default().add(sample);
        }
        workloads
    }

    /// Adds the routes' traffic since the previous reading to their series, and returns it.
    fn add_routes<'a>(&mut self, routes: &'a [RouteReading]) -> Vec<RouteSample<'a>> {
        let mut current = BTreeMap::new();
        let mut samples = Vec::new();
        for route in routes {
            let series = route_series(route.service, &route.url);
            let latest = RouteTotals {
                totals: route.totals,
                rate_limited: route.rate_limited,
                lost_pages: route.lost_pages,
                refused: route.refused,
            };
            let baseline = self.route_baseline(&series, latest);
            let sample = latest.totals.since(baseline.totals);
            if sample.requests() > 0 {
                self.next.add(&series, sample);
            }
            current.insert(series, latest);
            samples.push(RouteSample {
                route,
                sample,
                rate_limited: latest.rate_limited.saturating_sub(baseline.rate_limited),
                lost_pages: latest.lost_pages.saturating_sub(baseline.lost_pages),
                refused: latest.refused.saturating_sub(baseline.refused),
            });
        }
        self.routes = Some(current);
        samples
    }

    /// Returns the part of a route's totals that does not belong to the current interval.
    fn route_baseline(&self, series: &str, latest: RouteTotals) -> RouteTotals {
        let Some(known) = &self.routes else {
            return latest;
        };
        let previous = known.get(series).copied().unwrap_or_default();
        // A counter that has decreased means that the proxy has restarted and counts from zero again.
        let is_proxy_new = previous
            .totals
            .latencies
            .iter()
            .zip(latest.totals.latencies)
            .any(|(before, now)| *before > now);
        if is_proxy_new { RouteTotals::default() } else { previous }
    }
}

/// Returns the part of a container's totals that does not belong to the interval since `began_at`.
fn container_baseline(container: &ContainerReading, previous: Option<&ContainerTotals>, began_at: Timestamp) -> Sample {
    if let Some(previous) = previous
        && previous.started_at == container.started_at
    {
        previous.totals
    } else if container.started_at > began_at {
        Sample::default()
    } else {
        // The container ran before the interval but was not read then. The interval's share of its totals is unknown,
        // so none is counted.
        container.totals
    }
}

/// Returns the start of the frame that contains the middle of the reading's interval. That is the right frame even if
/// the reading is a little early or late.
fn frame_start(reading: &Reading) -> u64 {
    let end = reading.at.since(Timestamp(0));
    let middle = end.saturating_sub(reading.elapsed / 2).as_secs();
    middle - middle % SAMPLE_SECONDS
}

/// Sets `memory_byte_seconds`, as if the present use had lasted for the whole interval.
fn with_memory_over_time(sample: Sample, seconds: u64) -> Sample {
    Sample {
        memory_byte_seconds: sample.memory_peak.saturating_mul(seconds),
        ..sample
    }
}
