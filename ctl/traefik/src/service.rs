//! Reads what the conversion needs to know of a service, from a Compose file or from a running swarm.

use std::collections::BTreeSet;

use serde_json::Value;
use shoal_api::types::ServiceSpec;
use shoal_compose::{STACK_LABEL, map_to_list, texts};

use crate::settings::{Settings, add};

/// A service behind Traefik, or Traefik itself.
#[derive(Debug, Default)]
pub(crate) struct Service {
    /// Its key in the stack file.
    pub(crate) key: String,
    /// The name by which another stack refers to it.
    pub(crate) name: String,
    /// Whether it belongs to the stack that is converted.
    pub(crate) is_own: bool,
    /// Those of the service and of its containers, with keys in lower case.
    pub(crate) labels: Settings,
    image: String,
    /// The entrypoint, and then the command.
    arguments: Vec<String>,
    /// As `NAME=VALUE`.
    environment: Vec<String>,
    /// Its other host names.
    aliases: Vec<String>,
    network_mode: String,
    published: Vec<PublishedPort>,
    exposed: Vec<String>,
    /// The sources and the targets of its mounts and configs.
    mounted_paths: Vec<String>,
}

#[derive(Debug)]
struct PublishedPort {
    /// The host's address, which is empty for all.
    address: String,
    /// The container's port or range of ports, with its protocol unless that is TCP.
    target: String,
}

impl Service {
    /// Reads a service of a Compose file.
    pub(crate) fn from_file(key: &str, service: &Value) -> Self {
        let text = |key: &str| service[key].as_str().unwrap_or_default().to_owned();
        let networks = service["networks"].as_object().into_iter().flatten();
        let mut aliases: Vec<String> = networks.flat_map(|(_, network)| texts(&network["aliases"])).collect();
        aliases.extend(texts(&service["container_name"]));
        let labels = [
            key_value_entries(&service["labels"]),
            key_value_entries(&service["deploy"]["labels"]),
        ]
        .concat();
        Self {
            key: key.to_owned(),
            name: key.to_owned(),
            is_own: false,
            labels: lower_keys(labels.iter().map(|entry| split_entry(entry))),
            image: text("image"),
            arguments: [texts(&service["entrypoint"]), texts(&service["command"])].concat(),
            environment: key_value_entries(&service["environment"]),
            aliases,
            network_mode: text("network_mode"),
            published: items(&service["ports"]).map(PublishedPort::from_file).collect(),
            exposed: items(&service["expose"])
                .flat_map(texts)
                .map(|entry| container_port(&entry))
                .collect(),
            mounted_paths: items(&service["volumes"])
                .chain(items(&service["configs"]))
                .flat_map(mounted_paths)
                .collect(),
        }
    }

    /// Reads a running service. `stack` is the one that is converted, or `None` for the services outside stacks.
    pub(crate) fn from_spec(spec: &ServiceSpec, stack: Option<&str>) -> Self {
        let service_stack = spec.labels.get(STACK_LABEL).map(String::as_str);
        // In a stack, a service's name is `STACK_KEY`.
        let key = service_stack
            .and_then(|stack| spec.name.strip_prefix(stack))
            .and_then(|rest| rest.strip_prefix('_'))
            .unwrap_or(&spec.name);
        let container = spec.task_template.container_spec.clone().unwrap_or_default();
        let labels = container.labels.iter().chain(&spec.labels);
        let mounts = container
            .mounts
            .into_iter()
            .flat_map(|mount| [mount.source, mount.target]);
        let configs = container
            .configs
            .into_iter()
            .filter_map(|config| Some(config.file?.name));
        Self {
            key: key.to_owned(),
            name: spec.name.clone(),
            is_own: service_stack == stack,
            labels: lower_keys(labels.map(|(key, value)| (key.trim(), value.trim()))),
            image: container.image,
            arguments: [container.command, container.args].concat(),
            environment: container.env,
            aliases: spec
                .task_template
                .networks
                .iter()
                .flat_map(|network| network.aliases.clone())
                .collect(),
            mounted_paths: mounts.chain(configs).collect(),
            ..Self::default()
        }
    }

    /// Returns Traefik's static configuration from the service's arguments and variables. It is empty for a service
    /// that is not Traefik.
    pub(crate) fn statics(&self) -> Settings {
        let mut settings = Settings::new();
        for (name, value) in self.environment.iter().map(|entry| split_entry(entry)) {
            if let Some(key) = name.strip_prefix("TRAEFIK_") {
                settings.insert(key.replace('_', ".").to_lowercase(), value.to_owned());
            }
        }
        // The arguments are joined and split again, because they may be one script for a shell.
        let line = format!(" {}", self.arguments.join(" "))
            .replace(['"', '\''], "")
            .replace('\n', " ");
        for argument in line.split(" --").skip(1) {
            let (key, value) = argument.split_once(['=', ' ']).unwrap_or((argument, "true"));
            add(&mut settings, key.to_lowercase(), value.trim());
        }
        let is_traefik = settings
            .keys()
            .any(|key| key.starts_with("entrypoints.") || key.starts_with("providers."));
        if is_traefik { settings } else { Settings::new() }
    }

    pub(crate) fn is_traefik(&self) -> bool {
        let last_part = self.image.rsplit('/').next().unwrap_or_default();
        let image_name = last_part.split([':', '@']).next();
        image_name == Some("traefik") || !self.statics().is_empty()
    }

    /// Returns whether it mounts a file with one of the names under which Traefik looks for its static configuration.
    pub(crate) fn mounts_static_file(&self) -> bool {
        self.mounted_paths
            .iter()
            .any(|path| path.contains("/traefik.y") || path.contains("/traefik.toml"))
    }

    /// Returns whether it publishes port 80 or 443 on a single address.
    pub(crate) fn has_bound_port(&self) -> bool {
        self.published.iter().any(|port| {
            let is_for_http = matches!(port.target.as_str(), "80" | "443");
            let is_on_all_addresses = matches!(port.address.as_str(), "" | "0.0.0.0" | "::" | "[::]");
            is_for_http && !is_on_all_addresses
        })
    }

    /// Returns the port that the service publishes or exposes, if there is exactly one. Traefik would also see the
    /// ports of the image, so a choice among several would be a guess.
    pub(crate) fn only_port(&self) -> Option<&String> {
        let ports: BTreeSet<&String> = self
            .published
            .iter()
            .map(|port| &port.target)
            .chain(&self.exposed)
            .collect();
        if ports.len() == 1 {
            ports.into_iter().next()
        } else {
            None
        }
    }

    /// Returns `false` if it uses the network of the host, or of another service or container.
    pub(crate) fn has_own_network(&self) -> bool {
        self.network_mode != "host" && !self.network_mode.contains(':')
    }

    pub(crate) fn is_named(&self, host: &str) -> bool {
        self.key == host || self.name == host || self.aliases.iter().any(|alias| alias == host)
    }

    /// Returns whether it is known to meet a provider's constraint. Only a single `Label(KEY, VALUE)` is understood.
    pub(crate) fn meets(&self, constraint: &str) -> bool {
        let constraint = constraint.replace([' ', '`', '"'], "");
        self.labels
            .iter()
            .any(|(key, value)| constraint == format!("Label({key},{value})"))
    }
}

impl PublishedPort {
    /// Reads an entry of `ports`, in either syntax.
    fn from_file(entry: &Value) -> Self {
        // The short syntax is `[[ADDRESS:]PUBLISHED:]TARGET`, and the long syntax is a map.
        let address = match entry.as_str() {
            Some(text) => text.rsplitn(3, ':').nth(2),
            None => entry["host_ip"].as_str(),
        };
        let target = texts(entry.get("target").unwrap_or(entry)).concat();
        Self {
            address: address.unwrap_or_default().to_owned(),
            target: container_port(&target),
        }
    }
}

/// Returns the items of a list in a Compose file. A missing list has none.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns labels or variables as `KEY=VALUE`, whether the file writes them as a map or as a list.
fn key_value_entries(value: &Value) -> Vec<String> {
    texts(&map_to_list(value.clone()))
}

/// Returns the last part of `[[ADDRESS:]PUBLISHED:]TARGET[/tcp]`.
fn container_port(entry: &str) -> String {
    entry
        .rsplit(':')
        .next()
        .unwrap_or_default()
        .trim_end_matches("/tcp")
        .to_owned()
}

/// Reads an entry of `volumes` or `configs`, in either syntax.
fn mounted_paths(entry: &Value) -> Vec<String> {
    if entry.is_object() {
        [texts(&entry["source"]), texts(&entry["target"])].concat()
    } else {
        texts(entry)
    }
}

fn split_entry(entry: &str) -> (&str, &str) {
    let (key, value) = entry.split_once('=').unwrap_or((entry, ""));
    (key.trim(), value.trim())
}

fn lower_keys<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> Settings {
    labels
        .map(|(key, value)| (key.to_lowercase(), value.to_owned()))
        .collect()
}
