//! Finds the swarm service and port to which a router sends requests, and converts the settings of its load balancer.
//!
//! Traefik has its own objects called services, of the kind `http.services`. Here they are called backends.

use shoal_syntax::label;

use crate::config::{Config, Definition};
use crate::obstacle::Obstacle;
use crate::route::Route;
use crate::service::Service;
use crate::settings::{Settings, check_known, is_enabled, is_true, section};

/// The routes of one router, with their destination. A router that only redirects to HTTPS has no routes.
#[derive(Default)]
pub(crate) struct Converted {
    /// The key of the service, or its full name if it is in another stack.
    pub(crate) service: String,
    pub(crate) port: u16,
    pub(crate) routes: Vec<Route>,
}

impl Converted {
    /// Returns `SERVICE:PORT`.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.service, self.port)
    }
}

/// A router's routes, by the stack of their service.
pub(crate) enum Destination {
    OwnStack(Converted),
    OtherStack(Converted),
}

/// The obstacle for a router whose service cannot get labels from this conversion.
pub(crate) const NOT_IN_STACK: &str = "its server is Traefik itself, or has no labels in this stack";

/// Completes a router's routes with the service and port of its backend, and the options for reaching them.
pub(crate) fn connect(router: &Definition, config: &Config, mut routes: Vec<Route>) -> Result<Destination, Obstacle> {
    let backend = find_backend(router, config, &routes)?;
    let service = match backend.owner.map(|index| &config.services[index]) {
        Some(service) if !service.is_traefik() => service,
        _ => return Err(NOT_IN_STACK.into()),
    };
    check_known(&backend.settings, "loadbalancer")?;
    let balancer = section(&backend.settings, "loadbalancer.");
    let known = "server.port server.scheme serverstransport sticky passhostheader healthcheck responseforwarding";
    check_known(&balancer, known)?;
    if !service.has_own_network() {
        return Err(Obstacle(format!("service {} has no network of its own", service.key)));
    }
    if balancer.get("passhostheader").is_some_and(|value| !is_true(value)) {
        return Err("Shoal always passes the Host header".into());
    }
    let transport = match balancer.get("serverstransport") {
        Some(name) => config.find("http.serverstransports", name, backend.owner)?.settings,
        None => section(&config.statics, "serverstransport."),
    };
    for route in &mut routes {
        apply_balancer(route, &balancer, &transport)?;
    }
    let port = port(&balancer, service)?;
    check_sign_in_is_meant(service, config, &routes)?;
    if service.is_own {
        let service = service.key.clone();
        Ok(Destination::OwnStack(Converted { service, port, routes }))
    } else {
        let service = service.name.clone();
        Ok(Destination::OtherStack(Converted { service, port, routes }))
    }
}

/// Fails if a service would be its own sign-in service, although another stack has a service of that name. A program
/// that answers every path with 200 would admit everyone.
fn check_sign_in_is_meant(service: &Service, config: &Config, routes: &[Route]) -> Result<(), Obstacle> {
    let key = &service.key;
    let mut sign_in_addresses = routes.iter().filter_map(Route::sign_in_address);
    let asks_itself = sign_in_addresses.any(|address| address.split(':').next() == Some(key));
    if service.is_own && asks_itself && config.has_other_service(key) {
        return Err(Obstacle(format!(
            "its sign-in service {key} may be this service or another stack's: write the full name in the address"
        )));
    }
    Ok(())
}

/// Returns the backend that the router names, or else the one that is defined beside it.
fn find_backend(router: &Definition, config: &Config, routes: &[Route]) -> Result<Definition, Obstacle> {
    if let Some(name) = router.settings.get("service") {
        if !name.ends_with("@internal") {
            return config.find("http.services", name, router.owner);
        }
        // A router that only redirects often names `noop@internal`, which no request reaches. Its routes still need a
        // service, so it is treated as if it named none.
        let only_redirects = routes
            .iter()
            .all(|route| route.options.contains_key(label::ROUTE_REDIRECT_TO));
        if !only_redirects {
            return Err(Obstacle(format!("{name} is a part of Traefik, and goes with it")));
        }
    }
    // Look for the backends that are defined by the same service's labels as the router. If there is none, that service
    // itself is the backend, with default settings.
    let mut siblings = Vec::new();
    for (id, definition) in &config.definitions {
        if id.kind == "http.services" && definition.owner == router.owner {
            siblings.push(&id.name);
        }
    }
    match siblings[..] {
        [] => Ok(Definition {
            settings: Settings::new(),
            owner: router.owner,
        }),
        [name] => config.find("http.services", name, router.owner),
        _ => Err("it does not say which of several services it uses".into()),
    }
}

/// Adds the options and notes for a backend's load balancer to a route. `transport` has the settings for the
/// connections from Traefik to the tasks.
fn apply_balancer(route: &mut Route, balancer: &Settings, transport: &Settings) -> Result<(), Obstacle> {
    match balancer.get("server.scheme").map_or("http", String::as_str) {
        "http" => {}
        "h2c" => route.set(label::ROUTE_H2C, "true")?,
        "https" if is_enabled(transport, "insecureskipverify") => {
            check_known(transport, "insecureskipverify")?;
            route.set(label::ROUTE_TASK_TLS, "unverified")?;
        }
        scheme => {
            return Err(Obstacle(format!(
                "Traefik verifies its {scheme} server: write shoal.route.task-tls and task-ca"
            )));
        }
    }
    let is_sticky = balancer
        .iter()
        .any(|(key, value)| key.starts_with("sticky") && value != "false");
    if is_sticky {
        route.note("Shoal names the sticky cookie and sets its attributes itself.");
        route.set(label::ROUTE_STICKY, "true")?;
    }
    if balancer.keys().any(|key| key.starts_with("healthcheck")) {
        route.note("Shoal uses the service's own health check instead of Traefik's.");
    }
    Ok(())
}

/// Returns the port that the load balancer names, or else the only port of the service.
fn port(balancer: &Settings, service: &Service) -> Result<u16, Obstacle> {
    let text = balancer.get("server.port").or_else(|| service.only_port());
    match text.and_then(|text| text.parse().ok()) {
        None | Some(0) => {
            Err("its port is unknown: add the label traefik.http.services.NAME.loadbalancer.server.port".into())
        }
        Some(port) => Ok(port),
    }
}
