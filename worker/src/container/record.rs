//! What is remembered of a container: what it is, and how it ended.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_fs::state_file::{self, Durability};
use shoal_image::ContainerConfig;
use shoal_network::{ContainerInterface, HostPort};
use shoal_proto::model::{
    ContainerSpec, DnsConfig, HealthCheck, Labels, PortConfig, Resources, TaskExit, TaskId, Timestamp, Ulimit,
};
use shoal_worker_core::ContainerExit;

use super::ContainerError;

/// What a container is. Written once, before it is made.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerRecord {
    /// 64 hexadecimal digits.
    pub id: String,
    /// The task's name.
    pub name: String,
    /// Whose it is.
    pub task: TaskId,
    /// Whether it is a task's.
    #[serde(default)]
    pub owner: Owner,
    /// The image's reference as in the spec.
    pub image: String,
    /// The image's id.
    pub image_id: String,
    /// When it was made.
    pub created_at: Timestamp,
    /// What runs: the command and its arguments, resolved.
    pub command: Vec<String>,
    /// Host name inside.
    pub hostname: String,
    /// The image's configuration with the spec's merged in: environment, entrypoint, command, labels, user, ...
    pub config: ContainerConfig,
    /// The container has a terminal.
    pub tty: bool,
    /// Standard input is kept open.
    pub open_stdin: bool,
    /// A small init is process 1.
    pub init: bool,
    /// The root filesystem is read-only.
    pub read_only: bool,
    /// Limits and reservations.
    pub resources: Resources,
    /// Capabilities added and dropped.
    pub capabilities: (Vec<String>, Vec<String>),
    /// The rest of what was asked for.
    #[serde(default)]
    pub options: ContainerOptions,
    /// File systems inside.
    pub mounts: Vec<MountPoint>,
    /// Its network.
    pub network: NetworkSettings,
    /// Its output.
    pub log: LogSettings,
    /// The time that it is given to stop, in seconds.
    pub stop_timeout_s: u64,
}

/// What a container's spec said that nothing else here tells.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerOptions {
    /// Lines of its /etc/hosts: an address, then names.
    pub hosts: Vec<String>,
    /// Whom it asks for names.
    pub dns: DnsConfig,
    /// Beside the user's own.
    pub groups: Vec<String>,
    /// Limits of its processes.
    pub ulimits: Vec<Ulimit>,
    /// Kernel parameters of its namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// How soon the kernel ends it for want of memory.
    pub oom_score_adj: i32,
    /// How it is looked whether it is well.
    pub health_check: Option<HealthCheck>,
}

impl ContainerOptions {
    /// Of a spec.
    #[must_use]
    pub fn of(spec: &ContainerSpec) -> Self {
        Self {
            hosts: spec.hosts.clone(),
            dns: spec.dns.clone(),
            groups: spec.groups.clone(),
            ulimits: spec.ulimits.clone(),
            sysctls: spec.sysctls.clone(),
            oom_score_adj: spec.oom_score_adj,
            health_check: spec.health_check.clone(),
        }
    }
}

/// Whose a container is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// A task's of the swarm: the core decides about it.
    #[default]
    Task,
    /// A person's of this host.
    Person {
        /// It was made for its command to be executed, so that one that is gone ended.
        prepared: bool,
    },
}

/// A file system inside a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountPoint {
    /// bind, volume or tmpfs.
    pub kind: String,
    /// A volume's name.
    pub name: Option<String>,
    /// On the host; empty for tmpfs.
    pub source: PathBuf,
    /// Inside.
    pub target: String,
    /// Whether it may be written.
    pub writable: bool,
    /// Mount propagation, of a bind.
    pub propagation: String,
}

/// A container's network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSettings {
    /// `host`, `none`, or `default` for networks of its own; as given, where a person chose it.
    pub mode: String,
    /// Its interfaces, in their order.
    pub interfaces: Vec<ContainerInterface>,
    /// Ports in host mode, with all numbers chosen.
    pub ports: Vec<PortConfig>,
    /// Ports of the host that a person's container has, with all numbers chosen.
    pub bindings: Vec<HostPort>,
    /// Its namespace on the host.
    pub namespace: Option<PathBuf>,
}

/// Where a container's output goes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSettings {
    /// As Docker names it.
    pub driver: String,
    /// Options as given.
    pub options: Labels,
    /// The current file; none with the driver none.
    pub path: Option<PathBuf>,
    /// Written with every line.
    pub attributes: BTreeMap<String, String>,
}

/// How a container ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerEnd {
    /// The exit status, or 128 + signal; 255 when nobody saw it.
    pub code: i32,
    /// The signal that ended it.
    pub signal: Option<i32>,
    /// The kernel ended it for want of memory.
    pub oom_killed: bool,
    /// When it started; zero when it never did.
    pub started_at: Timestamp,
    /// When it ended.
    pub finished_at: Timestamp,
    /// Why it could not be started; empty when it could.
    pub error: String,
}

/// How far a container is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerLife {
    /// Made, not started.
    Created {
        /// The process that waits to execute its command, in the host's numbering.
        pid: i32,
    },
    /// It runs.
    Running {
        /// Its first process, in the host's numbering.
        pid: i32,
        /// Since when.
        started_at: Timestamp,
    },
    /// It ended.
    Exited(ContainerEnd),
    /// It vanished with a restart of the host.
    Lost,
    /// It is gone; its record too.
    Removed,
}

/// A container as the API shows it.
#[derive(Debug, Clone)]
pub struct ContainerView {
    /// What it is.
    pub record: Arc<ContainerRecord>,
    /// How far it is.
    pub life: ContainerLife,
}

impl ContainerLife {
    /// Whether it runs.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self, Self::Running { .. })
    }

    /// Whether nothing more will come from it.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self, Self::Exited(_) | Self::Lost | Self::Removed)
    }
}

impl ContainerEnd {
    /// As the core takes it.
    pub(super) fn exit(&self) -> ContainerExit {
        ContainerExit {
            exit: TaskExit { code: self.code, oom_killed: self.oom_killed },
            signal: self.signal,
            started_at: self.started_at,
            finished_at: self.finished_at,
        }
    }
}

/// Where containers keep their files.
#[derive(Debug, Clone)]
pub(super) struct Roots {
    /// Survives a restart of the host.
    pub(super) data: PathBuf,
    /// Ends with the host's uptime, as containers do; in memory on most hosts.
    pub(super) exec: PathBuf,
}

/// The files of one container.
#[derive(Debug, Clone)]
pub(super) struct Folder {
    /// Its record, its log, and the image store's folders.
    pub(super) path: PathBuf,
    /// Files that are mounted into it.
    pub(super) mounted: PathBuf,
}

impl Roots {
    pub(super) fn folder(&self, id: &str) -> Folder {
        let [path, mounted] = self.folders().map(|folders| folders.join(id));
        Folder { path, mounted }
    }

    /// Where all folders are, by root.
    pub(super) fn folders(&self) -> [PathBuf; 2] {
        [&self.data, &self.exec].map(|root| root.join("container"))
    }
}

impl Folder {
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Where the file system with its secrets and configs is mounted on the host, when it has any.
    pub(super) fn payloads(&self) -> PathBuf {
        self.mounted.join("payloads")
    }

    /// Reads the record and, if the container has exited, its exit status. `None` if the file does not exist.
    pub(super) fn load(&self) -> io::Result<Option<(ContainerRecord, Option<ContainerEnd>)>> {
        let path = self.file(RECORD);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        // Line breaks are not significant, so a record that was repaired in an editor may be formatted in any way.
        let mut values = serde_json::Deserializer::from_slice(&bytes);
        let record = ContainerRecord::deserialize(&mut values)?;
        let end = match values.into_iter().next().transpose() {
            Ok(end) => end,
            Err(error) if error.is_data() => return Err(error.into()),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "ignoring an exit status that a crash left incomplete");
                None
            }
        };
        Ok(Some((record, end)))
    }

    /// Atomically replaces the record, which also clears the exit status.
    pub(super) fn save_record(&self, record: &ContainerRecord) -> Result<(), ContainerError> {
        self.write_line(record, |path, line| state_file::replace(path, line, Durability::Synced))
    }

    /// Appends the exit status. Not synced: the worker core persists how a task ended.
    pub(super) fn save_end(&self, end: &ContainerEnd) -> Result<(), ContainerError> {
        self.write_line(end, |path, line| OpenOptions::new().append(true).open(path)?.write_all(line))
    }

    /// The first step of a removal. If the daemon is killed after it, the next start finishes the removal instead of
    /// showing a container that has lost some of its files.
    pub(super) fn mark_removed(&self) -> Result<(), ContainerError> {
        match fs::rename(self.file(RECORD), self.file(REMOVED)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(ContainerError::file("remove", self.file(RECORD), error))
            }
            _ => Ok(()),
        }
    }

    /// Whether a directory that has no record was left by an interrupted creation or removal.
    pub(super) fn is_leftover(&self) -> bool {
        self.file(REMOVED).exists()
            || match fs::read_dir(self.file("upper")) {
                Ok(mut written) => written.next().is_none() && !self.file(STANDALONE_OPTIONS).exists(),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            }
    }

    fn write_line(
        &self,
        value: &impl Serialize,
        write: impl FnOnce(&Path, &[u8]) -> io::Result<()>,
    ) -> Result<(), ContainerError> {
        let path = self.file(RECORD);
        let written = serde_json::to_string(value).map_err(io::Error::from);
        let written = written.and_then(|json| write(&path, format!("{json}\n").as_bytes()));
        written.map_err(|error| ContainerError::file("write", path, error))
    }
}

pub(super) const RECORD: &str = "record.json";
pub(super) const STANDALONE_OPTIONS: &str = "person.json";
const REMOVED: &str = "record.removed";

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn only_a_torn_exit_status_is_ignored() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder { path: root.path().to_owned(), mounted: root.path().to_owned() };
        assert_eq!(folder.load().unwrap(), None);
        let record = ContainerRecord {
            id: "c".into(),
            name: "web.1.c".into(),
            task: TaskId::from_random(1),
            owner: Owner::Task,
            image: "web:1".into(),
            image_id: "sha256:1".into(),
            created_at: Timestamp(1),
            command: vec!["/web".into()],
            hostname: "c".into(),
            config: ContainerConfig::default(),
            tty: false,
            open_stdin: false,
            init: false,
            read_only: false,
            resources: Resources::default(),
            capabilities: Default::default(),
            options: ContainerOptions::default(),
            mounts: Vec::new(),
            network: NetworkSettings::default(),
            log: LogSettings::default(),
            stop_timeout_s: 10,
        };
        let end = ContainerEnd {
            code: 1,
            signal: None,
            oom_killed: false,
            started_at: Timestamp(1),
            finished_at: Timestamp(2),
            error: String::new(),
        };
        folder.save_record(&record).unwrap();
        assert_eq!(folder.load().unwrap(), Some((record.clone(), None)));
        folder.save_end(&end).unwrap();
        assert_eq!(folder.load().unwrap(), Some((record.clone(), Some(end))));
        let bytes = fs::read(folder.file(RECORD)).unwrap();
        let record_length = bytes.iter().position(|byte| *byte == b'\n').unwrap();
        for length in 0..bytes.len() - 1 {
            fs::write(folder.file(RECORD), &bytes[..length]).unwrap();
            let expected = (length >= record_length).then(|| Some((record.clone(), None)));
            assert_eq!(folder.load().ok(), expected, "{length}");
        }
        fs::write(folder.file(RECORD), [&bytes[..=record_length], b"{\"code\":\"unknown\"}\n"].concat()).unwrap();
        folder.load().unwrap_err();
    }

    #[test]
    fn a_directory_with_data_is_a_leftover_only_after_removal_began() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder { path: root.path().to_owned(), mounted: root.path().to_owned() };
        fs::create_dir(folder.file("upper")).unwrap();
        assert!(folder.is_leftover());
        fs::write(folder.file("upper/data"), "").unwrap();
        assert!(!folder.is_leftover());
        fs::write(folder.file(RECORD), "").unwrap();
        folder.mark_removed().unwrap();
        assert!(folder.is_leftover() && folder.load().unwrap().is_none());
    }
}
