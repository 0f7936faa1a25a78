//! Chooses the routes whose probes judge an atomic release: those that have a probe and work when it begins.
//!
//! A new site may need a manual step before it works, and a release that tries to repair a site must not be undone for
//! failing to. [`super::probed_sites`] does the judging.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{RevisionId, RevisionState, RouteSpec, Service, ServiceSpec, StackRevision, TaskState};

use super::probed_sites::{ProbeReports, probes_of, still_fails_after_revert};
use crate::labels::routes::effective_routes;
use crate::limits::REVERT_SETTLE;
use crate::names::name_list;
use crate::predicates::{is_live, missing_dependency};
use crate::routes::named_service;
use crate::store::{PendingState, Tables};
use crate::versions::can_store;

/// Why a route's probe cannot judge a release.
#[derive(Clone, Copy)]
enum Exemption {
    Failing,
    Down,
    MissingDependency,
    Asleep,
    ScaledToZero,
    Paused,
    NoSignIn,
}

impl Exemption {
    fn warning(self, url: &str) -> String {
        let reason = match self {
            Self::Failing => "has failed its last probes",
            Self::Down => "has no running task",
            Self::MissingDependency => "depends on a service that was removed",
            Self::Asleep => "is asleep",
            Self::ScaledToZero => "gets 0 replicas",
            Self::Paused => "is paused",
            Self::NoSignIn => "is left without its sign-in service",
        };
        format!("WARNING: {url} {reason}, so its probe does not judge this release; check the site afterwards")
    }
}

/// Records the routes whose probes can fail a new release. Returns a warning for each service with a probe that is exempt.
pub(super) fn choose(pending: &mut PendingState, reports: ProbeReports<'_>, id: RevisionId) -> Vec<String> {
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
    let specs = released_specs(tables, revision);
    for spec in specs.values() {
        let current = tables.service_named(&spec.name).map(AsRef::as_ref);
        let has_worked = current.is_some_and(|service| {
            probes_of(tables, service).any(|(url, _)| before.get(&url).is_some_and(Option::is_none))
        });
        let mut warning = None;
        for (route, options) in effective_routes(spec).with_options() {
            let url = route.to_string();
            // A renamed service takes the routes of the old one. The new routes of a service that has worked are judged too.
            let exemption = match before.get(&url) {
                Some(exemption) => *exemption,
                None if has_worked && !options.only_redirects(route) => None,
                None => continue,
            };
            let exemption = exemption
                .or_else(|| tables.host_pause(&route.host).map(|_| Exemption::Paused))
                .or_else(|| without_tasks_after(current?, spec))
                .or_else(|| without_sign_in_after(tables, &specs, spec, options));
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
            } else if may_keep_old_address(tables, revision, service) {
                Some(Exemption::MissingDependency)
            } else {
                None
            };
            routes.insert(url, exemption);
        }
    }
    routes
}

/// Returns whether the release leaves a site as it is, while a service that it depends on is missing. The site may fail
/// until its restart, although the release creates that service again. A revert would only remove it once more.
fn may_keep_old_address(tables: &Tables, revision: &StackRevision, site: &Service) -> bool {
    let is_changed = tables.entry_named(revision.id, &site.spec.name).is_some();
    !is_changed && missing_dependency(tables, site).is_some()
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

/// Returns the exemption of a service that will have no task with this spec. A new task spec wakes a sleeping service.
fn without_tasks_after(service: &Service, spec: &ServiceSpec) -> Option<Exemption> {
    if service.is_asleep() && service.spec.task == spec.task {
        Some(Exemption::Asleep)
    } else if service.scale.is_none() && spec.mode.replicas() == Some(0) {
        Some(Exemption::ScaledToZero)
    } else {
        None
    }
}

/// Returns an exemption if the release removes, stops or scales to 0 the route's sign-in service. A probe skips
/// a sign-in service without tasks, and so would pass.
fn without_sign_in_after(
    tables: &Tables,
    specs: &BTreeMap<String, ServiceSpec>,
    site: &ServiceSpec,
    options: &RouteSpec,
) -> Option<Exemption> {
    let auth = options.middleware.as_ref()?.forward_auth.as_ref()?;
    let sign_in = named_service(tables, site, &auth.service)?;
    let is_gone = match specs.get(&sign_in.spec.name) {
        Some(spec) => sign_in.scale.is_none() && spec.mode.replicas() == Some(0),
        None => sign_in.spec.stack() == site.stack(),
    };
    is_gone.then_some(Exemption::NoSignIn)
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
    if is_undone && is_recent && !still_fails_after_revert(previous) {
        previous.judged_routes.clone()
    } else {
        BTreeSet::new()
    }
}
