//! `shoal route import`: prints an override file with the routes that replace a stack's Traefik routers.
//!
//! It fails closed: a router with any setting that is not known is left out, with the reason. [`config`] collects
//! Traefik's settings, [`router`] converts each router with [`rule`] and [`middleware`], and [`overlap`] compares them.

mod config;
mod middleware;
mod overlap;
mod router;
mod rule;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};
use shoal_client::Client;
use shoal_compose as compose;
use shoal_compose::STACK_LABEL;
use shoal_console::error::{EXIT_SUCCESS, EXIT_WARNING, Error};
use shoal_console::input;
use shoal_console::streams::{note, print};
use shoal_syntax::label::{ROUTE, ROUTE_BASIC_AUTH};

use self::config::{Config, Service, Settings};
use self::middleware::Route;
use self::router::Router;
use crate::failure::CommandError;
use crate::limits::SPEC_BYTES_MAX;
use crate::stack::read_document;

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// A Compose or stack file; without it, the running services are read
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Convert this running stack (default: the services outside stacks)
    #[arg(long, value_name = "string", conflicts_with = "file")]
    stack: Option<String>,
    /// Also read Traefik's static or dynamic YAML file, or the Compose file that runs it
    #[arg(long, value_name = "list")]
    traefik: Vec<PathBuf>,
    /// Take an entry point for port 80 or 443, as NAME=PORT; it has no middlewares unless a file gives it some
    #[arg(long, value_name = "list")]
    entrypoint: Vec<String>,
}

impl ImportArgs {
    pub(crate) async fn run(&self, client: &Client) -> Result<u8, Error> {
        let running: Vec<Value> = client.get("/services", "list the services").fetch().await?;
        self.import(running.iter().map(|service| self.running_service(&service["Spec"])).collect())
    }

    fn running_service(&self, spec: &Value) -> Service {
        let stack = spec["Labels"][STACK_LABEL].as_str();
        let name = spec["Name"].as_str().unwrap_or_default();
        let key = stack.and_then(|stack| name.strip_prefix(stack)?.strip_prefix('_')).unwrap_or(name);
        let container = &spec["TaskTemplate"]["ContainerSpec"];
        let networks = spec["TaskTemplate"]["Networks"].as_array().into_iter().flatten();
        let body = json!({
            "image": container["Image"],
            "command": [container["Command"], container["Args"]],
            "environment": container["Env"],
            "volumes": [container["Mounts"], container["Configs"]],
            "networks": {"all": {"aliases": networks.map(|network| &network["Aliases"]).collect::<Vec<_>>()}},
            "labels": container["Labels"],
            "deploy": {"labels": spec["Labels"]},
        });
        Service { key: key.to_owned(), name: name.to_owned(), is_own: stack == self.stack.as_deref(), body }
    }

    /// With a file, no daemon is needed.
    pub(crate) fn run_offline(&self) -> Result<u8, Error> {
        self.import(Vec::new())
    }

    fn import(&self, services: Vec<Service>) -> Result<u8, Error> {
        let mut config = Config { services, ..Config::default() };
        let mut output = json!({});
        if let Some(file) = &self.file {
            let document = read_document(file)?;
            add_services(&mut config, &document, true);
            // Older Docker clients merge only files of one version.
            if let Some(version) = compose::texts(&document["version"]).pop() {
                output["version"] = version.into();
            }
        }
        let mut notes = self.read_traefik(&mut config)?;
        let mut routers = router::routers(&config);
        notes.extend(overlap::resolve(&mut routers));
        if !routers.iter().any(|router| router.is_reported) {
            notes.iter().for_each(|text| note(text));
            return Err(Error::usage(
                "found no Traefik routers",
                "name a Compose file, or a running stack with --stack",
            ));
        }
        add_labels(&routers, &mut output);
        let text =
            serde_saphyr::to_string(&output).map_err(|source| CommandError::Yaml { source: Box::new(source) })?;
        // The output is a Compose file, whose variables will be replaced.
        print(&text.replace('$', "$$"))?;
        notes.extend(overlap::routes(&routers).flat_map(|(_, route)| route.notes.clone()));
        notes.into_iter().collect::<BTreeSet<_>>().iter().for_each(|text| note(text));
        routers.retain(|router| router.is_reported);
        for Router { name, outcome, .. } in &routers {
            if let Err(reason) = outcome {
                note(&format!("Not converted: router {name}: {reason}"));
            }
        }
        let converted = routers.iter().filter(|router| router.outcome.is_ok()).count();
        note(&format!("Converted {converted} of {} routers.", routers.len()));
        Ok(if converted == routers.len() { EXIT_SUCCESS } else { EXIT_WARNING })
    }

    /// Completes `config`, and returns notes for the user. It fails unless the entry points are known, because their
    /// middlewares guard every router.
    fn read_traefik(&self, config: &mut Config) -> Result<Vec<String>, Error> {
        let mut has_static_file = false;
        let mut has_dynamic_file = false;
        for path in &self.traefik {
            if path.extension().is_some_and(|extension| extension == "toml") {
                return Err(Error::usage(format!("{} is in TOML", path.display()), "convert it to YAML"));
            }
            let text = input::read_text(path, SPEC_BYTES_MAX)?;
            let document =
                compose::parse(&text).map_err(|source| CommandError::Stack { path: path.clone(), source })?;
            if document["services"].is_object() {
                add_services(config, &read_document(path)?, false);
            } else if config.add_file(&document) {
                has_static_file = true;
            } else {
                has_dynamic_file = true;
            }
        }
        let mut notes = config.read_services();
        let has = |part: &str| config.statics.keys().any(|key| key.contains(part));
        let mut is_complete = has(".address") && (has_static_file || !has("configfile"));
        for service in config.services.iter().filter(|service| service.is_traefik()) {
            let mounts = format!("{}{}", service.body["volumes"], service.body["configs"]);
            is_complete &= has_static_file || !(mounts.contains("/traefik.y") || mounts.contains("/traefik.toml"));
            notes.push(format!("Routes need ports 80 and 443: remove service {} when you deploy them.", service.name));
            if service.has_bound_port() {
                notes.push(format!(
                    "WARNING: service {} publishes its port on one address, but routes answer on every address: \
                     restrict them with shoal.route.allow.",
                    service.name
                ));
            }
        }
        if !is_complete && self.entrypoint.is_empty() {
            return Err(Error::usage(
                "Traefik's entry points are unknown, and their middlewares may guard every router",
                "add --traefik FILE with its static configuration or its Compose file; if they have no middlewares, \
                 name them instead, as in --entrypoint web=80 --entrypoint websecure=443",
            ));
        }
        if has("providers.file") && !has_dynamic_file {
            notes.push("WARNING: Traefik's dynamic file may guard these hosts: add it with --traefik.".to_owned());
        }
        if has(".trustedips") {
            notes
                .push("Traefik trusts load balancers: name them with `shoal swarm update --proxy-trusted`.".to_owned());
        }
        for entry in &self.entrypoint {
            let Some((name, port @ ("80" | "443"))) = entry.split_once('=') else {
                return Err(Error::usage(format!("invalid entry point {entry:?}"), "write NAME=80 or NAME=443"));
            };
            config.statics.insert(format!("entrypoints.{}.address", name.to_lowercase()), format!(":{port}"));
        }
        Ok(notes)
    }
}

fn add_services(config: &mut Config, document: &Value, is_own: bool) {
    for (key, body) in document["services"].as_object().into_iter().flatten() {
        config.services.push(Service { key: key.clone(), name: key.clone(), is_own, body: body.clone() });
    }
}

/// An option gets the widest selector whose routes all have its value.
fn add_labels(routers: &[Router], output: &mut Value) {
    let mut services: BTreeMap<&String, BTreeMap<String, (u16, &Route)>> = BTreeMap::new();
    for (converted, route) in overlap::routes(routers).filter(|(_, route)| !overlap::is_replaced(route, routers)) {
        let selector = format!("{}/{}", route.term.host, route.term.path.trim_start_matches('/'));
        services.entry(&converted.service).or_default().insert(selector, (converted.port, route));
    }
    output["services"] = json!({});
    for (service, routes) in services {
        let mut labels = Settings::new();
        let mut addresses = Vec::new();
        for (selector, (port, route)) in &routes {
            let scheme = if route.is_tls { "" } else { "http://" };
            addresses.push(format!("{scheme}{}:{port}", selector.trim_end_matches('/')));
            for (key, value) in &route.options {
                let mut others = routes.values().filter(|(_, other)| other.options.get(key) != Some(value));
                let key = if others.clone().next().is_none() {
                    key.clone()
                } else if others.any(|(_, other)| other.term.host == route.term.host) {
                    format!("{key}@{selector}")
                } else {
                    format!("{key}@{}", route.term.host)
                };
                labels.insert(key, value.clone());
            }
            if let Some(secret) = route.options.get(ROUTE_BASIC_AUTH) {
                output["secrets"][secret]["file"] = format!("{secret}.htpasswd").into();
            }
        }
        labels.insert(ROUTE.to_owned(), addresses.join(","));
        output["services"][service]["deploy"]["labels"] = labels.into_iter().collect();
    }
}
