//! Converts each router alone: its entry point, its middlewares and its service.

use shoal_syntax::label;

use crate::config::{Config, Definition};
use crate::limits::ITEMS_MAX;
use crate::middleware::{Route, is_https_redirect};
use crate::obstacle::Obstacle;
use crate::rule::{self, Term};
use crate::settings::{Settings, check_known, is_true, list, section};

pub(crate) struct Router {
    pub(crate) name: String,
    /// Whether the user is told if it is left out. Other stacks' routers only matter for the requests that they take.
    pub(crate) is_reported: bool,
    /// The requests to ports 80 and 443 that it can get.
    pub(crate) terms: Vec<Term>,
    /// Whether it gets only HTTP requests.
    pub(crate) is_plain: bool,
    /// Whether it has the entry point of port 443. The TLS of one that `--entrypoint` names is not known.
    pub(crate) is_on_https_port: bool,
    pub(crate) priority: i64,
    pub(crate) outcome: Result<Converted, Obstacle>,
}

/// A router that only redirects to HTTPS has no routes.
#[derive(Default)]
pub(crate) struct Converted {
    /// The key of the service.
    pub(crate) service: String,
    pub(crate) port: u16,
    pub(crate) routes: Vec<Route>,
}

pub(crate) fn routers(config: &Config) -> Vec<Router> {
    let mut routers = Vec::new();
    for ((kind, name), definition) in config
        .definitions
        .iter()
        .filter(|((kind, _), _)| kind.ends_with(".routers"))
    {
        let rule = definition.settings.get("rule").map_or("", String::as_str);
        let priority = definition
            .settings
            .get("priority")
            .and_then(|text| text.parse().ok())
            .filter(|it| *it != 0);
        let mut router = Router {
            name: name.clone(),
            is_reported: definition.owner.is_none_or(|index| config.services[index].is_own),
            terms: Vec::new(),
            is_plain: false,
            is_on_https_port: false,
            priority: priority.unwrap_or(rule.len() as i64),
            outcome: Ok(Converted::default()),
        };
        router.outcome = match kind.as_str() {
            "http.routers" if rule.is_empty() => Err("it relies on Traefik's default rule: give it a rule".into()),
            "http.routers" => router.convert(rule, definition, config),
            "v1.routers" => Err("it has the labels of Traefik 1: write shoal.route yourself".into()),
            _ => Err("Shoal routes only HTTP: publish the port instead".into()),
        };
        routers.push(router);
    }
    routers
}

impl Router {
    fn convert(&mut self, rule: &str, definition: &Definition, config: &Config) -> Result<Converted, Obstacle> {
        let Definition { settings, owner } = definition;
        self.terms = rule::parse(rule);
        let (entry, is_tls) = self.entry_point(settings, config)?;
        self.is_plain = !is_tls;
        config.find("http.routers", &self.name, *owner)?;
        if let Some(constraints) = settings.get("rule.constraints") {
            return Err(Obstacle(format!(
                "its service may not meet Traefik's constraints, {constraints}"
            )));
        }
        let known = "rule rulesyntax priority entrypoints middlewares service observability tls";
        check_known(settings, known)?;
        check_known(&section(settings, "tls."), "certresolver domains options")?;
        if settings
            .get("middlewares")
            .is_some_and(|names| names.split(',').any(|name| name.trim().is_empty()))
        {
            return Err("a name in its middlewares is empty: set the variable, or remove it".into());
        }
        let mut middlewares = Vec::new();
        expand(entry.get("http.middlewares"), *owner, config, &mut middlewares)?;
        expand(settings.get("middlewares"), *owner, config, &mut middlewares)?;
        middlewares.retain(|(_, settings)| !settings.contains_key("chain.middlewares"));
        if !is_tls && (redirects(&entry) || middlewares.iter().any(|(_, settings)| is_https_redirect(settings))) {
            return Ok(Converted::default());
        }
        if is_tls {
            check_tls(settings.get("tls.options").or(entry.get("http.tls.options")), config)?;
        }
        let mut routes = Vec::new();
        for term in &self.terms {
            routes.push(route(term, is_tls, &middlewares, config)?);
        }
        backend(definition, config, routes)
    }

    /// Returns the settings of the entry point that the routes replace, and whether it has TLS. HTTPS comes first.
    fn entry_point(&mut self, settings: &Settings, config: &Config) -> Result<(Settings, bool), Obstacle> {
        let all = section(&config.statics, "entrypoints.");
        let has_tls = |settings: &Settings, key: &str| {
            settings.get(key).is_some_and(|it| it != "false") || !section(settings, &format!("{key}.")).is_empty()
        };
        let mut names = list(settings.get("entrypoints"));
        let is_named = !names.is_empty();
        if !is_named {
            let defaults = all.iter().filter(|(_, value)| is_true(value));
            names.extend(
                defaults
                    .filter_map(|(key, _)| key.strip_suffix(".asdefault"))
                    .map(str::to_owned),
            );
        }
        if names.is_empty() {
            names.extend(
                all.keys()
                    .filter_map(|key| key.strip_suffix(".address"))
                    .map(str::to_owned),
            );
        }
        let entries: Vec<Settings> = names
            .iter()
            .map(|it| section(&all, &format!("{}.", it.to_lowercase())))
            .collect();
        let on_port = |port: &str| {
            entries.iter().find(|entry| {
                let address = entry
                    .get("address")
                    .map_or("", |address| address.trim_end_matches("/tcp"));
                matches!(address.strip_suffix(port), Some(":" | "0.0.0.0:" | "[::]:"))
            })
        };
        self.is_on_https_port = on_port("443").is_some();
        match (on_port("443"), on_port("80")) {
            (Some(entry), _) if has_tls(settings, "tls") || has_tls(entry, "http.tls") => Ok((entry.clone(), true)),
            (Some(entry), None) if is_named => Ok((entry.clone(), true)),
            (_, Some(entry)) if !has_tls(settings, "tls") && !has_tls(entry, "http.tls") => Ok((entry.clone(), false)),
            _ => {
                if !self.is_on_https_port && entries.iter().all(|entry| entry.contains_key("address")) {
                    self.terms.clear();
                }
                let names = names.join(",");
                Err(Obstacle(format!(
                    "entry point {names} is neither HTTP on :80 nor HTTPS on :443: see --entrypoint"
                )))
            }
        }
    }
}

fn redirects(entry: &Settings) -> bool {
    entry.contains_key("http.redirections.entrypoint.to")
}

/// Appends the named middlewares, and after each chain its members.
fn expand(
    names: Option<&String>,
    owner: Option<usize>,
    config: &Config,
    all: &mut Vec<(String, Settings)>,
) -> Result<(), Obstacle> {
    for name in list(names) {
        let found = config.find("http.middlewares", &name, owner)?;
        if all.len() == ITEMS_MAX {
            return Err(Obstacle(format!(
                "it has a cycle of chains, or more than {ITEMS_MAX} middlewares"
            )));
        }
        all.push((name, found.settings.clone()));
        if let Some(members) = found.settings.get("chain.middlewares") {
            check_known(&found.settings, "chain.middlewares")?;
            expand(Some(members), found.owner, config, all)?;
        }
    }
    Ok(())
}

fn check_tls(name: Option<&String>, config: &Config) -> Result<(), Obstacle> {
    let options = match name.filter(|name| *name != "default") {
        Some(name) => Some(config.find("tls.options", name, None)?),
        None => config
            .definitions
            .get(&("tls.options".to_owned(), "default@file".to_owned()))
            .cloned(),
    };
    let known = "minversion maxversion ciphersuites curvepreferences snistrict alpnprotocols preferserverciphersuites";
    check_known(&options.unwrap_or_default().settings, known)
}

fn route(term: &Term, is_tls: bool, middlewares: &[(String, Settings)], config: &Config) -> Result<Route, Obstacle> {
    if let Some(problem) = &term.problem {
        return Err(Obstacle(problem.clone()));
    }
    let host = &term.host;
    if is_tls && host != "localhost" && (!host.contains('.') || host.parse::<std::net::Ipv4Addr>().is_ok()) {
        return Err(Obstacle(format!(
            "Shoal cannot obtain a certificate for the host {host}: use a name in a domain"
        )));
    }
    let prefix = term.path.clone();
    let mut route = Route {
        term: term.clone(),
        is_tls,
        prefix,
        options: Settings::new(),
        notes: Vec::new(),
    };
    for (name, settings) in middlewares {
        route
            .apply(name, settings, config)
            .map_err(|obstacle| Obstacle(format!("middleware {name}: {obstacle}")))?;
    }
    let implied = if route.options.contains_key(label::ROUTE_STRIP_PREFIX) {
        ""
    } else {
        &term.path
    };
    if route.prefix != implied {
        route.set(
            label::ROUTE_REPLACE_PREFIX,
            &format!("/{}", route.prefix.trim_start_matches('/')),
        )?;
    }
    route.note("Tasks no longer get X-Forwarded-Port, X-Forwarded-Server and X-Replaced-Path.");
    if is_tls {
        route.note("HTTPS routes redirect HTTP with status 308, and Shoal obtains their certificates itself.");
    }
    if !term.path.is_empty() {
        route.note("A path matches whole segments: /api matches /api and /api/x, but not /apis.");
    }
    if host.starts_with('*') {
        route.note("A wildcard serves only hosts without routes of their own. For HTTPS, it needs a DNS provider.");
    }
    Ok(route)
}

fn backend(router: &Definition, config: &Config, mut routes: Vec<Route>) -> Result<Converted, Obstacle> {
    let is_redirect = routes
        .iter()
        .all(|route| route.options.contains_key(label::ROUTE_REDIRECT_TO));
    let siblings = config
        .definitions
        .iter()
        .filter(|((kind, _), it)| kind == "http.services" && it.owner == router.owner);
    let siblings: Vec<&String> = siblings.map(|((_, name), _)| name).collect();
    let name = router
        .settings
        .get("service")
        .filter(|name| !(is_redirect && name.ends_with("@internal")));
    let Definition { settings, owner } = match (name, &siblings[..]) {
        (Some(name), _) if name.ends_with("@internal") => {
            return Err(Obstacle(format!("{name} is a part of Traefik, and goes with it")));
        }
        (Some(name), _) | (None, &[name]) => config.find("http.services", name, router.owner)?,
        (None, []) => Definition {
            settings: Settings::new(),
            owner: router.owner,
        },
        (None, _) => return Err("it does not say which of several services it uses".into()),
    };
    let service = owner
        .map(|index| &config.services[index])
        .filter(|it| it.is_own && !it.is_traefik());
    let service = service.ok_or("its server is Traefik itself, or has no labels in this stack")?;
    check_known(&settings, "loadbalancer")?;
    let own = section(&settings, "loadbalancer.");
    check_known(
        &own,
        "server.port server.scheme serverstransport sticky passhostheader healthcheck responseforwarding",
    )?;
    let scheme = own.get("server.scheme").map_or("http", String::as_str);
    if !service.has_own_network() {
        return Err(Obstacle(format!("service {} has no network of its own", service.key)));
    }
    if own.get("passhostheader").is_some_and(|value| !is_true(value)) {
        return Err("Shoal always passes the Host header".into());
    }
    let transport = match own.get("serverstransport") {
        Some(name) => config.find("http.serverstransports", name, None)?.settings,
        None => section(&config.statics, "serverstransport."),
    };
    for route in &mut routes {
        match scheme {
            "http" => {}
            "h2c" => route.set(label::ROUTE_H2C, "true")?,
            "https" if transport.get("insecureskipverify").is_some_and(|value| is_true(value)) => {
                check_known(&transport, "insecureskipverify")?;
                route.set(label::ROUTE_TASK_TLS, "unverified")?;
            }
            _ => {
                return Err(Obstacle(format!(
                    "Traefik verifies its {scheme} server: write shoal.route.task-tls and task-ca"
                )));
            }
        }
        if own
            .iter()
            .any(|(key, value)| key.starts_with("sticky") && value != "false")
        {
            route.note("Shoal names the sticky cookie and sets its attributes itself.");
            route.set(label::ROUTE_STICKY, "true")?;
        }
        if own.keys().any(|key| key.starts_with("healthcheck")) {
            route.note("Shoal uses the service's own health check instead of Traefik's.");
        }
    }
    let port = own.get("server.port").cloned().or_else(|| service.only_port().cloned());
    let port = port.and_then(|port| port.parse().ok()).filter(|port| *port > 0);
    let port = port.ok_or("its port is unknown: add the label traefik.http.services.NAME.loadbalancer.server.port")?;
    Ok(Converted {
        service: service.key.clone(),
        port,
        routes,
    })
}
