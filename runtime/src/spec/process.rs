//! A container's process: its command, user and privileges.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::capability::Capabilities;

/// The main process of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSpec {
    /// The entrypoint followed by its arguments; must not be empty. A name without `/` is looked up in `PATH`.
    pub args: Vec<String>,
    /// The complete environment as `NAME=value` pairs. If `HOME` is missing, it is taken from the user's passwd entry.
    #[serde(default)]
    pub env: Vec<String>,
    /// The absolute working directory, which is created if missing.
    #[serde(default = "root_directory")]
    pub cwd: String,
    /// `USER[:GROUP]`, each a name or a number, resolved with the passwd and group files in the container's root file
    /// system. Empty means root.
    #[serde(default)]
    pub user: String,
    /// Supplementary groups, each a name or a number.
    #[serde(default)]
    pub additional_groups: Vec<String>,
    #[serde(default)]
    pub capabilities: Capabilities,
    /// Prevents gaining privileges through exec, for example from setuid binaries.
    #[serde(default)]
    pub no_new_privileges: bool,
    /// Resource limits that override the host's defaults.
    #[serde(default)]
    pub rlimits: Vec<Rlimit>,
    /// From -1000 (never OOM-killed) to 1000.
    #[serde(default)]
    pub oom_score_adj: Option<i32>,
    /// Allocates a pseudo-terminal for stdin, stdout and stderr.
    #[serde(default)]
    pub terminal: bool,
    /// The initial terminal size as `(rows, columns)`.
    #[serde(default)]
    pub terminal_size: Option<(u16, u16)>,
    /// Keeps stdin open for `attach`; otherwise it is `/dev/null`.
    #[serde(default)]
    pub open_stdin: bool,
}

impl ProcessSpec {
    /// Creates a spec with Docker's defaults for all other fields.
    pub fn new(args: Vec<String>) -> Self {
        Self {
            args,
            env: Vec::new(),
            cwd: root_directory(),
            user: String::new(),
            additional_groups: Vec::new(),
            capabilities: Capabilities::default(),
            no_new_privileges: false,
            rlimits: Vec::new(),
            oom_score_adj: None,
            terminal: false,
            terminal_size: None,
            open_stdin: false,
        }
    }
}

/// A resource limit; see setrlimit(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    pub kind: RlimitKind,
    /// `u64::MAX` means unlimited.
    pub soft: u64,
    /// The ceiling for the soft limit; `u64::MAX` means unlimited.
    pub hard: u64,
}

/// The resources that the kernel can limit for a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RlimitKind {
    As,
    Core,
    Cpu,
    Data,
    Fsize,
    Locks,
    Memlock,
    Msgqueue,
    Nice,
    Nofile,
    Nproc,
    Rss,
    Rtprio,
    Rttime,
    Sigpending,
    Stack,
}

impl RlimitKind {
    /// Parses a limit's name in Docker's spelling (`nofile`) or the kernel's (`RLIMIT_NOFILE`).
    pub fn parse(name: &str) -> Option<Self> {
        let lower = name.to_ascii_lowercase();
        let bare = lower.strip_prefix("rlimit_").unwrap_or(&lower);
        Self::ALL.into_iter().find(|kind| kind.name() == bare)
    }

    /// Returns the name in Docker's spelling.
    pub fn name(self) -> &'static str {
        match self {
            Self::As => "as",
            Self::Core => "core",
            Self::Cpu => "cpu",
            Self::Data => "data",
            Self::Fsize => "fsize",
            Self::Locks => "locks",
            Self::Memlock => "memlock",
            Self::Msgqueue => "msgqueue",
            Self::Nice => "nice",
            Self::Nofile => "nofile",
            Self::Nproc => "nproc",
            Self::Rss => "rss",
            Self::Rtprio => "rtprio",
            Self::Rttime => "rttime",
            Self::Sigpending => "sigpending",
            Self::Stack => "stack",
        }
    }

    pub const ALL: [Self; 16] = [
        Self::As,
        Self::Core,
        Self::Cpu,
        Self::Data,
        Self::Fsize,
        Self::Locks,
        Self::Memlock,
        Self::Msgqueue,
        Self::Nice,
        Self::Nofile,
        Self::Nproc,
        Self::Rss,
        Self::Rtprio,
        Self::Rttime,
        Self::Sigpending,
        Self::Stack,
    ];
}

impl fmt::Display for RlimitKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

fn root_directory() -> String {
    "/".to_owned()
}
