//! Finds the services that a failing service may need, whose outage or maintenance can explain its own.
//!
//! A dependency is *declared* by `shoal.depends-on` or `forward-auth`. Few files declare all of them, so a routed
//! service is also assumed to need its *neighbours*: the services of its stack that it can reach, and those without
//! routes on its networks. A service without routes needs only those of them that look like its servers.

use std::collections::BTreeSet;

use shoal_proto::model::{MountKind, Rule, Service, ServiceSpec, Timestamp};

use super::check::{AVAILABILITY, Check, Key, Subject, Suspect, family, sentence};
use crate::alerts::silenced_until;
use crate::explain::remedies::{self, up_command};
use crate::limits::{
    BACKOFF_RESET_AFTER, DEPENDENCIES_NAMED_MAX, OBSERVED_BACKENDS_MAX, ROUTE_RELEASE_SUSPECTED, SLOW_START,
};
use crate::named_hosts::{self, networks, resolves_to};
use crate::predicates::{has_run_for, host_words, missing_dependency};
use crate::routes::named_service;
use crate::store::Tables;

#[derive(Default)]
pub(super) struct Dependencies<'a> {
    pub(super) declared: Vec<&'a Service>,
    pub(super) neighbours: Vec<&'a Service>,
    /// The services of other stacks that are on its networks, and whose names or aliases are in its spec. Its tasks
    /// can see whether those answer, so a problem may say that much, but not why they fail or how they were changed.
    pub(super) external: Vec<&'a Service>,
}

impl<'a> Dependencies<'a> {
    pub(super) fn of(check: &mut Check<'a>, service: &Service) -> Self {
        let tables = check.tables;
        let can_be_needed = |other: &Service| other.id != service.id && !other.spec.mode.is_job();
        let mut found = Self::default();
        for (name, _) in service.spec.dependencies().unwrap_or_default() {
            if let Some(other) = tables.service_named(&name)
                && can_be_needed(other)
            {
                found.declared.push(other);
            }
        }
        let routes = tables.route_spec(service.id);
        for auth in routes.into_iter().flat_map(|routes| routes.forward_auths()) {
            if let Some(other) = named_service(tables, &service.spec, &auth.service)
                && can_be_needed(other)
            {
                found.declared.push(other);
            }
        }
        let stack = service.spec.stack();
        let is_backend = |other: &Service| {
            tables.route_spec(other.id).is_none() && share_network(tables, &service.spec, &other.spec)
        };
        let hosts: BTreeSet<&str> = host_words(&service.spec).collect();
        let mut aliases = named_hosts::hosts(&service.spec);
        if let Some(stack) = stack {
            // Many stacks have a `db`, and each means its own.
            aliases.retain(|alias| tables.service_named(&format!("{stack}_{alias}")).is_none());
        }
        for other in tables.services() {
            check.work += 1;
            let is_in_stack = stack.is_some() && other.spec.stack() == stack;
            let has_alias = aliases
                .iter()
                .any(|alias| resolves_to(tables, &service.spec, alias, &other.spec));
            let is_named = other.spec.stack() != stack && (has_alias || hosts.contains(other.spec.name.as_str()));
            let is_external = is_named && can_be_needed(other) && share_network(tables, &service.spec, &other.spec);
            if is_external {
                found.external.push(other);
            }
            let is_near_in_stack = is_in_stack && !is_cut_off(tables, &service.spec, &other.spec);
            let is_near = can_be_needed(other) && (is_near_in_stack || is_external || is_backend(other));
            if is_near && (routes.is_some() || looks_like_client(&service.spec, &other.spec)) {
                found.neighbours.push(other);
            }
        }
        // A shared network may have many databases. A spec that names some of them has no use for the others.
        if !found.external.is_empty() {
            let is_named = |other: &Service| found.external.iter().any(|named| named.id == other.id);
            found
                .neighbours
                .retain(|other| other.spec.stack() == stack || is_named(other));
        }
        found
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &'a Service> {
        self.declared.iter().chain(&self.neighbours).copied()
    }

    /// Returns the services of its own stack that `service` is likely to need.
    pub(super) fn servers_of(&self, service: &Service) -> Vec<&'a Service> {
        let mut servers = self.neighbours.clone();
        servers.retain(|other| looks_like_client(&service.spec, &other.spec));
        servers.extend(self.declared.iter().copied());
        servers.retain(|other| other.spec.stack() == service.spec.stack());
        servers
    }

    /// Returns the problems that these services have while they are down. A service that declares a dependency on
    /// `dependent`, as a worker may on its site, is left out: its message must not stand for the site's outage.
    pub(super) fn suspects(&self, dependent: &Service) -> Vec<Suspect> {
        let neighbours = self.neighbours.iter().filter(|other| !declares(other, dependent));
        let mut suspects = Vec::new();
        for service in self.declared.iter().chain(neighbours) {
            suspects.push(Suspect {
                key: Key::new(Subject::Service(service.id), AVAILABILITY),
                is_certain: self.declared.iter().any(|other| other.id == service.id),
            });
        }
        suspects
    }

    /// Returns the announced errors of the sites that `dependent` declares, unless it has its own message already. A
    /// worker that fails along with its site usually lacks the same server.
    pub(super) fn failing_sites(&self, tables: &Tables, dependent: &Service, now: Timestamp) -> Vec<Suspect> {
        let open = || tables.problem_records().filter(|record| record.end.is_none());
        let is_announced = open().any(|record| {
            let problem = &record.problem;
            let is_own = family(problem.rule) == AVAILABILITY && problem.subject.service == dependent.spec.name;
            is_own && problem.caused_by.is_none()
        });
        if is_announced {
            return Vec::new();
        }
        let has_errors = |site: &Service| {
            let mut problems = open().map(|record| &record.problem);
            problems.any(|problem| {
                let is_of_site = problem.rule == Rule::RouteErrors && problem.subject.service == site.spec.name;
                is_of_site && silenced_until(tables, problem, now).is_none()
            })
        };
        let sites = self.declared.iter().filter(|site| has_errors(site));
        sites.flat_map(|site| route_suspects(tables, site)).collect()
    }

    /// Returns whether one of the services has run steadily since about the time of an exit, but not before it.
    pub(super) fn has_returned_since(&self, check: &Check<'_>, exit: Timestamp) -> bool {
        let mut tasks = self.all().flat_map(|service| check.tables.service_tasks(service.id));
        tasks
            .any(|task| has_run_for(task, BACKOFF_RESET_AFTER, check.now) && task.status.timestamp + SLOW_START >= exit)
    }
}

/// Returns whether `client` names `server` among its dependencies.
pub(super) fn declares(client: &Service, server: &Service) -> bool {
    let declared = client.spec.dependencies().unwrap_or_default();
    declared.iter().any(|(name, _)| *name == server.spec.name)
}

/// Returns the services of its own stack that the site may need.
pub(super) fn needed_in_stack<'a>(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'a>,
) -> Vec<&'a Service> {
    let mut needed: Vec<&Service> = Vec::new();
    for other in dependencies.all() {
        let is_declared = dependencies.declared.iter().any(|known| known.id == other.id);
        let is_backend = tables.route_spec(other.id).is_none() && !declares(other, service);
        let may_be_needed = is_declared || names_host(&service.spec, &other.spec) || is_backend;
        let is_listed = needed.iter().any(|known| known.id == other.id);
        if may_be_needed && !is_listed && other.spec.stack() == service.spec.stack() {
            needed.push(other);
        }
    }
    needed
}

/// Returns the first few services of the site's stack that look like its servers.
pub(super) fn servers_in_stack<'a>(tables: &'a Tables, site: &'a Service) -> Vec<&'a Service> {
    let Some(stack) = site.spec.stack() else {
        return Vec::new();
    };
    let declared = site.spec.dependencies().unwrap_or_default();
    let is_server = |other: &Service| {
        let is_declared = declared.iter().any(|(name, _)| *name == other.spec.name);
        !other.spec.mode.is_job() && (is_declared || looks_like_client(&site.spec, &other.spec))
    };
    tables
        .stack_services(stack)
        .map(AsRef::as_ref)
        .filter(|other: &&Service| is_server(other))
        .take(DEPENDENCIES_NAMED_MAX)
        .collect()
}

/// Adds the services without routes that the site can reach to [`servers_in_stack`]. A web server names its backend only
/// in a file. Some may be workers, which the site does not need.
pub(super) fn servers_and_backends<'a>(tables: &'a Tables, site: &'a Service) -> Vec<&'a Service> {
    let mut found = servers_in_stack(tables, site);
    let stack = site.spec.stack().into_iter();
    for other in stack.flat_map(|stack| tables.stack_services(stack)) {
        let is_listed = other.id == site.id || found.iter().any(|known| known.id == other.id);
        let is_backend = !other.spec.mode.is_job() && tables.route_spec(other.id).is_none();
        let is_client = declares(other, site) || names_host(&other.spec, &site.spec);
        if !is_listed && is_backend && !is_client && share_network(tables, &site.spec, &other.spec) {
            found.push(other);
        }
    }
    found.truncate(OBSERVED_BACKENDS_MAX);
    found
}

/// Returns the cause and the fix if the user has left the service without tasks.
pub(super) fn without_tasks(service: &Service) -> Option<(String, String)> {
    let name = &service.spec.name;
    if service.spec.is_stopped() {
        let fix = format!("Run `shoal service update --label-rm shoal.stopped {name}`.");
        return Some((format!("Service {name} is stopped."), fix));
    }
    if service.is_asleep() || service.mode().replicas() != Some(0) {
        return None;
    }
    Some((
        format!("Service {name} has 0 replicas."),
        sentence(&remedies::one_replica(&service.spec)),
    ))
}

/// Returns the cause and the fix for a [`missing_dependency`].
pub(super) fn removed_dependency(tables: &Tables, service: &Service) -> Option<(String, String)> {
    let name = missing_dependency(tables, service)?;
    let up = up_command(&service.spec);
    let fix = match service.spec.stack() {
        Some(_) => format!("Run `{up}` in the project's directory, or deploy the stack again, to create {name}."),
        None => format!("Create service {name} again."),
    };
    Some((format!("It depends on service {name}, which does not exist."), fix))
}

/// Returns the cause and the fix if the spec names a service of another stack that was removed shortly before `since`.
pub(super) fn removed_external(tables: &Tables, spec: &ServiceSpec, since: Timestamp) -> Option<(String, String)> {
    for name in host_words(spec).filter(|name| tables.service_named(name).is_none()) {
        let stacks = name.match_indices('_').filter_map(|(at, _)| name.get(..at));
        for revision in stacks.flat_map(|stack| tables.stack_revisions(stack)) {
            if spec.stack() != Some(revision.stack.as_str())
                && since < revision.meta.created_at + ROUTE_RELEASE_SUSPECTED
                && let Some(entry) = tables.entry_named(revision.id, name)
                && entry.after.is_none()
                && let Some(other) = entry.before.as_deref()
                && share_network(tables, spec, other)
            {
                let up = up_command(other);
                return Some((
                    format!("Its settings name service {name}, which no longer exists."),
                    format!("To create {name} again, run `{up}` in the directory of that service's project."),
                ));
            }
        }
    }
    None
}

/// Returns whether the client's settings name the server, or else only the server has a volume. It never holds in both
/// directions, so a database is not blamed on its client.
fn looks_like_client(client: &ServiceSpec, server: &ServiceSpec) -> bool {
    let names_server = names_host(client, server);
    if names_server != names_host(server, client) {
        return names_server;
    }
    has_volume(server) && !has_volume(client)
}

/// Returns whether the environment or the command has the other service's name or alias, as in `postgres://db:5432`.
pub(super) fn names_host(spec: &ServiceSpec, other: &ServiceSpec) -> bool {
    let prefix = other.stack().map(|stack| format!("{stack}_")).unwrap_or_default();
    let short_name = other.name.strip_prefix(&prefix).unwrap_or(&other.name);
    let attachments = other.task.networks.iter();
    let aliases: Vec<&str> = attachments
        .flat_map(|attachment| &attachment.aliases)
        .map(String::as_str)
        .collect();
    host_words(spec).any(|word| word == short_name || word == other.name || aliases.contains(&word))
}

fn has_volume(spec: &ServiceSpec) -> bool {
    spec.task
        .container
        .mounts
        .iter()
        .any(|mount| matches!(mount.kind, MountKind::Volume { .. }))
}

/// Returns whether both services have networks, but none in common, and the client's settings do not name the other.
fn is_cut_off(tables: &Tables, client: &ServiceSpec, other: &ServiceSpec) -> bool {
    let have_networks = !client.task.networks.is_empty() && !other.task.networks.is_empty();
    have_networks && !share_network(tables, client, other) && !names_host(client, other)
}

fn share_network(tables: &Tables, one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let own = networks(tables, one);
    networks(tables, other).iter().any(|id| own.contains(id))
}

/// Returns the problems that the service's routes have while they fail.
pub(super) fn route_suspects(tables: &Tables, service: &Service) -> Vec<Suspect> {
    let routes = tables
        .route_spec(service.id)
        .into_iter()
        .flat_map(|spec| spec.to_tasks());
    routes
        .map(|route| Suspect::possible(Subject::Route(route.to_string()), Rule::RouteErrors))
        .collect()
}
