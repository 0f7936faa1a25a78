//! Collects Traefik's static configuration and its named objects, from the services and from its own files.
//!
//! The *static* configuration has the entry points and providers, and comes from Traefik's arguments, variables or
//! file. The *dynamic* configuration has the named objects, and comes from the services' labels or from other files.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use crate::obstacle::Obstacle;
use crate::provider::Providers;
use crate::service::Service;
use crate::settings::{Settings, add, flatten, is_true, section, text};

/// A router, middleware, service or other named object of Traefik's.
#[derive(Clone, Debug, Default)]
pub(crate) struct Definition {
    pub(crate) settings: Settings,
    /// The index in [`Config::services`] of the service whose labels define it, or `None` if one of Traefik's files
    /// does.
    pub(crate) owner: Option<usize>,
}

/// Identifies a definition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DefinitionId {
    /// Such as `http.routers`.
    pub(crate) kind: String,
    /// In lower case. The names from files end in `@file`.
    pub(crate) name: String,
}

/// Which of Traefik's two configurations a file has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Static,
    Dynamic,
}

/// How a service's labels ask Traefik to route to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Routing {
    DeclaredRouters,
    /// They have a `frontend.rule`, in the syntax of Traefik 1.
    Version1,
    /// They rely on the router that Traefik creates for a service that declares none.
    DefaultRouter,
    /// They are not meant to route requests to this service. They may define middlewares for others.
    Unrouted,
}

impl Routing {
    /// `labels` have their keys without the prefix `traefik.`.
    fn of(labels: &Settings) -> Self {
        let has_key_with = |part: &str| labels.keys().any(|key| key.contains(part));
        let wants_router = has_key_with("enable") || has_key_with("http.services.");
        if has_key_with(".routers.") {
            Self::DeclaredRouters
        } else if has_key_with("frontend.rule") {
            Self::Version1
        } else if wants_router && !has_key_with(".middlewares.") {
            Self::DefaultRouter
        } else {
            Self::Unrouted
        }
    }
}

/// All that is known of one Traefik and the services behind it.
#[derive(Debug, Default)]
pub(crate) struct Config {
    pub(crate) services: Vec<Service>,
    /// Traefik's static configuration.
    pub(crate) statics: Settings,
    /// The public ports that the user has given with `--entrypoint`, by the entry point's name in lower case.
    pub(crate) declared_ports: BTreeMap<String, u16>,
    pub(crate) definitions: BTreeMap<DefinitionId, Definition>,
}

impl Config {
    /// Adds one of Traefik's own files. It has both configurations if it names itself as the file provider.
    pub(crate) fn add_file(&mut self, path: &Path, document: &Value) -> Vec<FileKind> {
        let mut settings = Settings::new();
        flatten("", document, &mut settings);
        if !settings
            .keys()
            .any(|key| key.starts_with("entrypoints.") || key.starts_with("providers."))
        {
            // Any other YAML file must not pass for the dynamic one.
            let is_dynamic = document.is_null() || settings.keys().any(|key| is_dynamic_key(key));
            self.define(settings, None);
            return Vec::from_iter(is_dynamic.then_some(FileKind::Dynamic));
        }
        let mut dynamic = Settings::new();
        for (key, value) in settings {
            if is_dynamic_key(&key) {
                dynamic.insert(key, value);
            } else {
                add(&mut self.statics, key, &value);
            }
        }
        let mut kinds = vec![FileKind::Static];
        if !dynamic.is_empty() && self.provider_reads_static_file(path) {
            kinds.push(FileKind::Dynamic);
        }
        self.define(dynamic, None);
        kinds
    }

    /// Otherwise, Traefik ignores the dynamic sections of its static file. In the container, that file is usually
    /// `/etc/traefik/traefik.yml`.
    fn provider_reads_static_file(&self, path: &Path) -> bool {
        let file = Path::new(text(&self.statics, "providers.file.filename"));
        let directory = Path::new(text(&self.statics, "providers.file.directory"));
        let is_usual_file = file.file_stem().is_some_and(|stem| stem == "traefik");
        if is_usual_file {
            let is_static_directory = |parent: &Path| ["", ".", "/", "/etc/traefik"].map(Path::new).contains(&parent);
            return file.parent().is_some_and(is_static_directory);
        }
        file.file_name() == path.file_name() || directory == Path::new("/etc/traefik")
    }

    pub(crate) fn traefik_services(&self) -> impl Iterator<Item = &Service> {
        let is_certain = self.services.iter().any(Service::is_traefik);
        let is_traefik = move |service: &&Service| service.is_traefik() || (!is_certain && service.resembles_traefik());
        self.services.iter().filter(is_traefik)
    }

    /// Returns whether a key of the static configuration contains this text.
    pub(crate) fn has_static_key(&self, part: &str) -> bool {
        self.statics.keys().any(|key| key.contains(part))
    }

    /// Reads the services' static configuration, and then the labels of those that Traefik serves. Returns notes for the
    /// user.
    pub(crate) fn read_services(&mut self) -> Vec<String> {
        for (key, value) in self.services.iter().flat_map(Service::statics) {
            add(&mut self.statics, key, &value);
        }
        let is_exposed_by_default = self.is_exposed_by_default();
        let constraints = self.provider_values("constraints");
        let providers = Providers::of(&self.statics);
        let mut notes = Vec::new();
        for index in 0..self.services.len() {
            let service = &self.services[index];
            let labels = service.labels(&providers);
            if service.is_own && service.has_unread_labels(&labels) {
                notes.push(format!(
                    "Skipping the labels of service {} that Traefik's providers do not read.",
                    service.key
                ));
            }
            let is_enabled = match labels.get("traefik.enable") {
                Some(value) => is_true(value),
                None => is_exposed_by_default,
            };
            let mut settings = section(&labels, "traefik.");
            let routing = Routing::of(&settings);
            // The labels of Traefik 1, and the default router that Traefik creates by itself, cannot be converted. Each
            // gets a placeholder router with an empty rule, which `router` reports as left out.
            if routing == Routing::Version1 {
                settings.insert(format!("v1.routers.{}.rule", service.key), String::new());
            } else if !is_enabled {
                if service.is_own && routing == Routing::DeclaredRouters {
                    notes.push(format!(
                        "Skipping service {}, which lacks traefik.enable=true.",
                        service.key
                    ));
                }
                continue;
            } else if routing == Routing::DefaultRouter {
                settings.insert(format!("http.routers.{}.rule", service.key), String::new());
            }
            if !constraints.iter().all(|constraint| meets(&labels, constraint)) {
                mark_unmet_constraints(&mut settings, &constraints);
            }
            self.define(settings, Some(index));
        }
        notes
    }

    /// Returns whether Traefik serves a service that lacks the label `traefik.enable`.
    fn is_exposed_by_default(&self) -> bool {
        let has_provider = self.statics.keys().any(|key| key.starts_with("providers."));
        if !has_provider {
            return false;
        }
        // Traefik's default is true, so no value at all counts too.
        let values = self.provider_values("exposedbydefault");
        values.iter().all(|value| is_true(value))
    }

    /// Returns the values that the providers for Docker and Swarm have for a setting.
    fn provider_values(&self, key: &str) -> Vec<String> {
        let keys = ["docker", "swarm"].map(|provider| format!("providers.{provider}.{key}"));
        keys.iter().filter_map(|key| self.statics.get(key)).cloned().collect()
    }

    /// Groups settings such as `http.routers.NAME.rule` by their object, and adds the objects. An object that
    /// clashes with an earlier definition is marked with [`CONFLICT`], so that [`Self::find`] fails for it.
    fn define(&mut self, settings: Settings, owner: Option<usize>) {
        let mut objects: BTreeMap<DefinitionId, Settings> = BTreeMap::new();
        for (key, value) in settings {
            let parts: Vec<&str> = key.split('.').collect();
            if let [protocol, kind, name, rest @ ..] = parts.as_slice() {
                let id = DefinitionId {
                    kind: format!("{protocol}.{kind}"),
                    name: qualified(name, owner),
                };
                objects.entry(id).or_default().insert(rest.join("."), value);
            }
        }
        for (id, settings) in objects {
            // Several services may repeat one middleware.
            let may_be_repeated = id.kind == "http.middlewares";
            let known = self.definitions.entry(id).or_insert(Definition {
                settings: settings.clone(),
                owner,
            });
            let has_two_owners = known.owner != owner && !may_be_repeated;
            if known.settings != settings || has_two_owners {
                known.settings.insert(CONFLICT.to_owned(), String::new());
            }
        }
    }

    /// Looks up an object by a name that another definition uses. `owner` is that definition's [`Definition::owner`],
    /// which decides whether a name without a provider means an object from labels or from a file.
    pub(crate) fn find(&self, kind: &str, name: &str, owner: Option<usize>) -> Result<Definition, Obstacle> {
        if let Some((_, provider)) = name.split_once('@')
            && !Providers::of(&self.statics).may_include(provider)
        {
            return Err(Obstacle(format!(
                "Traefik cannot find {name}, because it lacks the provider {provider}"
            )));
        }
        let id = DefinitionId {
            kind: kind.to_owned(),
            name: qualified(name, owner),
        };
        match self.definitions.get(&id) {
            Some(found) if found.settings.contains_key(CONFLICT) => {
                Err(Obstacle(format!("{name} is defined more than once")))
            }
            Some(found) => Ok(found.clone()),
            None => Err(Obstacle(format!(
                "{name} is not among the {kind}: add the file that defines it with --traefik"
            ))),
        }
    }

    /// Returns whether the converted stack has a service with this key.
    pub(crate) fn has_own_service(&self, key: &str) -> bool {
        self.services.iter().any(|service| service.is_own && service.key == key)
    }

    /// Returns whether a service outside the converted stack has this host name.
    pub(crate) fn has_other_service(&self, host: &str) -> bool {
        self.services
            .iter()
            .any(|service| !service.is_own && service.is_named(host))
    }

    /// Returns the service that Traefik reaches at a host name. If several have that name, it returns the one in the
    /// converted stack, or `None` if that leaves no single service.
    pub(crate) fn service_named(&self, host: &str) -> Option<&Service> {
        let mut found: Vec<&Service> = self.services.iter().filter(|service| service.is_named(host)).collect();
        if found.len() > 1 {
            found.retain(|service| service.is_own);
        }
        if let [service] = found[..] { Some(service) } else { None }
    }
}

fn is_dynamic_key(key: &str) -> bool {
    matches!(key.split('.').next(), Some("http" | "tcp" | "udp" | "tls"))
}

/// The key of a setting that marks a definition as contradicted by another one. It cannot collide with a real key,
/// because those are in lower case.
const CONFLICT: &str = "CONFLICT";

/// Returns whether labels are known to meet a provider's constraint. Only a single `Label(KEY, VALUE)` is understood.
fn meets(labels: &Settings, constraint: &str) -> bool {
    let constraint = constraint.replace([' ', '`', '"'], "");
    labels
        .iter()
        .any(|(key, value)| constraint == format!("Label({key},{value})"))
}

/// Adds the setting `rule.constraints` to each router, which keeps it from being converted.
fn mark_unmet_constraints(settings: &mut Settings, constraints: &[String]) {
    let rules: Vec<String> = settings.keys().filter(|key| key.ends_with(".rule")).cloned().collect();
    for rule in rules {
        settings.insert(format!("{rule}.constraints"), constraints.join(" "));
    }
}

/// Normalizes a name with its provider: an object from labels has no suffix, and one from a file has `@file`. A name
/// without a provider has that of the definition in which it appears. Dots become spaces, as in [`flatten`].
fn qualified(name: &str, owner: Option<usize>) -> String {
    let name = name.to_lowercase().replace('.', " ");
    match name.split_once('@') {
        Some((name, "docker" | "swarm")) => name.to_owned(),
        None if owner.is_none() => name + "@file",
        _ => name,
    }
}
