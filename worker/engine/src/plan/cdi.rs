//! The Container Device Interface: reads the specification files that vendors install, and collects the edits that the
//! requested devices make to a container.
//!
//! The files are read for each request, because they change when hardware or drivers do. A file with an unknown field is
//! refused as a whole, so that no device is given without a part of its description.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;
use shoal_runtime::spec as runtime;

use super::devices::{describe, node_like, parse_access};
use super::gpus::device_names;
use crate::limits::CDI_SPEC_BYTES_MAX;
use crate::{ContainerError, DeviceRequest};

/// The default directories of CDI specifications. A later one takes precedence.
pub const CDI_SPEC_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// Returns the qualified names of the devices that the specifications in `directories` describe.
pub(crate) fn cdi_device_names(directories: &[PathBuf]) -> Vec<String> {
    Registry::load(directories).devices.into_keys().collect()
}

/// What devices add to a container.
#[derive(Debug, Default)]
pub(crate) struct DeviceEdits {
    pub(super) nodes: Vec<runtime::DeviceNode>,
    pub(super) rules: Vec<runtime::DeviceRule>,
    /// `NAME=value` pairs, which override the container's.
    pub(super) env: Vec<String>,
    /// At most one for each target.
    pub(super) mounts: Vec<runtime::Mount>,
    pub(super) hooks: Vec<runtime::Hook>,
    pub(super) groups: Vec<u32>,
}

/// Adds the edits of the requested devices, as the specifications in `directories` describe them.
pub(super) fn inject(
    requests: &[DeviceRequest],
    directories: &[PathBuf],
    edits: &mut DeviceEdits,
) -> Result<(), ContainerError> {
    if requests.is_empty() {
        return Ok(());
    }
    let registry = Registry::load(directories);
    let Err(error) = registry.apply_requests(requests, edits) else {
        return Ok(());
    };
    // Also report the files that were skipped, because they are the likely reason why a device is missing.
    let mut reasons = vec![error];
    reasons.extend_from_slice(&registry.problems);
    Err(ContainerError::InvalidRequest(reasons.join("; ")))
}

/// The specifications of a host.
#[derive(Default)]
struct Registry {
    files: Vec<SpecFile>,
    /// By qualified name, which is `VENDOR/CLASS=NAME`.
    devices: BTreeMap<String, KnownDevice>,
    /// Why files or devices were left out.
    problems: Vec<String>,
}

struct SpecFile {
    path: PathBuf,
    /// The edits that all of the file's devices need.
    common_edits: Edits,
}

struct KnownDevice {
    /// The index in [`Registry::files`] of the file that defines the device.
    file: usize,
    edits: Edits,
}

impl Registry {
    fn load(directories: &[PathBuf]) -> Self {
        let mut registry = Self::default();
        for directory in directories {
            match fs::read_dir(directory) {
                Ok(entries) => registry.add_directory(entries.flatten().map(|entry| entry.path()).collect()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => registry
                    .problems
                    .push(format!("cannot list {}: {error}", directory.display())),
            }
        }
        registry
    }

    /// Adds the specifications of one directory. Their devices replace those of earlier directories. A device that is
    /// defined twice within the directory is left out.
    fn add_directory(&mut self, paths: BTreeSet<PathBuf>) {
        let mut seen = BTreeSet::new();
        for path in paths {
            let is_spec = path.extension().is_some_and(|kind| kind == "json" || kind == "yaml");
            if !is_spec {
                continue;
            }
            let spec = match read_spec(&path) {
                Ok(spec) => spec,
                Err(error) => {
                    self.problems.push(format!("cannot read {}: {error}", path.display()));
                    continue;
                }
            };
            for device in spec.devices {
                let name = format!("{}={}", spec.kind, device.name);
                let is_first_in_directory = seen.insert(name.clone());
                if is_first_in_directory {
                    let known = KnownDevice {
                        file: self.files.len(),
                        edits: device.container_edits,
                    };
                    self.devices.insert(name, known);
                } else if let Some(first) = self.devices.remove(&name) {
                    // The current file is not in `files` yet, and may itself hold the first definition.
                    let other = self.files.get(first.file).map_or(&path, |file| &file.path);
                    self.problems
                        .push(format!("{} and {} both define {name}", other.display(), path.display()));
                }
            }
            self.files.push(SpecFile {
                path,
                common_edits: spec.container_edits,
            });
        }
    }

    /// Adds the edits of the devices that the requests select.
    fn apply_requests(&self, requests: &[DeviceRequest], edits: &mut DeviceEdits) -> Result<(), String> {
        let known: Vec<&str> = self.devices.keys().map(String::as_str).collect();
        let mut names = Vec::new();
        for request in requests {
            names.extend(device_names(request, &known).map_err(|error| error.to_string())?);
        }
        self.apply(&names, edits)
            .map_err(|problem| format!("CDI device injection failed: {problem}"))
    }

    /// Adds the edits of the named devices to `all`. A file's common edits are added once, before its first device.
    fn apply(&self, names: &[String], all: &mut DeviceEdits) -> Result<(), String> {
        let missing = names.iter().filter(|name| !self.devices.contains_key(*name));
        let missing: Vec<String> = missing.map(|name| name.escape_debug().to_string()).collect();
        if !missing.is_empty() {
            return Err(format!(
                "unresolvable CDI devices {}: `docker info` lists the known ones",
                missing.join(", ")
            ));
        }
        let mut applied_files = BTreeSet::new();
        let mut applied_devices = BTreeSet::new();
        for name in names {
            let is_new_device = applied_devices.insert(name);
            if !is_new_device {
                continue;
            }
            let device = &self.devices[name];
            let file = &self.files[device.file];
            let in_file = |problem: String| format!("{}: {problem}", file.path.display());
            let is_first_of_file = applied_files.insert(device.file);
            if is_first_of_file {
                file.common_edits.apply(all).map_err(in_file)?;
            }
            device.edits.apply(all).map_err(in_file)?;
        }
        Ok(())
    }
}

fn read_spec(path: &Path) -> io::Result<Spec> {
    let text = io::read_to_string(File::open(path)?.take(CDI_SPEC_BYTES_MAX + 1))?;
    if text.len() as u64 > CDI_SPEC_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {CDI_SPEC_BYTES_MAX} bytes"
        )));
    }
    if path.extension().is_some_and(|kind| kind == "json") {
        return Ok(serde_json::from_str(&text)?);
    }
    // File modes are written as `0666`.
    let options = serde_saphyr::options! { legacy_octal_numbers: true, with_snippet: false };
    serde_saphyr::from_str_with_options(&text, options).map_err(|error| io::Error::other(error.to_string()))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Spec {
    #[serde(rename = "cdiVersion")]
    _version: IgnoredAny,
    #[serde(rename = "annotations", default)]
    _annotations: IgnoredAny,
    /// `VENDOR/CLASS`.
    kind: String,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Device {
    name: String,
    #[serde(rename = "annotations", default)]
    _annotations: IgnoredAny,
    container_edits: Edits,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<Node>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
    intel_rdt: Option<IgnoredAny>,
    net_devices: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Node {
    path: PathBuf,
    host_path: Option<PathBuf>,
    r#type: Option<String>,
    #[serde(default)]
    major: u32,
    #[serde(default)]
    minor: u32,
    file_mode: Option<u32>,
    #[serde(default)]
    permissions: String,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Mount {
    host_path: PathBuf,
    container_path: PathBuf,
    r#type: Option<String>,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Hook {
    hook_name: runtime::HookStage,
    path: PathBuf,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
    timeout: Option<u64>,
}

impl Edits {
    fn apply(&self, all: &mut DeviceEdits) -> Result<(), String> {
        if self.intel_rdt.is_some() || !self.net_devices.is_empty() {
            return Err("intelRdt and netDevices are not supported".to_owned());
        }
        let is_malformed = |entry: &str| !entry.contains('=') || entry.starts_with('=');
        if let Some(entry) = self.env.iter().find(|entry| is_malformed(entry)) {
            return Err(format!("invalid environment variable {entry:?}: use NAME=value"));
        }
        all.env.extend_from_slice(&self.env);
        // The CDI specification says to ignore the group ID 0.
        all.groups.extend(self.additional_gids.iter().filter(|gid| **gid != 0));
        for requested in &self.device_nodes {
            let node = requested.resolve()?;
            let access = parse_access(&requested.permissions).map_err(|error| error.to_string())?;
            all.rules.push(node.rule(access));
            all.nodes.push(node);
        }
        for mount in &self.mounts {
            all.mounts.retain(|earlier| earlier.target != mount.container_path);
            all.mounts.push(runtime::Mount {
                target: mount.container_path.clone(),
                kind: mount.kind()?,
            });
        }
        all.hooks.extend(self.hooks.iter().map(|hook| runtime::Hook {
            stage: hook.hook_name,
            path: hook.path.clone(),
            args: hook.args.clone(),
            env: hook.env.clone(),
            timeout_s: hook.timeout.filter(|seconds| *seconds > 0),
        }));
        Ok(())
    }
}

impl Node {
    /// Builds the device node. A type, number or mode that the specification leaves out is taken from the host's node,
    /// which need not exist if the type and the number are given.
    fn resolve(&self) -> Result<runtime::DeviceNode, String> {
        let kind = match self.r#type.as_deref() {
            None => None,
            Some("c" | "u") => Some(runtime::DeviceKind::Character),
            Some("b") => Some(runtime::DeviceKind::Block),
            Some(other) => return Err(format!("the device type {other:?} is not supported: use c or b")),
        };
        let source = self.host_path.as_ref().unwrap_or(&self.path);
        let path = self.path.clone();
        let on_host = fs::metadata(source).map_err(|error| describe(&error));
        let on_host = on_host.and_then(|found| node_like(&found, path.clone()).ok_or("not a device node".to_owned()));
        let mode = self
            .file_mode
            .or(on_host.as_ref().ok().map(|node| node.mode))
            .unwrap_or(0o666);
        let has_number = self.major != 0;
        let (kind, major, minor) = if has_number && let Some(kind) = kind {
            (kind, self.major, self.minor)
        } else {
            let node = on_host.map_err(|problem| format!("failed to stat CDI host device {source:?}: {problem}"))?;
            if kind.is_some_and(|kind| kind != node.kind) {
                return Err(format!("{source:?} is not of the given type"));
            }
            if has_number {
                (node.kind, self.major, self.minor)
            } else {
                (node.kind, node.major, node.minor)
            }
        };
        Ok(runtime::DeviceNode {
            path,
            kind,
            major,
            minor,
            mode,
            uid: self.uid,
            gid: self.gid,
        })
    }
}

impl Mount {
    fn kind(&self) -> Result<runtime::MountKind, String> {
        match self.r#type.as_deref() {
            None | Some("" | "none" | "bind") => self.bind().map(runtime::MountKind::Bind),
            Some("tmpfs") => Ok(runtime::MountKind::Tmpfs(runtime::TmpfsMount {
                options: self.options.clone(),
                ..Default::default()
            })),
            Some(other) => Err(format!("the mount type {other:?} is not supported: use bind or tmpfs")),
        }
    }

    fn bind(&self) -> Result<runtime::BindMount, String> {
        let read_only = false;
        let mut bind = runtime::BindMount::new(&self.host_path, read_only);
        bind.recursive = false;
        for option in &self.options {
            match option.as_str() {
                "bind" => {}
                "rbind" => bind.recursive = true,
                "ro" | "rro" => bind.read_only = true,
                "rw" => bind.read_only = false,
                "nosuid" | "suid" => bind.flags.nosuid = option == "nosuid",
                "nodev" | "dev" => bind.flags.nodev = option == "nodev",
                "noexec" | "exec" => bind.flags.noexec = option == "noexec",
                _ => {
                    // The only other options are propagation modes, such as `rprivate`.
                    let propagation = serde_json::from_value(option.as_str().into());
                    bind.propagation =
                        propagation.map_err(|_| format!("the mount option {option:?} is not supported"))?;
                }
            }
        }
        Ok(bind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YAML: &str = r#"---
cdiVersion: 0.7.0
kind: nvidia.com/gpu
annotations: {source: test}
devices:
  - name: "0"
    containerEdits:
      deviceNodes: [{path: /dev/gpu0, hostPath: /dev/zero, permissions: r}]
  - name: 1
    containerEdits:
      deviceNodes: [{path: /dev/gpu1, type: c, major: 195, minor: 1, fileMode: 0640, gid: 44}]
      additionalGids: [0, 44]
containerEdits:
  env: [GPU=yes]
  mounts: [{hostPath: /lib/gpu.so, containerPath: /lib/gpu.so, options: [ro, nosuid, rbind, rslave]}]
  hooks: [{hookName: createContainer, path: /bin/hook, args: [hook, links]}]
"#;

    /// Injects devices from `files`, whose names start with the directory `a` or the later `b`.
    fn inject_from(files: &[(&str, &str)], names: &[&str]) -> Result<DeviceEdits, String> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let device_ids = names.iter().map(|name| (*name).to_owned()).collect();
        let request = DeviceRequest {
            driver: "cdi".into(),
            device_ids,
            ..DeviceRequest::default()
        };
        let mut edits = DeviceEdits::default();
        inject(&[request], &["a", "b"].map(|name| root.path().join(name)), &mut edits)
            .map_err(|error| error.to_string())?;
        Ok(edits)
    }

    fn json(edits: &str) -> String {
        format!(
            r#"{{"cdiVersion": "1.1.0", "kind": "x.org/y", "devices": [{{"name": "z", "containerEdits": {edits}}}]}}"#
        )
    }

    #[test]
    fn a_files_shared_edits_apply_once() {
        let names = ["nvidia.com/gpu=0", "nvidia.com/gpu=1", "nvidia.com/gpu=0"];
        let edits = inject_from(&[("a/gpu.yaml", YAML), ("a/notes.txt", "x")], &names).unwrap();
        assert_eq!(
            edits.rules.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["c 1:5 r", "c 195:1 rwm"]
        );
        let nodes: Vec<_> = edits
            .nodes
            .iter()
            .map(|node| (node.path.to_str().unwrap(), node.mode, node.gid))
            .collect();
        assert_eq!(nodes, [("/dev/gpu0", 0o666, None), ("/dev/gpu1", 0o640, Some(44))]);
        assert_eq!((edits.env, edits.groups), (vec!["GPU=yes".to_owned()], vec![44]));
        assert!(matches!(&edits.hooks[..], [hook] if hook.stage == runtime::HookStage::CreateContainer));
        let mut bind = runtime::BindMount::new("/lib/gpu.so", true);
        (bind.flags.nosuid, bind.propagation) = (true, runtime::Propagation::Rslave);
        assert_eq!(
            edits.mounts,
            [runtime::Mount {
                target: "/lib/gpu.so".into(),
                kind: runtime::MountKind::Bind(bind)
            }]
        );
    }

    #[test]
    fn a_later_directory_wins_and_a_conflict_within_one_hides_the_device() {
        let [first, second] = [r#"{"env": ["A=1"]}"#, r#"{"env": ["A=2"]}"#].map(json);
        assert_eq!(
            inject_from(&[("a/1.json", &first), ("b/2.json", &second)], &["x.org/y=z"])
                .unwrap()
                .env,
            ["A=2"]
        );
        let error = inject_from(&[("a/1.json", &first), ("a/2.json", &second)], &["x.org/y=z"]).unwrap_err();
        assert!(
            error.starts_with("CDI device injection failed: unresolvable CDI devices x.org/y=z"),
            "{error}"
        );
        assert!(error.ends_with("2.json both define x.org/y=z"), "{error}");
    }

    #[test]
    fn what_cannot_be_applied_is_refused_with_its_file() {
        for (edits, expected) in [
            (r#"{"future": 1}"#, "unknown field `future`"),
            (r#"{"intelRdt": {"closID": "a"}}"#, "intelRdt"),
            (r#"{"env": ["A"]}"#, "invalid environment variable"),
            (
                r#"{"deviceNodes": [{"path": "/no/such"}]}"#,
                "no such file or directory",
            ),
            (
                r#"{"deviceNodes": [{"path": "/dev/null", "type": "b"}]}"#,
                "not of the given type",
            ),
            (
                r#"{"mounts": [{"hostPath": "/a", "containerPath": "/a", "options": ["idmap"]}]}"#,
                "idmap",
            ),
        ] {
            let error = inject_from(&[("a/bad.json", &json(edits))], &["x.org/y=z"]).unwrap_err();
            assert!(error.contains("bad.json") && error.contains(expected), "{error}");
        }
    }
}
