//! Describes each of Docker's services and standalone containers as a group of its own, with its *ties*: the things
//! that it may share with others. Those that have a tie in common end up in one group.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_api::types::{ContainerInspect, MountPoint, MountType, RestartCondition, ServiceSpec, TaskState};

use super::{Group, GroupContainer, GroupService, GroupVolume};
use crate::docker_paths::{self, DockerPath};
use crate::inventory::{DockerHost, DockerService, DockerTask, Inventory, is_anonymous, is_predefined, volume_names};

const STACK_LABEL: &str = "com.docker.stack.namespace";
const PROJECT_LABEL: &str = "com.docker.compose.project";

/// A path in these directories is no tie: unrelated members mount such paths, and keep no data there.
const SYSTEM_DIRECTORIES: [&str; 6] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/run"];

/// Something that keeps the members who share it in one group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tie {
    /// The name of a stack or a project. A member that has neither has its own name.
    Name(String),
    /// A network's ID.
    Network(String),
    /// A volume's name, on any host, because a share has one name on all of them.
    Volume(String),
    /// A host path that members write to.
    Path(String),
    /// A container that others can refer to, by its ID or its name.
    Container { host: String, reference: String },
}

/// One service or container, before its ties are followed.
pub(super) struct Candidate {
    /// Has only this member, and its volumes.
    pub(super) group: Group,
    /// The group's name is that of a stack or a project.
    pub(super) has_stack: bool,
    pub(super) ties: Vec<Tie>,
}

/// Returns a candidate for each service, and then for each standalone container.
pub(super) fn candidates(inventory: &Inventory) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for service in &inventory.services {
        candidates.push(Candidate::of_service(inventory, service));
    }
    for host in &inventory.hosts {
        for container in &host.containers {
            candidates.push(Candidate::of_container(inventory, host, container));
        }
    }
    candidates
}

/// Ties each candidate to those that write to a directory above one of its own written paths. The root directory does
/// not count, because a tool that mounts the whole host would join unrelated groups.
///
/// These ties do not reach into or out of a group that has `begun` to move. An earlier release may have formed it
/// without them, and its name and members must not change.
pub(super) fn tie_nested_paths(candidates: &mut [Candidate], begun: &[Group]) {
    let mut written = BTreeSet::new();
    for candidate in candidates.iter() {
        let group = candidate.position_in(begun);
        written.extend(candidate.written_paths().into_iter().map(|path| (group, path)));
    }
    for candidate in candidates {
        let group = candidate.position_in(begun);
        for path in candidate.written_paths() {
            // The first slash is the root directory.
            for (end, _) in path.match_indices('/').skip(1) {
                let above = path[..end].to_owned();
                if written.contains(&(group, above.clone())) {
                    candidate.ties.push(Tie::Path(above));
                }
            }
        }
    }
}

impl Candidate {
    fn new(name: &str, stack: Option<&String>) -> Self {
        let name = stack.map_or(name, String::as_str).to_owned();
        let ties = vec![Tie::Name(name.clone())];
        Self {
            group: Group {
                name,
                ..Group::default()
            },
            has_stack: stack.is_some(),
            ties,
        }
    }

    fn of_service(inventory: &Inventory, docker: &DockerService) -> Self {
        let spec = &docker.service.spec;
        let mut candidate = Self::new(&spec.name, spec.labels.get(STACK_LABEL));
        for attachment in spec.task_template.networks.iter().chain(&spec.networks) {
            if let Some(network) = inventory.network(&attachment.target)
                && !is_predefined(&network.name)
            {
                candidate.ties.push(Tie::Network(network.id.clone()));
            }
        }
        let mut slots = BTreeMap::new();
        for task in &docker.tasks {
            let Some(host) = inventory.host(&task.host) else {
                continue;
            };
            for name in named_volumes(task) {
                candidate.add_volume(host, name);
            }
            candidate.add_bound_volumes(host, &task.mounts);
            // The tasks of a global service have no slots, which Docker reports as slot 0.
            let has_slot = task.slot > 0;
            if has_slot && has_data_on_host(task) {
                slots.insert(task.slot, task.host.clone());
            }
        }
        candidate.add_mounts_of_spec(inventory, spec);
        candidate.group.services.push(GroupService {
            id: docker.service.id.clone(),
            version: docker.service.version.index,
            name: spec.name.clone(),
            slots,
            is_completed: is_completed(docker),
        });
        candidate
    }

    fn of_container(inventory: &Inventory, host: &DockerHost, container: &ContainerInspect) -> Self {
        let name = container.name.trim_start_matches('/');
        let mut candidate = Self::new(name, container.config.labels.get(PROJECT_LABEL));
        let attachments = container.network_settings.networks.keys();
        for attached in attachments.filter(|network| !is_predefined(network)) {
            let mut networks = host.networks.iter().chain(&inventory.networks);
            if let Some(network) = networks.find(|network| network.name == *attached || network.id == *attached) {
                candidate.ties.push(Tie::Network(network.id.clone()));
            }
        }
        for volume in volume_names(&container.mounts) {
            candidate.add_volume(host, volume);
        }
        candidate.add_bound_volumes(host, &container.mounts);
        for mount in &container.mounts {
            if mount.kind == "bind" && mount.read_write {
                candidate.add_written_path(&mount.source);
            }
        }
        // A container is also tied to its own name and ID, so that it meets the containers that refer to it by either.
        let own_references = [name, &container.id];
        for reference in referenced_containers(container).into_iter().chain(own_references) {
            candidate.ties.push(Tie::Container {
                host: host.name.clone(),
                reference: reference.to_owned(),
            });
        }
        candidate.group.containers.push(GroupContainer {
            host: host.name.clone(),
            id: container.id.clone(),
            name: name.to_owned(),
            is_running: container.state.running,
        });
        candidate
    }

    /// Adds the paths and volumes in a service's spec. Call it after those of the tasks have been added.
    fn add_mounts_of_spec(&mut self, inventory: &Inventory, spec: &ServiceSpec) {
        let Some(container) = &spec.task_template.container_spec else {
            return;
        };
        for mount in &container.mounts {
            if mount.kind == Some(MountType::Bind) && !mount.read_only {
                self.add_written_path(&mount.source);
            }
            if mount.kind == Some(MountType::Bind) {
                for name in inventory
                    .hosts
                    .iter()
                    .filter_map(|host| bound_volume(host, &mount.source))
                {
                    self.add_volume_of_spec(inventory, name);
                }
            }
            if mount.kind == Some(MountType::Volume) && !mount.source.is_empty() {
                self.add_volume_of_spec(inventory, &mount.source);
            }
        }
    }

    fn add_volume_of_spec(&mut self, inventory: &Inventory, name: &str) {
        self.ties.push(Tie::Volume(name.to_owned()));
        // If no task shows which host's copy is the current one, all of them move.
        let is_located = self.group.volumes.iter().any(|volume| volume.name == name);
        if !is_located {
            for host in &inventory.hosts {
                self.add_volume(host, name);
            }
        }
    }

    fn add_bound_volumes(&mut self, host: &DockerHost, mounts: &[MountPoint]) {
        for mount in mounts.iter().filter(|mount| mount.kind == "bind") {
            if let Some(name) = bound_volume(host, &mount.source) {
                self.add_volume(host, name);
            }
        }
    }

    /// Returns the index of the group that has this service or container.
    fn position_in(&self, groups: &[Group]) -> Option<usize> {
        let own_id = self.group.member_ids().next()?;
        groups
            .iter()
            .position(|group| group.member_ids().any(|id| id == own_id))
    }

    fn written_paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for tie in &self.ties {
            if let Tie::Path(path) = tie {
                paths.push(path.clone());
            }
        }
        paths
    }

    fn add_written_path(&mut self, path: &str) {
        let is_system_path = SYSTEM_DIRECTORIES
            .iter()
            .any(|directory| Path::new(path).starts_with(directory));
        if !is_system_path {
            self.ties.push(Tie::Path(path.trim_end_matches('/').to_owned()));
        }
    }

    /// Adds a tie, and the host's copy of the volume if it has one.
    fn add_volume(&mut self, host: &DockerHost, name: &str) {
        self.ties.push(Tie::Volume(name.to_owned()));
        if let Some(volume) = host.volumes.get(name) {
            self.group.volumes.push(GroupVolume::new(host, volume));
        }
    }
}

/// Returns the volume whose data a bind source leads into.
fn bound_volume<'a>(host: &'a DockerHost, source: &str) -> Option<&'a str> {
    match docker_paths::locate(host, source)? {
        DockerPath::InVolume { name, .. } => Some(name),
        DockerPath::AroundVolume | DockerPath::BesideVolumes | DockerPath::InDataRoot => None,
    }
}

fn named_volumes(task: &DockerTask) -> impl Iterator<Item = &str> {
    volume_names(&task.mounts).filter(|name| !is_anonymous(name))
}

fn has_data_on_host(task: &DockerTask) -> bool {
    named_volumes(task).next().is_some() || task.mounts.iter().any(|mount| mount.kind == "bind")
}

/// Returns whether all tasks of the service have ended, and Docker will not start them again.
fn is_completed(docker: &DockerService) -> bool {
    if docker.is_busy {
        return false;
    }
    let spec = &docker.service.spec;
    let mut states = docker.tasks.iter().map(|task| task.state);
    let is_job = spec.mode.replicated_job.is_some() || spec.mode.global_job.is_some();
    if is_job {
        return states.all(|state| state > TaskState::Running);
    }
    let policy = spec.task_template.restart_policy.as_ref();
    let condition = policy.map(|policy| policy.condition).unwrap_or_default();
    let is_final = |state: TaskState| match condition {
        RestartCondition::None => matches!(state, TaskState::Complete | TaskState::Failed),
        RestartCondition::OnFailure => state == TaskState::Complete,
        RestartCondition::Any => false,
    };
    !docker.tasks.is_empty() && states.all(is_final)
}

/// Returns the IDs or names of the containers whose namespaces or volumes this one uses, or that it has links to.
fn referenced_containers(container: &ContainerInspect) -> Vec<&str> {
    let config = &container.host_config;
    let mut references = Vec::new();
    for mode in [&config.network_mode, &config.pid_mode, &config.ipc_mode] {
        if let Some(owner) = mode.strip_prefix("container:") {
            references.push(owner);
        }
    }
    // A link looks like `/db:/web/alias`, and an entry of `volumes_from` like `db:ro`. Both begin with the container.
    for entry in config.links.iter().chain(&config.volumes_from).flatten() {
        if let Some(container) = entry.trim_start_matches('/').split(':').next() {
            references.push(container);
        }
    }
    references
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(path: &str) -> Candidate {
        let mut candidate = Candidate::new(path, None);
        candidate.group.services.push(GroupService {
            id: path.to_owned(),
            ..GroupService::default()
        });
        candidate.add_written_path(path);
        candidate
    }

    fn are_tied(paths: [&str; 2], begun: &[Group]) -> bool {
        let mut candidates = paths.map(writer);
        tie_nested_paths(&mut candidates, begun);
        candidates[0].ties.iter().any(|tie| candidates[1].ties.contains(tie))
    }

    #[test]
    fn the_writers_of_nested_paths_are_tied() {
        assert!(are_tied(["/srv/app/data/db", "/srv/app/"], &[]));
        assert!(!are_tied(["/srv/app", "/srv/app2"], &[]));
        assert!(!are_tied(["/srv/app", "/"], &[]));
        assert!(!are_tied(["/srv/app", "/srv"], &[writer("/srv").group]));
    }
}
