//! Describes, as events, the changes after which a route that works may refuse its visitors, or they may refuse it.
//!
//! Neither the error rate nor a probe shows that. Each change may be intended, so it gives one message and no open
//! problem.

use std::collections::BTreeSet;

use shoal_proto::model::{
    Cluster, Problem, ProxySettings, Route, RouteSpec, Rule, SecretOrConfig, SecretOrConfigKind, Service, ServiceSpec,
    Severity, Timestamp,
};
use shoal_syntax::human::byte_size;
use shoal_syntax::label::{
    ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_CORS_ORIGINS, ROUTE_MAX_BODY, ROUTE_REDIRECT_TO, ROUTE_STICKY,
};
use shoal_syntax::text;

use super::check::{problem, release_warning};
use super::lost_hosts::is_served;
use super::swarm::swarm_subject;
use crate::explain::remedies::deploy_again;
use crate::labels::routes::effective_routes;
use crate::names::name_list;
use crate::routes::{
    CertificateSource, Content, Leaf, Origin, certificate_source, named_contents, named_object, settings,
};
use crate::store::Tables;

/// Describes the changes of a service's route labels.
pub(super) fn of_routes(tables: &Tables, before: &ServiceSpec, service: &Service, now: Timestamp) -> Vec<Problem> {
    if before.labels == service.spec.labels {
        return Vec::new();
    }
    let mut warnings = Vec::from_iter(of_restriction(before, service, now));
    warnings.extend(of_origins(before, service, now));
    warnings.extend(of_body_limit(before, service, now));
    warnings.extend(of_sessions(before, service, now));
    warnings.extend(of_redirect(tables, before, service, now));
    warnings
}

/// Continues an instruction to change a label.
fn and_deploy(spec: &ServiceSpec) -> String {
    match spec.stack() {
        Some(_) => format!(", and {}", deploy_again(spec)),
        None => " with shoal service update".to_owned(),
    }
}

/// Describes an origin whose scripts a route no longer admits.
fn of_origins(before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    let cors = |options: &RouteSpec| options.middleware.as_ref()?.cors.clone();
    let earlier = effective_routes(before);
    for (route, options) in effective_routes(&service.spec).with_options() {
        let old = earlier
            .with_options()
            .find(|(old, _)| old.to_string() == route.to_string());
        let Some(old) = old.and_then(|(_, options)| cors(options)) else {
            continue;
        };
        let mut lost = old.origins;
        if let Some(new) = cors(options) {
            lost.retain(|origin| !new.allows_every_origin() && !new.origins.contains(origin) && !new.lists(origin));
        }
        if lost.is_empty() {
            continue;
        }
        let title = format!("{route} no longer allows the origin {}", name_list(lost));
        let cause = "A change of its CORS labels has removed it. Browsers now refuse the requests of its pages, \
                     unless the program itself allows them.";
        let fix = format!(
            "If you meant that, nothing is needed. Otherwise add it to the label {ROUTE_CORS_ORIGINS} again{}.",
            and_deploy(&service.spec)
        );
        return Some(release_warning(service, now, &title, cause, &fix));
    }
    None
}

/// Describes a new or lower limit on the size of a route's requests.
fn of_body_limit(before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    let earlier = effective_routes(before);
    for (route, options) in effective_routes(&service.spec).with_options() {
        let Some(limit) = options.max_body else { continue };
        let is_lowered = earlier.with_options().any(|(old, options)| {
            old.to_string() == route.to_string() && options.max_body.is_none_or(|old_limit| old_limit > limit)
        });
        if !is_lowered {
            continue;
        }
        let title = format!("{route} now refuses uploads of more than {}", byte_size(limit));
        let cause = format!("A change has added or lowered the label {ROUTE_MAX_BODY}. Larger ones get status 413.");
        let fix = format!(
            "If you meant that, nothing is needed. Otherwise raise or remove the label{}. \
             `shoal route logs --status 413 {}` shows the refused requests.",
            and_deploy(&service.spec),
            service.spec.name
        );
        return Some(release_warning(service, now, &title, &cause, &fix));
    }
    None
}

/// Describes the end of sticky sessions for a service that may have several tasks.
fn of_sessions(before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    if service.spec.mode.replicas().is_some_and(|replicas| replicas < 2) {
        return None;
    }
    let earlier = effective_routes(before);
    let was_sticky = |route: &Route| {
        let mut routes = earlier.with_options();
        routes.any(|(old, options)| options.sticky && old.to_string() == route.to_string())
    };
    let present = effective_routes(&service.spec);
    let (route, _) = present
        .with_options()
        .find(|(route, options)| !options.sticky && was_sticky(route))?;
    let title = format!("{route} no longer has sticky sessions");
    let cause =
        "A visitor's requests now go to any task. If each task keeps its own sessions, visitors are signed out.";
    let fix = format!(
        "If the tasks share their sessions, nothing is needed. Otherwise set the label {ROUTE_STICKY}=true again{}.",
        and_deploy(&service.spec)
    );
    Some(release_warning(service, now, &title, cause, &fix))
}

/// Describes a new redirect to a host without a route, whose name differs by one letter from a host of the same stack.
fn of_redirect(tables: &Tables, before: &ServiceSpec, service: &Service, now: Timestamp) -> Option<Problem> {
    let earlier = effective_routes(before);
    for (route, options) in effective_routes(&service.spec).with_options() {
        let Some(target) = redirect_host(options) else { continue };
        let is_new = earlier
            .with_options()
            .all(|(_, old)| redirect_host(old) != Some(target));
        if !is_new || is_served(tables, target) {
            continue;
        }
        let is_similar = |host: &&String| {
            let mut services = tables.host_services(host);
            **host != route.host
                && strsim::osa_distance(host, target) == 1
                && services.any(|(other, ..)| other.spec.stack() == service.spec.stack())
        };
        let Some(similar) = tables.routed_hosts().find(is_similar) else {
            continue;
        };
        let title = format!("{route} redirects to {target}, which has no route");
        let cause = format!("The name differs by one letter from {similar}, so it may be misspelled.");
        let fix = format!(
            "If another server has that name, nothing is needed. Otherwise correct the label {ROUTE_REDIRECT_TO}{}.",
            and_deploy(&service.spec)
        );
        return Some(release_warning(service, now, &title, &cause, &fix));
    }
    None
}

fn redirect_host(options: &RouteSpec) -> Option<&str> {
    let redirect = options.middleware.as_ref()?.redirect_to.as_ref()?;
    let (_, address) = redirect.location.split_once("://")?;
    address.split(['/', ':', '?', '#']).next()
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
    let deploy = and_deploy(after);
    let fix = format!(
        "If you meant that, nothing is needed. Otherwise correct or remove the label{deploy}. To restrict only a path, \
         give it a route, and name it in the label, as in {label}@/admin."
    );
    Some(release_warning(service, now, &title, &cause, &fix))
}

/// Describes a new content of a route's list of users that has none of the earlier ones. The removal of some is routine.
pub(super) fn of_users(tables: &Tables, before: &SecretOrConfig, now: Timestamp) -> Option<Problem> {
    let after = tables.secret_or_config_named(before.kind, &before.spec.name)?;
    if before.kind != SecretOrConfigKind::Secret || before.spec.data == after.spec.data {
        return None;
    }
    let (service, _) = tables.routed_services().find(|(service, routes)| {
        named_contents(routes).into_iter().any(|(content, name)| {
            let secret = named_object(tables, &service.spec, before.kind, name);
            content == Content::Users && secret.is_some_and(|secret| secret.id == after.id)
        })
    })?;
    if !user_names(before).is_disjoint(&user_names(after)) {
        return None;
    }
    let name = &after.spec.name;
    let title = format!("Secret {name} has none of its earlier users");
    let cause = format!("They now get status 401 from {}.", service.spec.name);
    let fix = format!(
        "If you meant to add a user, run `shoal secret update {name} FILE`, where FILE has a line for every user. If the \
         secret comes from a project, correct its file there too."
    );
    Some(release_warning(service, now, &title, &cause, &fix))
}

fn user_names(secret: &SecretOrConfig) -> BTreeSet<String> {
    let text = text::decode_lossy(secret.spec.data.reveal());
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| Some(line.split_once(':')?.0.to_owned()))
        .collect()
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
    let is_less_trusted = old.origin >= Origin::PrivateCa && new.origin < old.origin;
    if !is_less_trusted && !new.has_other_private_ca_than(&old) {
        return None;
    }
    let origin = match new.origin {
        Origin::SelfSigned => "self-signed",
        Origin::StagingCa => "from a staging CA",
        Origin::PrivateCa if is_less_trusted => "from a private CA",
        Origin::PrivateCa => "from another private CA",
        Origin::PublicCa => return None,
    };
    let name = &after.spec.name;
    let title = format!("The new certificate in secret {name} is {origin}");
    let cause = format!(
        "Browsers and other clients that do not trust its issuer now refuse {host}, and any other site that uses it."
    );
    let fix = format!(
        "If your clients trust it, nothing is needed. Otherwise run `shoal secret update {name} FILE`, where FILE has a \
         trusted CA's chain and its key. If the secret comes from a project, correct its file there too."
    );
    Some(release_warning(service, now, &title, &cause, &fix))
}

/// Describes a change of a port on which the nodes serve routes.
pub(super) fn of_ports(tables: &Tables, before: &Cluster, now: Timestamp) -> Option<Problem> {
    tables.routed_hosts().next()?;
    let old = ProxySettings::from_labels(&before.spec.labels).ok()?;
    let new = settings(tables);
    let mut changes = Vec::new();
    let mut flags = Vec::new();
    let mut used_flags = Vec::new();
    for (flag, old, new) in [
        ("--proxy-http-port", old.http_port, new.http_port),
        ("--proxy-https-port", old.https_port, new.https_port),
    ] {
        if old != new {
            changes.push(format!("from {old} to {new}"));
            flags.push(format!("{flag} {old}"));
            used_flags.push(format!("{flag} {new}"));
        }
    }
    let title = "The swarm serves its routes on another port";
    let earlier = tables.problem_records().filter(|record| record.problem.title == title);
    let last = earlier.max_by_key(|record| record.problem.since);
    let follows_advice = last.is_some_and(|last| last.problem.fix.contains(&update_command(&used_flags)));
    if changes.is_empty() || follows_advice {
        return None;
    }
    let cause = format!(
        "It has changed {}. Connections to an earlier port are refused.",
        changes.join(" and ")
    );
    let fix = format!(
        "If your visitors or your load balancer use the new port, nothing is needed. Otherwise run {}.",
        update_command(&flags)
    );
    Some(Problem {
        severity: Severity::Warning,
        ..problem(Rule::Release, swarm_subject(tables), now, title, &cause, &fix)
    })
}

fn update_command(flags: &[String]) -> String {
    format!("`shoal swarm update {}`", flags.join(" "))
}
