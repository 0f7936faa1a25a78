//! What is stored about a container between commands. Its status is not stored: it is derived from the kernel's state.
//! A later release must be able to read the record of a running container.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::{Deserialize, Serialize};

use crate::cgroup::{CgroupLocation, Scope};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) oci_version: String,
    pub(super) bundle: PathBuf,
    pub(super) rootfs: PathBuf,
    /// In RFC 3339 format.
    pub(super) created: String,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) cgroup: CgroupLocation,
    pub(super) scope: Option<Scope>,
    /// Whether the container has a PID namespace of its own. If so, the kernel kills all other processes when the init
    /// process exits.
    pub(super) own_pid_namespace: bool,
    /// The configuration has poststart or poststop hooks.
    pub(super) has_late_hooks: bool,
    /// `None` until the container has been created.
    pub(super) init: Option<ProcessIdentity>,
}

/// Identifies a process even after its PID has been reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessIdentity {
    pub(super) pid: u32,
    /// In clock ticks since boot.
    start_time: u64,
    boot_id: String,
}

impl ProcessIdentity {
    pub(super) fn of(pid: u32) -> io::Result<Self> {
        // The second field is the name in parentheses, which may contain any byte. The start time is field 22,
        // which has index 19 among the fields after the name.
        let stat = fs::read(format!("/proc/{pid}/stat"))?;
        let stat = String::from_utf8_lossy(&stat);
        let start_time = stat
            .rsplit(')')
            .next()
            .and_then(|rest| rest.split_whitespace().nth(19)?.parse().ok());
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned();
        Ok(Self {
            pid,
            start_time: start_time.ok_or(io::ErrorKind::InvalidData)?,
            boot_id,
        })
    }

    /// Returns a pidfd of the process, or `None` if it has exited.
    pub(super) fn open(&self) -> io::Result<Option<OwnedFd>> {
        let pid = Pid::from_raw(self.pid.cast_signed()).ok_or(io::ErrorKind::InvalidData)?;
        let pidfd = match pidfd_open(pid, PidfdFlags::empty()) {
            // ESRCH means that the PID is unused. EINVAL and ENOENT mean that it now belongs to a thread.
            Err(Errno::SRCH | Errno::INVAL | Errno::NOENT) => return Ok(None),
            opened => opened?,
        };
        // Read the identity first, and then check that the pidfd's process is still alive. If it is, the PID cannot
        // have been reused in between, so the identity is that of the pidfd's process.
        let current = Self::of(self.pid);
        if wait_for_exit(&pidfd, Duration::ZERO)? {
            return Ok(None);
        }
        if current? == *self { Ok(Some(pidfd)) } else { Ok(None) }
    }
}

/// Returns whether the process has exited within `timeout`.
pub(super) fn wait_for_exit(pidfd: &OwnedFd, timeout: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    let ready = rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&timeout)))?;
    Ok(ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_process_with_the_same_pid_is_not_opened() {
        let own = ProcessIdentity::of(std::process::id()).unwrap();
        assert!(own.open().unwrap().is_some());
        assert!(
            ProcessIdentity {
                start_time: own.start_time - 1,
                ..own.clone()
            }
            .open()
            .unwrap()
            .is_none()
        );
        assert!(
            ProcessIdentity {
                boot_id: "earlier".to_owned(),
                ..own
            }
            .open()
            .unwrap()
            .is_none()
        );
    }

    #[test]
    fn the_first_stored_format_is_read() {
        let stored = r#"{"oci_version":"1.2.0","bundle":"/b","rootfs":"/b/rootfs","created":"2026-01-01T00:00:00Z",
            "annotations":{"a":"b"},"cgroup":{"path":"/c","directories":[["/sys/fs/cgroup/c",[]]],"v2":true},
            "scope":{"unit":"c.scope","slice":"-.slice"},"own_pid_namespace":true,"has_late_hooks":false,
            "init":{"pid":7,"start_time":8,"boot_id":"9"}}"#;
        let record: Record = serde_json::from_str(stored).unwrap();
        assert_eq!(
            (record.init.unwrap().pid, record.scope.unwrap().unit),
            (7, "c.scope".to_owned())
        );
    }
}
