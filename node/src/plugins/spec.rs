//! Converts a plugin's configuration and settings to the spec of the container that runs it.
//!
//! As in Docker, a plugin runs as root with a writable root file system, the host's cgroup namespace, and neither
//! seccomp nor AppArmor. The only I/O is the lookup of its devices and bind sources.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use shoal_api::types::{PluginConfig, PluginMount};
use shoal_runtime::capability::Capabilities;
use shoal_runtime::defaults;
use shoal_runtime::seccomp::SeccompProfile;
use shoal_runtime::spec::{
    AppArmorProfile, BindMount, ContainerSpec, DeviceAccess, DeviceRule, Layers, LogSpec, Mount, MountKind, Namespace,
    NetworkNamespace, ProcessSpec, Propagation, RootFs, TmpfsMount,
};

use super::error::ManagedPluginError as Error;
use super::store::Installed;
use crate::limits::PLUGIN_LOG_BYTES;

// The values of the `read_only` argument of `BindMount::new`.
const READ_ONLY: bool = true;
const WRITABLE: bool = false;

pub(super) fn container_spec(plugin: &Installed) -> Result<ContainerSpec, Error> {
    let config = &plugin.config;
    let settings = plugin.settings();
    let mut process = ProcessSpec::new([config.entrypoint.clone(), settings.args].concat());
    process.env = settings.env;
    if !process.env.iter().any(|variable| variable.starts_with("PATH=")) {
        process.env.insert(0, format!("PATH={}", defaults::PATH));
    }
    if !config.work_dir.is_empty() {
        process.cwd.clone_from(&config.work_dir);
    }
    process.capabilities = linux_capabilities(config)?;
    let rootfs = RootFs::new(Layers::Directory(plugin.rootfs()), plugin.mountpoint());
    let mut spec = ContainerSpec::new(plugin.container.clone(), rootfs, process);
    let host_namespace_if = |is_shared| if is_shared { Namespace::Host } else { Namespace::New };
    spec.namespaces.pid = host_namespace_if(config.pid_host);
    spec.namespaces.ipc = host_namespace_if(config.ipc_host);
    spec.namespaces.cgroup = Namespace::Host;
    spec.namespaces.network = if config.network.kind == "host" {
        NetworkNamespace::Host
    } else {
        NetworkNamespace::New
    };
    spec.seccomp = SeccompProfile::Unconfined;
    spec.apparmor = AppArmorProfile::Unconfined;
    spec.mounts = mounts(plugin, &settings.mounts)?;
    for device in &settings.devices {
        let Some(path) = device.path.as_deref().filter(|path| !path.is_empty()) else {
            continue;
        };
        let nodes = shoal_engine::mapped_nodes(Path::new(path), Path::new(path));
        spec.devices
            .extend(nodes.map_err(|error| missing_host_path(path, &error, &device.name, &device.settable))?);
    }
    spec.resources.device_rules = spec.devices.iter().map(|node| node.rule(DeviceAccess::ALL)).collect();
    if config.linux.allow_all_devices {
        spec.resources.device_rules.push(DeviceRule::ALL);
    }
    spec.log = Some(LogSpec {
        path: plugin.log(),
        max_size: Some(PLUGIN_LOG_BYTES),
        max_files: 2,
        attributes: BTreeMap::new(),
    });
    Ok(spec)
}

pub(super) fn linux_capabilities(config: &PluginConfig) -> Result<Capabilities, Error> {
    Capabilities::adjusted(&config.linux.capabilities, &[])
        .map_err(|error| Error::config("linux.capabilities", &error.value, "use a name such as CAP_SYS_ADMIN"))
}

/// Returns the container's mounts. If two have the same target, the one that this function adds later replaces the
/// other.
fn mounts(plugin: &Installed, declared: &[PluginMount]) -> Result<Vec<Mount>, Error> {
    let mut all = BTreeMap::<PathBuf, MountKind>::new();
    if !plugin.config.network.kind.is_empty() {
        for file in ["/etc/hosts", "/etc/resolv.conf"] {
            if Path::new(file).exists() {
                all.insert(file.into(), MountKind::Bind(BindMount::new(file, READ_ONLY)));
            }
        }
    }
    if let Some((target, source)) = plugin.propagated_mount() {
        all.insert(
            target,
            MountKind::Bind(BindMount {
                propagation: Propagation::Rshared,
                ..BindMount::new(source, WRITABLE)
            }),
        );
    }
    for mount in declared {
        let kind = mount_kind(mount)?;
        let source = mount.source.as_deref().unwrap_or_default();
        if matches!(kind, MountKind::Bind(_)) {
            // Plugins declare an optional mount with an empty source.
            if source.is_empty() {
                continue;
            }
            std::fs::metadata(source)
                .map_err(|error| missing_host_path(source, &error, &mount.name, &mount.settable))?;
        }
        all.insert(mount.destination.clone().into(), kind);
    }
    all.insert(
        "/run/docker/plugins".into(),
        MountKind::Bind(BindMount::new(&plugin.socket_directory, WRITABLE)),
    );
    Ok(all.into_iter().map(|(target, kind)| Mount { target, kind }).collect())
}

/// Interprets a mount's type and options.
pub(super) fn mount_kind(mount: &PluginMount) -> Result<MountKind, Error> {
    if mount.kind == "tmpfs" {
        return Ok(MountKind::Tmpfs(TmpfsMount {
            options: mount.options.clone(),
            ..TmpfsMount::default()
        }));
    }
    if mount.kind != "bind" && !mount.options.iter().any(|option| option == "bind" || option == "rbind") {
        return Err(Error::config("mounts.type", &mount.kind, "use bind or tmpfs"));
    }
    let mut bind = BindMount::new(mount.source.clone().unwrap_or_default(), WRITABLE);
    bind.recursive = false;
    bind.propagation = Propagation::Rslave;
    for option in &mount.options {
        match option.as_str() {
            "bind" | "defaults" => {}
            "rbind" => bind.recursive = true,
            "ro" | "rw" => bind.read_only = option == "ro",
            "nosuid" | "suid" => bind.flags.nosuid = option == "nosuid",
            "nodev" | "dev" => bind.flags.nodev = option == "nodev",
            "noexec" | "exec" => bind.flags.noexec = option == "noexec",
            "private" => bind.propagation = Propagation::Private,
            "rprivate" => bind.propagation = Propagation::Rprivate,
            "slave" => bind.propagation = Propagation::Slave,
            "rslave" => bind.propagation = Propagation::Rslave,
            "shared" => bind.propagation = Propagation::Shared,
            "rshared" => bind.propagation = Propagation::Rshared,
            _ => {
                let remedy = "use bind, rbind, ro, rw, nosuid, nodev, noexec or a propagation mode";
                return Err(Error::config("mounts.options", option, remedy));
            }
        }
    }
    Ok(MountKind::Bind(bind))
}

/// Returns the error for a device or a bind source that the host lacks. `name` and `settable` are those of its setting.
fn missing_host_path(path: &str, error: &std::io::Error, name: &str, settable: &[String]) -> Error {
    let alternative = if settable.is_empty() {
        String::new()
    } else {
        format!(", or change it with 'plugin set PLUGIN {name}=PATH'")
    };
    Error::HostPath {
        path: path.to_owned(),
        reason: error.to_string(),
        remedy: format!("create it{alternative}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use shoal_runtime::capability::CapabilitySet;

    use super::*;
    use crate::plugins::config::tests::parse_with;
    use crate::plugins::store::{Record, Store};

    fn spec_of(extra: Value) -> Result<ContainerSpec, Error> {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path(), root.path()).unwrap();
        container_spec(
            &store
                .locate(Record::new("a:latest", ""), parse_with(extra).unwrap())
                .unwrap(),
        )
    }

    #[test]
    fn a_plugin_without_privileges_shares_only_its_socket_directory() {
        let spec = spec_of(json!({"entrypoint": ["/a"], "args": {"value": ["-v"]}})).unwrap();
        assert_eq!(spec.process.args, ["/a", "-v"]);
        assert_eq!(spec.process.capabilities, Capabilities::default());
        assert_eq!(
            (spec.namespaces.pid, spec.namespaces.ipc),
            (Namespace::New, Namespace::New)
        );
        assert_eq!(spec.namespaces.network, NetworkNamespace::New);
        assert!(spec.devices.is_empty() && spec.resources.device_rules.is_empty());
        assert_eq!(
            Vec::from_iter(spec.mounts.iter().map(|mount| &mount.target)),
            [Path::new("/run/docker/plugins")]
        );
    }

    #[test]
    fn declared_privileges_are_applied() {
        let spec = spec_of(json!({
            "network": {"type": "host"}, "pidhost": true, "ipchost": true, "propagatedMount": "/mnt",
            "mounts": [{"source": "/usr", "destination": "/host", "type": "none", "options": ["rbind", "ro"]},
                       {"source": "", "destination": "/optional", "type": "bind"}],
            "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"path": "/dev/null"}], "allowAllDevices": true}
        }));
        let spec = spec.unwrap();
        let bind = |target: &str| match &spec.mounts.iter().find(|mount| mount.target == Path::new(target))?.kind {
            MountKind::Bind(bind) => Some((bind.read_only, bind.propagation)),
            _ => None,
        };
        let expected = [
            Some((false, Propagation::Rshared)),
            Some((true, Propagation::Rslave)),
            None,
        ];
        assert_eq!(["/mnt", "/host", "/optional"].map(bind), expected);
        assert!(
            spec.process
                .capabilities
                .effective
                .contains(CapabilitySet::parse("SYS_ADMIN").unwrap())
        );
        assert_eq!(
            (&spec.namespaces.pid, &spec.namespaces.ipc),
            (&Namespace::Host, &Namespace::Host)
        );
        assert_eq!(spec.namespaces.network, NetworkNamespace::Host);
        assert_eq!(
            spec.resources.device_rules,
            [spec.devices[0].rule(DeviceAccess::ALL), DeviceRule::ALL]
        );
    }

    #[test]
    fn a_missing_source_is_named_with_its_setting() {
        let mount =
            json!({"name": "state", "settable": ["source"], "source": "/no/such", "destination": "/a", "type": "bind"});
        let error = spec_of(json!({"mounts": [mount]})).unwrap_err().to_string();
        assert!(error.contains("/no/such") && error.contains("state=PATH"), "{error}");
    }
}
