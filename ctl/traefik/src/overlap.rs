//! Leaves out the routers whose routes would get requests that Traefik gives to another router.
//!
//! Traefik chooses by priority, and Shoal by the most specific host and then the longest path. A router that is left out
//! may have guarded a part of another's path, so that one is left out too.

use shoal_syntax::label::{ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_FORWARD_AUTH};

use crate::middleware::Route;
use crate::obstacle::Obstacle;
use crate::router::{Converted, Router};

/// Returns warnings about the routers that remain.
pub(crate) fn resolve(routers: &mut [Router]) -> Vec<String> {
    while let Some((index, problem)) = (0..routers.len()).find_map(|it| Some((it, problem(&routers[it], routers)?))) {
        routers[index].outcome = Err(Obstacle(problem));
    }
    let mut warnings = Vec::new();
    for (_, route) in routes(routers).filter(|(_, route)| !route.term.path.is_empty()) {
        let is_open = |wider: &Route| {
            let mut guards = [ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_FORWARD_AUTH].into_iter();
            guards.any(|key| {
                route
                    .options
                    .get(key)
                    .is_some_and(|value| wider.options.get(key) != Some(value))
            })
        };
        let host = &route.term.host;
        let path = &route.term.path;
        if routes(routers).any(|(_, it)| it.term.host == *host && is_below(path, &it.term.path) && is_open(it)) {
            warnings.push(format!(
                "WARNING: {host}{path} no longer restricts paths that only begin like it, such as {path}.php: \
                 add a route for each that the application serves."
            ));
        }
    }
    for address in routes(routers).filter_map(|(_, route)| route.options.get(ROUTE_FORWARD_AUTH)?.split('/').next()) {
        if !routes(routers).any(|(it, _)| address == format!("{}:{}", it.service, it.port)) {
            warnings.push(format!(
                "The sign-in service {address} needs a route to that port. In another stack, its name is STACK_SERVICE."
            ));
        }
    }
    warnings
}

pub(crate) fn routes(routers: &[Router]) -> impl Iterator<Item = (&Converted, &Route)> {
    let converted = routers.iter().filter_map(|router| router.outcome.as_ref().ok());
    converted.flat_map(|converted| converted.routes.iter().map(move |route| (converted, route)))
}

/// Returns whether this HTTP route gives way to an HTTPS route with its host and path.
pub(crate) fn is_replaced(route: &Route, routers: &[Router]) -> bool {
    let is_twin = |other: &Route| other.term.host == route.term.host && other.term.path == route.term.path;
    !route.is_tls && routes(routers).any(|(_, other)| other.is_tls && is_twin(other))
}

fn is_below(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
}

fn problem(router: &Router, all: &[Router]) -> Option<String> {
    let converted = router.outcome.as_ref().ok()?;
    let is_target = |route: &Route| route.is_tls && router.terms.iter().any(|term| term.shares_host(&route.term));
    if converted.routes.is_empty() && !routes(all).any(|(_, route)| is_target(route)) {
        return Some("it only redirects to HTTPS, and no HTTPS router of its host is converted".to_owned());
    }
    let rivals = all.iter().filter(|other| {
        let may_guard_https = !other.is_plain || (other.is_on_https_port && other.outcome.is_err());
        other.name != router.name && other.priority >= router.priority && (router.is_plain || may_guard_https)
    });
    for route in converted.routes.iter().filter(|route| !is_replaced(route, all)) {
        let own = &route.term;
        for (other, term) in rivals
            .clone()
            .flat_map(|other| other.terms.iter().map(move |term| (other, term)))
        {
            if !own.shares_host(term) || !(own.path.starts_with(&term.path) || is_below(&term.path, &own.path)) {
                continue;
            }
            let is_narrower = if term.host == own.host {
                is_below(&term.path, &own.path)
            } else {
                own.covers(&term.host)
            };
            if !is_narrower || !routes(all).any(|(_, it)| it.term.host == term.host && it.term.path == term.path) {
                let state = if other.outcome.is_ok() {
                    "has no lower priority"
                } else {
                    "is not converted"
                };
                return Some(format!(
                    "it would get the requests of router {}, which {state}",
                    other.name
                ));
            }
        }
    }
    None
}
