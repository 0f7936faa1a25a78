//! The container data that the keeper (the container supervisor) reports: state, exit status, resource usage and
//! events.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::signal::Signal;
use crate::spec::ContainerId;

/// Nanoseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Returns the host's current time.
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
    }

    /// Returns the nanoseconds since the Unix epoch.
    pub fn as_nanos(self) -> i64 {
        self.0
    }
}

/// Formats as RFC 3339 in UTC with nanoseconds. Trailing zeros are dropped, as in Go.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.div_euclid(1_000_000_000);
        let nanos = self.0.rem_euclid(1_000_000_000);
        let days = seconds.div_euclid(86_400);
        let second = seconds.rem_euclid(86_400);
        let (year, month, day) = civil_date(days);
        write!(
            f,
            "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}",
            second / 3600,
            second / 60 % 60,
            second % 60
        )?;
        if nanos != 0 {
            let digits = format!("{nanos:09}");
            write!(f, ".{}", digits.trim_end_matches('0'))?;
        }
        f.write_str("Z")
    }
}

/// Converts days since 1970-01-01 to a Gregorian year, month and day.
fn civil_date(days: i64) -> (i64, i64, i64) {
    // This is Howard Hinnant's `civil_from_days`. It counts in eras of 400 years (146,097 days) from 0000-03-01, which
    // is 719,468 days before the epoch. Years start on 1 March, so that the leap day is the last day of its year.
    let shifted = days + 719_468;
    let era = shifted.div_euclid(146_097);
    let day_of_era = shifted.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 {
        month_from_march + 3
    } else {
        month_from_march - 9
    };
    (era * 400 + year_of_era + i64::from(month <= 2), month, day)
}

/// The state of one container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerState {
    pub id: ContainerId,
    /// The host PID of the container's init process, or `None` after it has exited.
    pub pid: Option<u32>,
    pub status: ContainerStatus,
    pub created_at: Timestamp,
    /// Whether the container has a terminal, in which case its output is a single raw stream.
    pub terminal: bool,
    /// Whether the container is running and frozen.
    #[serde(default)]
    pub paused: bool,
}

/// A container record in the keeper's state directory that cannot be read or parsed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadableRecord {
    /// The record file, which is left unchanged.
    pub path: PathBuf,
    /// The read or parse error.
    pub reason: String,
}

impl UnreadableRecord {
    /// Returns the container ID in the file's name.
    pub(crate) fn id(&self) -> Option<ContainerId> {
        ContainerId::new(self.path.file_stem()?.to_str()?).ok()
    }
}

/// A container's lifecycle stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ContainerStatus {
    /// Created and waiting for `start`.
    Created,
    Running {
        started_at: Timestamp,
    },
    /// Exited. Only this record and the log remain.
    Exited(ExitStatus),
}

/// How and when a container exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitStatus {
    /// The wait status of the container's init process.
    #[serde(rename = "ending")]
    pub termination: Termination,
    /// Whether the kernel killed one of its processes for exceeding the memory limit.
    pub oom_killed: bool,
    /// When its command was executed, or `None` if it never started.
    pub started_at: Option<Timestamp>,
    pub finished_at: Timestamp,
}

impl ExitStatus {
    /// Returns Docker's exit code: 128 + the signal number for a killed process, or 255 if unknown.
    pub fn code(&self) -> i32 {
        self.termination.code()
    }

    /// Returns the signal that killed the container, if any.
    pub fn signal(&self) -> Option<Signal> {
        match self.termination {
            Termination::Signal(signal) => Some(signal),
            Termination::Code(_) | Termination::Unknown => None,
        }
    }
}

/// How a process terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Termination {
    /// It exited with this code.
    Code(u8),
    /// A signal killed it.
    Signal(Signal),
    /// It exited after its parent keeper was gone, and the kernel does not record exit statuses for pidfd holders
    /// (before Linux 6.15).
    Unknown,
}

impl Termination {
    /// Returns Docker's exit code: 128 + the signal number for a killed process, or 255 if unknown.
    pub fn code(self) -> i32 {
        match self {
            Self::Code(code) => i32::from(code),
            Self::Signal(signal) => 128 + signal.number(),
            Self::Unknown => 255,
        }
    }
}

/// A container event. A client that missed events can get the current state from `list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The container's command was executed.
    Started {
        id: ContainerId,
        /// The PID on the host.
        pid: u32,
        at: Timestamp,
    },
    Exited {
        id: ContainerId,
        status: ExitStatus,
    },
    /// A process started by `exec` exited.
    ExecExited {
        id: ContainerId,
        exec: ExecId,
        #[serde(rename = "ending")]
        termination: Termination,
    },
    /// The kernel killed one of the container's processes for exceeding the memory limit. The container may still be
    /// running.
    OomKilled {
        id: ContainerId,
    },
    /// Events were lost because the receiver was too slow or the keeper was replaced. Call `list` to resynchronize.
    Lagged,
}

/// Identifies a process started by `exec`. It is unique on the host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ExecId(pub String);

impl fmt::Display for ExecId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A container's current resource usage. A value is `None` if the host's kernel does not track it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stats {
    /// Memory in use, including page cache, in bytes.
    pub memory_usage: Option<u64>,
    /// The reclaimable page cache in `memory_usage` (`total_inactive_file`), in bytes.
    pub memory_inactive_file: Option<u64>,
    /// The counters of `memory.stat`, whose names depend on the cgroup version.
    pub memory_counters: BTreeMap<String, u64>,
    /// The highest `memory_usage` so far, in bytes. Only on cgroup v1, as in Docker.
    pub memory_peak: Option<u64>,
    /// The effective memory limit in bytes, or `None` if unlimited.
    pub memory_limit: Option<u64>,
    /// CPU time since the container started, in nanoseconds.
    pub cpu_total: Option<u64>,
    /// `cpu_total` for each CPU. Empty on cgroup v2.
    pub cpu_each: Vec<u64>,
    /// CPU time in the kernel, in nanoseconds.
    pub cpu_kernel: Option<u64>,
    /// CPU time in user space, in nanoseconds.
    pub cpu_user: Option<u64>,
    /// Number of elapsed CPU quota periods.
    pub cpu_periods: Option<u64>,
    /// Number of periods in which the quota was exhausted.
    pub cpu_throttled_periods: Option<u64>,
    /// Time spent throttled, in nanoseconds.
    pub cpu_throttled: Option<u64>,
    /// Number of processes and threads.
    pub pids: Option<u64>,
    /// The limit on `pids`, or `None` if unlimited.
    pub pids_limit: Option<u64>,
    /// Bytes read from block devices.
    pub bytes_read: Option<u64>,
    /// Bytes written to block devices.
    pub bytes_written: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_format_matches_go() {
        for (nanos, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (1, "1970-01-01T00:00:00.000000001Z"),
            (-1, "1969-12-31T23:59:59.999999999Z"),
            (951_782_400_000_000_000, "2000-02-29T00:00:00Z"),
            (1_709_251_199_500_000_000, "2024-02-29T23:59:59.5Z"),
            (4_102_444_800_120_000_000, "2100-01-01T00:00:00.12Z"),
        ] {
            assert_eq!(Timestamp(nanos).to_string(), text);
        }
    }

    #[test]
    fn exit_codes_match_docker() {
        assert_eq!(Termination::Code(7).code(), 7);
        assert_eq!(Termination::Signal(Signal::KILL).code(), 137);
        assert_eq!(Termination::Unknown.code(), 255);
    }
}
