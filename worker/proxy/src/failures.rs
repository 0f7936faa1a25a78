//! Remembers a route's latest failures, and finds what they have in common, so that an alert can say which requests fail
//! and how.
//!
//! The summary reaches people who may not read the access log. It therefore has only the first word of each path.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Instant;

use hyper::Method;
use shoal_proto::model::{FailureKind, FailureSummary};

use crate::limits::{
    CLIENTS_OF_ONE_TASK_MIN, FAILURES_OF_ONE_TASK_MIN, FIXED_PATH_WORDS_MAX, PATH_PREFIXES_MAX, PATH_WORD_BYTES_MAX,
    SUMMARIZED_FAILURE_AGE_MAX, SUMMARIZED_FAILURES_MAX, SUMMARIZED_FAILURES_MIN, SUMMARIZED_PERCENT_MIN,
};

/// A client can invent other methods, and so write any word into an alert.
const NAMED_METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// Other segments with a dot are not shown. They may be a person's name, or a domain that a chat turns into a link.
const NAMED_EXTENSIONS: [&str; 6] = [".php", ".html", ".json", ".xml", ".js", ".css"];

#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The oldest comes first.
    latest: VecDeque<Failure>,
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) at: Instant,
    pub(crate) kind: FailureKind,
    /// The result of [`request_name`], if the request is still known.
    pub(crate) request: Option<String>,
    /// `None` if the request went to no task.
    pub(crate) task: Option<String>,
    /// `None` if it is no longer known.
    pub(crate) client: Option<IpAddr>,
}

impl Failures {
    pub(crate) fn add(&mut self, failure: Failure) {
        if self.latest.len() == SUMMARIZED_FAILURES_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(failure);
    }

    pub(crate) fn summary(&mut self, now: Instant) -> FailureSummary {
        self.latest
            .retain(|failure| now.duration_since(failure.at) < SUMMARIZED_FAILURE_AGE_MAX);
        let total = self.latest.len();
        if total < SUMMARIZED_FAILURES_MIN {
            return FailureSummary::default();
        }
        let requests = self.latest.iter().filter_map(|failure| failure.request.clone());
        let kinds = self.latest.iter().map(|failure| failure.kind);
        FailureSummary {
            requests: most_common(requests, total),
            kinds: most_common(kinds, total),
            task: self.only_task(),
        }
    }

    fn only_task(&self) -> Option<String> {
        let task = &self.latest.front()?.task;
        let is_only = self.latest.iter().all(|failure| failure.task == *task);
        let clients: BTreeSet<IpAddr> = self.latest.iter().filter_map(|failure| failure.client).collect();
        if is_only && self.latest.len() >= FAILURES_OF_ONE_TASK_MIN && clients.len() >= CLIENTS_OF_ONE_TASK_MIN {
            return task.clone();
        }
        None
    }
}

/// Returns the fewest values that account for most of `total` failures, or none if that takes too many.
fn most_common<T: Ord>(values: impl Iterator<Item = T>, total: usize) -> BTreeSet<T> {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    // A value that occurs once is no pattern.
    let mut repeated: Vec<(T, usize)> = counts.into_iter().filter(|(_, count)| *count > 1).collect();
    repeated.sort_by_key(|(_, count)| Reverse(*count));
    let mut chosen = BTreeSet::new();
    let mut covered = 0;
    for (value, count) in repeated.into_iter().take(FailureSummary::ENTRIES_MAX) {
        chosen.insert(value);
        covered += count;
        if covered * 100 >= total * SUMMARIZED_PERCENT_MIN {
            return chosen;
        }
    }
    BTreeSet::new()
}

/// Returns the method and the path up to its first word after the route's own path, such as `GET /shop/orders/*`.
/// Returns `None` for an unusual method, or if the path has no such word.
pub(crate) fn request_name(method: &Method, url: &str, route_url: &str) -> Option<String> {
    if !NAMED_METHODS.contains(&method.as_str()) {
        return None;
    }
    let mut of_route = path_segments(route_url);
    let mut of_request = path_segments(url).peekable();
    let mut named = Vec::new();
    while let Some(segment) = of_request.next_if(|segment| of_route.next() == Some(segment)) {
        named.push(segment);
    }
    for _ in 0..PATH_PREFIXES_MAX {
        named.extend(of_request.next_if(|segment| is_prefix(segment)));
    }
    if let Some(segment) = of_request.next() {
        if !is_word(segment) {
            return None;
        }
        named.push(segment);
    }
    if of_request.next().is_some() {
        named.push("*");
    }
    Some(format!("{method} /{}", named.join("/")))
}

/// Returns the first segment after the route's own path and any prefixes, such as `orders` for `/en/orders/7`.
pub(crate) fn section<'a>(url: &'a str, route_url: &str) -> &'a str {
    let mut own_segments = path_segments(url).skip(path_segments(route_url).count());
    own_segments.find(|segment| !is_prefix(segment)).unwrap_or_default()
}

/// Returns whether the request writes to a path without an ID, such as `POST /api/orders`.
pub(crate) fn writes_to_fixed_path(method: &Method, url: &str, route_url: &str) -> bool {
    let own_segments = path_segments(url).skip(path_segments(route_url).count());
    let mut words = own_segments.skip_while(|segment| is_prefix(segment));
    let has_only_words = words.by_ref().take(FIXED_PATH_WORDS_MAX).all(is_word);
    !method.is_safe() && has_only_words && words.next().is_none()
}

fn path_segments(url: &str) -> impl Iterator<Item = &str> {
    // The scheme and the host come first.
    url.split('/').filter(|segment| !segment.is_empty()).skip(2)
}

/// Returns whether a segment is a language, `api` or a version, as in `/en/api/v1/orders`.
fn is_prefix(segment: &str) -> bool {
    matches!(
        segment.as_bytes(),
        b"api" | [b'v', b'0'..=b'9'] | [b'a'..=b'z', b'a'..=b'z']
    )
}

/// IDs and tokens have digits or capitals, or are long.
fn is_word(segment: &str) -> bool {
    let mut stems = NAMED_EXTENSIONS
        .iter()
        .filter_map(|extension| segment.strip_suffix(extension));
    let stem = stems.next().unwrap_or(segment);
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || b"-_".contains(&byte);
    stem.len() <= PATH_WORD_BYTES_MAX && stem.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ERROR: FailureKind = FailureKind::Status(500);

    fn add(failures: &mut Failures, count: usize, kind: FailureKind, request: &str, at: Instant) {
        for _ in 0..count {
            failures.add(Failure {
                at,
                kind,
                request: Some(request.to_owned()),
                task: None,
                client: None,
            });
        }
    }

    #[test]
    fn a_fixed_path_has_no_id() {
        for (method, path, expected) in [
            (Method::POST, "/api/v1/orders", true),
            (Method::POST, "/account/login", true),
            (Method::GET, "/api/v1/orders", false),
            (Method::POST, "/rooms/17/messages", false),
            (Method::POST, "/posts/summer-sale/views", false),
            (Method::PUT, "/17", false),
        ] {
            let url = format!("https://shop.test{path}");
            assert_eq!(
                writes_to_fixed_path(&method, &url, "https://shop.test"),
                expected,
                "{path}"
            );
        }
    }

    #[test]
    fn a_task_is_named_only_if_it_has_had_all_failures_of_several_clients() {
        let at = Instant::now();
        let named_after = |requests: &[(&str, u8)]| {
            let mut failures = Failures::default();
            for (task, client) in requests {
                failures.add(Failure {
                    at,
                    kind: ERROR,
                    request: None,
                    task: Some((*task).to_owned()),
                    client: Some(IpAddr::from([192, 0, 2, *client])),
                });
            }
            failures.summary(at).task
        };
        let four_clients = [("web.2", 1), ("web.2", 2), ("web.2", 3), ("web.2", 4)];
        let mut requests = four_clients.repeat(2);
        assert_eq!(named_after(&requests).as_deref(), Some("web.2"));
        assert_eq!(named_after(&four_clients), None);
        assert_eq!(named_after(&[("web.2", 1); 20]), None);
        requests.push(("web.1", 1));
        assert_eq!(named_after(&requests), None);
    }

    #[test]
    fn a_request_is_named_without_ids_or_secrets() {
        for (route_path, path, expected) in [
            ("", "/", Some("GET /")),
            ("", "/orders/", Some("GET /orders")),
            ("", "/checkout.php", Some("GET /checkout.php")),
            ("", "/hooks/opensesame", Some("GET /hooks/*")),
            ("", "/api/v1/orders/7/items", Some("GET /api/v1/orders/*")),
            ("/Shop2", "/Shop2/cart/7", Some("GET /Shop2/cart/*")),
            ("", "/en/api/v4/pay", Some("GET /en/api/v4/pay")),
            ("", "/a7f3c9", None),
            ("", "/jane.doe", None),
            ("", "/correcthorsebatterystaple", None),
            ("", "/`reboot`", None),
        ] {
            let url = format!("https://shop.test{path}");
            let name = request_name(&Method::GET, &url, &format!("https://*.test{route_path}"));
            assert_eq!(name.as_deref(), expected, "{path}");
        }
        let invented = Method::from_bytes(b"CALL-ME").unwrap();
        assert_eq!(request_name(&invented, "https://shop.test/", "https://shop.test"), None);
    }

    #[test]
    fn the_summary_has_what_most_failures_share() {
        let now = Instant::now();
        let mut failures = Failures::default();
        add(&mut failures, 2, ERROR, "POST /orders", now);
        assert_eq!(failures.summary(now), FailureSummary::default(), "they are too few");

        add(&mut failures, 8, ERROR, "POST /orders", now);
        add(&mut failures, 2, FailureKind::Abandoned, "GET /admin", now);
        let summary = failures.summary(now);
        assert_eq!(summary.requests, BTreeSet::from(["POST /orders".to_owned()]));
        assert_eq!(summary.kinds, BTreeSet::from([ERROR]));

        let later = now + SUMMARIZED_FAILURE_AGE_MAX;
        assert_eq!(failures.summary(later), FailureSummary::default());
    }

    #[test]
    fn no_request_is_named_if_many_fail() {
        let now = Instant::now();
        let mut failures = Failures::default();
        for request in ["GET /", "GET /cart", "GET /help", "GET /news", "GET /search"].repeat(100) {
            add(&mut failures, 1, FailureKind::Abandoned, request, now);
        }
        let summary = failures.summary(now);
        assert!(summary.requests.is_empty());
        assert_eq!(summary.kinds, BTreeSet::from([FailureKind::Abandoned]));
        assert_eq!(failures.latest.len(), SUMMARIZED_FAILURES_MAX);
    }
}
