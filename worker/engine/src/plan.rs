//! Turns a spec and an image into the runtime's container description and the record. This module does no I/O;
//! `create` and `mounts` prepare the directories and volumes that it refers to.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use shoal_image::{ImageRecord, Rootfs};
use shoal_proto::model::{DnsConfig, LogDriver, Resources, SHORT_ID, Timestamp, Ulimit};
use shoal_runtime::host::HostSupport;
use shoal_runtime::seccomp::SeccompProfile;
use shoal_runtime::spec as runtime;

use crate::engine::runtime_id;
use crate::health::check_command;
use crate::limits::STOP_TIMEOUT_SECONDS;
use crate::logs::plan_log;
use crate::memory_files::file_mounts;
use crate::mounts::Mounted;
use crate::process::{merge, process, seccomp, stop_signal};
use crate::record::ContainerDir;
use crate::stored::StoredSpec;
use crate::{
    ContainerError, ContainerOptions, ContainerRecord, ContainerSpec, LogSettings, NetworkSettings, Owner, Sandbox,
};

/// The files in `/etc` that are generated for each container.
pub(crate) const ETC_FILES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];

/// The daemon's defaults, which apply unless a spec overrides them.
#[derive(Debug, Clone, Default)]
pub struct ContainerDefaults {
    pub ulimits: Vec<Ulimit>,
    pub no_new_privileges: bool,
    pub seccomp_profile: SeccompProfile,
    pub log_driver: Option<LogDriver>,
    /// An absolute cgroup path.
    pub cgroup_parent: Option<String>,
    /// Each list that is not empty replaces the one in the host's resolv.conf.
    pub dns: DnsConfig,
}

#[derive(Debug)]
pub(crate) struct PlanInput<'a> {
    pub(crate) id: &'a str,
    pub(crate) stored: &'a StoredSpec,
    pub(crate) image: &'a ImageRecord,
    pub(crate) rootfs: Rootfs,
    pub(crate) mounts: Vec<Mounted>,
    /// `None` for the host's network.
    pub(crate) sandbox: Option<&'a Sandbox>,
    pub(crate) dir: &'a ContainerDir,
    pub(crate) defaults: &'a ContainerDefaults,
    /// For containers that share the host's network or UTS namespace.
    pub(crate) host_name: &'a str,
    pub(crate) created_at: Timestamp,
}

#[derive(Debug)]
pub(crate) struct ContainerPlan {
    pub(crate) spec: runtime::ContainerSpec,
    pub(crate) record: ContainerRecord,
    /// One for each limit that this host cannot enforce.
    pub(crate) warnings: Vec<String>,
}

/// Fails if the spec has a value that the runtime cannot apply.
pub(crate) fn plan(input: PlanInput<'_>) -> Result<ContainerPlan, ContainerError> {
    let spec = &input.stored.spec;
    let hostname = hostname(&input)?;
    let config = merge(&input.image.config, spec, &hostname);
    let mut process = process(&config, spec, &input.defaults.ulimits)?;
    process.no_new_privileges |= input.defaults.no_new_privileges && !spec.allow_new_privileges;
    check_command(spec)?;
    let command = process.args.clone();
    let mut container =
        runtime::ContainerSpec::new(runtime_id(input.id)?, rootfs(&input.rootfs, spec.read_only), process);
    container.hostname = (!spec.host_namespaces.uts).then(|| hostname.clone());
    container.stop_signal = stop_signal(&config, spec)?;
    configure(&mut container, &input)?;
    let host = HostSupport::get();
    let warnings = host.discard_unsupported(&mut container.resources);
    let mut record = ContainerRecord {
        id: input.id.to_owned(),
        name: spec.name.clone(),
        key: input.stored.key,
        owner: match spec.owner {
            Some(_) => Owner::Client,
            None => Owner::User { prepared: input.stored.should_run || input.sandbox.is_some() },
        },
        image: spec.image.clone(),
        image_id: input.image.id.to_string(),
        created_at: input.created_at,
        command,
        hostname,
        config,
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        init: container.init,
        read_only: spec.read_only,
        resources: spec.resources.clone(),
        capabilities: (spec.capability_add.clone(), spec.capability_drop.clone()),
        options: ContainerOptions::of(spec, container.apparmor.name(host.apparmor)),
        mounts: input.mounts.into_iter().map(|mounted| mounted.point).collect(),
        network: network_settings(spec, input.sandbox),
        log: LogSettings::default(),
        stop_timeout_s: spec.stop_timeout.map_or(STOP_TIMEOUT_SECONDS, |timeout| timeout.as_secs()),
    };
    container.stop_timeout_s = Some(record.stop_timeout_s);
    (record.log, container.log) = plan_log(log_driver(spec, input.defaults), &record, input.dir)?;
    Ok(ContainerPlan { spec: container, record, warnings })
}

/// Applies the settings that do not depend on the image.
fn configure(container: &mut runtime::ContainerSpec, input: &PlanInput<'_>) -> Result<(), ContainerError> {
    let (spec, defaults) = (&input.stored.spec, input.defaults);
    container.domainname.clone_from(&spec.domainname);
    container.init = spec.init.unwrap_or(false);
    container.leased = spec.leased;
    container.sysctls.clone_from(&spec.sysctls);
    container.seccomp = seccomp(spec)?.unwrap_or_else(|| defaults.seccomp_profile.clone());
    container.cgroup_parent = spec.cgroup_parent.clone().or_else(|| defaults.cgroup_parent.clone());
    container.apparmor = match &spec.apparmor_profile {
        Some(name) => runtime::AppArmorProfile::from_name(name),
        None if spec.privileges.apparmor_unconfined => runtime::AppArmorProfile::Unconfined,
        None => runtime::AppArmorProfile::Default,
    };
    container.resources = runtime::Resources {
        cpu_shares: spec.cpu.shares,
        cpu_quota: spec.cpu.quota,
        cpu_period: spec.cpu.period,
        cpuset_cpus: spec.cpu.cpuset_cpus.clone(),
        cpuset_mems: spec.cpu.cpuset_mems.clone(),
        ..resources(&spec.resources)?
    };

    let namespace = |shared| if shared { runtime::Namespace::Host } else { runtime::Namespace::New };
    container.namespaces.pid = namespace(spec.host_namespaces.pid);
    container.namespaces.ipc = namespace(spec.host_namespaces.ipc);
    container.namespaces.uts = namespace(spec.host_namespaces.uts);
    container.namespaces.cgroup = namespace(spec.host_namespaces.cgroup);
    if let Some(sandbox) = input.sandbox {
        container.namespaces.network = runtime::NetworkNamespace::Path(sandbox.namespace.clone());
    }

    container.shm_size = spec.shm_size.unwrap_or(container.shm_size);
    if let Some(paths) = &spec.masked_paths {
        container.masked_paths = paths.iter().map(PathBuf::from).collect();
    }
    if let Some(paths) = &spec.readonly_paths {
        container.readonly_paths = paths.iter().map(PathBuf::from).collect();
    }
    container.mounts = etc_mounts(input);
    container.mounts.extend(input.mounts.iter().map(|mounted| mounted.mount.clone()));
    container.mounts.extend(file_mounts(&input.dir.memory_files(), &spec.files));
    for mount in &mut container.mounts {
        if let runtime::MountKind::Tmpfs(tmpfs) = &mut mount.kind {
            tmpfs.options.extend(mount.target.to_str().and_then(|target| spec.tmpfs.get(target)).cloned());
        }
    }
    Ok(())
}

/// The spec's host name. Without one: the host's if the container shares its network or UTS namespace, else the short ID.
fn hostname(input: &PlanInput<'_>) -> Result<String, ContainerError> {
    let (host, shares_uts) = (input.host_name, input.stored.spec.host_namespaces.uts);
    match &input.stored.spec.hostname {
        Some(name) if shares_uts && name != host => {
            Err(ContainerError::invalid("Hostname", name, "it conflicts with HostConfig.UTSMode host; leave it out"))
        }
        Some(name) => Ok(name.clone()),
        None if (shares_uts || input.sandbox.is_none()) && !host.is_empty() => Ok(host.to_owned()),
        None => Ok(input.id[..SHORT_ID].to_owned()),
    }
}

fn rootfs(rootfs: &Rootfs, read_only: bool) -> runtime::RootFs {
    let layers = runtime::Layers::Overlay {
        lower: rootfs.lower.clone(),
        upper: rootfs.upper.clone(),
        work: rootfs.work.clone(),
    };
    runtime::RootFs { layers, mountpoint: rootfs.merged.clone(), read_only }
}

fn log_driver(spec: &ContainerSpec, defaults: &ContainerDefaults) -> Option<LogDriver> {
    match (&spec.log_driver, defaults.log_driver.clone()) {
        (Some(own), Some(mut default)) if own.name.is_empty() => {
            default.options.extend(own.options.clone());
            Some(default)
        }
        (own, default) => own.clone().or(default),
    }
}

/// Encodes bytes as lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        // Writing to a string does not fail.
        let _written = write!(text, "{byte:02x}");
        text
    })
}

/// Bind mounts for the generated `/etc` files, except those that the spec replaces with a mount or a file.
fn etc_mounts(input: &PlanInput<'_>) -> Vec<runtime::Mount> {
    let mounts = input.mounts.iter().map(|mounted| &mounted.point.target);
    let targets: Vec<&Path> =
        mounts.chain(input.stored.spec.files.iter().map(|file| &file.path)).map(Path::new).collect();
    let is_mounted = |target: &str| targets.contains(&Path::new(target));
    let file = |name: &str| runtime::Mount {
        target: PathBuf::from(format!("/etc/{name}")),
        kind: runtime::MountKind::Bind(runtime::BindMount {
            source: input.dir.exec.join(name),
            read_only: input.stored.spec.read_only,
            writable_below: false,
            recursive: true,
            propagation: runtime::Propagation::Rprivate,
        }),
    };
    ETC_FILES.iter().filter(|name| !is_mounted(&format!("/etc/{name}"))).map(|name| file(name)).collect()
}

fn network_settings(spec: &ContainerSpec, sandbox: Option<&Sandbox>) -> NetworkSettings {
    let Sandbox { namespace, interfaces, ports, bindings, .. } = sandbox.cloned().unwrap_or_default();
    let namespace = sandbox.is_some().then_some(namespace);
    NetworkSettings { mode: spec.network_mode.clone(), interfaces, ports, bindings, namespace }
}

fn resources(requested: &Resources) -> Result<runtime::Resources, ContainerError> {
    let positive = |field: &str, value: i64| match u64::try_from(value) {
        Ok(0) => Ok(None),
        Ok(value) => Ok(Some(value)),
        Err(_) => Err(ContainerError::invalid(field, value.to_string(), "use a positive number, or zero for no limit")),
    };
    let memory = positive("memory limit", requested.limits.memory_bytes)?;
    // Docker's default is as much swap as memory.
    let memory_swap = memory.map(|memory| match requested.swap_bytes {
        None => i64::try_from(memory.saturating_mul(2)).unwrap_or(i64::MAX),
        Some(-1) => -1,
        Some(swap) => i64::try_from(memory).unwrap_or(i64::MAX).saturating_add(swap),
    });
    Ok(runtime::Resources {
        memory,
        memory_swap,
        // -1 keeps the host's setting.
        memory_swappiness: requested.memory_swappiness.and_then(|value| u64::try_from(value).ok()),
        memory_reservation: positive("memory reservation", requested.reservations.memory_bytes)?,
        nano_cpus: positive("CPU limit", requested.limits.nano_cpus)?,
        pids: (requested.limits.pids > 0).then_some(requested.limits.pids),
        ..runtime::Resources::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_limits_are_converted_for_the_runtime() {
        let mut requested = Resources::default();
        assert_eq!(resources(&requested).unwrap(), runtime::Resources::default());
        requested.limits.memory_bytes = 64 << 20;
        assert_eq!(resources(&requested).unwrap().memory_swap, Some(128 << 20));
        requested.swap_bytes = Some(1 << 20);
        assert_eq!(resources(&requested).unwrap().memory_swap, Some(65 << 20));
        requested.swap_bytes = Some(-1);
        assert_eq!(resources(&requested).unwrap().memory_swap, Some(-1));
        for (swappiness, written) in [(None, None), (Some(-1), None), (Some(0), Some(0))] {
            requested.memory_swappiness = swappiness;
            assert_eq!(resources(&requested).unwrap().memory_swappiness, written);
        }
        requested.limits.nano_cpus = -1;
        assert!(resources(&requested).unwrap_err().to_string().contains("CPU limit '-1'"));
    }
}
