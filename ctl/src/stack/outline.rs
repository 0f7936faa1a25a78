//! Answers questions about the services and volumes in a project's files, for the commands that release nothing.
//!
//! An *outline* is the merged files, not converted to specs. These commands therefore work without most variables, and
//! without the other files that a release would read. Services go by their full names here, such as `shop_web`.

use serde_json::Value;
use shoal_compose::{service_name, texts};
use shoal_plan::Names;
use shoal_plan::down::{DeclaredVolume, Files};

/// The keys of a service that decide whether a command is for it.
pub(super) const SELECTING_KEYS: [&str; 8] = [
    "profiles",
    "depends_on",
    "links",
    "network_mode",
    "ipc",
    "pid",
    "volumes_from",
    "attach",
];

/// A project's merged files.
pub(super) struct Outline {
    pub(super) stack: String,
    pub(super) document: Value,
    /// The active profiles.
    pub(super) profiles: Vec<String>,
}

/// A service that must start before another.
pub(super) struct Need {
    pub(super) name: String,
    /// Restarting this service also restarts the one that needs it.
    pub(super) passes_restart: bool,
}

impl Outline {
    /// Returns each service's full name and definition.
    fn entries(&self) -> impl Iterator<Item = (String, &Value)> {
        let services = self.document["services"].as_object().into_iter().flatten();
        services.map(|(key, service)| (service_name(&self.stack, key), service))
    }

    /// Returns a service's definition, or null.
    pub(super) fn service(&self, name: &str) -> &Value {
        self.entries()
            .find(|(known, _)| known == name)
            .map_or(&Value::Null, |(_, service)| service)
    }

    /// Returns the services of all profiles.
    pub(super) fn names(&self) -> Names {
        self.entries().map(|(name, _)| name).collect()
    }

    /// Returns the services of the active profiles.
    pub(super) fn active(&self) -> Names {
        let is_active = |service: &Value| {
            let profiles = texts(&service["profiles"]);
            profiles.is_empty()
                || self
                    .profiles
                    .iter()
                    .any(|active| active == "*" || profiles.contains(active))
        };
        self.entries()
            .filter(|(_, service)| is_active(service))
            .map(|(name, _)| name)
            .collect()
    }

    /// Returns false if the service has `attach: false`. `logs` and a foreground `up` then show its output only on
    /// request.
    pub(super) fn is_attached(&self, name: &str) -> bool {
        !texts(&self.service(name)["attach"]).iter().any(|word| is_false(word))
    }

    /// Returns a service's dependencies, including those that Compose derives from other keys.
    pub(super) fn needs(&self, name: &str) -> Vec<Need> {
        let service = self.service(name);
        let mut needs = Vec::new();
        // As in Compose, links and shared namespaces always pass on a restart, and `depends_on` only if it says so.
        match &service["depends_on"] {
            Value::Object(entries) => {
                for (key, options) in entries {
                    needs.push(Need {
                        name: self.referenced_service(key),
                        passes_restart: is_true(&options["restart"]),
                    });
                }
            }
            list => {
                for key in texts(list) {
                    needs.push(Need {
                        name: self.referenced_service(&key),
                        passes_restart: false,
                    });
                }
            }
        }
        for link in texts(&service["links"]) {
            needs.push(Need {
                name: self.referenced_service(&link),
                passes_restart: true,
            });
        }
        for namespace in ["network_mode", "ipc", "pid"] {
            for mode in texts(&service[namespace]) {
                if let Some(key) = mode.strip_prefix("service:") {
                    needs.push(Need {
                        name: self.referenced_service(key),
                        passes_restart: true,
                    });
                }
            }
        }
        for source in texts(&service["volumes_from"]) {
            needs.push(Need {
                name: self.referenced_service(&source),
                passes_restart: false,
            });
        }
        // A reference may name something other than a service, such as a container.
        needs.retain(|need| !self.service(&need.name).is_null());
        needs
    }

    /// Returns the full name of the service in a reference such as `db`, `db:alias` or `db:ro`.
    fn referenced_service(&self, reference: &str) -> String {
        let key = reference.split(':').next().unwrap_or(reference);
        service_name(&self.stack, key)
    }

    /// Returns the services that a command acts on: the named ones with their dependencies, or those of the active
    /// profiles if none is named. A dependency is left out if none of its profiles is enabled.
    pub(super) fn selected(&self, named: &Names) -> Names {
        if named.is_empty() {
            return self.active();
        }
        let enabled = self.enabled_by(named);
        let mut selected = named.clone();
        let mut unvisited: Vec<String> = named.iter().cloned().collect();
        while let Some(name) = unvisited.pop() {
            for need in self.needs(&name) {
                if enabled.contains(&need.name) && !selected.contains(&need.name) {
                    selected.insert(need.name.clone());
                    unvisited.push(need.name);
                }
            }
        }
        selected
    }

    /// Returns the services of the active profiles, and those of the profiles that the `named` services are in.
    fn enabled_by(&self, named: &Names) -> Names {
        let named_profiles: Vec<String> = named
            .iter()
            .flat_map(|name| texts(&self.service(name)["profiles"]))
            .collect();
        let mut enabled = self.active();
        for (name, service) in self.entries() {
            let profiles = texts(&service["profiles"]);
            if profiles.iter().any(|profile| named_profiles.contains(profile)) {
                enabled.insert(name);
            }
        }
        enabled
    }

    /// Returns what `down` must know of the files: their services, the selected ones, and the declared volumes.
    pub(super) fn files(&self, named: &Names) -> Files {
        let selected = self.selected(named);
        let mounts = selected
            .iter()
            .flat_map(|name| self.service(name)["volumes"].as_array())
            .flatten();
        let mounted: Vec<&str> = mounts.filter_map(source).collect();
        let mut volumes = Vec::new();
        for (key, declaration) in self.document["volumes"].as_object().into_iter().flatten() {
            let external = &declaration["external"];
            let is_external = is_true(external);
            // The legacy `external.name` takes precedence over `name`.
            let mut given = texts(&external["name"]).into_iter().chain(texts(&declaration["name"]));
            let default = if is_external {
                key.clone()
            } else {
                format!("{}_{key}", self.stack)
            };
            let name = given.find(|name| !name.is_empty()).unwrap_or(default);
            volumes.push(DeclaredVolume {
                name,
                is_external,
                is_selected: mounted.contains(&key.as_str()),
            });
        }
        Files {
            services: self.names(),
            selected,
            volumes,
        }
    }
}

/// Returns the source of an entry of a service's `volumes`, in either syntax.
fn source(mount: &Value) -> Option<&str> {
    match mount {
        Value::String(text) => text.split_once(':').map(|(source, _target)| source),
        other => other["source"].as_str(),
    }
}

/// Returns whether a value is given and is not a word for false.
fn is_true(value: &Value) -> bool {
    !texts(value).iter().all(|word| is_false(word))
}

fn is_false(word: &str) -> bool {
    matches!(word.to_lowercase().as_str(), "false" | "no" | "n" | "off")
}
