//! Finds and describes the results of a route's probes. `routes` combines them with the visitors' errors.

use shoal_proto::model::{NodeId, NodeState, ProbeFault, Route, Rule, Service, TaskActivity, TaskState};
use shoal_syntax::label::{ROUTE, ROUTE_PROBE};

use super::check::Check;
use super::waits::{Link, reported_tasks};
use crate::explain::remedies::in_compose_file;
use crate::names::{node_name, task_name};
use crate::predicates::is_live;
use crate::probe_findings::{outcome, probe_path};
use crate::store::Tables;
use crate::store::mounts::writes_local_data;

/// A route whose probe fails or is slow.
pub(super) struct FailingProbe {
    pub(super) fault: ProbeFault,
    /// The name of the task that it has asked.
    pub(super) task: String,
    /// The task has answered with an error at once, so it has waited for nothing.
    pub(super) has_failed_fast: bool,
    pub(super) cause: String,
    /// The last resort, in sentences that each begin with a space. It is empty unless the service runs on several nodes.
    pub(super) node_advice: String,
}

/// Returns `None` if the route has no probe, or no ready node reports a fault.
pub(super) fn failing(check: &mut Check<'_>, service: &Service, url: &str) -> Option<FailingProbe> {
    let tables = check.tables;
    let routes = tables.route_spec(service.id)?;
    let (_, probe) = routes.probes().find(|(route, _)| route.to_string() == url)?;
    check.work += routes.routes.len();
    for node in tables.nodes().filter(|node| node.status.state == NodeState::Ready) {
        let Some(report) = check.report(node.id, &[Rule::RouteErrors, Rule::RouteSlow]) else {
            continue;
        };
        check.work += 1 + report.route_probes.len();
        let Some(finding) = report.route_probes.iter().find(|finding| finding.url == url) else {
            continue;
        };
        let mut cause = format!(
            "The probe of {} on {} {}.",
            probe_path(probe),
            node_name(tables, node.id),
            outcome(probe, finding)
        );
        if has_task_tls(tables, service, url) && finding.fault == ProbeFault::Connection {
            cause += " With shoal.route.task-tls, that also happens if the task does not serve TLS on that port, \
                      or its certificate has expired or is refused.";
        }
        let mut node_advice = String::new();
        if let Some(suspect) = node_among_several(tables, service, &finding.task) {
            cause += &format!(" That task runs on {}.", node_name(tables, suspect));
            if !is_shared_with_others(check, service, suspect) && !fails_beyond(check, service, url, suspect) {
                node_advice = advice_for_node(tables, service, suspect);
            }
        }
        return Some(FailingProbe {
            fault: finding.fault,
            task: finding.task.clone(),
            has_failed_fast: matches!(finding.fault, ProbeFault::Status(_)) && !finding.is_late,
            cause,
            node_advice,
        });
    }
    None
}

pub(super) fn has_probe(tables: &Tables, url: &str) -> bool {
    let Some((_, host_and_path)) = url.split_once("://") else {
        return false;
    };
    let host = host_and_path.split('/').next().unwrap_or_default();
    tables
        .host_services(host)
        .any(|(_, routes, _)| routes.probes().any(|(route, _)| route.to_string() == url))
}

/// Reports a probe whose path another service's route has taken. The probe still asks its own service, so it would
/// pass whatever visitors get there.
pub(super) fn check_diverted(check: &mut Check<'_>, service: &Service, url: &str) {
    let tables = check.tables;
    let mut probes = tables
        .route_spec(service.id)
        .into_iter()
        .flat_map(|routes| routes.probes());
    let Some((route, probe)) = probes.find(|(route, _)| route.to_string() == url) else {
        return;
    };
    let path = format!("{}{}", route.path, probe_path(probe));
    let Some((other, taken)) = narrower_route(tables, service, route, &path) else {
        return;
    };
    // The stack's viewers must not learn the names of other stacks' services.
    let owner = if other.spec.stack() == service.spec.stack() {
        other.spec.name.as_str()
    } else {
        "a service of another stack"
    };
    let name = &service.spec.name;
    let title = format!("Requests for {}{path} do not reach {name}", route.host);
    let cause = format!("That is the path of its probe, but the route {taken} sends them to {owner}.");
    let fix = format!(
        "If {name} should serve that path, remove or narrow that route in the label {ROUTE} of {owner}. Otherwise set \
         the label {ROUTE_PROBE} of {name} to a path that it still serves."
    );
    check.add(Rule::RouteErrors, &title, &cause, &fix);
}

/// Returns another service's route that gets the requests for `path` in place of `route`.
fn narrower_route<'a>(
    tables: &'a Tables,
    service: &Service,
    route: &Route,
    path: &str,
) -> Option<(&'a Service, &'a Route)> {
    let mut best = None;
    let mut longest = route.path.len();
    for (other, routes, _) in tables.host_services(&route.host) {
        for (candidate, options) in routes.with_options() {
            if candidate.host == route.host && candidate.path.len() > longest && options.matches(candidate, path) {
                longest = candidate.path.len();
                best = Some((&**other, candidate));
            }
        }
    }
    best.filter(|(other, _)| other.id != service.id)
}

/// Returns the node of the running task with this name, if the service also runs on another.
pub(super) fn node_among_several(tables: &Tables, service: &Service, name: &str) -> Option<NodeId> {
    let running = || {
        let tasks = tables.service_tasks(service.id);
        tasks.filter(|task| is_live(task) && task.status.state == TaskState::Running)
    };
    let node = running().find(|task| task_name(task) == name)?.node?;
    running().any(|task| task.node != Some(node)).then_some(node)
}

/// Returns whether a task on another node logs the same error as one on this node, or waits for the same server.
fn is_shared_with_others(check: &Check<'_>, service: &Service, node: NodeId) -> bool {
    let links = reported_tasks(check.tables, check.observed, service);
    let (here, elsewhere): (Vec<Link<'_>>, Vec<Link<'_>>) =
        links.into_iter().partition(|link| link.task.node == Some(node));
    let has_same_fault = |one: &TaskActivity, other: &TaskActivity| {
        let has_same_error = one.logged_error.is_some() && one.logged_error == other.logged_error;
        let has_same_wait = one.wait.is_some() && one.wait == other.wait;
        has_same_error || has_same_wait
    };
    here.iter().any(|one| {
        elsewhere
            .iter()
            .any(|other| has_same_fault(one.activity, other.activity))
    })
}

/// Returns whether most of the visitors' requests fail, although the node has at most half of the running tasks.
fn fails_beyond(check: &Check<'_>, service: &Service, url: &str, node: NodeId) -> bool {
    let mut routes = check
        .observed
        .reports
        .values()
        .flat_map(|report| &report.failing_routes);
    let do_most_fail = routes.any(|route| route.url == url && route.is_down);
    let tasks = check.tables.service_tasks(service.id);
    let running = tasks.filter(|task| is_live(task) && task.status.state == TaskState::Running);
    let (here, elsewhere): (Vec<_>, Vec<_>) = running.partition(|task| task.node == Some(node));
    do_most_fail && here.len() <= elsewhere.len()
}

/// A service with local data gets no command, because its task would start elsewhere without that data.
pub(super) fn advice_for_node(tables: &Tables, service: &Service, node: NodeId) -> String {
    let spec = &service.spec;
    let host = node_name(tables, node);
    let mut advice = format!(
        " If only the tasks on {host} fail, check whether that host lacks something, such as a route or a file."
    );
    if !writes_local_data(&spec.task) {
        let keep = in_compose_file(spec, "deploy.placement.constraints", "include that constraint");
        advice += &format!(
            " To keep the service off it, run `shoal service update --constraint-add 'node.id!={node}' {}`{keep}.",
            spec.name
        );
    }
    advice
}

pub(super) fn has_task_tls(tables: &Tables, service: &Service, url: &str) -> bool {
    let routes = tables
        .route_spec(service.id)
        .into_iter()
        .flat_map(|routes| routes.with_options());
    routes
        .filter(|(route, _)| route.to_string() == url)
        .filter_map(|(_, options)| options.middleware.as_ref())
        .any(|middleware| middleware.task_tls.is_some())
}
