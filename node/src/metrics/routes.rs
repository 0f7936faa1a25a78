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

/// `None` if the proxy does not answer.
#[derive(Debug)]
pub(super) struct ProxySeries(pub(super) Option<Reply>);

impl Collector for ProxySeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        PROXY_UP.gauge(&mut encoder, [(NO_LABELS, i64::from(self.0.is_some()))])?;
        let Some(reply) = &self.0 else { return Ok(()) };
        for (label, all, requests, duration) in [
            ("route", &reply.routes, REQUESTS, DURATION),
            ("task", &reply.tasks, TASK_REQUESTS, TASK_DURATION),
        ] {
            let counts = all.iter().flat_map(|it| {
                ["1xx", "2xx", "3xx", "4xx", "5xx"]
                    .into_iter()
                    .zip(it.responses)
                    .map(move |(code, count)| {
                        (
                            [("service", it.service.as_str()), (label, &it.name), ("code", code)],
                            count,
                        )
                    })
            });
            requests.counter(&mut encoder, counts)?;
            let bounds = LATENCY_BOUNDS_MS
                .map(|bound| f64::from(bound) / 1e3)
                .into_iter()
                .chain([f64::INFINITY]);
            let times = all.iter().map(|it| {
                (
                    [("service", it.service.as_str()), (label, &it.name)],
                    (it.total_micros as f64 / 1e6, bounds.clone().zip(it.latencies).collect()),
                )
            });
            duration.histogram(&mut encoder, times)?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone)]
pub(super) struct RouteSeries(pub(super) Vec<Route>);

impl Collector for RouteSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        READY_TASKS.gauge(
            &mut encoder,
            self.0.iter().map(|route| {
                (
                    [("service", route.service.as_str()), ("route", &route.url)],
                    route.ready_tasks as i64,
                )
            }),
        )?;
        let hosts: BTreeMap<_, _> = self
            .0
            .iter()
            .filter_map(|route| Some(([("host", route.host.as_str())], route.certificate.as_ref()?)))
            .collect();
        EXPIRY.gauge(
            &mut encoder,
            hosts
                .iter()
                .filter_map(|(labels, it)| Some((*labels, it.not_after?.0.unix_timestamp()))),
        )?;
        PROBLEM.gauge(
            &mut encoder,
            hosts
                .iter()
                .map(|(labels, it)| (*labels, i64::from(!it.problem.is_empty()))),
        )
    }
}
