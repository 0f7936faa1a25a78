//! Stack files: Compose's third version, as `docker stack deploy` reads it.
//!
//! A stack becomes the API's own specs; nothing is read but the texts given, and nothing is sent. A key that stack files
//! do not have is refused, so that a misprint is no default. [`variables`] puts values in for `${NAME}`, [`merge`] lays
//! one file over another, [`file`](mod@file) and [`container_file`] have the files' words, [`service`], [`container`] and
//! [`mounts`] make specs of them. [`paths`] makes a file mean the same from elsewhere.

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
use file::{IGNORED_KEYS, NetworkFile, OTHER_KEYS, SERVICE_KEYS, STACK_KEYS, Scalar, ServiceFile};
pub(crate) use paths::make_absolute;
pub(crate) use scope::{IMAGE_LABEL, Origin, STACK_LABEL};
use scope::{Named, Scope};
use variables::VariableError;
pub(crate) use variables::expand;

/// What a stack consists of, by the names that it has in the swarm.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Stack {
    /// Those that services are on.
    pub(crate) networks: Vec<NetworkCreateRequest>,
    /// Networks that services are on and that somebody else makes.
    pub(crate) external_networks: Vec<String>,
    pub(crate) secrets: Vec<StackPayload>,
    pub(crate) configs: Vec<StackPayload>,
    /// In the file's order.
    pub(crate) services: Vec<StackService>,
    /// Keys of services that mean nothing to a swarm.
    pub(crate) ignored: BTreeSet<String>,
}

/// A secret or a config; a config uses the same words and has no driver.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StackPayload {
    /// Without its data.
    pub(crate) spec: SecretSpec,
    /// What holds its data; a secret of a driver has none.
    pub(crate) file: Option<PathBuf>,
}

/// A service. Its secrets and configs have names and no identifiers yet.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StackService {
    pub(crate) spec: ServiceSpec,
    /// Files of variables that stand before the spec's own.
    pub(crate) env_files: Vec<PathBuf>,
}

/// Why a file is no stack.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StackError {
    #[error("it is no valid YAML")]
    Syntax(#[source] Box<serde_saphyr::Error>),
    #[error(transparent)]
    Variable(#[from] VariableError),
    #[error("{place} has no key {key:?}: correct it, or leave it out")]
    Key { place: String, key: String },
    #[error("{place}")]
    Value { place: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("{place}.{key} is a key of other versions of the format: {instead}")]
    OtherVersion { place: String, key: String, instead: &'static str },
    #[error("version {0} of the format is not for stacks: write version: \"3\", or leave it out")]
    Version(String),
    #[error("services.{0}.image is missing: a stack runs images that are built already")]
    NoImage(String),
    #[error("services.{0}.image is empty: the variable that it consists of is not set")]
    EmptyImage(String),
    #[error("services.{service}.{section} names {name}, which {section} does not declare: add it there")]
    Undeclared { service: String, section: &'static str, name: String },
    #[error("{section}.{name} has no file: say file: PATH, or external: true if it is in the swarm already")]
    NoFile { section: &'static str, name: String },
    #[error("it is longer than 4 MiB: split it, and name each part with -c")]
    TooLong,
    #[error("top-level object must be a mapping, with services in it")]
    NoMapping,
    #[error("it has no services")]
    NoServices,
}

/// A file as it stands.
pub(crate) fn parse(text: &str) -> Result<Value, StackError> {
    // To docker only `true` and `false` are truth values: `NO: no` is a word, and `[n]` names a network.
    let options = serde_saphyr::options! { legacy_octal_numbers: true, strict_booleans: true, with_snippet: false };
    let document = serde_saphyr::from_str_with_options::<Value>(text, options);
    let mut document = document.map_err(|source| StackError::Syntax(Box::new(source)))?;
    shorten_numbers(&mut document);
    Ok(document)
}

/// Writes whole numbers without a point or an exponent, as docker passes them on: `1e3` is `1000`.
fn shorten_numbers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().and_then(|number| number.to_string().parse::<i64>().ok());
            *value = whole.map_or_else(|| value.clone(), Value::from);
        }
        Value::Array(elements) => elements.iter_mut().for_each(shorten_numbers),
        Value::Object(members) => members.values_mut().for_each(shorten_numbers),
        _ => {}
    }
}

/// One document of several: each is laid over those before it.
pub(crate) fn merged(documents: Vec<Value>) -> Value {
    documents.into_iter().reduce(merge::lay_over).unwrap_or_default()
}

/// Makes a stack of a document.
pub(crate) fn read(document: Value, origin: Origin<'_>) -> Result<Stack, StackError> {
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
        origin,
        networks: typed_all("networks", section("networks"))?,
        volumes: typed_all("volumes", section("volumes"))?,
        secrets: typed_all("secrets", section("secrets"))?,
        configs: typed_all("configs", section("configs"))?,
    };
    let mut stack = Stack::default();
    let mut used = BTreeSet::new();
    for (name, mut value) in services {
        let place = format!("services.{name}");
        if let Value::Object(entries) = &mut value {
            check_keys(&place, entries, SERVICE_KEYS)?;
            if entries.get("image").is_some_and(|image| image == "") {
                return Err(StackError::EmptyImage(name));
            }
            stack.ignored.extend(entries.keys().filter(|key| IGNORED_KEYS.contains(&key.as_str())).cloned());
            keep_bare_names(entries);
        }
        let container: ContainerFile = typed(&place, value.clone())?;
        let service: ServiceFile = typed(&place, value)?;
        used.extend(service.networks.names());
        stack.services.push(service.into_spec(&name, container, &scope)?);
    }
    (stack.networks, stack.external_networks) = scope.networks_of(&used);
    stack.secrets = scope.payloads("secrets", &scope.secrets)?;
    stack.configs = scope.payloads("configs", &scope.configs)?;
    Ok(stack)
}

impl Scope<'_> {
    /// The networks that a deploy makes, or finds, and the names of those that it only finds.
    fn networks_of(&self, used: &BTreeSet<String>) -> (Vec<NetworkCreateRequest>, Vec<String>) {
        let unnamed = NetworkFile::default();
        let used = used.iter().map(|key| (key, self.networks.get(key).unwrap_or(&unnamed)));
        let (external, own): (Vec<_>, Vec<_>) =
            used.filter(|(key, network)| !self.is_of_every_host(key, network)).partition(|(_, it)| it.is_external());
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
            labels: self.labelled(&network.labels),
            ..NetworkCreateRequest::default()
        }
    }
}

/// `networks: {back: }` names a network and says no more of it, and `environment: {HOME: }` takes the value from outside;
/// elsewhere nothing after a colon means nothing.
fn keep_bare_names(service: &mut Map<String, Value>) {
    if let Some(Value::Object(networks)) = service.get_mut("networks") {
        networks.values_mut().filter(|value| value.is_null()).for_each(|value| *value = Value::Object(Map::new()));
    }
    if let Some(variables) = service.get_mut("environment") {
        *variables = merge::listed(std::mem::take(variables));
    }
}

fn check_keys(place: &str, entries: &Map<String, Value>, known: &[&str]) -> Result<(), StackError> {
    let is_known = |key: &str| key.starts_with("x-") || known.contains(&key);
    match entries.keys().find(|key| !is_known(key)) {
        Some(key) => {
            let (place, key) = (place.to_owned(), key.clone());
            match OTHER_KEYS.iter().find(|(other, _)| *other == key) {
                Some((_, instead)) => Err(StackError::OtherVersion { place, key, instead }),
                None => Err(StackError::Key { place, key }),
            }
        }
        None => Ok(()),
    }
}

/// Files of version 2 are for one host, and some of their keys mean something else.
fn check_version(version: Option<Value>) -> Result<(), StackError> {
    let Some(Scalar(version)) = version.and_then(|version| serde_json::from_value(version).ok()) else { return Ok(()) };
    let is_known = version.is_empty() || version == "3" || version.starts_with("3.");
    if is_known { Ok(()) } else { Err(StackError::Version(version)) }
}

/// Each entry by itself; one without a value has all defaults.
fn typed_all<T: DeserializeOwned + Default>(
    section: &str,
    entries: Map<String, Value>,
) -> Result<BTreeMap<String, T>, StackError> {
    let one = |(name, value): (String, Value)| {
        let read = if value.is_null() { T::default() } else { typed(&format!("{section}.{name}"), value)? };
        Ok((name, read))
    };
    entries.into_iter().map(one).collect()
}

fn typed<T: DeserializeOwned>(place: &str, value: Value) -> Result<T, StackError> {
    let wrong = |place: String, source| StackError::Value { place, source };
    decode_exact(value.to_string().as_bytes()).map_err(|error| match error {
        DecodeError::Field { path, source } if path != "." => wrong(format!("{place}.{path}"), source.into()),
        DecodeError::Field { source, .. } | DecodeError::Syntax(source) => wrong(place.to_owned(), source.into()),
    })
}

/// The network of services that name none.
const DEFAULT: &str = "default";

#[cfg(test)]
mod tests;
