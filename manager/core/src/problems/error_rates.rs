//! Finds and describes the failed requests of a route's visitors. `routes` combines them with the results of its probes.

use shoal_proto::model::{ConnectFault, NodeId, NodeState, Rule};

use super::check::Check;
use crate::names::node_name;
use crate::store::Tables;

/// What one node reports about a route. The worse of two is the greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ErrorRate {
    pub(super) is_down: bool,
    pub(super) is_ongoing: bool,
    pub(super) percent: u8,
    pub(super) connect_fault: Option<ConnectFault>,
    node: NodeId,
}

pub(super) fn highest_error_rate(check: &mut Check<'_>, url: &str) -> Option<ErrorRate> {
    let tables = check.tables;
    let mut highest = None;
    for node in tables.nodes().filter(|node| node.status.state == NodeState::Ready) {
        check.work += 1;
        let Some(report) = check.report(node.id, &[Rule::RouteErrors]) else {
            continue;
        };
        for route in report.failing_routes.iter().filter(|route| route.url == url) {
            highest = highest.max(Some(ErrorRate {
                is_down: route.is_down,
                is_ongoing: route.is_ongoing,
                percent: route.error_percent,
                connect_fault: route.connect_fault,
                node: node.id,
            }));
        }
    }
    highest
}

/// Returns the mean of the proxies at which the route has errors. If only some pages fail, one proxy's rate varies with
/// the pages that it happens to get.
pub(super) fn mean_error_percent(check: &Check<'_>, url: &str) -> usize {
    let routes = check
        .observed
        .reports
        .values()
        .flat_map(|report| &report.failing_routes);
    let percentages: Vec<usize> = routes
        .filter(|route| route.url == url)
        .map(|route| route.error_percent.into())
        .collect();
    percentages.iter().sum::<usize>() / percentages.len().max(1)
}

pub(super) fn describe_rate(tables: &Tables, rate: ErrorRate) -> String {
    let node = node_name(tables, rate.node);
    // The percentage includes the requests from before an outage.
    let share = if rate.is_down && rate.percent < 100 {
        "most or all requests".to_owned()
    } else {
        format!("{}% of the requests in the last 3 minutes", rate.percent)
    };
    if let Some(reason) = rate.connect_fault.and_then(describe_connect_fault) {
        return format!("At the proxy on {node}, {share} fail. {reason}");
    }
    format!(
        "At the proxy on {node}, {share} get a 5xx status, an incomplete response, or no answer before the \
         visitor gives up."
    )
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
