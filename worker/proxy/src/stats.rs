//! Counts the requests of each route and task.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hyper::header::{ACCEPT, CONTENT_LENGTH, TRANSFER_ENCODING};
use hyper::{HeaderMap, Method, StatusCode};
use serde::{Deserialize, Serialize};
use shoal_proto::model::{ConnectFault, FailureKind, FailureSummary};

use crate::acceptance::Audience;
use crate::failures::{Failure, Failures, request_name, section, writes_to_fixed_path};
use crate::known_paths::{KnownPaths, PathId};
use crate::limits::{
    ABANDONED_AFTER, ABANDONED_IN_SILENCE_AFTER, FORM_BYTES_MAX, LATENCY_BOUNDS_MS, LONG_POLL_TIMEOUT, RECENT_REQUESTS,
    RECENT_TIME, SILENCE_BEFORE_REQUEST,
};
use crate::lock;
use crate::served_pages::{PageId, ServedPages};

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
    /// The latest requests that were meant for a task, and those of them that failed.
    pub recent_requests: u64,
    pub recent_errors: u64,
    /// The requests whose clients gave up after a long wait. They are among the 4xx responses.
    #[serde(default)]
    pub abandoned: u64,
    /// The responses that their task cut short. They are counted under their status too, which is below 500.
    #[serde(default)]
    pub truncated: u64,
    /// Why the latest attempt to connect to one of the route's tasks has failed. It is `None` in a task's counters.
    #[serde(default)]
    pub connect_fault: Option<ConnectFault>,
    /// The responses with status 429, whether the proxy or a task gave it.
    #[serde(default)]
    pub rate_limited: u64,
    /// The responses with status 404 for pages that the host name has served before, and for its own scripts. It is 0
    /// in a task's counters.
    #[serde(default)]
    pub lost_pages: u64,
    /// The 4xx responses on paths that have begun to refuse everyone. It is 0 in a task's counters.
    #[serde(default)]
    pub refused: u64,
    /// It is empty in a task's counters.
    #[serde(default)]
    pub failures: FailureSummary,
}

/// The counters of one route or task. [`Traffic`] describes the fields.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) service: String,
    pub(crate) name: String,
    responses: [AtomicU64; 5],
    latencies: [AtomicU64; LATENCY_BOUNDS_MS.len() + 1],
    total_micros: AtomicU64,
    abandoned: AtomicU64,
    truncated: AtomicU64,
    rate_limited: AtomicU64,
    lost_pages: AtomicU64,
    refused: AtomicU64,
    pub(crate) connect_fault: Mutex<Option<ConnectFault>>,
    /// When the latest requests ended, and whether they failed.
    latest: Mutex<VecDeque<(Instant, bool)>>,
    /// It stays empty in a task's counters.
    known_paths: Mutex<KnownPaths>,
    /// The same for the pages that browsers load. They are judged by [`section`], because on a site with many pages no
    /// single one may be in steady use.
    known_sections: Mutex<KnownPaths>,
    pub(crate) failures: Mutex<Failures>,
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
        if status == StatusCode::TOO_MANY_REQUESTS {
            self.rate_limited.fetch_add(1, Relaxed);
        }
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

    /// Turns a success into a failure, because its body was cut short after its headers had been counted.
    pub(crate) fn add_truncated(&self) {
        self.truncated.fetch_add(1, Relaxed);
        if let Some((_, has_failed)) = lock(&self.latest).iter_mut().rfind(|(_, has_failed)| !has_failed) {
            *has_failed = true;
        }
    }

    /// Returns whether a request was answered after `start`, or shortly before it.
    fn has_answered_around(&self, start: Instant) -> bool {
        lock(&self.latest)
            .iter()
            .any(|(at, has_failed)| *at + SILENCE_BEFORE_REQUEST >= start && !has_failed)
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
            abandoned: self.abandoned.load(Relaxed),
            truncated: self.truncated.load(Relaxed),
            connect_fault: *lock(&self.connect_fault),
            rate_limited: self.rate_limited.load(Relaxed),
            lost_pages: self.lost_pages.load(Relaxed),
            refused: self.refused.load(Relaxed),
            failures: lock(&self.failures).summary(Instant::now()),
            recent_requests: latest.len() as u64,
            recent_errors: latest.iter().filter(|(_, has_failed)| *has_failed).count() as u64,
        })
    }
}

/// How soon a client expects the response's headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// A browser loads a page, or submits a form without a large file.
    Short,
    /// A script calls an API. The earlier answers of its path show whether it is a long poll.
    AsBefore,
    /// The request may be an upload, or a long poll of an unknown client.
    Unknown,
    /// The request waits for events, so its client may leave at any time.
    Unlimited,
}

impl Patience {
    /// `timeout` is the route's option.
    pub(crate) fn of(method: &Method, headers: &HeaderMap, timeout: Option<Duration>) -> Self {
        let prefers = |media_type: &str| {
            headers
                .get(ACCEPT)
                .is_some_and(|types| types.as_bytes().starts_with(media_type.as_bytes()))
        };
        let is_form = *method == Method::POST && has_small_body(headers);
        // Browsers mark the requests of `fetch` and `XMLHttpRequest` in this way.
        let is_fetch = headers.get("sec-fetch-dest").is_some_and(|value| value == "empty");
        let is_call = !method.is_safe() || is_fetch || prefers("application/json");
        if (*method == Method::GET || is_form) && prefers("text/html") {
            Self::Short
        } else if prefers("text/event-stream") || timeout.is_some_and(|timeout| timeout >= LONG_POLL_TIMEOUT) {
            Self::Unlimited
        } else if is_call && has_small_body(headers) {
            Self::AsBefore
        } else {
            Self::Unknown
        }
    }
}

fn has_small_body(headers: &HeaderMap) -> bool {
    match headers.get(CONTENT_LENGTH) {
        Some(length) => {
            let bytes = length.to_str().ok().and_then(|text| text.parse::<u64>().ok());
            bytes.is_some_and(|bytes| bytes <= FORM_BYTES_MAX)
        }
        None => !headers.contains_key(TRANSFER_ENCODING),
    }
}

/// What is counted and logged of a request.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) start: Instant,
    pub(crate) client: IpAddr,
    pub(crate) method: Method,
    pub(crate) url: String,
    /// The request's page, and those that its host name has served.
    pub(crate) page: Option<(PageId, Arc<Mutex<ServedPages>>)>,
    /// A browser asks for a script that one of the site's own pages names.
    pub(crate) is_own_script: bool,
    pub(crate) patience: Patience,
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

    /// Returns whether a client that left after `time` gave up waiting, as opposed to moving on to another page.
    fn is_abandoned(&self, time: Duration) -> bool {
        let Some(counters) = self.task.as_ref().or(self.route.as_ref()) else {
            return false;
        };
        let is_silent = time >= ABANDONED_IN_SILENCE_AFTER && !counters.has_answered_around(self.start);
        match self.patience {
            Patience::Short => is_silent || time >= ABANDONED_AFTER,
            Patience::AsBefore => is_silent || self.has_hanging_path(time),
            Patience::Unknown => is_silent,
            Patience::Unlimited => false,
        }
    }

    /// Records that the client left after `time`, and returns whether the request's path has stopped answering.
    fn has_hanging_path(&self, time: Duration) -> bool {
        let Some(route) = &self.route else { return false };
        if time < ABANDONED_IN_SILENCE_AFTER {
            return false;
        }
        lock(&route.known_paths).add_abandoned(PathId::new(&self.method, &self.url), self.start)
    }

    /// Records a task's answer to a page, a form or a script.
    fn add_answer_of_path(&self, status: StatusCode, time: Duration) {
        let Some(route) = &self.route else { return };
        let (paths, name, audience) = if self.patience == Patience::AsBefore || !self.method.is_safe() {
            (&route.known_paths, self.url.as_str(), Audience::Callers)
        } else if self.patience == Patience::Short {
            (
                &route.known_sections,
                section(&self.url, &route.name),
                Audience::Readers,
            )
        } else {
            return;
        };
        let id = PathId::new(&self.method, name);
        let now = self.start + time;
        let mut paths = lock(paths);
        paths.add_answer(id, time, now);
        // A path with an ID may name something that was deleted. Lost pages have their own rule.
        if status == StatusCode::NOT_FOUND && !writes_to_fixed_path(&self.method, &self.url, &route.name) {
            return;
        }
        let refuses_everyone = paths.add_status(id, status, self.client, audience, now);
        drop(paths);
        if refuses_everyone {
            route.refused.fetch_add(1, Relaxed);
            self.add_failure(FailureKind::Status(status.as_u16()), time);
        }
    }

    fn add_failure(&self, kind: FailureKind, time: Duration) {
        let Some(route) = &self.route else { return };
        let failure = Failure {
            at: self.start + time,
            kind,
            request: request_name(&self.method, &self.url, &route.name),
            task: self.task.as_ref().map(|task| task.name.clone()),
            client: Some(self.client),
        };
        lock(&route.failures).add(failure);
    }

    /// Counts a request that took `time`, for its route and its task.
    pub(crate) fn count(&self, status: StatusCode, time: Duration) {
        for counters in self.counters() {
            counters.add(status, time);
        }
        if status == CLIENT_LEFT && self.is_abandoned(time) {
            for counters in self.counters() {
                counters.abandoned.fetch_add(1, Relaxed);
                counters.add_recent(self.start + time, true);
            }
            self.add_failure(FailureKind::Abandoned, time);
        } else if status.is_server_error() {
            self.add_failure(FailureKind::Status(status.as_u16()), time);
        }
        // The proxy's own redirects and refusals, and other cancelled requests, are no measure of the tasks' health.
        let is_answer_of_task = self.task.is_some() && status != CLIENT_LEFT;
        if status.is_server_error() || is_answer_of_task {
            for counters in self.counters() {
                counters.add_recent(self.start + time, status.is_server_error());
            }
        }
        if is_answer_of_task {
            self.add_answer_of_path(status, time);
        }
        // A sign-in service that has lost the path of its check answers every visitor with 404.
        if (is_answer_of_task || status == StatusCode::NOT_FOUND)
            && let Some(route) = &self.route
            && let Some((page, served)) = &self.page
        {
            let is_lost = lock(served).observe(*page, &self.method, status, self.start + time);
            if is_lost || (self.is_own_script && status == StatusCode::NOT_FOUND) {
                route.lost_pages.fetch_add(1, Relaxed);
            }
        }
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    time.as_secs() * 1_000_000 + u64::from(time.subsec_micros())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a request for a page of this route, which a task has taken.
    fn page_request(route: &Arc<Counters>) -> Record {
        Record {
            start: Instant::now(),
            client: IpAddr::from([192, 0, 2, 1]),
            method: Method::GET,
            url: String::new(),
            page: None,
            is_own_script: false,
            patience: Patience::Short,
            route: Some(route.clone()),
            task: Some(Counters::new("web", "task".to_owned())),
            failed: Vec::new(),
        }
    }

    #[test]
    fn a_form_is_as_urgent_as_a_page_unless_it_is_an_upload() {
        for (accept, length, patience) in [
            ("text/html,*/*", "120", Patience::Short),
            ("text/html,*/*", "5000000", Patience::Unknown),
            ("application/json", "120", Patience::AsBefore),
            ("application/json", "5000000", Patience::Unknown),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, accept.parse().unwrap());
            headers.insert(CONTENT_LENGTH, length.parse().unwrap());
            assert_eq!(Patience::of(&Method::POST, &headers, None), patience, "{headers:?}");
        }
    }

    #[test]
    fn a_client_that_leaves_counts_only_after_a_long_wait() {
        let route = Counters::new("web", "https://a.test".to_owned());
        let task = Counters::new("web", "task".to_owned());
        let first_start = Instant::now();
        let request = |accept: &str, timeout: Option<Duration>, second: u64| {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, accept.parse().unwrap());
            Record {
                start: first_start + Duration::from_secs(second),
                patience: Patience::of(&Method::GET, &headers, timeout),
                task: Some(task.clone()),
                ..page_request(&route)
            }
        };
        request("text/html", None, 0).count(StatusCode::OK, Duration::from_millis(5));
        // The task answers nobody after that first request.
        for (record, seconds, has_failed) in [
            (request("*/*", None, 1), 60, false),
            (request("text/html,*/*", None, 1), 2, false),
            (request("text/html,*/*", None, 1), 15, true),
            (request("*/*", None, 20), 1, false),
            (request("*/*", None, 20), 2, true),
            (request("text/event-stream", None, 20), 60, false),
            (request("*/*", Some(LONG_POLL_TIMEOUT), 20), 60, false),
        ] {
            let before = route.read().unwrap().abandoned;
            record.count(StatusCode::from_u16(CLIENT_LEFT).unwrap(), Duration::from_secs(seconds));
            assert_eq!(route.read().unwrap().abandoned > before, has_failed, "{record:?}");
        }
        assert_eq!(route.read().unwrap().recent_errors, 2);
    }

    #[test]
    fn a_script_s_orders_count_when_they_hang_while_other_paths_answer() {
        let route = Counters::new("web", "https://a.test".to_owned());
        let task = Counters::new("web", "task".to_owned());
        let first_start = Instant::now();
        let post = |path: &str, second: u64| Record {
            start: first_start + Duration::from_secs(second),
            method: Method::POST,
            url: format!("https://a.test{path}"),
            patience: Patience::of(&Method::POST, &HeaderMap::new(), None),
            task: Some(task.clone()),
            ..page_request(&route)
        };
        let left = StatusCode::from_u16(CLIENT_LEFT).unwrap();
        post("/order", 0).count(StatusCode::CREATED, Duration::from_millis(5));
        for second in 20..25 {
            post("/cart", second).count(StatusCode::OK, Duration::from_millis(5));
            post("/order", second).count(left, Duration::from_secs(5));
            post("/poll", second).count(left, Duration::from_secs(30));
        }
        assert_eq!(route.read().unwrap().abandoned, 3);
    }

    #[test]
    fn a_form_or_a_page_that_begins_to_refuse_everyone_fails() {
        for (method, refusal, expected) in [
            (Method::POST, StatusCode::FORBIDDEN, Some("POST /order")),
            (Method::GET, StatusCode::FORBIDDEN, Some("GET /order")),
            (Method::GET, StatusCode::UNAUTHORIZED, Some("GET /order")),
            // Lost pages have their own rule.
            (Method::GET, StatusCode::NOT_FOUND, None),
        ] {
            let route = Counters::new("web", "https://a.test".to_owned());
            for status in [StatusCode::SEE_OTHER, refusal] {
                for client in 1..=27 {
                    let record = Record {
                        client: IpAddr::from([192, 0, 2, client]),
                        method: method.clone(),
                        url: "https://a.test/order".to_owned(),
                        ..page_request(&route)
                    };
                    record.count(status, Duration::ZERO);
                }
            }
            let traffic = route.read().unwrap();
            assert_eq!(
                traffic.refused,
                if expected.is_some() { 8 } else { 0 },
                "{method} {refusal}"
            );
            assert_eq!(traffic.failures.requests.first().map(String::as_str), expected);
        }
    }

    #[test]
    fn pages_are_judged_by_their_section() {
        for (refused_section, expected) in [("product", 8), ("admin", 0)] {
            let route = Counters::new("web", "https://a.test".to_owned());
            let get = |section: &str, number: u8, status: StatusCode| {
                let record = Record {
                    client: IpAddr::from([192, 0, 2, number]),
                    url: format!("https://a.test/{section}/{number}"),
                    ..page_request(&route)
                };
                record.count(status, Duration::ZERO);
            };
            for number in 1..=27 {
                get("product", number, StatusCode::OK);
            }
            for number in 1..=27 {
                get(refused_section, number, StatusCode::FORBIDDEN);
                get("news", number, StatusCode::OK);
            }
            assert_eq!(route.read().unwrap().refused, expected, "{refused_section}");
        }
    }

    #[test]
    fn a_page_is_also_lost_if_the_sign_in_service_answers_404() {
        let route = Counters::new("web", "https://a.test".to_owned());
        let page = Some((PageId::new("a.test", "/", None), Arc::default()));
        let admitted = Record {
            page: page.clone(),
            ..page_request(&route)
        };
        admitted.count(StatusCode::OK, Duration::ZERO);
        let refused = Record {
            page,
            task: None,
            ..page_request(&route)
        };
        for status in [StatusCode::UNAUTHORIZED, StatusCode::NOT_FOUND] {
            refused.count(status, Duration::from_mins(1));
        }
        assert_eq!(route.read().unwrap().lost_pages, 1);
    }

    #[test]
    fn a_missing_script_counts_as_a_lost_page_although_it_has_never_been_served() {
        for (is_own_script, status, expected) in [
            (true, StatusCode::NOT_FOUND, 1),
            (true, StatusCode::OK, 0),
            (false, StatusCode::NOT_FOUND, 0),
        ] {
            let route = Counters::new("web", "https://a.test".to_owned());
            let record = Record {
                page: Some((PageId::new("a.test", "/app.js", None), Arc::default())),
                is_own_script,
                patience: Patience::Unknown,
                ..page_request(&route)
            };
            record.count(status, Duration::ZERO);
            assert_eq!(route.read().unwrap().lost_pages, expected);
        }
    }
}
