//! Lets `shoal compose` send edits to the services that a command does not redefine.
//!
//! Compose shows an edit to every container at once, even to one whose definition has since changed in the Compose
//! files. A service therefore has a label with the paths of its immutable copies, from which its bind mounts can be
//! restored.
//!
//! An *immutable copy* is the config, secret or image that carries a read-only path of the project. A service is
//! *refreshed* by turning those back into bind mounts, and planning them again with the present files. So are its
//! mounts of a volume that no node has filled yet.

mod deployed_mounts;
mod starts;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use shoal_api::types::{BindOptions, FileTarget, Mount, MountType, Service, ServiceSpec};
use shoal_syntax::label::STOPPED;
use shoal_syntax::project_files;

use self::deployed_mounts::{is_of_copy, unfilled_paths};
use crate::directory::{Directory, normalize};
use crate::disk::Found;
use crate::facts::{Input, SwarmFacts};
use crate::intent::Meaning;
use crate::life_cycle::{ContainerIdentity, has_exited, keeps_definition};
use crate::secret_files::{self, EditedSecret};
use crate::sent_label::{SentPath, SentPaths, is_from_this_checkout, read_label};
use crate::spec::{self, container, container_mut};

/// A deployed service that keeps its definition, with bind mounts in place of its immutable copies.
#[derive(Debug)]
pub(crate) struct Refreshed {
    pub(crate) spec: ServiceSpec,
    /// The immutable copies that the deployed service has, and its paths in volumes that need a new fill.
    pub(crate) sent: SentPaths,
}

impl Refreshed {
    /// Returns the restored bind mounts. The service's others stay as they are.
    pub(crate) fn binds(&self) -> impl Iterator<Item = &Mount> {
        spec::binds(&self.spec).filter(|mount| self.sent.contains_key(&mount.target))
    }

    /// Returns whether the service was deployed with a read-only mount of the path at the target.
    pub(crate) fn is_read_only(&self, input: Input<'_>, target: &str, path: &Path) -> bool {
        let has_copy = self.sent.get(target).is_some_and(|sent| sent.local_path(input) == path);
        // A writable file is an immutable copy too if its services cannot share a volume.
        // Only the name of its config or secret shows that the mount was writable.
        let is_writable = true;
        let writable_name = Directory::of(input.stack).inline_name(path, is_writable);
        let deployed = input.swarm.deployed(&self.spec.name);
        let was_writable = deployed.is_some_and(|spec| has_config_or_secret(spec, &writable_name));
        let is_restored_writable = self.binds().any(|bind| bind.target == target && !bind.read_only);
        has_copy && !was_writable && !is_restored_writable
    }
}

fn has_config_or_secret(spec: &ServiceSpec, name: &str) -> bool {
    let Some(container) = container(spec) else { return false };
    let has_config = container.configs.iter().any(|config| config.config_name == name);
    let has_secret = container.secrets.iter().any(|secret| secret.secret_name == name);
    has_config || has_secret
}

/// The deployed services that get this checkout's edits without being redefined. A [`crate::Plan`] borrows it.
#[derive(Debug)]
pub struct Deployment {
    pub(crate) refreshed: Vec<Refreshed>,
}

/// An immutable copy that may differ from this checkout's path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unsent {
    /// The local files have been modified since they were sent.
    Edited { service: String, path: PathBuf },
    /// The service has the files of another checkout, which only `up` replaces.
    OtherCheckout { service: String },
    /// Its release left no fingerprint, so only the contents can tell.
    Unknown { service: String },
    /// The service has secrets or configs, and its release did not record their files. Only `up` sends those.
    UnrecordedSecrets { service: String },
}

impl Deployment {
    #[must_use]
    pub fn new(input: Input<'_>) -> Self {
        Self {
            refreshed: refreshed_services(input),
        }
    }

    /// Returns the secrets and configs that the release must contain, besides those of the services that it defines.
    #[must_use]
    pub fn edited_secrets(&self, input: Input<'_>) -> BTreeSet<EditedSecret> {
        self.refreshed
            .iter()
            .flat_map(|service| secret_files::edited(input, &service.spec))
            .collect()
    }

    /// Compares the deployed services' immutable copies with the checkout, without reading any file.
    #[must_use]
    pub fn unsent(input: Input<'_>) -> Vec<Unsent> {
        let mut unsent = Vec::new();
        for spec in input.swarm.deployed_services().map(|service| &service.spec) {
            let service = || spec.name.clone();
            if !is_from_this_checkout(input, spec) {
                unsent.push(Unsent::OtherCheckout { service: service() });
                continue;
            }
            for secret in secret_files::edited(input, spec) {
                let path = Directory::of(input.stack).relative(&secret.file);
                unsent.push(Unsent::Edited {
                    service: service(),
                    path,
                });
            }
            if has_unrecorded_secrets(input, spec) {
                unsent.push(Unsent::UnrecordedSecrets { service: service() });
            }
            for sent in sent_paths(input, spec).into_values() {
                if sent.fingerprint.is_empty() {
                    unsent.push(Unsent::Unknown { service: service() });
                } else if is_edited(input, &sent) {
                    unsent.push(Unsent::Edited {
                        service: service(),
                        path: sent.path,
                    });
                }
            }
        }
        unsent
    }
}

/// Returns whether a spec differs from the deployed one in more than the contents of its configs and secrets.
#[must_use]
pub fn differs_from_deployed(spec: &ServiceSpec, swarm: &SwarmFacts) -> bool {
    swarm
        .deployed(&spec.name)
        .is_none_or(|deployed| comparable(deployed) != comparable(spec))
}

/// Returns the spec with its configs and secrets in a fixed order, and without their IDs, which change with their
/// content.
fn comparable(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    let container = container_mut(&mut spec);
    for config in &mut container.configs {
        config.config_id.clear();
    }
    for secret in &mut container.secrets {
        secret.secret_id.clear();
    }
    container.configs.sort_by_key(|config| format!("{config:?}"));
    container.secrets.sort_by_key(|secret| format!("{secret:?}"));
    spec
}

/// Returns whether a service of `shoal up` has a secret or a config that does not stand for a mounted file.
fn has_unrecorded_secrets(input: Input<'_>, spec: &ServiceSpec) -> bool {
    let Some(container) = container(spec) else { return false };
    if read_label(spec).is_some() || ContainerIdentity::of(spec).is_some() {
        return false;
    }
    let mounted = sent_paths(input, spec);
    let secrets = container.secrets.iter().map(|secret| secret.file.as_ref());
    let configs = container.configs.iter().map(|config| config.file.as_ref());
    secrets
        .chain(configs)
        .any(|file| !mounted.keys().any(|target| is_at(file, target)))
}

fn is_edited(input: Input<'_>, sent: &SentPath) -> bool {
    input.disk.fingerprint(&sent.local_path(input)) != sent.fingerprint
}

/// Returns whether a path that existed when it was sent is missing now.
fn has_vanished(input: Input<'_>, sent: &SentPath) -> bool {
    let is_missing = input.disk.find(&sent.local_path(input)) == Found::Nothing;
    is_missing && !sent.fingerprint.is_empty() && is_edited(input, sent)
}

/// Returns whether the command starts the service, should it be down.
fn is_started(input: Input<'_>, service: &str) -> bool {
    input.is_selected(service) || input.intent.started.contains(service)
}

fn is_down(service: &Service, swarm: &SwarmFacts) -> bool {
    service.spec.labels.contains_key(STOPPED) || has_exited(service, swarm)
}

/// Returns the services that get this checkout's edits, although the command does not redefine them.
fn refreshed_services(input: Input<'_>) -> Vec<Refreshed> {
    let mut refreshed = Vec::new();
    for service in input.swarm.deployed_services() {
        if !may_get_edits(input, service) {
            continue;
        }
        let is_started = is_started(input, &service.spec.name);
        // `shoal up` does not record which paths it has sent. The present files may name others, such as a test's.
        let mut sent = if is_started || read_label(&service.spec).is_some() {
            sent_paths(input, &service.spec)
        } else {
            SentPaths::new()
        };
        // In Compose, a container keeps a directory that has been moved away, until it starts again.
        let starts_again = is_started && is_down(service, input.swarm);
        if !starts_again && sent.values().any(|path| has_vanished(input, path)) {
            continue;
        }
        sent.extend(unfilled_paths(input, &service.spec));
        if !sent.is_empty() || !secret_files::edited(input, &service.spec).is_empty() {
            refreshed.push(restore_binds(input, service, sent));
        }
    }
    refreshed
}

/// Returns whether the command may send this checkout's files to a deployed service without redefining it.
fn may_get_edits(input: Input<'_>, service: &Service) -> bool {
    let name = &service.spec.name;
    let is_redefined = input.is_selected(name) && !keeps_definition(input, name);
    if input.intent.meaning != Meaning::Compose || is_redefined {
        return false;
    }
    if !is_started(input, name) {
        // New files replace the tasks, which would run a finished command again.
        let is_job = service.spec.mode.replicated_job.is_some() || service.spec.mode.global_job.is_some();
        if is_job || has_exited(service, input.swarm) {
            return false;
        }
    }
    is_from_this_checkout(input, &service.spec)
}

/// Returns the paths of a deployed service's immutable copies. Without the label, they come from the Compose files.
pub(crate) fn sent_paths(input: Input<'_>, deployed: &ServiceSpec) -> SentPaths {
    let mut paths = read_label(deployed).unwrap_or_else(|| declared_paths(input, &deployed.name));
    paths.retain(|target, sent| has_immutable_copy(deployed, target) && may_send(input, sent));
    paths
}

/// Returns the paths that the Compose files mount in a service. Only the `path` of each entry is set.
fn declared_paths(input: Input<'_>, service: &str) -> SentPaths {
    let directory = Directory::of(input.stack);
    let mut paths = SentPaths::new();
    for bind in input.stack.binds.iter().filter(|bind| bind.service == service) {
        let path = directory.relative(&normalize(&bind.source));
        paths.insert(
            bind.target.clone(),
            SentPath {
                path,
                ..SentPath::default()
            },
        );
    }
    paths
}

/// Returns whether a path from a service's label may be read and sent.
///
/// Whoever may update a service can write its labels, and must not choose which of this user's files are sent. A path
/// therefore counts only if the Compose files mount it, or if the service has the key that only this checkout can
/// derive for it.
fn may_send(input: Input<'_>, sent: &SentPath) -> bool {
    let path = sent.local_path(input);
    let is_declared = input.stack.binds.iter().any(|bind| normalize(&bind.source) == path);
    is_declared || sent.is_from_this_checkout(input)
}

/// Returns whether the service has an image of project files, a config or a secret at the target.
fn has_immutable_copy(spec: &ServiceSpec, target: &str) -> bool {
    let Some(container) = container(spec) else { return false };
    let has_image = container
        .mounts
        .iter()
        .any(|mount| mount.target == target && is_sent_image(mount));
    let has_config = container
        .configs
        .iter()
        .any(|config| is_at(config.file.as_ref(), target));
    let has_secret = container
        .secrets
        .iter()
        .any(|secret| is_at(secret.file.as_ref(), target));
    has_image || has_config || has_secret
}

fn is_sent_image(mount: &Mount) -> bool {
    mount.kind == Some(MountType::Image) && project_files::is_reference(&mount.source)
}

fn is_at(file: Option<&FileTarget>, target: &str) -> bool {
    file.is_some_and(|file| Path::new(&file.name) == normalize(Path::new(target)))
}

/// Turns the `sent` paths of a deployed service back into the bind mounts that they were made from.
fn restore_binds(input: Input<'_>, service: &Service, sent: SentPaths) -> Refreshed {
    let mut spec = service.spec.clone();
    let container = container_mut(&mut spec);
    for (target, SentPath { path, .. }) in &sent {
        let is_writable =
            spec::mounts(&service.spec).any(|mount| mount.target == *target && is_of_copy(mount) && !mount.read_only);
        let bind = Mount {
            kind: Some(MountType::Bind),
            source: input.stack.directory.join(path).display().to_string(),
            target: target.clone(),
            read_only: !is_writable,
            bind_options: Some(BindOptions {
                create_mountpoint: true,
                ..BindOptions::default()
            }),
            ..Mount::default()
        };
        container.configs.retain(|config| !is_at(config.file.as_ref(), target));
        container.secrets.retain(|secret| !is_at(secret.file.as_ref(), target));
        match container.mounts.iter_mut().find(|mount| mount.target == *target) {
            Some(mount) => *mount = bind,
            None => container.mounts.push(bind),
        }
    }
    Refreshed { spec, sent }
}
