//! Collects Traefik's configuration from labels, arguments, variables and its own files, as flat keys in lower case.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_compose::{map_to_list, texts};

/// Keys such as `tls.certresolver`. A list of texts is joined with commas, as in labels.
pub(super) type Settings = BTreeMap<String, String>;

pub(super) struct Service {
    /// Its key in the stack file.
    pub(super) key: String,
    /// The name by which another stack refers to it.
    pub(super) name: String,
    /// Whether it belongs to the stack that is converted.
    pub(super) is_own: bool,
    /// As in a Compose file.
    pub(super) body: Value,
}

/// A router, middleware, service or other named object of Traefik's.
#[derive(Clone, Default)]
pub(super) struct Definition {
    pub(super) settings: Settings,
    /// The index of the service whose labels define it.
    pub(super) owner: Option<usize>,
}

#[derive(Default)]
pub(super) struct Config {
    pub(super) services: Vec<Service>,
    /// Traefik's static configuration.
    pub(super) statics: Settings,
    /// By kind, such as `http.routers`, and name. The names from files end in `@file`.
    pub(super) definitions: BTreeMap<(String, String), Definition>,
}

impl Service {
    pub(super) fn labels(&self) -> Settings {
        let lower = |(key, value): (String, String)| (key.to_lowercase(), value);
        pairs(&self.body["labels"]).chain(pairs(&self.body["deploy"]["labels"])).map(lower).collect()
    }

    /// Returns the static configuration in its arguments and variables.
    pub(super) fn statics(&self) -> Settings {
        let variables = pairs(&self.body["environment"])
            .filter_map(|(key, value)| Some((key.strip_prefix("TRAEFIK_")?.replace('_', ".").to_lowercase(), value)));
        let mut settings: Settings = variables.collect();
        let line = [texts(&self.body["entrypoint"]), texts(&self.body["command"])].concat().join(" ");
        for argument in format!(" {line}").replace(['"', '\''], "").replace('\n', " ").split(" --").skip(1) {
            let (key, value) = argument.split_once(['=', ' ']).unwrap_or((argument, "true"));
            add(&mut settings, key.to_lowercase(), value.trim());
        }
        let is_traefik = settings.keys().any(|key| key.starts_with("entrypoints.") || key.starts_with("providers."));
        if is_traefik { settings } else { Settings::new() }
    }

    pub(super) fn is_traefik(&self) -> bool {
        let image = self.body["image"].as_str().unwrap_or_default().rsplit('/').next().unwrap_or_default();
        image.split([':', '@']).next() == Some("traefik") || !self.statics().is_empty()
    }

    /// Returns whether it publishes port 80 or 443 on a single address.
    pub(super) fn has_bound_port(&self) -> bool {
        self.body["ports"].as_array().into_iter().flatten().any(|port| {
            let address = port.as_str().map_or(port["host_ip"].as_str(), |text| text.rsplitn(3, ':').nth(2));
            let target = texts(port.get("target").unwrap_or(port)).concat();
            let is_http = matches!(target.trim_end_matches("/tcp").rsplit(':').next(), Some("80" | "443"));
            is_http && address.is_some_and(|address| !matches!(address, "" | "0.0.0.0" | "::" | "[::]"))
        })
    }

    pub(super) fn is_named(&self, host: &str) -> bool {
        let networks = self.body["networks"].as_object().into_iter().flatten();
        let mut aliases = networks.flat_map(|(_, network)| texts(&network["aliases"]));
        self.key == host || self.name == host || self.body["container_name"] == host || aliases.any(|it| it == host)
    }
}

impl Config {
    /// Adds a static or a dynamic file. Returns whether it is a static one.
    pub(super) fn add_file(&mut self, document: &Value) -> bool {
        let mut settings = Settings::new();
        flatten("", document, &mut settings);
        let is_static = settings.keys().any(|key| key.starts_with("entrypoints."));
        if is_static {
            settings.into_iter().for_each(|(key, value)| add(&mut self.statics, key, &value));
        } else {
            self.define(settings, None);
        }
        is_static
    }

    /// Reads the services' static configuration, and then the labels of those that Traefik serves.
    pub(super) fn read_services(&mut self) -> Vec<String> {
        for (key, value) in self.services.iter().flat_map(Service::statics) {
            add(&mut self.statics, key, &value);
        }
        let providers = |key: &str| ["docker", "swarm"].map(|it| self.statics.get(&format!("providers.{it}.{key}")));
        let is_default_exposed = self.statics.keys().any(|key| key.starts_with("providers."))
            && providers("exposedbydefault").into_iter().flatten().all(|value| is_true(value));
        let constraints: Vec<String> = providers("constraints").into_iter().flatten().cloned().collect();
        let mut notes = Vec::new();
        for index in 0..self.services.len() {
            let service = &self.services[index];
            let labels = service.labels();
            let is_met = |constraint: &String| {
                let constraint = constraint.replace([' ', '`', '"'], "");
                labels.iter().any(|(key, value)| constraint == format!("Label({key},{value})"))
            };
            let is_enabled = labels.get("traefik.enable").map_or(is_default_exposed, |value| is_true(value));
            let mut settings = section(&labels, "traefik.");
            let has = |part: &str| settings.keys().any(|key| key.contains(part));
            if has("frontend.rule") && !has(".routers.") {
                settings.insert(format!("v1.routers.{}.rule", service.key), String::new());
            } else if !is_enabled {
                if service.is_own && has(".routers.") {
                    notes.push(format!("Skipping service {}, which lacks traefik.enable=true.", service.key));
                }
                continue;
            } else if (has("enable") || has("http.services.")) && !has(".routers.") && !has(".middlewares.") {
                settings.insert(format!("http.routers.{}.rule", service.key), String::new());
            }
            if !constraints.iter().all(is_met) {
                let rules: Vec<String> = settings.keys().filter(|key| key.ends_with(".rule")).cloned().collect();
                settings.extend(rules.iter().map(|key| (format!("{key}.constraints"), constraints.join(" "))));
            }
            self.define(settings, Some(index));
        }
        notes
    }

    fn define(&mut self, settings: Settings, owner: Option<usize>) {
        let mut found: BTreeMap<(String, String), Settings> = BTreeMap::new();
        for (key, value) in settings {
            if let [protocol, kind, name, ref rest @ ..] = key.split('.').collect::<Vec<_>>()[..] {
                let id = (format!("{protocol}.{kind}"), qualified(name, owner));
                found.entry(id).or_default().insert(rest.join("."), value);
            }
        }
        for (id, settings) in found {
            let known = self.definitions.entry(id.clone()).or_insert(Definition { settings: settings.clone(), owner });
            if known.settings != settings || (known.owner != owner && id.0 != "http.middlewares") {
                known.settings.insert(CONFLICT.to_owned(), String::new());
            }
        }
    }

    /// Returns an object that a definition of `owner` refers to.
    pub(super) fn find(&self, kind: &str, name: &str, owner: Option<usize>) -> Result<Definition, String> {
        match self.definitions.get(&(kind.to_owned(), qualified(name, owner))) {
            Some(found) if found.settings.contains_key(CONFLICT) => Err(format!("{name} is defined more than once")),
            Some(found) => Ok(found.clone()),
            None => Err(format!("{name} is not among the {kind}: add the file that defines it with --traefik")),
        }
    }

    /// Returns the service that Traefik reaches at a host name. The stack's own comes first.
    pub(super) fn service_named(&self, host: &str) -> Option<usize> {
        let host = host.strip_prefix("tasks.").unwrap_or(host);
        let mut found: Vec<usize> = (0..self.services.len()).filter(|it| self.services[*it].is_named(host)).collect();
        if found.len() > 1 {
            found.retain(|index| self.services[*index].is_own);
        }
        if let [index] = found[..] { Some(index) } else { None }
    }
}

/// Marks a definition that another one contradicts. No key from the input has capitals.
const CONFLICT: &str = "CONFLICT";

fn qualified(name: &str, owner: Option<usize>) -> String {
    let name = name.to_lowercase().replace('.', " ");
    match name.split_once('@') {
        Some((name, "docker" | "swarm")) => name.to_owned(),
        None if owner.is_none() => name + "@file",
        _ => name,
    }
}

/// Keeps both values of a repeated key, so that no middleware is lost.
fn add(settings: &mut Settings, key: String, value: &str) {
    let known = settings.entry(key).or_insert_with(|| value.to_owned());
    if known != value {
        *known = format!("{known},{value}");
    }
}

fn pairs(value: &Value) -> impl Iterator<Item = (String, String)> + use<> {
    texts(&map_to_list(value.clone())).into_iter().map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((&pair, ""));
        (key.trim().to_owned(), value.trim().to_owned())
    })
}

fn flatten(key: &str, value: &Value, settings: &mut Settings) {
    match value {
        Value::Object(members) if !members.is_empty() => {
            for (name, member) in members {
                // The third part of a key is an object's name, which can have dots in a file.
                let name = if key.matches('.').count() == 1 { name.replace('.', " ") } else { name.clone() };
                flatten(format!("{key}.{}", name.to_lowercase()).trim_start_matches('.'), member, settings);
            }
        }
        Value::Object(_) => add(settings, key.to_owned(), "true"),
        other => add(settings, key.to_owned(), &texts(other).join(",")),
    }
}

/// Returns the settings whose keys have a prefix, without it.
pub(super) fn section(settings: &Settings, prefix: &str) -> Settings {
    settings.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?.to_owned(), value.clone()))).collect()
}

pub(super) fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "true" | "t" | "1")
}

pub(super) fn list(value: Option<&String>) -> Vec<String> {
    let items = value.into_iter().flat_map(|value| value.split(',')).map(str::trim);
    items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Fails if a setting is not in `known`, which is separated by spaces. A known key includes those below it.
/// Only a list of objects can have indexes, because a list of texts is read from its own key.
pub(super) fn check_known(settings: &Settings, known: &str) -> Result<(), String> {
    let is_known = |key: &str| {
        known
            .split(' ')
            .filter_map(|it| key.strip_prefix(it))
            .any(|rest| rest.is_empty() || rest.starts_with('.') || (rest.starts_with('[') && rest.contains("].")))
    };
    match settings.iter().find(|(key, value)| !is_known(key) || value.contains("{{")) {
        Some((key, _)) if is_known(key) => Err(format!("{key} has a template: write its value")),
        Some((key, _)) => Err(format!("Shoal has no equivalent of {key}")),
        None => Ok(()),
    }
}
