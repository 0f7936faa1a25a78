//! Reports a route on which most requests get status 429. Either its limit is too low for its visitors, or a client
//! floods it. The counters cannot tell which, so this is only a warning.

use shoal_proto::model::{HealthReport, NodeId, RateLimit, Rule, Service};
use shoal_syntax::human::counted;
use shoal_syntax::label::ROUTE_RATE_LIMIT;

use super::check::Check;
use super::dependencies::route_suspects;
use super::error_rates::proxy_reports;
use super::rollbacks::release_before_errors;
use super::route_labels::set_option;
use super::route_start::failing_since;
use super::task_fixes::logs_command;
use crate::names::node_name;
use crate::store::Tables;

/// The factor by which the advice raises a limit. The rate that the visitors need is unknown.
const RAISE_FACTOR: u32 = 10;

/// A visitor can load a page with many files at once, but a crawler gets only one request a second.
const SUGGESTED_RATE_LIMIT: &str = "60/1m";

pub(super) fn check(check: &mut Check<'_>, service: &Service, url: &str) {
    let tables = check.tables;
    let Some((percent, node)) = highest_share(check, url, |report| &report.rate_limited_routes) else {
        return;
    };
    let symptom = format!(
        "At the proxy on {}, {percent}% of them get status 429.",
        node_name(tables, node)
    );
    let (reason, mut fix) = match limit_of(tables, service, url) {
        Some(limit) => for_route_limit(service, url, limit),
        None => for_program(service),
    };
    let mut cause = format!("{symptom} {reason}");
    let since = failing_since(check, url, None);
    if let Some(release) = release_before_errors(tables, service, since)
        && release.has_command
        && release.explains(since)
    {
        cause = format!("{cause} {}", release.cause);
        fix = format!("If they are ordinary visitors: {} {fix}", release.fix);
    }
    let title = format!("Most requests to {url} are refused");
    let finding = check.add(Rule::RouteErrors, &title, &cause, &fix);
    // A site with several names gives one message.
    finding.suspects.extend(route_suspects(tables, service));
}

/// Returns the route's highest percentage in one list of the ready nodes' reports, and the node that reports it.
pub(super) fn highest_share(
    check: &mut Check<'_>,
    url: &str,
    list: fn(&HealthReport) -> &[(String, u8)],
) -> Option<(u8, NodeId)> {
    let mut highest = None;
    for (node, report) in proxy_reports(check) {
        if let Some((_, percent)) = list(report).iter().find(|(known, _)| known == url) {
            highest = highest.max(Some((*percent, node)));
        }
    }
    highest
}

fn limit_of(tables: &Tables, service: &Service, url: &str) -> Option<RateLimit> {
    let routes = tables.route_spec(service.id)?;
    let (_, options) = routes.with_options().find(|(route, _)| route.to_string() == url)?;
    options.middleware.as_ref()?.rate_limit
}

fn for_route_limit(service: &Service, url: &str, limit: RateLimit) -> (String, String) {
    let RateLimit { requests, period, .. } = limit;
    let cause = format!(
        "The label {ROUTE_RATE_LIMIT} allows each client {} in {period:?}.",
        counted(requests, "request")
    );
    let raised = format!("{}/{period:?}", requests.saturating_mul(RAISE_FACTOR));
    let fix = format!(
        "If the limit is too low, raise it {}. `shoal route logs {}` shows the clients. If one of them floods the \
         site, the limit does its job. If all have your load balancer's address, add that to the swarm's \
         --proxy-trusted.",
        set_option(service, url, ROUTE_RATE_LIMIT, &raised),
        service.spec.name
    );
    (cause, fix)
}

fn for_program(service: &Service) -> (String, String) {
    let name = &service.spec.name;
    let cause = "The route has no rate limit, so the program or its sign-in service gives that status.".to_owned();
    let fix = format!(
        "{} may show why, and `shoal route logs {name}` shows the clients. If the program limits each address, make it \
         read the client's from the header X-Forwarded-For, because all requests come from the proxies.",
        logs_command(name)
    );
    (cause, fix)
}

/// Returns the advice for a site that a single client may overload.
pub(super) fn for_one_client(service: &Service, url: &str) -> String {
    format!(
        "If `shoal route logs {}` shows that one client sends most of the requests, limit each client {}.",
        service.spec.name,
        set_option(service, url, ROUTE_RATE_LIMIT, SUGGESTED_RATE_LIMIT)
    )
}
