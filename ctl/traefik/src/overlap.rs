//! Keeps the conversion from sending a request to another backend than Traefik does. A router whose routes would take
//! another router's requests is *left out*, which means that it is not converted.
//!
//! Traefik chooses by priority, and Shoal by the most specific host and then the longest path. A router's *rival* is
//! another router that Traefik may prefer for a request that both match. A rival that is left out may have guarded a
//! part of the router's path, for example with a password. The router would then serve that part unguarded, so it is
//! left out too.

use shoal_syntax::label::{ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_FORWARD_AUTH};

use crate::backend::Converted;
use crate::obstacle::Obstacle;
use crate::route::Route;
use crate::router::Router;
use crate::rule::Term;

/// The options that restrict who may use a route.
const GUARDS: [&str; 3] = [ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_FORWARD_AUTH];

/// Leaves out routers until none overlaps with another. Returns warnings about those that remain.
pub(crate) fn resolve(routers: &mut [Router]) -> Vec<String> {
    // Leaving one router out can affect those that were checked before it, so each search starts from the beginning.
    while let Some((index, obstacle)) = first_obstacle(routers) {
        routers[index].outcome = Err(obstacle);
    }
    let mut warnings = narrowed_guard_warnings(routers);
    warnings.extend(sign_in_warnings(routers));
    warnings
}

/// Returns the routes of all converted routers.
pub(crate) fn routes(routers: &[Router]) -> impl Iterator<Item = (&Converted, &Route)> {
    let converted = routers.iter().filter_map(|router| router.outcome.as_ref().ok());
    converted.flat_map(|converted| converted.routes.iter().map(move |route| (converted, route)))
}

/// Returns whether this HTTP route gives way to an HTTPS route with its host and path.
pub(crate) fn is_replaced(route: &Route, routers: &[Router]) -> bool {
    !route.is_tls && routes(routers).any(|(_, other)| other.is_tls && other.term.has_same_address(&route.term))
}

/// Returns the index of the first converted router that must be left out, and the reason.
fn first_obstacle(routers: &[Router]) -> Option<(usize, Obstacle)> {
    for (index, router) in routers.iter().enumerate() {
        if let Ok(converted) = &router.outcome
            && let Err(obstacle) = check(router, converted, routers)
        {
            return Some((index, obstacle));
        }
    }
    None
}

/// Fails if the router must be left out: one of its routes would take a rival's requests, or it only redirects to an
/// HTTPS route that does not exist.
fn check(router: &Router, converted: &Converted, routers: &[Router]) -> Result<(), Obstacle> {
    let only_redirects = converted.routes.is_empty();
    if only_redirects && !has_https_route(router, routers) {
        return Err("it only redirects to HTTPS, and no HTTPS router of its host is converted".into());
    }
    for route in converted.routes.iter().filter(|route| !is_replaced(route, routers)) {
        for rival in routers.iter().filter(|other| is_rival(other, router)) {
            if rival.terms.iter().any(|term| takes_requests(route, term, routers)) {
                let state = if rival.outcome.is_ok() {
                    "has no lower priority"
                } else {
                    "is not converted"
                };
                return Err(Obstacle(format!(
                    "it would get the requests of router {}, which {state}",
                    rival.name
                )));
            }
        }
    }
    Ok(())
}

/// Returns whether any converted HTTPS route serves a host of this router.
fn has_https_route(router: &Router, routers: &[Router]) -> bool {
    let shares_host = |route: &Route| router.terms.iter().any(|term| term.shares_host(&route.term));
    routes(routers).any(|(_, route)| route.is_tls && shares_host(route))
}

/// Returns whether Traefik may prefer `other` for a request that both routers match.
fn is_rival(other: &Router, router: &Router) -> bool {
    // A plain HTTP router does not compete with an HTTPS router. But one that was left out and listens on port 443 may
    // have had TLS after all, so it still counts.
    let is_left_out_on_https_port = other.is_on_https_port && other.outcome.is_err();
    let may_guard_https = !other.is_plain || is_left_out_on_https_port;
    let may_share_scheme = router.is_plain || may_guard_https;
    other.name != router.name && other.priority >= router.priority && may_share_scheme
}

/// Returns whether `route` would take requests that match `rival`, a host and a path prefix of another router.
fn takes_requests(route: &Route, rival: &Term, routers: &[Router]) -> bool {
    let own = &route.term;
    // Traefik matches the rival's prefix as plain text, but Shoal matches a route's path by whole segments.
    let paths_overlap = own.path.starts_with(&rival.path) || is_below(&rival.path, &own.path);
    if !own.shares_host(rival) || !paths_overlap {
        return false;
    }
    // The rival keeps its requests if it has a more specific route.
    let is_more_specific = if rival.host == own.host {
        is_below(&rival.path, &own.path)
    } else {
        own.covers(&rival.host)
    };
    // Traefik never sends HTTPS requests to a plain HTTP router, so its route cannot stand in for an HTTPS rival.
    let suits_scheme = |other: &Route| other.is_tls || !route.is_tls;
    let has_route = routes(routers).any(|(_, other)| other.term.has_same_address(rival) && suits_scheme(other));
    let rival_keeps_requests = is_more_specific && has_route;
    !rival_keeps_requests
}

/// Warns of each guard that covers fewer paths than it did in Traefik. Traefik's `PathPrefix(/admin)` also matches
/// `/admin.php`. In Shoal such a request goes to the route of a parent path, which may lack the guard.
fn narrowed_guard_warnings(routers: &[Router]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (_, route) in routes(routers) {
        let Term { host, path, .. } = &route.term;
        let is_parent = |other: &Route| other.term.host == *host && is_below(path, &other.term.path);
        if routes(routers).any(|(_, other)| is_parent(other) && lacks_guard_of(other, route)) {
            warnings.push(format!(
                "WARNING: {host}{path} no longer restricts paths that only begin like it, such as {path}.php: \
                 add a route for each that the application serves."
            ));
        }
    }
    warnings
}

fn lacks_guard_of(parent: &Route, route: &Route) -> bool {
    GUARDS.iter().any(|key| {
        let guard = route.options.get(*key);
        guard.is_some() && parent.options.get(*key) != guard
    })
}

/// Warns of each sign-in service, the target of a `forwardauth` middleware, whose port has no converted route.
fn sign_in_warnings(routers: &[Router]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (_, route) in routes(routers) {
        let Some(target) = route.options.get(ROUTE_FORWARD_AUTH) else {
            continue;
        };
        // The target is `SERVICE:PORT/PATH`.
        let address = target.split('/').next().unwrap_or_default();
        let has_route =
            routes(routers).any(|(converted, _)| address == format!("{}:{}", converted.service, converted.port));
        if !has_route {
            warnings.push(format!(
                "The sign-in service {address} needs a route to that port. In another stack, its name is STACK_SERVICE."
            ));
        }
    }
    warnings
}

/// Returns whether `path` has all segments of `parent`, and more.
fn is_below(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
}
