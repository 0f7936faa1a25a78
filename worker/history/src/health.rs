//! Derives the health report from the samples. Windows are counted in samples, so a step of the clock does not matter.
//!
//! It starts from the previous daemon's report, and ends none of its conditions before the window has filled.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use shoal_fs::disk::space::Disk;
use shoal_proto::model::{FailingRoute, FillingDisk, HealthReport, MemoryKills, Timestamp, Workload};

use crate::limits::{
    DISK_MARGIN, FILLING_DISK, LOW_DISK, MEMORY, PERCENT_DRIFT, REPORT_AGE_MAX, REPORT_ENTRIES_MAX, ROUTE_ERRORS,
    SAMPLE_SECONDS, SAMPLES_PER_TREND_POINT, THROTTLING, TREND_POINTS, Threshold,
};
use crate::{Reading, RouteReading, Sample};

#[derive(Debug)]
pub(crate) struct Health {
    pub(crate) report: HealthReport,
    samples: u64,
    memory: Ratios<Workload>,
    throttling: Ratios<Workload>,
    /// By the service's name and the URL.
    errors: Ratios<(String, String)>,
    /// The available bytes of each disk, oldest first.
    trends: BTreeMap<String, VecDeque<u64>>,
}

impl Health {
    pub(crate) fn new(report: HealthReport) -> Self {
        let routes = report
            .failing_routes
            .iter()
            .map(|it| ((it.service.clone(), it.url.clone()), it.error_percent));
        Self {
            samples: 0,
            memory: Ratios::new(&MEMORY, report.near_memory_limit.clone()),
            throttling: Ratios::new(&THROTTLING, report.throttled.clone()),
            errors: Ratios::new(&ROUTE_ERRORS, routes.collect()),
            trends: BTreeMap::new(),
            report,
        }
    }

    pub(crate) fn add_kills(&mut self, workload: &Workload, count: u64, limit: u64, at: Timestamp) {
        let all = &mut self.report.out_of_memory;
        let mut kills = MemoryKills {
            workload: workload.clone(),
            count,
            first_at: at,
            last_at: at,
            limit,
        };
        if let Some(index) = all.iter().position(|earlier| earlier.workload == *workload) {
            let earlier = all.remove(index);
            kills.count += earlier.count;
            kills.first_at = earlier.first_at;
        }
        all.insert(0, kills);
        all.truncate(REPORT_ENTRIES_MAX);
    }

    pub(crate) fn observe(
        &mut self,
        reading: &Reading,
        workloads: &BTreeMap<Workload, Sample>,
        routes: Option<Vec<(&RouteReading, Sample)>>,
    ) {
        let shares = |share: fn(&Sample) -> Share| workloads.iter().map(|(key, it)| (key.clone(), share(it))).collect();
        self.report.near_memory_limit = self.memory.observe(shares(|it| (it.memory_peak, it.memory_limit)));
        self.report.throttled = self
            .throttling
            .observe(shares(|it| (it.throttled_periods, it.cpu_periods)));
        if let Some(routes) = routes {
            let key = |route: &RouteReading| (route.service_name.clone(), route.url.clone());
            let shares = routes
                .into_iter()
                .map(|(route, it)| (key(route), (it.errors, it.requests())));
            let failing = self.errors.observe(shares.collect()).into_iter();
            self.report.failing_routes = failing
                .map(|((service, url), error_percent)| FailingRoute {
                    service,
                    url,
                    error_percent,
                })
                .collect();
        }
        if let Some(outcome) = &reading.routes {
            self.report.proxy_error = outcome.as_ref().err().cloned();
        }
        let age = |at: Timestamp| reading.at.since(at).max(at.since(reading.at));
        self.report
            .out_of_memory
            .retain(|kills| age(kills.last_at) < REPORT_AGE_MAX);
        self.report.certificate_expiry = reading.certificate_expiry;
        self.observe_disks(&reading.disks);
        self.samples += 1;
    }

    fn observe_disks(&mut self, disks: &[Disk]) {
        let mut trends = take(&mut self.trends);
        let reported = take(&mut self.report.filling_disks);
        for disk in disks {
            let path = disk.path.display().to_string();
            let mut trend = trends.remove(&path).unwrap_or_default();
            if self.samples.is_multiple_of(SAMPLES_PER_TREND_POINT) {
                trend.push_back(disk.available_bytes);
            }
            if trend.len() > *TREND_POINTS.end() {
                trend.pop_front();
            }
            self.report
                .filling_disks
                .extend(filling(disk, &trend, reported.iter().find(|it| it.path == path)));
            self.trends.insert(path, trend);
        }
    }
}

fn filling(disk: &Disk, trend: &VecDeque<u64>, reported: Option<&FillingDisk>) -> Option<FillingDisk> {
    let margin = if reported.is_some() { DISK_MARGIN } else { 1.0 };
    let free = disk.available_bytes as f64;
    let size = disk.bytes as f64;
    if free >= size * FILLING_DISK.0 * margin {
        return None;
    }
    let is_soon = |hours: Option<u32>| hours.is_some_and(|hours| f64::from(hours) < FILLING_DISK.1 * margin);
    let hours_left = if TREND_POINTS.contains(&trend.len()) {
        let growth = growth_per_hour(trend);
        (growth > 0.0).then(|| (free / growth) as u32)
    } else {
        reported.and_then(|reported| reported.hours_left)
    };
    if !is_soon(hours_left) && free >= (size * LOW_DISK.0).min(LOW_DISK.1) * margin {
        return None;
    }
    let used_percent = (100.0 - 100.0 * free / size).round() as u8;
    match reported {
        Some(it) if it.used_percent.abs_diff(used_percent) < 2 && is_soon(it.hours_left) == is_soon(hours_left) => {
            Some(it.clone())
        }
        Some(_) | None => Some(FillingDisk {
            path: disk.path.display().to_string(),
            used_percent,
            hours_left,
        }),
    }
}

/// Fits a line to the available bytes by least squares, like Prometheus's `predict_linear`.
fn growth_per_hour(trend: &VecDeque<u64>) -> f64 {
    let middle = (trend.len() - 1) as f64 / 2.0;
    let mut covariance = 0.0;
    let mut variance = 0.0;
    for (index, available) in trend.iter().enumerate() {
        let offset = index as f64 - middle;
        covariance += offset * (trend[0] as f64 - *available as f64);
        variance += offset * offset;
    }
    covariance / variance * 3600.0 / (SAMPLE_SECONDS * SAMPLES_PER_TREND_POINT) as f64
}

/// A part and its whole.
type Share = (u64, u64);

/// Finds the subjects whose share exceeds a threshold.
#[derive(Debug)]
struct Ratios<K> {
    threshold: &'static Threshold,
    samples: usize,
    /// Newest first.
    windows: BTreeMap<K, VecDeque<Share>>,
    reported: BTreeMap<K, u8>,
}

impl<K: Ord + Clone> Ratios<K> {
    fn new(threshold: &'static Threshold, reported: Vec<(K, u8)>) -> Self {
        Self {
            threshold,
            samples: 0,
            windows: BTreeMap::new(),
            reported: reported.into_iter().collect(),
        }
    }

    /// Takes a sample of each subject, and returns the percentages to report.
    fn observe(&mut self, shares: Vec<(K, Share)>) -> Vec<(K, u8)> {
        let Threshold {
            start,
            end,
            samples,
            part_min,
        } = *self.threshold;
        self.samples += 1;
        let mut windows = take(&mut self.windows);
        let reported = take(&mut self.reported);
        // A route that a new proxy has not yet served has no sample.
        if self.samples < samples {
            self.reported.clone_from(&reported);
        }
        for (key, share) in shares {
            let mut window = windows.remove(&key).unwrap_or_default();
            window.truncate(samples - 1);
            window.push_front(share);
            let (part, whole) = window
                .iter()
                .fold((0, 0), |sum, share| (sum.0 + share.0, sum.1 + share.1));
            let exact = if whole == 0 {
                0.0
            } else {
                100.0 * part as f64 / whole as f64
            };
            let percent = exact.min(100.0).round() as u8;
            let figure = match reported.get(&key).copied() {
                None => (exact > start.into() && part >= part_min).then_some(percent),
                Some(before) if self.samples < samples => Some(before),
                Some(_) if percent < end => None,
                Some(before) if before.abs_diff(percent) < PERCENT_DRIFT => Some(before),
                Some(_) => Some(percent),
            };
            self.reported.extend(figure.map(|figure| (key.clone(), figure)));
            if whole > 0 {
                self.windows.insert(key, window);
            }
        }
        self.reported
            .iter()
            .take(REPORT_ENTRIES_MAX)
            .map(|(key, percent)| (key.clone(), *percent))
            .collect()
    }
}
