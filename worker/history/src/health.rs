//! Derives the node's health report from the samples: workloads that are near their memory limit, throttled or killed
//! for lack of memory, routes that fail, are rate-limited or have lost pages, and disks that are filling.
//!
//! A restarted daemon continues from the previous daemon's report. Windows are counted in samples, so a step of the
//! clock does not matter.

mod disks;
mod ratios;

use std::collections::BTreeMap;

use shoal_proto::model::{FailingRoute, HealthReport, MemoryKills, Timestamp, Workload};

use self::disks::DiskTrends;
use self::ratios::{Ratio, RatioMonitor};
use crate::limits::{LOST_PAGES, MEMORY, RATE_LIMITED, REPORT_AGE_MAX, REPORT_ENTRIES_MAX, ROUTE_ERRORS, THROTTLING};
use crate::{ProxyReading, Reading, RouteReading, Sample};

/// The current health report, and the recent samples that the next one depends on.
#[derive(Debug)]
pub(crate) struct Health {
    pub(crate) report: HealthReport,
    /// Memory in use, against the limit.
    memory: RatioMonitor<Workload>,
    /// Throttled CPU periods, against all periods.
    throttling: RatioMonitor<Workload>,
    /// Failed requests, against all requests.
    route_errors: RatioMonitor<RouteKey>,
    /// Requests that got status 429, against all requests, by the route's URL.
    rate_limited: RatioMonitor<String>,
    /// The same for requests for pages that are lost.
    lost_pages: RatioMonitor<String>,
    disks: DiskTrends,
}

/// The traffic of one route since the previous reading.
#[derive(Debug)]
pub(crate) struct RouteSample<'a> {
    pub(crate) route: &'a RouteReading,
    pub(crate) sample: Sample,
    pub(crate) rate_limited: u64,
    pub(crate) lost_pages: u64,
    pub(crate) refused: u64,
}

/// Identifies a route as the report does.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RouteKey {
    service: String,
    url: String,
}

impl Health {
    pub(crate) fn new(report: HealthReport) -> Self {
        let mut failing_routes = Vec::new();
        for route in &report.failing_routes {
            let key = RouteKey {
                service: route.service.clone(),
                url: route.url.clone(),
            };
            failing_routes.push((key, route.error_percent));
        }
        Self {
            memory: RatioMonitor::new(&MEMORY, report.near_memory_limit.clone()),
            throttling: RatioMonitor::new(&THROTTLING, report.throttled.clone()),
            route_errors: RatioMonitor::new(&ROUTE_ERRORS, failing_routes),
            rate_limited: RatioMonitor::new(&RATE_LIMITED, report.rate_limited_routes.clone()),
            lost_pages: RatioMonitor::new(&LOST_PAGES, report.routes_with_lost_pages.clone()),
            disks: DiskTrends::default(),
            report,
        }
    }

    /// Adds out-of-memory kills to the workload's entry, and moves that entry to the front of the list.
    pub(crate) fn add_kills(&mut self, workload: &Workload, count: u64, limit: u64, at: Timestamp) {
        let entries = &mut self.report.out_of_memory;
        let mut kills = MemoryKills {
            workload: workload.clone(),
            count,
            first_at: at,
            last_at: at,
            limit,
        };
        if let Some(index) = entries.iter().position(|earlier| earlier.workload == *workload) {
            let earlier = entries.remove(index);
            kills.count += earlier.count;
            kills.first_at = earlier.first_at;
        }
        entries.insert(0, kills);
        entries.truncate(REPORT_ENTRIES_MAX);
    }

    /// Updates the report with the samples of one interval. Without `routes`, the failing routes stay as they are.
    pub(crate) fn observe(
        &mut self,
        reading: &Reading,
        workloads: &BTreeMap<Workload, Sample>,
        routes: Option<Vec<RouteSample<'_>>>,
    ) {
        self.observe_workloads(workloads);
        if let Some(routes) = routes {
            self.observe_routes(&routes);
            self.observe_refusals(&routes);
        }
        match &reading.proxy {
            ProxyReading::Routes(_) => self.report.proxy_error = None,
            ProxyReading::Failed(reason) => self.report.proxy_error = Some(reason.clone()),
            ProxyReading::Unknown => {}
        }
        self.forget_old_kills(reading.at);
        self.report.certificate_expiry = reading.certificate_expiry;
        self.report.filling_disks = self.disks.observe(&reading.disks, &self.report.filling_disks);
    }

    fn observe_workloads(&mut self, workloads: &BTreeMap<Workload, Sample>) {
        let mut memory = Vec::new();
        let mut throttling = Vec::new();
        for (workload, sample) in workloads {
            memory.push((workload.clone(), Ratio::new(sample.memory_peak, sample.memory_limit)));
            throttling.push((
                workload.clone(),
                Ratio::new(sample.throttled_periods, sample.cpu_periods),
            ));
        }
        self.report.near_memory_limit = self.memory.observe(memory);
        self.report.throttled = self.throttling.observe(throttling);
    }

    fn observe_routes(&mut self, routes: &[RouteSample<'_>]) {
        let mut errors = Vec::new();
        let mut readings = BTreeMap::new();
        for RouteSample {
            route, sample, refused, ..
        } in routes
        {
            let key = RouteKey {
                service: route.service_name.clone(),
                url: route.url.clone(),
            };
            readings.insert((route.service_name.as_str(), route.url.as_str()), *route);
            errors.push((key, Ratio::new(sample.errors + refused, sample.requests())));
        }
        self.report.failing_routes.clear();
        for (key, error_percent) in self.route_errors.observe(errors) {
            let is_down = self.route_errors.has_outage(&key);
            let is_ongoing = self.route_errors.is_ongoing(&key);
            let reading = readings.get(&(key.service.as_str(), key.url.as_str()));
            let connect_fault = reading.and_then(|reading| reading.connect_fault);
            let failures = reading.map(|reading| reading.failures.clone()).unwrap_or_default();
            self.report.failing_routes.push(FailingRoute {
                service: key.service,
                url: key.url,
                error_percent,
                is_down,
                is_ongoing,
                connect_fault,
                failures,
            });
        }
    }

    /// Observes the two 4xx statuses that can mean that a site does not work.
    fn observe_refusals(&mut self, routes: &[RouteSample<'_>]) {
        let mut rate_limited = Vec::new();
        let mut lost_pages = Vec::new();
        for traffic in routes {
            let url = &traffic.route.url;
            let requests = traffic.sample.requests();
            rate_limited.push((url.clone(), Ratio::new(traffic.rate_limited, requests)));
            lost_pages.push((url.clone(), Ratio::new(traffic.lost_pages, requests)));
        }
        self.report.rate_limited_routes = self.rate_limited.observe(rate_limited);
        self.report.routes_with_lost_pages = self.lost_pages.observe(lost_pages);
    }

    fn forget_old_kills(&mut self, now: Timestamp) {
        // A kill can be in the future if the clock has been set back, so its age is measured in both directions.
        let distance = |at: Timestamp| now.since(at).max(at.since(now));
        self.report
            .out_of_memory
            .retain(|kills| distance(kills.last_at) < REPORT_AGE_MAX);
    }
}
