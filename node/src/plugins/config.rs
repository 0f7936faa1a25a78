//! Parses and validates a plugin's configuration, and derives the privileges that it requires. No I/O.

use std::path::{Component, Path};

use shoal_api::types::{PluginConfig, PluginPrivilege, decode};
use shoal_plugin::Capability;

use super::error::ManagedPluginError as Error;
use super::spec::{linux_capabilities, mount_kind};

/// Parses the configuration of a new plugin. Fails unless Shoal can run the plugin as it is declared.
pub(crate) fn parse(document: &[u8]) -> Result<PluginConfig, Error> {
    let config: PluginConfig = decode(document).map_err(Error::Parse)?;
    check_interface(&config)?;
    if !["", "host", "bridge", "none", "null"].contains(&config.network.kind.as_str()) {
        return Err(Error::config(
            "network.type",
            &config.network.kind,
            "use host, bridge or none",
        ));
    }
    if (config.user.uid, config.user.gid) != (0, 0) {
        let user = format!("{}:{}", config.user.uid, config.user.gid);
        return Err(Error::config(
            "user",
            &user,
            "plugins run as root, also in Docker: remove the field",
        ));
    }
    if !config.propagated_mount.is_empty() {
        check_absolute("propagatedMount", &config.propagated_mount)?;
    }
    if !config.work_dir.is_empty() {
        check_absolute("workdir", &config.work_dir)?;
    }
    for mount in &config.mounts {
        check_absolute("mounts.destination", &mount.destination)?;
    }
    for mount in &config.mounts {
        mount_kind(mount)?;
    }
    linux_capabilities(&config)?;
    Ok(config)
}

fn check_absolute(field: &'static str, path: &str) -> Result<(), Error> {
    if !path.starts_with('/') {
        return Err(Error::config(field, path, "use an absolute path"));
    }
    Ok(())
}

fn check_interface(config: &PluginConfig) -> Result<(), Error> {
    let interface = &config.interface;
    let capabilities = interface
        .capabilities()
        .map(Capability::parse)
        .collect::<Result<Vec<_>, _>>()?;
    let unsupported_type = interface
        .types
        .iter()
        .find(|kind| !kind.starts_with("docker.") || !kind.contains("/1."));
    if unsupported_type.is_some() || capabilities.is_empty() {
        let remedy = "use a type such as docker.volumedriver/1.0";
        return Err(Error::config(
            "interface.types",
            unsupported_type.map_or("", String::as_str),
            remedy,
        ));
    }
    // CSI plugins speak gRPC. All others must use the HTTP protocol.
    let is_csi = capabilities
        .iter()
        .all(|capability| matches!(capability, Capability::CsiNode | Capability::CsiController));
    if !is_csi && !["", "moby.plugins.http/v1"].contains(&interface.protocol_scheme.as_str()) {
        return Err(Error::config(
            "interface.protocolScheme",
            &interface.protocol_scheme,
            "use moby.plugins.http/v1",
        ));
    }
    let stays_in_directory = Path::new(&interface.socket)
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    if interface.socket.is_empty() || !stays_in_directory {
        let remedy = "use the name of the plugin's socket in /run/docker/plugins";
        return Err(Error::config("interface.socket", &interface.socket, remedy));
    }
    Ok(())
}

/// Returns what the user must grant, with Docker's names, descriptions and order.
pub(crate) fn privileges(config: &PluginConfig) -> Vec<PluginPrivilege> {
    let mut all = Vec::new();
    let mut require = |name: &str, description: &str, value: &[String]| {
        all.push(PluginPrivilege {
            name: name.into(),
            description: description.into(),
            value: value.to_vec(),
        });
    };
    let yes = ["true".to_owned()];
    if !["", "null", "bridge"].contains(&config.network.kind.as_str()) {
        require(
            "network",
            "permissions to access a network",
            std::slice::from_ref(&config.network.kind),
        );
    }
    if config.ipc_host {
        require("host ipc namespace", "allow access to host ipc namespace", &yes);
    }
    if config.pid_host {
        require("host pid namespace", "allow access to host pid namespace", &yes);
    }
    for mount in config.mounts.iter().filter(|mount| mount.source.is_some()) {
        require("mount", "host path to mount", mount.source.as_slice());
    }
    for device in config.linux.devices.iter().filter(|device| device.path.is_some()) {
        require("device", "host device to access", device.path.as_slice());
    }
    if config.linux.allow_all_devices {
        require("allow-all-devices", "allow 'rwm' access to all devices", &yes);
    }
    if !config.linux.capabilities.is_empty() {
        require(
            "capabilities",
            "list of additional capabilities required",
            &config.linux.capabilities,
        );
    }
    all
}

/// Fails unless `granted` has exactly the required names and values, in any order. The plugin in the registry may have
/// changed since the user saw its privileges.
pub(crate) fn check_granted(config: &PluginConfig, granted: &[PluginPrivilege]) -> Result<(), Error> {
    let normalize = |privileges: &[PluginPrivilege]| {
        let mut pairs = Vec::new();
        for privilege in privileges {
            let mut values = privilege.value.clone();
            values.sort();
            pairs.push((privilege.name.clone(), values));
        }
        pairs.sort();
        pairs
    };
    let required = normalize(&privileges(config));
    if required == normalize(granted) {
        return Ok(());
    }
    let names: Vec<String> = required
        .iter()
        .map(|(name, values)| format!("{name} {values:?}"))
        .collect();
    Err(Error::Privileges(if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }))
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Parses a volume plugin's configuration, with the members of `extra` added or replaced.
    pub(in crate::plugins) fn parse_with(extra: Value) -> Result<PluginConfig, Error> {
        let mut document = json!({"interface": {"types": ["docker.volumedriver/1.0"], "socket": "a.sock"}});
        document
            .as_object_mut()
            .unwrap()
            .extend(extra.as_object().unwrap().clone());
        parse(document.to_string().as_bytes())
    }

    #[test]
    fn every_access_to_the_host_must_be_granted_exactly() {
        let bind = |source| json!({"source": source, "destination": source, "type": "bind"});
        let config = parse_with(json!({
            "network": {"type": "host"}, "ipchost": true, "pidhost": true, "mounts": [bind("/a"), bind("/b")],
            "linux": {"allowAllDevices": true, "capabilities": ["CAP_SYS_ADMIN", "CAP_BPF"], "devices": [{"path": "/dev/fuse"}]}
        }));
        let config = config.unwrap();
        let mut granted = privileges(&config);
        let names = granted
            .iter()
            .map(|privilege| privilege.name.as_str())
            .collect::<Vec<_>>()
            .join(",");
        assert_eq!(
            names,
            "network,host ipc namespace,host pid namespace,mount,mount,device,allow-all-devices,capabilities"
        );
        granted.reverse();
        granted[0].value.reverse();
        check_granted(&config, &granted).unwrap();
        for at in 0..granted.len() {
            let mut fewer = granted.clone();
            let mut more = granted.clone();
            let mut other = granted.clone();
            more.push(fewer.remove(at));
            other[at].value[0].push('x');
            for wrong in [fewer, more, other] {
                let error = check_granted(&config, &wrong).unwrap_err().to_string();
                assert!(error.starts_with("incorrect privileges"), "{error}");
            }
        }
    }

    #[test]
    fn what_cannot_be_applied_is_refused_by_name() {
        let interface =
            |kind: &str, socket| json!({"interface": {"types": ["docker.logdriver/1.0", kind], "socket": socket}});
        for (extra, name) in [
            (interface("docker.networkdriver/1.0", "a"), "network"),
            (interface("docker.ipamdriver/1.0", "a"), "ipam"),
            (interface("docker.authz/1.0", "a"), "auth"),
            (interface("docker.volumedriver/2.0", "a"), "volumedriver/2.0"),
            (interface("docker.volumedriver/1.0", "../a"), "interface.socket"),
            (json!({"interface": {"socket": "a"}}), "interface.types"),
            (json!({"network": {"type": "overlay"}}), "overlay"),
            (json!({"user": {"uid": 7}}), "7:0"),
            (json!({"propagatedMount": "mnt"}), "propagatedmount"),
            (json!({"linux": {"capabilities": ["CAP_FLY"]}}), "cap_fly"),
            (
                json!({"mounts": [{"source": "x", "destination": "/a", "type": "nfs"}]}),
                "nfs",
            ),
            (
                json!({"mounts": [{"source": "/a", "destination": "/a", "options": ["rbind", "idmap"]}]}),
                "idmap",
            ),
            (json!({"entrypoint": "/a"}), "failed to parse config"),
        ] {
            let error = parse_with(extra).unwrap_err().to_string().to_lowercase();
            assert!(error.contains(name), "{error}");
        }
    }
}
