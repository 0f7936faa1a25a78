//! Parses stack files as `docker stack deploy` does, and the keys that the Compose specification adds.
//!
//! A stack is converted to API specs. This crate does no I/O: it reads only the text that it is given. Unknown
//! keys are rejected, so that a typo does not silently select a default.
//!
//! [`yaml`] parses a file, [`variables`] interpolates `${NAME}`, and [`merge`] combines several files. [`shape`] checks
//! the result against the [`schema`]. It is then decoded into the types of [`file`](mod@file) and [`container_file`],
//! which [`service`], [`container`] and [`mounts`] convert to specs. [`convert`](mod@convert) runs these steps in
//! order. [`paths`] makes relative paths absolute. For `shoal up`, [`meaning`] and [`one_host`] first rewrite the
//! document. A stack that is read that way, by Compose's rules, is called a *project*.

mod binds;
mod build;
mod container;
mod container_file;
mod convert;
mod document;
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

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_api::types::{DecodeError, NetworkCreateRequest, OneOffSpec, SecretSpec, ServiceSpec, decode_exact};

pub use binds::{DeclaredBind, RUN_VOLUME_LABEL, add_mounts, declared_binds};
pub use build::{Build, built_images, default_image_name};
use convert::convert;
pub use document::{services, take, texts};
pub use dotenv::parse_dotenv;
pub use error::{StackError, VariableError, YamlError};
pub use limits::STACK_DEPTH_MAX;
pub use merge::{cut, map_to_list, merge_projects, replaced_keys};
pub use paths::{Base, is_url, make_absolute};
pub use project::{include, select_profiles};
pub use scope::{Dialect, IMAGE_LABEL, STACK_LABEL, StackContext, service_name};
pub use security::seccomp_file;
pub use variables::{Expansion, Lookup, expand, variable_name};
pub use yaml::{TagPath, apply_tags, ignored_tag, with_line};

/// The names of a Compose file, in the order in which they are tried.
pub const FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// The objects of a stack, with the names that they have in the swarm.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stack {
    pub name: String,
    pub directory: PathBuf,
    /// The absolute path of the first Compose file, if the caller has read one.
    pub file: PathBuf,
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
    /// Returns the names of the variables whose values a deploy copies from the caller's environment: those in
    /// `environment` and build arguments, and the sources of secrets and configs. The result also has the entries of
    /// the form `NAME=VALUE`, which match no variable.
    pub fn named_variables(&self) -> Vec<&String> {
        let mut names = Vec::new();
        let mut sources: Vec<_> = self
            .secrets
            .iter()
            .chain(&self.configs)
            .map(|item| &item.source)
            .collect();
        for service in &self.services {
            if let Some(container) = &service.spec.task_template.container_spec {
                names.extend(&container.env);
            }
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
    /// The key `container_name` of a project. The spec has it only as an alias.
    pub container_name: Option<String>,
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
    /// The order of updates must not get a default: the file sets it, or the old task must stop before a new one
    /// starts.
    pub has_order: bool,
    /// The file sets the order of rollbacks.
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
    /// A registry is asked only if the image is missing.
    Missing,
    Never,
    /// The service has the default image name of an earlier build, which no registry has.
    Built,
}

/// An entry of a service's `env_file`, which the caller reads.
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
    let prebuilt_services = if context.builds {
        BTreeSet::new()
    } else {
        build::name_built_images(&mut document, context.stack)
    };
    paths::make_devices_absolute(&mut document, context.base);
    let findings = meaning::rewrite(&mut document)?;
    let mut stack = convert(document, context, &findings.without_restart)?;
    for service in &mut stack.services {
        if prebuilt_services.contains(&service.key) {
            service.pull = Pull::Built;
        }
    }
    Ok(Stack {
        warnings: findings.warnings,
        ..stack
    })
}

/// Decodes a part of a normalized document. An error has the location of the field, below `location`.
fn decode_at<T: DeserializeOwned>(location: &str, value: Value) -> Result<T, StackError> {
    let invalid = |location: String, source| StackError::Value { location, source };
    decode_exact(value.to_string().as_bytes()).map_err(|error| match error {
        // The path "." stands for the value itself.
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
