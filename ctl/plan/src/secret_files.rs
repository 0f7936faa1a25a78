//! Tracks the files from which a service's secrets and configs were read. Docker Compose mounts those files, so their
//! edits are sent like the edits of any mounted file.
//!
//! Each such file has an *entry* in the service's label `shoal.sent-paths`, whose key is `secret:NAME` or `config:NAME`
//! in place of a mount's target. A *checkout* is the project's directory on one machine, and a *one-off task* is the
//! container of `compose run`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_api::types::ServiceSpec;
use shoal_compose::{DataSource, Stack};

use crate::directory::{Directory, normalize};
use crate::facts::Input;
use crate::intent::Meaning;
use crate::life_cycle::keeps_definition;
use crate::sent_label::{SentPath, SentPaths, read_label};
use crate::spec::container;

/// A secret or a config, by its name in the swarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretName {
    Secret(String),
    Config(String),
}

/// A deployed secret or config whose file has been edited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EditedSecret {
    pub name: SecretName,
    pub file: PathBuf,
}

impl SecretName {
    fn used_by(spec: &ServiceSpec) -> Vec<Self> {
        let Some(container) = container(spec) else {
            return Vec::new();
        };
        let secrets = container
            .secrets
            .iter()
            .map(|secret| Self::Secret(secret.secret_name.clone()));
        let configs = container
            .configs
            .iter()
            .map(|config| Self::Config(config.config_name.clone()));
        secrets.chain(configs).collect()
    }

    fn label_key(&self) -> String {
        match self {
            Self::Secret(name) => format!("secret:{name}"),
            Self::Config(name) => format!("config:{name}"),
        }
    }

    fn source<'a>(&self, stack: &'a Stack) -> Option<&'a DataSource> {
        let declaration = match self {
            Self::Secret(name) => stack.secrets.iter().find(|secret| secret.spec.name == *name),
            Self::Config(name) => stack.configs.iter().find(|config| config.spec.name == *name),
        };
        declaration.map(|declaration| &declaration.source)
    }

    fn declared_file(&self, stack: &Stack) -> Option<PathBuf> {
        let DataSource::File(file) = self.source(stack)? else {
            return None;
        };
        Some(normalize(file))
    }

    /// Returns the file from which a deployed service's secret or config was read, according to its label.
    fn recorded_file(&self, deployed: &ServiceSpec) -> Option<SentPath> {
        read_label(deployed)?.remove(&self.label_key())
    }

    /// Returns the recorded file if this checkout has sent it, and the command's Compose files still declare the same
    /// file.
    fn own_file(&self, input: Input<'_>, deployed: &ServiceSpec) -> Option<SentPath> {
        let sent = self.recorded_file(deployed)?;
        let is_declared = Some(sent.local_path(input)) == self.declared_file(input.stack);
        if is_declared && sent.is_from_this_checkout(input) {
            Some(sent)
        } else {
            None
        }
    }
}

/// Returns the entries for a service that the Compose files define.
pub(crate) fn declared(input: Input<'_>, spec: &ServiceSpec) -> SentPaths {
    let mut entries = SentPaths::new();
    for name in SecretName::used_by(spec) {
        if let Some(file) = name.declared_file(input.stack) {
            let relative = Directory::of(input.stack).relative(&file);
            entries.insert(name.label_key(), current_entry(input, &relative));
        }
    }
    entries
}

/// Returns the entries of a deployed service as they will be once its edits are sent.
pub(crate) fn after_edits(input: Input<'_>, deployed: &ServiceSpec) -> SentPaths {
    let mut entries = SentPaths::new();
    for name in SecretName::used_by(deployed) {
        if let Some(sent) = name.recorded_file(deployed) {
            let entry = if is_edited(input, &sent) {
                current_entry(input, &sent.path)
            } else {
                sent
            };
            entries.insert(name.label_key(), entry);
        }
    }
    entries
}

/// Returns the secrets and configs of a deployed service whose files this checkout has edited.
pub(crate) fn edited(input: Input<'_>, deployed: &ServiceSpec) -> Vec<EditedSecret> {
    let mut edited = Vec::new();
    for name in SecretName::used_by(deployed) {
        if let Some(sent) = name.recorded_file(deployed).filter(|sent| is_edited(input, sent)) {
            edited.push(EditedSecret {
                name,
                file: sent.local_path(input),
            });
        }
    }
    edited
}

/// Returns the declared secrets and configs whose data the command must not change, each with a service that uses it.
///
/// Suppose that `compose.yaml` reads the secret `password` from `production.txt`, and `test.yaml` reads it from
/// `test.txt`. In Compose, each container keeps the file that it was created with. A swarm has one secret of that name,
/// so after a command with `test.yaml`, the production services would get the test's password at their next update.
///
/// `prunes` says that the release removes the services that are not in the Compose files.
#[must_use]
pub fn protected_secrets(input: Input<'_>, prunes: bool) -> BTreeMap<SecretName, &ServiceSpec> {
    let Input {
        stack, intent, swarm, ..
    } = input;
    let mut protected = BTreeMap::new();
    // `shoal up` follows a swarm's semantics, in which a new version of a secret is meant for all its services.
    if intent.meaning == Meaning::Swarm {
        return protected;
    }
    for deployed in swarm.deployed_services().map(|service| &service.spec) {
        for name in SecretName::used_by(deployed) {
            let is_declared = name.source(stack).is_some();
            if is_declared && is_protected(input, &name, deployed, prunes) {
                protected.insert(name, deployed);
            }
        }
    }
    protected
}

/// Returns whether new data in a secret or config could reach the `deployed` service, although it is not meant for it.
fn is_protected(input: Input<'_>, name: &SecretName, deployed: &ServiceSpec, prunes: bool) -> bool {
    let stack = input.stack;
    let own_file = name.own_file(input, deployed);
    // A one-off task is no release of the service, so it may only pass on an edit of the service's own file.
    if input.intent.one_off.is_some() {
        let is_own_edit = own_file.is_some_and(|sent| is_edited(input, &sent));
        return !is_own_edit;
    }
    // The data comes from the very file that the service would have mounted in Compose.
    if own_file.is_some() {
        return false;
    }
    // A service that the Compose files do not define keeps using the secret, unless the release removes it.
    let is_in_active_profile = stack.services.iter().any(|service| service.spec.name == deployed.name);
    let is_orphan = !is_in_active_profile && !stack.inactive_services.contains(&deployed.name);
    if is_orphan {
        return !prunes;
    }
    // Compose would recreate a selected service with the new file, unless `--no-recreate` keeps its definition.
    let is_redefined =
        is_in_active_profile && input.is_selected(&deployed.name) && !keeps_definition(input, &deployed.name);
    if is_redefined {
        return false;
    }
    // The remaining services keep their definitions, like `db` under `up web`. But sending the edits of a service's
    // tracked files or bind mounts can update it, which also gives it the latest secrets. A service with neither, such
    // as one whose only secret comes from a variable, gets no edits.
    let has_tracked_files = read_label(deployed).is_some();
    let has_bind_mounts = stack.binds.iter().any(|bind| bind.service == deployed.name);
    has_tracked_files || has_bind_mounts
}

/// Returns the secrets and configs that a one-off task takes as the swarm has them: those whose files have not changed
/// since they were sent. The swarm may have a later version, from `shoal secret update`.
#[must_use]
pub fn unedited_secrets(input: Input<'_>) -> BTreeSet<SecretName> {
    let mut unedited = BTreeSet::new();
    if input.intent.one_off.is_none() {
        return unedited;
    }
    for deployed in input.swarm.deployed_services().map(|service| &service.spec) {
        for name in SecretName::used_by(deployed) {
            if let Some(sent) = name.own_file(input, deployed)
                && !is_edited(input, &sent)
            {
                unedited.insert(name);
            }
        }
    }
    unedited
}

/// Returns whether the checkout that sent a file has changed it since. Another checkout's file does not count, because
/// it may have a developer's password. Nor does a file that has been deleted.
fn is_edited(input: Input<'_>, sent: &SentPath) -> bool {
    // An entry has the file's fingerprint, so a new one differs after an edit.
    sent.is_from_this_checkout(input)
        && input.disk.find(&sent.local_path(input)).is_file()
        && *sent != current_entry(input, &sent.path)
}

/// Returns the label's entry for a file as it is now.
fn current_entry(input: Input<'_>, relative: &Path) -> SentPath {
    let file = input.disk.resolve(&normalize(&input.stack.directory.join(relative)));
    SentPath::new(input, relative, input.disk.fingerprint(&file))
}
