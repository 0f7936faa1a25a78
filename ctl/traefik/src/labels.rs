//! Writes converted routers as an override file with `shoal.route` labels.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_syntax::label::{ROUTE, ROUTE_BASIC_AUTH};

use crate::overlap;
use crate::route::Route;
use crate::router::Router;
use crate::settings::Settings;

/// A route with its service's port.
struct ServedRoute<'a> {
    route: &'a Route,
    port: u16,
}

/// The routes of one service, by `HOST/PATH`.
type ServiceRoutes<'a> = BTreeMap<String, ServedRoute<'a>>;

/// Adds the services' labels, and the secrets that those name, to a Compose document.
pub(crate) fn add_to(document: &mut Value, routers: &[Router]) {
    let mut services: BTreeMap<&String, ServiceRoutes<'_>> = BTreeMap::new();
    for (converted, route) in overlap::routes(routers) {
        if overlap::is_replaced(route, routers) {
            continue;
        }
        let selector = format!("{}/{}", route.term.host, route.term.path.trim_start_matches('/'));
        let served = ServedRoute {
            route,
            port: converted.port,
        };
        services.entry(&converted.service).or_default().insert(selector, served);
    }
    document["services"] = json!({});
    for (service, routes) in services {
        for served in routes.values() {
            if let Some(secret) = served.route.options.get(ROUTE_BASIC_AUTH) {
                document["secrets"][secret]["file"] = format!("{secret}.htpasswd").into();
            }
        }
        document["services"][service]["deploy"]["labels"] = labels(&routes).into_iter().collect();
    }
}

/// Returns a service's labels. Each option gets the widest selector whose routes all share its value: none for the
/// whole service, `@HOST`, or `@HOST/PATH`.
fn labels(routes: &ServiceRoutes<'_>) -> Settings {
    let mut labels = Settings::new();
    let mut addresses = Vec::new();
    for (selector, ServedRoute { route, port }) in routes {
        let scheme = if route.is_tls { "" } else { "http://" };
        addresses.push(format!("{scheme}{}:{port}", selector.trim_end_matches('/')));
        for (key, value) in &route.options {
            let all_routes = routes.values().map(|other| other.route);
            let differing: Vec<&Route> = all_routes
                .filter(|other| other.options.get(key) != Some(value))
                .collect();
            let key = if differing.is_empty() {
                key.clone()
            } else if differing.iter().any(|other| other.term.host == route.term.host) {
                format!("{key}@{selector}")
            } else {
                format!("{key}@{}", route.term.host)
            };
            labels.insert(key, value.clone());
        }
    }
    labels.insert(ROUTE.to_owned(), addresses.join(","));
    labels
}
