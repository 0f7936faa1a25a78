//! Parses stack files (Compose file format version 3) as `docker stack deploy` does.
//!
//! A stack is converted to API specs. This module reads only the text that it is given and sends no requests. Unknown
//! keys are rejected, so that a typo does not silently select a default.
//!
//! [`variables`] interpolates `${NAME}`, and [`merge`] combines several files. [`file`](mod@file) and
//! [`container_file`] define the file schema, which [`service`], [`container`] and [`mounts`] convert to specs.
//! [`paths`] makes relative paths absolute.

mod container;
mod container_file;
mod file;
mod merge;
mod mounts;
mod paths;
mod scope;
mod service;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use shoal_api::types::{DecodeError, Ipam, IpamConfig, NetworkCreateRequest, SecretSpec, ServiceSpec, decode_exact};

use container_file::ContainerFile;
use file::{IGNORED_KEYS, NetworkFile, OTHER_VERSION_KEYS, SERVICE_KEYS, STACK_KEYS, Scalar, ServiceFile};
pub(crate) use paths::make_absolute;
pub(crate) use scope::{IMAGE_LABEL, STACK_LABEL, StackContext};
use scope::{Named, Scope};
use variables::VariableError;
pub(crate) use variables::expand;

/// The objects of a stack, with the names that they have in the swarm.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Stack {
    /// The stack's own networks that its services use.
    pub(crate) networks: Vec<NetworkCreateRequest>,
    /// The external networks that its services use.
    pub(crate) external_networks: Vec<String>,
    pub(crate) secrets: Vec<StackSecretOrConfig>,
    pub(crate) configs: Vec<StackSecretOrConfig>,
    /// In the file's order.
    pub(crate) services: Vec<StackService>,
    /// Service keys that were present but have no effect in a swarm.
    pub(crate) ignored: BTreeSet<String>,
}

/// A secret or config. Configs use the same spec type, without a driver.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StackSecretOrConfig {
    /// The spec, without the data.
    pub(crate) spec: SecretSpec,
    /// The file that holds the data; `None` for a secret that comes from a driver.
    pub(crate) file: Option<PathBuf>,
}

/// A service whose secret and config references have names but no IDs yet.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StackService {
    pub(crate) spec: ServiceSpec,
    /// Environment files, whose variables come before those in the spec.
    pub(crate) env_files: Vec<PathBuf>,
}

/// An error in a stack file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StackError {
    #[error("invalid YAML")]
    Syntax(#[source] Box<serde_saphyr::Error>),
    #[error(transparent)]
    Variable(#[from] VariableError),
    #[error("unknown key {key:?} in {location}: correct or remove it")]
    Key { location: String, key: String },
    #[error("{location}")]
    Value { location: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("{location}.{key} belongs to another Compose file version: {instead}")]
    OtherVersion { location: String, key: String, instead: &'static str },
    #[error("Compose file version {0} is not supported for stacks: use version: \"3\", or omit it")]
    Version(String),
    #[error("services.{0}.image is missing: a stack can only run images that are already built")]
    NoImage(String),
    #[error("services.{0}.image is empty: the variable that it uses is not set")]
    EmptyImage(String),
    #[error(
        "services.{service}.{section} refers to {name}, which is not declared in the top-level {section}: add it there"
    )]
    Undeclared { service: String, section: &'static str, name: String },
    #[error("{section}.{name} has no file: set file: PATH, or external: true if it already exists in the swarm")]
    NoFile { section: &'static str, name: String },
    #[error("the file is larger than 4 MiB: split it, and pass each part with -c")]
    TooLong,
    #[error("top-level object must be a mapping that contains services")]
    NoMapping,
    #[error("the file has no services")]
    NoServices,
}

/// Parses a YAML document, without interpolation or validation.
pub(crate) fn parse(text: &str) -> Result<Value, StackError> {
    // As in Docker, only `true` and `false` are booleans: `NO: no` is a string, and `[n]` names a network.
    let options = serde_saphyr::options! { legacy_octal_numbers: true, strict_booleans: true, with_snippet: false };
    let document = serde_saphyr::from_str_with_options::<Value>(text, options);
    let mut document = document.map_err(|source| StackError::Syntax(Box::new(source)))?;
    normalize_numbers(&mut document);
    Ok(document)
}

/// Converts whole floats to integers, as Docker does: `1e3` becomes `1000`.
fn normalize_numbers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().and_then(|number| number.to_string().parse::<i64>().ok());
            *value = whole.map_or_else(|| value.clone(), Value::from);
        }
        Value::Array(elements) => elements.iter_mut().for_each(normalize_numbers),
        Value::Object(members) => members.values_mut().for_each(normalize_numbers),
        _ => {}
    }
}

/// Merges documents, with each one overriding those before it.
pub(crate) fn merged(documents: Vec<Value>) -> Value {
    documents.into_iter().reduce(merge::merge_documents).unwrap_or_default()
}

/// Converts a document to a stack.
pub(crate) fn read(document: Value, context: StackContext<'_>) -> Result<Stack, StackError> {
    let Value::Object(mut sections) = document else { return Err(StackError::NoMapping) };
    check_keys("the file", &sections, STACK_KEYS)?;
    check_version(sections.remove("version"))?;
    let mut section = |name: &str| match sections.remove(name) {
        Some(Value::Object(entries)) => entries,
        _ => Map::new(),
    };
    let services = section("services");
    if services.is_empty() {
        return Err(StackError::NoServices);
    }
    let scope = Scope {
        context,
        networks: decode_section("networks", section("networks"))?,
        volumes: decode_section("volumes", section("volumes"))?,
        secrets: decode_section("secrets", section("secrets"))?,
        configs: decode_section("configs", section("configs"))?,
    };
    let mut stack = Stack::default();
    let mut used = BTreeSet::new();
    for (name, mut value) in services {
        let path = format!("services.{name}");
        if let Value::Object(entries) = &mut value {
            check_keys(&path, entries, SERVICE_KEYS)?;
            if entries.get("image").is_some_and(|image| image == "") {
                return Err(StackError::EmptyImage(name));
            }
            stack.ignored.extend(entries.keys().filter(|key| IGNORED_KEYS.contains(&key.as_str())).cloned());
            keep_bare_names(entries);
        }
        let container: ContainerFile = decode_at(&path, value.clone())?;
        let service: ServiceFile = decode_at(&path, value)?;
        used.extend(service.networks.names());
        stack.services.push(service.into_spec(&name, container, &scope)?);
    }
    (stack.networks, stack.external_networks) = scope.networks_of(&used);
    stack.secrets = scope.secrets_or_configs("secrets", &scope.secrets)?;
    stack.configs = scope.secrets_or_configs("configs", &scope.configs)?;
    Ok(stack)
}

impl Scope<'_> {
    /// Returns the networks that a deploy creates if they are missing, and the names of the external ones.
    fn networks_of(&self, used: &BTreeSet<String>) -> (Vec<NetworkCreateRequest>, Vec<String>) {
        let unnamed = NetworkFile::default();
        let used = used.iter().map(|key| (key, self.networks.get(key).unwrap_or(&unnamed)));
        let (external, own): (Vec<_>, Vec<_>) = used
            .filter(|(key, network)| !self.is_predefined_network(key, network))
            .partition(|(_, it)| it.is_external());
        let own = own.into_iter().map(|(key, network)| self.network(key, network)).collect();
        (own, external.into_iter().map(|(key, network)| self.name_of(key, network)).collect())
    }

    fn network(&self, key: &str, network: &NetworkFile) -> NetworkCreateRequest {
        let config =
            network.ipam.config.iter().map(|it| IpamConfig { subnet: it.subnet.clone(), ..IpamConfig::default() });
        let driver = &network.ipam.driver;
        NetworkCreateRequest {
            name: self.name_of(key, network),
            driver: if network.driver.is_empty() { "overlay".to_owned() } else { network.driver.clone() },
            ipam: Some(Ipam { driver: driver.clone(), config: config.collect(), ..Ipam::default() }),
            internal: network.internal,
            attachable: network.attachable,
            options: network.driver_opts.clone().into_map(),
            labels: self.with_stack_label(&network.labels),
            ..NetworkCreateRequest::default()
        }
    }
}

/// Preserves the null values that have a meaning: `networks: {back: }` attaches a network with default options, and
/// `environment: {HOME: }` takes the value from the caller's environment. Elsewhere, a null is the same as an absent
/// key.
fn keep_bare_names(service: &mut Map<String, Value>) {
    if let Some(Value::Object(networks)) = service.get_mut("networks") {
        networks.values_mut().filter(|value| value.is_null()).for_each(|value| *value = Value::Object(Map::new()));
    }
    if let Some(variables) = service.get_mut("environment") {
        *variables = merge::map_to_list(std::mem::take(variables));
    }
}

fn check_keys(path: &str, entries: &Map<String, Value>, known: &[&str]) -> Result<(), StackError> {
    let is_known = |key: &str| key.starts_with("x-") || known.contains(&key);
    match entries.keys().find(|key| !is_known(key)) {
        Some(key) => {
            let (path, key) = (path.to_owned(), key.clone());
            match OTHER_VERSION_KEYS.iter().find(|(other, _)| *other == key) {
                Some((_, instead)) => Err(StackError::OtherVersion { location: path, key, instead }),
                None => Err(StackError::Key { location: path, key }),
            }
        }
        None => Ok(()),
    }
}

/// Rejects other versions. Version 2 files describe a single host, and some of their keys have a different meaning.
fn check_version(version: Option<Value>) -> Result<(), StackError> {
    let Some(Scalar(version)) = version.and_then(|version| serde_json::from_value(version).ok()) else { return Ok(()) };
    let is_known = version.is_empty() || version == "3" || version.starts_with("3.");
    if is_known { Ok(()) } else { Err(StackError::Version(version)) }
}

/// Decodes each entry of a section. An entry without a value gets all defaults.
fn decode_section<T: DeserializeOwned + Default>(
    section: &str,
    entries: Map<String, Value>,
) -> Result<BTreeMap<String, T>, StackError> {
    let one = |(name, value): (String, Value)| {
        let decoded = if value.is_null() { T::default() } else { decode_at(&format!("{section}.{name}"), value)? };
        Ok((name, decoded))
    };
    entries.into_iter().map(one).collect()
}

fn decode_at<T: DeserializeOwned>(location: &str, value: Value) -> Result<T, StackError> {
    let invalid = |location: String, source| StackError::Value { location, source };
    decode_exact(value.to_string().as_bytes()).map_err(|error| match error {
        DecodeError::Field { path, source } if path != "." => invalid(format!("{location}.{path}"), source.into()),
        DecodeError::Field { source, .. } | DecodeError::Syntax(source) => invalid(location.to_owned(), source.into()),
    })
}

/// The network for services that do not specify one.
const DEFAULT: &str = "default";

#[cfg(test)]
mod tests;
