//! Assembles the plans for an OCI container: its start, an exec in it, and its hooks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Linux, LinuxPersonalityDomain, Process, Spec};
use serde_json::Value;

use super::mounts::{MountContext, plan_device};
use super::namespaces::plan_namespaces;
use super::options::{ExecTarget, Options};
use super::process::{cpu_list, no_process, plan_process};
use super::seccomp::add_filter;
use crate::capability::CapabilitySet;
use crate::cgroup::CgroupPlan;
use crate::failure::Failure;
use crate::limits::GRACE_MAX;
use crate::plan::hooks::{HookPlan, oci_state};
use crate::plan::mount_steps::{PlannedDevice, PlannedMount, is_in_bind, plan_devices, propagation};
use crate::plan::namespaces::NamespacePlan;
use crate::plan::path::require_absolute;
use crate::plan::process::{ExecPlan, PlannedUser, ProcessPlan};
use crate::plan::start::{RootOptions, StartPlan, check_uts_name};
use crate::plan::sysctl::check_sysctl;
use crate::spec::{Hook, HookStage, Hooks, Layers, RootFs};
use crate::sys::Propagate;

/// The execution domains of personality(2).
const PER_LINUX: u32 = 0;
const PER_LINUX32: u32 = 8;

/// The PID in the OCI state of a container whose init process does not exist yet.
const NO_PID: u32 = 0;

/// Plans the start of a container in `cgroup`.
///
/// # Errors
/// Fails with the first field that is invalid or unsupported.
pub(crate) fn start_plan(
    spec: &Spec,
    options: &Options<'_>,
    cgroup: CgroupPlan,
    warnings: &mut Vec<String>,
) -> Result<StartPlan, Failure> {
    check_supported(spec)?;
    let linux = spec.linux().as_ref();
    let mut namespaces = plan_namespaces(linux)?;
    let rootfs = plan_rootfs(spec, options)?;
    let root_options = plan_root_options(linux, options)?;
    let context = MountContext {
        bundle: options.bundle,
        root: &rootfs.mountpoint,
        root_propagation: root_options.propagation.propagation.unwrap_or(Propagate::Slave),
        namespaces: &namespaces,
        cgroup: &cgroup.location,
    };
    let mounts = plan_mounts(spec, &context)?;
    let mut process = match spec.process() {
        Some(process) => container_process(spec, process, options, &namespaces, warnings)?,
        None => no_process(),
    };
    if let Some(seccomp) = linux.and_then(|linux| linux.seccomp().as_ref()) {
        let state = listener_state(spec, options, "creating", NO_PID);
        add_filter(&mut process, seccomp, state)?;
    }
    let devices = configured_devices(linux, process.terminal)?;
    let sysctls = plan_sysctls(linux, &mut namespaces)?;
    let hostname = plan_uts_name("hostname", spec.hostname().as_deref(), &mut namespaces)?;
    let domainname = plan_uts_name("domainname", spec.domainname().as_deref(), &mut namespaces)?;
    Ok(StartPlan {
        cgroup,
        namespaces,
        rootfs,
        root: root_options,
        devices: plan_devices("linux.devices.path", devices, &mounts)?,
        default_devices: !is_in_bind(Path::new("/dev"), &mounts),
        mounts,
        hooks: hook_plan(spec, options.id, options.bundle)?,
        masked: absolute_paths(
            "linux.maskedPaths",
            linux.and_then(|linux| linux.masked_paths().as_deref()),
        )?,
        readonly: absolute_paths(
            "linux.readonlyPaths",
            linux.and_then(|linux| linux.readonly_paths().as_deref()),
        )?,
        sysctls,
        hostname,
        domainname,
        process,
        init: false,
    })
}

/// Plans the configuration's mounts, in their order.
fn plan_mounts(spec: &Spec, context: &MountContext<'_>) -> Result<Vec<PlannedMount>, Failure> {
    let mut mounts = Vec::new();
    for (index, mount) in spec.mounts().as_deref().unwrap_or_default().iter().enumerate() {
        mounts.extend(context.plan(index, mount)?);
    }
    Ok(mounts)
}

/// Returns the nodes of `linux.devices`. It omits `/dev/ptmx` and, for a process with a terminal, `/dev/console`,
/// because the runtime provides those from the container's own devpts.
fn configured_devices(linux: Option<&Linux>, has_terminal: bool) -> Result<Vec<PlannedDevice>, Failure> {
    let configured = linux.and_then(|linux| linux.devices().as_deref()).unwrap_or_default();
    let mut devices = Vec::new();
    for device in configured {
        let path: &Path = device.path();
        let is_from_devpts = path == Path::new("/dev/ptmx") || (has_terminal && path == Path::new("/dev/console"));
        if !is_from_devpts {
            devices.push(plan_device(device)?);
        }
    }
    Ok(devices)
}

/// Returns the path below `/proc/sys` and the value of each sysctl, in the order of their names. Marks the namespaces
/// that they belong to as modified.
fn plan_sysctls(linux: Option<&Linux>, namespaces: &mut NamespacePlan) -> Result<Vec<(String, String)>, Failure> {
    let Some(configured) = linux.and_then(|linux| linux.sysctl().as_ref()) else {
        return Ok(Vec::new());
    };
    let mut sysctls = Vec::new();
    for (name, value) in BTreeMap::from_iter(configured) {
        let (path, namespace) = check_sysctl(name, value, namespaces.entered())?;
        namespaces.modified |= namespace;
        sysctls.push((path, value.clone()));
    }
    Ok(sysctls)
}

/// Validates a host or domain name. If one is set, marks the UTS namespace as modified.
fn plan_uts_name(field: &str, name: Option<&str>, namespaces: &mut NamespacePlan) -> Result<Option<String>, Failure> {
    let has_uts = namespaces.entered() & libc::CLONE_NEWUTS != 0;
    let name = check_uts_name(field, name, has_uts)?;
    if name.is_some() {
        namespaces.modified |= libc::CLONE_NEWUTS;
    }
    Ok(name)
}

/// Plans a process in the container that `spec` created. It has the container's filter and personality, and also its
/// capabilities, AppArmor profile and CPU affinity unless it names its own.
///
/// # Errors
/// Fails with the first field that is invalid or unsupported.
pub(crate) fn exec_plan(
    spec: &Spec,
    process: &Process,
    options: &Options<'_>,
    target: ExecTarget,
    warnings: &mut Vec<String>,
) -> Result<ExecPlan, Failure> {
    let mut process = process.clone();
    if let Some(main) = spec.process() {
        inherit_unset(&mut process, main);
    }
    let namespaces = plan_namespaces(spec.linux().as_ref())?;
    let mut planned = container_process(spec, &process, options, &namespaces, warnings)?;
    if let Some(seccomp) = spec.linux().as_ref().and_then(|linux| linux.seccomp().as_ref()) {
        let state = listener_state(spec, options, "running", target.pid);
        add_filter(&mut planned, seccomp, state)?;
    }
    // A container without a new mount namespace entered its root with chroot(2), so joining its namespaces does not
    // lead there. The new process must take its root from the init process.
    let is_chrooted = namespaces.new & libc::CLONE_NEWNS == 0;
    let root_of = if is_chrooted { Some(target.pid) } else { None };
    let affinity = process.exec_cpu_affinity().as_ref();
    Ok(ExecPlan {
        root_of,
        initial_cpus: cpu_list(affinity.and_then(|cpus| cpus.initial().as_deref()))?,
        final_cpus: cpu_list(affinity.and_then(|cpus| cpus.cpu_affinity_final().as_deref()))?,
        ..ExecPlan::new(target.cgroup, planned, &namespaces)
    })
}

/// Gives an exec process the settings of the main process that it does not specify itself.
fn inherit_unset(process: &mut Process, main: &Process) {
    if process.apparmor_profile().as_ref().is_none_or(String::is_empty) {
        process.set_apparmor_profile(main.apparmor_profile().clone());
    }
    if process.capabilities().is_none() {
        process.set_capabilities(main.capabilities().clone());
    }
    if process.exec_cpu_affinity().is_none() {
        process.set_exec_cpu_affinity(main.exec_cpu_affinity().clone());
    }
    if process.oom_score_adj().is_none() {
        process.set_oom_score_adj(main.oom_score_adj());
    }
    if process.rlimits().is_none() {
        process.set_rlimits(main.rlimits().clone());
    }
}

/// Returns `None` if the container has no hooks.
///
/// # Errors
/// Fails if a hook has a relative path or a timeout that is not positive.
pub(crate) fn hook_plan(spec: &Spec, id: &str, bundle: &Path) -> Result<Option<HookPlan>, Failure> {
    let Some(configured) = spec.hooks() else {
        return Ok(None);
    };
    let stages = [
        (HookStage::Prestart, configured.prestart()),
        (HookStage::CreateRuntime, configured.create_runtime()),
        (HookStage::CreateContainer, configured.create_container()),
        (HookStage::StartContainer, configured.start_container()),
        (HookStage::Poststart, configured.poststart()),
        (HookStage::Poststop, configured.poststop()),
    ];
    let mut hooks = Vec::new();
    for (stage, stage_hooks) in stages {
        for hook in stage_hooks.as_deref().unwrap_or_default() {
            hooks.push(plan_hook(stage, hook)?);
        }
    }
    if hooks.is_empty() {
        return Ok(None);
    }
    Ok(Some(HookPlan {
        id: id.to_owned(),
        hooks: Hooks {
            bundle: bundle.to_owned(),
            annotations: annotations(spec),
            hooks,
        },
        root: spec.root().as_ref().map(|root| bundle.join(root.path())),
        config: None,
    }))
}

fn plan_hook(stage: HookStage, hook: &oci_spec::runtime::Hook) -> Result<Hook, Failure> {
    let timeout_s = match hook.timeout() {
        // The specification lets such a hook run forever. Without a value, Shoal's default timeout would apply.
        None => GRACE_MAX.as_secs(),
        Some(seconds @ 1..) => seconds.cast_unsigned(),
        Some(invalid) => {
            return Err(Failure::invalid(
                "hooks.timeout",
                invalid,
                "use a positive number of seconds",
            ));
        }
    };
    Ok(Hook {
        stage,
        path: require_absolute("hooks.path", hook.path())?,
        args: hook.args().clone().unwrap_or_default(),
        env: hook.env().clone().unwrap_or_default(),
        timeout_s: Some(timeout_s),
    })
}

/// Rejects another major version of the specification, and the fields that this runtime cannot honour.
fn check_supported(spec: &Spec) -> Result<(), Failure> {
    if !spec.version().starts_with("1.") {
        return Err(Failure::invalid(
            "ociVersion",
            spec.version(),
            "use version 1 of the specification, such as 1.2.0",
        ));
    }
    let has = |test: fn(&Linux) -> bool| spec.linux().as_ref().is_some_and(test);
    let unsupported = [
        ("solaris", spec.solaris().is_some()),
        ("windows", spec.windows().is_some()),
        ("vm", spec.vm().is_some()),
        ("zos", spec.zos().is_some()),
        ("linux.intelRdt", has(|linux| linux.intel_rdt().is_some())),
        ("linux.memoryPolicy", has(|linux| linux.memory_policy().is_some())),
        (
            "linux.netDevices",
            has(|linux| linux.net_devices().iter().any(|devices| !devices.is_empty())),
        ),
        (
            "linux.mountLabel",
            has(|linux| linux.mount_label().iter().any(|label| !label.is_empty())),
        ),
        ("linux.personality.flags", has(has_personality_flags)),
    ];
    match unsupported.into_iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => Err(Failure::invalid(
            "field",
            field,
            "shoal-runtime does not support it; remove it",
        )),
        None => Ok(()),
    }
}

fn has_personality_flags(linux: &Linux) -> bool {
    let flags = linux
        .personality()
        .as_ref()
        .and_then(|personality| personality.flags().as_ref());
    flags.is_some_and(|flags| !flags.is_empty())
}

/// Plans the root file system: the directory `root.path`, which is used in place.
fn plan_rootfs(spec: &Spec, options: &Options<'_>) -> Result<RootFs, Failure> {
    let root = spec.root().as_ref().filter(|root| !root.path().as_os_str().is_empty());
    let root = root.ok_or_else(|| Failure::invalid("root.path", "", "specify the root file system's directory"))?;
    let path = require_absolute("root.path", &options.bundle.join(root.path()))?;
    Ok(RootFs {
        read_only: root.readonly() == Some(true),
        ..RootFs::new(Layers::Directory(path.clone()), path)
    })
}

/// Plans how the root file system is mounted and entered.
fn plan_root_options(linux: Option<&Linux>, options: &Options<'_>) -> Result<RootOptions, Failure> {
    let configured = linux.and_then(|linux| linux.rootfs_propagation().as_deref());
    let name = configured.filter(|name| !name.is_empty()).unwrap_or("rslave");
    let propagation = propagation(name).ok_or_else(|| {
        Failure::invalid(
            "linux.rootfsPropagation",
            name,
            "use private, slave, shared or unbindable",
        )
    })?;
    Ok(RootOptions {
        propagation,
        no_pivot: options.no_pivot,
        id_mapped: false,
        creates_link_targets: true,
    })
}

/// Plans a process with the settings that all processes of the container share, except for the seccomp filter.
fn container_process(
    spec: &Spec,
    process: &Process,
    options: &Options<'_>,
    namespaces: &NamespacePlan,
    warnings: &mut Vec<String>,
) -> Result<ProcessPlan, Failure> {
    // A process has every capability in a user namespace that it enters, whichever ones the runtime has.
    let available = if namespaces.user.is_some() {
        CapabilitySet::ALL
    } else {
        options.capabilities
    };
    let mut plan = plan_process(process, available, warnings)?;
    check_ids_are_mapped(&plan.user, namespaces)?;
    let personality = spec.linux().as_ref().and_then(|linux| linux.personality().as_ref());
    plan.options.personality = personality.map(|personality| match personality.domain() {
        LinuxPersonalityDomain::PerLinux => PER_LINUX,
        LinuxPersonalityDomain::PerLinux32 => PER_LINUX32,
    });
    plan.options.keeps_keyring = options.no_new_keyring;
    plan.options.preserved_descriptors = options.preserved_descriptors;
    Ok(plan)
}

/// Fails if the container has a user namespace that does not map the process's user or one of its groups.
fn check_ids_are_mapped(user: &PlannedUser, namespaces: &NamespacePlan) -> Result<(), Failure> {
    let (Some(user_namespace), PlannedUser::Ids { uid, gid, groups }) = (&namespaces.user, user) else {
        return Ok(());
    };
    // The configuration need not give the mappings of a namespace that it joins, and then there is nothing to check.
    let has_known_mappings = namespaces.root_ids().is_some();
    if !has_known_mappings {
        return Ok(());
    }
    for group in groups.iter().chain([gid]) {
        if user_namespace.mappings.to_host(*uid, *group).is_none() {
            return Err(Failure::invalid(
                "process.user",
                format!("{uid}:{group}"),
                "use IDs that the user namespace maps",
            ));
        }
    }
    Ok(())
}

fn absolute_paths(field: &str, paths: Option<&[String]>) -> Result<Vec<PathBuf>, Failure> {
    paths
        .unwrap_or_default()
        .iter()
        .map(|path| require_absolute(field, Path::new(path)))
        .collect()
}

fn annotations(spec: &Spec) -> BTreeMap<String, String> {
    spec.annotations().clone().into_iter().flatten().collect()
}

/// Returns the container's OCI state, which a seccomp listener receives with the notification descriptor.
fn listener_state(spec: &Spec, options: &Options<'_>, status: &str, pid: u32) -> Value {
    oci_state(options.id, options.bundle, &annotations(spec), status, pid)
}
