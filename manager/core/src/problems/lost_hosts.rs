//! Reports a release that has left a probed site without a route, as after a missing variable.
//!
//! The probe has gone with the route, so no other rule notices. The change may be intended, so this is reported as a
//! failed release, which a second deploy confirms.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{RevisionOrigin, RevisionState, Rule, Service, ServiceSpec, Severity, StackRevision};

use super::check::Check;
use super::releases::{is_acknowledged, is_new_failure};
use super::rollbacks::is_good_target;
use super::undo::stack_rollback;
use crate::explain::remedies::up_command;
use crate::labels::routes::effective_routes;
use crate::names::name_list;
use crate::store::Tables;

/// Reports the newest revision of the service's stack after which one of its probed hosts has no route.
pub(super) fn check(check: &mut Check<'_>, service: &Service) {
    let tables = check.tables;
    let Some(stack) = service.spec.stack() else { return };
    let revisions = tables.stack_revisions(stack);
    for (index, revision) in revisions.iter().enumerate().rev() {
        if !is_new_failure(check, revision.since) {
            return;
        }
        let Some(entry) = tables.entry_named(revision.id, &service.spec.name) else {
            continue;
        };
        let (Some(before), Some(after)) = (entry.before.as_deref(), entry.after.as_deref()) else {
            continue;
        };
        let earlier = &revisions[..index];
        let later = &revisions[index + 1..];
        let mut lost = lost_hosts(tables, before, after);
        // A host that another service took over was lost by a later revision.
        lost.retain(|host| first_known(tables, later, host).is_none());
        if lost.is_empty() || !has_taken_effect(revision) {
            continue;
        }
        let added = &hosts_of(after) - &hosts_of(before);
        if is_acknowledged(check, revision) || is_repair(tables, earlier, &lost, &added) {
            return;
        }

        let hosts = name_list(lost);
        let name = &service.spec.name;
        let title = format!(
            "Revision {} of stack {stack} left {hosts} without a route",
            revision.number
        );
        let mut cause = format!("It changed the routes of {name}, so the visitors of {hosts} get errors.");
        let remaining = hosts_of(&service.spec);
        if !remaining.is_empty() {
            cause += &format!(
                " The service now serves {}.",
                name_list(remaining.into_iter().collect())
            );
        }
        let mut fix = format!(
            "If a variable or a file was missing, supply it, and deploy again. If the change is intended, this \
             problem ends in an hour, or with a second `{}`.",
            up_command(&service.spec)
        );
        if let Some(target) = earlier.iter().rfind(|older| is_good_target(tables, older)) {
            let rollback = stack_rollback(tables, target, later, &service.spec, Some(before));
            fix = format!("{rollback} {fix}");
        }
        check.depends_on_time = true;
        let finding = check.add(Rule::ReleaseFailed, &title, &cause, &fix);
        finding.problem.severity = Severity::Critical;
        finding.problem.since = revision.since;
        finding.not_before = revision.meta.created_at;
        return;
    }
}

/// Returns whether the revision is a deploy that has ended and stays in place. A rollback has its own warning.
fn has_taken_effect(revision: &StackRevision) -> bool {
    let has_ended = matches!(
        revision.state,
        RevisionState::Succeeded | RevisionState::Recorded | RevisionState::Superseded
    );
    has_ended && !matches!(revision.origin, RevisionOrigin::Rollback(_))
}

fn hosts_of(spec: &ServiceSpec) -> BTreeSet<String> {
    let routes = effective_routes(spec).routes;
    routes.into_iter().map(|route| route.host).collect()
}

/// Returns the hosts that `before` probed, that `after` lacks, and that no route serves now. A name in `.localhost` has no
/// visitors, and is the usual default for a missing variable.
pub(super) fn lost_hosts(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    if before.labels == after.labels {
        return Vec::new();
    }
    let kept = hosts_of(after);
    let routes = effective_routes(before);
    let mut lost = BTreeSet::new();
    for (route, _) in routes.probes() {
        let has_visitors = !route.host.ends_with(".localhost");
        if has_visitors && !kept.contains(&route.host) && !is_served(tables, &route.host) {
            lost.insert(route.host.clone());
        }
    }
    lost.into_iter().collect()
}

pub(super) fn is_served(tables: &Tables, host: &str) -> bool {
    let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    let has_route = |name: &str| tables.host_services(name).next().is_some();
    has_route(host) || wildcard.is_some_and(|name| has_route(&name))
}

/// Returns whether the change brings back a host that is older than the `lost` ones, which were then the mistake.
fn is_repair(tables: &Tables, earlier: &[Arc<StackRevision>], lost: &[String], added: &BTreeSet<String>) -> bool {
    let first_of = |host: &String| first_known(tables, earlier, host);
    let Some(oldest_added) = added.iter().filter_map(first_of).min() else {
        return false;
    };
    lost.iter().filter_map(first_of).all(|first| oldest_added < first)
}

/// Returns the number of the first of these revisions that has changed a service with a route for the host.
fn first_known(tables: &Tables, revisions: &[Arc<StackRevision>], host: &str) -> Option<u64> {
    let had_host = |revision: &&Arc<StackRevision>| {
        let entries = tables.entries_of(revision.id);
        let mut specs = entries.iter().filter_map(|entry| entry.before.as_deref());
        specs.any(|spec| hosts_of(spec).contains(host))
    };
    revisions.iter().find(had_host).map(|revision| revision.number)
}
