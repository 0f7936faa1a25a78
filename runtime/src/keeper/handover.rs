//! The handover file, through which the keeper's program is replaced without ending its process.
//!
//! The keeper writes the state that is not in its records to a handover file, keeps the descriptors named there open
//! across execve(2), and executes the new program, which reads the file back. The process ID stays the same, so the
//! keeper remains the containers' parent: it can still reap them, and leased containers get no parent-death signal.
//!
//! Client connections and attached streams are closed, and exec processes are reaped without an event. They belong to
//! the previous daemon, which has exited by the time its successor starts a takeover.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::fd::RawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::spec::ContainerId;

/// The content of the handover file. Different releases write and read it, so it is part of the state format.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Handover {
    pub(super) lock: RawFd,
    /// Stays open so that clients wait in its backlog instead of launching a second keeper.
    pub(super) listener: RawFd,
    /// When the lease expires, as time since boot.
    pub(super) lease: Duration,
    /// The containers that are fully created and not yet reaped.
    pub(super) containers: HashMap<ContainerId, ContainerHandover>,
    /// Every process that is not yet reaped, including the containers.
    pub(super) children: Vec<ChildHandover>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ContainerHandover {
    pub(super) stdin: Option<RawFd>,
    /// stdout (or the terminal's master) and stderr.
    pub(super) outputs: [Option<RawFd>; 2],
    /// For each output, the bytes after its last newline, which are not in the log yet.
    pub(super) partial_lines: [Vec<u8>; 2],
    /// The socket to an init process that has not executed its command yet.
    pub(super) control: Option<RawFd>,
    /// When the grace period of a pending stop expires, as time since boot.
    pub(super) kill_at: Option<Duration>,
    #[serde(default)]
    pub(super) held: BTreeMap<String, RawFd>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ChildHandover {
    pub(super) pid: u32,
    /// The terminal master of an exec process; closing it would hang the process up.
    pub(super) terminal: Option<RawFd>,
}

impl Handover {
    /// Writes the file, calls `execute`, and removes the file again if that fails.
    pub(super) fn save_and<T>(&self, directory: &Path, execute: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let path = file(directory);
        let outcome = match self.write(&path) {
            Ok(()) => execute(),
            Err(error) => Err(io::Error::other(format!("write {}: {error}", path.display()))),
        };
        if outcome.is_err() {
            let _removed = fs::remove_file(&path);
        }
        outcome
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(&serde_json::to_vec(self)?)
    }

    /// Reads and removes the file.
    pub(super) fn take(directory: &Path) -> io::Result<Self> {
        let handover = serde_json::from_slice(&fs::read(file(directory))?)?;
        fs::remove_file(file(directory))?;
        Ok(handover)
    }

    /// The descriptors that must stay open across execve(2).
    pub(super) fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        let of_containers = self.containers.values().flat_map(|container| {
            [
                container.stdin,
                container.outputs[0],
                container.outputs[1],
                container.control,
            ]
        });
        let of_children = self.children.iter().map(|child| child.terminal);
        let held = self
            .containers
            .values()
            .flat_map(|container| container.held.values().copied());
        of_containers
            .chain(of_children)
            .flatten()
            .chain(held)
            .chain([self.lock, self.listener])
    }
}

fn file(directory: &Path) -> PathBuf {
    directory.join("handover.json")
}
