//! Validates a container's device mappings and rules, and looks up the host's device nodes for them.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};
use shoal_runtime::spec::{DeviceAccess, DeviceKind, DeviceNode, DeviceRule};

use super::gpus::check_request;
use crate::limits::DEVICE_DIRECTORY_ENTRIES_MAX;
use crate::{ContainerError, ContainerSpec, DeviceMapping};

/// Checks the mappings, rules and requests without looking at the host.
pub(crate) fn check_devices(spec: &ContainerSpec) -> Result<(), ContainerError> {
    for mapping in &spec.devices {
        parse_mapping(mapping)?;
    }
    for request in &spec.device_requests {
        check_request(request)?;
    }
    parse_rules(spec)?;
    Ok(())
}

/// Returns the nodes and cgroup rules for privileged mode, the mappings and the spec's own rules.
pub(super) fn host_devices(spec: &ContainerSpec) -> Result<(Vec<DeviceNode>, Vec<DeviceRule>), ContainerError> {
    let mut nodes = Vec::new();
    let mut rules = parse_rules(spec)?;
    if spec.privileged {
        let dev = Path::new("/dev");
        nodes = nodes_below(dev, dev, &OWN_DEVICES).map_err(|error| ContainerError::file("list", dev, error))?;
        rules.push(DeviceRule::ALL);
    }
    for mapping in &spec.devices {
        let (target, access) = parse_mapping(mapping)?;
        let found = mapped_nodes(Path::new(&mapping.host_path), target).map_err(|error| {
            let path = &mapping.host_path;
            ContainerError::InvalidRequest(format!(
                "error gathering device information while adding custom device {path:?}: {}",
                describe(&error)
            ))
        })?;
        rules.extend(found.iter().map(|node| node.rule(access)));
        nodes.extend(found);
    }
    Ok((nodes, rules))
}

/// Returns a node like the host's at `path` in the container, or `None` if the file is no device.
pub(super) fn node_like(host: &Metadata, path: PathBuf) -> Option<DeviceNode> {
    let kind = match host.file_type() {
        kind if kind.is_char_device() => DeviceKind::Character,
        kind if kind.is_block_device() => DeviceKind::Block,
        _ => return None,
    };
    let major = major(host.rdev());
    let minor = minor(host.rdev());
    let mode = host.mode() & 0o777;
    Some(DeviceNode {
        path,
        kind,
        major,
        minor,
        mode,
        uid: Some(host.uid()),
        gid: Some(host.gid()),
    })
}

/// Describes an error as Go does, because clients match on "no such file or directory".
pub(super) fn describe(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::NotFound {
        "no such file or directory".to_owned()
    } else {
        error.to_string()
    }
}

/// Parses permissions such as `rw`. Empty means all.
pub(super) fn parse_access(permissions: &str) -> Result<DeviceAccess, ContainerError> {
    let access = if permissions.is_empty() {
        Some(DeviceAccess::ALL)
    } else {
        DeviceAccess::parse(permissions)
    };
    let remedy = "use any of r (read), w (write) and m (mknod)";
    access.ok_or_else(|| ContainerError::invalid("device permissions", permissions.escape_debug().to_string(), remedy))
}

/// Returns the path in the container and the permissions.
fn parse_mapping(mapping: &DeviceMapping) -> Result<(&Path, DeviceAccess), ContainerError> {
    let target = if mapping.container_path.is_empty() {
        &mapping.host_path
    } else {
        &mapping.container_path
    };
    for path in [&mapping.host_path, target] {
        if !path.starts_with('/') || path.contains(char::is_control) || Path::new(path).file_name().is_none() {
            let remedy = "use an absolute path other than /";
            return Err(ContainerError::invalid(
                "device path",
                path.escape_debug().to_string(),
                remedy,
            ));
        }
    }
    Ok((Path::new(target), parse_access(&mapping.permissions)?))
}

fn parse_rules(spec: &ContainerSpec) -> Result<Vec<DeviceRule>, ContainerError> {
    let rules = spec.device_cgroup_rules.iter().map(|rule| rule.parse::<DeviceRule>());
    rules
        .map(|rule| rule.map_err(|error| ContainerError::InvalidRequest(error.to_string())))
        .collect()
}

/// Returns the node for a device, or those for the devices below a directory. Fails if there is none.
pub fn mapped_nodes(source: &Path, target: &Path) -> io::Result<Vec<DeviceNode>> {
    let metadata = fs::metadata(source)?;
    let nodes = if metadata.is_dir() {
        nodes_below(source, target, &[])?
    } else {
        Vec::from_iter(node_like(&metadata, target.to_owned()))
    };
    if nodes.is_empty() {
        Err(io::Error::other("not a device node"))
    } else {
        Ok(nodes)
    }
}

/// Walks `source` without following symlinks. The entries of `source` itself that are named in `skipped` are left out.
fn nodes_below(source: &Path, target: &Path, skipped: &[&str]) -> io::Result<Vec<DeviceNode>> {
    let mut nodes = Vec::new();
    let mut pending = vec![PathBuf::new()];
    let mut examined = 0;
    while let Some(directory) = pending.pop() {
        // Devices and their directories come and go during the walk.
        let entries = match fs::read_dir(source.join(&directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries.flatten() {
            examined += 1;
            if examined > DEVICE_DIRECTORY_ENTRIES_MAX {
                return Err(io::Error::other(format!(
                    "it has more than {DEVICE_DIRECTORY_ENTRIES_MAX} files"
                )));
            }
            let relative = directory.join(entry.file_name());
            let Ok(metadata) = entry.metadata() else { continue };
            let Some(name) = relative.to_str() else { continue };
            if skipped.contains(&name) {
                continue;
            }
            if metadata.is_dir() {
                pending.push(relative);
            } else if let Some(node) = node_like(&metadata, target.join(relative)) {
                nodes.push(node);
            }
        }
    }
    Ok(nodes)
}

/// The entries of `/dev` that even a privileged container does not take from the host.
const OWN_DEVICES: [&str; 5] = ["pts", "ptmx", "shm", "mqueue", "console"];

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    use super::*;

    fn with_device(host_path: &str, container_path: &str, permissions: &str) -> ContainerSpec {
        let [host_path, container_path, permissions] = [host_path, container_path, permissions].map(str::to_owned);
        ContainerSpec {
            devices: vec![DeviceMapping {
                host_path,
                container_path,
                permissions,
            }],
            ..Default::default()
        }
    }

    fn summary(spec: &ContainerSpec) -> (Vec<String>, Vec<String>) {
        let (nodes, rules) = host_devices(spec).unwrap();
        let paths = nodes.iter().map(|node| node.path.display().to_string());
        (paths.collect(), rules.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_device_or_a_directory_of_devices_is_mapped() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        fs::create_dir_all(path("all/inner")).unwrap();
        fs::write(path("all/file"), "").unwrap();
        mknodat(
            CWD,
            path("all/inner/zero"),
            FileType::CharacterDevice,
            Mode::RUSR,
            makedev(1, 5),
        )
        .unwrap();
        std::os::unix::fs::symlink("/dev/null", path("all/link")).unwrap();
        let of_directory = summary(&with_device(&path("all"), "/dev/x", "r"));
        assert_eq!(of_directory, (vec!["/dev/x/inner/zero".into()], vec!["c 1:5 r".into()]));
        assert_eq!(
            summary(&with_device(&path("all/link"), "", "")),
            (vec![path("all/link")], vec!["c 1:3 rwm".into()])
        );
        for (name, cause) in [("all/file", "not a device node"), ("none", "no such file or directory")] {
            let error = host_devices(&with_device(&path(name), "", "")).unwrap_err().to_string();
            assert!(
                error.starts_with("error gathering device information") && error.ends_with(cause),
                "{error}"
            );
        }
    }

    #[test]
    fn a_privileged_container_gets_the_hosts_devices_but_not_its_terminals() {
        let (paths, rules) = summary(&ContainerSpec {
            privileged: true,
            ..ContainerSpec::default()
        });
        assert!(paths.iter().any(|path| path == "/dev/null"));
        assert!(
            !paths
                .iter()
                .any(|path| path.starts_with("/dev/pts/") || path == "/dev/ptmx")
        );
        assert_eq!(rules, ["a *:* rwm"]);
    }

    #[test]
    fn malformed_mappings_and_rules_are_refused() {
        let rule = ContainerSpec {
            device_cgroup_rules: vec!["c 1 r".into()],
            ..ContainerSpec::default()
        };
        for (spec, value) in [
            (with_device("dev/null", "/a", ""), "'dev/null'"),
            (with_device("/dev/null", "/", ""), "'/'"),
            (with_device("/dev/null", "", "rx"), "'rx'"),
            (rule, "'c 1 r'"),
        ] {
            let error = check_devices(&spec).unwrap_err().to_string();
            assert!(error.contains(value), "{error}");
        }
    }
}
