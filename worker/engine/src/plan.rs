//! Turns a spec and an image into the runtime's container description and the record. Planning does no I/O:
//! `planner` prepares the directories and volumes that the plan refers to and looks up the other containers, and
//! [`host`] looks up the devices.
//!
//! Here, `spec` is the engine's [`ContainerSpec`], and `container` is the runtime's type of the same name. A spec has
//! an `owner` if a client such as the agent supervises the container. A sandbox is the container's own network
//! namespace.
//!
//! The daemon's default IPC and cgroup namespace modes are applied here only to specs with an owner. A standalone
//! container's spec already has them, from the node's `convert::container_create`.

mod cdi;
mod devices;
mod gpus;
mod host;
mod log;
mod process;
mod resources;
mod storage;

use std::path::{Path, PathBuf};

use shoal_image::{ContainerConfig, ImageRecord, Rootfs};
use shoal_proto::model::{LogDriver, SHORT_ID, Timestamp};
use shoal_runtime::defaults::SHM_SIZE;
use shoal_runtime::host::HostSupport;
use shoal_runtime::spec as runtime;

pub use self::cdi::CDI_SPEC_DIRS;
use self::cdi::DeviceEdits;
pub(crate) use self::cdi::cdi_device_names;
use self::devices::check_devices;
pub use self::devices::mapped_nodes;
pub(crate) use self::host::{
    HostResources, JoinedNetwork, block_device_numbers, device_edits, host_name, update_resources,
};
use self::log::plan_log;
pub(crate) use self::log::{TAG, short, unknown_driver};
pub use self::process::process_problems;
pub(crate) use self::process::{all_capabilities, check_command, parse_signal};
use self::process::{merge, process, seccomp, stop_signal};
pub use self::resources::resource_warnings;
use self::resources::{cgroup_parent, plan_resources};
pub(crate) use self::storage::limit_rootfs;
use crate::keeper::runtime_id;
use crate::limits::STOP_TIMEOUT_SECONDS;
use crate::memory_files::file_mounts;
use crate::mounts::Mounted;
use crate::record::ContainerDir;
use crate::stored::StoredSpec;
use crate::user_namespace::check_remapped;
use crate::{
    ContainerDefaults, ContainerError, ContainerOptions, ContainerRecord, ContainerSpec, IpcMode, LogSettings,
    NetworkSettings, Owner, Sandbox,
};

/// The files in `/etc` that are generated for each container.
pub(crate) const ETC_FILES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];

#[derive(Debug)]
pub(crate) struct PlanInput<'a> {
    pub(crate) id: &'a str,
    pub(crate) stored: &'a StoredSpec,
    pub(crate) image: &'a ImageRecord,
    pub(crate) rootfs: Rootfs,
    pub(crate) mounts: Vec<Mounted>,
    pub(crate) host: HostResources,
    /// `None` for the host's network or another container's.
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
pub(crate) fn plan(mut input: PlanInput<'_>) -> Result<ContainerPlan, ContainerError> {
    let spec = &input.stored.spec;
    let hostname = hostname(&input)?;
    let config = merge(&input.image.config, spec);
    let mut process = process(&config, spec, &hostname, &input.defaults.ulimits)?;
    process.no_new_privileges |= input.defaults.no_new_privileges && !spec.allow_new_privileges;
    check_command(spec)?;
    check_devices(spec)?;
    let mut container =
        runtime::ContainerSpec::new(runtime_id(input.id)?, rootfs(&input.rootfs, spec.read_only), process);
    container.hostname = (!spec.host_namespaces.uts).then(|| hostname.clone());
    container.stop_signal = stop_signal(&config, spec)?;
    let support = HostSupport::get();
    let (resources, warnings) = plan_resources(spec, input.defaults, &input.host.block_devices, support)?;
    container.resources = resources;
    container.namespaces = namespaces(&input, support)?;
    check_remapped(spec, &container.namespaces)?;
    confine(&mut container, spec, input.defaults)?;
    configure(&mut container, &input)?;
    container.mounts = runtime_mounts(&input);
    container.stop_timeout_s = Some(stop_timeout_s(spec));
    let dir = input.dir;
    let devices = std::mem::take(&mut input.host.devices);
    add_devices(&mut container, devices, spec, dir);

    // Logging is planned last, because the log's attributes come from the record.
    let driver = log_driver(spec, input.defaults);
    let mut record = new_record(input, &container, config, hostname, support);
    (record.log, container.log) = plan_log(driver, &record, dir)?;
    Ok(ContainerPlan {
        spec: container,
        record,
        warnings,
    })
}

/// Builds the record that describes `container`, except for its log settings.
fn new_record(
    input: PlanInput<'_>,
    container: &runtime::ContainerSpec,
    config: ContainerConfig,
    hostname: String,
    support: HostSupport,
) -> ContainerRecord {
    let spec = &input.stored.spec;
    let is_shareable_by_default = spec.owner.is_some() && input.defaults.shareable_ipc;
    let options = ContainerOptions {
        shm_size: Some(shm_size(&input)),
        host_cgroup_namespace: container.namespaces.cgroup == runtime::Namespace::Host,
        shareable_ipc: spec.ipc_mode == IpcMode::Shareable || is_shareable_by_default,
        id_mappings: input.defaults.id_mappings_of(spec).cloned(),
        ..ContainerOptions::of(spec, container.apparmor.name(support.apparmor))
    };
    ContainerRecord {
        id: input.id.to_owned(),
        name: spec.name.clone(),
        key: input.stored.key,
        owner: owner(&input),
        image: spec.image.clone(),
        image_id: input.image.id.to_string(),
        created_at: input.created_at,
        command: container.process.args.clone(),
        hostname,
        config,
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        init: container.init,
        read_only: spec.read_only,
        resources: spec.resources.clone(),
        capabilities: (spec.capability_add.clone(), spec.capability_drop.clone()),
        options,
        mounts: input.mounts.into_iter().map(|mounted| mounted.point).collect(),
        network: network_settings(spec, input.sandbox),
        log: LogSettings::default(),
        stop_timeout_s: stop_timeout_s(spec),
    }
}

/// Returns the owner to record when a process is created from this plan. Creating a standalone container creates no
/// process, so that caller resets `prepared` to false.
fn owner(input: &PlanInput<'_>) -> Owner {
    if input.stored.spec.owner.is_some() {
        return Owner::Client;
    }
    let was_started = input.stored.should_run;
    // An attach creates the process before the start. That counts only if the container has its own network namespace.
    let has_sandbox = input.sandbox.is_some();
    Owner::User {
        prepared: was_started || has_sandbox,
    }
}

fn stop_timeout_s(spec: &ContainerSpec) -> u64 {
    spec.stop_timeout
        .map_or(STOP_TIMEOUT_SECONDS, |timeout| timeout.as_secs())
}

fn namespaces(input: &PlanInput<'_>, support: HostSupport) -> Result<runtime::Namespaces, ContainerError> {
    let spec = &input.stored.spec;
    let shared = spec.host_namespaces;
    let ipc_container = match &spec.ipc_mode {
        IpcMode::Container(id) => Some(id),
        _ => None,
    };
    // As in Docker, privileged containers default to the host's cgroup namespace on cgroup v1.
    let is_privileged_on_v1 = spec.privileged && support.cgroup_version == 1;
    let defaults_to_host = spec.owner.is_some() && (input.defaults.host_cgroup_namespace || is_privileged_on_v1);
    Ok(runtime::Namespaces {
        network: match (spec.network_container(), input.sandbox) {
            (Some(id), _) => runtime::NetworkNamespace::Container(runtime_id(id)?),
            (None, Some(sandbox)) => runtime::NetworkNamespace::Path(sandbox.namespace.clone()),
            (None, None) => runtime::NetworkNamespace::Host,
        },
        pid: namespace(shared.pid, spec.pid_container.as_ref())?,
        ipc: namespace(shared.ipc, ipc_container)?,
        uts: namespace(shared.uts, None)?,
        cgroup: namespace(shared.cgroup || defaults_to_host, None)?,
        user: input.defaults.user_namespace_of(spec).cloned(),
    })
}

/// Chooses the namespace of `joined_container`, or else the host's or a new one.
fn namespace(uses_host: bool, joined_container: Option<&String>) -> Result<runtime::Namespace, ContainerError> {
    match joined_container {
        Some(id) => Ok(runtime::Namespace::Container(runtime_id(id)?)),
        None if uses_host => Ok(runtime::Namespace::Host),
        None => Ok(runtime::Namespace::New),
    }
}

/// Applies the security settings. Privileged mode lifts the defaults, but not what the spec asks for.
fn confine(
    container: &mut runtime::ContainerSpec,
    spec: &ContainerSpec,
    defaults: &ContainerDefaults,
) -> Result<(), ContainerError> {
    container.seccomp = seccomp(spec)?.unwrap_or_else(|| defaults.seccomp_profile.clone());
    container.apparmor = match &spec.apparmor_profile {
        Some(name) => runtime::AppArmorProfile::from_name(name),
        None if spec.privileged || spec.privileges.apparmor_unconfined => runtime::AppArmorProfile::Unconfined,
        None => runtime::AppArmorProfile::Default,
    };
    container.writable_sysfs = spec.privileged;
    container.writable_cgroups = spec.writable_cgroups.unwrap_or(spec.privileged);
    override_paths(
        &mut container.masked_paths,
        spec.masked_paths.as_deref(),
        spec.privileged,
    );
    override_paths(
        &mut container.readonly_paths,
        spec.readonly_paths.as_deref(),
        spec.privileged,
    );
    Ok(())
}

/// Replaces a default list of protected paths with the requested one. If none is requested, privileged mode clears it.
fn override_paths(paths: &mut Vec<PathBuf>, requested: Option<&[String]>, privileged: bool) {
    if let Some(requested) = requested {
        *paths = requested.iter().map(PathBuf::from).collect();
    } else if privileged {
        paths.clear();
    }
}

/// Adds the devices with their variables, groups, mounts and hooks. Call it after the mounts are set, because a
/// device's mount is left out if the container already has one at that target.
fn add_devices(
    container: &mut runtime::ContainerSpec,
    mut edits: DeviceEdits,
    spec: &ContainerSpec,
    dir: &ContainerDir,
) {
    container.devices = edits.nodes;
    container.resources.device_rules = edits.rules;
    crate::environment::apply(&mut container.process.env, &edits.env);
    container
        .process
        .additional_groups
        .extend(edits.groups.iter().map(u32::to_string));
    edits
        .mounts
        .retain(|mount| !container.mounts.iter().any(|own| own.target == mount.target));
    container.mounts.extend(edits.mounts);
    if !edits.hooks.is_empty() {
        let bundle = dir.exec.clone();
        let annotations = spec.annotations.clone();
        container.hooks = Some(runtime::Hooks {
            bundle,
            annotations,
            hooks: edits.hooks,
        });
    }
}

/// Applies the remaining settings that do not depend on the image.
fn configure(container: &mut runtime::ContainerSpec, input: &PlanInput<'_>) -> Result<(), ContainerError> {
    let spec = &input.stored.spec;
    let defaults = input.defaults;
    container.domainname.clone_from(&spec.domainname);
    // A container that joins another's network also takes its domain name.
    if spec.domainname.is_none()
        && !spec.host_namespaces.uts
        && let Some(joined) = &input.host.network
    {
        container.domainname.clone_from(&joined.domainname);
    }
    container.init = spec.init.unwrap_or(false);
    container.leased = spec.leased;
    container.sysctls.clone_from(&spec.sysctls);
    container.cgroup_parent = cgroup_parent(spec.cgroup_parent.as_deref(), defaults.cgroup_parent.as_deref())?;
    container.shm_size = if spec.ipc_mode == IpcMode::None {
        0
    } else {
        shm_size(input)
    };
    Ok(())
}

/// Returns the mounts of the generated `/etc` files, of the spec and the image, and of the in-memory files.
fn runtime_mounts(input: &PlanInput<'_>) -> Vec<runtime::Mount> {
    let spec = &input.stored.spec;
    let mut mounts = etc_mounts(input);
    mounts.extend(input.mounts.iter().map(|mounted| mounted.mount.clone()));
    mounts.extend(file_mounts(&input.dir.memory_files(), &spec.files));
    for mount in &mut mounts {
        if let runtime::MountKind::Tmpfs(tmpfs) = &mut mount.kind {
            let extra_options = mount.target.to_str().and_then(|target| spec.tmpfs.get(target));
            if let Some(extra_options) = extra_options {
                tmpfs.options.push(extra_options.clone());
            }
        }
    }
    mounts
}

/// Returns the container's host name. If the spec sets none, it is that of the host or container whose UTS or network
/// namespace this one shares, or else the short ID.
fn hostname(input: &PlanInput<'_>) -> Result<String, ContainerError> {
    let name_of_host = input.host_name;
    let shares_uts = input.stored.spec.host_namespaces.uts;
    let is_on_host_network = input.sandbox.is_none() && input.stored.spec.network_container().is_none();
    if let Some(name) = &input.stored.spec.hostname {
        if shares_uts && name != name_of_host {
            let message = format!("conflicting options: hostname and the UTS mode: leave out the hostname {name:?}");
            return Err(ContainerError::InvalidRequest(message));
        }
        return Ok(name.clone());
    }
    if (shares_uts || is_on_host_network) && !name_of_host.is_empty() {
        return Ok(name_of_host.to_owned());
    }
    match &input.host.network {
        Some(joined) => Ok(joined.hostname.clone()),
        None => Ok(input.id[..SHORT_ID].to_owned()),
    }
}

fn shm_size(input: &PlanInput<'_>) -> u64 {
    input
        .stored
        .spec
        .shm_size
        .or(input.defaults.shm_size)
        .filter(|size| *size > 0)
        .unwrap_or(SHM_SIZE)
}

fn rootfs(rootfs: &Rootfs, read_only: bool) -> runtime::RootFs {
    let layers = runtime::Layers::Overlay {
        lower: rootfs.lower.clone(),
        upper: rootfs.upper.clone(),
        work: rootfs.work.clone(),
    };
    runtime::RootFs {
        read_only,
        ..runtime::RootFs::new(layers, rootfs.merged.clone())
    }
}

/// Returns the spec's log driver, or else the daemon's. Options without a driver name extend the daemon's driver.
fn log_driver(spec: &ContainerSpec, defaults: &ContainerDefaults) -> Option<LogDriver> {
    match (&spec.log_driver, defaults.log_driver.clone()) {
        (Some(own), Some(mut default)) if own.name.is_empty() => {
            default.options.extend(own.options.clone());
            Some(default)
        }
        (own, default) => own.clone().or(default),
    }
}

/// Bind mounts for the generated `/etc` files, except those that the spec replaces with a mount or a file.
fn etc_mounts(input: &PlanInput<'_>) -> Vec<runtime::Mount> {
    let mounts = input.mounts.iter().map(|mounted| &mounted.point.target);
    let targets: Vec<&Path> = mounts
        .chain(input.stored.spec.files.iter().map(|file| &file.path))
        .map(Path::new)
        .collect();
    // A container that joins another's network shares that container's files.
    let directory = match &input.host.network {
        Some(joined) => &joined.etc_files,
        None => &input.dir.exec,
    };
    let mut generated = Vec::new();
    for name in ETC_FILES {
        let target = Path::new("/etc").join(name);
        if targets.contains(&target.as_path()) {
            continue;
        }
        let bind = runtime::BindMount::new(directory.join(name), input.stored.spec.read_only);
        generated.push(runtime::Mount {
            target,
            kind: runtime::MountKind::Bind(bind),
        });
    }
    generated
}

fn network_settings(spec: &ContainerSpec, sandbox: Option<&Sandbox>) -> NetworkSettings {
    let Sandbox {
        namespace,
        interfaces,
        ports,
        bindings,
        ..
    } = sandbox.cloned().unwrap_or_default();
    let namespace = sandbox.is_some().then_some(namespace);
    NetworkSettings {
        mode: spec.network_mode.clone(),
        interfaces,
        ports,
        bindings,
        namespace,
    }
}

#[cfg(test)]
mod tests {
    use shoal_runtime::seccomp::SeccompProfile;

    use super::*;

    fn container() -> runtime::ContainerSpec {
        let rootfs = runtime::RootFs::new(runtime::Layers::Directory("/r".into()), "/m".into());
        runtime::ContainerSpec::new(
            runtime_id("c").unwrap(),
            rootfs,
            runtime::ProcessSpec::new(vec!["x".into()]),
        )
    }

    fn confined(spec: &ContainerSpec) -> runtime::ContainerSpec {
        let mut container = container();
        confine(&mut container, spec, &ContainerDefaults::default()).unwrap();
        container
    }

    #[test]
    fn privileged_mode_lifts_the_defaults_but_not_explicit_options() {
        assert_eq!(confined(&ContainerSpec::default()), container());
        let mut spec = ContainerSpec {
            privileged: true,
            ..ContainerSpec::default()
        };
        let lifted = confined(&spec);
        assert_eq!(
            (lifted.seccomp, lifted.apparmor),
            (SeccompProfile::Unconfined, runtime::AppArmorProfile::Unconfined)
        );
        assert!(lifted.masked_paths.is_empty() && lifted.readonly_paths.is_empty());
        assert!(lifted.writable_sysfs && lifted.writable_cgroups);
        spec.privileges.seccomp_profile = Some("builtin".into());
        spec.apparmor_profile = Some("web".into());
        (spec.masked_paths, spec.writable_cgroups) = (Some(vec!["/a".into()]), Some(false));
        let kept = confined(&spec);
        assert_eq!(
            (kept.seccomp, kept.apparmor.name(true)),
            (SeccompProfile::Default, Some("web"))
        );
        assert_eq!(
            (kept.masked_paths, kept.writable_cgroups),
            (vec![PathBuf::from("/a")], false)
        );
    }

    #[test]
    fn devices_override_variables_but_not_mounts() {
        let bind = |source: &str, target: &str| runtime::Mount {
            target: target.into(),
            kind: runtime::MountKind::Bind(runtime::BindMount::new(source, true)),
        };
        let mut container = container();
        (container.mounts, container.process.env) = (vec![bind("/own", "/a/")], vec!["A=own".into()]);
        let mounts = vec![bind("/device", "/a"), bind("/device", "/b")];
        let edits = DeviceEdits {
            mounts,
            env: vec!["A=device".into()],
            ..DeviceEdits::default()
        };
        let dir = ContainerDir {
            data: "/data".into(),
            exec: "/exec".into(),
        };
        add_devices(&mut container, edits, &ContainerSpec::default(), &dir);
        assert_eq!(container.mounts, [bind("/own", "/a"), bind("/device", "/b")]);
        assert_eq!(
            (container.process.env, container.hooks),
            (vec!["A=device".to_owned()], None)
        );
    }
}
