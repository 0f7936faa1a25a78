//! Judges an atomic release by the probes of its stack's sites. A release can break a site although every task keeps
//! running, as with a wrong password for its database.
//!
//! Only the routes that [`super::judged_routes`] has chosen can fail the release. The node that probes a route
//! decides when it has passed or failed, and reports that as a *verdict*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    HealthReport, LoggedError, NodeId, ProbeFault, ProbeFinding, ProbeVerdict, ReleaseFailure, RevisionId, RouteProbe,
    Service, ServiceId, StackRevision, Task, TaskState, Timestamp,
};

use crate::limits::{RELEASE_VERDICT_WAIT, REVERT_PROBE_WAIT, UNCHECKED_START};
use crate::names::{node_name, task_name};
use crate::predicates::{is_live, is_lost};
use crate::probe_findings::{outcome, probe_path};
use crate::reconcile::early_exits::started_at;
use crate::reconcile::readiness::{Readiness, last_failed_task, task_failure};
use crate::routes::named_service;
use crate::store::Tables;

/// The start of the reason of every failure that this module finds.
const REASON_START: &str = "the probe of ";

/// Follows a route's URL in the reason of a failure, if the revert has not repaired that route.
const STILL_FAILS: &str = " still fails after the revert";

/// Follows the names of a node and a service in the reason of a failure, if that node's loss may explain it.
const LOST_NODE: &str = ", was down at the time";

/// What the leader has heard from the nodes' probes.
#[derive(Clone, Copy, Default)]
pub(crate) struct ProbeReports<'a> {
    /// The last health report of each connected node. A dry run has none.
    pub(crate) by_node: Option<&'a BTreeMap<NodeId, HealthReport>>,
    /// When this leader began to receive reports.
    pub(crate) since: Timestamp,
}

impl<'a> ProbeReports<'a> {
    /// Returns the error that a running task keeps logging. Its node reports that only while its site fails.
    pub(super) fn logged_error(self, task: &Task) -> Option<LoggedError> {
        let report = self.by_node?.get(&task.node?)?;
        report
            .task_activity
            .iter()
            .find(|activity| activity.task == task.id)?
            .logged_error
    }

    fn all(self) -> impl Iterator<Item = &'a HealthReport> {
        self.by_node.into_iter().flat_map(BTreeMap::values)
    }

    pub(super) fn failing_urls(self) -> BTreeSet<&'a str> {
        self.all()
            .flat_map(|report| &report.route_probes)
            .filter(|finding| finding.fault != ProbeFault::Slow)
            .map(|finding| finding.url.as_str())
            .collect()
    }

    /// Two nodes report while the probes move from one to the other. A failure then counts.
    fn verdicts(self, release: RevisionId) -> BTreeMap<(ServiceId, &'a str), &'a ProbeVerdict> {
        let mut verdicts = BTreeMap::new();
        let reported = self.all().flat_map(|report| &report.probe_verdicts);
        for verdict in reported.filter(|verdict| verdict.release == release) {
            let key = (verdict.service, verdict.url.as_str());
            if verdict.failure.is_some() || !verdicts.contains_key(&key) {
                verdicts.insert(key, verdict);
            }
        }
        verdicts
    }
}

/// Returns the URL and the probe of each of the service's probed routes.
pub(super) fn probes_of<'a>(
    tables: &'a Tables,
    service: &Service,
) -> impl Iterator<Item = (String, &'a RouteProbe)> + use<'a> {
    let routes = tables.route_spec(service.id).into_iter();
    routes
        .flat_map(|routes| routes.probes())
        .map(|(route, probe)| (route.to_string(), probe))
}

/// Returns whether the probe of one of the service's routes can fail the release.
pub(crate) fn is_judged_by(tables: &Tables, revision: &StackRevision, service: &Service) -> bool {
    !revision.judged_routes.is_empty()
        && probes_of(tables, service).any(|(url, _)| revision.judged_routes.contains(&url))
}

/// A summary of the verdicts on a release's routes.
#[derive(Default)]
struct Tally {
    /// The first route that has failed, and the release's failure for it.
    failed: Option<(String, ReleaseFailure)>,
    /// A route without a verdict.
    undecided: Option<String>,
}

fn tally(tables: &Tables, reports: ProbeReports<'_>, revision: &StackRevision) -> Tally {
    let mut tally = Tally::default();
    if revision.judged_routes.is_empty() {
        return tally;
    }
    let verdicts = reports.verdicts(revision.id);
    for service in tables.stack_services(&revision.stack) {
        // Someone may have taken the service's tasks away on purpose since the release began.
        let is_scaled_to_zero = service.scale.is_none() && service.spec.mode.replicas() == Some(0);
        if service.spec.is_stopped() || service.is_asleep() || is_scaled_to_zero {
            continue;
        }
        for (url, probe) in probes_of(tables, service).filter(|(url, _)| revision.judged_routes.contains(url)) {
            let Some(verdict) = verdicts.get(&(service.id, url.as_str())) else {
                tally.undecided = Some(url);
                continue;
            };
            if let Some(finding) = &verdict.failure
                && !is_fault_of_other_stack(tables, revision, service, finding)
            {
                tally.failed = Some((url, describe(tables, service, probe, finding)));
                return tally;
            }
        }
    }
    tally
}

/// Returns whether the probe has failed only at a sign-in service that is not in the site's stack, and the release has
/// not changed the site's labels.
fn is_fault_of_other_stack(tables: &Tables, revision: &StackRevision, site: &Service, finding: &ProbeFinding) -> bool {
    if finding.fault != ProbeFault::NoSignInService {
        return false;
    }
    if let Some(entry) = tables.entry_named(revision.id, &site.spec.name)
        && entry.before.as_ref().map(|spec| &spec.labels) != entry.after.as_ref().map(|spec| &spec.labels)
    {
        return false;
    }
    let routes = tables.route_spec(site.id).into_iter();
    let sign_in = routes
        .flat_map(|routes| routes.with_options())
        .filter(|(route, _)| route.to_string() == finding.url)
        .find_map(|(_, options)| options.middleware.as_ref()?.forward_auth.as_ref())
        .and_then(|auth| named_service(tables, &site.spec, &auth.service));
    sign_in.is_none_or(|other| other.spec.stack() != site.spec.stack())
}

/// Returns the live tasks that the release or its revert has started.
fn new_tasks<'a>(tables: &'a Tables, revision: &'a StackRevision) -> impl Iterator<Item = &'a Arc<Task>> {
    tables
        .stack_services(&revision.stack)
        .filter(|service| tables.entry_named(revision.id, &service.spec.name).is_some())
        .flat_map(|service| tables.service_tasks(service.id))
        .filter(|task| is_live(task) && task.meta.created_at >= revision.meta.created_at)
}

/// Returns whether a server that the sites may need, such as a database without a health check, may still be starting.
/// A service with routes is ready only once it listens.
fn awaits_server(tables: &Tables, revision: &StackRevision, now: Timestamp) -> bool {
    // A server that keeps restarting must not delay the result forever.
    if now.since(revision.since) >= UNCHECKED_START * 2 {
        return false;
    }
    new_tasks(tables, revision)
        .filter(|task| tables.route_spec(task.service).is_none() && task.job_iteration.is_none())
        .any(|task| started_at(task).is_some_and(|at| now < at))
}

/// Judges a release that is being monitored. It is `Ready` if a verdict has not come in time, because
/// a node's broken proxy must not stop every release.
pub(super) fn judge(tables: &Tables, reports: ProbeReports<'_>, revision: &StackRevision, now: Timestamp) -> Readiness {
    let waiting_for = |url: String| Readiness::Pending(format!("waiting for the probe of {url}"));
    let Tally { failed, undecided } = tally(tables, reports, revision);
    if let Some((url, mut failure)) = failed {
        if awaits_server(tables, revision, now) {
            return waiting_for(url);
        }
        if let Some(task) = exiting_server(tables, revision) {
            return Readiness::Failed(task_failure(task));
        }
        if let Some((node, service)) = lost_server(tables, revision) {
            let node = node_name(tables, node);
            failure.reason += &format!("; {node}, the node of {}{LOST_NODE}", service.spec.name);
        }
        return Readiness::Failed(failure);
    }
    let waits_from = reports.since.max(revision.since + revision.policy.monitor);
    match undecided {
        Some(url) if now.since(waits_from) < RELEASE_VERDICT_WAIT => waiting_for(url),
        Some(_) | None => Readiness::Ready,
    }
}

/// Returns the last failed task of a server that has exited repeatedly, if the release has changed nothing else. Among
/// several changed services, the one that exits may only be another client of the broken one.
fn exiting_server<'a>(tables: &'a Tables, revision: &StackRevision) -> Option<&'a Task> {
    let entries = tables.entries_of(revision.id);
    let [entry] = &entries[..] else { return None };
    let server = tables.service_named(&entry.name)?;
    if tables.route_spec(server.id).is_some() || server.spec.mode.is_job() {
        return None;
    }
    last_failed_task(tables, server, revision.meta.created_at).filter(|task| task.failures > 0)
}

/// Returns a service of the stack that runs nowhere, because this node of it is lost.
fn lost_server<'a>(tables: &'a Tables, revision: &'a StackRevision) -> Option<(NodeId, &'a Service)> {
    for service in tables.stack_services(&revision.stack) {
        let tasks = || tables.service_tasks(service.id);
        let runs = tasks().any(|task| task.status.state == TaskState::Running && !is_lost(tables, task));
        let lost = tasks().find(|task| !task.status.state.is_terminal() && is_lost(tables, task));
        if !runs
            && !service.spec.mode.is_job()
            && let Some(node) = lost.and_then(|task| task.node)
        {
            return Some((node, service));
        }
    }
    None
}

fn describe(tables: &Tables, service: &Service, probe: &RouteProbe, finding: &ProbeFinding) -> ReleaseFailure {
    let url = &finding.url;
    let mut live = tables.service_tasks(service.id).filter(|task| is_live(task));
    let task = live.find(|task| task_name(task) == finding.task);
    ReleaseFailure {
        service: service.spec.name.clone(),
        task: task.map(|task| task.id),
        reason: format!("{REASON_START}{url}{} {}", probe_path(probe), outcome(probe, finding)),
        logged_error: None,
    }
}

/// Whether the sites work again after a revert.
pub(super) enum Recovery {
    /// They do, or no verdict has come in time.
    Recovered,
    Pending,
    /// A site still fails. The text is added to the reason of the release's failure.
    Failing(String),
}

/// Judges a revert whose services are ready.
pub(super) fn judge_revert(
    tables: &Tables,
    reports: ProbeReports<'_>,
    revision: &StackRevision,
    now: Timestamp,
) -> Recovery {
    let Tally { failed, undecided } = tally(tables, reports, revision);
    if failed.is_none() && undecided.is_none() {
        return Recovery::Recovered;
    }
    let started = new_tasks(tables, revision).map(|task| task.status.timestamp);
    let ready_at = started.fold(revision.since, Ord::max);
    // A route that has only begun to be probed with the revert may have no verdict yet.
    let failing = failed
        .map(|(url, _)| url)
        .or(undecided.filter(|url| reports.failing_urls().contains(url.as_str())));
    match failing {
        _ if now.since(ready_at) < REVERT_PROBE_WAIT => Recovery::Pending,
        Some(_) if awaits_server(tables, revision, now) => Recovery::Pending,
        Some(url) => Recovery::Failing(format!("{url}{STILL_FAILS}")),
        None => Recovery::Recovered,
    }
}

/// Returns what the probe found, if a probe has failed the release. A revert may have added to the reason.
pub(crate) fn probe_failure(failure: &ReleaseFailure) -> Option<&str> {
    let first_clause = failure.reason.split("; ").next()?;
    first_clause.starts_with(REASON_START).then_some(first_clause)
}

/// Returns the clause of a probe's failure that names a lost node, if it has one.
pub(crate) fn lost_node_of(failure: &ReleaseFailure) -> Option<&str> {
    failure.reason.split("; ").find(|clause| clause.ends_with(LOST_NODE))
}

/// Returns whether a site still failed when the revision's revert ended.
pub(crate) fn still_fails_after_revert(revision: &StackRevision) -> bool {
    let failure = revision.failure.as_ref();
    failure.is_some_and(|failure| failure.reason.ends_with(STILL_FAILS))
}
