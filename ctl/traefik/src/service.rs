//! Reads what the conversion needs to know of a service, from a Compose file or from a running swarm.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_api::types::ServiceSpec;
use shoal_compose::{Base, STACK_LABEL, map_to_list, service_name, texts};

use crate::mounts::Mount;
use crate::ports::PublishedPort;
use crate::provider::Providers;
use crate::settings::{Settings, add};

const STATIC_DIRECTORIES: [&str; 2] = ["/etc/traefik", "/root/.config"];
const STATIC_FILES: [&str; 3] = ["traefik.yml", "traefik.yaml", "traefik.toml"];

/// A service behind Traefik, or Traefik itself.
#[derive(Debug, Default)]
pub(crate) struct Service {
    /// Its key in the stack file.
    pub(crate) key: String,
    /// The name by which another stack refers to it. It is the key if the file does not name its stack.
    pub(crate) name: String,
    /// Whether it belongs to the stack that is converted.
    pub(crate) is_own: bool,
    /// With keys in lower case, like `container_labels`.
    service_labels: Settings,
    container_labels: Settings,
    image: String,
    /// The entrypoint, and then the command.
    arguments: Vec<String>,
    /// As `NAME=VALUE`.
    environment: Vec<String>,
    /// The entries of `env_file` whose variables are missing from `environment`.
    pub(crate) unread_env_files: Vec<String>,
    /// Its other host names.
    aliases: Vec<String>,
    network_mode: String,
    published: Vec<PublishedPort>,
    exposed: Vec<String>,
    mounts: Vec<Mount>,
    /// It has `build` or `volumes_from`, whose files the Compose file does not show, or `working_dir`, which changes
    /// where Traefik looks for them.
    has_unlisted_files: bool,
}

impl Service {
    /// Reads a service of a Compose file.
    pub(crate) fn from_file(document: &Value, key: &str, base: Base<'_>) -> Self {
        let stack = document["name"].as_str();
        let service = &document["services"][key];
        let text = |key: &str| service[key].as_str().unwrap_or_default().to_owned();
        let networks = service["networks"].as_object().into_iter().flatten();
        let mut aliases: Vec<String> = networks.flat_map(|(_, network)| texts(&network["aliases"])).collect();
        aliases.extend(texts(&service["container_name"]));
        Self {
            key: key.to_owned(),
            name: stack.map_or_else(|| key.to_owned(), |stack| service_name(stack, key)),
            is_own: false,
            service_labels: file_labels(&service["deploy"]["labels"]),
            container_labels: file_labels(&service["labels"]),
            image: text("image"),
            arguments: [texts(&service["entrypoint"]), texts(&service["command"])].concat(),
            environment: key_value_entries(&service["environment"]),
            unread_env_files: texts(&service["env_file"]),
            aliases,
            network_mode: text("network_mode"),
            published: items(&service["ports"]).filter_map(PublishedPort::from_file).collect(),
            exposed: items(&service["expose"])
                .flat_map(texts)
                .map(|entry| entry.trim_end_matches("/tcp").to_owned())
                .collect(),
            mounts: Mount::from_file(document, service, base),
            has_unlisted_files: ["build", "volumes_from", "working_dir"]
                .iter()
                .any(|key| !service[key].is_null()),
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
        let ports = spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
        let is_on_host_network = spec
            .task_template
            .networks
            .iter()
            .any(|network| network.target == "host");
        let network_mode = if is_on_host_network { "host" } else { "" };
        let mounts = Mount::from_spec(&container);
        let has_unlisted_files = !container.dir.is_empty();
        Self {
            key: key.to_owned(),
            name: spec.name.clone(),
            is_own: service_stack == stack,
            service_labels: lower_keys(spec.labels.iter().map(|(key, value)| (key.trim(), value.trim()))),
            container_labels: lower_keys(container.labels.iter().map(|(key, value)| (key.trim(), value.trim()))),
            image: container.image,
            arguments: [container.command, container.args].concat(),
            environment: container.env,
            aliases: spec
                .task_template
                .networks
                .iter()
                .flat_map(|network| network.aliases.clone())
                .collect(),
            mounts,
            has_unlisted_files,
            network_mode: network_mode.to_owned(),
            published: ports.filter_map(PublishedPort::from_spec).collect(),
            exposed: Vec::new(),
            unread_env_files: Vec::new(),
        }
    }

    /// Returns the labels that Traefik reads.
    pub(crate) fn labels(&self, providers: &Providers) -> Settings {
        let mut labels = Settings::new();
        if providers.reads_container_labels() {
            labels.extend(self.container_labels.clone());
        }
        if providers.reads_service_labels() {
            labels.extend(self.service_labels.clone());
        }
        labels
    }

    /// Returns whether it looks like a part of a service, which an override file adds to it.
    pub(crate) fn may_override(&self, other: &Self) -> bool {
        let labels = self.labels(&Providers::of(&Settings::new()));
        let is_incomplete = self.has_traefik_labels() && !labels.contains_key("traefik.enable");
        let may_be_same_stack = self.name == self.key || self.name == other.name;
        self.key == other.key && may_be_same_stack && is_incomplete
    }

    /// Returns whether its labels define a router, and do not hide it from Traefik.
    pub(crate) fn has_router(&self) -> bool {
        let mut labels = self.container_labels.iter().chain(&self.service_labels);
        let is_disabled = labels
            .clone()
            .any(|(key, value)| key == "traefik.enable" && value.eq_ignore_ascii_case("false"));
        !is_disabled && labels.any(|(key, _)| key.starts_with("traefik.http.routers."))
    }

    fn has_traefik_labels(&self) -> bool {
        self.has_unread_labels(&Settings::new())
    }

    /// Returns whether it has a label for Traefik that is not among those in `read`.
    pub(crate) fn has_unread_labels(&self, read: &Settings) -> bool {
        let mut keys = self.container_labels.keys().chain(self.service_labels.keys());
        keys.any(|key| key.starts_with("traefik.") && !read.contains_key(key))
    }

    /// Returns Traefik's static configuration from the service's arguments and variables. It is empty for a service
    /// that is not Traefik.
    pub(crate) fn statics(&self) -> Settings {
        let settings = self.settings();
        let is_traefik = settings
            .keys()
            .any(|key| key.starts_with("entrypoints.") || key.starts_with("providers."));
        if is_traefik { settings } else { Settings::new() }
    }

    /// Reads its arguments and variables as Traefik would.
    fn settings(&self) -> Settings {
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
        settings
    }

    pub(crate) fn is_traefik(&self) -> bool {
        let last_part = self.image.rsplit('/').next().unwrap_or_default();
        let image_name = last_part.split([':', '@']).next();
        image_name == Some("traefik") || !self.statics().is_empty()
    }

    /// Returns whether it may be a Traefik with an image of its own and a static file.
    pub(crate) fn resembles_traefik(&self) -> bool {
        let has_web_port = self.published.iter().any(PublishedPort::includes_web_port);
        let takes_visitors = has_web_port && !self.has_router();
        self.key == "traefik" || takes_visitors || self.has_static_file() || self.mounts_static_directory()
    }

    /// Returns whether it names a static file, or mounts a file with a name under which Traefik looks for one.
    pub(crate) fn has_static_file(&self) -> bool {
        let is_static = |mount: &Mount| STATIC_FILES.iter().any(|name| mount.target.ends_with(name));
        self.settings().contains_key("configfile") || self.mounts.iter().any(is_static)
    }

    /// Returns whether its image or a mounted directory may have a static file that the Compose file does not show.
    pub(crate) fn may_hide_static_file(&self) -> bool {
        let has_other_directory = self
            .environment
            .iter()
            .any(|entry| entry.starts_with("XDG_CONFIG_HOME="));
        self.has_unlisted_files || has_other_directory || self.mounts_static_directory()
    }

    fn mounts_static_directory(&self) -> bool {
        let is_static = |mount: &Mount| STATIC_DIRECTORIES.iter().any(|path| mount.target == Path::new(path));
        self.mounts.iter().any(is_static)
    }

    /// Returns the static files that it mounts, or names in a mounted directory.
    pub(crate) fn static_files(&self) -> Vec<Mount> {
        let mut paths = default_static_paths();
        paths.retain(|path| self.mounts.iter().any(|mount| mount.target == *path));
        paths.extend(self.settings().get("configfile").map(PathBuf::from));
        paths.iter().flat_map(|path| self.mounts_at(path)).collect()
    }

    /// Returns the places in its mounts where Traefik looks for a static file.
    pub(crate) fn possible_static_files(&self) -> Vec<Mount> {
        let paths = default_static_paths();
        paths.iter().flat_map(|path| self.mounts_at(path)).collect()
    }

    /// Returns where the files at or below a path come from. A part that no mount covers has an unknown source, unless
    /// the image is Traefik's own, which has no configuration.
    pub(crate) fn sources_at(&self, path: &Path) -> Vec<Mount> {
        let target = Path::new("/").join(path);
        let mut sources = self.mounts_at(path);
        let is_covered = sources.iter().any(|mount| mount.target == target);
        let may_have_files = self.has_unlisted_files || !self.has_official_image();
        if may_have_files && !is_covered {
            sources.push(Mount { source: None, target });
        }
        sources
    }

    /// A registry's mirror of the image counts too.
    fn has_official_image(&self) -> bool {
        let (namespace, last_part) = self.image.rsplit_once('/').unwrap_or(("library", &self.image));
        let owner = namespace.rsplit('/').next();
        let name = last_part.split([':', '@']).next();
        name == Some("traefik") && matches!(owner, Some("library" | "traefik" | "docker.io"))
    }

    /// Returns what it mounts at or below a path. The working directory of Traefik's image is the root.
    fn mounts_at(&self, path: &Path) -> Vec<Mount> {
        let path = Path::new("/").join(path);
        let mut parts: Vec<Mount> = Vec::new();
        let mut mounts: Vec<&Mount> = self.mounts.iter().collect();
        // A mount hides what the mount of a parent directory has at its target.
        mounts.sort_by_key(|mount| &mount.target);
        for part in mounts.into_iter().filter_map(|mount| mount.part_at(&path)) {
            parts.retain(|hidden| hidden.target != part.target);
            parts.push(part);
        }
        parts
    }

    /// Returns whether `host_port` leads to `container_port` on every address of the host.
    pub(crate) fn publishes(&self, container_port: u16, host_port: u16) -> bool {
        if self.network_mode == "host" {
            return container_port == host_port;
        }
        self.published
            .iter()
            .any(|port| port.is_on_every_address() && port.host_port(container_port) == Some(host_port))
    }

    /// Returns whether it publishes a port of its container on a single address.
    pub(crate) fn binds(&self, container_port: u16) -> bool {
        self.published
            .iter()
            .any(|port| !port.is_on_every_address() && port.host_port(container_port).is_some())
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
        let host = host.strip_prefix("tasks.").unwrap_or(host);
        self.key == host || self.name == host || self.aliases.iter().any(|alias| alias == host)
    }
}

fn default_static_paths() -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for directory in STATIC_DIRECTORIES.into_iter().chain(["/"]) {
        paths.extend(STATIC_FILES.map(|name| Path::new(directory).join(name)));
    }
    paths
}

/// Returns the items of a list in a Compose file. A missing list has none.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns labels or variables as `KEY=VALUE`, whether the file writes them as a map or as a list.
fn key_value_entries(value: &Value) -> Vec<String> {
    texts(&map_to_list(value.clone()))
}

fn split_entry(entry: &str) -> (&str, &str) {
    let (key, value) = entry.split_once('=').unwrap_or((entry, ""));
    (key.trim(), value.trim())
}

fn file_labels(value: &Value) -> Settings {
    let entries = key_value_entries(value);
    lower_keys(entries.iter().map(|entry| split_entry(entry)))
}

fn lower_keys<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> Settings {
    labels
        .map(|(key, value)| (key.to_lowercase(), value.to_owned()))
        .collect()
}
