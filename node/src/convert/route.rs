//! Describes HTTP routes, their certificates, their traffic and the floating addresses in the API's types.

use shoal_api::types::{self, AccessLogEntry, NodeTraffic, RouteCertificate, RouteList, RouteTask, RouteTraffic};
use shoal_collections::{IndirectSort, SortedMap};
use shoal_engine::events::now;
use shoal_manager::routes::{Leaf, certificate_status, settings};
use shoal_manager::{Tables, route_backends};
use shoal_proto::model::{
    FloatingAddressView, FloatingNode, FloatingStatus, Route, SecretOrConfig, SecretOrConfigId, Side, Timestamp,
    normalize_path,
};
use shoal_proxy::LATENCY_BOUNDS_MS;
use shoal_proxy::control::{LogEntry, Reply};
use shoal_syntax::access::{Right, Rights};
use shoal_syntax::human::counted;

use super::validation::timestamp;

/// Fewer recent errors do not make a route a problem.
const ROUTE_ERRORS_MIN: u64 = 3;

pub(crate) fn floating_status(status: FloatingStatus) -> types::FloatingStatus {
    let node =
        |it: FloatingNode| types::FloatingNode { id: it.id.to_string(), name: it.name, addr: it.address.to_string() };
    let address = |view: FloatingAddressView| types::FloatingAddress {
        address: view.address.to_string(),
        holder: view.holder.map(node),
        previous: view.previous.map(node),
        fault: view.fault.unwrap_or_default(),
    };
    types::FloatingStatus {
        addresses: status.addresses.into_iter().map(address).collect(),
        serving: status.serving.into_iter().map(node).collect(),
        command: status
            .command
            .map(|it| types::FloatingCommand { current: it.is_current, error: it.error.unwrap_or_default() }),
        paused: status.is_paused,
    }
}

/// With a host, it lists only the route that would get a request for that host and path.
pub(crate) fn route_list(tables: &Tables, rights: &Rights, host: &str, path: &str) -> RouteList {
    let [http_port, https_port] = settings(tables).ports();
    let mut list =
        RouteList { http_port, https_port, latency_bounds: LATENCY_BOUNDS_MS.into(), ..RouteList::default() };
    let selected = matching_route(tables, host, path);
    let mut certificates = Certificates { tables, parsed: SortedMap::new() };
    for (service, spec) in tables.routed_services() {
        let routes: Vec<&Route> =
            spec.routes.iter().filter(|route| host.is_empty() || selected == Some(route)).collect();
        if routes.is_empty() || !rights.has(Right::View, service.spec.stack()) {
            continue;
        }
        let name = &service.spec.name;
        let backends = route_backends(tables, service.id, Side::Stable);
        let options: SortedMap<String, String> = service
            .spec
            .labels
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix("shoal.route.")?.to_owned(), value.clone())))
            .collect();
        for route in routes {
            let certificate = if route.is_tls { certificates.describe(&route.host) } else { None };
            list.routes.push(types::Route {
                url: route.to_string(),
                host: route.host.clone(),
                service: name.clone(),
                port: route.port,
                ready_tasks: backends.len(),
                asleep: service.is_asleep(),
                options: options.clone(),
                certificate,
                traffic: None,
                problem: String::new(),
            });
        }
        for (id, backend) in backends.into_iter().chain(route_backends(tables, service.id, Side::Canary)) {
            let hostname = tables.node(backend.node).map(|node| node.description.hostname.clone()).unwrap_or_default();
            list.tasks.push(RouteTask {
                id: id.to_string(),
                name: backend.name,
                service: name.clone(),
                hostname,
                traffic: None,
                problem: String::new(),
            });
        }
    }
    list.routes.indirect_sort_by(|a, b| (&a.host, &a.url).cmp(&(&b.host, &b.url)));
    list.tasks.indirect_sort_by(|a, b| (&a.service, a.name.len(), &a.name).cmp(&(&b.service, b.name.len(), &b.name)));
    list
}

fn matching_route<'a>(tables: &'a Tables, host: &str, path: &str) -> Option<&'a Route> {
    let mut host = host.trim_end_matches('.').to_ascii_lowercase();
    if tables.host_services(&host).next().is_none() {
        host = Route::wildcard_of(&host)?;
    }
    let path = normalize_path(path);
    let routes = tables.routed_services().flat_map(|(_, spec)| &spec.routes);
    routes.filter(|route| route.host == host && route.matches(&path)).max_by_key(|route| route.path.len())
}

struct Certificates<'a> {
    tables: &'a Tables,
    /// Many hosts can share a secret, and checking its key is slow.
    parsed: SortedMap<SecretOrConfigId, Result<Leaf, String>>,
}

impl Certificates<'_> {
    fn describe(&mut self, host: &str) -> Option<RouteCertificate> {
        let mut parse = |secret: &SecretOrConfig| {
            self.parsed.entry(secret.id).or_insert_with(|| Leaf::parse(secret.spec.data.reveal())).clone()
        };
        let status = certificate_status(self.tables, host, now(), &mut parse)?;
        Some(RouteCertificate {
            source: status.source.to_owned(),
            state: status.state.to_owned(),
            not_after: status.not_after.map(timestamp),
            next_attempt: status.next_attempt.map(timestamp),
            problem: status.problem,
        })
    }
}

pub(crate) fn node_traffic(reply: Reply) -> NodeTraffic {
    let mut all = NodeTraffic::new();
    for it in reply.routes.into_iter().chain(reply.tasks) {
        all.entry(it.service).or_default().insert(
            it.name,
            RouteTraffic {
                responses: it.responses,
                latencies: it.latencies,
                total_microseconds: it.total_micros,
                recent_requests: it.recent_requests,
                recent_errors: it.recent_errors,
            },
        );
    }
    all
}

pub(crate) fn add_traffic(list: &mut RouteList, node: &NodeTraffic) {
    let routes = list.routes.iter_mut().map(|route| (&route.service, &route.url, &mut route.traffic));
    let tasks = list.tasks.iter_mut().map(|task| (&task.service, &task.name, &mut task.traffic));
    for (service, name, sum) in routes.chain(tasks) {
        let Some(part) = node.get(service).and_then(|names| names.get(name)) else { continue };
        let sum = sum.get_or_insert_default();
        let counts = sum.responses.iter_mut().zip(part.responses).chain(sum.latencies.iter_mut().zip(part.latencies));
        let totals = [
            (&mut sum.total_microseconds, part.total_microseconds),
            (&mut sum.recent_requests, part.recent_requests),
            (&mut sum.recent_errors, part.recent_errors),
        ];
        for (sum, part) in counts.chain(totals) {
            *sum = sum.saturating_add(part);
        }
    }
}

/// Marks the routes and tasks of which at least half of the recent requests have failed.
pub(crate) fn judge_traffic(list: &mut RouteList) {
    let routes = list.routes.iter_mut().map(|route| (&route.traffic, &mut route.problem, ROUTE_ERRORS_MIN));
    let tasks = list.tasks.iter_mut().map(|task| (&task.traffic, &mut task.problem, 1));
    for (traffic, problem, errors_min) in routes.chain(tasks) {
        let Some(RouteTraffic { recent_requests, recent_errors, .. }) = *traffic else { continue };
        if recent_errors >= errors_min && recent_errors >= recent_requests.div_ceil(2) {
            *problem = format!("{recent_errors} of its last {} failed", counted(recent_requests, "request"));
        }
    }
}

pub(crate) fn access_log_entry(entry: LogEntry) -> AccessLogEntry {
    let LogEntry { sequence: _, unix_micros, client, method, url, status, micros, service, task, failed_tasks } = entry;
    AccessLogEntry {
        time: timestamp(Timestamp(unix_micros.cast_signed().saturating_mul(1000))),
        client,
        method,
        url,
        status,
        microseconds: micros,
        service,
        task,
        failed_tasks,
    }
}
