//! Describes, as events, changes that are often mistakes and that no rule would notice afterwards: the removal of a
//! probed site, the end of a service's backups or of a job's schedule, a release that takes a volume or a
//! probed path away, an allow list or a password for a public route, a rollback that takes a guard away, and a
//! self-signed certificate in place of a CA's.
//!
//! Their commands print a warning at most, which a script hides. Each may be intended, so it gives one message
//! and no open problem.

use shoal_proto::model::{
    Problem, RevisionOrigin, RevisionState, Route, RouteSpec, Rule, SecretOrConfig, Service, ServiceSpec, Severity,
    StackRevision, Timestamp, UpdateState,
};
use shoal_syntax::label::{ROUTE, ROUTE_ALLOW, ROUTE_BASIC_AUTH, SCHEDULE};

use super::check::{problem, sentence, service_subject};
use super::lost_hosts::lost_hosts;
use crate::backups::warnings::for_ended_backups;
use crate::explain::remedies::{one_replica, up_command};
use crate::labels::routes::effective_routes;
use crate::names::name_list;
use crate::predicates::update_state;
use crate::reconcile::job::is_scaled_to_zero;
use crate::releases::replaced_volumes::replaced_volumes;
use crate::releases::route_guards::{describe_reverted_guards, missing_routes, reverted_guards};
use crate::routes::{CertificateSource, Leaf, certificate_source};
use crate::store::Tables;

/// Describes the removal of a service that had the last route of a probed host.
pub(super) fn of_removal(tables: &Tables, removed: &Service, now: Timestamp) -> Option<Problem> {
    let spec = &removed.spec;
    let mut lost = lost_hosts(tables, spec, &ServiceSpec::default());
    lost.extend(lost_paths(tables, spec, removed).iter().map(Route::to_string));
    // A revert removes the services that its release has created.
    let release = spec.stack().and_then(|stack| tables.active_revision(stack));
    if lost.is_empty() || release.is_some_and(|release| release.state == RevisionState::Reverting) {
        return None;
    }
    let hosts = name_list(lost);
    let title = format!(
        "Service {} was removed, which leaves {hosts} without a route",
        spec.name
    );
    let cause = format!("The visitors of {hosts} get errors, and its probe has ended.");
    let fix = match spec.stack() {
        Some(_) => format!(
            "If that was a mistake, run `{}` in the project's directory. It uses the same volumes, unless they were \
             removed too.",
            up_command(spec)
        ),
        None => "If that was a mistake, create the service again.".to_owned(),
    };
    Some(warning(removed, now, &title, &cause, &fix))
}

/// Describes an update that has ended a service's backups or schedule, or changed the guards of its routes. An update
/// that is part of a release may yet be reverted, so it is left to [`of_revision`].
pub(super) fn of_update(tables: &Tables, before: &Service, after: &Service, now: Timestamp) -> Vec<Problem> {
    let release = after.spec.stack().and_then(|stack| tables.active_revision(stack));
    if release.is_some_and(|release| tables.entry_named(release.id, &after.spec.name).is_some()) {
        return Vec::new();
    }
    let lost = of_rolled_back_guards(tables, before, after, now)
        .or_else(|| of_backups_or_schedule(tables, &before.spec, after, now));
    let restricted = replaced_spec(before, after).and_then(|earlier| of_restriction(earlier, after, now));
    lost.into_iter().chain(restricted).collect()
}

/// Returns the spec that an update has replaced, once the update can no longer be rolled back automatically.
fn replaced_spec<'a>(before: &'a Service, after: &'a Service) -> Option<&'a ServiceSpec> {
    let has_ended = update_state(before) == Some(UpdateState::Updating)
        && matches!(update_state(after), Some(UpdateState::Completed | UpdateState::Paused));
    if has_ended {
        let earlier = after.previous_spec.as_deref()?;
        return (earlier.task != after.spec.task).then_some(earlier);
    }
    (before.spec.task == after.spec.task).then_some(&before.spec)
}

/// Returns the label that restricts a route, and what that does to the visitors.
fn restriction(options: &RouteSpec) -> Option<(&'static str, &'static str)> {
    if !options.allow.is_empty() {
        Some((
            ROUTE_ALLOW,
            "Visitors from addresses that it does not list now get status 403.",
        ))
    } else if options.basic_auth.is_some() {
        Some((ROUTE_BASIC_AUTH, "Visitors without a password now get status 401."))
    } else {
        None
    }
}

/// Describes the first allow list or password of a route that was public. No rule can tell whether it refuses the right
/// visitors.
fn of_restriction(before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    let after = &service.spec;
    if before.labels == after.labels {
        return None;
    }
    let earlier = effective_routes(before);
    let was_public = |route: &Route| {
        let mut routes = earlier.with_options();
        routes.any(|(old, options)| old.host == route.host && old.path == route.path && restriction(options).is_none())
    };
    let mut restricted = Vec::new();
    let mut first = None;
    for (route, options) in effective_routes(after).with_options() {
        if let Some(found) = restriction(options)
            && was_public(route)
        {
            restricted.push(route.to_string());
            first.get_or_insert(found);
        }
    }
    let (label, effect) = first?;
    let title = format!("Service {} has restricted {}", after.name, name_list(restricted));
    let cause = format!("A change has added the label {label}. {effect}");
    let deploy = match after.stack() {
        Some(_) => format!(", and run `{}` in the project's directory", up_command(after)),
        None => " with shoal service update".to_owned(),
    };
    let fix = format!(
        "If you meant that, nothing is needed. Otherwise correct or remove the label{deploy}. To restrict only a path, \
         give it a route, and name it in the label, as in {label}@/admin."
    );
    Some(warning(service, now, &title, &cause, &fix))
}

/// Describes the guards of routes that the automatic rollback of an update has removed again.
fn of_rolled_back_guards(tables: &Tables, before: &Service, after: &Service, now: Timestamp) -> Option<Problem> {
    let cause = after.update_status.as_ref()?.cause()?;
    if !cause.reason.is_rollback() || update_state(before) != Some(UpdateState::Updating) {
        return None;
    }
    let clause = describe_reverted_guards(reverted_guards(tables, &before.spec, Some(&after.spec)))?;
    let title = format!(
        "The rollback of service {} has undone a restriction of its routes",
        after.spec.name
    );
    let fix = "Set those labels again in an update of their own, and then repair the change that has failed.";
    Some(warning(after, now, &title, &sentence(&clause), fix))
}

/// Describes each service from which a finished release has taken a volume, a probed path, its backups or its schedule,
/// or whose routes it has restricted.
pub(super) fn of_revision(tables: &Tables, revision: &StackRevision, now: Timestamp) -> Vec<Problem> {
    if revision.state.is_active() || revision.state == RevisionState::Recorded {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for entry in tables.entries_of(revision.id) {
        if let Some(service) = tables.service_named(&entry.name)
            && let Some(before) = entry.before.as_deref()
        {
            warnings.extend(of_volumes(tables, revision, before, service, now));
            warnings.extend(of_restriction(before, service, now));
            warnings.extend(of_paths(tables, revision, before, service, now));
            warnings.extend(of_backups_or_schedule(tables, before, service, now));
        }
    }
    warnings
}

fn of_volumes(
    tables: &Tables,
    revision: &StackRevision,
    before: &ServiceSpec,
    service: &Service,
    now: Timestamp,
) -> Option<Problem> {
    let name = &service.spec.name;
    let change = replaced_volumes(before, &service.spec).into_iter().next()?;
    let loses_volume = |from: &ServiceSpec, to: &ServiceSpec| !replaced_volumes(from, to).is_empty();
    if is_repair(tables, revision, &service.spec, loses_volume) {
        return None;
    }
    let title = format!("Service {name} no longer has its earlier data");
    let cause = format!(
        "Since revision {} of stack {}, {change}.",
        revision.number, revision.stack
    );
    let fix = format!(
        "If that was a mistake, undo the edit of its volumes, and run `{}` in the project's directory. Do that soon, \
         because what the service writes until then is not added to the earlier data.",
        up_command(&service.spec)
    );
    Some(warning(service, now, &title, &cause, &fix))
}

/// Describes a probed route that has gone while its host keeps others. `lost_hosts` reports the loss of a whole host.
fn of_paths(
    tables: &Tables,
    revision: &StackRevision,
    before: &ServiceSpec,
    service: &Service,
    now: Timestamp,
) -> Option<Problem> {
    let name = &service.spec.name;
    let lost = lost_paths(tables, before, service).into_iter().next()?;
    let loses_route = |from: &ServiceSpec, to: &ServiceSpec| !missing_routes(from, Some(to)).is_empty();
    if is_repair(tables, revision, &service.spec, loses_route) {
        return None;
    }
    let title = format!("Service {name} no longer serves {lost}");
    let cause = format!(
        "Revision {} of stack {} removed that route, with its probe. Its requests now go to another service, or get 404.",
        revision.number, revision.stack
    );
    let fix = format!(
        "If that was a mistake, correct the label {ROUTE}, and run `{}` in the project's directory.",
        up_command(&service.spec)
    );
    Some(warning(service, now, &title, &cause, &fix))
}

fn lost_paths(tables: &Tables, before: &ServiceSpec, service: &Service) -> Vec<Route> {
    let routes = effective_routes(before);
    let probed = routes.probes().map(|(route, _)| route);
    probed
        .filter(|route| is_lost_path(tables, service, route))
        .cloned()
        .collect()
}

/// Returns whether the route's host has routes, but none for its path, and `service` has no wider one.
fn is_lost_path(tables: &Tables, service: &Service, lost: &Route) -> bool {
    let mut has_routes = false;
    for (owner, spec, _) in tables.host_services(&lost.host) {
        has_routes = true;
        for route in spec.routes.iter().filter(|route| route.host == lost.host) {
            let is_wider = lost.path.starts_with(&format!("{}/", route.path));
            if route.path == lost.path || (is_wider && owner.id == service.id) {
                return false;
            }
        }
    }
    has_routes
}

/// Returns whether the revision is a rollback, or restores the volume or the route that an earlier revision removed.
/// `is_loss` returns whether a change from one spec to another removes one. It also holds for the correction of a wrong
/// name, so the history must distinguish the two.
fn is_repair(
    tables: &Tables,
    revision: &StackRevision,
    present: &ServiceSpec,
    is_loss: impl Fn(&ServiceSpec, &ServiceSpec) -> bool,
) -> bool {
    if revision.origin != RevisionOrigin::Deploy {
        return true;
    }
    let mut before_mistake: Option<&ServiceSpec> = None;
    for earlier in tables.stack_revisions(&revision.stack) {
        if earlier.number < revision.number
            && earlier.state != RevisionState::Reverted
            && let Some(entry) = tables.entry_named(earlier.id, &present.name)
            && let (Some(before), Some(after)) = (entry.before.as_deref(), entry.after.as_deref())
        {
            if before_mistake.is_some_and(|good| !is_loss(good, after)) {
                before_mistake = None;
            } else if is_loss(before, after) {
                before_mistake = Some(before);
            }
        }
    }
    before_mistake.is_some_and(|good| !is_loss(good, present))
}

fn of_backups_or_schedule(tables: &Tables, before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    let after = &service.spec;
    let name = &after.name;
    if let Some(remedy) = for_ended_backups(tables, before, after) {
        let title = format!("Service {name} is no longer backed up");
        let cause = "A change of its labels has ended its backups. The earlier ones stay in their repository.";
        let fix = format!("If that was a mistake, {remedy}. Then check `shoal backup status`.");
        return Some(warning(service, now, &title, cause, &fix));
    }
    if after.labels.contains_key(SCHEDULE) && is_scaled_to_zero(after) && !is_scaled_to_zero(before) {
        let title = format!("Job {name} no longer runs");
        let cause = "It was scaled to 0, so its scheduled runs are skipped.";
        let fix = format!("To let it run again, {}.", one_replica(after));
        return Some(warning(service, now, &title, cause, &fix));
    }
    if !before.labels.contains_key(SCHEDULE) || after.labels.contains_key(SCHEDULE) {
        return None;
    }
    let title = format!("Job {name} is no longer scheduled");
    let cause = if after.task.container.labels.contains_key(SCHEDULE) {
        format!("The label {SCHEDULE} has moved from the service to its containers, where it has no effect.")
    } else {
        format!("The label {SCHEDULE} was removed.")
    };
    let fix = "If that was a mistake, add the label again; a stack file needs it under deploy.labels.";
    Some(warning(service, now, &title, &cause, fix))
}

/// Describes a new content of a route's certificate that clients will not trust, although they could trust the old one.
/// A new content is a new object, which takes over the name of `before`.
pub(super) fn of_certificate(tables: &Tables, before: &SecretOrConfig, now: Timestamp) -> Option<Problem> {
    let after = tables.secret_or_config_named(before.kind, &before.spec.name)?;
    if before.spec.data == after.spec.data {
        return None;
    }
    let is_served = |host: &&String| {
        let source = certificate_source(tables, host);
        matches!(source, Some(CertificateSource::Secret(Some(secret))) if secret.id == after.id)
    };
    let host = tables.routed_hosts().find(is_served)?;
    let (service, ..) = tables
        .host_services(host)
        .find(|(_, routes, _)| routes.certificate(host).is_some())?;
    let old = Leaf::without_key(before.spec.data.reveal()).ok()?;
    let new = Leaf::without_key(after.spec.data.reveal()).ok()?;
    if old.is_self_signed || !new.is_self_signed {
        return None;
    }
    let name = &after.spec.name;
    let title = format!("The new certificate in secret {name} is self-signed");
    let cause = format!(
        "The earlier one was from a CA. Browsers and most other clients now refuse {host}, and any other site that \
         uses it."
    );
    let fix = format!(
        "If that was a mistake, run `shoal secret update {name} FILE`, where FILE has the CA's chain and its key. If \
         the secret comes from a project, correct its file there too."
    );
    Some(warning(service, now, &title, &cause, &fix))
}

fn warning(service: &Service, now: Timestamp, title: &str, cause: &str, fix: &str) -> Problem {
    Problem {
        severity: Severity::Warning,
        ..problem(Rule::Release, service_subject(service), now, title, cause, fix)
    }
}
