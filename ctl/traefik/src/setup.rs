//! Collects the inputs of one conversion, and carries it out.

use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};
use shoal_api::types::ServiceSpec;
use shoal_compose::{Base, texts};
use shoal_values::refusal::Refusal;

use crate::config::{Config, FileKind};
use crate::entry_point::listening_port;
use crate::mounts::Mount;
use crate::obstacle::Obstacle;
use crate::provider::Providers;
use crate::service::Service;
use crate::settings::{list, section};
use crate::{labels, overlap, path_edges, router, sign_in_path};

/// A Traefik and the services behind it.
#[derive(Debug, Default)]
pub struct Setup {
    config: Config,
    /// The kinds of Traefik's own files that were added.
    files: Vec<FileKind>,
    /// The `version` of the converted file. Older Docker clients merge only files of one version.
    version: Option<String>,
}

/// The result of a conversion.
#[derive(Debug)]
pub struct Conversion {
    /// A Compose file that overrides the converted one. Its values are not escaped for the replacement of variables.
    pub document: Value,
    /// Where the meaning differs, and what the user must do.
    pub notes: Vec<String>,
    /// The parts of Traefik's configuration that are unknown, and may have guards that the routes lack.
    pub warnings: Vec<String>,
    /// The stack's own routers. If there are none, the input was probably wrong.
    pub routers: Vec<RouterOutcome>,
    pub sources: Sources,
}

/// Where Traefik's own files come from. The caller must check that it has added them all.
#[derive(Debug)]
pub struct Sources {
    /// The mounted files that Traefik reads: the static one, and that of its file provider.
    pub files: Vec<Mount>,
    /// The places in mounted directories that may have a static file.
    pub possible_files: Vec<Mount>,
    /// What is mounted in the file provider's directory. It is `None` if Traefik reads no directory.
    pub directory: Option<Vec<Mount>>,
    /// The file provider's file or directory, if nothing is known to be mounted there.
    pub unmounted_paths: Vec<PathBuf>,
}

/// What became of one router.
#[derive(Debug)]
pub struct RouterOutcome {
    pub name: String,
    /// `None` if it was converted.
    pub obstacle: Option<Obstacle>,
}

impl Setup {
    /// Adds a swarm's services. Those of `stack` are converted or, with `None`, those outside stacks.
    pub fn add_running_services<'a>(&mut self, specs: impl Iterator<Item = &'a ServiceSpec>, stack: Option<&str>) {
        self.config
            .services
            .extend(specs.map(|spec| Service::from_spec(spec, stack)));
    }

    /// Adds the Compose file whose services are converted.
    pub fn add_converted_file(&mut self, document: &Value, base: Base<'_>) {
        for mut service in services_of(document, base) {
            service.is_own = true;
            self.config.services.push(service);
        }
        self.version = texts(&document["version"]).pop();
    }

    /// Adds a Compose file that runs Traefik, or other services behind it.
    pub fn add_other_file(&mut self, document: &Value, base: Base<'_>) {
        self.config.services.extend(services_of(document, base));
    }

    /// Adds Traefik's static or dynamic configuration.
    pub fn add_traefik_file(&mut self, path: &Path, document: &Value) {
        self.files.extend(self.config.add_file(path, document));
    }

    /// Converts the routers. `entry_points` are those that the user has named, as `NAME=PORT`.
    ///
    /// # Errors
    /// Fails unless the entry points are known, because their middlewares guard every router.
    pub fn convert(mut self, entry_points: &[String]) -> Result<Conversion, Refusal> {
        let mut warnings = self.warnings_on_ignored_arguments();
        let mut notes = self.config.read_services();
        if entry_points.is_empty() && !self.has_whole_static_configuration() {
            return Err(Refusal::new(
                "Traefik's entry points are unknown, and their middlewares may guard every router",
                "add --traefik FILE with its static configuration or its Compose file; if they have no middlewares, \
                 name them instead, as in --entrypoint web=80 --entrypoint websecure=443",
            ));
        }
        for entry in entry_points {
            self.add_entry_point(entry)?;
        }
        notes.extend(self.notes_on_traefik());
        warnings.extend(self.warnings_on_bound_ports());
        warnings.extend(self.warnings_on_static_directory());
        warnings.extend(self.warnings_on_env_files());
        warnings.extend(self.warnings_on_overrides());
        warnings.extend(self.warnings_on_ports());
        warnings.extend(self.warnings_on_providers());
        let sources = self.sources();
        let mut routers = router::routers(&self.config);
        sign_in_path::hand_over(&mut routers);
        router::set_min_tls(&mut routers);
        overlap::resolve(&mut routers);
        path_edges::close(&mut routers);
        notes.extend(overlap::sign_in_notes(&routers));
        warnings.sort();
        warnings.dedup();

        let mut document = json!({});
        if let Some(version) = self.version {
            document["version"] = version.into();
        }
        labels::add_to(&mut document, &routers);
        if routers.iter().any(|router| router.is_reported) {
            notes.extend(overlap::routes(&routers).flat_map(|(_, route)| route.notes.clone()));
            notes.sort();
            notes.dedup();
        }
        let reported = routers.into_iter().filter(|router| router.is_reported);
        let routers = reported
            .map(|router| RouterOutcome {
                name: router.name,
                obstacle: router.outcome.err(),
            })
            .collect();
        Ok(Conversion {
            document,
            notes,
            warnings,
            routers,
            sources,
        })
    }

    fn sources(&self) -> Sources {
        let sources_at = |key: &str| {
            let mut mounts = Vec::new();
            for path in list(self.config.statics.get(key)) {
                let services = self.config.traefik_services();
                mounts.extend(services.flat_map(|service| service.sources_at(Path::new(&path))));
            }
            mounts
        };
        let mut files = sources_at("providers.file.filename");
        files.extend(self.config.traefik_services().flat_map(Service::static_files));
        let reads_directory = self.config.has_static_key("providers.file.directory");
        let mut unmounted_paths = Vec::new();
        for key in ["providers.file.filename", "providers.file.directory"] {
            if sources_at(key).is_empty() {
                unmounted_paths.extend(list(self.config.statics.get(key)).into_iter().map(PathBuf::from));
            }
        }
        Sources {
            files,
            unmounted_paths,
            possible_files: self
                .config
                .traefik_services()
                .flat_map(Service::possible_static_files)
                .collect(),
            directory: reads_directory.then(|| sources_at("providers.file.directory")),
        }
    }

    /// Returns whether some entry point is known, and no static file of Traefik's is missing.
    fn has_whole_static_configuration(&self) -> bool {
        let reads_file = self.config.traefik_services().any(Service::has_static_file);
        let lacks_file = reads_file && !self.files.contains(&FileKind::Static);
        self.config.has_static_key(".address") && !lacks_file
    }

    fn notes_on_traefik(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for service in self.config.traefik_services() {
            notes.push(format!(
                "Routes need ports 80 and 443: remove service {} when you deploy them.",
                service.name
            ));
        }
        if self.are_ports_unknown() {
            notes.push("Traefik is assumed to publish ports 80 and 443 as they are, on every address.".to_owned());
        }
        if self.config.has_static_key("providers.file.directory") {
            notes
                .push("Any file in Traefik's directory may guard these hosts: add them all with --traefik.".to_owned());
        }
        if self.config.has_static_key(".trustedips") {
            notes
                .push("Traefik trusts load balancers: name them with `shoal swarm update --proxy-trusted`.".to_owned());
        }
        notes
    }

    /// The user has asked for the routes of these entry points, which are more open than Traefik was.
    fn warnings_on_bound_ports(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for name in self.config.declared_ports.keys() {
            if let Some(address) = self.config.statics.get(&format!("entrypoints.{name}.address"))
                && let Some(port) = listening_port(address)
                && self.config.traefik_services().any(|service| service.binds(port))
            {
                warnings.push(format!(
                    "entry point {name} is published on one address, but routes answer on every address: restrict \
                     them with shoal.route.allow."
                ));
            }
        }
        warnings
    }

    fn are_ports_unknown(&self) -> bool {
        self.config.declared_ports.is_empty() && self.config.traefik_services().next().is_none()
    }

    /// Traefik ignores its arguments if it finds a static file, and only its container shows whether it does. The two
    /// are merged so that no guard is lost. Call this before that.
    fn warnings_on_ignored_arguments(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.files.contains(&FileKind::Static) {
            return warnings;
        }
        for service in self.config.traefik_services() {
            let is_new = |key: &String| key.starts_with("entrypoints.") && !self.config.statics.contains_key(key);
            if service.statics().keys().any(is_new) {
                warnings.push(format!(
                    "service {} and the static file both configure entry points, but Traefik reads only one of them: \
                     remove the other.",
                    service.name
                ));
            }
        }
        warnings
    }

    /// A user who names the entry points has declared that no unknown file gives them middlewares.
    fn warnings_on_static_directory(&self) -> Option<String> {
        if self.files.contains(&FileKind::Static) || !self.config.declared_ports.is_empty() {
            return None;
        }
        let mut services = self.config.traefik_services();
        let service = services.find(|service| service.may_hide_static_file())?;
        Some(format!(
            "in the image or the mounts of service {}, a file traefik.yml would replace its arguments: add that file \
             with --traefik, or if there is none, name the entry points with --entrypoint.",
            service.name
        ))
    }

    fn warnings_on_env_files(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for service in self.config.traefik_services() {
            for path in &service.unread_env_files {
                warnings.push(format!(
                    "service {} may get settings from {path}, which cannot be read: copy that file here.",
                    service.name
                ));
            }
        }
        warnings
    }

    fn warnings_on_overrides(&self) -> Vec<String> {
        let services = &self.config.services;
        let mut warnings = Vec::new();
        for other in services.iter().filter(|service| !service.is_own) {
            if services.iter().any(|own| own.is_own && other.may_override(own)) {
                warnings.push(format!(
                    "a file of --traefik has labels for service {}, which were not merged: if it overrides the \
                     converted file, name it after that file, without --traefik; otherwise give it its own `name:`.",
                    other.key
                ));
            }
        }
        warnings
    }

    fn warnings_on_ports(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let entry_points = section(&self.config.statics, "entrypoints.");
        for (key, address) in &entry_points {
            let Some(name) = key.strip_suffix(".address") else {
                continue;
            };
            let port = listening_port(address);
            if self.are_ports_unknown() && !matches!(port, None | Some(80 | 443)) {
                warnings.push(format!(
                    "the host's port 80 or 443 may lead to entry point {name}, and the converted ones may be private: \
                     add Traefik's Compose file with --traefik, or name the public ones with --entrypoint."
                ));
            }
        }
        warnings
    }

    fn warnings_on_providers(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.config.has_static_key("providers.file") && !self.files.contains(&FileKind::Dynamic) {
            warnings.push(
                "Traefik's dynamic file may guard these hosts: add it, or its directory, with --traefik.".to_owned(),
            );
        }
        if let Some(name) = Providers::of(&self.config.statics).unreadable() {
            warnings.push(format!(
                "Traefik's provider {name} may guard these hosts: check its routers and TLS options yourself."
            ));
        }
        warnings
    }

    fn add_entry_point(&mut self, entry: &str) -> Result<(), Refusal> {
        let (name, port) = match entry.split_once('=') {
            Some((name, "80")) => (name.to_lowercase(), 80),
            Some((name, "443")) => (name.to_lowercase(), 443),
            _ => {
                return Err(Refusal::new(
                    format!("invalid entry point {entry:?}"),
                    "write NAME=80 or NAME=443",
                ));
            }
        };
        let address = self.config.statics.entry(format!("entrypoints.{name}.address"));
        address.or_insert_with(|| format!(":{port}"));
        self.config.declared_ports.insert(name, port);
        Ok(())
    }
}

fn services_of(document: &Value, base: Base<'_>) -> Vec<Service> {
    let keys = document["services"].as_object().into_iter().flat_map(Map::keys);
    keys.map(|key| Service::from_file(document, key, base)).collect()
}
