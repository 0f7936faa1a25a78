//! Judges an atomic release by the probes of its stack's sites. A release can break a site although every task keeps
//! running, as with a wrong password for its database.
//!
//! The release answers only for the routes that had a probe and worked when it began. A new site may need a manual step
//! before it works, and a release that tries to repair a site must not be undone for failing to. The node that probes a
//! route decides when it has passed or failed, and reports that as a *verdict*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    HealthReport, NodeId, ProbeFault, ProbeFinding, ProbeVerdict, ReleaseFailure, RevisionId, RevisionState,
    RouteProbe, Service, ServiceId, ServiceSpec, StackRevision, Task, TaskState, Timestamp,
};

use crate::labels::routes::effective_routes;
use crate::limits::{RELEASE_VERDICT_WAIT, REVERT_PROBE_WAIT, REVERT_SETTLE, UNCHECKED_START};
use crate::names::{name_list, task_name};
use crate::predicates::is_live;
use crate::probe_findings::{outcome, probe_path};
use crate::reconcile::early_exits::started_at;
use crate::reconcile::readiness::Readiness;
use crate::routes::named_service;
use crate::store::{PendingState, Tables};
use crate::versions::can_store;

/// The start of the reason of every failure that this module finds.
const REASON_START: &str = "the probe of ";

/// Follows a route's URL in the reason of a failure, if the revert has not repaired that route.
const STILL_FAILS: &str = " still fails after the revert";

/// What the leader has heard from the nodes' probes.
#[derive(Clone, Copy, Default)]
pub(crate) struct ProbeReports<'a> {
    /// The last health report of each connected node. A dry run has none.
    pub(crate) by_node: Option<&'a BTreeMap<NodeId, HealthReport>>,
    /// When this leader began to receive reports.
    pub(crate) since: Timestamp,
}

impl<'a> ProbeReports<'a> {
    fn all(self) -> impl Iterator<Item = &'a HealthReport> {
        self.by_node.into_iter().flat_map(BTreeMap::values)
    }

    fn failing_urls(self) -> BTreeSet<&'a str> {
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

/// Why a route's probe cannot judge a release.
#[derive(Clone, Copy)]
enum Exemption {
    Failing,
    Down,
    Asleep,
    ScaledToZero,
    Paused,
}

impl Exemption {
    fn warning(self, url: &str) -> String {
        let reason = match self {
            Self::Failing => "has failed its last probes",
            Self::Down => "has no running task",
            Self::Asleep => "is asleep",
            Self::ScaledToZero => "gets 0 replicas",
            Self::Paused => "is paused",
        };
        format!("WARNING: {url} {reason}, so its probe does not judge this release; check the site afterwards")
    }
}

/// Records the routes for which a new release answers. Returns a warning for each service with a probe that is exempt.
pub(super) fn choose_routes(pending: &mut PendingState, reports: ProbeReports<'_>, id: RevisionId) -> Vec<String> {
    let tables = pending.tables();
    let Some(revision) = tables.revision(id).filter(|revision| revision.policy.is_atomic) else {
        return Vec::new();
    };
    if !can_store(tables, FormatVersion::V17) {
        return Vec::new();
    }
    let before = routes_before(tables, reports, revision);
    if before.is_empty() {
        return Vec::new();
    }
    let mut judged = BTreeSet::new();
    let mut warnings = Vec::new();
    for spec in released_specs(tables, revision).values() {
        let current = tables.service_named(&spec.name).map(AsRef::as_ref);
        let has_worked = current.is_some_and(|service| {
            probes_of(tables, service).any(|(url, _)| before.get(&url).is_some_and(Option::is_none))
        });
        let mut warning = None;
        for route in effective_routes(spec).to_tasks() {
            let url = route.to_string();
            // A renamed service takes the routes of the old one, and a site that has worked answers for its new names.
            let exemption = match before.get(&url) {
                Some(exemption) => *exemption,
                None if has_worked => None,
                None => continue,
            };
            let exemption = exemption
                .or_else(|| tables.host_pause(&route.host).map(|_| Exemption::Paused))
                .or_else(|| without_tasks_after(current?, spec));
            if let Some(exemption) = exemption {
                warning.get_or_insert_with(|| exemption.warning(&url));
            } else {
                judged.insert(url);
            }
        }
        warnings.extend(warning);
    }
    if !judged.is_empty() {
        warnings.extend(removal_warning(tables, revision));
        pending.change(id, |revision| revision.judged_routes = judged);
    }
    warnings
}

/// Warns of the servers that the release removes, which happens only after the probes have passed.
fn removal_warning(tables: &Tables, revision: &StackRevision) -> Option<String> {
    let mut names = Vec::new();
    for entry in tables
        .entries_of(revision.id)
        .iter()
        .filter(|entry| entry.after.is_none())
    {
        if let Some(service) = tables.service_named(&entry.name)
            && !service.spec.mode.is_job()
            && tables.route_spec(service.id).is_none()
        {
            names.push(entry.name.clone());
        }
    }
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "WARNING: the probes run before the removal of {}, so check the sites afterwards",
        name_list(names)
    ))
}

fn probes_of<'a>(tables: &'a Tables, service: &Service) -> impl Iterator<Item = (String, &'a RouteProbe)> + use<'a> {
    let routes = tables.route_spec(service.id).into_iter();
    routes
        .flat_map(|routes| routes.probes())
        .map(|(route, probe)| (route.to_string(), probe))
}

/// Returns the URLs of the stack's probed routes, each with `None` if it works.
fn routes_before(
    tables: &Tables,
    reports: ProbeReports<'_>,
    revision: &StackRevision,
) -> BTreeMap<String, Option<Exemption>> {
    let failing = reports.failing_urls();
    let inherited = inherited_routes(tables, revision);
    let mut routes = BTreeMap::new();
    for service in tables.stack_services(&revision.stack) {
        for (url, _) in probes_of(tables, service) {
            let exemption = if inherited.contains(&url) {
                None
            } else if is_down(tables, service) {
                Some(Exemption::Down)
            } else if failing.contains(url.as_str()) {
                Some(Exemption::Failing)
            } else {
                None
            };
            routes.insert(url, exemption);
        }
    }
    routes
}

/// Returns the specs that the stack has once the release has succeeded, except those of stopped services.
fn released_specs(tables: &Tables, revision: &StackRevision) -> BTreeMap<String, ServiceSpec> {
    let mut specs = BTreeMap::new();
    for service in tables.stack_services(&revision.stack) {
        specs.insert(service.spec.name.clone(), service.spec.clone());
    }
    for entry in tables.entries_of(revision.id) {
        match entry.after.as_deref() {
            Some(spec) => specs.insert(entry.name.clone(), spec.clone()),
            None => specs.remove(&entry.name),
        };
    }
    specs.retain(|_, spec| !spec.is_stopped());
    specs
}

/// Says why the service will have no task to probe once it has the spec. A change of its tasks wakes it.
fn without_tasks_after(service: &Service, spec: &ServiceSpec) -> Option<Exemption> {
    if service.is_asleep() && service.spec.task == spec.task {
        Some(Exemption::Asleep)
    } else if service.scale.is_none() && spec.mode.replicas() == Some(0) {
        Some(Exemption::ScaledToZero)
    } else {
        None
    }
}

/// Returns whether the service should run, but has no task to probe.
fn is_down(tables: &Tables, service: &Service) -> bool {
    let is_idle = service.spec.is_stopped() || service.is_asleep();
    let mut tasks = tables.service_tasks(service.id);
    !is_idle && !tasks.any(|task| is_live(task) && task.status.state == TaskState::Running)
}

/// Returns the routes whose failure may only be that of the previous release, which this one supersedes, or whose
/// revert the probes have not seen yet.
fn inherited_routes(tables: &Tables, revision: &StackRevision) -> BTreeSet<String> {
    let revisions = tables.stack_revisions(&revision.stack);
    let Some(previous) = revisions.iter().rfind(|older| older.number < revision.number) else {
        return BTreeSet::new();
    };
    let is_undone = matches!(previous.state, RevisionState::Superseded | RevisionState::Reverted);
    let is_recent = revision.meta.created_at.since(previous.since) < REVERT_SETTLE;
    if is_undone && is_recent && !has_outlasted_revert(previous) {
        previous.judged_routes.clone()
    } else {
        BTreeSet::new()
    }
}

/// Returns whether the release answers for one of the service's routes.
pub(crate) fn answers_for(tables: &Tables, revision: &StackRevision, service: &Service) -> bool {
    !revision.judged_routes.is_empty()
        && probes_of(tables, service).any(|(url, _)| revision.judged_routes.contains(&url))
}

/// What the verdicts on a release's routes add up to.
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
        if service.spec.is_stopped() || without_tasks_after(service, &service.spec).is_some() {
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

/// Returns whether the probe has failed only at a sign-in service of another stack, and the release has not changed
/// the labels that name it.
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

/// Returns the running tasks that the release or its revert has started.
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
    now.since(revision.since) < UNCHECKED_START * 2
        && new_tasks(tables, revision)
            .filter(|task| tables.route_spec(task.service).is_none() && task.job_iteration.is_none())
            .any(|task| started_at(task).is_some_and(|at| now < at))
}

/// Judges a release that is being monitored. It is `Ready` if a verdict has not come in time, because
/// a node's broken proxy must not stop every release.
pub(super) fn judge(tables: &Tables, reports: ProbeReports<'_>, revision: &StackRevision, now: Timestamp) -> Readiness {
    let waiting_for = |url: String| Readiness::Pending(format!("waiting for the probe of {url}"));
    let Tally { failed, undecided } = tally(tables, reports, revision);
    if let Some((url, failure)) = failed {
        if awaits_server(tables, revision, now) {
            return waiting_for(url);
        }
        return Readiness::Failed(failure);
    }
    let waits_from = reports.since.max(revision.since + revision.policy.monitor);
    match undecided {
        Some(url) if now.since(waits_from) < RELEASE_VERDICT_WAIT => waiting_for(url),
        Some(_) | None => Readiness::Ready,
    }
}

fn describe(tables: &Tables, service: &Service, probe: &RouteProbe, finding: &ProbeFinding) -> ReleaseFailure {
    let url = &finding.url;
    let mut live = tables.service_tasks(service.id).filter(|task| is_live(task));
    let task = live.find(|task| task_name(task) == finding.task);
    ReleaseFailure {
        service: service.spec.name.clone(),
        task: task.map(|task| task.id),
        reason: format!("{REASON_START}{url}{} {}", probe_path(probe), outcome(probe, finding)),
    }
}

/// Whether the sites work again after a revert.
pub(super) enum Recovery {
    /// They do, or no verdict has come in time.
    Over,
    Pending,
    /// It has the clause to add to the failure's reason.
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
        return Recovery::Over;
    }
    let started = new_tasks(tables, revision).map(|task| task.status.timestamp);
    let ready_at = started.fold(revision.since, Ord::max);
    match failed {
        _ if now.since(ready_at) < REVERT_PROBE_WAIT => Recovery::Pending,
        Some(_) if awaits_server(tables, revision, now) => Recovery::Pending,
        Some((url, _)) => Recovery::Failing(format!("{url}{STILL_FAILS}")),
        None => Recovery::Over,
    }
}

/// Returns what the probe found, if a probe has failed the release. A revert may have added to the reason.
pub(crate) fn probe_failure(failure: &ReleaseFailure) -> Option<&str> {
    let first_clause = failure.reason.split("; ").next()?;
    first_clause.starts_with(REASON_START).then_some(first_clause)
}

/// Returns whether a site still failed when the revision's revert ended.
pub(crate) fn has_outlasted_revert(revision: &StackRevision) -> bool {
    let failure = revision.failure.as_ref();
    failure.is_some_and(|failure| failure.reason.ends_with(STILL_FAILS))
}
