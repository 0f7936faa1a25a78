//! The series of HTTP routes: each node serves its own traffic, and the leader the state of routes and certificates.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use shoal_api::types::Route;
use shoal_proxy::LATENCY_BOUNDS_MS;
use shoal_proxy::control::Reply;

use super::family::{Family, NO_LABELS};

const PROXY_UP: Family = Family::new("shoal_proxy_up", "Whether this node serves the routes that it should.");
const REQUESTS: Family = Family::new("shoal_route_requests", "Requests that this node answered for a route.");
const DURATION: Family = Family::new(
    "shoal_route_duration_seconds",
    "Time until the headers of a route's responses.",
);
const TASK_REQUESTS: Family = Family::new("shoal_route_task_requests", "Requests that this node sent to a task.");
const TASK_DURATION: Family = Family::new(
    "shoal_route_task_duration_seconds",
    "Time until the headers of a task's responses.",
);
const READY_TASKS: Family = Family::new("shoal_route_ready_tasks", "Tasks that can get a route's requests.");
const EXPIRY: Family = Family::new(
    "shoal_route_certificate_expiry_timestamp_seconds",
    "When the certificate of a host expires.",
);
const PROBLEM: Family = Family::new(
    "shoal_route_certificate_problem",
    "Whether the certificate of a host needs attention.",
);

/// In the order in which the proxy counts responses.
const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// Returns the upper bounds of the latency buckets, in seconds.
fn bucket_bounds() -> impl Iterator<Item = f64> {
    let finite = LATENCY_BOUNDS_MS.map(|bound| f64::from(bound) / 1e3);
    finite.into_iter().chain([f64::INFINITY])
}

/// The traffic of this node's proxy. `None` if the proxy does not answer.
#[derive(Debug)]
pub(super) struct ProxySeries(pub(super) Option<Reply>);

impl Collector for ProxySeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        PROXY_UP.gauge(&mut encoder, [(NO_LABELS, i64::from(self.0.is_some()))])?;
        let Some(reply) = &self.0 else { return Ok(()) };
        let by_route = ("route", &reply.routes, REQUESTS, DURATION);
        let by_task = ("task", &reply.tasks, TASK_REQUESTS, TASK_DURATION);
        for (label, counters, requests_family, duration_family) in [by_route, by_task] {
            let mut counts = Vec::new();
            let mut times = Vec::new();
            for traffic in counters {
                let service = ("service", traffic.service.as_str());
                let name = (label, traffic.name.as_str());
                for (class, count) in STATUS_CLASSES.into_iter().zip(traffic.responses) {
                    counts.push(([service, name, ("code", class)], count));
                }
                let total_seconds = traffic.total_micros as f64 / 1e6;
                let buckets = bucket_bounds().zip(traffic.latencies).collect();
                times.push(([service, name], (total_seconds, buckets)));
            }
            requests_family.counter(&mut encoder, counts)?;
            duration_family.histogram(&mut encoder, times)?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone)]
pub(super) struct RouteSeries(pub(super) Vec<Route>);

impl Collector for RouteSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let ready_tasks = self.0.iter().map(|route| {
            let labels = [("service", route.service.as_str()), ("route", &route.url)];
            (labels, route.ready_tasks as i64)
        });
        READY_TASKS.gauge(&mut encoder, ready_tasks)?;

        // Several routes can share a host, and with it a certificate.
        let mut certificates = BTreeMap::new();
        for route in &self.0 {
            if let Some(certificate) = &route.certificate {
                certificates.insert([("host", route.host.as_str())], certificate);
            }
        }
        let expiries = certificates.iter().filter_map(|(labels, certificate)| {
            let not_after = certificate.not_after?;
            Some((*labels, not_after.0.unix_timestamp()))
        });
        EXPIRY.gauge(&mut encoder, expiries)?;
        let problems = certificates
            .iter()
            .map(|(labels, certificate)| (*labels, i64::from(!certificate.problem.is_empty())));
        PROBLEM.gauge(&mut encoder, problems)
    }
}
