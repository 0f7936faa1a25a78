//! The messages between a client and the keeper.
//!
//! There are two version numbers. `PROTOCOL_VERSION` is in every frame and must match. The keeper's format version, in
//! its `Welcome`, tells a client which requests it knows. "Version N" in a request's description is the format version.

use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::signal::Signal;
use crate::spec::{ContainerId, ContainerSpec, ExecSpec, Resources, UserNamespace};
use crate::state::{ContainerState, ExecId, Stats, UnreadableRecord};

/// Incremented for every change that an older peer would misinterpret.
pub(crate) const PROTOCOL_VERSION: u8 = 1;

/// A request from a client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum KeeperRequest {
    /// Requests a `Welcome`, and a `StoredFd` for every terminal and stdin.
    Hello,
    /// Creates a container, and also starts it if `start` is set.
    Create {
        spec: Box<ContainerSpec>,
        start: bool,
    },
    Start {
        id: ContainerId,
    },
    Signal {
        id: ContainerId,
        signal: Signal,
    },
    /// Sends the stop signal, then kills the container after the grace period. Without a grace period it is never
    /// killed.
    Stop {
        id: ContainerId,
        signal: Option<Signal>,
        grace_ms: Option<u64>,
    },
    /// Lets leased containers run until `until_ms` after the host's boot, when they are killed.
    HoldLease {
        until_ms: u64,
    },
    Delete {
        id: ContainerId,
    },
    List,
    Exec {
        id: ContainerId,
        spec: Box<ExecSpec>,
    },
    ExecResize {
        exec: ExecId,
        rows: u16,
        columns: u16,
    },
    ExecSignal {
        exec: ExecId,
        signal: Signal,
    },
    /// Requests descriptors for stdin, stdout and stderr, or for the terminal.
    Attach {
        id: ContainerId,
        stdin: bool,
    },
    /// Closes the keeper's end of stdin. The container reads EOF once every client has closed its end too.
    CloseStdin {
        id: ContainerId,
    },
    Resize {
        id: ContainerId,
        rows: u16,
        columns: u16,
    },
    Stats {
        id: ContainerId,
    },
    /// Gives the keeper a container's terminal master, which an earlier keeper stored with the client. The descriptor
    /// is attached.
    Restore {
        id: ContainerId,
    },
    /// Makes the keeper exit. Rejected while it has containers.
    Shutdown,
    /// Executes the program whose descriptor is attached, with this command line. Only a failure gets a response;
    /// success closes the connection. Unknown to version 1 keepers.
    HandOver {
        arguments: Vec<String>,
    },
    /// Unknown to version 1 keepers.
    UnreadableRecords,
    /// Keeps the attached descriptor open until the container exits. Unknown before version 3.
    Hold {
        id: ContainerId,
        name: String,
    },
    /// Requests duplicates of a container's held descriptors. Unknown before version 3.
    Held {
        id: ContainerId,
    },
    /// Unknown before version 4.
    Pause {
        id: ContainerId,
    },
    /// Unknown before version 4.
    Unpause {
        id: ContainerId,
    },
    /// Like `Pause`, but the keeper thaws the container after `limit_ms`. Unknown before version 9.
    Freeze {
        id: ContainerId,
        limit_ms: u64,
    },
    /// Ends a `Freeze`, and fails if it has ended already. Unknown before version 9.
    Thaw {
        id: ContainerId,
    },
    /// Changes the limits that `resources` sets. Unknown before version 4.
    Update {
        id: ContainerId,
        resources: Box<Resources>,
    },
    /// Requests a descriptor of a new network namespace that `user` owns. Unknown before version 5.
    CreateNetworkNamespace {
        user: UserNamespace,
    },
}

/// The keeper's response to a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    Welcome(Welcome),
    Created {
        pid: u32,
    },
    Done,
    List {
        containers: Vec<ContainerState>,
    },
    /// The attached descriptors are those set in `streams`, in field order.
    Exec {
        exec: ExecId,
        pid: u32,
        streams: Streams,
    },
    Attached {
        streams: Streams,
    },
    Stats(Box<Stats>),
    Failed(Failure),
    UnreadableRecords {
        records: Vec<UnreadableRecord>,
    },
    /// One descriptor is attached for each name, in order.
    Held {
        names: Vec<String>,
    },
}

/// Identifies the keeper.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) pid: u32,
    /// The version of the keeper's binary.
    pub(crate) version: String,
    /// The keeper's format version. Keepers of versions 1 and 2 do not send the field, which then reads as 0.
    #[serde(default)]
    pub(crate) format_version: u32,
}

/// Describes an attached descriptor that the client stores for a future keeper.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredFd {
    pub(crate) id: ContainerId,
    pub(crate) what: StoredFdKind,
}

/// A descriptor that would close when the keeper exits unless a client also held it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StoredFdKind {
    /// A terminal master. Closing it would hang up the container's processes.
    Terminal,
    /// The write end of stdin. Closing it would make the container read EOF.
    Stdin,
}

/// Which descriptors are attached to a response. They are sent in field order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Streams {
    pub(crate) terminal: bool,
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
}
