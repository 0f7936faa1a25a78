//! Lists what a problem affects, for the messages and for `shoal status`.
//!
//! The sites follow from the present routes, so they are not stored. A service without routes, such as a database,
//! stands for the sites of its stack and those whose settings name it, except those whose probe has found no problem.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{NodeId, Problem, ProblemSubject, Route, Rule, ServiceSpec, Severity, SubjectKind};

use crate::predicates::host_words;
use crate::store::Tables;
use crate::volumes::advice::recovery_advice;
use crate::volumes::backed_up::is_up;

/// Returns the subjects of the problem's effects and the sites of the services that are down, sorted by name. The
/// caller removes those of the stacks that the reader may not see.
pub(crate) fn affected_subjects(tables: &Tables, problem: &Problem, effects: &[&Problem]) -> Vec<ProblemSubject> {
    let mut subjects = BTreeMap::new();
    let mut services = BTreeSet::new();
    for each in effects.iter().copied().chain([problem]) {
        subjects.insert(
            (each.subject.name.clone(), each.subject.id.clone()),
            each.subject.clone(),
        );
        if each.subject.kind != SubjectKind::Service {
            continue;
        }
        services.insert(each.subject.service.as_str());
        // Such a release affects the host that has lost its route, and not the service's present sites.
        let has_lost_host = each.rule == Rule::ReleaseFailed;
        if each.severity == Severity::Critical && !has_lost_host {
            for site in sites(tables, &each.subject, problem.rule) {
                subjects.entry((site.name.clone(), site.id.clone())).or_insert(site);
            }
        }
    }
    subjects.retain(|_, subject| {
        let repeats_service = subject.kind == SubjectKind::Volume && services.contains(subject.service.as_str());
        *subject != problem.subject && subject.kind != SubjectKind::Swarm && !repeats_service
    });
    subjects.into_values().collect()
}

/// Appends the restore and failover commands of the `affected` services whose node is down to a `NoRunningTask` problem.
/// Their own problems are not shown. The result is not stored, because readers have access to different stacks.
pub(crate) fn with_recoveries(tables: &Tables, problem: &Problem, affected: &[ProblemSubject]) -> Problem {
    let mut problem = problem.clone();
    if problem.rule != Rule::NoRunningTask {
        return problem;
    }
    let services = affected.iter().filter(|subject| subject.kind == SubjectKind::Service);
    let records: Vec<_> = services
        .flat_map(|subject| tables.service_backup_records(&subject.service))
        .filter(|record| {
            record
                .home
                .is_some_and(|home| !is_up(tables, home) && !has_stopped_daemon(tables, home))
        })
        .collect();
    problem.fix += &recovery_advice(tables, &records);
    problem
}

/// Such a node's containers may still run, and write to their data.
fn has_stopped_daemon(tables: &Tables, node: NodeId) -> bool {
    tables.node(node).is_some_and(|node| node.status.has_stopped_daemon())
}

fn sites(tables: &Tables, subject: &ProblemSubject, root_cause: Rule) -> Vec<ProblemSubject> {
    let stack = subject.stack.as_deref();
    let Some(service) = tables.service_named(&subject.service) else {
        return Vec::new();
    };
    // Another stack may have taken the name since, and its routes are not for this problem's readers.
    if service.spec.stack() != stack {
        return Vec::new();
    }
    if let Some(spec) = tables.route_spec(service.id) {
        return spec.to_tasks().map(|route| site_subject(route, stack)).collect();
    }
    let mut sites = Vec::new();
    if stack.is_none() {
        return sites;
    }
    let name = service.spec.name.as_str();
    for (site, spec) in tables.routed_services() {
        let is_in_stack = site.spec.stack() == stack;
        if !is_in_stack && !host_words(&site.spec).any(|word| word == name) {
            continue;
        }
        // The route's own problem is recorded later than the service's. Only a name can tie a site to another stack.
        let is_needed = !is_in_stack || depends_on(tables, &site.spec, name);
        if !is_needed && depends_on(tables, &service.spec, &site.spec.name) {
            continue;
        }
        // The tasks of a node without heartbeats may still serve, which only the probe can tell.
        let must_fail = is_needed && root_cause != Rule::NodeDown;
        for route in spec.to_tasks() {
            let is_probed = spec.probes().any(|(probed, _)| probed == route);
            let record = tables.newest_problem_record(&format!("{}:{route}", Rule::RouteErrors));
            if must_fail || !is_probed || record.is_some_and(|record| record.end.is_none()) {
                sites.push(site_subject(route, site.spec.stack()));
            }
        }
    }
    sites
}

fn site_subject(route: &Route, stack: Option<&str>) -> ProblemSubject {
    ProblemSubject {
        kind: SubjectKind::Route,
        id: route.to_string(),
        name: route.to_string(),
        stack: stack.map(str::to_owned),
        service: String::new(),
    }
}

/// Returns whether the client declares a dependency on the service, directly or through others.
fn depends_on(tables: &Tables, client: &ServiceSpec, service: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut unvisited = vec![client];
    while let Some(spec) = unvisited.pop() {
        for (name, _) in spec.dependencies().unwrap_or_default() {
            if name == service {
                return true;
            }
            if let Some(other) = tables.service_named(&name)
                && seen.insert(other.id)
            {
                unvisited.push(&other.spec);
            }
        }
    }
    false
}
