//! Detects the problems of HTTP routes: failing or slow requests, and certificates that are missing or not renewed.

use std::time::Duration;

use shoal_proto::model::{
    ProbeFault, ProblemSubject, Route, Rule, Service, ServiceId, Severity, SubjectKind, TaskState, Timestamp,
};
use shoal_syntax::label::ROUTE_CERTIFICATE;

use super::check::{AVAILABILITY, Check, Finding, Key, Observations, SharedCause, Subject, Suspect, sentence, subject};
use super::dependencies::{Dependencies, route_suspects, without_tasks};
use super::error_rates::{
    ErrorRate, describe_rate, has_warning, highest_error_rate, mean_error_percent, only_failing_task,
};
use super::error_remedies::with_remedy;
use super::probes::{FailingProbe, advice_for_node, node_among_several};
use super::route_causes::{disk_suspects, likely_cause, short_timeout};
use super::route_labels::removed_certificate;
use super::route_start::failing_since;
use super::shared_causes::{relate_to_database, relate_to_overlay, relate_to_removal, repair};
use super::sign_in::{sign_in_of, without_sign_in};
use super::site_logs::own_error;
use super::task_fixes::logs_command;
use super::{excuses, lost_pages, nodes, pauses, probes, rate_limits, task_tls};
use crate::limits::{
    ERROR_RATE_LINGERS, FIRST_CERTIFICATE_DELAY, ONGOING_ERRORS_LINGER, PROBLEM_SLOW_PERIOD, ROUTE_DOWN_DELAY,
    ROUTE_DOWN_PERCENT, ROUTE_ESCALATION_PERCENT, ROUTE_EXPIRY_CRITICAL,
};
use crate::names::{node_name, task_name, utc};
use crate::predicates::is_live;
use crate::routes::{Leaf, certificate_status, named_service};
use crate::store::Tables;

/// Types of ACME errors, as RFC 8555 defines them.
const INVALID_CONTACT: &str = "urn:ietf:params:acme:error:invalidContact";
const RATE_LIMITED: &str = "urn:ietf:params:acme:error:rateLimited";
/// The type of ACME's error for a domain whose CAA records forbid the CA (RFC 8555, 6.7).
const CAA_ERROR: &str = "urn:ietf:params:acme:error:caa";

/// What parsing a certificate adds to [`Check::work`].
const WORK_PER_CERTIFICATE: usize = 20;

/// Checks a route's errors if `name` is its URL, or a host's pause and certificate if `name` is that host.
pub(super) fn check(check: &mut Check<'_>, name: &str) {
    match name.split_once("://") {
        Some((_, rest)) => check_errors(check, rest.split('/').next().unwrap_or(rest), name),
        None => check_host(check, name),
    }
}

/// Returns the service's routes that have a probe. They are checked even if no node reports them.
pub(super) fn probed(tables: &Tables, service: ServiceId) -> Vec<Subject> {
    let routes = tables.route_spec(service).into_iter().flat_map(|spec| spec.probes());
    routes.map(|(route, _)| Subject::Route(route.to_string())).collect()
}

/// Returns whether the route has a probe, and its service is not stopped on purpose.
fn is_watched(tables: &Tables, service: &Service, url: &str) -> bool {
    let Some(routes) = tables.route_spec(service.id) else {
        return false;
    };
    let has_probe = routes.probes().any(|(route, _)| route.to_string() == url);
    has_probe && !service.spec.is_stopped() && routes.to_tasks().any(|route| route.to_string() == url)
}

fn check_errors(check: &mut Check<'_>, host: &str, url: &str) {
    let tables = check.tables;
    let observed = check.observed;
    let has_url = |routes: &[Route]| routes.iter().any(|route| route.to_string() == url);
    let Some((service, ..)) = tables.host_services(host).find(|(_, spec, _)| has_url(&spec.routes)) else {
        return;
    };
    check.subject = Some(route_subject(service, url));
    let mut probe = probes::failing(check, service, url);
    let error_rate = current_error_rate(check, service, url, probe.as_ref());
    // No probe is sent to a service without tasks, so the leader finds those outages itself.
    let is_watched = is_watched(tables, service, url);
    let sign_in_outage = without_sign_in(tables, service, url);
    let has_own_cause = without_tasks(service).is_some();
    let lacks_sign_in = sign_in_outage.is_some() && !has_own_cause;
    let outage = without_tasks(service).or(sign_in_outage);
    let is_known_down = is_watched && outage.is_some();
    // A change of the sign-in service does not mark this route.
    check.depends_on_time |= is_watched && sign_in_of(tables, service, url).is_some();
    let has_slow_probe = probe.as_ref().is_some_and(|probe| probe.fault == ProbeFault::Slow);
    // Requests that fail matter more than a slow probe.
    if is_known_down || error_rate.is_some() {
        probe = probe.filter(|probe| probe.fault != ProbeFault::Slow);
    }
    let symptom = match (&probe, error_rate) {
        (Some(probe), _) => probe.cause.clone(),
        (None, Some(rate)) => describe_rate(check, service, url, rate),
        (None, None) if is_known_down => String::new(),
        (None, None) => return check_working_route(check, service, url),
    };
    let fault = probe.as_ref().map(|probe| probe.fault);
    // A paused host answers with its maintenance page.
    if tables.host_pause(host).is_some() {
        check.depends_on_time = true;
        return;
    }
    let dependencies = Dependencies::of(check, service);
    let most_fail = error_rate.is_some_and(|rate| rate.is_down);
    let is_current = fault.is_some() || most_fail;
    // No maintenance stops a service, scales it to 0 or changes its sign-in.
    let maintenance_until = if outage.is_some() {
        None
    } else {
        excuses::for_route(check, dependencies.all().chain([&**service]), is_current)
    };
    let (cause, fix) = outage.unwrap_or_else(|| {
        let (hint, advice) = match cause_at_proxy(check, service, url, error_rate, has_slow_probe) {
            Some(found) if fault.is_none() => found,
            Some(_) | None => likely_cause(check, service, url, &dependencies, probe.as_ref(), most_fail),
        };
        let advice = advice + &for_faulty_node(check, service, url, probe.as_ref());
        (format!("{symptom} {hint}"), with_details(&advice, service, url))
    });
    check.work += tables.problem_records().count();
    let since = failing_since(check, url, fault);
    let release_until = excuses::for_released_site(check, service);
    let is_slow = fault == Some(ProbeFault::Slow);
    let extent = extent(check, service, url, probe.as_ref(), error_rate);
    let logged_error = own_error(check, service);
    let finding = if is_slow {
        check.add(Rule::RouteSlow, &format!("Requests to {url} are slow"), &cause, &fix)
    } else {
        check.add(Rule::RouteErrors, &format!("Requests to {url} fail"), &cause, &fix)
    };
    finding.cause = Some(Key::new(Subject::Service(service.id), AVAILABILITY));
    if !has_own_cause {
        finding.suspects = dependencies.suspects(service);
        relate_to_removal(tables, finding, service);
    }
    for other in &dependencies.declared {
        finding.suspects.extend(route_suspects(tables, other));
    }
    // A release that has broken the site's own label is no fault of the sign-in service.
    let is_sign_in_failing = fault == Some(ProbeFault::NoSignInService) && repair(finding).is_none();
    if lacks_sign_in || is_sign_in_failing {
        relate_to_sign_in(tables, finding, service, url);
    }
    let is_refused = matches!(fault, Some(ProbeFault::Status(400..=499)));
    if !has_own_cause && !lacks_sign_in && !is_refused {
        relate_to_nodes(tables, observed, finding, service, &dependencies, since);
    }
    if fault.is_some() || error_rate.is_some_and(|rate| rate.is_ongoing) {
        finding.logged_error = logged_error;
    }
    relate_to_database(tables, finding, service, logged_error);
    // A site with several names gives one message.
    finding.suspects.extend(route_suspects(tables, service));
    finding.expected_until = release_until.unwrap_or_default();
    if let Some(until) = maintenance_until {
        finding.add_texts("A node's maintenance may explain that.", "");
        // The next evaluation after the maintenance lets it fire, with its real severity.
        finding.expected_until = until + PROBLEM_SLOW_PERIOD * 2;
    } else if is_known_down || extent == Extent::Outage {
        finding.delay = ROUTE_DOWN_DELAY;
        finding.problem.severity = Severity::Critical;
    } else if extent == Extent::Half {
        finding.problem.severity = Severity::Critical;
    }
}

/// Returns the highest error rate, unless it is outdated or the rule for lost pages counts its errors.
fn current_error_rate(
    check: &mut Check<'_>,
    service: &Service,
    url: &str,
    probe: Option<&FailingProbe>,
) -> Option<ErrorRate> {
    let rate = highest_error_rate(check, url)?;
    if probe.is_none() && is_outdated(check, service, url, rate) {
        check.depends_on_time = true;
        return None;
    }
    if !rate.is_down && lost_pages::includes_errors(check, url) {
        return None;
    }
    Some(rate)
}

/// Returns the last resort if only the task on one node is known to fail. Each sentence begins with a space.
fn for_faulty_node(check: &Check<'_>, service: &Service, url: &str, probe: Option<&FailingProbe>) -> String {
    if let Some(probe) = probe {
        return probe.node_advice.clone();
    }
    let task = only_failing_task(check, service, url);
    match task.and_then(|task| node_among_several(check.tables, service, &task_name(task))) {
        Some(node) => advice_for_node(check.tables, service, node),
        None => String::new(),
    }
}

fn relate_to_sign_in(tables: &Tables, finding: &mut Finding, service: &Service, url: &str) {
    if let Some(auth) = sign_in_of(tables, service, url) {
        finding.shared = named_service(tables, &service.spec, &auth.service).map(|other| SharedCause::SignIn(other.id));
    }
}

fn route_subject(service: &Service, url: &str) -> ProblemSubject {
    ProblemSubject {
        stack: service.spec.stack().map(str::to_owned),
        service: service.spec.name.clone(),
        ..subject(SubjectKind::Route, &url, url)
    }
}

/// Returns the cause and the fix if the proxy itself ends the requests.
fn cause_at_proxy(
    check: &Check<'_>,
    service: &Service,
    url: &str,
    error_rate: Option<ErrorRate>,
    has_slow_probe: bool,
) -> Option<(String, String)> {
    let connect_fault = error_rate.and_then(|rate| rate.connect_fault);
    let handshake = connect_fault.and_then(|fault| task_tls::failed_handshake(check, service, url, fault));
    if handshake.is_none() && has_slow_probe {
        return short_timeout(check, service, url);
    }
    handshake
}

/// How much of a route fails.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Minor,
    /// At least half of the recent requests, which may be a burst.
    Half,
    Outage,
}

/// Once a warning is open, it takes more to make it critical, because that gives a second message.
fn extent(
    check: &Check<'_>,
    service: &Service,
    url: &str,
    probe: Option<&FailingProbe>,
    error_rate: Option<ErrorRate>,
) -> Extent {
    let has_warning = has_warning(check.tables, url);
    if let Some(probe) = probe.filter(|probe| probe.fault != ProbeFault::Slow) {
        // A probe that reaches the one task at which visitors fail shows nothing new.
        let is_known_task = only_failing_task(check, service, url).is_some_and(|task| task_name(task) == probe.task);
        if !has_warning || !is_known_task {
            return Extent::Outage;
        }
    }
    let may_escalate = !has_warning || mean_error_percent(check, url) >= ROUTE_ESCALATION_PERCENT.into();
    match error_rate {
        Some(rate) if may_escalate && rate.is_down => Extent::Outage,
        Some(rate) if may_escalate && rate.percent >= ROUTE_DOWN_PERCENT => Extent::Half,
        Some(_) | None => Extent::Minor,
    }
}

/// Finds the visitors who do not reach a service that works.
fn check_working_route(check: &mut Check<'_>, service: &Service, url: &str) {
    // Without a task, no probe is sent. A quiet site then has no errors, although it is down.
    if lacks_running_task(check.tables, service) {
        check.unknown.push(Rule::RouteErrors);
    }
    let has_probe = is_watched(check.tables, service, url);
    rate_limits::check(check, service, url);
    lost_pages::check(check, service, url, has_probe);
    if has_probe {
        probes::check_diverted(check, service, url);
    }
}

/// Returns whether the service should have a running task, and has none.
fn lacks_running_task(tables: &Tables, service: &Service) -> bool {
    let mut tasks = tables.service_tasks(service.id);
    let should_run = !service.is_asleep() && without_tasks(service).is_none();
    should_run && !tasks.any(|task| is_live(task) && task.status.state == TaskState::Running)
}

/// Relates the errors to full or failed disks and blocked overlay ports where the site or its servers run, and
/// to any node that lacks a network, because each has a proxy.
fn relate_to_nodes(
    tables: &Tables,
    observed: &Observations,
    finding: &mut Finding,
    service: &Service,
    dependencies: &Dependencies<'_>,
    since: Timestamp,
) {
    let mut needed = dependencies.neighbours.clone();
    needed.retain(|other| tables.route_spec(other.id).is_none());
    needed.extend(dependencies.declared.iter().copied());
    needed.push(service);
    for other in &needed {
        finding.suspects.extend(disk_suspects(tables, observed, other));
    }
    finding
        .suspects
        .extend(tables.nodes().filter_map(|node| nodes::network_suspect(node)));
    relate_to_overlay(tables, finding, &needed, since);
    if let Some((cause, fix)) = nodes::unsupervised(tables, service) {
        finding.add_likely_cause(&cause, &fix);
    }
}

/// Returns whether to ignore the rate of a route whose probe, if it has one, reports no fault.
fn is_outdated(check: &Check<'_>, service: &Service, url: &str, rate: ErrorRate) -> bool {
    let has_probe = is_watched(check.tables, service, url);
    follows_revert(check, service, url, rate)
        || (has_probe && is_left_over(check, service, url, rate))
        || follows_ended_outage(check, service, url, rate)
}

/// Returns whether the rate may only count the errors of a release that has been reverted. A quiet site stays marked as
/// down after them, because no request has succeeded since.
fn follows_revert(check: &Check<'_>, service: &Service, url: &str, rate: ErrorRate) -> bool {
    let tables = check.tables;
    let record = tables.newest_problem_record(&format!("{}:{url}", Rule::RouteErrors));
    if rate.is_down && record.is_some_and(|record| record.end.is_none()) {
        return false;
    }
    let reverted_at = excuses::repaired_by_revert_at(tables, service);
    reverted_at.is_some_and(|at| check.now.since(at) < ERROR_RATE_LINGERS)
}

/// Returns whether the rate may only count the errors of an outage during which the service was changed. A node
/// notices the end of an outage by itself only if most requests got a 5xx status.
fn is_left_over(check: &Check<'_>, service: &Service, url: &str, rate: ErrorRate) -> bool {
    let Some(record) = check
        .tables
        .newest_problem_record(&format!("{}:{url}", Rule::RouteErrors))
    else {
        return false;
    };
    let changed_at = service.meta.updated_at;
    let was_down = record.problem.severity == Severity::Critical
        && record.problem.since < changed_at
        && record.end.is_none_or(|end| end.at >= changed_at);
    let is_minor = !rate.is_down && rate.percent < ROUTE_DOWN_PERCENT;
    was_down && is_minor && check.now.since(changed_at) < ERROR_RATE_LINGERS
}

/// Returns whether the rate may only count the errors of an outage whose end has been announced. With a short alert
/// delay, or with a release, that end comes before the errors have left the rate.
fn follows_ended_outage(check: &Check<'_>, service: &Service, url: &str, rate: ErrorRate) -> bool {
    let tables = check.tables;
    let own = tables.newest_problem_record(&format!("{}:{url}", Rule::RouteErrors));
    if rate.is_down || own.is_some_and(|record| record.end.is_none()) {
        return false;
    }
    let of_service = tables.newest_problem_record(&format!("{}:{}", Rule::NoRunningTask, service.id));
    let linger = if rate.is_ongoing {
        ONGOING_ERRORS_LINGER
    } else {
        ERROR_RATE_LINGERS
    };
    own.into_iter()
        .chain(of_service)
        .filter(|record| record.problem.severity == Severity::Critical)
        .filter_map(|record| record.end)
        .any(|end| check.now.since(end.at) < linger)
}

fn with_details(advice: &str, service: &Service, url: &str) -> String {
    let logs = logs_command(&service.spec.name);
    let explain = explain_command(url);
    if advice.contains(&logs) {
        format!("{advice} For details, run {explain}.")
    } else {
        format!("{advice} For details, run {explain} and {logs}.")
    }
}

/// Returns the command in backticks. A name stands in for a wildcard, which a shell would expand.
fn explain_command(url: &str) -> String {
    format!("`shoal explain {}`", url.replacen("://*", "://any", 1))
}

/// Returns `None` if the host has no route.
pub(super) fn host_subject(tables: &Tables, host: &str) -> Option<ProblemSubject> {
    let (service, ..) = tables.host_services(host).next()?;
    let mut described = subject(SubjectKind::Route, &host, host);
    // The text may name the secret of any stack that has a route for the host. The problem is therefore shown to a
    // stack's users only if no other stack has such a route.
    if tables
        .host_services(host)
        .all(|(other, ..)| other.spec.stack() == service.spec.stack())
    {
        described.stack = service.spec.stack().map(str::to_owned);
        described.service.clone_from(&service.spec.name);
    }
    Some(described)
}

fn check_host(check: &mut Check<'_>, host: &str) {
    let tables = check.tables;
    let Some((service, spec, _)) = tables.host_services(host).next() else {
        return;
    };
    check.subject = host_subject(tables, host);
    pauses::check(check, host);
    check_certificate(check, host, service, &spec.routes);
}

/// `service` is the first that has a route for the host, and `routes` are all of its routes.
fn check_certificate(check: &mut Check<'_>, host: &str, service: &Service, routes: &[Route]) {
    let tables = check.tables;
    check.work += WORK_PER_CERTIFICATE;
    let status = certificate_status(tables, host, check.now, &mut |secret| {
        Leaf::without_key(secret.spec.data.reveal())
    });
    let Some(status) = status else { return };
    check.depends_on_time = true;
    let has_expired = status.not_after.is_some_and(|at| at <= check.now);
    if status.problem.is_empty() && !has_expired {
        return;
    }
    let (rule, state) = match status.not_after {
        Some(at) if at <= check.now => (Rule::RouteCertificateExpiring, format!("expired at {}", utc(at))),
        Some(at) if at < check.now + ROUTE_EXPIRY_CRITICAL => (
            Rule::RouteCertificateExpiring,
            format!("is valid only until {}", utc(at)),
        ),
        Some(_) => {
            let state = status.defect.unwrap_or("is not being renewed");
            (Rule::RouteCertificateProblem, state.to_owned())
        }
        None => (Rule::RouteCertificateProblem, "cannot be obtained".to_owned()),
    };
    // The host may have no route for its root.
    let route = routes.iter().find(|route| route.host == host);
    let path = route.map_or("", |route| route.path.as_str());
    let mut fix = format!("Run {}.", explain_command(&format!("https://{host}{path}")));
    let cause = if let Some(repair) = &status.repair {
        fix = format!("{} {fix}", sentence(&repair.remedy));
        repair.cause.as_str()
    } else if status.problem.is_empty() {
        "Its renewal has not finished."
    } else if status.problem.contains(INVALID_CONTACT) {
        fix = "Correct the contact address with `shoal swarm update --acme-email ADDRESS`.".to_owned();
        &status.problem
    } else if status.problem.contains(RATE_LIMITED) {
        fix = format!(
            "Wait: Shoal tries again as soon as the CA allows it, and `shoal route ls` shows when. For a certificate before \
             then, supply your own with the label {ROUTE_CERTIFICATE}, or choose another CA."
        );
        &status.problem
    } else {
        // A shell would expand a wildcard.
        let retry = format!("shoal route retry {}", if host.starts_with('*') { "" } else { host });
        let repair = if status.problem.contains(CAA_ERROR) {
            "At your DNS provider, add this CA to the CAA records of the domain or its parent."
        } else {
            "If the CA has not answered, check that the leader can reach it."
        };
        fix = format!(
            "{} {repair} After a repair, `{}` tries again at once.",
            with_remedy(&status.problem, &fix),
            retry.trim_end()
        );
        &status.problem
    };
    let reports = &check.observed.reports;
    let firewalled = reports
        .iter()
        .find(|(_, report)| report.closed_route_ports.contains(&80));
    let firewalled = firewalled.map(|(node, _)| node_name(tables, *node));
    let finding = check.add(rule, &format!("The certificate of {host} {state}"), cause, &fix);
    if let Some(node) = firewalled
        && cause.contains("port 80")
    {
        finding.add_likely_cause(
            &format!("The firewall of {node} closes port 80, through which the CA checks the name."),
            "Open TCP port 80 on the nodes; `shoal status` shows the commands.",
        );
    }
    if let Some((cause, fix)) = removed_certificate(service, host) {
        finding.add_likely_cause(&cause, &fix);
    }
    if has_expired || status.defect.is_some() {
        finding.problem.severity = Severity::Critical;
        finding.delay = ROUTE_DOWN_DELAY;
    } else if status.not_after.is_none() {
        finding.problem.severity = Severity::Critical;
        finding.delay = FIRST_CERTIFICATE_DELAY;
        // A release that has taken another host's route may have mistyped this name.
        let release = Suspect::possible(Subject::Service(service.id), Rule::ReleaseFailed);
        finding.suspects.push(release);
    }
    if has_expired && let Some(expired_at) = status.not_after {
        announce_expiry(tables, finding, expired_at);
    }
    for route in routes {
        finding
            .suspects
            .push(Suspect::possible(Subject::Route(route.host.clone()), rule));
    }
}

/// Makes a certificate's expiry a new occurrence, because the message that predicted it may be days old.
fn announce_expiry(tables: &Tables, finding: &mut Finding, expired_at: Timestamp) {
    finding.not_before = expired_at;
    let prediction = tables.newest_problem_record(&finding.problem.key());
    // With a delay, the end of that record would be announced first, as if the certificate had been renewed.
    if prediction.is_some_and(|record| record.end.is_none()) {
        finding.delay = Duration::ZERO;
    }
}
