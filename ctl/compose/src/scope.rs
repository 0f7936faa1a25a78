//! The context in which a stack is read, and the swarm names of its objects, which are prefixed with the stack name.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use sha2::{Digest, Sha256};
use shoal_api::types::{Driver, SecretSpec};

use super::file::{External, NetworkFile, Pairs, SecretOrConfigFile, VolumeFile};
use super::paths::Base;
use super::{DataSource, StackSecretOrConfig};
use crate::error::StackError;

/// A stack's name and the directory that its relative paths are resolved against.
#[derive(Clone, Copy, Debug)]
pub struct StackContext<'a> {
    pub stack: &'a str,
    pub base: Base<'a>,
    pub dialect: Dialect,
    /// Whether the `build` keys are read. Otherwise they are ignored.
    pub builds: bool,
}

/// The rules by which a command reads a stack file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// `shoal stack deploy`: the rules of `docker stack deploy`.
    #[default]
    Stack,
    /// With `--atomic`: `!reset` and `!override` apply, `depends_on` must be valid, and the defaults suit a release
    /// without downtime.
    AtomicStack,
    /// `shoal up`: in addition, variables, `env_file`, merging and the keys for a single host follow Compose.
    Project,
}

impl Dialect {
    /// Returns whether a failed release reverts every service that it changed.
    pub fn is_atomic(self) -> bool {
        self != Self::Stack
    }
}

/// A file's top-level declarations other than services.
pub(super) struct Scope<'a> {
    pub(super) context: StackContext<'a>,
    /// Collects the keys and options that have no effect, for a warning.
    pub(super) ignored: RefCell<BTreeSet<String>>,
    pub(super) networks: BTreeMap<String, NetworkFile>,
    pub(super) volumes: BTreeMap<String, VolumeFile>,
    pub(super) secrets: BTreeMap<String, SecretOrConfigFile>,
    pub(super) configs: BTreeMap<String, SecretOrConfigFile>,
}

/// A declaration that may have an explicit name or be external.
pub(super) trait Named {
    fn name(&self) -> &str;
    fn external(&self) -> &External;

    fn is_external(&self) -> bool {
        !matches!(self.external(), External::Is(false))
    }
}

macro_rules! named {
    ($($part:ty)*) => {$(
        impl Named for $part {
            fn name(&self) -> &str {
                &self.name
            }

            fn external(&self) -> &External {
                &self.external
            }
        }
    )*};
}

named!(NetworkFile VolumeFile SecretOrConfigFile);

impl Scope<'_> {
    pub(super) fn ignore(&self, option: String) {
        self.ignored.borrow_mut().insert(option);
    }

    /// Returns the name that a declared object has in the swarm. An explicit name is used as it is. Otherwise, an
    /// external object is named by its `key`, and the stack's own object by its key with the stack's prefix.
    pub(super) fn name_of(&self, key: &str, declaration: &impl Named) -> String {
        match declaration.external() {
            External::Named { name } => name.clone(),
            External::Is(true) if declaration.name().is_empty() => key.to_owned(),
            External::Is(_) if declaration.name().is_empty() => self.prefixed(key),
            External::Is(_) => declaration.name().to_owned(),
        }
    }

    pub(super) fn prefixed(&self, key: &str) -> String {
        format!("{}_{key}", self.context.stack)
    }

    /// Returns whether this is `host`, `bridge` or `none`, which exist on every node and are not swarm networks.
    pub(super) fn is_predefined_network(&self, key: &str, network: &NetworkFile) -> bool {
        matches!(self.name_of(key, network).as_str(), "host" | "bridge" | "none")
    }

    /// Returns the labels with the stack namespace label added.
    pub(super) fn with_stack_label(&self, labels: &Pairs) -> BTreeMap<String, String> {
        let mut labels = labels.clone().into_map();
        labels.insert(STACK_LABEL.to_owned(), self.context.stack.to_owned());
        labels
    }

    /// Returns the secrets or configs that a deploy creates.
    pub(super) fn secrets_or_configs(
        &self,
        section: &'static str,
        all: &BTreeMap<String, SecretOrConfigFile>,
    ) -> Result<Vec<StackSecretOrConfig>, StackError> {
        let mut created = Vec::new();
        for (key, declaration) in all {
            if declaration.is_external() {
                continue;
            }
            let Some(source) = self.data_source(declaration) else {
                return Err(StackError::NoFile {
                    section,
                    name: key.clone(),
                });
            };
            let options = declaration.driver_opts.clone().into_map();
            let spec = SecretSpec {
                name: self.name_of(key, declaration),
                labels: self.with_stack_label(&declaration.labels),
                driver: named_driver(&declaration.driver).map(|driver| Driver { options, ..driver }),
                templating: named_driver(&declaration.template_driver),
                ..SecretSpec::default()
            };
            created.push(StackSecretOrConfig { spec, source });
        }
        Ok(created)
    }

    /// Returns where a secret or config gets its data. If it sets several sources, the first of these wins.
    fn data_source(&self, declaration: &SecretOrConfigFile) -> Option<DataSource> {
        if !declaration.file.is_empty() {
            Some(DataSource::File(self.path(&declaration.file)))
        } else if !declaration.driver.is_empty() {
            Some(DataSource::Driver)
        } else if !declaration.content.is_empty() {
            Some(DataSource::Content(declaration.content.clone()))
        } else if !declaration.environment.is_empty() {
            Some(DataSource::Variable(declaration.environment.clone()))
        } else {
            None
        }
    }

    /// Resolves a path from the stack file.
    pub(super) fn path(&self, text: &str) -> PathBuf {
        self.context.base.resolve(text)
    }
}

/// Returns a driver without options, or `None` if the file names none.
fn named_driver(name: &str) -> Option<Driver> {
    if name.is_empty() {
        return None;
    }
    Some(Driver {
        name: name.to_owned(),
        ..Driver::default()
    })
}

/// Returns the name that a project's service has in the swarm. Compose allows keys that a swarm does not, such as
/// `app.test`. Those are made valid, and get a hash that keeps them distinct.
pub fn service_name(stack: &str, key: &str) -> String {
    const LENGTH_MAX: usize = 63;
    let name = format!("{stack}_{key}");
    let has_valid_end = key.ends_with(|last: char| last.is_ascii_alphanumeric());
    let is_valid_in_compose = key
        .chars()
        .all(|character| character.is_ascii_alphanumeric() || "._-".contains(character));
    let is_valid_in_swarm = has_valid_end && !key.contains('.') && name.len() <= LENGTH_MAX;
    // A key that Compose would refuse too is left for the managers to report.
    if is_valid_in_swarm || !is_valid_in_compose {
        return name;
    }
    let hash = shoal_syntax::hex::encode(&Sha256::digest(key)[..3]);
    let mut key = key.replace('.', "-");
    key.truncate(LENGTH_MAX.saturating_sub(format!("{stack}_-{hash}").len()));
    format!("{stack}_{key}-{hash}")
}

/// The label that holds the name of an object's stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// The label that holds a service's image as written in the file, without the resolved digest.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";
