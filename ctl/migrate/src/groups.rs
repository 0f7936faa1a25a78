//! Divides Docker's services and containers into the groups that must move together. Does no I/O.
//!
//! The two systems' networks cannot reach each other, and a volume must never have a writer in both. So members of one
//! stack or project, on one network, or with one volume or writable host path are in one group. Stopping them in Docker changes no group's
//! name or members, but it loses the tasks, from which slots and volumes are known.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_api::types::{ContainerInspect, MountPoint, MountType, RestartCondition, TaskState, Volume};

use crate::inventory::{DockerHost, DockerService, Inventory};

const STACK_LABEL: &str = "com.docker.stack.namespace";
const PROJECT_LABEL: &str = "com.docker.compose.project";

/// The group of the named volumes that nothing mounts, such as those of a Compose project that is down.
const UNUSED_VOLUMES: &str = "unused-volumes";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    /// The first of its stacks and projects, or else of its members.
    pub(crate) name: String,
    pub(crate) services: Vec<GroupService>,
    pub(crate) containers: Vec<GroupContainer>,
    pub(crate) volumes: Vec<GroupVolume>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupService {
    /// The ID and the version are Docker's.
    pub(crate) id: String,
    pub(crate) version: u64,
    pub(crate) name: String,
    /// The host of each slot that has mounted a volume or a host path. Empty for a global service.
    pub(crate) slots: BTreeMap<u64, String>,
    /// It is a job, or a service that is not restarted, and all its tasks have ended. It must not run again.
    pub(crate) is_completed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupContainer {
    pub(crate) host: String,
    /// Docker's.
    pub(crate) id: String,
    /// Without the leading slash.
    pub(crate) name: String,
    pub(crate) is_running: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupVolume {
    pub(crate) host: String,
    pub(crate) name: String,
    /// 0 for a share, a device or a plugin's volume, which needs no copy.
    pub(crate) bytes: u64,
}

impl GroupVolume {
    fn new(host: &DockerHost, volume: &Volume) -> Self {
        let bytes = volume
            .usage_data
            .as_ref()
            .and_then(|usage| u64::try_from(usage.size).ok());
        Self {
            host: host.name.clone(),
            name: volume.name.clone(),
            bytes: if has_data(volume) { bytes.unwrap_or(0) } else { 0 },
        }
    }
}

/// What joins two members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tie {
    /// A stack or a project. For a member that has neither, its own name.
    Name(String),
    /// A network's ID.
    Network(String),
    /// On any host, because a share has one name on all of them.
    Volume(String),
    /// A directory of a host that members write to.
    Path(String),
    /// A host, and a container's ID or name.
    Container(String, String),
}

/// A group of one, before the ties are followed.
struct Member {
    group: Group,
    has_stack: bool,
    ties: Vec<Tie>,
}

/// Returns the groups in the order of their names. The volumes of the groups that have `begun` to move only look unused.
pub(crate) fn groups(inventory: &Inventory, begun: &[Group]) -> Vec<Group> {
    let mut members: Vec<Member> = inventory
        .services
        .iter()
        .map(|it| service_member(inventory, it))
        .collect();
    for host in &inventory.hosts {
        members.extend(
            host.containers
                .iter()
                .map(|container| container_member(inventory, host, container)),
        );
    }
    let mut tied: BTreeMap<&Tie, Vec<usize>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        member
            .ties
            .iter()
            .for_each(|tie| tied.entry(tie).or_default().push(index));
    }
    let mut unused = Group {
        name: UNUSED_VOLUMES.to_owned(),
        ..Group::default()
    };
    let others = begun.iter().filter(|group| group.name != UNUSED_VOLUMES);
    let moved: BTreeSet<&String> = others
        .flat_map(|group| &group.volumes)
        .map(|volume| &volume.name)
        .collect();
    for host in &inventory.hosts {
        let is_unused = |name: &String| {
            !is_anonymous(name) && !moved.contains(name) && !tied.contains_key(&Tie::Volume(name.clone()))
        };
        let volumes = host
            .volumes
            .values()
            .filter(|volume| is_unused(&volume.name) && volume.cluster_volume.is_none());
        unused
            .volumes
            .extend(volumes.map(|volume| GroupVolume::new(host, volume)));
    }
    let mut groups: BTreeMap<String, Group> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for start in 0..members.len() {
        let mut found = Vec::new();
        let mut waiting = vec![start];
        while let Some(index) = waiting.pop() {
            if seen.insert(index) {
                found.push(&members[index]);
                waiting.extend(members[index].ties.iter().filter_map(|tie| tied.remove(&tie)).flatten());
            }
        }
        if let Some(group) = merge(&found) {
            groups.insert(group.name.clone(), group);
        }
    }
    if !unused.volumes.is_empty() {
        let group = groups.entry(unused.name.clone()).or_default();
        group.name = unused.name;
        group.volumes.extend(unused.volumes);
    }
    groups.into_values().collect()
}

/// Returns the volumes with data that are in none of `groups`: copies on other hosts, and unused anonymous volumes.
pub(crate) fn uncopied_volumes(inventory: &Inventory, groups: &[&Group]) -> Vec<GroupVolume> {
    let copied: BTreeSet<_> = groups
        .iter()
        .flat_map(|it| &it.volumes)
        .map(|it| (&it.host, &it.name))
        .collect();
    let mut left = Vec::new();
    for host in &inventory.hosts {
        let of_tasks: BTreeSet<&str> = host
            .tasks
            .values()
            .flat_map(|(_, mounts)| volume_names(mounts))
            .collect();
        let goes_with_task = |name: &str| is_anonymous(name) && of_tasks.contains(name);
        let volumes = host
            .volumes
            .values()
            .filter(|it| !copied.contains(&(&host.name, &it.name)));
        left.extend(
            volumes
                .filter(|it| !goes_with_task(&it.name))
                .map(|volume| GroupVolume::new(host, volume)),
        );
    }
    left.retain(|volume| volume.bytes > 0);
    left
}

fn merge(members: &[&Member]) -> Option<Group> {
    let (_, name) = members
        .iter()
        .map(|member| (!member.has_stack, &member.group.name))
        .min()?;
    let mut services = BTreeMap::new();
    let mut containers = BTreeMap::new();
    let mut volumes = BTreeMap::new();
    for Member { group, .. } in members {
        services.extend(group.services.iter().map(|it| (&it.name, it.clone())));
        containers.extend(group.containers.iter().map(|it| ((&it.host, &it.name), it.clone())));
        volumes.extend(group.volumes.iter().map(|it| ((&it.host, &it.name), it.clone())));
    }
    Some(Group {
        name: name.clone(),
        services: services.into_values().collect(),
        containers: containers.into_values().collect(),
        volumes: volumes.into_values().collect(),
    })
}

impl Member {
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

    fn add_written_path(&mut self, path: &str) {
        let is_system = |directory: &&str| std::path::Path::new(path).starts_with(directory);
        if !["/dev", "/etc", "/proc", "/run", "/sys", "/var/run"]
            .iter()
            .any(is_system)
        {
            self.ties.push(Tie::Path(path.trim_end_matches('/').to_owned()));
        }
    }

    fn add_volume(&mut self, host: &DockerHost, name: &str) {
        self.ties.push(Tie::Volume(name.to_owned()));
        self.group
            .volumes
            .extend(host.volumes.get(name).map(|volume| GroupVolume::new(host, volume)));
    }
}

fn service_member(inventory: &Inventory, docker: &DockerService) -> Member {
    let DockerService {
        service,
        tasks,
        is_busy,
    } = docker;
    let spec = &service.spec;
    let mut member = Member::new(&spec.name, spec.labels.get(STACK_LABEL));
    for attachment in spec.task_template.networks.iter().chain(&spec.networks) {
        let network = inventory.network(&attachment.target);
        member.ties.extend(
            network
                .filter(|it| !is_predefined(&it.name))
                .map(|it| Tie::Network(it.id.clone())),
        );
    }
    let mut slots = BTreeMap::new();
    for task in tasks {
        let Some(host) = inventory.host(&task.host) else {
            continue;
        };
        let named: Vec<&str> = volume_names(&task.mounts).filter(|name| !is_anonymous(name)).collect();
        named.iter().for_each(|name| member.add_volume(host, name));
        if task.slot > 0 && (!named.is_empty() || task.mounts.iter().any(|mount| mount.kind == "bind")) {
            slots.insert(task.slot, task.host.clone());
        }
    }
    let mounts = spec
        .task_template
        .container_spec
        .iter()
        .flat_map(|container| &container.mounts);
    for mount in mounts
        .clone()
        .filter(|mount| mount.kind == Some(MountType::Bind) && !mount.read_only)
    {
        member.add_written_path(&mount.source);
    }
    for mount in mounts.filter(|mount| mount.kind == Some(MountType::Volume) && !mount.source.is_empty()) {
        member.ties.push(Tie::Volume(mount.source.clone()));
        // No container shows which copy is current.
        if member.group.volumes.iter().all(|volume| volume.name != mount.source) {
            inventory
                .hosts
                .iter()
                .for_each(|host| member.add_volume(host, &mount.source));
        }
    }
    let is_job = spec.mode.replicated_job.is_some() || spec.mode.global_job.is_some();
    let restart = spec
        .task_template
        .restart_policy
        .as_ref()
        .map(|policy| policy.condition)
        .unwrap_or_default();
    let has_ended = |state: TaskState| match restart {
        _ if is_job => state > TaskState::Running,
        RestartCondition::None => matches!(state, TaskState::Complete | TaskState::Failed),
        RestartCondition::OnFailure => state == TaskState::Complete,
        RestartCondition::Any => false,
    };
    let is_completed = !is_busy && (is_job || !tasks.is_empty()) && tasks.iter().all(|task| has_ended(task.state));
    member.group.services.push(GroupService {
        id: service.id.clone(),
        version: service.version.index,
        name: spec.name.clone(),
        slots,
        is_completed,
    });
    member
}

fn container_member(inventory: &Inventory, host: &DockerHost, container: &ContainerInspect) -> Member {
    let name = container.name.trim_start_matches('/');
    let mut member = Member::new(name, container.config.labels.get(PROJECT_LABEL));
    for attached in container
        .network_settings
        .networks
        .keys()
        .filter(|name| !is_predefined(name))
    {
        let mut networks = host.networks.iter().chain(&inventory.networks);
        let network = networks.find(|network| network.name == *attached || network.id == *attached);
        member
            .ties
            .extend(network.map(|network| Tie::Network(network.id.clone())));
    }
    volume_names(&container.mounts).for_each(|volume| member.add_volume(host, volume));
    for mount in container
        .mounts
        .iter()
        .filter(|mount| mount.kind == "bind" && mount.read_write)
    {
        member.add_written_path(&mount.source);
    }
    let config = &container.host_config;
    let modes = [&config.network_mode, &config.pid_mode, &config.ipc_mode];
    let mut others: Vec<&str> = modes
        .iter()
        .filter_map(|mode| mode.strip_prefix("container:"))
        .collect();
    for reference in config.links.iter().chain(&config.volumes_from).flatten() {
        others.extend(reference.trim_start_matches('/').split(':').next());
    }
    for other in others.into_iter().chain([name, &container.id]) {
        member.ties.push(Tie::Container(host.name.clone(), other.to_owned()));
    }
    member.group.containers.push(GroupContainer {
        host: host.name.clone(),
        id: container.id.clone(),
        name: name.to_owned(),
        is_running: container.state.running,
    });
    member
}

pub(crate) fn volume_names(mounts: &[MountPoint]) -> impl Iterator<Item = &str> {
    mounts
        .iter()
        .filter(|mount| mount.kind == "volume")
        .map(|mount| mount.name.as_str())
}

/// Returns whether the volume's data is in the daemon's own directory.
pub(crate) fn has_data(volume: &Volume) -> bool {
    volume.driver == "local"
        && !volume
            .options
            .as_ref()
            .is_some_and(|options| options.contains_key("device"))
}

pub(crate) fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Returns whether dockerd creates a network of this name by itself.
pub(crate) fn is_predefined(network: &str) -> bool {
    ["bridge", "host", "none", "docker_gwbridge"].contains(&network)
}
