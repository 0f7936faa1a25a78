//! Decides what `down` and `compose rm` remove: which services, which of their networks, secrets and configs, and which
//! volumes.
//!
//! A command touches only what its Compose files name, because other files may describe other services of the same
//! stack. Without files, the stack's label decides. `--volumes` never deletes a volume that holds a *project path*,
//! which is a bind-mounted path such as `./data` that was copied to the swarm.
//!
//! A volume is *unlisted* if no node lists it, and only the managers'
//! records know it.

use std::collections::BTreeMap;

use shoal_api::types::{Mount, MountType, NodeVolume, Service, ServiceSpec, VolumeRecord};
use shoal_compose::{RUN_VOLUME_LABEL, STACK_LABEL};
use shoal_syntax::label::{self, ANONYMOUS, FILL_FROM, ONE_OFF_OF, Value};
use shoal_syntax::template_name;

use crate::Names;

/// The label that Docker Compose sets on the volumes that it creates.
const COMPOSE_PROJECT_LABEL: &str = "com.docker.compose.project";
const SLOT_TEMPLATE: &str = "{{.Task.Slot}}";
/// The most digits that are taken for a slot's number at the end of a volume's name. The name of a project path's
/// volume ends in a digest instead, which may happen to have only digits, but is longer.
const SLOT_DIGITS_MAX: usize = 6;

/// A command that removes services.
#[derive(Clone, Debug)]
pub struct Down {
    pub stack: String,
    pub target: Target,
    /// `None` if the command has only the project's name.
    pub files: Option<Files>,
    pub deletes: Deletes,
}

/// The services that a command is for.
#[derive(Clone, Debug)]
pub enum Target {
    /// `shoal down`: all of the stack.
    Stack,
    /// `shoal compose down`: the named services and those that depend on them, or else all that the Compose files
    /// select. An orphan is a service of the stack that the Compose files do not define.
    Project { named: Names, removes_orphans: bool },
    /// `shoal compose rm`: exactly these, and none of their named volumes.
    Services(Names),
}

/// The data that the flags ask to delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deletes {
    pub volumes: bool,
    /// Also the anonymous volumes that the services had before their present ones.
    pub earlier_volumes: bool,
    /// The volumes that hold project paths.
    pub project_files: bool,
}

/// What the given Compose files say.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// The services of all profiles.
    pub services: Names,
    /// The services of the active profiles, or the named ones with their dependencies.
    pub selected: Names,
    pub volumes: Vec<DeclaredVolume>,
}

/// An entry of the Compose files' `volumes`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeclaredVolume {
    /// Its name in the swarm, which may be a template.
    pub name: String,
    pub is_external: bool,
    /// A selected service mounts it. Compose ignores the other declarations.
    pub is_selected: bool,
}

/// What becomes of one copy of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is another project's and the command does not name it, or no flag asks for its kind.
    Unrelated,
    Keep(KeepReason),
    Delete,
    /// Only the managers' record of the volume is removed. The data is already gone, and the record would make the next
    /// `up` wait for it.
    Forget,
}

/// Why a volume of the project stays, although the command deletes data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepReason {
    External,
    NotInFiles,
    /// The Compose files declare it, but it has another project's label, as after a rename of the project.
    OtherProject,
    /// `run --volume` has created it.
    CreatedByRun,
    InUse,
    ProjectPath,
    /// It also holds paths that the Compose files do not mount. See [`crate::NamedPaths::cover`].
    OtherPaths,
    EarlierAnonymous,
}

/// What a volume is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Named,
    Anonymous,
    ProjectPath,
}

impl Down {
    /// Returns the services to remove, with their one-off jobs. As in Compose, a `run` in progress goes only with
    /// `--remove-orphans`, or with the whole stack. `depends_on` has each deployed service's dependencies.
    #[must_use]
    pub fn services(&self, deployed: &[Service], depends_on: &BTreeMap<String, Vec<String>>) -> Vec<Service> {
        let dependents = self.named_with_dependents(depends_on);
        let is_removed = |name: &String| match &self.target {
            Target::Stack => true,
            Target::Services(names) => names.contains(name),
            Target::Project { named, removes_orphans } => {
                // A service of an inactive profile is in the Compose files, and so is no orphan.
                let is_orphan = !self.is_in_compose_files(name);
                let is_asked_for = if named.is_empty() {
                    self.is_selected(name)
                } else {
                    dependents.contains(name)
                };
                is_asked_for || (is_orphan && *removes_orphans)
            }
        };
        let ends_runs = match &self.target {
            Target::Stack => true,
            Target::Project { removes_orphans, .. } => *removes_orphans,
            Target::Services(_) => false,
        };
        deployed
            .iter()
            .filter(|service| ends_runs || !is_run(&service.spec))
            .filter(|service| is_removed(owning_service(&service.spec)))
            .cloned()
            .collect()
    }

    /// Returns the named services and those that depend on them. Compose removes a service's dependents too, but only
    /// those that the command has selected anyway.
    fn named_with_dependents(&self, depends_on: &BTreeMap<String, Vec<String>>) -> Names {
        let Target::Project { named, .. } = &self.target else {
            return Names::new();
        };
        let mut names = named.clone();
        loop {
            let count_before = names.len();
            for (service, dependencies) in depends_on {
                let is_dependent = dependencies.iter().any(|dependency| names.contains(dependency));
                if is_dependent && self.is_selected(service) {
                    names.insert(service.clone());
                }
            }
            if names.len() == count_before {
                return names;
            }
        }
    }

    fn is_in_compose_files(&self, service: &String) -> bool {
        self.files.as_ref().is_none_or(|files| files.services.contains(service))
    }

    fn is_selected(&self, service: &String) -> bool {
        self.files.as_ref().is_none_or(|files| files.selected.contains(service))
    }

    /// Decides about a volume once the `removed` services are gone. `remaining` has the services of all stacks.
    #[must_use]
    pub fn fate(&self, volume: &NodeVolume, removed: &[Service], remaining: &[Service]) -> Fate {
        let kind = self.kind(volume, removed);
        if !self.concerns(kind) {
            return Fate::Unrelated;
        }
        if !self.owns(volume, kind) {
            let is_asked_for =
                kind == Kind::Named && self.declares(volume) && self.reason_to_keep_named(volume).is_none();
            return if is_asked_for {
                Fate::Keep(KeepReason::OtherProject)
            } else {
                Fate::Unrelated
            };
        }
        if self.declaration(volume).is_some_and(|declared| declared.is_external) {
            return Fate::Keep(KeepReason::External);
        }
        if kind == Kind::ProjectPath && !self.deletes.project_files {
            return Fate::Keep(KeepReason::ProjectPath);
        }
        // A stopped service has no task that would mark a record as in use, so the remaining services' specs are
        // checked too.
        let is_used_by_task = volume.records.iter().any(|record| record.in_use);
        if is_used_by_task || remaining.iter().any(|service| mounts(service, volume)) {
            return Fate::Keep(KeepReason::InUse);
        }
        let reason_to_keep = match kind {
            Kind::ProjectPath => None,
            Kind::Named => self.reason_to_keep_named(volume),
            Kind::Anonymous => self.reason_to_keep_anonymous(volume, removed),
        };
        match reason_to_keep {
            Some(reason) => Fate::Keep(reason),
            None if volume.unlisted => Fate::Forget,
            None => Fate::Delete,
        }
    }

    /// Returns whether the command deletes volumes of this kind, or must say why it keeps them.
    fn concerns(&self, kind: Kind) -> bool {
        // `rm` is about containers, so nobody expects it to delete more than their anonymous volumes.
        let is_rm = matches!(self.target, Target::Services(_));
        match kind {
            Kind::ProjectPath if self.deletes.project_files => true,
            Kind::ProjectPath | Kind::Named => self.deletes.volumes && !is_rm,
            Kind::Anonymous => self.deletes.volumes,
        }
    }

    /// Returns whether the volume exists, and holds paths of this project.
    #[must_use]
    pub fn is_own_copy(&self, volume: &NodeVolume) -> bool {
        !volume.unlisted && kind_by_labels(&volume.labels) == Kind::ProjectPath && self.owns(volume, Kind::ProjectPath)
    }

    /// Returns what the volume is for.
    fn kind(&self, volume: &NodeVolume, removed: &[Service]) -> Kind {
        if !volume.unlisted {
            return kind_by_labels(&volume.labels);
        }
        // An unlisted volume has lost its labels with its data. Its kind is inferred from the removed services' mounts,
        // from the Compose files, or else from its name.
        let mut matching_mounts = removed
            .iter()
            .flat_map(volume_mounts)
            .filter(|mount| can_expand_to(&mount.source, &volume.name));
        if let Some(options) = matching_mounts.find_map(|mount| mount.volume_options.as_ref()) {
            return kind_by_labels(&options.labels);
        }
        if self.declaration(volume).is_some() {
            return Kind::Named;
        }
        let last_word = volume.name.rsplit('-').next().unwrap_or_default();
        let ends_with_slot = last_word.len() <= SLOT_DIGITS_MAX && last_word.parse::<u64>().is_ok();
        if ends_with_slot {
            Kind::Anonymous
        } else {
            Kind::ProjectPath
        }
    }

    /// Returns whether the volume belongs to this project: by its label, or else by what the Compose files say.
    fn owns(&self, volume: &NodeVolume, kind: Kind) -> bool {
        let project_label = volume
            .labels
            .get(STACK_LABEL)
            .or(volume.labels.get(COMPOSE_PROJECT_LABEL));
        if let Some(project) = project_label {
            return *project == self.stack;
        }
        let Some(files) = &self.files else { return false };
        let is_lost_by_project = |record: &VolumeRecord| {
            let is_lost = record.node_removed || record.missing;
            is_lost && files.services.contains(&record.service)
        };
        match kind {
            Kind::Named => self.declares(volume),
            Kind::Anonymous | Kind::ProjectPath => volume.unlisted && volume.records.iter().any(is_lost_by_project),
        }
    }

    /// Returns whether the Compose files declare the volume as their own. A template does not count, because it fits the
    /// names of other projects too.
    fn declares(&self, volume: &NodeVolume) -> bool {
        let mut declarations = self.files.iter().flat_map(|files| &files.volumes);
        declarations.any(|declared| !declared.is_external && declared.name == volume.name)
    }

    /// Returns the Compose files' declaration of the volume. If several fit, an external one wins, and then a selected
    /// one.
    fn declaration(&self, volume: &NodeVolume) -> Option<&DeclaredVolume> {
        let declarations = self.files.iter().flat_map(|files| &files.volumes);
        declarations
            .filter(|declared| can_expand_to(&declared.name, &volume.name))
            .max_by_key(|declared| (declared.is_external, declared.is_selected))
    }

    fn reason_to_keep_named(&self, volume: &NodeVolume) -> Option<KeepReason> {
        if self.files.is_none() && volume.labels.contains_key(RUN_VOLUME_LABEL) {
            return Some(KeepReason::CreatedByRun);
        }
        let is_asked_for = match (&self.files, &self.target) {
            (None, _) => true,
            (Some(_), Target::Stack) => self.declaration(volume).is_some(),
            (Some(_), Target::Project { .. } | Target::Services(_)) => {
                self.declaration(volume).is_some_and(|declared| declared.is_selected)
            }
        };
        if is_asked_for {
            None
        } else {
            Some(KeepReason::NotInFiles)
        }
    }

    /// Returns whether the volume was made for one of the services that the command is for.
    fn was_of_target(&self, volume: &NodeVolume) -> bool {
        if let Some(record) = volume.records.iter().find(|record| !record.service.is_empty()) {
            return self.is_target(&record.service);
        }
        // The service is unknown, so only a command for every service may delete the volume.
        let names_services = match &self.target {
            Target::Stack => false,
            Target::Project { named, .. } => !named.is_empty(),
            Target::Services(_) => true,
        };
        self.files.is_none() && !names_services
    }

    fn is_target(&self, service: &String) -> bool {
        match &self.target {
            Target::Stack => self.is_in_compose_files(service),
            Target::Project { named, .. } if named.is_empty() => self.is_selected(service),
            Target::Project { named, .. } | Target::Services(named) => named.contains(service),
        }
    }

    /// Returns `None` if the anonymous volume is deleted. That is so if a removed service of the Compose files mounts
    /// it now, or if one of the command's services had it earlier and the command deletes earlier volumes too.
    fn reason_to_keep_anonymous(&self, volume: &NodeVolume, removed: &[Service]) -> Option<KeepReason> {
        // As in Compose, an orphan's volumes stay even if the orphan goes.
        let is_mounted_now = removed
            .iter()
            .any(|service| self.is_in_compose_files(owning_service(&service.spec)) && mounts(service, volume));
        if is_mounted_now {
            return None;
        }
        let deletes_earlier = self.deletes.earlier_volumes || matches!(self.target, Target::Stack);
        if !self.was_of_target(volume) {
            Some(KeepReason::NotInFiles)
        } else if deletes_earlier {
            None
        } else {
            Some(KeepReason::EarlierAnonymous)
        }
    }
}

/// Returns whether one of a stack's networks, secrets or configs goes with the `removed` services. While other services
/// of the stack remain, an object that no removed service used may be there for their rollback.
#[must_use]
pub fn is_left_over(id: &str, name: &str, removed: &[Service], remaining: &[Service]) -> bool {
    if remaining.is_empty() {
        return true;
    }
    let uses_object = |service: &Service| {
        let previous = service.rollback_spec();
        refers_to(&service.spec, id, name) || previous.is_some_and(|previous| refers_to(previous, id, name))
    };
    removed.iter().any(uses_object) && !remaining.iter().any(uses_object)
}

/// Returns whether the spec uses the network, secret or config with this ID and name.
fn refers_to(spec: &ServiceSpec, id: &str, name: &str) -> bool {
    let mut references: Vec<&str> = Vec::new();
    for network in spec.task_template.networks.iter().chain(&spec.networks) {
        references.push(network.target.as_str());
    }
    if let Some(container) = &spec.task_template.container_spec {
        references.extend(container.secrets.iter().map(|used| used.secret_name.as_str()));
        references.extend(container.configs.iter().map(|used| used.config_name.as_str()));
    }
    // A label may omit the stack's prefix.
    let prefix = match spec.labels.get(STACK_LABEL) {
        Some(stack) => format!("{stack}_"),
        None => String::new(),
    };
    let short_name = name.strip_prefix(&prefix).unwrap_or(name);
    let is_in_label = spec.labels.iter().any(|(key, value)| {
        let names_an_object = matches!(
            label::find(key).map(|row| &row.value),
            Some(Value::Secret(_) | Value::Config(_))
        );
        names_an_object && (value == name || value == short_name)
    });
    is_in_label || references.contains(&id) || references.contains(&name)
}

/// Returns whether the service is the job of a `run`, which exists for as long as its client is connected. The managers
/// name it like a template, and unlike the job of a `pre_start` step.
#[must_use]
pub fn is_run(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(ONE_OFF_OF) && template_name::may_be_template(&spec.name)
}

/// Returns the name of the service, or of the one whose one-off job it is.
fn owning_service(spec: &ServiceSpec) -> &String {
    spec.labels.get(ONE_OFF_OF).unwrap_or(&spec.name)
}

fn kind_by_labels(labels: &BTreeMap<String, String>) -> Kind {
    if labels.contains_key(FILL_FROM) {
        Kind::ProjectPath
    } else if labels.contains_key(ANONYMOUS) {
        Kind::Anonymous
    } else {
        Kind::Named
    }
}

fn volume_mounts(service: &Service) -> impl Iterator<Item = &Mount> {
    let mounts = service
        .spec
        .task_template
        .container_spec
        .iter()
        .flat_map(|container| &container.mounts);
    mounts.filter(|mount| mount.kind == Some(MountType::Volume))
}

/// Returns whether the service has volumes that nothing mounts once it is removed.
#[must_use]
pub fn has_anonymous_volumes(service: &Service) -> bool {
    let mut options = volume_mounts(service).filter_map(|mount| mount.volume_options.as_ref());
    options.any(|options| kind_by_labels(&options.labels) == Kind::Anonymous)
}

/// Returns whether the service's spec mounts the volume, in any slot.
#[must_use]
pub fn mounts(service: &Service, volume: &NodeVolume) -> bool {
    volume_mounts(service).any(|mount| {
        let source = mount.source.replace("{{.Service.Name}}", &service.spec.name);
        can_expand_to(&source, &volume.name)
    })
}

/// Returns whether a volume's name in a spec, which may be a template such as `data-{{.Task.Slot}}`, can expand to
/// `name`. Only the text before the first `{{` and after the last `}}` is compared.
fn can_expand_to(template: &str, name: &str) -> bool {
    let Some((start, _)) = template.split_once("{{") else {
        return template == name;
    };
    let Some((_, end)) = template.rsplit_once("}}") else {
        return template == name;
    };
    let Some(expansion) = name.strip_prefix(start).and_then(|rest| rest.strip_suffix(end)) else {
        return false;
    };
    // A slot expands to a number or a node's ID, which have only letters and digits. With any other character, the name
    // is that of another volume that begins alike.
    let is_only_slot = template == format!("{start}{SLOT_TEMPLATE}{end}");
    !is_only_slot || expansion.chars().all(|character| character.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests;
