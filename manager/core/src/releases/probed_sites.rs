//! Judges an atomic release by the probes of its stack's sites. A release can break a site although every task keeps
//! running, as with a wrong password for its database.
//!
//! The release answers only for the sites that had a probe and worked when it began. A new site may need a manual step
//! before it works, and a release that tries to repair a site must not be undone for failing to. The node that probes a
//! service decides when its routes have passed or failed, and reports that as a *verdict*.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    HealthReport, NodeId, ProbeFault, ProbeFinding, ProbeVerdict, ReleaseFailure, RevisionId, RevisionState, Service,
    StackRevision, TaskState, Timestamp,
};

use crate::labels::routes::effective_routes;
use crate::limits::{RELEASE_VERDICT_WAIT, REVERT_SETTLE};
use crate::names::task_name;
use crate::predicates::is_live;
use crate::probe_findings::{outcome, probe_path};
use crate::reconcile::readiness::Readiness;
use crate::store::{PendingState, Tables};
use crate::versions::can_store;

/// The start of the reason of every failure that this module finds.
const REASON_START: &str = "the probe of ";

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

    fn is_failing(self, url: &str) -> bool {
        let mut findings = self.all().flat_map(|report| &report.route_probes);
        findings.any(|finding| finding.url == url && finding.fault != ProbeFault::Slow)
    }

    /// Two nodes report while the probes move from one to the other. A failure then counts.
    fn verdict(self, release: RevisionId, service: &Service) -> Option<&'a ProbeVerdict> {
        self.all()
            .flat_map(|report| &report.probe_verdicts)
            .filter(|verdict| verdict.release == release && verdict.service == service.id)
            .max_by_key(|verdict| verdict.failure.is_some())
    }
}

/// Records the services for which a new release answers. Returns a warning for each site that fails already.
pub(super) fn choose_services(pending: &mut PendingState, reports: ProbeReports<'_>, id: RevisionId) -> Vec<String> {
    let tables = pending.tables();
    let Some(revision) = tables.revision(id).filter(|revision| revision.policy.is_atomic) else {
        return Vec::new();
    };
    if !can_store(tables, FormatVersion::V17) {
        return Vec::new();
    }
    let mut chosen = BTreeSet::new();
    let mut working_urls = BTreeSet::new();
    let mut warnings = Vec::new();
    for service in tables.stack_services(&revision.stack) {
        let name = &service.spec.name;
        let routes = tables.route_spec(service.id).into_iter();
        let urls: Vec<String> = routes
            .flat_map(|routes| routes.probes())
            .map(|(route, _)| route.to_string())
            .collect();
        let Some(first_url) = urls.first() else { continue };
        let is_removed = tables.entry_named(id, name).is_some_and(|entry| entry.after.is_none());
        let is_failing = urls.iter().any(|url| reports.is_failing(url)) || is_down(tables, service);
        if is_failing && !inherits_failure(tables, revision, name) {
            if !is_removed {
                warnings.push(format!(
                    "WARNING: {first_url} fails already, so its probe does not judge this release; check the site afterwards"
                ));
            }
            continue;
        }
        working_urls.extend(urls);
        if !is_removed {
            chosen.insert(name.clone());
        }
    }
    // A renamed service takes the routes of the old one.
    for entry in tables.entries_of(id) {
        let routes = entry.after.as_deref().map(effective_routes).unwrap_or_default();
        if routes
            .probes()
            .any(|(route, _)| working_urls.contains(&route.to_string()))
        {
            chosen.insert(entry.name.clone());
        }
    }
    if !chosen.is_empty() {
        pending.change(id, |revision| revision.probed_services = chosen.into_iter().collect());
    }
    warnings
}

/// Returns whether the service should run, but has no task to probe.
fn is_down(tables: &Tables, service: &Service) -> bool {
    let is_idle = service.spec.is_stopped() || service.is_asleep();
    let mut tasks = tables.service_tasks(service.id);
    !is_idle && !tasks.any(|task| is_live(task) && task.status.state == TaskState::Running)
}

/// Returns whether the site's failure may only be that of the previous release, which this one supersedes, or whose
/// revert the probes have not seen yet.
fn inherits_failure(tables: &Tables, revision: &StackRevision, service: &str) -> bool {
    let revisions = tables.stack_revisions(&revision.stack);
    let Some(previous) = revisions.iter().rfind(|older| older.number < revision.number) else {
        return false;
    };
    let is_undone = matches!(previous.state, RevisionState::Superseded | RevisionState::Reverted);
    let is_recent = revision.meta.created_at.since(previous.since) < REVERT_SETTLE;
    is_undone && is_recent && previous.probed_services.iter().any(|name| name == service)
}

/// Judges a release that is being monitored. It is `Ready` if a verdict has not come in time, because
/// a node's broken proxy must not stop every release.
pub(super) fn judge(tables: &Tables, reports: ProbeReports<'_>, revision: &StackRevision, now: Timestamp) -> Readiness {
    let waits_from = reports.since.max(revision.since + revision.policy.monitor);
    let mut state = Readiness::Ready;
    for name in &revision.probed_services {
        let Some(service) = tables.service_named(name) else {
            continue;
        };
        match reports.verdict(revision.id, service) {
            Some(verdict) => {
                if let Some(failure) = verdict
                    .failure
                    .as_ref()
                    .and_then(|finding| describe(tables, service, finding))
                {
                    return Readiness::Failed(failure);
                }
            }
            None => {
                let has_probes = tables.route_spec(service.id).is_some_and(|routes| routes.has_probes());
                if has_probes && now.since(waits_from) < RELEASE_VERDICT_WAIT {
                    state = Readiness::Pending(format!("waiting for the probe of {name}"));
                }
            }
        }
    }
    state
}

fn describe(tables: &Tables, service: &Service, finding: &ProbeFinding) -> Option<ReleaseFailure> {
    let url = &finding.url;
    let mut probes = tables.route_spec(service.id)?.probes();
    let (_, probe) = probes.find(|(route, _)| route.to_string() == *url)?;
    let mut live = tables.service_tasks(service.id).filter(|task| is_live(task));
    let task = live.find(|task| task_name(task) == finding.task);
    Some(ReleaseFailure {
        service: service.spec.name.clone(),
        task: task.map(|task| task.id),
        reason: format!("{REASON_START}{url}{} {}", probe_path(probe), outcome(probe, finding)),
    })
}

/// Returns what the probe found, if a probe has failed the release. A revert may have added to the reason.
pub(crate) fn probe_failure(failure: &ReleaseFailure) -> Option<&str> {
    let first_clause = failure.reason.split("; ").next()?;
    first_clause.starts_with(REASON_START).then_some(first_clause)
}
