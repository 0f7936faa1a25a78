//! Counts requests, and keeps the latest ones as the access log.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use hyper::{Method, StatusCode};

use crate::control::{LogEntry, Reply, Traffic};
use crate::limits::{LATENCY_BOUNDS_MS, LOG_ENTRIES, RECENT_REQUESTS, RECENT_TIME};
use crate::lock;

/// The status that nginx logs if a client leaves before the response.
pub(crate) const CLIENT_LEFT: u16 = 499;

#[derive(Debug, Default)]
pub(crate) struct Counters {
    service: String,
    name: String,
    responses: [AtomicU64; 5],
    latencies: [AtomicU64; LATENCY_BOUNDS_MS.len() + 1],
    total_micros: AtomicU64,
    /// When the latest requests ended, and whether they failed.
    latest: Mutex<VecDeque<(Instant, bool)>>,
}

impl Counters {
    pub(crate) fn new(service: &str, name: String) -> Arc<Self> {
        Arc::new(Self { service: service.to_owned(), name, ..Self::default() })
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

/// A request, in a form that is cheap to store.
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
    /// Sequence numbers begin at the time of the start, so that they go on rising when the proxy is replaced.
    first: u64,
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    dropped: u64,
    entries: VecDeque<(Record, StatusCode, Duration)>,
}

impl AccessLog {
    pub(crate) fn new() -> Self {
        Self { first: unix_micros(), recent: Mutex::default() }
    }

    pub(crate) fn add(&self, record: Record, status: StatusCode) {
        let time = record.start.elapsed();
        record.route.iter().chain(&record.task).for_each(|counters| counters.add(status, time));
        // The proxy's own redirects and refusals, and cancelled requests, are no measure of the tasks' health.
        if status.is_server_error() || (record.task.is_some() && status != CLIENT_LEFT) {
            for counters in record.route.iter().chain(&record.task) {
                counters.add_recent(record.start + time, status.is_server_error());
            }
        }
        let mut recent = lock(&self.recent);
        if recent.entries.len() == LOG_ENTRIES {
            recent.entries.pop_front();
            recent.dropped += 1;
        }
        recent.entries.push_back((record, status, time));
    }

    pub(crate) fn read(&self, after: u64) -> Reply {
        let recent = lock(&self.recent);
        let oldest = self.first + recent.dropped;
        let now = unix_micros();
        let instant = Instant::now();
        let unread = (oldest..).zip(&recent.entries).skip_while(|(sequence, _)| *sequence <= after);
        let log = unread.map(|(sequence, (record, status, time))| LogEntry {
            sequence,
            unix_micros: now.saturating_sub(micros(instant - record.start)),
            client: record.client.to_string(),
            method: record.method.to_string(),
            url: record.url.clone(),
            status: status.as_u16(),
            micros: micros(*time),
            service: record.route.as_ref().map(|route| route.service.clone()).unwrap_or_default(),
            task: record.task.as_ref().map(|task| task.name.clone()).unwrap_or_default(),
            failed_tasks: record.failed.iter().map(|task| task.name.clone()).collect(),
        });
        Reply {
            log: log.collect(),
            missed: oldest.saturating_sub(after.saturating_add(1).max(self.first)),
            ..Reply::default()
        }
    }
}

fn micros(time: Duration) -> u64 {
    time.as_secs() * 1_000_000 + u64::from(time.subsec_micros())
}

fn unix_micros() -> u64 {
    micros(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}
