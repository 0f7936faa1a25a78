//! From a task, an image and what stands already to the description that the keeper gets, and the record for people.
//!
//! Decides only; what it needs made (volumes, folders) is made before, by `mounts` and `create`.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;

pub(super) use shoal_proto::model::container_id;
use shoal_proto::model::{LogDriver, Resources as Wished, SHORT_ID, Task, Timestamp, Ulimit};
use shoal_runtime::seccomp::SeccompProfile;
use shoal_runtime::spec as runtime;
use shoal_worker_core::ContainerFile;

use super::files::file_mounts;
use super::health::Check;
use super::logs::plan_log;
use super::mounts::Mounted;
use super::process::{merge, process, seccomp, stop_signal};
use super::record::Folder;
use super::{
    ContainerError, ContainerOptions, ContainerRecord, LogSettings, NetworkSettings, Owner, StandaloneOptions,
};
use crate::executor::{Personal, StandingEndpoint};
use shoal_image::{ImageRecord, Rootfs};

/// What containers get unless their spec says otherwise.
#[derive(Debug, Clone, Default)]
pub(crate) struct ContainerDefaults {
    /// Resource limits.
    pub(crate) ulimits: Vec<Ulimit>,
    /// Sets `no_new_privs` unless a standalone container turns it off.
    pub(crate) no_new_privileges: bool,
    /// For containers that do not name a profile.
    pub(crate) seccomp_profile: SeccompProfile,
    /// Where output goes.
    pub(crate) log_driver: Option<LogDriver>,
    /// Absolute cgroup path.
    pub(crate) cgroup_parent: Option<String>,
    /// The host's name, for containers on its network.
    pub(crate) hostname: String,
}

/// What a container is planned from.
#[derive(Debug)]
pub(super) struct PlanInput<'a> {
    pub(super) id: &'a str,
    pub(super) task: &'a Task,
    pub(super) image: &'a ImageRecord,
    pub(super) rootfs: Rootfs,
    pub(super) mounts: Vec<Mounted>,
    /// Secrets and configs.
    pub(super) files: &'a [ContainerFile],
    pub(super) endpoint: Option<&'a StandingEndpoint>,
    pub(super) folder: &'a Folder,
    pub(super) defaults: &'a ContainerDefaults,
    pub(super) created_at: Timestamp,
    /// What a person wished, where it is no task's.
    pub(super) personal: Option<&'a Personal>,
}

/// A container, planned.
#[derive(Debug)]
pub(super) struct ContainerPlan {
    pub(super) spec: runtime::ContainerSpec,
    pub(super) record: ContainerRecord,
}

/// The spec's host name. Without one: the host's if the container shares its network or UTS namespace, else the short ID.
fn hostname(input: &PlanInput<'_>, options: &StandaloneOptions) -> Result<String, ContainerError> {
    let (host, shares_uts) = (&input.defaults.hostname, options.host_namespaces.uts);
    match &input.task.spec.container.hostname {
        Some(name) if shares_uts && name != host => {
            Err(ContainerError::invalid("Hostname", name, "it conflicts with HostConfig.UTSMode host; leave it out"))
        }
        Some(name) => Ok(name.clone()),
        None if (shares_uts || input.endpoint.is_none()) && !host.is_empty() => Ok(host.clone()),
        None => Ok(input.id[..SHORT_ID].to_owned()),
    }
}

/// Plans a container.
pub(super) fn plan(input: PlanInput<'_>) -> Result<ContainerPlan, ContainerError> {
    let spec = &input.task.spec.container;
    let options = input.personal.map(|personal| personal.options.clone()).unwrap_or_default();
    let hostname = hostname(&input, &options)?;
    let mut merged = merge(&input.image.config, spec, &hostname);
    options.apply_to_config(&mut merged);
    if input.personal.is_none() {
        merged.labels.extend(swarm_labels(input.task));
    }
    let mut process = process(&merged, spec, &input.defaults.ulimits)?;
    process.no_new_privileges |= input.defaults.no_new_privileges && !options.allow_new_privileges;
    Check::of(&merged)?;
    let id = runtime::ContainerId::new(input.id)
        .map_err(|error| ContainerError::invalid("container id", error.value, "this is a mistake of shoald"))?;
    let driver = log_driver(&input);
    let command = process.args.clone();
    let mut container = runtime::ContainerSpec::new(id, rootfs(&input.rootfs, spec.read_only), process);
    container.hostname = Some(hostname.clone());
    container.mounts = etc_mounts(&input);
    container.mounts.extend(input.mounts.iter().map(|mounted| mounted.mount.clone()));
    container.mounts.extend(file_mounts(&input.folder.payloads(), input.files));
    container.sysctls.clone_from(&spec.sysctls);
    container.seccomp = seccomp(spec)?.unwrap_or_else(|| input.defaults.seccomp_profile.clone());
    if let Some(endpoint) = input.endpoint {
        container.namespaces.network = runtime::NetworkNamespace::Path(endpoint.namespace.clone());
    }
    container.resources = resources(&input.task.spec.resources)?;
    container.cgroup_parent.clone_from(&input.defaults.cgroup_parent);
    container.init = spec.init.unwrap_or(false);
    container.stop_signal = stop_signal(&merged)?;
    container.leased = input.task.is_at_most_one();
    options.apply_to_runtime(&mut container);
    let mut record = ContainerRecord {
        id: input.id.to_owned(),
        name: input.personal.map_or_else(|| input.task.name(), |personal| personal.name.clone()),
        task: input.task.id,
        owner: input.personal.map_or(Owner::Task, |personal| Owner::Person { prepared: personal.prepared }),
        image: spec.image.clone(),
        image_id: input.image.id.to_string(),
        created_at: input.created_at,
        command,
        hostname,
        config: merged,
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        init: container.init,
        read_only: spec.read_only,
        resources: input.task.spec.resources.clone(),
        capabilities: (spec.capability_add.clone(), spec.capability_drop.clone()),
        options: ContainerOptions::of(spec),
        mounts: input.mounts.into_iter().map(|mounted| mounted.point).collect(),
        network: network_settings(input.task, input.endpoint, input.personal),
        log: LogSettings::default(),
        stop_timeout_s: spec.stop_grace_period.map_or(10, |grace| grace.as_secs()),
    };
    (record.log, container.log) = plan_log(driver, &record, input.folder)?;
    Ok(ContainerPlan { spec: container, record })
}

fn rootfs(rootfs: &Rootfs, read_only: bool) -> runtime::RootFs {
    let layers = runtime::Layers::Overlay {
        lower: rootfs.lower.clone(),
        upper: rootfs.upper.clone(),
        work: rootfs.work.clone(),
    };
    runtime::RootFs { layers, mountpoint: rootfs.merged.clone(), read_only }
}

/// A standalone container's log options without a driver name extend the daemon's default driver.
fn log_driver(input: &PlanInput<'_>) -> Option<LogDriver> {
    match (&input.task.spec.log_driver, input.defaults.log_driver.clone()) {
        (Some(own), Some(mut default)) if own.name.is_empty() && input.personal.is_some() => {
            default.options.extend(own.options.clone());
            Some(default)
        }
        (own, default) => own.clone().or(default),
    }
}

/// The addresses that a container's own name stands for.
pub(super) fn addresses(endpoint: Option<&StandingEndpoint>) -> Vec<IpAddr> {
    endpoint.iter().flat_map(|endpoint| &endpoint.interfaces).map(|one| one.address.address).collect()
}

/// Lower-case hexadecimal digits.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        // Writing to a string does not fail.
        let _written = write!(text, "{byte:02x}");
        text
    })
}

fn swarm_labels(task: &Task) -> [(String, String); 6] {
    let node = task.node.map(|node| node.to_string()).unwrap_or_default();
    [
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task.id.to_string()),
        ("com.docker.swarm.task.name", task.name()),
        ("com.docker.swarm.node.id", node),
        ("com.docker.swarm.service.id", task.service.to_string()),
        ("com.docker.swarm.service.name", task.service_name.clone()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
}

fn etc_mounts(input: &PlanInput<'_>) -> Vec<runtime::Mount> {
    let wished = |target: &str| input.mounts.iter().any(|mounted| mounted.point.target.trim_end_matches('/') == target);
    let file = |name: &str| runtime::Mount {
        target: PathBuf::from(format!("/etc/{name}")),
        kind: runtime::MountKind::Bind(runtime::BindMount {
            source: input.folder.mounted.join(name),
            read_only: input.task.spec.container.read_only,
            writable_below: false,
            recursive: true,
            propagation: runtime::Propagation::Rprivate,
        }),
    };
    ETC_FILES.iter().filter(|name| !wished(&format!("/etc/{name}"))).map(|name| file(name)).collect()
}

fn network_settings(task: &Task, endpoint: Option<&StandingEndpoint>, personal: Option<&Personal>) -> NetworkSettings {
    let none = task.spec.networks.iter().any(|network| network.target == "none");
    let mode = match endpoint {
        None => "host",
        Some(_) if none => "none",
        Some(_) => "default",
    };
    NetworkSettings {
        mode: personal.map_or_else(|| mode.to_owned(), |personal| personal.mode.clone()),
        bindings: personal.map(|personal| personal.bindings.clone()).unwrap_or_default(),
        interfaces: endpoint.map(|endpoint| endpoint.interfaces.clone()).unwrap_or_default(),
        ports: endpoint.map(|endpoint| endpoint.info.ports.clone()).unwrap_or_default(),
        namespace: endpoint.map(|endpoint| endpoint.namespace.clone()),
    }
}

fn resources(wished: &Wished) -> Result<runtime::Resources, ContainerError> {
    let positive = |field: &str, value: i64| match u64::try_from(value) {
        Ok(0) => Ok(None),
        Ok(value) => Ok(Some(value)),
        Err(_) => {
            Err(ContainerError::invalid(field, value.to_string(), "give a positive number, or zero for no limit"))
        }
    };
    let memory = positive("memory limit", wished.limits.memory_bytes)?;
    // Docker's default: as much swap as memory.
    let memory_swap = memory.map(|memory| match wished.swap_bytes {
        None => i64::try_from(memory.saturating_mul(2)).unwrap_or(i64::MAX),
        Some(-1) => -1,
        Some(swap) => i64::try_from(memory).unwrap_or(i64::MAX).saturating_add(swap),
    });
    Ok(runtime::Resources {
        memory,
        memory_swap,
        // -1 is the node's own.
        memory_swappiness: wished.memory_swappiness.and_then(|value| u64::try_from(value).ok()),
        memory_reservation: positive("memory reservation", wished.reservations.memory_bytes)?,
        nano_cpus: positive("CPU limit", wished.limits.nano_cpus)?,
        pids: (wished.limits.pids > 0).then_some(wished.limits.pids),
        ..runtime::Resources::default()
    })
}

/// Files made for each container.
pub(super) const ETC_FILES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];

#[cfg(test)]
mod tests {
    use shoal_proto::model::TaskId;

    use super::*;

    #[test]
    fn limits_become_the_runtimes() {
        let mut wished = Wished::default();
        assert_eq!(resources(&wished).unwrap(), runtime::Resources::default());
        wished.limits.memory_bytes = 64 << 20;
        assert_eq!(resources(&wished).unwrap().memory_swap, Some(128 << 20));
        wished.swap_bytes = Some(1 << 20);
        assert_eq!(resources(&wished).unwrap().memory_swap, Some(65 << 20));
        wished.swap_bytes = Some(-1);
        assert_eq!(resources(&wished).unwrap().memory_swap, Some(-1));
        for (swappiness, written) in [(None, None), (Some(-1), None), (Some(0), Some(0))] {
            wished.memory_swappiness = swappiness;
            assert_eq!(resources(&wished).unwrap().memory_swappiness, written);
        }
        wished.limits.nano_cpus = -1;
        assert!(resources(&wished).unwrap_err().to_string().contains("CPU limit '-1'"));
    }

    #[test]
    fn an_id_is_the_tasks() {
        use shoal_proto::model::Id;
        let id = container_id(TaskId::from_random(7));
        assert_eq!((id.len(), id.clone()), (64, container_id(TaskId::from_random(7))));
        assert_ne!(id, container_id(TaskId::from_random(8)));
    }
}
