//! The spec of an additional process in a running container.

use serde::{Deserialize, Serialize};

use crate::capability::Capabilities;

/// A process started by `exec`. It joins all of the container's namespaces and cgroups and runs under its seccomp
/// profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecSpec {
    /// The command and its arguments; must not be empty. A name without `/` is looked up in `PATH`.
    pub args: Vec<String>,
    /// `NAME=value` pairs that are added to the container's environment and override it. A bare `NAME` unsets it.
    #[serde(default)]
    pub env: Vec<String>,
    /// The working directory; defaults to the container's.
    #[serde(default)]
    pub cwd: Option<String>,
    /// `USER[:GROUP]`; defaults to the container's.
    #[serde(default)]
    pub user: Option<String>,
    /// Defaults to the container's.
    #[serde(default)]
    pub capabilities: Option<Capabilities>,
    /// Allocates a pseudo-terminal.
    #[serde(default)]
    pub terminal: bool,
    /// The initial terminal size as `(rows, columns)`.
    #[serde(default)]
    pub terminal_size: Option<(u16, u16)>,
    /// Returns a writable stdin to the caller; otherwise stdin is `/dev/null`. With a terminal, the terminal master is
    /// returned instead.
    #[serde(default)]
    pub stdin: bool,
    /// Returns stdout to the caller; otherwise it is `/dev/null`.
    #[serde(default = "yes")]
    pub stdout: bool,
    /// Returns stderr to the caller; otherwise it is `/dev/null`.
    #[serde(default = "yes")]
    pub stderr: bool,
}

impl ExecSpec {
    /// Creates a spec that inherits the container's settings and returns stdout and stderr to the caller.
    pub fn new(args: Vec<String>) -> Self {
        Self {
            args,
            env: Vec::new(),
            cwd: None,
            user: None,
            capabilities: None,
            terminal: false,
            terminal_size: None,
            stdin: false,
            stdout: true,
            stderr: true,
        }
    }
}

fn yes() -> bool {
    true
}
