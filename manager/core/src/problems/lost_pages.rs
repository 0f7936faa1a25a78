//! Reports a route on which pages that have worked, or the site's own scripts, give status 404. A probe sees only its
//! own path, and the error rate ignores that status, which scanners cause all the time.

use shoal_proto::model::{ProbeFault, Route, Rule, Service, Severity, Timestamp};
use shoal_syntax::label::ROUTE;

use super::check::Check;
use super::dependencies::{Dependencies, route_suspects};
use super::error_rates::{equivalent_fault, has_warning, mean_error_percent};
use super::other_changes::{change_before, replaced_container};
use super::rate_limits::highest_share;
use super::rollbacks::{release_before_errors, undo_creation};
use super::route_causes::change_nearby;
use super::route_start::failing_since;
use super::route_symptoms::{NOT_FOUND, mounted_files};
use super::sign_in::{lost_check_path, sign_in_release};
use crate::limits::{ERROR_RATE_LINGERS, ROUTE_DOWN_PERCENT, ROUTE_ESCALATION_PERCENT, ROUTE_RELEASE_SUSPECTED};
use crate::names::{node_name, utc};
use crate::store::Tables;

/// Returns whether pages are lost, and the route's errors are only the 404s of its forms, which are lost with them.
pub(super) fn includes_errors(check: &mut Check<'_>, url: &str) -> bool {
    has_lost_forms(check, url) && highest_share(check, url, |report| &report.routes_with_lost_pages).is_some()
}

fn has_lost_forms(check: &Check<'_>, url: &str) -> bool {
    equivalent_fault(check, url) == Some(ProbeFault::Status(NOT_FOUND))
}

/// `has_probe` says that a probe of the route succeeds.
pub(super) fn check(check: &mut Check<'_>, service: &Service, url: &str, has_probe: bool) {
    let tables = check.tables;
    let Some((mut percent, node)) = highest_share(check, url, |report| &report.routes_with_lost_pages) else {
        return;
    };
    if has_lost_forms(check, url) {
        let of_forms = u8::try_from(mean_error_percent(check, url)).unwrap_or(u8::MAX);
        percent = percent.saturating_add(of_forms).min(100);
    }
    let mut cause = format!(
        "At the proxy on {}, {percent}% of the requests get status 404 for a page or a file that worked earlier, \
         or for a script that the site's pages load.",
        node_name(tables, node)
    );
    let mut fix = format!(
        "`shoal route logs --status 404 {}` lists the pages. If you have removed them on purpose, redirect them, \
         answer with status 410, or silence this problem. It also ends if nobody asks for them or the proxy restarts, \
         so check them yourself.",
        service.spec.name
    );
    let since = failing_since(check, url, None);
    let dependencies = Dependencies::of(check, service);
    let release = release_before_errors(tables, service, since)
        .filter(|release| release.explains(since))
        .map(|release| (release.cause, release.fix))
        .or_else(|| taken_path(tables, service, url, since))
        .or_else(|| sign_in_release(tables, service, url, since))
        .or_else(|| change_nearby(tables, service, &dependencies, since, since));
    let percent_when_down = if has_warning(tables, url) {
        ROUTE_ESCALATION_PERCENT
    } else {
        ROUTE_DOWN_PERCENT
    };
    let is_site_down = percent >= percent_when_down && (release.is_some() || !has_probe);
    let suspect = release
        .or_else(|| change_before(check, service, since))
        .or_else(|| mounted_files(tables, service, NOT_FOUND))
        .or_else(|| replaced_container(tables, service, since));
    let (suspicions, remedies): (Vec<_>, Vec<_>) =
        suspect.into_iter().chain(lost_check_path(tables, service, url)).unzip();
    if !suspicions.is_empty() {
        cause = format!("{cause} {}", suspicions.join(" "));
        fix = format!("{} {fix}", remedies.join(" "));
    }
    let finding = check.add(Rule::RouteErrors, &format!("Pages of {url} are missing"), &cause, &fix);
    if is_site_down {
        finding.problem.severity = Severity::Critical;
    } else {
        // The share rises until the earlier requests have left it. A warning before that would be a second message.
        finding.expected_until = since + ERROR_RATE_LINGERS;
    }
    // A site with several names gives one message.
    finding.suspects.extend(route_suspects(tables, service));
}

/// Returns the cause and the fix if the service is new, and its route has taken a path from a wider one.
fn taken_path(tables: &Tables, service: &Service, url: &str, since: Timestamp) -> Option<(String, String)> {
    if since.since(service.meta.created_at) >= ROUTE_RELEASE_SUSPECTED {
        return None;
    }
    let mut routes = tables.route_spec(service.id)?.routes.iter();
    let route = routes.find(|route| route.to_string() == url)?;
    let former = wider_service(tables, service, route)?;
    // The stack's viewers must not learn the names of other stacks' services.
    let former = if former.spec.stack() == service.spec.stack() {
        former.spec.name.as_str()
    } else {
        "a service of another stack"
    };
    let name = &service.spec.name;
    let cause = format!(
        "Service {name} was created at {}, and its route has taken that path from {former}.",
        utc(service.meta.created_at)
    );
    let mut fix = format!("Give {name} another path in its label {ROUTE}, or make it serve those pages.");
    if let Some(rollback) = undo_creation(tables, service, since) {
        fix = format!("{rollback} {fix}");
    }
    Some((cause, fix))
}

/// Returns the older service that would get the route's requests without it.
fn wider_service<'a>(tables: &'a Tables, service: &Service, route: &Route) -> Option<&'a Service> {
    let mut candidates = Vec::new();
    for (other, routes, _) in tables.host_services(&route.host) {
        for (wider, options) in routes.with_options() {
            let is_older = other.meta.created_at < service.meta.created_at;
            if is_older && wider.host == route.host && options.matches(wider, &route.path) {
                candidates.push((wider.path.len(), &**other));
            }
        }
    }
    let (_, narrowest) = candidates.into_iter().max_by_key(|(length, _)| *length)?;
    Some(narrowest)
}
