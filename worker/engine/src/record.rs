//! A container's record, state and directories.
//!
//! `record.json` has one line that describes the container as it was created and, after an exit, one with the exit
//! status. Serialized field and variant names are part of the disk format.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use shoal_fs::disk::reserve;
use shoal_fs::state_file::{self, Durability};
use shoal_image::ContainerConfig;
use shoal_network::{ContainerInterface, HostPort};
use shoal_proto::model::{ContainerKey, DnsConfig, HealthCheck, Labels, PortConfig, Resources, Timestamp, Ulimit};
use shoal_runtime::spec::IdMappings;

use crate::events::now;
use crate::limits::UNSYNCED_PERIOD;
use crate::stored::{SPEC_FILE, StoredSpec};
use crate::{ContainerError, ContainerSpec, DeviceMapping, DeviceRequest};

pub(crate) const RECORD_FILE: &str = "record.json";
const REMOVED_FILE: &str = "record.removed";
const UNSYNCED_FILE: &str = "unsynced";

/// A container's spec merged with its image and the daemon's defaults. It is rewritten for each run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerRecord {
    /// 64 hexadecimal digits.
    pub id: String,
    pub name: String,
    /// The owner's key, or a random one. The ID and the names of anonymous volumes are derived from it.
    #[serde(rename = "task")]
    pub key: ContainerKey,
    #[serde(default)]
    pub owner: Owner,
    /// The image reference from the spec.
    pub image: String,
    pub image_id: String,
    pub created_at: Timestamp,
    /// The entrypoint followed by the command.
    pub command: Vec<String>,
    pub hostname: String,
    /// The image's configuration with the spec's overrides.
    pub config: ContainerConfig,
    pub tty: bool,
    pub open_stdin: bool,
    pub init: bool,
    pub read_only: bool,
    pub resources: Resources,
    /// The added and the dropped capabilities.
    pub capabilities: (Vec<String>, Vec<String>),
    #[serde(default)]
    pub options: ContainerOptions,
    pub mounts: Vec<MountPoint>,
    pub network: NetworkSettings,
    pub log: LogSettings,
    /// Seconds between the stop signal and SIGKILL.
    pub stop_timeout_s: u64,
}

/// Fields that are copied from the spec, so that inspect can show them even if the spec is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerOptions {
    /// Additional lines of `/etc/hosts`.
    pub hosts: Vec<String>,
    pub dns: DnsConfig,
    pub groups: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    pub sysctls: BTreeMap<String, String>,
    pub oom_score_adj: i32,
    pub health_check: Option<HealthCheck>,
    /// The AppArmor profile that confines the container, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub apparmor_profile: Option<String>,
    pub privileged: bool,
    pub devices: Vec<DeviceMapping>,
    pub device_cgroup_rules: Vec<String>,
    pub device_requests: Vec<DeviceRequest>,
    /// The size of `/dev/shm` in bytes. Records before format version 4 have none.
    pub shm_size: Option<u64>,
    pub host_cgroup_namespace: bool,
    pub shareable_ipc: bool,
    /// Closes standard input when the first attached client closes it. Records before format version 7 lack this, so
    /// readers also check the stored spec.
    pub stdin_once: bool,
    /// The ID mappings of the latest run's user namespace; `None` for the host's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_mappings: Option<IdMappings>,
    /// The latest run has PostgreSQL's server program and a writable mount.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_run_postgres: bool,
}

impl ContainerOptions {
    pub(crate) fn of(spec: &ContainerSpec, apparmor_profile: Option<&str>) -> Self {
        Self {
            hosts: spec.extra_hosts.clone(),
            dns: spec.dns.clone(),
            groups: spec.groups.clone(),
            ulimits: spec.ulimits.clone(),
            stdin_once: spec.stdin_once,
            sysctls: spec.sysctls.clone(),
            oom_score_adj: spec.oom_score_adj,
            health_check: spec.health_check.clone(),
            apparmor_profile: apparmor_profile.map(str::to_owned),
            privileged: spec.privileged,
            devices: spec.devices.clone(),
            device_cgroup_rules: spec.device_cgroup_rules.clone(),
            device_requests: spec.device_requests.clone(),
            ..Self::default()
        }
    }
}

/// Who decides when a container runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// The client that set [`ContainerSpec::owner`].
    #[default]
    #[serde(rename = "Task")]
    Client,
    /// The user, and the restart policy in the stored spec.
    #[serde(rename = "Person")]
    User {
        /// Whether a process has been created for the container. If so, and the keeper does not know the container, it
        /// has exited. If not, it has never run.
        prepared: bool,
    },
}

/// A mount as inspect shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountPoint {
    /// `bind`, `volume` or `tmpfs`.
    pub kind: String,
    /// The volume's name.
    pub name: Option<String>,
    /// The path on the host; empty for tmpfs.
    pub source: PathBuf,
    pub target: String,
    pub writable: bool,
    /// Empty except for bind mounts.
    pub propagation: String,
    /// The volume's plugin; empty for a local volume.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub driver: String,
}

/// A container's network during its latest run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSettings {
    /// The spec's network mode.
    pub mode: String,
    pub interfaces: Vec<ContainerInterface>,
    /// The host ports that the owner published.
    pub ports: Vec<PortConfig>,
    /// The host ports that the engine published.
    pub bindings: Vec<HostPort>,
    /// The path of the network namespace.
    pub namespace: Option<PathBuf>,
}

/// Where a container's output goes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSettings {
    pub driver: String,
    pub options: Labels,
    /// The current log file; `None` for the driver `none`.
    pub path: Option<PathBuf>,
    /// Written with every line.
    pub attributes: BTreeMap<String, String>,
}

/// The exit code of a container whose process left no exit status, as in Docker.
const UNKNOWN_EXIT_CODE: i32 = 255;

/// How a run of a container ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitInfo {
    /// The exit status, or 128 plus the signal; 255 if it is unknown.
    pub code: i32,
    pub signal: Option<i32>,
    pub oom_killed: bool,
    /// Zero if the container never started.
    pub started_at: Timestamp,
    pub finished_at: Timestamp,
    /// Why the container failed to start or has no exit status; otherwise empty.
    pub error: String,
}

impl ExitInfo {
    /// An exit for which the keeper reported no status.
    pub(crate) fn unobserved(error: &str) -> Self {
        let started_at = Timestamp::default();
        let finished_at = now();
        let error = error.to_owned();
        Self {
            code: UNKNOWN_EXIT_CODE,
            signal: None,
            oom_killed: false,
            started_at,
            finished_at,
            error,
        }
    }
}

/// A container's state. PIDs are those of the host's namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunState {
    /// Not started. `pid` is the process that waits to execute the command, or zero if there is none yet.
    Created {
        pid: i32,
    },
    Running {
        pid: i32,
        started_at: Timestamp,
    },
    Exited(ExitInfo),
    /// The process disappeared without an exit status, usually because the host restarted.
    Lost,
    /// Only those who were already watching the container see this state.
    Removed {
        exit_code: i32,
    },
}

impl RunState {
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self, Self::Running { .. })
    }

    /// Whether the container has exited, was lost or was removed.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        matches!(self, Self::Exited(_) | Self::Lost | Self::Removed { .. })
    }

    /// Whether a start has ever succeeded. An exit that nobody observed has no start time, but counts.
    pub(crate) fn has_run(&self) -> bool {
        match self {
            Self::Created { .. } => false,
            Self::Exited(exit) => exit.started_at != Timestamp::default() || exit.code == UNKNOWN_EXIT_CODE,
            Self::Running { .. } | Self::Lost | Self::Removed { .. } => true,
        }
    }

    /// Whether the container has a process, and therefore holds its endpoint and volumes.
    pub(crate) fn has_process(&self) -> bool {
        matches!(self, Self::Created { pid: 1.. } | Self::Running { .. })
    }

    /// Zero if the container has not exited, and 255 if it was lost.
    #[must_use]
    pub fn exit_code(&self) -> i32 {
        match self {
            Self::Exited(ExitInfo { code, .. }) | Self::Removed { exit_code: code } => *code,
            Self::Created { .. } | Self::Running { .. } => 0,
            Self::Lost => UNKNOWN_EXIT_CODE,
        }
    }
}

/// A snapshot of a container.
#[derive(Debug, Clone)]
pub struct ContainerView {
    pub record: Arc<ContainerRecord>,
    pub state: RunState,
    /// The processes are frozen. The state is still [`RunState::Running`].
    pub paused: bool,
    /// The container is being removed.
    pub removing: bool,
    /// The exit after which the restart policy is about to start the container again.
    pub restarting: Option<ExitInfo>,
    /// Restarts by the restart policy since a client or a new daemon started the container.
    pub restart_count: u32,
}

impl ContainerView {
    /// Whether the container is running, paused or restarting.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state.is_running() || self.restarting.is_some()
    }
}

/// The daemon's data root and exec root.
#[derive(Debug, Clone)]
pub(crate) struct Roots {
    pub(crate) data: PathBuf,
    pub(crate) exec: PathBuf,
}

/// The two directories of one container.
#[derive(Debug, Clone)]
pub(crate) struct ContainerDir {
    /// Survives a reboot. Holds the record, the stored spec, the log and the writable layer.
    pub(crate) data: PathBuf,
    /// Does not survive a reboot. Holds the files that are mounted into the container.
    pub(crate) exec: PathBuf,
}

impl Roots {
    pub(crate) fn dir(&self, id: &str) -> ContainerDir {
        let [data, exec] = self.parents().map(|parent| parent.join(id));
        ContainerDir { data, exec }
    }

    /// The directories that contain the containers' directories.
    pub(crate) fn parents(&self) -> [PathBuf; 2] {
        [&self.data, &self.exec].map(|root| root.join("container"))
    }
}

impl ContainerDir {
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.data.join(name)
    }

    /// The mount point of the tmpfs for in-memory files.
    pub(crate) fn memory_files(&self) -> PathBuf {
        self.exec.join("payloads")
    }

    /// Reads the record and, if the container has exited, its exit status. `None` if the file does not exist.
    pub(crate) fn load(&self) -> io::Result<Option<(ContainerRecord, Option<ExitInfo>)>> {
        let path = self.file(RECORD_FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        // Line breaks are not significant, so a record that was repaired in an editor may be formatted in any way.
        let mut values = serde_json::Deserializer::from_slice(&bytes);
        let record = ContainerRecord::deserialize(&mut values)?;
        // The exit status is appended without a sync, so invalid JSON is tolerated. JSON of the wrong shape is not.
        let exit = match values.into_iter().next().transpose() {
            Ok(exit) => exit,
            Err(error) if error.is_data() => return Err(error.into()),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "ignoring an exit status that a crash left incomplete");
                None
            }
        };
        Ok(Some((record, exit)))
    }

    /// Saves the record and, if the container has exited, its exit status.
    pub(crate) fn save(&self, view: &ContainerView) -> Result<(), ContainerError> {
        self.save_record(&view.record, Durability::Synced)?;
        if let RunState::Exited(exit) = &view.state {
            self.save_exit(exit)?;
        }
        Ok(())
    }

    /// Atomically replaces the record, which also clears the exit status.
    pub(crate) fn save_record(&self, record: &ContainerRecord, durability: Durability) -> Result<(), ContainerError> {
        self.write_line(record, |path, line| {
            state_file::replace(path, line, self.unless_unsynced(durability))
        })
    }

    /// Atomically replaces the stored spec.
    pub(crate) fn save_spec(&self, stored: &StoredSpec) -> Result<(), ContainerError> {
        let path = self.file(SPEC_FILE);
        let durability = self.unless_unsynced(Durability::Synced);
        let write = || state_file::replace(&path, &serde_json::to_vec(stored)?, durability);
        write().map_err(|error| ContainerError::file("write", &path, error))
    }

    /// Marks a new `--rm` container, which a power failure would remove anyway. For [`UNSYNCED_PERIOD`], its files are
    /// then saved without a sync. The mark is an empty file, so it cannot be left half-written itself.
    pub(crate) fn mark_unsynced(&self) -> Result<(), ContainerError> {
        let path = self.file(UNSYNCED_FILE);
        fs::write(&path, "").map_err(|error| ContainerError::file("create", path, error))
    }

    /// Returns `durability`, or [`Durability::Unsynced`] if [`Self::mark_unsynced`] was called recently.
    fn unless_unsynced(&self, durability: Durability) -> Durability {
        let marked_at = self.file(UNSYNCED_FILE).metadata().and_then(|mark| mark.modified());
        let is_recent = marked_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < UNSYNCED_PERIOD));
        if is_recent { Durability::Unsynced } else { durability }
    }

    /// Whether the container is marked as unsynced, and its record or its spec is missing or incomplete. A file that is
    /// valid JSON, or that the disk fails to read, may be damaged but is not torn.
    pub(crate) fn is_torn(&self) -> bool {
        let is_torn = |name| match fs::read(self.file(name)) {
            Ok(bytes) => IgnoredAny::deserialize(&mut serde_json::Deserializer::from_slice(&bytes)).is_err(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        self.file(UNSYNCED_FILE).exists() && (is_torn(RECORD_FILE) || is_torn(SPEC_FILE))
    }

    /// Appends the exit status without syncing it. An owner that depends on it must persist it.
    pub(crate) fn save_exit(&self, exit: &ExitInfo) -> Result<(), ContainerError> {
        self.write_line(exit, state_file::append)
    }

    /// The first step of a removal. If the daemon is killed after it, the next start finishes the removal instead of
    /// showing a container that has lost some of its files.
    pub(crate) fn mark_removed(&self) -> Result<(), ContainerError> {
        match reserve::retry(|| fs::rename(self.file(RECORD_FILE), self.file(REMOVED_FILE))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(ContainerError::file("remove", self.file(RECORD_FILE), error))
            }
            _ => Ok(()),
        }
    }

    /// Whether a directory that has no record can be deleted without losing data. It can if its removal had begun, if
    /// it has no writable layer of its own, or if a creation left only an empty layer and no spec.
    pub(crate) fn is_leftover(&self) -> bool {
        if self.file(REMOVED_FILE).exists() {
            return true;
        }
        let upper = self.file("upper");
        if upper.is_symlink() {
            // The link leads to a kept layer, which is stored elsewhere, so deleting this directory loses no data.
            return true;
        }
        match fs::read_dir(upper) {
            Ok(mut written) => written.next().is_none() && !self.file(SPEC_FILE).exists(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Serializes `value` as one line of JSON, and calls `write` with the record's path and that line.
    fn write_line(
        &self,
        value: &impl Serialize,
        write: impl FnOnce(&Path, &[u8]) -> io::Result<()>,
    ) -> Result<(), ContainerError> {
        let path = self.file(RECORD_FILE);
        let written = serde_json::to_string(value).map_err(io::Error::from);
        let written = written.and_then(|json| write(&path, format!("{json}\n").as_bytes()));
        written.map_err(|error| ContainerError::file("write", path, error))
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    impl ContainerRecord {
        pub(crate) fn example(id: &str, name: &str) -> Self {
            Self {
                id: id.into(),
                name: name.into(),
                key: ContainerKey::from_random(1),
                owner: Owner::Client,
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
            }
        }
    }

    use super::*;

    #[test]
    fn only_a_torn_exit_status_is_ignored() {
        let root = tempfile::tempdir().unwrap();
        let dir = ContainerDir {
            data: root.path().to_owned(),
            exec: root.path().to_owned(),
        };
        assert_eq!(dir.load().unwrap(), None);
        let record = ContainerRecord::example("c", "web.1.c");
        let exit = ExitInfo {
            code: 1,
            signal: None,
            oom_killed: false,
            started_at: Timestamp(1),
            finished_at: Timestamp(2),
            error: String::new(),
        };
        dir.save_record(&record, Durability::Synced).unwrap();
        assert_eq!(dir.load().unwrap(), Some((record.clone(), None)));
        dir.save_exit(&exit).unwrap();
        assert_eq!(dir.load().unwrap(), Some((record.clone(), Some(exit))));
        let bytes = fs::read(dir.file(RECORD_FILE)).unwrap();
        let record_length = bytes.iter().position(|byte| *byte == b'\n').unwrap();
        for length in 0..bytes.len() - 1 {
            fs::write(dir.file(RECORD_FILE), &bytes[..length]).unwrap();
            let expected = (length >= record_length).then(|| Some((record.clone(), None)));
            assert_eq!(dir.load().ok(), expected, "{length}");
        }
        fs::write(
            dir.file(RECORD_FILE),
            [&bytes[..=record_length], b"{\"code\":\"unknown\"}\n"].concat(),
        )
        .unwrap();
        dir.load().unwrap_err();
    }

    #[test]
    fn only_incomplete_files_of_a_marked_container_are_torn() {
        let root = tempfile::tempdir().unwrap();
        let dir = ContainerDir {
            data: root.path().to_owned(),
            exec: root.path().to_owned(),
        };
        assert!(!dir.is_torn());
        dir.mark_unsynced().unwrap();
        dir.save_record(&ContainerRecord::example("c", "web"), Durability::Synced)
            .unwrap();
        assert!(dir.is_torn(), "the spec is missing");
        dir.save_spec(&StoredSpec::new(
            ContainerKey::from_random(1),
            "sha256:1".into(),
            Default::default(),
        ))
        .unwrap();
        for path in [RECORD_FILE, SPEC_FILE].map(|name| dir.file(name)) {
            let bytes = fs::read(&path).unwrap();
            let cases: [(&[u8], bool); 5] = [
                (b"", true),
                (&bytes[..bytes.len() / 2], true),
                (&[0; 512], true),
                (b"{}", false),
                (&bytes, false),
            ];
            for (content, is_torn) in cases {
                fs::write(&path, content).unwrap();
                assert_eq!(dir.is_torn(), is_torn, "{path:?} with {} bytes", content.len());
            }
        }
    }

    #[test]
    fn syncs_are_skipped_only_shortly_after_the_mark() {
        let root = tempfile::tempdir().unwrap();
        let dir = ContainerDir {
            data: root.path().to_owned(),
            exec: root.path().to_owned(),
        };
        assert_eq!(dir.unless_unsynced(Durability::Synced), Durability::Synced);
        dir.mark_unsynced().unwrap();
        let mark = fs::File::open(dir.file(UNSYNCED_FILE)).unwrap();
        let now = std::time::SystemTime::now();
        // The mark is in the future if the clock was set back.
        for marked_at in [now - UNSYNCED_PERIOD, now + 1000 * UNSYNCED_PERIOD] {
            mark.set_modified(marked_at).unwrap();
            assert_eq!(dir.unless_unsynced(Durability::Synced), Durability::Synced);
        }
        mark.set_modified(std::time::SystemTime::now()).unwrap();
        assert_eq!(dir.unless_unsynced(Durability::Synced), Durability::Unsynced);
    }

    #[test]
    fn a_lost_container_does_not_report_success() {
        assert_eq!(RunState::Lost.exit_code(), 255);
        let mut exit = ExitInfo::unobserved("");
        assert!(RunState::Exited(exit.clone()).has_run());
        exit.code = 128;
        assert!(!RunState::Exited(exit).has_run(), "a failed start");
    }

    #[test]
    fn a_directory_with_data_is_a_leftover_only_after_removal_began() {
        let root = tempfile::tempdir().unwrap();
        let dir = ContainerDir {
            data: root.path().to_owned(),
            exec: root.path().to_owned(),
        };
        fs::create_dir(dir.file("upper")).unwrap();
        assert!(dir.is_leftover());
        fs::write(dir.file("upper/data"), "").unwrap();
        assert!(!dir.is_leftover());
        fs::write(dir.file(RECORD_FILE), "").unwrap();
        dir.mark_removed().unwrap();
        assert!(dir.is_leftover() && dir.load().unwrap().is_none());
    }
}
