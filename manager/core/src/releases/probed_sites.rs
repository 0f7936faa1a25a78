//! Judges an atomic release by the probes of its stack's sites. A release can break a site although every task keeps
//! running, as with a wrong password for its database.
//!
//! The release answers only for the sites that had a probe and no known problem before it. A new site may need a manual
//! step before it works, and a release that tries to repair a site must not be undone for failing to.

use std::collections::BTreeMap;

use shoal_proto::model::{
    HealthReport, NodeId, NodeState, ProbeFault, ProbeFinding, ReleaseFailure, Rule, Service, ServiceSpec,
    StackRevision,
};
use shoal_syntax::label::ROUTE_PROBE;

use crate::names::task_name;
use crate::predicates::is_live;
use crate::probe_findings::{outcome, probe_path};
use crate::store::Tables;

/// The last health report of each connected node.
pub(crate) type Reports = BTreeMap<NodeId, HealthReport>;

/// The start of the reason of every failure that this module finds.
const REASON_START: &str = "the probe of ";

/// Finds a site that the release answers for, and whose probe fails now.
pub(super) fn broken_site(tables: &Tables, reports: &Reports, revision: &StackRevision) -> Option<ReleaseFailure> {
    for service in tables.stack_services(&revision.stack) {
        let routes = tables.route_spec(service.id).into_iter();
        for (route, probe) in routes.flat_map(|routes| routes.probes()) {
            let url = route.to_string();
            if let Some(finding) = failure_of(tables, reports, &url)
                && answers_for(tables, revision, service)
            {
                let mut live = tables.service_tasks(service.id).filter(|task| is_live(task));
                let task = live.find(|task| task_name(task) == finding.task);
                return Some(ReleaseFailure {
                    service: service.spec.name.clone(),
                    task: task.map(|task| task.id),
                    reason: format!("{REASON_START}{url}{} {}", probe_path(probe), outcome(probe, finding)),
                });
            }
        }
    }
    None
}

/// Returns what the probe found, if a probe has failed the release. A revert may have added to the reason.
pub(crate) fn probe_failure(failure: &ReleaseFailure) -> Option<&str> {
    let first_clause = failure.reason.split("; ").next()?;
    first_clause.starts_with(REASON_START).then_some(first_clause)
}

/// Returns whether a failing probe of the service would fail the release.
pub(crate) fn answers_for(tables: &Tables, revision: &StackRevision, service: &Service) -> bool {
    let had_probe = match tables.entry_named(revision.id, &service.spec.name) {
        Some(entry) => entry.before.as_deref().is_some_and(has_probe_label),
        None => true,
    };
    revision.policy.is_atomic && had_probe && !had_problem(tables, revision, service)
}

fn has_probe_label(spec: &ServiceSpec) -> bool {
    let is_probe = |key: &str| key.split('@').next() == Some(ROUTE_PROBE);
    spec.labels
        .iter()
        .any(|(key, value)| is_probe(key) && value.trim() != "off")
}

/// Returns whether the service or one of its routes was failing when the release began.
fn had_problem(tables: &Tables, revision: &StackRevision, service: &Service) -> bool {
    const OUTAGES: [Rule; 4] = [
        Rule::RouteErrors,
        Rule::NoRunningTask,
        Rule::CrashLoop,
        Rule::OutOfMemory,
    ];
    let start = revision.meta.created_at;
    tables.problem_records().any(|record| {
        let problem = &record.problem;
        let was_open = problem.since < start && record.end.is_none_or(|end| end.at >= start);
        was_open && OUTAGES.contains(&problem.rule) && problem.subject.service == service.spec.name
    })
}

/// A slow site still works, and a sign-in service may belong to another stack, so neither counts.
fn failure_of<'a>(tables: &Tables, reports: &'a Reports, url: &str) -> Option<&'a ProbeFinding> {
    for (node, report) in reports {
        if let Some(finding) = report.route_probes.iter().find(|finding| finding.url == url)
            && tables
                .node(*node)
                .is_some_and(|node| node.status.state == NodeState::Ready)
        {
            return match finding.fault {
                ProbeFault::Timeout | ProbeFault::Status(_) | ProbeFault::Connection => Some(finding),
                ProbeFault::Slow | ProbeFault::NoSignInService => None,
            };
        }
    }
    None
}
