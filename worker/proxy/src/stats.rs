//! Counts requests, and passes them to the access log.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hyper::{Method, StatusCode};

use crate::access_log::Lines;
use crate::control::Traffic;
use crate::limits::{LATENCY_BOUNDS_MS, RECENT_REQUESTS, RECENT_TIME};
use crate::lock;

/// The status that nginx logs if a client leaves before the response.
pub(crate) const CLIENT_LEFT: u16 = 499;

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) service: String,
    pub(crate) name: String,
    responses: [AtomicU64; 5],
    latencies: [AtomicU64; LATENCY_BOUNDS_MS.len() + 1],
    total_micros: AtomicU64,
    /// When the latest requests ended, and whether they failed.
    latest: Mutex<VecDeque<(Instant, bool)>>,
}

impl Counters {
    pub(crate) fn new(service: &str, name: String) -> Arc<Self> {
        Arc::new(Self {
            service: service.to_owned(),
            name,
            ..Self::default()
        })
    }

    pub(crate) fn add(&self, status: StatusCode, time: Duration) {
        let micros = micros(time);
        self.responses[usize::from(status.as_u16() / 100).clamp(1, 5) - 1].fetch_add(1, Relaxed);
        self.latencies[LATENCY_BOUNDS_MS.partition_point(|bound| u64::from(*bound) * 1000 < micros)]
            .fetch_add(1, Relaxed);
        self.total_micros.fetch_add(micros, Relaxed);
    }

    pub(crate) fn add_recent(&self, at: Instant, has_failed: bool) {
        let mut latest = lock(&self.latest);
        if latest.len() == RECENT_REQUESTS {
            latest.pop_front();
        }
        latest.push_back((at, has_failed));
    }

    pub(crate) fn forget_recent(&self) {
        lock(&self.latest).clear();
    }

    pub(crate) fn read(&self) -> Option<Traffic> {
        let mut latest = lock(&self.latest);
        latest.retain(|(at, _)| at.elapsed() < RECENT_TIME);
        let responses = self.responses.each_ref().map(|count| count.load(Relaxed));
        (responses != [0; 5]).then(|| Traffic {
            service: self.service.clone(),
            name: self.name.clone(),
            responses,
            latencies: self.latencies.each_ref().map(|count| count.load(Relaxed)),
            total_micros: self.total_micros.load(Relaxed),
            recent_requests: latest.len() as u64,
            recent_errors: latest.iter().filter(|(_, has_failed)| *has_failed).count() as u64,
        })
    }
}

/// What is counted and logged of a request.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) start: Instant,
    pub(crate) client: IpAddr,
    pub(crate) method: Method,
    pub(crate) url: String,
    pub(crate) route: Option<Arc<Counters>>,
    pub(crate) task: Option<Arc<Counters>>,
    /// The tasks of the earlier attempts.
    pub(crate) failed: Vec<Arc<Counters>>,
}

#[derive(Debug)]
pub(crate) struct AccessLog {
    pub(crate) lines: Lines,
}

impl AccessLog {
    pub(crate) fn new() -> Self {
        Self { lines: Lines::new() }
    }

    pub(crate) fn add(&self, record: Record, status: StatusCode) {
        let time = record.start.elapsed();
        record
            .route
            .iter()
            .chain(&record.task)
            .for_each(|counters| counters.add(status, time));
        // The proxy's own redirects and refusals, and cancelled requests, are no measure of the tasks' health.
        if status.is_server_error() || (record.task.is_some() && status != CLIENT_LEFT) {
            for counters in record.route.iter().chain(&record.task) {
                counters.add_recent(record.start + time, status.is_server_error());
            }
        }
        self.lines.add(&record, status.as_u16(), time);
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    time.as_secs() * 1_000_000 + u64::from(time.subsec_micros())
}
