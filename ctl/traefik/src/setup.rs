//! Collects the inputs of one conversion, and carries it out.

use serde_json::{Value, json};
use shoal_api::types::ServiceSpec;
use shoal_compose::texts;
use shoal_values::refusal::Refusal;

use crate::config::{Config, FileKind};
use crate::obstacle::Obstacle;
use crate::service::Service;
use crate::{labels, overlap, router};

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
    /// The stack's own routers. If there are none, the input was probably wrong.
    pub routers: Vec<RouterOutcome>,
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
    pub fn add_converted_file(&mut self, document: &Value) {
        for mut service in services_of(document) {
            service.is_own = true;
            self.config.services.push(service);
        }
        self.version = texts(&document["version"]).pop();
    }

    /// Adds a Compose file that runs Traefik, or other services behind it.
    pub fn add_other_file(&mut self, document: &Value) {
        self.config.services.extend(services_of(document));
    }

    /// Adds Traefik's static or dynamic configuration.
    pub fn add_traefik_file(&mut self, document: &Value) {
        self.files.push(self.config.add_file(document));
    }

    /// Converts the routers. `entry_points` are those that the user has named, as `NAME=PORT`.
    ///
    /// # Errors
    /// Fails unless the entry points are known, because their middlewares guard every router.
    pub fn convert(mut self, entry_points: &[String]) -> Result<Conversion, Refusal> {
        let mut notes = self.config.read_services();
        if entry_points.is_empty() && !self.has_whole_static_configuration() {
            return Err(Refusal::new(
                "Traefik's entry points are unknown, and their middlewares may guard every router",
                "add --traefik FILE with its static configuration or its Compose file; if they have no middlewares, \
                 name them instead, as in --entrypoint web=80 --entrypoint websecure=443",
            ));
        }
        notes.extend(self.notes_on_traefik());
        for entry in entry_points {
            self.add_entry_point(entry)?;
        }
        let mut routers = router::routers(&self.config);
        notes.extend(overlap::resolve(&mut routers));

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
            routers,
        })
    }

    fn traefik_services(&self) -> impl Iterator<Item = &Service> {
        self.config.services.iter().filter(|service| service.is_traefik())
    }

    /// Returns whether some entry point is known, and no static file of Traefik's is missing.
    fn has_whole_static_configuration(&self) -> bool {
        let reads_file =
            self.config.has_static_key("configfile") || self.traefik_services().any(Service::mounts_static_file);
        let lacks_file = reads_file && !self.files.contains(&FileKind::Static);
        self.config.has_static_key(".address") && !lacks_file
    }

    fn notes_on_traefik(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for service in self.traefik_services() {
            notes.push(format!(
                "Routes need ports 80 and 443: remove service {} when you deploy them.",
                service.name
            ));
            if service.has_bound_port() {
                notes.push(format!(
                    "WARNING: service {} publishes its port on one address, but routes answer on every address: \
                     restrict them with shoal.route.allow.",
                    service.name
                ));
            }
        }
        if self.config.has_static_key("providers.file") && !self.files.contains(&FileKind::Dynamic) {
            notes.push("WARNING: Traefik's dynamic file may guard these hosts: add it with --traefik.".to_owned());
        }
        if self.config.has_static_key(".trustedips") {
            notes
                .push("Traefik trusts load balancers: name them with `shoal swarm update --proxy-trusted`.".to_owned());
        }
        notes
    }

    fn add_entry_point(&mut self, entry: &str) -> Result<(), Refusal> {
        let Some((name, port @ ("80" | "443"))) = entry.split_once('=') else {
            return Err(Refusal::new(
                format!("invalid entry point {entry:?}"),
                "write NAME=80 or NAME=443",
            ));
        };
        self.config.statics.insert(
            format!("entrypoints.{}.address", name.to_lowercase()),
            format!(":{port}"),
        );
        Ok(())
    }
}

fn services_of(document: &Value) -> impl Iterator<Item = Service> {
    document["services"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, service)| Service::from_file(key, service))
}
