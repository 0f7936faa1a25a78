//! Finds and describes the failed requests of a route's visitors. `routes` combines them with the results of its probes.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    ConnectFault, FailingRoute, FailureKind, FailureSummary, HealthReport, Node, NodeId, NodeState, ProbeFault, Rule,
    Service, Severity, Task, TaskState,
};

use super::check::Check;
use crate::names::{node_name, task_name};
use crate::predicates::is_live;
use crate::store::Tables;

const GATEWAY_TIMEOUT: u16 = 504;

/// One node's report of a route's errors. A worse report compares as greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ErrorRate {
    pub(super) is_down: bool,
    pub(super) is_ongoing: bool,
    pub(super) percent: u8,
    pub(super) connect_fault: Option<ConnectFault>,
    node: NodeId,
}

/// Returns the reports of the ready nodes. A missing one leaves a route's errors unknown.
pub(super) fn proxy_reports<'a>(check: &mut Check<'a>) -> Vec<(NodeId, &'a HealthReport)> {
    let tables = check.tables;
    let mut reports = Vec::new();
    for node in tables.nodes().filter(|node| node.status.state == NodeState::Ready) {
        check.work += 1;
        if let Some(report) = check.report(node.id, &[Rule::RouteErrors]) {
            reports.push((node.id, report));
        }
    }
    reports
}

pub(super) fn highest_error_rate(check: &mut Check<'_>, url: &str) -> Option<ErrorRate> {
    let mut highest = None;
    for (node, report) in proxy_reports(check) {
        for route in report.failing_routes.iter().filter(|route| route.url == url) {
            highest = highest.max(Some(ErrorRate {
                is_down: route.is_down,
                is_ongoing: route.is_ongoing,
                percent: route.error_percent,
                connect_fault: route.connect_fault,
                node,
            }));
        }
    }
    highest
}

/// Returns the reports of the route from the ready nodes at which it has errors.
fn reports<'a>(check: &Check<'a>, url: &str) -> Vec<(NodeId, &'a FailingRoute)> {
    let mut found = Vec::new();
    for (node, report) in &check.observed.reports {
        let is_ready = |node: &Arc<Node>| node.status.state == NodeState::Ready;
        if let Some(route) = report.failing_routes.iter().find(|route| route.url == url)
            && check.tables.node(*node).is_some_and(is_ready)
        {
            found.push((*node, route));
        }
    }
    found
}

/// Returns the mean of the proxies at which the route has errors. If only some pages fail, one proxy's rate varies with
/// the pages that it happens to get.
pub(super) fn mean_error_percent(check: &Check<'_>, url: &str) -> usize {
    let reports = reports(check, url);
    let sum: usize = reports.iter().map(|(_, route)| usize::from(route.error_percent)).sum();
    sum / reports.len().max(1)
}

/// Returns whether the route's errors have been announced as a warning. It then takes more to make them critical.
pub(super) fn has_warning(tables: &Tables, url: &str) -> bool {
    let record = tables.newest_problem_record(&format!("{}:{url}", Rule::RouteErrors));
    record.is_some_and(|record| record.end.is_none() && record.problem.severity == Severity::Warning)
}

/// Combines the summaries of the proxies that have had enough failures for one.
fn common_failures(check: &Check<'_>, url: &str) -> FailureSummary {
    let mut common = FailureSummary::default();
    let mut are_requests_varied = false;
    let mut tasks = BTreeSet::new();
    for (_, route) in reports(check, url) {
        let FailureSummary { requests, kinds, task } = &route.failures;
        if kinds.is_empty() {
            continue;
        }
        are_requests_varied |= requests.is_empty();
        common.requests.extend(requests.iter().cloned());
        common.kinds.extend(kinds);
        tasks.insert(task);
    }
    if let [task] = Vec::from_iter(tasks)[..] {
        common.task.clone_from(task);
    }
    if are_requests_varied || common.requests.len() > FailureSummary::ENTRIES_MAX {
        common.requests.clear();
    }
    if common.kinds.len() > FailureSummary::ENTRIES_MAX {
        common.kinds.clear();
    }
    common
}

/// Returns the fault that a probe would find on the failing paths, if they hang or refuse their requests.
pub(super) fn equivalent_fault(check: &Check<'_>, url: &str) -> Option<ProbeFault> {
    let kinds = common_failures(check, url).kinds;
    let as_fault = |kind: &FailureKind| match *kind {
        FailureKind::Abandoned | FailureKind::Status(GATEWAY_TIMEOUT) => Some(ProbeFault::Timeout),
        FailureKind::Status(status @ 400..=499) => Some(ProbeFault::Status(status)),
        FailureKind::Status(_) | FailureKind::Truncated => None,
    };
    let first = as_fault(kinds.first()?);
    if kinds.iter().all(|kind| as_fault(kind) == first) {
        first
    } else {
        None
    }
}

/// Returns the task that has had all failures, although others of its service run too.
pub(super) fn only_failing_task<'a>(check: &Check<'a>, service: &Service, url: &str) -> Option<&'a Arc<Task>> {
    let name = common_failures(check, url).task?;
    let tasks = check.tables.service_tasks(service.id);
    let running: Vec<&Arc<Task>> = tasks
        .filter(|task| is_live(task) && task.status.state == TaskState::Running)
        .collect();
    if running.len() < 2 {
        return None;
    }
    running.into_iter().find(|task| task_name(task) == name)
}

/// `rate` is the worst report.
pub(super) fn describe_rate(check: &Check<'_>, service: &Service, url: &str, rate: ErrorRate) -> String {
    // The name of one node among several would make the reader suspect that node.
    let (place, bound) = match reports(check, url).len() {
        0 | 1 => (format!("At the proxy on {}", node_name(check.tables, rate.node)), ""),
        count => (format!("At the proxies of {count} nodes"), "up to "),
    };
    // The percentage includes the requests from before an outage.
    let share = if rate.is_down && rate.percent < 100 {
        "most or all requests".to_owned()
    } else {
        format!("{bound}{}% of the requests in the last 3 minutes", rate.percent)
    };
    if let Some(reason) = rate.connect_fault.and_then(describe_connect_fault) {
        return format!("{place}, {share} fail. {reason}");
    }
    let FailureSummary { requests, kinds, .. } = common_failures(check, url);
    let mut text = format!("{place}, {share} get {}.", describe_kinds(&kinds));
    let task = only_failing_task(check, service, url);
    // A faulty task fails whatever it is asked for.
    let is_any_request = task.is_some() && requests.len() > 1;
    if !requests.is_empty() && !is_any_request {
        text += &format!(" Most of those are {}.", alternatives(Vec::from_iter(requests)));
    }
    if let Some(task) = task
        && let Some(node) = task.node
    {
        let host = node_name(check.tables, node);
        text += &format!(" Of the site's tasks, only {} on {host} fails.", task_name(task));
    }
    text
}

/// Joins texts as in "a, b or c".
fn alternatives(mut texts: Vec<String>) -> String {
    let last = texts.pop().unwrap_or_default();
    if texts.is_empty() {
        return last;
    }
    format!("{} or {last}", texts.join(", "))
}

fn describe_kinds(kinds: &BTreeSet<FailureKind>) -> String {
    if kinds.is_empty() {
        return "a 5xx status, an incomplete response, or no answer before the visitor gives up".to_owned();
    }
    let describe = |kind: &FailureKind| match kind {
        FailureKind::Status(status) => format!("status {status}"),
        FailureKind::Abandoned => "no answer before the visitor gives up".to_owned(),
        FailureKind::Truncated => "a response that the task breaks off".to_owned(),
    };
    alternatives(kinds.iter().map(describe).collect())
}

fn describe_connect_fault(fault: ConnectFault) -> Option<&'static str> {
    match fault {
        ConnectFault::Refused => Some(
            "A running task refuses connections on the route's port, as when its server has exited and the script that \
             started it has not.",
        ),
        ConnectFault::ExpiredCertificate => Some("The certificate that a task presents to the proxy has expired."),
        ConnectFault::UntrustedCertificate => Some(
            "A task presents a certificate that lacks the name in shoal.route.task-tls, is not from the CA in \
             shoal.route.task-ca, or is not valid yet.",
        ),
        ConnectFault::Handshake => Some("The TLS handshake with a task fails, as when it serves plain HTTP."),
        ConnectFault::Unknown => None,
    }
}
