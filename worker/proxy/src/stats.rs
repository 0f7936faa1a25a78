//! Counts the requests of each route and task.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use crate::limits::{LATENCY_BOUNDS_MS, RECENT_REQUESTS, RECENT_TIME};
use crate::lock;

/// The status that nginx logs if a client leaves before the response.
pub(crate) const CLIENT_LEFT: u16 = 499;

/// The requests of a route or a task since the proxy started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub service: String,
    pub name: String,
    /// The number of responses in each status class, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// A histogram of the time until the response's headers. `LATENCY_BOUNDS_MS` has the upper bound of each bucket,
    /// and one more bucket counts the slower responses.
    pub latencies: [u64; LATENCY_BOUNDS_MS.len() + 1],
    pub total_micros: u64,
    /// The latest requests that were meant for a task, and those of them that got a 5xx response.
    pub recent_requests: u64,
    pub recent_errors: u64,
}

/// The counters of one route or task. [`Traffic`] describes the fields.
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
        let status_class = usize::from(status.as_u16() / 100).clamp(1, 5);
        self.responses[status_class - 1].fetch_add(1, Relaxed);
        let bucket = LATENCY_BOUNDS_MS.partition_point(|bound| u64::from(*bound) * 1000 < micros);
        self.latencies[bucket].fetch_add(1, Relaxed);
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

    /// Returns `None` if there has been no request.
    pub(crate) fn read(&self) -> Option<Traffic> {
        let mut latest = lock(&self.latest);
        latest.retain(|(at, _)| at.elapsed() < RECENT_TIME);
        let responses = self.responses.each_ref().map(|count| count.load(Relaxed));
        if responses == [0; 5] {
            return None;
        }
        Some(Traffic {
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

impl Record {
    /// Returns the counters of the request's route and of its task, as far as it has them.
    fn counters(&self) -> impl Iterator<Item = &Arc<Counters>> {
        self.route.iter().chain(&self.task)
    }

    /// Counts a request that took `time`, for its route and its task.
    pub(crate) fn count(&self, status: StatusCode, time: Duration) {
        for counters in self.counters() {
            counters.add(status, time);
        }
        // The proxy's own redirects and refusals, and cancelled requests, are no measure of the tasks' health.
        let is_answer_of_task = self.task.is_some() && status != CLIENT_LEFT;
        if status.is_server_error() || is_answer_of_task {
            for counters in self.counters() {
                counters.add_recent(self.start + time, status.is_server_error());
            }
        }
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    time.as_secs() * 1_000_000 + u64::from(time.subsec_micros())
}
