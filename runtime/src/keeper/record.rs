//! Container records that outlive the keeper: one small append-only file per container, with one line per lifecycle
//! step. A torn last line, from a keeper killed mid-write, is ignored.
//!
//! The files are not synced, because they describe processes of the current boot only.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use shoal_fs::{AtomicFile, Durability};

use crate::signal::Signal;
use crate::spec::{ContainerId, ContainerSpec, LogSpec};
use crate::state::{ContainerState, ContainerStatus, ExitStatus, Timestamp, UnreadableRecord};
use crate::sys::WaitStatus;

/// The persisted state of one container. All other state is recovered from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) id: ContainerId,
    pub(super) boot_id: String,
    pub(super) pid: u32,
    /// Process start time in clock ticks since boot. With the PID it identifies the process uniquely. `None` until the
    /// container is created.
    pub(super) start_ticks: Option<u64>,
    pub(super) created_at: Timestamp,
    /// Written before the command is executed.
    pub(super) started_at: Option<Timestamp>,
    pub(super) exit: Option<ExitStatus>,
    pub(super) terminal: bool,
    /// The container shares the host's or another container's PID namespace, so killing its init process does not kill
    /// its other processes.
    pub(super) host_pids: bool,
    /// The container has a memory limit and can be OOM-killed.
    pub(super) memory_limited: bool,
    /// Path relative to each hierarchy's root.
    pub(super) cgroup: String,
    pub(super) stop_signal: Signal,
    pub(super) log: Option<LogSpec>,
    /// The container may run only while the lease is valid.
    #[serde(default)]
    pub(super) leased: bool,
    #[serde(default)]
    pub(super) stop_timeout_s: Option<u64>,
    /// The CPU limit in thousandths of a CPU, which also bounds the keeper's work on the container's output.
    #[serde(default)]
    pub(super) milli_cpus: Option<u32>,
    #[serde(default)]
    pub(super) has_hooks: bool,
}

impl Record {
    /// Returns the state as reported to clients.
    pub(super) fn state(&self, paused: bool) -> ContainerState {
        let status = match (&self.exit, self.started_at) {
            (Some(exit), _) => ContainerStatus::Exited(exit.clone()),
            (None, Some(started_at)) => ContainerStatus::Running { started_at },
            (None, None) => ContainerStatus::Created,
        };
        ContainerState {
            id: self.id.clone(),
            pid: self.exit.is_none().then_some(self.pid),
            status,
            created_at: self.created_at,
            terminal: self.terminal,
            paused,
        }
    }
}

/// One line of a container's file. `S` is the type of the spec, which a reader that does not need it can skip.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line<S> {
    /// Always the first line: a child has started setting up the container.
    Begun { record: Box<Record>, spec: S },
    /// Setup is complete.
    Made { start_ticks: u64 },
    /// Its command may be executed from now on.
    Started { at: Timestamp },
    /// Its resource limits were changed. The spec in the first line keeps the original ones.
    Updated {
        memory_limited: bool,
        milli_cpus: Option<u32>,
    },
    /// The container exited.
    Ended { status: ExitStatus },
}

/// The state directory.
#[derive(Debug)]
pub(super) struct Records {
    directory: PathBuf,
}

impl Records {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
        }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the path of a container's file with this extension.
    pub(super) fn path(&self, id: &ContainerId, kind: &str) -> PathBuf {
        self.directory.join(format!("{id}.{kind}"))
    }

    /// Creates a container's file atomically: without a complete first line it would be unreadable.
    pub(super) fn begin(&self, record: &Record, spec: &ContainerSpec) -> io::Result<()> {
        let mut file = AtomicFile::create(&self.path(&record.id, TEMPORARY), &self.path(&record.id, STATE), 0o600)?;
        append_line(
            &mut file,
            &Line::Begun {
                record: Box::new(record.clone()),
                spec,
            },
        )?;
        file.commit(Durability::Unsynced)
    }

    /// Records that the container has been created.
    pub(super) fn mark_created(&self, id: &ContainerId, start_ticks: u64) -> io::Result<()> {
        append_line(self.reopen(id)?, &Line::<()>::Made { start_ticks })
    }

    /// Records that the command may be executed.
    pub(super) fn mark_started(&self, id: &ContainerId, at: Timestamp) -> io::Result<()> {
        append_line(self.reopen(id)?, &Line::<()>::Started { at })
    }

    /// Records the fields that depend on the resource limits.
    pub(super) fn mark_updated(&self, record: &Record) -> io::Result<()> {
        let line = Line::<()>::Updated {
            memory_limited: record.memory_limited,
            milli_cpus: record.milli_cpus,
        };
        append_line(self.reopen(&record.id)?, &line)
    }

    /// Records the exit status.
    pub(super) fn mark_exited(&self, id: &ContainerId, status: &ExitStatus) -> io::Result<()> {
        append_line(self.reopen(id)?, &Line::<()>::Ended { status: status.clone() })
    }

    /// Opens a record for appending. A torn last line is cut off first, or it would corrupt the next line.
    fn reopen(&self, id: &ContainerId) -> io::Result<File> {
        let mut file = OpenOptions::new().read(true).append(true).open(self.path(id, STATE))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        if let Some(last_newline) = bytes.iter().rposition(|byte| *byte == b'\n') {
            let complete_length = last_newline + 1;
            if complete_length < bytes.len() {
                file.set_len(complete_length as u64)?;
            }
        }
        Ok(file)
    }

    /// Reads a container's spec.
    pub(super) fn read_spec(&self, id: &ContainerId) -> io::Result<ContainerSpec> {
        let text = fs::read_to_string(self.path(id, STATE))?;
        match serde_json::from_str(text.lines().next().unwrap_or_default())? {
            Line::Begun { spec, .. } => Ok(spec),
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }

    /// Returns all readable records and a list of the unreadable ones.
    pub(super) fn read_all(&self) -> io::Result<(Vec<Record>, Vec<UnreadableRecord>)> {
        let mut records = Vec::new();
        let mut broken = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|kind| kind == STATE) {
                match fs::read_to_string(&path).and_then(|text| replay(&text)) {
                    Ok(record) => records.push(record),
                    Err(error) => broken.push(UnreadableRecord {
                        path,
                        reason: error.to_string(),
                    }),
                }
            }
        }
        Ok((records, broken))
    }

    /// Removes pipes and temporary files that have no record, left by a keeper that was killed before it wrote one.
    pub(super) fn remove_orphans(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            let kind = path.extension().and_then(|kind| kind.to_str()).unwrap_or_default();
            if COMPANIONS.contains(&kind) && !path.with_extension(STATE).exists() {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Removes all of a container's files.
    pub(super) fn remove(&self, id: &ContainerId) {
        // Remove the record last, so that a new keeper can find the other files after a crash.
        for kind in COMPANIONS.iter().chain(&[STATE]) {
            match fs::remove_file(self.path(id, kind)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    eprintln!("failed to remove {}: {error}", self.path(id, kind).display());
                }
                _ => {}
            }
        }
    }
}

fn append_line<S: Serialize>(mut file: impl Write, line: &Line<S>) -> io::Result<()> {
    let mut bytes = serde_json::to_vec(line)?;
    bytes.push(b'\n');
    file.write_all(&bytes)
}

/// Replays a file's lines into a record.
fn replay(text: &str) -> io::Result<Record> {
    let mut lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let first = lines
        .next()
        .ok_or_else(|| io::Error::other("the first line is incomplete"))?;
    let Line::Begun { mut record, .. } = serde_json::from_str::<Line<IgnoredAny>>(first)? else {
        return Err(io::Error::other("the first line does not begin a container"));
    };
    for line in lines {
        match serde_json::from_str::<Line<IgnoredAny>>(line)? {
            Line::Begun { .. } => return Err(io::Error::other("a container begins twice")),
            Line::Made { start_ticks } => record.start_ticks = Some(start_ticks),
            Line::Started { at } => record.started_at = Some(at),
            Line::Updated {
                memory_limited,
                milli_cpus,
            } => {
                record.memory_limited = memory_limited;
                record.milli_cpus = milli_cpus;
            }
            Line::Ended { status } => {
                record.started_at = status.started_at;
                record.exit = Some(status);
            }
        }
    }
    Ok(*record)
}

/// The kernel's start time of a process, in ticks since boot; `None` when there is no such process.
pub(super) fn start_ticks(pid: u32) -> Option<u64> {
    stat_field(&stat(pid)?, START_TIME_FIELD)
}

/// Opens a pidfd for the process that started at `ticks`, unless it has been reaped or its PID was reused.
pub(super) fn open_process(pid: u32, ticks: u64) -> Option<OwnedFd> {
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw)?;
    let pidfd = pidfd_open(process, PidfdFlags::empty()).ok()?;
    // Check the start time after opening the pidfd, so that PID reuse cannot go unnoticed.
    (start_ticks(pid) == Some(ticks)).then_some(pidfd)
}

/// Returns the exit status of a zombie process. Returns `None` if it is not a zombie or its start time differs.
pub(super) fn unreaped_exit(pid: u32, start_ticks: u64) -> Option<WaitStatus> {
    let stat = stat(pid)?;
    if !stat.starts_with('Z') || stat_field(&stat, START_TIME_FIELD) != Some(start_ticks) {
        return None;
    }
    let status: u32 = stat_field(&stat, EXIT_CODE_FIELD)?;
    Some(WaitStatus::from_raw(status.cast_signed()))
}

/// Returns the content of proc_pid_stat(5) from the third field on.
fn stat(pid: u32) -> Option<String> {
    let bytes = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The kernel truncates the process's name, even in the middle of a character.
    let stat = String::from_utf8_lossy(&bytes);
    // The second field is the name in parentheses. It may contain any character, so search for the last ')'.
    let name_end = stat.rfind(')')?;
    let fields = stat.get(name_end + ") ".len()..)?;
    Some(fields.trim_end().to_owned())
}

/// Parses a field of what [`stat`] returns. `field` is its number in proc_pid_stat(5), so the text begins with field 3.
fn stat_field<T: FromStr>(stat: &str, field: usize) -> Option<T> {
    stat.split(' ').nth(field - 3)?.parse().ok()
}

/// Numbers of fields in proc_pid_stat(5).
const START_TIME_FIELD: usize = 22;
const EXIT_CODE_FIELD: usize = 52;
/// The extension of a record's file.
const STATE: &str = "state";
/// The extension of a record's file until its first line is complete.
const TEMPORARY: &str = "new";
/// The extensions of the files that belong to a record.
const COMPANIONS: [&str; 5] = ["stdin", "stdout", "stderr", FROZEN, TEMPORARY];
/// Marks a freeze that has a limit, so that the next keeper ends it.
pub(super) const FROZEN: &str = "frozen";

#[cfg(test)]
mod formats;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Layers, ProcessSpec, RootFs};
    use crate::state::Termination;
    use rustix::process::{WaitId, WaitIdOptions};
    use std::process::Stdio;

    fn record(id: &str) -> Record {
        Record {
            id: ContainerId::new(id).unwrap(),
            boot_id: "b".into(),
            pid: 7,
            start_ticks: None,
            created_at: Timestamp(1),
            started_at: None,
            exit: None,
            terminal: false,
            host_pids: false,
            memory_limited: true,
            cgroup: "/shoal/x".into(),
            stop_signal: Signal::TERM,
            log: None,
            leased: false,
            stop_timeout_s: None,
            milli_cpus: None,
            has_hooks: false,
        }
    }

    fn spec(id: &str) -> ContainerSpec {
        let rootfs = RootFs::new(Layers::Directory("/r".into()), "/m".into());
        ContainerSpec::new(
            ContainerId::new(id).unwrap(),
            rootfs,
            ProcessSpec::new(vec!["x".into()]),
        )
    }

    #[test]
    fn a_process_is_found_even_if_its_name_is_not_utf_8() {
        let reader = std::thread::spawn(|| {
            fs::write("/proc/thread-self/comm", b"caf\xc3").unwrap();
            let path = fs::read_link("/proc/thread-self").unwrap();
            stat(path.file_name().unwrap().to_str().unwrap().parse().unwrap())
        });
        let fields = reader.join().unwrap().unwrap();
        assert!(stat_field::<u64>(&fields, START_TIME_FIELD).is_some());
    }

    #[test]
    fn lines_are_replayed_and_torn_lines_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let records = Records::new(directory.path());
        let mut first = record("a");
        records.begin(&first, &spec("a")).unwrap();
        records.begin(&record("a.state"), &spec("a.state")).unwrap();
        records.mark_created(&first.id, 9).unwrap();
        records.mark_started(&first.id, Timestamp(5)).unwrap();
        first.milli_cpus = Some(500);
        records.mark_updated(&first).unwrap();
        fs::write(directory.path().join("torn.state"), b"{\"begun\":{\"record").unwrap();
        let mut file = OpenOptions::new()
            .append(true)
            .open(directory.path().join("a.state"))
            .unwrap();
        file.write_all(b"{\"ended\":{\"sta").unwrap();
        (first.start_ticks, first.started_at) = (Some(9), Some(Timestamp(5)));
        let (mut found, broken) = records.read_all().unwrap();
        found.sort_by_key(|record| record.id.clone());
        assert_eq!(found, [first.clone(), record("a.state")]);
        assert_eq!(broken.len(), 1);
        assert_eq!(records.read_spec(&first.id).unwrap(), spec("a"));
        records.remove(&first.id);
        assert_eq!(records.read_all().unwrap().0, [record("a.state")]);
    }

    #[test]
    fn a_record_stays_readable_when_a_line_follows_a_torn_one() {
        let directory = tempfile::tempdir().unwrap();
        let records = Records::new(directory.path());
        let mut one = record("a");
        records.begin(&one, &spec("a")).unwrap();
        records.reopen(&one.id).unwrap().write_all(b"{\"made\":{\"sta").unwrap();
        records.mark_created(&one.id, 9).unwrap();
        one.start_ticks = Some(9);
        assert_eq!(records.read_all().unwrap(), (vec![one], vec![]));
    }

    #[test]
    fn exit_line_overrides_the_start_time() {
        let directory = tempfile::tempdir().unwrap();
        let records = Records::new(directory.path());
        let mut one = record("a");
        let status = ExitStatus {
            termination: Termination::Code(3),
            oom_killed: false,
            started_at: None,
            finished_at: Timestamp(7),
        };
        records.begin(&one, &spec("a")).unwrap();
        records.mark_started(&one.id, Timestamp(5)).unwrap();
        records.mark_exited(&one.id, &status).unwrap();
        one.exit = Some(status);
        assert_eq!(records.read_all().unwrap().0, [one]);
    }

    #[test]
    fn process_start_time_is_stable() {
        let own = std::process::id();
        assert_eq!(start_ticks(own), start_ticks(own));
        assert!(start_ticks(own).is_some_and(|ticks| ticks > 0));
        assert_eq!(start_ticks(u32::MAX), None);
    }

    #[test]
    fn exit_status_is_readable_before_reaping() {
        let mut child = std::process::Command::new("/bin/sh")
            .args(["-c", "read x; exit 5"])
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let ticks = start_ticks(child.id()).unwrap();
        assert_eq!(unreaped_exit(child.id(), ticks), None);
        let pid = Pid::from_child(&child);
        drop(child.stdin.take());
        // Wait for the exit without reaping.
        rustix::process::waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert_eq!(unreaped_exit(child.id(), ticks), Some(WaitStatus::Exited(5)));
        assert_eq!(unreaped_exit(child.id(), ticks + 1), None);
        assert_eq!(child.wait().unwrap().code(), Some(5));
        assert_eq!(unreaped_exit(pid.as_raw_nonzero().get().cast_unsigned(), ticks), None);
    }
}
