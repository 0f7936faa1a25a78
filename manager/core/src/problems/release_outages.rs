//! Relates a site's outage to the release that caused it, so that the failed release and the server that it broke
//! get no messages of their own.

use std::collections::BTreeSet;

use shoal_proto::model::{ProbeFault, ProblemRecord, Rule, Service, StackRevision, Task};

use super::check::{AVAILABILITY, Check, Subject, Suspect, family};
use super::rollbacks::revision_name;
use super::spec_changes::changes_tasks_of;
use crate::limits::SLOW_START;
use crate::store::Tables;

/// Returns whether the message about a site's outage has named the revision as its cause.
pub(super) fn is_blamed_by_route(tables: &Tables, revision: &StackRevision) -> bool {
    tables.problem_records().any(|record| is_blamed_by(record, revision))
}

fn is_blamed_by(record: &ProblemRecord, revision: &StackRevision) -> bool {
    let problem = &record.problem;
    let is_new = record.meta.created_at > revision.meta.created_at;
    let is_announced = problem.rule == Rule::RouteErrors && is_new && problem.caused_by.is_none();
    is_announced && problem.cause.contains(&format!("{} ", revision_name(revision)))
}

/// Lists a server's failure under a site's outage, if the site's message has blamed that server's release. The
/// site is announced first, because a release gives its servers more time to start.
pub(super) fn relate_to_blaming_site(check: &mut Check<'_>, server: &Service) {
    let tables = check.tables;
    let Some(finding) = check.availability() else { return };
    let Some(revision) = server
        .spec
        .stack()
        .and_then(|stack| tables.stack_revisions(stack).pop())
    else {
        return;
    };
    let name = &server.spec.name;
    let is_server = tables.route_spec(server.id).is_none() && !server.spec.mode.is_job();
    // The failure of the tasks that a revert has started is another incident.
    let released = tables
        .entry_named(revision.id, name)
        .and_then(|entry| entry.after.as_deref());
    let runs_release = released.is_some_and(|spec| spec.task == server.spec.task);
    if !is_server || !runs_release || !changes_tasks_of(tables, &revision, name) {
        return;
    }
    // The failure of a server that has worked since its release is another incident too.
    let mut tasks = tables.service_tasks(server.id);
    if tasks.any(|task| task.meta.created_at >= revision.meta.created_at && ran_steadily(task)) {
        return;
    }
    let mut open: Vec<_> = tables.problem_records().collect();
    open.retain(|record| record.end.is_none());
    let mut own = open.clone();
    own.retain(|record| family(record.problem.rule) == AVAILABILITY && record.problem.subject.service == *name);
    if own.iter().any(|record| record.problem.caused_by.is_none()) {
        return;
    }
    for record in open {
        // The site's record gets new texts while it is open.
        let key = Some(record.problem.key());
        let is_linked = own
            .iter()
            .any(|own| own.problem.caused_by == key && own.meta.created_at > revision.meta.created_at);
        let blames_server = is_blamed_by(record, &revision) && record.problem.cause.contains(name);
        if record.problem.rule == Rule::RouteErrors && (is_linked || blames_server) {
            let route = Subject::Route(record.problem.subject.id.clone());
            finding.suspects.push(Suspect::possible(route, Rule::RouteErrors));
        }
    }
}

/// Returns whether the task has ended after it had run for longer than a start takes.
fn ran_steadily(task: &Task) -> bool {
    let status = &task.status;
    status
        .running_since()
        .is_some_and(|since| status.timestamp.since(since) >= SLOW_START)
}

/// Returns whether a node reports that a site of the stack is down, and its route has no record yet.
pub(super) fn has_unannounced_outage(check: &Check<'_>, stack: &str) -> bool {
    let tables = check.tables;
    let mut failing = BTreeSet::new();
    for report in check.observed.reports.values() {
        let down = report.failing_routes.iter().filter(|route| route.is_down);
        failing.extend(down.map(|route| &route.url));
        let probes = report
            .route_probes
            .iter()
            .filter(|probe| probe.fault != ProbeFault::Slow);
        failing.extend(probes.map(|probe| &probe.url));
    }
    let specs = tables
        .stack_services(stack)
        .filter_map(|service| tables.route_spec(service.id));
    specs.flat_map(|spec| spec.to_tasks()).any(|route| {
        let record = tables.newest_problem_record(&format!("{}:{route}", Rule::RouteErrors));
        failing.contains(&route.to_string()) && record.is_none_or(|record| record.end.is_some())
    })
}
