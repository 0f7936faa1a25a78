//! Parses stack files as `docker stack deploy` does, and the keys that the Compose specification adds.
//!
//! A stack is converted to API specs. This crate does no I/O: it reads only the text that it is given. Unknown
//! keys are rejected, so that a typo does not silently select a default.
//!
//! [`yaml`] parses a file, [`variables`] interpolates `${NAME}`, and [`merge`] combines several files. [`shape`] checks
//! the result against the [`schema`]. It is then decoded into the types of [`file`](mod@file) and [`container_file`],
//! which [`service`], [`container`] and [`mounts`] convert to specs.
//! [`paths`] makes relative paths absolute. For `shoal up`, [`meaning`] and [`one_host`] first rewrite the document.

mod binds;
mod build;
mod container;
mod container_file;
mod dotenv;
mod error;
mod file;
mod hooks;
mod limits;
mod meaning;
mod merge;
mod mounts;
mod one_host;
mod order;
mod paths;
mod project;
mod schema;
mod scope;
mod security;
mod service;
mod shape;
mod shorthands;
mod variables;
mod words;
mod yaml;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use shoal_api::types::{
    DecodeError, Ipam, IpamConfig, NetworkCreateRequest, OneOffSpec, SecretSpec, ServiceSpec, decode_exact,
};

pub use binds::{DeclaredBind, add_mounts, declared_binds};
pub use build::{Build, built_images, default_image_name};
use container_file::ContainerFile;
pub use dotenv::parse_dotenv;
pub use error::{StackError, VariableError, YamlError};
use file::{NetworkFile, ServiceFile};
pub use limits::STACK_DEPTH_MAX;
pub use merge::{cut, map_to_list, merge_projects, replaced_keys};
pub use paths::{Base, is_url, make_absolute};
pub use project::{include, select_profiles, services, take, texts};
pub use scope::{Dialect, IMAGE_LABEL, STACK_LABEL, StackContext, service_name};
use scope::{Named, Scope};
pub use security::seccomp_file;
pub use variables::{Expansion, Lookup, expand, variable_name};
pub use yaml::{TagPath, apply_tags, ignored_tag, with_line};

/// The objects of a stack, with the names that they have in the swarm.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stack {
    pub name: String,
    pub directory: PathBuf,
    pub dialect: Dialect,
    /// The stack's own networks that its services use.
    pub networks: Vec<NetworkCreateRequest>,
    /// The external networks that its services use.
    pub external_networks: Vec<String>,
    pub secrets: Vec<StackSecretOrConfig>,
    pub configs: Vec<StackSecretOrConfig>,
    /// In the file's order.
    pub services: Vec<StackService>,
    /// Keys and options that were present but have no effect in a swarm.
    pub ignored: BTreeSet<String>,
    pub warnings: Vec<String>,
    /// The services of inactive profiles, which a deploy neither changes nor prunes.
    pub inactive_services: Vec<String>,
    /// The images that services of any profile build, even if the command builds nothing.
    pub built_images: BTreeSet<String>,
    /// The services that set the failure action `pause`, which a spec cannot tell from the default.
    pub fail_fast: Vec<String>,
    /// In a project: the bind mounts of all services, also of those in `inactive_services`.
    pub binds: Vec<DeclaredBind>,
    /// The caller's environment, and the variables of `--env-file`.
    pub variables: BTreeMap<String, String>,
}

impl Stack {
    /// Returns each use of a variable by its name alone, whose value is copied later. It may return other text too.
    pub fn named_variables(&self) -> Vec<&String> {
        let mut names = Vec::new();
        let mut sources: Vec<_> = self
            .secrets
            .iter()
            .chain(&self.configs)
            .map(|item| &item.source)
            .collect();
        for service in &self.services {
            names.extend(
                service
                    .spec
                    .task_template
                    .container_spec
                    .iter()
                    .flat_map(|container| &container.env),
            );
            names.extend(service.pre_start.iter().flat_map(|step| &step.env));
            if let Some(build) = &service.build {
                names.extend(&build.args);
                sources.extend(build.secrets.iter().map(|(_, source)| source));
            }
        }
        for source in sources {
            if let DataSource::Variable(name) = source {
                names.push(name);
            }
        }
        names
    }
}

/// A secret or config. Configs use the same spec type, without a driver.
#[derive(Clone, Debug, PartialEq)]
pub struct StackSecretOrConfig {
    /// The spec, without the data.
    pub spec: SecretSpec,
    pub source: DataSource,
}

/// Where the data of a secret or config comes from.
#[derive(Clone, Debug, PartialEq)]
pub enum DataSource {
    File(PathBuf),
    Content(String),
    Variable(String),
    Driver,
}

/// A service whose secret and config references have names but no IDs yet.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StackService {
    /// Its name in the file.
    pub key: String,
    pub spec: ServiceSpec,
    /// Environment files, whose variables come before those in the spec.
    pub env_files: Vec<EnvFile>,
    pub pre_start: Vec<OneOffSpec>,
    pub build: Option<Build>,
    /// It is a job only because another service waits for it to complete.
    pub is_implied_job: bool,
    /// The full names of the dependencies that have `required: false`.
    pub optional_dependencies: BTreeSet<String>,
    /// The full names of the dependencies that have `restart: true`.
    pub restarts_with: BTreeSet<String>,
    pub pull: Pull,
    /// It belongs to a project, and has neither `restart` nor `deploy`.
    pub lacks_restart: bool,
    /// The file sets the order of updates.
    pub has_order: bool,
    pub has_rollback_order: bool,
}

/// When to ask a registry for an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pull {
    /// The file has no `pull_policy`. A registry is asked, unless the project builds the image.
    #[default]
    Unset,
    Always,
    /// As without a policy, but `up` builds the image in any case.
    Build,
    Missing,
    Never,
    /// Its name is that of an earlier build, so no registry has it.
    Built,
}

#[derive(Clone, Debug, PartialEq)]
pub struct EnvFile {
    pub path: PathBuf,
    pub is_required: bool,
    /// Whether values are literal, as for `docker stack deploy`. Otherwise, the file has the syntax of `.env`.
    pub is_raw: bool,
}

/// Parses a YAML document, without interpolation or validation.
pub fn parse(text: &str) -> Result<Value, StackError> {
    Ok(yaml::parse(text)?)
}

/// Checks the keys and values of one interpolated file, because merging could hide its mistakes. It may be empty.
pub fn check(document: &Value, dialect: Dialect) -> Result<(), StackError> {
    if document.is_null() {
        Ok(())
    } else {
        shape::check_part(document.clone(), dialect)
    }
}

/// Merges documents, with each one overriding those before it.
pub fn merged(documents: Vec<Value>) -> Value {
    documents.into_iter().reduce(merge::merge_documents).unwrap_or_default()
}

/// Converts a document to a stack.
pub fn read(mut document: Value, context: StackContext<'_>) -> Result<Stack, StackError> {
    if context.dialect != Dialect::Project {
        return convert(document, context, &BTreeSet::new());
    }
    let built = if context.builds {
        BTreeSet::new()
    } else {
        build::name_built_images(&mut document, context.stack)
    };
    paths::make_devices_absolute(&mut document, context.base);
    let findings = meaning::rewrite(&mut document)?;
    let mut stack = convert(document, context, &findings.without_restart)?;
    for service in stack.services.iter_mut().filter(|service| built.contains(&service.key)) {
        service.pull = Pull::Built;
    }
    Ok(Stack {
        warnings: findings.warnings,
        ..stack
    })
}

fn convert(
    mut document: Value,
    context: StackContext<'_>,
    without_restart: &BTreeSet<String>,
) -> Result<Stack, StackError> {
    let mut late_keys = take_late_keys(&mut document, context);
    if context.dialect == Dialect::Project {
        one_host::take_static_addresses(&mut document, &mut late_keys);
    }
    let mut ignored = shape::normalize(&mut document, context.dialect)?;
    let mut exclusive = BTreeSet::new();
    if context.dialect == Dialect::Project {
        exclusive = one_host::adapt(&mut document, &mut late_keys, context.stack)?;
    }
    let dependencies = order::read(&late_keys, context.dialect, &mut ignored)?;
    ignored.extend(unused_declaration_keys(&document));
    let mut section = |name: &str| match document[name].take() {
        Value::Object(entries) => entries,
        _ => Map::new(),
    };
    let services = section("services");
    if services.is_empty() {
        return Err(StackError::NoServices);
    }
    let scope = Scope {
        context,
        ignored: RefCell::new(ignored),
        networks: decode_section("networks", section("networks"))?,
        volumes: decode_section("volumes", section("volumes"))?,
        secrets: decode_section("secrets", section("secrets"))?,
        configs: decode_section("configs", section("configs"))?,
    };
    let mut stack = Stack {
        name: context.stack.to_owned(),
        directory: context.base.directory.into(),
        ..Stack::default()
    };
    stack.dialect = context.dialect;
    let mut used = BTreeSet::new();
    for (name, mut value) in services {
        let path = format!("services.{name}");
        if value["image"] == "" {
            return Err(StackError::EmptyImage(name));
        }
        shorthands::rewrite(&path, &mut value)?;
        let build = build::read(&name, &mut value, take(&mut late_keys[&name], "build"), &scope)?;
        let is_implied_job = context.dialect.is_atomic() && order::set_defaults(&name, &mut value, &dependencies);
        let has_order = !value["deploy"]["update_config"]["order"].is_null() || exclusive.contains(&name);
        let has_rollback_order = !value["deploy"]["rollback_config"]["order"].is_null();
        let fails_fast = value["deploy"]["update_config"]["failure_action"] == "pause";
        let pre_start = order::pre_start(&path, &value)?;
        let hook_labels = hooks::labels(&path, &value)?;
        let container: ContainerFile = decode_at(&path, value.clone())?;
        let service: ServiceFile = decode_at(&path, value)?;
        used.extend(service.networks.names());
        let service = service.into_spec(&name, container, &scope)?;
        let mut service = StackService {
            pre_start,
            build,
            is_implied_job,
            has_order,
            has_rollback_order,
            ..service
        };
        service
            .spec
            .task_template
            .container_spec
            .get_or_insert_default()
            .labels
            .extend(hook_labels);
        order::set_label(&name, &mut service.spec, &dependencies, context.stack);
        let depends_on = &late_keys[&name]["depends_on"];
        service.optional_dependencies = order::with_option(depends_on, context.stack, "required", false);
        service.restarts_with = order::with_option(depends_on, context.stack, "restart", true);
        service.lacks_restart = without_restart.contains(&name);
        security::set_options(&path, &late_keys[&name]["security_opt"], &mut service.spec)?;
        if context.dialect.is_atomic() {
            order::set_update_order(&mut service.spec, has_order, has_rollback_order);
        }
        if fails_fast && context.dialect.is_atomic() {
            stack.fail_fast.push(service.spec.name.clone());
        }
        stack.services.push(service);
    }
    (stack.networks, stack.external_networks) = scope.networks_of(&used);
    stack.secrets = scope.secrets_or_configs("secrets", &scope.secrets)?;
    stack.configs = scope.secrets_or_configs("configs", &scope.configs)?;
    stack.ignored = scope.ignored.into_inner();
    Ok(stack)
}

/// Takes the keys that `docker stack deploy` ignores whatever their values, and that this dialect reads.
fn take_late_keys(document: &mut Value, context: StackContext<'_>) -> Map<String, Value> {
    let mut keys = vec!["depends_on"];
    if context.builds {
        keys.push("build");
    }
    if context.dialect == Dialect::Project {
        keys.extend(one_host::KEYS);
    }
    services(document)
        .map(|(name, service)| {
            (
                name.clone(),
                keys.iter().map(|key| (*key, take(service, key))).collect(),
            )
        })
        .collect()
}

impl Scope<'_> {
    /// Returns the networks that a deploy creates if they are missing, and the names of the external ones.
    fn networks_of(&self, used: &BTreeSet<String>) -> (Vec<NetworkCreateRequest>, Vec<String>) {
        let unnamed = NetworkFile::default();
        let used = used.iter().map(|key| (key, self.networks.get(key).unwrap_or(&unnamed)));
        let (external, own): (Vec<_>, Vec<_>) = used
            .filter(|(key, network)| !self.is_predefined_network(key, network))
            .partition(|(_, it)| it.is_external());
        let own = own
            .into_iter()
            .map(|(key, network)| self.network(key, network))
            .collect();
        (
            own,
            external
                .into_iter()
                .map(|(key, network)| self.name_of(key, network))
                .collect(),
        )
    }

    fn network(&self, key: &str, network: &NetworkFile) -> NetworkCreateRequest {
        let config = network.ipam.config.iter().cloned().map(|it| IpamConfig {
            subnet: it.subnet,
            ip_range: it.ip_range,
            gateway: it.gateway,
            auxiliary_addresses: it.aux_addresses,
        });
        let driver = &network.ipam.driver;
        NetworkCreateRequest {
            name: self.name_of(key, network),
            driver: if network.driver.is_empty() {
                "overlay".to_owned()
            } else {
                network.driver.clone()
            },
            ipam: Some(Ipam {
                driver: driver.clone(),
                config: config.collect(),
                ..Ipam::default()
            }),
            enable_ipv4: network.enable_ipv4,
            enable_ipv6: network.enable_ipv6,
            internal: network.internal,
            attachable: network.attachable,
            options: network.driver_opts.clone().into_map(),
            labels: self.with_stack_label(&network.labels),
            ..NetworkCreateRequest::default()
        }
    }
}

/// Returns the keys of networks, volumes, secrets and configs that another key makes ineffective. An external object
/// already exists, so only its name matters.
fn unused_declaration_keys(document: &Value) -> Vec<String> {
    let mut unused = Vec::new();
    for section in DECLARATIONS {
        for (name, declaration) in document[section].as_object().into_iter().flatten() {
            let external = &declaration["external"];
            let is_external =
                external.is_object() || external.as_str().is_some_and(|it| file::parse_bool(it) == Ok(true));
            let is_unused = |key: &&String| match key.as_str() {
                "external" => false,
                "name" => external.is_object(),
                "content" | "environment" if !is_external => {
                    let sources = ["file", "driver", "content", "environment"].into_iter();
                    sources
                        .take_while(|source| source != key)
                        .any(|source| declaration[source].as_str().is_some_and(|text| !text.is_empty()))
                }
                "driver_opts" if section == "secrets" => is_external || declaration["driver"].is_null(),
                _ => is_external,
            };
            let keys = declaration.as_object().into_iter().flat_map(Map::keys);
            unused.extend(keys.filter(is_unused).map(|key| format!("{section}.{name}.{key}")));
        }
    }
    unused
}

fn decode_section<T: DeserializeOwned>(
    section: &str,
    entries: Map<String, Value>,
) -> Result<BTreeMap<String, T>, StackError> {
    let one = |(name, value): (String, Value)| Ok((name.clone(), decode_at(&format!("{section}.{name}"), value)?));
    entries.into_iter().map(one).collect()
}

fn decode_at<T: DeserializeOwned>(location: &str, value: Value) -> Result<T, StackError> {
    let invalid = |location: String, source| StackError::Value { location, source };
    decode_exact(value.to_string().as_bytes()).map_err(|error| match error {
        DecodeError::Field { path, source } if path != "." => invalid(format!("{location}.{path}"), source.into()),
        DecodeError::Field { source, .. } | DecodeError::Syntax(source) => invalid(location.to_owned(), source.into()),
    })
}

/// The top-level sections other than `services`.
const DECLARATIONS: [&str; 4] = ["networks", "volumes", "secrets", "configs"];

/// The network for services that do not specify one.
const DEFAULT: &str = "default";

#[cfg(test)]
mod fidelity_tests;
#[cfg(test)]
mod tests;
